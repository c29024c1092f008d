//! The global allocator of the binary: mimalloc for small blocks, the operating system for large ones (ADR 0004).
//!
//! # Invariants
//! Whether a block is large follows from its layout alone, so that it is freed by the allocator that made it.

#![expect(unsafe_code, reason = "an allocator is made of unsafe functions")]

use env::{BLOCK_ALIGN, give_back_block, resize_block, take_block};
use mimalloc::MiMalloc;
use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

/// Blocks of this size and larger come from the operating system. The page faults of a new block cost less than filling
/// it, and freed memory returns to the system at once.
const LARGE_BYTES_MIN: usize = 4 << 20;

/// An allocator that takes small blocks from mimalloc and large blocks from the operating system.
pub struct Allocator;

/// How often all workers have been asked to release their free memory.
static REQUESTS_COUNT: AtomicU64 = AtomicU64::new(0);

/// Called when a worker becomes idle. Only its own thread can return the pages of its heap.
pub fn release_if_requested() {
    thread_local!(static SEEN_COUNT: Cell<u64> = const { Cell::new(0) });
    let count = REQUESTS_COUNT.load(Ordering::Relaxed);
    if SEEN_COUNT.replace(count) != count {
        release_free_memory(false);
    }
}

/// Returns free memory to the system. mimalloc does that by itself only while it is in use. If memory is scarce, the workers
/// follow, which can delay their clients.
pub fn release_free_memory(is_scarce: bool) {
    REQUESTS_COUNT.fetch_add(u64::from(is_scarce), Ordering::Relaxed);
    // SAFETY: this is the signature in `mimalloc.h`, and the function has no precondition.
    unsafe extern "C" {
        safe fn mi_collect(force: bool);
    }
    // The call does nothing on a thread that has never allocated.
    // SAFETY: the layout has a size, and the block is freed with it. Freeing null does nothing.
    unsafe { MiMalloc.dealloc(MiMalloc.alloc(Layout::new::<u64>()), Layout::new::<u64>()) };
    mi_collect(true);
}

#[inline]
fn is_large(bytes: usize, align: usize) -> bool {
    LARGE_BYTES_MIN <= bytes && align <= BLOCK_ALIGN
}

// SAFETY: both allocators keep the contract of `GlobalAlloc`. mimalloc documents it. Blocks of the kernel are at least
// as long as requested, aligned to pages, and exclusive. A block is freed by the allocator that made it.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if is_large(layout.size(), layout.align()) {
            return take_block(layout.size());
        }
        // SAFETY: the caller's layout.
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if is_large(layout.size(), layout.align()) {
            return take_block(layout.size());
        }
        // SAFETY: the caller's layout.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if is_large(layout.size(), layout.align()) {
            // SAFETY: the caller vouches that it was allocated with this layout, so it came from there.
            return unsafe { give_back_block(block, layout.size()) };
        }
        // SAFETY: as above.
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_bytes: usize) -> *mut u8 {
        let (was_large, is_large) = (is_large(layout.size(), layout.align()), is_large(new_bytes, layout.align()));
        // SAFETY: the caller vouches for the block and its layout, and that the new size is a valid one.
        match (was_large, is_large) {
            (false, false) => unsafe { MiMalloc.realloc(block, layout, new_bytes) },
            (true, true) => unsafe { resize_block(block, layout.size(), new_bytes) },
            _ => unsafe { move_to_other(block, layout, new_bytes) },
        }
    }
}

/// Reallocates from one allocator to the other.
///
/// # Safety
/// As [`GlobalAlloc::realloc`].
#[cold]
unsafe fn move_to_other(block: *mut u8, layout: Layout, new_bytes: usize) -> *mut u8 {
    // SAFETY: the caller vouches for block, layout and size; the two blocks do not overlap.
    unsafe {
        let moved = Allocator.alloc(Layout::from_size_align_unchecked(new_bytes, layout.align()));
        if !moved.is_null() {
            moved.copy_from_nonoverlapping(block, layout.size().min(new_bytes));
            Allocator.dealloc(block, layout);
        }
        moved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_stay_when_a_block_becomes_large_grows_and_is_small_again() {
        for align in [1, 16, 4096, 8192] {
            let sizes = [10, LARGE_BYTES_MIN - 1, LARGE_BYTES_MIN, 3 * LARGE_BYTES_MIN + 1, LARGE_BYTES_MIN, 7, 100];
            let layout = |bytes| Layout::from_size_align(bytes, align).expect("a valid layout");
            // SAFETY: blocks are used within their sizes, and freed with the layout they have then.
            unsafe {
                let mut block = Allocator.alloc(layout(sizes[0]));
                block.write_bytes(9, 7);
                for pair in sizes.windows(2) {
                    block = Allocator.realloc(block, layout(pair[0]), pair[1]);
                    assert_eq!(block.addr() % align, 0);
                    block.add(pair[1] - 1).write(9);
                    assert_eq!(std::slice::from_raw_parts(block, 7), [9; 7]);
                }
                Allocator.dealloc(block, layout(100));
            }
        }
    }

    #[test]
    fn zeroed_blocks_are_zeros_whatever_their_size() {
        for bytes in [100, LARGE_BYTES_MIN] {
            let layout = Layout::from_size_align(bytes, 8).expect("a valid layout");
            // SAFETY: as above.
            unsafe {
                let block = Allocator.alloc_zeroed(layout);
                assert!(std::slice::from_raw_parts(block, bytes).iter().all(|byte| *byte == 0));
                Allocator.dealloc(block, layout);
            }
        }
    }
}
