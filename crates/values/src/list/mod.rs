//! The list data type: a sequence of elements that can grow and shrink at both ends.
//!
//! A list has two forms that behave alike. A short one is a single chunk. A longer one is a sequence of chunks of a few
//! KiB. To find an element, the list sums the chunks' counts, starting at the nearer end or at the last lookup. A
//! change in the middle rewrites one chunk. Chunks far from both ends are compressed, so elements are lent to a closure
//! instead of being returned. When memory is short, a long list is `paged`.
//!
//! Deliberately not here: the names that Redis has for its own forms (`commands`), and blocking.
//!
//! Invariants: a longer list has at least two chunks, none of them empty; `bytes` counts the bytes allocated.

mod chunk;
mod held;
mod image;
mod long;
mod packed;
mod paged;
#[cfg(test)]
mod tests;

pub use chunk::End;
pub use paged::Paged;

use crate::string::Str;
use chunk::{CHUNK_BYTES_MAX, Chunk, Span};
use held::Held;
use long::Many;
use packed::Packed;
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::fmt;
use std::ops::{ControlFlow, Range};

/// A list: a sequence of elements that is cheap to change at both ends.
#[derive(Default)]
pub struct List {
    form: Form,
}

enum Form {
    One(Chunk),
    Many(Box<Many>),
}

impl Default for Form {
    fn default() -> Self {
        Form::One(Chunk::default())
    }
}

const _: () = assert!(size_of::<List>() <= 24, "a list must leave the other values room for what tells them apart");

/// What a chunk is replaced by after a change in its middle.
type Changed = SmallVec<Chunk, 3>;

impl List {
    /// An empty list; allocates nothing.
    pub fn new() -> Self {
        List::default()
    }

    /// A list in pages.
    pub fn of_pages(paged: Paged) -> Self {
        List { form: Form::Many(Box::new(Many::of_pages(paged))) }
    }

    /// A copy, if it is paged. All its elements must be in pages.
    pub(crate) fn cheap_copy(&self) -> Option<List> {
        let paged = self.paged()?;
        assert!(paged.rest.is_empty(), "a conversion is finished before the list is copied");
        Some(List::of_pages(Paged { pages: paged.pages.clone(), rest: List::new() }))
    }

    /// Its paged form, if it has that.
    #[inline]
    pub fn paged(&self) -> Option<&Paged> {
        if let Form::Many(many) = &self.form { many.paged.as_deref() } else { None }
    }

    #[inline]
    pub(crate) fn paged_mut(&mut self) -> Option<&mut Paged> {
        if let Form::Many(many) = &mut self.form { many.paged.as_deref_mut() } else { None }
    }

    /// About the bytes that `count` consecutive elements take in pages; 0 unless it is paged.
    #[inline]
    pub fn paged_bytes(&self, count: usize) -> usize {
        self.paged().map_or(0, |paged| paged.pages.bytes_of(count))
    }

    /// Number of elements.
    #[inline]
    pub fn len(&self) -> usize {
        match &self.form {
            Form::One(chunk) => chunk.len(),
            Form::Many(many) => many.count(),
        }
    }

    /// Whether there are no elements.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Heap bytes, without the allocator's own overhead. Cost: constant.
    #[inline]
    pub fn bytes(&self) -> usize {
        match &self.form {
            Form::One(chunk) => chunk.room_bytes(),
            Form::Many(many) => many.bytes(),
        }
    }

    /// Heap bytes that the list would take without compression: a measure of the work to read all of it. Cost:
    /// constant.
    #[inline]
    pub fn expanded_bytes(&self) -> usize {
        match &self.form {
            Form::One(chunk) => chunk.room_bytes(),
            Form::Many(many) => many.expanded_bytes(),
        }
    }

    /// Number of allocations that are freed with the list.
    pub fn chunk_count(&self) -> usize {
        match &self.form {
            Form::One(_) => 1,
            Form::Many(many) => many.chunk_count(),
        }
    }

    /// The chunk of element `index`, which must exist, and the index within the chunk.
    fn locate(&self, index: usize) -> (usize, usize) {
        assert!(index < self.len(), "only an element that is there lies anywhere");
        match &self.form {
            Form::One(_) => (0, index),
            Form::Many(many) => many.locate(index),
        }
    }

