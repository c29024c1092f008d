//! A *writeback* writes the changes of one database as a new key file, while commands go on.
//!
//! ```text
//! each range of the table   a changed entry, a removed key ─► the file
//!                           a queue or a large collection  ─► the root, if there is one; the file gets a marker, once
//! ```
//! Afterwards the files have each key as it was when the writeback came by, which is all that a replay needs (`checkpoint.rs`). The writeback
//! adds up the totals of that state.
//!
//! Invariants: its caller holds [`KeyStore::lock_writebacks`]. No key of the database leaves memory meanwhile.
//!
//! Deliberately not here: what counts as a change (`changes.rs`).

use super::changes::{DirtyState, Filed, Mark, Progress};
use super::{Database, ImageWriter};
use crate::database::{PieceLimits, stays_resident};
use crate::index::entry::{EntryRef, Stored};
use crate::key_file::entry::{due_of, put_entry, put_marker};
use crate::key_file::{FileList, INLINE_BYTES_MAX, KeyFile, KeyStore, NEVER, Totals, Writer, rank_of};
use base::{PartitionId, TimeMs, Version};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use values::hasher::hash_bytes;
use values::pages::Pager;
use values::table::{POINT_END, Place};
use values::value::Kind;

/// A step takes up to so many ranges of so many buckets: about two hundred entries, which take tens of microseconds.
const RANGES_PER_STEP: usize = 8;
const BUCKETS_PER_RANGE: usize = 4;
/// It ends earlier if it has copied this much.
const STEP_BYTES: u64 = 64 << 10;

/// The root of a checkpoint, which takes the entries that a key file cannot have.
pub trait Root {
    /// Adds an entry of `database`, which has the number `db`.
    fn add_entry(&mut self, database: &Database, db: u8, entry: &EntryRef<'_>);

    /// Whether it must be written before it takes more: it has postponed a value, or has collected `bytes`.
    fn is_full(&self, bytes: u64) -> bool;
}

/// What a step needs from outside its database.
pub(crate) struct WritebackHost<'h> {
    /// Its journal takes the large values.
    pub pager: &'h Pager,
    /// Whether a key was loaded from pieces, and is not exact yet.
    pub is_settling: &'h dyn Fn(&[u8]) -> bool,
    pub root: Option<&'h mut dyn Root>,
}

/// One writeback over a database.
pub struct Writeback {
    partition: PartitionId,
    pub(crate) db: u8,
    pieces: PieceLimits,
    now: TimeMs,
    /// Whether the file gets small values, also those that have a location. A cold key then costs one read.
    has_values: bool,
    /// Whether a replay may adopt the records of the large values that it appends to the journal.
    is_checkpoint: bool,
    totals: Totals,
    newest: Version,
    /// The entries of the last step. Each has its hash, its place in `bytes`, and its earliest deadline.
    bytes: Vec<u8>,
    entries: Vec<(u64, Range<usize>, TimeMs)>,
    writer: Option<Writer>,
    file: Option<Arc<KeyFile>>,
    /// Bytes of values that it has appended to the journal.
    pub location_bytes: u64,
}

impl Writeback {
    /// Begins a writeback over `database`, whose number in `partition` is `db`. By default, it prepares the keys to leave memory.
    pub(crate) fn begin(
        database: &mut Database,
        partition: PartitionId,
        db: u8,
        mark: Mark,
        pieces: PieceLimits,
        now: TimeMs,
    ) -> Writeback {
        let filed = &mut database.filed;
        filed.take_if(|filed| filed.since.is_none() && filed.cold.key_count == 0);
        filed.get_or_insert_with(Filed::new).writeback =
            Some(Progress { mark: Some(mark), point: 0, loaded: Totals::default() });
        Writeback {
            partition,
            db,
            pieces,
            now,
            has_values: true,
            is_checkpoint: false,
            totals: Totals::default(),
            newest: Version(0),
            bytes: Vec::new(),
            entries: Vec::new(),
            writer: None,
            file: None,
            location_bytes: 0,
        }
    }

