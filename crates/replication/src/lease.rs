//! The leader lease: the time during which a leader may answer reads without contacting the other members.
//!
//! A leader that is cut off from the others does not notice at once that they have elected a new one. If it kept
//! answering reads, it would miss the new leader's writes. A lease is a period in which no other leader can be elected.
//! While the lease is valid, the leader's own state therefore has every committed write. Without a valid lease, a read
//! waits for a heartbeat round trip to a majority (Raft's read index, [`crate::Event::ReadIndex`]). Writes never rely
//! on the lease: they wait until they are committed.
//!
//! # Why a lease read is safe
//! `T` is the base election timeout ([`crate::Settings::election_ns`]), which is the same on all members. `timeout.rs`
//! explains how a member with another timeout keeps these rules.
//!
//! ```text
//! leader     sends a heartbeat at t ├───── lease: 3/4 T ─────┤
//! follower     receives it at t' ≥ t   ├──────── grants no vote: T ────────┤
//! ```
//! 1. A follower that receives a heartbeat ignores vote requests for the next `T`, and starts no election itself
//!    (`Driver::receive`). Its response repeats the newest `t` that it has received: a time on the leader's clock.
//! 2. When a majority of the voters, the leader included, has acknowledged heartbeats sent at `t` or later, the lease
//!    extends to `t + 3/4 T`. It counts from the *sending*, so a delay never makes it longer.
//! 3. A candidate needs the votes of a majority, and any two majorities overlap. So no candidate wins before `t + T`,
//!    unless the leader itself votes. The leader revokes its lease when it steps down, before it can vote.
//! 4. A new leader has no lease until it has committed an entry of its own term and applied its whole log
//!    (`Driver::serve`). So its state has the writes of all earlier leaders.
//! 5. The node checks the lease *after* the command has run. If it checked before, the process could be paused between
//!    the check and the read until another member leads.
//!
//! # Clock assumptions
//! Each member measures durations on its own monotonic clock. Clocks need not be synchronized, and setting the system
//! clock has no effect. Only their *rates* matter: while the leader's clock advances by `3/4 T`, no follower's clock
//! may advance by more than `T`. That is, no clock runs more than a third faster than another. A leader whose clock
//! stops while the others run breaks this assumption and can serve stale reads. That is why the node uses a clock that
//! counts the time in suspend.
//!
//! # Leadership transfer
//! In a transfer, the leader sends `TimeoutNow` to the target, which starts an election at once. Voters answer that
//! candidate in spite of rule 1. So the leader revokes its lease when the transfer begins, before it sends
//! `TimeoutNow`, and does not renew it during the transfer.
//!
//! If the transfer is aborted, `TimeoutNow` may still be in flight. So the leader renews its lease only after the
//! target of each aborted transfer has acknowledged a heartbeat that was sent after the abort. That target then ignores the
//! delayed `TimeoutNow`, as it ignores any that was sent before its [`NewestHeartbeat`]. A transfer that is aborted before
//! `TimeoutNow` could be sent adds no such wait.
//!
//! # Restart
//! Nothing about a lease is stored on disk. A member that restarts is a follower and has no lease. But it may have
//! acknowledged a heartbeat just before it stopped, and the leader's lease may rely on that. So it ignores vote
//! requests for `T` after it starts, as if it had just received a heartbeat (`Driver::open`).
//!
//! # Known limits
//! If the target of an aborted transfer never answers again, this leader gets no lease for the rest of its term. Reads stay
//! correct, but each waits for a round trip. Removing that member does not help, because it may not know of its removal.
//!
//! Sources: Gray and Cheriton, "Leases", SOSP '89; Ongaro's Raft thesis, sections 3.10 and 6.4.1.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The expiry time of the leader lease, shared with the threads that serve clients.
#[derive(Clone, Debug, Default)]
pub struct Lease {
    until_ns: Arc<AtomicU64>,
}

impl Lease {
    /// Whether the lease is valid at `now_ns`, so that no other member can be the leader then. `now_ns` comes from the
    /// monotonic clock that the driver is given. Read that clock *after* the command has run, because a process can be
    /// paused between any two instructions.
    pub fn is_valid(&self, now_ns: u64) -> bool {
        now_ns < self.until_ns.load(Ordering::Acquire)
    }
}

