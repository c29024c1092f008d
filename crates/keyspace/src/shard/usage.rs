//! Counts the bytes of the databases that have a quota: keys and values, in memory or not.
//!
//! Each partition has a count, which its holder brings up to date. So reading the sum takes no lock.
//!
//! Deliberately not here: the limits (`engine::quotas`). Nothing is counted unless a caller asks for it.

use crate::Keyspace;
use crate::partition::Partition;
use crate::tx::Tx;
use base::{DB_COUNT, DbId};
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
}

/// The [sizes](crate::index::size) of the keys of a database.
fn bytes_of(partition: &Partition, db: DbId) -> u64 {
    let db = partition.physical(db);
    [db, annotations_db(db), bodies_db(db)].into_iter().map(|db| partition.counted_bytes(db)).sum()
}

/// What they take in their present form, in memory or on disk.
fn stored_bytes_of(partition: &Partition, db: DbId) -> u64 {
    let db = partition.physical(db);
    let bytes_in = |db: u8| {
        let index = partition.index(db);
        (index.value_bytes() + index.spilled_bytes()) as u64 + partition.cold(db).map_or(0, |cold| cold.bytes)
    };
    [db, annotations_db(db), bodies_db(db)].into_iter().map(bytes_in).sum()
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

impl Tx<'_> {
    /// Counts the databases whose bits are set in `dbs`, in the changed partitions.
    pub fn count_usage(&self, dbs: u16) {
        self.changed_partitions().for_each(|partition| self.keyspace().count_partition(partition, dbs));
    }

    /// Enables [`Tx::grown_bytes`] for the databases whose bits are set in `dbs`. Call it before the first savepoint.
    pub fn measure_growth(&mut self, dbs: u16) {
        self.counted_dbs = dbs;
    }

    /// The argument of [`Tx::measure_growth`].
    pub fn measured_dbs(&self) -> u16 {
        self.counted_dbs
    }

    /// By how much a database has grown since the first savepoint; 0 if it has shrunk.
    ///
    /// A write can increase the size of a key without adding data, because it drops the kept size. A read can do the same to the stored
    /// bytes. So only what both have gained is growth.
    pub fn grown_bytes(&self, db: DbId) -> u64 {
        let remote_bytes = if db == self.db() { self.remote_grown_bytes() } else { 0 };
        u64::try_from(self.growth(db) + remote_bytes).unwrap_or(0)
    }

    /// The same for the keys of this keyspace, and negative if they have shrunk.
    pub(crate) fn growth(&self, db: DbId) -> i64 {
        let mut counted = 0;
        let mut stored = 0;
        for partition in self.partitions().filter(|partition| partition.is_undoable()) {
            let before = &self.keyspace().counts_of(partition)[db.index()];
            counted += bytes_of(partition, db).cast_signed() - before.bytes.load(Relaxed).cast_signed();
            stored += stored_bytes_of(partition, db).cast_signed() - before.stored_bytes.load(Relaxed).cast_signed();
        }
        i64::min(counted, stored)
    }

    /// Whether a database has more than `limit` bytes in all shards, without [`Tx::grown_bytes`]. `dbs` has a bit for each database
    /// that is counted.
    ///
    /// # Cost
    /// Counts all partitions that are not locked elsewhere before it returns true, and if their counts are old.
    pub fn exceeds_usage(&self, dbs: u16, db: DbId, limit: u64) -> bool {
        let (keyspace, now_ms) = (self.keyspace(), self.now().0);
        let usage = &keyspace.usage;
        let is_current =
            usage.counted_dbs.load(Relaxed) == dbs && now_ms.abs_diff(usage.counted_ms.load(Relaxed)) < AGE_MS_MAX;
        // A count may be too high: the bodies of jobs are removed by the commit, after their command was counted.
        if is_current && usage.total_bytes(db) <= limit {
            return false;
        }
        usage.counted_ms.store(now_ms, Relaxed);
        usage.counted_dbs.store(dbs, Relaxed);
        for partition in self.partitions().filter(|partition| !partition.is_undoable()) {
            keyspace.count_partition(partition, dbs);
        }
        for partition in keyspace.ids().filter_map(|id| keyspace.try_lock(id)) {
            keyspace.count_partition(&partition, dbs);
        }
        limit < usage.total_bytes(db)
    }

    /// For a keyspace with copies of some keys: gives the selected database the usage that it has in `original`.
    pub fn adopt_usage(&self, original: &Keyspace) {
        let (usage, db, bytes) = (&self.keyspace().usage, self.db(), original.usage.total_bytes(self.db()));
        if bytes != 0 {
            self.partitions().for_each(|partition| self.keyspace().count_partition(partition, 1 << db.0));
            usage.set_other_bytes(db, bytes.saturating_sub(usage.own_bytes(db)));
        }
    }
}
