//! Counts of keys and bytes over all partitions, for INFO, MEMORY STATS and metrics.
//!
//! A command counts through its transaction ([`Tx::figures`]), which has partitions locked already. All other callers
//! use [`Keyspace::figures`].

use crate::Keyspace;
use crate::partition::{ExpiredCounts, Partition};
use crate::tx::Tx;
use base::{DB_COUNT, DbId, TimeMs, Version};

/// Keys of one database. Expired keys are not counted, even if they are not removed yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DbFigures {
    /// How many there are.
    pub key_count: u64,
    /// How many of them expire.
    pub expiring_count: u64,
    /// Milliseconds until those expire, added up.
    pub time_left_ms: i128,
    /// How many of them are hashes with fields that expire.
    pub expiring_fields_count: u64,
    /// Bytes of its tables.
    pub table_bytes: u64,
}

impl DbFigures {
    /// Milliseconds until a key expires, on average over those that do; 0 if there are none.
    pub fn average_left_ms(&self) -> i64 {
        let average = self.time_left_ms.checked_div(i128::from(self.expiring_count)).unwrap_or(0);
        i64::try_from(average).unwrap_or(i64::MAX)
    }
}

/// What all partitions hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Figures {
    /// Each database.
    pub dbs: [DbFigures; DB_COUNT],
    /// What expired and was removed since the start.
    pub ended: ExpiredCounts,
    /// Keys that blocked commands wait for.
    pub waited_key_count: usize,
    /// Those among them whose deletion ends the wait, too.
    pub waited_or_gone_count: usize,
    /// Bytes of keys, values and tables.
    pub used_bytes: u64,
    /// The version of each partition, in their order.
    pub versions: Vec<Version>,
}

impl Figures {
    /// Counts a partition as of `now`. Cost: proportional to the expired keys that are not removed yet.
    pub(crate) fn add(&mut self, partition: &Partition, now: TimeMs) {
        for (number, figures) in self.dbs.iter_mut().enumerate() {
            let db = partition.physical(DbId(number as u8));
            let index = partition.index(db);
            let key_count = partition.key_count(db, now);
            let ended_count = index.len() - key_count;
            figures.key_count += key_count as u64;
            figures.expiring_count += (index.expiring_count() - ended_count) as u64;
            figures.time_left_ms += partition.time_left_ms(db, now);
            figures.expiring_fields_count += partition.expiring_fields_count(db) as u64;
            figures.table_bytes += index.table_bytes() as u64;
        }
        let ended = partition.expired_counts();
        self.ended.key_count += ended.key_count;
        self.ended.field_count += ended.field_count;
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
    pub fn figures(&self, now: TimeMs) -> Figures {
        let mut figures = Figures::default();
        self.ids().for_each(|id| figures.add(&self.lock(id), now));
        figures
    }
}

impl Tx<'_> {
    /// Counts everything, including the changes of this transaction. All partitions must be locked, or none
    /// (`Scope::Each`). The reply does not wait until what was counted is durable.
    pub fn figures(&self) -> Figures {
        let Some(partitions) = self.all_locked() else { return self.keyspace().figures(self.now()) };
        let mut figures = Figures::default();
        partitions.for_each(|partition| figures.add(partition, self.now()));
        figures
    }
}
