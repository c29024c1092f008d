//! A Bloom filter: its shape, and its bits in blocks.
//!
//! ```text
//! pages: the first blocks, if it is paged │ rest: the others
//! image             header:bytes block:bytes…
//! element of a page index:u32 block                    the value of an empty key
//! ```
//! Deliberately not here: dimensions and hashing (the crate `bloom`).
//!
//! Invariants: the blocks cover the shape. No block ends with a zero byte, so a new layer takes almost no memory.

use crate::effect::FilterChange;
use crate::pages::{Load, PageMap, Reach, ranks_between};
use base::codec::put_bytes;
use base::{Reader, Truncated};
use bloom::{Filter, ItemHash, Shape};
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::ops::{ControlFlow, Range};

/// Part of the disk format. Six blocks fill a page.
pub const BLOCK_BYTES: usize = 1000;
const INDEX_BYTES: usize = size_of::<u32>();

/// A Bloom filter.
#[derive(Clone, Default)]
pub struct BloomFilter {
    shape: Shape,
    /// Its first blocks, if it is paged.
    pub pages: Option<Box<PageMap>>,
    rest: VecDeque<Box<[u8]>>,
    rest_bytes: usize,
}

/// What an unpaged filter had before an effect: its shape, and some bytes with their offsets.
pub struct SavedBits {
    shape: Shape,
    bytes: Vec<(usize, SmallVec<u8, 1>)>,
}

impl SavedBits {
    /// About the bytes that were allocated for it.
    pub fn bytes(&self) -> usize {
        let saved_bytes: usize = self.bytes.iter().map(|saved| size_of_val(saved) + saved.1.len()).sum();
        size_of::<Self>() + size_of_val(&self.shape.layers[..]) + saved_bytes
    }
}

/// The block, the byte in it, and the mask of a bit.
fn locate(position: u64) -> (usize, usize, u8) {
    let offset = (position / 8) as usize;
    (offset / BLOCK_BYTES, offset % BLOCK_BYTES, 1 << (position % 8))
}

fn block_of(element: &[u8]) -> &[u8] {
    element.get(INDEX_BYTES..).unwrap_or_default()
}

fn insert_block(pages: &mut PageMap, index: usize, block: &[u8]) {
    pages.insert_at(index, &[], [&(index as u32).to_le_bytes(), block]);
}

impl BloomFilter {
    /// Its layers and counters.
    pub fn shape(&self) -> &Shape {
        &self.shape
    }

    /// Heap bytes, without resident pages.
    pub fn heap_bytes(&self) -> usize {
        let directory_bytes = self.pages.as_ref().map_or(0, |pages| size_of::<PageMap>() + pages.bytes());
        let rest_bytes = self.rest.capacity() * size_of::<Box<[u8]>>() + self.rest_bytes;
        size_of::<Self>() + size_of_val(&self.shape.layers[..]) + directory_bytes + rest_bytes
    }

    fn paged_count(&self) -> usize {
        self.pages.as_ref().map_or(0, |pages| pages.len())
    }

    /// The number of its blocks.
    pub fn block_count(&self) -> usize {
        self.paged_count() + self.rest.len()
    }

    fn needed_count(&self) -> usize {
        (self.shape.bytes() as usize).div_ceil(BLOCK_BYTES)
    }

    fn with_block<R: Default>(&self, index: usize, read: impl FnOnce(&[u8]) -> R) -> R {
        match self.pages.as_ref().filter(|pages| index < pages.len()) {
            Some(pages) => pages.with_rank(index, |(_, element)| read(block_of(element))),
            // A block is missing only if the page for it could not be read.
            None => self.rest.get(index - self.paged_count()).map(|block| read(block)),
        }
        .unwrap_or_default()
    }

    fn byte_at(&self, position: u64) -> u8 {
        let (index, at, _) = locate(position);
        self.with_block(index, |block| block.get(at).copied().unwrap_or(0))
    }

    /// Calls `visit` with each block from `first` on, until it breaks. Keeps only a few of the pages that it reads.
    pub fn walk(&self, first: usize, mut visit: impl FnMut(&[u8]) -> ControlFlow<()>) {
        let count = self.paged_count();
        let mut paged =
            |pages: &PageMap| pages.visit(first.min(count)..count, false, |(_, element)| visit(block_of(element)));
        if self.pages.as_ref().is_none_or(|pages| paged(pages).is_continue()) {
            _ = self.rest.iter().skip(first.saturating_sub(count)).try_for_each(|block| visit(block));
        }
    }

