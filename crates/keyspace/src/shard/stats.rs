//! Statistics of keys and bytes over all partitions, for INFO, MEMORY STATS and metrics.
//!
//! A command counts through its transaction ([`Tx::stats`](crate::Tx::stats)), which has partitions locked already. All other callers
//! use [`Keyspace::stats`].

use crate::Keyspace;
use crate::partition::{ExpiredCounts, Partition};
use base::{DB_COUNT, DbId, TimeMs, Version};

/// Keys of one database. Expired keys are not counted, even if they are not removed yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DbStats {
    /// How many there are.
    pub key_count: u64,
    /// How many of them expire.
    pub expiring_count: u64,
    /// The sum of their remaining TTLs, in milliseconds.
    pub time_left_ms: i128,
    /// How many of them are hashes with fields that expire.
    pub expiring_fields_count: u64,
    /// Bytes of its tables.
    pub table_bytes: u64,
}

impl Partition {
    /// The keys of physical database `db` as of `now`. Cost: proportional to the expired keys that are not removed yet.
    pub fn db_stats(&self, db: u8, now: TimeMs) -> DbStats {
        let (index, key_count) = (self.index(db), self.db(db).key_count(now));
        let expiring_count = index.expiring_count() + self.db(db).cold().map_or(0, |cold| cold.expiring_count as usize);
        DbStats {
            key_count: key_count as u64,
            expiring_count: (expiring_count + key_count - self.db(db).entry_count()) as u64,
            time_left_ms: self.db(db).time_left_ms(now),
            expiring_fields_count: self.db(db).expiring_fields_count() as u64,
            table_bytes: index.table_bytes() as u64,
        }
    }
}

impl DbStats {
    /// Milliseconds until a key expires, on average over those that do; 0 if there are none.
    pub fn average_left_ms(&self) -> i64 {
        let average = self.time_left_ms.checked_div(i128::from(self.expiring_count)).unwrap_or(0);
        i64::try_from(average).unwrap_or(i64::MAX)
    }
}

/// Statistics of all partitions together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyspaceStats {
    /// Each database.
    pub dbs: [DbStats; DB_COUNT],
    /// What expired and was removed since the start.
    pub expired: ExpiredCounts,
    /// Keys that blocked commands wait for.
    pub waited_key_count: usize,
    /// How many of those keys have a waiter that a deletion also wakes.
    pub waited_or_gone_count: usize,
    /// Bytes of keys, values and tables.
    pub used_bytes: u64,
    /// The version of each partition, in their order.
    pub versions: Vec<Version>,
}

impl KeyspaceStats {
    /// Counts a partition as of `now`. Cost: proportional to the expired keys that are not removed yet.
    pub(crate) fn add(&mut self, partition: &Partition, now: TimeMs) {
        for (number, stats) in self.dbs.iter_mut().enumerate() {
            let part = partition.db_stats(partition.physical(DbId(number as u8)), now);
            stats.key_count += part.key_count;
            stats.expiring_count += part.expiring_count;
            stats.time_left_ms += part.time_left_ms;
            stats.expiring_fields_count += part.expiring_fields_count;
            stats.table_bytes += part.table_bytes;
        }
        let expired = partition.expired_counts();
        self.expired.key_count += expired.key_count;
        self.expired.field_count += expired.field_count;
        let (waited, or_gone) = partition.waiting.key_counts();
        self.waited_key_count += waited;
        self.waited_or_gone_count += or_gone;
        self.used_bytes += partition.used_bytes() as u64;
        self.versions.push(partition.version());
    }

    /// Keys of all databases.
    pub fn key_count(&self) -> u64 {
        self.dbs.iter().map(|db| db.key_count).sum()
    }
}

impl Keyspace {
    /// Counts everything as of `now`. Cost: locks each partition, so the caller must hold none.
    pub fn stats(&self, now: TimeMs) -> KeyspaceStats {
        let mut stats = KeyspaceStats::default();
        self.ids().for_each(|id| stats.add(&self.lock(id), now));
        stats
    }
}
