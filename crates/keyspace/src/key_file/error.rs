//! Why a key file or the root of a checkpoint cannot be read.

use std::io;
use values::error::ReadError;

/// What is wrong with a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The byte at which the damaged part begins.
    pub offset: u64,
    /// What it is.
    pub what: &'static str,
}

/// Why a checkpoint cannot be loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The file is damaged.
    Damaged(Damage),
    /// A later release wrote it, in this format.
    Format(u32),
}

impl From<Damage> for Refusal {
    fn from(damage: Damage) -> Self {
        Refusal::Damaged(damage)
    }
}

/// Why a key file cannot be read.
#[derive(Debug)]
pub struct FileError {
    /// The file.
    pub path: String,
    /// What has happened.
    pub cause: Cause,
}

/// Why a file of a checkpoint cannot be read.
#[derive(Debug)]
pub enum Cause {
    /// A system call failed.
    Io(io::Error),
    /// Its content is damaged or unknown.
    Refused(Refusal),
}

impl From<Refusal> for Cause {
    fn from(refusal: Refusal) -> Cause {
        Cause::Refused(refusal)
    }
}

impl Cause {
    /// Whether the file is at fault. A lack of memory, descriptors or permissions says nothing about it.
    pub fn is_damage(&self) -> bool {
        let Cause::Io(error) = self else { return true };
        // An error without a number is not the system's refusal of a call.
        env::is_unreadable(error) || error.kind() == io::ErrorKind::NotFound || error.raw_os_error().is_none()
    }
}

impl std::fmt::Display for Cause {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Cause::Io(error) => error.fmt(f),
            Cause::Refused(Refusal::Damaged(Damage { offset, what })) => write!(f, "damaged at byte {offset}: {what}"),
            Cause::Refused(Refusal::Format(format)) => write!(f, "it has the unknown format {format}"),
        }
    }
}

impl FileError {
    /// Whether a read with `ReadMode::NoWait` has missed the page cache.
    pub fn would_block(&self) -> bool {
        matches!(&self.cause, Cause::Io(error) if error.kind() == io::ErrorKind::WouldBlock)
    }

    /// Whether the read may succeed later.
    pub fn is_temporary(&self) -> bool {
        self.would_block() || matches!(&self.cause, Cause::Io(error) if env::is_out_of_resources(error))
    }
}

impl From<FileError> for ReadError {
    fn from(FileError { path, cause }: FileError) -> ReadError {
        let source = match cause {
            Cause::Io(error) => error,
            refused @ Cause::Refused(_) => io::Error::new(io::ErrorKind::InvalidData, refused.to_string()),
        };
        ReadError::Journal(journal::Error::Io { op: "read", file: path, source })
    }
}

pub(super) fn damaged(offset: u64, what: &'static str) -> Cause {
    Cause::Refused(Damage { offset, what }.into())
}
