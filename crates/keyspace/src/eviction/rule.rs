//! Which keys can be victims, how they rank, and how they are sampled in one table.
//!
//! Invariant: the score of a key does not fall while it is left alone. So a pool can compare samples of different ages.

use super::{Order, Rule, Scope};
use crate::index::access::AccessClock;
use crate::index::entry::{EntryRef, Stored};
use crate::partition::Partition;
use base::DB_COUNT;
use values::databases::{BODIES_DB, CATALOG_DB, LIBRARY_DB, TOPOLOGY_KEY};
use values::table::{POINT_END, mixed};
use values::value::Kind;

/// A sample reads up to so many keys for each candidate that it wants. A bad choice costs less if the value only spills.
const EVICTION_SEEN_FACTOR: usize = 64;
const SPILL_SEEN_FACTOR: usize = 4;
/// If fewer than one in so many keys of a table expire, they are sampled through their deadlines.
const SPARSE_DIVISOR: usize = 4;
/// Skipping so many deadlines takes about as long as reading the keys of one sample.
const DEADLINES_PER_SAMPLE: usize = 4096;

/// The keys that a sample has read, and the candidates among them.
#[derive(Default)]
pub(super) struct Sample {
    pub seen_count: usize,
    pub found_count: usize,
}

impl Sample {
    fn add(&mut self, is_candidate: bool) {
        self.seen_count += 1;
        self.found_count += usize::from(is_candidate);
    }
}

impl Rule {
    /// Whether its victims are evicted instead of spilled.
    pub(super) fn deletes(self) -> bool {
        self.scope != Scope::Values
    }

    /// Whether a physical database is in its scope.
    pub(super) fn covers(self, partition: &Partition, db: u8) -> bool {
        match self.scope {
            Scope::Values => !matches!(db, LIBRARY_DB | BODIES_DB | CATALOG_DB),
            Scope::Keys | Scope::ExpiringKeys => usize::from(db) < DB_COUNT,
            Scope::Database(number) => partition.physical(number) == db,
        }
    }

    /// Whether an entry of such a database is in its scope.
    pub(super) fn admits(self, entry: &EntryRef<'_>) -> bool {
        // Queues are not a cache and are never evicted. Neither is the AMQP topology before its migration.
        let is_cached = || entry.kind() != Kind::Queue && entry.key() != TOPOLOGY_KEY;
        match self.scope {
            Scope::Values => true,
            Scope::Keys | Scope::Database(_) => is_cached(),
            Scope::ExpiringKeys => entry.expires().is_some() && is_cached(),
        }
    }

    /// An upper bound of the candidates in a table. It reads no key.
    pub(super) fn candidate_count(self, partition: &Partition, db: u8) -> usize {
        let index = partition.index(db);
        let resident_count = match self.scope {
            Scope::Values => index.len() - index.spilled_count(),
            Scope::Keys | Scope::Database(_) => index.len() - index.queue_count_min(),
            Scope::ExpiringKeys => index.expiring_count(),
        };
        resident_count + self.cold_count(partition, db)
    }

    fn cold_count(self, partition: &Partition, db: u8) -> usize {
        partition.db(db).cold().map_or(0, |cold| match self.scope {
            Scope::Values => 0,
            Scope::Keys | Scope::Database(_) => cold.key_count as usize,
            Scope::ExpiringKeys => cold.expiring_count as usize,
        })
    }

    /// How good a victim a candidate is; higher is better.
    pub(super) fn score(self, entry: &EntryRef<'_>, clock: &AccessClock, random: u64) -> u64 {
        match self.order {
            Order::LeastUsed => clock.coldness(entry.access()),
            Order::Expiry => entry.expires().map_or(0, |at| u64::MAX - at.0.max(0) as u64),
            Order::Random => random,
        }
    }

    /// About what the removal of a victim frees. It only decides how many victims are chosen at once.
    pub(super) fn freed_bytes(self, entry: &EntryRef<'_>) -> u64 {
        let disk_bytes = match entry.stored() {
            Stored::Spilled => entry.value_bytes(),
            Stored::Boxed(value) => value.paged_bytes(),
            Stored::Inline(_) | Stored::Int(_) => 0,
        };
        // The slot and the deadline of an evicted key take about this much.
        let key_bytes = if entry.expires().is_some() { 56 } else { 16 };
        (entry.heap_bytes() + if self.deletes() { disk_bytes + key_bytes } else { 0 }) as u64
    }

    /// The most keys that are read to find `count` candidates.
    pub(super) fn seen_count_max(self, count: usize) -> usize {
        count * if self.deletes() { EVICTION_SEEN_FACTOR } else { SPILL_SEEN_FACTOR }
    }

    /// Calls `offer` for random entries of a table, until it has returned true for about `count`.
    pub(super) fn sample(
        self,
        partition: &Partition,
        db: u8,
        count: usize,
        random: u64,
        mut offer: impl FnMut(&EntryRef<'_>) -> bool,
    ) -> Sample {
        let index = partition.index(db);
        let candidate_count = self.candidate_count(partition, db);
        let mut sample = Sample::default();
        if self.scope == Scope::ExpiringKeys && prefers_deadlines(partition, db, candidate_count, mixed(random)) {
            partition.db(db).sample_expiring(count, random, |entry| sample.add(offer(&entry)));
            if 0 < sample.found_count {
                return sample;
            }
        }
        let reads_files = 0 < self.cold_count(partition, db);
        let key_count = if reads_files { partition.db(db).entry_count() } else { index.len() };
        let window_count = (count * key_count / candidate_count.max(1)).min(self.seen_count_max(count));
        // A sample without a candidate costs the table its weight, so it looks past the keys that the census has not counted.
        let uncounted_count = match self.scope {
            // A quota refuses writes if nothing is found, so no number of queues may hide a key.
            Scope::Keys | Scope::Database(_) => index.queue_count_min(),
            // Neighbours are sampled together, so spilled values form runs.
            Scope::Values => index.spilled_count().min(count * EVICTION_SEEN_FACTOR),
            Scope::ExpiringKeys => 0,
        };
        let mut cursor = random % POINT_END;
        let mut passed_points = 0;
        // Neighbours in a table are as random as any keys, and cost one lookup together.
        while sample.found_count < count.min(candidate_count)
            && sample.seen_count
                < self.seen_count_max(count) + if sample.found_count == 0 { uncounted_count } else { 0 }
            && passed_points < POINT_END
        {
            partition.index(db).prefetch_buckets(cursor, 1);
            let each = |entry: EntryRef<'_>| sample.add(offer(&entry));
            let next = if reads_files {
                partition.db(db).scan(cursor, window_count, each)
            } else {
                Ok(index.scan(cursor, each))
            };
            // The keys of a file that cannot be read cannot be deleted either.
            let Ok(next) = next else { break };
            passed_points += if next == 0 { POINT_END } else { next } - cursor;
            cursor = next;
        }
        sample
    }
}

/// Whether to sample the `expiring_count` keys of a table through their deadlines. Only the keys in memory have one there, so that
/// is done for their part of the samples.
fn prefers_deadlines(partition: &Partition, db: u8, expiring_count: usize, random: u64) -> bool {
    let resident_count = partition.index(db).expiring_count();
    partition.db(db).entry_count().checked_div(expiring_count).is_some_and(|keys_per_candidate| {
        SPARSE_DIVISOR.max(resident_count / DEADLINES_PER_SAMPLE) <= keys_per_candidate
            && random as usize % expiring_count < resident_count
    })
}
