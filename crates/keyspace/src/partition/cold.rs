//! Cold keys: those that only the [key files](crate::key_file) have.
//!
//! ```text
//! in the index? ─ no ─► noted? ─ no ─► the newest file that has the key ─► an entry is *admitted* to the index
//! ```
//! Whatever looks a key up or changes it [loads](Partition::load) it first. From then on it is a key like any other.
//!
//! Invariant: a load moves no other entry, so a [`Place`] stays valid.
//!
//! Deliberately not here: scans (`window.rs`).

use super::changes::{Filed, Note};
use super::{Db, Expiring, Partition, fields_deadline, home_bytes};
use crate::index::access::AccessClock;
use crate::index::entry::{EntryRef, Stored};
use crate::index::{Copies, Purpose};
use crate::key_file::entry::{FiledEntry, due_of};
use crate::key_file::{FileError, INLINE_BYTES_MAX, KeyFile, NEVER, Totals};
use base::{TimeMs, Truncated, Version};
use env::ReadMode;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use values::error::ReadError;
use values::hasher::hash_bytes;
use values::home::{Home, segment_of};
use values::table::{Place, point_of};
use values::value::Kind;

/// One step of an eviction reads one of so many buckets of a table, within these bounds.
const EVICTION_STEPS: usize = 128;
const EVICTION_BUCKETS_MIN: usize = 8;
const EVICTION_BUCKETS_MAX: usize = 64;
/// The timer gets cold keys only while fewer than so many deadlines have passed, and from so many blocks at a time.
const DUE_COUNT_MAX: usize = 32;
const DUE_BLOCKS_MAX: usize = 4;

/// Calls `found` with the newest entry or marker of `key`, if a file has one.
fn search<T>(
    files: &[Arc<KeyFile>],
    (hash, key): (u64, &[u8]),
    mode: ReadMode,
    mut found: impl FnMut(&[u8]) -> Result<T, Truncated>,
) -> Result<Option<T>, FileError> {
    let mut each = |name: &[u8], entry: &[u8]| {
        if name == key { found(entry).map(ControlFlow::Break) } else { Ok(ControlFlow::Continue(())) }
    };
    files.iter().rev().find_map(|file| file.search(hash, mode, &mut each).transpose()).transpose()
}

/// The files in which a key must be searched. It needs no lock.
pub struct Lookup {
    files: Arc<[Arc<KeyFile>]>,
    hash: u64,
}

impl Lookup {
    /// Starts its next read.
    pub fn read_ahead(&self) {
        _ = self.files.iter().rev().any(|file| file.read_ahead(self.hash));
    }

    /// Waits until its blocks are in the page cache. [`Partition::load`] reports what cannot be read.
    pub fn wait(&self, key: &[u8]) {
        _ = search(&self.files, (self.hash, key), ReadMode::Wait, |_| Ok(()));
    }
}

impl Db {
    /// The files, if `key` may be cold.
    fn files_for(&self, hash: u64, key: &[u8]) -> Option<&Filed> {
        let filed = self.filed.as_deref().filter(|filed| 0 < filed.cold.key_count)?;
        let is_known = self.index.peek(hash, key, Purpose::Read).is_some() || filed.absent.as_deref() == Some(key);
        (!is_known && !filed.is_noted(hash, key)).then_some(filed)
    }

    fn fields_deadline(&self, hash: u64, entry: &EntryRef<'_>) -> Option<TimeMs> {
        fields_deadline(entry.stored()).or_else(|| self.spilled_deadline(hash))
    }

    /// Whether the entry can leave memory without a write.
    fn is_evictable(&self, hash: u64, entry: &EntryRef<'_>) -> bool {
        let Some(filed) = self.filed.as_ref().filter(|filed| filed.pass.is_none()) else { return false };
        let is_busy = || {
            matches!(entry.stored(), Stored::Boxed(value) if value.is_paged() || value.kind() == Kind::Queue)
                || self.in_pieces.as_ref().is_some_and(|row| row.is_of_hash(hash))
                || self.conversion.as_ref().is_some_and(|conversion| conversion.is_of_hash(hash))
        };
        filed.since.is_some_and(|since| !since.precedes(entry))
            && !filed.is_noted(hash, entry.key())
            && filed.horizon < due_of(entry.expires(), self.fields_deadline(hash, entry))
            && !(entry.is_boxed() && is_busy())
    }
}

impl Partition {
    /// Whether any key of `db` is cold.
    #[inline]
    pub fn has_cold_keys(&self, db: u8) -> bool {
        self.cold(db).is_some()
    }

