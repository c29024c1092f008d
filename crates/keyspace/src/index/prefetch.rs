//! Prefetches the entries of an index. The prefetch of a pipeline is in `../prefetch.rs`.

use super::Index;
use super::entry::Slot;
use base::prefetch::prefetch;

/// Offsets of the cache lines that are prefetched of an entry, and of a compact collection. Neither is aligned to a line.
pub(crate) const BLOCK_LINES: [usize; 3] = [0, 64, 112];

/// Prefetches the head and the key of an entry.
#[inline]
fn prefetch_entry_at(slot: u64) {
    for offset in &BLOCK_LINES[..2] {
        prefetch(Slot(slot).address().wrapping_add(*offset));
    }
}

impl Index {
    /// Prefetches the entries of `bucket_count` buckets from `cursor` on, for a walk that follows.
    pub fn prefetch_buckets(&self, mut cursor: u64, bucket_count: usize) {
        for _ in 0..bucket_count {
            cursor = self.table.scan(cursor, prefetch_entry_at);
            if cursor == 0 {
                return;
            }
        }
    }
}