    /// Makes it the writeback of a checkpoint.
    pub(crate) fn for_checkpoint(self, has_values: bool) -> Writeback {
        Writeback { has_values, is_checkpoint: true, ..self }
    }

    /// Collects the changes of some buckets. Call [`Writeback::write`] next, without the lock. Returns whether buckets are left.
    pub(crate) fn step(&mut self, database: &mut Database, host: &mut WritebackHost<'_>) -> bool {
        let location_bytes = self.location_bytes;
        for range in 0..RANGES_PER_STEP {
            // Without its progress, the database was flushed or loaded again.
            let Database { index, filed: Some(filed), .. } = &*database else { return false };
            let Some(start) = filed.writeback.as_ref().map(|writeback| writeback.point) else { return false };
            if range == 0 {
                index.prefetch_buckets(start, RANGES_PER_STEP * BUCKETS_PER_RANGE);
            }
            let end =
                index.point_after(start, BUCKETS_PER_RANGE).min(filed.dirty_keys.point_after(start, BUCKETS_PER_RANGE));
            self.add_range(database, &(start..end), host);
            let writeback = filed_of(database).writeback.as_mut().expect("it was just seen");
            assert!(writeback.point < end, "a writeback visits each key once");
            writeback.point = end;
            if end == POINT_END {
                return false;
            }
            let is_root_full = host.root.as_ref().is_some_and(|root| root.is_full(STEP_BYTES));
            if is_root_full || STEP_BYTES <= self.bytes.len() as u64 + self.location_bytes - location_bytes {
                break;
            }
        }
        true
    }

    fn add_range(&mut self, database: &mut Database, points: &Range<u64>, host: &mut WritebackHost<'_>) {
        let Database { index, filed: Some(filed), .. } = database else { return };
        let (mut places, mut dirty_keys, mut dirty_places) =
            (Vec::with_capacity(8 * BUCKETS_PER_RANGE), Vec::new(), Vec::new());
        index.places_in(points, |place| places.push(place));
        filed.dirty_keys.places_in(points, |place| dirty_keys.push(place));
        for place in dirty_keys {
            let entry = filed.dirty_keys.entry(place);
            let (hash, state) = (hash_bytes(entry.key()), DirtyState::of(entry.access()));
            if let Some(resident) = index.find(hash, entry.key()) {
                dirty_places.push((resident, state));
                continue;
            }
            if state != DirtyState::Absent {
                self.add_marker(hash, entry.key());
            }
            filed.dirty_keys.touch(place, DirtyState::Written as u32);
        }
        let since = filed.since;
        for place in places {
            let state = dirty_places.iter().find(|(resident, _)| *resident == place).map(|(_, state)| *state);
            let entry = database.index.entry(place);
            if entry.is_boxed() && self.is_held(host, &entry) {
                if let Some(root) = &mut host.root {
                    root.add_entry(database, self.db, &entry);
                }
                if state != Some(DirtyState::Absent) {
                    let key = entry.key().to_vec();
                    self.add_marker(hash_bytes(&key), &key);
                    filed_of(database).set_dirty(hash_bytes(&key), &key, DirtyState::Held);
                }
                continue;
            }
            if state.is_some() || since.is_none_or(|since| since.precedes(&entry)) {
                // If the writeback fails, an entry that has given up its location must still count as changed.
                let becomes_dirty = since.is_some_and(|since| entry.version() <= since.version);
                self.add_entry(database, place, state.is_some() || becomes_dirty, host.pager);
            }
            let entry = database.index.entry(place);
            let has_fields = entry.kind() == Kind::Hash && database.fields_deadline(&entry).is_some();
            self.totals.add(&entry, has_fields);
        }
    }

    /// Whether a key file cannot have this entry.
    fn is_held(&self, host: &WritebackHost<'_>, entry: &EntryRef<'_>) -> bool {
        entry.kind() == Kind::Queue || self.pieces.apply_to(entry) || (host.is_settling)(entry.key())
    }

