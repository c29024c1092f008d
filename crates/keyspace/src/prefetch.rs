//! Prefetches the memory that a pipeline of commands will use, so that their cache misses overlap.
//!
//! Finding one of a million keys costs three cache misses, one after the other: its bucket, its entry, its value.
//! Finding a member of a set of a million costs two more. A pipeline of sixteen commands has sixteen such chains, and
//! prefetching lets them overlap. (The idea is Valkey's memory access amortization, 2024; here for each connection,
//! without threads.)
//!
//! Prefetching is only an optimization: no reply depends on it.

#![expect(unsafe_code, reason = "prefetch instructions are intrinsics; entries behind candidates are read")]

use crate::entry::{Slot, Stored};
use crate::hasher::hash_bytes;
use crate::keyspace::Keyspace;
use crate::partition::Partition;
use crate::table::Within;
use crate::table::{ChainLevel, Table};
use crate::value::Value;
use base::{DbId, PartitionId};

/// Offsets in an entry of the cache lines with its head, its key and the start of its value.
const ENTRY_LINES: [usize; 2] = [0, 64];

/// Longer elements are not prefetched, because hashing them costs more than a cache miss.
const ELEMENT_BYTES_MAX: usize = 1 << 10;

/// A key that will be looked up soon.
#[derive(Clone, Copy, Debug)]
pub struct Ahead {
    partition: PartitionId,
    hash: u64,
}

impl Keyspace {
    /// Notes a key that will be looked up soon.
    #[inline]
    pub fn ahead(&self, key: &[u8]) -> Ahead {
        Ahead { partition: self.partition_of(key), hash: hash_bytes(key) }
    }

    /// First step: the key's bucket.
    #[inline]
    pub fn prefetch_bucket(&self, ahead: Ahead, db: DbId) {
        self.with_table(ahead, db, |table| table.line_of(ahead.hash, ChainLevel::First).into_iter().for_each(prefetch));
    }

    /// Second step, once the buckets are in the cache: prefetches the entries whose tags match the key. If the first
    /// bucket has none, prefetches the second bucket of the chain instead. Returns whether a third step is needed.
    #[inline]
    pub fn prefetch_entry(&self, ahead: Ahead, db: DbId) -> bool {
        self.with_table(ahead, db, |table| prefetch_candidates(table, ahead.hash, prefetch_entry_at)).unwrap_or(false)
    }

    /// Third step: prefetches the entries in the second bucket whose tags match the key.
    #[inline]
    pub fn prefetch_far_entry(&self, ahead: Ahead, db: DbId) {
        self.with_table(ahead, db, |table| {
            table.candidates(ahead.hash, ChainLevel::Second).for_each(prefetch_entry_at);
        });
    }

    /// `None` if another thread has locked the partition.
    #[inline]
    fn with_table<R>(&self, ahead: Ahead, db: DbId, look: impl FnOnce(&Table) -> R) -> Option<R> {
        let partition = self.try_lock(ahead.partition)?;
        Some(look(partition.index(partition.physical(db)).table()))
    }
}

/// Prefetches the slots of the first bucket that may match, or the second bucket if there are none. Returns whether it
/// was the second bucket.
#[inline]
fn prefetch_candidates(table: &Table, hash: u64, prefetch_slot: impl Fn(u64)) -> bool {
    let mut has_candidates = false;
    for slot in table.candidates(hash, ChainLevel::First) {
        has_candidates = true;
        prefetch_slot(slot);
    }
    if has_candidates {
        return false;
    }
    let second = table.line_of(hash, ChainLevel::Second);
    second.into_iter().for_each(prefetch);
    second.is_some()
}

/// Prefetches the start of an entry.
#[inline]
fn prefetch_entry_at(slot: u64) {
    for offset in ENTRY_LINES {
        prefetch(Slot(slot).address().wrapping_add(offset));
    }
}

/// Keys, and elements of their values, that received commands will look up. Reused for the next batch of commands, to
/// keep its memory.
#[derive(Default)]
pub struct LookAhead {
    runs: Vec<Run>,
    /// Hashes of elements, in the order of the runs.
    elements: Vec<u64>,
    /// Keys that may be in the second bucket of their chain.
    far: Vec<Ahead>,
}

/// Consecutive commands on one key.
struct Run {
    ahead: Ahead,
    /// Where its elements end in `LookAhead::elements`.
    elements_end: usize,
}

