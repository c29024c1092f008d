//! Pub/sub messages for a connection of another protocol, such as server-sent events over HTTP.
//!
//! ```text
//! feed ─► wait_for_pushes: appended to the replies ─► translated ─► wait_committed ─► send ─► pushes_are_written
//! ```
//!
//! Deliberately not here: the format in which the client receives messages (`api/http/src/v1/events.rs`).
//!
//! Invariant: bytes count against the feed's limits until [`Executor::pushes_are_written`] is called.

use super::Executor;
use crate::socket::{End, Socket};
use clients::statistics::Counter;
use std::sync::Arc;
use std::time::Duration;

impl Executor {
    /// Waits for messages and appends them to [`Executor::replies`]. Returns false if none arrived within `quiet`.
    /// Bytes that the client sends meanwhile are dropped.
    ///
    /// # Errors
    /// The connection must end: the client disconnected, it was killed, the node stops, or too many bytes waited for it.
    pub async fn wait_for_pushes(&mut self, socket: &mut Socket, quiet: Duration) -> Result<bool, End> {
        let quiet = std::pin::pin!(tokio::time::sleep(quiet));
        let client = Arc::clone(&self.client);
        let waited = client.unless_quiet(self.unless_killed_or_pushed(socket, quiet)).await;
        let is_quiet = waited.filter(|_| !client.is_quiet()).ok_or(End::Killed)??.is_some();
        socket.take_read_ahead(&mut Vec::new(), usize::MAX);
        if !is_quiet {
            self.take_feed();
        }
        Ok(!is_quiet)
    }

    /// The messages have been sent.
    pub fn pushes_are_written(&mut self) {
        self.request.has_pushes = false;
        self.client.feed.written();
    }

    /// Counts the connection if it ended because too many bytes waited for it.
    pub fn count_overrun(&self) {
        if self.client.feed.has_overrun() {
            self.server.statistics.count(Counter::OutputLimitReached, 1);
        }
    }
}