/// Extends and revokes the [`Lease`]. The driver reports heartbeat responses and leadership transfers to it.
#[derive(Debug)]
pub(crate) struct LeaseTracker {
    lease: Lease,
    length_ns: u64,
    /// For each member, the send time of the latest heartbeat that it has acknowledged in this term.
    acknowledged: BTreeMap<u64, u64>,
    /// Whether a leadership transfer is in progress.
    is_transferring: bool,
    /// The members that may still act on the `TimeoutNow` of an aborted transfer, and when it was aborted.
    aborted: BTreeMap<u64, u64>,
}

/// The newest heartbeat that a follower has received, by the time of sending. Heartbeats can arrive out of order when a
/// connection is replaced.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NewestHeartbeat {
    leader: u64,
    term: u64,
    sent_ns: u64,
}

impl NewestHeartbeat {
    /// Records a heartbeat of the present leader. Times of different terms are not compared, because the leader's clock may
    /// have started again.
    pub(crate) fn receive(&mut self, leader: u64, term: u64, sent_ns: u64) {
        if (leader, term) != (self.leader, self.term) || self.sent_ns < sent_ns {
            *self = NewestHeartbeat { leader, term, sent_ns };
        }
    }

    /// The time that a response to `leader` repeats. It is 0 if the heartbeat came from another member.
    pub(crate) fn sent_ns_of(self, leader: u64) -> u64 {
        if self.leader == leader { self.sent_ns } else { 0 }
    }

    /// Whether a `TimeoutNow` was sent before this heartbeat, or by another member. Its transfer may have been aborted.
    pub(crate) fn supersedes(self, sender: u64, sent_ns: u64) -> bool {
        self.leader != sender || sent_ns < self.sent_ns
    }
}

/// The length of a lease: three quarters of the election timeout. The last quarter is the margin for clock drift.
pub(crate) fn length_ns(election_ns: u64) -> u64 {
    election_ns - election_ns / 4
}

impl LeaseTracker {
    pub(crate) fn new(election_ns: u64) -> LeaseTracker {
        LeaseTracker {
            lease: Lease::default(),
            length_ns: length_ns(election_ns),
            acknowledged: BTreeMap::new(),
            is_transferring: false,
            aborted: BTreeMap::new(),
        }
    }

    /// Revokes the [`Lease`] of an earlier tracker, and makes it follow this one.
    pub(crate) fn adopt(&mut self, lease: Lease) {
        lease.until_ns.store(0, Ordering::Release);
        self.lease = lease;
    }

    /// Returns a [`Lease`] that follows this tracker.
    pub(crate) fn handle(&self) -> Lease {
        self.lease.clone()
    }

    /// Records that `voter` has acknowledged the heartbeat sent at `sent_ns`. If `voter` is the target of a transfer
    /// that was aborted before `sent_ns`, it now ignores that transfer's `TimeoutNow`, so the lease may be renewed
    /// again.
    pub(crate) fn acknowledge(&mut self, voter: u64, sent_ns: u64) {
        let latest = self.acknowledged.entry(voter).or_default();
        *latest = sent_ns.max(*latest);
        if self.aborted.get(&voter).is_some_and(|at_ns| *at_ns < sent_ns) {
            self.aborted.remove(&voter);
        }
    }

    /// Extends the lease, counting from the latest send time that a majority of `voters` has acknowledged. The leader,
    /// `me`, counts as having acknowledged `now_ns`. Never shortens the lease.
    pub(crate) fn renew(&mut self, voters: &[u64], me: u64, now_ns: u64) {
        if self.is_transferring || !self.aborted.is_empty() || !voters.contains(&me) {
            return;
        }
        let sent_time =
            |voter: &u64| if *voter == me { now_ns } else { self.acknowledged.get(voter).copied().unwrap_or(0) };
        let mut sent_times: Vec<u64> = voters.iter().map(sent_time).collect();
        sent_times.sort_unstable_by(|one, other| other.cmp(one));
        // In descending order, a majority has at least this time. 0 means that no majority has responded yet.
        let sent_ns = sent_times[voters.len() / 2];
        if 0 < sent_ns {
            self.lease.until_ns.fetch_max(sent_ns + self.length_ns, Ordering::AcqRel);
        }
    }

