//! Which bucket a request addresses.
//!
//! | `Host` | bucket |
//! |---|---|
//! | `photos.localhost`, or `photos.` and a domain of `s3-domain` | `photos`; the path is the key (virtual-hosted style) |
//! | `photos.` and another domain, if that bucket exists | refused, because the client probably means that bucket |
//! | one through which that bucket was created, in path style | as for any other host, because that proves it to be the server's name |
//! | `minio.localhost`, without such a bucket | as for any other host |
//! | any other | the first segment of the path (path style) |

use crate::api::Api;
use crate::signature_v4::ESCAPED_IN_PATHS;
use config::{Port, SettingId};
use hyper::header::HOST;
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method};
use percent_encoding::utf8_percent_encode;
use s3s::host::{S3Host, VirtualHost};
use s3s::path::check_bucket_name;
use s3s::{S3ErrorCode, S3Result, s3_error};
use std::net::Ipv4Addr;
use std::sync::Arc;

/// The setting of a bucket with a name of the server that begins with the name of the bucket.
pub const SERVER_HOST: &str = "server-host";
/// The usual name of the server in Compose files.
const MINIO_HOST: &str = "minio.localhost";

/// The target of a request.
#[derive(Clone, Default)]
pub struct Address {
    /// Empty if the request names none.
    pub bucket: String,
    /// Whether the host name contains the bucket.
    pub is_virtual: bool,
    /// Whether the host name is in `localhost` or in a domain of `s3-domain`.
    pub is_own_host: bool,
    /// Empty if the request names no object.
    pub key: String,
    /// The host name, if the request is in path style although that name begins with its bucket.
    pub server_host: Option<String>,
}

fn host_of(headers: &HeaderMap) -> &str {
    headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default()
}

/// The host name in lowercase, without its port and final dot. Empty for an IP address.
fn name_of(host: &str) -> String {
    let name = host.split(':').next().unwrap_or_default().trim_end_matches('.');
    if name.starts_with('[') || name.parse::<Ipv4Addr>().is_ok() { String::new() } else { name.to_ascii_lowercase() }
}

impl Api {
    /// What precedes the longest domain of this server that contains `name`. `None` if no domain does.
    fn subdomain<'n>(&self, name: &'n str) -> Option<&'n str> {
        let domains = self.server.settings.text(const { SettingId::of("s3-domain") });
        let within = |domain: &str| match name.strip_suffix(domain)? {
            "" => Some(""),
            start => start.strip_suffix('.'),
        };
        domains.split_whitespace().chain(["localhost"]).filter_map(within).min_by_key(|start| start.len())
    }

    /// Whether the host name of a request certainly contains its bucket.
    pub(super) fn is_virtual_hosted(&self, headers: &HeaderMap) -> bool {
        let name = name_of(host_of(headers));
        name != MINIO_HOST && self.subdomain(&name).is_some_and(check_bucket_name)
    }

    /// Whether the client uses TLS, to this node or to a proxy.
    fn uses_tls(&self, headers: &HeaderMap) -> bool {
        if let Some(scheme) = headers.get("x-forwarded-proto") {
            return scheme == "https";
        }
        self.port.map_or_else(
            // A follower does not report it, so assume that its ports are those of this node.
            || {
                let [plain, tls] = [Port::S3, Port::S3Tls].map(|port| self.server.settings.number(port.setting()));
                let port = host_of(headers).rsplit_once(':').and_then(|(_, port)| port.parse().ok());
                tls != 0 && (plain == 0 || port.unwrap_or(443) == tls)
            },
            Port::is_tls,
        )
    }

    /// The URL of an object, with the host and the addressing style of the current request.
    pub(super) fn object_url(&self, headers: &HeaderMap, bucket: &str, key: &str) -> String {
        let (host, key) = (host_of(headers), utf8_percent_encode(key, ESCAPED_IN_PATHS));
        let path = if self.address.lock().is_virtual { format!("/{key}") } else { format!("/{bucket}/{key}") };
        let scheme = if self.uses_tls(headers) { "https" } else { "http" };
        if host.is_empty() { path } else { format!("{scheme}://{host}{path}") }
    }

    /// # Errors
    /// The host name begins with the name of a bucket, but its domain is not configured.
    pub(super) async fn address_of(&self, parts: &Parts) -> S3Result<Address> {
        let name = name_of(host_of(&parts.headers));
        let path = parts.uri.path().strip_prefix('/').unwrap_or_default();
        let mut decoded = Vec::new();
        let path = match wire::http::percent_decode(path.as_bytes(), &mut decoded) {
            Some(()) => String::from_utf8_lossy(&decoded),
            None => path.into(),
        };
        let subdomain = self.subdomain(&name);
        // Without a path, only ListBuckets is in path style. The others may be about to create the bucket.
        let lists_buckets =
            || parts.method == Method::GET && matches!(parts.uri.query(), None | Some("" | "x-id=ListBuckets"));
        let may_be_server = name == MINIO_HOST && (!path.is_empty() || lists_buckets());
        match subdomain {
            Some(bucket)
                if check_bucket_name(bucket) && (!may_be_server || self.is_named_by(bucket, &name).await?) =>
            {
                let (bucket, key) = (bucket.to_owned(), path.into_owned());
                return Ok(Address { bucket, is_virtual: true, is_own_host: true, key, server_host: None });
            }
            Some(_) => {}
            None => self.ensure_no_bucket_in(&name).await?,
        }
        let (bucket, key) = path.split_once('/').unwrap_or((&path, ""));
        let (bucket, key) = (bucket.to_owned(), key.to_owned());
        let server_host = name.strip_prefix(&bucket).is_some_and(|rest| rest.starts_with('.')).then(|| name.clone());
        Ok(Address { bucket, is_virtual: false, is_own_host: subdomain.is_some(), key, server_host })
    }

    /// Whether a host name that begins with the name of a bucket can mean that bucket.
    async fn is_named_by(&self, bucket: &str, name: &str) -> S3Result<bool> {
        match self.settings(bucket).await {
            Err(error) if *error.code() == S3ErrorCode::NoSuchBucket => Ok(false),
            settings => Ok(settings?.get(SERVER_HOST).is_none_or(|server| server != name)),
        }
    }

    async fn ensure_no_bucket_in(&self, name: &str) -> S3Result<()> {
        // The name of a bucket may contain dots.
        for (at, _) in name.match_indices('.').filter(|(at, _)| check_bucket_name(&name[..*at])) {
            let (bucket, domain) = (&name[..at], &name[at + 1..]);
            if self.is_named_by(bucket, name).await? {
                return Err(s3_error!(
                    InvalidRequest,
                    "the host name begins with the name of the bucket {bucket}; set s3-domain to {domain} for \
                         virtual-hosted addressing, or to {name} if that is the name of the server"
                ));
            }
        }
        Ok(())
    }
}

/// Tells `s3s` the bucket that [`Api::address_of`] found in the host name.
pub struct Hosts(pub Arc<Api>);

impl S3Host for Hosts {
    fn parse_host_header<'a>(&'a self, host: &'a str) -> S3Result<VirtualHost<'a>> {
        let (address, host) = (self.0.address.lock(), VirtualHost::new(host));
        Ok(if address.is_virtual { host.with_bucket(address.bucket.clone()) } else { host })
    }
}
