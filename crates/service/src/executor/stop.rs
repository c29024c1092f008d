//! Ends the commands that still wait when the node stops.
//!
//! If the connection closes, libraries send the unanswered command to another node. But they send its whole pipeline. So if that
//! has written, the command gets an error instead, and so does every command after it.
//!
//! Deliberately not here: when the connection closes (`resp/stop.rs`).

use super::Executor;
use super::waits::ABANDONED;
use crate::socket::End;
use engine::Error;

/// The reply to a command that has not run.
const STOPPING: Error = Error::text("TRYAGAIN the node is stopping, and the command has not run");
const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";
const UNBLOCKED_BY_STOP: &str = "UNBLOCKED the node is stopping";

impl Executor {
    /// Gives an error to every command that has not begun.
    pub(crate) fn refuse_further_commands(&mut self) {
        self.connection.is_abandoned = true;
    }

    /// Whether nothing of the present pipeline has run, and all its replies so far say so.
    pub(crate) fn has_only_refused(&self) -> bool {
        let line = format!("-{}\r\n", STOPPING.reply());
        !self.out.is_empty()
            && !self.follows_write()
            && self.out.chunks(line.len()).all(|reply| reply == line.as_bytes())
    }

    /// The error of [`Executor::refuse_further_commands`].
    pub(super) fn abandonment_error(&self) -> Error {
        if self.client.is_stopping() { STOPPING } else { ABANDONED }
    }

    /// The reply to a command whose wait has ended with `end` before it ran.
    ///
    /// # Errors
    /// The connection ends instead.
    pub(super) fn refusal_after(&mut self, end: End) -> Result<Error, End> {
        let is_stop = matches!(end, End::Killed) && self.client.is_stopping() && !self.client.was_aborted();
        if !is_stop || !self.follows_write() {
            return Err(self.end_before_run(end));
        }
        self.refuse_further_commands();
        Ok(STOPPING)
    }

    /// The error of a command that was unblocked.
    pub(super) fn unblocked_text(&self) -> &'static str {
        if self.client.is_stopping() { UNBLOCKED_BY_STOP } else { UNBLOCKED }
    }
}
