//! A chunk: neighbouring elements of a list in one block of memory. Both ends can grow and shrink.
//!
//! ```text
//! room   gap | data of 0, 1, 2 … | gap | heads … of 2, 1, 0 | gap
//! ```
//!
//! The *room* is the chunk's buffer. Data grows from left to right and heads from right to left. So both share one gap
//! for elements added at the back, and each has its own gap for elements added at the front. Removing an element at an
//! end only moves a bound. When one gap is exhausted and others are not, the chunk is laid out again. A change in the
//! middle creates a new chunk.
//!
//! Bounds have 16 bits. A room of more than 64 KiB therefore holds exactly one element and has no gaps.
//!
//! Deliberately not here: which elements share a chunk (`long.rs`), and compressed chunks (`held.rs`).
//!
//! Invariants: there are as many heads as elements, and their data is without holes. Chunks of more than one element
//! have rooms of at most `CHUNK_BYTES_MAX`.

use super::packed::{self, Packed};
use crate::string::Str;
use std::ops::Range;

/// Largest room of a chunk, except one with a single larger element.
pub(super) const CHUNK_BYTES_MAX: usize = 4 << 10;

/// Rooms are rounded up to this, as allocators do anyway.
const ROOM_STEP_BYTES: usize = 16;
/// If at least `1 / FREE_FRACTION_MIN` of the room is free, the elements are laid out again instead of moving to a
/// larger room.
const FREE_FRACTION_MIN: usize = 32;

const _: () = assert!(CHUNK_BYTES_MAX.is_multiple_of(ROOM_STEP_BYTES), "a full room is no larger for being rounded");

/// An end of a list. The number is written to disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum End {
    /// The first element.
    Front = 0,
    /// The last element.
    Back = 1,
}

/// Consecutive elements of a list, packed into one buffer that has free space at both ends.
#[derive(Default)]
pub(super) struct Chunk {
    room: Box<[u8]>,
    data_start: u16,
    data_end: u16,
    heads_start: u16,
    heads_end: u16,
}

/// The bounds of data and heads in a room.
#[derive(Clone, Copy)]
struct Bounds {
    data_start: usize,
    data_end: usize,
    heads_start: usize,
    heads_end: usize,
}

/// A part of a new chunk.
pub(super) enum Span<'a> {
    /// Some elements of another chunk.
    Range(&'a Chunk, Range<usize>),
    /// One new element.
    Element(&'a Packed<'a>),
}

impl Span<'_> {
    /// Bytes of its data and number of its heads.
    fn extent(&self) -> (usize, usize) {
        match self {
            Span::Range(chunk, range) => (chunk.data_at(range.end) - chunk.data_at(range.start), range.len()),
            Span::Element(element) => (element.data_bytes, 1),
        }
    }

    fn write(&self, data: &mut [u8], heads: &mut [u8]) {
        match self {
            Span::Range(chunk, range) => {
                let from = chunk.data_at(range.start);
                data.copy_from_slice(&chunk.data()[from..from + data.len()]);
                let count = chunk.len();
                heads.copy_from_slice(&chunk.heads()[count - range.end..count - range.start]);
            }
            Span::Element(element) => {
                element.write(data);
                heads[0] = element.head;
            }
        }
    }
}

/// The room for this many bytes. It is rounded up as long as 16-bit bounds can reach its end.
fn room_for(bytes: usize) -> usize {
    let rounded = bytes.next_multiple_of(ROOM_STEP_BYTES);
    if u16::try_from(rounded).is_ok() { rounded } else { bytes }
}

