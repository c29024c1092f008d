//! How changes to a queue are applied.

use super::{Applied, Partition, Stamp};
use crate::index::entry::Stored;
use std::collections::BTreeMap;
use values::databases::bodies_db;
use values::effect::queue::QueueChange;
use values::queue::{JobNumber, Queue, SharedBodyId};
use values::value::{Kind, Value};

impl Partition {
    pub(super) fn change_queue(&mut self, db: u8, key: &[u8], change: &QueueChange<'_>, stamp: &Stamp) -> Applied {
        self.has_queues = true;
        if let QueueChange::Bodies { .. } = change {
            self.move_bodies(db, key, change);
            return Applied::default();
        }
        if !self.waiting.is_empty() {
            let db = self.logical(db);
            match change {
                QueueChange::Remove { jobs, .. } => self.waiting.free_jobs(db, key, jobs.numbers()),
                QueueChange::Result { number, .. } => self.waiting.free_jobs(db, key, std::iter::once(*number)),
                _ => {}
            }
        }
        let (applied, unneeded, released) =
            self.with_collection(db, key, Kind::Queue, change.creates(), stamp, |value| match value {
                Value::Queue(queue) => (change.apply(queue), queue.take_unneeded(), queue.take_released()),
                _ => Default::default(),
            });
        self.note_unneeded(db, unneeded);
        self.note_released(db, released);
        applied
    }

    /// Moving bodies changes nothing that a client can see, so the key keeps its version.
    fn move_bodies(&mut self, db: u8, key: &[u8], change: &QueueChange<'_>) {
        let Some(place) = self.find_resident(db, key) else { return };
        if self.index(db).entry(place).is_boxed() {
            self.db_mut(db).change_value(place, |value| {
                if let Value::Queue(queue) = value {
                    change.apply(queue);
                }
            });
        }
    }

    /// Notes that a value has been deleted or replaced, which may have been a queue.
    pub(super) fn note_gone(&mut self, db: u8, key: &[u8], value: Option<&Value>) {
        if let Some(Value::Queue(queue)) = value {
            self.waiting.free_all_jobs(self.logical(db), key);
            self.note_unneeded(db, queue.strings().collect());
            self.note_released(db, queue.shared_bodies());
        }
    }

    /// Notes that all queues of a database are about to be flushed.
    pub(super) fn note_flushed(&mut self, db: u8) {
        let mut released = Vec::new();
        self.each_queue(db, |_, queue| released.extend(queue.shared_bodies()));
        self.note_released(db, released);
    }

    /// Notes that a database is about to be flushed without its job bodies, and that some queues will be put back.
    pub(crate) fn note_flush_except(&mut self, db: u8, is_kept: impl Fn(&[u8]) -> bool) {
        let mut shared = Vec::new();
        let mut unneeded = Vec::new();
        self.each_queue(db, |key, queue| {
            if is_kept(key) {
                shared.extend(queue.shared_bodies());
            } else {
                unneeded.extend(queue.strings());
            }
        });
        self.note_unneeded(db, unneeded);
        // The flush releases the shared bodies of all queues.
        for id in shared {
            self.note_references(db, id, 1);
        }
    }

    fn each_queue(&self, db: u8, mut each: impl FnMut(&[u8], &Queue)) {
        let mut cursor = 0;
        loop {
            cursor = self.index(db).scan_queues(cursor, |entry| {
                if let Stored::Boxed(Value::Queue(queue)) = entry.stored() {
                    each(entry.key(), queue);
                }
            });
            if cursor == 0 {
                break;
            }
        }
    }

    fn note_released(&mut self, db: u8, released: impl IntoIterator<Item = SharedBodyId>) {
        for id in released {
            self.note_references(db, id, -1);
        }
    }

    /// Notes by how much the number of jobs in `db` that refer to a shared body has changed.
    pub(crate) fn note_references(&mut self, db: u8, id: SharedBodyId, change: i64) {
        self.references.push((bodies_db(db), id, change));
    }

    /// Whether [`Partition::take_references`] has anything to return.
    #[inline]
    pub(crate) fn has_references(&self) -> bool {
        !self.references.is_empty()
    }

    /// The changes of reference counts, each with the database of its shared body. A transaction applies them. A replay
    /// finds the new counts in the journal.
    pub(crate) fn take_references(&mut self) -> Vec<(u8, SharedBodyId, i64)> {
        std::mem::take(&mut self.references)
    }

    fn note_unneeded(&mut self, db: u8, strings: Vec<JobNumber>) {
        if !strings.is_empty() {
            self.unneeded.extend(strings.into_iter().map(|string| ((bodies_db(db), string), true)));
        }
    }

    /// Notes that a copy of a queue needs a body string, which the queue that it replaced may have had, too.
    pub(crate) fn note_needed(&mut self, db: u8, string: JobNumber) {
        self.unneeded.push(((bodies_db(db), string), false));
    }

    /// Notes that the last batch, which may have added jobs, ends at `revealed`.
    pub(crate) fn note_jobs(&mut self) {
        if self.has_queues {
            self.added.note(self.version, self.revealed);
        }
    }

    /// Whether [`Partition::take_unneeded`] may return anything.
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
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::{PartitionId, Reader, TimeMs, Version};
    use values::effect::Effect;
    use values::effect::queue::{RemovalReason, put_add, put_remove};
    use values::queue::{JobOptions, NewJob};

    #[test]
    fn a_key_with_an_empty_queue_is_deleted() {
        let mut partition = Partition::new(PartitionId(0));
        let change = |partition: &mut Partition, version, write: &dyn Fn(&mut Vec<u8>)| {
            let mut bytes = Vec::new();
            write(&mut bytes);
            let (db, effect) = Effect::decode(&mut Reader::new(&bytes)).expect("written here");
            let stamp = Stamp { version: Version(version), time: TimeMs(0), home: crate::Home::NONE, access: 0 };
            partition.apply(db, &effect, &stamp).expect("written here");
        };
        let job = NewJob {
            number: JobNumber(1),
            priority: 0,
            added_at: TimeMs(0),
            options: JobOptions::default(),
            body: b"body",
        };
        change(&mut partition, 1, &|out| put_add(out, 0, b"q", &job));
        assert!(partition.find(0, b"q").is_some());
        change(&mut partition, 2, &|out| {
            put_remove(out, 0, b"q", RemovalReason::Done, &[JobNumber(1)]);
        });
        assert!(partition.find(0, b"q").is_none());
    }
}
