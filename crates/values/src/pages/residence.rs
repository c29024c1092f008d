//! Moves the pages of a map between memory and the journal.
//!
//! Eviction is the clock algorithm: a page that was used since the hand last passed it stays for one more round.
//! So does one that a checkpoint has yet to write, because evicting it would free nothing.
//!
//! When adjacent pages are read one after the other, as by a scan or by the consumer of a list, the following ones are read ahead.
//!
//! Invariant: a page leaves memory only under an exclusive reference, so no element is borrowed then.

use super::directory::At;
use super::map::PageMap;
use super::page::Page;
use super::pager::SegmentPin;
use super::record::{encode_delta, whole_record_bytes};
use super::unreadable::catch_unreadable;
use crate::error::ReadError;
use crate::location::{Location, segment_of};
use base::TimeMs;
use journal::{Position, ReadMode};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The bytes that one step of an eviction or a merge handles. That takes less than a millisecond.
const STEP_BYTES: usize = 128 << 10;
/// The slots that one step of a merge examines.
const STEP_SLOTS_MAX: usize = 16 << 10;
/// The most pages that are read ahead of a sequence.
const AHEAD_PAGES_MAX: usize = 32;
/// A sequence continues across this many pages, which may be resident.
const GAP_PAGES_MAX: usize = 2;

/// The last reads of a map.
#[derive(Clone, Copy, Default)]
pub(super) struct Sequence {
    last: At,
    /// How many in a row were of adjacent pages.
    count: usize,
}

/// Where the next step begins in the maps of a collection. If the map changes meanwhile, some pages are passed twice or not at
/// all.
#[derive(Clone, Copy, Debug, Default)]
pub struct Hand {
    /// The index of the map in its collection.
    pub map: usize,
    /// The next page of that map.
    pub at: At,
}

impl PageMap {
    /// The page at `at`, which becomes resident. Returns `None` as [`PageMap::try_read`] does.
    pub(super) fn page(&self, at: At) -> Option<&Page> {
        let Some(page) = self.slot(at).page.get() else { return Some(self.keep(at, self.try_read(at)?)) };
        page.mark_used();
        Some(page)
    }

    /// Reads a page, waiting for the disk, and keeps it if there is headroom. Returns `false` if it cannot be read.
    pub fn try_load(&self, at: At) -> bool {
        self.is_resident(at) || catch_unreadable(|| self.with_page(at, |_| {})).is_ok()
    }

    fn keep(&self, at: At, page: Page) -> &Page {
        self.slot(at).page.get_or_init(|| {
            self.branches[at.branch].resident_bytes.update(|bytes| bytes + page.heap_bytes());
            self.pager.add_resident(page.heap_bytes());
            Arc::new(page)
        })
    }

    pub(super) fn read(&self, at: At, mode: ReadMode) -> Result<Option<Page>, ReadError> {
        Ok(self.pager.read(self.slot(at), mode)?.inspect(|_| self.note_read(at)))
    }

    fn note_read(&self, at: At) {
        self.pager.read_count.fetch_add(1, Ordering::Relaxed);
        self.follow_sequence(at);
    }

    /// Reads ahead if the page at `at` continues a sequence. The longer that is, the more pages are read.
    fn follow_sequence(&self, at: At) {
        let Sequence { last, count } = self.sequence.get();
        // When a list or a stream is consumed, each page takes the place of the last one.
        let is_adjacent = at.branch == last.branch && at.slot.abs_diff(last.slot) <= GAP_PAGES_MAX + 1;
        let count = if is_adjacent { count + 1 } else { 0 };
        self.sequence.set(Sequence { last: at, count });
        if 2 <= count && (count.is_power_of_two() || count.is_multiple_of(AHEAD_PAGES_MAX / 2)) {
            let step = |here: &At| if at.slot < last.slot { self.previous(*here) } else { self.next(*here) };
            let ahead = std::iter::successors(step(&at), step).take(AHEAD_PAGES_MAX.min(2 * count));
            ahead.filter(|at| !self.is_resident(*at)).for_each(|at| self.pager.read_ahead(self.slot(at)));
        }
    }

    /// Whether a page is in memory.
    pub fn is_resident(&self, at: At) -> bool {
        self.slot(at).page.get().is_some()
    }

    /// The location of a page, and the bytes of that record.
    pub fn record_of(&self, at: At) -> (Position, usize) {
        (Position::unpack(self.slot(at).location.0), self.slot(at).record_bytes as usize)
    }

    /// The same for the whole record to which the page's delta applies.
    pub fn base_of(&self, at: At) -> Option<(Position, usize)> {
        let slot = self.slot(at);
        slot.base.is_known().then(|| (Position::unpack(slot.base.0), whole_record_bytes(slot.base_bytes)))
    }

    /// Makes a page resident if that needs no wait for the disk. Returns whether it is resident.
    pub fn load_now(&self, at: At) -> bool {
        let read = || self.read(at, ReadMode::NoWait).ok().flatten();
        let is_resident = self.slot(at).page.get().map(|page| page.mark_used()).is_some()
            || read().map(|page| self.keep(at, page)).is_some();
        if !is_resident {
            // The caller knows only the location.
            self.pager.read_base_ahead(self.slot(at));
        }
        is_resident
    }

    /// Whether the page at `at` exists, and has this location.
    pub fn has_location_at(&self, at: At, location: Location) -> bool {
        self.branches
            .get(at.branch)
            .and_then(|branch| branch.slots.get(at.slot))
            .is_some_and(|slot| slot.location == location)
    }

    /// Makes a page resident with the record that was read from its location.
    ///
    /// # Errors
    /// The record holds another page.
    pub fn install(&self, at: At, body: &[u8]) -> Result<(), ReadError> {
        self.keep(at, self.slot(at).decode(body)?);
        self.note_read(at);
        Ok(())
    }

