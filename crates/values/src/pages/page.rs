//! A page: consecutive elements of a map in one buffer. An element has a key and a value, and either may be empty.
//!
//! ```text
//! element   key_bytes:varint value_bytes:varint key value
//! change    index:varint 0:varint element, which is inserted; or index:varint count:varint, which are removed
//! ```
//! A record does not name its collection. Only a directory knows what a page belongs to.
//!
//! Deliberately not here: the order of the elements. The map chooses their indexes.

use super::footprint::{Retained, block_bytes, page_capacity};
use super::record::{DELTA_MARK, WHOLE_MARK};
use base::codec::put_varint;
use base::{Reader, Truncated};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// A page is written whole once its changes exceed this part of it.
const CHANGES_DIVISOR: usize = 4;

/// A key and its value.
pub(crate) type Element<'p> = (&'p [u8], &'p [u8]);

/// Consecutive elements of a map.
#[derive(Default)]
pub(crate) struct Page {
    data: Vec<u8>,
    /// The offset of each element in `data`.
    starts: Vec<u32>,
    /// Its changes since it was written whole, while they are few.
    changes: Option<Vec<u8>>,
    /// Whether it was used since the eviction last passed it.
    is_used: AtomicBool,
    retained: Retained,
}

impl Clone for Page {
    fn clone(&self) -> Page {
        Page { changes: self.changes.clone(), ..self.part(0..self.len()) }
    }
}

fn read_element<'p>(reader: &mut Reader<'p>) -> Result<Element<'p>, Truncated> {
    let (key_bytes, value_bytes) = (reader.varint()? as usize, reader.varint()? as usize);
    Ok((reader.take(key_bytes)?, reader.take(value_bytes)?))
}

fn varint_bytes(value: usize) -> usize {
    (value | 1).ilog2() as usize / 7 + 1
}

/// A copy whose capacity is its whole block.
fn copy_of(bytes: &[u8]) -> Vec<u8> {
    let mut copy = Vec::with_capacity(page_capacity(bytes.len()));
    copy.extend_from_slice(bytes);
    copy
}

impl Page {
    /// The number of elements.
    pub fn len(&self) -> usize {
        self.starts.len()
    }

    /// The bytes of its elements, with their lengths.
    pub fn data_bytes(&self) -> usize {
        self.data.len()
    }

    /// Heap bytes, with those of the `Arc` around it. A sixteenth is added for the gaps that the allocator leaves.
    pub fn heap_bytes(&self) -> usize {
        let data_bytes =
            self.data.capacity() + self.data.capacity() / 16 + self.changes.as_ref().map_or(0, Vec::capacity);
        2 * size_of::<usize>() + size_of::<Page>() + data_bytes + self.starts.capacity() * size_of::<u32>()
    }

    /// Whether a snapshot has it, too. Its branch must not be shared.
    pub fn is_shared(self: &Arc<Self>) -> bool {
        1 < Arc::strong_count(self)
    }

    /// Drops a page that has left its map. It counts in `bytes` as long as a snapshot has it.
    pub fn release(self: Arc<Self>, bytes: &Arc<AtomicUsize>) {
        if self.is_shared() {
            self.retained.count(self.heap_bytes(), bytes);
        }
    }

    /// Whether it has left its map while a snapshot had it.
    pub fn is_released(&self) -> bool {
        self.retained.is_counted()
    }

    /// Protects the page from the next round of eviction.
    pub fn mark_used(&self) {
        self.is_used.store(true, Ordering::Relaxed);
    }

    /// Whether it was used since the last call.
    pub fn take_used(&self) -> bool {
        self.is_used.swap(false, Ordering::Relaxed)
    }

