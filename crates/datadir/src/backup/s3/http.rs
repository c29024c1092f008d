//! The HTTP client through which `object_store` sends its requests: HTTP/1.1 from hyper, over rustls.
//!
//! It turns the responses that ask for another attempt into errors. Their kinds are:
//! `Connect` if nothing listens, `Request` or `Interrupted` if another attempt may succeed, and otherwise `Unknown`.
//!
//! Invariants:
//! - It connects to its endpoint, directly or through its proxy, and to nothing else. It follows no redirect.
//! - The requests are already signed, so it adds no header that Amazon S3 requires a signature to cover.

use async_trait::async_trait;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{CONTENT_LENGTH, HOST, HeaderValue, PROXY_AUTHORIZATION};
use hyper::{Method, Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpResponseBody,
    HttpService,
};
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection is not reused after this time, because the server may have closed it.
const IDLE_MAX: Duration = Duration::from_secs(2);
/// Error codes that ask for another attempt, whatever their status is. Those about the body mean that it changed on its way.
const TRANSIENT_CODES: [&str; 10] = [
    "BadDigest",
    "ConditionalRequestConflict",
    "IncompleteBody",
    "InternalError",
    "OperationAborted",
    "RequestTimeout",
    "ServiceUnavailable",
    "SlowDown",
    "XAmzContentChecksumMismatch",
    "XAmzContentSHA256Mismatch",
];

type Sender = SendRequest<HttpRequestBody>;

/// The host and port of an `http://` or `https://` URL.
#[derive(Clone, Debug)]
struct Address {
    /// In lowercase, and in brackets if it is an IPv6 address.
    host: String,
    port: u16,
    is_tls: bool,
}

impl Address {
    /// Returns `None` if the URL is malformed, or has credentials, a query or a fragment.
    fn parse(url: &str) -> Option<Address> {
        let uri: Uri = url.parse().ok().filter(|_| !url.contains(['?', '#']))?;
        let authority = uri.authority().filter(|authority| !authority.as_str().contains('@'))?;
        let is_tls = uri.scheme_str().filter(|scheme| ["http", "https"].contains(scheme))? == "https";
        let has_port = authority.as_str() != authority.host();
        let port = if has_port { authority.port_u16()? } else { Address::default_port(is_tls) };
        let address = Address { host: authority.host().to_ascii_lowercase(), port, is_tls };
        let is_valid = ServerName::try_from(address.name()).is_ok();
        is_valid.then_some(address)
    }

    fn default_port(is_tls: bool) -> u16 {
        if is_tls { 443 } else { 80 }
    }

    fn name(&self) -> &str {
        self.host.trim_matches(['[', ']'])
    }

    fn with_port(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// The header `Host` as the library signs it, which is without a default port.
    fn header(&self) -> String {
        if self.port == Address::default_port(self.is_tls) { self.host.clone() } else { self.with_port() }
    }
}

/// An HTTP proxy that opens tunnels with CONNECT.
#[derive(Clone, Debug)]
pub struct Proxy {
    address: Address,
    authorization: Option<HeaderValue>,
}

impl Proxy {
    /// Reads `http://[USER:PASSWORD@]HOST[:PORT]`. Returns `None` for any other text.
    pub fn parse(url: &str) -> Option<Proxy> {
        let rest = url.strip_prefix("http://")?;
        let (login, host) = rest.rsplit_once('@').unzip();
        let authorization = login.and_then(|login| {
            let login: Vec<u8> = percent_encoding::percent_decode_str(login).collect();
            let mut value = HeaderValue::try_from(format!("Basic {}", base::base64::encode(&login))).ok()?;
            value.set_sensitive(true);
            Some(value)
        });
        Some(Proxy { address: Address::parse(&format!("http://{}", host.unwrap_or(rest)))?, authorization })
    }

