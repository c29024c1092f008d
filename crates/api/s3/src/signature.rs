//! What a signature must cover. `s3s` verifies the signature itself.
//!
//! - A version 4 signature must cover `Host` and every `x-amz-*` header. A version 2 signature always covers the latter.
//! - A form signs only its fields, so it cannot have `x-amz-*` headers or query parameters.
//! - An `x-amz-*` query parameter stands for the header of that name. SDKs move headers there when they presign a URL.
//!   In a presigned URL, the same holds for the standard headers that describe an object.
//! - A presigned URL of version 4 is valid for at most 7 days.
//!
//! Invariant: the holder of a presigned URL cannot add an `x-amz-*` option to it.

use crate::checksums::Algorithm;
use crate::query::Query;
use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, HeaderName, HeaderValue};
use hyper::http::Extensions;
use hyper::http::request::Parts;
use s3s::{S3Result, s3_error};

/// Longest validity of a presigned URL of version 4, as in S3.
const URL_SECONDS_MAX: i64 = 7 * 24 * 3600;
/// The query parameters that hold a signature, of version 2 and of version 4.
pub const PARAMETERS: [&str; 9] = [
    "AWSAccessKeyId",
    "Expires",
    "Signature",
    "X-Amz-Algorithm",
    "X-Amz-Credential",
    "X-Amz-Date",
    "X-Amz-Expires",
    "X-Amz-Signature",
    "X-Amz-SignedHeaders",
];
/// Headers that need not be listed as signed. The first two are part of a signature anyway, and `CloudFront` adds the third.
pub const UNSIGNED_HEADERS: [&str; 3] = ["x-amz-content-sha256", "x-amz-date", "x-amz-cf-id"];

/// Standard headers that SDKs move into the query of a presigned URL.
const MOVED_HEADERS: [&str; 7] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-md5",
    "content-type",
    "expires",
];

/// How a request is signed. [`prepare`] makes it an extension of the request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Signing {
    Unsigned,
    Form,
    UrlV2,
    UrlV4,
    HeaderV2,
    HeaderV4,
}

impl Signing {
    /// If a request has several signatures, this is the one that `s3s` verifies.
    pub fn of(headers: &HeaderMap, query: &Query, is_form: bool) -> Signing {
        if is_form {
            Signing::Form
        } else if query.has("Signature") {
            Signing::UrlV2
        } else if headers.get(AUTHORIZATION).is_some_and(|value| value.as_bytes().starts_with(b"AWS ")) {
            Signing::HeaderV2
        } else if query.has("X-Amz-Signature") {
            Signing::UrlV4
        } else if headers.contains_key(AUTHORIZATION) {
            Signing::HeaderV4
        } else {
            Signing::Unsigned
        }
    }

    /// How the request with these extensions was signed when it arrived.
    pub fn noted_in(extensions: &Extensions) -> Signing {
        *extensions.get().expect("every request is prepared")
    }

    /// Whether the signature is in the URL. The sender then need not know the secret.
    pub fn is_presigned(self) -> bool {
        matches!(self, Signing::UrlV2 | Signing::UrlV4)
    }

    /// Whether a query parameter stands for a header.
    pub fn is_header(self, name: &str) -> bool {
        let is_amz = name.get(..6).is_some_and(|start| start.eq_ignore_ascii_case("x-amz-"));
        let is_moved = MOVED_HEADERS.iter().any(|header| header.eq_ignore_ascii_case(name));
        match self {
            // `Expires` belongs to the signature only in version 2.
            Signing::UrlV4 if is_moved => true,
            _ => (is_amz || (is_moved && self == Signing::UrlV2)) && !PARAMETERS.contains(&name),
        }
    }
}