    fn change_block(&mut self, index: usize, change: impl FnOnce(&mut [u8; BLOCK_BYTES])) {
        let (mut whole, paged_count) = ([0; BLOCK_BYTES], self.paged_count());
        self.with_block(index, |old| whole.iter_mut().zip(old).for_each(|(byte, old)| *byte = *old));
        change(&mut whole);
        let new = &whole[..whole.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)];
        if let Some(pages) = self.pages.as_mut().filter(|_| index < paged_count) {
            pages.replace_at(index, &[], [&(index as u32).to_le_bytes(), new]);
        } else if let Some(block) = self.rest.get_mut(index - paged_count) {
            let old = std::mem::replace(block, new.into());
            self.rest_bytes = self.rest_bytes + new.len() - old.len();
        }
    }

    fn is_set(&self, position: u64) -> bool {
        self.byte_at(position) & locate(position).2 != 0
    }

    /// Whether the item was probably added.
    pub fn contains(&self, item: ItemHash) -> bool {
        self.shape.positions(item).any(|mut layer| layer.all(|position| self.is_set(position)))
    }

    /// Adds an item to the last layer, and counts it.
    pub fn add(&mut self, item: ItemHash) {
        let positions = self.shape.positions(item).next();
        for position in positions.into_iter().flatten() {
            let (index, at, mask) = locate(position);
            if let Some(byte) =
                index.checked_sub(self.paged_count()).and_then(|index| self.rest.get_mut(index)?.get_mut(at))
            {
                *byte |= mask;
            } else if !self.is_set(position) {
                self.change_block(index, |block| block[at] |= mask);
            }
        }
        if let Some(last) = self.shape.layers.last_mut() {
            last.item_count += 1;
        }
    }

    /// Sets the shape, unless it is smaller. New bits are zero.
    pub fn reshape(&mut self, shape: Shape) {
        if self.shape.bytes() <= shape.bytes() {
            self.shape = shape;
        }
        let new = self.block_count()..self.needed_count();
        match self.pages.as_mut().filter(|_| self.rest.is_empty()) {
            Some(pages) => new.for_each(|index| insert_block(pages, index, &[])),
            None => self.rest.extend(new.map(|_| Box::default())),
        }
    }

    /// Overwrites bytes. Those beyond the end are ignored.
    pub fn write(&mut self, mut offset: usize, bytes: &[u8]) {
        let mut rest = &bytes[..bytes.len().min((self.shape.bytes() as usize).saturating_sub(offset))];
        while !rest.is_empty() {
            let at = offset % BLOCK_BYTES;
            let (part, after) = rest.split_at(rest.len().min(BLOCK_BYTES - at));
            self.change_block(offset / BLOCK_BYTES, |block| block[at..at + part.len()].copy_from_slice(part));
            (offset, rest) = (offset + part.len(), after);
        }
    }

    /// Saves what `change` is about to change in an unpaged filter.
    pub fn save(&self, change: FilterChange<'_>) -> SavedBits {
        let byte_at = |position: u64| ((position / 8) as usize, SmallVec::from([self.byte_at(position)]));
        let bytes = match change {
            FilterChange::Shape(_) => Vec::new(),
            FilterChange::Add(item) => self.shape.positions(item).next().into_iter().flatten().map(byte_at).collect(),
            FilterChange::Write(offset, bytes) => {
                vec![(offset as usize, self.read(offset as usize..offset as usize + bytes.len())[..].into())]
            }
        };
        SavedBits { shape: self.shape.clone(), bytes }
    }

    /// Undoes the effect for which `saved` was made. All later ones must be undone.
    pub fn restore(&mut self, saved: SavedBits) {
        for (offset, bytes) in saved.bytes {
            self.write(offset, &bytes);
        }
        self.shape = saved.shape;
        self.rest.truncate(self.needed_count());
    }

    /// Copies bytes.
    pub fn read(&self, range: Range<usize>) -> Vec<u8> {
        let (skipped, mut out) = (range.start % BLOCK_BYTES, Vec::with_capacity(range.len() + 2 * BLOCK_BYTES));
        self.walk(range.start / BLOCK_BYTES, |block| {
            let end = out.len() + BLOCK_BYTES;
            out.extend_from_slice(block);
            out.resize(end, 0);
            if end < skipped + range.len() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        out.resize(skipped + range.len(), 0);
        out.drain(..skipped);
        out
    }

    /// A copy of all of it.
    pub fn to_filter(&self) -> Filter {
        Filter { shape: self.shape.clone(), bits: self.read(0..self.shape.bytes() as usize) }
    }

    /// The reverse of [`BloomFilter::to_filter`].
    pub fn from_filter(Filter { shape, bits }: Filter) -> BloomFilter {
        let mut filter = BloomFilter::default();
        filter.reshape(shape);
        filter.write(0, &bits);
        filter
    }

    /// Appends its image.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, &self.shape.encode());
        self.walk(0, |block| {
            put_bytes(out, block);
            ControlFlow::Continue(())
        });
    }

    pub(crate) fn decode(image: &[u8]) -> Result<BloomFilter, Truncated> {
        let mut reader = Reader::new(image);
        let mut filter = BloomFilter { shape: Shape::decode(reader.bytes()?)?, ..BloomFilter::default() };
        for _ in 0..filter.needed_count() {
            let block = reader.bytes()?;
            if BLOCK_BYTES < block.len() || block.ends_with(&[0]) {
                return Err(Truncated);
            }
            filter.rest.push_back(block.into());
            filter.rest_bytes += block.len();
        }
        if reader.is_empty() { Ok(filter) } else { Err(Truncated) }
    }

    /// Rebuilds a paged filter.
    pub(crate) fn from_head(header: &[u8], pages: PageMap) -> Result<BloomFilter, Truncated> {
        let filter =
            BloomFilter { shape: Shape::decode(header)?, pages: Some(Box::new(pages)), ..BloomFilter::default() };
        if filter.block_count() == filter.needed_count() { Ok(filter) } else { Err(Truncated) }
    }

    /// Moves about `bytes_max` into its pages. Returns whether more is left.
    pub(crate) fn move_to_pages(&mut self, bytes_max: usize) -> bool {
        let Some(pages) = &mut self.pages else { return false };
        let full_bytes = pages.data_bytes().saturating_add(bytes_max);
        while let Some(block) = self.rest.pop_front() {
            let index = pages.len();
            insert_block(pages, index, &block);
            self.rest_bytes -= block.len();
            if full_bytes <= pages.data_bytes() {
                return true;
            }
        }
        self.rest.shrink_to_fit();
        false
    }

    /// Sets all bits of the blocks whose pages were lost. So the filter still contains every item that was added.
    pub(crate) fn salvage(&mut self) {
        let (count, bytes) = (self.needed_count(), self.shape.bytes() as usize);
        let Some(pages) = &mut self.pages else { return };
        let kept = pages.select(|(_, element)| element.first_chunk().map(|index| u32::from_le_bytes(*index) as usize));
        for index in (0..count).filter(|index| kept.binary_search(index).is_err()) {
            insert_block(pages, index, &[u8::MAX; BLOCK_BYTES][..BLOCK_BYTES.min(bytes - index * BLOCK_BYTES)]);
        }
    }

    /// Requests the pages that `reach` needs. Indexes are those of blocks.
    pub(crate) fn load(&self, reach: Reach<'_>, load: &mut Load<'_>) {
        let Some(pages) = &self.pages else { return };
        let (item, is_added) = match reach {
            Reach::Name(item) => (ItemHash::of(item), false),
            Reach::Ranked(item) => (ItemHash::of(item), true),
            Reach::Hashed(item) => (item, true),
            Reach::Indexes(first, last) => {
                return pages.load_ranks(ranks_between(first, last, self.block_count()), load);
            }
            _ => return,
        };
        let layer_count = if matches!(reach, Reach::Hashed(_)) { 1 } else { usize::MAX };
        for (age, layer) in self.shape.positions(item).take(layer_count).enumerate() {
            for position in layer {
                let index = locate(position).0;
                let is_resident = pages.len() <= index || load(pages, pages.locate(index).0);
                // A lookup leaves a layer at its first clear bit, which is the second on average.
                if !(is_added && age == 0 || is_resident && self.is_set(position)) {
                    break;
                }
            }
        }
    }
}

/// Compares the bits, whatever the form.
impl PartialEq for BloomFilter {
    fn eq(&self, other: &Self) -> bool {
        self.to_filter() == other.to_filter()
    }
}

impl std::fmt::Debug for BloomFilter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} \"{}\"", self.shape, self.to_filter().bits.escape_ascii())
    }
}
