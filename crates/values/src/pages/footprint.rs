//! The memory that pages and directories really take. They can fill the whole limit, so the allocator's overhead must count.

use super::PAGE_BYTES_MAX;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

/// Larger blocks have no size classes.
const CLASS_BYTES_MAX: usize = 64 << 10;

/// The size of the block that the allocator returns for `bytes`. mimalloc has four size classes for each power of two.
pub(super) fn block_bytes(bytes: usize) -> usize {
    if bytes <= CLASS_BYTES_MAX { bytes.next_multiple_of((bytes.next_power_of_two() / 8).max(8)) } else { bytes }
}

/// The capacity for a page with `bytes` of elements. Nearly all pages get the same one, so that the block of an evicted page
/// fits the next. Pages leave in no useful order, so the free blocks of another size would stay with the process.
pub(super) fn page_capacity(bytes: usize) -> usize {
    const FULL: usize = PAGE_BYTES_MAX as usize;
    if (FULL / 3..FULL).contains(&bytes) { FULL } else { block_bytes(bytes) }
}

/// Counts the memory of a page or a branch that has left its map, until the last snapshot drops it.
#[derive(Default)]
pub(super) struct Retained(OnceLock<(usize, Arc<AtomicUsize>)>);

impl Retained {
    pub fn is_counted(&self) -> bool {
        self.0.get().is_some()
    }

    /// Adds `bytes` to `total` until this is dropped. Later calls do nothing.
    pub fn count(&self, bytes: usize, total: &Arc<AtomicUsize>) {
        if self.0.set((bytes, Arc::clone(total))).is_ok() {
            total.fetch_add(bytes, Ordering::Relaxed);
        }
    }
}

impl Drop for Retained {
    fn drop(&mut self) {
        if let Some((bytes, total)) = self.0.get() {
            total.fetch_sub(*bytes, Ordering::Relaxed);
        }
    }
}
