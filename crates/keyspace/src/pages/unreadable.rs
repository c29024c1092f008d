//! Lets a command that only reads fail at a damaged page, instead of stopping the process.
//!
//! A walk cannot return an error to its handler. Inside [`catch_unreadable`], it ends early instead, and the caller discards the
//! result. A write cannot do that, because it may have changed something already.

use super::directory::At;
use super::map::PageMap;
use super::page::Page;
use crate::tx::Stop;
use base::Wait;
use journal::ReadMode;
use std::cell::Cell;

thread_local! {
    /// Inside [`catch_unreadable`], whether a walk has ended early.
    static HAS_FAILED: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Calls `read`, which must change nothing.
///
/// # Errors
/// `Unreadable` if it has walked to a page that cannot be read.
pub fn catch_unreadable<R>(read: impl FnOnce() -> R) -> Result<R, Stop> {
    let outer = HAS_FAILED.replace(Some(false));
    let result = read();
    if HAS_FAILED.replace(outer) == Some(true) { Err(Stop::Unreadable) } else { Ok(result) }
}

impl PageMap {
    /// Reads the next page of a walk. Returns `None` if the walk must end.
    #[cold]
    pub(super) fn read_in_walk(&self, at: At) -> Option<Page> {
        let Some(has_failed) = HAS_FAILED.get() else { return Some(self.read_or_stop(at)) };
        let page = env::waiting(Wait::Disk, || self.read(at, ReadMode::Wait)).ok().flatten();
        HAS_FAILED.set(Some(has_failed || page.is_none()));
        page
    }

    /// As [`PageMap::page`], for a walk.
    pub(super) fn page_in_walk(&self, at: At) -> Option<&Page> {
        Some(if self.is_resident(at) { self.page(at) } else { self.keep(at, self.read_in_walk(at)?) })
    }
}
