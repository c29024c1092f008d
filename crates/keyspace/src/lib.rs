//! Data types, index, partitions, transactions, effects and checkpoints.
//!
//! Does not know: commands, protocols, peers, sockets, clocks. Time and random numbers are passed in.
//!
//! | to understand | start at |
//! |---|---|
//! | what a command can do with keys | `tx`: a transaction, with a file for each data type |
//! | how a change reaches live state | `partition`: `Partition::apply`, with a file for each data type |
//! | what the journal holds | `batch` and `effect`: the layout of records and of changes |
//! | how a record becomes state again | `replay` |
//! | what a checkpoint holds | `checkpoint`, `key_file` |
//! | how a data type is kept in memory | `string`, `hash`, `list`, `set`, `sorted_set`, `stream`, `queue`, `filter` |
//! | how a collection can be larger than memory | `pages`, `headroom` |
//! | how buckets and blob names are stored | `names`, `run` |
//! | which keys are evicted, and which values spill | `victims` |
//! | which keys a shard serves | `share` |
//! | how replicas are compared | `checksums` |
//! | how a key is found | `index`, `table`, `entry` |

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
pub use values::home::Home;
pub use values::limits::{SHARED_BYTES_MIN, STRING_BYTES_MAX};
pub use values::string::Str;
pub use values::value::{Kind, Value};
