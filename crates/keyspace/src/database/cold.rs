//! Cold keys: those that only the [key files](crate::key_file) have.
//!
//! ```text
//! in the index? ─ no ─► dirty? ─ no ─► the newest file that has the key ─► an entry is *admitted* to the index
//! ```
//! Whatever looks a key up or changes it loads it first. From then on it is a key like any other.
//!
//! Invariant: a load moves no other entry, so a [`Place`] stays valid.
//!
//! Deliberately not here: scans (`window.rs`).

use super::changes::{DirtyState, Filed};
use super::{Database, Expiring, Removed};
use crate::index::access::AccessClock;
use crate::index::entry::{EntryRef, Stored};
use crate::index::size::location_bytes;
use crate::index::{Copies, Purpose};
use crate::key_file::entry::{FiledEntry, due_of};
use crate::key_file::{FileError, INLINE_BYTES_MAX, KeyFile, NEVER, Totals};
use base::{TimeMs, Truncated, Version};
use env::ReadMode;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use values::hasher::hash_bytes;
use values::location::{Location, segment_of};
use values::table::{Place, point_of};
use values::value::Kind;

/// One step of an eviction reads one of so many buckets of a table, within these bounds.
const EVICTION_STEPS: usize = 128;
const EVICTION_BUCKETS_MIN: usize = 8;
const EVICTION_BUCKETS_MAX: usize = 64;
/// The timer gets cold keys only while fewer than so many deadlines have passed.
const DUE_COUNT_MAX: usize = 32;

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

    /// Waits until its blocks are in the page cache. A load reports what cannot be read.
    pub fn wait(&self, key: &[u8]) {
        _ = search(&self.files, (self.hash, key), ReadMode::Wait, |_| Ok(()));
    }
}

impl Database {
    /// The files, if `key` may be cold.
    fn files_for(&self, hash: u64, key: &[u8]) -> Option<&Filed> {
        let filed = self.filed.as_deref().filter(|filed| 0 < filed.cold.key_count)?;
        let is_known = self.index.peek(hash, key, Purpose::Read).is_some() || filed.absent.as_deref() == Some(key);
        (!is_known && !filed.is_dirty(hash, key)).then_some(filed)
    }

    /// Whether the entry can leave memory without a write.
    fn is_evictable(&self, hash: u64, entry: &EntryRef<'_>) -> bool {
        let Some(filed) = self.filed.as_ref().filter(|filed| filed.writeback.is_none()) else { return false };
        let is_busy = || {
            matches!(entry.stored(), Stored::Boxed(value) if value.is_paged() || value.kind() == Kind::Queue)
                || self.in_pieces.as_ref().is_some_and(|row| row.is_of_hash(hash))
                || self.conversion.as_ref().is_some_and(|conversion| conversion.is_of_hash(hash))
        };
        filed.since.is_some_and(|since| !since.precedes(entry))
            && !filed.is_dirty(hash, entry.key())
            && filed.horizon < due_of(entry.expires(), self.fields_deadline(entry))
            && !(entry.is_boxed() && is_busy())
    }

    /// Whether any key is cold.
    #[inline]
    pub fn has_cold_keys(&self) -> bool {
        self.cold().is_some()
    }

    /// The totals of the cold keys, if it has any.
    #[inline]
    pub fn cold(&self) -> Option<&Totals> {
        self.filed.as_ref().map(|filed| &filed.cold).filter(|cold| 0 < cold.key_count)
    }

    /// The keys, in memory or not. That includes expired ones that are not removed yet.
    #[inline]
    pub fn entry_count(&self) -> usize {
        self.index.len() + self.cold().map_or(0, |cold| cold.key_count as usize)
    }

    /// Whether the value of an entry leaves memory together with its key, instead of being spilled.
    pub fn leaves_with_key(&self, entry: &EntryRef<'_>) -> bool {
        self.has_cold_keys() && entry.heap_bytes() <= INLINE_BYTES_MAX
    }

    /// The search that a load of `key` would need, if any.
    pub fn lookup(&self, key: &[u8]) -> Option<Lookup> {
        let hash = self.has_cold_keys().then(|| hash_bytes(key))?;
        let files = Arc::clone(&self.files_for(hash, key)?.files);
        for file in files.iter() {
            file.prefetch(hash);
        }
        Some(Lookup { files, hash })
    }

    /// The hash of `key`, if a load of it would search the files.
    pub(crate) fn hash_to_search(&self, key: &[u8]) -> Option<u64> {
        self.has_cold_keys().then(|| hash_bytes(key)).filter(|hash| self.files_for(*hash, key).is_some())
    }

