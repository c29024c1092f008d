//! TLS: the server's certificate, the certificates of clients, and the handshake.
//!
//! ```text
//! settings + files ─► configuration in force   load: at start and by CONFIG SET; follow: when a file was replaced
//! TcpStream ─► accept: handshake ─► TlsStream  a stream like any other, for every port
//! ```
//!
//! Deliberately not here: the ports (`service::listener`, `server/src/admin.rs`); cryptography (rustls, ADR 0014).
//!
//! Not done, and why: keys with a passphrase, because the passphrase would have to be stored beside them; lists of
//! ciphers, because rustls has only sound ones; revocation lists and users by certificate, because nobody has asked for
//! them yet.
//!
//! Invariants:
//! - Certificate, key and CA certificates are replaced together, and only if they match. Until then the old ones stay in use.
//! - A connection keeps the certificate with which it began.
//! - No handshake takes longer than `HANDSHAKE_SECONDS_MAX`.

use crate::{certificate, pem_file};
use config::{Port, SettingId, Settings, TlsAuthClients};
use parking_lot::{Mutex, RwLock};
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tokio_rustls::rustls::client::verify_server_cert_signed_by_trust_anchor;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::rustls::{
    AlertDescription, CertificateError, ClientConfig, ClientConnection, Error, InconsistentKeys, InvalidMessage,
    RootCertStore, ServerConfig, SupportedProtocolVersion,
};
pub use tokio_rustls::server::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, client};

/// Longest handshake.
const HANDSHAKE_SECONDS_MAX: u64 = 10;
/// How often files are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// At most one failed handshake is logged in this time.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(1);

/// The settings that name files. A change of one replaces the configuration in force.
pub const FILES: [SettingId; 3] = [CERT_FILE, KEY_FILE, CA_FILE];
const CERT_FILE: SettingId = SettingId::of("tls-cert-file");
const KEY_FILE: SettingId = SettingId::of("tls-key-file");
const CA_FILE: SettingId = SettingId::of("tls-ca-cert-file");
const CLUSTER: SettingId = SettingId::of("cluster-tls");

/// Whether the nodes of a cluster use TLS between them.
pub fn is_between_nodes(settings: &Settings) -> bool {
    settings.number(CLUSTER) == 1
}

/// Why TLS cannot be served with these settings. `Display` names the setting, and the file if there is one.
#[derive(Debug)]
pub enum TlsError {
    /// A setting that must name a file is empty.
    Unnamed {
        /// The setting.
        setting: &'static str,
        /// What needs the file, and what else could be changed.
        needed_by: &'static str,
    },
    /// A file that is missing or may not be read.
    Unreadable {
        /// The setting that names it.
        setting: &'static str,
        /// The file.
        path: String,
        /// The system's error.
        source: io::Error,
    },
    /// A file with unusable contents.
    Unusable {
        /// The setting that names it.
        setting: &'static str,
        /// The file.
        path: String,
        /// What is wrong.
        reason: String,
    },
}

impl fmt::Display for TlsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TlsError::Unnamed { setting, needed_by } => write!(f, "`{setting}` is not set: {needed_by}"),
            TlsError::Unreadable { setting, path, source } => write!(f, "`{setting}`: cannot read {path}: {source}"),
            TlsError::Unusable { setting, path, reason } => write!(f, "`{setting}`: {path} {reason}"),
        }
    }
}

impl std::error::Error for TlsError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            TlsError::Unreadable { source, .. } => Some(source),
            TlsError::Unnamed { .. } | TlsError::Unusable { .. } => None,
        }
    }
}

/// The configuration in force, for all ports.
#[derive(Default)]
pub struct Tls {
    config: RwLock<Option<Arc<ServerConfig>>>,
    /// For connections to other nodes.
    connector: RwLock<Option<TlsConnector>>,
    /// Stamps of the files that were read last, whether they were usable or not. Locked while files are read.
    stamps: Mutex<[FileStamp; FILES.len()]>,
    failures: Mutex<FailureLog>,
    expiries: Mutex<Vec<(&'static str, i64)>>,
    trust: Mutex<Trust>,
}

/// Whether others accept the certificate in force.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Trust {
    /// Nothing speaks against it.
    #[default]
    Assumed,
    /// No CA in `tls-ca-cert-file` has issued it, and no client has judged it yet. That file may be only for their certificates.
    Doubtful,
    /// It is doubtful, and all clients have refused it so far.
    RefusedByClients,
    /// No CA in that file has issued it, although the nodes verify each other with it.
    RefusedByNodes,
}

