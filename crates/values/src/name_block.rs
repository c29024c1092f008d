//! A name block: consecutive names of a sorted list, each with a record.
//!
//! ```text
//! image   for each name, ascending: name:bytes record:bytes       each with its length in front, as a varint
//! ```
//!
//! A long list is split into blocks of about 32 KiB, each of which is a separate value (`keyspace/src/record/names.rs`). So a list of
//! any length is spilled, written and read in small parts. In memory a block is its image, plus the offset of each name.
//!
//! Deliberately not here: when a block is split, and the content of a record.
//!
//! Invariant: names are in strictly ascending byte order.

use base::codec::put_bytes;
use base::{Reader, Truncated};
use std::ops::Range;

/// A sorted range of blob names with their records, stored as one value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NameBlock {
    image: Vec<u8>,
    /// The offset in `image` of each name's length prefix.
    starts: Vec<u32>,
}

/// A name and its record.
pub type Named<'r> = (&'r [u8], &'r [u8]);

impl NameBlock {
    /// Reads an image.
    ///
    /// # Errors
    /// The image is malformed.
    pub fn decode(image: &[u8]) -> Result<NameBlock, Truncated> {
        let (mut reader, mut starts, mut last) = (Reader::new(image), Vec::new(), None);
        while !reader.is_empty() {
            starts.push(u32::try_from(image.len() - reader.rest().len()).map_err(|_| Truncated)?);
            let name = reader.bytes()?;
            reader.bytes()?;
            if last.replace(name).is_some_and(|last| name <= last) {
                return Err(Truncated);
            }
        }
        Ok(NameBlock { image: image.to_vec(), starts })
    }

    /// Its image.
    pub fn image(&self) -> &[u8] {
        &self.image
    }

    /// The image of the names from `index` on.
    pub fn image_from(&self, index: usize) -> &[u8] {
        &self.image[self.start_of(index)..]
    }

    /// Heap bytes.
    pub fn heap_bytes(&self) -> usize {
        size_of::<NameBlock>() + self.image.capacity() + self.starts.capacity() * size_of::<u32>()
    }

    /// Number of names.
    pub fn count(&self) -> usize {
        self.starts.len()
    }

    /// Whether there is no name.
    pub fn is_empty(&self) -> bool {
        self.starts.is_empty()
    }

    /// The name at `index`, and its record.
    pub fn at(&self, index: usize) -> Named<'_> {
        let mut reader = Reader::new(&self.image[self.starts[index] as usize..]);
        let mut read = || reader.bytes().expect("a block was checked when it was made");
        (read(), read())
    }

    /// The index of the first name that is not before `name`.
    pub fn index_from(&self, name: &[u8]) -> usize {
        let (mut low, mut high) = (0, self.count());
        while low < high {
            let middle = usize::midpoint(low, high);
            if self.at(middle).0 < name { low = middle + 1 } else { high = middle }
        }
        low
    }

    /// The record of a name.
    pub fn record(&self, name: &[u8]) -> Option<&[u8]> {
        let index = self.index_from(name);
        (index < self.count()).then(|| self.at(index)).filter(|(found, _)| *found == name).map(|(_, record)| record)
    }

    /// Sets the record of a name. Returns whether the name is new.
    pub fn put(&mut self, name: &[u8], record: &[u8]) -> bool {
        let mut entry = Vec::with_capacity(name.len() + record.len() + 8);
        put_bytes(&mut entry, name);
        put_bytes(&mut entry, record);
        let index = self.index_from(name);
        let is_new = self.record(name).is_none();
        let old = if is_new { self.start_of(index)..self.start_of(index) } else { self.span(index) };
        if is_new {
            self.starts.insert(index, old.start as u32);
        }
        self.replace(index, old, &entry);
        is_new
    }

    /// Removes a name. Returns whether it was there.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        let index = self.index_from(name);
        if self.record(name).is_none() {
            return false;
        }
        let old = self.span(index);
        self.replace(index, old, &[]);
        self.starts.remove(index);
        true
    }

    /// Removes `from` and all later names. Returns how many.
    pub fn cut(&mut self, from: &[u8]) -> usize {
        let index = self.index_from(from);
        let removed = self.count() - index;
        self.image.truncate(self.start_of(index));
        self.starts.truncate(index);
        self.image.shrink_to_fit();
        self.starts.shrink_to_fit();
        removed
    }

    fn start_of(&self, index: usize) -> usize {
        self.starts.get(index).map_or(self.image.len(), |start| *start as usize)
    }

    fn span(&self, index: usize) -> Range<usize> {
        self.start_of(index)..self.start_of(index + 1)
    }

    /// Replaces the bytes of the entry at `index`, and shifts the later entries.
    fn replace(&mut self, index: usize, old: Range<usize>, entry: &[u8]) {
        let more = entry.len().saturating_sub(old.len());
        if self.image.capacity() < self.image.len() + more {
            // Doubling, as a vector does by itself, would waste a third of all memory.
            self.image.reserve_exact(more + self.image.len() / 8);
        }
        for start in &mut self.starts[index + 1..] {
            *start = *start - old.len() as u32 + entry.len() as u32;
        }
        self.image.splice(old, entry.iter().copied());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sim::Random;
    use std::collections::BTreeMap;

    #[test]
    fn a_block_is_a_sorted_map() {
        for seed in 0..50 {
            let (mut random, mut block, mut model) = (Random(seed), NameBlock::default(), BTreeMap::new());
            for _ in 0..300 {
                let name = vec![b'a' + random.below(5) as u8; random.below(6) as usize];
                let record = vec![b'x'; random.below(200) as usize];
                match random.below(10) {
                    0..6 => assert_eq!(block.put(&name, &record), model.insert(name, record).is_none()),
                    6..9 => assert_eq!(block.remove(&name), model.remove(&name).is_some()),
                    _ => assert_eq!(block.cut(&name), model.split_off(&name).len()),
                }
                let found: Vec<Named<'_>> = (0..block.count()).map(|index| block.at(index)).collect();
                let expected: Vec<Named<'_>> = model.iter().map(|(name, record)| (&name[..], &record[..])).collect();
                assert_eq!(found, expected, "seed {seed}");
                assert_eq!(NameBlock::decode(block.image()).as_ref(), Ok(&block));
            }
        }
    }

    #[test]
    fn names_that_do_not_ascend_are_refused() {
        let mut image = Vec::new();
        for name in [b"b", b"a"] {
            put_bytes(&mut image, name);
            put_bytes(&mut image, b"");
        }
        assert_eq!(NameBlock::decode(&image), Err(Truncated));
        assert_eq!(NameBlock::decode(&image[..2]), Err(Truncated));
    }
}
