//! Chooses the keys that are evicted, and the values that spill, among all partitions.
//!
//! ```text
//! census ─► a table, in proportion to its candidates ─► a few of them ─► the pool ─► the best one is a victim
//! ```
//! A *table* is one database of one partition. The *pool* keeps the best candidates of earlier samples, so a sample of busy keys
//! costs none of them. Redis approximates LRU in the same way ("Key eviction", in its manual).
//!
//! Invariants:
//! - A search locks one partition at a time, and holds no other lock meanwhile.
//! - A victim may have changed since it was sampled. [`Search::confirm`] checks it under the lock that removes it.
//!
//! Deliberately not here: `maxmemory` (`node::memory`), and the hands that move pages and unchanged keys out of memory.

use super::rule::Sample;
use crate::index::access::AccessClock;
use crate::index::entry::EntryRef;
use crate::partition::Partition;
use crate::shard::Keyspace;
use crate::shard::candidates::{POOL_COUNT_MAX, Pool, Rule, Source, Victim};
use crate::tx::Tx;
use base::PartitionId;
use parking_lot::MutexGuard;
use values::hasher::hash_bytes;
use values::table::mixed;

/// The pools that are kept between searches. Each rule needs one for each thread that searches at the same time.
const IDLE_POOLS_MAX: usize = 64;
/// A census is repeated after one in so many candidates has become a victim, and after so many victims at the latest.
const CENSUS_DIVISOR: usize = 16;
const VICTIMS_PER_CENSUS_MAX: usize = 1024;
/// Most victims under one lock.
const VICTIMS_PER_LOCK: usize = 16;
/// A search ends after so many victims in a row could not be removed. A whole pool can be out of date.
const FRUITLESS_COUNT_MAX: usize = 2 * POOL_COUNT_MAX;

/// Why a search has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SearchEnd {
    /// Enough was freed.
    Done,
    /// No candidate is left.
    Exhausted,
    /// Candidates may be left, but they are locked or cannot be removed now.
    Blocked,
}

/// One search for victims.
pub struct Search<'s> {
    /// Where it searches.
    pub keyspace: &'s Keyspace,
    /// What it searches for.
    pub rule: Rule,
    /// The candidates that are sampled for each victim; at least 1.
    pub sample_count: usize,
    /// For the ranks. Its random number seeds the samples.
    pub clock: AccessClock,
    /// Whether it skips the partitions that are locked. Only then may the caller hold one.
    pub skips_locked: bool,
    /// A further condition for an entry of a physical database.
    pub accepts: &'s dyn Fn(&Partition, u8, &EntryRef<'_>) -> bool,
}

