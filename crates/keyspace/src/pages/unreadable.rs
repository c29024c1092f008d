//! Lets a command fail at a damaged page, instead of stopping the process.
//!
//! A walk or a search cannot return an error to its handler. Inside [`catch_unreadable`], it finds nothing more instead, and the
//! result is discarded. A write can use that only before its first change.

use super::directory::At;
use super::map::PageMap;
use super::page::Page;
use crate::tx::Stop;
use base::Wait;
use journal::ReadMode;
use std::cell::Cell;

thread_local! {
    /// Inside [`catch_unreadable`], whether a page could not be read.
    static HAS_FAILED: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Calls `read`, which must change nothing.
///
/// # Errors
/// `Unreadable` if it needed a page that cannot be read.
pub fn catch_unreadable<R>(read: impl FnOnce() -> R) -> Result<R, Stop> {
    let outer = HAS_FAILED.replace(Some(false));
    let result = read();
    if HAS_FAILED.replace(outer) == Some(true) { Err(Stop::Unreadable) } else { Ok(result) }
}

impl PageMap {
    /// Reads a page. Returns `None` only inside [`catch_unreadable`].
    #[cold]
    pub(super) fn try_read(&self, at: At) -> Option<Page> {
        let Some(has_failed) = HAS_FAILED.get() else { return Some(self.read_or_stop(at)) };
        if has_failed {
            return None;
        }
        let page = env::waiting(Wait::Disk, || self.read(at, ReadMode::Wait)).ok().flatten();
        HAS_FAILED.set(Some(page.is_none()));
        page
    }

    /// As [`PageMap::page`], but returns `None` for a damaged page inside [`catch_unreadable`].
    pub(super) fn try_page(&self, at: At) -> Option<&Page> {
        Some(if self.is_resident(at) { self.page(at) } else { self.keep(at, self.try_read(at)?) })
    }
}
