//! Refuses a parameter, header or body if ignoring it would break a promise to the caller: a condition, a checksum, an
//! expiry time, or that a request changes only a part. Anything else is ignored.
//!
//! Deliberately not here: the values of parameters, which the handlers parse.

use super::body::BadRequest;
use super::digests::Digests;
use super::routes::{Action, COMMON_PARAMETERS, Location, Parameter, Route};
use super::run::INVALID_ESCAPE;
use crate::options::{self, HeaderOption};
use crate::request::{Method, Request};
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use wire::http::query_decode;

/// A larger body is not searched for misplaced parameters.
const OPTIONS_BYTES_MAX: usize = 4 << 10;

/// Checks the query and the headers of a request.
///
/// # Errors
/// What the route does not support.
#[inline]
pub fn check_head(route: &Route, request: &Request<'_>) -> Result<(), BadRequest> {
    if !request.query.is_empty() {
        check_query(route, request)?;
    }
    if options::of(request).next().is_none() {
        return Ok(());
    }
    Digests::of(request)?.ensure_supported()?;
    options::of(request).try_for_each(|(option, name, value)| check_header(route, request, option, name, value))
}

fn is_read(route: &Route) -> bool {
    route.method == Method::Get && !matches!(route.action, Action::PathCommand | Action::JobStream)
}

fn query_parameters(route: &Route) -> impl Iterator<Item = &'static Parameter> {
    COMMON_PARAMETERS.iter().chain(route.parameters).filter(|known| known.place == Location::Query)
}

/// Whether `value` is another one than the first of this parameter, which is the one that applies.
fn is_contradiction(request: &Request<'_>, name: &str, value: &[u8]) -> bool {
    let mut decoded = Vec::new();
    query_decode(value, &mut decoded).map(|()| decoded) != request.parameter(name).and_then(Result::ok)
}

fn check_query(route: &Route, request: &Request<'_>) -> Result<(), BadRequest> {
    let known = || query_parameters(route);
    for (index, (name, value)) in request.parameters().enumerate() {
        let is_repeated = || request.parameters().take(index).any(|(other, _)| other == name);
        match known().find(|known| known.name.as_bytes() == name) {
            Some(known) if known.kind == "array" || (is_read(route) && known.name != "db") => {}
            Some(known) if is_repeated() && is_contradiction(request, known.name, value) => {
                return Err(format!("{} is given twice, with different values", known.name));
            }
            Some(_) => {}
            // These are arguments of the command.
            None if matches!(route.action, Action::PathCommand) => {}
            None => {
                let names: Vec<&str> = known().map(|known| known.name).collect();
                let name = String::from_utf8_lossy(name);
                return Err(format!("no such parameter: {name} (there is {})", names.join(", ")));
            }
        }
    }
    let has = |name: &str| request.parameters().any(|(other, _)| other == name.as_bytes());
    match route.action {
        Action::BlobPut if !has("upload") && request.parameter("offset").is_some_and(|at| at != Ok(b"0".to_vec())) => {
            Err("offset needs upload".to_owned())
        }
        Action::BlobGet | Action::BlobDelete if matches!(request.parameter("upload"), Some(Err(_))) => {
            Err(format!("upload {INVALID_ESCAPE}"))
        }
        _ => Ok(()),
    }
}

