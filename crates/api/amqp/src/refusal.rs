//! Why the server refuses something: RabbitMQ's codes and texts, which clients read.

use service::executor::{CallError, ErrorCode, ErrorReply, OrEnded};
use service::socket::End;

/// See the module's text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The code.
    pub code: u16,
    /// What the client reads, beginning with the code's name.
    pub text: String,
}

macro_rules! refusals {
    ($($function:ident = $code:literal $name:literal $about:literal;)*) => {
        impl Refusal {
            $(#[doc = $about]
            pub fn $function(text: impl std::fmt::Display) -> Refusal {
                Refusal { code: $code, text: format!(concat!($name, " - {}"), text) }
            })*
        }
    };
}

refusals! {
    connection_forced = 320 "CONNECTION_FORCED" "The server ends the connection.";
    access_refused = 403 "ACCESS_REFUSED" "The user may not do this, or nobody may.";
    not_found = 404 "NOT_FOUND" "Something is not there.";
    resource_locked = 405 "RESOURCE_LOCKED" "Another connection has it for itself.";
    precondition_failed = 406 "PRECONDITION_FAILED" "Something is not as the client says.";
    frame_error = 501 "FRAME_ERROR" "A frame cannot be read.";
    syntax_error = 502 "SYNTAX_ERROR" "A method cannot be read.";
    command_invalid = 503 "COMMAND_INVALID" "The method does not fit.";
    channel_error = 504 "CHANNEL_ERROR" "The channel is not in the state for this.";
    unexpected_frame = 505 "UNEXPECTED_FRAME" "Another frame should have come.";
    not_allowed = 530 "NOT_ALLOWED" "The connection may not do this.";
    not_implemented = 540 "NOT_IMPLEMENTED" "The server does not have this.";
    internal_error = 541 "INTERNAL_ERROR" "The server has failed.";
}

impl Refusal {
    /// Whether the whole connection ends, and not only the channel.
    pub fn ends_connection(&self) -> bool {
        500 <= self.code || self.code == 320
    }

    /// What the error of a command means to these clients.
    pub fn of_error(error: &ErrorReply) -> Refusal {
        match error.code() {
            ErrorCode::NoPerm | ErrorCode::NoAuth => Refusal::access_refused(error),
            _ => Refusal::precondition_failed(error),
        }
    }
}

/// Why a method was not carried out.
#[derive(Debug)]
pub enum Stop {
    /// The channel or the connection is closed with this.
    Refused(Refusal),
    /// A command has failed. [`Refusal::of_error`] says what is closed.
    Failed(ErrorReply),
    /// The connection is over.
    Ended(End),
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Stop {
        Stop::Refused(refusal)
    }
}

impl From<End> for Stop {
    fn from(end: End) -> Stop {
        Stop::Ended(end)
    }
}

impl From<CallError> for Stop {
    fn from(error: CallError) -> Stop {
        match error {
            CallError::Reply(error) => Stop::Failed(error),
            CallError::Ended(end) => Stop::Ended(end),
        }
    }
}

/// Logs the error reply of work for which no client waits, and returns `None` then.
///
/// # Errors
/// Another node leads.
pub fn logged<T>(result: Result<T, CallError>, work: &str) -> Result<Option<T>, End> {
    Ok(result.or_ended()?.inspect_err(|error| tracing::warn!(%error, "AMQP: cannot {work}")).ok())
}
