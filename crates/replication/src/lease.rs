//! Until when a leader may answer reads without asking the others.
//!
//! ```text
//! leader    heartbeat sent at t ─────────────► lease ends at t + 3/4 timeout
//! majority           heard at t' ≥ t, votes for nobody else before t' + timeout, by its own clock
//! ```
//! So no other leader can exist while the lease holds, as long as no clock runs a third faster than another (Gray and
//! Cheriton, SOSP '89; Raft thesis, section 6.4.1).
//!
//! # Invariants
//! - It counts from the *sending* of the heartbeat that a majority answered.
//! - It ends before leadership is offered to another member. A vote asked for by an offer is always granted, and the offer may
//!   still be on its way when it is given up. So the lease comes back only when that member has answered a heartbeat
//!   that was sent later: from then on it ignores the offer (see `driver`).
//! - A node that restarted votes for nobody for one timeout: it has forgotten whom it promised (see `driver`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Shared with the threads that serve clients. See the module's text.
#[derive(Clone, Debug, Default)]
pub struct Lease {
    until_ns: Arc<AtomicU64>,
}

impl Lease {
    /// Whether this node certainly led at `now_ns`, a time of the same monotonic clock that the driver is given. Take it
    /// *after* the command ran: a process may sleep between any two instructions.
    pub fn is_valid(&self, now_ns: u64) -> bool {
        now_ns < self.until_ns.load(Ordering::Acquire)
    }
}

/// What the driver knows of it.
#[derive(Debug)]
pub(crate) struct LeaseTracker {
    lease: Lease,
    length_ns: u64,
    /// By voter: when the latest heartbeat was sent that it answered in this term.
    acknowledged: BTreeMap<u64, u64>,
    transfer: TransferState,
}

/// Whether another member may be about to lead at this one's wish.
#[derive(Debug, PartialEq)]
enum TransferState {
    None,
    InProgress,
    /// Given up at this time, but `to` may still get it.
    Aborted {
        to: u64,
        at_ns: u64,
    },
}

impl LeaseTracker {
    pub(crate) fn new(election_ns: u64) -> LeaseTracker {
        let length_ns = election_ns - election_ns / 4;
        LeaseTracker { lease: Lease::default(), length_ns, acknowledged: BTreeMap::new(), transfer: TransferState::None }
    }

    pub(crate) fn handle(&self) -> Lease {
        self.lease.clone()
    }

    /// `voter` answered the heartbeat sent at `sent_ns`.
    pub(crate) fn acknowledge(&mut self, voter: u64, sent_ns: u64) {
        let latest = self.acknowledged.entry(voter).or_default();
        *latest = sent_ns.max(*latest);
        if matches!(self.transfer, TransferState::Aborted { to, at_ns } if to == voter && at_ns < sent_ns) {
            self.transfer = TransferState::None;
        }
    }

    /// Extends the lease by what `voters` answered. `me` is one of them and answers itself `now_ns`.
    pub(crate) fn renew(&mut self, voters: &[u64], me: u64, now_ns: u64) {
        if self.transfer != TransferState::None || !voters.contains(&me) {
            return;
        }
        let sent_time = |voter: &u64| if *voter == me { now_ns } else { self.acknowledged.get(voter).copied().unwrap_or(0) };
        let mut sent_times: Vec<u64> = voters.iter().map(sent_time).collect();
        sent_times.sort_unstable_by(|one, other| other.cmp(one));
        let sent_ns = sent_times[voters.len() / 2];
        if 0 < sent_ns {
            self.lease.until_ns.fetch_max(sent_ns + self.length_ns, Ordering::AcqRel);
        }
    }

    /// Ends it: leadership is about to be offered to another member.
    pub(crate) fn begin_transfer(&mut self) {
        self.transfer = TransferState::InProgress;
        self.lease.until_ns.store(0, Ordering::Release);
    }

    /// The offer was given up. `sent_to`: who may still get it.
    pub(crate) fn abort_transfer(&mut self, sent_to: Option<u64>, now_ns: u64) {
        self.transfer = sent_to.map_or(TransferState::None, |to| TransferState::Aborted { to, at_ns: now_ns });
    }

    /// Ends it with the term.
    pub(crate) fn end(&mut self) {
        self.lease.until_ns.store(0, Ordering::Release);
        self.acknowledged.clear();
        self.transfer = TransferState::None;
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
}