    /// The totals of the cold keys of `db`, if it has any.
    #[inline]
    pub fn cold(&self, db: u8) -> Option<&Totals> {
        self.dbs[usize::from(db)].filed.as_ref().map(|filed| &filed.cold).filter(|cold| 0 < cold.key_count)
    }

    /// The keys of `db`, in memory or not. That includes expired ones that are not removed yet.
    #[inline]
    pub fn entry_count(&self, db: u8) -> usize {
        self.index(db).len() + self.cold(db).map_or(0, |cold| cold.key_count as usize)
    }

    /// Whether the value of an entry of `db` leaves memory together with its key, instead of being spilled.
    pub fn leaves_with_key(&self, db: u8, entry: &EntryRef<'_>) -> bool {
        self.has_cold_keys(db) && entry.heap_bytes() <= INLINE_BYTES_MAX
    }

    /// The search that a [load](Partition::load) of `key` would need, if any.
    pub fn lookup(&self, db: u8, key: &[u8]) -> Option<Lookup> {
        let hash = self.has_cold_keys(db).then(|| hash_bytes(key))?;
        let files = Arc::clone(&self.dbs[usize::from(db)].files_for(hash, key)?.files);
        for file in files.iter() {
            file.prefetch(hash);
        }
        Some(Lookup { files, hash })
    }

    /// Whether `key` is known to be cold. Only assertions ask, because it reads the files.
    pub(crate) fn is_cold(&self, db: u8, key: &[u8]) -> bool {
        let is_entry = |entry: &[u8]| FiledEntry::read(entry).map(|entry| entry.is_some());
        self.lookup(db, key).is_some_and(|lookup| {
            matches!(search(&lookup.files, (lookup.hash, key), ReadMode::NoWait, is_entry), Ok(Some(true)))
        })
    }

    /// Reads `key` into the index if it is cold. Returns whether it was.
    ///
    /// # Cost
    /// A filter for each file, and nearly always one read if the key exists and none if it does not.
    ///
    /// # Errors
    /// A file cannot be read, or with `ReadMode::NoWait`, is not in the page cache.
    pub fn load(&mut self, db: u8, key: &[u8], mode: ReadMode) -> Result<bool, FileError> {
        let Some(Lookup { files, hash }) = self.lookup(db, key) else { return Ok(false) };
        let is_loaded = search(&files, (hash, key), mode, |entry| self.admit(db, hash, entry))? == Some(true);
        if is_loaded {
            files[0].counters().loaded.fetch_add(1, Relaxed);
        } else if let Some(filed) = &mut self.dbs[usize::from(db)].filed {
            let absent = filed.absent.get_or_insert_default();
            absent.clear();
            absent.extend_from_slice(key);
        }
        Ok(is_loaded)
    }

