//! A list in pages. Each element is the value of an empty key.
//!
//! ```text
//! pages: the first elements │ rest: the others, in the ordinary form
//! ```
//! A conversion moves elements from the front of `rest` into pages. Once `rest` is empty, it stays so.

use super::{End, List};
use crate::pages::PageMap;
use crate::string::Str;
use std::ops::{ControlFlow, Range};

/// The paged form of a list.
pub struct Paged {
    /// The first elements.
    pub pages: PageMap,
    /// The elements after those, which have yet to move into pages.
    pub rest: List,
}

impl Paged {
    pub(crate) fn len(&self) -> usize {
        self.pages.len() + self.rest.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        size_of::<Paged>() + self.pages.bytes() + self.rest.bytes()
    }

    /// Moves about `bytes_max` from `rest` into pages.
    pub(crate) fn convert(&mut self, bytes_max: usize) {
        let (pages, mut count) = (&mut self.pages, 0);
        let full_bytes = pages.data_bytes() + bytes_max;
        self.rest.walk_chunks(End::Front, 0..self.rest.len(), |element| {
            pages.insert_at(pages.len(), &[], [&element.bytes(), &[]]);
            count += 1;
            if pages.data_bytes() < full_bytes { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        self.rest.trim(End::Front, count);
    }

    pub(crate) fn end(&self, end: End) -> Option<Str<'_>> {
        let paged = |rank| self.pages.at(rank).map(|(_, value)| Str::of(value));
        match end {
            End::Front => paged(0).or_else(|| self.rest.end(end)),
            End::Back => self.rest.end(end).or_else(|| paged(self.pages.len().checked_sub(1)?)),
        }
    }

    /// As [`List::walk`].
    pub(crate) fn walk(&self, end: End, range: Range<usize>, visit: &mut dyn FnMut(Str<'_>) -> ControlFlow<()>) {
        let count = self.pages.len();
        let (paged, rest) = (
            range.start.min(count)..range.end.min(count),
            range.start.max(count) - count..range.end.max(count) - count,
        );
        if end == End::Back && self.rest.walk_chunks(end, rest.clone(), &mut *visit).is_some() {
            return;
        }
        let flow = self.pages.visit(paged, end == End::Back, |(_, value)| visit(Str::of(value)));
        if end == End::Front && flow.is_continue() {
            self.rest.walk_chunks(end, rest, visit);
        }
    }

    /// Inserts an element before element `index`, or at the end.
    pub(crate) fn insert(&mut self, index: usize, element: Str<'_>) {
        match index.checked_sub(self.pages.len()).filter(|_| !self.rest.is_empty()) {
            Some(index) => _ = self.rest.insert(index, element),
            None => self.pages.insert_at(index, &[], [&element.bytes(), &[]]),
        }
    }

    pub(crate) fn set(&mut self, index: usize, element: Str<'_>) {
        match index.checked_sub(self.pages.len()) {
            Some(index) => _ = self.rest.set(index, element),
            None => self.pages.replace_at(index, &[], [&element.bytes(), &[]]),
        }
    }

    /// Removes `count` elements at an end, but not all.
    pub(crate) fn trim(&mut self, end: End, count: usize) {
        let paged_count = self.pages.len();
        let ranks = match end {
            End::Front => 0..count.min(paged_count),
            End::Back => paged_count - count.saturating_sub(self.rest.len())..paged_count,
        };
        self.rest.trim(end, count - ranks.len());
        self.pages.remove_ranks(ranks);
    }

    /// As [`List::remove_all`].
    pub(crate) fn remove_all(&mut self, indexes: &[usize]) {
        let count = self.pages.len();
        let (paged, rest) = indexes.split_at(indexes.partition_point(|index| *index < count));
        if !rest.is_empty() {
            self.rest.remove_from_chunks(rest.iter().map(|index| index - count));
        }
        for run in paged.chunk_by(|one, next| one + 1 == *next).rev() {
            self.pages.remove_ranks(run[0]..run[0] + run.len());
        }
    }
}
