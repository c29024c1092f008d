//! Has the databases load and evict keys, and counts that against the headroom of the partition.
//!
//! Deliberately not here: which keys are cold, and how they are found (`database/cold.rs`).

use super::{Garbage, Partition, is_garbage};
use crate::database::{Mark, Removed, SavedAccess};
use crate::index::access::AccessClock;
use crate::key_file::{FileError, FileList, Files, Totals};
use base::{TimeMs, Truncated, Version};
use env::ReadMode;
use std::sync::atomic::Ordering::Relaxed;
use values::error::ReadError;
use values::hasher::hash_bytes;
use values::location::Location;
use values::pages::Pager;
use values::table::point_of;

/// The timer gets the cold keys of so many blocks at a time.
const DUE_BLOCKS_MAX: usize = 4;

/// Frees the value of an evicted key, or leaves that to another thread.
fn free(evicted: Removed, pager: &Pager, garbage: &mut Vec<Garbage>) {
    pager.headroom().give(evicted.bytes);
    garbage.extend(evicted.value.filter(|value| is_garbage(value)).map(Garbage::Value));
}

impl Partition {
    /// Reads `key` into the index if it is cold. Returns whether it was.
    ///
    /// # Cost
    /// A filter for each file, and nearly always one read if the key exists and none if it does not.
    ///
    /// # Errors
    /// A file cannot be read, or with `ReadMode::NoWait`, is not in the page cache.
    pub fn load(&mut self, db: u8, key: &[u8], mode: ReadMode) -> Result<bool, FileError> {
        let loaded_bytes = self.db_mut(db).load(key, mode)?;
        self.count_load(db, loaded_bytes);
        Ok(loaded_bytes.is_some())
    }

    fn count_load(&mut self, db: u8, loaded_bytes: Option<usize>) {
        if let Some(bytes) = loaded_bytes {
            self.pager.headroom().take(bytes);
            self.unsettled_dbs |= 1 << db;
        }
    }

