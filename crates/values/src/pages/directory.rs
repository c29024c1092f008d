//! The directory of a map: what stays in memory of each page.
//!
//! ```text
//! directory ─► branches of up to 256 slots ─► slot: lower bound of the keys, count, location, and the page if it is resident
//! ```
//! Branches and pages are shared and copied on write. So a checkpoint takes a snapshot by copying one pointer for each branch.
//!
//! Invariants: no branch is empty. A slot has a location, a resident page, or both. With both, they are equal. If a slot has a
//! base, its location is a delta, and its resident page has the changes since that base.

use super::footprint::{Retained, block_bytes};
use super::page::Page;
use super::pager::Pager;
use crate::error::ReadError;
use crate::location::Location;
use journal::Position;
use std::cell::Cell;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

/// A larger branch is split.
pub(super) const BRANCH_SLOTS_MAX: usize = if cfg!(test) { 4 } else { 256 };
/// A bound has at least this many bytes of its key, so that it has the whole score of a sorted set.
const BOUND_BYTES_MIN: usize = 8;
const BOUND_INLINE_BYTES: usize = 14;

/// A key that is above all keys of the previous page, and not above the first one of its own.
#[derive(Clone)]
pub(super) enum Bound {
    Short([u8; BOUND_INLINE_BYTES], u8),
    #[expect(clippy::box_collection, reason = "a thin pointer keeps every slot small")]
    Long(Box<Vec<u8>>),
}

impl Bound {
    /// The bound of the first page.
    pub const LOWEST: Bound = Bound::Short([0; BOUND_INLINE_BYTES], 0);

    pub fn of(key: &[u8]) -> Bound {
        if BOUND_INLINE_BYTES < key.len() {
            return Bound::Long(Box::new(key.to_vec()));
        }
        let mut bytes = [0; BOUND_INLINE_BYTES];
        bytes[..key.len()].copy_from_slice(key);
        Bound::Short(bytes, key.len() as u8)
    }

    /// The shortest bound between two adjacent keys.
    pub fn between(below: &[u8], first: &[u8]) -> Bound {
        let common_bytes = below.iter().zip(first).take_while(|(one, other)| one == other).count();
        Bound::of(&first[..(common_bytes + 1).max(BOUND_BYTES_MIN).min(first.len())])
    }

    pub fn heap_bytes(&self) -> usize {
        match self {
            Bound::Short(..) => 0,
            Bound::Long(bytes) => size_of::<Vec<u8>>() + bytes.len(),
        }
    }
}

impl Deref for Bound {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Bound::Short(bytes, count) => &bytes[..usize::from(*count)],
            Bound::Long(bytes) => bytes,
        }
    }
}

/// What the directory knows of one page.
#[derive(Clone)]
pub(super) struct Slot {
    pub low: Bound,
    /// `Location::NONE` if the page has changed since it was written.
    pub location: Location,
    pub count: u32,
    pub data_bytes: u32,
    /// The bytes of its record, if it has a location.
    pub record_bytes: u32,
    /// The last whole record of the page, if it has changed little since; otherwise `Location::NONE`.
    pub base: Location,
    /// The `data_bytes` of that record.
    pub base_bytes: u16,
    pub page: OnceLock<Arc<Page>>,
}

const _: () = assert!(size_of::<Slot>() == 64, "the manual has the memory of a directory");

impl Slot {
    /// The slot of a page that is not written yet.
    pub fn of(low: Bound, page: Page) -> Slot {
        let (count, data_bytes) = (page.len() as u32, page.data_bytes() as u32);
        let page = OnceLock::from(Arc::new(page));
        Slot {
            low,
            location: Location::NONE,
            count,
            data_bytes,
            record_bytes: 0,
            base: Location::NONE,
            base_bytes: 0,
            page,
        }
    }

    /// The records that it needs, with their bytes as `LiveBytes` counts them.
    pub fn records(&self) -> impl Iterator<Item = (Location, u64)> + use<> {
        let whole_bytes = |data_bytes: u32| u64::from(journal::HEAD_BYTES) + u64::from(data_bytes);
        let location_bytes = if self.base.is_known() { self.record_bytes.into() } else { whole_bytes(self.data_bytes) };
        let records = [(self.location, location_bytes), (self.base, whole_bytes(self.base_bytes.into()))];
        records.into_iter().filter(|(location, _)| location.is_known())
    }

    /// Rebuilds its page from what was read at its location.
    ///
    /// # Errors
    /// That is another page.
    pub fn decode(&self, body: &[u8]) -> Result<Page, ReadError> {
        let is_expected = |page: &Page| {
            (page.len(), page.data_bytes()) == (self.count as usize, self.data_bytes as usize)
                && page.changes().is_some() == self.base.is_known()
        };
        Page::decode(body)
            .ok()
            .filter(is_expected)
            .ok_or(ReadError::NotThere { position: Position::unpack(self.location.0) })
    }

    pub fn resident_bytes(&self) -> usize {
        self.page.get().map_or(0, |page| page.heap_bytes())
    }
}

/// The slots of a branch, which snapshots may share.
pub(super) struct Slots(Vec<Slot>, Retained);

impl Deref for Slots {
    type Target = [Slot];

    fn deref(&self) -> &[Slot] {
        &self.0
    }
}

/// Consecutive slots, with their sums.
#[derive(Clone)]
pub(super) struct Branch {
    pub slots: Arc<Slots>,
    /// The elements of all its pages.
    pub count: usize,
    pub resident_bytes: Cell<usize>,
}

impl Branch {
    pub fn of(slots: Vec<Slot>) -> Branch {
        let count = slots.iter().map(|slot| slot.count as usize).sum();
        let resident_bytes = Cell::new(slots.iter().map(Slot::resident_bytes).sum());
        Branch { slots: Arc::new(Slots(slots, Retained::default())), count, resident_bytes }
    }

    /// The slots, for a change. If a snapshot has them, they are copied first, and `pager` counts the originals.
    pub fn slots_mut(&mut self, pager: &Pager) -> &mut Vec<Slot> {
        if Arc::get_mut(&mut self.slots).is_none() {
            let Slots(slots, retained) = &*self.slots;
            retained.count(block_bytes(slots.capacity() * size_of::<Slot>()), &pager.resident_bytes);
            self.slots = Arc::new(Slots(slots.clone(), Retained::default()));
        }
        &mut Arc::get_mut(&mut self.slots).expect("no snapshot has the copy").0
    }
}

/// The place of a slot. It is valid until the map changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct At {
    pub(super) branch: usize,
    pub(super) slot: usize,
}

/// Identifies a page of a collection, together with its location.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageId {
    /// Which of the collection's maps has it.
    pub map: usize,
    /// Its place in the directory of that map.
    pub at: At,
    /// The generation of the journal in which the location is a position.
    pub generation: u64,
}
