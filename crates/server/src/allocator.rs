//! The global allocator of the binary: mimalloc for small blocks, the operating system for large ones (ADR 0004).
//!
//! `ulimit -d` counts writable addresses, and mimalloc leaves those of its free memory writable. So under that limit, it gets an arena
//! whose free ranges are closed. Small ranges stay open. If the operating system refuses a large block, mimalloc is asked for it, too.
//!
//! # Invariants
//! A block is freed by the allocator that made it. That follows from its layout, and for a large one from its address.

#![expect(unsafe_code, reason = "an allocator is made of unsafe functions")]

use env::{BLOCK_ALIGN, give_back_block, give_back_pages, resize_block, set_open, take_addresses, take_block};
use mimalloc::MiMalloc;
use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ffi::{c_int, c_long, c_void};
use std::ptr::NonNull;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

/// Blocks of this size and larger come from the operating system. The page faults of a new block cost less than filling
/// it, and freed memory returns to the system at once.
const LARGE_BYTES_MIN: usize = 4 << 20;

/// A free block above this size can return its pages, although mimalloc keeps the block for the next one of its class.
const SMALL_BYTES_MAX: usize = 16 << 10;

/// An estimate of the free memory in each class of the blocks between small and large, and its limit.
static KEPT_BYTES: [AtomicUsize; class_of(LARGE_BYTES_MIN) + 1] = [const { AtomicUsize::new(0) }; _];
static KEPT_BYTES_MAX: AtomicUsize = AtomicUsize::new(usize::MAX);

/// Whether mimalloc has ever been asked for a large block.
static HAS_LARGE_BLOCKS: AtomicBool = AtomicBool::new(false);

/// The addresses of the arena under `ulimit -d`, as a multiple of that limit. Closed ones cost nothing.
const ARENA_FACTOR: usize = 2;
const ARENA_BYTES_MAX: usize = 64 << 30;
/// A range below this part of the arena is not closed. Each closed one adds two mappings, of which Linux allows 65,530.
const CLOSED_RANGES_MAX: usize = 16 << 10;

/// `mi_commit_fun_t` in `mimalloc.h`.
type Commit = unsafe extern "C" fn(bool, *mut u8, usize, *mut bool, *mut c_void) -> bool;

// SAFETY: these are the signatures in `mimalloc.h`, and the safe functions have no precondition.
unsafe extern "C" {
    safe fn mi_collect(force: bool);
    safe fn mi_is_in_heap_region(block: *const c_void) -> bool;
    safe fn mi_malloc(bytes: usize) -> *mut u8;
    fn mi_manage_memory(
        start: *mut u8,
        bytes: usize,
        is_committed: bool,
        is_pinned: bool,
        is_zero: bool,
        numa_node: c_int,
        is_exclusive: bool,
        commit: Commit,
        argument: *mut c_void,
        arena_id: *mut *mut c_void,
    ) -> bool;
    safe fn mi_option_get(option: c_int) -> c_long;
    safe fn mi_option_set(option: c_int, value: c_long);
    safe fn mi_process_init();
}

/// `mi_option_arena_eager_commit` in `mimalloc.h`.
const ARENA_EAGER_COMMIT: c_int = 4;

/// `mi_option_page_commit_on_demand` in `mimalloc.h`.
const PAGE_COMMIT_ON_DEMAND: c_int = 40;

/// `mi_option_purge_delay` in `mimalloc.h`: the milliseconds for which a free page stays resident, by default 1,000.
const PURGE_DELAY: c_int = 15;

/// The process's memory for each millisecond of that delay. Even at 250 MiB a second, the pages that are freed during the
/// delay are then only a sixteenth of it.
const PURGE_DELAY_BYTES_PER_MS: u64 = 4 << 20;

// SAFETY: the loader calls the functions of this section before `main`. This one needs nothing of Rust's runtime.
#[used]
#[unsafe(link_section = ".init_array")]
static CONFIGURE: extern "C" fn() = configure;

