//! The oldest entries of a stream, in pages.
//!
//! ```text
//! key     ms seq, each as byte_count:u8 and its significant bytes, big-endian, so that IDs sort as bytes
//! value   opens:u8 count:varint (name:bytes value:bytes)*
//! head    first:id last:id                            in a checkpoint
//! ```
//! Pages do not follow blocks. But `XTRIM ~` removes whole blocks, so `opens` is 1 for the first entry of each.
//!
//! Invariants: the first entry opens a block. `first` and `last` are the IDs at the ends, unless there is no entry.

use super::block::{Block, StreamEntry};
use super::id::{StreamId, put_id, read_id};
use super::log::Trim;
use crate::pages::{Load, PageMap};
use base::codec::{put_bytes, put_varint};
use base::{Reader, Truncated};
use smallvec::SmallVec;
use std::ops::{ControlFlow, Range};

/// Entries of a stream in pages.
#[derive(Clone)]
pub struct Paged {
    /// The entries, in the order of their IDs.
    pub pages: PageMap,
    pub(super) first: StreamId,
    pub(super) last: StreamId,
}

fn key_of(id: StreamId) -> SmallVec<u8, 18> {
    let mut key = SmallVec::new();
    for number in [id.ms, id.seq] {
        let bytes = &number.to_be_bytes()[number.leading_zeros() as usize / 8..];
        key.push(bytes.len() as u8);
        key.extend_from_slice_copy(bytes);
    }
    key
}

/// An entry, and whether it opens a block.
pub fn entry_of<'p>((key, value): (&'p [u8], &'p [u8])) -> (bool, StreamEntry<'p>) {
    let number = |bytes: &[u8]| bytes[1..].iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
    let (ms, seq) = key.split_at(1 + usize::from(key[0]));
    (value[0] == 1, StreamEntry::with_own_names(StreamId { ms: number(ms), seq: number(seq) }, &value[1..]))
}

impl Paged {
    /// Begins with an empty map.
    pub fn new(pages: PageMap) -> Paged {
        Paged { pages, first: StreamId::MIN, last: StreamId::MIN }
    }

    pub(crate) fn put_head(&self, out: &mut Vec<u8>) {
        put_id(out, self.first);
        put_id(out, self.last);
    }

    pub(crate) fn from_head(head: &mut Reader<'_>, pages: PageMap) -> Result<Paged, Truncated> {
        Ok(Paged { pages, first: read_id(head)?, last: read_id(head)? })
    }

    /// Adds the entries of a block at the end.
    pub(super) fn push(&mut self, block: &Block) {
        if self.pages.is_empty() {
            self.first = block.first();
        }
        self.last = block.last();
        let mut value = Vec::new();
        for entry in block.entries() {
            value.clear();
            value.push(u8::from(entry.id == block.first()));
            put_varint(&mut value, entry.fields().len() as u64);
            entry.fields().flat_map(<[&[u8]; 2]>::from).for_each(|text| put_bytes(&mut value, text));
            self.pages.insert_at(self.pages.len(), &key_of(entry.id), [&value, &[]]);
        }
    }

    /// The entries from `start` to `end`, each with whether it opens a block. Reads no page if the range has none.
    pub(super) fn range(
        &self,
        start: StreamId,
        end: StreamId,
        is_reverse: bool,
    ) -> Option<Box<dyn Iterator<Item = (bool, StreamEntry<'_>)> + '_>> {
        if self.last < start || end < self.first {
            return None;
        }
        let from = key_of(if is_reverse { end } else { start });
        // The walk begins only when its first entry is wanted.
        let entries = std::iter::once(from).flat_map(move |from| self.pages.walk_from(&from, is_reverse)).map(entry_of);
        Some(Box::new(entries.take_while(move |(_, entry)| (start..=end).contains(&entry.id))))
    }

    /// The ranks of the entries from `start` to `end`.
    pub(super) fn ranks(&self, start: StreamId, end: StreamId) -> Range<usize> {
        let first = self.count_before(start);
        first..end.next().map_or(self.pages.len(), |next| self.count_before(next)).max(first)
    }

    /// Calls `visit` with the entries from `start` to `end`, as [`PageMap::visit`] does.
    pub(super) fn visit<B>(
        &self,
        (start, end): (StreamId, StreamId),
        is_reverse: bool,
        mut visit: impl FnMut(bool, StreamEntry<'_>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        if self.last < start || end < self.first {
            return ControlFlow::Continue(());
        }
        let flow = self.pages.visit_from(&key_of(if is_reverse { end } else { start }), is_reverse, |element| {
            let (opens, entry) = entry_of(element);
            if (start..=end).contains(&entry.id) {
                visit(opens, entry).map_break(Some)
            } else {
                ControlFlow::Break(None)
            }
        });
        flow.break_value().flatten().map_or(ControlFlow::Continue(()), ControlFlow::Break)
    }

    pub(super) fn find(&self, id: StreamId) -> Option<StreamEntry<'_>> {
        self.pages.find(&key_of(id)).map(|element| entry_of(element).1)
    }

