//! The response to a request, and its HTTP form: `HTTP/1.1 200 OK`, headers, body.
//!
//! An API fills an [`Response`], and the connection writes it. The body is either the response's own bytes or a part of the
//! commands' replies, so that a large value is not copied again.
//!
//! A response is complete before its first byte is sent, with two exceptions for which this file writes only the head:
//! `v1/events.rs` streams events, and `service::blob_io::download` streams a body from files.

use crate::event_stream::Events;
use base::SharedBytes;
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimePrinter;
use service::blob_io::download::BlobReader;
use service::browser::Sandbox;
use std::io::Write;
use std::ops::Range;

/// Status codes and their names.
const REASONS: &[(u16, &str)] = &[
    (200, "OK"),
    (201, "Created"),
    (204, "No Content"),
    (206, "Partial Content"),
    (302, "Found"),
    (304, "Not Modified"),
    (307, "Temporary Redirect"),
    (400, "Bad Request"),
    (401, "Unauthorized"),
    (403, "Forbidden"),
    (404, "Not Found"),
    (405, "Method Not Allowed"),
    (406, "Not Acceptable"),
    (408, "Request Timeout"),
    (409, "Conflict"),
    (411, "Length Required"),
    (412, "Precondition Failed"),
    (413, "Content Too Large"),
    (414, "URI Too Long"),
    (415, "Unsupported Media Type"),
    (416, "Range Not Satisfiable"),
    (417, "Expectation Failed"),
    (422, "Unprocessable Content"),
    (428, "Precondition Required"),
    (429, "Too Many Requests"),
    (431, "Request Header Fields Too Large"),
    (500, "Internal Server Error"),
    (501, "Not Implemented"),
    (502, "Bad Gateway"),
    (503, "Service Unavailable"),
    (505, "HTTP Version Not Supported"),
    (507, "Insufficient Storage"),
];

/// The name of a status, or nothing for an unlisted one.
pub fn reason(status: u16) -> &'static str {
    REASONS.binary_search_by_key(&status, |(status, _)| *status).map_or("", |index| REASONS[index].1)
}

/// Where the body of a response is.
#[derive(Clone, Debug, PartialEq)]
enum Body {
    /// In the response itself.
    Buffered,
    /// In the replies to the request's commands.
    Reply(Range<usize>),
    /// In a large string that a key holds.
    Shared(SharedBytes, Range<usize>),
}

/// An HTTP response that a handler fills in: status, headers and body.
#[derive(Debug)]
pub struct Response {
    status: u16,
    headers: Vec<u8>,
    buffer: Vec<u8>,
    body: Body,
    /// For HEAD: the body is left out, but its length is announced.
    is_head: bool,
    closes: bool,
    sandbox: Sandbox,
    stream: Option<Events>,
    /// The length of a body that is elsewhere.
    announced_bytes: Option<u64>,
    blob: Option<Box<BlobReader>>,
}

/// Memory that is kept from one response to the next.
const KEPT_BYTES_MAX: usize = 64 << 10;

impl Default for Response {
    fn default() -> Self {
        Response::new()
    }
}

impl Response {
    pub(super) fn new() -> Self {
        Response {
            status: 200,
            headers: Vec::new(),
            buffer: Vec::new(),
            body: Body::Buffered,
            is_head: false,
            closes: false,
            sandbox: Sandbox::Strict,
            stream: None,
            announced_bytes: None,
            blob: None,
        }
    }

    pub(super) fn begin(&mut self, is_head: bool) {
        self.status = 200;
        self.headers.clear();
        self.buffer.clear();
        if KEPT_BYTES_MAX < self.buffer.capacity() {
            self.buffer = Vec::new();
        }
        self.body = Body::Buffered;
        self.is_head = is_head;
        self.closes = false;
        self.sandbox = Sandbox::Strict;
        self.stream = None;
        self.announced_bytes = None;
        self.blob = None;
    }

    /// Resets the response and sets its status.
    pub fn status(&mut self, status: u16) -> &mut Self {
        self.begin(self.is_head);
        self.status = status;
        self
    }

    /// The current status.
    pub fn current_status(&self) -> u16 {
        self.status
    }

    /// Whether the response has this status now.
    pub fn has_status(&self, status: u16) -> bool {
        self.status == status
    }

