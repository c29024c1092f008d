//! The keys of one database in one partition that are in memory: a table that owns its entries.
//!
//! Deliberately not here: deadlines and versions of batches (`database.rs`), and cold keys (`database/cold.rs`).
//!
//! Invariants:
//! - Every slot in the table was made by `build` and is freed exactly once, by `remove`, `replace` or drop.
//! - The blocks of entries are in slabs of this index. They move with the index to the thread that frees it.
//! - Entries are reached through `&self` or `&mut self` only, so borrowing an entry borrows the index.
//! - `recent` is empty, or holds a currently valid place of the table and the slot stored there.
//! - `queues` holds the scan point of each queue, and nothing else. Every entry passes through `build` and `discount`,
//!   so the counts are correct whether a command, a replay or a checkpoint created it.

#![expect(unsafe_code, reason = "slots are owning pointers packed with an access clock")]

pub mod access;
mod copies;
pub mod entry;
pub mod hashed;
pub(crate) mod prefetch;
pub mod size;

pub(crate) use copies::Copies;

use crate::index::entry::{Entry, EntryMut, EntryRef, Meta, Payload, Slot, Stored};
use crate::index::size::KeptSize;
use base::name::is_same_name;
use std::cell::Cell;
use std::collections::BTreeMap;
use values::hasher::hash_bytes;
use values::slab::{self, Slabs};
use values::table::{Place, Table, point_of};
use values::value::{Kind, Value};
use values::yielding;

/// The hash index of one database in one partition. It owns the entries and the slabs that hold them.
#[derive(Default)]
#[repr(C)] // Every change writes `recent`, so it must not share a cache line with `table`, which all cores read.
pub struct Index {
    table: Table,
    slabs: Slabs,
    /// Keys that expire.
    expiring_count: usize,
    /// Keys whose value is only in the journal.
    spilled_count: usize,
    /// The bytes of their values, and of the elements in pages.
    spilled_bytes: usize,
    /// Keys that own memory outside the slabs.
    external_count: usize,
    /// Heap bytes of the blocks and the boxed values behind them.
    value_bytes: usize,
    /// What the entries count beyond `value_bytes` and `spilled_bytes`.
    surplus_bytes: isize,
    /// The number of queues at each scan point; see [`point_of`].
    #[expect(
        clippy::box_collection,
        reason = "nearly all databases have no queue, and each partition has 51 databases"
    )]
    queues: Option<Box<BTreeMap<u64, u32>>>,
    /// A cache of the last lookup: a write looks up its key, and then its effect looks it up again.
    recent: Cell<Recent>,
}

/// Why a key is looked up. That affects only the cost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Purpose {
    /// It may be changed, so the lookup is cached for its effect.
    #[default]
    Change,
    /// It is only read. Caching the lookup would take a cache line from the other cores.
    Read,
}

/// An entry that was found: the hash of its key, its place, and the slot there.
#[derive(Clone, Copy)]
struct Recent {
    hash: u64,
    place: Place,
    slot: Slot,
}

impl Recent {
    const NONE: Recent = Recent { hash: 0, place: Place::NOWHERE, slot: Slot(0) };
}

impl Default for Recent {
    fn default() -> Self {
        Recent::NONE
    }
}

#[inline(always)]
fn heap_bytes_of(entry: &Entry) -> usize {
    let boxed = match entry.stored() {
        Stored::Boxed(value) => value.bytes(),
        Stored::Inline(_) | Stored::Int(_) | Stored::Spilled => 0,
    };
    slab::taken_bytes(entry.block_bytes()) + boxed
}

#[inline(always)]
fn spilled_bytes_of(entry: &Entry) -> usize {
    match entry.stored() {
        Stored::Spilled => entry.value_bytes(),
        Stored::Boxed(value) => value.paged_bytes(),
        Stored::Inline(_) | Stored::Int(_) => 0,
    }
}

/// It is 0 for an inline value.
#[inline(never)]
fn surplus_bytes_of(entry: &Entry) -> isize {
    entry.counted_bytes().cast_signed() - (heap_bytes_of(entry) + spilled_bytes_of(entry)).cast_signed()
}

fn is_spilled(entry: &Entry) -> bool {
    matches!(entry.stored(), Stored::Spilled)
}

