//! Loads the cold keys that a transaction needs (`database/cold.rs`).
//!
//! The keys that a command names are loaded before its handler runs, and it waits for them without its locks. Any other key is read
//! under the locks when it is first looked up. If that fails, the key counts as absent and is not changed, and the transaction must
//! not be committed; see [`Tx::take_damage`].

use super::{FoundKey, Stop, Tx};
use crate::key_file::can_be_cold;
use crate::partition::Partition;
use crate::record::fetch::Spilled;
use env::ReadMode;
use std::ops::ControlFlow;
use values::databases::{annotated_db, annotations_db};

/// The most keys that one transaction loads or asks to be fetched before it runs.
const LOADED_AHEAD_MAX: usize = 1024;
/// A load lengthens a chain of its table. [`Tx::make_room`] lets the tables grow after so many.
const UNSETTLED_COUNT_MAX: usize = 256;
/// The most steps of [`Partition::load_due`] for one count.
const DUE_STEPS_MAX: usize = 4;

impl Tx<'_> {
    /// Makes sure that a key of a physical database is not cold. Returns false if it cannot be read.
    #[inline(always)]
    pub(super) fn load(&mut self, part: usize, db: u8, key: &[u8]) -> bool {
        !self.parts[part].guard.db(db).has_cold_keys() || self.load_cold(part, db, key)
    }

    #[inline(never)]
    fn load_cold(&mut self, part: usize, db: u8, key: &[u8]) -> bool {
        let is_read = self.try_load(part, db, key, ReadMode::Wait);
        if !is_read {
            self.rare().has_failed_lookup = true;
        }
        is_read
    }

    fn try_load(&mut self, part: usize, db: u8, key: &[u8], mode: ReadMode) -> bool {
        let (id, loaded) = (self.parts[part].id, self.parts[part].guard.load(db, key, mode));
        if let Ok(true) = loaded {
            let rare = self.rare.get_or_insert_default();
            rare.loaded.push(Spilled::key(id, db, key));
            rare.unsettled_count += 1;
            if rare.expects_changes && self.is_undoable {
                self.parts[part].guard.spill_loaded(db, key, &mut rare.kept_bytes);
            }
        }
        loaded.is_ok()
    }

    /// Says whether the next step of an undoable transaction will change the keys that it loads. Their values may then be spilled at
    /// once, so it must [read in place](Tx::read_in_place) or need no value.
    #[inline]
    pub fn expect_changes(&mut self, is_expected: bool) {
        if (is_expected && self.is_undoable) || self.rare.is_some() {
            self.rare().expects_changes = is_expected;
        }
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
        let (id, count) =
            (self.parts[part].id, self.rare.as_ref().map_or(0, |rare| rare.loaded.len() + rare.missing.len()));
        for db in dbs.into_iter().filter(|_| count < LOADED_AHEAD_MAX) {
            if !self.try_load(part, db, key, ReadMode::NoWait) {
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

    /// Lets the access clock of `key` survive an eviction (TOUCH). The key then stays in memory until the next writeback has written it,
    /// so this does nothing while memory is short.
    pub fn keep_access(&mut self, found: FoundKey, key: &[u8]) {
        if self.keyspace.has_cold_keys() && !self.is_short_of_memory() {
            self.parts[usize::from(found.part)].guard.note_touched(found.db, key);
        }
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

    /// Loads the annotations of the keys with the first `limit` deadlines, and the keys of such annotations, because an expiry changes
    /// both. Returns the ones for which that fails.
    pub(super) fn load_annotations_due(&mut self, limit: usize) -> Vec<(u8, Vec<u8>)> {
        let (partition, mut due) = (&mut *self.parts[0].guard, Vec::new());
        if partition.may_have_cold_keys && partition.has_annotations() {
            partition.each_expired(self.now, limit, |db, entry, _| {
                due.extend(can_be_cold(db).then(|| (db, entry.key().to_vec())));
                ControlFlow::Continue(())
            });
        }
        let other = |db: u8| annotated_db(db).unwrap_or_else(|| annotations_db(db));
        due.retain(|(db, key)| partition.load(other(*db), key, ReadMode::Wait).is_err());
        due
    }

    /// Whether the tables should grow for the keys that were loaded.
    #[inline]
    pub(super) fn has_unsettled_loads(&self) -> bool {
        self.rare.as_ref().is_some_and(|rare| UNSETTLED_COUNT_MAX <= rare.unsettled_count)
    }

    #[cold]
    pub(super) fn settle_loads(&mut self) {
        (self.last, self.rare().unsettled_count) = (None, 0);
        for part in self.parts.used_mut() {
            part.guard.settle_loads();
            part.single_put = None;
        }
    }

    /// Lets the keys that were read under the locks leave memory again, unless they were changed. Every [`FoundKey`] becomes invalid.
    pub fn evict_loaded_keys(&mut self) {
        self.last = None;
        for key in self.rare.as_mut().map_or_default(|rare| std::mem::take(&mut rare.loaded)) {
            if let Ok(part) = self.position_of(key.partition) {
                self.parts[part].guard.evict_key(key.db, &key.key);
                self.parts[part].single_put = None;
            }
        }
    }
}
