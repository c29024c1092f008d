//! Tells a leader's journal how much room its full followers have left, so that it admits only writes that can commit.
//!
//! Every read waits for the writes before it. So one write that no majority can store would block all reads.
//!
//! A follower reports its room after its last entry. What the leader has journaled since then is still to come, and is subtracted.
//! Positions do not give that size, because the leader's own images lie between the batches.
//!
//! Deliberately not here: which follower counts ([`Driver::follower_room`]), and which writes may use its room
//! ([`keyspace::tx::reserve`]).

use journal::{Extent, Journal, Position};
use replication::Driver;
use std::collections::VecDeque;

/// A follower that lags by more events with new writes counts as having no room, until it has caught up.
const EXTENTS_MAX: usize = 1024;

/// The recent extents of a leader's journal, oldest first. It is behind the driver's lock.
#[derive(Default)]
pub(super) struct FollowerRoom {
    extents: VecDeque<Extent>,
}

impl FollowerRoom {
    /// Call it after each event, before the actions release any reply.
    pub(super) fn update(&mut self, journal: &Journal, driver: &Driver, leads: bool) {
        if !leads {
            self.extents.clear();
            return journal.set_follower_room(None);
        }
        let now = journal.extent();
        self.record(now);
        let room = driver.follower_room(|start| self.bytes_after(start, now));
        journal.set_follower_room(room.map(|room| (room, now)));
    }

    fn record(&mut self, now: Extent) {
        if self.extents.back().is_some_and(|last| last.effects_end == now.effects_end) {
            self.extents.pop_back();
        } else if self.extents.len() == EXTENTS_MAX {
            self.extents.pop_front();
        }
        self.extents.push_back(now);
    }

    /// An upper bound for the bytes that a follower needs for the batches from `start` on.
    fn bytes_after(&self, start: Position, now: Extent) -> u64 {
        let before = self.extents.iter().rfind(|extent| extent.effects_end <= start);
        before.map_or(u64::MAX, |extent| now.replicated_bytes.saturating_sub(extent.replicated_bytes))
    }
}
