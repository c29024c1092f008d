//! Why a value or a page cannot be read, and what a reader does if it must not fail.

use journal::{Journal, Position};

/// Why a value cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The key holds another type.
    WrongType,
    /// The value is spilled. Fetch it and run the command again.
    Spilled,
    /// The value is spilled and cannot be read back. Nothing was changed, or the changes can be undone.
    Unreadable,
    /// The process has no memory to read the value. Nothing was changed, or the changes can be undone.
    NoMemory,
}

/// Why a spilled value could not be read.
#[derive(Debug)]
pub enum ReadError {
    /// The journal returned an error.
    Journal(journal::Error),
    /// The record's checksums match, but the value is not in it.
    NotThere {
        /// The record.
        position: Position,
    },
}

impl ReadError {
    /// Whether the read may succeed later, as after a lack of file descriptors.
    pub fn is_temporary(&self) -> bool {
        matches!(self, ReadError::Journal(error) if error.is_temporary())
    }
}

impl From<ReadError> for journal::Error {
    fn from(error: ReadError) -> journal::Error {
        match error {
            ReadError::Journal(error) => error,
            ReadError::NotThere { position } => journal::Error::Visitor { at: position, source: Box::new(error) },
        }
    }
}

impl std::fmt::Display for ReadError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ReadError::Journal(error) => error.fmt(f),
            ReadError::NotThere { position } => {
                write!(f, "the record at {position} does not hold the value its key points at")
            }
        }
    }
}

impl std::error::Error for ReadError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            ReadError::Journal(error) => Some(error),
            ReadError::NotThere { .. } => None,
        }
    }
}

/// Repeats a read during a short lack of file descriptors.
pub fn read_patiently<T>(read: impl FnMut() -> Result<T, ReadError>) -> Result<T, ReadError> {
    env::await_descriptor(read, |read| read.as_ref().is_err_and(ReadError::is_temporary))
}

/// Does a read that waits, and stops the process if it fails.
///
/// # Panics
/// When the read fails and the journal's fatal hook returns.
pub fn stop_unless_read<T>(journal: &Journal, read: impl FnMut() -> Result<Option<T>, ReadError>) -> T {
    let error = match read_patiently(read) {
        Ok(Some(image)) => return image,
        Ok(None) => unreachable!("a waiting read does not give up"),
        Err(error) => error.into(),
    };
    let stopped = journal.stop(error);
    panic!("a value needed by a batch in progress cannot be read: {stopped}");
}
