//! Counts the bytes of the databases that have a quota: keys and values, in memory or not.
//!
//! Each partition has a count, which its holder brings up to date. So reading the sum takes no lock.
//!
//! Deliberately not here: the limits (`engine::quotas`). Nothing is counted unless a caller asks for it.

use crate::Keyspace;
use crate::partition::Partition;
use base::{DB_COUNT, DbId, TimeMs};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, AtomicU16, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use values::databases::{annotations_db, bodies_db};

/// After this time, a command counts all partitions again, because expiry and replay do not count their changes.
const AGE_MS_MAX: u64 = 100;

/// The last results of [`bytes_of`] and [`stored_bytes_of`] for a database in a partition.
#[derive(Default)]
struct Count {
    bytes: AtomicU64,
    stored_bytes: AtomicU64,
}

/// The bytes of each database, by the number that clients select.
#[derive(Default)]
pub struct Usage {
    partitions: OnceLock<Vec<[Count; DB_COUNT]>>,
    own_bytes: [AtomicU64; DB_COUNT],
    other_bytes: [AtomicU64; DB_COUNT],
    /// When a command last counted all partitions, and for which databases.
    counted_ms: AtomicI64,
    counted_dbs: AtomicU16,
}

impl Usage {
    /// The bytes of a database in this shard.
    pub fn own_bytes(&self, db: DbId) -> u64 {
        self.own_bytes[db.index()].load(Relaxed)
    }

    /// The bytes of a database in all shards.
    pub fn total_bytes(&self, db: DbId) -> u64 {
        self.own_bytes(db).saturating_add(self.other_bytes[db.index()].load(Relaxed))
    }

    /// Records the bytes of a database in the other shards.
    pub fn set_other_bytes(&self, db: DbId, bytes: u64) {
        self.other_bytes[db.index()].store(bytes, Relaxed);
    }

    /// Whether all partitions were recently counted for the databases whose bits are set in `dbs`.
    pub(crate) fn is_current(&self, dbs: u16, now: TimeMs) -> bool {
        self.counted_dbs.load(Relaxed) == dbs && now.0.abs_diff(self.counted_ms.load(Relaxed)) < AGE_MS_MAX
    }

    /// Records that such a count begins.
    pub(crate) fn note_count(&self, dbs: u16, now: TimeMs) {
        self.counted_ms.store(now.0, Relaxed);
        self.counted_dbs.store(dbs, Relaxed);
    }
}

/// The [sizes](crate::index::size) of the keys of a database.
fn bytes_of(partition: &Partition, db: DbId) -> u64 {
    let db = partition.physical(db);
    [db, annotations_db(db), bodies_db(db)].into_iter().map(|db| partition.counted_bytes(db)).sum()
}

/// What they take in their present form, in memory or on disk.
fn stored_bytes_of(partition: &Partition, db: DbId) -> u64 {
    let db = partition.physical(db);
    [db, annotations_db(db), bodies_db(db)].into_iter().map(|db| partition.db(db).stored_bytes()).sum()
}

impl Keyspace {
    /// Counts the databases whose bits are set in `dbs`. A partition that stays locked keeps its last count.
    ///
    /// # Cost
    /// A lock for each partition.
    pub fn count_usage(&self, dbs: u16) {
        for partition in self.ids().filter_map(|id| self.lock_within(id, Duration::from_millis(1))) {
            self.count_partition(&partition, dbs);
        }
    }

    /// The last counts of a partition.
    fn counts_of(&self, partition: &Partition) -> &[Count; DB_COUNT] {
        &self.usage.partitions.get_or_init(|| self.ids().map(|_| Default::default()).collect())[partition.id().index()]
    }

    /// By how much the sizes and the stored bytes of a database have grown since the last count of a partition.
    pub(crate) fn growth_of(&self, partition: &Partition, db: DbId) -> (i64, i64) {
        let before = &self.counts_of(partition)[db.index()];
        (
            bytes_of(partition, db).cast_signed() - before.bytes.load(Relaxed).cast_signed(),
            stored_bytes_of(partition, db).cast_signed() - before.stored_bytes.load(Relaxed).cast_signed(),
        )
    }

    /// As [`Keyspace::count_usage`], for one partition that the caller has locked.
    pub fn count_partition(&self, partition: &Partition, dbs: u16) {
        for (number, count) in self.counts_of(partition).iter().enumerate().filter(|(db, _)| dbs >> db & 1 == 1) {
            let bytes = bytes_of(partition, DbId(number as u8));
            count.stored_bytes.store(stored_bytes_of(partition, DbId(number as u8)), Relaxed);
            let grown_bytes = bytes.wrapping_sub(count.bytes.swap(bytes, Relaxed));
            if grown_bytes != 0 {
                self.usage.own_bytes[number].fetch_add(grown_bytes, Relaxed);
            }
        }
    }
}