impl Chunk {
    /// A chunk of these spans, in order, without spare room.
    pub fn of(spans: &[Span<'_>]) -> Chunk {
        let used = spans.iter().map(Span::extent).map(|(data_bytes, count)| data_bytes + count).sum();
        let mut room = vec![0; room_for(used)].into_boxed_slice();
        let (mut data_end, mut heads_start) = (0, room.len());
        for span in spans {
            let (data_bytes, count) = span.extent();
            let (left, right) = room.split_at_mut(heads_start - count);
            span.write(&mut left[data_end..data_end + data_bytes], &mut right[..count]);
            data_end += data_bytes;
            heads_start -= count;
        }
        let heads_end = room.len();
        let mut chunk = Chunk { room, ..Chunk::default() };
        if !chunk.is_single() {
            chunk.set_bounds(Bounds { data_start: 0, data_end, heads_start, heads_end });
        }
        chunk
    }

    /// A chunk of one element with room for more at `end`.
    pub fn begun(end: End, element: &Packed<'_>) -> Chunk {
        if CHUNK_BYTES_MAX < element.bytes() {
            return Chunk::of(&[Span::Element(element)]);
        }
        let mut chunk = Chunk::default().laid_out(CHUNK_BYTES_MAX, end, element);
        let is_pushed = chunk.push_into_gap(end, element);
        assert!(is_pushed, "the room was laid out for it");
        chunk
    }

    #[inline]
    fn bounds(&self) -> Bounds {
        if self.is_single() {
            let end = self.room.len();
            return Bounds { data_start: 0, data_end: end - 1, heads_start: end - 1, heads_end: end };
        }
        Bounds {
            data_start: usize::from(self.data_start),
            data_end: usize::from(self.data_end),
            heads_start: usize::from(self.heads_start),
            heads_end: usize::from(self.heads_end),
        }
    }

    #[inline]
    fn set_bounds(&mut self, bounds: Bounds) {
        assert!(bounds.data_start <= bounds.data_end && bounds.data_end <= bounds.heads_start, "data precede heads");
        assert!(bounds.heads_start <= bounds.heads_end && bounds.heads_end <= self.room.len(), "heads end in the room");
        assert!(!self.is_single(), "the bounds of a single element are those of its room");
        self.data_start = bounds.data_start as u16;
        self.data_end = bounds.data_end as u16;
        self.heads_start = bounds.heads_start as u16;
        self.heads_end = bounds.heads_end as u16;
    }

    /// Whether the room is larger than bounds can reach, so that it holds one element.
    #[inline]
    fn is_single(&self) -> bool {
        usize::from(u16::MAX) < self.room.len()
    }

    /// Number of elements.
    #[inline]
    pub fn len(&self) -> usize {
        if self.is_single() { 1 } else { usize::from(self.heads_end - self.heads_start) }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Bytes of the room.
    #[inline]
    pub fn room_bytes(&self) -> usize {
        self.room.len()
    }

    /// Bytes of heads and data.
    #[inline]
    pub fn used_bytes(&self) -> usize {
        let bounds = self.bounds();
        bounds.data_end - bounds.data_start + bounds.heads_end - bounds.heads_start
    }

    /// Bytes of heads and data of some of the elements.
    pub fn used_bytes_of(&self, range: Range<usize>) -> usize {
        self.data_at(range.end) - self.data_at(range.start) + range.len()
    }

    /// The heads. The one of element 0 is last.
    #[inline]
    fn heads(&self) -> &[u8] {
        let bounds = self.bounds();
        &self.room[bounds.heads_start..bounds.heads_end]
    }

    #[inline]
    fn data(&self) -> &[u8] {
        let bounds = self.bounds();
        &self.room[bounds.data_start..bounds.data_end]
    }

    /// Where the data of element `index` begins; for the number of elements, where all data ends. Walks from the nearer
    /// end.
    #[inline]
    fn data_at(&self, index: usize) -> usize {
        let (heads, data) = (self.heads(), self.data());
        let (before, behind) = (&heads[heads.len() - index..], &heads[..heads.len() - index]);
        if before.len() <= behind.len() {
            before.iter().rev().fold(0, |at, head| at + packed::data_bytes_at_front(*head, &data[at..]))
        } else {
            behind.iter().fold(data.len(), |end, head| end - packed::data_bytes_at_back(*head, &data[..end]))
        }
    }

    /// Element `index`, which must exist.
    pub fn get(&self, index: usize) -> Str<'_> {
        let (heads, data) = (self.heads(), &self.data()[self.data_at(index)..]);
        let head = heads[heads.len() - 1 - index];
        packed::read(head, &data[..packed::data_bytes_at_front(head, data)])
    }

    /// The element at an end.
    #[inline]
    pub fn end(&self, end: End) -> Option<Str<'_>> {
        let (heads, data) = (self.heads(), self.data());
        let head = *if end == End::Front { heads.last()? } else { heads.first()? };
        Some(match end {
            End::Front => packed::read(head, &data[..packed::data_bytes_at_front(head, data)]),
            End::Back => packed::read(head, &data[data.len() - packed::data_bytes_at_back(head, data)..]),
        })
    }

