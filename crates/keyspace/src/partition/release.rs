//! Frees memory under the partition's lock, for a transaction, a replay or a load that has used up the [headroom](values::headroom).
//!
//! Deliberately not here: which values the node spills between commands.
//!
//! Invariant: the images that are written here have version 0, so a replay never adopts one. They may hold changes that are not
//! committed yet.

use super::{Applied, Partition, Stamp};
use crate::database::{ImageWriter, bytes_to_page};
use crate::index::entry::Payload;
use base::{TimeMs, Truncated, Version};
use std::sync::Arc;
use values::databases::{CATALOG_DB, LIBRARY_DB, PHYSICAL_DB_COUNT};
use values::hash::{self, Hash};
use values::headroom::Headroom;
use values::list::{self, List};
use values::location::Location;
use values::pages::{NameMap, PAGE_COUNT_MIN, PageMap, PageWriter};
use values::set::Set;
use values::sorted_set::{self, SortedSet};
use values::value::{Kind, Value};

/// A collection takes up to this many times its image in memory.
const EXPANSION: usize = 3;
/// A transaction or a replayed batch keeps the values of the cold keys that it changes up to this many batches of the headroom.
const KEPT_BATCHES: usize = 16;
/// Spilling a smaller value frees less than its key takes.
pub(super) const SPILLED_BYTES_MIN: usize = 64;

impl Partition {
    /// Spills the value at `key`, unless the transaction has put it. Returns whether it has left memory.
    pub(crate) fn spill_now(&mut self, db: u8, key: &[u8]) -> bool {
        let Some(place) = self.find_resident(db, key) else { return false };
        let entry = self.index(db).entry(place);
        if !self.is_spillable(&entry) || entry.location() == Location::PENDING {
            return false;
        }
        if let Some(journal) = self.pager.writable_journal().filter(|_| entry.location() == Location::NONE).cloned() {
            let writer = ImageWriter { journal: &journal, partition: self.id, db, time: self.pager.headroom().now() };
            self.db_mut(db).write_image(place, Version(0), &writer);
        }
        // What earlier commands have removed may take long to free.
        let garbage_count = self.garbage.len();
        let image_bytes = self.index(db).entry(place).value_bytes();
        let freed_bytes = self.spill(db, place);
        self.garbage.truncate(garbage_count);
        // A change may have doubled the value's buffer without taking headroom for that, so only its image counts as freed.
        self.pager.headroom().take(freed_bytes.saturating_sub(image_bytes));
        0 < freed_bytes
    }

    /// Spills the value of a key that was just loaded for a change, if the headroom is used up and `kept_bytes` of such values are
    /// in memory already. A changed key cannot leave before the next writeback, and an undo log would copy a value that has no location.
    pub(crate) fn spill_loaded(&mut self, db: u8, key: &[u8], kept_bytes: &mut usize) {
        let bytes = self.find_resident(db, key).map_or(0, |place| self.index(db).entry(place).heap_bytes());
        let is_short =
            |headroom: &Headroom| headroom.is_used_up() && KEPT_BATCHES * headroom.batch_bytes() <= *kept_bytes;
        if !is_short(&self.pager.headroom()) {
            *kept_bytes += bytes;
        } else if key.len() + SPILLED_BYTES_MIN <= bytes {
            self.spill_now(db, key);
        }
    }

    /// Converts the value at `key` into pages at once if it is large, and evicts them. Returns whether it did.
    pub(crate) fn page_now(&mut self, db: u8, key: &[u8]) -> bool {
        let (formats, now) = {
            let headroom = self.pager.headroom();
            (headroom.formats(), headroom.now())
        };
        let is_large = |place: &_| bytes_to_page(db, &self.index(db).entry(*place), formats, false).is_some();
        let (Some(place), Some(journal), Some(page_bytes_max)) = (
            self.find_resident(db, key).filter(is_large),
            self.pager.writable_journal().map(Arc::clone),
            formats.page_bytes_max,
        ) else {
            return false;
        };
        let (writer, garbage_count) = (PageWriter { journal: &journal, now, page_bytes_max }, self.garbage.len());
        let has_begun = self.begin_paging(db, place, &writer);
        while has_begun && self.continue_paging(db, &writer) {}
        self.evict_pages_of(db, key, now);
        self.garbage.truncate(garbage_count);
        has_begun
    }

