//! Checks of version 2 signatures that `s3s` 0.14 omits. It verifies the signature itself.
//!
//! - The time of a request is at most 15 minutes off. A presigned URL has no such time, and may expire at any date.
//! - `Content-Type` and `Content-MD5` are signed. `s3s` leaves out a header that is repeated or not UTF-8.
//! - A request for `/bucket` may be signed as `/bucket/`, as botocore does.
//! - A presigned URL cannot have a parameter that selects an operation but is not signed.
//!
//! As in S3, the signature covers neither the body nor query parameters other than subresources.
//!
//! Source: Amazon S3 API Reference, "Signing and authenticating REST requests".

use crate::access::AccessKeys;
use crate::address::Address;
use crate::api::Api;
use crate::listen;
use crate::query::Query;
use crate::signature::Signing;
use hyper::Uri;
use hyper::header::AUTHORIZATION;
use hyper::http::request::Parts;
use jiff::fmt::rfc2822::DateTimeParser;
use ring::hmac;
use s3s::auth::S3Auth;
use s3s::{S3Result, s3_error};
use std::collections::BTreeMap;
use std::sync::Arc;

/// How far the signer's clock may be off.
pub const SKEW_SECONDS_MAX: i64 = 15 * 60;
/// The supported subresources of a bucket that are part of the string to sign, sorted.
const SUBRESOURCES: [&str; 11] = [
    "acl",
    "cors",
    "delete",
    "lifecycle",
    "location",
    "notification",
    "policy",
    "tagging",
    "uploads",
    "versioning",
    "versions",
];

fn header<'p>(parts: &'p Parts, name: &str) -> Option<&'p str> {
    std::str::from_utf8(parts.headers.get(name)?.as_bytes()).ok()
}

/// The access key and the signature of a request.
fn credential<'r>(parts: &'r Parts, query: &'r Query, signing: Signing) -> Option<(&'r str, &'r str)> {
    if signing == Signing::UrlV2 {
        return query.get("AWSAccessKeyId").zip(query.get("Signature"));
    }
    parts.headers.get(AUTHORIZATION)?.to_str().ok()?.strip_prefix("AWS ")?.split_once(':')
}

/// Reads a time in seconds, in the format of HTTP with any time zone, or in that of version 4.
fn seconds_of(time: &str) -> Option<i64> {
    let parsed = DateTimeParser::new().relaxed_weekday(true).parse_timestamp(time).or_else(|_| time.parse());
    parsed.ok().map(jiff::Timestamp::as_second)
}

fn check_time(parts: &Parts) -> S3Result<()> {
    let now = clients::wall_us() / 1_000_000;
    // If there are both, only the first is signed.
    let time = header(parts, "x-amz-date").or_else(|| header(parts, "date")).and_then(seconds_of);
    match time.filter(|time| 0 <= *time) {
        None => Err(s3_error!(AccessDenied, "a signed request needs a valid Date or x-amz-date header")),
        Some(time) if SKEW_SECONDS_MAX < (now - time).abs() => {
            Err(s3_error!(RequestTimeTooSkewed, "the time of the request is more than 15 minutes off"))
        }
        Some(_) => Ok(()),
    }
}

/// Refuses the subresources that are newer than version 2. The holder of a URL could add them to get another operation.
/// `attributes` is not signed either, but needs the header `x-amz-object-attributes`, which is.
fn check_subresources(query: &Query) -> S3Result<()> {
    match [listen::EVENTS, "policyStatus"].into_iter().find(|name| query.has(name)) {
        Some(name) => Err(s3_error!(AccessDenied, "a version 2 URL does not sign the parameter {name}; use version 4")),
        None => Ok(()),
    }
}

/// The string to sign for a request on a bucket.
fn text(parts: &Parts, query: &Query, signing: Signing, path: &str) -> String {
    let time = match signing {
        Signing::UrlV2 => query.get("Expires"),
        _ => header(parts, "date").filter(|_| !parts.headers.contains_key("x-amz-date")),
    };
    let standard = [Some(parts.method.as_str()), header(parts, "content-md5"), header(parts, "content-type"), time];
    let mut lines = standard.map(|line| line.unwrap_or_default().to_owned()).to_vec();
    let mut amz = BTreeMap::<&str, Vec<String>>::new();
    for (name, value) in parts.headers.iter().filter(|(name, _)| name.as_str().starts_with("x-amz-")) {
        amz.entry(name.as_str()).or_default().push(String::from_utf8_lossy(value.as_bytes()).trim().to_owned());
    }
    lines.extend(amz.iter().map(|(name, values)| format!("{name}:{}", values.join(","))));
    let subresources = SUBRESOURCES.into_iter().filter(|name| query.has(name)).collect::<Vec<_>>().join("&");
    lines.push(if subresources.is_empty() { path.to_owned() } else { format!("{path}?{subresources}") });
    lines.join("\n")
}

/// Checks a request with a version 2 signature, and gives it the path that was signed. Leaves all other requests unchanged.
pub async fn normalize(
    api: &Arc<Api>,
    parts: &mut Parts,
    query: &Query,
    signing: Signing,
    address: &Address,
) -> S3Result<()> {
    if !matches!(signing, Signing::HeaderV2 | Signing::UrlV2) {
        return Ok(());
    }
    let Some((key_id, signature)) = credential(parts, query, signing) else {
        return Err(s3_error!(InvalidArgument, "a version 2 signature needs an access key and a signature"));
    };
    for name in ["content-md5", "content-type", "date", "x-amz-date"] {
        if parts.headers.get_all(name).iter().count() != usize::from(header(parts, name).is_some()) {
            return Err(s3_error!(InvalidArgument, "the header {name} is repeated, or is not UTF-8"));
        }
    }
    if signing == Signing::HeaderV2 {
        check_time(parts)?;
    } else if address.key.is_empty() {
        check_subresources(query)?;
    }
    if !address.key.is_empty() || parts.uri.path().ends_with('/') {
        return Ok(());
    }
    let secret = AccessKeys(Arc::clone(api)).get_secret_key(key_id).await?;
    // Only `s3s` decides whether the request is that of the key's user.
    api.refresh_unsigned_requester();
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.expose().as_bytes());
    let (path, signature) = (format!("{}/", parts.uri.path()), base::base64::decode(signature.as_bytes()));
    if hmac::verify(&key, text(parts, query, signing, &path).as_bytes(), &signature.unwrap_or_default()).is_ok() {
        let target = parts.uri.query().map_or_else(|| path.clone(), |query| format!("{path}?{query}"));
        parts.uri = Uri::try_from(target).map_err(|_| s3_error!(InvalidURI))?;
    }
    Ok(())
}