#[inline(always)]
fn owns_external_memory(entry: &Entry) -> bool {
    matches!(entry.stored(), Stored::Boxed(_)) || slab::is_oversized(entry.block_bytes())
}

impl EntryRef<'_> {
    /// Heap bytes of the entry and its value, without its slot in the table.
    pub fn heap_bytes(&self) -> usize {
        heap_bytes_of(self)
    }
}

fn hash_of_slot(slot: u64) -> u64 {
    // SAFETY: called by the table for slots it holds, while the index is borrowed.
    hash_bytes(unsafe { Slot(slot).entry() }.key())
}

impl Index {
    /// Number of keys.
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// Number of keys that expire.
    pub fn expiring_count(&self) -> usize {
        self.expiring_count
    }

    /// Number of queues. Those that share a scan point count once.
    pub(crate) fn queue_count_min(&self) -> usize {
        self.queues.as_ref().map_or(0, |queues| queues.len())
    }

    /// Number of keys whose value is only in the journal.
    pub fn spilled_count(&self) -> usize {
        self.spilled_count
    }

    /// Bytes that [`Index::value_bytes`] leaves out: values that are only in the journal, and the elements in pages.
    pub fn spilled_bytes(&self) -> usize {
        self.spilled_bytes
    }

    /// The [sizes](crate::index::size) of its entries.
    pub fn counted_bytes(&self) -> usize {
        (self.value_bytes + self.spilled_bytes).saturating_add_signed(self.surplus_bytes)
    }

    /// Heap bytes of blocks and boxed values.
    pub fn value_bytes(&self) -> usize {
        self.value_bytes
    }

    /// Whether the table has no buckets, and so uses no memory.
    #[inline]
    pub fn is_unused(&self) -> bool {
        self.table.is_unused()
    }

    /// Heap bytes of the table.
    pub fn table_bytes(&self) -> usize {
        self.table.bytes()
    }

    /// Memory of the slabs, used or not.
    pub fn slab_bytes(&self) -> usize {
        self.slabs.held_bytes()
    }

    /// The size of the entries with their values, in memory or not, without what the allocator adds to large ones.
    pub(crate) fn unrounded_bytes(&self) -> usize {
        (self.value_bytes + self.spilled_bytes).saturating_sub(self.slabs.rounding_bytes())
    }

    /// Memory of the slabs that no entry uses.
    pub fn idle_bytes(&self) -> usize {
        self.slabs.idle_bytes()
    }

    /// Moves the entries of one sparsely used slab into others, which frees the slab. Returns whether there was one.
    /// Only the addresses of entries change.
    ///
    /// # Cost
    /// A lookup and a copy for each entry in the slab: dozens, or hundreds of tiny ones.
    pub fn compact(&mut self) -> bool {
        let Some(blocks) = self.slabs.empty_one() else { return false };
        for block in blocks {
            // SAFETY: blocks in use are those of entries in the table.
            let entry = unsafe { Slot(block.as_ptr() as u64).into_entry() };
            let is_match = |slot: u64| Slot(slot).address() == block.as_ptr();
            let place = self.table.find(hash_bytes(entry.key()), is_match).expect("a block in use is an entry's");
            let block_bytes = entry.block_bytes();
            let copy = self.slabs.alloc(block_bytes);
            // SAFETY: the copy is a different block of the same size, and the slot is redirected before the old block
            // is freed.
            unsafe {
                std::ptr::copy_nonoverlapping(block.as_ptr(), copy.as_ptr(), block_bytes);
                self.set_slot(place, self.slot(place).moved_to(copy));
                self.slabs.free(block, block_bytes);
            }
        }
        true
    }

    /// Where the last lookup is cached, for prefetching.
    pub(crate) fn recent_address(&self) -> *const u8 {
        self.recent.as_ptr().cast()
    }

    /// The table, for scans and prefetching.
    pub fn table(&self) -> &Table {
        &self.table
    }

    /// The place of `key`, whose hash is `hash`.
    #[inline]
    pub(crate) fn find(&self, hash: u64, key: &[u8]) -> Option<Place> {
        self.find_entry(hash, key).map(|(place, _)| place)
    }

    /// As [`Index::find`], with the entry.
    #[inline]
    pub(crate) fn find_entry(&self, hash: u64, key: &[u8]) -> Option<(Place, EntryRef<'_>)> {
        self.peek(hash, key, Purpose::Change)
    }

