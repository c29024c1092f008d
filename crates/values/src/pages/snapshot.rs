//! The directories of a paged collection in a checkpoint.
//!
//! ```text
//! piece   slot*                                                      in the order of the maps, and of their pages
//! slot    map:varint bound:bytes location:u64 page
//! page    count:varint data_bytes:varint record_bytes:varint         with a location
//!         0:varint base:u64 base_bytes:varint, and then as above     with a location that is a delta
//!         record:bytes                                               with location 0: it has changed since it was written
//! ```
//! A snapshot shows the collection at one version, however long it takes to write.

use super::directory::{Bound, Slot, Slots};
use super::map::PageMap;
use super::page::Page;
use super::pager::Pager;
use crate::location::Location;
use base::codec::{put_bytes, put_varint};
use base::{Reader, Truncated};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};

/// The pages of a collection at one moment.
pub struct Snapshot {
    /// The branches that are left, each with the number of its map.
    branches: VecDeque<(u64, Arc<Slots>)>,
    /// The slots of the first branch that are written.
    written_count: usize,
}

impl Snapshot {
    /// # Cost
    /// One pointer for each branch. While the snapshot exists, a change copies its branch and its page.
    pub fn of(maps: &[&PageMap]) -> Snapshot {
        let numbered = (0..).zip(maps);
        let branches = numbered
            .flat_map(|(number, map)| map.branches.iter().map(move |branch| (number, Arc::clone(&branch.slots))));
        Snapshot { branches: branches.collect(), written_count: 0 }
    }

    /// Appends slots until `out` has `bytes_max`. Returns whether that was the last piece.
    pub fn put_piece(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> bool {
        while let Some((map, slots)) = self.branches.front().filter(|_| out.len() < bytes_max) {
            let slot = &slots[self.written_count];
            put_varint(out, *map);
            put_bytes(out, &slot.low);
            out.extend_from_slice(&slot.location.0.to_le_bytes());
            if slot.location.is_known() {
                if slot.base.is_known() {
                    out.push(0);
                    out.extend_from_slice(&slot.base.0.to_le_bytes());
                    put_varint(out, slot.base_bytes.into());
                }
                for number in [slot.count, slot.data_bytes, slot.record_bytes] {
                    put_varint(out, number.into());
                }
            } else {
                put_bytes(out, &slot.page.get().expect("a page without a location is resident").encode());
            }
            self.written_count += 1;
            if self.written_count == slots.len() {
                self.branches.pop_front();
                self.written_count = 0;
            }
        }
        self.branches.is_empty()
    }
}

/// The maps of a collection, while their pieces are read.
pub struct Rebuild {
    pager: Arc<Pager>,
    /// By their numbers. An empty map has no slot, and is missing.
    maps: BTreeMap<u64, PageMap>,
}

impl Rebuild {
    /// Begins without any page.
    pub fn new(pager: &Arc<Pager>) -> Rebuild {
        Rebuild { pager: Arc::clone(pager), maps: BTreeMap::new() }
    }

    /// # Errors
    /// The bytes are not a piece.
    pub fn add(&mut self, piece: &[u8]) -> Result<(), Truncated> {
        let mut reader = Reader::new(piece);
        while !reader.is_empty() {
            let map = self.maps.entry(reader.varint()?).or_insert_with(|| PageMap::new(&self.pager, 0));
            let (low, location) = (Bound::of(reader.bytes()?), Location(reader.u64()?));
            let slot = if location == Location::NONE {
                Slot::of(low, Page::decode(reader.bytes()?)?)
            } else {
                let (mut base, mut base_bytes) = (Location::NONE, 0);
                if reader.rest().first() == Some(&0) {
                    reader.u8()?;
                    (base, base_bytes) = (Location(reader.u64()?), reader.varint()?.try_into().map_err(|_| Truncated)?);
                }
                let mut number = || u32::try_from(reader.varint()?).map_err(|_| Truncated);
                Slot {
                    low,
                    location,
                    count: number()?,
                    data_bytes: number()?,
                    record_bytes: number()?,
                    base,
                    base_bytes,
                    page: OnceLock::new(),
                }
            };
            let is_invalid =
                |location: Location| location == Location::PENDING || location.0 >> journal::POSITION_BITS != 0;
            if slot.count == 0 || is_invalid(location) || is_invalid(slot.base) {
                return Err(Truncated);
            }
            map.push_slot(slot);
        }
        Ok(())
    }

    /// Returns a function that returns one map after the other.
    pub(crate) fn finish(mut self, page_bytes_max: u32) -> impl FnMut() -> PageMap {
        let mut number = 0;
        move || {
            let mut map = self.maps.remove(&number).unwrap_or_else(|| PageMap::new(&self.pager, 0));
            map.page_bytes_max = page_bytes_max;
            number += 1;
            map
        }
    }
}
