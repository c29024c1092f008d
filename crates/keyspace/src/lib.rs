//! The keys of one shard: index, key files, partitions, transactions and checkpoints. Their values are in the crate `values`.
//!
//! Does not know: commands, protocols, peers, sockets, clocks. Time and random numbers are passed in.
//!
//! A layer imports only those below it, which `cargo xtask tidy` checks (ADR 0086).
//!
//! | layer | what it does |
//! |---|---|
//! | `checksums`, `digest` | compare replicas |
//! | `checkpoint` | writes and loads the root of a checkpoint |
//! | `replay` | turns a record into state again |
//! | `read_ahead`, `prefetch` | start the reads of disk and memory that later commands need |
//! | `eviction` | chooses victims, and the database whose idle keys become cold |
//! | `tx` | a transaction: what a command can do with keys, with a file for each data type |
//! | `shard` | the [`Keyspace`]: all partitions behind their locks, what they share, and when key files are merged |
//! | `partition` | applies and undoes effects, with a file for each data type |
//! | `database` | owns the place and the size of each key |
//! | `key_file` | writes, searches and merges the files with cold keys |
//! | `record` | the layouts of journal records, blob names and annotations; reads spilled values |
//! | `index` | the keys in memory |

pub mod checkpoint;
pub mod checksums;
pub mod database;
pub mod digest;
pub mod eviction;
pub mod index;
pub mod key_file;
pub mod partition;
pub mod prefetch;
pub mod read_ahead;
pub mod record;
pub mod replay;
pub mod shard;
pub mod tx;

pub use database::Expiring;
pub use index::access::AccessClock;
pub use partition::{Garbage, Partition};
pub use record::fetch::Spilled;
pub use shard::Keyspace;
pub use shard::events::Event;
pub use shard::share::Share;
pub use tx::moment::{Moment, Shortage};
pub use tx::{
    Begin, BeginError, Bodies, Committed, FoundKey, KeyState, Lookups, Needs, ReplyString, Savepoint, SeparateBodies,
    Tx, UndoMemory,
};
pub use values::databases::{BODIES_DB, CATALOG_PARTITION, LIBRARY_DB, LIBRARY_PARTITION, NAMES_DB, PHYSICAL_DB_COUNT};
pub use values::error::Stop;
pub use values::limits::{SHARED_BYTES_MIN, STRING_BYTES_MAX};
pub use values::location::Location;
pub use values::string::Str;
pub use values::value::{Kind, Value};
