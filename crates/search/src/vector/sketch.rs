//! Sketches: the sign bits of a vector after a fixed random rotation.
//!
//! The share of the bits in which two sketches differ estimates the angle between their vectors, divided by π. With the norms,
//! that gives probable [`Bounds`] for a distance in any metric. The rotation makes this independent of the data. If the vectors are
//! too similar for their sketches, the bounds exclude few of them, and the search is slower but not less accurate.
//!
//! Source: Charikar, "Similarity estimation techniques from rounding algorithms", STOC 2002.

use super::{Metric, Probe};
use std::f32::consts::PI;
use twox_hash::XxHash3_64;

const BLOCK_BITS: usize = 512;
/// A shorter vector is compared nearly as fast as its sketch.
const DIMENSIONS_MIN: usize = 64;
/// One round leaves a sparse vector with too few different elements.
const ROUND_COUNT: u64 = 3;

/// One block of a sketch, which fills a cache line.
#[derive(Clone, Copy, Debug)]
#[repr(align(64))]
pub(crate) struct Sketch(pub [u64; BLOCK_BITS / 64]);

/// The blocks in the sketch of such a vector; 0 if it gets none.
pub(crate) fn sketch_size(dimension_count: usize) -> usize {
    if dimension_count < DIMENSIONS_MIN { 0 } else { dimension_count.next_power_of_two().div_ceil(BLOCK_BITS) }
}

/// The sketch of a vector with this norm.
pub(crate) fn sketch_of(numbers: &[f64], norm: f64) -> Vec<Sketch> {
    let mut rotated: Vec<f32> = numbers.iter().map(|number| (number / norm.max(f64::MIN_POSITIVE)) as f32).collect();
    rotated.resize(sketch_size(numbers.len()) * BLOCK_BITS, 0.0);
    for round in 0..ROUND_COUNT {
        for (index, block) in rotated.chunks_mut(64).enumerate() {
            let signs = XxHash3_64::oneshot_with_seed(round, &(index as u64).to_le_bytes());
            for (bit, number) in block.iter_mut().enumerate() {
                *number = f32::from_bits(number.to_bits() ^ ((signs >> bit) as u32) << 31);
            }
        }
        hadamard_transform(&mut rotated);
    }
    let signs = |numbers: &[f32]| numbers.iter().fold(0, |bits, number| bits << 1 | u64::from(*number < 0.0));
    rotated.chunks(BLOCK_BITS).map(|block| Sketch(std::array::from_fn(|at| signs(&block[64 * at..][..64])))).collect()
}

fn hadamard_transform(numbers: &mut [f32]) {
    let mut width = 1;
    while width < numbers.len() {
        for pair in numbers.chunks_mut(2 * width) {
            let (low, high) = pair.split_at_mut(width);
            for (low, high) in low.iter_mut().zip(high) {
                (*low, *high) = (*low + *high, *low - *high);
            }
        }
        width *= 2;
    }
}

/// What the sketch of a query tells about its distances.
pub(crate) struct Bounds {
    pub sketch: Vec<Sketch>,
    metric: Metric,
    query_norm: f64,
    /// For each number of differing bits, the highest and the lowest probable cosine.
    cosines: Vec<[f32; 2]>,
}

impl Bounds {
    /// The bounds are `margin` standard deviations from the estimate.
    pub fn new(probe: &Probe, margin: f32) -> Bounds {
        let sketch = sketch_of(&probe.numbers, probe.norm);
        let bit_count = (sketch.len() * BLOCK_BITS) as f32;
        let cosines_at = |differing_count: usize| {
            let share = differing_count as f32 / bit_count;
            // The sum keeps the deviation above 0 for equal sketches.
            let deviation = ((share * (1.0 - share) + 1.0 / bit_count) / bit_count).sqrt();
            [share - margin * deviation, share + margin * deviation].map(|share| (PI * share.clamp(0.0, 1.0)).cos())
        };
        let cosines = (0..=sketch.len() * BLOCK_BITS).map(cosines_at).collect();
        Bounds { sketch, metric: probe.space.metric, query_norm: probe.norm, cosines }
    }

    /// The lowest and the highest probable distance of a vector with this norm.
    #[inline]
    pub fn of(&self, differing_count: u32, norm: f64) -> [f64; 2] {
        self.cosines[differing_count as usize].map(|cosine| self.distance(cosine.into(), norm))
    }

    #[inline]
    fn distance(&self, cosine: f64, norm: f64) -> f64 {
        match self.metric {
            Metric::Cosine => 1.0 - cosine,
            Metric::InnerProduct => 1.0 - cosine * norm * self.query_norm,
            Metric::L2 => norm * norm + self.query_norm * (self.query_norm - 2.0 * cosine * norm),
        }
    }

    /// The most differing bits with which a vector of one of these norms can be within `distance`.
    pub fn bits_max(&self, distance: f64, [shortest, longest]: [f64; 2]) -> u32 {
        let can_be_within = |[cosine, _]: &[f32; 2]| {
            let cosine = f64::from(*cosine);
            let norms = [shortest, longest, (cosine * self.query_norm).max(shortest).min(longest)];
            norms.into_iter().any(|norm| self.distance(cosine, norm) <= distance)
        };
        self.cosines.partition_point(can_be_within).saturating_sub(1) as u32
    }
}
