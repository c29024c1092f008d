//! Visits a table's slots: all at once, incrementally with a cursor, or one at random.
//!
//! Deliberately not here: what a slot stands for.
//!
//! Invariant: a slot that exists during the whole walk is visited at least once, and exactly once if nothing changes.

use super::{CURSOR_BITS, Table};
use crate::pages::is_paged_cursor;
use smallvec::SmallVec;

/// A sample is drawn among this many entries of a window. Fuller windows are rare.
const WINDOW_COUNT_MAX: usize = 32;
/// Maximum windows tried for one sample. An average window holds at least a few of `WINDOW_COUNT_MAX` entries, so at
/// least one try in ten succeeds.
const SAMPLE_TRIES_MAX: usize = 256;

impl Table {
    /// One step of a scan: whole buckets, until `count` entries were visited. Returns the next cursor. 0 starts and
    /// ends a scan. So does a cursor of the collection's paged form, which another member may have returned.
    pub fn scan_some(&self, cursor: u64, count: usize, mut each: impl FnMut(u64)) -> u64 {
        let (mut cursor, mut seen_count) = (if is_paged_cursor(cursor) { 0 } else { cursor }, 0);
        loop {
            cursor = self.scan(cursor, |slot| {
                seen_count += 1;
                each(slot);
            });
            if cursor == 0 || count <= seen_count {
                return cursor;
            }
        }
    }

    /// All entries, in no particular order.
    pub fn slots(&self) -> Slots<'_> {
        Slots { table: self, cursor: 0, done: self.is_empty(), pending: SmallVec::new() }
    }

    /// A random entry, each equally likely. `None` only if the table is empty.
    ///
    /// Buckets of a linear-hashed table cover hash ranges of two widths and hold varying numbers of entries, so a
    /// random entry of a random bucket would be biased. This uses rejection sampling over equal windows of the larger
    /// width: it picks a random window, and in it one of `WINDOW_COUNT_MAX` positions. If no entry is at that position,
    /// it tries again.
    ///
    /// # Cost
    /// Three to ten windows of one or two buckets.
    pub fn sample_evenly(&self, random: u64) -> Option<u64> {
        let space = 1u64 << CURSOR_BITS;
        // Bucket 0 is always among the narrowest ones, which are at least half as wide as the widest.
        let narrow = match self.scan(0, |_| ()) {
            0 => space,
            next => next,
        };
        let wide = (2 * narrow).min(space);
        let pick_max = if wide == space { 1 } else { WINDOW_COUNT_MAX };
        let mut random = random;
        for _ in 0..SAMPLE_TRIES_MAX {
            random = mixed(random);
            let slots = self.window(random & (space - wide), wide);
            let pick = mixed(!random) as usize;
            // The lower bits decide whether there is an entry, the upper ones which. So every entry can be picked, even
            // in a window that holds more than `WINDOW_COUNT_MAX`.
            if pick % pick_max < slots.len() {
                return Some(slots[(pick >> 32) % slots.len()]);
            }
        }
        self.sample(random)
    }

    /// The slots between two cursors.
    fn window(&self, start: u64, width: u64) -> SmallVec<u64, WINDOW_COUNT_MAX> {
        let (mut slots, mut cursor) = (SmallVec::new(), start);
        loop {
            cursor = self.scan(cursor, |slot| slots.push(slot));
            if cursor == 0 || start + width <= cursor {
                return slots;
            }
        }
    }
}

/// SplitMix64 (Steele et al., "Fast splittable pseudorandom number generators", 2014).
pub fn mixed(state: u64) -> u64 {
    let mut bits = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    bits ^ (bits >> 31)
}

/// All entries of a table, in no particular order.
pub struct Slots<'a> {
    table: &'a Table,
    cursor: u64,
    done: bool,
    /// The rest of the current bucket.
    pending: SmallVec<u64, 16>,
}

impl Iterator for Slots<'_> {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        loop {
            if let Some(slot) = self.pending.pop() {
                return Some(slot);
            }
            if self.done {
                return None;
            }
            self.cursor = self.table.scan(self.cursor, |slot| self.pending.push(slot));
            self.done = self.cursor == 0;
        }
    }
}

/// A cached measurement of a table's heap bytes.
#[derive(Debug, Default)]
pub struct TableBytes {
    bytes: usize,
    /// Changes since `bytes` was measured.
    changes: usize,
}

impl TableBytes {
    /// Heap bytes, as last measured: since then at most a thousandth of the table's entries changed.
    pub fn get(&self) -> usize {
        self.bytes
    }

    /// Call this when an entry of `table` was added or removed. Measuring takes time proportional to the table's
    /// chunks, so it is done after a thousandth of the entries have changed; for a small table, each time.
    pub fn note_change(&mut self, table: &Table) {
        self.changes += 1;
        if table.len() / 1024 < self.changes {
            self.bytes = table.bytes();
            self.changes = 0;
        }
    }
}