    /// Adds a header. Line ends in the value are removed, so that no value can add a header of its own.
    #[inline]
    pub fn header(&mut self, name: &str, value: impl AsRef<[u8]>) -> &mut Self {
        self.headers.extend_from_slice(name.as_bytes());
        self.headers.extend_from_slice(b": ");
        let value = value.as_ref();
        match memchr::memchr3(b'\r', b'\n', 0, value) {
            None => self.headers.extend_from_slice(value),
            Some(_) => self.headers.extend(value.iter().filter(|byte| !matches!(byte, b'\r' | b'\n' | 0))),
        }
        self.headers.extend_from_slice(b"\r\n");
        self
    }

    /// Adds complete header lines, which are not checked.
    #[inline]
    pub fn lines(&mut self, lines: &'static str) -> &mut Self {
        self.headers.extend_from_slice(lines.as_bytes());
        self
    }

    /// Replaces the strict sandbox that every body has by default.
    pub fn sandbox(&mut self, sandbox: Sandbox) -> &mut Self {
        self.sandbox = sandbox;
        self
    }

    /// Adds an ETag with a key's version.
    #[inline]
    pub fn etag(&mut self, version: u64) -> &mut Self {
        self.headers.extend_from_slice(b"etag: \"");
        self.headers.extend_from_slice(itoa::Buffer::new().format(version).as_bytes());
        self.headers.extend_from_slice(b"\"\r\n");
        self
    }

    /// The body, for the API to write.
    pub fn body(&mut self) -> &mut Vec<u8> {
        self.body = Body::Buffered;
        &mut self.buffer
    }

    /// The body is this part of the replies.
    pub fn body_is_reply(&mut self, part: Range<usize>) -> &mut Self {
        self.body = Body::Reply(part);
        self
    }

    /// The body is this part of a large string.
    pub fn body_is_shared(&mut self, bytes: SharedBytes, part: Range<usize>) -> &mut Self {
        self.body = Body::Shared(bytes, part);
        self
    }

    /// Closes the connection after this response.
    pub fn close(&mut self) -> &mut Self {
        self.closes = true;
        self
    }

    /// Sends events until the connection ends, instead of a body.
    pub fn stream(&mut self, events: Events) -> &mut Self {
        self.closes = true;
        self.stream = Some(events);
        self
    }

    /// Announces a body of this length. Without [`Response::stream_blob`], the request must have been HEAD.
    pub fn announce(&mut self, bytes: u64) -> &mut Self {
        self.announced_bytes = Some(bytes);
        self
    }

    /// The body is sent from files. Its length must be announced.
    pub fn stream_blob(&mut self, blob: BlobReader) -> &mut Self {
        self.blob = Some(Box::new(blob));
        self
    }

    /// Whether the body is sent from files.
    pub fn streams_blob(&self) -> bool {
        self.blob.is_some()
    }

    /// Takes the body that is sent from files.
    #[inline]
    pub(super) fn take_blob(&mut self) -> Option<Box<BlobReader>> {
        self.blob.take()
    }

    /// The events that follow, unless the request was HEAD.
    pub(super) fn streamed(&self) -> Option<Events> {
        self.stream.clone().filter(|_| !self.is_head)
    }

    pub(super) fn closes(&self) -> bool {
        self.closes
    }

    fn body_bytes(&self) -> u64 {
        if let Some(bytes) = self.announced_bytes {
            return bytes;
        }
        let bytes = match &self.body {
            Body::Buffered => self.buffer.len(),
            Body::Reply(part) | Body::Shared(_, part) => part.len(),
        };
        bytes as u64
    }

    /// Appends status line and headers to `out`.
    pub(super) fn put_head(&self, out: &mut Vec<u8>, date: &[u8], closes: bool, is_http11: bool) {
        match self.status {
            200 => out.extend_from_slice(b"HTTP/1.1 200 OK\r\ndate: "),
            status => _ = write!(out, "HTTP/1.1 {status} {}\r\ndate: ", reason(status)),
        }
        out.extend_from_slice(date);
        out.extend_from_slice(b"\r\n");
        if closes {
            out.extend_from_slice(b"connection: close\r\n");
        } else if !is_http11 {
            out.extend_from_slice(b"connection: keep-alive\r\n");
        }
        out.extend_from_slice(&self.headers);
        // The headers of a 304 would replace those that a browser has cached.
        let has_content = !matches!(self.status, 204 | 304);
        if has_content && (self.body_bytes() != 0 || self.stream.is_some()) {
            out.extend_from_slice(self.sandbox.lines().as_bytes());
        }
        if has_content && self.stream.is_none() {
            out.extend_from_slice(b"content-length: ");
            out.extend_from_slice(itoa::Buffer::new().format(self.body_bytes()).as_bytes());
            out.extend_from_slice(b"\r\n\r\n");
        } else {
            out.extend_from_slice(b"\r\n");
        }
    }