    /// Checks that the files lack a key that the index lacks. That costs as much as a load, unless the last load was for this key.
    ///
    /// # Panics
    /// If the key is cold. A file that cannot be read shows nothing; the load has reported it.
    #[inline]
    pub(super) fn assert_absent(&self, key: &[u8]) {
        if self.has_cold_keys() {
            assert!(!self.is_cold(key), "a cold key is loaded before it is looked up or changed");
        }
    }

    #[inline(never)]
    fn is_cold(&self, key: &[u8]) -> bool {
        let hash = hash_bytes(key);
        let is_entry = |entry: &[u8]| FiledEntry::read(entry).map(|entry| entry.is_some());
        self.files_for(hash, key)
            .is_some_and(|filed| matches!(search(&filed.files, (hash, key), ReadMode::Wait, is_entry), Ok(Some(true))))
    }

    /// Reads `key` into the index if it is cold. Returns the memory that it takes in that case.
    pub(crate) fn load(&mut self, key: &[u8], mode: ReadMode) -> Result<Option<usize>, FileError> {
        let Some(Lookup { files, hash }) = self.lookup(key) else { return Ok(None) };
        let loaded_bytes = search(&files, (hash, key), mode, |entry| self.admit(hash, entry))?.flatten();
        if loaded_bytes.is_some() {
            files[0].counters().loaded.fetch_add(1, Relaxed);
        } else if let Some(filed) = &mut self.filed {
            let absent = filed.absent.get_or_insert_default();
            absent.clear();
            absent.extend_from_slice(key);
        }
        Ok(loaded_bytes)
    }

    /// Remembers until the next writeback that the files lack `key`, as the last load has found.
    pub(crate) fn note_absent(&mut self, key: &[u8]) {
        let filed = self.filed.as_mut().filter(|filed| filed.absent.as_deref() == Some(key));
        filed.expect("only a search shows that a key is absent").set_dirty(hash_bytes(key), key, DirtyState::Absent);
    }