    /// As [`Index::find_entry`], and sets the access clock to the result of `touched`. If that is `None`, the key counts as absent.
    #[inline(always)]
    pub(crate) fn find_and_touch(
        &mut self,
        hash: u64,
        key: &[u8],
        purpose: Purpose,
        touched: impl FnOnce(&EntryRef<'_>) -> Option<u32>,
    ) -> Option<(Place, EntryRef<'_>)> {
        let (place, mut slot) = self.find_slot(hash, key, purpose)?;
        // SAFETY: as in `look_up`.
        let entry = unsafe { slot.entry() };
        let access = touched(&entry)?;
        if access != entry.access() {
            // SAFETY: as in `change_value`; `entry` is not used again.
            slot = unsafe { slot.with_access(access) };
            self.set_slot(place, slot);
        }
        // SAFETY: as in `look_up`.
        Some((place, unsafe { slot.entry() }))
    }

    /// As [`Index::find_entry`], for any purpose.
    #[inline(always)]
    pub(crate) fn peek(&self, hash: u64, key: &[u8], purpose: Purpose) -> Option<(Place, EntryRef<'_>)> {
        // SAFETY: as in `look_up`.
        self.find_slot(hash, key, purpose).map(|(place, slot)| (place, unsafe { slot.entry() }))
    }

    #[inline(always)]
    fn find_slot(&self, hash: u64, key: &[u8], purpose: Purpose) -> Option<(Place, Slot)> {
        let Recent { hash: recent_hash, place, slot } = self.recent.get();
        if purpose == Purpose::Change
            && recent_hash == hash
            && place != Place::NOWHERE
            && is_same_name(self.entry(place).key(), key)
        {
            return Some((place, slot));
        }
        let (place, slot) = self.look_up(hash, key)?;
        if purpose == Purpose::Change {
            self.recent.set(Recent { hash, place, slot });
        }
        Some((place, slot))
    }

    #[inline(never)]
    fn look_up(&self, hash: u64, key: &[u8]) -> Option<(Place, Slot)> {
        // SAFETY: slots in the table are live; `&self` keeps them so.
        let is_match = |slot| is_same_name(unsafe { Slot(slot).entry() }.key(), key);
        self.table.find_slot(hash, is_match).map(|(place, slot)| (place, Slot(slot)))
    }

    /// The slot at `place`.
    #[inline]
    fn slot(&self, place: Place) -> Slot {
        let recent = self.recent.get();
        let slot = if recent.place == place { recent.slot } else { Slot(self.table.get(place)) };
        debug_assert_eq!(slot.0, self.table.get(place), "what is remembered is what the table holds");
        slot
    }

    /// Replaces the slot at `place`, whose entry stays there. `insert` and `remove`, which move entries, update
    /// `recent` themselves.
    #[inline(always)]
    fn set_slot(&mut self, place: Place, slot: Slot) {
        let place = self.table.set(place, slot.0);
        let recent = self.recent.get_mut();
        if recent.place == place {
            recent.slot = slot;
        }
    }

    /// The entry at `place`.
    #[inline]
    pub fn entry(&self, place: Place) -> EntryRef<'_> {
        // SAFETY: as in `look_up`.
        unsafe { self.slot(place).entry() }
    }

