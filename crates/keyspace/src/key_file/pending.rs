//! The entries for the next key file, which are collected in the order of the table and sorted when it is written.

use super::{Order, Writer};
use crate::checkpoint::{self, EntryHead};
use crate::entry::EntryRef;
use crate::partition::Partition;
use std::io;

/// Entries and markers that are in no file yet.
#[derive(Default)]
pub struct Pending {
    bytes: Vec<u8>,
    /// Where each one ends.
    ends: Vec<usize>,
}

impl Pending {
    pub(super) fn add_entry(&mut self, partition: &Partition, db: u8, entry: &EntryRef<'_>) {
        checkpoint::put_entry(&mut self.bytes, partition, db, entry);
        self.ends.push(self.bytes.len());
    }

    pub(super) fn add_marker(&mut self, db: u8, key: &[u8]) {
        checkpoint::put_marker(&mut self.bytes, db, key);
        self.ends.push(self.bytes.len());
    }

    /// Their size.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    fn entry(&self, index: usize) -> &[u8] {
        &self.bytes[index.checked_sub(1).map_or(0, |before| self.ends[before])..self.ends[index]]
    }

    fn key(&self, index: usize) -> &[u8] {
        let entry = self.entry(index);
        &entry[EntryHead::read(entry).expect("an entry made here is well-formed").key]
    }

    /// Removes those of `db`, which was the last database to add any.
    pub fn discard(&mut self, db: u8) {
        while self.ends.len().checked_sub(1).is_some_and(|last| self.entry(last)[0] == db) {
            self.ends.pop();
        }
        self.bytes.truncate(self.ends.last().copied().unwrap_or(0));
    }

    /// Writes the last entry or marker of each key, and removes all.
    pub fn write(&mut self, seed: u64, writer: &mut Writer) -> io::Result<()> {
        let order = Order::new(seed);
        // One number compares faster than the database, the rank and the index would.
        let number = |index: usize| {
            u128::from(self.entry(index)[0]) << 96 | u128::from(order.rank(self.key(index))) << 32 | index as u128
        };
        let index_of = |number: u128| number as u32 as usize;
        let mut numbers: Vec<u128> = (0..self.ends.len()).map(number).collect();
        numbers.sort_unstable();
        for same_rank in numbers.chunk_by_mut(|one, other| one >> 32 == other >> 32) {
            same_rank.sort_by_key(|number| self.key(index_of(*number)));
            for same_key in same_rank.chunk_by(|one, other| self.key(index_of(*one)) == self.key(index_of(*other))) {
                writer.add(self.entry(index_of(same_key[same_key.len() - 1])))?;
            }
        }
        self.bytes.clear();
        self.ends.clear();
        Ok(())
    }
}
