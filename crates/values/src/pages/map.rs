//! A sequence of elements in pages. It is searched by key or by rank.
//!
//! The keys ascend, and are unique. A list has only empty keys, and uses only ranks.
//!
//! Deliberately not here: reading and writing pages (`residence.rs`).
//!
//! Invariants:
//! - No page is empty. A page of several elements has at most `page_bytes_max`.
//! - The first page has the lowest bound.
//! - The sums of the map, of its branches and of its pager match the slots. Only `count_in` and `count_out` change them, and
//!   `residence.rs`.
//!
//! Not done, and why: a rank is found by adding up the branches from the nearer end. A gigabyte has about 1,400 of them, so
//! that takes less time than reading a page.

use super::borrow::Copies;
use super::directory::{At, BRANCH_SLOTS_MAX, Bound, Branch, Slot};
use super::page::{Element, Page};
use super::pager::Pager;
use super::residence::Sequence;
use crate::location::Location;
use std::cell::{Cell, OnceCell};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A visit keeps this many of the pages that it reads.
const VISIT_KEPT_PAGES_MAX: usize = 8;
/// A branch grows by at most this many slots at a time.
const SLOTS_RESERVED: usize = 16;

static ARE_IN_USE: AtomicBool = AtomicBool::new(false);

/// Whether this process has ever had a paged collection.
#[inline]
pub fn are_in_use() -> bool {
    ARE_IN_USE.load(Ordering::Relaxed)
}

/// A sequence of elements in pages.
pub struct PageMap {
    pub(super) pager: Arc<Pager>,
    pub(super) branches: Vec<Branch>,
    pub(super) page_bytes_max: u32,
    pub(super) sequence: Cell<Sequence>,
    pub(super) copies: OnceCell<Box<Copies>>,
    /// Whether a conversion is filling it, and decides when its pages are evicted.
    pub is_draft: bool,
    count: usize,
    page_count: usize,
    data_bytes: usize,
    bound_bytes: usize,
    /// Whether it is a clone, whose pages the pager counts for the original.
    is_clone: bool,
}

impl PageMap {
    /// An empty map.
    pub fn new(pager: &Arc<Pager>, page_bytes_max: u32) -> PageMap {
        ARE_IN_USE.store(true, Ordering::Relaxed);
        let pager = Arc::clone(pager);
        PageMap {
            pager,
            branches: Vec::new(),
            page_bytes_max,
            sequence: Cell::default(),
            copies: OnceCell::new(),
            is_draft: false,
            count: 0,
            page_count: 0,
            data_bytes: 0,
            bound_bytes: 0,
            is_clone: false,
        }
    }

    /// An empty map with the same pager and page size.
    pub(crate) fn empty_like(&self) -> PageMap {
        PageMap::new(&self.pager, self.page_bytes_max)
    }

