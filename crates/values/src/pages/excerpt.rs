//! Consecutive elements of a map as they were at one moment. They are read page by page, without a lock, while the map changes.
//!
//! Invariant: the segments with its pages are not removed while it exists.

use super::directory::Slot;
use super::map::PageMap;
use super::page::Element;
use super::pager::{Pager, SegmentPin};
use crate::error::{ReadError, read_patiently};
use base::Wait;
use journal::{Position, ReadMode};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// This many pages are read ahead.
const AHEAD_PAGES: usize = 32;

/// A copy of a part of a directory.
pub struct MapExcerpt {
    pager: Arc<Pager>,
    generation: u64,
    _pin: SegmentPin,
    /// In the order in which they are read. Only a page without a location is kept.
    slots: VecDeque<Slot>,
    /// The first ones of these have been read ahead.
    ahead_count: usize,
    /// The last ones of these have not been checked.
    unchecked_count: usize,
    /// The elements of the first page that are not part of it.
    skipped_count: usize,
    left_count: usize,
    is_reverse: bool,
}

impl MapExcerpt {
    /// The elements with these ranks, which must exist.
    ///
    /// # Cost
    /// A copy of one slot for each of their pages.
    pub fn of(map: &PageMap, ranks: Range<usize>, is_reverse: bool) -> MapExcerpt {
        let first = (!ranks.is_empty()).then(|| map.locate(if is_reverse { ranks.end - 1 } else { ranks.start }));
        let skipped_count =
            first.map_or(0, |(at, index)| if is_reverse { map.slot(at).count as usize - 1 - index } else { index });
        let step = |at: &_| if is_reverse { map.previous(*at) } else { map.next(*at) };
        let (mut slots, mut count) = (VecDeque::new(), 0);
        for at in std::iter::successors(first.map(|(at, _)| at), step) {
            let mut slot = map.slot(at).clone();
            if slot.location.is_known() {
                slot.page.take();
            }
            count += slot.count as usize;
            slots.push_back(slot);
            if skipped_count + ranks.len() <= count {
                break;
            }
        }
        MapExcerpt {
            pager: Arc::clone(&map.pager),
            generation: map.pager.journal().generation(),
            _pin: map.pager.pin(slots.iter()),
            unchecked_count: slots.len(),
            slots,
            ahead_count: 0,
            skipped_count,
            left_count: ranks.len(),
            is_reverse,
        }
    }

    /// Whether all its elements were read.
    pub fn is_empty(&self) -> bool {
        self.left_count == 0
    }

    /// Whether [`MapExcerpt::check_some`] has read all remaining pages.
    pub fn is_checked(&self) -> bool {
        self.unchecked_count.min(self.slots.len()) == 0
    }

    /// Reads some of the remaining pages, only to find damage. Waits for the disk.
    ///
    /// # Errors
    /// As [`MapExcerpt::read_next`].
    pub fn check_some(&mut self) -> Result<(), ReadError> {
        let first = self.slots.len().saturating_sub(self.unchecked_count);
        let stored = |count| self.slots.range(first..).take(count).filter(|slot| slot.page.get().is_none());
        stored(2 * AHEAD_PAGES).for_each(|slot| self.pager.read_ahead(slot));
        stored(AHEAD_PAGES).try_for_each(|slot| self.read(slot).map(drop))?;
        self.unchecked_count = (self.slots.len() - first).saturating_sub(AHEAD_PAGES);
        Ok(())
    }

    /// Calls `each` with the elements of the next page. Waits for the disk.
    ///
    /// # Errors
    /// The page is damaged, or a snapshot has replaced the journal.
    pub fn read_next(&mut self, mut each: impl FnMut(Element<'_>)) -> Result<(), ReadError> {
        for slot in self.slots.iter().take(AHEAD_PAGES).skip(self.ahead_count) {
            self.pager.read_ahead(slot);
        }
        let Some(mut slot) = self.slots.pop_front() else { return Ok(()) };
        self.ahead_count = AHEAD_PAGES - 1;
        let page = slot.page.take().map_or_else(|| self.read(&slot), Ok)?;
        let indexes = (std::mem::take(&mut self.skipped_count)..page.len()).take(self.left_count);
        self.left_count -= indexes.len();
        indexes.for_each(|index| each(page.at(if self.is_reverse { page.len() - 1 - index } else { index })));
        Ok(())
    }

    fn read(&self, slot: &Slot) -> Result<Arc<super::page::Page>, ReadError> {
        let page = read_patiently(|| env::waiting(Wait::Disk, || self.pager.read(slot, ReadMode::Wait)))?;
        let page = page.filter(|_| self.pager.journal().generation() == self.generation);
        page.map(Arc::new).ok_or(ReadError::NotThere { position: Position::unpack(slot.location.0) })
    }
}
