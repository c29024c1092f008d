//! Prefetches the memory that a pipeline of commands will use, so that their cache misses overlap.
//!
//! Finding one of a million keys costs three cache misses, one after the other: its bucket, its entry, its value.
//! Finding a member of a set of a million costs two more. A pipeline of sixteen commands has sixteen such chains, and
//! prefetching lets them overlap. (The idea is Valkey's memory access amortization, 2024; here for each connection,
//! without threads.)
//!
//! A lock instruction waits for the address translation of earlier prefetches. So each step first collects the addresses
//! of all keys under their locks, and then prefetches them together.
//!
//! Prefetching is only an optimization: no reply depends on it.

#![expect(unsafe_code, reason = "prefetch instructions are intrinsics; entries behind candidates are read")]

use crate::entry::{Slot, Stored};
use crate::hasher::hash_bytes;
use crate::index::Index;
use crate::keyspace::Keyspace;
use crate::partition::Partition;
use crate::table::Within;
use crate::table::{ChainLevel, Table};
use crate::value::Value;
use base::{DbId, PartitionId};
use smallvec::SmallVec;
use std::ops::Range;

/// Offsets of the cache lines that are prefetched of an entry, and of a compact collection. Neither is aligned to a line.
const BLOCK_LINES: [usize; 3] = [0, 64, 112];

/// Longer elements are not prefetched, because hashing them costs more than a cache miss.
const ELEMENT_BYTES_MAX: usize = 1 << 10;

/// Further keys of a batch are not prefetched, because they would push the first ones out of the cache.
const KEYS_MAX: usize = 256;

/// The addresses that one step prefetches.
type Lines = SmallVec<[*const u8; 64]>;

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
    /// Notes a key for the next [`LookAhead::fetch`].
    ///
    /// # Cost
    /// Hashing the key and the element. If the key equals the previous one, it gets no new run.
    #[inline]
    pub fn note(&mut self, keyspace: &Keyspace, key: &[u8], depth: Depth<'_>) {
        if self.runs.len() == KEYS_MAX {
            return;
        }
        let hash = hash_bytes(key);
        if self.runs.last().is_none_or(|run| run.hash != hash) {
            let (partition, elements) = (keyspace.partition_of(key), self.elements.len()..self.elements.len());
            // Another core may have used the lock last.
            prefetch(keyspace.lock_address(partition));
            let (level, step) = (ChainLevel::First, Step::Bucket);
            self.runs.push(Run { partition, hash, has_collection: false, elements, level, step });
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
        self.each_line(keyspace, db, prefetch);
    }

    #[inline]
    fn each_line(&mut self, keyspace: &Keyspace, db: DbId, mut each: impl FnMut(*const u8)) {
        let is_single = self.runs.len() < 2 && self.elements.len() < 2;
        let (mut lines, mut is_done) = (Lines::new(), false);
        while !is_done {
            is_done = true;
            for run in self.runs.iter_mut().filter(|run| run.step != Step::Done) {
                run.step = match keyspace.try_lock(run.partition) {
                    Some(partition) => run.advance(partition.index(partition.physical(db)), &self.elements, &mut lines),
                    None => Step::Done,
                };
                is_done &= is_single || run.step == Step::Done;
            }
            lines.iter().copied().for_each(&mut each);
            lines.clear();
        }
        self.runs.clear();
        self.elements.clear();
    }
}

impl Run {
    /// Adds the addresses of its step to `lines`. Returns the next step.
    #[inline]
    fn advance(&mut self, index: &Index, elements: &[u64], lines: &mut Lines) -> Step {
        let table = index.table();
        if self.step == Step::Bucket {
            return if add_bucket(table, self.hash, self.level, lines) { Step::Entry } else { Step::Done };
        }
        let mut candidates = table.candidates(self.hash, self.level);
        let Some(slot) = candidates.next() else {
            let was_first = std::mem::replace(&mut self.level, ChainLevel::Second) == ChainLevel::First;
            return if was_first && add_bucket(table, self.hash, self.level, lines) { Step::Entry } else { Step::Done };
        };
        if self.step == Step::Entry {
            add_block(Slot(slot).address(), lines);
            candidates.for_each(|other| add_block(Slot(other).address(), lines));
            lines.push(index.recent_address());
            return if self.has_collection { Step::Value } else { Step::Done };
        }
        // SAFETY: the slot came from the index's table, which is still borrowed.
        match unsafe { index.entry_of_slot(slot) }.stored() {
            Stored::Boxed(value) => self.advance_within(value, &elements[self.elements.clone()], lines),
            _ => Step::Done,
        }
    }

