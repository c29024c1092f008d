//! The gate of a cluster: no reply is sent before the writes that it reveals are committed.
//!
//! ```text
//! epoch    0 follower   1 leader   2 follower   3 leader …     incremented when this node starts or stops leading
//! ```
//! A connection records the epoch before it runs commands, and checks its replies against it. Journal positions also
//! grow on followers, so a position can be compared with the commit position only within one epoch.
//!
//! # Invariants
//! - A leader's epoch begins before the partitions open, and ends after they are closed.
//! - A follower serves only committed data, so its replies need not wait.
//! - A leader answers a read only if it was still the leader *after* the command ran. Its lease confirms that, or else
//!   a read index, which is a heartbeat round trip to a majority.

use super::Cluster;
use super::group_commit::{Decision, GroupCommit};
use journal::{Journal, Position};
use parking_lot::Mutex;
use replication::Event;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Poll, Waker};

/// A period in which this node is continuously the leader, or continuously a follower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaderEpoch(u64);

impl LeaderEpoch {
    /// The epoch of a node that has started or stopped leading this many times.
    pub fn after(change_count: u64) -> LeaderEpoch {
        LeaderEpoch(change_count)
    }

    /// The last epoch up to this one in which the node has led, if it ever has.
    #[inline]
    #[must_use]
    pub fn last_led(self) -> LeaderEpoch {
        if self.leads() { self } else { LeaderEpoch(self.0.saturating_sub(1)) }
    }

    /// Whether this node is the leader in this epoch.
    #[inline]
    pub fn leads(self) -> bool {
        self.0 % 2 == 1
    }
}

/// A reply must not be sent: this node is no longer the leader, and does not know the outcome of its writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeadershipLost;

impl fmt::Display for LeadershipLost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("another node leads now; the outcome of the last commands is unknown")
    }
}

impl std::error::Error for LeadershipLost {}

/// Holds replies back until their writes are committed and this node's leadership is confirmed.
#[derive(Default)]
pub(crate) struct Gate {
    epoch: AtomicU64,
    /// The commit position of the current leader epoch, or else of the last one.
    committed: AtomicU64,
    /// An epoch whose replies need no lease any more, because a transfer paused its commands while the lease would
    /// still have been valid.
    lease_held_epoch: AtomicU64,
    /// A time until which the lease would have been valid, had a transfer not revoked it; 0 if there is none.
    transfer_ns: AtomicU64,
    /// Replies that reveal this position or a later one wait for a backup; 0 if none does.
    held_from: AtomicU64,
    waiting: Mutex<Waiting>,
}

#[derive(Default)]
struct Waiting {
    /// Replies that wait for a commit, keyed by position and by the waker's address.
    commits: BTreeMap<(u64, usize), Waker>,
    /// Reads that wait for a read index.
    reads: BTreeMap<u64, Waker>,
    confirmed: BTreeSet<u64>,
    last_read: u64,
    /// The value of `held_from` that each running backup asks for.
    holds: Vec<u64>,
    group: GroupCommit,
}

/// The result of checking a reply at the gate.
enum Verdict {
    Passes,
    LeadershipLost,
    NotCommitted,
    NotConfirmed,
}

impl Gate {
    #[inline]
    pub(crate) fn leader_epoch(&self) -> LeaderEpoch {
        LeaderEpoch(self.epoch.load(Ordering::Acquire))
    }

    /// Begins an epoch in which this node is the leader.
    pub(super) fn begin_epoch(&self) {
        assert!(!self.leader_epoch().leads(), "only a follower becomes the leader");
        self.waiting.lock().group = GroupCommit::default();
        self.epoch.fetch_add(1, Ordering::AcqRel);
    }

    /// Ends the leader's epoch. The partitions must be closed.
    pub(super) fn end_epoch(&self) {
        assert!(self.leader_epoch().leads(), "only a leader steps down");
        self.epoch.fetch_add(1, Ordering::AcqRel);
        self.wake_all();
    }

    /// Records that a transfer revokes the lease, which would have been valid at least until `leased_ns`; 0 if not.
    pub(super) fn record_transfer(&self, leased_ns: u64) {
        self.transfer_ns.store(leased_ns, Ordering::Release);
    }

    /// Whether the lease would still be valid at `now_ns`, had the transfer not revoked it.
    pub(super) fn is_transfer_leased(&self, now_ns: u64) -> bool {
        now_ns < self.transfer_ns.load(Ordering::Acquire)
    }

    /// Records that commands are paused, and that all of them ran while the lease was valid, or would have been.
    pub(super) fn mark_lease_held(&self) {
        self.lease_held_epoch.store(self.leader_epoch().0, Ordering::Release);
        self.wake_all();
    }

    /// Records that commands run again, as after an aborted transfer. Replies need the lease again.
    pub(super) fn resume(&self) {
        self.lease_held_epoch.store(0, Ordering::Release);
    }

    /// Records that the journal was replaced. No reply of an earlier leader epoch passes any more.
    pub(crate) fn forget_positions(&self) {
        self.resume();
        self.committed.store(0, Ordering::Release);
    }

