//! Reads pages without keeping them, once the [headroom](crate::headroom) is used up.
//!
//! A caller that only looks at a page gets it for the duration of a closure. One that needs a reference to an element gets a copy of
//! that element, which lasts until the map is changed or evicted. So a read takes memory in proportion to its result.

use super::directory::At;
use super::map::PageMap;
use super::page::{Element, Page};
use crate::location::Location;
use elsa::FrozenVec;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::sync::Arc;

/// A thread remembers this many borrowed pages, so that lookups in the order of a few maps read each page once.
const RECENT_COUNT: usize = 8;
/// A larger page has a single element, and is not remembered.
const RECENT_BYTES_MAX: usize = 16 << 10;
/// The memory of a copy beside its bytes.
const COPY_BYTES: usize = 32;

/// The pager's number, the generation of its journal, and the location.
type RecordId = (u64, u64, Location);

thread_local!(static RECENT: RefCell<VecDeque<(RecordId, Arc<Page>)>> = const { RefCell::new(VecDeque::new()) });

/// Elements of pages that were not kept.
#[derive(Default)]
pub(super) struct Copies {
    elements: FrozenVec<Box<[u8]>>,
    bytes: Cell<usize>,
}

impl PageMap {
    /// Whether the page is resident, or may become so.
    pub(super) fn may_keep(&self, at: At) -> bool {
        self.is_resident(at) || !self.pager.headroom().is_used_up()
    }

    /// Calls `read` with a page. Returns `None` as [`PageMap::page`] does.
    pub(super) fn with_page<R>(&self, at: At, read: impl FnOnce(&Page) -> R) -> Option<R> {
        if self.may_keep(at) { self.page(at).map(read) } else { self.borrow(at).map(|page| read(&page)) }
    }

    /// The element of a page whose index `find` returns.
    pub(super) fn element_in(&self, at: At, find: impl FnOnce(&Page) -> Option<usize>) -> Option<Element<'_>> {
        if self.may_keep(at) {
            let page = self.page(at)?;
            return Some(page.at(find(page)?));
        }
        let page = self.borrow(at)?;
        let (key, value) = page.at(find(&page)?);
        let (copies, bytes) = (self.copies.get_or_init(Box::default), key.len() + value.len() + COPY_BYTES);
        copies.bytes.update(|total| total + bytes);
        self.pager.add_resident(bytes);
        Some(copies.elements.push_get([key, value].concat().into()).split_at(key.len()))
    }

    /// Frees the copies of elements. Returns their bytes.
    pub(super) fn drop_copies(&mut self) -> usize {
        self.copies
            .take()
            .map(|copies| copies.bytes.get())
            .inspect(|bytes| self.pager.remove_resident(*bytes))
            .unwrap_or(0)
    }

    /// Reads a page that is not resident, and leaves it so.
    #[cold]
    pub(super) fn borrow(&self, at: At) -> Option<Arc<Page>> {
        let id = (self.pager.number, self.pager.journal().generation(), self.slot(at).location);
        RECENT.with_borrow_mut(|recent| {
            let known = recent.iter().position(|(other, _)| *other == id).and_then(|index| recent.remove(index));
            let page = known.map(|(_, page)| page).or_else(|| self.try_read(at).map(Arc::new))?;
            if page.data_bytes() <= RECENT_BYTES_MAX {
                recent.truncate(RECENT_COUNT - 1);
                recent.push_front((id, Arc::clone(&page)));
            }
            Some(page)
        })
    }
}
