//! The admin port: metrics and health over HTTP, for monitoring systems.
//!
//! ```text
//! GET /              a page that lists what is here
//! GET /metrics       OpenMetrics text
//! GET /health/live   200 as long as the process answers at all
//! GET /health/ready  200 when commands are served, else 503 and why; with `?local`, a cluster's quorum is not required
//! ```
//!
//! The port is read-only and shows no keys or values, so it needs no password. By default it listens on the loopback
//! address.
//!
//! Limits: one request per connection, `CONNECTIONS_MAX` connections, each open for at most `CONNECTION_SECONDS_MAX`,
//! and request headers of at most `HEAD_BYTES_MAX`. Request bodies are not read.

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use net::tls::Tls;
use ops::metrics::{self, MetricsSource};
use service::listener;
use service::readiness::Health;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

/// Connections served at a time. More wait in the listen queue.
const CONNECTIONS_MAX: usize = 32;
/// Longest life of a connection, counted after its TLS handshake if it has one.
const CONNECTION_SECONDS_MAX: u64 = 10;
/// Time in which a request's head must have arrived.
const HEAD_SECONDS_MAX: u64 = 5;
/// Largest head of a request; hyper's minimum.
const HEAD_BYTES_MAX: usize = 8192;
/// Pause after a failed accept, which is nearly always a lack of file descriptors.
const ACCEPT_RETRY_MS: u64 = 100;

const _: () = assert!(HEAD_SECONDS_MAX < CONNECTION_SECONDS_MAX, "a late head must be answered, not cut off");

const TEXT: &str = "text/plain; charset=utf-8";
const NO_QUORUM: &str = "no quorum: this node is not in contact with a leader that serves commands\n";
const JOINING: &str = "joining: this node is catching up, and does not vote yet\n";
const CATCHING_UP: &str =
    "catching up: this node lacks writes from before its start, or is building its search indexes\n";
const INDEX: &str = "larder\n\n/metrics       Prometheus metrics\n/health/live   liveness probe\n\
                     /health/ready  readiness probe\n";

/// Listens on every address, as the RESP ports do.
///
/// # Errors
/// The address that cannot be used. Nothing is listened on then.
pub fn bind(addresses: &[IpAddr], port: u16) -> Result<Vec<(SocketAddr, TcpListener)>, (SocketAddr, io::Error)> {
    let wanted: Vec<SocketAddr> = addresses.iter().map(|address| SocketAddr::new(*address, port)).collect();
    listener::bind_each(&wanted, |_| true, |address| listener::bind(address).and_then(listener::listen_on))
}

/// Serves a listener for ever, over TLS if one is given. Drop the future to stop.
pub async fn serve(listener: TcpListener, source: Arc<dyn MetricsSource>, tls: Option<Arc<Tls>>) {
    let free = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        // The semaphore is never closed, so this waits and cannot fail.
        let Ok(permit) = Arc::clone(&free).acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, peer)) => {
                let (source, tls) = (Arc::clone(&source), tls.clone());
                net::tasks::spawn(async move {
                    match tls {
                        None => serve_connection(stream, source).await,
                        Some(tls) => {
                            if let Some(stream) = tls.accept(stream, peer).await {
                                serve_connection(stream, source).await;
                            }
                        }
                    }
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection on the admin port");
                tokio::time::sleep(Duration::from_millis(ACCEPT_RETRY_MS)).await;
            }
        }
    }
}