/// Checks what the signature covers, and then copies the query parameters that stand for headers into the headers.
pub fn prepare(parts: &mut Parts, query: &Query, signing: Signing) -> S3Result<()> {
    parts.extensions.insert(signing);
    let mut authorizations = parts.headers.get_all(AUTHORIZATION).iter();
    let authorization = authorizations.next().map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
    let authorization = authorization.unwrap_or_default();
    if authorizations.next().is_some() {
        return Err(s3_error!(InvalidRequest, "a request has at most one Authorization header"));
    }
    match signing {
        Signing::Unsigned | Signing::HeaderV2 | Signing::UrlV2 => {}
        Signing::Form => {
            copy_to_headers(&mut parts.headers, query, signing)?;
            return ensure_covered(&parts.headers, "host");
        }
        Signing::UrlV4 => {
            let seconds = query.get("X-Amz-Expires").and_then(|seconds| seconds.parse().ok());
            if !seconds.is_some_and(|seconds| (1..=URL_SECONDS_MAX).contains(&seconds)) {
                return Err(s3_error!(AccessDenied, "a presigned URL is valid for 1 second to 7 days"));
            }
            ensure_covered(&parts.headers, query.get("X-Amz-SignedHeaders").unwrap_or_default())?;
        }
        // The signature of a presigned URL is also valid in a header, where neither its expiry nor its limits would apply.
        Signing::HeaderV4 if query.has("X-Amz-SignedHeaders") => {
            return Err(s3_error!(AccessDenied, "the signature of a presigned URL must be in its query"));
        }
        // `s3s` refuses a header that has no such list.
        Signing::HeaderV4 => {
            if let Some(signed) = signed_headers(&authorization) {
                ensure_covered(&parts.headers, signed)?;
            }
        }
    }
    copy_to_headers(&mut parts.headers, query, signing)?;
    // `s3s` leaves any other value out of the signature.
    let is_binary = |(name, value): &(&HeaderName, &HeaderValue)| {
        name.as_str().starts_with("x-amz-") && std::str::from_utf8(value.as_bytes()).is_err()
    };
    match parts.headers.iter().find(is_binary) {
        Some((name, _)) => Err(s3_error!(InvalidArgument, "the header {name} is not UTF-8")),
        None => Ok(()),
    }
}

/// When a presigned URL of version 4 expires, in seconds since 1970. `None` if the query has no such signature.
pub fn url_v4_expiry(query: &Query) -> Option<i64> {
    let signed = query.get("X-Amz-Date").and_then(|time| time.parse().ok()).map_or(0, jiff::Timestamp::as_second);
    let seconds = query.get("X-Amz-Expires").and_then(|seconds| seconds.parse().ok()).unwrap_or(0);
    query.has("X-Amz-Signature").then_some(signed.saturating_add(seconds))
}

/// The list in `AWS4-HMAC-SHA256 Credential=…/aws4_request, SignedHeaders=host;x-amz-date, Signature=…`.
pub fn signed_headers(authorization: &str) -> Option<&str> {
    // The credential has four slashes, and may contain any other text.
    let rest = authorization.split_once("Credential=")?.1.splitn(5, '/').nth(4)?;
    rest.split_once("SignedHeaders=")?.1.split(',').next()
}

/// `signed` has the names of the signed headers, separated by semicolons.
fn ensure_covered(headers: &HeaderMap, signed: &str) -> S3Result<()> {
    let names = headers.keys().map(HeaderName::as_str);
    let needed = names.filter(|name| name.starts_with("x-amz-") && !UNSIGNED_HEADERS.contains(name));
    match needed.chain(["host"]).find(|name| !signed.split(';').any(|signed| signed == *name)) {
        Some(name) => Err(s3_error!(AccessDenied, "the request has a header that is not signed: {name}")),
        None => Ok(()),
    }
}

/// Whether a parameter is the checksum that an SDK computed when it presigned the URL without a body. The JavaScript SDK adds
/// one to every upload URL. It says nothing about the body that is sent later.
fn is_placeholder(query: &Query, name: &str, value: &str) -> bool {
    query.has("x-amz-sdk-checksum-algorithm")
        && Algorithm::of_header(name).is_some_and(|algorithm| algorithm.sum(b"") == value)
}

fn copy_to_headers(headers: &mut HeaderMap, query: &Query, signing: Signing) -> S3Result<()> {
    for (name, value) in query.pairs().filter(|(name, _)| signing.is_header(name)) {
        if is_placeholder(query, name, value) {
            continue;
        }
        let (Ok(header), Ok(value)) = (HeaderName::try_from(name), HeaderValue::from_bytes(value.as_bytes())) else {
            return Err(s3_error!(InvalidArgument, "the query parameter {name:?} is not valid as a header"));
        };
        let is_standard = !header.as_str().starts_with("x-amz-");
        // Version 4 signs the parameter, so it replaces a standard header, which HTTP clients may add by themselves.
        match headers.get(&header).filter(|_| !(is_standard && signing == Signing::UrlV4)) {
            None => _ = headers.insert(header, value),
            // Version 2 signs the header that was sent, and a real hash may replace UNSIGNED-PAYLOAD.
            Some(sent) if *sent == value || is_standard || value == "UNSIGNED-PAYLOAD" => {}
            Some(_) => return Err(s3_error!(InvalidArgument, "the header {header} differs from the query parameter")),
        }
    }
    Ok(())
}
