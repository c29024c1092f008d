//! Moves keys out of memory, and back.
//!
//! A key that the files have as it is leaves memory without a write. A hand passes over each table, and evicts the half of these that
//! has been idle longer. If it finds mostly changed keys, they are written as a new file first.
//!
//! The partitions take turns. Those with less than half of the average wait, so that many keys with one hash tag do not displace all others.
//!
//! Deliberately not here: the memory limit.

use crate::database::PieceLimits;
use crate::index::access::AccessClock;
use crate::key_file::{Merge, can_be_cold};
use crate::partition::Partition;
use crate::shard::Keyspace;
use base::{PartitionId, TimeMs};
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use values::error::ReadError;

/// A database of a partition with so many files has them merged by the thread that writes the next one. That slows writers down.
const FILE_COUNT_MAX: usize = 24;
/// The keys that are loaded under one lock.
const LOADED_PER_LOCK: usize = 512;

/// What an eviction needs to know.
#[derive(Clone, Copy)]
pub struct Eviction<'e> {
    /// A database of a partition gets its first cold keys when it has so many keys. Its changes are written when they can take 64
    /// bytes for each of these.
    pub key_count_min: usize,
    /// Which values stay in memory, because a root must have them.
    pub pieces: PieceLimits,
    /// For the idle times.
    pub clock: AccessClock,
    /// For the records of large values.
    pub now: TimeMs,
    /// Whether the node is stopping.
    pub must_stop: &'e dyn Fn() -> bool,
    /// Called between the steps of an eviction, which can take seconds. The eviction has no partition locked then.
    pub between_steps: &'e dyn Fn(),
}

impl Partition {
    /// The memory of the entries of `db` and of its dirty keys.
    fn evictable_bytes(&self, db: u8) -> usize {
        let entry_bytes = if self.index(db).is_empty() { 0 } else { self.index(db).value_bytes() };
        entry_bytes + self.db(db).dirty_bytes()
    }

    /// The databases whose keys may leave memory.
    fn evictable_dbs(&self, key_count_min: usize) -> impl Iterator<Item = u8> {
        let is_worth = move |db: &u8| self.db(*db).has_cold_keys() || key_count_min <= self.index(*db).len();
        self.used_dbs().filter(|db| can_be_cold(*db) && 0 < self.evictable_bytes(*db)).filter(is_worth)
    }

    /// The number of these keys that are in memory, and their bytes.
    pub fn evictable(&self, key_count_min: usize) -> (u64, u64) {
        self.evictable_dbs(key_count_min).fold((0, 0), |(count, bytes), db| {
            (
                count + self.index(db).len() as u64,
                bytes + (self.evictable_bytes(db) + self.index(db).table_bytes()) as u64,
            )
        })
    }
}

impl Keyspace {
    /// Evicts keys of about `bytes`. Returns the bytes freed, and the error that has kept it from writing a file, if there was one.
    pub fn evict_keys(&self, bytes: u64, eviction: &Eviction<'_>) -> (u64, Option<io::Error>) {
        let with_bytes = |id| (id, self.lock(id).evictable(eviction.key_count_min).1);
        let mut parts: Vec<(PartitionId, u64)> = self.held_ids().map(with_bytes).collect();
        let count = parts.len();
        let total_bytes: u64 = parts.iter().map(|(_, bytes)| bytes).sum();
        let (mut freed, mut fruitless_count, mut failure) = (0, 0, None);
        let mut spares_small = true;
        while freed < bytes && 0 < count && !(eviction.must_stop)() {
            if fruitless_count == count {
                if !std::mem::take(&mut spares_small) {
                    break;
                }
                fruitless_count = 0;
            }
            let (id, left_bytes) = &mut parts[self.eviction_hand.fetch_add(1, Relaxed) % count];
            if spares_small && *left_bytes < total_bytes.saturating_sub(freed) / (2 * count as u64) {
                fruitless_count += 1;
                continue;
            }
            let step = self.evict_some(*id, eviction, failure.is_none()).unwrap_or_else(|error| {
                failure = Some(error);
                0
            });
            fruitless_count = if step == 0 { fruitless_count + 1 } else { 0 };
            spares_small |= 0 < step;
            *left_bytes = left_bytes.saturating_sub(step);
            freed += step;
            (eviction.between_steps)();
        }
        (freed, failure)
    }

    /// Evicts some keys of the largest database of a partition. Returns the bytes freed.
    fn evict_some(&self, id: PartitionId, eviction: &Eviction<'_>, may_write: bool) -> io::Result<u64> {
        let mut partition = self.lock(id);
        let mut dbs: Vec<u8> = partition.evictable_dbs(eviction.key_count_min).collect();
        dbs.sort_by_key(|db| std::cmp::Reverse(partition.evictable_bytes(*db)));
        let before = partition.used_bytes();
        for db in dbs {
            let is_mostly_changed = partition.evict_idle_keys(db, &eviction.clock);
            if is_mostly_changed && may_write && 64 * eviction.key_count_min <= partition.evictable_bytes(db) {
                self.account_memory(&mut partition);
                drop(partition);
                self.write_changes(id, db, eviction)?;
                partition = self.lock(id);
                partition.evict_idle_keys(db, &eviction.clock);
            }
            if partition.used_bytes() < before {
                break;
            }
        }
        self.account_memory(&mut partition);
        let (freed, garbage) = (before.saturating_sub(partition.used_bytes()), partition.take_garbage());
        drop((partition, garbage));
        Ok(freed as u64)
    }

