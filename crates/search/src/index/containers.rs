//! The containers of an index. A partition has many small ones, so they waste little capacity.

use std::cmp::Ordering;
use std::ops::Range;

/// A search looks at so many items one by one, rather than sort them.
const UNSORTED_COUNT_MIN: usize = 32;

/// Appends to a vector, which grows by a quarter instead of doubling.
#[inline]
pub(super) fn append<T: Copy>(vector: &mut Vec<T>, items: &[T]) {
    if vector.capacity() - vector.len() < items.len() {
        vector.reserve_exact(items.len().max(vector.len() / 4).max(2));
    }
    vector.extend_from_slice(items);
}

pub(super) fn bytes_of<T>(vector: &Vec<T>) -> usize {
    vector.capacity() * size_of::<T>()
}

/// For each old number its new one, or [`Renumbering::GONE`].
pub(crate) struct Renumbering(pub Vec<u32>);

impl Renumbering {
    pub const GONE: u32 = u32::MAX;

    #[inline]
    pub fn of(&self, number: u32) -> Option<u32> {
        Some(self.0[number as usize]).filter(|number| *number != Renumbering::GONE)
    }

    /// The old numbers that remain.
    pub fn kept(&self) -> impl Iterator<Item = usize> {
        (0..self.0.len()).filter(|number| self.0[*number] != Renumbering::GONE)
    }
}

/// A list of slices in one allocation.
#[derive(Default)]
pub(super) struct Slices<T> {
    items: Vec<T>,
    ends: Vec<usize>,
}

impl<T: Copy + Default> Slices<T> {
    #[inline]
    pub fn count(&self) -> usize {
        self.ends.len()
    }

    #[inline]
    pub fn get(&self, index: usize) -> &[T] {
        &self.items[if index == 0 { 0 } else { self.ends[index - 1] }..self.ends[index]]
    }

    #[inline]
    pub fn push(&mut self, slice: &[T]) {
        self.extend_next(slice);
        self.end_next();
    }

    /// Appends to the slice that [`Slices::end_next`] will add.
    #[inline]
    pub fn extend_next(&mut self, items: &[T]) {
        append(&mut self.items, items);
    }

    #[inline]
    pub fn end_next(&mut self) {
        append(&mut self.ends, &[self.items.len()]);
    }

    /// A copy with only these slices.
    pub fn selected(&self, indexes: impl IntoIterator<Item = usize>) -> Slices<T> {
        let mut selected = Slices::default();
        indexes.into_iter().for_each(|index| selected.push(self.get(index)));
        selected
    }

    pub fn items_mut(&mut self) -> &mut [T] {
        &mut self.items
    }

    pub fn bytes(&self) -> usize {
        bytes_of(&self.items) + bytes_of(&self.ends)
    }
}

/// The document of each value of a field. The values are *rows*, in the order of their documents.
#[derive(Default)]
pub(crate) struct Rows {
    /// So many rows at the start have the number of their document, which needs no memory.
    dense_count: u32,
    /// The documents of the other rows.
    documents: Vec<u32>,
}

impl Rows {
    #[inline]
    pub fn push(&mut self, document: u32) {
        if self.is_dense() && document == self.dense_count {
            self.dense_count += 1;
        } else {
            append(&mut self.documents, &[document]);
        }
    }

    /// Whether each row has the number of its document.
    #[inline]
    pub fn is_dense(&self) -> bool {
        self.documents.is_empty()
    }

    #[inline]
    pub fn count(&self) -> usize {
        self.dense_count as usize + self.documents.len()
    }

    #[inline]
    pub fn document(&self, row: usize) -> u32 {
        row.checked_sub(self.dense_count as usize).map_or(row as u32, |index| self.documents[index])
    }

    /// The rows of a document.
    #[inline]
    pub fn of(&self, document: u32) -> Range<usize> {
        self.first_from(document)..self.first_from(document + 1)
    }

    #[inline]
    fn first_from(&self, document: u32) -> usize {
        if document < self.dense_count {
            return document as usize;
        }
        self.dense_count as usize + self.documents.partition_point(|earlier| *earlier < document)
    }

    /// Returns the old indexes of the rows that remain.
    pub fn compact(&mut self, renumbering: &Renumbering) -> Vec<usize> {
        let old = std::mem::take(self);
        let mut keep = |row: &usize| renumbering.of(old.document(*row)).map(|document| self.push(document)).is_some();
        (0..old.count()).filter(&mut keep).collect()
    }

    pub fn bytes(&self) -> usize {
        bytes_of(&self.documents)
    }
}

/// The indexes of the earlier items of a list, sorted. Searches keep it up to date, so writes pay nothing for it.
#[derive(Default)]
pub(super) struct LazyOrder(Vec<u32>);

impl LazyOrder {
    /// Takes in the later items of a list of `count`, unless they are few.
    pub fn refresh(&mut self, count: usize, compare: &dyn Fn(usize, usize) -> Ordering) {
        if UNSORTED_COUNT_MIN.max(count.isqrt()) < count - self.0.len() {
            self.0.reserve_exact(count - self.0.len());
            self.0.extend(self.0.len() as u32..count as u32);
            // A stable sort merges the new items into the sorted run.
            self.0.sort_by(|one, other| compare(*one as usize, *other as usize));
        }
    }

    /// The sorted items that are in a range, of which `place` tells.
    pub fn within(&self, place: impl Fn(usize) -> Ordering) -> &[u32] {
        let rest = &self.0[self.0.partition_point(|index| place(*index as usize).is_lt())..];
        &rest[..rest.partition_point(|index| place(*index as usize).is_eq())]
    }

    /// The items of a list of `count` that it lacks.
    pub fn unsorted(&self, count: usize) -> Range<usize> {
        self.0.len()..count
    }

    pub fn bytes(&self) -> usize {
        bytes_of(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_has_the_rows_that_were_pushed_for_it() {
        for documents in [&[0, 1, 2][..], &[0, 1, 1, 2], &[0, 2, 2, 5], &[3], &[]] {
            let mut rows = Rows::default();
            for document in documents {
                rows.push(*document);
            }
            for document in 0..7 {
                let expected = (0..documents.len()).filter(|row| documents[*row] == document);
                assert!(rows.of(document).eq(expected), "{documents:?} {document}");
            }
            assert!((0..rows.count()).map(|row| rows.document(row)).eq(documents.iter().copied()));
        }
    }
}
