//! Why a definition, a query or a search was refused.

use std::fmt;

/// The most bytes of a client's text that a message repeats.
const SHOWN_BYTES_MAX: usize = 64;

/// Why a definition, a query or a search was refused. Its text is the error reply, including the code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// A query or an expression has a mistake.
    At {
        /// What is wrong.
        problem: &'static str,
        /// Where it is, in bytes from the start.
        offset: usize,
        /// The text there.
        near: String,
    },
    /// An argument is missing or wrong, as this sentence says.
    Invalid(String),
    /// Redis has this option, and Larder does not.
    Unsupported(String),
    /// The search has reached its time limit.
    TimedOut,
    /// The process has no memory for the results.
    NoMemory,
    /// A document cannot be read from disk.
    Unreadable,
}

impl Error {
    /// A mistake at `offset` of `text`.
    pub(crate) fn at(problem: &'static str, text: &[u8], offset: usize) -> Error {
        let rest = text.get(offset..).unwrap_or_default();
        let word = rest.split(u8::is_ascii_whitespace).next().unwrap_or_default();
        Error::At { problem, offset, near: if rest.is_empty() { "the end".to_owned() } else { shown(word) } }
    }

    pub(crate) fn unsupported(name: impl AsRef<[u8]>) -> Error {
        Error::Unsupported(shown(name.as_ref()))
    }
}

/// The beginning of a client's text, on one line.
pub(crate) fn shown(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(SHOWN_BYTES_MAX)]).replace(char::is_control, " ")
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::At { problem, offset, near } => write!(f, "ERR {problem} at offset {offset} near {near}"),
            Error::Invalid(sentence) => write!(f, "ERR {sentence}"),
            Error::Unsupported(name) => write!(f, "ERR {name} is not supported"),
            Error::TimedOut => f.write_str("ERR Timeout limit was reached; raise TIMEOUT or 'search-timeout'"),
            Error::NoMemory => f.write_str("OOM the process has no memory for the results of the search"),
            Error::Unreadable => f.write_str("ERR a document could not be read from disk"),
        }
    }
}

impl std::error::Error for Error {}

/// As `format!`, for [`Error::Invalid`].
macro_rules! invalid {
    ($($format:tt)*) => { $crate::error::Error::Invalid(format!($($format)*)) };
}
pub(crate) use invalid;
