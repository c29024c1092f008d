//! The body of a request and the arguments of its commands, in one buffer.
//!
//! ```text
//! bytes:  body of the request │ small arguments of the current command
//! ```
//!
//! A body is received once and never copied: arguments that are the body, or a part of it, point into the buffer. A key
//! can take over the buffer of a large body.
//! Invariant: the body does not change until the next request, or until a key takes it over.

use keyspace::SHARED_BYTES_MIN;
use std::ops::Range;
use std::sync::Arc;
use wire::args::{Args, Ranges};
use wire::http::percent_decode;

/// Space kept for small arguments after a body, so that adding them does not move it.
pub const ARGUMENTS_BYTES: usize = 4 << 10;
/// Memory that is kept from one request to the next.
const KEPT_BYTES_MAX: usize = 64 << 10;

/// One buffer for the request body and the arguments of the current command.
#[derive(Default)]
pub struct Arguments {
    bytes: Vec<u8>,
    body_bytes: usize,
    ranges: Ranges,
}

impl Arguments {
    /// The body of the request; empty until it has been received.
    #[inline]
    pub fn body(&self) -> &[u8] {
        &self.bytes[..self.body_bytes]
    }

    /// Begins a command with this name and drops the previous one.
    #[inline]
    pub fn begin(&mut self, name: &[u8]) -> &mut Self {
        self.bytes.truncate(self.body_bytes);
        self.ranges.begin_placed();
        self.add(name)
    }

    /// Adds a copy of an argument.
    #[inline]
    pub fn add(&mut self, arg: &[u8]) -> &mut Self {
        self.ranges.place(self.bytes.len(), arg.len());
        self.bytes.extend_from_slice(arg);
        self
    }

    /// Adds an argument that contains `%XX`. Returns `None` if an escape is invalid.
    #[inline]
    pub fn add_decoded(&mut self, text: &[u8]) -> Option<&mut Self> {
        let start = self.bytes.len();
        percent_decode(text, &mut self.bytes)?;
        self.ranges.place(start, self.bytes.len() - start);
        Some(self)
    }

    /// Adds a number.
    pub fn add_number(&mut self, number: impl std::fmt::Display) -> &mut Self {
        self.add(number.to_string().as_bytes())
    }

    /// Adds the whole body, without copying it.
    #[inline]
    pub fn add_body(&mut self) -> &mut Self {
        self.add_part(0..self.body_bytes)
    }

    /// Adds a part of the body, without copying it.
    ///
    /// # Panics
    /// If it is not inside the body.
    #[inline]
    pub fn add_part(&mut self, part: Range<usize>) -> &mut Self {
        assert!(part.end <= self.body_bytes, "a part of a body lies in it");
        self.ranges.place(part.start, part.len());
        self
    }

    /// The current command.
    #[inline]
    pub fn args(&self) -> Args<'_> {
        self.ranges.args(&self.bytes)
    }

    /// Shares the buffer if its body is large. [`Arguments::args_in`] then reads the current command from it, and
    /// nothing else of the request remains here.
    pub fn share_body(&mut self) -> Option<Arc<Vec<u8>>> {
        if self.body_bytes < SHARED_BYTES_MIN {
            return None;
        }
        self.body_bytes = 0;
        Some(Arc::new(std::mem::take(&mut self.bytes)))
    }

    /// The current command. `shared_body` is what [`Arguments::share_body`] returned.
    pub fn args_in<'a>(&'a self, shared_body: Option<&'a Arc<Vec<u8>>>) -> Args<'a> {
        self.ranges.args(shared_body.map_or(&self.bytes, |bytes| bytes))
    }

    /// Begins a new request, without a body.
    pub(super) fn begin_request(&mut self) {
        self.bytes.clear();
        self.ranges.begin_placed();
        self.body_bytes = 0;
        if KEPT_BYTES_MAX < self.bytes.capacity() {
            self.bytes = Vec::new();
        }
    }

    /// The buffer that receives the body. Call [`Arguments::end_body`] when the body is complete.
    pub(super) fn body_space(&mut self) -> &mut Vec<u8> {
        assert_eq!(self.body_bytes, 0, "a request has one body");
        &mut self.bytes
    }

    /// The body is complete.
    pub(super) fn end_body(&mut self) {
        self.body_bytes = self.bytes.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_and_its_parts_are_arguments_where_they_lie() {
        let mut arguments = Arguments::default();
        arguments.body_space().extend_from_slice(b"hello world");
        arguments.end_body();
        arguments
            .begin(b"SET")
            .add_decoded(b"a%00b")
            .expect("it is spelled right")
            .add_body()
            .add(b"PX")
            .add_number(17);
        let args: Vec<&[u8]> = arguments.args().iter().collect();
        assert_eq!(args, [&b"SET"[..], b"a\0b", b"hello world", b"PX", b"17"]);
        assert!(std::ptr::eq(arguments.args().at(2), arguments.body()));
        arguments.begin(b"ECHO").add_part(6..11);
        assert_eq!(arguments.args().iter().collect::<Vec<_>>(), [&b"ECHO"[..], b"world"]);
        assert!(arguments.begin(b"GET").add_decoded(b"%").is_none());
        arguments.begin_request();
        assert_eq!(arguments.body(), b"");
    }

    #[test]
    fn a_large_body_is_given_away_with_its_command() {
        let mut arguments = Arguments::default();
        for bytes in [SHARED_BYTES_MIN - 1, SHARED_BYTES_MIN] {
            arguments.begin_request();
            arguments.body_space().resize(bytes, b'v');
            arguments.end_body();
            arguments.begin(b"SET").add(b"k").add_body();
            let at = arguments.body().as_ptr();
            let shared_body = arguments.share_body();
            assert_eq!(shared_body.is_some(), bytes == SHARED_BYTES_MIN);
            let args = arguments.args_in(shared_body.as_ref());
            assert_eq!((args.at(0), args.at(1), args.at(2).len()), (&b"SET"[..], &b"k"[..], bytes));
            assert!(std::ptr::eq(args.at(2).as_ptr(), at));
        }
        assert_eq!(arguments.body(), b"");
    }
}
