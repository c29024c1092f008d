//! The background work on a node's memory and files, as methods of [`Node`](crate::Node).
//!
//! | file | what it does |
//! |---|---|
//! | `checkpointer.rs` | writes checkpoints, and removes journal segments afterwards |
//! | `checkpoint_draft.rs` | writes the checkpoint of one partition |
//! | `key_files.rs` | merges, loads, verifies and removes key files |
//! | `access_file.rs` | keeps the idle times of keys over a clean restart |
//! | `merge.rs` | moves live values out of mostly dead segments |
//! | `compaction.rs` | frees the remaining dead space: when quiet, or with COMPACT |
//! | `recent_segments.rs` | keeps the last segments of a member for a failover |
//! | `memory.rs` | enforces the memory limit: spilling and eviction |
//! | `paging.rs`, `cold_keys.rs` | decide when pages and keys leave memory |
//! | `fetch.rs` | reads spilled values back into memory |
//! | `expiry.rs`, `dead_letters.rs` | remove expired keys and fields; move dead jobs |
//! | `indexes.rs` | builds search indexes, and discards those that do not fit |
//! | `blobs.rs` | keeps the blob files consistent with their names |
//! | `scrub.rs`, `journal_scrub.rs` | verify blob files, segments and checkpoints once in 30 days |
//! | `repair.rs` | repairs damaged values, pages and batches |
//! | `copies/` | gets good copies of damaged data from other replicas |
//!
//! Deliberately not here: the state of this work (`state`), and the tasks that schedule it (`lifecycle`).

mod access_file;
pub mod blobs;
mod checkpoint_draft;
pub mod checkpointer;
pub mod cold_keys;
mod compaction;
pub(crate) mod copies;
mod dead_letters;
pub mod expiry;
pub mod fetch;
pub(crate) mod indexes;
mod journal_scrub;
pub mod key_files;
pub mod memory;
pub mod merge;
mod paging;
mod recent_segments;
pub mod repair;
pub mod scrub;
