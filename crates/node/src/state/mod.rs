//! The state of each background task, which the [`Node`](crate::Node) owns.
//!
//! Deliberately not here: the work of the tasks (`maintenance`), which needs the whole node.

pub(crate) mod blobs;
pub(crate) mod checkpoints;
pub(crate) mod cold_keys;
pub(crate) mod compaction;
pub(crate) mod features;
pub(crate) mod memory;
pub(crate) mod paging;
pub(crate) mod recent_segments;
pub(crate) mod repairs;
pub(crate) mod scrub;
