//! Errors of commands as types. A protocol cannot take an error reply for a result, and maps [`ErrorCode`] to its own
//! statuses in one function.

use crate::socket::End;
use std::fmt;

/// The error when no leader was elected in time.
pub const NO_LEADER: &str =
    "CLUSTERDOWN no member leads: a majority of the voting members must run and reach each other";
/// The RESP reply when there are too many clients.
pub(crate) const TOO_MANY_CLIENTS: &[u8] = b"-ERR max number of clients reached\r\n";

macro_rules! codes {
    ($($variant:ident = $name:literal,)*) => {
        /// The first word of an error reply.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ErrorCode {
            $(#[doc = concat!("`", $name, "`.")] $variant,)*
            /// Any other code, for example one that a script chose.
            Other,
        }

        impl ErrorCode {
            /// The code of an error message. A message without a code has `ERR`.
            pub fn of(message: &[u8]) -> ErrorCode {
                match split(message).0 {
                    $($name => ErrorCode::$variant,)*
                    _ => ErrorCode::Other,
                }
            }
        }
    };
}

codes! {
    BucketExists = "BUCKETEXISTS",
    BucketState = "BUCKETSTATE",
    Busy = "BUSY",
    BusyGroup = "BUSYGROUP",
    BusyKey = "BUSYKEY",
    ClusterDown = "CLUSTERDOWN",
    CrossShard = "CROSSSHARD",
    CrossSlot = "CROSSSLOT",
    Err = "ERR",
    ExecAbort = "EXECABORT",
    InProgress = "INPROG",
    Loading = "LOADING",
    Locked = "LOCKED",
    Marker = "MARKER",
    MasterDown = "MASTERDOWN",
    MaxLen = "MAXLEN",
    Misconf = "MISCONF",
    NoAuth = "NOAUTH",
    NoBlob = "NOBLOB",
    NoBucket = "NOBUCKET",
    NoFile = "NOFILE",
    NoGroup = "NOGROUP",
    NoJob = "NOJOB",
    NoLock = "NOLOCK",
    NoPart = "NOPART",
    NoPerm = "NOPERM",
    NoRepl = "NOREPL",
    NoReplicas = "NOREPLICAS",
    NoScript = "NOSCRIPT",
    NotBusy = "NOTBUSY",
    NotEmpty = "NOTEMPTY",
    NoUpload = "NOUPLOAD",
    NoVersion = "NOVERSION",
    Offset = "OFFSET",
    Oom = "OOM",
    Paused = "PAUSED",
    Precondition = "PRECONDITION",
    Quota = "QUOTA",
    ReadOnly = "READONLY",
    Throttled = "THROTTLED",
    TooLarge = "TOOLARGE",
    TooLate = "TOOLATE",
    TryAgain = "TRYAGAIN",
    Unblocked = "UNBLOCKED",
    Uncertain = "UNCERTAIN",
    Unkillable = "UNKILLABLE",
    WrongPass = "WRONGPASS",
    WrongType = "WRONGTYPE",
}

/// Splits a message into its code, `ERR` if it has none, and the rest.
fn split(message: &[u8]) -> (&str, &[u8]) {
    let bytes = message.iter().take_while(|byte| byte.is_ascii_uppercase()).count();
    match (bytes, message.get(bytes)) {
        (1.., Some(b' ')) => (std::str::from_utf8(&message[..bytes]).unwrap_or("ERR"), &message[bytes + 1..]),
        _ => ("ERR", message),
    }
}

/// The error reply of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErrorReply {
    code: ErrorCode,
    message: Box<[u8]>,
}

impl ErrorReply {
    /// An error with this message, which begins with its code.
    pub fn new(message: impl AsRef<[u8]>) -> ErrorReply {
        let message = message.as_ref();
        ErrorReply { code: ErrorCode::of(message), message: message.into() }
    }

    /// Returns the error if `reply`, in RESP, is one.
    #[inline]
    pub(super) fn check(reply: &[u8]) -> Result<(), ErrorReply> {
        match reply.split_first() {
            Some((b'-', rest)) => Err(ErrorReply::of_line(rest)),
            _ => Ok(()),
        }
    }

    #[cold]
    fn of_line(rest: &[u8]) -> ErrorReply {
        // Pushes may follow the reply.
        ErrorReply::new(&rest[..memchr::memmem::find(rest, b"\r\n").unwrap_or(rest.len())])
    }

    /// The code.
    pub fn code(&self) -> ErrorCode {
        self.code
    }

    /// The code as the message spells it.
    pub fn code_name(&self) -> &str {
        split(&self.message).0
    }

    /// The message without its code.
    pub fn detail(&self) -> &[u8] {
        split(&self.message).1
    }

    /// The whole message.
    pub fn message(&self) -> &[u8] {
        &self.message
    }

    /// The error that has aborted a transaction, if this one names it.
    pub fn cause(&self) -> Option<ErrorReply> {
        self.message.strip_prefix(b"EXECABORT Transaction discarded because of: ").map(ErrorReply::new)
    }

    /// Whether memory or disk is full. The command may succeed later.
    pub fn is_out_of_space(&self) -> bool {
        matches!(self.code, ErrorCode::Oom | ErrorCode::Misconf)
    }
}

impl fmt::Display for ErrorReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        String::from_utf8_lossy(&self.message).fmt(f)
    }
}

impl std::error::Error for ErrorReply {}

/// Why a command returned no result.
#[derive(Debug)]
pub enum CallError {
    /// The command replied with an error. The executor can run further commands.
    Reply(ErrorReply),
    /// The connection must end, or another node must serve it.
    Ended(End),
}

impl From<End> for CallError {
    fn from(end: End) -> CallError {
        CallError::Ended(end)
    }
}

impl From<ErrorReply> for CallError {
    fn from(error: ErrorReply) -> CallError {
        CallError::Reply(error)
    }
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CallError::Reply(error) => error.fmt(f),
            CallError::Ended(end) if end.moves_connection() => f.write_str("another node leads the cluster"),
            CallError::Ended(_) => f.write_str("the connection has ended"),
        }
    }
}

impl std::error::Error for CallError {}

/// Separates the two kinds of [`CallError`], for a caller that handles error replies itself.
pub trait OrEnded<T> {
    /// The result or the error reply.
    ///
    /// # Errors
    /// The connection must end.
    fn or_ended(self) -> Result<Result<T, ErrorReply>, End>;
}

impl<T> OrEnded<T> for Result<T, CallError> {
    #[inline]
    fn or_ended(self) -> Result<Result<T, ErrorReply>, End> {
        match self {
            Ok(result) => Ok(Ok(result)),
            Err(CallError::Reply(error)) => Ok(Err(error)),
            Err(CallError::Ended(end)) => Err(end),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_reply_has_a_code_and_a_detail() {
        assert_eq!(ErrorReply::check(b"+OK\r\n"), Ok(()));
        let error = ErrorReply::check(b"-OOM no room\r\n>1\r\n+push\r\n").expect_err("it is an error");
        assert_eq!((error.code(), error.code_name(), error.detail()), (ErrorCode::Oom, "OOM", &b"no room"[..]));
        assert!(error.is_out_of_space());
        assert_eq!(ErrorReply::new("Plain text").code(), ErrorCode::Err);
        let custom = ErrorReply::new("CHANGED by a script");
        assert_eq!((custom.code(), custom.code_name()), (ErrorCode::Other, "CHANGED"));
    }
}