    /// Revokes the lease, because a leadership transfer begins.
    pub(crate) fn begin_transfer(&mut self) {
        self.is_transferring = true;
        self.lease.until_ns.store(0, Ordering::Release);
    }

    /// Records that the transfer was aborted. `sent_to` is its target if `TimeoutNow` may have been sent.
    pub(crate) fn abort_transfer(&mut self, sent_to: Option<u64>, now_ns: u64) {
        self.is_transferring = false;
        self.aborted.extend(sent_to.map(|to| (to, now_ns)));
    }

    /// Revokes the lease and forgets all acknowledgements, because this node is not the leader.
    pub(crate) fn end(&mut self) {
        self.lease.until_ns.store(0, Ordering::Release);
        self.acknowledged.clear();
        self.is_transferring = false;
        self.aborted.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lease_starts_when_the_heartbeat_that_a_majority_acknowledged_was_sent() {
        let (mut tracker, voters) = (LeaseTracker::new(1000), [1, 2, 3, 4, 5]);
        let lease = tracker.handle();
        tracker.acknowledge(2, 100);
        tracker.renew(&voters, 1, 150);
        assert!(!lease.is_valid(150), "two of five are no majority");
        tracker.acknowledge(3, 120);
        tracker.renew(&voters, 1, 160);
        assert!(lease.is_valid(849));
        assert!(!lease.is_valid(850));
        tracker.acknowledge(3, 90);
        tracker.renew(&voters, 1, 170);
        assert!(lease.is_valid(849), "a late answer takes nothing back");
    }

    #[test]
    fn a_transfer_revokes_the_lease_until_the_target_acknowledges_a_later_heartbeat() {
        let (mut tracker, voters) = (LeaseTracker::new(1000), [1, 2, 3]);
        let lease = tracker.handle();
        tracker.acknowledge(3, 100);
        tracker.renew(&voters, 1, 100);
        assert!(lease.is_valid(100));
        tracker.begin_transfer();
        assert!(!lease.is_valid(100));
        tracker.acknowledge(3, 110);
        tracker.abort_transfer(Some(2), 120);
        tracker.acknowledge(3, 130);
        tracker.acknowledge(2, 115);
        tracker.renew(&voters, 1, 130);
        assert!(!lease.is_valid(130), "member 2 may still receive TimeoutNow");
        tracker.acknowledge(2, 121);
        tracker.renew(&voters, 1, 140);
        assert!(lease.is_valid(140));
        tracker.begin_transfer();
        tracker.abort_transfer(None, 150);
        tracker.renew(&voters, 1, 160);
        assert!(lease.is_valid(160), "it was never sent");
    }

    #[test]
    fn a_second_transfer_does_not_forget_the_target_of_the_first() {
        for second in [None, Some(3)] {
            let (mut tracker, voters) = (LeaseTracker::new(1000), [1, 2, 3]);
            let lease = tracker.handle();
            for (target, now_ns) in [(Some(2), 100), (second, 110)] {
                tracker.begin_transfer();
                tracker.abort_transfer(target, now_ns);
            }
            tracker.acknowledge(3, 120);
            tracker.renew(&voters, 1, 130);
            assert!(!lease.is_valid(130), "member 2 may still receive TimeoutNow");
            tracker.acknowledge(2, 120);
            tracker.renew(&voters, 1, 140);
            assert!(lease.is_valid(140));
        }
    }

    #[test]
    fn a_delayed_heartbeat_does_not_revive_an_aborted_transfer() {
        let mut newest = NewestHeartbeat::default();
        newest.receive(1, 7, 300);
        newest.receive(1, 7, 100);
        assert!(newest.supersedes(1, 200) && !newest.supersedes(1, 300) && newest.supersedes(2, 400));
        newest.receive(1, 8, 100);
        assert!(!newest.supersedes(1, 200), "the clock of a restarted leader may be behind");
    }
}
