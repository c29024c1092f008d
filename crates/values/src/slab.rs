//! Memory for entries: slabs of equal blocks, owned by one index and taken from a pool that all indexes share. Tables
//! take whole slabs.
//!
//! A general-purpose allocator keeps a block that another thread has freed until the allocating thread allocates again.
//! Connections create entries and a timer thread spills them, so that memory would be released late or never. Here a
//! partition's lock protects its blocks. So there are no atomics and no block headers, and a slab whose last block is
//! freed returns to the pool at once, for any index and any size class.
//!
//! ```text
//! region   4 MiB of pages, aligned to its size, cut into slabs, never returned as a whole
//! slab     8 KiB, aligned to its size: the slab of a block is its address with the low bits cleared
//!   head   previous:ptr | next:ptr | free:u16 | fresh:u16 | used_count:u16 | class:u16 | 0:u64
//!   blocks equal, of the class's size
//! free     offset of the first freed block, 0 for none; a freed block starts with the offset of the next
//! fresh    offset of the first block that was never used: the pages after it are untouched
//! ```
//!
//! Size classes are multiples of 8 up to 256 bytes. Above that, they are the sizes at which 30, 29 … 4 blocks fill a
//! slab. Larger blocks come from the global allocator.
//!
//! Random frees leave slabs half empty. To compact one, the index asks which of its blocks are in use and moves them,
//! because only the index knows the pointers to them.
//!
//! The operating system takes memory back in whole pages. Where a page is larger than a slab, it is returned only when all
//! its slabs are free.
//!
//! Deliberately not here: what a block holds, when slabs are emptied, and locks except the pool's.
//!
//! Invariants: a slab with room is in the list `partial` of its class; one without room, or one that is being emptied,
//! is in `full`; one without used blocks is in the pool. Sources: Bonwick, "The Slab Allocator", USENIX 1994; Leijen et
//! al., "Mimalloc", 2019.

#![expect(unsafe_code, reason = "an allocator hands out raw memory")]

use parking_lot::Mutex;
use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::collections::BTreeSet;
use std::ptr::NonNull;

/// Size and alignment of a slab.
pub const SLAB_BYTES: usize = 8 << 10;
const REGION_BYTES: usize = 4 << 20;
const HEAD_BYTES: usize = size_of::<Head>();
const ROOM_BYTES: usize = SLAB_BYTES - HEAD_BYTES;
const WORD_BYTES: usize = 8;
/// Largest block of the classes that are multiples of a word.
const STEPPED_BYTES_MAX: usize = 256;
const STEPPED_COUNT: usize = STEPPED_BYTES_MAX / WORD_BYTES;
/// Blocks per slab in the first and the last of the other classes.
const DIVIDED_BLOCKS_MAX: usize = 30;
const DIVIDED_BLOCKS_MIN: usize = 4;
/// Largest block that comes from a slab.
const BLOCK_BYTES_MAX: usize = divided_bytes(DIVIDED_BLOCKS_MIN);
/// Maximum slabs of a class that are examined to choose one for compaction.
const EMPTIED_CHOICE_MAX: usize = 32;
/// Free slabs whose pages are kept for the next index that needs a slab.
const WARM_COUNT_MAX: usize = 8;

const _: () = assert!(HEAD_BYTES == 32, "blocks of 32 bytes must not straddle cache lines");
const _: () = assert!(SLAB_BYTES <= 1 << 16, "offsets have 16 bits");
const _: () = assert!(REGION_BYTES.is_multiple_of(SLAB_BYTES), "a region is cut into whole slabs");
const _: () = assert!(STEPPED_BYTES_MAX < divided_bytes(DIVIDED_BLOCKS_MAX), "classes must grow");

const fn divided_bytes(blocks: usize) -> usize {
    ROOM_BYTES / blocks / WORD_BYTES * WORD_BYTES
}

/// The class for blocks of this size; `None` if they are too large for a slab.
#[inline]
fn class_of(block_bytes: usize) -> Option<usize> {
    assert!(block_bytes > 0, "an empty block has no address");
    if block_bytes <= STEPPED_BYTES_MAX {
        return Some((block_bytes - 1) / WORD_BYTES);
    }
    if BLOCK_BYTES_MAX < block_bytes {
        return None;
    }
    let blocks = (ROOM_BYTES / block_bytes.next_multiple_of(WORD_BYTES)).min(DIVIDED_BLOCKS_MAX);
    Some(STEPPED_COUNT + DIVIDED_BLOCKS_MAX - blocks)
}

