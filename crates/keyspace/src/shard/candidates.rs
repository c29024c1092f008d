//! What a keyspace remembers between two searches for victims: a pool of candidates for each rule, and the state of each quota.
//!
//! Deliberately not here: the search (`eviction`).

use base::{DB_COUNT, DbId, PartitionId};
use parking_lot::{Mutex, RwLock};
use std::sync::atomic::AtomicU64;

/// The candidates that a pool keeps. While it has less than half of them, a search samples more.
pub(crate) const POOL_COUNT_MAX: usize = 64;
/// A sample without a candidate divides the weight of its table by this, until the next census.
const MISS_DIVISOR: usize = 8;

/// The keys among which victims are chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The values in memory. That includes job bodies, annotations, blob names and transfers, which are never evicted.
    Values,
    /// The keys of all databases.
    Keys,
    /// Those that expire.
    ExpiringKeys,
    /// The keys of one database.
    Database(DbId),
}

/// Which candidate goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// The least recently used one, or under an LFU policy the least frequently used one.
    LeastUsed,
    /// The one that expires next.
    Expiry,
    /// Any.
    Random,
}

/// What a search looks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rule {
    /// The candidates.
    pub scope: Scope,
    /// Their order.
    pub order: Order,
}

/// A key that a search has chosen. It has only the hash, because a name can be very long.
#[derive(Clone, Copy, Debug)]
pub struct Victim {
    pub(crate) partition: PartitionId,
    /// Its physical database.
    pub db: u8,
    pub(crate) hash: u64,
    pub(crate) score: u64,
    /// About what its removal frees.
    pub(crate) bytes: u64,
}

impl Victim {
    pub(crate) fn identity(&self) -> (PartitionId, u8, u64) {
        (self.partition, self.db, self.hash)
    }
}

/// What a keyspace remembers between searches.
#[derive(Default)]
pub(crate) struct Victims {
    pub(crate) pools: Mutex<Vec<(Rule, Pool)>>,
    pub(crate) quotas: [QuotaState; DB_COUNT],
}

/// A table with candidates.
pub(crate) struct Source {
    pub(crate) partition: PartitionId,
    pub(crate) db: u8,
    /// The sum of the weights up to and including its own.
    pub(crate) weight_end: usize,
}

#[derive(Default)]
pub(crate) struct Pool {
    /// The best one is last.
    pub(crate) candidates: Vec<Victim>,
    pub(crate) sources: Vec<Source>,
    /// The time of the census, and the candidates that it has counted.
    pub(crate) census_seconds: u64,
    pub(crate) census_count: usize,
    /// The victims until the next census.
    pub(crate) left_count: usize,
    /// Whether the samples since the census have found nothing in any table.
    pub(crate) is_exhausted: bool,
}

impl Pool {
    pub(crate) fn admits(&self, score: u64) -> bool {
        self.candidates.len() < POOL_COUNT_MAX || self.candidates[0].score < score
    }

    pub(crate) fn add(&mut self, victim: Victim) {
        self.candidates.retain(|other| other.hash != victim.hash || other.db != victim.db);
        if self.candidates.len() == POOL_COUNT_MAX {
            self.candidates.remove(0);
        }
        let index = self.candidates.partition_point(|other| other.score < victim.score);
        self.candidates.insert(index, victim);
    }

    /// The sum of the weights of the first `count` sources.
    fn weight_of_first(&self, count: usize) -> usize {
        self.sources[..count].last().map_or(0, |source| source.weight_end)
    }

    /// The index of a random source, unless all have lost their weight.
    pub(crate) fn draw(&self, random: u64) -> Option<usize> {
        let point = (random as usize).checked_rem(self.weight_of_first(self.sources.len()))?;
        Some(self.sources.partition_point(|source| source.weight_end <= point))
    }

    pub(crate) fn note_miss(&mut self, index: usize) {
        let weight = self.sources[index].weight_end - self.weight_of_first(index);
        for source in &mut self.sources[index..] {
            source.weight_end -= weight - weight / MISS_DIVISOR;
        }
    }
}

/// The size of a database in one shard.
#[derive(Clone, Copy, Debug)]
pub struct ShardBytes {
    /// All of it.
    pub used: u64,
    /// The part that is known not to be evictable.
    pub unevictable: u64,
}

/// The state of one database.
#[derive(Default)]
pub(crate) struct QuotaState {
    pub(crate) others: RwLock<Vec<ShardBytes>>,
    /// The size and the time at which a search has last found no candidate.
    pub(crate) exhausted_bytes: AtomicU64,
    pub(crate) exhausted_seconds: AtomicU64,
    /// The lowest size that was seen since then.
    pub(crate) unevictable_bytes: AtomicU64,
}
