//! Vectors: their types, their distances, and the sketches that bound those distances.

mod kernels;
mod sketch;

pub(crate) use kernels::near_sketches;
pub(crate) use sketch::{Bounds, Sketch, sketch_of, sketch_size};

use half::{bf16, f16};

/// The most dimensions of a vector.
pub(crate) const DIMENSIONS_MAX: usize = 32_768;

/// The type of the elements of a vector. All are little-endian.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Element {
    Float32,
    Float64,
    Float16,
    Bfloat16,
    Int8,
    Uint8,
}

impl Element {
    pub const ALL: [Element; 6] =
        [Element::Float32, Element::Float64, Element::Float16, Element::Bfloat16, Element::Int8, Element::Uint8];

    pub fn name(self) -> &'static str {
        match self {
            Element::Float32 => "FLOAT32",
            Element::Float64 => "FLOAT64",
            Element::Float16 => "FLOAT16",
            Element::Bfloat16 => "BFLOAT16",
            Element::Int8 => "INT8",
            Element::Uint8 => "UINT8",
        }
    }

    pub fn bytes(self) -> usize {
        match self {
            Element::Float64 => 8,
            Element::Float32 => 4,
            Element::Float16 | Element::Bfloat16 => 2,
            Element::Int8 | Element::Uint8 => 1,
        }
    }

    /// Appends a number as an element. Returns false if an integer type cannot hold it.
    pub fn push(self, out: &mut Vec<u8>, number: f64) -> bool {
        match self {
            Element::Float32 => out.extend((number as f32).to_le_bytes()),
            Element::Float64 => out.extend(number.to_le_bytes()),
            Element::Float16 => out.extend(f16::from_f64(number).to_le_bytes()),
            Element::Bfloat16 => out.extend(bf16::from_f64(number).to_le_bytes()),
            Element::Int8 if f64::from(number as i8) == number => out.push(number as i8 as u8),
            Element::Uint8 if f64::from(number as u8) == number => out.push(number as u8),
            Element::Int8 | Element::Uint8 => return false,
        }
        true
    }

    /// The elements of a vector.
    pub fn numbers(self, vector: &[u8]) -> Vec<f64> {
        fn all<const N: usize>(vector: &[u8], read: impl Fn([u8; N]) -> f64) -> Vec<f64> {
            vector.as_chunks().0.iter().map(|bytes| read(*bytes)).collect()
        }
        match self {
            Element::Float32 => all(vector, |bytes| f32::from_le_bytes(bytes).into()),
            Element::Float64 => all(vector, f64::from_le_bytes),
            Element::Float16 => all(vector, |bytes| f16::from_le_bytes(bytes).to_f64()),
            Element::Bfloat16 => all(vector, |bytes| bf16::from_le_bytes(bytes).to_f64()),
            Element::Int8 => all(vector, |bytes| i8::from_le_bytes(bytes).into()),
            Element::Uint8 => all(vector, |bytes| u8::from_le_bytes(bytes).into()),
        }
    }
}

/// How distances are measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Metric {
    /// The square of the Euclidean distance.
    L2,
    /// One minus the inner product.
    InnerProduct,
    /// One minus the cosine of the angle.
    Cosine,
}

impl Metric {
    pub const ALL: [Metric; 3] = [Metric::L2, Metric::InnerProduct, Metric::Cosine];

    pub fn name(self) -> &'static str {
        match self {
            Metric::L2 => "L2",
            Metric::InnerProduct => "IP",
            Metric::Cosine => "COSINE",
        }
    }
}

/// What all vectors of a field have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Space {
    pub element: Element,
    pub dimension_count: usize,
    pub metric: Metric,
}

impl Space {
    pub fn vector_bytes(self) -> usize {
        self.dimension_count * self.element.bytes()
    }
}

/// The Euclidean length of a vector.
pub(crate) fn norm_of(numbers: &[f64]) -> f64 {
    numbers.iter().map(|number| number * number).sum::<f64>().sqrt()
}

/// The vector of a query.
#[derive(Debug)]
pub(crate) struct Probe {
    pub space: Space,
    pub numbers: Vec<f64>,
    singles: Vec<f32>,
    pub norm: f64,
}

impl Probe {
    /// `None` if the vector has another size, or an element that is not finite.
    pub fn new(space: Space, vector: &[u8]) -> Option<Probe> {
        let numbers = space.element.numbers(vector);
        let norm = norm_of(&numbers);
        let singles = numbers.iter().map(|number| *number as f32).collect();
        (vector.len() == space.vector_bytes() && norm.is_finite()).then_some(Probe { space, numbers, singles, norm })
    }

    /// About the work of one distance, in the steps of a [`Guard`](crate::Guard).
    pub fn step_count(&self) -> usize {
        8 + self.space.dimension_count / 8
    }

    /// The distance to a vector with this norm. A vector of zeros has the cosine 0.
    #[inline]
    pub fn distance(&self, vector: &[u8], norm: f64) -> f64 {
        let is_squared = self.space.metric == Metric::L2;
        let sum = match self.space.element {
            Element::Float64 => kernels::sum_doubles(&self.numbers, vector, is_squared),
            element => kernels::sum_singles(&self.singles, vector, element, is_squared).into(),
        };
        let distance = match self.space.metric {
            Metric::L2 => sum,
            Metric::InnerProduct => 1.0 - sum,
            Metric::Cosine if norm == 0.0 || self.norm == 0.0 => 1.0,
            Metric::Cosine => (1.0 - sum / (norm * self.norm)).max(0.0),
        };
        if self.space.element == Element::Float64 { distance } else { f64::from(distance as f32) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_type_and_metric_has_the_distance_of_its_formula() {
        for (element, dimension_count) in
            Element::ALL.into_iter().flat_map(|element| [1, 31, 32, 70].map(|count| (element, count)))
        {
            let one: Vec<f64> = (0..dimension_count).map(|at| (at * 7 % 11 + 1) as f64).collect();
            let other: Vec<f64> = (0..dimension_count).map(|at| (at * 5 % 13 + 2) as f64).collect();
            let encode = |numbers: &[f64]| {
                let mut out = Vec::new();
                assert!(numbers.iter().all(|number| element.push(&mut out, *number)));
                out
            };
            let product: f64 = one.iter().zip(&other).map(|(a, b)| a * b).sum();
            let square = one.iter().zip(&other).map(|(a, b)| (a - b) * (a - b)).sum();
            let expected = [square, 1.0 - product, 1.0 - product / (norm_of(&one) * norm_of(&other))];
            for (metric, expected) in Metric::ALL.into_iter().zip(expected) {
                let probe = Probe::new(Space { element, dimension_count, metric }, &encode(&one)).unwrap();
                let distance = probe.distance(&encode(&other), norm_of(&other));
                assert!((distance - expected).abs() < 1e-6, "{element:?} {metric:?} {dimension_count}");
            }
        }
    }
}