    fn advance_within(&self, value: &Value, elements: &[u64], lines: &mut Lines) -> Step {
        if self.step == Step::Value {
            let start = std::ptr::from_ref(value).cast::<u8>();
            lines.extend([start, start.wrapping_add(size_of::<Value>() - 1)]);
            return Step::Contents;
        }
        let mut next = Step::Done;
        match value.within() {
            Within::Bytes(bytes) => add_block(bytes.as_ptr(), lines),
            Within::Table(table) => {
                for hash in elements.iter().copied() {
                    if self.step == Step::Contents {
                        add_bucket(table, hash, ChainLevel::First, lines);
                        next = Step::Elements;
                    } else if let Some(slot) = table.candidates(hash, ChainLevel::First).next() {
                        lines.push(slot as *const u8);
                    } else if self.step == Step::FarElements {
                        lines.extend(table.candidates(hash, ChainLevel::Second).map(|slot| slot as *const u8));
                    } else if add_bucket(table, hash, ChainLevel::Second, lines) {
                        next = Step::FarElements;
                    }
                }
            }
            Within::Elsewhere => {}
        }
        next
    }
}

/// Returns whether the bucket exists.
#[inline]
fn add_bucket(table: &Table, hash: u64, level: ChainLevel, lines: &mut Lines) -> bool {
    table.line_of(hash, level).map(|line| lines.push(line)).is_some()
}

#[inline]
fn add_block(start: *const u8, lines: &mut Lines) {
    for offset in BLOCK_LINES {
        lines.push(start.wrapping_add(offset));
    }
}

/// Prefetches the head and the key of an entry.
#[inline]
fn prefetch_entry_at(slot: u64) {
    for offset in &BLOCK_LINES[..2] {
        prefetch(Slot(slot).address().wrapping_add(*offset));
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
pub(crate) fn prefetch(address: *const u8) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch has no effect but on caches, whatever the address.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(address.cast());
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = address;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::Home;
    use crate::partition::Stamp;
    use base::{TimeMs, Version};

    #[test]
    fn entries_in_both_buckets_of_a_chain_are_prefetched_up_to_the_limit() {
        let (keyspace, mut ahead) = (Keyspace::new(1), LookAhead::default());
        let stamp = Stamp { version: Version(1), time: TimeMs(0), home: Home::NONE, access: 0 };
        let put = |number: usize| {
            let (key, mut partition) = (number.to_le_bytes(), keyspace.lock(PartitionId(0)));
            let place = partition.put_string(0, &key, None, &[b'v'; 200], &stamp);
            // The last keys are the most likely ones to be in a second bucket.
            if 2 * KEYS_MAX <= number {
                ahead.note(&keyspace, &key, Depth::Collection(None));
            }
            partition.index(0).entry(place).block().as_ptr().cast_const()
        };
        let entries: Vec<_> = (0..3 * KEYS_MAX + 50).map(put).collect();
        let mut lines = Vec::new();
        ahead.each_line(&keyspace, DbId(0), |line| lines.push(line));
        let count = entries[2 * KEYS_MAX..].iter().filter(|entry| lines.contains(entry)).count();
        // A few keys have the same tag as an earlier one of their chain.
        assert!((KEYS_MAX * 9 / 10..=KEYS_MAX).contains(&count), "{count}");
        ahead.each_line(&keyspace, DbId(0), |_| panic!("the keys are forgotten"));
    }
}
