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
use super::pager::read_record;
use crate::entry::Home;
use crate::fetch::{ReadError, stop_unless_read};
use crate::live::segment_of;
use base::{TimeMs, Wait};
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
pub(crate) struct Hand {
    pub map: usize,
    pub at: At,
}

impl PageMap {
    /// The page at `at`. It is read if it is not resident.
    ///
    /// # Panics
    /// As [`crate::fetch::read_or_stop`].
    pub(super) fn page(&self, at: At) -> &Page {
        let Some(page) = self.slot(at).page.get() else { return self.keep(at, self.read_or_stop(at)) };
        page.mark_used();
        page
    }

    /// Makes a page resident, waiting for the disk. Returns `false` if it cannot be read.
    pub fn try_load(&self, at: At) -> bool {
        let read = || env::waiting(Wait::Disk, || self.read(at, ReadMode::Wait)).ok().flatten();
        self.slot(at).page.get().is_some() || read().map(|page| self.keep(at, page)).is_some()
    }

    pub(super) fn keep(&self, at: At, page: Page) -> &Page {
        self.slot(at).page.get_or_init(|| {
            self.branches[at.branch].resident_bytes.update(|bytes| bytes + page.heap_bytes());
            self.pager.resident_bytes.fetch_add(page.heap_bytes(), Ordering::Relaxed);
            Arc::new(page)
        })
    }

    #[cold]
    pub(super) fn read_or_stop(&self, at: At) -> Page {
        stop_unless_read(self.pager.journal(), || env::waiting(Wait::Disk, || self.read(at, ReadMode::Wait)))
    }

    pub(super) fn read(&self, at: At, mode: ReadMode) -> Result<Option<Page>, ReadError> {
        let body = read_record(self.pager.journal(), self.slot(at), mode)?;
        body.map(|body| self.decode(at, &body)).transpose()
    }

    fn decode(&self, at: At, body: &[u8]) -> Result<Page, ReadError> {
        let slot = self.slot(at);
        self.pager.read_count.fetch_add(1, Ordering::Relaxed);
        self.follow_sequence(at);
        let is_expected =
            |page: &Page| (page.len(), page.data_bytes()) == (slot.count as usize, slot.data_bytes as usize);
        Page::decode(body)
            .ok()
            .filter(is_expected)
            .ok_or(ReadError::NotThere { position: Position::unpack(slot.home.0) })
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
            for (position, bytes) in ahead.filter(|at| !self.is_resident(*at)).map(|at| self.record_of(at)) {
                self.pager.journal().read_ahead(position, bytes);
            }
        }
    }

    /// Whether a page is in memory.
    pub fn is_resident(&self, at: At) -> bool {
        self.slot(at).page.get().is_some()
    }

    /// The home of a page, and the bytes of that record.
    pub fn record_of(&self, at: At) -> (Position, usize) {
        (Position::unpack(self.slot(at).home.0), self.slot(at).record_bytes as usize)
    }

    /// Makes a page resident if that needs no wait for the disk. Returns whether it is resident.
    pub fn load_now(&self, at: At) -> bool {
        let read = || self.read(at, ReadMode::NoWait).ok().flatten();
        self.slot(at).page.get().map(|page| page.mark_used()).is_some()
            || read().map(|page| self.keep(at, page)).is_some()
    }

    /// Whether the page at `at` exists, and has this home.
    pub fn has_home_at(&self, at: At, home: Home) -> bool {
        self.branches.get(at.branch).and_then(|branch| branch.slots.get(at.slot)).is_some_and(|slot| slot.home == home)
    }

    /// Makes a page resident with the record that was read from its home.
    ///
    /// # Errors
    /// The record holds another page.
    pub fn install(&self, at: At, body: &[u8]) -> Result<(), ReadError> {
        self.keep(at, self.decode(at, body)?);
        Ok(())
    }

    /// Calls `each` for the pages that have a home.
    pub fn each_home(&self, mut each: impl FnMut(At)) {
        for (branch, slots) in self.branches.iter().map(|branch| &branch.slots).enumerate() {
            let homes = slots.iter().map(|slot| slot.home).enumerate().filter(|(_, home)| home.is_known());
            homes.for_each(|(slot, _)| each(At { branch, slot }));
        }
    }

    /// Heap bytes of its resident pages.
    pub fn resident_bytes(&self) -> usize {
        self.branches.iter().map(|branch| branch.resident_bytes.get()).sum()
    }

    /// Evicts some pages from `from` on, and writes those that have changed. With `spares_used`, it is a step of the clock.
    /// Returns the bytes freed, and where to continue; `None` at the end. If the journal is full, changed pages stay.
    pub fn evict(&mut self, from: At, spares_used: bool, now: TimeMs) -> (usize, Option<At>) {
        let is_resident = |branch: &usize| 0 < self.branches[*branch].resident_bytes.get();
        let Some(branch) = (from.branch..self.branches.len()).find(is_resident) else { return (0, None) };
        // Otherwise a snapshot would also keep the pages that are read from now on.
        self.branches[branch].slots_mut(&self.pager);
        let mut freed_bytes = 0;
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

    fn evict_page(&mut self, at: At, now: TimeMs) -> usize {
        let slot = self.slot(at);
        let freed_bytes = slot.resident_bytes();
        if !slot.home.is_known() {
            let page = slot.page.get().filter(|_| self.pager.journal().refusal().is_none());
            if page.map(|page| page.encode()).and_then(|body| self.rehome(at, &body, now)).is_none() {
                return 0;
            }
        }
        self.slot_mut(at).page.take().expect("the page is resident").release(&self.pager.resident_bytes);
        self.pager.evicted_count.fetch_add(1, Ordering::Relaxed);
        *self.branches[at.branch].resident_bytes.get_mut() -= freed_bytes;
        self.pager.resident_bytes.fetch_sub(freed_bytes, Ordering::Relaxed);
        freed_bytes
    }

    /// Appends a page's record, which becomes its home. Returns `None` if the journal has no room.
    fn rehome(&mut self, at: At, body: &[u8], now: TimeMs) -> Option<()> {
        let appended = self.pager.write(body, now)?;
        self.count_out(at);
        let slot = self.slot_mut(at);
        (slot.home, slot.record_bytes) = (Home(appended.start.pack()), appended.stored_bytes());
        self.count_in(at);
        Some(())
    }

    /// Copies some of the pages from `from` on whose homes are in `segment`. Returns the bytes copied, and where to continue;
    /// `None` at the end.
    ///
    /// # Errors
    /// A page cannot be read, or the journal has no room.
    pub fn move_homes(&mut self, from: At, segment: u32, now: TimeMs) -> Result<(usize, Option<At>), ReadError> {
        let first_in = |branch| (branch < self.branches.len()).then_some(At { branch, slot: 0 });
        let (mut next, mut copied_bytes) = (first_in(from.branch), 0);
        for _ in 0..STEP_SLOTS_MAX {
            let Some(at) = next.filter(|_| copied_bytes < STEP_BYTES) else { break };
            let home = self.slot(at).home;
            if home.is_known() && segment_of(home) == segment {
                let body = read_record(self.pager.journal(), self.slot(at), ReadMode::Wait)?;
                let body = body.expect("a waiting read does not give up");
                let full = ReadError::Journal(journal::Error::Full(env::WriteFault::Space));
                self.rehome(at, &body, now).ok_or(full)?;
                copied_bytes += body.len();
            }
            next = self.next(at);
        }
        Ok((copied_bytes, next))
    }
}
