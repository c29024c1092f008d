//! A list of several chunks. Those far from both ends are compressed.
//!
//! ```text
//! distance from the nearer end, in chunks
//! 0 .. PLAIN_MIN          always plain: queues and readers of the ends use these
//! PLAIN_MIN .. PLAIN_MAX  unchanged: plain on their way in, compressed on their way out
//! from PLAIN_MAX on       compressed, unless it saves too little, the budget is used up, or the chunk was changed since
//! ```
//!
//! New chunks at an end push older ones inwards. At `PLAIN_MAX` a chunk is compressed; when removals bring it back to
//! `PLAIN_MIN`, it is decompressed. This hysteresis means that a list that grows and shrinks a little does neither. A
//! chunk that is changed in the middle stays plain, since it may be changed again soon. Each new chunk at an end
//! triggers a round-robin check of a few others, so such chunks are compressed eventually.
//!
//! Compression has a budget: each added element allows some bytes to be compressed, so compression adds at most a few
//! percent to the cost of adding elements. The budget covers all chunks of small elements, and some of those with
//! larger ones. Each chunk that does not shrink doubles the price of the next attempt, so an incompressible list is
//! rarely tried.
//!
//! There is no setting. Lists below twice `PLAIN_MAX` chunks, such as queues that are soon empty, are never compressed.
//!
//! Invariants: no chunk is empty; `count` and `bytes` are sums over the chunks; the first and the last `PLAIN_MIN`
//! chunks are plain; `mark` matches the chunks as they are now.
//!
//! Source: the idea is from Redis's `list-compress-depth`.

use super::Changed;
use super::chunk::{CHUNK_BYTES_MAX, Chunk, End};
use super::held::Held;
use super::packed::Packed;
use super::paged::Paged;
use std::cell::Cell;
use std::collections::VecDeque;

/// Chunks at either end that are always plain.
pub(super) const PLAIN_MIN: usize = 4;
/// Chunks at either end that are not compressed yet.
pub(super) const PLAIN_MAX: usize = 8;
/// The compression budget that each added element earns, in bytes (about 2 ns each): `ALLOWED_BYTES`, plus
/// `1 / ALLOWED_DIVISOR` of its own size, because the other costs of adding it grow with its size.
const ALLOWED_BYTES: usize = 32;
const ALLOWED_DIVISOR: usize = 24;
/// The limit of the unused budget. It doubles with each failed attempt, as the price does.
const ALLOWANCE_BYTES_MAX: usize = 2 * CHUNK_BYTES_MAX;
/// How many chunks are checked for each new one. With only one, the check would never reach the end of a growing list.
const CHECKS_PER_CHUNK: usize = 4;
/// Failed attempts after which the price stops doubling: 32 times the bytes of a chunk.
const FAILURE_COUNT_MAX: u32 = 5;

/// The long form of a list: a deque of at least two chunks.
#[derive(Default)]
pub(super) struct Many {
    chunks: VecDeque<Held>,
    /// Elements of all chunks.
    count: usize,
    bytes: Bytes,
    /// The chunk that was checked last.
    last_checked: usize,
    /// The compression budget: what added elements have earned, minus what was compressed.
    allowance_bytes: usize,
    /// Failed attempts in a row. Each doubles the price of the next.
    failure_count: u32,
    /// The chunk of the last lookup. It saves a client that reads a list in ranges a walk from the end for each range.
    mark: Cell<Mark>,
    /// If the list is paged, its elements. There are no chunks then. A third form would make every list larger.
    pub paged: Option<Box<Paged>>,
}

/// A chunk, and the number of elements before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Mark {
    chunk: usize,
    before: usize,
}

/// Sums over chunks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Bytes {
    /// Of rooms and blocks.
    held: usize,
    /// How much shorter blocks are than what they decompress to.
    saved: usize,
}

impl Bytes {
    fn of(held: &Held) -> Bytes {
        let bytes = held.heap_bytes();
        Bytes { held: bytes, saved: if held.is_compressed() { held.used_bytes() - bytes } else { 0 } }
    }

    fn of_all(chunks: &VecDeque<Held>) -> Bytes {
        let mut bytes = Bytes::default();
        for held in chunks {
            bytes.add(Bytes::of(held));
        }
        bytes
    }

    #[inline]
    fn add(&mut self, more: Bytes) {
        self.held += more.held;
        self.saved += more.saved;
    }

    #[inline]
    fn remove(&mut self, less: Bytes) {
        self.held -= less.held;
        self.saved -= less.saved;
    }
}

impl Many {
    /// A list of these chunks.
    pub fn of(chunks: VecDeque<Held>) -> Many {
        let count = chunks.iter().map(Held::len).sum();
        let bytes = Bytes::of_all(&chunks);
        let mut many = Many { chunks, count, bytes, ..Many::default() };
        many.make_end_plain(End::Front);
        many.make_end_plain(End::Back);
        many
    }