    /// Some of the elements.
    #[inline]
    pub fn elements(&self, range: Range<usize>) -> Elements<'_> {
        let heads = self.heads();
        let count = heads.len();
        Elements {
            heads: &heads[count - range.end..count - range.start],
            data: &self.data()[self.data_at(range.start)..self.data_at(range.end)],
        }
    }

    /// Copies all data and then all heads to the start of `out`. Returns the number of bytes.
    pub fn copy_to(&self, out: &mut [u8]) -> usize {
        let (data, heads) = (self.data(), self.heads());
        let used = data.len() + heads.len();
        out[..data.len()].copy_from_slice(data);
        out[data.len()..used].copy_from_slice(heads);
        used
    }

    /// Turns this into a chunk of `count` elements. `write` provides what [`Chunk::copy_to`] wrote, of which
    /// `data_bytes` are data. The room is kept if it is large enough.
    pub fn refill(&mut self, data_bytes: usize, count: usize, write: impl FnOnce(&mut [u8])) {
        let used = data_bytes + count;
        if self.room.len() < used {
            self.room = vec![0; room_for(used)].into_boxed_slice();
        }
        write(&mut self.room[..used]);
        self.set_bounds(Bounds { data_start: 0, data_end: data_bytes, heads_start: data_bytes, heads_end: used });
    }

    /// Bytes of all data.
    pub fn data_bytes(&self) -> usize {
        self.data().len()
    }

    /// Adds an element at an end. If there is no room, a larger one is allocated, unless that would be too large.
    /// Returns whether the element was added.
    ///
    /// # Cost
    /// Copies the element; now and then the whole chunk.
    #[inline]
    pub fn push(&mut self, end: End, element: &Packed<'_>) -> bool {
        self.push_into_gap(end, element) || self.push_laying_out(end, element)
    }

    fn push_laying_out(&mut self, end: End, element: &Packed<'_>) -> bool {
        let needed = self.used_bytes() + element.bytes();
        let room_bytes = self.room.len();
        let bytes = if needed + room_bytes / FREE_FRACTION_MIN <= room_bytes {
            room_bytes
        } else {
            needed.max(room_bytes / 4 * 5).min(CHUNK_BYTES_MAX)
        };
        // A room of the largest size with little space left counts as full.
        if bytes < needed || bytes == room_bytes && room_bytes < needed + room_bytes / FREE_FRACTION_MIN {
            return false;
        }
        *self = self.laid_out(bytes, end, element);
        let is_pushed = self.push_into_gap(end, element);
        assert!(is_pushed, "the room was laid out for it");
        true
    }

    #[inline]
    fn push_into_gap(&mut self, end: End, element: &Packed<'_>) -> bool {
        let mut bounds = self.bounds();
        let data_at = match end {
            End::Back if element.bytes() <= bounds.heads_start - bounds.data_end => {
                bounds.heads_start -= 1;
                self.room[bounds.heads_start] = element.head;
                bounds.data_end += element.data_bytes;
                bounds.data_end - element.data_bytes
            }
            End::Front if element.data_bytes <= bounds.data_start && bounds.heads_end < self.room.len() => {
                self.room[bounds.heads_end] = element.head;
                bounds.heads_end += 1;
                bounds.data_start -= element.data_bytes;
                bounds.data_start
            }
            End::Back | End::Front => return false,
        };
        element.write(&mut self.room[data_at..data_at + element.data_bytes]);
        self.set_bounds(bounds);
        true
    }

    /// The same elements in a room of `bytes`. Most of the free space goes to `end`, where `next` is about to be added.
    fn laid_out(&self, bytes: usize, end: End, next: &Packed<'_>) -> Chunk {
        let (data, heads) = (self.data(), self.heads());
        let used = data.len() + heads.len();
        let room_bytes = room_for(bytes);
        assert!(used + next.bytes() <= room_bytes, "what is there and what comes fits");
        let free = room_bytes - used;
        let share = if used == 0 { free } else { next.bytes().max(free / 4 * 3) };
        let outer = if end == End::Front { share } else { free - share };
        // The outer gaps are in proportion to what is next to them, so that they are used up together.
        let heads_share = (outer * (heads.len() + 1)).div_ceil(used + next.bytes()).min(outer);
        let heads_gap = match end {
            End::Front => heads_share.clamp(1, outer - next.data_bytes),
            End::Back => heads_share,
        };
        let (data_start, heads_end) = (outer - heads_gap, room_bytes - heads_gap);
        let (data_end, heads_start) = (data_start + data.len(), heads_end - heads.len());
        let mut chunk = Chunk { room: vec![0; room_bytes].into_boxed_slice(), ..Chunk::default() };
        chunk.room[data_start..data_end].copy_from_slice(data);
        chunk.room[heads_start..heads_end].copy_from_slice(heads);
        chunk.set_bounds(Bounds { data_start, data_end, heads_start, heads_end });
        chunk
    }

    /// Removes `count` elements at an end, but not all.
    #[inline]
    pub fn trim(&mut self, end: End, count: usize) {
        assert!(count < self.len(), "an emptied chunk is let go of");
        if count == 0 {
            return;
        }
        let mut bounds = self.bounds();
        match end {
            End::Front => {
                bounds.data_start += self.data_at(count);
                bounds.heads_end -= count;
            }
            End::Back => {
                bounds.data_end = bounds.data_start + self.data_at(self.len() - count);
                bounds.heads_start += count;
            }
        }
        self.set_bounds(bounds);
    }

    /// Shrinks the room if more than `1/fraction` of it is free.
    pub fn shrink(&mut self, fraction: usize) {
        let room_bytes = self.room.len();
        if self.used_bytes() + ROOM_STEP_BYTES < room_bytes - room_bytes / fraction {
            *self = Chunk::of(&[Span::Range(self, 0..self.len())]);
        }
    }
}

/// Neighbouring elements of a chunk.
#[derive(Clone)]
pub(super) struct Elements<'a> {
    heads: &'a [u8],
    data: &'a [u8],
}

impl<'a> Iterator for Elements<'a> {
    type Item = Str<'a>;

    #[inline]
    fn next(&mut self) -> Option<Str<'a>> {
        let (head, heads) = self.heads.split_last()?;
        let (data, rest) = self.data.split_at(packed::data_bytes_at_front(*head, self.data));
        (self.heads, self.data) = (heads, rest);
        Some(packed::read(*head, data))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.heads.len(), Some(self.heads.len()))
    }
}

impl DoubleEndedIterator for Elements<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        let (head, heads) = self.heads.split_first()?;
        let at = self.data.len() - packed::data_bytes_at_back(*head, self.data);
        let (rest, data) = self.data.split_at(at);
        (self.heads, self.data) = (heads, rest);
        Some(packed::read(*head, data))
    }
}
