//! The documents of an index, by number and by key.

use super::containers::{Renumbering, Slices, append, bytes_of};
use super::numbering::Numbering;
use crate::document::Extract;
use base::TimeMs;
use std::collections::BTreeSet;

const NEVER: i64 = i64::MAX;
/// About the memory of an element of the set of deadlines.
const DEADLINE_BYTES: usize = 28;
/// The size of a document without a key and values.
const EMPTY_SIZE: usize = 64;
/// Hidden documents of a smaller size are not worth a compaction.
const HIDDEN_SIZE_MIN: u64 = 4 << 10;

#[derive(Clone, Copy)]
struct Row {
    /// The hash of its indexed values.
    fingerprint: u64,
    deadline_ms: i64,
    /// The clock at the last write of its key, whichever fields that changed.
    stamp: u32,
    score: f32,
}

/// The documents of an index.
#[derive(Default)]
pub(crate) struct Documents {
    keys: Slices<u8>,
    rows: Vec<Row>,
    /// The bytes of each document's key and indexed values, which stand for its share of the index's memory.
    sizes: Vec<u32>,
    /// Their sums.
    live_size: u64,
    hidden_size: u64,
    /// A bit for each number that is not hidden.
    live: Vec<u64>,
    /// Those numbers, by key.
    numbers: Numbering,
    deadlines: BTreeSet<(i64, u32)>,
    /// Counts the writes.
    clock: u32,
}

impl Documents {
    /// The number that the next document gets.
    #[inline]
    pub fn end(&self) -> u32 {
        self.rows.len() as u32
    }

    #[inline]
    pub fn live_count(&self) -> u32 {
        self.numbers.count() as u32
    }

    #[inline]
    pub fn hidden_count(&self) -> u32 {
        self.end() - self.live_count()
    }

    /// Whether the hidden documents have a third of the size of all.
    pub(super) fn is_sparse(&self) -> bool {
        let is_worth = HIDDEN_SIZE_MIN <= self.hidden_size || (self.live_size == 0 && self.hidden_size != 0);
        is_worth && self.live_size <= 2 * self.hidden_size
    }

    #[inline]
    pub fn is_live(&self, number: u32) -> bool {
        self.live[number as usize / 64] >> (number % 64) & 1 == 1
    }

    #[inline]
    pub fn key(&self, number: u32) -> &[u8] {
        self.keys.get(number as usize)
    }

    #[inline]
    pub fn score(&self, number: u32) -> f64 {
        self.rows[number as usize].score.into()
    }

    /// A number that changes whenever the key of a document is written.
    pub fn stamp(&self, number: u32) -> u32 {
        self.rows[number as usize].stamp
    }

    /// A number that changes whenever the key of any document is written.
    pub fn clock(&self) -> u32 {
        self.clock
    }

    pub fn find(&self, key: &[u8]) -> Option<u32> {
        self.numbers.find(key, &self.keys)
    }

    /// The documents whose deadlines are at or before `now`.
    pub fn due(&self, now: TimeMs) -> impl Iterator<Item = u32> {
        self.deadlines.iter().take_while(move |(at_ms, _)| *at_ms <= now.0).map(|(_, number)| *number)
    }

    /// Records a write of a key. Returns the new number of its document and the hidden one, unless its values are the same as before.
    pub(super) fn put(
        &mut self,
        key: &[u8],
        extract: &Extract,
        deadline: Option<TimeMs>,
    ) -> Option<(u32, Option<u32>)> {
        let (fingerprint, score) = (extract.fingerprint(), extract.score());
        self.clock = self.clock.wrapping_add(1);
        let new = self.end();
        assert!(new < Renumbering::GONE, "a partition has no memory for so many documents");
        let number = self.numbers.find_or_insert(key, &self.keys, new);
        let old = Some(*number).filter(|number| *number != new);
        if let Some(old) = old.filter(|old| self.rows[*old as usize].fingerprint == fingerprint) {
            self.rows[old as usize].stamp = self.clock;
            self.set_deadline(old, deadline);
            return None;
        }
        *number = new;
        if let Some(old) = old {
            self.hide(old);
        }
        self.keys.push(key);
        append(&mut self.rows, &[Row { fingerprint, deadline_ms: NEVER, stamp: self.clock, score }]);
        let size = u32::try_from(EMPTY_SIZE + key.len() + extract.size()).unwrap_or(u32::MAX);
        append(&mut self.sizes, &[size]);
        self.live_size += u64::from(size);
        self.show(new);
        self.set_deadline(new, deadline);
        Some((new, old))
    }

    /// Hides the document of a key, and returns its number.
    pub(super) fn remove(&mut self, key: &[u8]) -> Option<u32> {
        let number = self.numbers.remove(key, &self.keys)?;
        self.clock = self.clock.wrapping_add(1);
        self.hide(number);
        Some(number)
    }

    /// Marks the next number as live.
    fn show(&mut self, number: u32) {
        if number.is_multiple_of(64) {
            append(&mut self.live, &[0]);
        }
        self.live[number as usize / 64] |= 1 << (number % 64);
    }

    fn hide(&mut self, number: u32) {
        self.live[number as usize / 64] &= !(1 << (number % 64));
        self.set_deadline(number, None);
        let size = u64::from(self.sizes[number as usize]);
        (self.live_size, self.hidden_size) = (self.live_size - size, self.hidden_size + size);
    }

    fn set_deadline(&mut self, number: u32, deadline: Option<TimeMs>) {
        let at_ms = deadline.map_or(NEVER, |at| at.0);
        let old_ms = std::mem::replace(&mut self.rows[number as usize].deadline_ms, at_ms);
        if old_ms != at_ms {
            self.deadlines.remove(&(old_ms, number));
            self.deadlines.extend(deadline.map(|_| (at_ms, number)));
        }
    }

    /// Removes the hidden documents.
    pub(super) fn compact(&mut self) -> Renumbering {
        let mut count = 0;
        let mut renumber = |number| {
            count += u32::from(self.is_live(number));
            if self.is_live(number) { count - 1 } else { Renumbering::GONE }
        };
        let renumbering = Renumbering((0..self.end()).map(&mut renumber).collect());
        let new = |number: u32| renumbering.of(number).expect("only live documents are listed");
        self.keys = self.keys.selected(renumbering.kept());
        self.rows = renumbering.kept().map(|number| self.rows[number]).collect();
        self.rows.shrink_to_fit();
        self.sizes = renumbering.kept().map(|number| self.sizes[number]).collect();
        self.sizes.shrink_to_fit();
        self.hidden_size = 0;
        self.deadlines = self.deadlines.iter().map(|(at_ms, number)| (*at_ms, new(*number))).collect();
        self.numbers.compact(&renumbering);
        self.live = Vec::new();
        (0..self.end()).for_each(|number| self.show(number));
        renumbering
    }

    pub(super) fn bytes(&self) -> usize {
        let lists_bytes = self.keys.bytes() + bytes_of(&self.rows) + bytes_of(&self.sizes) + bytes_of(&self.live);
        lists_bytes + self.numbers.bytes() + self.deadlines.len() * DEADLINE_BYTES
    }
}
