//! The parts of the search indexes that a database owns (ADR 0090). A flush, its undo and a reload move them with the keys.
//!
//! ```text
//! a write ─► notes its key ─► the end of the batch indexes it ─► value not in memory? ─► it waits for `catch_up`
//! ```
//! A new part is *built* by a scan, while writes index themselves. So a part can be added at any time.
//!
//! Deliberately not here: which definitions there are (`partition/indexes.rs`).
//!
//! Invariant: in a built part, a document differs from its key only if that key is noted, waits, or has reached its deadline. Reading
//! a document leaves its key where it is.

use super::{Database, has_expired};
use crate::index::entry::{EntryRef, Stored};
use crate::record::fetch::{self, Spilled};
use base::codec::put_bytes;
use base::{PartitionId, Reader, TimeMs};
use env::ReadMode;
use journal::Journal;
use search::{Definition, Document, HashFields, Index, KeyType};
use std::collections::BTreeSet;
use std::sync::Arc;
use values::databases::TOPOLOGY_KEY;
use values::error::Stop;
use values::hash::Hash;
use values::hasher::hash_bytes;
use values::pages::catch_unreadable;
use values::table::{Place, point_of};
use values::value::{Kind, Value};

/// The keys in one step of a scan that has cold keys.
const SCANNED_COUNT: usize = 64;
/// The work for a document: for itself, for each so many of its bytes, and for waiting for the disk. A unit takes about a microsecond.
const DOCUMENT_WORK: usize = 2;
const BYTES_PER_WORK: usize = 64;
const DISK_WORK: usize = 100;
/// A larger buffer of notes is freed after its batch.
const KEPT_NOTES_BYTES_MAX: usize = 4 << 10;
/// A smaller part is freed under the lock, so that a transaction that changes many definitions does not collect them.
const FREED_AT_ONCE_BYTES_MAX: usize = 4 << 10;
/// About the memory of a waiting key.
const WAITING_BYTES: usize = 96;

/// The definitions of the indexes of one database.
pub type Definitions = Arc<[Arc<Definition>]>;

/// How far a part of an index is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IndexState {
    /// The scan continues at this cursor.
    Building(u64),
    /// The scan has ended.
    Built,
    /// The node has no memory for it. It is empty, and ignores writes.
    Discarded,
}

struct IndexPart {
    index: Index,
    state: IndexState,
    /// Its share of [`Indexes::bytes`].
    bytes: usize,
}

/// The parts of all indexes of a database.
pub(super) struct Indexes {
    definitions: Definitions,
    /// One for each definition.
    parts: Vec<IndexPart>,
    /// The keys that the running batch has written, each after its length, and where the last one begins.
    notes: Vec<u8>,
    last_note: usize,
    /// The written keys whose values were not in memory.
    waiting: BTreeSet<Box<[u8]>>,
    bytes: usize,
}

/// Where the values of a database are that have left memory.
#[derive(Clone, Copy)]
pub struct Storage<'a> {
    /// The journal.
    pub journal: &'a Journal,
    /// The partition of the database.
    pub partition: PartitionId,
    /// Its physical number.
    pub db: u8,
}

struct LiveFields<'a>(&'a Hash, TimeMs);

impl HashFields for LiveFields<'_> {
    fn read(&self, name: &[u8], read: &mut dyn FnMut(&[u8])) {
        self.0.with_field(name, |field| (!has_expired(field.expires, self.1)).then(|| read(field.value)));
    }

    fn each(&self, each: &mut dyn FnMut(&[u8], &[u8]) -> bool) {
        use std::ops::ControlFlow::{Break, Continue};
        _ = self.0.visit(0, |field| {
            if has_expired(field.expires, self.1) || each(field.name, field.value) { Continue(()) } else { Break(()) }
        });
    }
}

fn key_type_of(entry: &EntryRef<'_>) -> Option<KeyType> {
    match entry.kind() {
        // Earlier releases have stored the AMQP topology as a hash, which needs permissions of its own.
        Kind::Hash if entry.key() != TOPOLOGY_KEY => Some(KeyType::Hash),
        Kind::Json => Some(KeyType::Json),
        _ => None,
    }
}

fn is_in_memory(entry: &EntryRef<'_>) -> bool {
    matches!(entry.stored(), Stored::Boxed(value) if !value.is_paged())
}

