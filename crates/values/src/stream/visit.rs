//! Reads long ranges of a stream without keeping their pages.

use super::{Stream, StreamEntry, StreamId};
use std::ops::{ControlFlow, Range};

impl Stream {
    /// Calls `each` with up to `count` entries from `start` to `end`, or in reverse. Returns how many.
    pub fn each(
        &self,
        range: (StreamId, StreamId),
        is_reverse: bool,
        count: usize,
        mut each: impl FnMut(&StreamEntry<'_>),
    ) -> usize {
        let mut done_count = 0;
        if 0 < count {
            let _ = self.visit(range, is_reverse, |entry| {
                each(&entry);
                done_count += 1;
                if done_count < count { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            });
        }
        done_count
    }

    /// Calls `visit` with the entries from `start` to `end`, or in reverse, until it breaks.
    pub fn visit<B>(
        &self,
        (start, end): (StreamId, StreamId),
        is_reverse: bool,
        mut visit: impl FnMut(StreamEntry<'_>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        if is_reverse {
            self.log.unpaged_back(start, end).try_for_each(&mut visit)?;
        }
        if let Some(paged) = self.log.older() {
            paged.visit((start, end), is_reverse, |_, entry| visit(entry))?;
        }
        if is_reverse {
            return ControlFlow::Continue(());
        }
        self.log.unpaged(start, end).try_for_each(|(_, entry)| visit(entry))
    }

    /// About the bytes that `count` entries take in pages. Reads no page.
    pub fn paged_bytes(&self, count: usize) -> usize {
        self.log.older().map_or(0, |paged| paged.pages.bytes_of(count))
    }

    /// Divides the entries from `start` to `end` into the ranks of those in pages, and the others, which are newer. `None` unless
    /// the others are at most one block.
    pub fn divide(&self, (start, end): (StreamId, StreamId)) -> Option<(Range<usize>, Vec<StreamEntry<'_>>)> {
        let paged = self.log.older().filter(|_| self.log.is_all_paged())?;
        Some((paged.ranks(start, end), self.log.unpaged(start, end).map(|(_, entry)| entry).collect()))
    }
}
