//! What the [key files](crate::key_file) of a database lack.
//!
//! A write costs nothing here: an entry has changed if its version or its location is newer than the start of the last writeback. Only a
//! key whose entry cannot show that is listed as *dirty*, above all one that was removed. If the dirty keys become too many while no key is
//! cold, the files are given up, and the next writeback writes the whole database.
//!
//! A key's access clock is not a change, so a file has that of its last write or `TOUCH`. A clean stop saves the
//! clocks separately (`saved_access.rs`).
//!
//! Invariants:
//! - An entry that is neither newer than the mark, nor dirty, nor paged is in the files as it is in memory, with the same location.
//! - `cold` has the totals of the keys that the files have, and that are neither in the index nor dirty.

use super::{Database, SavedAccess};
use crate::index::Index;
use crate::index::entry::{Entry, Meta, Payload};
use crate::index::size::KeptSize;
use crate::key_file::{FileList, Files, KeyFile, Totals};
use base::{TimeMs, Version};
use journal::Position;
use std::sync::Arc;
use values::hasher::hash_bytes;
use values::location::Location;
use values::value::Kind;

/// While no key is cold, there may be one dirty key for so many keys, and `DIRTY_COUNT_MIN` more.
const KEYS_PER_DIRTY_KEY: usize = 8;
const DIRTY_COUNT_MIN: usize = 32;
/// So many entries of a database are read to estimate how many have changed.
const SAMPLE_COUNT: u64 = 256;

/// The start of a writeback.
#[derive(Clone, Copy)]
pub(crate) struct Mark {
    pub version: Version,
    pub start: Position,
}

impl Mark {
    /// Whether the entry was written or moved since.
    #[inline]
    pub fn precedes(self, entry: &Entry) -> bool {
        self.version < entry.version() || self.precedes_location(entry.location())
    }

    #[inline]
    fn precedes_location(self, location: Location) -> bool {
        location.is_known() && self.start <= Position::unpack(location.0)
    }
}

/// What the files have under a key that is dirty.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DirtyState {
    /// Perhaps an entry that no longer counts.
    Stale,
    /// No entry.
    Absent,
    /// As `Stale`, until the running writeback ends. It has written the key as it is.
    Written,
    /// The same for a key that it has replaced with a marker, because the root has it.
    Held,
}

impl DirtyState {
    /// A dirty key is an entry without a value, whose access clock has its state.
    pub fn of(access: u32) -> DirtyState {
        [DirtyState::Stale, DirtyState::Absent, DirtyState::Written, DirtyState::Held][access as usize]
    }
}

/// The writeback that runs in a database.
pub(super) struct Progress {
    /// Its start. `None` if the next writeback must write all keys that are in memory.
    pub mark: Option<Mark>,
    /// It has passed the keys before this point of a scan.
    pub point: u64,
    /// The keys that were cold when it passed them, and were loaded since.
    pub loaded: Totals,
}

/// The key files of one database, and how it differs from them.
pub(super) struct Filed {
    pub files: Files,
    /// `None` if all keys in memory count as changed.
    pub since: Option<Mark>,
    pub dirty_keys: Index,
    pub cold: Totals,
    /// The highest version in the files.
    pub newest: Version,
    pub writeback: Option<Progress>,
    /// The cold keys that were due by this time may have been loaded for the timer. They must not leave again.
    pub horizon: TimeMs,
    /// The cursor of the eviction.
    pub hand: u64,
    /// The clocks that the cold keys had before a restart.
    pub saved_access: Option<SavedAccess>,
    /// The last key that a search has not found. A command looks its key up several times.
    pub absent: Option<Vec<u8>>,
}

impl Filed {
    pub fn new() -> Box<Filed> {
        Box::new(Filed {
            files: Files::default(),
            since: None,
            dirty_keys: Index::default(),
            cold: Totals::default(),
            newest: Version(0),
            writeback: None,
            horizon: TimeMs(i64::MIN),
            hand: 0,
            saved_access: None,
            absent: None,
        })
    }

    /// The memory that it takes.
    pub fn bytes(&self) -> usize {
        self.dirty_keys.value_bytes()
            + self.dirty_keys.table_bytes()
            + self.files.iter().map(|file| file.bytes()).sum::<usize>()
            + self.saved_access.as_ref().map_or(0, SavedAccess::bytes)
    }

    #[inline]
    pub fn is_dirty(&self, hash: u64, key: &[u8]) -> bool {
        self.dirty_keys.find(hash, key).is_some()
    }

    pub fn set_dirty(&mut self, hash: u64, key: &[u8], state: DirtyState) {
        if let Some(place) = self.dirty_keys.find(hash, key) {
            return self.dirty_keys.touch(place, state as u32);
        }
        let meta = Meta {
            version: Version(0),
            location: Location::NONE,
            expires: None,
            revision: 1,
            access: state as u32,
            size: KeptSize::NONE,
        };
        self.dirty_keys.insert(hash, key, Payload::Spilled { kind: Kind::String, value_bytes: 0 }, &meta);
    }
}

impl Database {
    /// Notes that the entry which the files may have for `key` no longer counts.
    #[inline]
    pub(super) fn note_stale(&mut self, hash: u64, key: &[u8]) {
        if self.filed.is_some() {
            self.note_stale_in_files(hash, key);
        }
    }