#[inline]
fn class_bytes(class: usize) -> usize {
    if class < STEPPED_COUNT {
        (class + 1) * WORD_BYTES
    } else {
        divided_bytes(DIVIDED_BLOCKS_MAX - (class - STEPPED_COUNT))
    }
}

/// Bytes that a block of this size takes.
#[inline]
pub fn taken_bytes(block_bytes: usize) -> usize {
    match class_of(block_bytes) {
        Some(class) => class_bytes(class),
        // Allocators round large blocks up to an eighth of a power of two.
        None => block_bytes.next_multiple_of(block_bytes.next_power_of_two() / 8),
    }
}

/// Whether a block of this size comes from the global allocator, so that dropping a [`Slabs`] does not free it.
#[inline]
pub fn is_oversized(block_bytes: usize) -> bool {
    BLOCK_BYTES_MAX < block_bytes
}

#[repr(C)]
struct Head {
    previous: SlabLink,
    next: SlabLink,
    free: u16,
    fresh: u16,
    used_count: u16,
    class: u16,
    unused: u64,
}

type SlabLink = Option<Slab>;

/// A slab, by the address of its head.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Slab(NonNull<Head>);

// SAFETY: a slab belongs to one `Slabs` or to the pool, and its memory is tied to no thread.
unsafe impl Send for Slab {}

impl Slab {
    /// The slab of `block`.
    #[inline]
    fn of(block: NonNull<u8>) -> Slab {
        let head = block.as_ptr().map_addr(|address| address & !(SLAB_BYTES - 1));
        // SAFETY: slabs start at no address below SLAB_BYTES, so the result is not null.
        Slab(unsafe { NonNull::new_unchecked(head.cast()) })
    }

    #[inline]
    fn block(self, offset: u16) -> NonNull<u8> {
        // SAFETY: offsets lie within the slab.
        unsafe { self.0.cast::<u8>().add(usize::from(offset)) }
    }

    /// The slab `count` slabs after this one in the same region.
    fn after(self, count: usize) -> Slab {
        Slab(self.0.map_addr(|address| address.saturating_add(count * SLAB_BYTES)))
    }

    /// Its head.
    ///
    /// # Safety
    /// The caller owns the slab, and holds no other reference to its head.
    #[inline]
    unsafe fn head<'a>(self) -> &'a mut Head {
        // SAFETY: guaranteed by the caller; `Pool::cut` aligned it and `init` wrote it.
        unsafe { &mut *self.0.as_ptr() }
    }

    /// Makes an empty slab of `class` from memory of the pool.
    fn init(self, class: usize) {
        let fresh = HEAD_BYTES as u16;
        let head = Head { previous: None, next: None, free: 0, fresh, used_count: 0, class: class as u16, unused: 0 };
        // SAFETY: the pool gave the slab to its caller alone, SLAB_BYTES long and so aligned.
        unsafe { self.0.as_ptr().write(head) }
    }
}

/// How the operating system takes memory back. Tests simulate other page sizes.
#[derive(Clone, Copy)]
struct Pages {
    bytes: fn() -> usize,
    give_back: unsafe fn(NonNull<u8>, usize),
}

const SYSTEM_PAGES: Pages = Pages { bytes: env::page_bytes, give_back: env::give_back_pages };

/// Free slabs, of all indexes.
struct Pool {
    pages: Pages,
    /// Free slabs whose pages are still resident.
    warm: Vec<Slab>,
    /// Free slabs whose page cannot be released yet, because it also holds a slab that is not in this set.
    stranded: BTreeSet<Slab>,
    /// Free slabs whose pages were returned to the operating system.
    cold: Vec<Slab>,
    /// The part of the newest region that is not cut into slabs yet.
    uncut: Option<Slab>,
    uncut_count: usize,
}

/// The pool of the process.
static POOL: Mutex<Pool> = Pool::empty(SYSTEM_PAGES);