    fn add_marker(&mut self, hash: u64, key: &[u8]) {
        let start = self.bytes.len();
        put_marker(&mut self.bytes, key);
        self.entries.push((hash, start..self.bytes.len(), NEVER));
    }

    fn add_entry(&mut self, database: &mut Database, place: Place, is_dirty: bool, pager: &Pager) {
        let entry = database.index.entry(place);
        if self.pieces.needs_location(&entry)
            && let Some(journal) = pager.writable_journal()
        {
            let version = if self.is_checkpoint { entry.version() } else { Version(0) };
            let writer = ImageWriter { journal, partition: self.partition, db: self.db, time: self.now };
            self.location_bytes += database.write_image(place, version, &writer).unwrap_or(0);
        }
        let entry = database.index.entry(place);
        let by_location = match entry.stored() {
            Stored::Spilled => true,
            Stored::Int(_) => false,
            _ if stays_resident(&entry) => false,
            _ => entry.location().is_known() && (!self.has_values || INLINE_BYTES_MAX < entry.value_bytes()),
        };
        let (hash, start) = (hash_bytes(entry.key()), self.bytes.len());
        let fields = (entry.kind() == Kind::Hash).then(|| database.fields_deadline(&entry)).flatten();
        let image_bytes = put_entry(&mut self.bytes, &entry, fields, by_location);
        self.entries.push((hash, start..self.bytes.len(), due_of(entry.expires(), fields)));
        self.newest = self.newest.max(entry.version());
        let needs_length = entry.is_boxed() && entry.value_bytes() != image_bytes;
        if let Some(filed) = database.filed.as_mut().filter(|_| is_dirty) {
            filed.set_dirty(hash, database.index.entry(place).key(), DirtyState::Written);
        }
        database.index.keep_size(place);
        if !by_location {
            database.forget_location(place);
            if needs_length {
                database.index.reimage(place, image_bytes as u32);
            }
        }
    }

    /// Writes what the last step has collected. Unless buckets are left, that completes the file.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&mut self, store: &Arc<KeyStore>, is_left: bool) -> io::Result<()> {
        let key = |range: &Range<usize>| crate::key_file::entry::key_of(&self.bytes[range.clone()]).ok();
        self.entries.sort_unstable_by(|one, other| {
            rank_of(one.0).cmp(&rank_of(other.0)).then_with(|| key(&one.1).cmp(&key(&other.1)))
        });
        for (hash, range, due) in self.entries.drain(..) {
            let writer = match &mut self.writer {
                Some(writer) => writer,
                none => none.insert(Writer::create(store, self.partition)?),
            };
            writer.add(hash, &self.bytes[range], due)?;
        }
        self.bytes.clear();
        if !is_left {
            self.file = self.writer.take().map(Writer::finish).transpose()?;
        }
        Ok(())
    }

    /// Ends the writeback. If it is complete, the database gets the file, and the result has the totals for a root.
    pub(crate) fn end(self, database: &mut Database, is_complete: bool) -> Option<FileList> {
        let filed = database.filed.as_mut()?;
        let progress = filed.writeback.take().filter(|progress| is_complete && progress.point == POINT_END)?;
        filed.files = filed.files.iter().cloned().chain(self.file).collect();
        (filed.since, filed.newest) = (progress.mark, filed.newest.max(self.newest));
        std::mem::take(&mut filed.dirty_keys).each(|entry| match DirtyState::of(entry.access()) {
            DirtyState::Written => {}
            DirtyState::Stale => filed.set_dirty(hash_bytes(entry.key()), entry.key(), DirtyState::Stale),
            DirtyState::Absent | DirtyState::Held => {
                filed.set_dirty(hash_bytes(entry.key()), entry.key(), DirtyState::Absent);
            }
        });
        let mut totals = self.totals;
        totals.add_all(&progress.loaded);
        totals.add_all(&filed.cold);
        Some(FileList::new(self.db, filed.newest, totals))
    }
}

fn filed_of(database: &mut Database) -> &mut Filed {
    database.filed.as_mut().expect("a writeback runs")
}
