//! Lets a command fail at a damaged page, instead of stopping the process.
//!
//! A search or a change cannot return an error to its handler. Inside [`catch_unreadable`], a search finds nothing instead, and a
//! change does nothing. The caller discards the result, and rolls the changes back.

use super::directory::At;
use super::map::PageMap;
use super::page::Page;
use crate::error::{Stop, read_patiently, stop_unless_read};
use base::Wait;
use journal::ReadMode;
use std::cell::Cell;

thread_local! {
    /// Inside [`catch_unreadable`], whether a page could not be read.
    static HAS_FAILED: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Calls `work`, whose changes must be undoable.
///
/// # Errors
/// `Unreadable` if it needed a page that cannot be read. Its changes are then incomplete.
pub fn catch_unreadable<R>(work: impl FnOnce() -> R) -> Result<R, Stop> {
    let outer = HAS_FAILED.replace(Some(false));
    let result = work();
    if HAS_FAILED.replace(outer) == Some(true) { Err(Stop::Unreadable) } else { Ok(result) }
}

/// Whether the innermost [`catch_unreadable`] will fail. The collections then break their own invariants.
pub fn has_met_unreadable() -> bool {
    HAS_FAILED.get() == Some(true)
}

impl PageMap {
    /// Reads a page. Returns `None` only inside [`catch_unreadable`].
    ///
    /// # Panics
    /// As [`stop_unless_read`].
    #[cold]
    pub(super) fn try_read(&self, at: At) -> Option<Page> {
        let read = || env::waiting(Wait::Disk, || self.read(at, ReadMode::Wait));
        let Some(has_failed) = HAS_FAILED.get() else { return Some(stop_unless_read(self.pager.journal(), read)) };
        if has_failed {
            return None;
        }
        let page = read_patiently(read).ok().flatten();
        HAS_FAILED.set(Some(page.is_none()));
        page
    }
}