impl Pool {
    const fn empty(pages: Pages) -> Mutex<Pool> {
        Mutex::new(Pool {
            pages,
            warm: Vec::new(),
            stranded: BTreeSet::new(),
            cold: Vec::new(),
            uncut: None,
            uncut_count: 0,
        })
    }

    fn take(&mut self) -> Slab {
        self.warm.pop().or_else(|| self.stranded.pop_first()).or_else(|| self.cold.pop()).unwrap_or_else(|| self.cut())
    }

    /// Adds a free slab. If that frees a whole page, removes the page's slabs and returns the first one and their number.
    fn strand(&mut self, slab: Slab) -> Option<(Slab, usize)> {
        let bytes = (self.pages.bytes)().max(SLAB_BYTES);
        assert!(REGION_BYTES.is_multiple_of(bytes), "a region is cut into whole pages");
        let first = Slab(NonNull::new(slab.0.as_ptr().map_addr(|address| address & !(bytes - 1)))?);
        let count = bytes / SLAB_BYTES;
        let mut others = (0..count).map(|index| first.after(index)).filter(|other| *other != slab);
        if !others.clone().all(|other| self.stranded.contains(&other)) {
            self.stranded.insert(slab);
            return None;
        }
        others.all(|other| self.stranded.remove(&other)).then_some((first, count))
    }

    fn cut(&mut self) -> Slab {
        let slab = match self.uncut {
            Some(slab) if self.uncut_count > 0 => slab,
            _ => {
                let layout = Layout::from_size_align(REGION_BYTES, REGION_BYTES).expect("powers of two");
                let region = env::take_pages(layout).unwrap_or_else(|| handle_alloc_error(layout));
                self.uncut_count = REGION_BYTES / SLAB_BYTES;
                Slab(region.cast())
            }
        };
        self.uncut_count -= 1;
        self.uncut = Some(slab.after(1));
        slab
    }
}

/// Returns a slab without used blocks to the pool.
fn release(pool: &Mutex<Pool>, slab: Slab) {
    let mut locked = pool.lock();
    if locked.warm.len() < WARM_COUNT_MAX {
        locked.warm.push(slab);
        return;
    }
    let Some((first, count)) = locked.strand(slab) else { return };
    let give_back = locked.pages.give_back;
    drop(locked); // Do not hold the pool's lock during the system call.
    // SAFETY: these slabs cover whole pages and are in no list, so nothing else refers to them. `init` writes a head
    // before it is read.
    unsafe { give_back(first.0.cast(), count * SLAB_BYTES) };
    pool.lock().cold.extend((0..count).map(|index| first.after(index)));
}

/// A whole slab without head and blocks, for a table. Dropping it returns it to the pool.
pub struct Whole(Slab);

impl Whole {
    /// A slab with undefined content. Cost: the pool's lock, and a page fault at the first write to each page.
    pub fn take() -> Whole {
        Whole(POOL.lock().take())
    }

    /// Its [`SLAB_BYTES`] bytes, aligned to that size. They live as long as this does.
    #[inline(always)]
    pub fn start(&self) -> NonNull<u8> {
        self.0.0.cast()
    }
}

impl Drop for Whole {
    fn drop(&mut self) {
        release(&POOL, self.0);
    }
}

/// The slabs of one index. Dropping it returns them to the pool, whatever is in their blocks.
pub struct Slabs {
    pool: &'static Mutex<Pool>,
    /// Slabs with room, for each class that was used.
    partial: Vec<SlabLink>,
    full: SlabLink,
    slab_count: usize,
    used_bytes: usize,
    /// See [`Slabs::rounding_bytes`].
    rounding_bytes: usize,
}

impl Default for Slabs {
    fn default() -> Self {
        Slabs::of(&POOL)
    }
}

impl Slabs {
    fn of(pool: &'static Mutex<Pool>) -> Self {
        Slabs { pool, partial: Vec::new(), full: None, slab_count: 0, used_bytes: 0, rounding_bytes: 0 }
    }