/// What changes when a file is replaced or written: device, inode, size, and the time of the last change in seconds and
/// nanoseconds. `None` if there is no such file.
type FileStamp = Option<(u64, u64, u64, i64, i64)>;

/// Failed handshakes since the last one that was logged.
#[derive(Default)]
struct FailureLog {
    logged: Option<Instant>,
    unlogged_count: u64,
}

impl Tls {
    /// Loads the settings and the files that they name. If any port uses TLS, they are in force from the next handshake
    /// on.
    ///
    /// # Errors
    /// The file or setting that cannot be used. The old configuration stays in force.
    pub fn load(&self, settings: &Settings) -> Result<(), TlsError> {
        let mut stamps = self.stamps.lock();
        // Taken before the files are read, so that a change in between is noticed next time.
        let found = stamps_of(settings);
        self.activate(settings)?;
        *stamps = found;
        Ok(())
    }

    fn activate(&self, settings: &Settings) -> Result<(), TlsError> {
        let has_port = |port: &Port| port.is_tls() && settings.number(port.setting()) != 0;
        let has_nodes = is_between_nodes(settings);
        let is_wanted = Port::ALL.iter().any(has_port) || settings.admin_tls() || has_nodes;
        let config = is_wanted.then(|| configured(settings)).transpose()?;
        let connector = has_nodes.then(|| connector(settings)).transpose()?;
        let expiries = if is_wanted { expiries(settings) } else { Vec::new() };
        *self.expiries.lock() = expiries;
        let trust = match is_wanted && has_foreign_issuer(settings) == Some(true) {
            true if has_nodes => Trust::RefusedByNodes,
            true => Trust::Doubtful,
            false => Trust::Assumed,
        };
        *self.trust.lock() = trust;
        *self.connector.write() = connector;
        *self.config.write() = config.map(Arc::new);
        Ok(())
    }

    /// The settings whose certificates are in use, each with the Unix time in seconds at which it must be renewed.
    pub fn expiries(&self) -> Vec<(&'static str, i64)> {
        self.expiries.lock().clone()
    }

    /// Whether the certificate in force is from a CA that the other nodes or the clients do not trust.
    pub fn is_untrusted(&self) -> bool {
        matches!(*self.trust.lock(), Trust::RefusedByClients | Trust::RefusedByNodes)
    }

    /// Records what the result of a handshake says about a doubtful certificate.
    fn note_verdict(&self, error: Option<&io::Error>) {
        use AlertDescription::{BadCertificate, CertificateUnknown, DecryptError, UnknownCA};
        let mut trust = self.trust.lock();
        if matches!(*trust, Trust::Doubtful | Trust::RefusedByClients) {
            match error.map(|error| error.get_ref().and_then(|inner| inner.downcast_ref::<Error>())) {
                None => *trust = Trust::Assumed,
                Some(Some(Error::AlertReceived(BadCertificate | CertificateUnknown | DecryptError | UnknownCA))) => {
                    *trust = Trust::RefusedByClients;
                }
                Some(_) => {}
            }
        }
    }

    /// As [`Tls::load`], if a file has changed since. Unusable files are logged once.
    pub fn load_if_changed(&self, settings: &Settings) {
        let mut stamps = self.stamps.lock();
        let found = stamps_of(settings);
        if self.config.read().is_none() || *stamps == found {
            return;
        }
        *stamps = found;
        match self.activate(settings) {
            Ok(()) => tracing::info!("the TLS files have changed; new connections get the new certificate"),
            Err(error) => {
                tracing::warn!("the TLS files have changed but are invalid; keeping the previous ones: {error}");
            }
        }
    }

