//! The loops that compare vectors and sketches. Each is compiled for several instruction sets, and chosen at run time.
//!
//! Invariant: all variants add in the same order, so every node computes the same distance.
#![cfg_attr(
    target_arch = "x86_64",
    expect(unsafe_code, reason = "a variant may run only on a processor with its instructions")
)]

use super::Element;
use super::sketch::Sketch;

/// The number of independent sums, which fill four registers of AVX2.
const LANE_COUNT: usize = 32;

/// The inner product of two vectors, or with `is_squared` the square of their distance.
#[inline]
pub(super) fn sum_singles(query: &[f32], vector: &[u8], element: Element, is_squared: bool) -> f32 {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        #[target_feature(enable = "avx2")]
        fn with_avx2(query: &[f32], vector: &[u8], element: Element, is_squared: bool) -> f32 {
            sum_of_type(query, vector, element, is_squared)
        }
        // SAFETY: the processor has AVX2.
        return unsafe { with_avx2(query, vector, element, is_squared) };
    }
    sum_of_type(query, vector, element, is_squared)
}

#[inline(always)]
fn sum_of_type(query: &[f32], vector: &[u8], element: Element, is_squared: bool) -> f32 {
    match element {
        Element::Float32 => sum(query, vector, is_squared, f32::from_le_bytes),
        Element::Float16 => sum(query, vector, is_squared, |bytes| widen(u16::from_le_bytes(bytes))),
        Element::Bfloat16 => {
            sum(query, vector, is_squared, |bytes| f32::from_bits(u32::from(u16::from_le_bytes(bytes)) << 16))
        }
        Element::Int8 => sum(query, vector, is_squared, |bytes| i8::from_le_bytes(bytes).into()),
        Element::Uint8 => sum(query, vector, is_squared, |bytes| u8::from_le_bytes(bytes).into()),
        Element::Float64 => unreachable!("doubles have a loop of their own"),
    }
}

/// A finite float of 16 bits as a single, without a branch.
#[inline(always)]
fn widen(half: u16) -> f32 {
    /// 2 to the power of the difference between the exponent biases.
    const SCALE: f32 = f32::from_bits((127 + 112) << 23);
    let bits = u32::from(half);
    f32::from_bits((bits & 0x8000) << 16 | (bits & 0x7fff) << 13) * SCALE
}

#[inline(always)]
fn sum<const N: usize>(query: &[f32], vector: &[u8], is_squared: bool, read: impl Fn([u8; N]) -> f32) -> f32 {
    let elements = vector.as_chunks().0;
    if is_squared {
        sum_terms(query, elements, |one, other| (one - read(other)) * (one - read(other)))
    } else {
        sum_terms(query, elements, |one, other| one * read(other))
    }
}

#[inline(always)]
fn sum_terms<E: Copy>(query: &[f32], elements: &[E], term: impl Fn(f32, E) -> f32) -> f32 {
    let (query_blocks, query_rest) = query.as_chunks::<LANE_COUNT>();
    let (blocks, rest) = elements.as_chunks::<LANE_COUNT>();
    let mut lanes = [0.0; LANE_COUNT];
    for (query_block, block) in query_blocks.iter().zip(blocks) {
        for lane in 0..LANE_COUNT {
            lanes[lane] += term(query_block[lane], block[lane]);
        }
    }
    let folded: [f32; 8] = std::array::from_fn(|at| (lanes[at] + lanes[at + 8]) + (lanes[at + 16] + lanes[at + 24]));
    query_rest.iter().zip(rest).fold(folded.iter().sum(), |sum, (one, other)| sum + term(*one, *other))
}

/// As [`sum_singles`].
pub(super) fn sum_doubles(query: &[f64], vector: &[u8], is_squared: bool) -> f64 {
    let pairs = query.iter().zip(vector.as_chunks().0.iter().map(|bytes| f64::from_le_bytes(*bytes)));
    pairs.map(|(one, other)| if is_squared { (one - other) * (one - other) } else { one * other }).sum()
}

