//! Workarounds for small differences between `s3s` and S3, applied to requests and responses.
//!
//! - A signed request may have its time in `Date` instead of `X-Amz-Date`.
//! - The location of a form's object is a URL.
//! - A name that a response only repeats has no characters that XML forbids.
//! - Versions and delete markers are listed in one order, and objects with their metadata.

use hyper::header::{AUTHORIZATION, CONTENT_LENGTH, DATE, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Response, StatusCode};
use s3s::Body;
use s3s::dto::{Timestamp, TimestampFormat};

const TIME: &str = "x-amz-date";

/// Converts a `Date` header to the format of signatures: `20261224T063400Z`.
fn time_of(date: &HeaderValue) -> Option<HeaderValue> {
    // boto3 writes `-0000` instead of `GMT`.
    let date = date.to_str().ok()?.replace("-0000", "GMT");
    let (date, mut text) = (Timestamp::parse(TimestampFormat::HttpDate, &date).ok()?, Vec::new());
    date.format(TimestampFormat::DateTime, &mut text).ok()?;
    let seconds = text.split(|byte| b".Z".contains(byte)).next()?;
    let digits = seconds.iter().filter(|byte| !b"-:".contains(byte)).chain(b"Z").copied().collect::<Vec<u8>>();
    HeaderValue::from_bytes(&digits).ok()
}

/// Changes a request before `s3s` sees it.
pub fn request(parts: &mut Parts) {
    // Version 2 signs all headers whose names begin with `x-amz-`.
    let is_signed = parts.headers.get(AUTHORIZATION).is_some_and(|value| value.as_bytes().starts_with(b"AWS4-"));
    if is_signed
        && !parts.headers.contains_key(TIME)
        && let Some(time) = parts.headers.get(DATE).and_then(time_of)
    {
        parts.headers.insert(TIME, time);
    }
}

/// Replaces the path in the response to a form, which `s3s` does not encode, by a URL.
pub fn form_location(response: &mut Response<Body>, url: &str) {
    let Some(xml) = response.body().bytes().filter(|_| response.status() == StatusCode::CREATED) else { return };
    let xml = String::from_utf8_lossy(&xml);
    if let (Some((before, _)), Some((_, after))) = (xml.split_once("<Location>"), xml.split_once("</Location>")) {
        let url = quick_xml::escape::escape(url);
        *response.body_mut() = Body::from(format!("{before}<Location>{url}</Location>{after}"));
    }
}

/// An extension of a response: XML that belongs at the end of its root element.
#[derive(Clone)]
pub struct LastElements(pub Vec<u8>);

/// Adds the [`LastElements`] of a response to its body.
pub fn add_last_elements(response: &mut Response<Body>) {
    let Some(LastElements(elements)) = response.extensions_mut().remove() else { return };
    let xml = response.body().bytes().unwrap_or_default();
    let (start, end) = xml.split_at(xml.iter().rposition(|byte| *byte == b'<').unwrap_or(0));
    *response.body_mut() = Body::from([start, &elements, end].concat());
    response.headers_mut().remove(CONTENT_LENGTH);
}

/// Whether XML 1.0 cannot contain a character, even escaped.
pub fn is_forbidden_in_xml(letter: char) -> bool {
    matches!(letter, '\0'..='\x08' | '\x0b' | '\x0c' | '\x0e'..='\x1f' | '\u{fffe}' | '\u{ffff}')
}

/// A name from the request, for its response. Forbidden characters would keep the client from parsing the response.
pub fn echoed(name: &str) -> String {
    name.replace(is_forbidden_in_xml, "\u{fffd}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_date_is_written_as_signatures_have_it() {
        let time = |date| time_of(&HeaderValue::from_static(date));
        for date in ["Thu, 24 Dec 2026 06:34:09 GMT", "Thu, 24 Dec 2026 06:34:09 -0000"] {
            assert_eq!(time(date), Some(HeaderValue::from_static("20261224T063409Z")));
        }
        assert_eq!(time("yesterday"), None);
    }
}
