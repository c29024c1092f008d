//! CRC-32C (Castagnoli), the checksum of everything that Larder writes to disk, and CRC-64, which names the content of a
//! blob.
//!
//! Long inputs go to the crate `crc-fast`, which uses the processor's instructions in several ways. For short inputs,
//! such as most records of a journal, choosing among these ways takes longer than the checksum, so the plain
//! instruction is used.

#![cfg_attr(target_arch = "x86_64", expect(unsafe_code, reason = "the instruction is an intrinsic"))]

/// Longest input that is summed word by word.
#[cfg(target_arch = "x86_64")]
const SHORT_BYTES_MAX: usize = 128;

/// CRC-32C of `bytes`.
#[inline]
pub fn crc32c(bytes: &[u8]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if bytes.len() <= SHORT_BYTES_MAX && is_x86_feature_detected!("sse4.2") {
        // SAFETY: the processor has the instruction.
        return unsafe { crc32c_short(bytes) };
    }
    crc32c_any(bytes)
}

fn crc32c_any(bytes: &[u8]) -> u32 {
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, bytes) as u32
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "sse4.2")]
fn crc32c_short(bytes: &[u8]) -> u32 {
    use std::arch::x86_64::{_mm_crc32_u8, _mm_crc32_u32, _mm_crc32_u64};
    let (words, rest) = bytes.as_chunks::<8>();
    let (halves, rest) = rest.as_chunks::<4>();
    let mut sum = u64::from(u32::MAX);
    for word in words {
        sum = _mm_crc32_u64(sum, u64::from_le_bytes(*word));
    }
    let mut sum = sum as u32;
    for half in halves {
        sum = _mm_crc32_u32(sum, u32::from_le_bytes(*half));
    }
    for byte in rest {
        sum = _mm_crc32_u8(sum, *byte);
    }
    !sum
}

/// CRC-32C of `parts`, one after the other.
pub fn crc32c_of(parts: &[&[u8]]) -> u32 {
    let mut digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
    for part in parts {
        digest.update(part);
    }
    digest.finalize() as u32
}

/// CRC-32, as in zip files, of two inputs in a row, from the checksum of each and the length of the second.
pub fn crc32_joined(first: u32, second: u32, second_bytes: u64) -> u32 {
    shifted(first.into(), second_bytes, 0xEDB8_8320) as u32 ^ second
}

/// As [`crc32_joined`], for CRC-32C.
pub fn crc32c_joined(first: u32, second: u32, second_bytes: u64) -> u32 {
    shifted(first.into(), second_bytes, 0x82F6_3B78) as u32 ^ second
}

/// Multiplies a CRC by x^(8 × `bytes`) modulo its reflected polynomial, whose highest bit stands for x^0.
///
/// The library's function squares matrices and takes 0.25 ms, and an upload can have 10,000 parts.
fn shifted(mut crc: u64, mut bytes: u64, polynomial: u64) -> u64 {
    let top = polynomial.ilog2();
    let multiply = |one: u64, mut other: u64| {
        let mut product = 0;
        for bit in (0..=top).rev() {
            product ^= other * ((one >> bit) & 1);
            other = (other >> 1) ^ (polynomial * (other & 1));
        }
        product
    };
    let mut power = 1 << (top - 8);
    while bytes != 0 {
        if bytes & 1 == 1 {
            crc = multiply(crc, power);
        }
        (power, bytes) = (multiply(power, power), bytes >> 1);
    }
    crc
}

/// CRC-64/NVME of bytes that arrive one after the other.
pub struct Crc64(crc_fast::Digest);

impl Crc64 {
    /// Of no bytes.
    pub fn new() -> Crc64 {
        Crc64(crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc64Nvme))
    }

    /// Adds more bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The checksum of all bytes so far.
    pub fn value(&self) -> u64 {
        self.0.finalize()
    }

    /// The checksum of two inputs in a row, from the checksum of each and the length of the second.
    pub fn joined(first: u64, second: u64, second_bytes: u64) -> u64 {
        shifted(first, second_bytes, 0x9A6C_9329_AC4B_C9B5) ^ second
    }
}

impl Default for Crc64 {
    fn default() -> Crc64 {
        Crc64::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crc32c_matches_the_published_check_value() {
        assert_eq!(crc32c(b"123456789"), 0xE306_9283);
        assert_eq!(crc32c(b""), 0);
    }

    #[test]
    fn joined_checksums_are_those_of_the_library() {
        use crc_fast::CrcAlgorithm::{Crc32Iscsi, Crc32IsoHdlc, Crc64Nvme};
        let (first, second) = (0x0123_4567_89AB_CDEF_u64, 0xFEDC_BA98_7654_3210_u64);
        for bytes in [1, 2, 255, 5 << 20, (5 << 40) + 3] {
            let short = |algorithm| crc_fast::checksum_combine(algorithm, first >> 32, second >> 32, bytes) as u32;
            assert_eq!(crc32_joined((first >> 32) as u32, (second >> 32) as u32, bytes), short(Crc32IsoHdlc));
            assert_eq!(crc32c_joined((first >> 32) as u32, (second >> 32) as u32, bytes), short(Crc32Iscsi));
            assert_eq!(
                Crc64::joined(first, second, bytes),
                crc_fast::checksum_combine(Crc64Nvme, first, second, bytes)
            );
        }
    }

    #[test]
    fn short_inputs_have_the_checksum_that_long_ones_are_given() {
        let bytes: Vec<u8> = (0..200u32).map(|number| (number * 37) as u8).collect();
        for length in 0..bytes.len() {
            assert_eq!(crc32c(&bytes[..length]), crc32c_any(&bytes[..length]), "{length}");
        }
    }

    #[test]
    fn parts_have_the_checksum_of_the_whole() {
        let whole: Vec<u8> = (0..2_000u32).map(|number| number as u8).collect();
        for cut in [0, 1, 7, 999, 2_000] {
            let (front, back) = whole.split_at(cut);
            assert_eq!(crc32c_of(&[front, back]), crc32c(&whole), "{cut}");
        }
        assert_eq!(crc32c_of(&[]), 0);
    }

    #[test]
    fn crc64_matches_the_published_check_value_and_joins() {
        let crc64 = |bytes: &[u8]| {
            let mut sum = Crc64::new();
            sum.update(bytes);
            sum.value()
        };
        assert_eq!(crc64(b"123456789"), 0xAE8B_1486_0A79_9888);
        for cut in 0..=9 {
            let (front, back) = b"123456789".split_at(cut);
            assert_eq!(Crc64::joined(crc64(front), crc64(back), back.len() as u64), crc64(b"123456789"), "{cut}");
        }
    }
}
