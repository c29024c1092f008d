//! Tells whether a directory that no server uses has any keys, jobs or blobs.
//!
//! A server creates users, buckets and queues from its settings. They do not count, so a new server is empty whatever its settings.
//!
//! Deliberately not here: values. A collection or a queue that the journal's tail has emptied element by element still counts, and so
//! do more than [`NAMES_MAX`] names, even if they were deleted afterwards.

use crate::directory::manifest::Manifest;
use crate::directory::open::{OpenError, load_checkpoint_into};
use crate::offline::blob_files::replay_start;
use base::{DB_COUNT, PartitionId, Reader};
use env::Disk;
use journal::{Offline, RecordHead};
use keyspace::index::entry::{EntryRef, Stored};
use keyspace::record::batch;
use keyspace::record::names::bucket_of_block;
use keyspace::{NAMES_DB, Partition, Value};
use std::collections::BTreeSet;
use std::sync::Arc;
use values::effect::Effect;
use values::effect::name_block::NameBlockChange;
use values::effect::queue::QueueChange;

/// The most names that are followed.
pub const NAMES_MAX: usize = 100_000;

/// The names of the keys and blobs of one shard.
#[derive(Default)]
pub struct StoredKeys {
    /// The partition and the physical database of each key or run, and its name.
    names: BTreeSet<(PartitionId, u8, Vec<u8>)>,
    /// There are too many to follow.
    has_many: bool,
}

impl StoredKeys {
    /// Reads the checkpoints and the journal after them.
    ///
    /// # Errors
    /// A file is damaged or cannot be read.
    pub fn read(disk: &Arc<dyn Disk>, manifest: &Manifest) -> Result<StoredKeys, OpenError> {
        let mut keys = StoredKeys::default();
        for id in (0..manifest.partition_count).map(PartitionId) {
            let mut partition = Partition::new(id);
            load_checkpoint_into(disk, &mut partition)?;
            for db in (0..DB_COUNT as u8).chain([NAMES_DB]) {
                keys.has_many |= partition.db(db).has_cold_keys();
                partition.index(db).each(|entry| {
                    if is_data(db, &entry) {
                        keys.insert(id, db, entry.key());
                    }
                });
            }
            if keys.has_many {
                return Ok(keys);
            }
        }
        let start = replay_start(&**disk, manifest.partition_count)?;
        Offline::new(Arc::clone(disk)).records(start, |record| keys.note(&record.head, record.body))?;
        Ok(keys)
    }

    /// Follows a later record.
    pub fn note(&mut self, head: &RecordHead, body: &[u8]) {
        if self.has_many || !head.kind.has_effects() {
            return;
        }
        for batch in batch::batches(head, body).iter().flatten() {
            let mut reader = Reader::new(batch.effects);
            while let Ok((db, effect)) = Effect::decode(&mut reader) {
                self.apply_effect(batch.partition, db, &effect);
            }
        }
    }

    fn apply_effect(&mut self, id: PartitionId, db: u8, effect: &Effect<'_>) {
        match *effect {
            Effect::FlushDb => self.names.retain(|(of, in_db, _)| (*of, *in_db) != (id, db)),
            Effect::Delete { key } => _ = self.names.remove(&(id, db, key.to_vec())),
            Effect::NameBlock { key, change: NameBlockChange::Put { .. } }
            | Effect::Queue { key, change: QueueChange::Add(_) } => {
                self.insert(id, db, key);
            }
            Effect::Queue { .. } | Effect::Expire { .. } | Effect::Revise { .. } => {}
            _ => {
                if let Some(key) = effect.key().filter(|_| usize::from(db) < DB_COUNT) {
                    self.insert(id, db, key);
                }
            }
        }
    }

    fn insert(&mut self, id: PartitionId, db: u8, key: &[u8]) {
        self.has_many |= NAMES_MAX <= self.names.len();
        if !self.has_many {
            self.names.insert((id, db, key.to_vec()));
        }
    }

    /// Whether there is no key, no job and no blob.
    pub fn is_empty(&self) -> bool {
        !self.has_many && self.names.is_empty()
    }
}

fn is_data(db: u8, entry: &EntryRef<'_>) -> bool {
    match entry.stored() {
        Stored::Boxed(Value::Queue(queue)) => queue.jobs(None).next().is_some(),
        _ => db != NAMES_DB || bucket_of_block(entry.key()).is_some(),
    }
}
