//! A string in pages, so that a change or a read of a few bytes needs only their page.
//!
//! ```text
//! key     index:u32, big-endian          of a block
//! value   the block, without the zeros at its end; a block of zeros is left out
//! head    length:varint                  in a checkpoint
//! ```

use crate::error::{ReadError, Stop};
use crate::pages::{Load, MapExcerpt, PageMap, catch_unreadable, ranks_between};
use std::collections::VecDeque;
use std::ops::{ControlFlow, Range};

/// Part of the disk format. A change writes at least one block.
const BLOCK_BYTES: usize = 256;
/// As many bytes as one step of an excerpt yields at most.
static ZEROS: [u8; 16 << 10] = [0; 16 << 10];

/// A string in pages.
#[derive(Clone)]
pub struct PagedBytes {
    pub(crate) pages: PageMap,
    pub(crate) length: usize,
}

fn key_of(offset: usize) -> [u8; 4] {
    ((offset / BLOCK_BYTES) as u32).to_be_bytes()
}

fn offset_of(key: &[u8]) -> usize {
    u32::from_be_bytes(key.try_into().expect("a page is read as it was written")) as usize * BLOCK_BYTES
}

impl PagedBytes {
    /// Fills an empty map.
    pub fn of(pages: PageMap, bytes: &[u8]) -> PagedBytes {
        let mut string = PagedBytes { pages, length: 0 };
        string.write(0, bytes);
        string
    }

    /// Its length.
    pub fn length(&self) -> usize {
        self.length
    }

    /// A copy of the bytes in `range`, as far as they exist.
    ///
    /// # Errors
    /// `Unreadable`.
    pub fn read(&self, range: Range<usize>) -> Result<Vec<u8>, Stop> {
        let mut bytes = Vec::new();
        catch_unreadable(|| self.append_to(range, &mut bytes))?;
        Ok(bytes)
    }

    /// As [`PagedBytes::read`]. A damaged page is left to the caller's [`catch_unreadable`].
    pub fn append_to(&self, range: Range<usize>, out: &mut Vec<u8>) {
        let (range, first) = (range.start..range.end.min(self.length), out.len());
        if range.is_empty() {
            return;
        }
        out.resize(first + range.len(), 0);
        let _ = self.pages.visit_from(&key_of(range.start), false, |(key, block)| {
            let offset = offset_of(key);
            let (start, end) = (offset.max(range.start), (offset + block.len()).min(range.end));
            if start < end {
                out[first + start - range.start..][..end - start].copy_from_slice(&block[start - offset..end - offset]);
            }
            if offset + BLOCK_BYTES < range.end { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
    }

    /// Overwrites bytes from `offset` on. The string grows with zeros if needed.
    pub fn write(&mut self, mut offset: usize, mut bytes: &[u8]) {
        self.length = self.length.max(offset + bytes.len());
        while !bytes.is_empty() {
            let (key, at, mut whole) = (key_of(offset), offset % BLOCK_BYTES, [0; BLOCK_BYTES]);
            let (part, rest) = bytes.split_at(bytes.len().min(BLOCK_BYTES - at));
            if part.len() < BLOCK_BYTES {
                self.pages.with_value(&key, |old| whole.iter_mut().zip(old).for_each(|(byte, old)| *byte = *old));
            }
            whole[at..at + part.len()].copy_from_slice(part);
            match whole.iter().rposition(|byte| *byte != 0) {
                Some(last) => _ = self.pages.set(&key, [&whole[..=last], &[]]),
                None => _ = self.pages.remove(&key),
            }
            (offset, bytes) = (offset + part.len(), rest);
        }
    }

    /// The blocks for `range`, and the cursor that turns them into its bytes. Reads no page.
    pub fn excerpt(&self, range: Range<usize>) -> (MapExcerpt, ByteCursor) {
        let ranks = self.pages.ranks_of_pages(&key_of(range.start), &key_of(range.end));
        (MapExcerpt::of(&self.pages, ranks, false), ByteCursor { range, blocks: VecDeque::new() })
    }

    /// Requests the pages for the bytes from `first` through `last`, which may be beyond the end.
    pub(crate) fn load(&self, first: i64, last: i64, load: &mut Load<'_>) {
        let range = ranks_between(first, last, self.length.max(last.max(0) as usize + 1));
        if !range.is_empty() {
            self.pages.load_keys(&key_of(range.start), &key_of(range.end - 1), load);
        }
    }
}

/// The bytes of an excerpt that are left.
pub struct ByteCursor {
    range: Range<usize>,
    /// The offsets and bytes of the blocks that are left of the last page.
    blocks: VecDeque<(usize, Vec<u8>)>,
}

impl ByteCursor {
    /// Whether all its bytes were read.
    pub fn is_empty(&self) -> bool {
        self.range.is_empty()
    }

    /// Calls `each` with the bytes of the next page, or with some of the zeros before or in it.
    pub fn read_next(&mut self, pages: &mut MapExcerpt, mut each: impl FnMut(&[u8])) -> Result<(), ReadError> {
        if self.blocks.is_empty() && !pages.is_empty() {
            return pages.read_next(|(key, block)| self.blocks.push_back((offset_of(key), block.to_vec())));
        }
        let end = self.range.end.min(self.range.start + ZEROS.len());
        while self.range.start < end && (!self.blocks.is_empty() || pages.is_empty()) {
            let start = self.range.start;
            let bytes = match self.blocks.front() {
                Some((offset, block)) if offset + block.len() <= start => {
                    self.blocks.pop_front();
                    continue;
                }
                Some((offset, block)) if *offset <= start => &block[start - offset..],
                next => &ZEROS[..next.map_or(end, |(offset, _)| end.min(*offset)) - start],
            };
            let bytes = &bytes[..bytes.len().min(end - start)];
            each(bytes);
            self.range.start += bytes.len();
        }
        Ok(())
    }
}

impl PartialEq for PagedBytes {
    fn eq(&self, other: &PagedBytes) -> bool {
        self.read(0..self.length) == other.read(0..other.length)
    }
}

impl std::fmt::Debug for PagedBytes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "PagedBytes({} bytes)", self.length)
    }
}