    /// The entry of a slot that a scan of this index's table returned during the same borrow.
    ///
    /// # Safety
    /// `slot` came from this index's table, and the index was not changed since.
    #[inline]
    pub unsafe fn entry_of_slot(&self, slot: u64) -> EntryRef<'_> {
        // SAFETY: guaranteed by the caller.
        unsafe { Slot(slot).entry() }
    }

    /// Calls `change` on the boxed value at `place`, and updates the memory accounting.
    ///
    /// # Panics
    /// When the value is not boxed.
    #[inline]
    pub fn change_value<R>(&mut self, place: Place, change: impl FnOnce(&mut Value) -> R) -> R {
        if self.entry(place).kept_size() != KeptSize::NONE {
            self.set_kept_size(place, KeptSize::NONE);
        }
        // SAFETY: as in `look_up`, and `&mut self` makes it the only reference.
        let mut entry = unsafe { EntryMut::new(self.slot(place)) };
        let value = entry.value_mut().expect("a value is in memory before it is changed");
        let (before, paged_before) = (value.bytes(), value.paged_bytes());
        let uncounted_before = value.uncounted_bytes();
        let result = change(value);
        self.surplus_bytes += uncounted_before.cast_signed() - value.uncounted_bytes().cast_signed();
        self.value_bytes = self.value_bytes + value.bytes() - before;
        self.spilled_bytes = self.spilled_bytes + value.paged_bytes() - paged_before;
        result
    }

    /// As [`Index::change_value`], for a change that only moves elements. A kept size stays.
    pub(crate) fn rearrange_value<R>(&mut self, place: Place, change: impl FnOnce(&mut Value) -> R) -> R {
        let size = self.entry(place).kept_size();
        let result = self.change_value(place, change);
        self.set_kept_size(place, size);
        result
    }

    /// Lets the entry at `place` keep its present size until its value changes.
    pub(crate) fn keep_size(&mut self, place: Place) {
        self.set_kept_size(place, self.entry(place).size_to_keep());
    }

    #[inline(never)]
    pub(crate) fn set_kept_size(&mut self, place: Place, size: KeptSize) {
        if self.entry(place).kept_size() != size {
            self.surplus_bytes -= self.entry(place).counted_bytes().cast_signed();
            self.stamp(place, |entry| entry.set_kept_size(size));
            self.surplus_bytes += self.entry(place).counted_bytes().cast_signed();
        }
    }

    /// Calls `change` on the entry at `place`. It must not change the entry's size: it may set the version and the
    /// location, or overwrite the value with one of the same size.
    #[inline]
    pub fn stamp<R>(&mut self, place: Place, change: impl FnOnce(&mut Entry) -> R) -> R {
        // SAFETY: as in `change_value`.
        let mut entry = unsafe { EntryMut::new(self.slot(place)) };
        change(&mut entry)
    }

    /// As [`Index::stamp`], for a change that may not apply. If `change` returns `Some`, this also sets the access
    /// clock.
    #[inline]
    pub fn rewrite<R>(&mut self, place: Place, access: u32, change: impl FnOnce(&mut Entry) -> Option<R>) -> Option<R> {
        let slot = self.slot(place);
        // SAFETY: as in `change_value`.
        let mut entry = unsafe { EntryMut::new(slot) };
        let result = change(&mut entry)?;
        // SAFETY: as in `change_value`; the entry is not used again.
        let touched = unsafe { slot.with_access(access) };
        if touched != slot {
            self.set_slot(place, touched);
        }
        Some(result)
    }

    /// Sets the access clock of the entry at `place`.
    #[inline]
    pub fn touch(&mut self, place: Place, access: u32) {
        let slot = self.slot(place);
        // SAFETY: as in `change_value`.
        let touched = unsafe { slot.with_access(access) };
        if touched != slot {
            self.set_slot(place, touched);
        }
    }

    /// Creates an entry and counts it.
    #[inline]
    fn build(&mut self, key: &[u8], payload: Payload<'_>, meta: &Meta) -> Slot {
        // SAFETY: the block has the requested size, and the slabs do not hand it out again until it is freed.
        let entry = unsafe { Entry::build(key, payload, meta, |block_bytes| self.slabs.alloc(block_bytes)) };
        self.expiring_count += usize::from(meta.expires.is_some());
        self.external_count += usize::from(owns_external_memory(&entry));
        self.value_bytes += heap_bytes_of(&entry);
        if !entry.is_inline() {
            self.spilled_count += usize::from(is_spilled(&entry));
            self.spilled_bytes += spilled_bytes_of(&entry);
            self.surplus_bytes += surplus_bytes_of(&entry);
            if entry.kind() == Kind::Queue {
                self.count_queue(key);
            }
        }
        Slot::own(entry, meta.access)
    }

    #[cold]
    fn count_queue(&mut self, key: &[u8]) {
        *self.queues.get_or_insert_default().entry(point_of(hash_bytes(key))).or_default() += 1;
    }

    #[cold]
    fn discount_queue(&mut self, key: &[u8]) {
        let queues = self.queues.as_mut().expect("it was noted when it came");
        let point = point_of(hash_bytes(key));
        let count = queues.get_mut(&point).expect("it was noted when it came");
        *count -= 1;
        if *count == 0 {
            queues.remove(&point);
        }
    }

    /// Removes an entry from the counts, before its value is taken out or it is freed.
    #[inline]
    fn discount(&mut self, entry: &Entry) {
        self.expiring_count -= usize::from(entry.expires().is_some());
        self.external_count -= usize::from(owns_external_memory(entry));
        self.value_bytes -= heap_bytes_of(entry);
        if !entry.is_inline() {
            self.spilled_count -= usize::from(is_spilled(entry));
            self.spilled_bytes -= spilled_bytes_of(entry);
            self.surplus_bytes -= surplus_bytes_of(entry);
            if entry.kind() == Kind::Queue {
                self.discount_queue(entry.key());
            }
        }
    }

    /// Frees an entry's block. Returns its boxed value, if it has one.
    ///
    /// # Safety
    /// `entry` was built here, the table does not hold it any more, and it is not used again.
    #[inline]
    unsafe fn free(&mut self, mut entry: Entry) -> Option<Box<Value>> {
        self.discount(&entry);
        let block_bytes = entry.block_bytes();
        // SAFETY: guaranteed by the caller; overwriting in place keeps a block's size.
        unsafe {
            let value = entry.take_boxed();
            self.slabs.free(entry.block(), block_bytes);
            value
        }
    }

    /// Adds an entry for a key that is absent.
    #[inline]
    pub fn insert(&mut self, hash: u64, key: &[u8], payload: Payload<'_>, meta: &Meta) -> Place {
        let slot = self.build(key, payload, meta);
        let place = self.table.insert(hash, slot.0, hash_of_slot);
        self.recent.set(Recent { hash, place, slot });
        place
    }

    /// As [`Index::insert`], but all places stay valid; see [`Table::insert_unmoved`].
    pub(crate) fn insert_unmoved(&mut self, hash: u64, key: &[u8], payload: Payload<'_>, meta: &Meta) -> Place {
        let slot = self.build(key, payload, meta);
        let place = self.table.insert_unmoved(hash, slot.0);
        self.recent.set(Recent { hash, place, slot });
        place
    }

    /// Adds up to `bucket_count` buckets, as far as `count` entries need them. Returns whether they may need more.
    pub(crate) fn grow(&mut self, count: usize, bucket_count: usize) -> bool {
        let added_count =
            (0..bucket_count).take_while(|_| 0 < count && self.table.grow(count - 1, hash_of_slot)).count();
        if 0 < added_count {
            self.recent.set(Recent::NONE);
        }
        added_count == bucket_count
    }

    /// As [`Table::point_after`].
    pub(crate) fn point_after(&self, point: u64, bucket_count: usize) -> u64 {
        self.table.point_after(point, bucket_count)
    }

    /// As [`Table::places_in`].
    pub(crate) fn places_in(&self, points: &std::ops::Range<u64>, each: impl FnMut(Place)) {
        self.table.places_in(points, hash_of_slot, each);
    }

    /// Replaces the value and the metadata of the key at `place`. Returns the old value if it was boxed.
    ///
    /// # Cost
    /// Allocates one block and frees one.
    pub fn replace(&mut self, place: Place, payload: Payload<'_>, meta: &Meta) -> Option<Box<Value>> {
        // SAFETY: the slot is overwritten below, before the entry is freed.
        let old = unsafe { self.slot(place).entry() };
        let slot = self.build(old.key(), payload, meta);
        self.set_slot(place, slot);
        // SAFETY: the table no longer holds the slot.
        unsafe { self.free(old.into_entry()) }
    }

    /// Moves the entry at `place` into a block shaped for `meta`: with or without an expiry or a revision.
    ///
    /// # Cost
    /// As [`Index::replace`], and a copy of an inline value. A boxed value is not copied.
    pub fn reshape(&mut self, place: Place, meta: &Meta) {
        let value_bytes = self.entry(place).value_bytes() as u32;
        self.rebuild(place, value_bytes, meta);
    }

    /// Sets the length of the image of the boxed value at `place`.
    pub fn reimage(&mut self, place: Place, image_bytes: u32) {
        let entry = self.entry(place);
        assert!(matches!(entry.stored(), Stored::Boxed(_)), "only boxed values have images apart from themselves");
        let meta = entry.meta();
        self.rebuild(place, image_bytes, &meta);
    }

    /// Moves the entry at `place` into another block. `image_bytes` is the length to store for a value that is not
    /// inline.
    fn rebuild(&mut self, place: Place, image_bytes: u32, meta: &Meta) {
        // SAFETY: the slot is overwritten below, before the entry is freed.
        let old = unsafe { self.slot(place).entry() };
        let (key, kind) = (old.key(), old.kind());
        let payload = match old.stored() {
            Stored::Inline(bytes) => Payload::Inline(bytes),
            Stored::Int(number) => Payload::Int(number),
            Stored::Spilled => Payload::Spilled { kind, value_bytes: image_bytes },
            Stored::Boxed(_) => return self.rebuild_boxed(place, image_bytes, meta),
        };
        let slot = self.build(key, payload, meta);
        self.set_slot(place, slot);
        // SAFETY: the table no longer holds the slot, and the value was copied.
        unsafe { self.free(old.into_entry()) };
    }

    fn rebuild_boxed(&mut self, place: Place, image_bytes: u32, meta: &Meta) {
        // SAFETY: the slot is overwritten below, before the block is freed.
        let mut old = unsafe { self.slot(place).into_entry() };
        self.discount(&old);
        let block_bytes = old.block_bytes();
        // SAFETY: from here on only the old entry's key is used, and then its block is freed once.
        unsafe {
            let value = old.take_boxed().expect("the caller looked at the form");
            let slot = self.build(old.key(), Payload::Boxed { value, image_bytes }, meta);
            self.set_slot(place, slot);
            self.slabs.free(old.block(), block_bytes);
        }
    }

    /// Removes the entry at `place`. Returns its value if it was boxed.
    pub fn remove(&mut self, place: Place) -> Option<Box<Value>> {
        self.recent.set(Recent::NONE);
        let slot = self.table.remove(place, hash_of_slot);
        // SAFETY: the table no longer holds the slot.
        unsafe { self.free(Slot(slot).into_entry()) }
    }

    /// Calls `each` for the entries of the bucket at `cursor`; see [`Table::scan`].
    pub fn scan<'i>(&'i self, cursor: u64, mut each: impl FnMut(EntryRef<'i>)) -> u64 {
        // SAFETY: as in `look_up`.
        self.table.scan(cursor, |slot| each(unsafe { Slot(slot).entry() }))
    }

    /// As [`Index::scan`], for queues only: skips ahead to the next bucket that has one.
    pub fn scan_queues(&self, cursor: u64, mut each: impl FnMut(EntryRef<'_>)) -> u64 {
        let next = self.queues.as_ref().and_then(|queues| queues.range(cursor..).next());
        let Some((point, _)) = next else { return 0 };
        self.scan(*point, |entry| {
            if entry.kind() == Kind::Queue {
                each(entry);
            }
        })
    }

    /// Calls `each` for every entry, in no particular order.
    pub fn each(&self, mut each: impl FnMut(EntryRef<'_>)) {
        // SAFETY: as in `look_up`.
        self.table.each(|slot| each(unsafe { Slot(slot).entry() }));
    }

    /// A random entry; see [`Table::sample`].
    pub fn sample(&self, random: u64) -> Option<EntryRef<'_>> {
        // SAFETY: as in `look_up`.
        self.table.sample(random).map(|slot| unsafe { Slot(slot).entry() })
    }

    /// Finds an entry by its hash and a condition, for callers that do not know the key (deadlines).
    pub(crate) fn find_where(&self, hash: u64, is_match: impl Fn(&EntryRef<'_>) -> bool) -> Option<Place> {
        // SAFETY: as in `look_up`.
        self.table.find(hash, |slot| {
            let entry = unsafe { Slot(slot).entry() };
            is_match(&entry) && hash_bytes(entry.key()) == hash
        })
    }
}

impl Drop for Index {
    fn drop(&mut self) {
        if self.external_count == 0 {
            return; // Dropping the slabs frees all entries at once.
        }
        let table = std::mem::take(&mut self.table);
        table.each(|slot| {
            yielding::before_each();
            // SAFETY: each slot is freed once, and the table is not used again.
            drop(unsafe { self.free(Slot(slot).into_entry()) });
        });
    }
}

#[cfg(test)]
mod tests;
