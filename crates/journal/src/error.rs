//! Errors of the journal, by meaning.
//!
//! Deliberately not here: handling them. `Full` is temporary, and is reported to the client. `Corrupt` needs the
//! operator. `SyncFailed` and `WriteFailed` have already been passed to the fatal hook.

use std::fmt;
use std::io;

use env::WriteFault;

use crate::position::{Position, SegmentId};
use crate::record::{BODY_BYTES_MAX, Damage};
use crate::repair::Discard;
use crate::segment::{JOURNAL_DIR, parse_name, segment_path};

/// An error of code that visits records.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// An error of the journal. Files are named relative to the data directory.
#[derive(Debug)]
pub enum Error {
    /// The body is longer than a record can carry. Nothing was written.
    RecordTooLarge {
        /// Its length.
        body_bytes: u64,
    },
    /// The device is full, or refuses writes for another reason that can end. Appends then succeed again.
    Full(WriteFault),
    /// Bytes that were written and synced have changed. The journal changed nothing.
    Corrupt {
        /// The segment's file.
        file: String,
        /// The offset in the file.
        offset: u64,
        /// What is wrong there.
        damage: Damage,
    },
    /// The disk cannot deliver bytes of a segment. Unlike `Corrupt`, this does not show that they are lost, so it never causes a
    /// truncation or a salvage.
    Unreadable {
        /// The start of the record, or offset 0 for the segment's header.
        at: Position,
        /// The system's error.
        source: io::Error,
    },
    /// The segment was written by a release with another format.
    FormatUnknown {
        /// The segment's file.
        file: String,
        /// The format it claims.
        version: u32,
    },
    /// There is no such segment, or it has been removed.
    SegmentUnknown {
        /// The segment that was asked for.
        id: SegmentId,
    },
    /// The segment is still being written, or not durable yet, and cannot be removed.
    SegmentInUse {
        /// The segment that was asked for.
        id: SegmentId,
    },
    /// No record starts at this position.
    PositionUnknown {
        /// The position that was asked for.
        at: Position,
    },
    /// The visitor of a scan returned an error for a record.
    Visitor {
        /// The position of the record.
        at: Position,
        /// Its reason.
        source: BoxError,
    },
    /// A system call failed.
    Io {
        /// What was attempted.
        op: &'static str,
        /// On which file.
        file: String,
        /// Its reason.
        source: io::Error,
    },
    /// A sync failed, so the content of the device is unknown. The journal has stopped.
    SyncFailed {
        /// The file.
        file: String,
        /// The system's error.
        source: io::Error,
    },
    /// A write into allocated space failed, so it is unknown what was written. The journal has stopped.
    WriteFailed {
        /// The file.
        file: String,
        /// The system's error.
        source: io::Error,
    },
    /// A salvage plan names something that is not lost. Nothing was changed.
    LossNotFound {
        /// What it names.
        discard: Discard,
    },
    /// A salvage plan leaves out something that is lost. Nothing was changed.
    LossNotNamed {
        /// What it leaves out.
        discard: Discard,
    },
    /// A thread that the node needs has ended while the node was running.
    ThreadEnded {
        /// Its name.
        name: &'static str,
    },
    /// The journal was closed or has stopped after a fatal error.
    Stopped,
}

impl Error {
    pub(crate) fn io(op: &'static str, file: &str, source: io::Error) -> Error {
        Error::Io { op, file: file.to_owned(), source }
    }

    /// The error for a failed read of the record at `at`.
    pub(crate) fn of_read(op: &'static str, at: Position, source: io::Error) -> Error {
        if env::is_unreadable(&source) {
            Error::Unreadable { at, source }
        } else {
            Error::io(op, &segment_path(at.segment), source)
        }
    }

    /// `Full` if the operation may be repeated, else `Io`.
    pub(crate) fn space_or_io(op: &'static str, file: &str, source: io::Error) -> Error {
        WriteFault::of(&source).map_or_else(|| Error::io(op, file, source), Error::Full)
    }

    /// Whether a [`WriteFault`] or a lack of memory caused it, so that the operation can be retried. Such a fault can prevent reads, too.
    pub fn is_temporary(&self) -> bool {
        match self {
            Error::Io { source, .. } => WriteFault::of(source).is_some() || env::is_out_of_resources(source),
            other => matches!(other, Error::Full(_)),
        }
    }

    /// For `Unreadable`, and for `Corrupt` in a segment, the position of the damage.
    pub fn damaged_at(&self) -> Option<Position> {
        if let Error::Unreadable { at, .. } = self {
            return Some(*at);
        }
        let Error::Corrupt { file, offset, .. } = self else { return None };
        let segment = parse_name(file.strip_prefix(JOURNAL_DIR)?.strip_prefix('/')?)?;
        Some(Position { segment, offset: u32::try_from(*offset).ok()? })
    }

    /// Whether the process must stop, because the content of the device is unknown.
    pub fn is_fatal(&self) -> bool {
        matches!(self, Error::SyncFailed { .. } | Error::WriteFailed { .. })
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::RecordTooLarge { body_bytes } => {
                write!(f, "a record of {body_bytes} bytes is over the limit of {BODY_BYTES_MAX}")
            }
            Error::Full(WriteFault::Space) => f.write_str("no space left for the journal"),
            Error::Full(fault) => write!(f, "cannot write the journal: {fault}"),
            Error::Corrupt { file, offset, damage: Damage::Unknown } => {
                write!(f, "{file} holds at offset {offset} what this release cannot know: a later one wrote it")
            }
            Error::Corrupt { file, offset, damage } => {
                write!(f, "{file} is damaged at offset {offset}: {}", damage.describe())
            }
            Error::Unreadable { at, source } => {
                write!(f, "cannot read {} at offset {}: {source}", segment_path(at.segment), at.offset)
            }
            Error::FormatUnknown { file, version } => {
                write!(f, "{file} has format {version}, which this release does not know")
            }
            Error::SegmentUnknown { id } => write!(f, "there is no journal segment {id}"),
            Error::SegmentInUse { id } => write!(f, "the journal segment {id} is still in use"),
            Error::PositionUnknown { at } => write!(f, "the journal has no record at {at}"),
            Error::Visitor { at, source } => write!(f, "the record at {at} was refused: {source}"),
            Error::Io { op, file, source } => write!(f, "cannot {op} {file}: {source}"),
            Error::SyncFailed { file, source } => write!(f, "syncing {file} failed: {source}"),
            Error::WriteFailed { file, source } => write!(f, "writing {file} failed: {source}"),
            Error::LossNotFound { discard } => write!(f, "the plan gives up {discard}, which is not lost"),
            Error::LossNotNamed { discard } => write!(f, "the plan does not name {discard}, which is lost"),
            Error::ThreadEnded { name } => write!(f, "the {name} thread has ended unexpectedly"),
            Error::Stopped => f.write_str("the journal has stopped"),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Error::Visitor { source, .. } => Some(&**source),
            Error::Io { source, .. }
            | Error::Unreadable { source, .. }
            | Error::SyncFailed { source, .. }
            | Error::WriteFailed { source, .. } => Some(source),
            Error::RecordTooLarge { .. }
            | Error::Full(_)
            | Error::ThreadEnded { .. }
            | Error::Corrupt { .. }
            | Error::FormatUnknown { .. }
            | Error::SegmentUnknown { .. }
            | Error::SegmentInUse { .. }
            | Error::PositionUnknown { .. }
            | Error::LossNotFound { .. }
            | Error::LossNotNamed { .. }
            | Error::Stopped => None,
        }
    }
}
