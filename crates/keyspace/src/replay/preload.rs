//! Loads the cold keys of the coming records together, in the order of the key files.
//!
//! ```text
//! many single loads ─► scan a *window* of records for the hashes of their keys ─► sort them ─► read each block once
//! ```
//! A replay loads every cold key that it changes, and a single load reads a whole block. The keys of a window share their blocks, and
//! neighboring blocks share a read. The larger the window, the more they share, so it takes all the memory that the caller allows.
//!
//! Invariant: a preload changes no key. It only moves keys into memory, and the replay loads those that it has left out. So it reports no
//! error, and it may see records that are never replayed.
//!
//! Deliberately not here: reading the journal, and freeing memory for a window. The caller does both.

use super::upcoming::UpcomingKeys;
use crate::index::hashed::KeyHash;
use crate::key_file::rank_of;
use crate::record::batch::{self, Batch};
use crate::shard::Keyspace;
use base::{DB_COUNT, PartitionId, Reader};
use journal::{Position, Record};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering::Relaxed;
use values::effect::Effect;

/// A single load costs about as much as scanning this many records. If fewer records need a load, a preload gains nothing.
const RECORDS_PER_LOAD_MAX: u64 = 16;
/// So many single loads make a preload due.
const DUE_COUNT_MIN: u64 = 64;
/// A window ends when so many of its records have named only few further keys.
const STRETCH_RECORDS: u64 = 4096;
/// About the memory of an entry beyond the effect that writes it.
const ENTRY_OVERHEAD_BYTES: u64 = 32;
/// The keys that are loaded under one lock, and between two measurements of memory.
const LOADED_PER_LOCK: usize = 256;

type Hashes = hashbrown::HashSet<u64, foldhash::fast::RandomState>;

/// Receives the coming records, until it breaks.
pub type Visitor<'v> = dyn FnMut(Position, &Record<'_>) -> ControlFlow<()> + 'v;

/// Decides during one replay when keys are preloaded, and loads them.
pub struct Preloader<'k> {
    keyspace: &'k Keyspace,
    /// The last record of the last window, and whether that window has used up its memory.
    window_last: Option<Position>,
    was_full: bool,
    /// The single loads that make the next preload due. It doubles after a preload that was not worth its cost.
    due_count: u64,
    /// The records since the count of single loads began, and the value of the store's counter at that time.
    record_count: u64,
    loaded_before: u64,
    /// The keys of the last window that the replay has not reached.
    upcoming: UpcomingKeys,
}