    /// Performs the handshake with a client. Returns `None` if it failed. The failure is logged, unless the client only
    /// disconnected.
    pub async fn accept(&self, stream: TcpStream, peer: SocketAddr) -> Option<TlsStream<TcpStream>> {
        let config = self.config.read().clone()?;
        let handshake = handshake(config, stream);
        let ended = tokio::time::timeout(Duration::from_secs(HANDSHAKE_SECONDS_MAX), handshake).await;
        let why = match ended.inspect(|result| self.note_verdict(result.as_ref().err())) {
            Ok(Ok(stream)) => return Some(stream),
            Ok(Err(error)) => failure_reason(&error),
            Err(_) => Some("timed out".to_owned()),
        };
        if let Some(why) = why {
            self.failures.lock().log(peer, &why);
        }
        None
    }

    /// Performs the handshake with another node, whose certificate must name `host`.
    ///
    /// # Errors
    /// The certificate of one of them is refused, or the other does not use TLS.
    pub async fn connect(&self, stream: TcpStream, host: &str) -> io::Result<client::TlsStream<TcpStream>> {
        let connector = self.connector.read().clone().ok_or(io::ErrorKind::Unsupported)?;
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        connector.connect(name, stream).await
    }

    /// Reloads files when they change. Runs forever: drop the future to stop.
    pub async fn follow(self: Arc<Self>, settings: Arc<Settings>) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let (tls, settings) = (Arc::clone(&self), Arc::clone(&settings));
            // A disk may be slow, and connections must not wait for it. If this fails, the next round tries again.
            drop(tokio::task::spawn_blocking(move || tls.load_if_changed(&settings)).await);
        }
    }
}

/// A client of another protocol gets no answer, because it could not read rustls's.
async fn handshake(config: Arc<ServerConfig>, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
    /// First byte of every TLS connection: the type of a handshake record.
    const HANDSHAKE: u8 = 22;
    let mut first = [HANDSHAKE];
    stream.peek(&mut first).await?;
    if first != [HANDSHAKE] {
        let error = Error::InvalidMessage(InvalidMessage::InvalidContentType);
        return Err(io::Error::new(io::ErrorKind::InvalidData, error));
    }
    TlsAcceptor::from(config).accept(stream).await
}

impl FailureLog {
    fn log(&mut self, peer: SocketAddr, why: &str) {
        if self.logged.is_some_and(|logged| logged.elapsed() < FAILURE_LOG_INTERVAL) {
            self.unlogged_count += 1;
            return;
        }
        self.logged = Some(Instant::now());
        let unlogged = std::mem::take(&mut self.unlogged_count);
        tracing::warn!(%peer, unlogged, "TLS handshake failed: {why}");
    }
}

/// Why a client could not be served; `None` if it only disconnected, as health checks do.
fn failure_reason(error: &io::Error) -> Option<String> {
    let Some(error) = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) else {
        let is_gone = matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset);
        return (!is_gone).then(|| error.to_string());
    };
    Some(match error {
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => "the client does not speak TLS".to_owned(),
        Error::NoCertificatesPresented => {
            "the client sent no certificate, but tls-auth-clients requires one".to_owned()
        }
        Error::InvalidCertificate(reason) => {
            format!("the client's certificate is refused: {}", describe_certificate_error(reason))
        }
        Error::AlertReceived(alert) => format!("the client refused this server: {alert:?}"),
        other => other.to_string(),
    })
}

/// What is wrong with a certificate.
fn describe_certificate_error(error: &CertificateError) -> String {
    let text = error.to_string();
    if text.contains("UnsupportedCertVersion") { "it is not an X.509 version 3 certificate".to_owned() } else { text }
}

/// A chain needs all its certificates. A CA file may keep old ones beside their successors, so its last one counts.
fn expiries(settings: &Settings) -> Vec<(&'static str, i64)> {
    let times = |id| {
        let certificates = NamedFile::read(settings, id, "").and_then(|file| file.certificates());
        certificates.unwrap_or_default().into_iter().filter_map(|der| certificate::expiry(&der))
    };
    let found = [(CERT_FILE, times(CERT_FILE).min()), (CA_FILE, times(CA_FILE).max())];
    found.into_iter().filter_map(|(id, time)| Some((id.row().name, time?))).collect()
}

