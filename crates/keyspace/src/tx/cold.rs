//! Loads the cold keys that a transaction needs (`partition/cold.rs`).
//!
//! The keys that a command names are loaded before its handler runs, and it waits for them without its locks. Any other key is read
//! under the locks when it is first looked up. If that fails, the key counts as absent and is not changed, and the transaction must
//! not be committed; see [`Tx::take_damage`].

use super::{Stop, Tx};
use crate::databases::annotations_db;
use crate::fetch::Spilled;
use crate::partition::Partition;
use env::ReadMode;

/// The most keys that one transaction asks to be fetched.
const MISSING_KEYS_MAX: usize = 1024;
/// The most steps of [`Partition::load_due`] for one count.
const DUE_STEPS_MAX: usize = 4;

impl Tx<'_> {
    /// Makes sure that a key of a physical database is not cold. Returns false if it cannot be read.
    #[inline(always)]
    pub(super) fn load(&mut self, part: usize, db: u8, key: &[u8]) -> bool {
        !self.parts[part].guard.has_cold_keys(db) || self.load_cold(part, db, key)
    }

    #[inline(never)]
    fn load_cold(&mut self, part: usize, db: u8, key: &[u8]) -> bool {
        let id = self.parts[part].id;
        let loaded = self.parts[part].guard.load(db, key, ReadMode::Wait);
        match loaded {
            Ok(true) if self.reads_in_place => self.rare().loaded.push(Spilled::key(id, db, key)),
            Ok(_) => {}
            Err(_) => self.rare().has_failed_lookup = true,
        }
        loaded.is_ok()
    }

    /// The partition of `key` if it is locked, and the physical databases of the key and of its annotation.
    fn places_of(&self, key: &[u8]) -> Option<(usize, [u8; 2])> {
        let part = self.position_of(self.keyspace.partition_of(key)).ok()?;
        let db = self.parts[part].guard.physical(self.db);
        Some((part, [db, annotations_db(db)]))
    }

    /// Loads `key` and its annotation as far as they are in the page cache, and requests a fetch of the rest; see
    /// [`Tx::take_spilled`].
    pub fn load_ahead(&mut self, key: &[u8]) {
        let may_stop = self.keyspace.has_cold_keys() && !self.reads_in_place;
        let Some((part, dbs)) = may_stop.then(|| self.places_of(key)).flatten() else { return };
        let (id, missing_count) = (self.parts[part].id, self.missing_count());
        for db in dbs.into_iter().filter(|_| missing_count < MISSING_KEYS_MAX) {
            if self.parts[part].guard.load(db, key, ReadMode::NoWait).is_err() {
                self.rare().missing.push(Spilled::key(id, db, key));
            }
        }
    }

    /// Loads `key` and its annotation, waiting for the disk.
    ///
    /// # Errors
    /// `Unreadable`.
    pub fn load_key(&mut self, key: &[u8]) -> Result<(), Stop> {
        let Some((part, dbs)) = self.places_of(key) else { return Ok(()) };
        if dbs.into_iter().all(|db| self.load(part, db, key)) {
            return Ok(());
        }
        self.rare().has_failed_lookup = false;
        Err(Stop::Unreadable)
    }

    /// Loads some cold keys of the one locked partition whose deadlines have passed, for [`Tx::remove_expired`]. Returns whether it
    /// has got on.
    pub fn load_due(&mut self) -> bool {
        let partition = &mut self.parts[0].guard;
        let has_read = partition.may_have_cold_keys && partition.load_due(self.now);
        if has_read {
            partition.settle_loads();
        }
        has_read
    }

    /// As [`Tx::load_due`], in all partitions, so that a count omits the cold keys that have just expired. Only while the timer is far
    /// behind does it miss some. All partitions must be locked, or none.
    pub fn load_all_due(&mut self) {
        let (keyspace, now, is_locked) = (self.keyspace, self.now, self.all_locked().is_some());
        let load = |partition: &mut Partition| {
            partition.may_have_cold_keys && (0..DUE_STEPS_MAX).all(|_| partition.load_due(now))
        };
        for id in keyspace.ids().filter(|_| keyspace.has_cold_keys()) {
            _ = if is_locked { load(&mut self.parts[id.index()].guard) } else { load(&mut keyspace.lock(id)) };
        }
    }

    /// Lets the keys that were read under the locks leave memory again, unless they were changed.
    pub(super) fn evict_loaded_keys(&mut self) {
        for key in self.rare.as_mut().map(|rare| std::mem::take(&mut rare.loaded)).unwrap_or_default() {
            if let Ok(part) = self.position_of(key.partition) {
                self.parts[part].guard.evict_key(key.db, &key.key);
                self.parts[part].single_put = None;
            }
        }
    }
}
