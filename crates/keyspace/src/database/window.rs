//! Scans that see the keys in memory and the cold ones, in one order and with one kind of cursor.
//!
//! A *window* is a range of that order. It has copies of its cold keys, which stay cold.

use super::Database;
use crate::index::entry::EntryRef;
use crate::index::{Copies, Index};
use crate::key_file::Merge;
use std::ops::{Range, RangeInclusive};
use values::error::ReadError;
use values::hasher::hash_bytes;
use values::table::{CURSOR_BITS, POINT_END};

/// The keys that a window with cold keys is meant to have, whatever its caller asks for.
const WINDOW_KEYS: RangeInclusive<usize> = 8..=1024;

/// A range of the points of a scan; see [`point_of`](values::table::point_of).
pub(crate) struct Points(pub Range<u64>);

impl Points {
    /// The ranks of their keys in a key file.
    pub fn ranks(&self) -> RangeInclusive<u64> {
        const SHIFT: u32 = u64::BITS - CURSOR_BITS;
        self.0.start << SHIFT..=(self.0.end << SHIFT).wrapping_sub(1)
    }

    pub fn next_cursor(&self) -> u64 {
        self.0.end % POINT_END
    }
}

/// Some consecutive keys of a database.
pub struct Window<'p> {
    resident: &'p Index,
    points: Points,
    /// `None` if the database has no cold keys. The window is a bucket then.
    cold: Option<Box<Copies>>,
}

impl Window<'_> {
    /// Calls `each` for its entries, in no particular order.
    pub fn each<'w>(&'w self, mut each: impl FnMut(EntryRef<'w>)) {
        let Some(cold) = &self.cold else {
            self.resident.scan(self.points.0.start, each);
            return;
        };
        self.resident.places_in(&self.points.0, |place| each(self.resident.entry(place)));
        cold.iter().for_each(each);
    }

    /// The entry of a key in its range.
    pub fn find(&self, key: &[u8]) -> Option<EntryRef<'_>> {
        let resident = self.resident.find_entry(hash_bytes(key), key).map(|(_, entry)| entry);
        resident.or_else(|| self.cold.as_ref()?.iter().find(|entry| entry.key() == key))
    }

    /// The cursor of the next window; 0 after the last one.
    pub fn next_cursor(&self) -> u64 {
        self.points.next_cursor()
    }
}

impl Database {
    /// The points from `cursor` on that have about `count` keys.
    pub(crate) fn points_at(&self, cursor: u64, count: usize) -> Points {
        let (start, count) = (cursor % POINT_END, count.clamp(*WINDOW_KEYS.start(), *WINDOW_KEYS.end()));
        let width = 1 << (POINT_END * count as u64 / self.entry_count().max(1) as u64).clamp(1, POINT_END).ilog2();
        Points(start..(start / width + 1) * width)
    }

    /// The keys from `cursor` on: a bucket, or about `count` keys if some are cold. A scan begins and ends with the cursor 0.
    ///
    /// # Cost
    /// With cold keys, a read from each key file.
    ///
    /// # Errors
    /// A key file cannot be read.
    pub fn window(&self, cursor: u64, count: usize) -> Result<Window<'_>, ReadError> {
        if self.has_cold_keys() {
            return self.read_window(self.points_at(cursor, count));
        }
        let (resident, start) = (&self.index, cursor % POINT_END);
        Ok(Window { resident, points: Points(start..resident.point_after(start, 1)), cold: None })
    }

    /// At least the keys at one point.
    ///
    /// # Errors
    /// As [`Database::window`].
    pub fn window_at(&self, point: u64) -> Result<Window<'_>, ReadError> {
        if self.has_cold_keys() { self.read_window(Points(point..point + 1)) } else { self.window(point, 1) }
    }

    /// The keys in the range of a window of another database. Only [`Window::find`] may be used.
    ///
    /// # Errors
    /// As [`Database::window`].
    pub fn window_beside(&self, other: &Window<'_>) -> Result<Window<'_>, ReadError> {
        let points = Points(other.points.0.clone());
        if self.has_cold_keys() {
            self.read_window(points)
        } else {
            Ok(Window { resident: &self.index, points, cold: None })
        }
    }

    fn read_window(&self, points: Points) -> Result<Window<'_>, ReadError> {
        let Database { index: resident, filed: Some(filed), .. } = self else { unreachable!("cold keys are in files") };
        let (mut merge, mut cold) = (Merge::of_ranks(&filed.files, points.ranks())?, Box::<Copies>::default());
        while let Some(merged) = merge.next_entry()? {
            let is_cold = |key| resident.find(merged.hash, key).is_none() && !filed.is_dirty(merged.hash, key);
            if let Some(mut entry) = merged.entry()?.filter(|entry| is_cold(entry.key)) {
                if let Some(saved) = &filed.saved_access {
                    saved.apply(merged.hash, &mut entry.meta);
                }
                cold.push(entry.key, entry.payload().map_err(|_| merged.malformed())?, &entry.meta);
            }
        }
        Ok(Window { resident, points, cold: Some(cold) })
    }

    /// Calls `each` for the entries of [a window](Database::window). Returns the next cursor.
    ///
    /// # Errors
    /// A key file cannot be read.
    #[inline]
    pub fn scan(&self, cursor: u64, count: usize, mut each: impl FnMut(EntryRef<'_>)) -> Result<u64, ReadError> {
        if !self.has_cold_keys() {
            return Ok(self.index.scan(cursor, &mut each));
        }
        let window = self.window(cursor, count)?;
        window.each(&mut each);
        Ok(window.next_cursor())
    }

    /// Calls `each` for every entry, in no particular order.
    ///
    /// # Errors
    /// A key file cannot be read.
    pub fn each_entry(&self, mut each: impl FnMut(EntryRef<'_>)) -> Result<(), ReadError> {
        if !self.has_cold_keys() {
            self.index.each(each);
            return Ok(());
        }
        let mut cursor = 0;
        loop {
            cursor = self.scan(cursor, usize::MAX, &mut each)?;
            if cursor == 0 {
                return Ok(());
            }
        }
    }

    /// Calls `each` for about `count` random entries, and for at least one unless it is empty. One may come twice.
    ///
    /// # Errors
    /// A key file cannot be read.
    pub fn each_sample(
        &self,
        count: usize,
        mut random: impl FnMut() -> u64,
        mut each: impl FnMut(EntryRef<'_>),
    ) -> Result<(), ReadError> {
        if !self.has_cold_keys() {
            (0..count).filter_map(|_| self.index.sample(random())).for_each(each);
            return Ok(());
        }
        let width = self.points_at(0, count).0.end;
        let (first, mut seen_count) = (random() % POINT_END / width * width, 0);
        let mut cursor = first;
        loop {
            cursor = self.scan(cursor, count, |entry| {
                seen_count += 1;
                each(entry);
            })?;
            if count <= seen_count || cursor == first {
                return Ok(());
            }
        }
    }
}