    /// A chunk; if it is compressed, decompressed into `scratch`.
    fn open<'a>(&'a self, number: usize, scratch: &'a mut Chunk) -> &'a Chunk {
        match &self.form {
            Form::One(chunk) => chunk,
            Form::Many(many) => many.open(number, scratch),
        }
    }

    /// Calls `read` with element `index`, counted from the front.
    ///
    /// # Cost
    /// A walk over the chunks from the nearer end, or from the last element found, and over half a chunk. Far from both
    /// ends also decompressing a chunk: 1 to 2 µs and an allocation.
    pub fn get<R>(&self, index: usize, read: impl FnOnce(Str<'_>) -> R) -> Option<R> {
        let (list, index) = match self.paged() {
            None => (self, index),
            Some(paged) => match index.checked_sub(paged.pages.len()) {
                Some(index) => (&paged.rest, index),
                None => return paged.pages.with_rank(index, |(_, element)| read(Str::of(element))),
            },
        };
        (index < list.len()).then(|| {
            let (number, at) = list.locate(index);
            read(list.open(number, &mut Chunk::default()).get(at))
        })
    }

    /// The element at an end.
    #[inline]
    pub fn end(&self, end: End) -> Option<Str<'_>> {
        match &self.form {
            Form::One(chunk) => chunk.end(end),
            Form::Many(many) => many.paged.as_ref().map_or_else(|| many.end(end).end(end), |paged| paged.end(end)),
        }
    }