impl LookAhead {
    /// Forgets everything.
    #[inline]
    pub fn clear(&mut self) {
        self.runs.clear();
        self.elements.clear();
    }

    /// Notes a key and, for a command on one element, that element.
    ///
    /// # Cost
    /// Hashing both. If the key equals the previous one, it gets no new run.
    #[inline]
    pub fn note(&mut self, keyspace: &Keyspace, key: &[u8], element: Option<&[u8]>) {
        let hash = hash_bytes(key);
        if self.runs.last().is_none_or(|run| run.ahead.hash != hash) {
            let ahead = Ahead { partition: keyspace.partition_of(key), hash };
            self.runs.push(Run { ahead, elements_end: self.elements.len() });
        }
        let element = element.filter(|element| element.len() <= ELEMENT_BYTES_MAX);
        if let (Some(element), Some(run)) = (element, self.runs.last_mut()) {
            self.elements.push(hash_bytes(element));
            run.elements_end += 1;
        }
    }

    /// Prefetches everything that was noted, one step at a time for all keys. For a single key it prefetches only the
    /// bucket, because waiting for further steps would take as long as the command itself.
    #[inline]
    pub fn fetch(&mut self, keyspace: &Keyspace, db: DbId) {
        for run in &self.runs {
            keyspace.prefetch_bucket(run.ahead, db);
        }
        if self.runs.len() < 2 && self.elements.len() < 2 {
            return;
        }
        self.far.clear();
        for run in &self.runs {
            if keyspace.prefetch_entry(run.ahead, db) {
                self.far.push(run.ahead);
            }
        }
        for ahead in &self.far {
            keyspace.prefetch_far_entry(*ahead, db);
        }
        if !self.elements.is_empty() {
            self.fetch_elements(keyspace, db);
        }
    }

    fn fetch_elements(&self, keyspace: &Keyspace, db: DbId) {
        self.each_value(keyspace, db, |value, _| prefetch(std::ptr::from_ref(value).cast()));
        self.each_value(keyspace, db, |value, elements| match value.within() {
            Within::Bytes(bytes) => prefetch(bytes.as_ptr()),
            Within::Table(table) => {
                elements.iter().filter_map(|hash| table.line_of(*hash, ChainLevel::First)).for_each(prefetch);
            }
            Within::Elsewhere => {}
        });
        let prefetch_slot = |slot| prefetch(slot as *const u8);
        self.each_value(keyspace, db, |value, elements| {
            if let Within::Table(table) = value.within() {
                let mut far = 0_u64;
                for (index, hash) in elements.iter().enumerate() {
                    far |= u64::from(prefetch_candidates(table, *hash, prefetch_slot)) << (index % 64);
                }
                while far != 0 {
                    let hash = elements[far.trailing_zeros() as usize];
                    table.candidates(hash, ChainLevel::Second).for_each(prefetch_slot);
                    far &= far - 1;
                }
            }
        });
    }

    /// Calls `each` for collections that may belong to a run, with the hashes of its elements.
    #[inline]
    fn each_value(&self, keyspace: &Keyspace, db: DbId, each: impl Fn(&Value, &[u64])) {
        let mut start = 0;
        for Run { ahead, elements_end } in &self.runs {
            let elements = &self.elements[std::mem::replace(&mut start, *elements_end)..*elements_end];
            if elements.is_empty() {
                continue;
            }
            let Some(partition) = keyspace.try_lock(ahead.partition) else { continue };
            let index = partition.index(partition.physical(db));
            let [first, second] =
                [ChainLevel::First, ChainLevel::Second].map(|level| index.table().candidates(ahead.hash, level));
            for slot in first.chain(second) {
                // SAFETY: the slot came from the index's table, and the partition is locked.
                if let Stored::Boxed(value) = unsafe { index.entry_of_slot(slot) }.stored() {
                    each(value, elements);
                }
            }
        }
    }
}

impl Partition {
    /// Prefetches the entries of `bucket_count` buckets from `cursor` on, for a walk that follows.
    pub fn prefetch_buckets(&self, db: u8, mut cursor: u64, bucket_count: usize) {
        for _ in 0..bucket_count {
            cursor = self.index(db).table().scan(cursor, |slot| {
                prefetch_entry_at(slot);
            });
            if cursor == 0 {
                return;
            }
        }
    }
}

#[inline(always)]
fn prefetch(address: *const u8) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch has no effect but on caches, whatever the address.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(address.cast());
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = address;
}
