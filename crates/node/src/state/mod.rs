//! The state of each background task, which the [`Node`](crate::Node) owns.
//!
//! | file | what it has |
//! |---|---|
//! | `checkpoints.rs`, `compaction.rs`, `recent_segments.rs` | the installed checkpoints, and what decides which segments stay |
//! | `memory.rs`, `paging.rs`, `cold_keys.rs`, `sweep.rs` | the use of memory, and what leaves it next |
//! | `repairs.rs`, `scrub.rs`, `scrub_quarantine.rs` | the damage that was found, and the progress of the search for it |
//! | `rounds.rs` | counts the requests for a scrub or a compaction |
//! | `blobs.rs`, `staged.rs`, `writers.rs` | blob files, uploads, and the threads that write them |
//! | `disk_reserve.rs` | space and inodes that are held back for freeing more |
//! | `features.rs` | the features that are enabled |
//!
//! Deliberately not here: the work of the tasks (`maintenance`), which needs the whole node.

pub(crate) mod blobs;
pub(crate) mod checkpoints;
pub(crate) mod cold_keys;
pub(crate) mod compaction;
pub mod disk_reserve;
pub(crate) mod features;
pub(crate) mod memory;
pub(crate) mod paging;
pub(crate) mod recent_segments;
pub(crate) mod repairs;
pub(crate) mod rounds;
pub(crate) mod scrub;
mod scrub_quarantine;
pub mod staged;
pub(crate) mod sweep;
pub mod writers;
