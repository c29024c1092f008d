//! Prefetches the memory that a pipeline of commands will use, so that their cache misses overlap.
//!
//! Finding one of a million keys costs three cache misses, one after the other: its bucket, its entry, its value.
//! Finding a member of a set of a million costs two more. A pipeline of sixteen commands has sixteen such chains, and
//! prefetching lets them overlap. (The idea is Valkey's memory access amortization, 2024; here for each connection,
//! without threads.)
//!
//! The address of a key's bucket comes from hints (`values::table::BucketHints`), without a lock. Each further step reads the
//! table, so it tries the partition's lock. A lock instruction waits for the address translation of earlier prefetches. So a
//! step first collects the addresses of all keys, and then prefetches them together.
//!
//! Prefetching is only an optimization: no reply depends on it.

#![expect(unsafe_code, reason = "entries behind candidates are read")]

use crate::index::Index;
use crate::index::entry::{Slot, Stored};
use crate::index::hashed::{KEYS_MAX, KeyHash};
use crate::index::prefetch::BLOCK_LINES;
use crate::partition::Partition;
use crate::shard::Keyspace;
use base::prefetch::{prefetch, prefetch_for_write};
use base::{DbId, PartitionId};
use smallvec::SmallVec;
use std::ops::Range;
use values::hasher::hash_bytes;
use values::table::{BucketHints, ChainLevel, Table, Within};
use values::value::Value;

/// Longer elements are not prefetched, because hashing them costs more than a cache miss.
const ELEMENT_BYTES_MAX: usize = 1 << 10;

/// What one step prefetches. These are plain numbers, because the memory may be freed once its lock is released.
#[derive(Default)]
struct Addresses {
    /// The starts of blocks; see [`BLOCK_LINES`].
    blocks: SmallVec<usize, 48>,
    lines: SmallVec<usize, 64>,
}

/// What a command reads of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth<'a> {
    /// Its entry, which holds a short string.
    Entry,
    /// Also its collection, and this element of it.
    Collection(Option<&'a [u8]>),
}

/// Keys, and elements of their values, that received commands will look up. Reused for the next batch of commands, to
/// keep its memory.
#[derive(Default)]
pub struct LookAhead {
    runs: Vec<Run>,
    /// Hashes of elements, in the order of the runs.
    elements: Vec<u64>,
}

/// Consecutive commands on one key.
struct Run {
    partition: PartitionId,
    hash: u64,
    has_collection: bool,
    /// Its part of `LookAhead::elements`.
    elements: Range<usize>,
    /// The address that the hints gave for its first bucket, or 0.
    guess: usize,
    /// The bucket in which the key is expected.
    level: ChainLevel,
    step: Step,
}

/// What is prefetched next for a key. Each step reads only memory that the previous ones have prefetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Bucket,
    Entry,
    Value,
    Contents,
    Elements,
    /// Elements in the second bucket of their chain.
    FarElements,
    Done,
}

impl LookAhead {
    /// Notes a key for the next [`LookAhead::fetch`]. Keys beyond a limit are left out, because they would push the first ones out
    /// of the cache.
    ///
    /// # Cost
    /// Hashing the element. If the key equals the previous one, it gets no new run.
    #[inline]
    pub fn note(&mut self, keyspace: &Keyspace, KeyHash { hash, slot }: KeyHash, depth: Depth<'_>) {
        if self.runs.len() == KEYS_MAX {
            return;
        }
        if self.runs.last().is_none_or(|run| run.hash != hash) {
            let (partition, elements) = (keyspace.partition_of_slot(slot), self.elements.len()..self.elements.len());
            // Another core may have used the lock last.
            prefetch_for_write(keyspace.lock_address(partition));
            let (level, step) = (ChainLevel::First, Step::Bucket);
            self.runs.push(Run { partition, hash, has_collection: false, elements, guess: 0, level, step });
        }
        if let (Depth::Collection(element), Some(run)) = (depth, self.runs.last_mut()) {
            run.has_collection = true;
            self.elements.extend(element.filter(|element| element.len() <= ELEMENT_BYTES_MAX).map(hash_bytes));
            run.elements.end = self.elements.len();
        }
    }

