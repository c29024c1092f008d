//! One running node: opens a data directory, and runs its journal, checkpoints, merges, expiry and memory limit.
//! Replies wait at its gate.
//!
//! Does not know: sockets, protocols, configuration files.
//!
//! A layer imports only those below it, which `cargo xtask tidy` checks (ADR 0086). Other crates import most modules
//! without the name of their layer, as `node::manifest`.
//!
//! | layer | what it does |
//! |---|---|
//! | `lifecycle` | builds a node, and starts and stops its tasks |
//! | `cluster` | applies entries, sends and installs snapshots, splits a shard |
//! | `maintenance` | checkpoints, merges, expiry, spilling, scrubs and repairs |
//! | `node` | the [`Node`], its gate and its features; `member` drives Raft |
//! | `state` | the state of each task, which the node owns |
//! | `offline` | checks and repairs a directory that no server uses |
//! | `directory` | the manifest; builds the live state from a directory |
//! | `memory` | the memory limit and its thresholds |
//! | `clock` | the server time, which ignores brief jumps of the system clock |
//! | `pool` | the threads that all replicas of a process share |

pub mod clock;
pub mod cluster;
mod directory;
mod lifecycle;
mod maintenance;
mod memory;
pub mod node;
mod offline;
mod pool;
mod state;

pub use clock::version_clock;
pub use cluster::split;
pub use directory::open::{OpenError, Opened};
pub use directory::replayer::Progress;
pub use directory::{manifest, open};
pub use lifecycle::assemble::{Options, ShardOptions};
pub use lifecycle::running::Running;
pub use maintenance::{blobs, checkpointer, cold_keys, expiry, fetch, key_files, merge, repair, scrub};
pub use memory::limit::{MemoryLimit, MemoryPolicy};
pub use memory::process_memory;
pub use node::Node;
pub use node::{features, gate, unclean_stop};
pub use offline::{blob_files, inspect, stored_keys, stored_share};
pub use state::{disk_reserve, staged, writers};