    /// Pages or spills the value at `key`.
    pub(crate) fn release(&mut self, db: u8, key: &[u8]) {
        if !self.page_now(db, key) {
            self.spill_or_evict(db, key);
        }
    }

    /// Spills the value at `key`, or evicts its pages.
    pub(crate) fn spill_or_evict(&mut self, db: u8, key: &[u8]) {
        if !self.spill_now(db, key) {
            let now = self.pager.headroom().now();
            self.evict_pages_of(db, key, now);
        }
    }

    /// Pages or spills all values, and evicts all pages. No transaction may be running.
    pub fn release_all(&mut self) {
        for db in (0..PHYSICAL_DB_COUNT).filter(|db| !matches!(*db, LIBRARY_DB | CATALOG_DB)) {
            let mut cursor = 0;
            loop {
                let mut keys = Vec::new();
                cursor = self.index(db).scan(cursor, |entry| {
                    let can_go =
                        (entry.is_boxed() || self.is_spillable(&entry)) && !self.db(db).leaves_with_key(&entry);
                    keys.extend(can_go.then(|| entry.key().to_vec()));
                });
                for key in keys {
                    self.release(db, &key);
                }
                if cursor == 0 {
                    break;
                }
            }
        }
        while self.compact() {}
    }

    /// The collection with this image, in pages, if it would not fit the headroom otherwise.
    pub(super) fn page_image(&self, db: u8, kind: Kind, image: &[u8]) -> Result<Option<Value>, Truncated> {
        if kind == Kind::String {
            return Ok(None);
        }
        let page_bytes_max = {
            let headroom = self.pager.headroom();
            let is_large = |page_bytes: &u32| PAGE_COUNT_MIN * *page_bytes as usize <= image.len();
            let is_short = headroom.bytes() < EXPANSION * image.len() && headroom.batch_bytes() <= image.len();
            headroom.formats().page_bytes_max.filter(is_large).filter(|_| is_short && db < LIBRARY_DB)
        };
        let Some(page_bytes) = page_bytes_max.filter(|_| self.pager.writable_journal().is_some()) else {
            return Ok(None);
        };
        let pager = &self.pager;
        Ok(Some(match kind {
            Kind::Hash => {
                Value::Hash(Hash::of_pages(hash::Paged::new(pager, page_bytes)).filled(image).map_err(|_| Truncated)?)
            }
            Kind::Set => Value::Set(Set::of_pages(NameMap::new(pager, page_bytes)).filled(image)?),
            Kind::SortedSet => {
                let empty = SortedSet::of_pages(sorted_set::Paged::new(pager, page_bytes));
                Value::SortedSet(empty.filled(image).map_err(|_| Truncated)?)
            }
            Kind::List => {
                let empty = List::of_pages(list::Paged { pages: PageMap::new(pager, page_bytes), rest: List::new() });
                Value::List(empty.filled(image)?)
            }
            _ => return Ok(None),
        }))
    }

    /// Sets the key to a paged value.
    pub(super) fn put_paged(
        &mut self,
        db: u8,
        key: &[u8],
        value: Value,
        expires: Option<TimeMs>,
        stamp: &Stamp,
    ) -> Applied {
        self.paged_keys.insert((db, key.into()));
        let payload = Payload::Boxed { value: Box::new(value), image_bytes: 0 };
        self.put(db, key, payload, expires, &Stamp { location: Location::NONE, ..*stamp })
    }
}
