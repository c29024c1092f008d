//! The values of a `NUMERIC` field.

use super::containers::{LazyOrder, Renumbering, Rows, append, bytes_of};
use std::cmp::Ordering;

/// Numbers by document, and in their order. None is NaN.
#[derive(Default)]
pub(crate) struct Numbers {
    pub rows: Rows,
    pub values: Vec<f64>,
    order: LazyOrder,
}

impl Numbers {
    #[inline]
    pub(super) fn push(&mut self, document: u32, value: f64) {
        self.rows.push(document);
        append(&mut self.values, &[value]);
    }

    /// The numbers of a document.
    #[inline]
    pub fn of(&self, document: u32) -> &[f64] {
        &self.values[self.rows.of(document)]
    }

    /// Prepares the search for a range.
    pub fn sort(&mut self) {
        let values = &self.values;
        self.order.refresh(values.len(), &|one, other| values[one].total_cmp(&values[other]));
    }

    fn sorted_within(&self, [low, high]: [f64; 2]) -> &[u32] {
        self.order.within(|row| match self.values[row] {
            value if value < low => Ordering::Less,
            value if high < value => Ordering::Greater,
            _ => Ordering::Equal,
        })
    }

    /// At least the number of rows in a range, whose ends are included.
    pub fn estimate(&self, range: [f64; 2]) -> usize {
        self.sorted_within(range).len() + self.order.unsorted(self.values.len()).len()
    }

    /// The rows in a range, in no particular order.
    pub fn rows_within(&self, range @ [low, high]: [f64; 2]) -> impl Iterator<Item = usize> {
        let later = self.order.unsorted(self.values.len()).filter(move |row| (low..=high).contains(&self.values[*row]));
        self.sorted_within(range).iter().map(|row| *row as usize).chain(later)
    }

    /// Returns the old indexes of the rows that remain.
    pub(super) fn compact(&mut self, renumbering: &Renumbering) -> Vec<usize> {
        let kept = self.rows.compact(renumbering);
        self.values = kept.iter().map(|row| self.values[*row]).collect();
        self.order = LazyOrder::default();
        kept
    }

    pub(super) fn bytes(&self) -> usize {
        self.rows.bytes() + bytes_of(&self.values) + self.order.bytes()
    }
}