    /// A copy of the cold key with this hash, if there is one and it can be read. It costs as much as a load.
    pub(crate) fn copy_cold(&self, hash: u64) -> Option<Box<Copies>> {
        let filed = self.filed.as_ref().filter(|filed| 0 < filed.cold.key_count)?;
        let mut copies = Box::<Copies>::default();
        let mut each = |key: &[u8], entry: &[u8]| -> Result<ControlFlow<()>, Truncated> {
            if hash_bytes(key) != hash {
                return Ok(ControlFlow::Continue(()));
            }
            if let Some(mut entry) = FiledEntry::read(entry)?.filter(|_| self.files_for(hash, key).is_some()) {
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

    /// As [`Database::load`], but only if the value of `key` is at `location`.
    pub(crate) fn load_if_at(&mut self, key: &[u8], location: Location) -> Result<Option<usize>, FileError> {
        let lookup = self.has_cold_values_in(segment_of(location)).then(|| self.lookup(key)).flatten();
        let Some(Lookup { files, hash }) = lookup else { return Ok(None) };
        let loaded = search(&files, (hash, key), ReadMode::Wait, |entry| {
            let is_there = FiledEntry::read(entry)?.is_some_and(|entry| entry.meta.location == location);
            if is_there { self.admit(hash, entry) } else { Ok(None) }
        });
        loaded.map(Option::flatten)
    }

    /// Whether a cold key has its value in this segment.
    pub fn has_cold_values_in(&self, segment: u32) -> bool {
        let mut has_any = false;
        self.cold().inspect(|cold| cold.live.each(&mut |live, _| has_any |= live == segment));
        has_any
    }

    /// Adds the newest entry that the files have for a key to the index, if the key is cold. Returns the memory that it takes.
    pub(crate) fn admit(&mut self, hash: u64, entry: &[u8]) -> Result<Option<usize>, Truncated> {
        let Some(mut entry) = FiledEntry::read(entry)?.filter(|entry| self.files_for(hash, entry.key).is_some()) else {
            return Ok(None);
        };
        if let Some(saved) = self.filed.as_mut().and_then(|filed| filed.saved_access.as_mut()) {
            saved.load(hash, &mut entry.meta);
        }
        let place = self.index.insert_unmoved(hash, entry.key, entry.payload()?, &entry.meta);
        self.set_deadline(hash, Expiring::Key, None, entry.meta.expires);
        self.set_deadline(hash, Expiring::Fields, None, entry.fields);
        self.keep_spilled_deadline(hash, entry.fields.filter(|_| entry.meta.location.is_known()));
        let (admitted, filed) = (self.index.entry(place), self.filed.as_mut().expect("the key was cold"));
        self.live.add(admitted.location(), location_bytes(&admitted));
        filed.cold.remove(&admitted, entry.fields.is_some());
        if filed.cold.key_count == 0 {
            filed.saved_access = None;
            filed.files.iter().for_each(|file| file.release());
        }
        if let Some(writeback) = filed.writeback.as_mut().filter(|writeback| point_of(hash) < writeback.point) {
            writeback.loaded.add(&admitted, entry.fields.is_some());
        }
        Ok(Some(admitted.heap_bytes()))
    }

    /// Adds up to `bucket_count` buckets for `count` keys to the table. Returns whether it may need more.
    pub(crate) fn reserve(&mut self, count: usize, bucket_count: usize) -> bool {
        self.index.grow(count, bucket_count)
    }

    /// Removes `key` from memory, if the files have it as it is.
    pub(crate) fn evict_key(&mut self, key: &[u8]) -> Option<Removed> {
        let hash = hash_bytes(key);
        let (place, _) = self.index.find_entry(hash, key).filter(|(_, entry)| self.is_evictable(hash, entry))?;
        Some(self.evict_at(hash, place))
    }

    fn evict_at(&mut self, hash: u64, place: Place) -> Removed {
        let entry = self.index.entry(place);
        let (has_fields, bytes) = (self.fields_deadline(&entry).is_some(), entry.heap_bytes());
        let filed = self.filed.as_mut().expect("the files have it");
        assert!(filed.writeback.is_none(), "no key leaves memory during a writeback, which would count it twice");
        filed.cold.add(&entry, has_fields);
        filed.absent = None;
        if let Some(saved) = &mut filed.saved_access {
            saved.unload(hash, entry.access());
        }
        filed.files[0].counters().evicted.fetch_add(1, Relaxed);
        Removed { value: self.take(hash, place), bytes }
    }

    /// Advances the hand, and evicts the half of the unchanged keys there that has been idle longer. Returns whether most keys
    /// there were changed.
    pub(crate) fn evict_idle_keys(&mut self, clock: &AccessClock, mut evicted: impl FnMut(Removed)) -> bool {
        let Some(filed) = &self.filed else { return true };
        let bucket_count = (self.index.len() / 7 / EVICTION_STEPS).clamp(EVICTION_BUCKETS_MIN, EVICTION_BUCKETS_MAX);
        self.index.prefetch_buckets(filed.hand, bucket_count);
        let (mut cursor, mut victims, mut seen_count) = (filed.hand, Vec::new(), 0);
        let mut has_wrapped = cursor == 0;
        for step in 1.. {
            cursor = self.index.scan(cursor, |entry| {
                let hash = hash_bytes(entry.key());
                seen_count += 1;
                victims.extend(
                    self.is_evictable(hash, &entry).then(|| (clock.coldness(entry.access()), hash, entry.block())),
                );
            });
            if (bucket_count <= step && 0 < seen_count) || cursor == 0 && (0 < seen_count || has_wrapped) {
                break;
            }
            has_wrapped |= cursor == 0;
        }
        let is_mostly_changed = 2 * victims.len() < seen_count || self.index.len() < filed.dirty_keys.len();
        if let Some(filed) = &mut self.filed {
            filed.hand = cursor;
            // The keys that are still cold would have left memory by now, and lost their clocks.
            filed.saved_access = None;
        }
        victims.sort_unstable_by_key(|(coldness, ..)| std::cmp::Reverse(*coldness));
        for (_, hash, block) in &victims[..victims.len().div_ceil(2)] {
            let place =
                self.index.table().find(*hash, |slot| crate::index::entry::Slot(slot).address() == block.as_ptr());
            evicted(self.evict_at(*hash, place.expect("an eviction moves no block")));
        }
        is_mostly_changed
    }

    /// The earliest deadline that a cold key may have.
    pub(super) fn cold_deadline(&self) -> Option<TimeMs> {
        let filed = self.filed.as_ref().filter(|filed| 0 < filed.cold.expiring_count + filed.cold.fields_count)?;
        filed.files.iter().map(|file| file.due()).min().filter(|due| *due != NEVER)
    }

    /// Reads one block with cold keys whose deadlines have passed, and returns those keys. `None` if there is none, or if the timer has
    /// enough to do.
    pub(crate) fn take_due(&mut self, now: TimeMs) -> Result<Option<Vec<Box<[u8]>>>, FileError> {
        let is_due = self.cold_deadline().is_some_and(|due| due <= now) && !self.has_passed(DUE_COUNT_MAX, now);
        let Some(filed) = self.filed.as_mut().filter(|_| is_due) else { return Ok(None) };
        filed.horizon = filed.horizon.max(now);
        filed.files.iter().min_by_key(|file| file.due()).expect("one of them is due").take_due(now).map(Some)
    }

    /// Whether a cold key may have a later version.
    pub(crate) fn has_cold_keys_after(&self, version: Version) -> bool {
        self.has_cold_keys() && version < self.newest_filed()
    }

    /// The highest version in the files.
    pub(crate) fn newest_filed(&self) -> Version {
        self.filed.as_ref().map_or(Version(0), |filed| filed.newest)
    }
}