    /// A block of at least `block_bytes` bytes, aligned to 8, with undefined content.
    ///
    /// # Cost
    /// No lock, except when another slab is needed: for one block in dozens.
    #[inline]
    pub fn alloc(&mut self, block_bytes: usize) -> NonNull<u8> {
        let Some(class) = class_of(block_bytes) else {
            self.rounding_bytes += taken_bytes(block_bytes) - block_bytes;
            return alloc_oversized(block_bytes);
        };
        let slab = match self.partial.get(class) {
            Some(Some(slab)) => *slab,
            _ => self.grow(class),
        };
        // SAFETY: slabs in the lists are ours, and no other reference to this head is alive.
        let head = unsafe { slab.head() };
        let bytes = class_bytes(class) as u16;
        let offset = if head.free == 0 {
            head.fresh += bytes;
            head.fresh - bytes
        } else {
            head.free
        };
        let block = slab.block(offset);
        if head.free != 0 {
            // SAFETY: a freed block starts with the offset of the next, written by `free`.
            head.free = unsafe { block.cast::<u16>().read() };
        }
        head.used_count += 1;
        self.used_bytes += usize::from(bytes);
        if head.free == 0 && SLAB_BYTES < usize::from(head.fresh + bytes) {
            self.unlink(slab);
            self.link_full(slab);
        }
        block
    }

    /// Frees a block.
    ///
    /// # Safety
    /// `block` came from [`Slabs::alloc`] of this object, for `block_bytes` or a size with the same [`taken_bytes`]. It
    /// was not freed before and is not used again.
    #[inline]
    pub unsafe fn free(&mut self, block: NonNull<u8>, block_bytes: usize) {
        let Some(class) = class_of(block_bytes) else {
            self.rounding_bytes = self.rounding_bytes.saturating_sub(taken_bytes(block_bytes) - block_bytes);
            // SAFETY: larger blocks came from `alloc_oversized`, by the same test; the caller guarantees the rest.
            return unsafe { free_oversized(block, block_bytes) };
        };
        let slab = Slab::of(block);
        // SAFETY: the block is ours, so its slab is; no other reference to this head is alive.
        let head = unsafe { slab.head() };
        assert!(usize::from(head.class) == class, "a block must be freed by the size it was allocated for");
        assert!(0 < head.used_count, "a slab with a block in use must count it");
        let was_full = head.free == 0 && SLAB_BYTES < usize::from(head.fresh) + class_bytes(class);
        // SAFETY: the block is no longer in use, and it is at least a word long.
        unsafe { block.cast::<u16>().write(head.free) };
        head.free = (block.as_ptr().addr() & (SLAB_BYTES - 1)) as u16;
        head.used_count -= 1;
        self.used_bytes -= class_bytes(class);
        if head.used_count == 0 {
            self.unlink(slab);
            self.slab_count -= 1;
            release(self.pool, slab);
        } else if was_full {
            self.unlink(slab);
            self.link_partial(slab, class);
        }
    }

    /// Memory of the slabs, used or not. Larger blocks are not counted.
    pub fn held_bytes(&self) -> usize {
        self.slab_count * SLAB_BYTES
    }

    /// What the larger blocks take beyond their size.
    pub fn rounding_bytes(&self) -> usize {
        self.rounding_bytes
    }

    /// Memory of the slabs that no block uses.
    pub fn idle_bytes(&self) -> usize {
        self.held_bytes() - self.used_bytes
    }

    /// Picks a slab that is at most three quarters used and whose blocks fit into others, and lists its blocks.
    /// [`Slabs::alloc`] does not use it from then on. The caller must move every block and free the old one; then the
    /// slab returns to the pool.
    ///
    /// # Cost
    /// Looks at `EMPTIED_CHOICE_MAX` slabs of each class at most, and at each block of the slab that is picked.
    pub fn empty_one(&mut self) -> Option<Vec<NonNull<u8>>> {
        let (class, slab) = (0..self.partial.len()).find_map(|class| Some((class, self.sparsest(class)?)))?;
        self.unlink(slab);
        self.link_full(slab); // `alloc` never takes blocks from that list.
        // SAFETY: the slab is ours, and no other reference to its head is alive.
        let head = unsafe { slab.head() };
        let mut offsets: Vec<u16> = (HEAD_BYTES as u16..head.fresh).step_by(class_bytes(class)).collect();
        let mut free = head.free;
        let mut freed = Vec::with_capacity(offsets.len() - usize::from(head.used_count));
        while free != 0 {
            freed.push(free);
            // SAFETY: a freed block starts with the offset of the next, written by `free`.
            free = unsafe { slab.block(free).cast::<u16>().read() };
        }
        freed.sort_unstable();
        offsets.retain(|offset| freed.binary_search(offset).is_err());
        assert!(offsets.len() == usize::from(head.used_count), "each block is used or free");
        Some(offsets.into_iter().map(|offset| slab.block(offset)).collect())
    }