    /// The number of elements.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether it has no elements.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn page_bytes_max(&self) -> u32 {
        self.page_bytes_max
    }

    pub(crate) fn page_count(&self) -> usize {
        self.page_count
    }

    /// The bytes of all elements, resident or not.
    pub(crate) fn data_bytes(&self) -> usize {
        self.data_bytes
    }

    /// The bytes of `count` average elements, or of all.
    pub fn bytes_of(&self, count: usize) -> usize {
        self.data_bytes / self.count.max(1) * count.min(self.count)
    }

    /// Heap bytes of the directory. The pager counts the resident pages, because a read can add some.
    pub(crate) fn bytes(&self) -> usize {
        let branch_bytes = 2 * size_of::<Branch>() + (self.page_count / 8).min(SLOTS_RESERVED / 2) * size_of::<Slot>();
        // On average, the allocator rounds the block of a branch up by an eighth.
        self.page_count * (size_of::<Slot>() * 9 / 8) + self.bound_bytes + self.branches.len() * branch_bytes
    }

    pub(super) fn slot(&self, at: At) -> &Slot {
        &self.branches[at.branch].slots[at.slot]
    }

    pub(super) fn slot_mut(&mut self, at: At) -> &mut Slot {
        &mut self.branches[at.branch].slots_mut(&self.pager)[at.slot]
    }

    pub(super) fn next(&self, At { branch, slot }: At) -> Option<At> {
        if slot + 1 < self.branches[branch].slots.len() {
            return Some(At { branch, slot: slot + 1 });
        }
        (branch + 1 < self.branches.len()).then_some(At { branch: branch + 1, slot: 0 })
    }

    pub(super) fn previous(&self, At { branch, slot }: At) -> Option<At> {
        match slot.checked_sub(1) {
            Some(slot) => Some(At { branch, slot }),
            None => branch.checked_sub(1).map(|branch| At { branch, slot: self.branches[branch].slots.len() - 1 }),
        }
    }

    /// The last page whose bound satisfies `is_before`, or else the first page. `None` if the map is empty.
    pub(crate) fn page_where(&self, is_before: impl Fn(&[u8]) -> bool) -> Option<At> {
        let branch = self.branches.get(1..)?.partition_point(|branch| is_before(&branch.slots[0].low));
        Some(At { branch, slot: self.branches[branch].slots[1..].partition_point(|slot| is_before(&slot.low)) })
    }

    /// The page to which `key` belongs.
    pub(crate) fn page_of(&self, key: &[u8]) -> Option<At> {
        self.page_where(|low| low <= key)
    }

    /// The page of the element with this rank, which must exist, and the element's index there.
    pub(crate) fn locate(&self, rank: usize) -> (At, usize) {
        assert!(rank < self.count, "only an element that exists has a page");
        let (branch, rank) = find_rank(self.branches.iter().map(|branch| branch.count), self.count, rank);
        let Branch { slots, count, .. } = &self.branches[branch];
        let (slot, index) = find_rank(slots.iter().map(|slot| slot.count as usize), *count, rank);
        (At { branch, slot }, index)
    }

    /// The number of elements before a page.
    pub(crate) fn rank_of(&self, at: At) -> usize {
        let sum = |branches: &[Branch]| branches.iter().map(|branch| branch.count).sum::<usize>();
        let (earlier, later) = self.branches.split_at(at.branch);
        let before = if earlier.len() <= later.len() { sum(earlier) } else { self.count - sum(later) };
        before + later[0].slots[..at.slot].iter().map(|slot| slot.count as usize).sum::<usize>()
    }

    /// The element with this key.
    pub(crate) fn find(&self, key: &[u8]) -> Option<Element<'_>> {
        self.element_in(self.page_of(key)?, |page| page.search(key).ok())
    }

    /// Calls `read` with the value of `key`. Unlike [`PageMap::find`], this never copies it.
    pub(crate) fn with_value<R>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> R) -> Option<R> {
        self.with_page(self.page_of(key)?, |page| page.search(key).ok().map(|index| read(page.at(index).1)))?
    }

    /// The element with this rank.
    pub(crate) fn at(&self, rank: usize) -> Option<Element<'_>> {
        let (at, index) = (rank < self.count).then(|| self.locate(rank))?;
        self.element_in(at, |_| Some(index))
    }

    /// Calls `read` with the element with this rank. Unlike [`PageMap::at`], this never copies it.
    pub(crate) fn with_rank<R>(&self, rank: usize, read: impl FnOnce(Element<'_>) -> R) -> Option<R> {
        let (at, index) = (rank < self.count).then(|| self.locate(rank))?;
        self.with_page(at, |page| read(page.at(index)))
    }

    /// The ranks of all elements of the pages that may have keys from `first` through `last`. Reads no page.
    pub(crate) fn ranks_of_pages(&self, first: &[u8], last: &[u8]) -> Range<usize> {
        let start = self.page_of(first).map_or(0, |at| self.rank_of(at));
        let last_page = self.page_of(last);
        start..last_page.map_or(0, |at| self.rank_of(at) + self.slot(at).count as usize)
    }

    /// The number of leading elements whose keys satisfy `is_before`. It is also called with bounds, which are prefixes of keys.
    pub(crate) fn partition_point(&self, is_before: impl Fn(&[u8]) -> bool) -> usize {
        let index_in = |at| self.with_page(at, |page| page.partition_point(&is_before)).unwrap_or(0);
        self.page_where(&is_before).map_or(0, |at| self.rank_of(at) + index_in(at))
    }

    /// The elements with these ranks, which must exist. The pages that it reads stay resident.
    pub(crate) fn walk(&self, ranks: Range<usize>, is_reverse: bool) -> Walk<'_> {
        let first = (!ranks.is_empty()).then(|| self.locate(if is_reverse { ranks.end - 1 } else { ranks.start }));
        let (at, index) = first.unzip();
        Walk { map: self, at, index: index.unwrap_or(0) + usize::from(is_reverse), left: ranks.len(), is_reverse }
    }

    /// The elements from `key` on, or in reverse those up to `key`.
    pub(crate) fn walk_from(&self, key: &[u8], is_reverse: bool) -> Walk<'_> {
        let at = self.page_of(key);
        let is_before = |other: &[u8]| if is_reverse { other <= key } else { other < key };
        let index = at.and_then(|at| self.page(at)).map_or(0, |page| page.partition_point(is_before));
        Walk { map: self, at, index, left: usize::MAX, is_reverse }
    }

    /// As [`PageMap::walk`], until `visit` breaks. Only the first few pages stay resident, so it needs bounded memory.
    pub(crate) fn visit<B>(
        &self,
        ranks: Range<usize>,
        is_reverse: bool,
        mut visit: impl FnMut(Element<'_>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        let Walk { mut at, mut index, mut left, .. } = self.walk(ranks, is_reverse);
        let mut page_count = 0;
        while let Some(here) = at.filter(|_| 0 < left) {
            page_count += 1;
            let is_kept = if page_count <= VISIT_KEPT_PAGES_MAX { self.may_keep(here) } else { self.is_resident(here) };
            let borrowed = (!is_kept).then(|| self.borrow(here));
            let Some(page) = borrowed.as_ref().map_or_else(|| self.page(here), Option::as_deref) else { break };
            let indexes = if is_reverse { 0..index.min(page.len()) } else { index..page.len() };
            let count = indexes.len().min(left);
            if is_reverse {
                indexes.rev().take(count).try_for_each(|index| visit(page.at(index)))?;
                (at, index) = (self.previous(here), usize::MAX);
            } else {
                indexes.take(count).try_for_each(|index| visit(page.at(index)))?;
                (at, index) = (self.next(here), 0);
            }
            left -= count;
        }
        ControlFlow::Continue(())
    }

    /// As [`PageMap::visit`], for the elements that [`PageMap::walk_from`] returns.
    pub(crate) fn visit_from<B>(
        &self,
        key: &[u8],
        is_reverse: bool,
        visit: impl FnMut(Element<'_>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        let rank = self.partition_point(|other| if is_reverse { other <= key } else { other < key });
        self.visit(if is_reverse { 0..rank } else { rank..self.count }, is_reverse, visit)
    }

    /// Sets the value of `key` to the concatenation of two parts. Returns the length of its former value.
    pub(crate) fn set(&mut self, key: &[u8], value: [&[u8]; 2]) -> Option<usize> {
        let Some(at) = self.page_of(key) else {
            self.insert_at(0, key, value);
            return None;
        };
        let page = self.page(at)?;
        let found = page.search(key);
        let former_bytes = found.ok().map(|index| page.at(index).1.len());
        match found {
            Ok(index) => self.replace_in(at, index, key, value),
            Err(index) => self.insert_in(at, index, key, value),
        }
        former_bytes
    }

    /// Removes `key`. Returns the length of its value.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<usize> {
        let at = self.page_of(key)?;
        let page = self.page(at)?;
        let index = page.search(key).ok()?;
        let value_bytes = page.at(index).1.len();
        self.remove_in(at, index..index + 1);
        self.evict_if_short();
        Some(value_bytes)
    }

    /// Inserts an element before the one with this rank, or at the end.
    pub(crate) fn insert_at(&mut self, rank: usize, key: &[u8], value: [&[u8]; 2]) {
        if self.count == 0 {
            let mut page = Page::default();
            page.insert(0, key, value);
            return self.push_slot(Slot::of(Bound::LOWEST, page));
        }
        let (at, index) = self.locate(rank.min(self.count - 1));
        self.insert_in(at, index + usize::from(rank == self.count), key, value);
    }

    /// Replaces the element with this rank.
    pub(crate) fn replace_at(&mut self, rank: usize, key: &[u8], value: [&[u8]; 2]) {
        let (at, index) = self.locate(rank);
        self.replace_in(at, index, key, value);
    }

    /// Removes the elements with these ranks. It reads only the pages at both ends of the range.
    pub(crate) fn remove_ranks(&mut self, ranks: Range<usize>) {
        let mut left = ranks.len();
        while 0 < left {
            let (at, index) = self.locate(ranks.start);
            let before = left;
            let fits = |slot: &&Slot| left.checked_sub(slot.count as usize).map(|rest| left = rest).is_some();
            let slots = &self.branches[at.branch].slots[at.slot..];
            let whole_count = if index == 0 { slots.iter().take_while(fits).count() } else { 0 };
            if 0 < whole_count {
                self.remove_slots(at, whole_count);
            } else {
                let count = before.min(slots[0].count as usize - index);
                self.remove_in(at, index..index + count);
                left -= count;
            }
        }
        self.evict_if_short();
    }

    fn insert_in(&mut self, at: At, index: usize, key: &[u8], value: [&[u8]; 2]) {
        let count = self.slot(at).count as usize;
        self.change(at, |page| page.insert(index, key, value));
        // A map that grows at one end leaves full pages behind.
        let preferred = match index {
            0 if at == At::default() => Some(1),
            _ if index == count && self.next(at).is_none() => Some(count),
            _ => None,
        };
        self.split(at, preferred);
    }

    fn replace_in(&mut self, at: At, index: usize, key: &[u8], value: [&[u8]; 2]) {
        self.change(at, |page| {
            page.remove(index..index + 1);
            page.insert(index, key, value);
        });
        self.split(at, None);
    }

    fn remove_in(&mut self, at: At, indexes: Range<usize>) {
        if indexes.len() == self.slot(at).count as usize {
            return self.remove_slots(at, 1);
        }
        self.change(at, |page| page.remove(indexes));
        let slots = &self.branches[at.branch].slots;
        let fits = |first: &usize| {
            slots
                .get(*first..first + 2)
                .is_some_and(|pair| pair[0].data_bytes + pair[1].data_bytes <= self.page_bytes_max / 2)
        };
        let is_readable = |first: &usize| (*first..first + 2).all(|slot| self.try_load(At { slot, ..at }));
        if let Some(slot) = at.slot.checked_sub(1).into_iter().chain([at.slot]).find(fits).filter(is_readable) {
            let next = At { slot: slot + 1, ..at };
            if let Some(page) = self.page(next).cloned() {
                self.change(At { slot, ..at }, |first| first.append(&page));
                self.remove_slots(next, 1);
            }
        }
    }

    /// Changes a page, which then has no location. Its former location becomes its base, as long as the changes are few.
    fn change(&mut self, at: At, change: impl FnOnce(&mut Page)) {
        if self.page(at).is_none() {
            return;
        }
        self.count_out(at);
        let slot = &mut self.branches[at.branch].slots_mut(&self.pager)[at.slot];
        let page = slot.page.get_mut().expect("the page was just read");
        if page.is_shared() {
            let copy = Arc::new(Page::clone(page));
            std::mem::replace(page, copy).release(&self.pager.resident_bytes);
        }
        let page = Arc::make_mut(page);
        if !slot.base.is_known() {
            let has_deltas = || self.pager.headroom().formats().has_large_values;
            let base_bytes = u16::try_from(slot.data_bytes).ok().filter(|_| slot.location.is_known() && has_deltas());
            page.begin_changes(base_bytes.is_some());
            (slot.base, slot.base_bytes) = (slot.location, base_bytes.unwrap_or(0));
        }
        change(page);
        if page.changes().is_none() {
            slot.base = Location::NONE;
        }
        (slot.location, slot.count, slot.data_bytes) = (Location::NONE, page.len() as u32, page.data_bytes() as u32);
        self.count_in(at);
    }

    /// Ends a change that may have enlarged a page: splits it until all parts are small enough.
    fn split(&mut self, at: At, preferred: Option<usize>) {
        self.split_page(at, preferred);
        while BRANCH_SLOTS_MAX < self.branches[at.branch].slots.len() {
            let mut slots = std::mem::take(self.branches[at.branch].slots_mut(&self.pager));
            let upper = slots.split_off(slots.len() - BRANCH_SLOTS_MAX / 2);
            slots.shrink_to_fit();
            self.branches.splice(at.branch..=at.branch, [Branch::of(slots), Branch::of(upper)]);
        }
        self.evict_if_short();
    }

    fn split_page(&mut self, at: At, preferred: Option<usize>) {
        let slot = self.slot(at);
        if slot.data_bytes <= self.page_bytes_max || slot.count == 1 {
            return;
        }
        let Some(page) = self.page(at) else { return };
        let index = preferred.unwrap_or_else(|| page.middle());
        let upper = Slot::of(Bound::between(page.at(index - 1).0, page.at(index).0), page.part(index..page.len()));
        self.change(at, |page| *page = page.part(0..index));
        let next = At { slot: at.slot + 1, ..at };
        self.insert_slot(next, upper);
        self.split_page(next, None);
        self.split_page(at, None);
    }

    fn insert_slot(&mut self, at: At, slot: Slot) {
        let slots = self.branches[at.branch].slots_mut(&self.pager);
        if slots.len() == slots.capacity() {
            slots.reserve_exact((slots.len() / 4).clamp(1, SLOTS_RESERVED));
        }
        slots.insert(at.slot, slot);
        self.count_in(at);
    }

    /// Adds a page after all others.
    pub(super) fn push_slot(&mut self, slot: Slot) {
        if self.branches.last().is_none_or(|branch| BRANCH_SLOTS_MAX <= branch.slots.len()) {
            self.branches.reserve_exact(usize::from(self.branches.is_empty()));
            self.branches.push(Branch::of(Vec::new()));
        }
        let branch = self.branches.len() - 1;
        self.insert_slot(At { branch, slot: self.branches[branch].slots.len() }, slot);
    }

    /// Removes consecutive pages of one branch without reading them.
    pub(super) fn remove_slots(&mut self, at: At, count: usize) {
        (at.slot..at.slot + count).for_each(|slot| self.count_out(At { slot, ..at }));
        let slots = self.branches[at.branch].slots_mut(&self.pager);
        let pages = slots.drain(at.slot..at.slot + count).filter_map(|slot| slot.page.into_inner());
        pages.for_each(|page| page.release(&self.pager.resident_bytes));
        if slots.is_empty() {
            self.branches.remove(at.branch);
        } else if slots.len() < slots.capacity() / 2 {
            slots.shrink_to(slots.len() + SLOTS_RESERVED / 2);
        }
        if at == At::default() && !self.branches.is_empty() {
            self.bound_bytes -= std::mem::replace(&mut self.slot_mut(at).low, Bound::LOWEST).heap_bytes();
        }
    }

    /// Adds a slot to all sums.
    pub(super) fn count_in(&mut self, at: At) {
        let branch = &mut self.branches[at.branch];
        let slot = &branch.slots[at.slot];
        branch.count += slot.count as usize;
        *branch.resident_bytes.get_mut() += slot.resident_bytes();
        self.count += slot.count as usize;
        self.page_count += 1;
        self.data_bytes += slot.data_bytes as usize;
        self.bound_bytes += slot.low.heap_bytes();
        self.pager.add_resident(slot.resident_bytes());
        slot.records().for_each(|(location, bytes)| self.pager.live.lock().add(location, bytes));
    }

    /// Subtracts a slot from all sums.
    pub(super) fn count_out(&mut self, at: At) {
        let branch = &mut self.branches[at.branch];
        let slot = &branch.slots[at.slot];
        branch.count -= slot.count as usize;
        *branch.resident_bytes.get_mut() -= slot.resident_bytes();
        self.count -= slot.count as usize;
        self.page_count -= 1;
        self.data_bytes -= slot.data_bytes as usize;
        self.bound_bytes -= slot.low.heap_bytes();
        self.pager.remove_resident(slot.resident_bytes());
        slot.records().for_each(|(location, bytes)| self.pager.live.lock().remove(location, bytes));
    }
}