    /// A list in pages.
    pub fn of_pages(paged: Paged) -> Many {
        Many { paged: Some(Box::new(paged)), ..Many::default() }
    }

    /// Number of elements.
    #[inline]
    pub fn count(&self) -> usize {
        self.paged.as_ref().map_or(self.count, |paged| paged.len())
    }

    /// Number of chunks.
    #[inline]
    pub fn chunk_count(&self) -> usize {
        self.paged.as_ref().map_or(self.chunks.len(), |paged| paged.pages.page_count() + paged.rest.chunk_count())
    }

    /// Removes and returns all chunks.
    pub fn take_chunks(&mut self) -> VecDeque<Held> {
        std::mem::take(self).chunks
    }

    /// Heap bytes.
    #[inline]
    pub fn bytes(&self) -> usize {
        size_of::<Many>()
            + match &self.paged {
                None => self.chunks.capacity() * size_of::<Held>() + self.bytes.held,
                Some(paged) => paged.bytes(),
            }
    }

    /// As [`super::List::expanded_bytes`].
    #[inline]
    pub fn expanded_bytes(&self) -> usize {
        match &self.paged {
            None => self.bytes() + self.bytes.saved,
            Some(paged) => paged.pages.data_bytes() + paged.rest.expanded_bytes(),
        }
    }

    /// As [`super::List::locate`].
    ///
    /// # Cost
    /// A walk over the chunks from the nearest known place: an end, or what was located before.
    pub fn locate(&self, index: usize) -> (usize, usize) {
        let end = Mark { chunk: self.chunks.len(), before: self.count };
        let distance = |mark: &Mark| mark.before.abs_diff(index);
        let nearest = [Mark::default(), self.mark.get(), end].into_iter().min_by_key(distance);
        let Mark { mut chunk, mut before } = nearest.expect("there are three");
        while index < before {
            chunk -= 1;
            before -= self.chunks[chunk].len();
        }
        while before + self.chunks[chunk].len() <= index {
            before += self.chunks[chunk].len();
            chunk += 1;
        }
        self.mark.set(Mark { chunk, before });
        (chunk, index - before)
    }

    /// As [`super::List::open`].
    #[inline]
    pub fn open<'a>(&'a self, number: usize, scratch: &'a mut Chunk) -> &'a Chunk {
        self.chunks[number].open(scratch)
    }

    /// The chunk at an end.
    #[inline]
    pub fn end(&self, end: End) -> &Chunk {
        let held = match end {
            End::Front => self.chunks.front(),
            End::Back => self.chunks.back(),
        };
        held.and_then(Held::plain).expect("a longer list has chunks, and its ends are plain")
    }

    /// Adds an element at an end.
    #[inline]
    pub fn push(&mut self, end: End, packed: &Packed<'_>) {
        let held = match end {
            End::Front => self.chunks.front_mut(),
            End::Back => self.chunks.back_mut(),
        };
        let chunk = held.expect("a longer list has chunks").make_plain();
        let before = chunk.room_bytes();
        let is_pushed = chunk.push(end, packed);
        if !is_pushed {
            chunk.shrink(8);
        }
        self.bytes.held = self.bytes.held + chunk.room_bytes() - before;
        self.count += 1;
        if end == End::Front {
            let Mark { chunk, before } = self.mark.get();
            if 0 < chunk || !is_pushed {
                self.mark.set(Mark { chunk: chunk + usize::from(!is_pushed), before: before + 1 });
            }
        }
        if !is_pushed {
            self.push_chunk(end, Chunk::begun(end, packed));
        }
    }

    /// Adds a chunk at an end. Its elements are counted already.
    fn push_chunk(&mut self, end: End, new: Chunk) {
        self.bytes.held += new.room_bytes();
        let (filled, moved_in) = match end {
            End::Front => {
                self.chunks.push_front(Held::from(new));
                self.last_checked += 1;
                (1, PLAIN_MAX)
            }
            End::Back => {
                self.chunks.push_back(Held::from(new));
                (self.chunks.len() - 2, self.chunks.len().saturating_sub(1 + PLAIN_MAX))
            }
        };
        let filled = &mut self.chunks[filled];
        filled.set_untried();
        self.allowance_bytes += filled.len() * ALLOWED_BYTES + filled.used_bytes() / ALLOWED_DIVISOR;
        self.compress(moved_in);
        for _ in 0..CHECKS_PER_CHUNK {
            self.last_checked = if self.last_checked + 1 < self.chunks.len() { self.last_checked + 1 } else { 0 };
            self.compress(self.last_checked);
        }
        self.allowance_bytes = self.allowance_bytes.min(ALLOWANCE_BYTES_MAX << self.failure_count);
    }

