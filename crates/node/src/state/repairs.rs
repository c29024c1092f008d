//! The damage that the node has found in its journal, and why it is not repaired yet.

use journal::{DamagedRange, Position, SegmentId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// After this time, damage that only a new copy of all data can repair is reported as such.
pub(crate) const PATIENCE: Duration = Duration::from_secs(15);

/// The damage that a node knows of.
#[derive(Default)]
pub(crate) struct Repairs {
    /// Held during a round.
    pub(crate) round: Mutex<()>,
    pub(crate) count: AtomicU64,
    pub(crate) segments: Mutex<BTreeMap<SegmentId, DamagedSegment>>,
    /// The last segments that were damaged when compaction took them, the newest last.
    pub(crate) removed: Mutex<VecDeque<SegmentId>>,
}

impl Repairs {
    /// The repairs so far. Unlike the counter for metrics, it is never moved to shard 0.
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Acquire)
    }

    /// Acts as a round that has taken the suspects.
    #[cfg(test)]
    pub(crate) fn begin_round(&self) -> parking_lot::MutexGuard<'_, ()> {
        self.round.lock()
    }

    /// Whether the segment with this path, which no longer exists, was damaged.
    pub(crate) fn has_removed(&self, path: &str) -> bool {
        let is_it = |id: &SegmentId| journal::segment_path(*id) == path;
        self.segments.lock().keys().any(is_it) || self.removed.lock().iter().any(is_it)
    }
}

#[derive(Clone, Default)]
pub(crate) struct DamagedSegment {
    /// That of the journal.
    pub(crate) generation: u64,
    pub(crate) ranges: Vec<DamagedRange>,
    /// The ranges that no other replica can restore in place.
    pub(crate) unrestorable: BTreeSet<Position>,
    /// What the last round could not repair; `None` until a round has seen the whole live state.
    pub(crate) lost: Option<Vec<LostValue>>,
    /// Since when healthy replicas have been unable to copy one of these.
    pub(crate) refused_since: Option<Instant>,
    pub(crate) due_ns: u64,
}

impl DamagedSegment {
    pub(crate) fn has(&self, at: Position) -> bool {
        let index = self.ranges.partition_point(|range| range.offsets.end <= at.offset);
        self.ranges.get(index).is_some_and(|range| range.contains(at))
    }

    /// Whether a lost value waits for a replica that is down, busy or behind.
    pub(crate) fn is_pending(&self) -> bool {
        self.lost.iter().flatten().any(|lost| matches!(lost.reason, NoCopy::Unreachable | NoCopy::Changed))
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        self.lost.as_ref().is_some_and(Vec::is_empty)
    }

    pub(crate) fn first_error(&self) -> Option<String> {
        let lost = self.lost.as_ref()?.first()?;
        let range = self.ranges.iter().find(|range| range.contains(lost.position))?;
        Some(format!("{}; {}", range.error(), lost.reason))
    }
}

#[derive(Clone, Copy)]
pub(crate) struct LostValue {
    pub(crate) position: Position,
    pub(crate) is_page: bool,
    pub(crate) reason: NoCopy,
}

/// Why there is no good copy. The reason for several replicas is the greatest of theirs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NoCopy {
    /// Also if there is no other replica.
    Damaged,
    /// A healthy replica cannot make the copy, as one of an earlier release.
    Unable,
    Unreachable,
    /// The replica does not have that version now.
    Changed,
    DiskFull,
}

impl fmt::Display for NoCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            NoCopy::Damaged => "no replica has a good copy",
            NoCopy::Unable => "the other replicas cannot send a copy",
            NoCopy::Unreachable => "another replica does not answer",
            NoCopy::Changed => "no other replica has this version at the moment",
            NoCopy::DiskFull => "the journal cannot be written",
        })
    }
}