    /// Evicts every key that can leave memory, in the partitions that are not locked. Tests call it between commands.
    ///
    /// # Errors
    /// As [`Keyspace::write_changes`].
    pub fn evict_all_keys(&self, eviction: &Eviction<'_>) -> io::Result<()> {
        for id in self.held_ids() {
            let dbs: Vec<u8> = self.try_lock(id).map_or_default(|partition| partition.evictable_dbs(0).collect());
            // A large value gets its location in the first writeback, and so counts as changed once more.
            for db in dbs.into_iter().flat_map(|db| [db; 2]) {
                if !self.evict_unchanged(id, db) {
                    self.write_changes(id, db, eviction)?;
                    self.evict_unchanged(id, db);
                }
            }
        }
        Ok(())
    }

    /// Returns whether no key of the database is left in memory.
    fn evict_unchanged(&self, id: PartitionId, db: u8) -> bool {
        let mut partition = self.lock(id);
        partition.db(db).resident_keys().iter().for_each(|key| partition.evict_key(db, key));
        self.account_memory(&mut partition);
        partition.index(db).is_empty()
    }

    /// Writes the changed keys of a database as a new key file, unless a writeback runs in its partition.
    ///
    /// # Errors
    /// The file cannot be written. The keys stay changed.
    pub fn write_changes(&self, id: PartitionId, db: u8, eviction: &Eviction<'_>) -> io::Result<()> {
        let Some(store) = self.key_store().filter(|store| store.is_enabled()) else { return Ok(()) };
        let Some(turn) = store.try_lock_writebacks(id) else { return Ok(()) };
        let Some(mut writeback) = self.lock(id).begin_eviction_writeback(db, eviction.pieces, eviction.now) else {
            return Ok(());
        };
        let written = loop {
            let is_left = self.lock(id).continue_writeback(&mut writeback, None);
            match writeback.write(store, is_left) {
                Ok(()) if is_left => (eviction.between_steps)(),
                done => break done,
            }
        };
        let mut partition = self.lock(id);
        partition.end_writeback(writeback, written.is_ok());
        let is_behind = partition.db(db).key_files().is_some_and(|files| FILE_COUNT_MAX <= files.len());
        drop((partition, turn));
        if is_behind {
            let must_stop = || {
                (eviction.between_steps)();
                (eviction.must_stop)()
            };
            // The node reports what keeps merges from succeeding.
            _ = self.merge_key_files(id, db, &must_stop);
            store.remove_unlisted();
        }
        written
    }

    /// Frees about `bytes` of the filters and indexes of key files, those of the oldest files first.
    pub fn drop_summaries(&self, bytes: u64, random: u64) -> u64 {
        let ids: Vec<PartitionId> = self.held_ids().collect();
        let drop_in = |id: &PartitionId| {
            let (mut partition, wanted, mut freed) = (self.lock(*id), bytes.div_ceil(ids.len() as u64) as usize, 0);
            for file in
                partition.used_dbs().filter_map(|db| partition.db(db).key_files()).flat_map(|files| files.iter())
            {
                freed += file.drop_summaries(wanted.saturating_sub(freed), random);
            }
            self.account_memory(&mut partition);
            freed as u64
        };
        ids.iter().map(drop_in).sum()
    }

    /// Loads some cold keys of a database, from `cursor` on. It reads them without the lock. Returns the next cursor; 0 is the end.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn load_keys(&self, id: PartitionId, db: u8, cursor: u64) -> Result<u64, ReadError> {
        let (files, points) = {
            let mut partition = self.lock(id);
            while let count = partition.db(db).entry_count()
                && partition.reserve(db, count, LOADED_PER_LOCK)
            {
                parking_lot::MutexGuard::bump(&mut partition);
            }
            let Some(files) = partition.db(db).key_files().filter(|_| partition.db(db).has_cold_keys()) else {
                return Ok(0);
            };
            (files.clone(), partition.db(db).points_at(cursor, LOADED_PER_LOCK))
        };
        let (mut merge, mut bytes, mut ends) = (Merge::of_ranks(&files, points.ranks())?, Vec::new(), Vec::new());
        while let Some(merged) = merge.next_entry()? {
            bytes.extend_from_slice(merged.bytes);
            ends.push((merged.hash, bytes.len()));
        }
        let (mut partition, mut start) = (self.lock(id), 0);
        if !partition.db(db).key_files().is_some_and(|now| std::sync::Arc::ptr_eq(now, &files)) {
            drop(partition);
            return self.load_keys(id, db, cursor);
        }
        for (hash, end) in ends {
            partition.admit(db, hash, &bytes[start..end]).map_err(|_| files[0].malformed(0))?;
            start = end;
        }
        self.account_memory(&mut partition);
        Ok(points.next_cursor())
    }
}
