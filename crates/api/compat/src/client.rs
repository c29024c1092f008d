//! The HTTP/1.1 client for requests to other servers: hustdb's binlog, HA pairs and kalavara's master.
//!
//! A connection has no task of its own. It makes progress only during a request, and dropping it closes the socket at
//! once. Callers decide about timeouts, retries and pooling.

use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::HeaderValue;
use hyper::{HeaderMap, Request};
use hyper_util::rt::TokioIo;
use std::io;
use std::pin::Pin;
use std::task::{Context, Waker};
use tokio::net::TcpStream;
use tokio::task::coop::unconstrained;

/// A complete response.
#[derive(Debug)]
pub(super) struct ClientResponse {
    pub(super) status: u16,
    headers: HeaderMap,
    pub(super) body: Vec<u8>,
}

impl ClientResponse {
    /// Returns the first value of a header.
    pub(super) fn header(&self, name: &str) -> Option<&[u8]> {
        self.headers.get(name).map(HeaderValue::as_bytes)
    }
}

/// A connection that carries one request at a time.
#[derive(Debug)]
pub(super) struct Connection {
    sender: http1::SendRequest<Full<Bytes>>,
    /// Reads and writes the socket while it is polled. `None` once the connection is closed.
    driver: Option<Box<http1::Connection<TokioIo<TcpStream>, Full<Bytes>>>>,
}

impl Connection {
    /// Takes over a connected socket.
    pub(super) async fn new(stream: TcpStream) -> io::Result<Connection> {
        stream.set_nodelay(true)?;
        let handshake = http1::Builder::new().title_case_headers(true).handshake(TokioIo::new(stream));
        let (sender, driver) = handshake.await.map_err(io::Error::other)?;
        Ok(Connection { sender, driver: Some(Box::new(driver)) })
    }

    /// Returns whether the connection is idle and the server has not closed it.
    pub(super) fn is_reusable(&mut self) -> bool {
        let mut context = Context::from_waker(Waker::noop());
        self.driver.take_if(|driver| Pin::new(&mut unconstrained(driver)).poll(&mut context).is_ready());
        self.driver.is_some() && self.sender.is_ready()
    }

    /// Sends a request and receives the response. After an error or a cancellation, drop the connection.
    pub(super) async fn send(
        &mut self,
        request: Request<Full<Bytes>>,
        body_bytes_max: usize,
    ) -> io::Result<ClientResponse> {
        let Connection { sender, driver } = self;
        let exchange = async {
            sender.ready().await.map_err(io::Error::other)?;
            let (head, body) = sender.send_request(request).await.map_err(io::Error::other)?.into_parts();
            let body = Limited::new(body, body_bytes_max).collect().await.map_err(io::Error::other)?;
            Ok(ClientResponse { status: head.status.as_u16(), headers: head.headers, body: body.to_bytes().into() })
        };
        let drive = async {
            if let Some(running) = driver.as_mut() {
                // The exchange reports any error.
                let _ = running.await;
            }
            *driver = None;
            std::future::pending().await
        };
        tokio::select! {
            biased;
            response = exchange => response,
            never = drive => never,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    async fn connect() -> (Connection, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (Connection::new(stream).await.unwrap(), listener.accept().await.unwrap().0)
    }

    async fn respond(server: &mut TcpStream, response: &str) {
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            request.push(server.read_u8().await.unwrap());
        }
        server.write_all(response.as_bytes()).await.unwrap();
    }

    #[tokio::test]
    async fn a_connection_is_reused_until_the_server_closes_it() {
        let (mut client, mut server) = connect().await;
        for _ in 0..2 {
            let text = "HTTP/1.1 200 OK\r\nVersion: 7\r\ncontent-length: 2\r\n\r\nok";
            let response = tokio::join!(client.send(Request::default(), 2), respond(&mut server, text)).0.unwrap();
            assert_eq!((response.status, response.header("version")), (200, Some(&b"7"[..])));
            assert_eq!(response.body, b"ok");
            assert!(client.is_reusable());
        }
        drop(server);
        while client.is_reusable() {
            tokio::task::yield_now().await;
        }
        assert!(client.send(Request::default(), 2).await.is_err());
    }

    #[tokio::test]
    async fn malformed_truncated_and_oversized_responses_are_errors() {
        for text in [
            "SSH-2.0\r\n\r\n",
            "HTTP/1.1 200 OK\r\ncontent-length: -1\r\n\r\n",
            "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\no",
            "HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\nabc",
        ] {
            let (mut client, mut server) = connect().await;
            let serve = async move { respond(&mut server, text).await };
            assert!(tokio::join!(client.send(Request::default(), 2), serve).0.is_err(), "{text}");
        }
    }
}
