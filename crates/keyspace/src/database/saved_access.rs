//! Carries the access clocks of a database's keys over a clean restart. A read is not a change, so the key files lack them.
//!
//! ```text
//! row:u64   point of the key's hash << 24 | 1 << 23 while the key is not cold | access clock
//! ```
//! A key in memory gets its clock at once. The rows stay for the cold keys, until none is left or keys must leave memory.
//!
//! Invariant: a row changes only the clock, and only of a key that was not written since. So no row, however old, harms the data.
//!
//! Deliberately not here: the file (`node::access_file`).

use super::Database;
use crate::index::entry::{ACCESS_BITS, Meta};
use base::Version;
use values::hasher::hash_bytes;
use values::table::{CURSOR_BITS, POINT_END, point_of};

const POINT_SHIFT: u32 = u64::BITS - CURSOR_BITS;
const LOADED: u64 = 1 << (POINT_SHIFT - 1);
const ACCESS_MASK: u64 = (1 << ACCESS_BITS) - 1;
/// The buckets whose entries are prefetched together.
const BUCKETS_PER_STEP: usize = 16;

const _: () = assert!(ACCESS_MASK < LOADED, "the parts of a row do not overlap");

/// The access clocks of one database of a partition.
pub struct SavedAccess {
    /// The version of the partition when they were saved.
    pub version: Version,
    /// Little-endian, ascending.
    pub rows: Vec<[u8; 8]>,
}

fn row_of(hash: u64, access: u32) -> [u8; 8] {
    (point_of(hash) << POINT_SHIFT | u64::from(access)).to_le_bytes()
}

impl SavedAccess {
    /// The memory that it takes.
    pub fn bytes(&self) -> usize {
        size_of_val(&*self.rows)
    }

    fn find(&self, hash: u64) -> Option<usize> {
        self.rows.binary_search_by_key(&point_of(hash), |row| u64::from_le_bytes(*row) >> POINT_SHIFT).ok()
    }

    /// Gives the metadata of a key its saved clock. Returns the index of its row, if it has one.
    pub(super) fn apply(&self, hash: u64, meta: &mut Meta) -> Option<usize> {
        let index = self.find(hash)?;
        if meta.version <= self.version {
            meta.access = (u64::from_le_bytes(self.rows[index]) & ACCESS_MASK) as u32;
        }
        Some(index)
    }

    /// The same for a key that enters memory. Its row is not saved again, because the key may be deleted by then.
    pub(super) fn load(&mut self, hash: u64, meta: &mut Meta) {
        if let Some(index) = self.apply(hash, meta) {
            self.rows[index] = (u64::from_le_bytes(self.rows[index]) | LOADED).to_le_bytes();
        }
    }

    /// Updates the row of a key that leaves memory, if it has one.
    pub(super) fn unload(&mut self, hash: u64, access: u32) {
        if let Some(index) = self.find(hash) {
            self.rows[index] = row_of(hash, access);
        }
    }
}

impl Database {
    /// The clocks that the key files may lack. `None` if there are none, as when the root has the whole database. `version` is that
    /// of the partition.
    ///
    /// # Cost
    /// Reads every key in memory, and takes 8 bytes for each.
    pub(crate) fn save_access(&self, version: Version) -> Option<SavedAccess> {
        let Database { index, filed: Some(filed), .. } = self else { return None };
        let earlier = filed.saved_access.iter().flat_map(|saved| &saved.rows);
        let cold = earlier.filter(|row| u64::from_le_bytes(**row) & LOADED == 0);
        let mut rows = Vec::new();
        rows.try_reserve_exact(cold.clone().count() + index.len()).ok()?;
        rows.extend(cold);
        let mut point = 0;
        while point < POINT_END {
            let end = index.point_after(point, BUCKETS_PER_STEP);
            self.index.prefetch_buckets(point, BUCKETS_PER_STEP);
            index.places_in(&(point..end), |place| {
                let entry = index.entry(place);
                rows.push(row_of(hash_bytes(entry.key()), entry.access()));
            });
            point = end;
        }
        rows.sort_unstable_by_key(|row| u64::from_le_bytes(*row));
        (!rows.is_empty()).then_some(SavedAccess { version, rows })
    }

    /// Gives the keys their saved clocks. Returns the memory that it keeps for the cold ones.
    pub(crate) fn restore_access(&mut self, mut saved: SavedAccess) -> usize {
        let Database { index, filed, .. } = self;
        let mut places = Vec::new();
        if places.try_reserve_exact(index.len()).is_err() {
            return 0;
        }
        index.places_in(&(0..POINT_END), |place| places.push(place));
        for place in places {
            let entry = index.entry(place);
            let mut meta = entry.meta();
            saved.load(hash_bytes(entry.key()), &mut meta);
            index.touch(place, meta.access);
        }
        let cold = filed.as_mut().filter(|filed| 0 < filed.cold.key_count);
        cold.map_or(0, |filed| filed.saved_access.insert(saved).bytes())
    }
}
