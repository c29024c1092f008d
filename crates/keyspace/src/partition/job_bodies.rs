//! Collects what the changes of queues mean for the bodies of their jobs, which are keys of another database.
//!
//! Deliberately not here: changing those keys. The commit does that (`tx/parts.rs`, `tx/shared_bodies.rs`).

use std::collections::BTreeMap;
use values::databases::bodies_db;
use values::queue::{JobNumber, SharedBodyId};

/// The changes of the batch that is being applied.
#[derive(Default)]
pub(crate) struct BodyChanges {
    /// Body strings, each with whether it became unneeded or needed again.
    unneeded: Vec<((u8, JobNumber), bool)>,
    references: Vec<(u8, SharedBodyId, i64)>,
}

/// How many changes there were at a savepoint.
#[derive(Clone, Copy, Default)]
pub(super) struct BodyMark {
    unneeded_count: usize,
    reference_count: usize,
}

impl BodyChanges {
    pub(super) fn note_released(&mut self, db: u8, released: impl IntoIterator<Item = SharedBodyId>) {
        for id in released {
            self.note_references(db, id, -1);
        }
    }

    /// Notes by how much the number of jobs in `db` that refer to a shared body has changed.
    pub(crate) fn note_references(&mut self, db: u8, id: SharedBodyId, change: i64) {
        self.references.push((bodies_db(db), id, change));
    }

    /// Whether [`BodyChanges::take_references`] has anything to return.
    #[inline]
    pub(crate) fn has_references(&self) -> bool {
        !self.references.is_empty()
    }

    /// The changes of reference counts, each with the database of its shared body. A transaction applies them. A replay
    /// finds the new counts in the journal.
    pub(crate) fn take_references(&mut self) -> Vec<(u8, SharedBodyId, i64)> {
        std::mem::take(&mut self.references)
    }

    pub(super) fn note_unneeded(&mut self, db: u8, strings: Vec<JobNumber>) {
        if !strings.is_empty() {
            self.unneeded.extend(strings.into_iter().map(|string| ((bodies_db(db), string), true)));
        }
    }

    /// Notes that a copy of a queue needs a body string, which the queue that it replaced may have had, too.
    pub(crate) fn note_needed(&mut self, db: u8, string: JobNumber) {
        self.unneeded.push(((bodies_db(db), string), false));
    }

    /// Whether [`BodyChanges::take_unneeded`] may return anything.
    #[inline]
    pub(crate) fn has_unneeded(&self) -> bool {
        !self.unneeded.is_empty()
    }

    /// The strings of bodies whose last job is gone, each with its database. A transaction deletes them. A replay finds
    /// these deletions in the journal.
    pub(crate) fn take_unneeded(&mut self) -> Vec<(u8, JobNumber)> {
        if self.unneeded.is_empty() {
            return Vec::new();
        }
        let mut latest = BTreeMap::new();
        latest.extend(std::mem::take(&mut self.unneeded));
        latest.into_iter().filter_map(|(string, is_unneeded)| is_unneeded.then_some(string)).collect()
    }

    pub(super) fn mark(&self) -> BodyMark {
        BodyMark { unneeded_count: self.unneeded.len(), reference_count: self.references.len() }
    }

    /// Drops the changes since `mark`.
    pub(super) fn roll_back(&mut self, mark: BodyMark) {
        self.unneeded.truncate(mark.unneeded_count);
        self.references.truncate(mark.reference_count);
    }

    /// Drops all changes, because their results are stored already or are not wanted.
    pub(crate) fn clear(&mut self) {
        *self = BodyChanges::default();
    }
}
