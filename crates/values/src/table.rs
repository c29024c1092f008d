//! A linear-hashed table of cache-line buckets: the index of a partition, and of every large collection.
//!
//! It stores 64-bit slots under 64-bit hashes. A slot is an opaque handle to something that the caller owns, and
//! callers pass equality and hashing as closures. So this is not a map: it has neither keys nor values.
//!
//! ```text
//! bucket, 64 bytes = one cache line
//!   tags  [u8; 8]   0..7: seven hash bits of each slot, or 0 = empty; 7: 1 when slot 6 holds a child's number
//!   slots [u64; 7]
//! ```
//!
//! The table grows by splitting one bucket after every few inserts (Litwin, "Linear hashing", VLDB 1980). It never
//! rehashes all slots at once, so pauses do not grow with the table. Its bytes per slot stay constant, whereas those of
//! a doubling table vary by a factor of two. Buckets are stored in chunks of a fixed size, so growth copies none of
//! them.
//!
//! Scans visit the hash space in bit-reversed order, as Redis's SCAN does (Pieter Noordhuis, 2012). A cursor is a point
//! in that order. So a slot that exists during the whole scan is visited at least once, even if the table grows or
//! shrinks.
//!
//! Invariants: only a full bucket has a child; a slot is in the chain of the bucket that its hash addresses; `count` is
//! the number of slots in use.

mod hints;
mod walk;

pub use hints::BucketHints;
pub use walk::mixed;
pub use walk::{Slots, TableBytes};

use crate::chunk::Chunk;
use std::ops::Range;

/// Hash bits that may address buckets, and so the width of a scan cursor.
pub const CURSOR_BITS: u32 = 40;
/// The point after all entries of a scan; see [`point_of`].
pub const POINT_END: u64 = 1 << CURSOR_BITS;

const BUCKET_SLOTS: usize = 7;

/// The low bits of a slot, which usually are an address.
pub const POINTER_BITS: u32 = 48;
/// Selects those bits.
pub const POINTER_MASK: u64 = (1 << POINTER_BITS) - 1;
const CHILD_SLOT: usize = 6;
const CHUNK_BITS: usize = 7;
const CHUNK_BUCKETS: usize = 1 << CHUNK_BITS;
/// A bucket is split when the load reaches this many entries per two main buckets. Two in five chains then have a
/// child, and an entry takes 12.9 to 13.9 bytes. With a limit of 13, one in three chains would have a child, and an
/// entry would take half a byte more.
const FILL_PAIR_MAX: usize = 14;
/// The last bucket is merged back when the load falls below this many entries per main bucket.
const FILL_MIN: usize = 2;

const _: () = assert!(FILL_MIN * 2 < FILL_PAIR_MAX, "a split must not be undone by the next removal");

#[derive(Clone, Copy)]
#[repr(C, align(64))]
struct Bucket {
    tags: [u8; 8],
    slots: [u64; BUCKET_SLOTS],
}

const _: () = assert!(size_of::<Bucket>() == 64, "a bucket must be one cache line");
const _: () = assert!(Chunk::<Bucket>::ITEMS_MAX == CHUNK_BUCKETS, "a chunk must be a slab");

impl Bucket {
    const EMPTY: Bucket = Bucket { tags: [0; 8], slots: [0; BUCKET_SLOTS] };

    fn child(&self) -> Option<u32> {
        (self.tags[7] != 0).then_some(self.slots[CHILD_SLOT] as u32)
    }

    fn slots_used_max(&self) -> usize {
        if self.tags[7] == 0 { BUCKET_SLOTS } else { CHILD_SLOT }
    }

    fn vacancy(&self) -> Option<usize> {
        (0..self.slots_used_max()).find(|slot| self.tags[*slot] == 0)
    }
}

/// Buckets in chunks of a fixed size, so that adding one moves no other. Only the first chunk moves: it starts small,
/// because most collections are.
#[derive(Default)]
struct Chunks(Vec<Chunk<Bucket>>);

/// About [`Table::bytes`] of a table that has grown to `count` entries. It never decreases with `count`.
pub fn typical_bytes(count: usize) -> usize {
    // A `Vec` begins with room for four chunks.
    let bytes_of = |bucket_count: usize| match bucket_count {
        0 => 0,
        _ => {
            Chunk::<Bucket>::bytes_of(bucket_count) + (bucket_count / CHUNK_BUCKETS).max(4) * size_of::<Chunk<Bucket>>()
        }
    };
    let main_count = count.div_ceil(FILL_PAIR_MAX / 2);
    bytes_of(main_count) + bytes_of(main_count / 2)
}

