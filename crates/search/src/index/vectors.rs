//! The values of a `VECTOR` field.

use super::containers::{Renumbering, Rows, append, bytes_of};
use crate::vector::{Probe, Sketch, Space, norm_of, sketch_of, sketch_size};

/// Vectors by document, with their norms and their sketches.
pub(crate) struct Vectors {
    pub rows: Rows,
    space: Space,
    elements: Vec<u8>,
    pub norms: Vec<f64>,
    /// The shortest and the longest norm.
    pub norm_range: [f64; 2],
    /// The blocks in each sketch; 0 if there are no sketches.
    sketch_size: usize,
    pub sketches: Vec<Sketch>,
}

impl Vectors {
    pub(super) fn new(space: Space, has_sketches: bool) -> Vectors {
        Vectors {
            rows: Rows::default(),
            space,
            elements: Vec::new(),
            norms: Vec::new(),
            norm_range: [f64::INFINITY, 0.0],
            sketch_size: if has_sketches { sketch_size(space.dimension_count) } else { 0 },
            sketches: Vec::new(),
        }
    }

    pub(super) fn push(&mut self, document: u32, vector: &[u8]) {
        let numbers = self.space.element.numbers(vector);
        let norm = norm_of(&numbers);
        self.rows.push(document);
        append(&mut self.elements, vector);
        append(&mut self.norms, &[norm]);
        self.norm_range = [self.norm_range[0].min(norm), self.norm_range[1].max(norm)];
        if self.sketch_size != 0 {
            append(&mut self.sketches, &sketch_of(&numbers, norm));
        }
    }

    /// The distance of a document's nearest vector, if it has any.
    #[inline]
    pub fn distance(&self, probe: &Probe, document: u32) -> Option<f64> {
        let bytes = self.space.vector_bytes();
        let distance_of = |row: usize| probe.distance(&self.elements[row * bytes..][..bytes], self.norms[row]);
        self.rows.of(document).map(distance_of).reduce(f64::min)
    }

    pub(super) fn compact(&mut self, renumbering: &Renumbering) {
        let kept = self.rows.compact(renumbering);
        keep_rows(&mut self.elements, &kept, self.space.vector_bytes());
        keep_rows(&mut self.norms, &kept, 1);
        keep_rows(&mut self.sketches, &kept, self.sketch_size);
    }

    pub(super) fn bytes(&self) -> usize {
        self.rows.bytes() + bytes_of(&self.elements) + bytes_of(&self.norms) + bytes_of(&self.sketches)
    }
}

fn keep_rows<T: Copy>(items: &mut Vec<T>, rows: &[usize], width: usize) {
    for (new, old) in rows.iter().enumerate() {
        items.copy_within(old * width..(old + 1) * width, new * width);
    }
    items.truncate(rows.len() * width);
    items.shrink_to_fit();
}