    fn wake_all(&self) {
        let waiting = {
            let mut waiting = self.waiting.lock();
            waiting.confirmed.clear();
            (std::mem::take(&mut waiting.commits), std::mem::take(&mut waiting.reads))
        };
        waiting.0.into_values().chain(waiting.1.into_values()).for_each(Waker::wake);
    }

    /// Everything before `end` is committed.
    pub(super) fn commit(&self, end: Position) {
        self.committed.store(end.to_raw(), Ordering::Release);
        let passed = {
            let mut waiting = self.waiting.lock();
            let later = waiting.commits.split_off(&(end.to_raw() + 1, 0));
            let passed = std::mem::replace(&mut waiting.commits, later);
            waiting.group.commit(end, passed.len(), env::monotonic_ns());
            passed
        };
        passed.into_values().for_each(Waker::wake);
    }

    /// Returns the end of the writes that are about to be proposed.
    pub(super) fn begin_proposal(&self, journal: &Journal) -> Position {
        // Read under the lock, so that it includes the writes of every client that relies on the deadline.
        let mut waiting = self.waiting.lock();
        let end = journal.effects_end();
        waiting.group.propose(end, self.committed(), env::monotonic_ns());
        end
    }

    /// When the writes that clients wait for must be proposed.
    pub(super) fn deadline_ns(&self) -> Option<u64> {
        self.waiting.lock().group.deadline_ns()
    }

    pub(crate) fn committed(&self) -> Position {
        Position::from_raw(self.committed.load(Ordering::Acquire))
    }

    /// Records that a majority has confirmed this node's leadership for `read`.
    pub(super) fn confirm(&self, read: u64) {
        let mut waiting = self.waiting.lock();
        if let Some(waker) = waiting.reads.remove(&read) {
            waiting.confirmed.insert(read);
            drop(waiting);
            waker.wake();
        }
    }

    fn check(&self, since: LeaderEpoch, revealed: Position, is_leased: impl FnOnce() -> bool) -> Verdict {
        let now = self.leader_epoch();
        let lease_was_held = || self.lease_held_epoch.load(Ordering::Acquire) == since.0;
        match now.0 - since.0 {
            0 if !now.leads() => Verdict::Passes,
            // This node became the leader after the epoch was recorded, so some of the commands may have run on the
            // leader.
            1 if now.leads() => self.check_commit(revealed, is_leased),
            0 => self.check_commit(revealed, || lease_was_held() || is_leased()),
            1 if lease_was_held() && revealed <= self.committed() => Verdict::Passes,
            _ => Verdict::LeadershipLost,
        }
    }

    fn is_held(&self, revealed: Position) -> bool {
        let from = self.held_from.load(Ordering::SeqCst);
        from != 0 && from <= revealed.to_raw()
    }

    fn change_holds(&self, change: impl FnOnce(&mut Vec<u64>)) {
        let mut waiting = self.waiting.lock();
        change(&mut waiting.holds);
        self.held_from.store(waiting.holds.iter().copied().min().unwrap_or(0), Ordering::SeqCst);
        let woken = std::mem::take(&mut waiting.commits);
        drop(waiting);
        woken.into_values().for_each(Waker::wake);
    }

    fn check_commit(&self, revealed: Position, is_leased: impl FnOnce() -> bool) -> Verdict {
        if self.committed() < revealed || self.is_held(revealed) {
            Verdict::NotCommitted
        } else if is_leased() {
            Verdict::Passes
        } else {
            Verdict::NotConfirmed
        }
    }
}

impl Cluster {
    /// Holds back the leader's replies that reveal writes that are not committed yet, until [`Cluster::release_replies`] is
    /// called with the result. Commands keep running, and are committed.
    ///
    /// The end of the journal would be too late a limit: a copy of the journal loses the writes that are in no entry yet.
    pub fn hold_replies(&self) -> Position {
        let end = self.gate.committed();
        self.gate.change_holds(|holds| holds.push(end.to_raw() + 1));
        end
    }

    /// Undoes one call of [`Cluster::hold_replies`].
    pub fn release_replies(&self, end: Position) {
        self.gate.change_holds(|holds| {
            if let Some(index) = holds.iter().position(|from| *from == end.to_raw() + 1) {
                holds.swap_remove(index);
            }
        });
    }

    fn check(&self, since: LeaderEpoch, revealed: Position) -> Verdict {
        self.gate.check(since, revealed, || self.lease.is_valid(env::monotonic_ns()))
    }

    /// Whether [`Cluster::settle`] would succeed without waiting.
    pub fn passes(&self, since: LeaderEpoch, revealed: Position) -> bool {
        matches!(self.check(since, revealed), Verdict::Passes)
    }

