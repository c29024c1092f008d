//! An allocator that counts the bytes of each thread, so that tests can run in parallel.
#![expect(unsafe_code, reason = "an allocator is made of unsafe functions")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    /// What the thread has allocated and not freed, and the highest value of that.
    static BYTES: Cell<(isize, isize)> = const { Cell::new((0, 0)) };
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn count(bytes: isize) {
    let (held, peak) = BYTES.get();
    BYTES.set((held + bytes, peak.max(held + bytes)));
}

// SAFETY: each call goes to the system's allocator unchanged. The counter has no destructor, and does not allocate.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        // SAFETY: the caller's layout.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        // SAFETY: the caller's layout.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(-(layout.size() as isize));
        // SAFETY: the caller vouches for the block.
        unsafe { System.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_bytes: usize) -> *mut u8 {
        count(new_bytes as isize - layout.size() as isize);
        // SAFETY: the caller vouches for the block and the size.
        unsafe { System.realloc(block, layout, new_bytes) }
    }
}

/// Returns the result of `work`, and the most bytes that it has had allocated at one time.
pub fn peak_bytes<R>(work: impl FnOnce() -> R) -> (R, usize) {
    BYTES.set((0, 0));
    (work(), BYTES.get().1 as usize)
}
