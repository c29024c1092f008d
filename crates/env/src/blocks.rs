//! Large blocks of memory, each mapped by itself. Any thread can free them, and their memory returns to the system at
//! once. When they grow, the kernel moves them without copying.
//!
//! An allocator keeps freed memory for later. One with a heap for each thread keeps a block that another thread frees
//! until the owning thread allocates again, which an idle thread never does (ADR 0004).
//!
//! Deliberately not here: from which size on a block is large.

#![expect(unsafe_code, reason = "memory is taken from the kernel and given back")]

use rustix::mm::{MapFlags, MprotectFlags, MremapFlags, ProtFlags};
use std::ffi::c_void;

/// The alignment of blocks. No kernel has smaller pages.
pub const BLOCK_ALIGN: usize = 4096;

/// Allocates a block of `bytes` zeros. Null if the system has no memory left.
///
/// # Cost
/// One system call, and a page fault for each page when it is first written.
pub fn take_block(bytes: usize) -> *mut u8 {
    let (access, flags) = (ProtFlags::READ | ProtFlags::WRITE, MapFlags::PRIVATE | MapFlags::NORESERVE);
    // SAFETY: the kernel chooses the place, so no memory in use is mapped over.
    let mapped = unsafe { rustix::mm::mmap_anonymous(std::ptr::null_mut(), bytes, access, flags) };
    mapped.map_or(std::ptr::null_mut(), <*mut c_void>::cast)
}

/// Resizes a block from `bytes` to `new_bytes`; it may move. New bytes are zero. Null if the system has no memory left,
/// and then nothing changed.
///
/// # Cost
/// One system call; nothing is copied.
///
/// # Safety
/// `block` is a block of `bytes` from this file, and only the caller uses it.
pub unsafe fn resize_block(block: *mut u8, bytes: usize, new_bytes: usize) -> *mut u8 {
    // SAFETY: the caller vouches for the block, and uses the new place from now on.
    let moved = unsafe { rustix::mm::mremap(block.cast::<c_void>(), bytes, new_bytes, MremapFlags::MAYMOVE) };
    moved.map_or(std::ptr::null_mut(), <*mut c_void>::cast)
}

/// Frees a block. If the kernel refuses, that is ignored: the memory only stays in use.
///
/// # Safety
/// `block` is a block of `bytes` from this file, and it is not used again.
pub unsafe fn give_back_block(block: *mut u8, bytes: usize) {
    // SAFETY: the caller vouches that nobody uses it.
    let given = unsafe { rustix::mm::munmap(block.cast::<c_void>(), bytes) };
    let _refused = given.is_err();
}

/// Reserves addresses for `bytes` zeros, which are closed until [`set_open`] opens them. `ulimit -d` counts only open ones. Null if the
/// system refuses.
pub fn take_addresses(bytes: usize) -> *mut u8 {
    let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;
    // SAFETY: the kernel chooses the place, so no memory in use is mapped over.
    let mapped = unsafe { rustix::mm::mmap_anonymous(std::ptr::null_mut(), bytes, ProtFlags::empty(), flags) };
    mapped.map_or(std::ptr::null_mut(), <*mut c_void>::cast)
}

/// Opens a range for reading and writing, or closes it. Returns false if the system refuses. A part of it may have changed then.
///
/// # Safety
/// The range consists of whole pages from [`take_addresses`]. Nothing uses it while it is closed.
pub unsafe fn set_open(start: *mut u8, bytes: usize, is_open: bool) -> bool {
    let access = if is_open { MprotectFlags::READ | MprotectFlags::WRITE } else { MprotectFlags::empty() };
    // SAFETY: the caller vouches for the range.
    unsafe { rustix::mm::mprotect(start.cast::<c_void>(), bytes, access) }.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_keeps_its_bytes_when_it_grows_and_shrinks_and_new_ones_are_zeros() {
        const BYTES: usize = (1 << 20) + 5;
        let block = take_block(BYTES);
        assert!(!block.is_null() && block.addr().is_multiple_of(BLOCK_ALIGN));
        // SAFETY: all accesses are within the memory just taken.
        unsafe {
            assert_eq!(block.add(BYTES - 1).read(), 0);
            block.write_bytes(7, BYTES);
            let grown = resize_block(block, BYTES, 9 * BYTES);
            assert_eq!((grown.read(), grown.add(BYTES - 1).read(), grown.add(9 * BYTES - 1).read()), (7, 7, 0));
            let shrunk = resize_block(grown, 9 * BYTES, 2);
            assert_eq!((shrunk.read(), shrunk.add(1).read()), (7, 7));
            give_back_block(shrunk, 2);
        }
    }

    #[test]
    fn more_than_there_is_is_refused() {
        assert!(take_block(usize::MAX / 2).is_null());
    }
}
