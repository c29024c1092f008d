//! Why a command was refused, in Redis's words.
//!
//! Clients match on these texts, so each is written only here; see `redis/src/server.c`, `createSharedObjects`.

use keyspace::{Shortage, Stop};
use std::borrow::Cow;

/// The error of a command for which `maxmemory-clients` leaves no room.
pub const NO_MEMORY: Error = Error::at(Limit::Memory, budget::NO_MEMORY);

/// The error of a command that would exhaust the memory of the process.
pub const EXHAUSTED: Error = Error::at(
    Limit::Memory,
    "OOM the result of the command is larger than the process has memory for; read or remove the data in parts",
);

/// Why a command was refused. Everything but `Spilled` becomes an error reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The key holds another type.
    WrongType,
    /// No reply: a value must be read from disk first. Then the command runs again.
    Spilled,
    /// The value could not be read back, and nothing has been changed.
    Unreadable,
    /// The arguments do not fit together.
    Syntax,
    /// An argument or a value is not an integer.
    NotInteger,
    /// An argument or a value is not a float.
    NotFloat,
    /// An argument is beyond what is possible.
    OutOfRange,
    /// The key must exist for this command.
    NoSuchKey,
    /// The server has refused for a reason of its own, which aborts a transaction. The text starts with its code.
    Limit(Limit, Cow<'static, str>),
    /// Any other error. The text starts with its code.
    Reply(Cow<'static, str>),
    /// A script ended with this error, which a command that it called had returned.
    Relayed(Box<str>),
}

/// A reason of the server's own for which it refuses a command that Redis would run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// Memory for a reply, for pages, for keys or for Lua.
    Memory,
    /// The journal cannot be written.
    Disk,
    /// The quota of a database or a bucket.
    Quota,
    /// The size of a record, a value or a transaction.
    Size,
    /// A queue is full by its own setting, or paused.
    Queue,
    /// A value cannot be read from disk.
    Damage,
    /// A key is in another slot or shard.
    Slot,
    /// The cluster must be upgraded first.
    Feature,
    /// The server has stopped a script.
    Stopped,
    /// The site is not the primary. That can begin in the middle of a transaction.
    Site,
}

impl Limit {
    /// The limit whose discriminant is `number`.
    pub fn of_number(number: u8) -> Option<Limit> {
        use Limit::{Damage, Disk, Feature, Memory, Queue, Quota, Site, Size, Slot, Stopped};
        [Memory, Disk, Quota, Size, Queue, Damage, Slot, Feature, Stopped, Site]
            .into_iter()
            .find(|limit| *limit as u8 == number)
    }
}

impl Error {
    /// As [`Error::text`], for a limit.
    pub const fn at(limit: Limit, text: &'static str) -> Error {
        Error::Limit(limit, Cow::Borrowed(text))
    }

    /// The limit that it reports, if any.
    pub fn limit(&self) -> Option<Limit> {
        match self {
            Error::Limit(limit, _) => Some(*limit),
            Error::Spilled | Error::Unreadable => Some(Limit::Damage),
            _ => None,
        }
    }

    /// An error with a fixed text, its code included.
    pub const fn text(text: &'static str) -> Error {
        Error::Reply(Cow::Borrowed(text))
    }

    /// The reply, without the `-` in front.
    pub fn reply(&self) -> &str {
        match self {
            Error::WrongType => "WRONGTYPE Operation against a key holding the wrong kind of value",
            Error::Spilled | Error::Unreadable => "ERR the value could not be read back from the journal",
            Error::Syntax => "ERR syntax error",
            Error::NotInteger => "ERR value is not an integer or out of range",
            Error::NotFloat => "ERR value is not a valid float",
            Error::OutOfRange => "ERR value is out of range",
            Error::NoSuchKey => "ERR no such key",
            Error::Reply(text) | Error::Limit(_, text) => text,
            Error::Relayed(text) => text,
        }
    }
}

impl From<values::error::ReadError> for Error {
    fn from(_: values::error::ReadError) -> Error {
        Error::Unreadable
    }
}

impl From<Stop> for Error {
    fn from(stop: Stop) -> Error {
        match stop {
            Stop::WrongType => Error::WrongType,
            Stop::Spilled => Error::Spilled,
            Stop::Unreadable => Error::Unreadable,
            Stop::NoMemory => EXHAUSTED,
        }
    }
}

impl From<json::Error> for Error {
    fn from(error: json::Error) -> Error {
        refuse!("ERR {error}")
    }
}

impl From<search::Error> for Error {
    fn from(error: search::Error) -> Error {
        match error {
            search::Error::Unreadable => Error::Unreadable,
            search::Error::NoMemory => refuse!(Memory: "{error}"),
            search::Error::TimedOut => refuse!(Stopped: "{error}"),
            search::Error::At { .. } | search::Error::Invalid(_) | search::Error::Unsupported(_) => refuse!("{error}"),
        }
    }
}

impl From<Shortage> for Error {
    fn from(shortage: Shortage) -> Error {
        match shortage {
            Shortage::MaxMemory => Error::text(shortage.reply()),
            Shortage::KeyMemory => Error::at(Limit::Memory, shortage.reply()),
            _ => Error::at(Limit::Disk, shortage.reply()),
        }
    }
}

/// The error that EXEC returns when the transaction was discarded.
pub fn discarded(error: &Error) -> Error {
    refuse!("EXECABORT Transaction discarded because of: {}", error.reply())
}

/// As `format!`, for error replies; the text starts with its code. `refuse!(Size: …)` names a [`Limit`].
#[macro_export]
macro_rules! refuse {
    ($limit:ident: $($format:tt)*) => {
        $crate::Error::Limit($crate::Limit::$limit, std::borrow::Cow::Owned(format!($($format)*)))
    };
    ($($format:tt)*) => {
        $crate::Error::Reply(std::borrow::Cow::Owned(format!($($format)*)))
    };
}
pub(crate) use refuse;
