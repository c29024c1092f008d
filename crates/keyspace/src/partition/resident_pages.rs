//! The pages of a partition's collections: their memory, their eviction, and their moves in the journal.
//!
//! Deliberately not here: how a collection gets its pages (`conversion.rs`), and when any of this is done (the node).
//!
//! Invariant: `paged_keys` has the key of every paged collection. A key that is no longer one is removed when a walk reaches it.

use super::Partition;
use crate::index::entry::{Payload, Stored};
use crate::record::fetch::Spilled;
use base::TimeMs;
use journal::{Journal, Position};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use values::error::ReadError;
use values::hasher::hash_bytes;
use values::location::Location;
use values::pages::{At, Hand, PageId, PageMap};
use values::value::Value;

/// The maps that one step of a walk may pass without finding work.
const IDLE_MAPS_MAX: usize = 64;

/// The place of a walk over all pages of a partition. The default is the beginning.
#[derive(Clone, Debug, Default)]
pub struct PageCursor {
    key: (u8, Box<[u8]>),
    hand: Hand,
}

/// One step of a walk.
#[derive(Debug)]
pub struct PageStep {
    /// The bytes that it has freed or copied.
    pub bytes: usize,
    /// `None` at the end.
    pub next: Option<PageCursor>,
}

impl Partition {
    /// Sets the journal from which pages are read. Call it after a checkpoint was loaded, before any value is used.
    pub fn attach_journal(&self, journal: &Arc<Journal>) {
        self.pager.attach(journal);
    }

    /// Whether any collection here may be paged.
    #[inline]
    pub fn has_pages(&self) -> bool {
        !self.paged_keys.is_empty()
    }

    /// About how many values are paged.
    pub fn paged_count(&self) -> usize {
        self.paged_keys.len()
    }

    /// Heap bytes of the resident pages.
    pub fn page_bytes(&self) -> usize {
        self.pager.resident_bytes.load(Ordering::Relaxed)
    }

    /// How many pages were read from the journal since the last call, and how many have left memory.
    pub fn take_page_counts(&self) -> (u64, u64) {
        (self.pager.read_count.swap(0, Ordering::Relaxed), self.pager.evicted_count.swap(0, Ordering::Relaxed))
    }

    fn paged(&self, db: u8, key: &[u8]) -> Option<&Value> {
        match self.index(db).entry(self.find_resident(db, key)?).stored() {
            Stored::Boxed(value) if value.is_paged() => Some(value),
            _ => None,
        }
    }

    /// Calls `change` with the collection at `key`, if it is paged. It must change no element.
    pub(crate) fn change_paged<R>(&mut self, db: u8, key: &[u8], change: impl FnOnce(&mut Value) -> R) -> Option<R> {
        let place = self.paged(db, key).and(self.find_resident(db, key))?;
        Some(self.db_mut(db).rearrange_value(place, change))
    }

    /// One step of the clock that evicts pages. Changed pages are written to the journal first.
    pub fn evict_pages(&mut self, cursor: PageCursor, now: TimeMs) -> PageStep {
        let stepped = self.walk_pages(cursor, |map, at| Ok(map.evict(at, true, now)));
        stepped.expect("an eviction reads nothing")
    }

    /// One step of copying the pages whose locations are in `segment`.
    ///
    /// # Errors
    /// A page cannot be read, or the journal has no room.
    pub fn move_pages(&mut self, cursor: PageCursor, segment: u32, now: TimeMs) -> Result<PageStep, ReadError> {
        let mut is_needed = false;
        self.pager.live.lock().each(&mut |live, _| is_needed |= live == segment);
        if !is_needed {
            return Ok(PageStep { bytes: 0, next: None });
        }
        self.walk_pages(cursor, |map, at| map.move_locations(at, segment, now))
    }

