//! What a transaction counts: statistics, and the growth of the databases that have a quota.

use super::Tx;
use crate::shard::Keyspace;
use crate::shard::stats::KeyspaceStats;
use base::DbId;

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
            let growth = self.keyspace().growth_of(partition, db);
            counted += growth.0;
            stored += growth.1;
        }
        i64::min(counted, stored)
    }

    /// Whether a database has more than `limit` bytes in all shards, without [`Tx::grown_bytes`]. `dbs` has a bit for each database
    /// that is counted.
    ///
    /// # Cost
    /// Counts all partitions that are not locked elsewhere before it returns true, and if their counts are old.
    pub fn exceeds_usage(&self, dbs: u16, db: DbId, limit: u64) -> bool {
        let keyspace = self.keyspace();
        let usage = &keyspace.usage;
        // A count may be too high: the bodies of jobs are removed by the commit, after their command was counted.
        if usage.is_current(dbs, self.now()) && usage.total_bytes(db) <= limit {
            return false;
        }
        usage.note_count(dbs, self.now());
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

    /// Counts everything, including the changes of this transaction. All partitions must be locked, or none
    /// (`Scope::Each`). The reply does not wait until what was counted is durable.
    pub fn stats(&self) -> KeyspaceStats {
        let Some(partitions) = self.all_locked() else { return self.keyspace().stats(self.now()) };
        let mut stats = KeyspaceStats::default();
        partitions.for_each(|partition| stats.add(partition, self.now()));
        stats
    }
}
