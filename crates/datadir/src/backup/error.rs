//! The errors of reading, verifying and restoring backups, and their exit statuses.

use crate::exit_status::exit_of;
use config::exit::Exit;
use node::OpenError;
use std::path::{Path, PathBuf};
use std::{fmt, io};

/// Why a backup or an archive cannot be used.
#[derive(Debug)]
pub enum Error {
    /// The request cannot be met, although nothing is damaged.
    Refused(String),
    /// A file is missing or differs from what was written. The text names the file.
    Damaged(String),
    /// The journal has other writes than the archive, as after a rollback or in a copy of the data directory.
    Diverged,
    /// The operating system refused an operation.
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The directory cannot be opened as a data directory.
    Open(OpenError),
}

impl Error {
    /// The file at `path` is damaged in the way that `what` describes.
    pub fn damaged(path: &Path, what: impl fmt::Display) -> Error {
        Error::Damaged(format!("{}: {what}", path.display()))
    }

    /// The file at `path` must exist, but does not.
    pub fn missing(path: &Path) -> Error {
        Error::damaged(path, "the file is missing")
    }

    /// No backup from which a recovery could start has the same writes as the files that would continue it, such as `backup`.
    pub(super) fn foreign_base(backup: &Path) -> Error {
        Error::Damaged(format!(
            "{} has other writes than the archive or the backups that follow it, as if a snapshot of the server had written one of \
             them. To restore that backup alone, name it and omit --until",
            backup.display()
        ))
    }

    /// The same error for a caller that opens the data directory `dir`.
    pub(super) fn into_open_error(self, dir: &Path) -> OpenError {
        match self {
            Error::Open(error) => error,
            Error::Damaged(what) => OpenError::DamagedBackup { what },
            Error::Diverged => OpenError::DamagedBackup { what: Error::Diverged.to_string() },
            Error::Io { path, source } => OpenError::Io { op: "use", file: path.display().to_string(), source },
            Error::Refused(why) => {
                OpenError::Io { op: "open", file: dir.display().to_string(), source: io::Error::other(why) }
            }
        }
    }

    /// The exit status for this error.
    pub fn exit(&self) -> Exit {
        match self {
            Error::Refused(_) => Exit::Usage,
            Error::Damaged(_) | Error::Diverged => Exit::DataCorrupt,
            Error::Io { .. } => Exit::Failed,
            Error::Open(error) => exit_of(error),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Refused(text) | Error::Damaged(text) => f.write_str(text),
            Error::Diverged => f.write_str("the journal has another history than the archive"),
            Error::Io { path, source } => write!(f, "{}: {source}", path.display()),
            Error::Open(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for Error {}

impl From<OpenError> for Error {
    fn from(error: OpenError) -> Error {
        Error::Open(error)
    }
}

/// Adds the path to an error of the operating system.
pub trait At<T> {
    /// Any error is [`Error::Io`].
    fn at(self, path: &Path) -> Result<T, Error>;

    /// As [`At::at`], but a missing file is damage.
    fn required_at(self, path: &Path) -> Result<T, Error>;
}

impl<T> At<T> for io::Result<T> {
    fn at(self, path: &Path) -> Result<T, Error> {
        self.map_err(|source| Error::Io { path: path.to_owned(), source })
    }

    fn required_at(self, path: &Path) -> Result<T, Error> {
        match self {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(Error::missing(path)),
            other => other.at(path),
        }
    }
}