/// A clone shares the branches and pages, as a snapshot does. It must not be used before [`PageMap::replace_original`].
impl Clone for PageMap {
    fn clone(&self) -> PageMap {
        let (pager, branches) = (Arc::clone(&self.pager), self.branches.clone());
        PageMap { pager, branches, sequence: Cell::default(), copies: OnceCell::new(), is_clone: true, ..*self }
    }
}

impl PageMap {
    /// Makes a clone an ordinary map, with sums of its own. The original must be dropped.
    pub fn replace_original(&mut self) {
        let clone = std::mem::replace(self, self.empty_like());
        for slot in clone.branches.iter().flat_map(|branch| branch.slots.iter()) {
            let mut slot = slot.clone();
            if let Some(page) = slot.page.get_mut().filter(|page| page.is_released()) {
                *page = Arc::new(Page::clone(page));
            }
            self.push_slot(slot);
        }
    }

    /// Makes a clone drop the pages that have a location, so that evicting them from the original frees their memory.
    pub fn release_written_pages(&mut self) {
        let is_written = |slot: &Slot| slot.location.is_known() && slot.page.get().is_some();
        for branch in self.branches.iter_mut().filter(|branch| branch.slots.iter().any(is_written)) {
            let mut slots = branch.slots.to_vec();
            slots.iter_mut().filter(|slot| is_written(slot)).for_each(|slot| _ = slot.page.take());
            *branch = Branch::of(slots);
        }
    }
}

