//! What a partition does for the repair of damaged values and pages (ADR 0069): its own, and those of other replicas.
//!
//! Deliberately not here: finding the damage, and asking other replicas (the node).
//!
//! Invariant: only [`Partition::discard_value`] changes anything that a command can see.

use super::{Partition, Stamp};
use crate::index::entry::Stored;
use crate::record::fetch::Spilled;
use base::number::format_i64;
use base::{TimeMs, Version};
use journal::Position;
use values::error::Stop;
use values::location::Location;
use values::pages::{PageId, PageRange, PageWriter, catch_unreadable};
use values::value::Value;

/// The bytes that one step moves into the pages of a paged collection.
const STEP_BYTES: usize = 128 << 10;

/// The result of [`Partition::page_fully`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PagingStep {
    /// A conversion has begun, and must be continued to its end.
    Begun,
    /// More steps follow.
    More,
    /// Everything that can be in pages is.
    Done,
    /// The key has no collection in memory.
    Impossible,
}

impl Partition {
    fn boxed(&self, db: u8, key: &[u8]) -> Option<&Value> {
        match self.index(db).entry(self.find_resident(db, key)?).stored() {
            Stored::Boxed(value) => Some(value),
            _ => None,
        }
    }

    /// The version of a key. `None` if it is not in memory, or is from a checkpoint that shows it at no single version.
    pub fn exact_version(&self, db: u8, key: &[u8]) -> Option<Version> {
        let is_fuzzy = self.settling.contains_key(&(db, key.to_vec()));
        self.find_resident(db, key).filter(|_| !is_fuzzy).map(|place| self.index(db).entry(place).version())
    }

    /// The pages that need a record at a selected position, each with that position. It is their location, or the base of their delta.
    ///
    /// # Cost
    /// Proportional to all directories.
    pub fn pages_at(&self, is_selected: impl Fn(Position) -> bool) -> Vec<(Spilled, Position)> {
        let mut pages = Vec::new();
        self.each_stored_page(|stored, base| {
            if let Some(position) = std::iter::once(stored.position).chain(base).find(|at| is_selected(*at)) {
                let page = stored.page.map(|page| PageId { generation: self.pager.journal().generation(), ..page });
                pages.push((Spilled { page, ..stored }, position));
            }
        });
        pages
    }

    /// Which elements a page has. `None` unless it still is at its position.
    pub fn page_range(&self, wanted: &Spilled) -> Option<PageRange> {
        let page = wanted.page.filter(|_| self.is_still_at(wanted))?;
        Some(PageRange::of(self.boxed(wanted.db, &wanted.key)?, page.map, page.at))
    }

    /// Makes a page independent of its record. Its elements are those of `body`, or else those in memory. Returns whether it did.
    pub fn replace_page(&mut self, wanted: &Spilled, body: Option<&[u8]>) -> bool {
        let Some(page) = wanted.page.filter(|_| self.is_still_at(wanted)) else { return false };
        let replace = |value: &mut Value| value.map_mut(page.map).is_some_and(|map| map.replace_page(page.at, body));
        self.change_paged(wanted.db, &wanted.key, replace) == Some(true)
    }

    /// The image of a value. `None` if the key does not exist, or is spilled.
    ///
    /// # Errors
    /// `Unreadable`: one of its pages is damaged.
    pub fn copy_image(&self, db: u8, key: &[u8]) -> Result<Option<Vec<u8>>, Stop> {
        let Some(place) = self.find(db, key) else { return Ok(None) };
        let mut image = Vec::new();
        match self.index(db).entry(place).stored() {
            Stored::Inline(bytes) => image.extend_from_slice(bytes),
            Stored::Int(number) => image.extend_from_slice(format_i64(number).as_bytes()),
            Stored::Boxed(value) => catch_unreadable(|| value.encode_image(&mut image))?,
            Stored::Spilled => return Ok(None),
        }
        Ok(Some(image))
    }

    /// The body of a page with a range of a paged collection. `None` if the collection has other elements there.
    ///
    /// # Errors
    /// `Unreadable`: one of its pages there is damaged.
    pub fn copy_page(&self, db: u8, key: &[u8], range: &PageRange) -> Result<Option<Vec<u8>>, Stop> {
        catch_unreadable(|| range.copy_from(self.boxed(db, key)?))
    }

    /// Does one step of moving the whole collection at `key` into pages. Another conversion in `db` is finished first.
    pub fn page_fully(&mut self, db: u8, key: &[u8], writer: &PageWriter<'_>) -> PagingStep {
        if let Some(place) = self.find(db, key) {
            self.db_mut(db).box_string(place);
        }
        let Some(is_paged) = self.boxed(db, key).map(Value::is_paged) else { return PagingStep::Impossible };
        if is_paged && !self.db(db).is_paging(key) {
            let is_left = self.change_paged(db, key, |value| value.move_to_pages(STEP_BYTES)) == Some(true);
            return if is_left { PagingStep::More } else { PagingStep::Done };
        }
        if self.db(db).has_conversion() {
            self.continue_paging(db, writer);
            return PagingStep::More;
        }
        let has_begun = self.find(db, key).is_some_and(|place| self.begin_paging(db, place, writer));
        if has_begun { PagingStep::Begun } else { PagingStep::Impossible }
    }

    /// Has the changed pages whose base is at a selected position written whole.
    pub fn forget_bases(&mut self, is_selected: impl Fn(Position) -> bool) {
        for (db, key) in self.paged_keys.clone() {
            self.change_paged(db, &key, |value| value.each_map(|map| map.forget_bases(&is_selected)));
        }
    }

    /// Removes a key whose record `larder repair` has discarded. Call it before the journal is replayed.
    pub fn discard_value(&mut self, db: u8, key: &[u8]) {
        let stamp = Stamp { version: self.version, time: TimeMs(i64::MIN), location: Location::NONE, access: 0 };
        self.delete(db, key, &stamp);
    }
}