/// Calls `read` with the value of a hash or a JSON document, wherever that is. Returns the work.
fn with_value(entry: &EntryRef<'_>, storage: Storage<'_>, read: &mut dyn FnMut(&Value)) -> Result<usize, Stop> {
    if let Stored::Boxed(value) = entry.stored() {
        catch_unreadable(|| read(value))?;
        return Ok(if value.is_paged() { DISK_WORK } else { value.bytes() / BYTES_PER_WORK });
    }
    let spilled = Spilled::of(storage.partition, storage.db, entry);
    let fetch = |mode| fetch::read(storage.journal, &spilled, mode).ok().flatten();
    let (image, work) = match fetch(ReadMode::NoWait) {
        Some(image) => (image, DOCUMENT_WORK),
        None => (fetch(ReadMode::Wait).ok_or(Stop::Unreadable)?, DISK_WORK),
    };
    read(&Value::decode_image(entry.kind(), &image).map_err(|_| Stop::Unreadable)?);
    Ok(work + image.len() / BYTES_PER_WORK)
}

fn with_document(value: &Value, now: TimeMs, read: &mut dyn FnMut(Document<'_>)) {
    match value {
        Value::Hash(hash) => read(Document::Hash(&LiveFields(hash, now))),
        Value::Json(text) => read(Document::Json(text)),
        _ => {}
    }
}

/// The first expiry after `now`, in a hash whose expired fields have not been removed yet.
fn next_live_expiry(hash: &Hash, now: TimeMs) -> Option<TimeMs> {
    let mut next = None;
    hash.scan_all(|field| next = next.into_iter().chain(field.expires.filter(|at| now < *at)).min());
    next
}

impl IndexPart {
    fn new(definition: &Arc<Definition>, state: IndexState) -> IndexPart {
        IndexPart { index: Index::new(Arc::clone(definition)), state, bytes: 0 }
    }

    #[inline]
    fn covers(&self, key: &[u8]) -> bool {
        self.state != IndexState::Discarded && self.index.definition().covers(key)
    }

    /// Brings `total_bytes` up to date after a change.
    fn count(&mut self, total_bytes: &mut usize) {
        let bytes = self.index.bytes();
        *total_bytes = *total_bytes + bytes - std::mem::replace(&mut self.bytes, bytes);
    }

    fn put(&mut self, entry: &EntryRef<'_>, value: &Value, now: TimeMs) {
        let mut next = None;
        if let Value::Hash(hash) = value {
            next = hash.next_expiry();
            if next.is_some_and(|next| next <= now) {
                if hash.count_expired(now) == hash.len() {
                    return self.index.remove(entry.key());
                }
                next = next_live_expiry(hash, now);
            }
        }
        with_document(value, now, &mut |document| self.index.put(entry.key(), document, entry.expires(), next));
    }
}

impl Indexes {
    #[inline(never)]
    fn note(&mut self, key: &[u8]) {
        let is_last = Reader::new(&self.notes[self.last_note..]).bytes() == Ok(key);
        if !is_last && self.parts.iter().any(|part| part.covers(key)) {
            self.last_note = self.notes.len();
            put_bytes(&mut self.notes, key);
        }
    }

    /// Gives a key its present document in all parts, or in `only` one. Without a `storage`, a value that is not in memory is an error.
    /// Returns the work.
    fn update(
        &mut self,
        key: &[u8],
        entry: Option<EntryRef<'_>>,
        only: Option<usize>,
        storage: Option<Storage<'_>>,
        now: TimeMs,
    ) -> Result<usize, Stop> {
        let entry = entry.filter(|entry| !has_expired(entry.expires(), now));
        let key_type = entry.as_ref().and_then(key_type_of);
        let parts = if let Some(only) = only { &mut self.parts[only..=only] } else { &mut self.parts[..] };
        let has_type = |part: &IndexPart| Some(part.index.definition().key_type()) == key_type;
        let mut is_needed = false;
        for part in parts.iter_mut().filter(|part| part.covers(key)) {
            is_needed |= has_type(part);
            if !has_type(part) {
                part.index.remove(key);
                part.count(&mut self.bytes);
            }
        }
        let Some(entry) = entry.filter(|_| is_needed) else { return Ok(1) };
        let mut put = |value: &Value| {
            for part in parts.iter_mut().filter(|part| has_type(part) && part.covers(key)) {
                part.put(&entry, value, now);
                part.count(&mut self.bytes);
            }
        };
        match (storage, entry.stored()) {
            (Some(storage), _) => with_value(&entry, storage, &mut put).map(|work| DOCUMENT_WORK + work),
            (None, Stored::Boxed(value)) if !value.is_paged() => {
                put(value);
                Ok(DOCUMENT_WORK)
            }
            (None, _) => Err(Stop::Spilled),
        }
    }

    #[inline]
    fn position_of(&self, definition: &Arc<Definition>) -> Option<usize> {
        self.definitions.iter().position(|own| Arc::ptr_eq(own, definition))
    }
}

impl Database {
    /// Notes a key that is being written, if an index may have it.
    #[inline(always)]
    pub(super) fn note_written(&mut self, key: &[u8]) {
        if let Some(indexes) = &mut self.indexes {
            indexes.note(key);
        }
    }

    /// As [`Database::note_written`], for the key at `place`.
    #[inline(always)]
    pub(super) fn note_written_at(&mut self, place: Place) {
        if let Some(indexes) = &mut self.indexes {
            indexes.note(self.index.entry(place).key());
        }
    }

    /// The definitions that its parts follow.
    pub(crate) fn definitions(&self) -> Option<&Definitions> {
        self.indexes.as_ref().map(|indexes| &indexes.definitions)
    }

    /// The memory of its indexes.
    #[inline]
    pub(super) fn indexes_bytes(&self) -> usize {
        self.indexes.as_ref().map_or(0, |indexes| indexes.bytes + indexes.waiting.len() * WAITING_BYTES)
    }

    /// Gives it a part for each definition. Returns the large parts that it no longer needs, to be freed without the lock.
    pub(crate) fn follow(&mut self, definitions: &Definitions) -> Vec<Index> {
        if self.definitions().map_or(definitions.is_empty(), |own| Arc::ptr_eq(own, definitions)) {
            return Vec::new();
        }
        let (mut old, notes, last_note, waiting) =
            self.indexes.take().map_or_else(Default::default, |old| (old.parts, old.notes, old.last_note, old.waiting));
        let first_state = if self.entry_count() == 0 { IndexState::Built } else { IndexState::Building(0) };
        let mut bytes = 0;
        let mut part_for = |definition| {
            let kept = old
                .iter()
                .position(|part| Arc::ptr_eq(part.index.definition(), definition))
                .map(|at| old.swap_remove(at));
            let mut part = IndexPart { bytes: 0, ..kept.unwrap_or_else(|| IndexPart::new(definition, first_state)) };
            part.count(&mut bytes);
            part
        };
        let parts: Vec<IndexPart> = definitions.iter().map(&mut part_for).collect();
        let definitions = Arc::clone(definitions);
        self.indexes =
            (!parts.is_empty()).then(|| Box::new(Indexes { definitions, parts, notes, last_note, waiting, bytes }));
        old.into_iter().filter(|part| FREED_AT_ONCE_BYTES_MAX < part.bytes).map(|part| part.index).collect()
    }

    /// Empties its part of an index, and gives it a state. Returns what it had.
    pub(crate) fn reset_index(&mut self, definition: &Arc<Definition>, state: IndexState) -> Option<Index> {
        let indexes = self.indexes.as_mut()?;
        let position = indexes.position_of(definition)?;
        let old = std::mem::replace(&mut indexes.parts[position], IndexPart::new(definition, state));
        indexes.bytes -= old.bytes;
        indexes.parts[position].count(&mut indexes.bytes);
        Some(old.index)
    }

    /// Its part of an index.
    #[inline]
    pub fn search_index(&self, definition: &Arc<Definition>) -> Option<(&Index, IndexState)> {
        let indexes = self.indexes.as_ref()?;
        indexes.position_of(definition).map(|at| (&indexes.parts[at].index, indexes.parts[at].state))
    }

    /// As [`Database::search_index`]. The caller adds and removes no document.
    #[inline]
    pub(crate) fn search_index_mut(&mut self, definition: &Arc<Definition>) -> Option<&mut Index> {
        let indexes = self.indexes.as_mut()?;
        indexes.position_of(definition).map(|at| &mut indexes.parts[at].index)
    }

    /// Indexes the noted keys whose values are in memory. The others wait.
    #[inline]
    pub(crate) fn index_notes(&mut self, now: TimeMs) {
        let has_cold_keys = self.has_cold_keys();
        let Some(indexes) = self.indexes.as_mut().filter(|indexes| !indexes.notes.is_empty()) else { return };
        let mut notes = std::mem::take(&mut indexes.notes);
        let mut reader = Reader::new(&notes);
        while let Ok(key) = reader.bytes() {
            let entry = self.index.find_entry(hash_bytes(key), key).map(|(_, entry)| entry);
            if (entry.is_none() && has_cold_keys) || indexes.update(key, entry, None, None, now).is_err() {
                indexes.waiting.insert(key.into());
            }
        }
        notes.clear();
        (indexes.notes, indexes.last_note) =
            (if notes.capacity() <= KEPT_NOTES_BYTES_MAX { notes } else { Vec::new() }, 0);
    }

    /// Calls `read` with the entry of a key, which stays cold if it is. Returns the work.
    fn with_entry(
        &self,
        key: &[u8],
        read: &mut dyn FnMut(Option<EntryRef<'_>>) -> Result<usize, Stop>,
    ) -> Result<usize, Stop> {
        let hash = hash_bytes(key);
        if self.hash_to_search(key).is_none() {
            return read(self.index.find_entry(hash, key).map(|(_, entry)| entry));
        }
        let window = self.window_at(point_of(hash)).map_err(|_| Stop::Unreadable)?;
        read(window.find(key)).map(|work| DISK_WORK / 4 + work)
    }

    /// Whether [`Database::read_document`] needs no disk.
    pub(crate) fn is_document_in_memory(&self, key: &[u8]) -> bool {
        self.index.find_entry(hash_bytes(key), key).is_some_and(|(_, entry)| is_in_memory(&entry))
    }

    /// Calls `read` with the document of a key, if it has one.
    pub(crate) fn read_document(
        &self,
        key: &[u8],
        storage: Storage<'_>,
        now: TimeMs,
        read: &mut dyn FnMut(Document<'_>),
    ) -> Result<(), Stop> {
        let mut read_entry = |entry: Option<EntryRef<'_>>| match entry.filter(|entry| key_type_of(entry).is_some()) {
            Some(entry) => with_value(&entry, storage, &mut |value| with_document(value, now, read)),
            None => Ok(0),
        };
        self.with_entry(key, &mut read_entry).map(drop)
    }

    /// Brings its part of an index up to date for `now`, as far as `work` allows, and subtracts what it has done. Returns whether the
    /// part is current, or discarded.
    ///
    /// # Errors
    /// A key that the index may have cannot be read. It goes on waiting.
    #[inline]
    pub(crate) fn catch_up(
        &mut self,
        definition: &Arc<Definition>,
        storage: Storage<'_>,
        now: TimeMs,
        work: &mut usize,
    ) -> Result<bool, Stop> {
        self.index_notes(now);
        let Some((indexes, position)) =
            self.indexes.as_ref().and_then(|indexes| Some((indexes, indexes.position_of(definition)?)))
        else {
            return Ok(false);
        };
        let part = &indexes.parts[position];
        if !matches!(part.state, IndexState::Building(_))
            && indexes.waiting.is_empty()
            && part.index.due_keys(now).next().is_none()
        {
            return Ok(true);
        }
        let mut indexes = self.indexes.take().expect("it was found above");
        let is_current = self.catch_up_part(&mut indexes, position, storage, now, work);
        self.indexes = Some(indexes);
        is_current
    }

    #[inline(never)]
    fn catch_up_part(
        &self,
        indexes: &mut Indexes,
        position: usize,
        storage: Storage<'_>,
        now: TimeMs,
        work: &mut usize,
    ) -> Result<bool, Stop> {
        while let (IndexState::Building(cursor), 1..) = (indexes.parts[position].state, *work) {
            let next = self.scan(cursor, SCANNED_COUNT, |entry| {
                let key = entry.key();
                match indexes.update(key, Some(entry), Some(position), Some(storage), now) {
                    Ok(spent) => *work = work.saturating_sub(spent),
                    Err(_) => _ = indexes.waiting.insert(key.into()),
                }
            });
            *work = work.saturating_sub(1);
            indexes.parts[position].state = match next.map_err(|_| Stop::Unreadable)? {
                0 => IndexState::Built,
                next => IndexState::Building(next),
            };
        }
        let part = &indexes.parts[position];
        let waiting = indexes.waiting.iter().map(|key| &**key);
        let keys: Vec<Box<[u8]>> =
            part.index.due_keys(now).chain(waiting).take(work.saturating_add(1)).map(Box::from).collect();
        let mut is_readable = true;
        for key in keys {
            if *work == 0 {
                return Ok(false);
            }
            let updated = self.with_entry(&key, &mut |entry| indexes.update(&key, entry, None, Some(storage), now));
            *work = work.saturating_sub(*updated.as_ref().unwrap_or(&1));
            is_readable &= updated.is_ok() || !indexes.parts[position].covers(&key);
            if updated.is_ok() {
                indexes.waiting.remove(&key)
            } else {
                indexes.waiting.insert(key)
            };
        }
        if is_readable {
            Ok(!matches!(indexes.parts[position].state, IndexState::Building(_)))
        } else {
            Err(Stop::Unreadable)
        }
    }
}