    /// Among the first slabs of `class` with room, the one with the fewest used blocks, if emptying it is worth the
    /// work and the others have room for its blocks.
    fn sparsest(&self, class: usize) -> Option<Slab> {
        let capacity = ROOM_BYTES / class_bytes(class);
        let (mut following, mut sparsest, mut room) = (self.partial[class], None, 0);
        for _ in 0..EMPTIED_CHOICE_MAX {
            let Some(slab) = following else { break };
            // SAFETY: slabs in the lists are ours, and no other reference to this head is alive.
            let head = unsafe { slab.head() };
            let used_count = usize::from(head.used_count);
            room += capacity - used_count;
            if sparsest.is_none_or(|(_, least)| used_count < least) {
                sparsest = Some((slab, used_count));
            }
            following = head.next;
        }
        let (slab, used_count) = sparsest?;
        // `room` includes the free blocks of the slab itself.
        (used_count * 4 <= capacity * 3 && capacity <= room).then_some(slab)
    }

    #[cold]
    fn grow(&mut self, class: usize) -> Slab {
        if self.partial.len() <= class {
            self.partial.reserve_exact(class + 1 - self.partial.len());
            self.partial.resize(class + 1, None);
        }
        let slab = self.pool.lock().take();
        slab.init(class);
        self.slab_count += 1;
        self.link_partial(slab, class);
        slab
    }

    fn link_partial(&mut self, slab: Slab, class: usize) {
        link(&mut self.partial[class], slab);
    }

    fn link_full(&mut self, slab: Slab) {
        link(&mut self.full, slab);
    }

    /// Takes `slab` out of its list.
    fn unlink(&mut self, slab: Slab) {
        // SAFETY: the slab and its neighbours are ours and distinct, and each head is borrowed separately.
        let (previous, next, class) = unsafe {
            let head = slab.head();
            (head.previous.take(), head.next.take(), usize::from(head.class))
        };
        if let Some(next) = next {
            // SAFETY: as above.
            unsafe { next.head() }.previous = previous;
        }
        match previous {
            // SAFETY: as above.
            Some(previous) => unsafe { previous.head() }.next = next,
            None if self.full == Some(slab) => self.full = next,
            None => {
                assert!(self.partial[class] == Some(slab), "a slab must be in a list");
                self.partial[class] = next;
            }
        }
    }
}

/// Puts `slab`, which is in no list, first in the list that starts at `first`.
fn link(first: &mut SlabLink, slab: Slab) {
    // SAFETY: both slabs belong to the list's owner and are distinct, and each head is borrowed separately.
    unsafe {
        slab.head().next = *first;
        if let Some(second) = *first {
            second.head().previous = Some(slab);
        }
    }
    *first = Some(slab);
}

impl Drop for Slabs {
    fn drop(&mut self) {
        for first in self.partial.drain(..).chain([self.full.take()]) {
            let mut following = first;
            while let Some(slab) = following {
                // SAFETY: the slab is ours until it is released.
                following = unsafe { slab.head() }.next;
                release(self.pool, slab);
            }
        }
    }
}

fn oversized_layout(block_bytes: usize) -> Layout {
    Layout::from_size_align(block_bytes, WORD_BYTES).expect("a block's size is bounded by STRING_BYTES_MAX")
}

#[cold]
fn alloc_oversized(block_bytes: usize) -> NonNull<u8> {
    let layout = oversized_layout(block_bytes);
    // SAFETY: only blocks larger than BLOCK_BYTES_MAX come here.
    NonNull::new(unsafe { alloc(layout) }).unwrap_or_else(|| handle_alloc_error(layout))
}

