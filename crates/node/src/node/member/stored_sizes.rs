//! The size of the data that a replica has loaded from its own files, without the writes that clients have sent since.
//!
//! Deliberately not here: the allowance that an upgrade grants for it (`ops::allowance`).

use super::Cluster;
use base::{DB_COUNT, DbId};
use keyspace::Keyspace;

/// The sizes of a replica's data.
#[derive(Clone, Copy, Debug)]
pub struct DataSizes {
    /// What counts towards `maxmemory`.
    pub total_bytes: u64,
    /// What counts towards the quota of each database.
    pub db_bytes: [u64; DB_COUNT],
}

impl DataSizes {
    /// Measures them. Cost: locks each partition.
    pub fn of(keyspace: &Keyspace) -> DataSizes {
        for id in keyspace.ids() {
            let mut partition = keyspace.lock(id);
            keyspace.account_memory(&mut partition);
            keyspace.count_partition(&partition, u16::MAX);
        }
        let db_bytes = std::array::from_fn(|db| keyspace.usage.own_bytes(DbId(db as u8)));
        DataSizes { total_bytes: keyspace.accounted().data_bytes as u64, db_bytes }
    }
}

impl Cluster {
    /// The sizes after the last load, and after the entries that the log had then. `None` before the first load.
    pub fn stored_sizes(&self) -> Option<DataSizes> {
        *self.stored_sizes.lock()
    }
}