    /// Waits until a reply that reveals everything before `revealed` may be sent. Its commands began in the epoch
    /// `since`.
    ///
    /// # Errors
    /// Leadership ended first.
    pub async fn settle(&self, since: LeaderEpoch, revealed: Position) -> Result<(), LeadershipLost> {
        loop {
            match self.check(since, revealed) {
                Verdict::Passes => return Ok(()),
                Verdict::LeadershipLost => return Err(LeadershipLost),
                Verdict::NotCommitted => self.committed(since, revealed).await,
                Verdict::NotConfirmed => {
                    if self.confirmed(|| matches!(self.check(since, Position::ZERO), Verdict::NotConfirmed)).await {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Waits until everything before `revealed` is committed and not held back, or leadership has ended.
    async fn committed(&self, since: LeaderEpoch, revealed: Position) {
        let (mut has_joined, mut waiter) = (false, None);
        poll_fn(|ctx| {
            let mut waiting = self.gate.waiting.lock();
            // Checked under the lock that `commit` takes after it has advanced the position, so that no wakeup is
            // missed.
            if !matches!(self.check(since, revealed), Verdict::NotCommitted) {
                return Poll::Ready(());
            }
            waiting.commits.insert((revealed.to_raw(), ctx.waker().data().addr()), ctx.waker().clone());
            if let Some(turns) = self.turns.get() {
                drop(waiting);
                waiter.get_or_insert_with(|| turns.join());
            } else if !std::mem::replace(&mut has_joined, true) {
                let (decision, deadline_ns) =
                    (waiting.group.join(revealed, env::monotonic_ns()), waiting.group.deadline_ns());
                drop(waiting);
                match decision {
                    Decision::Propose => self.propose(),
                    Decision::StartTimer => self.driver.wake_at(deadline_ns.unwrap_or(0)),
                    Decision::Wait => {}
                }
            }
            Poll::Pending
        })
        .await;
    }

    /// Confirms this node's leadership with a read index, even if the lease is valid.
    ///
    /// # Errors
    /// Leadership ended first.
    pub async fn confirm_leadership(&self) -> Result<(), LeadershipLost> {
        let since = self.gate.leader_epoch();
        let leads = since.leads() && self.confirmed(|| self.gate.leader_epoch() == since).await;
        if leads { Ok(()) } else { Err(LeadershipLost) }
    }

    /// Confirms this node's leadership with a read index. Returns false if `is_open` becomes false first.
    async fn confirmed(&self, is_open: impl Fn() -> bool) -> bool {
        let read = {
            let mut waiting = self.gate.waiting.lock();
            waiting.last_read += 1;
            waiting.last_read
        };
        let mut is_asked = false;
        poll_fn(|ctx| {
            {
                let mut waiting = self.gate.waiting.lock();
                if waiting.confirmed.remove(&read) {
                    return Poll::Ready(true);
                }
                if !is_open() {
                    waiting.reads.remove(&read);
                    return Poll::Ready(false);
                }
                waiting.reads.insert(read, ctx.waker().clone());
            }
            if !std::mem::replace(&mut is_asked, true) {
                self.notify(Event::ReadIndex { read });
            }
            Poll::Pending
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use journal::SegmentId;

    fn at(offset: u32) -> Position {
        Position { segment: SegmentId(1), offset }
    }

    fn passes(gate: &Gate, since: LeaderEpoch, revealed: Position, is_leased: bool) -> bool {
        matches!(gate.check(since, revealed, || is_leased), Verdict::Passes)
    }

    #[test]
    fn what_ran_while_this_node_led_never_passes_once_another_leads() {
        let gate = Gate::default();
        let followed = gate.leader_epoch();
        assert!(passes(&gate, followed, at(999), false), "a follower shows only what is committed");
        gate.begin_epoch();
        let led = gate.leader_epoch();
        gate.commit(at(100));
        assert!(passes(&gate, led, at(100), true));
        assert!(!passes(&gate, led, at(101), true), "it is not committed");
        assert!(!passes(&gate, led, at(100), false), "another may lead by now");
        assert!(!passes(&gate, followed, at(101), true), "a command may have run since this node leads");
        gate.end_epoch();
        assert!(!passes(&gate, led, at(50), true));
        gate.begin_epoch();
        gate.commit(at(500));
        assert!(!passes(&gate, led, at(50), true), "positions of another epoch say nothing");
        assert!(!passes(&gate, followed, at(50), true));
    }

    #[test]
    fn what_was_committed_before_a_leadership_transfer_still_passes() {
        let gate = Gate::default();
        gate.begin_epoch();
        let led = gate.leader_epoch();
        gate.mark_lease_held();
        gate.commit(at(100));
        gate.end_epoch();
        assert!(passes(&gate, led, at(100), false));
        assert!(!passes(&gate, led, at(101), false));
    }

    #[test]
    fn after_an_aborted_transfer_reads_need_the_lease_again() {
        let gate = Gate::default();
        gate.begin_epoch();
        let led = gate.leader_epoch();
        gate.commit(at(100));
        gate.mark_lease_held();
        assert!(passes(&gate, led, at(100), false));
        gate.resume();
        assert!(!passes(&gate, led, at(100), false), "another may lead by now");
        assert!(passes(&gate, led, at(100), true));
    }
}