    /// Turns a connection to the proxy into one to `target`.
    async fn tunnel(&self, stream: TcpStream, target: &Address) -> io::Result<TokioIo<hyper::upgrade::Upgraded>> {
        let request = Request::connect(target.with_port()).header(HOST, target.with_port());
        let mut request = request.body(HttpRequestBody::empty()).map_err(io::Error::other)?;
        request.headers_mut().extend(self.authorization.clone().map(|value| (PROXY_AUTHORIZATION, value)));
        let response = handshake(Box::new(stream)).await?.send_request(request).await.map_err(io::Error::other)?;
        let status = response.status();
        if !status.is_success() {
            let kind = if status.is_server_error() { io::ErrorKind::Other } else { io::ErrorKind::InvalidData };
            return Err(io::Error::new(kind, format!("the proxy has answered {status}")));
        }
        hyper::upgrade::on(response).await.map(TokioIo::new).map_err(io::Error::other)
    }
}

/// Sends requests to one endpoint, and keeps one connection open.
#[derive(Clone, Debug)]
pub struct Client {
    endpoint: Address,
    proxy: Option<Proxy>,
    tls: Option<Arc<ClientConfig>>,
    idle: Arc<Mutex<Option<(Sender, Instant)>>>,
    refuses_checksums: Arc<AtomicBool>,
}

impl Client {
    /// A client for an `http://` or `https://` URL. Errors call it the endpoint of `service`.
    pub fn new(service: &str, endpoint: &str, proxy: Option<Proxy>) -> Result<Client, String> {
        let endpoint = Address::parse(endpoint).ok_or_else(|| {
            format!("the {service} endpoint must be a URL such as https://s3.example.com, without credentials")
        })?;
        let tls = endpoint.is_tls.then(|| tls_config(super::variable(&["AWS_CA_BUNDLE"]))).transpose()?.map(Arc::new);
        Ok(Client { endpoint, proxy, tls, idle: Arc::default(), refuses_checksums: Arc::default() })
    }

    /// Whether the service has answered that it does not support the `x-amz-checksum-*` headers.
    pub fn refuses_checksums(&self) -> bool {
        self.refuses_checksums.load(Ordering::Relaxed)
    }

    async fn sender(&self) -> Result<Sender, HttpError> {
        let idle = self.idle.lock().take().filter(|(_, since)| since.elapsed() < IDLE_MAX);
        if let Some((mut sender, _)) = idle
            && sender.ready().await.is_ok()
        {
            return Ok(sender);
        }
        let peer = self.proxy.as_ref().map_or(&self.endpoint, |proxy| &proxy.address);
        let stream = TcpStream::connect((peer.name(), peer.port)).await;
        let stream = stream.map_err(|error| HttpError::new(HttpErrorKind::Connect, error))?;
        self.begin(stream).await.map_err(|error| {
            // That is how rustls refuses a certificate, and a proxy the tunnel.
            let is_refused = error.kind() == io::ErrorKind::InvalidData;
            HttpError::new(if is_refused { HttpErrorKind::Unknown } else { HttpErrorKind::Request }, error)
        })
    }

