//! The HTTP client through which `object_store` sends its requests: HTTP/1.1 from hyper, over rustls.
//!
//! It adds a checksum to every body, and turns the responses that ask for another attempt into errors. Their kinds are:
//! `Connect` if nothing listens, `Request` or `Interrupted` if another attempt may succeed, and otherwise `Unknown`.
//!
//! Invariant: it connects to the configured endpoint and to nothing else. It follows no redirect and uses no proxy.

use async_trait::async_trait;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{HOST, HeaderValue};
use hyper::{Method, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use md5::{Digest, Md5};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpResponseBody,
    HttpService,
};
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection is not reused after this time, because the server may have closed it.
const IDLE_MAX: Duration = Duration::from_secs(2);
/// Error codes that ask for another attempt, whatever their status is. Those about the body mean that it changed on its way.
const TRANSIENT_CODES: [&str; 9] = [
    "BadDigest",
    "ConditionalRequestConflict",
    "IncompleteBody",
    "InternalError",
    "OperationAborted",
    "RequestTimeout",
    "ServiceUnavailable",
    "SlowDown",
    "XAmzContentSHA256Mismatch",
];

type Sender = SendRequest<HttpRequestBody>;

/// Sends requests to one endpoint, and keeps one connection open.
#[derive(Clone, Debug)]
pub struct Client {
    host: String,
    port: u16,
    tls: Option<Arc<ClientConfig>>,
    idle: Arc<Mutex<Option<(Sender, Instant)>>>,
}

impl Client {
    /// A client for an `http://` or `https://` URL. It trusts the CAs in the file `ca_bundle`, or else those of the system.
    pub fn new(endpoint: &str, ca_bundle: Option<String>) -> Result<Client, String> {
        let invalid = || "the S3 endpoint must be a URL such as https://s3.example.com, without credentials".to_owned();
        let uri: Uri = endpoint.parse().map_err(|_| invalid())?;
        let authority = uri.authority().filter(|authority| !authority.as_str().contains('@')).ok_or_else(invalid)?;
        let host = authority.host().trim_matches(['[', ']']).to_owned();
        let has_valid_port = authority.port_u16().is_some() || authority.as_str() == authority.host();
        if !has_valid_port || ServerName::try_from(host.as_str()).is_err() || endpoint.contains(['?', '#']) {
            return Err(invalid());
        }
        let (port, tls) = match uri.scheme_str() {
            Some("http") => (80, None),
            Some("https") => (443, Some(Arc::new(tls_config(ca_bundle)?))),
            _ => return Err(invalid()),
        };
        Ok(Client { host, port: authority.port_u16().unwrap_or(port), tls, idle: Arc::default() })
    }

    async fn sender(&self) -> Result<Sender, HttpError> {
        let idle = self.idle.lock().take().filter(|(_, since)| since.elapsed() < IDLE_MAX);
        if let Some((mut sender, _)) = idle
            && sender.ready().await.is_ok()
        {
            return Ok(sender);
        }
        let stream = TcpStream::connect((self.host.as_str(), self.port)).await;
        let stream = stream.map_err(|error| HttpError::new(HttpErrorKind::Connect, error))?;
        self.begin(stream).await.map_err(|error| {
            // That is how rustls refuses a certificate.
            let is_refused = error.kind() == io::ErrorKind::InvalidData;
            HttpError::new(if is_refused { HttpErrorKind::Unknown } else { HttpErrorKind::Request }, error)
        })
    }

    async fn begin(&self, stream: TcpStream) -> io::Result<Sender> {
        stream.set_nodelay(true)?;
        let Some(tls) = &self.tls else { return handshake(stream).await };
        let name = ServerName::try_from(self.host.clone()).map_err(io::Error::other)?;
        handshake(TlsConnector::from(Arc::clone(tls)).connect(name, stream).await?).await
    }
}

async fn handshake(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> io::Result<Sender> {
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    // Its errors reach the request.
    tokio::spawn(connection);
    Ok(sender)
}

fn tls_config(ca_bundle: Option<String>) -> Result<ClientConfig, String> {
    let certificates = match &ca_bundle {
        None => rustls_native_certs::load_native_certs().certs,
        Some(path) => CertificateDer::pem_file_iter(path)
            .and_then(Iterator::collect)
            .map_err(|error| format!("AWS_CA_BUNDLE: {path}: {error}"))?,
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    if roots.is_empty() {
        return Err(
            "there is no CA certificate to verify the S3 endpoint with; name a file in AWS_CA_BUNDLE".to_owned()
        );
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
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
        let uri = request.uri().clone();
        if let Some(host) = uri.authority().and_then(|authority| HeaderValue::from_str(authority.as_str()).ok()) {
            request.headers_mut().entry(HOST).or_insert(host);
        }
        *request.uri_mut() = uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
        if request.method() == Method::PUT && 0 < request.body().content_length() {
            let digest = content_md5(request.body().clone()).await?;
            request.headers_mut().insert("content-md5", digest);
        }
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
        if let Some(kind) = failure_of(head.status, &text, is_copy) {
            return Err(HttpError::new(kind, io::Error::other(format!("{}: {}", head.status, text.trim()))));
        }
        Ok(HttpResponse::from_parts(head, HttpResponseBody::new(Full::new(body).map_err(|never| match never {}))))
    }
}

/// The one checksum that every S3 service accepts, also for parts. The signature need not cover it.
async fn content_md5(mut body: HttpRequestBody) -> Result<HeaderValue, HttpError> {
    let mut md5 = Md5::new();
    while let Some(frame) = body.frame().await {
        md5.update(frame?.into_data().unwrap_or_default());
    }
    HeaderValue::try_from(base::base64::encode(&md5.finalize()))
        .map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))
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