/// Appends those of `rows` whose sketches differ from `query` in at most `bits_max` bits, each with that number.
pub(crate) fn near_sketches(
    query: &[Sketch],
    sketches: &[Sketch],
    rows: &[u32],
    bits_max: u32,
    out: &mut Vec<(u32, u32)>,
) {
    #[cfg(target_arch = "x86_64")]
    {
        #[target_feature(enable = "avx512f,avx512vpopcntdq")]
        fn with_avx512(query: &[Sketch], sketches: &[Sketch], rows: &[u32], bits_max: u32, out: &mut Vec<(u32, u32)>) {
            use std::arch::x86_64::{_mm512_popcnt_epi64, _mm512_reduce_add_epi64, _mm512_set_epi64, _mm512_xor_si512};
            let load = |sketch: &Sketch| {
                let word = |at: usize| sketch.0[at] as i64;
                _mm512_set_epi64(word(7), word(6), word(5), word(4), word(3), word(2), word(1), word(0))
            };
            scan_sketches(query, sketches, rows, bits_max, out, |one, other| {
                _mm512_reduce_add_epi64(_mm512_popcnt_epi64(_mm512_xor_si512(load(one), load(other)))) as u32
            });
        }
        #[target_feature(enable = "popcnt")]
        fn with_popcnt(query: &[Sketch], sketches: &[Sketch], rows: &[u32], bits_max: u32, out: &mut Vec<(u32, u32)>) {
            scan_sketches(query, sketches, rows, bits_max, out, differing_bits);
        }
        if is_x86_feature_detected!("avx512f") && is_x86_feature_detected!("avx512vpopcntdq") {
            // SAFETY: the processor has both.
            return unsafe { with_avx512(query, sketches, rows, bits_max, out) };
        }
        if is_x86_feature_detected!("popcnt") {
            // SAFETY: the processor has it.
            return unsafe { with_popcnt(query, sketches, rows, bits_max, out) };
        }
    }
    scan_sketches(query, sketches, rows, bits_max, out, differing_bits);
}

#[inline(always)]
fn scan_sketches(
    query: &[Sketch],
    sketches: &[Sketch],
    rows: &[u32],
    bits_max: u32,
    out: &mut Vec<(u32, u32)>,
    differing_bits: impl Fn(&Sketch, &Sketch) -> u32,
) {
    if let [query] = query {
        for row in rows {
            let bit_count = differing_bits(query, &sketches[*row as usize]);
            if bit_count <= bits_max {
                out.push((*row, bit_count));
            }
        }
        return;
    }
    for row in rows {
        let mut bit_count = 0;
        for (one, other) in query.iter().zip(&sketches[*row as usize * query.len()..]) {
            bit_count += differing_bits(one, other);
        }
        if bit_count <= bits_max {
            out.push((*row, bit_count));
        }
    }
}

#[inline(always)]
fn differing_bits(one: &Sketch, other: &Sketch) -> u32 {
    // A check for overflow would keep the loop from being unrolled.
    let mut bit_count = 0u32;
    for at in 0..one.0.len() {
        bit_count = bit_count.wrapping_add((one.0[at] ^ other.0[at]).count_ones());
    }
    bit_count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scan_of_this_processor_counts_as_the_portable_one() {
        let word = |at: usize| twox_hash::XxHash3_64::oneshot(&at.to_le_bytes());
        let sketches: Vec<_> = (0..40).map(|row| Sketch(std::array::from_fn(|at| word(8 * row + at)))).collect();
        let rows: Vec<u32> = (0..20).collect();
        for (query, bits_max) in [(&sketches[3..4], 256), (&sketches[6..8], 512)] {
            let (mut chosen, mut portable) = (Vec::new(), Vec::new());
            near_sketches(query, &sketches, &rows, bits_max, &mut chosen);
            scan_sketches(query, &sketches, &rows, bits_max, &mut portable, differing_bits);
            assert_eq!(chosen, portable);
            assert!(chosen.contains(&(3, 0)) && (2..rows.len()).contains(&chosen.len()), "{chosen:?}");
        }
    }

    #[test]
    fn every_finite_half_is_widened_exactly() {
        for half in (0..=u16::MAX).map(half::f16::from_bits).filter(|half| half.is_finite()) {
            assert_eq!(widen(half.to_bits()).to_bits(), half.to_f32().to_bits());
        }
    }
}