impl<'k> Preloader<'k> {
    /// Begins to count the loads of `keyspace`.
    pub fn new(keyspace: &'k Keyspace) -> Preloader<'k> {
        Preloader {
            keyspace,
            window_last: None,
            was_full: false,
            due_count: DUE_COUNT_MIN,
            record_count: 0,
            loaded_before: loaded_count(keyspace),
            upcoming: UpcomingKeys::default(),
        }
    }

    /// Counts the record at `at`, which is replayed next. Returns whether a window should begin with it.
    #[inline]
    pub fn is_due(&mut self, at: Position) -> bool {
        if !self.keyspace.has_cold_keys() {
            return false;
        }
        if self.window_last < Some(at) && self.loaded_before + self.due_count <= loaded_count(self.keyspace) {
            return true;
        }
        self.record_count += 1;
        if RECORDS_PER_LOAD_MAX * self.due_count <= self.record_count {
            self.restart_count();
        }
        false
    }

    /// Call it before the record at `at` is replayed. A preloaded key has left the processor's cache by then, unlike one that was just read.
    #[inline]
    pub fn prefetch(&mut self, at: Position) {
        self.upcoming.prefetch(self.keyspace, at);
    }

    /// Whether the last window has used up its memory. The caller should then free some before the next one.
    pub fn needs_room(&self) -> bool {
        self.was_full
    }

    /// Loads the cold keys of as many records as are expected to fit in `used_bytes_max` once they are replayed. `scan` passes the coming
    /// records to its argument. The memory of all partitions must be [accounted](Keyspace::account_memory).
    ///
    /// # Cost
    /// Reads each block of the key files about once at most, under the lock of its partition.
    pub fn preload(&mut self, used_bytes_max: u64, scan: impl FnOnce(&mut Visitor<'_>)) {
        self.upcoming = UpcomingKeys::default();
        let mut window = Window::new(self.keyspace, used_bytes_max);
        scan(&mut |at, record| {
            self.window_last = Some(at);
            window.add_record(at, record)
        });
        let loaded_before = loaded_count(self.keyspace);
        self.upcoming = std::mem::take(&mut window.upcoming);
        self.was_full = window.room_bytes == 0;
        self.was_full |= window.load(used_bytes_max).is_break();
        let was_worth = loaded_before + self.due_count <= loaded_count(self.keyspace);
        self.due_count = if was_worth { DUE_COUNT_MIN } else { 2 * self.due_count };
        self.restart_count();
    }

    fn restart_count(&mut self) {
        self.record_count = 0;
        self.loaded_before = loaded_count(self.keyspace);
    }
}

fn loaded_count(keyspace: &Keyspace) -> u64 {
    keyspace.key_store().map_or(0, |store| store.counters.loaded.load(Relaxed))
}

/// The keys of some consecutive records that may be cold.
struct Window<'k> {
    keyspace: &'k Keyspace,
    /// For each partition and each of its databases.
    hashes: Vec<BTreeMap<u8, Hashes>>,
    upcoming: UpcomingKeys,
    /// The memory that is left for further keys, and the average memory of a cold key.
    room_bytes: u64,
    key_bytes: u64,
    /// The records of the current stretch, and the keys that they have added.
    record_count: u64,
    added_count: u64,
}

impl<'k> Window<'k> {
    fn new(keyspace: &'k Keyspace, used_bytes_max: u64) -> Window<'k> {
        let sizes = keyspace.accounted();
        Window {
            keyspace,
            hashes: keyspace.ids().map(|_| BTreeMap::new()).collect(),
            upcoming: UpcomingKeys::default(),
            room_bytes: used_bytes_max.saturating_sub(sizes.used_bytes as u64),
            key_bytes: (sizes.cold_bytes / sizes.cold_count.max(1)) as u64,
            record_count: 0,
            added_count: 0,
        }
    }

    /// Breaks if the window ends with this record.
    fn add_record(&mut self, at: Position, record: &Record<'_>) -> ControlFlow<()> {
        for batch in batch::batches(&record.head, record.body).unwrap_or_default() {
            self.add_batch(at, &batch)?;
        }
        self.record_count += 1;
        if self.record_count == STRETCH_RECORDS {
            if RECORDS_PER_LOAD_MAX * self.added_count < STRETCH_RECORDS {
                return ControlFlow::Break(());
            }
            self.record_count = 0;
            self.added_count = 0;
        }
        ControlFlow::Continue(())
    }

    /// Breaks if no memory is left.
    fn add_batch(&mut self, at: Position, batch: &Batch<'_>) -> ControlFlow<()> {
        let Some(hashes) = self.hashes.get_mut(batch.partition.index()) else { return ControlFlow::Continue(()) };
        let partition = self.keyspace.lock(batch.partition);
        if batch.version <= partition.version() {
            // The checkpoint includes it.
            return ControlFlow::Continue(());
        }
        let mut reader = Reader::new(batch.effects);
        while let left_bytes = reader.rest().len()
            && let Ok((db, effect)) = Effect::decode(&mut reader)
        {
            let Some(hash) = effect.key().and_then(|key| partition.db(db).hash_to_search(key)) else { continue };
            if hashes.entry(db).or_default().insert(hash) {
                // The key takes memory as a hash, then with its old value, and then with its new one.
                let written_bytes = ENTRY_OVERHEAD_BYTES + (left_bytes - reader.rest().len()) as u64;
                self.room_bytes =
                    self.room_bytes.saturating_sub(UpcomingKeys::KEY_BYTES + self.key_bytes.max(written_bytes));
                self.added_count += 1;
                if usize::from(db) < DB_COUNT {
                    let slot = self.keyspace.first_slot(batch.partition);
                    self.upcoming.push(at, partition.logical(db), KeyHash { hash, slot });
                }
            }
            if self.room_bytes == 0 {
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    }

    /// Loads the keys. Breaks if they are larger than expected, and do not fit.
    fn load(self, used_bytes_max: u64) -> ControlFlow<()> {
        for (id, dbs) in self.keyspace.ids().zip(self.hashes) {
            for (db, hashes) in dbs {
                load_db(self.keyspace, id, db, hashes, used_bytes_max)?;
            }
        }
        ControlFlow::Continue(())
    }
}

fn load_db(keyspace: &Keyspace, id: PartitionId, db: u8, hashes: Hashes, used_bytes_max: u64) -> ControlFlow<()> {
    let mut hashes: Vec<u64> = hashes.into_iter().collect();
    hashes.sort_unstable_by_key(|hash| rank_of(*hash));
    let key_count = keyspace.lock(id).index(db).len() + hashes.len();
    while keyspace.lock(id).reserve(db, key_count, LOADED_PER_LOCK) {}
    for hashes in hashes.chunks(LOADED_PER_LOCK) {
        if used_bytes_max < keyspace.accounted().used_bytes as u64 {
            return ControlFlow::Break(());
        }
        let mut partition = keyspace.lock(id);
        // If the replay needs a part that cannot be read, it meets the same error.
        _ = partition.load_sorted(db, hashes);
        partition.settle_loads();
        keyspace.account_memory(&mut partition);
    }
    ControlFlow::Continue(())
}