    /// The part of the replies that is sent as the body.
    pub(super) fn reply_part(&self) -> Option<Range<usize>> {
        match &self.body {
            Body::Reply(part) if self.has_body() => Some(part.clone()),
            _ => None,
        }
    }

    /// Takes the part of a large string that is sent as the body.
    pub(super) fn take_shared_part(&mut self) -> Option<(SharedBytes, Range<usize>)> {
        if !matches!(self.body, Body::Shared(..)) {
            return None;
        }
        let has_body = self.has_body();
        match std::mem::replace(&mut self.body, Body::Buffered) {
            Body::Shared(bytes, part) if has_body => Some((bytes, part)),
            _ => None,
        }
    }

    /// The response's own bytes that are sent as the body.
    pub(super) fn buffered_part(&self) -> &[u8] {
        if self.body == Body::Buffered && self.has_body() { &self.buffer } else { &[] }
    }

    fn has_body(&self) -> bool {
        !self.is_head && !matches!(self.status, 204 | 304)
    }
}

/// The current date in the form of the `Date` header, formatted once per second.
#[derive(Default)]
pub(super) struct Date {
    /// When the formatted second ends, as `env::monotonic_ns` counts.
    until_ns: u64,
    text: Vec<u8>,
}

impl Date {
    /// The date now, such as `Sun, 06 Nov 1994 08:49:37 GMT`. `now_ns` is the time from `env::monotonic_ns`. The
    /// system clock is read only once per second.
    pub fn at(&mut self, now_ns: u64) -> &[u8] {
        if self.until_ns <= now_ns {
            self.write(now_ns, clients::wall_us());
        }
        &self.text
    }

    #[cold]
    fn write(&mut self, now_ns: u64, wall_us: i64) {
        let left_us = 1_000_000 - wall_us.rem_euclid(1_000_000);
        self.until_ns = now_ns + left_us as u64 * 1000;
        self.text.clear();
        put_date(wall_us.div_euclid(1_000_000), &mut self.text);
    }
}

/// Writes a date as HTTP does, such as `Sun, 06 Nov 1994 08:49:37 GMT`.
pub(crate) fn put_date(second: i64, out: &mut Vec<u8>) {
    let time = Timestamp::from_second(second).unwrap_or(Timestamp::MAX);
    // This fails only for a year before 0, which no clock reports.
    let _ = DateTimePrinter::new().print_timestamp_rfc9110(&time, out);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(response: &Response) -> String {
        let mut out = Vec::new();
        response.put_head(&mut out, b"today", response.closes(), true);
        out.extend_from_slice(response.buffered_part());
        String::from_utf8(out).expect("text")
    }

    #[test]
    fn an_answer_is_written_as_http_has_it() {
        let (mut response, sandbox) = (Response::new(), Sandbox::Strict.lines());
        response.status(201).header("etag", "\"7\"").body().extend_from_slice(b"ok");
        assert_eq!(
            written(&response),
            format!("HTTP/1.1 201 Created\r\ndate: today\r\netag: \"7\"\r\n{sandbox}content-length: 2\r\n\r\nok")
        );
        response.begin(true);
        response.body().extend_from_slice(b"left out");
        assert_eq!(written(&response), format!("HTTP/1.1 200 OK\r\ndate: today\r\n{sandbox}content-length: 8\r\n\r\n"));
        response.begin(false);
        response.status(204).close();
        assert_eq!(written(&response), "HTTP/1.1 204 No Content\r\ndate: today\r\nconnection: close\r\n\r\n");
    }

    #[test]
    fn values_of_headers_have_no_line_ends() {
        let mut response = Response::new();
        response.header("x", "a\r\ny: b");
        assert!(written(&response).contains("x: ay: b\r\n"));
    }

    #[test]
    fn statuses_are_sorted_and_dates_are_those_of_the_calendar() {
        assert!(REASONS.is_sorted());
        for (second, text) in [
            (784_111_777, "Sun, 06 Nov 1994 08:49:37 GMT"),
            (0, "Thu, 01 Jan 1970 00:00:00 GMT"),
            (951_782_400, "Tue, 29 Feb 2000 00:00:00 GMT"),
            (4_107_542_399, "Sun, 28 Feb 2100 23:59:59 GMT"),
            (4_107_542_400, "Mon, 01 Mar 2100 00:00:00 GMT"),
        ] {
            let mut date = Date::default();
            date.write(7, second * 1_000_000 + 999_999);
            assert_eq!(date.at(7 + 999), text.as_bytes());
            assert_ne!(date.at(7 + 1000), text.as_bytes(), "the second is over");
        }
    }
}
