//! Lists the entries that were committed recently, so that a leader can look up what became of a write (ADR 0071).
//!
//! The driver remembers compacted entries for a while, but keeps no segment for them. Reading one can therefore fail.

use crate::driver::Driver;
use crate::entries::Entry;
use std::collections::VecDeque;
use std::ops::{Range, RangeInclusive};

const COMPACTED_COUNT_MAX: u64 = 1 << 16;
const COMPACTED_KEPT_NS: u64 = 30_000_000_000;

/// The last entries that were compacted. They are complete, and their indexes have no gap.
#[derive(Default)]
pub(crate) struct Compacted {
    entries: VecDeque<Entry>,
    until_ns: u64,
}

impl Compacted {
    /// Forgets them if they are old.
    pub(crate) fn expire(&mut self, now_ns: u64) {
        if self.until_ns <= now_ns && !self.entries.is_empty() {
            self.entries = VecDeque::new();
        }
    }
}

/// The end of the committed log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recent {
    /// All entries after this index are known.
    pub after: u64,
    /// Those of them that have batches, and one of the requested terms.
    pub entries: Vec<Entry>,
}

impl Driver {
    /// Remembers entries that are about to be compacted.
    pub(crate) fn remember(&mut self, indexes: Range<u64>) {
        let first = indexes.start.max(indexes.end.saturating_sub(COMPACTED_COUNT_MAX));
        let added: Vec<Entry> = (first..indexes.end).filter_map(|index| self.entries().get(index)).collect();
        let Compacted { entries, until_ns } = &mut self.compacted;
        if entries.back().is_some_and(|last| last.index + 1 != first) {
            entries.clear();
        }
        entries.drain(..(entries.len() + added.len()).saturating_sub(COMPACTED_COUNT_MAX as usize));
        entries.extend(added);
        *until_ns = self.now_ns + COMPACTED_KEPT_NS;
    }

    /// The index of the last entry that this member knows to be committed.
    pub fn commit_index(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    /// The committed entries after the index `after`, as far back as they are known.
    pub fn recent(&self, after: u64, terms: &RangeInclusive<u64>) -> Recent {
        let (whole, compacted) = (self.entries().first_sendable(), &self.compacted.entries);
        let adjoins = compacted.back().is_some_and(|last| last.index + 1 == whole);
        let after = after.max(compacted.front().filter(|_| adjoins).map_or(whole, |first| first.index) - 1);
        let logged =
            (whole.max(after.saturating_add(1))..=self.commit_index()).filter_map(|index| self.entries().get(index));
        let entries = compacted.iter().copied().filter(|entry| after < entry.index).chain(logged);
        Recent {
            after,
            entries: entries.filter(|entry| entry.start < entry.end && terms.contains(&entry.term)).collect(),
        }
    }
}
