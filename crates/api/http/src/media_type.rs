//! Content types of stored values, and the sandbox in which browsers show them.
//!
//! Clients store arbitrary bytes, and the server sends them from the same origin as the console. If a browser showed
//! such a value as a page, its scripts would have the permissions of that origin. Therefore every response with a body
//! forbids type sniffing and is sandboxed, unless its handler chooses another [`Sandbox`].
//!
//! Deliberately not here: the syntax of media types (`base::media_type`), and storing them (`SET … MEDIATYPE`).
//!
//! Source: CSP Level 3, "sandbox"; Fetch, "X-Content-Type-Options" and "extract a MIME type".

use crate::request::Request;
use crate::response::Response;
use base::media_type::essence;
use service::browser::Sandbox;

/// The response depends on `Accept`: bytes or JSON.
pub const VARY: &str = "vary: accept\r\n";
/// Header lines for a value without a media type.
const BYTES: &str = "content-type: application/octet-stream\r\nvary: accept\r\n";
/// curl sends this type with any body, so it says nothing about the value.
const FORM: &[u8] = b"application/x-www-form-urlencoded";

/// The content type of a request's body, if it is worth storing.
pub fn of_request<'r>(request: &Request<'r>) -> Option<&'r [u8]> {
    let of_request = request.header("content-type")?.trim_ascii();
    (!of_request.is_empty() && !essence(of_request).eq_ignore_ascii_case(FORM)).then_some(of_request)
}

/// Sets the content type of a response whose body is a value.
#[inline]
pub fn put(response: &mut Response, media_type: Option<&[u8]>) {
    match media_type {
        None => _ = response.lines(BYTES),
        Some(media_type) => put_stored(response, media_type),
    }
}

/// As [`put`], for a blob, which has one form only. Its media type may be empty.
pub fn put_of_blob(response: &mut Response, media_type: &[u8]) {
    let media_type = if media_type.is_empty() { b"application/octet-stream" } else { media_type };
    put_checked(response, media_type);
}

#[cold]
fn put_stored(response: &mut Response, media_type: &[u8]) {
    put_checked(response.lines(VARY), media_type);
}

fn put_checked(response: &mut Response, media_type: &[u8]) {
    response.header("content-type", media_type).sandbox(Sandbox::of(media_type));
}

/// Whether a value of this type is JSON already.
pub fn is_json(media_type: Option<&[u8]>) -> bool {
    media_type.is_some_and(|media_type| essence(media_type).eq_ignore_ascii_case(b"application/json"))
}