/// Under `ulimit -d`, makes mimalloc's arenas writable only as they fill. Otherwise each would take up to 1 GiB of the limit
/// at once. The same holds for its pages, of which each thread has one of up to 4 MiB for each size class. This runs before
/// `main`, because the first allocation creates an arena.
extern "C" fn configure() {
    let Some(limit_bytes) = env::cgroup::mapped_bytes_max() else { return };
    mi_option_set(ARENA_EAGER_COMMIT, 0);
    mi_option_set(PAGE_COMMIT_ON_DEMAND, 1);
    mi_process_init();
    let bytes = (limit_bytes as usize).saturating_mul(ARENA_FACTOR).min(ARENA_BYTES_MAX);
    let closed_bytes_min = std::ptr::without_provenance_mut(bytes / CLOSED_RANGES_MAX);
    // If this fails, or the arena is full, mimalloc makes arenas of its own.
    // SAFETY: the addresses are closed zeros that nothing else uses, and mimalloc refuses null.
    unsafe {
        let start = take_addresses(bytes);
        mi_manage_memory(start, bytes, false, false, true, -1, false, commit, closed_bytes_min, std::ptr::null_mut());
    }
}

/// Opens a range of the arena and returns whether that has succeeded, or frees it and returns whether it must be opened again.
///
/// # Safety
/// The range consists of whole pages of the arena, which the calling thread has claimed. `is_zero` is null or writable.
unsafe extern "C" fn commit(
    opens: bool,
    start: *mut u8,
    bytes: usize,
    is_zero: *mut bool,
    closed_bytes_min: *mut c_void,
) -> bool {
    // SAFETY: the caller vouches for both pointers, and mimalloc does not use a freed range before it has opened it.
    unsafe {
        if let Some(is_zero) = is_zero.as_mut() {
            *is_zero = false;
        }
        if opens {
            return set_open(start, bytes, true);
        }
        give_back_pages(NonNull::new_unchecked(start), bytes);
        let closes = closed_bytes_min.addr() <= bytes;
        if closes {
            // Opening a range that is still open does no harm.
            set_open(start, bytes, false);
        }
        closes
    }
}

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

/// Returns free memory to the system. mimalloc does that by itself only while it is in use. With `includes_workers`, the
/// workers follow, which can delay their clients.
pub fn release_free_memory(includes_workers: bool) {
    REQUESTS_COUNT.fetch_add(u64::from(includes_workers), Ordering::Relaxed);
    // The call does nothing on a thread that has never allocated.
    // SAFETY: the layout has a size, and the block is freed with it. Freeing null does nothing.
    unsafe { MiMalloc.dealloc(MiMalloc.alloc(Layout::new::<u64>()), Layout::new::<u64>()) };
    mi_collect(true);
}

/// Limits the free memory of each size class, and how long free pages are kept, for a process that may use
/// `process_bytes`; 0 is unknown.
pub fn limit_free_memory(process_bytes: u64) {
    if process_bytes != 0 {
        KEPT_BYTES_MAX.store((process_bytes / 256) as usize, Ordering::Relaxed);
        let delay_ms = c_long::try_from(process_bytes / PURGE_DELAY_BYTES_PER_MS).unwrap_or(c_long::MAX);
        mi_option_set(PURGE_DELAY, mi_option_get(PURGE_DELAY).min(delay_ms));
        // Pages that have been freed by now have the default delay, and later ones would wait with them.
        release_free_memory(false);
    }
}

