//! The physical databases of a partition, by number.
//!
//! ```text
//!  0..16   keys. `Partition::physical` maps the numbers that clients SELECT to these, so SWAPDB moves no key
//! 16       libraries of functions (`keyspace/src/tx/library.rs`)
//! 17..33   annotations of the keys in 0..16 (`keyspace/src/record/annotations.rs`)
//! 33..49   bodies of jobs of the queues in 0..16 (`queue/bodies.rs`, `keyspace/src/tx/shared_bodies.rs`), and their AMQP topology
//!          (`keyspace/src/tx/amqp.rs`)
//! 49       names of blobs (`keyspace/src/record/names.rs`)
//! 50       bodies of small blobs
//! 51       the catalog (`keyspace/src/tx/catalog.rs`)
//! 52       transfers, which differ between the members of a cluster (`keyspace/src/partition/transfer.rs`)
//! ```
//!
//! Clients cannot SELECT 16 and above, so commands that scan, count, flush or evict keys never see those databases.
//! Effects, checkpoints and merges treat all databases alike.

use base::{DB_COUNT, PartitionId};

/// The name of the hash with the AMQP topology of a database.
pub const TOPOLOGY_KEY: &[u8] = b"amqp:topology";
/// The slot of [`TOPOLOGY_KEY`], so that no command has to compute it.
pub const TOPOLOGY_SLOT: u16 = 4192;
/// The physical database of libraries.
pub const LIBRARY_DB: u8 = DB_COUNT as u8;
/// The partition that holds all libraries. Lock it to change a library.
pub const LIBRARY_PARTITION: PartitionId = PartitionId(0);
/// The first physical database of annotations.
const ANNOTATIONS_DB_FIRST: u8 = LIBRARY_DB + 1;
/// The first physical database of job bodies.
const BODIES_DB_FIRST: u8 = ANNOTATIONS_DB_FIRST + DB_COUNT as u8;
/// The physical database of buckets and the names of blobs in them.
pub const NAMES_DB: u8 = BODIES_DB_FIRST + DB_COUNT as u8;
/// The physical database of the bodies of small blobs.
pub const BODIES_DB: u8 = NAMES_DB + 1;
/// The physical database of the catalog.
pub const CATALOG_DB: u8 = BODIES_DB + 1;
/// The partition that has the whole catalog.
pub const CATALOG_PARTITION: PartitionId = LIBRARY_PARTITION;
/// The physical database of transfers. It must be the last one.
pub const TRANSFERS_DB: u8 = CATALOG_DB + 1;

/// How many physical databases there are.
pub const PHYSICAL_DB_COUNT: u8 = TRANSFERS_DB + 1;

/// The physical database with the annotations of the keys in `db`. An annotation has the name of its key.
///
/// # Panics
/// When `db` is not a database of keys.
#[inline]
pub fn annotations_db(db: u8) -> u8 {
    assert!(usize::from(db) < DB_COUNT, "only keys have records");
    ANNOTATIONS_DB_FIRST + db
}

/// The physical database whose keys have their annotations in `db`. `None` when `db` holds no annotations.
#[inline]
pub fn annotated_db(db: u8) -> Option<u8> {
    db.checked_sub(ANNOTATIONS_DB_FIRST).filter(|db| usize::from(*db) < DB_COUNT)
}

/// The physical database with bodies of jobs of the queues in `db`.
///
/// # Panics
/// When `db` is not a database of keys.
#[inline]
pub fn bodies_db(db: u8) -> u8 {
    assert!(usize::from(db) < DB_COUNT, "only keys are queues");
    BODIES_DB_FIRST + db
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_database_has_its_records_in_one_that_no_number_leads_to() {
        for db in 0..DB_COUNT as u8 {
            assert_eq!(annotated_db(annotations_db(db)), Some(db));
            assert!((LIBRARY_DB + 1..BODIES_DB_FIRST).contains(&annotations_db(db)));
            assert!((BODIES_DB_FIRST..NAMES_DB).contains(&bodies_db(db)));
            assert_eq!([annotated_db(db), annotated_db(bodies_db(db))], [None, None]);
        }
        for other in [LIBRARY_DB, NAMES_DB, BODIES_DB] {
            assert_eq!(annotated_db(other), None);
        }
    }
}