/// The cryptography of all TLS connections.
#[expect(deprecated, reason = "ring has no post-quantum key exchange; ADR 0014 says why it is used")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// Whether no CA in `tls-ca-cert-file` has issued the certificate. Returns `None` if one of the files is not usable.
fn has_foreign_issuer(settings: &Settings) -> Option<bool> {
    let chain = NamedFile::read(settings, CERT_FILE, "").ok()?.certificates().ok()?;
    let (own, roots) = (ParsedCertificate::try_from(chain.first()?).ok()?, ca_certificates(settings, "").ok()?);
    let algorithms = provider().signature_verification_algorithms.all;
    Some(matches!(
        verify_server_cert_signed_by_trust_anchor(&own, &roots, &chain[1..], UnixTime::now(), algorithms),
        Err(Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature))
    ))
}

fn stamps_of(settings: &Settings) -> [FileStamp; FILES.len()] {
    FILES.map(|file| {
        let path = settings.text(file);
        let metadata = std::fs::metadata(path).ok()?;
        Some((metadata.dev(), metadata.ino(), metadata.size(), metadata.ctime(), metadata.ctime_nsec()))
    })
}

/// A node shows the same certificate when it connects and when it is connected to.
fn connector(settings: &Settings) -> Result<TlsConnector, TlsError> {
    let (certificates, key) = certificate_and_key(settings)?;
    let roots =
        ca_certificates(settings, "`cluster-tls` needs the certificate authority (CA) of the nodes' certificates")?;
    let config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&versions(settings))
        .expect("every version has ciphers in this provider")
        .with_root_certificates(roots)
        .with_client_auth_cert(certificates.certificates()?, key.private_key()?)
        .map_err(|error| certificates.unusable(format!("cannot be used: {error}")))?;
    Ok(TlsConnector::from(Arc::new(config)))
}

/// Prepares a connection to the primary at `host`, whose certificate must name it. The error names the setting to correct.
pub fn replica_client(settings: &Settings, host: &str) -> Result<ClientConnection, String> {
    let config = replica_config(settings).map_err(|error| error.to_string())?;
    let name = ServerName::try_from(host.to_owned()).map_err(|_| format!("`{host}` is not a valid server name"))?;
    ClientConnection::new(Arc::new(config), name).map_err(|error| error.to_string())
}

fn replica_config(settings: &Settings) -> Result<ClientConfig, TlsError> {
    let mut roots = RootCertStore::empty();
    if settings.text(CA_FILE).is_empty() {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    } else {
        roots = ca_certificates(settings, "`tls-replication` needs the CA of the primary's certificate")?;
    }
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&versions(settings))
        .expect("every version has ciphers in this provider")
        .with_root_certificates(roots);
    if settings.text(CERT_FILE).is_empty() {
        return Ok(builder.with_no_client_auth());
    }
    let (certificates, key) = certificate_and_key(settings)?;
    builder
        .with_client_auth_cert(certificates.certificates()?, key.private_key()?)
        .map_err(|error| certificates.unusable(format!("cannot be used: {error}")))
}

fn certificate_and_key(settings: &Settings) -> Result<(NamedFile, NamedFile), TlsError> {
    let certificates = NamedFile::read(settings, CERT_FILE, "a TLS port needs a certificate")?;
    let key = NamedFile::read(settings, KEY_FILE, "a TLS port needs the key of its certificate")?;
    Ok((certificates, key))
}

fn configured(settings: &Settings) -> Result<ServerConfig, TlsError> {
    let provider = provider();
    let (certificates, key) = certificate_and_key(settings)?;
    let chain = certificates.certificates()?;
    let key_der = key.private_key()?;
    let verifier = verifier(settings, &provider)?;
    ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions(settings))
        .expect("every version has ciphers in this provider")
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, key_der)
        .map_err(|error| match error {
            Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
                key.unusable(format!("is not the key of the certificate in {}", certificates.path))
            }
            Error::InvalidCertificate(reason) => {
                certificates.unusable(format!("cannot be used: {}", describe_certificate_error(&reason)))
            }
            other => key.unusable(format!("cannot be used: {other}")),
        })
}

