//! Conditions of GET and HEAD: responds with 304 if the client already has the value, or with 412 if the value is not
//! the one it wants.
//!
//! ```text
//! If-Match fails ─► 412        else If-None-Match fails ─► 304        else the response
//! ```
//!
//! Deliberately not here: conditions of writes, which commands check under their locks; `If-Modified-Since`, because
//! keys have no modification time.
//!
//! Source: RFC 9110 §8.8.3 and §13.

use crate::problem::refuse;
use crate::request::Request;
use crate::response::Response;

/// This error is frequent, because shells remove quotes.
pub const MALFORMED: &str = "If-Match is * or an ETag with its quotes, such as \"7\"";

/// Whether a request has a condition.
#[inline]
pub fn are_given(request: &Request<'_>) -> bool {
    request.header("if-match").is_some() || request.header("if-none-match").is_some()
}

/// Whether the request's conditions hold for a value with this `etag`, which includes its quotes. If not, the response
/// says why. If that is 304, it includes `lines`, the headers that caches need.
pub fn hold(request: &Request<'_>, response: &mut Response, etag: &str, lines: &'static str) -> bool {
    if let Some(wanted) = request.header("if-match")
        && !tags(wanted).any(|tag| is_any_or(tag, etag))
    {
        if wanted.contains(&b'"') {
            refuse(response, 412, "it is at another version than If-Match says");
        } else {
            refuse(response, 400, MALFORMED);
        }
        return false;
    }
    let is_known = |tag: &[u8]| is_any_or(tag.strip_prefix(b"W/").unwrap_or(tag), etag);
    if request.header("if-none-match").is_some_and(|known| tags(known).any(is_known)) {
        response.status(304).header("etag", etag).lines(lines);
        return false;
    }
    true
}

/// The tags in a list. A tag with a comma in it is split, but then its parts match none of our ETags.
fn tags(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    list.split(|byte| *byte == b',').map(<[u8]>::trim_ascii)
}

fn is_any_or(tag: &[u8], etag: &str) -> bool {
    tag == b"*" || tag == etag.as_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::http::HeadReader;

    fn status(headers: &str) -> Option<u16> {
        let text = format!("GET / HTTP/1.1\r\nHost: x\r\n{headers}\r\n");
        let mut reader = HeadReader::default();
        let (head, headers) = reader.read(text.as_bytes()).expect("HTTP").expect("whole");
        let (request, mut response) = (Request::new(&head, headers), Response::default());
        let hold = hold(&request, &mut response, "\"7\"", "vary: accept\r\n");
        let mut written = Vec::new();
        response.put_head(&mut written, b"", false, true);
        let status = String::from_utf8_lossy(&written[9..12]).parse().expect("a status");
        assert_eq!(hold, status == 200);
        (!hold).then_some(status)
    }

    #[test]
    fn if_match_goes_before_if_none_match() {
        for (headers, expected) in [
            ("", None),
            ("If-Match: *\r\n", None),
            ("If-Match: \"7\"\r\n", None),
            ("If-Match: \"6,\", \"7\"\r\n", None),
            ("If-Match: \"6\"\r\n", Some(412)),
            ("If-Match: \"7-json\"\r\n", Some(412)),
            ("If-Match: W/\"7\"\r\n", Some(412)),
            ("If-Match: 7\r\n", Some(400)),
            ("If-Match:\r\n", Some(400)),
            ("If-None-Match: *\r\n", Some(304)),
            ("If-None-Match: \"6\", W/\"7\"\r\n", Some(304)),
            ("If-None-Match: \"6\"\r\n", None),
            ("If-Match: \"7\"\r\nIf-None-Match: \"7\"\r\n", Some(304)),
            ("If-Match: \"6\"\r\nIf-None-Match: \"7\"\r\n", Some(412)),
        ] {
            assert_eq!(status(headers), expected, "{headers}");
        }
    }
}
