//! The gate: a reply is sent only when the state it reveals is as safe as the sync mode promises.
//!
//! In every mode, the batches that a reply reveals must be in the page cache, so that they survive `kill -9`. In the
//! mode `always` they must be synced. Error replies and reads wait, too, because they also reveal earlier writes.
//!
//! Before a connection waits, it yields once, so that every other ready connection runs its commands first. Then one of
//! them writes the journal's buffer for all. If there are several workers, the first reply of one after a sleep does not yield
//! (`docs/adr/0003-one-write-for-all-ready-connections.md`).

use crate::node::Node;
use crate::node::member::{LeaderEpoch, LeadershipLost};
use env::Clock;
use journal::{Error, Position, SyncMode};
use std::cell::Cell;
use std::fmt;
use std::future::poll_fn;
use std::task::Poll;

/// After this time, the other thread was probably preempted or waits for the disk. Then a worker sleeps, to free its processor.
const AWAKE_WAIT_NS_MAX: u64 = 200_000;

/// Why a reply must not be sent. The outcome of the writes that it reveals is unknown.
#[derive(Debug)]
pub enum GateError {
    /// The journal cannot write or sync them.
    Journal(Error),
    /// This node is no longer the leader.
    Deposed,
}

impl fmt::Display for GateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            GateError::Journal(error) => error.fmt(f),
            GateError::Deposed => LeadershipLost.fmt(f),
        }
    }
}

impl std::error::Error for GateError {}

impl From<Error> for GateError {
    fn from(error: Error) -> GateError {
        GateError::Journal(error)
    }
}

impl Node {
    /// The current epoch. Record it before running commands, and pass it to [`Node::settle`].
    #[inline]
    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.cluster.as_ref().map_or(LeaderEpoch::default(), |cluster| cluster.gate.leader_epoch())
    }

    /// Whether client commands must be forwarded to another member, or wait until there is a leader.
    #[inline]
    pub fn must_forward(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| !cluster.serves())
    }

    /// Whether a reply that reveals everything before `revealed` may be sent now. A few atomic loads.
    #[inline]
    pub fn is_settled(&self, revealed: Position) -> bool {
        revealed <= if self.awaits_sync() { self.journal.durable() } else { self.journal.written() }
    }

    /// Whether replies wait for a sync. In any mode, they do so while a full disk delays the raise after an unclean stop.
    #[inline]
    fn awaits_sync(&self) -> bool {
        self.journal.sync_mode() == SyncMode::Always || self.has_unsynced_raise()
    }

    /// Waits until a reply that reveals everything before `revealed` may be sent. `since` is the [`Node::leader_epoch`] in which
    /// its commands began.
    ///
    /// First yields to the other ready connections, so that one `write` or one sync serves all of them. Replies that
    /// need not wait yield, too, so that all received requests are read before the first reply is sent. Clients then
    /// send their next requests in groups, and each poll finds more events (ADR 0003).
    ///
    /// Returns how many nanoseconds it waited for a sync, or for other members of the cluster. A write to the page cache is
    /// not measured, and counts as 0.
    ///
    /// # Errors
    /// The journal cannot be written or synced, or this node is no longer the leader. Whether the command took effect
    /// is then unknown, and the connection must report that.
    pub async fn settle(&self, since: LeaderEpoch, mut revealed: Position) -> Result<u64, GateError> {
        if let Some(cluster) = &self.cluster {
            if revealed <= cluster.committed_end() {
                run_other_connections().await;
            } else {
                // A connection may remember a position in a journal that a snapshot has replaced.
                revealed = revealed.min(self.journal.effects_end());
                // This way of yielding wakes no other worker thread, which would find nothing to do.
                tokio::task::yield_now().await;
            }
            let begun_ns = env::monotonic_ns();
            cluster.settle(since, revealed).await.map_err(|LeadershipLost| GateError::Deposed)?;
            return Ok(env::monotonic_ns().saturating_sub(begun_ns));
        }
        if self.is_settled(revealed) {
            run_other_connections().await;
            return Ok(0);
        }
        if self.awaits_sync() {
            let begun_ns = env::monotonic_ns();
            self.durable(revealed).await?;
            return Ok(env::monotonic_ns().saturating_sub(begun_ns));
        }
        run_other_connections().await;
        if !self.journal.try_write_through(revealed)? {
            self.write_after_other_thread(revealed).await?;
        }
        Ok(0)
    }

    /// Serves other connections while another thread writes to the page cache. A sleep and a wake-up would take longer than that.
    async fn write_after_other_thread(&self, end: Position) -> Result<(), Error> {
        let begun_ns = self.clock.monotonic_ns();
        while self.clock.monotonic_ns().saturating_sub(begun_ns) < AWAKE_WAIT_NS_MAX {
            // After tokio's `yield_now`, no other worker could take over the task while this one runs a slow command.
            run_other_tasks().await;
            if self.journal.try_write_through(end)? {
                return Ok(());
            }
        }
        self.journal.write_through(end)
    }

    /// Waits until everything before `end` is durable.
    ///
    /// # Errors
    /// The journal has stopped or is full.
    pub async fn durable(&self, end: Position) -> Result<(), Error> {
        if end <= self.journal.acknowledged() {
            return Ok(());
        }
        self.journal.request_sync();
        poll_fn(|ctx| self.journal.poll_durable(end, ctx)).await
    }
}

thread_local! {
    /// Whether this worker has passed no reply through the gate since it slept.
    static HAS_JUST_WOKEN: Cell<bool> = const { Cell::new(false) };
}

/// Records that this worker thread has woken up. A runtime that does not call this yields before every reply.
pub fn worker_has_woken() {
    HAS_JUST_WOKEN.set(true);
}

/// Lets the other ready connections run, except before a worker's first reply. Under a light load, that reply is the only one,
/// and tokio would wake another worker for the yielded task. It does not tell whether other tasks are ready.
async fn run_other_connections() {
    if !HAS_JUST_WOKEN.replace(false) {
        run_other_tasks().await;
    }
}

/// Lets every other ready task run once.
async fn run_other_tasks() {
    let mut yielded = false;
    poll_fn(|ctx| {
        if std::mem::replace(&mut yielded, true) {
            return Poll::Ready(());
        }
        ctx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
