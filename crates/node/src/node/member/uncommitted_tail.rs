//! Tracks whether the live state of a former leader contains writes that may never be committed.
//!
//! Invariant: the tail exists from the end of leadership until all visible writes are known to be committed, or until the
//! live state is reloaded. An applied entry says nothing about later writes: a removed member applies its own removal,
//! although its last writes are in no entry.

use journal::Position;
use std::sync::atomic::{AtomicU64, Ordering};

/// The writes of a former leader that are visible in its live state but not known to be committed.
#[derive(Default)]
pub(crate) struct UncommittedTail {
    /// The position after the last of these writes, or 0 if there are none.
    end: AtomicU64,
}

impl UncommittedTail {
    /// Records that leadership has ended. The live state contains the writes up to `end`, and those up to `committed`
    /// are committed.
    pub(crate) fn begin(&self, committed: Position, end: Position) {
        self.end.store(if committed < end { end.to_raw() } else { 0 }, Ordering::Release);
    }

    /// Records that the live state is committed up to `certain`.
    pub(crate) fn resolve(&self, certain: Position) {
        let is_over = |end: u64| (end <= certain.to_raw()).then_some(0);
        // If this fails, the tail remains.
        let _ = self.end.try_update(Ordering::AcqRel, Ordering::Acquire, is_over);
    }

    pub(super) fn exists(&self) -> bool {
        self.end.load(Ordering::Acquire) != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_before_the_last_writes_does_not_decide_them() {
        let (uncommitted_tail, at) = (UncommittedTail::default(), Position::from_raw);
        uncommitted_tail.begin(at(5), at(5));
        assert!(!uncommitted_tail.exists());
        uncommitted_tail.begin(at(5), at(9));
        uncommitted_tail.resolve(at(5));
        assert!(uncommitted_tail.exists());
        uncommitted_tail.resolve(at(9));
        assert!(!uncommitted_tail.exists());
    }
}