impl Search<'_> {
    /// Passes victims to `remove` until `wanted_bytes` returns 0. `remove` gets a few of one partition, which is not locked, and
    /// returns whether it has removed any.
    ///
    /// # Cost
    /// A lock and a sample for each victim. Without candidates, a lock for each partition.
    pub fn run(
        &self,
        wanted_bytes: impl Fn() -> u64,
        mut remove: impl FnMut(PartitionId, &[Victim]) -> bool,
    ) -> SearchEnd {
        let mut sampler =
            Sampler { search: self, pool: self.take_pool(), random: self.clock.random, is_blocked: false };
        let mut fruitless_count = 0;
        let end = loop {
            let bytes = wanted_bytes();
            if bytes == 0 {
                break SearchEnd::Done;
            }
            if FRUITLESS_COUNT_MAX <= fruitless_count {
                break SearchEnd::Blocked;
            }
            let victims = sampler.next_batch(bytes);
            if victims.is_empty() {
                break if sampler.is_blocked { SearchEnd::Blocked } else { SearchEnd::Exhausted };
            }
            let groups = victims.chunk_by(|one, next| one.partition == next.partition);
            let mut has_removed = false;
            for group in groups.flat_map(|group| group.chunks(VICTIMS_PER_LOCK)).take_while(|_| 0 < wanted_bytes()) {
                has_removed |= remove(group[0].partition, group);
            }
            fruitless_count = if has_removed { 0 } else { fruitless_count + victims.len() };
        };
        let mut pools = self.keyspace.victims.pools.lock();
        if pools.len() == IDLE_POOLS_MAX {
            pools.remove(0);
        }
        pools.push((self.rule, sampler.pool));
        end
    }

    /// A pool is taken instead of shared, so that no thread waits for another one that waits for a partition.
    fn take_pool(&self) -> Pool {
        let mut pools = self.keyspace.victims.pools.lock();
        let index = pools.iter().rposition(|(rule, _)| *rule == self.rule);
        index.map_or_default(|index| pools.remove(index).1)
    }

    /// The key of a victim in its locked partition, if it is still a candidate and ranks no lower than in its sample.
    pub fn confirm(&self, partition: &Partition, victim: &Victim) -> Option<Vec<u8>> {
        let Victim { db, hash, score, .. } = *victim;
        let confirm = |entry: EntryRef<'_>| {
            let may_go =
                self.rule.covers(partition, db) && self.is_candidate(partition, db, &entry) && !self.is_locked(&entry);
            (may_go && score <= self.rule.score(&entry, &self.clock, score)).then(|| entry.key().to_vec())
        };
        if let Some(place) = partition.index(db).find_where(hash, |_| true) {
            return confirm(partition.index(db).entry(place));
        }
        if self.rule.deletes() { partition.db(db).copy_cold(hash)?.iter().find_map(confirm) } else { None }
    }

    /// Evicts a victim in a transaction that has its partition, if it is [confirmed](Search::confirm). Returns whether it did.
    pub fn evict(&self, tx: &mut Tx<'_>, victim: &Victim) -> bool {
        // A split may have taken the key since the census.
        let is_unserved = |partition| self.keyspace.unserved(partition) >> victim.db & 1 == 1;
        if tx.partition(victim.partition).is_some_and(is_unserved) {
            return false;
        }
        let changed_bytes = tx.changed_bytes();
        if let Some(key) = tx.partition(victim.partition).and_then(|partition| self.confirm(partition, victim)) {
            tx.delete_physical(victim.db, &key);
        }
        changed_bytes != tx.changed_bytes()
    }

    fn is_candidate(&self, partition: &Partition, db: u8, entry: &EntryRef<'_>) -> bool {
        self.rule.admits(entry) && (self.accepts)(partition, db, entry)
    }

    /// Whether a transaction across shards keeps the key from being removed.
    fn is_locked(&self, entry: &EntryRef<'_>) -> bool {
        self.rule.deletes() && self.keyspace.key_locks.has_key(entry.key())
    }
}

/// The state of a running search.
struct Sampler<'s> {
    search: &'s Search<'s>,
    pool: Pool,
    random: u64,
    /// Whether it has skipped a partition or a key because of a lock.
    is_blocked: bool,
}

impl<'s> Sampler<'s> {
    fn next_random(&mut self) -> u64 {
        self.random = mixed(self.random);
        self.random
    }

