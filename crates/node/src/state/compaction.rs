//! The requests for compaction, and its progress.

use crate::state::rounds::Rounds;
use std::sync::atomic::{AtomicU64, Ordering};

/// What compaction shares with other threads.
#[derive(Default)]
pub(crate) struct Compaction {
    pub(crate) rounds: Rounds,
    /// The segments of the running job, and how many of them are merged. Without a job, both are 0.
    pub(crate) segment_count: AtomicU64,
    pub(crate) merged_count: AtomicU64,
    /// The size of the checkpoints, and [`Node::index_bytes`](crate::node::Node::index_bytes) when they were written.
    pub(crate) checkpoint_bytes: AtomicU64,
    pub(crate) checkpoint_index_bytes: AtomicU64,
}

impl Compaction {
    pub(crate) fn set_checkpoint_size(&self, file_bytes: u64, index_bytes: u64) {
        self.checkpoint_bytes.store(file_bytes, Ordering::Relaxed);
        self.checkpoint_index_bytes.store(index_bytes, Ordering::Relaxed);
    }
}
