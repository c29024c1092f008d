//! When the last segments of the journal were sealed.

use journal::SegmentId;
use std::collections::VecDeque;

/// A segment is kept for this long after it was sealed. A caller's horizon is up to five seconds old, and it waits ten for a leader.
pub(crate) const KEPT_NS: u64 = 15_000_000_000;

/// The segments that were active within [`KEPT_NS`], each with the time at which that was first seen. The oldest is first.
#[derive(Default)]
pub(crate) struct RecentSegments(VecDeque<(SegmentId, u64)>);

impl RecentSegments {
    pub(crate) fn track(&mut self, active: SegmentId, now_ns: u64) {
        // A snapshot may have replaced the journal.
        self.0.retain(|(id, _)| *id <= active);
        if self.0.back().is_none_or(|(last, _)| *last < active) {
            self.0.push_back((active, now_ns));
        }
        while self.0.get(1).is_some_and(|(_, sealed_ns)| sealed_ns + KEPT_NS <= now_ns) {
            self.0.pop_front();
        }
    }

    pub(crate) fn first(&self) -> Option<SegmentId> {
        self.0.front().map(|(id, _)| *id)
    }
}
