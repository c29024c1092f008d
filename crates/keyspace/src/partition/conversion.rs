//! Drives the conversion of collections into pages, and registers the paged ones.
//!
//! Deliberately not here: the steps themselves (`database/conversion.rs`).

use super::Partition;
use crate::database::{ConversionStep, STEP_PAGES, evict_all};
use crate::index::entry::Stored;
use base::TimeMs;
use values::pages::{Hand, PAGE_BYTES_MAX, PageWriter};
use values::table::Place;
use values::value::Value;

impl Partition {
    /// Begins to convert the collection at `place`. Returns false if it is not an unpaged collection, or if another one in `db`
    /// is being converted. Call [`Partition::continue_paging`] until that returns false.
    pub fn begin_paging(&mut self, db: u8, place: Place, writer: &PageWriter<'_>) -> bool {
        self.pager.attach(writer.journal);
        let has_begun = self.dbs[usize::from(db)].begin_paging(place, &self.pager, writer.page_bytes_max);
        let entry = self.index(db).entry(place);
        if has_begun && matches!(entry.stored(), Stored::Boxed(value) if value.is_paged()) {
            self.paged_keys.insert((db, entry.key().into()));
        }
        has_begun
    }

    /// Does one step of the conversion in `db`, if there is one. Returns whether more steps follow.
    pub fn continue_paging(&mut self, db: u8, writer: &PageWriter<'_>) -> bool {
        match self.db_mut(db).continue_paging(writer) {
            ConversionStep::More => true,
            ConversionStep::Replaced { key, original } => {
                self.paged_keys.insert((db, key));
                self.discard(Some(Box::new(original)));
                false
            }
            ConversionStep::Ended => false,
        }
    }

    /// If the collection at `key` is paged, moves all its remaining elements into pages.
    pub(super) fn finish_paging(&mut self, db: u8, key: &[u8], now: TimeMs) {
        let step = |value: &mut Value| value.move_to_pages(STEP_PAGES * PAGE_BYTES_MAX as usize);
        while self.change_paged(db, key, step) == Some(true) {
            self.evict_pages_of(db, key, now);
        }
        self.db_mut(db).end_paging(key);
    }

    /// As [`Partition::finish_paging`], if the list or stream at `key` is being converted.
    pub(super) fn finish_paging_of(&mut self, db: u8, key: &[u8], now: TimeMs) {
        if self.db(db).is_moving_to_pages() && self.db(db).is_paging(key) {
            self.finish_paging(db, key, now);
        }
    }

    /// Evicts all pages of the collection at `key`. Cost: proportional to its resident pages.
    pub fn evict_pages_of(&mut self, db: u8, key: &[u8], now: TimeMs) {
        let mut next = Some(Hand::default());
        while let Some(hand) = next {
            next = self.change_paged(db, key, |value| evict_all(value, hand, now)).flatten();
        }
    }
}