/// Which certificates clients need.
fn verifier(settings: &Settings, provider: &Arc<CryptoProvider>) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let asked = settings.tls_auth_clients();
    if asked == TlsAuthClients::No {
        return Ok(WebPkiClientVerifier::no_client_auth());
    }
    let needed_by = "`tls-auth-clients` needs a certificate authority (CA) to verify client certificates; set \
     `tls-auth-clients no` to require none";
    let roots = ca_certificates(settings, needed_by)?;
    let builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(provider));
    let builder = if asked == TlsAuthClients::Optional { builder.allow_unauthenticated() } else { builder };
    builder.build().map_err(|error| TlsError::Unusable {
        setting: CA_FILE.row().name,
        path: settings.text(CA_FILE),
        reason: format!("cannot be used: {error}"),
    })
}

/// The certificates of `tls-ca-cert-file`.
fn ca_certificates(settings: &Settings, needed_by: &'static str) -> Result<RootCertStore, TlsError> {
    let file = NamedFile::read(settings, CA_FILE, needed_by)?;
    let mut roots = RootCertStore::empty();
    for certificate in file.certificates()? {
        roots.add(certificate).map_err(|error| file.unusable(format!("cannot be used: {error}")))?;
    }
    Ok(roots)
}

/// The TLS versions to offer. An empty setting means all versions.
fn versions(settings: &Settings) -> Vec<&'static SupportedProtocolVersion> {
    let text = settings.text(SettingId::of("tls-protocols"));
    let is_enabled = |name: &str| text.is_empty() || text.split(' ').any(|version| version == name);
    [("TLSv1.3", &TLS13), ("TLSv1.2", &TLS12)]
        .into_iter()
        .filter_map(|(name, version)| is_enabled(name).then_some(version))
        .collect()
}

/// A file with PEM sections that a setting names.
struct NamedFile {
    setting: &'static str,
    path: String,
    contents: Vec<u8>,
}

impl NamedFile {
    fn read(settings: &Settings, id: SettingId, needed_by: &'static str) -> Result<NamedFile, TlsError> {
        let (setting, path) = (id.row().name, settings.text(id));
        if path.is_empty() {
            return Err(TlsError::Unnamed { setting, needed_by });
        }
        match std::fs::read(&path) {
            Ok(contents) => Ok(NamedFile { setting, path, contents: pem_file::normalize(&contents) }),
            Err(source) => Err(TlsError::Unreadable { setting, path, source }),
        }
    }

    fn unusable(&self, reason: String) -> TlsError {
        TlsError::Unusable { setting: self.setting, path: self.path.clone(), reason }
    }