    async fn begin(&self, stream: TcpStream) -> io::Result<Sender> {
        stream.set_nodelay(true)?;
        let stream: Box<dyn Transport> = match &self.proxy {
            Some(proxy) => Box::new(proxy.tunnel(stream, &self.endpoint).await?),
            None => Box::new(stream),
        };
        let Some(tls) = &self.tls else { return handshake(stream).await };
        let name = ServerName::try_from(self.endpoint.name().to_owned()).map_err(io::Error::other)?;
        handshake(Box::new(TlsConnector::from(Arc::clone(tls)).connect(name, stream).await?)).await
    }
}

/// A connection of any kind. Boxing it compiles hyper's client only once.
trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

async fn handshake(stream: Box<dyn Transport>) -> io::Result<Sender> {
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    // Its errors reach the request.
    tokio::spawn(connection.with_upgrades());
    Ok(sender)
}

/// Trusts the CAs in the file `ca_bundle`, or else those of the system.
fn tls_config(ca_bundle: Option<String>) -> Result<ClientConfig, String> {
    let certificates = match &ca_bundle {
        None => rustls_native_certs::load_native_certs().certs,
        Some(path) => std::fs::read(path)
            .map_err(pem::Error::Io)
            .and_then(|contents| CertificateDer::pem_slice_iter(&net::pem_file::normalize(&contents)).collect())
            .map_err(|error| format!("AWS_CA_BUNDLE: {path}: {error}"))?,
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    if roots.is_empty() {
        return Err(
            "there is no CA certificate to verify the S3 endpoint with; name a file in AWS_CA_BUNDLE".to_owned()
        );
    }
    let builder = ClientConfig::builder_with_provider(net::tls::provider());
    let builder = builder.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}

impl HttpConnector for Client {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Client {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let host = HeaderValue::try_from(self.endpoint.header());
        request.headers_mut().insert(HOST, host.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?);
        *request.uri_mut() = request.uri().path_and_query().cloned().map_or_default(Uri::from);
        // hyper leaves out a length of 0, for which some services answer 411.
        if [Method::PUT, Method::POST].contains(request.method()) {
            let bytes = request.body().content_length();
            request.headers_mut().insert(CONTENT_LENGTH, bytes.into());
        }
        let has_checksum = request.headers().keys().any(|name| name.as_str().starts_with("x-amz-checksum-"));
        let (is_read, is_copy) = (request.method().is_safe(), request.headers().contains_key("x-amz-copy-source"));
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, self.sender()).await;
        let mut sender = connected.map_err(|error| HttpError::new(HttpErrorKind::Connect, error))??;
        // A listing has more time as a whole, but not for each page.
        let time_max = if is_read { super::REQUEST_TIMEOUT } else { Duration::MAX };
        let response = tokio::time::timeout(time_max, sender.send_request(request)).await;
        let response = response.map_err(|error| HttpError::new(HttpErrorKind::Timeout, error))?;
        let response = response.map_err(|error| HttpError::new(HttpErrorKind::Request, error))?;
        *self.idle.lock() = Some((sender, Instant::now()));
        let interrupted = |error| HttpError::new(HttpErrorKind::Interrupted, error);
        if is_read && response.status().is_success() {
            return Ok(response.map(|body| HttpResponseBody::new(body.map_err(interrupted))));
        }
        let (head, body) = response.into_parts();
        let body = body.collect().await.map_err(interrupted)?.to_bytes();
        let text = String::from_utf8_lossy(&body);
        // The next attempt has no checksum.
        let is_refusal = has_checksum && is_checksum_refusal(head.status, &text);
        self.refuses_checksums.fetch_or(is_refusal, Ordering::Relaxed);
        if let Some(kind) = failure_of(head.status, &text, is_copy).or(is_refusal.then_some(HttpErrorKind::Request)) {
            return Err(HttpError::new(kind, io::Error::other(format!("{}: {}", head.status, text.trim()))));
        }
        Ok(HttpResponse::from_parts(head, HttpResponseBody::new(Full::new(body).map_err(|never| match never {}))))
    }
}

/// Whether a response says that the service does not support a checksum, and not that the checksum is wrong.
fn is_checksum_refusal(status: StatusCode, body: &str) -> bool {
    let is_invalid = ["InvalidArgument", "InvalidRequest"].iter().any(|code| body.contains(&format!("<Code>{code}<")));
    status == StatusCode::NOT_IMPLEMENTED || is_invalid && body.to_ascii_lowercase().contains("checksum")
}

/// The kind of error for a response that the library would not retry, or would take for a success.
fn failure_of(status: StatusCode, body: &str, is_copy: bool) -> Option<HttpErrorKind> {
    let root = body.split_once("?>").map_or(body, |(_declaration, root)| root).trim_start();
    let is_error = root.starts_with("<Error>") || root.starts_with("<Error ");
    let has_transient_code =
        is_error && TRANSIENT_CODES.iter().any(|code| root.contains(&format!("<Code>{code}</Code>")));
    if status.is_success() {
        // A long operation sends its status first. After a failed copy, the caller uploads the file.
        return is_error.then_some(if has_transient_code && !is_copy {
            HttpErrorKind::Request
        } else {
            HttpErrorKind::Unknown
        });
    }
    let is_overloaded = status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED
        || matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS);
    (is_overloaded || has_transient_code).then_some(HttpErrorKind::Request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_header_is_the_one_that_is_signed() {
        for (url, header) in [
            ("https://S3.Example.com:443/", "s3.example.com"),
            ("http://s3.example.com:80", "s3.example.com"),
            ("http://s3.example.com:443", "s3.example.com:443"),
            ("https://[::1]:9000", "[::1]:9000"),
        ] {
            assert_eq!(Address::parse(url).unwrap().header(), header);
        }
    }
}
