//! The TLS client of the tools: which CAs it trusts, and which certificate it presents.
//!
//! The server's certificate and name are always verified.

use config::{SettingId, Settings, TlsAuthClients};
use net::pem_file;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{AlertDescription, CertificateError, ClientConfig, ClientConnection, Error, RootCertStore};

/// The TLS options of the command line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TlsOptions {
    /// The only CAs to trust.
    pub ca_file: Option<PathBuf>,
    /// The files of the client certificate and of its key.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// The name to verify instead of the host.
    pub server_name: Option<String>,
}

impl TlsOptions {
    /// Prepares a connection to `host`. The error names the file or option that cannot be used.
    pub fn client(self, host: &str, settings: &Settings) -> Result<ClientConnection, String> {
        let builder = ClientConfig::builder_with_provider(net::tls::provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_root_certificates(self.roots(settings)?);
        let config = match self.identity.or_else(|| identity_of_server(settings)) {
            Some((certificate, key)) => builder
                .with_client_auth_cert(certificates(&certificate)?, private_key(&key)?)
                .map_err(|error| unusable(&key, format!("cannot be used with {}: {error}", certificate.display())))?,
            None => builder.with_no_client_auth(),
        };
        let name = self.server_name.unwrap_or_else(|| host.to_owned());
        let name = ServerName::try_from(name.clone()).map_err(|_| format!("`{name}` is not a valid server name"))?;
        ClientConnection::new(Arc::new(config), name).map_err(|error| error.to_string())
    }

    fn roots(&self, settings: &Settings) -> Result<RootCertStore, String> {
        let mut roots = RootCertStore::empty();
        if self.ca_file.is_none() {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        if let Some(path) = self.ca_file.clone().or_else(|| file_of(settings, "tls-ca-cert-file")) {
            for certificate in certificates(&path)? {
                roots.add(certificate).map_err(|error| unusable(&path, error))?;
            }
        }
        Ok(roots)
    }
}

/// The server's own certificate and key, if it requires one of clients. Nodes of a cluster present theirs, too.
fn identity_of_server(settings: &Settings) -> Option<(PathBuf, PathBuf)> {
    let files = file_of(settings, "tls-cert-file").zip(file_of(settings, "tls-key-file"));
    files.filter(|_| settings.tls_auth_clients() == TlsAuthClients::Yes)
}

fn file_of(settings: &Settings, name: &str) -> Option<PathBuf> {
    let path = settings.text(SettingId::of(name));
    (!path.is_empty()).then(|| path.into())
}

fn unusable(path: &Path, why: impl Display) -> String {
    format!("{}: {why}", path.display())
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map(|contents| pem_file::normalize(&contents)).map_err(|error| unusable(path, error))
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let contents = read(path)?;
    match CertificateDer::pem_slice_iter(&contents).collect::<Result<Vec<_>, _>>() {
        Ok(found) if found.is_empty() => Err(unusable(path, "contains no certificate in PEM format")),
        found => found.map_err(|error| unusable(path, error)),
    }
}

fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    PrivateKeyDer::from_pem_slice(&read(path)?)
        .map_err(|_| unusable(path, "contains no unencrypted private key in PEM format"))
}

/// Suggests the option that can correct a failed handshake.
pub(super) fn advice(error: &Error) -> &'static str {
    match error {
        Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        ) => "specify the name in the server's certificate with --sni",
        Error::InvalidCertificate(_) => "the server's certificate was refused; specify its CA with --cacert",
        Error::AlertReceived(AlertDescription::CertificateRequired) => {
            "the server requires a client certificate; specify it with --cert and --key"
        }
        Error::AlertReceived(_) => "check that the server accepts the certificate of --cert",
        _ => "check that this port uses TLS",
    }
}