    /// Every certificate in the file; there is at least one.
    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let found: Result<Vec<_>, pem::Error> = CertificateDer::pem_slice_iter(&self.contents).collect();
        let found = found.map_err(|error| self.unusable(format!("is not PEM: {error}")))?;
        let begun_count = pem_file::certificate_count(&self.contents);
        if begun_count != found.len() {
            let (count, path) = (found.len(), &self.path);
            return Err(self.unusable(format!(
                "contains {begun_count} certificates, of which {count} can be read; `openssl x509 -in {path}` \
                 rewrites the first one"
            )));
        }
        if found.is_empty() {
            return Err(self.unusable("contains no certificate in PEM format".to_owned()));
        }
        Ok(found)
    }

    fn private_key(&self) -> Result<PrivateKeyDer<'static>, TlsError> {
        const ENCRYPTED: &[u8] = b"ENCRYPTED";
        if self.contents.windows(ENCRYPTED.len()).any(|window| window == ENCRYPTED) {
            return Err(self.unusable("is encrypted with a passphrase; remove it with `openssl pkey`".to_owned()));
        }
        PrivateKeyDer::from_pem_slice(&self.contents).map_err(|error| match error {
            pem::Error::NoItemsFound => self.unusable("contains no private key in PEM format".to_owned()),
            error => self.unusable(format!("is not PEM: {error}")),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use config::{Inputs, load};

    fn settings(flags: &[(&str, &str)]) -> Settings {
        let flags = flags.iter().map(|(name, text)| (SettingId::find_own(name).unwrap(), (*text).to_owned()));
        load(Inputs { flags: flags.collect(), ..Inputs::default() }).unwrap().settings
    }

    #[test]
    fn no_file_is_read_without_a_tls_port() {
        let tls = Tls::default();
        let named = [("tls-cert-file", "/nowhere/cert.pem"), ("tls-key-file", "/nowhere/key.pem")];
        tls.load(&settings(&named)).expect("nobody asked for TLS");
        assert!(tls.config.read().is_none());
        let refusal = tls.load(&settings(&[&named[..], &[("admin-tls", "yes")]].concat())).unwrap_err().to_string();
        assert!(refusal.starts_with("`tls-cert-file`: cannot read /nowhere/cert.pem: No such file"), "{refusal}");
    }

    #[test]
    fn an_error_names_the_setting_and_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name).into_os_string().into_string().unwrap();
        let section =
            |kind: &str, body: &str| format!("-----BEGIN {kind}-----\n{body}\n-----END {kind}-----\n").into_bytes();
        let files = [
            ("cert", section("CERTIFICATE", "AAAA")),
            ("key", section("PRIVATE KEY", "AAAA")),
            ("locked", section("ENCRYPTED PRIVATE KEY", "AAAA")),
            ("broken", section("CERTIFICATE", "%%%%")),
            ("words", b"certificate: yes".to_vec()),
        ];
        for (name, contents) in files {
            std::fs::write(path(name), contents).unwrap();
        }
        let cases = [
            ("", "key", "no", "`tls-cert-file` is not set: a TLS port needs a certificate".to_owned()),
            ("cert", "", "no", "`tls-key-file` is not set: a TLS port needs the key of its certificate".to_owned()),
            ("words", "key", "no", format!("`tls-cert-file`: {} contains no certificate in PEM format", path("words"))),
            ("broken", "key", "no", format!("`tls-cert-file`: {} is not PEM: base64", path("broken"))),
            ("cert", "cert", "no", format!("`tls-key-file`: {} contains no private key in PEM format", path("cert"))),
            ("cert", "locked", "no", format!("`tls-key-file`: {} is encrypted with a passphrase", path("locked"))),
            ("cert", "key", "no", format!("`tls-key-file`: {} cannot be used: ", path("key"))),
            ("cert", "key", "yes", "`tls-ca-cert-file` is not set: `tls-auth-clients` needs".to_owned()),
        ];
        for (cert, key, auth, text) in cases {
            let named = |name: &str| if name.is_empty() { String::new() } else { path(name) };
            let (cert, key) = (named(cert), named(key));
            let flags =
                [("tls-port", "1"), ("tls-cert-file", &cert), ("tls-key-file", &key), ("tls-auth-clients", auth)];
            let refusal = Tls::default().load(&settings(&flags)).unwrap_err().to_string();
            assert!(refusal.starts_with(&text), "{refusal:?} and not {text:?}");
        }
    }

    #[test]
    fn versions_are_those_that_are_named_and_all_when_none_is() {
        let count = |text: &str| versions(&settings(&[("tls-protocols", text)])).len();
        assert_eq!((count(""), count("TLSv1.2"), count("TLSv1.3 tlsv1.2")), (2, 1, 2));
        assert_eq!(versions(&settings(&[("tls-protocols", "tlsv1.3")])), [&TLS13]);
    }

    #[test]
    fn many_failures_are_counted_and_not_all_logged() {
        let mut failures = FailureLog::default();
        for _ in 0..5 {
            failures.log("127.0.0.1:1".parse().unwrap(), "a test");
        }
        assert_eq!(failures.unlogged_count, 4);
    }

    #[test]
    fn a_disconnect_is_not_a_handshake_failure() {
        assert_eq!(failure_reason(&io::Error::from(io::ErrorKind::UnexpectedEof)), None);
        let plain = Error::InvalidMessage(InvalidMessage::InvalidContentType);
        let plain = io::Error::new(io::ErrorKind::InvalidData, plain);
        assert_eq!(failure_reason(&plain).as_deref(), Some("the client does not speak TLS"));
    }
}