impl Drop for PageMap {
    fn drop(&mut self) {
        self.drop_copies();
        while let Some(branch) = self.branches.len().checked_sub(1).filter(|_| !self.is_clone) {
            for slot in 0..self.branches[branch].slots.len() {
                crate::yielding::before_each();
                self.count_out(At { branch, slot });
            }
            self.branches.pop();
        }
    }
}

/// Finds the part that has the element `rank`, from the nearer end. Returns its index, and the rank within it.
fn find_rank(
    counts: impl DoubleEndedIterator<Item = usize> + ExactSizeIterator,
    total: usize,
    rank: usize,
) -> (usize, usize) {
    let mut parts = counts.enumerate();
    let found = if rank < total / 2 {
        let mut end = 0;
        parts.find_map(|(index, count)| {
            end += count;
            (rank < end).then(|| (index, rank + count - end))
        })
    } else {
        let mut start = total;
        parts.rev().find_map(|(index, count)| {
            start -= count;
            (start <= rank).then(|| (index, rank - start))
        })
    };
    found.expect("the counts add up to the total")
}

/// Elements of a map, in order or in reverse.
pub struct Walk<'m> {
    map: &'m PageMap,
    at: Option<At>,
    /// The index of the next element in its page. In reverse, the one after that.
    index: usize,
    left: usize,
    is_reverse: bool,
}

impl<'m> Iterator for Walk<'m> {
    type Item = Element<'m>;

    fn next(&mut self) -> Option<Element<'m>> {
        self.left = self.left.checked_sub(1)?;
        loop {
            let at = self.at?;
            let count = self.map.slot(at).count as usize;
            if self.is_reverse {
                if let Some(index) = self.index.min(count).checked_sub(1) {
                    self.index = index;
                    return Some(self.map.page(at)?.at(index));
                }
                (self.at, self.index) = (self.map.previous(at), usize::MAX);
            } else if self.index < count {
                self.index += 1;
                return Some(self.map.page(at)?.at(self.index - 1));
            } else {
                (self.at, self.index) = (self.map.next(at), 0);
            }
        }
    }
}
