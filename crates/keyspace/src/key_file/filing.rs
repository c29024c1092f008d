//! Finds the entries of one database that a checkpoint must write, while commands change it.
//!
//! ```text
//! each bucket   a queue or a large collection ─► the root        a changed entry ─► the next key file
//! then          each key that was removed, or has left the root ─► the next key file, as it is now
//! ```
//! Each key thus appears as it was at some moment of the checkpoint, which is all that a replay needs (`checkpoint.rs`). An
//! unchanged key appears as the scan has seen it.
//!
//! Deliberately not here: what counts as a change (`partition/changes.rs`).

use super::Pending;
use crate::checkpoint::{BlockWriter, Header};
use crate::databases::{CATALOG_DB, LIBRARY_DB, TRANSFERS_DB};
use crate::entry::EntryRef;
use crate::partition::{Keys, Mark, Partition};
use base::codec::put_bytes;
use std::sync::Arc;

/// A database of a partition stays in the root while it takes less memory than this. With 64 partitions, a checkpoint then rewrites
/// less than 1 MiB of it.
pub const DB_BYTES_MIN: usize = 12 << 10;
/// One key counts with at most this size for that limit, because the entry of a large value has only its position.
const KEY_BYTES_MAX: usize = 1 << 10;

/// The progress of a checkpoint in one database that has key files.
pub struct Filing {
    db: u8,
    /// Up to where the files have the database. `None` if it is written whole.
    since: Option<Mark>,
    /// Its keys in the previous root that no new file has, and those in the new root.
    former_keys: Arc<Keys>,
    root_keys: Keys,
    /// The size of the removed keys that the new files account for.
    removed_bytes: usize,
}

impl Filing {
    /// Begins `db`. Returns `None` if all of it belongs in the root, as a database of less than `bytes_min` does.
    pub fn begin(partition: &mut Partition, db: u8, bytes_min: usize) -> Option<Filing> {
        let (index, root_keys) = (partition.index(db), Keys::new());
        let is_large = bytes_min <= index.value_bytes().min(index.len() * KEY_BYTES_MAX);
        let Some((since, former_keys)) = partition.filed(db) else {
            let is_filed = is_large && !matches!(db, LIBRARY_DB | CATALOG_DB | TRANSFERS_DB);
            return is_filed.then(|| Filing::whole(partition, db, root_keys));
        };
        Some(Filing { db, since: Some(since), former_keys, root_keys, removed_bytes: 0 })
    }

    fn whole(partition: &mut Partition, db: u8, root_keys: Keys) -> Filing {
        partition.begin_noting_changes(db);
        Filing { db, since: None, former_keys: Arc::default(), root_keys, removed_bytes: 0 }
    }

    /// Begins again, with the whole database.
    #[must_use]
    pub fn restart(self, partition: &mut Partition) -> Filing {
        Filing::whole(partition, self.db, self.root_keys)
    }

    /// Whether it writes all entries, so that the earlier files must give up theirs.
    pub fn is_whole(&self) -> bool {
        self.since.is_none()
    }

    /// As [`BlockWriter::add_bucket`].
    pub fn add_bucket(
        &mut self,
        partition: &Partition,
        cursor: u64,
        root: &mut BlockWriter,
        pending: &mut Pending,
    ) -> u64 {
        partition.index(self.db).scan(cursor, |entry| {
            if self.since.is_none_or(|since| since.precedes(&entry)) || root.must_hold(&entry) {
                self.add_entry(partition, &entry, root, pending);
            }
        })
    }

    fn add_entry(
        &mut self,
        partition: &Partition,
        entry: &EntryRef<'_>,
        root: &mut BlockWriter,
        pending: &mut Pending,
    ) {
        if self.root_keys.contains(entry.key()) {
            return;
        }
        if !root.must_hold(entry) {
            // If it returns to the root, it needs a marker again.
            if self.former_keys.contains(entry.key()) {
                Arc::make_mut(&mut self.former_keys).remove(entry.key());
            }
            return pending.add_entry(partition, self.db, entry);
        }
        self.root_keys.insert(entry.key().into());
        root.add_entry(partition, self.db, entry);
        if !self.former_keys.contains(entry.key()) {
            pending.add_marker(self.db, entry.key());
        }
    }

    /// Returns the keys for [`Filing::add_key`] after the last bucket, each after its length. `None` if they are not known, as after
    /// a flush: [restart](Filing::restart) then.
    pub fn end_scan(&mut self, partition: &Partition) -> Option<Vec<u8>> {
        let Some(removed) = partition.removed_keys(self.db) else { return self.is_whole().then(Vec::new) };
        self.removed_bytes = removed.len();
        let mut keys = removed.to_vec();
        self.former_keys.difference(&self.root_keys).for_each(|key| put_bytes(&mut keys, key));
        Some(keys)
    }

    /// Adds a key as it is now, or a marker if it does not exist.
    pub fn add_key(&mut self, partition: &Partition, key: &[u8], root: &mut BlockWriter, pending: &mut Pending) {
        match partition.find(self.db, key) {
            Some(place) => self.add_entry(partition, &partition.index(self.db).entry(place), root, pending),
            None => pending.add_marker(self.db, key),
        }
    }

    /// Makes the new files the base of the next checkpoint. Call it when the root with `header` is in place.
    pub fn install(self, partition: &mut Partition, header: &Header) {
        partition.note_filed(self.db, Mark::of(header), self.root_keys, self.removed_bytes);
    }
}
