//! Which pages a command will probably need, so that it can read them without holding a lock.
//!
//! This is only a hint. A command that needs another page reads it under the lock.

use super::directory::At;
use super::map::PageMap;
use crate::stream::StreamId;
use std::ops::Range;

/// The most pages that are read ahead for one range.
const RANGE_PAGES_MAX: usize = 128;

/// Elements that a command reads or changes.
#[derive(Clone, Copy, Debug)]
pub enum Reach<'a> {
    /// A field, a member, or an item of a Bloom filter.
    Name(&'a [u8]),
    /// A member of a sorted set, and its rank; or an item that is added to a Bloom filter unless it is there.
    Ranked(&'a [u8]),
    /// The bits of an item in the last layer of a Bloom filter.
    Hashed(bloom::ItemHash),
    /// The place of a member of a sorted set, if it had this score.
    Scored(f64, &'a [u8]),
    /// The elements, or the bytes of a string, from one index through another. Negative indexes count from the end.
    Indexes(i64, i64),
    /// The next elements of a scan.
    Cursor(u64),
    /// The entries of a stream next to this ID.
    Id(StreamId),
    /// Many entries of a stream from this ID on.
    FromId(StreamId),
    /// The next entry for this consumer group.
    Undelivered(&'a [u8]),
    /// A pending entry of this consumer group.
    Pending(&'a [u8], StreamId),
}

/// Requests a page of one of a collection's maps. Returns whether it is resident.
pub(crate) type Load<'l> = dyn FnMut(&PageMap, At) -> bool + 'l;

/// The ranks of [`Reach::Indexes`] among `count` elements.
pub(crate) fn ranks_between(first: i64, last: i64, count: usize) -> Range<usize> {
    let rank = |index: i64| if index < 0 { index + count as i64 } else { index };
    let clamp = |rank: i64| rank.clamp(0, count as i64) as usize;
    clamp(rank(first))..clamp(rank(last).saturating_add(1))
}

impl PageMap {
    /// Requests the first pages with these ranks. Ranks beyond the end are left out.
    pub(crate) fn load_ranks(&self, ranks: Range<usize>, load: &mut Load<'_>) {
        let mut left = ranks.end.min(self.len()).saturating_sub(ranks.start);
        let Some((first, index)) = (0 < left).then(|| self.locate(ranks.start)) else { return };
        left += index;
        for at in std::iter::successors(Some(first), |at| self.next(*at)).take(RANGE_PAGES_MAX) {
            load(self, at);
            left = left.saturating_sub(self.slot(at).count as usize);
            if left == 0 {
                break;
            }
        }
    }

    /// Requests the first pages from `first` on.
    pub(crate) fn load_from(&self, first: Option<At>, load: &mut Load<'_>) {
        std::iter::successors(first, |at| self.next(*at)).take(RANGE_PAGES_MAX).for_each(|at| _ = load(self, at));
    }

    /// Requests the first pages for the keys from `first` through `last`.
    pub(crate) fn load_keys(&self, first: &[u8], last: &[u8], load: &mut Load<'_>) {
        let end = self.page_of(last);
        let pages = std::iter::successors(self.page_of(first), |at| self.next(*at).filter(|_| Some(*at) != end));
        pages.take(RANGE_PAGES_MAX).for_each(|at| _ = load(self, at));
    }

    /// Requests a page, if there is one. Returns whether it is resident.
    pub(crate) fn load(&self, at: Option<At>, load: &mut Load<'_>) -> bool {
        at.is_some_and(|at| load(self, at))
    }
}
