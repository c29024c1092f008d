//! Request headers that change the meaning of a request. An API refuses one that it does not implement only if
//! ignoring it would break a promise to the caller.
//!
//! Deliberately not here: headers that HTTP allows a server to ignore because the response shows it, such as `Range`
//! and `If-Modified-Since` of a read.
//!
//! Source: RFC 9110 §13 and §14.5; RFC 1864; RFC 9530.

use crate::request::Request;

/// A header that changes the meaning of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderOption {
    /// `If-Match`.
    IfMatch,
    /// `If-None-Match`.
    IfNoneMatch,
    /// `If-Unmodified-Since`.
    IfUnmodifiedSince,
    /// `Range`.
    Range,
    /// `Content-Range`.
    ContentRange,
    /// `Content-MD5`.
    ContentMd5,
    /// `Content-Digest`, which describes the body.
    ContentDigest,
    /// `Repr-Digest` or `Digest`, which describe the whole value.
    ReprDigest,
    /// `Larder-Copy-From`.
    CopyFrom,
}

impl HeaderOption {
    /// The option that a header with this name is.
    #[inline]
    fn of(name: &[u8]) -> Option<HeaderOption> {
        let is = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
        Some(match name.first()?.to_ascii_lowercase() {
            b'i' if is("if-match") => HeaderOption::IfMatch,
            b'i' if is("if-none-match") => HeaderOption::IfNoneMatch,
            b'i' if is("if-unmodified-since") => HeaderOption::IfUnmodifiedSince,
            b'r' if is("range") => HeaderOption::Range,
            b'c' if is("content-range") => HeaderOption::ContentRange,
            b'c' if is("content-md5") => HeaderOption::ContentMd5,
            b'c' if is("content-digest") => HeaderOption::ContentDigest,
            b'd' | b'r' if is("digest") || is("repr-digest") => HeaderOption::ReprDigest,
            b'l' if is("larder-copy-from") => HeaderOption::CopyFrom,
            _ => return None,
        })
    }
}

/// The options among a request's headers, each with the header's name and value.
///
/// # Cost
/// One look at the first byte and the length of each name.
#[inline]
pub fn of<'r>(request: &Request<'r>) -> impl Iterator<Item = (HeaderOption, &'r [u8], &'r [u8])> {
    request.headers().filter_map(|(name, value)| Some((HeaderOption::of(name)?, name, value)))
}
