//! The state of a connection while its node stops (ADR 0087).
//!
//! ```text
//! open ─► stopping: served as before, and closed between requests ─► overdue: nothing more runs ─► killed
//!                   `drain-timeout`                                   two seconds
//! ```
//!
//! Deliberately not here: where a request ends. Each protocol decides that, and closes its own connection.
//!
//! Invariant: a stopping connection is woken at short intervals, so its waits need no timer.

use super::{Client, Waiting};
use replication::MemberId;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

/// A client that has sent nothing for this long is taken to have sent all of its pipeline.
pub const QUIET_TIME: Duration = Duration::from_millis(100);
/// The same for a consumer or worker that has messages, and may be about to acknowledge them.
pub const WORKER_QUIET_TIME: Duration = Duration::from_secs(1);

impl Client {
    /// Asks the connection to end between two requests, and wakes it. Call it until the connection has ended.
    pub(super) fn stop(&self) {
        let now_ns = env::monotonic_ns().max(1);
        _ = self.stopping_since_ns.compare_exchange(0, now_ns, Ordering::AcqRel, Ordering::Acquire);
        if self.is(Waiting::Debugging) {
            self.drain();
        }
        self.wake();
    }

    /// Notes that the client is connected to another member, and ends its connection when that member stops.
    pub fn set_first_node(&self, member: MemberId) {
        _ = self.first_node.set(member);
    }

    /// Whether this node or the client's first node stops.
    #[inline]
    pub fn is_stopping(&self) -> bool {
        self.stopping_since_ns.load(Ordering::Acquire) != 0
    }

    /// Whether `drain-timeout` has passed. Replies are still sent, but no command may begin.
    pub fn is_overdue(&self) -> bool {
        self.is_stopping() && self.was_killed() && !self.was_aborted()
    }

    /// Whether it is stopping, and no command has ended or begun to wait for `time`.
    #[inline]
    pub fn is_quiet_for(&self, time: Duration) -> bool {
        let idle_ns = || env::monotonic_ns().saturating_sub(self.last_ns.load(Ordering::Relaxed));
        self.is_stopping() && time <= Duration::from_nanos(idle_ns())
    }

    /// As [`Client::is_quiet_for`], for [`QUIET_TIME`].
    #[inline]
    pub fn is_quiet(&self) -> bool {
        self.is_quiet_for(QUIET_TIME)
    }

    /// Whether it is in a blocking command that must end, because the node stops.
    pub fn must_unblock(&self) -> bool {
        self.is_quiet() && self.is(Waiting::Blocked)
    }

    /// Whether it has been active since it began to stop. Its client may then still be sending.
    pub fn was_active_while_stopping(&self) -> bool {
        (1..=self.last_ns.load(Ordering::Relaxed)).contains(&self.stopping_since_ns.load(Ordering::Acquire))
    }

    /// Waits for `what`, which must register the connection's waker. Returns `None` if the connection [is quiet](Client::is_quiet)
    /// first.
    pub async fn unless_quiet<T>(&self, what: impl Future<Output = T>) -> Option<T> {
        let mut what = pin!(what);
        poll_fn(|ctx| match what.as_mut().poll(ctx) {
            Poll::Pending if self.is_quiet() => Poll::Ready(None),
            polled => polled.map(Some),
        })
        .await
    }
}
