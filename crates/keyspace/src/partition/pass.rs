//! A *pass* writes the changes of one database as a new key file, while commands go on.
//!
//! ```text
//! each range of the table   a changed entry, a removed key ─► the file
//!                           a queue or a large collection  ─► the root, if there is one; the file gets a marker, once
//! ```
//! Afterwards the files have each key as it was when the pass came by, which is all that a replay needs (`checkpoint.rs`). The pass
//! adds up the totals of that state.
//!
//! Invariants: its caller holds [`KeyStore::lock_passes`]. No key of the database leaves memory meanwhile.
//!
//! Deliberately not here: what counts as a change (`changes.rs`).

use super::changes::{Filed, Mark, Note, Progress};
use super::{Db, Partition};
use crate::checkpoint::BlockWriter;
use crate::index::entry::{EntryRef, Stored};
use crate::key_file::entry::{due_of, put_entry, put_marker};
use crate::key_file::{FileList, INLINE_BYTES_MAX, KeyFile, KeyStore, NEVER, Totals, Writer, rank_of};
use crate::pieces::{PieceLimits, stays_resident};
use base::{PartitionId, TimeMs, Version};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use values::databases::{CATALOG_DB, LIBRARY_DB, TRANSFERS_DB};
use values::hasher::hash_bytes;
use values::table::{POINT_END, Place};
use values::value::Kind;

/// A database of a partition stays in the root while it takes less memory than this. With 64 partitions, a checkpoint then rewrites
/// less than 1 MiB of it.
pub const FILED_BYTES_MIN: usize = 12 << 10;
/// One key counts with at most this size for that limit, because the entry of a large value has only its position.
const KEY_BYTES_MAX: usize = 1 << 10;
/// A step takes up to so many ranges of so many buckets: about two hundred entries, which take tens of microseconds.
const RANGES_PER_STEP: usize = 8;
const BUCKETS_PER_RANGE: usize = 4;
/// It ends earlier if it has copied this much.
const STEP_BYTES: u64 = 64 << 10;

/// One pass over a database.
pub struct Pass {
    partition: PartitionId,
    db: u8,
    pieces: PieceLimits,
    now: TimeMs,
    /// Whether the file gets small values, also those that have a home. A cold key then costs one read.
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
    pub home_bytes: u64,
}

impl Pass {
    /// Begins the pass of a checkpoint. Returns `None` if all of `db` belongs in the root, as it does below `bytes_min`. Without that,
    /// only a database with cold keys keeps its files.
    pub fn for_checkpoint(
        partition: &mut Partition,
        db: u8,
        bytes_min: Option<usize>,
        pieces: PieceLimits,
        now: TimeMs,
    ) -> Option<Pass> {
        let (index, has_cold_keys) = (partition.index(db), partition.has_cold_keys(db));
        let is_worth = |bytes_min: usize| {
            let is_large = bytes_min <= index.value_bytes().min(index.len() * KEY_BYTES_MAX);
            partition.optional_key_files(db).is_some()
                || is_large && !matches!(db, LIBRARY_DB | CATALOG_DB | TRANSFERS_DB)
        };
        if !has_cold_keys && !bytes_min.is_some_and(is_worth) {
            partition.dbs[usize::from(db)].filed = None;
            return None;
        }
        let has_values = has_cold_keys && partition.pager.writable_journal().is_some();
        Some(Pass { has_values, is_checkpoint: true, ..Pass::begin(partition, db, pieces, now) })
    }

    /// Begins a pass that lets keys leave memory. Returns `None` unless the journal is open and has room.
    pub(crate) fn for_eviction(partition: &mut Partition, db: u8, pieces: PieceLimits, now: TimeMs) -> Option<Pass> {
        partition.pager.writable_journal().is_some().then(|| Pass::begin(partition, db, pieces, now))
    }

    fn begin(partition: &mut Partition, db: u8, pieces: PieceLimits, now: TimeMs) -> Pass {
        let mark = Mark { version: partition.version(), start: partition.pager.journal().content_end() };
        partition.used_dbs |= 1 << db;
        let filed = &mut partition.dbs[usize::from(db)].filed;
        filed.take_if(|filed| filed.since.is_none() && filed.cold.key_count == 0);
        filed.get_or_insert_with(Filed::new).pass =
            Some(Progress { mark: Some(mark), point: 0, loaded: Totals::default() });
        Pass {
            partition: partition.id(),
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
            home_bytes: 0,
        }
    }

    /// Collects the changes of some buckets. Call [`Pass::write`] next, without the lock. Returns whether buckets are left.
    pub fn step(&mut self, partition: &mut Partition, mut root: Option<&mut BlockWriter>) -> bool {
        let home_bytes = self.home_bytes;
        for range in 0..RANGES_PER_STEP {
            // Without its progress, the database was flushed or loaded again.
            let Db { index, filed: Some(filed), .. } = &partition.dbs[usize::from(self.db)] else { return false };
            let Some(start) = filed.pass.as_ref().map(|pass| pass.point) else { return false };
            if range == 0 {
                partition.prefetch_buckets(self.db, start, RANGES_PER_STEP * BUCKETS_PER_RANGE);
            }
            let end =
                index.point_after(start, BUCKETS_PER_RANGE).min(filed.notes.point_after(start, BUCKETS_PER_RANGE));
            self.add_range(partition, &(start..end), root.as_deref_mut());
            let pass = filed_of(partition, self.db).pass.as_mut().expect("it was just seen");
            pass.point = end;
            if end == POINT_END {
                return false;
            }
            let is_root_full =
                root.as_ref().is_some_and(|root| root.has_large() || STEP_BYTES <= root.pending_bytes() as u64);
            if is_root_full || STEP_BYTES <= self.bytes.len() as u64 + self.home_bytes - home_bytes {
                break;
            }
        }
        true
    }