impl Chunks {
    #[inline(always)]
    fn at(&self, index: usize) -> &Bucket {
        &self.0[index >> CHUNK_BITS][index & (CHUNK_BUCKETS - 1)]
    }

    #[inline(always)]
    fn at_mut(&mut self, index: usize) -> &mut Bucket {
        &mut self.0[index >> CHUNK_BITS][index & (CHUNK_BUCKETS - 1)]
    }

    fn push(&mut self) {
        match self.0.last_mut() {
            Some(chunk) if chunk.len() < CHUNK_BUCKETS => chunk.push(Bucket::EMPTY),
            Some(_) => {
                assert!(self.0.len() < BucketAt::CHILD as usize >> CHUNK_BITS, "a bucket's number has 31 bits");
                self.0.push(Chunk::whole(Bucket::EMPTY));
            }
            None => self.0.push(Chunk::small(Bucket::EMPTY)),
        }
    }

    fn pop(&mut self) {
        let chunk = self.0.last_mut().expect("only a non-empty table folds");
        chunk.pop();
        if chunk.is_empty() {
            self.0.pop();
        }
    }

    fn bytes(&self) -> usize {
        self.0.iter().map(Chunk::bytes).sum::<usize>() + self.0.capacity() * size_of::<Chunk<Bucket>>()
    }
}

/// One of the first two buckets of a chain. Nearly all chains have no third.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChainLevel {
    /// The bucket that the hash addresses.
    First,
    /// Its child, the overflow bucket. Two in five chains have one, and these hold a fifth of all entries.
    Second,
}

/// The place of an entry. Valid until the next `insert`, `remove` or `grow`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    bucket: BucketAt,
    slot: u8,
}

impl Place {
    /// A sentinel that is never the place of an entry.
    pub const NOWHERE: Place = Place { bucket: BucketAt(u32::MAX), slot: u8::MAX };
}

/// The bucket: its number among the main buckets, or among the children if the highest bit is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct BucketAt(u32);

impl BucketAt {
    const CHILD: u32 = 1 << 31;

    #[inline(always)]
    fn main(index: usize) -> BucketAt {
        BucketAt(index as u32)
    }

    #[inline(always)]
    fn child(index: u32) -> BucketAt {
        BucketAt(index | Self::CHILD)
    }

    #[inline(always)]
    fn is_child(self) -> bool {
        self.0 & Self::CHILD != 0
    }

    #[inline(always)]
    fn index(self) -> usize {
        (self.0 & !Self::CHILD) as usize
    }
}

/// A hash table of opaque 64-bit slots that grows and shrinks one bucket at a time.
#[derive(Default)]
pub struct Table {
    main: Chunks,
    main_count: usize,
    /// A mask for the low hash bits that address buckets: `2 << level` less one, for level ⌊log₂ `main_count`⌋.
    mask: u64,
    children: Chunks,
    children_count: usize,
    children_free: Vec<u32>,
    count: usize,
}

/// The position of this hash in scan order: its reversed bits, which are comparable with cursors.
pub fn point_of(hash: u64) -> u64 {
    hash.reverse_bits() >> (u64::BITS - CURSOR_BITS)
}

/// The low hash bits that address one of `main_count` buckets, which is not 0.
#[inline(always)]
fn mask_of(main_count: usize) -> u64 {
    u64::MAX >> (main_count as u64).leading_zeros()
}

/// The main bucket that `hash` addresses in a table of this size.
#[inline(always)]
fn address_in(hash: u64, mask: u64, main_count: usize) -> usize {
    let wide = (hash & mask) as usize;
    if wide < main_count { wide } else { (hash & (mask >> 1)) as usize }
}

#[inline(always)]
fn tag_of(hash: u64) -> u8 {
    (hash >> 56) as u8 | 1
}

/// The tag bytes of `tags` that equal `tag`, one bit (the byte's highest) each. May report a false match just
/// above a true one (the classic SWAR borrow); callers compare keys anyway.
#[inline(always)]
fn matches(tags: [u8; 8], tag: u8) -> u64 {
    const LOW: u64 = 0x0001_0101_0101_0101; // Byte 7 is the child mark, not a tag.
    let differing = u64::from_le_bytes(tags) ^ (LOW * u64::from(tag));
    differing.wrapping_sub(LOW) & !differing & 0x0080_8080_8080_8080
}