/// The size class of a block that is not small. As in mimalloc, each power of two has four.
const fn class_of(bytes: usize) -> usize {
    let power = (bytes - 1).ilog2();
    4 * (power - SMALL_BYTES_MAX.ilog2()) as usize + ((bytes - 1) >> (power - 2)) % 4
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Size {
    Small,
    Medium { class: usize },
    Large,
}

impl Size {
    #[inline]
    fn of(bytes: usize, align: usize) -> Size {
        if bytes <= SMALL_BYTES_MAX || BLOCK_ALIGN < align {
            Size::Small
        } else if bytes < LARGE_BYTES_MIN {
            Size::Medium { class: class_of(bytes) }
        } else {
            Size::Large
        }
    }
}

// SAFETY: both allocators keep the contract of `GlobalAlloc`. mimalloc documents it. Blocks of the kernel are at least
// as long as requested, aligned to pages, and exclusive. A block is freed by the allocator that made it.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // As any `malloc`, it aligns a block for each fundamental type that fits in it.
        if layout.size() <= SMALL_BYTES_MAX && layout.align() <= layout.size().min(16) {
            return mi_malloc(layout.size());
        }
        // SAFETY: the caller's layout.
        unsafe { allocate(layout, MiMalloc::alloc) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's layout.
        unsafe { allocate(layout, MiMalloc::alloc_zeroed) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller vouches that it was allocated with this layout.
        unsafe { if layout.size() <= SMALL_BYTES_MAX { MiMalloc.dealloc(block, layout) } else { free(block, layout) } }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_bytes: usize) -> *mut u8 {
        // SAFETY: the caller vouches for the block and its layout, and that the new size is a valid one.
        match (Size::of(layout.size(), layout.align()), Size::of(new_bytes, layout.align())) {
            (Size::Large, Size::Large) => unsafe { resize_large(block, layout, new_bytes) },
            (old, new) if old == new => unsafe { MiMalloc.realloc(block, layout, new_bytes) },
            _ => unsafe { move_to_other(block, layout, new_bytes) },
        }
    }
}

/// # Safety
/// As [`GlobalAlloc::alloc`].
#[inline(never)]
unsafe fn allocate(layout: Layout, from_mimalloc: unsafe fn(&MiMalloc, Layout) -> *mut u8) -> *mut u8 {
    match Size::of(layout.size(), layout.align()) {
        Size::Large => {
            let block = take_block(layout.size());
            if !block.is_null() || env::cgroup::mapped_bytes_max().is_none() {
                return block;
            }
            HAS_LARGE_BLOCKS.store(true, Ordering::Relaxed);
        }
        Size::Medium { class } => {
            let take = |kept: usize| Some(kept.saturating_sub(layout.size()));
            _ = KEPT_BYTES[class].try_update(Ordering::Relaxed, Ordering::Relaxed, take);
        }
        Size::Small => {}
    }
    // SAFETY: the caller's layout.
    unsafe { from_mimalloc(&MiMalloc, layout) }
}

/// # Safety
/// As [`GlobalAlloc::dealloc`].
#[inline(never)]
unsafe fn free(block: *mut u8, layout: Layout) {
    match Size::of(layout.size(), layout.align()) {
        // SAFETY: the caller vouches that it was allocated with this layout, so it came from there.
        Size::Large if is_of_system(block) => return unsafe { give_back_block(block, layout.size()) },
        Size::Medium { class }
            if KEPT_BYTES[class].load(Ordering::Relaxed) < KEPT_BYTES_MAX.load(Ordering::Relaxed) =>
        {
            KEPT_BYTES[class].fetch_add(layout.size(), Ordering::Relaxed);
        }
        Size::Medium { .. } => {
            let page_bytes = env::page_bytes();
            let skipped = block.addr().next_multiple_of(page_bytes) - block.addr();
            if let bytes @ 1.. = layout.size().saturating_sub(skipped) / page_bytes * page_bytes {
                // SAFETY: these whole pages lie within the block, which is still the caller's.
                unsafe { give_back_pages(NonNull::new_unchecked(block.add(skipped)), bytes) };
            }
        }
        Size::Small | Size::Large => {}
    }
    // SAFETY: the caller vouches for the block.
    unsafe { MiMalloc.dealloc(block, layout) }
}

/// Whether a large block has come from the operating system. Whatever has passed the block to this thread has also passed the flag.
fn is_of_system(block: *mut u8) -> bool {
    !(HAS_LARGE_BLOCKS.load(Ordering::Relaxed) && mi_is_in_heap_region(block.cast()))
}

/// # Safety
/// As [`GlobalAlloc::realloc`]. The block is large, and stays so.
unsafe fn resize_large(block: *mut u8, layout: Layout, new_bytes: usize) -> *mut u8 {
    // SAFETY: the caller vouches for the block. If resizing fails, the block is unchanged.
    unsafe {
        match is_of_system(block).then(|| resize_block(block, layout.size(), new_bytes)) {
            Some(resized) if !resized.is_null() => resized,
            _ => move_to_other(block, layout, new_bytes),
        }
    }
}

/// Reallocates by copying, as from one [`Size`] to another.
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
    fn blocks_are_aligned_and_keep_their_bytes_when_their_neighbours_return_pages() {
        limit_free_memory(1);
        for bytes in (1..200).chain([SMALL_BYTES_MAX, SMALL_BYTES_MAX + 1, 100_000]) {
            let layout = Layout::from_size_align(bytes, 16).expect("a valid layout");
            // SAFETY: as above.
            unsafe {
                let blocks = [(); 8].map(|()| Allocator.alloc(layout));
                for block in blocks {
                    block.write_bytes(9, bytes);
                }
                for block in [1, 3, 5, 7, 0, 2, 4, 6].map(|index| blocks[index]) {
                    assert_eq!(block.addr() % 16, 0);
                    assert!(std::slice::from_raw_parts(block, bytes).iter().all(|byte| *byte == 9));
                    Allocator.dealloc(block, layout);
                }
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