    fn element_at(&self, start: u32) -> Element<'_> {
        read_element(&mut Reader::new(&self.data[start as usize..])).expect("a page is read as it was written")
    }

    /// The element with this index.
    pub fn at(&self, index: usize) -> Element<'_> {
        self.element_at(self.starts[index])
    }

    /// The number of leading elements whose keys satisfy `is_before`.
    pub fn partition_point(&self, is_before: impl Fn(&[u8]) -> bool) -> usize {
        self.starts.partition_point(|start| is_before(self.element_at(*start).0))
    }

    /// The index of `key`, or the index at which it belongs.
    pub fn search(&self, key: &[u8]) -> Result<usize, usize> {
        self.starts.binary_search_by(|start| self.element_at(*start).0.cmp(key))
    }

    /// Makes room for `count` more elements of `bytes` in all. A vector would reserve more, and pages take most of the memory.
    fn reserve(&mut self, count: usize, bytes: usize) {
        self.data.reserve_exact(page_capacity(self.data.len() + bytes) - self.data.len());
        self.starts.reserve_exact(block_bytes((self.len() + count) * size_of::<u32>()) / size_of::<u32>() - self.len());
    }

    fn offset_of(&self, index: usize) -> usize {
        self.starts.get(index).map_or(self.data.len(), |start| *start as usize)
    }

    /// Inserts an element before the one with this index. Its value is the concatenation of two parts.
    pub fn insert(&mut self, index: usize, key: &[u8], value: [&[u8]; 2]) {
        let (offset, end) = (self.offset_of(index), self.data.len());
        let text_bytes = key.len() + value[0].len() + value[1].len();
        self.reserve(1, varint_bytes(key.len()) + varint_bytes(text_bytes - key.len()) + text_bytes);
        put_varint(&mut self.data, key.len() as u64);
        put_varint(&mut self.data, (text_bytes - key.len()) as u64);
        for part in [key, value[0], value[1]] {
            self.data.extend_from_slice(part);
        }
        let bytes = self.data.len() - end;
        self.data[offset..].rotate_right(bytes);
        self.note_change(index, 0, offset..offset + bytes);
        self.starts[index..].iter_mut().for_each(|start| *start += bytes as u32);
        self.starts.insert(index, offset as u32);
    }

    /// Removes the elements with these indexes.
    pub fn remove(&mut self, indexes: Range<usize>) {
        let bytes = self.offset_of(indexes.start)..self.offset_of(indexes.end);
        self.starts[indexes.end..].iter_mut().for_each(|start| *start -= bytes.len() as u32);
        self.starts.drain(indexes.clone());
        self.data.drain(bytes);
        if !indexes.is_empty() {
            self.note_change(indexes.start, indexes.len(), 0..0);
        }
    }

    /// Its changes since [`Page::begin_changes`], unless they have become too many.
    pub fn changes(&self) -> Option<&[u8]> {
        self.changes.as_deref()
    }

    /// Records its changes from now on, or else none.
    pub fn begin_changes(&mut self, records: bool) {
        self.changes = records.then(Vec::new);
    }

    fn note_change(&mut self, index: usize, removed_count: usize, inserted: Range<usize>) {
        self.changes.take_if(|changes| self.data.len() / CHANGES_DIVISOR < changes.len() + inserted.len());
        if let Some(changes) = &mut self.changes {
            changes.reserve_exact(varint_bytes(index) + varint_bytes(removed_count) + inserted.len());
            put_varint(changes, index as u64);
            put_varint(changes, removed_count as u64);
            changes.extend_from_slice(&self.data[inserted]);
        }
    }

    fn apply_changes(&mut self, changes: &[u8]) -> Result<(), Truncated> {
        let mut reader = Reader::new(changes);
        while !reader.is_empty() {
            let (index, removed_count) = (reader.varint()? as usize, reader.varint()? as usize);
            if self.len() < index.saturating_add(removed_count) {
                return Err(Truncated);
            }
            if removed_count == 0 {
                let (key, value) = read_element(&mut reader)?;
                self.insert(index, key, [value, &[]]);
            } else {
                self.remove(index..index + removed_count);
            }
        }
        self.changes = Some(changes.to_vec());
        Ok(())
    }

    /// A copy of the elements with these indexes.
    pub fn part(&self, indexes: Range<usize>) -> Page {
        let first = self.offset_of(indexes.start);
        let data = copy_of(&self.data[first..self.offset_of(indexes.end)]);
        let starts = self.starts[indexes].iter().map(|start| start - first as u32).collect();
        Page { data, starts, is_used: AtomicBool::new(true), ..Page::default() }
    }

    /// Adds the elements of `next` at the end.
    pub fn append(&mut self, next: &Page) {
        let offset = self.data.len() as u32;
        self.reserve(next.len(), next.data.len());
        self.starts.extend(next.starts.iter().map(|start| start + offset));
        self.data.extend_from_slice(&next.data);
        self.changes = None;
    }

    /// The index that divides the bytes most evenly. Both sides have an element.
    pub fn middle(&self) -> usize {
        self.starts.partition_point(|start| (*start as usize) < self.data.len() / 2).clamp(1, self.len() - 1)
    }

    /// The body of its whole record.
    pub fn encode(&self) -> Vec<u8> {
        [&[WHOLE_MARK], &self.data[..]].concat()
    }

    /// Rebuilds a page from its whole record, or from what [`super::read_page`] returns.
    ///
    /// # Errors
    /// The bytes are not a page.
    pub fn decode(body: &[u8]) -> Result<Page, Truncated> {
        let Some(delta) = body.strip_prefix(&[DELTA_MARK]) else { return Page::decode_whole(body) };
        let mut reader = Reader::new(delta);
        let changes = reader.bytes()?;
        let mut page = Page::decode_whole(reader.rest())?;
        page.apply_changes(changes)?;
        Ok(page)
    }

    fn decode_whole(body: &[u8]) -> Result<Page, Truncated> {
        let data = body.strip_prefix(&[WHOLE_MARK]).ok_or(Truncated)?;
        let (mut reader, mut starts) = (Reader::new(data), Vec::with_capacity(32));
        while !reader.is_empty() {
            starts.push(u32::try_from(data.len() - reader.rest().len()).map_err(|_| Truncated)?);
            read_element(&mut reader)?;
        }
        Ok(Page { data: copy_of(data), starts, is_used: AtomicBool::new(true), ..Page::default() })
    }
}