    /// Calls `each` for the pages that have a location.
    pub fn each_location(&self, mut each: impl FnMut(At)) {
        for (branch, slots) in self.branches.iter().map(|branch| &branch.slots).enumerate() {
            let locations =
                slots.iter().map(|slot| slot.location).enumerate().filter(|(_, location)| location.is_known());
            locations.for_each(|(slot, _)| each(At { branch, slot }));
        }
    }

    /// Heap bytes of its resident pages.
    pub(crate) fn resident_bytes(&self) -> usize {
        self.branches.iter().map(|branch| branch.resident_bytes.get()).sum()
    }

    /// Evicts some pages from `from` on, and writes those that have changed. With `spares_used`, it is a step of the clock.
    /// Returns the bytes freed, and where to continue; `None` at the end. If the journal is full, changed pages stay.
    pub fn evict(&mut self, from: At, spares_used: bool, now: TimeMs) -> (usize, Option<At>) {
        let mut freed_bytes = self.drop_copies();
        let is_resident = |branch: &usize| 0 < self.branches[*branch].resident_bytes.get();
        let Some(branch) = (from.branch..self.branches.len()).find(is_resident) else { return (freed_bytes, None) };
        // Otherwise a snapshot would also keep the pages that are read from now on.
        self.branches[branch].slots_mut(&self.pager);
        for slot in if branch == from.branch { from.slot } else { 0 }..self.branches[branch].slots.len() {
            let at = At { branch, slot };
            if STEP_BYTES <= freed_bytes {
                return (freed_bytes, Some(at));
            }
            if self.slot(at).page.get().is_some_and(|page| !(spares_used && (page.take_used() || page.is_shared()))) {
                freed_bytes += self.evict_page(at, now);
            }
        }
        (freed_bytes, Some(At { branch: branch + 1, slot: 0 }))
    }

    /// Evicts all pages after a change, if the headroom is used up and that is worth it.
    pub(super) fn evict_if_short(&mut self) {
        self.drop_copies();
        let (is_short, now, batch_bytes) = {
            let headroom = self.pager.headroom();
            (headroom.is_used_up(), headroom.now(), headroom.batch_bytes())
        };
        if is_short && !self.is_draft && batch_bytes <= self.resident_bytes() && self.pager.writable_journal().is_some()
        {
            let mut next = Some(At::default());
            while let Some(at) = next {
                next = self.evict(at, false, now).1;
            }
        }
    }

    fn evict_page(&mut self, at: At, now: TimeMs) -> usize {
        let freed_bytes = self.slot(at).resident_bytes();
        if !self.slot(at).location.is_known() && self.write_changed(at, now).is_none() {
            return 0;
        }
        self.slot_mut(at).page.take().expect("the page is resident").release(&self.pager.resident_bytes);
        self.pager.evicted_count.fetch_add(1, Ordering::Relaxed);
        *self.branches[at.branch].resident_bytes.get_mut() -= freed_bytes;
        self.pager.remove_resident(freed_bytes);
        freed_bytes
    }

    /// Gives a changed page a location: a delta if it has a base. Returns `None` if the journal has no room.
    fn write_changed(&mut self, at: At, now: TimeMs) -> Option<()> {
        let slot = self.pager.writable_journal().map(|_| self.slot(at))?;
        let page = slot.page.get().expect("a page without a location is resident");
        match page.changes().filter(|_| slot.base.is_known()) {
            Some(changes) => self.relocate(at, &encode_delta(slot.base, slot.base_bytes, changes), slot.base, now),
            None => self.relocate(at, &page.encode(), Location::NONE, now),
        }
    }

    /// Appends a page's record, which becomes its location. Returns `None` if the journal has no room.
    fn relocate(&mut self, at: At, body: &[u8], base: Location, now: TimeMs) -> Option<()> {
        let appended = self.pager.write(body, now)?;
        self.count_out(at);
        let slot = self.slot_mut(at);
        (slot.location, slot.record_bytes, slot.base) =
            (Location(appended.start.pack()), appended.stored_bytes(), base);
        self.count_in(at);
        Some(())
    }

    /// Pins the segments with its pages.
    pub fn pin(&self) -> SegmentPin {
        self.pager.pin(self.branches.iter().flat_map(|branch| branch.slots.iter()))
    }

    /// Copies some of the pages from `from` on that have a record in `segment`, each whole. Returns the bytes copied, and where to continue;
    /// `None` at the end.
    ///
    /// # Errors
    /// A page cannot be read, or the journal has no room.
    pub fn move_locations(&mut self, from: At, segment: u32, now: TimeMs) -> Result<(usize, Option<At>), ReadError> {
        let first_in = |branch| (branch < self.branches.len()).then_some(At { branch, slot: 0 });
        let (mut next, mut copied_bytes) = (first_in(from.branch), 0);
        for _ in 0..STEP_SLOTS_MAX {
            let Some(at) = next.filter(|_| copied_bytes < STEP_BYTES) else { break };
            let slot = self.slot(at);
            if slot.records().any(|(location, _)| segment_of(location) == segment) {
                let body = match slot.page.get() {
                    Some(page) => page.encode(),
                    None => self.pager.read(slot, ReadMode::Wait)?.expect("a waiting read does not give up").encode(),
                };
                let full = ReadError::Journal(journal::Error::Full(env::WriteFault::Space));
                self.relocate(at, &body, Location::NONE, now).ok_or(full)?;
                copied_bytes += body.len();
            }
            next = self.next(at);
        }
        Ok((copied_bytes, next))
    }
}
