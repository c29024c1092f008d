//! The election timeout of one member, which can change at any time and need not be that of the others.
//!
//! A leader computes its lease from the *base* timeout, which is the same in all releases ([`crate::Settings::election_ns`]).
//!
//! | this member's timeout is | it |
//! |---|---|
//! | longer | waits longer before an election, but sends heartbeats as often, so leases are as with the base |
//! | shorter | backdates its heartbeat responses, so that a lease that relies on it ends in time |
//!
//! Invariant: a lease that relies on this member lasts at most three quarters of [`Timeout::shorter_ns`]. That is never more
//! than the base, so a member that restarts need not know its former timeout.

use crate::lease;

/// The base election timeout and the configured one.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_field_names, reason = "names end in their unit")]
pub(crate) struct Timeout {
    pub(crate) base_ns: u64,
    configured_ns: u64,
    /// Grows with each tick. A tick counts when this reaches `configured_ns`.
    credit_ns: u64,
}

impl Timeout {
    pub(crate) fn new(base_ns: u64, configured_ns: u64) -> Timeout {
        Timeout { base_ns, configured_ns, credit_ns: 0 }
    }

    /// The shorter of the two: the time after a heartbeat in which this member helps to elect no other leader.
    pub(crate) fn shorter_ns(self) -> u64 {
        self.base_ns.min(self.configured_ns)
    }

    /// The longer of the two: the unit of waits for other members.
    pub(crate) fn longer_ns(self) -> u64 {
        self.base_ns.max(self.configured_ns)
    }

    /// The time with which to acknowledge a heartbeat that was sent at `sent_ns`.
    pub(crate) fn backdate(self, sent_ns: u64) -> u64 {
        sent_ns.saturating_sub(lease::length_ns(self.base_ns) - lease::length_ns(self.shorter_ns()))
    }

    /// Notes a tick, and returns whether it counts towards an election. With a long timeout, only some do.
    pub(crate) fn count_tick(&mut self) -> bool {
        self.credit_ns += self.shorter_ns();
        let counts = self.configured_ns <= self.credit_ns;
        self.credit_ns %= self.configured_ns;
        counts
    }
}