    fn walk_pages(
        &mut self,
        mut cursor: PageCursor,
        mut step: impl FnMut(&mut PageMap, At) -> Result<(usize, Option<At>), ReadError>,
    ) -> Result<PageStep, ReadError> {
        for _ in 0..IDLE_MAPS_MAX {
            let Some(key) = self.paged_keys.range(&cursor.key..).next().cloned() else {
                return Ok(PageStep { bytes: 0, next: None });
            };
            let Hand { map, at } = if key == cursor.key { cursor.hand } else { Hand::default() };
            let stepped = self.change_paged(key.0, &key.1, |value| value.map_mut(map).map(|pages| step(pages, at)));
            if stepped.is_none() {
                self.paged_keys.remove(&key);
            }
            let Some((bytes, next)) = stepped.flatten().transpose()? else {
                // The lowest key above this one.
                cursor = PageCursor { key: (key.0, [&key.1[..], &[0]].concat().into()), hand: Hand::default() };
                continue;
            };
            let hand = next.map_or(Hand { map: map + 1, at: At::default() }, |at| Hand { map, at });
            cursor = PageCursor { key, hand };
            if 0 < bytes || next.is_some() {
                return Ok(PageStep { bytes, next: Some(cursor) });
            }
        }
        Ok(PageStep { bytes: 0, next: Some(cursor) })
    }

    /// The map with the page that `wanted` names, if that still has its location.
    fn map_with(&self, wanted: &Spilled, page: PageId) -> Option<&PageMap> {
        let map = self.paged(wanted.db, &wanted.key)?.maps().get(page.map).copied()?;
        let is_current = self.pager.journal().generation() == page.generation;
        (is_current && map.has_location_at(page.at, Location(wanted.position.pack()))).then_some(map)
    }

    /// Whether the value or the page that `wanted` names still is at its position.
    pub fn is_still_at(&self, wanted: &Spilled) -> bool {
        if let Some(page) = wanted.page {
            return self.map_with(wanted, page).is_some();
        }
        let entry = self.find_resident(wanted.db, &wanted.key).map(|place| self.index(wanted.db).entry(place));
        entry.is_some_and(|entry| entry.version() == wanted.version && entry.location().0 == wanted.position.pack())
    }

    /// Puts a value or a page that was read back into its key, unless it has changed since.
    ///
    /// # Errors
    /// The bytes are not what was wanted, or the key has become cold and cannot be read.
    pub fn make_resident(&mut self, wanted: &Spilled, image: base::SharedBytes) -> Result<(), ReadError> {
        self.load(wanted.db, &wanted.key, journal::ReadMode::Wait)?;
        match wanted.page {
            Some(page) => self.map_with(wanted, page).map_or(Ok(()), |map| map.install(page.at, &image)),
            None => match self.promote(wanted.db, &wanted.key, wanted.version, image) {
                Ok(_) => Ok(()),
                Err(_) => Err(ReadError::NotThere { position: wanted.position }),
            },
        }
    }

    /// Removes the pages whose records a repair has discarded. Returns the database, the key and the count for each value that lost some. Call it before the
    /// journal is replayed.
    ///
    /// # Errors
    /// The disk cannot be read. The partition must not be used then.
    pub fn salvage_pages(&mut self) -> Result<Vec<(u8, Vec<u8>, usize)>, ReadError> {
        let mut losses = Vec::new();
        for (db, key) in self.paged_keys.clone() {
            let Some(place) = self.paged(db, &key).and(self.find_resident(db, &key)) else { continue };
            // The entry is made anew, because the deadline of its fields may change. No key file has a paged key.
            let this = self.db_mut(db);
            let meta = this.index().entry(place).meta();
            let mut value = this.take(hash_bytes(&key), place).expect("a paged collection is boxed");
            let count = value.salvage()?;
            losses.extend((0 < count).then(|| (db, key.to_vec(), count)));
            if matches!(*value, Value::Stream(_) | Value::PagedBytes(_)) || !value.maps()[0].is_empty() {
                self.restore(db, &key, Payload::Boxed { value, image_bytes: 0 }, &meta);
            }
        }
        Ok(losses)
    }

    /// Calls `each` for every page that is in the journal, and with the position of its base if it has a delta.
    pub fn each_stored_page(&self, mut each: impl FnMut(Spilled, Option<Position>)) {
        for (db, key) in &self.paged_keys {
            for (map, pages) in self.paged(*db, key).map_or_default(Value::maps).into_iter().enumerate() {
                pages.each_location(|at| {
                    let (page, (position, record_bytes)) =
                        (Some(PageId { map, at, generation: 0 }), pages.record_of(at));
                    let stored = Spilled {
                        partition: self.id,
                        db: *db,
                        key: key.to_vec(),
                        version: self.version,
                        position,
                        record_bytes,
                        page,
                    };
                    each(stored, pages.base_of(at).map(|(position, _)| position));
                });
            }
        }
    }
}
