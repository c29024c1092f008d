//! The entries of a stream: blocks in the order of their ids. Only the last one grows.
//!
//! ```text
//! paged    the oldest entries               only after memory was short; a sealed block then moves there
//! sealed   first id ► block … block        trimmed to their size
//! tail     block                            grows; empty when all its entries were removed, or its large entry is paged
//! ```
//!
//! Deliberately not here: when a block is full. The caller says whether an entry opens a new block, and the journal
//! keeps that. So a replay makes the same blocks, and `XTRIM ~`, which removes whole blocks, removes the same ones.
//!
//! Invariants:
//! - Ids ascend through all blocks, and no sealed block is empty.
//! - A sealed block's key is at most its first entry's id, and above the last id of the block before.
//! - `count` is the number of entries in all blocks, without the paged ones; `block_bytes` is the sum over the sealed blocks.

use super::block::{Block, StreamEntry};
use super::id::StreamId;
use super::paged::Paged;
use base::codec::put_varint;
use base::{Reader, Truncated};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// Heap bytes of a block in the ordered index: its id and the block, in nodes that are half full when blocks are added
/// in order.
const INDEXED_BYTES: usize = 2 * (size_of::<StreamId>() + size_of::<Block>());
/// Up to this size, the tail's buffer is reused for the next block.
const TAIL_KEPT_BYTES_MAX: usize = 16 << 10;
/// An entry of this size stays alone in its block, so that the block can move into pages while it is the tail.
const LARGE_ENTRY_BYTES: usize = 16 << 10;

#[inline]
fn is_one_large_entry(block: &Block) -> bool {
    LARGE_ENTRY_BYTES <= block.len() && block.count() == 1
}

/// The entries of a stream: the sealed blocks, ordered by id, and the tail block that grows.
#[derive(Default)]
pub(super) struct Log {
    pub paged: Option<Box<Paged>>,
    sealed: BTreeMap<StreamId, Block>,
    tail: Block,
    count: u64,
    block_bytes: usize,
}

/// Entries that an effect removes from blocks, with the key of their sealed block, or `None` for the tail.
pub(super) struct SavedEntries(Box<[(Option<StreamId>, Block)]>);

impl SavedEntries {
    pub fn heap_bytes(&self) -> usize {
        size_of_val(&*self.0) + self.0.iter().map(|(_, block)| block.heap_bytes()).sum::<usize>()
    }
}

/// How much a trim removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trim {
    /// Keep this many entries.
    Length(u64),
    /// Remove entries below this id.
    Before(StreamId),
}

impl Log {
    pub fn len(&self) -> u64 {
        self.count + self.paged.as_ref().map_or(0, |paged| paged.pages.len() as u64)
    }

    /// The number of blocks. Of paged entries, each page counts as one.
    pub fn block_count(&self) -> usize {
        self.resident_block_count() + self.paged.as_ref().map_or(0, |paged| paged.pages.page_count())
    }

    fn resident_block_count(&self) -> usize {
        self.sealed.len() + usize::from(!self.tail.is_empty())
    }

    /// The paged entries, unless there are none.
    #[inline]
    pub fn older(&self) -> Option<&Paged> {
        self.paged.as_deref().filter(|paged| !paged.pages.is_empty())
    }

    /// Moves about `bytes_max` of the sealed blocks into pages, if the log is paged. Returns whether more is left.
    pub fn move_to_pages(&mut self, bytes_max: usize) -> bool {
        let Some(paged) = &mut self.paged else { return false };
        let full_bytes = paged.pages.data_bytes().saturating_add(bytes_max);
        while paged.pages.data_bytes() < full_bytes {
            let Some((_, block)) = self.sealed.pop_first() else { break };
            paged.push(&block);
            self.count -= u64::from(block.count());
            self.block_bytes -= block.heap_bytes();
        }
        if self.sealed.is_empty() && is_one_large_entry(&self.tail) {
            paged.push(&std::mem::take(&mut self.tail));
            self.count -= 1;
        }
        !self.sealed.is_empty()
    }

    /// Whether the next entry must open a block, because the last block may be in pages on another node.
    #[inline]
    pub fn is_tail_closed(&self) -> bool {
        if self.tail.is_empty() { self.older().is_some() } else { is_one_large_entry(&self.tail) }
    }

