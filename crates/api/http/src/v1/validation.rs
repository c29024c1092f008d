//! Refuses requests with a parameter, header or body that their route would ignore.
//!
//! Deliberately not here: the values of parameters, which the handlers parse.

use super::blobs::{FIELD_PREFIX, MD5_MALFORMED, WRONG_MD5};
use super::body::BadRequest;
use super::routes::{Action, COMMON_PARAMETERS, Location, Route};
use super::run::INVALID_ESCAPE;
use crate::options::{self, HeaderOption, has_prefix};
use crate::request::{Method, Request};
use base::base64;
use md5::{Digest, Md5};

/// Checks the query and the headers of a request.
///
/// # Errors
/// What the route does not support.
#[inline]
pub fn check_head(route: &Route, request: &Request<'_>) -> Result<(), BadRequest> {
    if !request.query.is_empty() {
        check_query(route, request)?;
    }
    options::of(request).try_for_each(|(option, name, value)| check_header(route, request, option, name, value))
}

fn is_read(route: &Route) -> bool {
    route.method == Method::Get && !matches!(route.action, Action::PathCommand | Action::JobStream)
}

fn check_query(route: &Route, request: &Request<'_>) -> Result<(), BadRequest> {
    let known = || COMMON_PARAMETERS.iter().chain(route.parameters).filter(|known| known.place == Location::Query);
    for (index, (name, _)) in request.parameters().enumerate() {
        match known().find(|known| known.name.as_bytes() == name) {
            Some(known) if known.kind == "array" => {}
            Some(known) if request.parameters().take(index).any(|(other, _)| other == name) => {
                return Err(format!("{} is given twice", known.name));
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
        Action::JobAdd if has("for") && !has("key") => Err("for needs key".to_owned()),
        Action::BlobPut if has("offset") && !has("upload") => Err("offset needs upload".to_owned()),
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
        Action::BlobPost => upload.is_none_or(|id| id.is_empty()),
        Action::BlobGet | Action::BlobPut | Action::BlobDelete => upload.is_some(),
        _ => false,
    };
    let is_copy = request.header("larder-copy-from").is_some();
    let is_supported = match option {
        // Without an ETag nothing matches, and the whole response is the right response.
        HeaderOption::IfNoneMatch if is_read => true,
        HeaderOption::IfMatch | HeaderOption::IfNoneMatch => {
            let count = options::of(request).filter(|(other, ..)| *other == option).count();
            if is_declared && !is_read && (1 < count || value.contains(&b',')) {
                return Err(format!("{} of a write takes one ETag", String::from_utf8_lossy(name)));
            }
            is_declared && !is_about_upload
        }
        // If-Match takes precedence (RFC 9110 §13.1.4).
        HeaderOption::IfUnmodifiedSince => request.header("if-match").is_some(),
        HeaderOption::Range => route.method == Method::Get,
        HeaderOption::ContentRange | HeaderOption::Digest => false,
        HeaderOption::ContentMd5 => !is_copy,
        HeaderOption::Larder if has_prefix(name, FIELD_PREFIX) => {
            is_read
                || matches!(route.action, Action::BlobPost)
                || (matches!(route.action, Action::BlobPut) && !is_about_upload)
        }
        HeaderOption::Larder if is("larder-copy-from") => {
            let length = request.header("content-length");
            if length.is_some_and(|length| length != b"0") || request.header("transfer-encoding").is_some() {
                return Err("a request with Larder-Copy-From has no body".to_owned());
            }
            is_declared && !is_about_upload
        }
        HeaderOption::Larder => is("larder-sync") || is("larder-level"),
        HeaderOption::Upstash if is("upstash-encoding") => value.eq_ignore_ascii_case(b"base64"),
        HeaderOption::Upstash => value.eq_ignore_ascii_case(b"json"),
    };
    if is_supported {
        return Ok(());
    }
    if option == HeaderOption::ContentRange {
        return Err("a value is sent whole, but Content-Range says that this is a part of one".to_owned());
    }
    let hint = match option {
        HeaderOption::IfUnmodifiedSince => "; use If-Match",
        HeaderOption::Digest => "; use Content-MD5",
        HeaderOption::Range => "; a value is sent whole",
        _ => "",
    };
    Err(format!("this request does not support {}{hint}", String::from_utf8_lossy(name)))
}

/// Checks a body that has been received whole.
///
/// # Errors
/// The route writes and takes no body, or the body does not match `Content-MD5`.
#[inline]
pub fn check_body(route: &Route, request: &Request<'_>, body: &[u8]) -> Result<(), BadRequest> {
    // Many clients send an empty JSON value with every POST.
    let is_empty = || matches!(body.trim_ascii(), b"" | b"{}" | b"[]" | b"null");
    if route.body.is_none()
        && !is_empty()
        && !is_read(route)
        && !matches!(route.action, Action::BlobPost | Action::SubscribeHosted)
    {
        return Err("this request takes no body; its options are query parameters".to_owned());
    }
    request.header("content-md5").map_or(Ok(()), |wanted| check_md5(wanted, body))
}

#[cold]
fn check_md5(wanted: &[u8], body: &[u8]) -> Result<(), BadRequest> {
    let wanted =
        base64::decode(wanted.trim_ascii()).and_then(|sum| <[u8; 16]>::try_from(sum).ok()).ok_or(MD5_MALFORMED)?;
    if wanted == <[u8; 16]>::from(Md5::digest(body)) { Ok(()) } else { Err(WRONG_MD5.to_owned()) }
}