    pub(super) fn contains(&self, id: StreamId) -> bool {
        self.pages.with_value(&key_of(id), |_| {}).is_some()
    }

    fn at(&self, rank: usize) -> Option<(bool, StreamEntry<'_>)> {
        self.pages.at(rank).map(entry_of)
    }

    fn count_before(&self, id: StreamId) -> usize {
        if id <= self.first {
            return 0;
        }
        let key = key_of(id);
        if self.last < id { self.pages.len() } else { self.pages.partition_point(|other| other < &key[..]) }
    }

    /// How many of these entries a trim removes from a stream of `total` entries, and the last of them. See
    /// [`super::Stream::trim_end`].
    pub(super) fn trimmed(&self, trim: Trim, approximate: bool, limit: u64, total: u64) -> (usize, Option<StreamId>) {
        let wanted_count = match trim {
            Trim::Length(most) => total.saturating_sub(most) as usize,
            Trim::Before(id) => self.count_before(id),
        };
        let mut count = wanted_count.min(if limit == 0 { usize::MAX } else { limit as usize });
        if self.pages.len() <= count {
            return (self.pages.len(), (!self.pages.is_empty()).then_some(self.last));
        }
        if approximate && 0 < count {
            count -= self.pages.walk(0..count + 1, true).map(entry_of).take_while(|(opens, _)| !opens).count();
        }
        (count, count.checked_sub(1).and_then(|rank| self.at(rank)).map(|(_, entry)| entry.id))
    }

    /// Removes all entries up to `through`. Returns how many.
    pub(super) fn trim(&mut self, through: StreamId) -> u64 {
        let count = through.next().map_or(self.pages.len(), |next| self.count_before(next));
        if 0 < count {
            self.pages.remove_ranks(0..count);
            self.open_block(0);
        }
        count as u64
    }

    /// Removes an entry. Returns whether it existed.
    pub(super) fn remove(&mut self, id: StreamId) -> bool {
        let rank = self.count_before(id);
        let Some((opens, _)) = self.at(rank).filter(|(_, entry)| entry.id == id) else { return false };
        self.pages.remove_ranks(rank..rank + 1);
        if opens {
            self.open_block(rank);
        }
        if id == self.last {
            self.last = rank.checked_sub(1).and_then(|rank| self.at(rank)).map_or(StreamId::MIN, |(_, entry)| entry.id);
        }
        true
    }

    /// Restores the invariants after pages were lost.
    pub(super) fn salvage(&mut self) {
        self.open_block(0);
        self.last = self.at(self.pages.len().saturating_sub(1)).map_or(StreamId::MIN, |(_, entry)| entry.id);
    }

    /// Makes an entry the first of its block, after those before it were removed.
    fn open_block(&mut self, rank: usize) {
        let Some((key, value)) = self.pages.at(rank) else { return };
        let (opens, StreamEntry { id, .. }) = entry_of((key, value));
        if !opens {
            let fields = value[1..].to_vec();
            self.pages.replace_at(rank, &key_of(id), [&[1], &fields]);
        }
        if rank == 0 {
            self.first = id;
        }
    }

    /// Requests the page with the entries next to `id`, unless these are all newer.
    pub(crate) fn load(&self, id: StreamId, load: &mut Load<'_>) {
        self.pages.load(self.pages.page_of(&key_of(id)).filter(|_| id <= self.last), load);
    }

    pub(crate) fn load_from(&self, id: StreamId, load: &mut Load<'_>) {
        self.pages.load_from(self.pages.page_of(&key_of(id)), load);
    }
}