#[cold]
fn check_header(
    route: &Route,
    request: &Request<'_>,
    option: HeaderOption,
    name: &[u8],
    value: &[u8],
) -> Result<(), BadRequest> {
    let is = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
    let is_read = is_read(route);
    let is_declared = route.parameters.iter().any(|known| known.place == Location::Header && is(known.name));
    let upload = request.parameter("upload").and_then(Result::ok);
    // A request about an unfinished upload does not touch the blob. POST with the upload's ID completes it.
    let is_about_upload = match route.action {
        Action::BlobPost => upload.as_ref().is_none_or(Vec::is_empty),
        Action::BlobGet | Action::BlobPut | Action::BlobDelete => upload.is_some(),
        _ => false,
    };
    let is_copy = request.header("larder-copy-from").is_some();
    let is_supported = match option {
        // Without an ETag nothing matches, and the whole response is the right response.
        HeaderOption::IfNoneMatch if is_read => true,
        HeaderOption::IfMatch if is_read && value == b"*" => true,
        HeaderOption::IfMatch | HeaderOption::IfNoneMatch => {
            let count = options::of(request).filter(|(other, ..)| *other == option).count();
            if is_declared && !is_read && (1 < count || value.contains(&b',')) {
                return Err(format!("{} of a write takes one ETag", String::from_utf8_lossy(name)));
            }
            is_declared && !is_about_upload
        }
        // If-Match takes precedence, and only blobs have a modification time (RFC 9110 §13.1.4).
        HeaderOption::IfUnmodifiedSince => {
            request.header("if-match").is_some() || (is_read && !matches!(route.action, Action::BlobGet))
        }
        // These would replace or delete the whole value.
        HeaderOption::Range => !matches!(route.method, Method::Put | Method::Delete),
        HeaderOption::ContentRange => route.body.is_none() && route.method != Method::Delete,
        // The whole blob does not pass through this request.
        HeaderOption::ReprDigest if !is_read && (is_copy || upload.is_some()) => false,
        HeaderOption::ContentMd5 | HeaderOption::ContentDigest | HeaderOption::ReprDigest => true,
        HeaderOption::CopyFrom if is_declared && !is_about_upload => {
            if request.header("content-length").is_some_and(|length| length != b"0") {
                return Err("a request with Larder-Copy-From has no body".to_owned());
            }
            return Digests::check(request, b"");
        }
        // These would store the empty body instead.
        HeaderOption::CopyFrom => route.body.is_none(),
    };
    if is_supported {
        return Ok(());
    }
    if option == HeaderOption::ContentRange {
        return Err("a value is sent whole, but Content-Range says that this is a part of one".to_owned());
    }
    let hint = match option {
        HeaderOption::IfUnmodifiedSince => "; use If-Match",
        HeaderOption::ReprDigest => "; use Content-Digest",
        HeaderOption::Range => "; a value is sent whole",
        _ => "",
    };
    Err(format!("this request does not support {}{hint}", String::from_utf8_lossy(name)))
}

/// Checks a body that has been received whole.
///
/// # Errors
/// The body does not match its checksum, or the route takes none and would lose what the body says.
#[inline]
pub fn check_body(route: &Route, request: &Request<'_>, body: &[u8]) -> Result<(), BadRequest> {
    if route.body.is_none() && !body.is_empty() && !is_read(route) {
        check_unused_body(route, request, body)?;
    }
    if options::of(request).next().is_none() { Ok(()) } else { Digests::check(request, body) }
}

#[cold]
fn check_unused_body(route: &Route, request: &Request<'_>, body: &[u8]) -> Result<(), BadRequest> {
    let body = config::text_file::without_mark(body);
    // Many clients send an empty JSON value with every request.
    let is_empty = matches!(body.trim_ascii(), b"" | b"{}" | b"[]" | b"null");
    if !is_empty && route.method == Method::Put && route.path == "/v1/blobs/{bucket}" {
        return Err("this request creates a bucket and takes no body; a blob is /v1/blobs/BUCKET/NAME".to_owned());
    }
    let fields: Option<BTreeMap<String, &RawValue>> =
        (body.len() <= OPTIONS_BYTES_MAX).then(|| serde_json::from_slice(body).ok()).flatten();
    let is_misplaced = |known: &&Parameter| {
        fields.as_ref().is_some_and(|fields| fields.contains_key(known.name)) && request.parameter(known.name).is_none()
    };
    match query_parameters(route).find(is_misplaced) {
        Some(known) => Err(format!("this request takes no body; {} is a query parameter", known.name)),
        None => Ok(()),
    }
}