    /// As [`Partition::load`], for a command that has waited and will look the key up again. If the key does not exist, that is noted.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn load_for_retry(&mut self, db: u8, key: &[u8], mode: ReadMode) -> Result<(), FileError> {
        if self.db(db).lookup(key).is_some() && !self.load(db, key, mode)? {
            self.db_mut(db).note_absent(key);
        }
        Ok(())
    }

    /// Loads `key` only if its value is at `location`.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn load_if_at(&mut self, db: u8, key: &[u8], location: Location) -> Result<(), ReadError> {
        let loaded_bytes = self.db_mut(db).load_if_at(key, location)?;
        self.count_load(db, loaded_bytes);
        Ok(())
    }

    /// Adds the newest entry that the files have for a key to the index, if the key is cold.
    pub(crate) fn admit(&mut self, db: u8, hash: u64, entry: &[u8]) -> Result<(), Truncated> {
        let loaded_bytes = self.db_mut(db).admit(hash, entry)?;
        self.count_load(db, loaded_bytes);
        Ok(())
    }

    /// Loads the cold keys with these hashes, which are in the order of the files. Of several keys with one hash, some may stay cold.
    ///
    /// # Errors
    /// A file cannot be read. The older files are not searched then, because it may have replaced their entries.
    pub(crate) fn load_sorted(&mut self, db: u8, hashes: &[u64]) -> Result<(), FileError> {
        let files = self.db(db).key_files().cloned().unwrap_or_default();
        let mut missing = hashes.to_vec();
        for file in files.iter().rev() {
            if missing.is_empty() || !self.db(db).has_cold_keys() {
                break;
            }
            let count_before = self.index(db).len();
            let searched = file.search_sorted(&missing, |hash, entry| self.admit(db, hash, entry));
            file.counters().loaded.fetch_add((self.index(db).len() - count_before) as u64, Relaxed);
            let mut found = searched?.into_iter().peekable();
            missing.retain(|hash| found.next_if_eq(hash).is_none());
        }
        Ok(())
    }

    /// Loads some cold keys whose deadlines have passed, so that the timer finds them. Returns whether it has read a block.
    pub fn load_due(&mut self, now: TimeMs) -> bool {
        let mut block_count = 0;
        for db in self.used_dbs() {
            while block_count < DUE_BLOCKS_MAX
                && let Some(keys) = self.db_mut(db).take_due(now).transpose()
            {
                // The store notes damage. A key that cannot be read counts as expired whenever it can be read again.
                let Ok(keys) = keys else { return 0 < block_count };
                for key in &keys {
                    _ = self.load(db, key, ReadMode::Wait);
                }
                block_count += 1;
            }
        }
        0 < block_count
    }

    /// As [`Partition::load`], for the keys with this hash.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn load_by_hash(&mut self, db: u8, hash: u64) -> Result<(), ReadError> {
        if self.dbs.get(usize::from(db)).is_none() || !self.db(db).has_cold_keys() {
            return Ok(());
        }
        let mut keys = Vec::new();
        self.db(db)
            .window_at(point_of(hash))?
            .each(|entry| keys.extend((hash_bytes(entry.key()) == hash).then(|| entry.key().to_vec())));
        Ok(keys.iter().try_for_each(|key| self.load(db, key, ReadMode::Wait).map(drop))?)
    }

    /// Lets the tables catch up with the keys that were loaded. Every [`Place`](values::table::Place) becomes invalid.
    pub fn settle_loads(&mut self) {
        while self.unsettled_dbs != 0 {
            let db = self.db_mut(self.unsettled_dbs.trailing_zeros() as u8);
            db.reserve(db.index().len(), usize::MAX);
            self.unsettled_dbs &= self.unsettled_dbs - 1;
        }
    }

    /// Loads the cold keys that the replay of a flush at `version` deletes, if the files have later ones that it must keep.
    pub(crate) fn load_flushed(&mut self, db: u8, version: Version) -> Result<(), ReadError> {
        if !self.db(db).has_cold_keys_after(version) {
            return Ok(());
        }
        let mut keys = Vec::new();
        self.db(db).each_entry(|entry| keys.extend((entry.version() <= version).then(|| entry.key().to_vec())))?;
        Ok(keys.iter().try_for_each(|key| self.load(db, key, ReadMode::Wait).map(drop))?)
    }

    /// Adds up to `bucket_count` buckets for `count` keys to the table of `db`. Returns whether it may need more. Keys that come in the
    /// order of a scan would crowd the first buckets of a smaller table.
    pub(crate) fn reserve(&mut self, db: u8, count: usize, bucket_count: usize) -> bool {
        self.used_dbs |= 1 << db;
        self.db_mut(db).reserve(count, bucket_count)
    }

    /// Gives a database the files that its root lists. They have markers for the `root_keys`.
    pub(crate) fn adopt_key_files(
        &mut self,
        list: &FileList,
        files: Files,
        since: Mark,
        cold: Totals,
        root_keys: &[Box<[u8]>],
    ) {
        self.may_have_cold_keys |= 0 < cold.key_count;
        self.used_dbs |= 1 << list.db;
        self.db_mut(list.db).adopt_key_files(list, files, since, cold, root_keys);
    }

    /// Has the next writeback write `key`, which is in memory, with its access clock.
    pub(crate) fn note_touched(&mut self, db: u8, key: &[u8]) {
        if self.may_have_cold_keys {
            self.db_mut(db).note_touched(key);
        }
    }

    /// Removes `key` from memory, if the files have it as it is.
    pub fn evict_key(&mut self, db: u8, key: &[u8]) {
        if let Some(evicted) = self.db_mut(db).evict_key(key) {
            self.may_have_cold_keys = true;
            free(evicted, &self.pager, &mut self.garbage);
        }
    }

    /// Evicts some idle keys of `db`. Returns whether most of the keys that it has seen were changed, and so had to stay.
    pub(crate) fn evict_idle_keys(&mut self, db: u8, clock: &AccessClock) -> bool {
        self.dbs[usize::from(db)].evict_idle_keys(clock, |evicted| {
            self.may_have_cold_keys = true;
            free(evicted, &self.pager, &mut self.garbage);
        })
    }

    /// The access clocks that the key files of `db` may lack, if there are any. Reads every key in memory.
    pub fn save_access(&self, db: u8) -> Option<SavedAccess> {
        self.db(db).save_access(self.version)
    }

    /// Gives the keys of `db` their saved clocks, if that database exists. Returns the memory that it keeps for the cold ones.
    pub fn restore_access(&mut self, db: u8, saved: SavedAccess) -> usize {
        self.dbs.get_mut(usize::from(db)).map_or(0, |database| database.restore_access(saved))
    }
}