    /// Heap bytes. The index is estimated by the number of blocks.
    pub fn bytes(&self) -> usize {
        let paged_bytes = self.paged.as_ref().map_or(0, |paged| size_of::<Paged>() + paged.pages.bytes());
        self.block_bytes + self.tail.heap_bytes() + self.sealed.len() * INDEXED_BYTES + paged_bytes
    }

    /// The blocks, in order.
    fn blocks(&self) -> impl DoubleEndedIterator<Item = &Block> {
        self.sealed.values().chain(Some(&self.tail).filter(|tail| !tail.is_empty()))
    }

    /// Id of the first entry.
    pub fn first(&self) -> Option<StreamId> {
        self.older().map(|paged| paged.first).or_else(|| self.blocks().next().map(Block::first))
    }

    /// Id of the last entry.
    pub fn last(&self) -> Option<StreamId> {
        self.blocks().next_back().map(Block::last).or_else(|| Some(self.older()?.last))
    }

    /// Bytes and entries of the block that the next entry would be added to. Zeros if it would open a block anyway.
    pub fn tail_fill(&self) -> (usize, u32) {
        if self.tail.is_empty() { (0, 0) } else { (self.tail.len(), self.tail.count()) }
    }

    /// Adds an entry at the end, in a new block if it `opens` one.
    pub fn push<'f>(
        &mut self,
        id: StreamId,
        opens: bool,
        fields: impl ExactSizeIterator<Item = (&'f [u8], &'f [u8])> + Clone,
    ) {
        if opens && !self.tail.is_empty() {
            let key = self.tail.first();
            let sealed = self.tail.seal(TAIL_KEPT_BYTES_MAX);
            self.block_bytes += sealed.heap_bytes();
            let before = self.sealed.insert(key, sealed);
            assert!(before.is_none(), "blocks do not overlap");
            if self.sealed.len() == 1 {
                self.move_to_pages(usize::MAX);
            }
        }
        self.tail.push(id, fields);
        self.count += 1;
        if self.sealed.is_empty() && is_one_large_entry(&self.tail) {
            self.move_to_pages(usize::MAX);
        }
    }

    /// Key of the sealed block that may hold `id`.
    fn key_before(&self, id: StreamId) -> StreamId {
        self.sealed.range(..=id).next_back().map_or(StreamId::MIN, |(key, _)| *key)
    }

    /// Entries from `start` to `end`, both included.
    pub fn range(&self, start: StreamId, end: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        self.range_opening(start, end).map(|(_, entry)| entry)
    }

    /// As [`Log::range_opening`], without the paged entries.
    pub fn unpaged(&self, start: StreamId, end: StreamId) -> impl Iterator<Item = (bool, StreamEntry<'_>)> {
        let sealed = self.sealed.range(self.key_before(start)..).map(|(_, block)| block);
        let tail = Some(&self.tail).filter(|tail| !tail.is_empty());
        let blocks = sealed.chain(tail).skip_while(move |block| block.last() < start);
        let entries = blocks
            .take_while(move |block| block.first() <= end)
            .flat_map(|block| block.entries().map(|entry| (entry.id == block.first(), entry)));
        entries.skip_while(move |(_, entry)| entry.id < start).take_while(move |(_, entry)| entry.id <= end)
    }

    /// As [`Log::range`], and whether each entry is the first of its block.
    pub fn range_opening(&self, start: StreamId, end: StreamId) -> impl Iterator<Item = (bool, StreamEntry<'_>)> {
        let mut entries = self.unpaged(start, end);
        let mut older = self.older().and_then(|paged| paged.range(start, end, false));
        std::iter::from_fn(move || {
            let paged = older.as_mut().and_then(Iterator::next);
            paged.or_else(|| {
                older = None;
                entries.next()
            })
        })
    }

    /// The unpaged entries from `end` down to `start`.
    ///
    /// # Cost
    /// Walks a whole block before it returns the block's last entry.
    pub fn unpaged_back(&self, start: StreamId, end: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        let sealed = self.sealed.range(..=end).rev().map(|(_, block)| block);
        let tail = Some(&self.tail).filter(|tail| !tail.is_empty() && tail.first() <= end);
        let blocks = tail.into_iter().chain(sealed).take_while(move |block| start <= block.last());
        let entries = blocks.flat_map(|block| block.entries().collect::<Vec<_>>().into_iter().rev());
        entries.skip_while(move |entry| end < entry.id).take_while(move |entry| start <= entry.id)
    }

    /// As [`Log::range`], in reverse order.
    pub fn range_back(&self, start: StreamId, end: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        let older = self.older().and_then(|paged| paged.range(start, end, true)).into_iter().flatten();
        self.unpaged_back(start, end).chain(older.map(|(_, entry)| entry))
    }

    /// Whether only the last block is outside the pages.
    pub fn is_all_paged(&self) -> bool {
        self.paged.is_some() && self.sealed.is_empty()
    }

    /// The last id that a trim removes; `None` if it removes nothing. An `approximate` trim removes whole blocks only,
    /// and at most `limit` entries in all, unless `limit` is 0.
    pub fn trim_end(&self, trim: Trim, approximate: bool, limit: u64) -> Option<StreamId> {
        let (paged_count, mut end) =
            self.older().map_or((0, None), |paged| paged.trimmed(trim, approximate, limit, self.len()));
        let (mut left_count, mut taken_count) = (self.count, paged_count as u64);
        if taken_count + left_count < self.len() {
            return end;
        }
        for block in self.blocks() {
            let count = u64::from(block.count());
            if matches!(trim, Trim::Length(most) if left_count <= most) || (limit != 0 && limit < taken_count + count) {
                break;
            }
            let is_whole = match trim {
                Trim::Length(most) => most <= left_count - count,
                Trim::Before(id) => block.last() < id,
            };
            if is_whole {
                end = Some(block.last());
                (left_count, taken_count) = (left_count - count, taken_count + count);
                continue;
            }
            if !approximate {
                let ids = block.entries().map(|entry| entry.id);
                let taken = match trim {
                    Trim::Length(most) => ids.take((left_count - most) as usize).last(),
                    Trim::Before(before) => ids.take_while(|id| *id < before).last(),
                };
                end = taken.or(end);
            }
            break;
        }
        end
    }

    /// Removes all entries up to `through`. Returns how many.
    ///
    /// # Cost
    /// A step for each block, and a walk over the removed entries of the last.
    pub fn trim(&mut self, through: StreamId) -> u64 {
        let (before, paged_count) = (self.count, self.paged.as_mut().map_or(0, |paged| paged.trim(through)));
        while let Some(mut first) = self.sealed.first_entry() {
            let block = first.get_mut();
            if through < block.first() {
                break;
            }
            self.block_bytes -= block.heap_bytes();
            if through < block.last() {
                self.count -= u64::from(block.drop_front(through));
                shrink_if_sparse(block);
                self.block_bytes += block.heap_bytes();
                break;
            }
            self.count -= u64::from(block.count());
            first.remove();
        }
        if !self.tail.is_empty() && self.tail.first() <= through {
            if through < self.tail.last() {
                self.count -= u64::from(self.tail.drop_front(through));
            } else {
                self.count -= u64::from(self.tail.count());
                self.tail = Block::default();
            }
        }
        before - self.count + paged_count
    }

    /// Removes an entry. Returns whether it existed.
    ///
    /// # Cost
    /// A search, and a move within the entry's block.
    pub fn remove(&mut self, id: StreamId) -> bool {
        if let Some(paged) = self.paged.as_mut().filter(|paged| !paged.pages.is_empty() && id <= paged.last) {
            return paged.remove(id);
        }
        let removed = if !self.tail.is_empty() && self.tail.first() <= id {
            remove_from(&mut self.tail, id)
        } else {
            self.remove_sealed(id)
        };
        self.count -= u64::from(removed);
        removed
    }

    fn remove_sealed(&mut self, id: StreamId) -> bool {
        let key = self.key_before(id);
        let Some(block) = self.sealed.get_mut(&key) else { return false };
        self.block_bytes -= block.heap_bytes();
        let removed = remove_from(block, id);
        if block.is_empty() {
            self.sealed.remove(&key);
        } else {
            shrink_if_sparse(block);
            self.block_bytes += block.heap_bytes();
        }
        removed
    }

    /// Undoes the last [`Log::push`], if that has moved nothing into pages.
    pub fn pop(&mut self, id: StreamId, has_sealed: bool) {
        self.remove(id);
        if has_sealed {
            self.tail = self.sealed.pop_last().expect("the push has sealed it").1;
            self.block_bytes -= self.tail.heap_bytes();
        }
    }

    /// A copy of the last block.
    pub fn save_tail(&self) -> Block {
        self.tail.clone()
    }

    /// Replaces the last block with its copy.
    pub fn restore_tail(&mut self, tail: Block) {
        self.count = self.count + u64::from(tail.count()) - u64::from(self.tail.count());
        self.tail = tail;
    }

    /// Copies the entries from each start to its end, as far as they are in the block of that end.
    pub fn save_entries(&self, ranges: impl Iterator<Item = (StreamId, StreamId)>) -> SavedEntries {
        let mut saved: Vec<(Option<StreamId>, Block)> = Vec::with_capacity(1);
        for (start, end) in ranges {
            let tail = (!self.tail.is_empty() && self.tail.first() <= end).then_some((None, &self.tail));
            let sealed = || self.sealed.range(..=end).next_back().map(|(key, block)| (Some(*key), block));
            let Some((key, block)) = tail.or_else(sealed) else { continue };
            for entry in block.entries().skip_while(|entry| entry.id < start).take_while(|entry| entry.id <= end) {
                if saved.last().is_none_or(|(other, copy)| *other != key || entry.id <= copy.last()) {
                    saved.push((key, Block::default()));
                }
                saved.last_mut().expect("it has a block for the entry").1.push(entry.id, entry.fields());
            }
        }
        SavedEntries(saved.into())
    }

    /// Removes and returns the sealed blocks that end at or before `through`, if there are any.
    pub fn detach(&mut self, through: StreamId) -> Option<SavedEntries> {
        let mut sealed = Vec::new();
        while let Some(first) = self.sealed.first_entry().filter(|first| first.get().last() <= through) {
            let (key, block) = first.remove_entry();
            self.count -= u64::from(block.count());
            self.block_bytes -= block.heap_bytes();
            sealed.push((Some(key), block));
        }
        (!sealed.is_empty()).then(|| SavedEntries(sealed.into()))
    }

    /// Puts saved entries back into their blocks.
    pub fn restore_entries(&mut self, saved: SavedEntries) {
        for (key, entries) in saved.0 {
            let block = key.map_or(&mut self.tail, |key| self.sealed.entry(key).or_default());
            let (count, bytes) = (block.count(), block.heap_bytes());
            block.merge(entries);
            self.count += u64::from(block.count() - count);
            if key.is_some() {
                self.block_bytes = self.block_bytes + block.heap_bytes() - bytes;
            }
        }
    }

    /// Appends the image: `block_count:varint block*`. The paged entries are part of it only `with_pages`.
    pub fn encode(&self, with_pages: bool, out: &mut Vec<u8>) {
        let mut older = Log::default();
        if let Some(paged) = self.older().filter(|_| with_pages) {
            let _ = paged.visit::<()>((paged.first, paged.last), false, |opens, entry| {
                older.push(entry.id, opens, entry.fields());
                ControlFlow::Continue(())
            });
        }
        put_varint(out, (older.resident_block_count() + self.resident_block_count()) as u64);
        older.blocks().for_each(|block| block.encode(out));
        self.blocks().for_each(|block| block.encode(out));
    }

    /// Rebuilds the log from its image, with the same blocks. Safe for untrusted input.
    ///
    /// # Errors
    /// The bytes are not blocks of ascending entries.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Log, Truncated> {
        let mut log = Log::default();
        for _ in 0..reader.varint()? {
            let block = Block::decode(reader)?;
            if log.last().is_some_and(|last| block.first() <= last) {
                return Err(Truncated);
            }
            log.count += u64::from(block.count());
            let sealed = std::mem::replace(&mut log.tail, block);
            if !sealed.is_empty() {
                log.block_bytes += sealed.heap_bytes();
                log.sealed.insert(sealed.first(), sealed);
            }
        }
        Ok(log)
    }
}

/// Removes an entry from a sealed block, and the block if it has no other entry.
fn remove_from(block: &mut Block, id: StreamId) -> bool {
    if block.count() > 1 {
        return block.remove(id);
    }
    let is_there = block.first() == id;
    if is_there {
        *block = Block::default();
    }
    is_there
}

/// Frees memory once a quarter of it is unused.
fn shrink_if_sparse(block: &mut Block) {
    if block.len() < block.heap_bytes() / 4 * 3 {
        block.shrink();
    }
}
