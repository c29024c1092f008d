//! The sandbox in which a browser shows stored content.
//!
//! Source: CSP Level 3, "sandbox"; Fetch, "X-Content-Type-Options" and "extract a MIME type".

use base::media_type::{essence, is_media_type};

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
    pub const fn lines(self) -> &'static str {
        match self {
            Sandbox::Strict => "x-content-type-options: nosniff\r\ncontent-security-policy: sandbox\r\n",
            Sandbox::Media => {
                "x-content-type-options: nosniff\r\ncontent-security-policy: sandbox allow-same-origin\r\n"
            }
            Sandbox::Off => "x-content-type-options: nosniff\r\n",
        }
    }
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
