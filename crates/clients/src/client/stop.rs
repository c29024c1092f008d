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
/// What a protocol may send to tell an idle client of the stop.
const FAREWELL_BYTES_MAX: u64 = 1024;

/// When a connection begins to stop.
///
/// A worker such as Celery's drops all of its AMQP connections when one closes. If that one were idle, the worker could not
/// acknowledge the task that it has begun on the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopOrder {
    /// At once.
    Independent,
    /// At once. It has AMQP consumers, or messages to acknowledge.
    Consumer,
    /// When no `Consumer` is left, or after half of the time for the drain.
    AfterConsumers,
}

impl Client {
    /// Sets its place in the drain of its node.
    pub fn set_stop_order(&self, order: StopOrder) {
        self.stop_order.store(order as u8, Ordering::Relaxed);
    }

    pub(super) fn has_stop_order(&self, order: StopOrder) -> bool {
        self.stop_order.load(Ordering::Relaxed) == order as u8
    }

    /// Asks the connection to end between two requests, and wakes it. Call it until the connection has ended.
    pub fn stop(&self) {
        let now_ns = env::monotonic_ns().max(1);
        self.bytes_before_stop.get_or_init(|| self.transferred_bytes());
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

    /// Returns when it is stopping. Another wait of the task must register the connection's waker.
    pub async fn await_stop(&self) {
        poll_fn(|_| if self.is_stopping() { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    /// Whether `drain-timeout` has passed. Replies are still sent, but no command may begin.
    pub fn is_overdue(&self) -> bool {
        self.is_stopping() && self.was_killed() && !self.was_aborted()
    }

    /// The time since it began to stop.
    pub fn stopping_time(&self) -> Duration {
        Duration::from_nanos(env::monotonic_ns().saturating_sub(self.stopping_since_ns.load(Ordering::Acquire)))
    }

    /// Whether it is stopping, and no command has ended or begun to wait for [`QUIET_TIME`].
    #[inline]
    pub fn is_quiet(&self) -> bool {
        let idle_ns = || env::monotonic_ns().saturating_sub(self.last_ns.load(Ordering::Relaxed));
        self.is_stopping() && QUIET_TIME <= Duration::from_nanos(idle_ns())
    }

    /// Whether it is in a blocking command that must end, because the node stops.
    pub fn must_unblock(&self) -> bool {
        self.is_quiet() && self.is(Waiting::Blocked)
    }

    /// Whether it has been active since it began to stop. Its client may then still be sending, or receiving.
    pub fn was_active_while_stopping(&self) -> bool {
        let Some((received_before, sent_before)) = self.bytes_before_stop.get() else { return false };
        let (received, sent) = self.transferred_bytes();
        let has_run = self.stopping_since_ns.load(Ordering::Acquire) <= self.last_ns.load(Ordering::Relaxed);
        has_run || *received_before < received || sent_before + FAREWELL_BYTES_MAX < sent
    }

    fn transferred_bytes(&self) -> (u64, u64) {
        (self.received_bytes.load(Ordering::Relaxed), self.sent_bytes.load(Ordering::Relaxed))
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
