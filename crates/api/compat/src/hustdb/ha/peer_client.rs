//! The HTTP client for the other servers of the HA table, with a pool of keep-alive connections.
//!
//! A request that times out may still run later, when the peer or the network recovers. Its connection is therefore
//! reset: the kernel discards the unsent bytes, and the peer can detect that the sender has stopped waiting.
//!
//! Callers decide how to handle a timeout. Not supported: host names, TLS and pipelining.

use crate::client::{ClientResponse, Connection};
use api_http::request::Method;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::{Request, header};
use parking_lot::Mutex;
use socket2::SockRef;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::net::TcpStream;

/// Longest time for a server to accept a connection.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(1);
/// Connections that wait for their next request.
const IDLE_MAX: usize = 256;
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// Why there is no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestError {
    /// The server cannot be reached. It has not received the request.
    Unreachable,
    /// The request was sent. It may run, or have run.
    Unknown,
}

/// A request to another server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outgoing<'o> {
    pub(crate) method: Method,
    /// Path and query.
    pub(crate) target: &'o str,
    /// The value of `Authorization`.
    pub(crate) login: Option<&'o [u8]>,
    pub(crate) body: &'o [u8],
}

impl Outgoing<'_> {
    fn to_request(self, host: SocketAddr) -> Result<Request<Full<Bytes>>, hyper::http::Error> {
        // Clients may send these characters unescaped, but hyper refuses them in a query.
        let target = self.target.replace('"', "%22").replace('<', "%3C").replace('>', "%3E");
        let mut request = Request::builder().method(self.method.name()).uri(target);
        request = request.header(header::HOST, host.to_string()).header(header::CONTENT_LENGTH, self.body.len());
        if let Some(login) = self.login {
            request = request.header(header::AUTHORIZATION, login);
        }
        request.body(Full::new(Bytes::copy_from_slice(self.body)))
    }
}

/// A connection to another server.
#[derive(Debug)]
pub(super) struct PeerConnection(Connection);

impl PeerConnection {
    pub(super) async fn open(host: SocketAddr) -> io::Result<PeerConnection> {
        let stream = tokio::time::timeout(CONNECT_TIME_MAX, TcpStream::connect(host)).await??;
        // What the kernel still has of a request that was given up must not arrive later.
        SockRef::from(&stream).set_linger(Some(Duration::ZERO))?;
        Connection::new(stream).await.map(PeerConnection)
    }

    /// Sends a request and waits for its response. After an error, the connection is of no use.
    pub(super) async fn send(
        &mut self,
        host: SocketAddr,
        request: &Outgoing<'_>,
        time: Duration,
    ) -> io::Result<ClientResponse> {
        let request = request.to_request(host).map_err(io::Error::other)?;
        tokio::time::timeout(time, self.0.send(request, RESPONSE_BYTES_MAX)).await?
    }
}

/// Another server of the table.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) address: SocketAddr,
    idle: Mutex<Vec<PeerConnection>>,
    /// Records that were looked at, and those whose item the server now has.
    pub(super) processed: AtomicU64,
    pub(super) synced: AtomicU64,
}

impl Peer {
    pub(super) fn new(address: SocketAddr) -> Peer {
        Peer { address, idle: Mutex::default(), processed: AtomicU64::new(0), synced: AtomicU64::new(0) }
    }

    /// Sends a request over a connection of its own.
    ///
    /// # Errors
    /// See [`RequestError`].
    pub(crate) async fn send(&self, request: &Outgoing<'_>, time: Duration) -> Result<ClientResponse, RequestError> {
        let mut connection = loop {
            let Some(mut connection) = self.idle.lock().pop() else {
                break PeerConnection::open(self.address).await.map_err(|_| RequestError::Unreachable)?;
            };
            if connection.0.is_reusable() {
                break connection;
            }
        };
        let response = connection.send(self.address, request, time).await.map_err(|_| RequestError::Unknown)?;
        let mut idle = self.idle.lock();
        if idle.len() < IDLE_MAX {
            idle.push(connection);
        }
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_carry_the_login_and_any_target_that_a_client_may_send() {
        let host = SocketAddr::from(([10, 0, 0, 1], 85));
        let outgoing =
            Outgoing { method: Method::Post, target: "/a?b={\"<>`|^\\ä%20", login: Some(b"Basic x"), body: b"" };
        let request = outgoing.to_request(host).unwrap();
        assert_eq!(request.method(), "POST");
        assert_eq!(request.uri(), "/a?b={%22%3C%3E`|^\\ä%20");
        for (name, value) in [("host", "10.0.0.1:85"), ("content-length", "0"), ("authorization", "Basic x")] {
            assert_eq!(request.headers()[name], value);
        }
    }
}