    fn note_stale_in_files(&mut self, hash: u64, key: &[u8]) {
        let Some(filed) = &mut self.filed else { return };
        let needs_files = filed.writeback.is_some() || 0 < filed.cold.key_count;
        if !needs_files && DIRTY_COUNT_MIN + self.index.len() / KEYS_PER_DIRTY_KEY <= filed.dirty_keys.len() {
            self.filed = None;
        } else if filed.writeback.is_some() || filed.files.iter().any(|file| file.may_have(hash)) {
            filed.set_dirty(hash, key, DirtyState::Stale);
        }
    }

    /// The same for a key that gets another location in a replay. That can be an earlier one than the files have.
    pub(super) fn note_relocated(&mut self, key: &[u8], location: Location) {
        let mark = self
            .filed
            .as_ref()
            .and_then(|filed| filed.writeback.as_ref().and_then(|writeback| writeback.mark).or(filed.since));
        if mark.is_some_and(|mark| !mark.precedes_location(location)) {
            self.note_stale(hash_bytes(key), key);
        }
    }

    /// The key files, oldest first.
    pub fn key_files(&self) -> Option<&Arc<[Arc<KeyFile>]>> {
        self.filed.as_ref().map(|filed| &filed.files)
    }

    /// Has the next writeback write `key`, which is in memory, with its access clock.
    pub(crate) fn note_touched(&mut self, key: &[u8]) {
        self.note_stale(hash_bytes(key), key);
    }

    /// Gives up the files, and with them the cold keys. If it has any, its search indexes must be built again.
    pub(crate) fn drop_key_files(&mut self) {
        if self.has_cold_keys() {
            self.indexes = None;
        }
        self.filed = None;
    }

    /// Lets go of the files of a flushed database, so that they can be removed before its memory is freed.
    pub(crate) fn release_key_files(&mut self) {
        if let Some(filed) = &mut self.filed {
            filed.files = Files::default();
        }
    }

    /// The memory of the dirty keys, which its next writeback frees.
    pub(crate) fn dirty_bytes(&self) -> usize {
        let dirty_keys = self.filed.as_ref().map(|filed| &filed.dirty_keys);
        dirty_keys
            .filter(|dirty_keys| !dirty_keys.is_empty())
            .map_or(0, |dirty_keys| dirty_keys.value_bytes() + dirty_keys.table_bytes())
    }

    pub(crate) fn resident_keys(&self) -> Vec<Box<[u8]>> {
        let mut keys = Vec::new();
        self.index.each(|entry| keys.push(entry.key().into()));
        keys
    }

    /// Takes the files that its root lists. They have markers for the `root_keys`.
    pub(crate) fn adopt_key_files(
        &mut self,
        list: &FileList,
        files: Files,
        since: Mark,
        cold: Totals,
        root_keys: &[Box<[u8]>],
    ) {
        let mut filed = Box::new(Filed { files, since: Some(since), cold, newest: list.newest, ..*Filed::new() });
        for key in root_keys {
            filed.set_dirty(hash_bytes(key), key, DirtyState::Absent);
        }
        self.filed = Some(filed);
    }

    /// Replaces the `merged` files by `new`, if it still has them. Returns whether it did.
    pub(crate) fn replace_key_files(&mut self, merged: &[Arc<KeyFile>], new: Option<Arc<KeyFile>>) -> bool {
        let Some(filed) = &mut self.filed else { return false };
        let Some(first) = filed.files.iter().position(|file| Arc::ptr_eq(file, &merged[0])) else { return false };
        let is_same = |(own, merged)| Arc::ptr_eq(own, merged);
        assert!(filed.files[first..].iter().zip(merged).all(is_same), "merged files are consecutive");
        let (before, after) = (&filed.files[..first], &filed.files[first + merged.len()..]);
        filed.files = before.iter().cloned().chain(new).chain(after.iter().cloned()).collect();
        true
    }

    /// Has the next writeback write all keys that are in memory. If none is cold, it gives up the files.
    pub fn forget_changes(&mut self) {
        if let Some(filed) = &mut self.filed {
            filed.since = None;
            filed.writeback.iter_mut().for_each(|writeback| writeback.mark = None);
        }
    }

    /// The files, if its next writeback would keep them although no key is cold.
    pub fn optional_key_files(&self) -> Option<&Arc<[Arc<KeyFile>]>> {
        let filed = self.filed.as_ref()?;
        (filed.since.is_some() && filed.cold.key_count == 0).then_some(&filed.files)
    }

    /// Whether a third of the entries in the files would be dead after the next writeback.
    ///
    /// # Cost
    /// Reads a few hundred entries.
    pub fn would_be_wasteful(&self) -> bool {
        let Database { index, filed: Some(filed), .. } = self else { return false };
        let (mut cursor, mut seen_count, mut changed_count) = (0, 0, 0);
        loop {
            cursor = index.scan(cursor, |entry| {
                seen_count += 1;
                changed_count += u64::from(filed.since.is_none_or(|since| since.precedes(&entry)));
            });
            if cursor == 0 || SAMPLE_COUNT <= seen_count {
                break;
            }
        }
        let (key_count, change_count) =
            (self.entry_count() as u64, index.len() as u64 * changed_count / seen_count.max(1));
        key_count + key_count / 2
            < filed.files.iter().map(|file| file.held.listed.entry_count).sum::<u64>() + change_count
    }
}