    fn lock(&mut self, id: PartitionId) -> Option<MutexGuard<'s, Partition>> {
        let Search { keyspace, rule, skips_locked, .. } = *self.search;
        let partition = if skips_locked { keyspace.try_lock(id) } else { keyspace.lock_unless_busy(id, || false) };
        // Only the leader evicts.
        let partition = partition.filter(|partition| !(partition.is_closed && rule.deletes()));
        self.is_blocked |= partition.is_none();
        partition
    }

    /// Victims of about `bytes`, sorted by partition. Several of them then share a lock and a journal record.
    fn next_batch(&mut self, bytes: u64) -> Vec<Victim> {
        let is_current = self.pool.census_seconds == self.search.clock.seconds;
        let mut victims = if is_current { self.choose(bytes) } else { Vec::new() };
        if victims.is_empty() {
            let former_count = self.pool.census_count;
            self.take_census();
            // Fruitless samples can read key files, so an eviction repeats them only once a second.
            let is_unchanged = is_current && former_count == self.pool.census_count;
            if is_unchanged && self.pool.is_exhausted && self.search.rule.deletes() {
                self.pool.left_count = 0;
                return victims;
            }
            victims = self.choose(bytes);
            self.pool.is_exhausted = victims.is_empty() && !self.is_blocked;
        }
        victims.sort_unstable_by_key(Victim::identity);
        victims.dedup_by_key(|victim| victim.identity());
        victims
    }

    fn take_census(&mut self) {
        let Search { keyspace, rule, sample_count, clock, .. } = *self.search;
        self.pool.sources.clear();
        self.pool.census_count = 0;
        let mut weight_end = 0;
        for id in keyspace.held_ids() {
            let Some(partition) = self.lock(id) else { continue };
            for db in partition.used_dbs().filter(|db| rule.covers(&partition, *db)) {
                if let count @ 1.. = rule.candidate_count(&partition, db) {
                    // A tiny table yields a smaller sample. With less weight, its keys would be seen less often than others.
                    weight_end += count.max(sample_count);
                    self.pool.census_count += count;
                    self.pool.sources.push(Source { partition: id, db, weight_end });
                }
            }
        }
        self.pool.census_seconds = clock.seconds;
        self.pool.left_count = (self.pool.census_count / CENSUS_DIVISOR).clamp(1, VICTIMS_PER_CENSUS_MAX);
    }

    /// Victims of about `bytes`, as far as the census lasts. One may come twice.
    fn choose(&mut self, mut bytes: u64) -> Vec<Victim> {
        let mut victims = Vec::new();
        while 0 < bytes && 0 < self.pool.left_count {
            self.fill_pool();
            let Some(victim) = self.pool.candidates.pop() else { break };
            self.pool.left_count = self.pool.left_count.saturating_sub(1);
            bytes = bytes.saturating_sub(victim.bytes);
            victims.push(victim);
        }
        victims
    }

    /// Takes the samples for one victim.
    fn fill_pool(&mut self) {
        let Search { rule, sample_count, .. } = *self.search;
        let lacking_count = (POOL_COUNT_MAX / 2).min(self.pool.census_count).saturating_sub(self.pool.candidates.len());
        let mut total = Sample::default();
        while self.pool.candidates.is_empty()
            || total.found_count < sample_count.max(lacking_count)
                && total.seen_count < rule.seen_count_max(sample_count)
        {
            let random = self.next_random();
            let Some(index) = self.pool.draw(random) else {
                self.pool.left_count = 0;
                return;
            };
            let sample = self.sample(index);
            if sample.found_count == 0 {
                self.pool.note_miss(index);
            }
            total.found_count += sample.found_count;
            total.seen_count += sample.seen_count;
        }
    }

    /// Offers some candidates of a source to the pool.
    fn sample(&mut self, index: usize) -> Sample {
        let search = self.search;
        let Source { partition: id, db, .. } = self.pool.sources[index];
        let Some(partition) =
            self.lock(id).filter(|partition| search.keyspace.holds(id) && search.rule.covers(partition, db))
        else {
            return Sample::default();
        };
        let random = self.next_random();
        search.rule.sample(&partition, db, search.sample_count, random, |entry| {
            if !search.is_candidate(&partition, db, entry) {
                return false;
            }
            if search.is_locked(entry) {
                self.is_blocked = true;
                return false;
            }
            let score = search.rule.score(entry, &search.clock, self.next_random());
            if self.pool.admits(score) {
                let bytes = search.rule.freed_bytes(entry);
                self.pool.add(Victim { partition: id, db, hash: hash_bytes(entry.key()), score, bytes });
            }
            true
        })
    }
}