    /// As [`Partition::load`], for a command that has waited and will look the key up again. If the key does not exist, that is noted.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn load_for_retry(&mut self, db: u8, key: &[u8], mode: ReadMode) -> Result<(), FileError> {
        if self.lookup(db, key).is_some()
            && !self.load(db, key, mode)?
            && let Some(filed) = &mut self.dbs[usize::from(db)].filed
        {
            filed.note(hash_bytes(key), key, Note::Absent);
        }
        Ok(())
    }

    /// As [`Partition::load`], for the keys with this hash.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn load_by_hash(&mut self, db: u8, hash: u64) -> Result<(), ReadError> {
        if self.dbs.get(usize::from(db)).is_none() || !self.has_cold_keys(db) {
            return Ok(());
        }
        let mut keys = Vec::new();
        self.window_at(db, point_of(hash))?
            .each(|entry| keys.extend((hash_bytes(entry.key()) == hash).then(|| entry.key().to_vec())));
        Ok(keys.iter().try_for_each(|key| self.load(db, key, ReadMode::Wait).map(drop))?)
    }

    /// A copy of the cold key with this hash, if there is one and it can be read. It costs as much as a [load](Partition::load).
    pub(crate) fn copy_cold(&self, db: u8, hash: u64) -> Option<Box<Copies>> {
        let this = &self.dbs[usize::from(db)];
        let filed = this.filed.as_ref().filter(|filed| 0 < filed.cold.key_count)?;
        let mut copies = Box::<Copies>::default();
        let mut each = |key: &[u8], entry: &[u8]| -> Result<ControlFlow<()>, Truncated> {
            if hash_bytes(key) != hash {
                return Ok(ControlFlow::Continue(()));
            }
            if let Some(mut entry) = FiledEntry::read(entry)?.filter(|_| this.files_for(hash, key).is_some()) {
                if let Some(saved) = &filed.saved_access {
                    saved.apply(hash, &mut entry.meta);
                }
                copies.push(key, entry.payload()?, &entry.meta);
            }
            Ok(ControlFlow::Break(()))
        };
        filed.files.iter().rev().find_map(|file| file.search(hash, ReadMode::Wait, &mut each).transpose())?.ok()?;
        Some(copies)
    }

    /// Loads `key` only if its value is at `home`.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn load_if_at(&mut self, db: u8, key: &[u8], home: Home) -> Result<(), ReadError> {
        let lookup = self.has_cold_values_in(db, segment_of(home)).then(|| self.lookup(db, key)).flatten();
        let Some(Lookup { files, hash }) = lookup else { return Ok(()) };
        search(&files, (hash, key), ReadMode::Wait, |entry| {
            let is_there = FiledEntry::read(entry)?.is_some_and(|entry| entry.meta.home == home);
            if is_there { self.admit(db, hash, entry) } else { Ok(false) }
        })?;
        Ok(())
    }

    /// Whether a cold key of `db` has its value in this segment.
    pub fn has_cold_values_in(&self, db: u8, segment: u32) -> bool {
        let mut has_any = false;
        self.cold(db).inspect(|cold| cold.live.each(&mut |live, _| has_any |= live == segment));
        has_any
    }

    /// Adds the newest entry that the files have for a key to the index, if the key is cold. Returns whether it did.
    pub(crate) fn admit(&mut self, db: u8, hash: u64, entry: &[u8]) -> Result<bool, Truncated> {
        let this = &mut self.dbs[usize::from(db)];
        let Some(mut entry) = FiledEntry::read(entry)?.filter(|entry| this.files_for(hash, entry.key).is_some()) else {
            return Ok(false);
        };
        if let Some(saved) = this.filed.as_mut().and_then(|filed| filed.saved_access.as_mut()) {
            saved.load(hash, &mut entry.meta);
        }
        let place = this.index.insert_unmoved(hash, entry.key, entry.payload()?, &entry.meta);
        this.set_deadline(hash, Expiring::Key, None, entry.meta.expires);
        this.set_deadline(hash, Expiring::Fields, None, entry.fields);
        this.keep_spilled_deadline(hash, entry.fields.filter(|_| entry.meta.home.is_known()));
        let (admitted, filed) = (this.index.entry(place), this.filed.as_mut().expect("the key was cold"));
        this.live.add(admitted.home(), home_bytes(&admitted));
        filed.cold.remove(&admitted, entry.fields.is_some());
        if filed.cold.key_count == 0 {
            filed.saved_access = None;
            filed.files.iter().for_each(|file| file.release());
        }
        if let Some(pass) = filed.pass.as_mut().filter(|pass| point_of(hash) < pass.point) {
            pass.loaded.add(&admitted, entry.fields.is_some());
        }
        self.pager.headroom().take(admitted.heap_bytes());
        self.unsettled_dbs |= 1 << db;
        Ok(true)
    }

    /// Adds up to `bucket_count` buckets for `count` keys to the table of `db`. Returns whether it may need more. Keys that come in the
    /// order of a scan would crowd the first buckets of a smaller table.
    pub(crate) fn reserve(&mut self, db: u8, count: usize, bucket_count: usize) -> bool {
        self.used_dbs |= 1 << db;
        self.dbs[usize::from(db)].index.grow(count, bucket_count)
    }

    /// Lets the tables catch up with the keys that were loaded. Every [`Place`] becomes invalid.
    pub fn settle_loads(&mut self) {
        while self.unsettled_dbs != 0 {
            let index = &mut self.dbs[self.unsettled_dbs.trailing_zeros() as usize].index;
            index.grow(index.len(), usize::MAX);
            self.unsettled_dbs &= self.unsettled_dbs - 1;
        }
    }

    /// Removes `key` from memory, if the files have it as it is.
    pub fn evict_key(&mut self, db: u8, key: &[u8]) {
        let (this, hash) = (&self.dbs[usize::from(db)], hash_bytes(key));
        if let Some((place, _)) = this.index.find_entry(hash, key).filter(|(_, entry)| this.is_evictable(hash, entry)) {
            self.evict_at(db, hash, place);
        }
    }

    fn evict_at(&mut self, db: u8, hash: u64, place: Place) {
        self.may_have_cold_keys = true;
        let this = &mut self.dbs[usize::from(db)];
        let entry = this.index.entry(place);
        let (has_fields, bytes) = (this.fields_deadline(hash, &entry).is_some(), entry.heap_bytes());
        let filed = this.filed.as_mut().expect("the files have it");
        filed.cold.add(&entry, has_fields);
        filed.absent = None;
        if let Some(saved) = &mut filed.saved_access {
            saved.unload(hash, entry.access());
        }
        filed.files[0].counters().evicted.fetch_add(1, Relaxed);
        this.forget(hash, place);
        let value = this.index.remove(place);
        self.pager.headroom().give(bytes);
        self.garbage.extend(value.filter(|value| super::is_garbage(value)).map(super::Garbage::Value));
    }

    /// Advances the hand of `db`, and evicts the half of the unchanged keys there that has been idle longer. Returns whether most keys
    /// there were changed.
    pub(crate) fn evict_idle_keys(&mut self, db: u8, clock: &AccessClock) -> bool {
        let this = &self.dbs[usize::from(db)];
        let Some(filed) = &this.filed else { return true };
        let bucket_count = (this.index.len() / 7 / EVICTION_STEPS).clamp(EVICTION_BUCKETS_MIN, EVICTION_BUCKETS_MAX);
        self.prefetch_buckets(db, filed.hand, bucket_count);
        let (mut cursor, mut victims, mut seen_count) = (filed.hand, Vec::new(), 0);
        let mut has_wrapped = cursor == 0;
        for step in 1.. {
            cursor = this.index.scan(cursor, |entry| {
                let hash = hash_bytes(entry.key());
                seen_count += 1;
                victims.extend(
                    this.is_evictable(hash, &entry).then(|| (clock.coldness(entry.access()), hash, entry.block())),
                );
            });
            if (bucket_count <= step && 0 < seen_count) || cursor == 0 && (0 < seen_count || has_wrapped) {
                break;
            }
            has_wrapped |= cursor == 0;
        }
        let is_mostly_changed = 2 * victims.len() < seen_count || this.index.len() < filed.notes.len();
        if let Some(filed) = &mut self.dbs[usize::from(db)].filed {
            filed.hand = cursor;
            // The keys that are still cold would have left memory by now, and lost their clocks.
            filed.saved_access = None;
        }
        victims.sort_unstable_by_key(|(coldness, ..)| std::cmp::Reverse(*coldness));
        for (_, hash, block) in &victims[..victims.len().div_ceil(2)] {
            let place =
                self.index(db).table().find(*hash, |slot| crate::index::entry::Slot(slot).address() == block.as_ptr());
            self.evict_at(db, *hash, place.expect("an eviction moves no block"));
        }
        is_mostly_changed
    }

    /// The earliest deadline that a cold key may have.
    pub(super) fn cold_deadline(db: &Db) -> Option<TimeMs> {
        let filed = db.filed.as_ref().filter(|filed| 0 < filed.cold.expiring_count + filed.cold.fields_count)?;
        filed.files.iter().map(|file| file.due()).min().filter(|due| *due != NEVER)
    }

    /// Loads some cold keys whose deadlines have passed, so that the timer finds them. Returns whether it has read a block.
    pub fn load_due(&mut self, now: TimeMs) -> bool {
        let mut block_count = 0;
        for db in self.used_dbs() {
            while block_count < DUE_BLOCKS_MAX
                && let this = &mut self.dbs[usize::from(db)]
                && Partition::cold_deadline(this).is_some_and(|due| due <= now)
                && !this.has_passed(DUE_COUNT_MAX, now)
                && let Some(filed) = &mut this.filed
            {
                filed.horizon = filed.horizon.max(now);
                let file = filed.files.iter().min_by_key(|file| file.due()).expect("one of them is due");
                // The store notes damage. A key that cannot be read counts as expired whenever it can be read again.
                let Ok(keys) = file.take_due(now) else { return 0 < block_count };
                for key in &keys {
                    _ = self.load(db, key, ReadMode::Wait);
                }
                block_count += 1;
            }
        }
        0 < block_count
    }

    /// Loads the cold keys that the replay of a flush at `version` deletes, if the files have later ones that it must keep.
    pub(crate) fn load_flushed(&mut self, db: u8, version: Version) -> Result<(), ReadError> {
        if !self.has_cold_keys_after(db, version) {
            return Ok(());
        }
        let mut keys = Vec::new();
        self.each_entry(db, |entry| keys.extend((entry.version() <= version).then(|| entry.key().to_vec())))?;
        Ok(keys.iter().try_for_each(|key| self.load(db, key, ReadMode::Wait).map(drop))?)
    }

    /// Whether a cold key of `db` may have a later version.
    pub(crate) fn has_cold_keys_after(&self, db: u8, version: Version) -> bool {
        self.has_cold_keys(db) && version < self.newest_filed(db)
    }

    /// The highest version in the files of `db`.
    pub(crate) fn newest_filed(&self, db: u8) -> Version {
        self.dbs[usize::from(db)].filed.as_ref().map_or(Version(0), |filed| filed.newest)
    }
}
