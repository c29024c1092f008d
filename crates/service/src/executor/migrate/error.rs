//! The errors of MIGRATE. Where Redis has the same error, the text is that of Redis.

use crate::executor::{CallError, ErrorReply};
use std::fmt;
use std::io;

/// Why keys were not moved. `Display` is the error reply.
#[derive(Debug)]
pub(crate) enum MigrateError {
    CannotConnect,
    CannotWrite,
    /// The target's reply is late or malformed.
    CannotRead,
    /// The target has sent this error.
    Target(String),
    /// A command on this server has failed.
    Local(ErrorReply),
    /// The target is this server, or a member of its cluster.
    OwnDatabase,
    /// The system has no random numbers.
    NoEntropy(io::Error),
    LeaderChanged,
    /// A key was written during each attempt.
    KeepsChanging,
}

impl MigrateError {
    /// Whether the target does not know the RDB version of a payload.
    pub(super) fn is_unknown_version(&self) -> bool {
        matches!(self, MigrateError::Target(reply) if reply.contains("payload version"))
    }
}

impl fmt::Display for MigrateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MigrateError::CannotConnect => f.write_str("IOERR error or timeout connecting to the client"),
            MigrateError::CannotWrite => f.write_str("IOERR error or timeout writing to target instance"),
            MigrateError::CannotRead => f.write_str("IOERR error or timeout reading to target instance"),
            MigrateError::Target(reply) => write!(f, "ERR Target instance replied with error: {reply}"),
            MigrateError::Local(reply) => reply.fmt(f),
            MigrateError::OwnDatabase => f.write_str("ERR the target is the database that the keys are in"),
            MigrateError::NoEntropy(source) => write!(f, "ERR {source}"),
            MigrateError::LeaderChanged => {
                f.write_str("TRYAGAIN the leader has changed; the keys may exist on both servers")
            }
            MigrateError::KeepsChanging => {
                f.write_str("TRYAGAIN a key keeps changing; it stays here, and the target has an older value")
            }
        }
    }
}

impl std::error::Error for MigrateError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            MigrateError::NoEntropy(source) => Some(source),
            _ => None,
        }
    }
}

impl From<CallError> for MigrateError {
    fn from(error: CallError) -> MigrateError {
        match error {
            CallError::Reply(reply) => MigrateError::Local(reply),
            CallError::Ended(_) => MigrateError::LeaderChanged,
        }
    }
}
