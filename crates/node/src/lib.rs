//! One running node: opens a data directory, and runs its journal, checkpoints, merges, expiry and memory limit.
//! Replies wait at its gate.
//!
//! Does not know: sockets, protocols, configuration files.
//!
//! | file             | what it does                                                          |
//! |------------------|-----------------------------------------------------------------------|
//! | [`manifest`]     | the file that describes a data directory                              |
//! | [`open`]         | builds the live state from a data directory                           |
//! | [`unclean_stop`] | raises the versions of a single node after a crash                    |
//! | [`version_clock`] | the versions that follow from the time, for restores                 |
//! | [`node`]         | the node, its threads, and stopping                                   |
//! | [`gate`]         | holds replies until the writes that they reveal are safe              |
//! | [`fetch`]        | reads spilled values back into memory                                 |
//! | [`clock`]        | the server time, which ignores brief jumps of the system clock        |
//! | [`expiry`]       | removes expired keys and fields                                       |
//! | [`checkpointer`] | writes checkpoints, and removes journal segments afterwards           |
//! | `checkpoint_draft` | writes the checkpoint of one partition                              |
//! | [`key_files`]    | merges, loads, verifies and removes key files                         |
//! | `access_file`    | keeps the idle times of keys over a clean restart                     |
//! | [`cold_keys`]    | decides when keys leave memory                                        |
//! | [`merge`]        | moves live values out of mostly dead segments                         |
//! | `compaction`     | frees the remaining dead space: when quiet, or with COMPACT           |
//! | `recent_segments` | keeps the last segments of a member for a failover                   |
//! | [`repair`]       | repairs damaged values, pages and batches                             |
//! | [`blobs`]        | blob files, and uploads that have no blob name yet                    |
//! | [`blob_files`]   | `larder check` verifies the blob files                                |
//! | [`cluster`]      | runs a member of a cluster: Raft's threads, the gate, snapshots       |
//! | [`inspect`]      | `larder check` and `larder repair`                                    |
//! | [`memory`]       | the memory limit: spilling and eviction                               |
//! | `memory_limit`   | its settings and thresholds                                           |
//! | [`scrub`]        | verifies all blob files once in 30 days                               |
//! | `journal_scrub`  | the same for segments and checkpoints                                 |
//! | `scrub_quarantine` | puts quarantined blob files back when they can be read again        |
//! | `rounds`         | counts the requests for a scrub or a compaction                       |
//! | [`writers`]      | the threads that write uploads                                        |
//! | [`split`]        | splits a new shard off this one                                       |
//! | [`stored_keys`]  | tells whether a directory that is not in use has any data             |
//! | [`stored_share`] | reads a shard's share from a directory that is not in use             |
//! | [`disk_reserve`] | space and inodes that are held back for freeing more                  |
//! | `disk_watch`     | finds out whether the data directory can be written                   |
//! | `dead_letters`   | moves dead jobs to their dead-letter queues                           |
//! | `pool`           | the threads that all replicas of a process share                      |
//! | `timer`          | schedules expiry and the checks of the memory limit                   |
//! | `sweep`          | finds the last values to spill                                        |

mod access_file;
mod assemble;
pub mod blob_files;
pub mod blobs;
mod checkpoint_draft;
pub mod checkpointer;
pub mod clock;
pub mod cluster;
pub mod cold_keys;
mod compaction;
mod dead_letters;
pub mod disk_reserve;
mod disk_watch;
pub mod expiry;
pub mod features;
pub mod fetch;
pub mod gate;
pub mod inspect;
mod journal_scrub;
mod key_eviction;
pub mod key_files;
pub mod manifest;
pub mod memory;
mod memory_limit;
pub mod merge;
pub mod node;
pub mod open;
mod paging;
mod pool;
pub mod process_memory;
mod recent_segments;
pub mod repair;
mod replayer;
mod rounds;
mod running;
mod salvaged;
pub mod scrub;
mod scrub_quarantine;
pub mod split;
pub mod staged;
mod state;
pub mod stored_keys;
pub mod stored_share;
mod sweep;
mod timer;
pub mod unclean_stop;
pub mod version_clock;
pub mod writers;

pub use assemble::{Options, ShardOptions};
pub use memory_limit::{MemoryLimit, MemoryPolicy};
pub use node::Node;
pub use open::{OpenError, Opened};
pub use replayer::Progress;
pub use running::Running;
