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
pub(crate) struct Keeper {
    lease: Lease,
    length_ns: u64,
    /// By voter: when the latest heartbeat was sent that it answered in this term.
    answered: BTreeMap<u64, u64>,
    offer: Offer,
}

/// Whether another member may be about to lead at this one's wish.
#[derive(Debug, PartialEq)]
enum Offer {
    None,
    Open,
    /// Given up at this time, but `to` may still get it.
    GivenUp {
        to: u64,
        at_ns: u64,
    },
}

impl Keeper {
    pub(crate) fn new(election_ns: u64) -> Keeper {
        let length_ns = election_ns - election_ns / 4;
        Keeper { lease: Lease::default(), length_ns, answered: BTreeMap::new(), offer: Offer::None }
    }

    pub(crate) fn handle(&self) -> Lease {
        self.lease.clone()
    }

    /// `voter` answered the heartbeat sent at `sent_ns`.
    pub(crate) fn answered(&mut self, voter: u64, sent_ns: u64) {
        let latest = self.answered.entry(voter).or_default();
        *latest = sent_ns.max(*latest);
        if matches!(self.offer, Offer::GivenUp { to, at_ns } if to == voter && at_ns < sent_ns) {
            self.offer = Offer::None;
        }
    }

    /// Extends the lease by what `voters` answered. `me` is one of them and answers itself `now_ns`.
    pub(crate) fn renew(&mut self, voters: &[u64], me: u64, now_ns: u64) {
        if self.offer != Offer::None || !voters.contains(&me) {
            return;
        }
        let answer = |voter: &u64| if *voter == me { now_ns } else { self.answered.get(voter).copied().unwrap_or(0) };
        let mut answers: Vec<u64> = voters.iter().map(answer).collect();
        answers.sort_unstable_by(|one, other| other.cmp(one));
        let sent_ns = answers[voters.len() / 2];
        if 0 < sent_ns {
            self.lease.until_ns.fetch_max(sent_ns + self.length_ns, Ordering::AcqRel);
        }
    }

    /// Ends it: leadership is about to be offered to another member.
    pub(crate) fn offer(&mut self) {
        self.offer = Offer::Open;
        self.lease.until_ns.store(0, Ordering::Release);
    }

    /// The offer was given up. `sent_to`: who may still get it.
    pub(crate) fn give_up_offer(&mut self, sent_to: Option<u64>, now_ns: u64) {
        self.offer = sent_to.map_or(Offer::None, |to| Offer::GivenUp { to, at_ns: now_ns });
    }

    /// Ends it with the term.
    pub(crate) fn end(&mut self) {
        self.lease.until_ns.store(0, Ordering::Release);
        self.answered.clear();
        self.offer = Offer::None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_counts_from_the_sending_of_the_heartbeat_that_a_majority_answered() {
        let (mut keeper, voters) = (Keeper::new(1000), [1, 2, 3, 4, 5]);
        let lease = keeper.handle();
        keeper.answered(2, 100);
        keeper.renew(&voters, 1, 150);
        assert!(!lease.is_valid(150), "two of five are no majority");
        keeper.answered(3, 120);
        keeper.renew(&voters, 1, 160);
        assert!(lease.is_valid(849));
        assert!(!lease.is_valid(850));
        keeper.answered(3, 90);
        keeper.renew(&voters, 1, 170);
        assert!(lease.is_valid(849), "a late answer takes nothing back");
    }

    #[test]
    fn an_offer_ends_it_until_its_taker_has_answered_a_later_heartbeat() {
        let (mut keeper, voters) = (Keeper::new(1000), [1, 2, 3]);
        let lease = keeper.handle();
        keeper.answered(3, 100);
        keeper.renew(&voters, 1, 100);
        assert!(lease.is_valid(100));
        keeper.offer();
        assert!(!lease.is_valid(100));
        keeper.answered(3, 110);
        keeper.give_up_offer(Some(2), 120);
        keeper.answered(3, 130);
        keeper.answered(2, 115);
        keeper.renew(&voters, 1, 130);
        assert!(!lease.is_valid(130), "member 2 may still get the offer");
        keeper.answered(2, 121);
        keeper.renew(&voters, 1, 140);
        assert!(lease.is_valid(140));
        keeper.offer();
        keeper.give_up_offer(None, 150);
        keeper.renew(&voters, 1, 160);
        assert!(lease.is_valid(160), "it was never sent");
    }
}