    fn add_range(&mut self, partition: &mut Partition, points: &Range<u64>, mut root: Option<&mut BlockWriter>) {
        let Db { index, filed: Some(filed), .. } = &mut partition.dbs[usize::from(self.db)] else { return };
        let (mut places, mut notes, mut noted) = (Vec::with_capacity(8 * BUCKETS_PER_RANGE), Vec::new(), Vec::new());
        index.places_in(points, |place| places.push(place));
        filed.notes.places_in(points, |place| notes.push(place));
        for place in notes {
            let entry = filed.notes.entry(place);
            let (hash, note) = (hash_bytes(entry.key()), Note::of(entry.access()));
            if let Some(resident) = index.find(hash, entry.key()) {
                noted.push((resident, note));
                continue;
            }
            if note != Note::Absent {
                self.add_marker(hash, entry.key());
            }
            filed.notes.touch(place, Note::Written as u32);
        }
        let since = filed.since;
        for place in places {
            let note = noted.iter().find(|(resident, _)| *resident == place).map(|(_, note)| *note);
            let entry = partition.index(self.db).entry(place);
            if entry.is_boxed() && self.is_held(partition, &entry) {
                if let Some(root) = &mut root {
                    root.add_entry(partition, self.db, &entry);
                }
                if note != Some(Note::Absent) {
                    let key = entry.key().to_vec();
                    self.add_marker(hash_bytes(&key), &key);
                    filed_of(partition, self.db).note(hash_bytes(&key), &key, Note::Held);
                }
                continue;
            }
            if note.is_some() || since.is_none_or(|since| since.precedes(&entry)) {
                // If the pass fails, an entry that has given up its home must still count as changed.
                let needs_note = since.is_some_and(|since| entry.version() <= since.version);
                self.add_entry(partition, place, note.is_some() || needs_note);
            }
            let entry = partition.index(self.db).entry(place);
            let has_fields = entry.kind() == Kind::Hash && partition.fields_deadline(self.db, &entry).is_some();
            self.totals.add(&entry, has_fields);
        }
    }

    /// Whether a key file cannot have this entry.
    fn is_held(&self, partition: &Partition, entry: &EntryRef<'_>) -> bool {
        entry.kind() == Kind::Queue
            || self.pieces.apply_to(entry)
            || partition.is_settling(self.db, entry.key(), Version(0))
    }

    fn add_marker(&mut self, hash: u64, key: &[u8]) {
        let start = self.bytes.len();
        put_marker(&mut self.bytes, key);
        self.entries.push((hash, start..self.bytes.len(), NEVER));
    }

    fn add_entry(&mut self, partition: &mut Partition, place: Place, notes: bool) {
        let (db, entry) = (self.db, partition.index(self.db).entry(place));
        if self.pieces.needs_home(&entry)
            && let Some(journal) = partition.pager.writable_journal().cloned()
        {
            let version = if self.is_checkpoint { entry.version() } else { Version(0) };
            self.home_bytes += partition.write_image(db, place, version, &journal, self.now).unwrap_or(0);
        }
        let entry = partition.index(db).entry(place);
        let by_home = match entry.stored() {
            Stored::Spilled => true,
            Stored::Int(_) => false,
            _ if stays_resident(&entry) => false,
            _ => entry.home().is_known() && (!self.has_values || INLINE_BYTES_MAX < entry.value_bytes()),
        };
        let (hash, start) = (hash_bytes(entry.key()), self.bytes.len());
        let fields = (entry.kind() == Kind::Hash).then(|| partition.fields_deadline(db, &entry)).flatten();
        let image_bytes = put_entry(&mut self.bytes, &entry, fields, by_home);
        self.entries.push((hash, start..self.bytes.len(), due_of(entry.expires(), fields)));
        self.newest = self.newest.max(entry.version());
        let needs_length = entry.is_boxed() && entry.value_bytes() != image_bytes;
        let this = &mut partition.dbs[usize::from(db)];
        if let Some(filed) = this.filed.as_mut().filter(|_| notes) {
            filed.note(hash, this.index.entry(place).key(), Note::Written);
        }
        this.index.keep_size(place);
        if !by_home {
            this.forget_home(place);
            if needs_length {
                this.index.reimage(place, image_bytes as u32);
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

    /// Ends the pass. If it is complete, the database gets the file. Returns the list for a root then, without the files themselves.
    pub fn end(self, partition: &mut Partition, is_complete: bool) -> Option<FileList> {
        let filed = partition.dbs[usize::from(self.db)].filed.as_mut()?;
        let progress = filed.pass.take().filter(|progress| is_complete && progress.point == POINT_END)?;
        filed.files = filed.files.iter().cloned().chain(self.file).collect();
        (filed.since, filed.newest) = (progress.mark, filed.newest.max(self.newest));
        std::mem::take(&mut filed.notes).each(|entry| match Note::of(entry.access()) {
            Note::Written => {}
            Note::Stale => filed.note(hash_bytes(entry.key()), entry.key(), Note::Stale),
            Note::Absent | Note::Held => filed.note(hash_bytes(entry.key()), entry.key(), Note::Absent),
        });
        let mut totals = self.totals;
        totals.add_all(&progress.loaded);
        totals.add_all(&filed.cold);
        Some(FileList::new(self.db, filed.newest, totals))
    }
}

fn filed_of(partition: &mut Partition, db: u8) -> &mut Filed {
    partition.dbs[usize::from(db)].filed.as_mut().expect("a pass runs")
}
