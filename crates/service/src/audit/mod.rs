//! Logs administrative changes with their author.
//!
//! ```text
//! INFO administrative change user="ann" client="10.0.0.7:51844" protocol="resp" outcome="ok" change="ACL DELUSER bob"
//! ```
//!
//! | what | logged by |
//! |---|---|
//! | a command, alone or in a transaction | the executor of its client (`executor/audit.rs`) |
//! | a command of a script | the executor that runs the script (`executor/observe.rs`) |
//! | a request of another protocol whose commands do not show its outcome | that protocol, with an [`AuditedRequest`] |
//!
//! Deliberately not here: which commands these are ([`engine::audit`]), and which arguments are shown (`text.rs`).
//!
//! Invariant: of an error reply, only the code is logged, because its text may quote an argument.

mod text;

pub(crate) use self::text::describe_command;

use crate::Server;
use config::redact::UserData;
use engine::nested::ChangeEnd;
use parking_lot::Mutex;

/// Who has asked for a change.
#[derive(Clone)]
pub(crate) struct Author {
    /// `None` if the client has not logged in.
    pub(crate) user: Option<Vec<u8>>,
    /// The client's address.
    pub(crate) client: String,
    pub(crate) protocol: &'static str,
    /// `larder dev` logs no changes, because tests make them all the time.
    is_logged: bool,
}

impl Author {
    pub(crate) fn new(server: &Server, user: Option<&[u8]>, client: &str, protocol: &'static str) -> Author {
        let is_logged = !server.settings.is_development();
        Author { user: user.map(<[u8]>::to_vec), client: client.to_owned(), protocol, is_logged }
    }

    /// Logs a change. `within` is `transaction` or `script` if the command is a part of one.
    pub(crate) fn log(&self, change: &str, outcome: &ChangeOutcome, within: Option<&'static str>) {
        let (outcome, error) = match outcome {
            ChangeOutcome::Done => ("ok", None),
            ChangeOutcome::Denied(code) => ("denied", Some(code.as_str())),
            // Some clients create their bucket again before each upload.
            ChangeOutcome::Failed(code) if code == "BUCKETEXISTS" => return,
            ChangeOutcome::Failed(code) => ("failed", Some(code.as_str())),
            ChangeOutcome::Unknown => ("unknown", None),
        };
        if !self.is_logged {
            return;
        }
        let user = match &self.user {
            Some(name) => UserData(name.escape_ascii()).to_string(),
            None => "(not logged in)".to_owned(),
        };
        let (user, client) = (user.as_str(), self.client.as_str());
        tracing::info!(user, client, protocol = self.protocol, within, outcome, error, change, "administrative change");
    }
}

/// How a change has ended. The strings are error codes, or statuses of HTTP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ChangeOutcome {
    Done,
    /// The user lacks the permission.
    Denied(String),
    Failed(String),
    /// It may have been made.
    Unknown,
}

impl ChangeOutcome {
    /// The outcome that an encoded reply shows.
    pub(crate) fn of_reply(reply: &[u8]) -> ChangeOutcome {
        match reply {
            [] => ChangeOutcome::Unknown,
            [b'-', error @ ..] => ChangeOutcome::of_error(error),
            _ => ChangeOutcome::Done,
        }
    }

    /// The outcome that the text of an error reply shows.
    pub(crate) fn of_error(error: &[u8]) -> ChangeOutcome {
        let code = code_of(error);
        match code.as_str() {
            "NOAUTH" | "NOPERM" => ChangeOutcome::Denied(code),
            "NOREPLICAS" | "UNCERTAIN" => ChangeOutcome::Unknown,
            _ => ChangeOutcome::Failed(code),
        }
    }

    pub(crate) fn of_script(end: &ChangeEnd) -> ChangeOutcome {
        match end {
            ChangeEnd::Done => ChangeOutcome::Done,
            ChangeEnd::Denied(error) => ChangeOutcome::Denied(code_of(error)),
            ChangeEnd::Failed(error) => ChangeOutcome::of_error(error),
        }
    }

    fn of_status(status: Option<u16>) -> ChangeOutcome {
        match status {
            Some(..400) => ChangeOutcome::Done,
            Some(status @ (401 | 403)) => ChangeOutcome::Denied(status.to_string()),
            Some(status @ (400..=499 | 501)) => ChangeOutcome::Failed(status.to_string()),
            _ => ChangeOutcome::Unknown,
        }
    }
}

fn code_of(error: &[u8]) -> String {
    error.iter().copied().take_while(u8::is_ascii_uppercase).map(char::from).collect()
}

/// An administrative request of a protocol over HTTP. While it exists, the commands of its executor are logged with its
/// author, even if they run with the server's permissions.
pub struct AuditedRequest {
    pub(crate) author: Author,
    change: String,
    /// Whether the last logged command has succeeded. `None` if there is none.
    has_succeeded: Mutex<Option<bool>>,
}

impl AuditedRequest {
    pub(crate) fn new(author: Author, name: &str, subjects: &[&str]) -> AuditedRequest {
        AuditedRequest { author, change: text::describe_request(name, subjects), has_succeeded: Mutex::new(None) }
    }

    pub(crate) fn note_command(&self, outcome: &ChangeOutcome) {
        *self.has_succeeded.lock() = Some(*outcome == ChangeOutcome::Done);
    }

    /// Logs the request, unless the lines of its commands show its outcome. `status` is `None` if it gets no response.
    pub fn finish(&self, status: Option<u16>) {
        let has_succeeded = *self.has_succeeded.lock();
        if has_succeeded.is_none_or(|is_done| is_done && ChangeOutcome::of_status(status) != ChangeOutcome::Done) {
            self.log(status);
        }
    }

    /// As [`AuditedRequest::finish`], for a request that changes more than its commands show.
    pub fn log(&self, status: Option<u16>) {
        self.author.log(&self.change, &ChangeOutcome::of_status(status), None);
    }
}
