//! Decides when a leader proposes the writes that clients wait for (ADR 0046).
//!
//! Each log entry costs a sync on every member, however few writes it has. So a write waits for others in two cases:
//! while an entry is being replicated, and while clients whose last write was just committed have not sent their next
//! one.
//!
//! # Invariants
//! - A write waits at most as long as the last entry took to commit, and at most [`DELAY_NS_MAX`] or [`TURN_DELAY_NS_MAX`].
//! - A single client never waits.

use journal::Position;

/// Longest delay of a write. On a slow link, several entries are therefore replicated at a time.
const DELAY_NS_MAX: u64 = 1_000_000;
/// The same for the turns of a node, which cost an entry in each shard.
const TURN_DELAY_NS_MAX: u64 = 8_000_000;

/// What to do for a client that has begun to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Propose,
    /// Propose at [`GroupCommit::deadline_ns`], unless that happens earlier.
    StartTimer,
    /// Its write is proposed already, or a timer is running.
    Wait,
}

/// The state of one leader's group commit.
#[derive(Debug, Default)]
pub(super) struct GroupCommit {
    /// The end of the last proposal and its time, until it is committed.
    in_flight: Option<(Position, u64)>,
    delay_ns: u64,
    /// The number of clients that got their replies and are expected to write again, and until when they are expected.
    expected_count: usize,
    expected_until_ns: u64,
    deadline_ns: Option<u64>,
    is_for_turns: bool,
}

impl GroupCommit {
    /// The group commit of all shards of a node.
    pub(super) fn for_turns() -> GroupCommit {
        GroupCommit { is_for_turns: true, ..GroupCommit::default() }
    }

    /// When the waiting writes must be proposed.
    pub(super) fn deadline_ns(&self) -> Option<u64> {
        self.deadline_ns
    }

    /// A client begins to wait until everything before `end` is committed.
    pub(super) fn join(&mut self, end: Position, now_ns: u64) -> Decision {
        self.expected_count = if now_ns < self.expected_until_ns { self.expected_count.saturating_sub(1) } else { 0 };
        match self.in_flight {
            None if self.expected_count == 0 => Decision::Propose,
            Some((proposed, _)) if end <= proposed => Decision::Wait,
            _ if self.deadline_ns.is_some() => Decision::Wait,
            _ => {
                self.deadline_ns = Some(now_ns + self.delay_ns);
                Decision::StartTimer
            }
        }
    }

    /// Everything before `end` is being proposed, which includes the writes of all waiting clients.
    pub(super) fn propose(&mut self, end: Position, committed: Position, now_ns: u64) {
        self.deadline_ns = None;
        if self.in_flight.map_or(committed, |(proposed, _)| proposed) < end {
            self.in_flight = Some((end, now_ns));
        }
    }

    /// Records that everything before `end` is committed, which releases the replies of `client_count` clients.
    pub(super) fn commit(&mut self, end: Position, client_count: usize, now_ns: u64) {
        if let Some((_, proposed_ns)) = self.in_flight.take_if(|(proposed, _)| *proposed <= end) {
            let delay_ns_max = if self.is_for_turns { TURN_DELAY_NS_MAX } else { DELAY_NS_MAX };
            self.delay_ns = now_ns.saturating_sub(proposed_ns).min(delay_ns_max);
        }
        let still_expected = if now_ns < self.expected_until_ns { self.expected_count } else { 0 };
        // Two groups that alternate thus merge into one. The bound keeps clients that never return from adding up.
        self.expected_count = client_count + still_expected.min(client_count.saturating_sub(1));
        self.expected_until_ns = now_ns + 2 * self.delay_ns;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use journal::SegmentId;

    fn at(offset: u32) -> Position {
        Position { segment: SegmentId(1), offset }
    }

    /// An entry up to offset 100 took `took_ns`, and so many clients waited for it.
    fn after_commit(client_count: usize, took_ns: u64) -> GroupCommit {
        let mut group = GroupCommit::default();
        group.propose(at(100), at(0), 0);
        group.commit(at(100), client_count, took_ns);
        group
    }

    #[test]
    fn a_single_client_never_waits() {
        let mut group = after_commit(1, 500);
        for round in 2..5 {
            let (end, now_ns) = (at(100 * round), 500 * u64::from(round));
            assert_eq!(group.join(end, now_ns - 490), Decision::Propose);
            group.propose(end, at(100 * (round - 1)), now_ns - 490);
            group.commit(end, 1, now_ns);
        }
    }

    #[test]
    fn the_last_client_of_a_group_proposes_for_all() {
        let mut group = after_commit(3, 500);
        assert_eq!(group.join(at(110), 600), Decision::StartTimer);
        assert_eq!(group.deadline_ns(), Some(1100));
        assert_eq!(group.join(at(120), 610), Decision::Wait);
        assert_eq!(group.join(at(130), 620), Decision::Propose);
        group.propose(at(130), at(100), 620);
        assert_eq!(group.deadline_ns(), None);
    }

    #[test]
    fn clients_that_stay_away_are_not_waited_for() {
        assert_eq!(after_commit(3, 500).join(at(110), 1500), Decision::Propose);
    }

    #[test]
    fn a_slow_entry_delays_the_next_one_only_briefly() {
        let mut group = after_commit(1, 50 * DELAY_NS_MAX);
        let now_ns = 60 * DELAY_NS_MAX;
        group.propose(at(200), at(100), now_ns);
        assert_eq!(group.join(at(200), now_ns), Decision::Wait);
        assert_eq!(group.deadline_ns(), None, "a read of proposed writes needs no entry");
        assert_eq!(group.join(at(210), now_ns), Decision::StartTimer);
        assert_eq!(group.deadline_ns(), Some(now_ns + DELAY_NS_MAX));
    }

    #[test]
    fn a_proposal_without_writes_delays_nobody() {
        let mut group = after_commit(1, 500);
        group.propose(at(100), at(100), 600);
        assert_eq!(group.join(at(110), 610), Decision::Propose);
    }
}
