//! AMQP errors, with RabbitMQ's reply codes and texts, which clients parse.

use config::redact::UserData;
use engine::job_properties::InvalidField;
use service::executor::{CallError, ErrorCode, ErrorReply, OrEnded};
use service::socket::End;

/// An error that closes a channel or a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The reply code.
    pub code: u16,
    /// The reply text, which begins with the code's name.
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
    access_refused = 403 "ACCESS_REFUSED" "The operation is not permitted.";
    not_found = 404 "NOT_FOUND" "The queue or exchange does not exist.";
    resource_locked = 405 "RESOURCE_LOCKED" "The queue is exclusive to another connection.";
    precondition_failed = 406 "PRECONDITION_FAILED" "An argument or a precondition is invalid.";
    frame_error = 501 "FRAME_ERROR" "A frame cannot be read.";
    syntax_error = 502 "SYNTAX_ERROR" "A method cannot be read.";
    command_invalid = 503 "COMMAND_INVALID" "The method is invalid at this point.";
    channel_error = 504 "CHANNEL_ERROR" "The channel is not in the state for this.";
    unexpected_frame = 505 "UNEXPECTED_FRAME" "The frame is out of sequence.";
    resource_error = 506 "RESOURCE_ERROR" "The server lacks the memory for this.";
    not_allowed = 530 "NOT_ALLOWED" "The connection may not do this.";
    not_implemented = 540 "NOT_IMPLEMENTED" "The feature is not supported.";
    internal_error = 541 "INTERNAL_ERROR" "The server has failed.";
}

impl Refusal {
    /// The virtual host of connection.open does not exist.
    pub(crate) fn no_vhost(name: &str) -> Refusal {
        Refusal::not_allowed(format_args!("vhost {name} not found"))
    }

    /// Whether the whole connection ends, and not only the channel.
    pub fn ends_connection(&self) -> bool {
        500 <= self.code || self.code == 320
    }

    /// Maps the error reply of a command to an AMQP error.
    pub fn of_error(error: &ErrorReply) -> Refusal {
        match error.code() {
            ErrorCode::NoPerm | ErrorCode::NoAuth => Refusal::access_refused(error),
            _ => Refusal::precondition_failed(error),
        }
    }
}

/// Why a method failed.
#[derive(Debug)]
pub enum MethodError {
    /// The channel or the connection is closed with this.
    Refused(Refusal),
    /// A command has failed. [`Refusal::of_error`] says what is closed.
    Failed(ErrorReply),
    /// The connection has ended.
    Ended(End),
}

impl From<Refusal> for MethodError {
    fn from(refusal: Refusal) -> MethodError {
        MethodError::Refused(refusal)
    }
}

impl From<InvalidField<'_>> for Refusal {
    fn from(invalid: InvalidField<'_>) -> Refusal {
        Refusal::precondition_failed(invalid)
    }
}

impl From<InvalidField<'_>> for MethodError {
    fn from(invalid: InvalidField<'_>) -> MethodError {
        Refusal::from(invalid).into()
    }
}

impl From<End> for MethodError {
    fn from(end: End) -> MethodError {
        MethodError::Ended(end)
    }
}

impl From<CallError> for MethodError {
    fn from(error: CallError) -> MethodError {
        match error {
            CallError::Reply(error) => MethodError::Failed(error),
            CallError::Ended(end) => MethodError::Ended(end),
        }
    }
}

/// Logs the error reply of work for which no client waits, and returns `None` then.
///
/// # Errors
/// Another node leads.
pub fn logged<T>(result: Result<T, CallError>, work: &str) -> Result<Option<T>, End> {
    Ok(result.or_ended()?.inspect_err(|error| tracing::warn!(error = %UserData(&error), "AMQP: cannot {work}")).ok())
}
