//! Whether the live state of a member that led shows writes that may never be committed.
//!
//! Invariant: it is in doubt from the end of its leadership until everything that it shows is known to be committed, or until it
//! was loaded anew. An applied entry says nothing about writes behind it: a member that is removed applies its removal, although
//! its last writes are in no entry.

use journal::Position;
use std::sync::atomic::{AtomicU64, Ordering};

/// See the module's text.
#[derive(Default)]
pub(super) struct UncommittedTail {
    /// Behind the last of these writes. 0 without doubt.
    end: AtomicU64,
}

impl UncommittedTail {
    /// Leadership has ended: writes up to `end` are shown, and those up to `committed` are certain.
    pub(super) fn begin(&self, committed: Position, end: Position) {
        self.end.store(if committed < end { end.to_raw() } else { 0 }, Ordering::Release);
    }

    /// What is shown up to `certain` is committed.
    pub(super) fn resolve(&self, certain: Position) {
        let is_over = |end: u64| (end <= certain.to_raw()).then_some(0);
        // It stays in doubt if this fails.
        let _ = self.end.fetch_update(Ordering::AcqRel, Ordering::Acquire, is_over);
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