async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    source: Arc<dyn MetricsSource>,
) {
    let service = service_fn(move |request: Request<Incoming>| {
        let response = respond(&request, &source);
        async move { Ok::<_, Infallible>(response) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(Duration::from_secs(HEAD_SECONDS_MAX))
        .max_buf_size(HEAD_BYTES_MAX)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    // Errors and timeouts of single clients are not worth a log line.
    let _ = tokio::time::timeout(Duration::from_secs(CONNECTION_SECONDS_MAX), connection).await;
}

fn respond<B>(request: &Request<B>, source: &Arc<dyn MetricsSource>) -> Response<Full<Bytes>> {
    let is_read = [Method::GET, Method::HEAD].contains(request.method());
    match request.uri().path() {
        "/" | "/metrics" | "/health/live" | "/health/ready" if !is_read => {
            let mut response =
                text_response(StatusCode::METHOD_NOT_ALLOWED, TEXT, "method not allowed; use GET or HEAD\n".to_owned());
            response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
            response
        }
        "/" => text_response(StatusCode::OK, TEXT, INDEX.to_owned()),
        "/metrics" => match metrics::render(source) {
            Ok(text) => text_response(StatusCode::OK, metrics::CONTENT_TYPE, text),
            Err(error) => text_response(StatusCode::INTERNAL_SERVER_ERROR, TEXT, format!("{error}\n")),
        },
        "/health/live" => text_response(StatusCode::OK, TEXT, "alive\n".to_owned()),
        "/health/ready" => match source.health() {
            Health::Ready => text_response(StatusCode::OK, TEXT, "ready\n".to_owned()),
            Health::NoQuorum | Health::Joining | Health::CatchingUp if request.uri().query() == Some("local") => {
                text_response(StatusCode::OK, TEXT, "ready\n".to_owned())
            }
            Health::NoQuorum => text_response(StatusCode::SERVICE_UNAVAILABLE, TEXT, NO_QUORUM.to_owned()),
            Health::Joining => text_response(StatusCode::SERVICE_UNAVAILABLE, TEXT, JOINING.to_owned()),
            Health::CatchingUp => text_response(StatusCode::SERVICE_UNAVAILABLE, TEXT, CATCHING_UP.to_owned()),
            Health::NotReady(why) => text_response(StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("{why}\n")),
        },
        _ => text_response(StatusCode::NOT_FOUND, TEXT, format!("not found; the available paths are:\n\n{INDEX}")),
    }
}

fn text_response(status: StatusCode, content_type: &'static str, text: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(text)));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;
    use ops::metrics::{Metric, Opening, Readings};

    /// A source with one metric and a fixed health.
    struct Sample(Health);

    impl MetricsSource for Sample {
        fn read(&self, metric: Metric, readings: &mut Readings) {
            if matches!(metric, Metric::Connections) {
                readings.number(2.0);
            }
        }

        fn health(&self) -> Health {
            self.0.clone()
        }
    }

    fn started(health: Health) -> SocketAddr {
        started_with(Arc::new(Sample(health)))
    }

    fn started_with(source: Arc<dyn MetricsSource>) -> SocketAddr {
        let (_, listener) = bind(&["127.0.0.1".parse().unwrap()], 0).unwrap().remove(0);
        let address = listener.local_addr().unwrap();
        tokio::spawn(serve(listener, source, None));
        address
    }

    async fn send_request(address: SocketAddr, request: &str) -> String {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut reply = String::new();
        stream.read_to_string(&mut reply).await.unwrap();
        reply
    }

    async fn get(address: SocketAddr, path: &str) -> String {
        send_request(address, &format!("GET {path} HTTP/1.1\r\nhost: larder\r\n\r\n")).await
    }

    #[tokio::test]
    async fn every_page_answers_and_says_what_it_is() {
        let address = started(Health::Ready);
        let metrics = get(address, "/metrics").await;
        assert!(metrics.starts_with("HTTP/1.1 200 OK\r\n"), "{metrics}");
        assert!(metrics.contains("content-type: application/openmetrics-text") && metrics.ends_with("# EOF\n"));
        assert!(get(address, "/").await.contains("/health/ready"));
        assert!(get(address, "/health/live").await.ends_with("\r\n\r\nalive\n"));
        assert!(get(address, "/health/ready?now=1").await.ends_with("\r\n\r\nready\n"));
    }

    #[tokio::test]
    async fn a_server_that_is_opening_is_alive_and_not_ready() {
        let opening = Arc::new(Opening::default());
        let address = started_with(Arc::clone(&opening) as Arc<dyn MetricsSource>);
        assert!(get(address, "/health/live").await.starts_with("HTTP/1.1 200 "));
        let ready = get(address, "/health/ready").await;
        assert!(ready.starts_with("HTTP/1.1 503 ") && ready.ends_with("opening the data directory\n"), "{ready}");
        assert!(get(address, "/metrics").await.ends_with("\r\n\r\n# EOF\n"));
        opening.done(Arc::new(Sample(Health::Ready)));
        assert!(get(address, "/health/ready").await.starts_with("HTTP/1.1 200 "));
        assert!(get(address, "/metrics").await.contains("larder_connections 2.0"));
    }

    #[tokio::test]
    async fn what_is_not_served_is_refused_by_name() {
        let address = started(Health::Ready);
        assert!(get(address, "/favicon.ico").await.starts_with("HTTP/1.1 404 "));
        let post =
            send_request(address, "POST /metrics HTTP/1.1\r\nhost: larder\r\ncontent-length: 3\r\n\r\nabc").await;
        assert!(post.starts_with("HTTP/1.1 405 ") && post.contains("allow: GET, HEAD\r\n"), "{post}");
        let head = send_request(address, "HEAD /metrics HTTP/1.1\r\nhost: larder\r\n\r\n").await;
        assert!(head.starts_with("HTTP/1.1 200 ") && head.ends_with("\r\n\r\n"), "{head}");
    }

    #[tokio::test]
    async fn a_head_past_its_limit_and_nonsense_are_cut_off() {
        let address = started(Health::Ready);
        let long =
            send_request(address, &format!("GET / HTTP/1.1\r\nhost: {}\r\n\r\n", "x".repeat(HEAD_BYTES_MAX))).await;
        assert!(long.starts_with("HTTP/1.1 431 "), "{long}");
        assert!(send_request(address, "PING\r\n\r\n").await.starts_with("HTTP/1.1 400 "));
    }

    #[tokio::test]
    async fn an_address_that_is_taken_is_named() {
        let address = started(Health::Ready);
        let (refused, error) = bind(&[address.ip()], address.port()).err().unwrap();
        assert_eq!((refused, error.kind()), (address, io::ErrorKind::AddrInUse));
    }
}
