//! Removes the pages whose records `larder repair` has discarded. The rest of their collection stays.
//!
//! Deliberately not here: making the other maps of a collection agree again. Each type's `salvage` does that.

use super::directory::At;
use super::map::PageMap;
use super::page::Element;
use crate::error::ReadError;
use journal::{Error, ReadMode};
use std::ops::ControlFlow;

/// The ranges of keys that a map has lost, in descending order. The last page has no end.
#[derive(Default)]
pub struct Lost(Vec<(Vec<u8>, Option<Vec<u8>>)>);

impl Lost {
    pub(crate) fn page_count(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        let range = self.0.get(self.0.partition_point(|(start, _)| key < &start[..]));
        range.is_some_and(|(_, end)| end.as_ref().is_none_or(|end| key < &end[..]))
    }
}

impl PageMap {
    /// Reads every page, and removes those whose records are gone.
    ///
    /// # Errors
    /// The disk cannot be read. That is no reason to discard a page.
    pub(crate) fn remove_lost(&mut self) -> Result<Lost, ReadError> {
        let mut lost = Vec::new();
        let all = std::iter::successors((!self.is_empty()).then(At::default), |at| self.next(*at));
        for at in all.filter(|at| !self.is_resident(*at)) {
            match self.read(at, ReadMode::Wait) {
                Ok(_) => {}
                Err(
                    ReadError::NotThere { .. }
                    | ReadError::Journal(
                        Error::Corrupt { .. } | Error::PositionUnknown { .. } | Error::SegmentUnknown { .. },
                    ),
                ) => lost.push(at),
                Err(error) => return Err(error),
            }
        }
        let low = |at| self.slot(at).low.to_vec();
        let ranges = lost.iter().rev().map(|at| (low(*at), self.next(*at).map(low))).collect();
        lost.into_iter().rev().for_each(|at| self.remove_slots(at, 1));
        Ok(Lost(ranges))
    }

    /// What `select` returns for the elements. Keeps only a few pages.
    pub(crate) fn select<T>(&self, mut select: impl FnMut(Element<'_>) -> Option<T>) -> Vec<T> {
        let mut selected = Vec::new();
        let _: ControlFlow<()> = self.visit(0..self.len(), false, |element| {
            selected.extend(select(element));
            ControlFlow::Continue(())
        });
        selected
    }
}
