//! The compression function of MD5 (RFC 1321, section 3.4) for eight inputs, one in each 32-bit lane of a vector.
//!
//! The same code is compiled for AVX2 and for AVX-512. The latter has one instruction for a rotation and one for each
//! round's function, which makes it faster than scalar code even for a single input, where these take one cycle.

#![expect(unsafe_code, reason = "vector instructions are intrinsics, and are chosen at run time")]

use super::{Block, Md5, State};
use std::arch::x86_64::{
    __cpuid, __m256i, _mm256_add_epi32, _mm256_and_si256, _mm256_andnot_si256, _mm256_or_si256,
    _mm256_permute2x128_si256, _mm256_set1_epi32, _mm256_slli_epi32, _mm256_srli_epi32, _mm256_unpackhi_epi32,
    _mm256_unpackhi_epi64, _mm256_unpacklo_epi32, _mm256_unpacklo_epi64, _mm256_xor_si256,
};
use std::mem::transmute;
use std::sync::LazyLock;

const LANES: usize = Md5::LANES;

/// The constant of each step: the integer part of 2³² × |sin(step + 1)|.
#[rustfmt::skip]
static SINES: [u32; 64] = [
    0xd76a_a478, 0xe8c7_b756, 0x2420_70db, 0xc1bd_ceee, 0xf57c_0faf, 0x4787_c62a, 0xa830_4613, 0xfd46_9501,
    0x6980_98d8, 0x8b44_f7af, 0xffff_5bb1, 0x895c_d7be, 0x6b90_1122, 0xfd98_7193, 0xa679_438e, 0x49b4_0821,
    0xf61e_2562, 0xc040_b340, 0x265e_5a51, 0xe9b6_c7aa, 0xd62f_105d, 0x0244_1453, 0xd8a1_e681, 0xe7d3_fbc8,
    0x21e1_cde6, 0xc337_07d6, 0xf4d5_0d87, 0x455a_14ed, 0xa9e3_e905, 0xfcef_a3f8, 0x676f_02d9, 0x8d2a_4c8a,
    0xfffa_3942, 0x8771_f681, 0x6d9d_6122, 0xfde5_380c, 0xa4be_ea44, 0x4bde_cfa9, 0xf6bb_4b60, 0xbebf_bc70,
    0x289b_7ec6, 0xeaa1_27fa, 0xd4ef_3085, 0x0488_1d05, 0xd9d4_d039, 0xe6db_99e5, 0x1fa2_7cf8, 0xc4ac_5665,
    0xf429_2244, 0x432a_ff97, 0xab94_23a7, 0xfc93_a039, 0x655b_59c3, 0x8f0c_cc92, 0xffef_f47d, 0x8584_5dd1,
    0x6fa8_7e4f, 0xfe2c_e6e0, 0xa301_4314, 0x4e08_11a1, 0xf753_7e82, 0xbd3a_f235, 0x2ad7_d2bb, 0xeb86_d391,
];

/// Whether AVX-512 is used for a single input. The gain was measured only on Intel's processors, and depends on the latency
/// of vector instructions.
static IS_INTEL: LazyLock<bool> = LazyLock::new(|| __cpuid(0).ebx.to_le_bytes() == *b"Genu");

/// As [`super::compress`]. Returns false, and does nothing, if scalar code is faster on this processor.
pub(super) fn try_compress(inputs: &mut [(&mut State, &[Block])]) -> bool {
    if (1 < inputs.len() || *IS_INTEL) && is_x86_feature_detected!("avx512vl") {
        // SAFETY: the processor has the instructions.
        unsafe { compress_avx512(inputs) };
    } else if 1 < inputs.len() && is_x86_feature_detected!("avx2") {
        // SAFETY: as above.
        unsafe { compress_avx2(inputs) };
    } else {
        return false;
    }
    true
}

#[target_feature(enable = "avx512vl")]
fn compress_avx512(inputs: &mut [(&mut State, &[Block])]) {
    // SAFETY: AVX-512 includes AVX2.
    unsafe { compress(inputs) }
}

#[target_feature(enable = "avx2")]
fn compress_avx2(inputs: &mut [(&mut State, &[Block])]) {
    // SAFETY: this function requires AVX2.
    unsafe { compress(inputs) }
}

/// Adds its blocks to each state, with the instructions that the caller enables.
///
/// # Safety
/// The processor must have AVX2.
#[inline(always)]
unsafe fn compress(inputs: &mut [(&mut State, &[Block])]) {
    assert!((1..=LANES).contains(&inputs.len()), "each input has a lane");
    let count = inputs[0].1.len();
    assert!(inputs.iter().all(|(_, blocks)| blocks.len() == count), "the inputs have the same length");
    // Spare lanes repeat inputs, and their results are dropped.
    let blocks: [&[Block]; LANES] = std::array::from_fn(|lane| inputs[lane % inputs.len()].1);
    let words: [[u32; LANES]; 4] =
        std::array::from_fn(|word| std::array::from_fn(|lane| inputs[lane % inputs.len()].0[word]));
    // SAFETY: the caller vouches for AVX2. A vector has the size of eight words, and all bits are valid in both.
    let words = unsafe {
        let mut state = transmute::<[[u32; LANES]; 4], [__m256i; 4]>(words);
        for at in 0..count {
            let mut halves = [[_mm256_set1_epi32(0); LANES]; 2];
            for (lane, blocks) in blocks.iter().enumerate() {
                [halves[0][lane], halves[1][lane]] = transmute::<Block, [__m256i; 2]>(blocks[at]);
            }
            state = rounds(state, &[transpose(halves[0]), transpose(halves[1])]);
        }
        transmute::<[__m256i; 4], [[u32; LANES]; 4]>(state)
    };
    for (lane, (state, _)) in inputs.iter_mut().enumerate() {
        **state = words.map(|word| word[lane]);
    }
}

