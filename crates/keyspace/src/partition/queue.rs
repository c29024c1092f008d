//! How changes to a queue are applied.

use super::{Applied, Partition, Stamp};
use crate::index::entry::Stored;
use values::effect::queue::QueueChange;
use values::queue::Queue;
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
        self.job_bodies.note_unneeded(db, unneeded);
        self.job_bodies.note_released(db, released);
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
            self.job_bodies.note_unneeded(db, queue.strings().collect());
            self.job_bodies.note_released(db, queue.shared_bodies());
        }
    }

    /// Notes that all queues of a database are about to be flushed.
    pub(super) fn note_flushed(&mut self, db: u8) {
        let mut released = Vec::new();
        self.each_queue(db, |_, queue| released.extend(queue.shared_bodies()));
        self.job_bodies.note_released(db, released);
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
        self.job_bodies.note_unneeded(db, unneeded);
        // The flush releases the shared bodies of all queues.
        for id in shared {
            self.job_bodies.note_references(db, id, 1);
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

    /// Notes that the last batch, which may have added jobs, ends at `revealed`.
    pub(crate) fn note_jobs(&mut self) {
        if self.has_queues {
            self.added.note(self.version, self.revealed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::{PartitionId, Reader, TimeMs, Version};
    use values::effect::Effect;
    use values::effect::queue::{RemovalReason, put_add, put_remove};
    use values::queue::{JobNumber, JobOptions, NewJob};

    #[test]
    fn a_key_with_an_empty_queue_is_deleted() {
        let mut partition = Partition::new(PartitionId(0));
        let change = |partition: &mut Partition, version, write: &dyn Fn(&mut Vec<u8>)| {
            let mut bytes = Vec::new();
            write(&mut bytes);
            let (db, effect) = Effect::decode(&mut Reader::new(&bytes)).expect("written here");
            let stamp =
                Stamp { version: Version(version), time: TimeMs(0), location: crate::Location::NONE, access: 0 };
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