    /// Prefetches and forgets everything that was noted, one step at a time for all keys. For a single key it prefetches
    /// only the bucket, because waiting for further steps would take as long as the command itself.
    pub fn fetch(&mut self, keyspace: &Keyspace, db: DbId) {
        self.each_line(keyspace, db, |address| prefetch(std::ptr::without_provenance(address)));
    }

    #[inline]
    fn each_line(&mut self, keyspace: &Keyspace, db: DbId, mut each: impl FnMut(usize)) {
        let LookAhead { runs, elements } = self;
        // No later step would correct the hints for a single key, so its bucket is found under the lock.
        let is_single = runs.len() < 2 && elements.len() < 2;
        let hints = if is_single { &[] } else { keyspace.bucket_hints(db) };
        if !is_single {
            for run in runs.iter_mut() {
                run.step = Step::Entry;
                if let Some(guess) = hints[run.partition.index()].guess(run.hash) {
                    run.guess = guess;
                    each(guess);
                }
            }
        }
        let mut is_done = false;
        while !is_done {
            is_done = true;
            let addresses = &mut Addresses::default();
            for run in runs.iter_mut().filter(|run| run.step != Step::Done) {
                run.step = match keyspace.try_lock(run.partition) {
                    Some(partition) => run.advance(partition.index(partition.physical(db)), hints, elements, addresses),
                    None => Step::Done,
                };
                is_done &= run.step == Step::Done;
            }
            for start in &addresses.blocks {
                for offset in BLOCK_LINES {
                    each(start.wrapping_add(offset));
                }
            }
            addresses.lines.iter().copied().for_each(&mut each);
        }
        runs.clear();
        elements.clear();
    }
}

impl Run {
    /// Adds the addresses of its step. Returns the next step.
    #[inline(always)]
    fn advance(&mut self, index: &Index, hints: &[BucketHints], elements: &[u64], addresses: &mut Addresses) -> Step {
        let table = index.table();
        if self.step == Step::Bucket {
            addresses.add_bucket(table, self.hash, ChainLevel::First);
            return Step::Done;
        }
        let Some((bucket, mut candidates)) = table.probe(self.hash, self.level) else { return Step::Done };
        if self.guess != bucket && (self.step, self.level) == (Step::Entry, ChainLevel::First) {
            hints[self.partition.index()].learn(table, self.hash);
        }
        let Some(slot) = candidates.next() else {
            let was_first = std::mem::replace(&mut self.level, ChainLevel::Second) == ChainLevel::First;
            let has_second = was_first && addresses.add_bucket(table, self.hash, ChainLevel::Second);
            return if has_second { Step::Entry } else { Step::Done };
        };
        if self.step == Step::Entry {
            addresses.blocks.push(Slot(slot).address().addr());
            for other in candidates {
                addresses.blocks.push(Slot(other).address().addr());
            }
            // Its address is translated already, because it is beside the table.
            prefetch(index.recent_address());
            return if self.has_collection { Step::Value } else { Step::Done };
        }
        // SAFETY: the slot came from the index's table, which is still borrowed.
        match unsafe { index.entry_of_slot(slot) }.stored() {
            Stored::Boxed(value) => self.advance_within(value, &elements[self.elements.clone()], addresses),
            _ => Step::Done,
        }
    }

    #[inline(never)]
    fn advance_within(&self, value: &Value, elements: &[u64], addresses: &mut Addresses) -> Step {
        if self.step == Step::Value {
            let start = std::ptr::from_ref(value).addr();
            addresses.lines.extend([start, start + size_of::<Value>() - 1]);
            return Step::Contents;
        }
        let mut next = Step::Done;
        match value.within() {
            Within::Bytes(bytes) => addresses.blocks.push(bytes.as_ptr().addr()),
            Within::Table(table) => {
                for hash in elements.iter().copied() {
                    if self.step == Step::Contents {
                        addresses.add_bucket(table, hash, ChainLevel::First);
                        next = Step::Elements;
                    } else if let Some(slot) = table.candidate(hash, ChainLevel::First) {
                        addresses.lines.push(slot as usize);
                    } else if self.step == Step::FarElements {
                        addresses.lines.extend(table.candidate(hash, ChainLevel::Second).map(|slot| slot as usize));
                    } else if addresses.add_bucket(table, hash, ChainLevel::Second) {
                        next = Step::FarElements;
                    }
                }
            }
            Within::Elsewhere => {}
        }
        next
    }
}