/// Where a collection keeps its elements, for prefetching.
pub enum Within<'v> {
    /// In one contiguous buffer.
    Bytes(&'v [u8]),
    /// In a table, each under the hash of its name.
    Table(&'v Table),
    /// In a structure that is not prefetched.
    Elsewhere,
}

impl Table {
    /// An empty table; allocates nothing.
    pub fn new() -> Self {
        Table::default()
    }

    /// Number of entries.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Whether it has no bucket: no entry was ever added.
    #[inline]
    pub fn is_unused(&self) -> bool {
        self.main_count == 0
    }

    /// Heap bytes of the table, without what its slots point to.
    pub fn bytes(&self) -> usize {
        self.main.bytes() + self.children.bytes() + self.children_free.capacity() * 4
    }

    /// The main bucket that `hash` addresses now.
    #[inline(always)]
    fn address(&self, hash: u64) -> usize {
        address_in(hash, self.mask, self.main_count)
    }

    fn set_main_count(&mut self, count: usize) {
        self.main_count = count;
        self.mask = mask_of(count);
    }

    /// How many low hash bits all entries of main bucket `index` share.
    fn depth(&self, index: usize) -> u32 {
        let level = usize::BITS - 1 - self.main_count.leading_zeros();
        let half = 1usize << level;
        if index < self.main_count - half || half <= index { level + 1 } else { level }
    }

    #[inline(always)]
    fn bucket(&self, at: BucketAt) -> &Bucket {
        let chunks = if at.is_child() { &self.children } else { &self.main };
        chunks.at(at.index())
    }

    #[inline(always)]
    fn bucket_mut(&mut self, at: BucketAt) -> &mut Bucket {
        let chunks = if at.is_child() { &mut self.children } else { &mut self.main };
        chunks.at_mut(at.index())
    }

    /// The place of the entry with this hash that satisfies `is_match`.
    ///
    /// # Cost
    /// One cache line for nearly every chain, and one call of `is_match` for each matching tag (1 in 128 matches by
    /// chance).
    #[inline]
    pub fn find(&self, hash: u64, is_match: impl FnMut(u64) -> bool) -> Option<Place> {
        self.find_slot(hash, is_match).map(|(place, _)| place)
    }

    /// As [`Table::find`], with the slot.
    #[inline(always)]
    pub fn find_slot(&self, hash: u64, mut is_match: impl FnMut(u64) -> bool) -> Option<(Place, u64)> {
        if self.count == 0 {
            return None;
        }
        let tag = tag_of(hash);
        let mut at = BucketAt::main(self.address(hash));
        loop {
            let bucket = self.bucket(at);
            let mut found = matches(bucket.tags, tag);
            while found != 0 {
                let slot = (found.trailing_zeros() / 8) as usize;
                if slot < bucket.slots_used_max() && bucket.tags[slot] == tag && is_match(bucket.slots[slot]) {
                    return Some((Place { bucket: at, slot: slot as u8 }, bucket.slots[slot]));
                }
                found &= found - 1;
            }
            at = BucketAt::child(bucket.child()?);
        }
    }

    /// The slot at `place`.
    ///
    /// # Panics
    /// When no entry is there any more.
    #[inline]
    pub fn get(&self, place: Place) -> u64 {
        let (bucket, index) = (self.bucket(place.bucket), usize::from(place.slot));
        if bucket.tags[index] != 0 { bucket.slots[index] } else { self.get_moved(place) }
    }

    #[cold]
    fn get_moved(&self, place: Place) -> u64 {
        let place = self.follow(place);
        self.bucket(place.bucket).slots[usize::from(place.slot)]
    }

    /// Where the entry is that was found at `place`.
    #[inline(always)]
    fn resolve(&self, place: Place) -> Place {
        if self.bucket(place.bucket).tags[usize::from(place.slot)] != 0 { place } else { self.follow(place) }
    }

    /// The one entry that [`Table::insert_unmoved`] moves is the last of a bucket that gets a child.
    #[cold]
    fn follow(&self, place: Place) -> Place {
        let child = self.bucket(place.bucket).child().filter(|_| usize::from(place.slot) == CHILD_SLOT);
        let child = child.map(BucketAt::child).filter(|child| self.bucket(*child).tags[0] != 0);
        Place { bucket: child.expect("a place must name a live entry"), slot: 0 }
    }

    /// Replaces the slot at `place` by another handle to an entry with the same hash. Returns the place that a search would.
    #[inline(always)]
    pub fn set(&mut self, place: Place, slot: u64) -> Place {
        let (bucket, index) = (self.bucket_mut(place.bucket), usize::from(place.slot));
        if bucket.tags[index] == 0 {
            return self.set_moved(place, slot);
        }
        bucket.slots[index] = slot;
        place
    }

    #[cold]
    fn set_moved(&mut self, place: Place, slot: u64) -> Place {
        self.set(self.follow(place), slot)
    }

    /// The first slot in one bucket of `hash`'s chain whose tag matches, so that the caller can prefetch what it points to.
    #[inline(always)]
    pub fn candidate(&self, hash: u64, level: ChainLevel) -> Option<u64> {
        self.probe(hash, level)?.1.next()
    }

    /// The address of that bucket if it exists, and all its slots whose tags match.
    #[inline(always)]
    pub fn probe(&self, hash: u64, level: ChainLevel) -> Option<(usize, impl Iterator<Item = u64>)> {
        let (bucket, tag) = (self.bucket_of(hash, level)?, tag_of(hash));
        let mut found = matches(bucket.tags, tag);
        let candidates = std::iter::from_fn(move || {
            while found != 0 {
                let index = (found.trailing_zeros() / 8) as usize;
                found &= found - 1;
                // The slot of a child has no tag.
                if bucket.tags[index] == tag {
                    return Some(bucket.slots[index]);
                }
            }
            None
        });
        Some((std::ptr::from_ref(bucket).addr(), candidates))
    }

    #[inline(always)]
    fn bucket_of(&self, hash: u64, level: ChainLevel) -> Option<&Bucket> {
        let first = (self.count != 0).then(|| self.main.at(self.address(hash)))?;
        match level {
            ChainLevel::First => Some(first),
            ChainLevel::Second => first.child().map(|child| self.children.at(child as usize)),
        }
    }

    /// The address of a cache line that [`Table::find`] of `hash` will read, for prefetching. To find the second
    /// bucket, the first one is read.
    #[inline(always)]
    pub fn line_of(&self, hash: u64, level: ChainLevel) -> Option<*const u8> {
        self.bucket_of(hash, level).map(|bucket| std::ptr::from_ref(bucket).cast())
    }

    /// Adds an entry that is absent. `hash_of` returns the hash of a slot's entry.
    ///
    /// # Cost
    /// One bucket on average. At most one bucket is split, which calls `hash_of` for about a dozen entries.
    pub fn insert(&mut self, hash: u64, slot: u64, hash_of: impl Fn(u64) -> u64) -> Place {
        self.grow(self.count, hash_of);
        self.count += 1;
        self.place(hash, slot)
    }

    /// As [`Table::insert`], but all places stay valid. Chains get longer until [`Table::grow`] catches up.
    pub fn insert_unmoved(&mut self, hash: u64, slot: u64) -> Place {
        if self.main_count == 0 {
            self.grow(0, |_| unreachable!("there is no entry"));
        }
        self.count += 1;
        self.place(hash, slot)
    }

    /// Adds one bucket, if `count` entries need more. Returns whether it did.
    #[inline]
    pub fn grow(&mut self, count: usize, hash_of: impl Fn(u64) -> u64) -> bool {
        if 2 * count < FILL_PAIR_MAX * self.main_count {
            return false;
        }
        if self.main_count == 0 {
            self.main.push();
            self.set_main_count(1);
        } else {
            self.split(hash_of);
        }
        true
    }

    fn place(&mut self, hash: u64, slot: u64) -> Place {
        let mut at = BucketAt::main(self.address(hash));
        loop {
            let bucket = self.bucket_mut(at);
            if let Some(vacancy) = bucket.vacancy() {
                bucket.tags[vacancy] = tag_of(hash);
                bucket.slots[vacancy] = slot;
                return Place { bucket: at, slot: vacancy as u8 };
            }
            at = BucketAt::child(match bucket.child() {
                Some(child) => child,
                None => self.add_child(at),
            });
        }
    }

    /// Adds an empty child to the full bucket `at` and moves that bucket's last entry into it.
    fn add_child(&mut self, at: BucketAt) -> u32 {
        let child = self.children_free.pop().unwrap_or_else(|| {
            self.children.push();
            self.children_count += 1;
            (self.children_count - 1) as u32
        });
        let bucket = self.bucket_mut(at);
        let (tag, slot) = (bucket.tags[CHILD_SLOT], bucket.slots[CHILD_SLOT]);
        bucket.tags[CHILD_SLOT] = 0;
        bucket.tags[7] = 1;
        bucket.slots[CHILD_SLOT] = u64::from(child);
        let below = self.children.at_mut(child as usize);
        assert!(below.tags == [0; 8], "a new child must be empty");
        below.tags[0] = tag;
        below.slots[0] = slot;
        child
    }

    /// Removes and returns all entries of the chain of main bucket `index`.
    fn empty_chain(&mut self, index: usize, mut each: impl FnMut(&mut Self, u64)) {
        let mut bucket = std::mem::replace(self.main.at_mut(index), Bucket::EMPTY);
        loop {
            for slot in 0..bucket.slots_used_max() {
                if bucket.tags[slot] != 0 {
                    each(self, bucket.slots[slot]);
                }
            }
            let Some(child) = bucket.child() else { return };
            bucket = std::mem::replace(self.children.at_mut(child as usize), Bucket::EMPTY);
            self.children_free.push(child);
        }
    }

    fn split(&mut self, hash_of: impl Fn(u64) -> u64) {
        let level = usize::BITS - 1 - self.main_count.leading_zeros();
        let old = self.main_count - (1 << level);
        self.main.push();
        self.set_main_count(self.main_count + 1);
        self.relocate(old, hash_of);
    }

    fn fold(&mut self, hash_of: impl Fn(u64) -> u64) {
        // The entries of the last bucket return to the bucket they were split from: the address without its highest
        // bit.
        let last = self.main_count - 1;
        let mut moved: Vec<u64> = Vec::with_capacity(BUCKET_SLOTS);
        self.empty_chain(last, |_, slot| moved.push(slot));
        self.main.pop();
        self.set_main_count(last);
        for slot in moved {
            self.place(hash_of(slot), slot);
        }
    }

    fn relocate(&mut self, index: usize, hash_of: impl Fn(u64) -> u64) {
        let mut moved = [0u64; 4 * BUCKET_SLOTS];
        let mut more: Vec<u64> = Vec::new(); // Only a chain of five buckets or more gets here.
        let mut moved_count = 0;
        self.empty_chain(index, |_, slot| {
            // A slot is usually an address, and `hash_of` reads from it.
            base::prefetch::prefetch(std::ptr::without_provenance::<u8>((slot & POINTER_MASK) as usize));
            if let Some(free) = moved.get_mut(moved_count) {
                *free = slot;
                moved_count += 1;
            } else {
                more.push(slot);
            }
        });
        for slot in moved[..moved_count].iter().chain(&more) {
            self.place(hash_of(*slot), *slot);
        }
    }

    /// Removes the entry at `place` and returns its slot. `hash_of` returns the hash of a slot's entry.
    pub fn remove(&mut self, place: Place, hash_of: impl Fn(u64) -> u64) -> u64 {
        let place = self.resolve(place);
        let (bucket, index) = (self.bucket_mut(place.bucket), usize::from(place.slot));
        let slot = bucket.slots[index];
        bucket.tags[index] = 0;
        bucket.slots[index] = 0;
        self.count -= 1;
        // An empty child stays in its chain. The next insert fills it, or the next split or merge frees it.
        if self.count < FILL_MIN * self.main_count && self.main_count > 1 {
            self.fold(hash_of);
        }
        if self.count == 0 {
            *self = Table::new();
        }
        slot
    }

    /// Calls `each` for the entries of the bucket at `cursor` and returns the next cursor. 0 starts and ends a scan.
    ///
    /// # Cost
    /// One chain: about six entries.
    pub fn scan(&self, cursor: u64, mut each: impl FnMut(u64)) -> u64 {
        if self.main_count == 0 {
            return 0;
        }
        let (index, points) = self.chain_at(cursor % POINT_END);
        self.each_in_chain(index, &mut each);
        points.end % POINT_END
    }

    /// The main bucket with this point of a scan, and all its points.
    #[inline]
    fn chain_at(&self, point: u64) -> (usize, Range<u64>) {
        // A point is the bit-reversed hash prefix, left-aligned in CURSOR_BITS.
        let index = self.address(point.reverse_bits() >> (u64::BITS - CURSOR_BITS));
        let width = 1u64 << (CURSOR_BITS - self.depth(index).min(CURSOR_BITS));
        let start = point & !(width - 1);
        (index, start..start + width)
    }

    /// The point at which the last of `count` buckets from `point` on ends.
    pub fn point_after(&self, point: u64, count: usize) -> u64 {
        let is_over = |point: u64| point == POINT_END || self.main_count == 0;
        (0..count).fold(point, |point, _| if is_over(point) { POINT_END } else { self.chain_at(point).1.end })
    }

    /// Calls `each` with the place of each entry whose hash is among `points`.
    pub fn places_in(&self, points: &Range<u64>, hash_of: impl Fn(u64) -> u64, mut each: impl FnMut(Place)) {
        let mut point = points.start;
        while point < points.end && self.main_count != 0 {
            let (index, own) = self.chain_at(point);
            let is_inside = points.start <= own.start && own.end <= points.end;
            let mut next = Some(BucketAt::main(index));
            while let Some(at) = next {
                let bucket = self.bucket(at);
                for slot in (0..bucket.slots_used_max()).filter(|slot| bucket.tags[*slot] != 0) {
                    if is_inside || points.contains(&point_of(hash_of(bucket.slots[slot]))) {
                        each(Place { bucket: at, slot: slot as u8 });
                    }
                }
                next = bucket.child().map(BucketAt::child);
            }
            point = own.end;
        }
    }

    fn each_in_chain(&self, index: usize, each: &mut impl FnMut(u64)) {
        let mut bucket = self.main.at(index);
        loop {
            for slot in 0..bucket.slots_used_max() {
                if bucket.tags[slot] != 0 {
                    each(bucket.slots[slot]);
                }
            }
            let Some(child) = bucket.child() else { return };
            bucket = self.children.at(child as usize);
        }
    }

    /// Calls `each` for every entry, in no particular order.
    pub fn each(&self, mut each: impl FnMut(u64)) {
        for index in 0..self.main_count {
            self.each_in_chain(index, &mut each);
        }
    }

    /// A random entry, with every chain equally likely. `None` only if the table is empty.
    ///
    /// Entries of a crowded chain are less likely. Sampling for eviction and RANDOMKEY can accept that, as Redis's do.
    pub fn sample(&self, random: u64) -> Option<u64> {
        let start = (self.count != 0).then(|| (random >> 16) as usize % self.main_count)?;
        (0..self.main_count).find_map(|step| {
            let index = (start + step) % self.main_count;
            let mut chain = smallvec::SmallVec::<u64, 16>::new();
            self.each_in_chain(index, &mut |slot| chain.push(slot));
            (!chain.is_empty()).then(|| chain[random as u16 as usize % chain.len()])
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn hash_of(slot: u64) -> u64 {
        // SplitMix64: slots here are plain numbers.
        let mut x = slot.wrapping_add(0x9E37_79B9_7F4A_7C15);
        x = (x ^ (x >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        x = (x ^ (x >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        x ^ (x >> 31)
    }

    fn filled(count: u64) -> Table {
        let mut table = Table::new();
        for slot in 1..=count {
            table.insert(hash_of(slot), slot, hash_of);
        }
        table
    }

    fn scan_all(table: &Table) -> Vec<u64> {
        let (mut seen, mut cursor) = (Vec::new(), 0);
        loop {
            cursor = table.scan(cursor, |slot| seen.push(slot));
            if cursor == 0 {
                return seen;
            }
        }
    }

    #[test]
    fn candidates_are_entries_and_nearly_every_entry_is_one_of_its_own_hash() {
        const COUNT: u64 = 20_000;
        let table = filled(COUNT);
        let mut found_count = [0, 0];
        for slot in 1..=COUNT {
            for (found, level) in found_count.iter_mut().zip([ChainLevel::First, ChainLevel::Second]) {
                let candidate = table.candidate(hash_of(slot), level);
                assert!(candidate.is_none_or(|other| (1..=COUNT).contains(&other)), "{candidate:?}");
                *found += u64::from(candidate == Some(slot));
            }
        }
        let [first, second] = found_count;
        assert!(COUNT / 2 < first && COUNT / 10 < second && COUNT * 95 / 100 < first + second, "{first} {second}");
        assert!(Table::new().candidate(hash_of(1), ChainLevel::First).is_none());
    }

    #[test]
    fn what_is_inserted_is_found_until_removed() {
        let mut table = filled(20_000);
        for slot in 1..=20_000 {
            let place = table.find(hash_of(slot), |other| other == slot).expect("present");
            assert_eq!(table.get(place), slot);
        }
        assert!(table.find(hash_of(20_001), |other| other == 20_001).is_none());
        for slot in 1..=20_000 {
            let place = table.find(hash_of(slot), |other| other == slot).expect("present");
            assert_eq!(table.remove(place, hash_of), slot);
            assert!(table.find(hash_of(slot), |other| other == slot).is_none());
        }
        assert_eq!((table.len(), table.bytes()), (0, 0));
    }

    #[test]
    fn a_full_scan_sees_each_entry_once() {
        for count in [0, 1, 2, 7, 8, 100, 1_000, 5_000, 30_000] {
            let mut seen = scan_all(&filled(count));
            seen.sort_unstable();
            assert_eq!(seen, (1..=count).collect::<Vec<_>>());
        }
    }

    #[test]
    fn a_full_scan_sees_each_entry_once_whatever_came_and_went_before() {
        let mut table = filled(30_000);
        for (first, step, kept) in [(1, 3, 20_000), (2, 3, 10_000), (3, 30, 9_000), (6, 3, 0)] {
            for slot in (first..=30_000).step_by(step) {
                if let Some(place) = table.find(hash_of(slot), |other| other == slot) {
                    table.remove(place, hash_of);
                }
            }
            let mut seen = scan_all(&table);
            seen.sort_unstable();
            assert_eq!(seen.len(), kept);
            assert!(seen.is_sorted_by(|a, b| a < b));
        }
    }

    #[test]
    fn a_scan_sees_what_stays_however_the_table_grows_and_shrinks_meanwhile() {
        for (first, then) in [(1_000u64, 30_000u64), (30_000, 1_000)] {
            let mut table = filled(first);
            let kept = 1..=first.min(then);
            let (mut seen, mut cursor, mut step) = (BTreeSet::new(), 0, 0);
            let mut next = first;
            loop {
                cursor = table.scan(cursor, |slot| {
                    seen.insert(slot);
                });
                if cursor == 0 {
                    break;
                }
                step += 1;
                for _ in 0..50 {
                    if next < then {
                        next += 1;
                        table.insert(hash_of(next), next, hash_of);
                    } else if then < next {
                        let place = table.find(hash_of(next), |other| other == next).expect("present");
                        table.remove(place, hash_of);
                        next -= 1;
                    }
                }
            }
            assert!(step > 10);
            assert!(kept.clone().all(|slot| seen.contains(&slot)));
        }
    }

    #[test]
    fn bytes_per_entry_and_chains_stay_level_while_growing() {
        let mut table = Table::new();
        for slot in 1..=200_000u64 {
            table.insert(hash_of(slot), slot, hash_of);
            if slot >= 10_000 && slot % 500 == 0 {
                let per_entry = table.bytes() as f64 / slot as f64;
                assert!((12.8..14.0).contains(&per_entry), "{per_entry} at {slot}");
                let chained = (0..table.main_count).filter(|index| table.main.at(*index).child().is_some()).count();
                let chained_share = chained as f64 / table.main_count as f64;
                assert!((0.33..0.45).contains(&chained_share), "{chained_share} at {slot}");
            }
        }
    }

    #[test]
    fn colliding_hashes_chain_and_unchain() {
        let mut table = Table::new();
        for slot in 1..=100u64 {
            table.insert(42, slot, |_| 42);
        }
        for slot in 1..=100u64 {
            let place = table.find(42, |other| other == slot).expect("present");
            table.remove(place, |_| 42);
        }
        assert!(table.is_empty());
    }

    #[test]
    fn samples_reach_every_entry_of_a_small_table() {
        let table = filled(20);
        let seen: BTreeSet<u64> = (0..20_000).filter_map(|seed| table.sample(hash_of(seed))).collect();
        assert_eq!(seen.len(), 20);
        assert_eq!(Table::new().sample(7), None);
    }
}
