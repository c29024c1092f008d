//! Finds the end of a pipeline, so that a stopping node closes the connection there.
//!
//! ```text
//! commands ─► run ─► hold the replies ─┬─ more commands arrive ─► send the replies ─► run …
//!                                      └─ the client is quiet ──► send the replies ─► close
//! ```
//!
//! Libraries send a whole pipeline again if one of its replies is missing. A pipeline has no end mark, and can arrive in parts.
//! But its sender waits for the last reply, so it is quiet only at the end.

use super::{Connection, Next};
use crate::socket::End;
use clients::QUIET_TIME;
use std::time::Duration;
use tokio::time::Instant;

/// How long the replies of one connection are held in all. A client that shares a connection between independent requests is
/// never quiet. It sends only the unanswered ones again.
const HOLD_TIME_MAX: Duration = Duration::from_millis(500);

impl Connection {
    /// Decides whether a stopping connection ends after the replies that are ready.
    #[cold]
    pub(super) async fn next_while_stopping(&mut self, next: Next) -> Next {
        if self.executor.has_only_refused() {
            // Its library then tries another node.
            self.executor.out.clear();
            return Next::Close(End::Killed);
        }
        if self.executor.client.is_overdue() {
            self.executor.refuse_further_commands();
        }
        if !self.input.is_empty() {
            // A client is not quiet while a large command arrives.
            self.executor.client.wait_in_command(env::monotonic_ns());
        }
        let is_between = matches!(next, Next::NeedsInput { .. }) && self.input.is_empty();
        if !is_between || self.executor.out.is_empty() || is_in_multi(&self.executor.session) {
            return next;
        }
        let begun = Instant::now();
        let has_more = self.link.0.has_input_within(QUIET_TIME.min(HOLD_TIME_MAX.saturating_sub(self.held_time))).await;
        self.held_time += begun.elapsed();
        if has_more { next } else { Next::Close(End::Killed) }
    }
}

/// Whether commands are being queued. Watched keys do not count: libraries begin again if they lose them.
pub(super) fn is_in_multi(session: &engine::Session) -> bool {
    session.transaction.as_ref().is_some_and(|transaction| transaction.queued_count().is_some())
}