    /// Compresses a chunk if it is far enough from both ends, not too large, not tried yet, and within the budget.
    fn compress(&mut self, number: usize) {
        let is_deep = PLAIN_MAX <= number && number + PLAIN_MAX < self.chunks.len();
        if !is_deep || !self.chunks[number].is_untried() || CHUNK_BYTES_MAX < self.chunks[number].used_bytes() {
            return;
        }
        let held = &mut self.chunks[number];
        let cost = held.used_bytes() << self.failure_count;
        if self.allowance_bytes < cost {
            return;
        }
        self.allowance_bytes -= cost;
        self.bytes.remove(Bytes::of(held));
        self.failure_count = if held.compress() { 0 } else { FAILURE_COUNT_MAX.min(self.failure_count + 1) };
        self.bytes.add(Bytes::of(held));
    }

    /// Makes the chunks near an end plain.
    fn make_end_plain(&mut self, end: End) {
        let count = self.chunks.len();
        for distance in 0..PLAIN_MIN.min(count) {
            let held = &mut self.chunks[if end == End::Front { distance } else { count - 1 - distance }];
            self.bytes.remove(Bytes::of(held));
            self.bytes.held += held.make_plain().room_bytes();
        }
    }

    /// Removes `count` elements at an end, but not all.
    #[inline]
    pub fn trim(&mut self, end: End, mut count: usize) {
        if self.end(end).len() <= count {
            count -= self.trim_chunks(end, count);
        }
        self.count -= count;
        if end == End::Front {
            let mark = self.mark.get();
            let before = if mark.chunk == 0 { 0 } else { mark.before - count };
            self.mark.set(Mark { before, ..mark });
        }
        let chunk = match end {
            End::Front => self.chunks.front_mut(),
            End::Back => self.chunks.back_mut(),
        };
        chunk.expect("an element is left").make_plain().trim(end, count);
    }

    /// Removes whole chunks at an end, as long as they have at most `count` elements together. Returns how many
    /// elements.
    #[cold]
    fn trim_chunks(&mut self, end: End, count: usize) -> usize {
        let (chunk_count, mut left) = (self.chunks.len(), count);
        loop {
            let held = match end {
                End::Front => self.chunks.front_mut(),
                End::Back => self.chunks.back_mut(),
            };
            let held = held.expect("an element is left");
            if left < held.len() {
                break;
            }
            left -= held.len();
            self.bytes.remove(Bytes::of(held));
            match end {
                End::Front => {
                    self.chunks.pop_front();
                    self.last_checked = self.last_checked.saturating_sub(1);
                }
                End::Back => drop(self.chunks.pop_back()),
            }
        }
        let gone = count - left;
        self.count -= gone;
        self.mark.set(self.mark_after_trim(end, gone, chunk_count - self.chunks.len()));
        self.make_end_plain(end);
        if self.chunks.len() < self.chunks.capacity() / 4 {
            self.chunks.shrink_to(self.chunks.len() * 2);
        }
        gone
    }

    /// The mark after whole chunks with `count` elements were removed at an end.
    fn mark_after_trim(&self, end: End, count: usize, chunk_count: usize) -> Mark {
        let mark = self.mark.get();
        match end {
            End::Front if chunk_count < mark.chunk => {
                Mark { chunk: mark.chunk - chunk_count, before: mark.before - count }
            }
            End::Back if mark.chunk < self.chunks.len() => mark,
            End::Front | End::Back => Mark::default(),
        }
    }

    /// Number of compressed chunks. Checks the invariants first.
    #[cfg(test)]
    pub fn compressed_count(&self) -> usize {
        assert!(2 <= self.chunks.len());
        assert!(self.chunks.iter().all(|chunk| 0 < chunk.len()));
        assert_eq!(self.count, self.chunks.iter().map(Held::len).sum::<usize>());
        assert_eq!(self.bytes, Bytes::of_all(&self.chunks));
        let is_compressed = |held: &Held| held.is_compressed();
        let Mark { chunk, before } = self.mark.get();
        assert!(chunk < self.chunks.len() && before == self.chunks.iter().take(chunk).map(Held::len).sum::<usize>());
        assert!(!self.chunks.iter().take(PLAIN_MIN).any(is_compressed), "the front is plain");
        assert!(!self.chunks.iter().rev().take(PLAIN_MIN).any(is_compressed), "the back is plain");
        self.chunks.iter().filter(|held| is_compressed(held)).count()
    }

    /// Replaces a chunk by others.
    pub fn replace(&mut self, number: usize, changed: Changed) {
        let old = self.chunks.remove(number).expect("the chunk was just looked at");
        self.count -= old.len();
        self.bytes.remove(Bytes::of(&old));
        for chunk in changed.into_iter().rev() {
            self.count += chunk.len();
            self.bytes.held += chunk.room_bytes();
            self.chunks.insert(number, Held::from(chunk));
        }
        if number < self.mark.get().chunk || self.chunks.len() <= self.mark.get().chunk {
            self.mark.set(Mark::default());
        }
    }
}
