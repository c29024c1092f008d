//! A string as commands see it: its bytes, or the integer that it is stored as.
//!
//! Deliberately not here: how a string is kept (`keyspace/src/index/entry.rs`) and changed (`keyspace/src/tx/string.rs`).

mod paged;

pub use paged::{ByteCursor, PagedBytes};

use base::number::{NumberText, format_i64, parse_i64};

/// A string value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Str<'a> {
    /// Its bytes.
    Bytes(&'a [u8]),
    /// An integer whose canonical decimal form is the string.
    Int(i64),
}

/// The bytes of a [`Str`].
pub enum StrBytes<'a> {
    /// As stored.
    Bytes(&'a [u8]),
    /// An integer, as text.
    Text(NumberText),
}

impl std::ops::Deref for StrBytes<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            StrBytes::Bytes(bytes) => bytes,
            StrBytes::Text(text) => text.as_bytes(),
        }
    }
}

impl AsRef<[u8]> for StrBytes<'_> {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl<'a> Str<'a> {
    /// The string with these bytes: an integer if they are one in canonical decimal form.
    #[inline]
    pub fn of(bytes: &'a [u8]) -> Self {
        parse_i64(bytes).map_or(Str::Bytes(bytes), Str::Int)
    }

    /// The string's bytes.
    pub fn bytes(self) -> StrBytes<'a> {
        match self {
            Str::Bytes(bytes) => StrBytes::Bytes(bytes),
            Str::Int(number) => StrBytes::Text(format_i64(number)),
        }
    }
}
