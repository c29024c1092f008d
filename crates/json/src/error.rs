//! The limits of documents, and why an input is refused.

use std::fmt;

/// The size of a document's text.
pub const DOCUMENT_BYTES_MAX: usize = 64 << 20;
/// The nesting of arrays and objects.
pub const DEPTH_MAX: usize = 128;
/// The size of what one command selects or prints.
pub const RESULT_BYTES_MAX: usize = 256 << 20;

/// Why an input is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The text is not JSON.
    Syntax {
        /// What is wrong.
        what: &'static str,
        /// The line, from 1.
        line: usize,
        /// The byte in that line, from 1.
        column: usize,
    },
    /// The text is not a path.
    Path {
        /// What is wrong.
        what: &'static str,
        /// The byte, from 1.
        position: usize,
    },
    /// A regular expression does not compile.
    Pattern,
    /// A document would exceed [`DOCUMENT_BYTES_MAX`].
    TooLarge,
    /// A document would exceed [`DEPTH_MAX`].
    TooDeep,
    /// A path needs too much work, or selects too much.
    TooCostly,
    /// The result of a calculation is not finite.
    NotFinite,
    /// The result of a calculation does not fit an integer of Redis.
    Overflow,
    /// A path that selects nothing does not name one place for a new value.
    NotSingular,
    /// An array has no such element.
    NoSuchIndex,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Syntax { what, line, column } => write!(f, "invalid JSON: {what} at line {line} column {column}"),
            Error::Path { what, position } => write!(f, "invalid JSON path: {what} at position {position}"),
            Error::Pattern => f.write_str("the regular expression is invalid, unsupported or too large"),
            Error::TooLarge => write!(f, "a JSON document may not be larger than {} MiB", DOCUMENT_BYTES_MAX >> 20),
            Error::TooDeep => write!(f, "a JSON document may not be nested deeper than {DEPTH_MAX} levels"),
            Error::TooCostly => f.write_str("the JSON path needs too much work, or its result is too large"),
            Error::NotFinite => f.write_str("result is not a number"),
            Error::Overflow => f.write_str("numeric overflow"),
            Error::NotSingular => f.write_str("wrong static path"),
            Error::NoSuchIndex => f.write_str("index out of bounds"),
        }
    }
}

impl std::error::Error for Error {}