/// Turns a vector for each input into a vector for each word.
///
/// # Safety
/// The processor must have AVX2.
#[inline(always)]
unsafe fn transpose(rows: [__m256i; LANES]) -> [__m256i; LANES] {
    // SAFETY: the caller vouches for AVX2.
    unsafe {
        let (mut pairs, mut quads, mut columns) = (rows, rows, rows);
        for at in [0, 2, 4, 6] {
            pairs[at] = _mm256_unpacklo_epi32(rows[at], rows[at + 1]);
            pairs[at + 1] = _mm256_unpackhi_epi32(rows[at], rows[at + 1]);
        }
        for (at, from) in [(0, 0), (2, 1), (4, 4), (6, 5)] {
            quads[at] = _mm256_unpacklo_epi64(pairs[from], pairs[from + 2]);
            quads[at + 1] = _mm256_unpackhi_epi64(pairs[from], pairs[from + 2]);
        }
        for at in 0..4 {
            columns[at] = _mm256_permute2x128_si256::<0x20>(quads[at], quads[at + 4]);
            columns[at + 4] = _mm256_permute2x128_si256::<0x31>(quads[at], quads[at + 4]);
        }
        columns
    }
}

/// The state after one block, which has these 16 words.
///
/// # Safety
/// The processor must have AVX2.
#[inline(always)]
unsafe fn rounds(state: [__m256i; 4], words: &[[__m256i; 8]; 2]) -> [__m256i; 4] {
    use {_mm256_add_epi32 as add, _mm256_and_si256 as and, _mm256_andnot_si256 as and_not};
    use {_mm256_or_si256 as or, _mm256_xor_si256 as xor};
    // The compiler would add a known constant last, where the next step has to wait for it.
    let sines = std::hint::black_box(&SINES);
    let [mut a, mut b, mut c, mut d] = state;
    // SAFETY: the caller vouches for AVX2.
    unsafe {
        macro_rules! step {
            ($step:expr, $shift:literal) => {
                let (mixed, word) = match $step / 16 {
                    0 => (xor(d, and(b, xor(c, d))), $step % 16),
                    1 => (or(and(d, b), and_not(d, c)), (5 * $step + 1) % 16),
                    2 => (xor(b, xor(c, d)), (3 * $step + 5) % 16),
                    _ => (xor(c, or(b, xor(d, _mm256_set1_epi32(-1)))), 7 * $step % 16),
                };
                let input = add(words[word / 8][word % 8], _mm256_set1_epi32(sines[$step] as i32));
                let sum = add(add(a, input), mixed);
                let rotated = or(_mm256_slli_epi32::<$shift>(sum), _mm256_srli_epi32::<{ 32 - $shift }>(sum));
                (a, b, c, d) = (d, add(b, rotated), b, c);
            };
        }
        macro_rules! round {
            ([$($first:literal),*], $s0:literal, $s1:literal, $s2:literal, $s3:literal) => {$(
                step!($first, $s0);
                step!($first + 1, $s1);
                step!($first + 2, $s2);
                step!($first + 3, $s3);
            )*};
        }
        round!([0, 4, 8, 12], 7, 12, 17, 22);
        round!([16, 20, 24, 28], 5, 9, 14, 20);
        round!([32, 36, 40, 44], 4, 11, 16, 23);
        round!([48, 52, 56, 60], 6, 10, 15, 21);
        [add(state[0], a), add(state[1], b), add(state[2], c), add(state[3], d)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::md5::tests::bytes_of;

    /// The tests of [`Md5`] reach only the fastest code for this processor.
    #[test]
    fn avx2_gives_the_states_of_the_crate() {
        if !is_x86_feature_detected!("avx2") {
            return;
        }
        for count in 1..=LANES {
            let bodies: Vec<_> = (0..count).map(|lane| bytes_of(lane, 320)).collect();
            let mut states: Vec<State> = (0..count as u32).map(|lane| [lane, 1, 2, !lane]).collect();
            let mut expected = states.clone();
            for (state, body) in expected.iter_mut().zip(&bodies) {
                md5::block_api::compress(state, body.as_chunks().0);
            }
            let mut inputs: Vec<_> = states.iter_mut().zip(bodies.iter().map(|body| body.as_chunks().0)).collect();
            // SAFETY: the processor has the instructions.
            unsafe { compress_avx2(&mut inputs) };
            assert_eq!(states, expected, "{count} inputs");
        }
    }
}