/// # Safety
/// As for [`Slabs::free`].
#[cold]
unsafe fn free_oversized(block: NonNull<u8>, block_bytes: usize) {
    // SAFETY: the caller guarantees that the block came from `alloc_oversized` for this size.
    unsafe { dealloc(block.as_ptr(), oversized_layout(block_bytes)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// SplitMix64.
    fn next(state: &mut u64) -> u64 {
        *state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut x = *state;
        x = (x ^ (x >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        x = (x ^ (x >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        x ^ (x >> 31)
    }

    /// A block filled with its own number, so that an overlap shows.
    struct Filled {
        block: NonNull<u8>,
        bytes: usize,
        fill: u8,
    }

    fn fill(slabs: &mut Slabs, bytes: usize, fill: u8) -> Filled {
        let block = slabs.alloc(bytes);
        assert_eq!(block.as_ptr().addr() % WORD_BYTES, 0);
        // SAFETY: the block has that many bytes.
        unsafe { block.write_bytes(fill, bytes) };
        Filled { block, bytes, fill }
    }

    fn check_and_free(slabs: &mut Slabs, filled: Filled) {
        // SAFETY: the block was filled and not freed yet.
        unsafe {
            let bytes = std::slice::from_raw_parts(filled.block.as_ptr(), filled.bytes);
            assert!(bytes == vec![filled.fill; filled.bytes], "blocks must not overlap");
            slabs.free(filled.block, filled.bytes);
        }
    }

    #[test]
    fn every_size_fits_its_class_and_wastes_little() {
        let mut before = 0;
        for bytes in 1..=BLOCK_BYTES_MAX {
            let class = class_of(bytes).expect("a slab holds it");
            assert!(bytes <= class_bytes(class));
            assert!(class == before || class == before + 1, "classes must be in order, none left out");
            before = class;
            if class > 0 {
                assert!(class_bytes(class - 1) < bytes.next_multiple_of(WORD_BYTES), "the smallest class that fits");
            }
        }
        assert_eq!((before, class_of(BLOCK_BYTES_MAX + 1)), (58, None));
        assert_eq!([32, 96, 1_072].map(taken_bytes), [32, 96, 1_160]);
    }

    #[test]
    fn random_blocks_never_overlap_and_all_slabs_go_back() {
        let (rounds, sizes) = if cfg!(miri) { (1_000, 600) } else { (200_000, 2_500) };
        let (mut slabs, mut state) = (Slabs::default(), 11);
        let mut held: Vec<Filled> = Vec::new();
        for round in 0..rounds {
            // The share of allocations changes, so that slabs fill up and become empty.
            let is_growing = (round / (rounds / 8)) % 2 == 0;
            let random = next(&mut state);
            if held.is_empty() || random.is_multiple_of(4) != is_growing {
                let small = 1 + (random >> 8) as usize % sizes;
                held.push(fill(&mut slabs, small, random as u8));
            } else {
                let victim = (random >> 8) as usize % held.len();
                check_and_free(&mut slabs, held.swap_remove(victim));
            }
        }
        for filled in held.drain(..) {
            check_and_free(&mut slabs, filled);
        }
        assert_eq!((slabs.held_bytes(), slabs.full), (0, None));
        assert!(slabs.partial.iter().all(Option::is_none));
    }

    #[test]
    fn a_slab_holds_as_many_blocks_as_fit_and_goes_with_the_last() {
        for bytes in [8, 32, 96, 256, 257, 2_040] {
            let mut slabs = Slabs::default();
            let count = ROOM_BYTES / taken_bytes(bytes);
            let mut held: Vec<Filled> = (0..count).map(|number| fill(&mut slabs, bytes, number as u8)).collect();
            assert_eq!((slabs.held_bytes(), slabs.full.is_some()), (SLAB_BYTES, true));
            held.push(fill(&mut slabs, bytes, 0));
            assert_eq!(slabs.held_bytes(), 2 * SLAB_BYTES);
            for filled in held {
                check_and_free(&mut slabs, filled);
            }
            assert_eq!(slabs.held_bytes(), 0);
        }
    }

    #[test]
    fn sparse_slabs_are_emptied_until_little_is_idle() {
        let (mut slabs, mut state) = (Slabs::default(), 5);
        let mut held: Vec<Filled> = (0..5_000).map(|number| fill(&mut slabs, 96, number as u8)).collect();
        for left in (1_500..5_000).rev() {
            let victim = held.swap_remove(next(&mut state) as usize % (left + 1));
            check_and_free(&mut slabs, victim);
        }
        assert!(slabs.held_bytes() < 3 * slabs.idle_bytes(), "what is left is scattered");
        while let Some(blocks) = slabs.empty_one() {
            let before = slabs.held_bytes();
            for block in blocks {
                let at = held.iter().position(|filled| filled.block == block).expect("a block in use");
                let moved = fill(&mut slabs, 96, held[at].fill);
                check_and_free(&mut slabs, std::mem::replace(&mut held[at], moved));
            }
            assert_eq!(slabs.held_bytes(), before - SLAB_BYTES);
        }
        assert!(slabs.idle_bytes() * 8 < slabs.held_bytes(), "{} of {}", slabs.idle_bytes(), slabs.held_bytes());
        for filled in held {
            check_and_free(&mut slabs, filled);
        }
        assert_eq!((slabs.held_bytes(), slabs.idle_bytes()), (0, 0));
    }

    /// Pages of `BYTES` bytes. As Linux does, the simulated kernel ignores a range that begins inside a page, rounds its
    /// length up, and fills the pages with zeros.
    const fn simulated<const BYTES: usize>() -> Pages {
        unsafe fn give_back<const BYTES: usize>(start: NonNull<u8>, bytes: usize) {
            if start.addr().get().is_multiple_of(BYTES) {
                // SAFETY: a region consists of whole pages.
                unsafe { start.write_bytes(0, bytes.next_multiple_of(BYTES)) };
            }
        }
        Pages { bytes: || BYTES, give_back: give_back::<BYTES> }
    }

    #[test]
    fn a_page_larger_than_a_slab_is_returned_only_when_all_its_slabs_are_free() {
        static POOLS: [Mutex<Pool>; 3] =
            [Pool::empty(simulated::<4096>()), Pool::empty(simulated::<16384>()), Pool::empty(simulated::<65536>())];
        const SLAB_COUNT: usize = 160;
        for pool in &POOLS {
            let (mut slabs, mut state) = (Slabs::of(pool), 7);
            let count = SLAB_COUNT * DIVIDED_BLOCKS_MIN;
            let mut held: Vec<Filled> = (0..count).map(|_| fill(&mut slabs, BLOCK_BYTES_MAX, 0xA5)).collect();
            while !held.is_empty() {
                let filled = held.swap_remove(next(&mut state) as usize % held.len());
                check_and_free(&mut slabs, filled);
            }
            let pool = pool.lock();
            assert_eq!(pool.warm.len() + pool.stranded.len() + pool.cold.len(), SLAB_COUNT);
            // Only the pages of warm slabs stay in memory.
            assert!(pool.stranded.len() <= WARM_COUNT_MAX * ((pool.pages.bytes)().div_ceil(SLAB_BYTES) - 1));
        }
    }

    #[test]
    fn slabs_given_back_serve_another_owner_and_class() {
        static OWN: Mutex<Pool> = Pool::empty(SYSTEM_PAGES);
        let count = if cfg!(miri) { 2_000 } else { 20_000 };
        let mut first = Slabs::of(&OWN);
        for number in 0..count {
            fill(&mut first, 96, number as u8);
        }
        let slab_count = first.held_bytes() / SLAB_BYTES;
        assert!(WARM_COUNT_MAX < slab_count);
        let counts = || {
            let pool = OWN.lock();
            (pool.warm.len(), pool.stranded.len() + pool.cold.len(), pool.uncut_count)
        };
        let (.., uncut_count) = counts();
        drop(first);
        assert_eq!(counts(), (WARM_COUNT_MAX, slab_count - WARM_COUNT_MAX, uncut_count));
        let mut second = Slabs::of(&OWN);
        let blocks = slab_count * (ROOM_BYTES / taken_bytes(300));
        let held: Vec<Filled> = (0..blocks).map(|number| fill(&mut second, 300, number as u8)).collect();
        assert_eq!(counts(), (0, 0, uncut_count), "no fresh memory was needed");
        for filled in held {
            check_and_free(&mut second, filled);
        }
        assert_eq!(second.held_bytes(), 0);
    }
}
