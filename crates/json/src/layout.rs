//! Prints stored text with whitespace.

use crate::error::{Error, RESULT_BYTES_MAX};
use crate::string::string_end;
use std::borrow::Cow;

/// The whitespace to add. The default adds none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Layout<'a> {
    /// Begins a line, once for each level.
    pub indent: &'a [u8],
    /// Ends a line.
    pub newline: &'a [u8],
    /// Follows a colon.
    pub space: &'a [u8],
}

impl Layout<'_> {
    /// Prints stored text.
    ///
    /// # Errors
    /// `TooCostly` if the result would exceed [`RESULT_BYTES_MAX`].
    pub fn print<'t>(&self, text: &'t [u8]) -> Result<Cow<'t, [u8]>, Error> {
        if *self == Layout::default() {
            return Ok(Cow::Borrowed(text));
        }
        let bytes = self.printed_bytes(text);
        if RESULT_BYTES_MAX < bytes {
            return Err(Error::TooCostly);
        }
        let mut out = Vec::with_capacity(bytes);
        self.each_part(text, |part, count| out.extend(part.iter().cycle().take(part.len() * count)));
        Ok(Cow::Owned(out))
    }

    /// The memory that [`Layout::print`] needs for a text.
    pub fn printed_bytes(&self, text: &[u8]) -> usize {
        let mut bytes = 0usize;
        if *self != Layout::default() {
            self.each_part(text, |part, count| bytes = bytes.saturating_add(part.len() * count));
        }
        bytes
    }

    /// Calls `put` with each part of the result, and how often it is repeated.
    fn each_part(&self, text: &[u8], mut put: impl FnMut(&[u8], usize)) {
        let (mut at, mut depth) = (0, 0usize);
        while let Some(byte) = text.get(at) {
            let end = if *byte == b'"' { string_end(text, at) } else { at + 1 };
            put(&text[at..end], 1);
            let (opens, closes) = (matches!(byte, b'[' | b'{'), matches!(text.get(end), Some(b']' | b'}')));
            depth = (depth + usize::from(opens)).saturating_sub(closes.into());
            if *byte == b':' {
                put(self.space, 1);
            } else if *byte == b',' || opens != closes {
                put(self.newline, 1);
                put(self.indent, depth);
            }
            at = end;
        }
    }
}