impl Addresses {
    /// Returns whether the bucket exists.
    #[inline]
    fn add_bucket(&mut self, table: &Table, hash: u64, level: ChainLevel) -> bool {
        table.line_of(hash, level).map(|line| self.lines.push(line.addr())).is_some()
    }
}

impl Keyspace {
    /// Prefetches the bucket of a key that will be added soon.
    pub fn prefetch_bucket(&self, key: &[u8], db: DbId) {
        let Some(partition) = self.try_lock(self.partition_of(key)) else { return };
        partition.prefetch_bucket(partition.physical(db), key);
    }
}

impl Partition {
    /// Prefetches the bucket of a key.
    pub(crate) fn prefetch_bucket(&self, db: u8, key: &[u8]) {
        self.index(db).table().line_of(hash_bytes(key), ChainLevel::First).into_iter().for_each(prefetch);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database::Stamp;
    use base::{TimeMs, Version};
    use values::location::Location;

    #[test]
    fn entries_in_both_buckets_of_a_chain_are_prefetched_up_to_the_limit() {
        let (keyspace, mut ahead) = (Keyspace::new(1), LookAhead::default());
        let stamp = Stamp { version: Version(1), time: TimeMs(0), location: Location::NONE, access: 0 };
        let put = |number: usize| {
            let (key, mut partition) = (number.to_le_bytes(), keyspace.lock(PartitionId(0)));
            let place = partition.put_string(0, &key, None, &[b'v'; 200], &stamp);
            // The last keys are the most likely ones to be in a second bucket.
            if 2 * KEYS_MAX <= number {
                ahead.note(&keyspace, KeyHash::of(&key), Depth::Collection(None));
            }
            partition.index(0).entry(place).block().as_ptr().addr()
        };
        let entries: Vec<_> = (0..3 * KEYS_MAX + 50).map(put).collect();
        let mut lines = Vec::new();
        ahead.each_line(&keyspace, DbId(0), |line| lines.push(line));
        let count = entries[2 * KEYS_MAX..].iter().filter(|entry| lines.contains(entry)).count();
        // A few keys have the same tag as an earlier one of their chain.
        assert!((KEYS_MAX * 9 / 10..=KEYS_MAX).contains(&count), "{count}");
        ahead.each_line(&keyspace, DbId(0), |_| panic!("the keys are forgotten"));
    }

    #[test]
    fn known_buckets_are_prefetched_without_the_lock() {
        let (keyspace, mut ahead) = (Keyspace::new(1), LookAhead::default());
        let stamp = Stamp { version: Version(1), time: TimeMs(0), location: Location::NONE, access: 0 };
        let keys = (0..100u64).map(u64::to_le_bytes);
        let mut prefetched = || {
            let mut lines = Vec::new();
            keys.clone().for_each(|key| ahead.note(&keyspace, KeyHash::of(&key), Depth::Entry));
            ahead.each_line(&keyspace, DbId(0), |line| lines.push(line));
            lines
        };
        keys.clone().for_each(|key| _ = keyspace.lock(PartitionId(0)).put_string(0, &key, None, b"v", &stamp));
        prefetched();
        let partition = keyspace.lock(PartitionId(0));
        let bucket_of =
            |key: [u8; 8]| partition.index(0).table().line_of(hash_bytes(&key), ChainLevel::First).unwrap().addr();
        assert_eq!(prefetched(), keys.clone().map(bucket_of).collect::<Vec<_>>());
    }
}
