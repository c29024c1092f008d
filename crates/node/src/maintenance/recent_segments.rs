//! Keeps the segments that a member has written in the last seconds, although no checkpoint needs them (ADR 0071).
//!
//! Any voter may become the leader at any time. It then reads the receipts and messages of the last writes from its journal, and
//! without them, their clients are disconnected.
//!
//! Deliberately not here: where the entries are in those segments (`replication::recent`).
//!
//! Invariant: these segments delay neither COMPACT, nor the removal of a damaged segment, nor the recovery from a full disk.

use crate::directory::manifest::Features;
use crate::node::Node;
use env::Clock;
use journal::{Position, SegmentId};

/// No older segment is kept once the kept ones have this size.
const KEPT_BYTES_MAX: u64 = 256 << 20;
/// With less free space, none is kept.
const FREE_BYTES_MIN: u64 = 4 * KEPT_BYTES_MAX;

impl Node {
    /// Records which segment is active. A late call only keeps the previous ones longer.
    pub(crate) fn track_active_segment(&self) {
        if self.cluster.is_some() && self.features.is_enabled(Features::RECEIPTS) {
            self.recent_segments.lock().track(self.journal.tail().segment, self.clock.monotonic_ns());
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

    /// The position from which the log is kept for members that are behind: [`Node::recent_start`], unless a damaged
    /// segment waits for its removal.
    pub(crate) fn log_keep(&self) -> Position {
        let after = |id: journal::SegmentId| Position { segment: id.next(), offset: journal::HEADER_BYTES };
        self.recent_start().max(self.abandoned_segments().pop().map_or(Position::ZERO, after))
    }

    /// The start of the segment that is about [`LOG_KEEP_BYTES`] before the end.
    pub(crate) fn recent_start(&self) -> Position {
        let (mut bytes, mut keep) = (0, Position::ZERO);
        for segment in self.journal.segments().into_iter().rev() {
            bytes += segment.bytes;
            keep = Position { segment: segment.id, offset: journal::HEADER_BYTES };
            if LOG_KEEP_BYTES <= bytes {
                break;
            }
        }
        keep
    }
}

/// Bytes of journal kept for members that are behind. A member that is further behind gets a snapshot.
pub(crate) const LOG_KEEP_BYTES: u64 = 1 << 30;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::recent_segments::{KEPT_NS, RecentSegments};

    #[test]
    fn a_segment_is_recent_until_its_successor_is_old() {
        let mut recent = RecentSegments::default();
        let mut first_after = |active, now_ns| {
            recent.track(SegmentId(active), now_ns);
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
