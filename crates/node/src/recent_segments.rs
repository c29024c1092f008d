//! Keeps the segments that a member has written in the last seconds, although no checkpoint needs them (ADR 0071).
//!
//! Any voter may become the leader at any time. It then reads the receipts and messages of the last writes from its journal, and
//! without them, their clients are disconnected.
//!
//! Deliberately not here: where the entries are in those segments (`replication::recent`).
//!
//! Invariant: these segments delay neither COMPACT, nor the removal of a damaged segment, nor the recovery from a full disk.

use crate::manifest::Features;
use crate::node::Node;
use env::Clock;
use journal::SegmentId;
use std::collections::VecDeque;

/// A segment is kept for this long after it was sealed. A caller's horizon is up to five seconds old, and it waits ten for a leader.
const KEPT_NS: u64 = 15_000_000_000;
/// No older segment is kept once the kept ones have this size.
const KEPT_BYTES_MAX: u64 = 256 << 20;
/// With less free space, none is kept.
const FREE_BYTES_MIN: u64 = 4 * KEPT_BYTES_MAX;

/// The segments that were active within [`KEPT_NS`], each with the time at which that was first seen. The oldest is first.
#[derive(Default)]
pub(crate) struct RecentSegments(VecDeque<(SegmentId, u64)>);

impl RecentSegments {
    fn note(&mut self, active: SegmentId, now_ns: u64) {
        // A snapshot may have replaced the journal.
        self.0.retain(|(id, _)| *id <= active);
        if self.0.back().is_none_or(|(last, _)| *last < active) {
            self.0.push_back((active, now_ns));
        }
        while self.0.get(1).is_some_and(|(_, sealed_ns)| sealed_ns + KEPT_NS <= now_ns) {
            self.0.pop_front();
        }
    }

    fn first(&self) -> Option<SegmentId> {
        self.0.front().map(|(id, _)| *id)
    }
}

impl Node {
    /// Notes which segment is active. A late call only keeps the previous ones longer.
    pub(crate) fn note_active_segment(&self) {
        if self.cluster.is_some() && self.features.is_enabled(Features::RECEIPTS) {
            self.recent_segments.lock().note(self.journal.tail().segment, self.clock.monotonic_ns());
        }
    }

    /// The first segment that is kept for a failover. If there is none, it is after all segments.
    pub(crate) fn first_recent_segment(&self) -> SegmentId {
        let mut first = SegmentId(u32::MAX);
        let Some(oldest) = self.recent_segments.lock().first() else { return first };
        let is_space_wanted = self.is_compaction_requested()
            || self.journal.write_fault().is_some()
            || self.journal.refusal().is_some()
            || 0 < self.lacking_disk_bytes()
            || self.disk_free_bytes().is_some_and(|free| free < FREE_BYTES_MIN);
        if is_space_wanted {
            return first;
        }
        let damaged = self.abandoned_segments().pop();
        let mut bytes = 0;
        for segment in self.journal.segments().into_iter().rev().filter(|segment| segment.sealed) {
            if segment.id < oldest || Some(segment.id) <= damaged || KEPT_BYTES_MAX <= bytes {
                break;
            }
            bytes += segment.bytes;
            first = segment.id;
        }
        first
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_is_recent_until_its_successor_is_old() {
        let mut recent = RecentSegments::default();
        let mut first_after = |active, now_ns| {
            recent.note(SegmentId(active), now_ns);
            recent.first().unwrap().0
        };
        assert_eq!(first_after(3, 0), 3);
        assert_eq!(first_after(4, 9 * KEPT_NS), 3, "the time counts from its end");
        assert_eq!(first_after(7, 10 * KEPT_NS - 1), 3);
        assert_eq!(first_after(7, 10 * KEPT_NS), 4);
        assert_eq!(first_after(7, 11 * KEPT_NS), 7);
        assert_eq!(first_after(2, 11 * KEPT_NS), 2, "a snapshot has replaced the journal");
    }
}
