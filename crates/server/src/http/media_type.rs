//! Content types of stored values, and the sandbox in which browsers show them.
//!
//! Clients store arbitrary bytes, and the server sends them from the same origin as the console. If a browser showed
//! such a value as a page, its scripts would have the permissions of that origin. Therefore every response with a body
//! forbids type sniffing and is sandboxed, unless its handler chooses another [`Sandbox`].
//!
//! Deliberately not here: the syntax of media types (`base::media_type`), and storing them (`SET … MEDIATYPE`).
//!
//! Source: CSP Level 3, "sandbox"; Fetch, "X-Content-Type-Options" and "extract a MIME type".

use super::answer::Answer;
use super::request::Request;
use base::media_type::{essence, is_media_type};

/// The answer depends on `Accept`: bytes or JSON.
pub const VARY: &str = "vary: accept\r\n";
/// Header lines for a value without a media type.
const BYTES: &str = "content-type: application/octet-stream\r\nvary: accept\r\n";
/// curl sends this type with any body, so it says nothing about the value.
const FORM: &[u8] = b"application/x-www-form-urlencoded";

/// What a browser allows a response that it shows as a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sandbox {
    /// No scripts, forms or plugins, and an origin of its own.
    Strict,
    /// As `Strict`, but the document keeps its origin, because a browser's media player requests the file again.
    Media,
    /// No sandbox: for the server's own pages, and for PDF, which some browsers do not show in a sandbox.
    Off,
}

impl Sandbox {
    /// The sandbox for stored bytes with this `Content-Type`, which need not be valid.
    pub fn of(media_type: &[u8]) -> Sandbox {
        let essence = essence(media_type);
        let starts_with = |start: &[u8]| essence.get(..start.len()).is_some_and(|own| own.eq_ignore_ascii_case(start));
        // Browsers run scripts in every type that ends in `+xml`.
        let sandbox = if (starts_with(b"audio/") || starts_with(b"video/")) && !essence.contains(&b'+') {
            Sandbox::Media
        } else if essence.eq_ignore_ascii_case(b"application/pdf") {
            Sandbox::Off
        } else {
            return Sandbox::Strict;
        };
        // Browsers read the header as a list and use its last type. A valid type has commas only in quoted strings,
        // such as `codecs="avc1, mp4a"`; one with a slash behind it might still be misread as a further type.
        let hides_type = media_type.iter().skip_while(|byte| **byte != b',').any(|byte| *byte == b'/');
        if is_media_type(media_type) && !hides_type { sandbox } else { Sandbox::Strict }
    }

    /// Names and values of the response headers.
    pub const fn headers(self) -> &'static [(&'static str, &'static str)] {
        const NOSNIFF: (&str, &str) = ("x-content-type-options", "nosniff");
        match self {
            Sandbox::Strict => &[NOSNIFF, ("content-security-policy", "sandbox")],
            Sandbox::Media => &[NOSNIFF, ("content-security-policy", "sandbox allow-same-origin")],
            Sandbox::Off => &[NOSNIFF],
        }
    }

    /// [`Sandbox::headers`] as header lines.
    #[inline]
    pub(super) const fn lines(self) -> &'static str {
        match self {
            Sandbox::Strict => "x-content-type-options: nosniff\r\ncontent-security-policy: sandbox\r\n",
            Sandbox::Media => {
                "x-content-type-options: nosniff\r\ncontent-security-policy: sandbox allow-same-origin\r\n"
            }
            Sandbox::Off => "x-content-type-options: nosniff\r\n",
        }
    }
}

/// The content type of a request's body, if it is worth storing.
pub fn said<'r>(request: &Request<'r>) -> Option<&'r [u8]> {
    let said = request.header("content-type")?.trim_ascii();
    (!said.is_empty() && !essence(said).eq_ignore_ascii_case(FORM)).then_some(said)
}

/// Sets the content type of an answer whose body is a value.
#[inline]
pub fn put(answer: &mut Answer, media_type: Option<&[u8]>) {
    match media_type {
        None => _ = answer.lines(BYTES),
        Some(media_type) => put_said(answer, media_type),
    }
}

/// As [`put`], for a blob, which has one form only. Its media type may be empty.
pub fn put_of_blob(answer: &mut Answer, media_type: &[u8]) {
    let media_type = if media_type.is_empty() { b"application/octet-stream" } else { media_type };
    put_checked(answer, media_type);
}

#[cold]
fn put_said(answer: &mut Answer, media_type: &[u8]) {
    put_checked(answer.lines(VARY), media_type);
}

fn put_checked(answer: &mut Answer, media_type: &[u8]) {
    answer.header("content-type", media_type).sandbox(Sandbox::of(media_type));
}

/// Whether a value of this type is JSON already.
pub fn is_json(media_type: Option<&[u8]>) -> bool {
    media_type.is_some_and(|media_type| essence(media_type).eq_ignore_ascii_case(b"application/json"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_media_and_pdf_types_relax_the_sandbox() {
        for (media_type, expected) in [
            ("Application/PDF", Sandbox::Off),
            ("video/mp4; codecs=\"avc1, mp4a\"", Sandbox::Media),
            ("AUDIO/ogg", Sandbox::Media),
            ("", Sandbox::Strict),
            ("image/png", Sandbox::Strict),
            ("text/html", Sandbox::Strict),
            ("Video/X+Xml", Sandbox::Strict),
            ("video/mp4,text/html", Sandbox::Strict),
            ("application/pdf;,text/html", Sandbox::Strict),
            ("application/pdf ,text/html", Sandbox::Strict),
            ("application/pdf; a=\",text/html\"", Sandbox::Strict),
        ] {
            assert_eq!(Sandbox::of(media_type.as_bytes()), expected, "{media_type}");
        }
    }

    #[test]
    fn lines_and_headers_agree() {
        for sandbox in [Sandbox::Strict, Sandbox::Media, Sandbox::Off] {
            let lines = sandbox.headers().iter().flat_map(|(name, value)| [name, ": ", value, "\r\n"]);
            assert_eq!(lines.collect::<String>(), sandbox.lines());
        }
    }
}