    /// Calls `visit` for the elements of a range, starting with the one nearest to `end`, until it breaks. Returns the
    /// break's value.
    ///
    /// # Cost
    /// As [`List::get`] for the first element, and decompressing each compressed chunk once.
    #[inline]
    pub fn walk<B>(
        &self,
        end: End,
        range: Range<usize>,
        mut visit: impl FnMut(Str<'_>) -> ControlFlow<B>,
    ) -> Option<B> {
        assert!(range.end <= self.len(), "only elements that are there are shown");
        let Some(paged) = self.paged() else { return self.walk_chunks(end, range, visit) };
        let mut broken = None;
        paged.walk(end, range, &mut |element| visit(element).map_break(|value| broken = Some(value)));
        broken
    }

    /// As [`List::walk`], for a list that is not paged.
    #[inline]
    fn walk_chunks<B>(
        &self,
        end: End,
        range: Range<usize>,
        mut visit: impl FnMut(Str<'_>) -> ControlFlow<B>,
    ) -> Option<B> {
        let (mut left, mut scratch) = (range.len(), Chunk::default());
        if left == 0 {
            return None;
        }
        let (mut number, at) = self.locate(if end == End::Front { range.start } else { range.end - 1 });
        let mut at = Some(at);
        loop {
            let chunk = self.open(number, &mut scratch);
            let shown = match end {
                End::Front => at.unwrap_or(0)..chunk.len(),
                End::Back => 0..at.map_or(chunk.len(), |at| at + 1),
            };
            let (count, elements) = (shown.len().min(left), chunk.elements(shown));
            let flow = match end {
                End::Front => elements.take(count).try_for_each(&mut visit),
                End::Back => elements.rev().take(count).try_for_each(&mut visit),
            };
            if let ControlFlow::Break(broken) = flow {
                return Some(broken);
            }
            left -= count;
            if left == 0 {
                return None;
            }
            at = None;
            number = if end == End::Front { number + 1 } else { number - 1 };
        }
    }

    /// Calls `visit` for all elements, from front to back. Cost: as [`List::walk`].
    pub fn for_each(&self, mut visit: impl FnMut(Str<'_>)) {
        self.walk(End::Front, 0..self.len(), |element| {
            visit(element);
            ControlFlow::<Infallible>::Continue(())
        });
    }

    /// Adds an element at an end.
    ///
    /// # Cost
    /// Constant; now and then a chunk of a few KiB is copied or allocated.
    #[inline]
    pub fn push(&mut self, end: End, element: Str<'_>) {
        if let Some(paged) = self.paged_mut() {
            return paged.insert(if end == End::Front { 0 } else { paged.len() }, element);
        }
        let packed = Packed::of(element);
        match &mut self.form {
            Form::One(chunk) => {
                if !chunk.push(end, &packed) {
                    self.push_chunk(end, &packed);
                }
            }
            Form::Many(many) => many.push(end, &packed),
        }
    }

    /// Adds an element to a single chunk without room for it: the list becomes a long one.
    #[cold]
    fn push_chunk(&mut self, end: End, packed: &Packed<'_>) {
        let new = Chunk::begun(end, packed);
        let Form::One(chunk) = &mut self.form else { unreachable!("there is only one chunk") };
        let mut old = std::mem::take(chunk);
        old.shrink(8);
        let chunks: Changed = if end == End::Front { SmallVec::from([new, old]) } else { SmallVec::from([old, new]) };
        self.set_chunks(chunks.into_iter().filter(|chunk| !chunk.is_empty()).map(Held::from).collect());
    }

    fn set_chunks(&mut self, mut chunks: VecDeque<Held>) {
        self.form = if chunks.len() <= 1 {
            Form::One(chunks.pop_front().map_or_default(Held::into_plain))
        } else {
            Form::Many(Box::new(Many::of(chunks)))
        };
    }

    fn take_chunks(&mut self) -> VecDeque<Held> {
        match std::mem::take(&mut self.form) {
            Form::One(chunk) if chunk.is_empty() => VecDeque::new(),
            Form::One(chunk) => VecDeque::from([Held::from(chunk)]),
            Form::Many(mut many) => many.take_chunks(),
        }
    }

    /// Moves whole chunks with at most `count` elements from an end of an unpaged list into a new one. One chunk stays.
    #[must_use]
    pub fn detach(&mut self, end: End, mut count: usize) -> List {
        let (mut chunks, mut detached) = (self.take_chunks(), List::new());
        let fits = |chunk: &&Held| count.checked_sub(chunk.len()).map(|rest| count = rest).is_some();
        let others = chunks.len() - 1;
        if end == End::Front {
            let taken = chunks.iter().take(others).take_while(fits).count();
            detached.set_chunks(chunks.drain(..taken).collect());
        } else {
            let taken = chunks.iter().rev().take(others).take_while(fits).count();
            detached.set_chunks(chunks.split_off(others + 1 - taken));
        }
        self.set_chunks(chunks);
        detached
    }

    /// Undoes [`List::detach`] at both ends.
    pub fn attach(&mut self, [mut front, mut back]: [List; 2]) {
        let chunks = [&mut front, &mut *self, &mut back].into_iter().flat_map(List::take_chunks).collect();
        self.set_chunks(chunks);
    }

    /// Removes `count` elements at an end, or all if there are fewer.
    ///
    /// # Cost
    /// Proportional to the chunks removed.
    #[inline]
    pub fn trim(&mut self, end: End, count: usize) {
        if count == 0 {
            return;
        }
        if self.len() <= count {
            self.form = Form::default();
            return;
        }
        if let Some(paged) = self.paged_mut() {
            return paged.trim(end, count);
        }
        match &mut self.form {
            Form::One(chunk) => {
                chunk.trim(end, count);
                chunk.shrink(2);
            }
            Form::Many(many) => {
                many.trim(end, count);
                if many.chunk_count() == 1 {
                    let chunks = many.take_chunks();
                    self.set_chunks(chunks);
                }
            }
        }
    }

    /// Replaces element `index`. Returns false if there is no such element.
    ///
    /// # Cost
    /// As [`List::get`], and rewriting a chunk.
    pub fn set(&mut self, index: usize, element: Str<'_>) -> bool {
        let is_there = index < self.len();
        if is_there {
            self.splice(index, 1, element);
        }
        is_there
    }

    /// Inserts an element before element `index`, or at the end. Returns false if the list is too short.
    ///
    /// # Cost
    /// As [`List::set`]. In a list of many chunks, also moving up to half of the pointers to them.
    pub fn insert(&mut self, index: usize, element: Str<'_>) -> bool {
        match index {
            0 => self.push(End::Front, element),
            _ if index == self.len() => self.push(End::Back, element),
            _ if index < self.len() => self.splice(index, 0, element),
            _ => return false,
        }
        true
    }

    /// Replaces `removed` elements from element `index` on by `new`.
    fn splice(&mut self, index: usize, removed: usize, new: Str<'_>) {
        if let Some(paged) = self.paged_mut() {
            return if removed == 0 { paged.insert(index, new) } else { paged.set(index, new) };
        }
        let (number, at) = self.locate(index);
        let changed = spliced(self.open(number, &mut Chunk::default()), at, removed, &Packed::of(new));
        match &mut self.form {
            Form::One(_) => self.set_chunks(changed.into_iter().map(Held::from).collect()),
            Form::Many(many) => many.replace(number, changed),
        }
    }

    /// Removes the elements with these ascending indexes. Indexes beyond the end are ignored.
    ///
    /// # Cost
    /// A walk over the chunks, and a copy of each that loses an element. Such chunks stay plain for a while.
    pub fn remove_all(&mut self, indexes: impl Iterator<Item = usize>) {
        match self.paged_mut() {
            Some(paged) => paged.remove_all(&indexes.collect::<Vec<_>>()),
            None => self.remove_from_chunks(indexes),
        }
    }

    fn remove_from_chunks(&mut self, indexes: impl Iterator<Item = usize>) {
        let mut indexes = indexes.peekable();
        let chunks = self.take_chunks();
        let mut kept = VecDeque::with_capacity(chunks.len());
        let mut start = 0;
        for chunk in chunks {
            let end = start + chunk.len();
            let gone: Vec<usize> =
                std::iter::from_fn(|| indexes.next_if(|index| *index < end)).map(|index| index - start).collect();
            let chunk = if gone.is_empty() { chunk } else { Held::from(without(&chunk.into_plain(), &gone)) };
            if 0 < chunk.len() {
                push_merging(&mut kept, chunk);
            }
            start = end;
        }
        self.set_chunks(kept);
    }
}

/// The chunk with `removed` elements at `at` replaced by `new`: one chunk, or several if one would be too large.
fn spliced(chunk: &Chunk, at: usize, removed: usize, new: &Packed<'_>) -> Changed {
    let (before, behind) = (0..at, at + removed..chunk.len());
    let left = Span::Range(chunk, before.clone());
    let right = Span::Range(chunk, behind.clone());
    let new_span = Span::Element(new);
    let (left_bytes, right_bytes) = (chunk.used_bytes_of(before), chunk.used_bytes_of(behind));
    let fits = |bytes: usize| bytes + new.bytes() <= CHUNK_BYTES_MAX;
    let chunks: Changed = if fits(left_bytes + right_bytes) {
        SmallVec::from([Chunk::of(&[left, new_span, right])])
    } else if left_bytes <= right_bytes && fits(left_bytes) {
        SmallVec::from([Chunk::of(&[left, new_span]), Chunk::of(&[right])])
    } else if right_bytes < left_bytes && fits(right_bytes) {
        SmallVec::from([Chunk::of(&[left]), Chunk::of(&[new_span, right])])
    } else {
        SmallVec::from([Chunk::of(&[left]), Chunk::of(&[new_span]), Chunk::of(&[right])])
    };
    chunks.into_iter().filter(|chunk| !chunk.is_empty()).collect()
}

/// The chunk without the elements at the ascending indexes `gone`.
fn without(chunk: &Chunk, gone: &[usize]) -> Chunk {
    let mut spans = Vec::with_capacity(gone.len() + 1);
    let mut start = 0;
    for index in gone {
        spans.push(Span::Range(chunk, start..*index));
        start = index + 1;
    }
    spans.push(Span::Range(chunk, start..chunk.len()));
    Chunk::of(&spans)
}

/// Adds a chunk at the back. Two small chunks are joined.
fn push_merging(chunks: &mut VecDeque<Held>, chunk: Held) {
    match chunks.back_mut() {
        Some(last) if last.used_bytes() + chunk.used_bytes() <= CHUNK_BYTES_MAX / 2 => {
            let (one, other) = (last.make_plain(), chunk.into_plain());
            *last = Held::from(Chunk::of(&[Span::Range(one, 0..one.len()), Span::Range(&other, 0..other.len())]));
        }
        _ => chunks.push_back(chunk),
    }
}

/// Compares the elements, whatever the form.
impl PartialEq for List {
    fn eq(&self, other: &List) -> bool {
        let image = |list: &List| {
            let mut image = Vec::new();
            list.encode(&mut image);
            image
        };
        self.len() == other.len() && image(self) == image(other)
    }
}

impl Eq for List {}

impl fmt::Debug for List {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_list();
        self.for_each(|element| _ = shown.entry(&element.bytes().escape_ascii().to_string()));
        shown.finish()
    }
}
