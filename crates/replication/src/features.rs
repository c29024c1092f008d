//! The encoding of a set of features, and the file `FEATURES`, which has the features that the cluster has enabled.
//!
//! In memory, a set of features is a `u64` in which feature `n` is bit `n - 1`. Files and messages have a *feature word* of 16
//! bits. Features from number 17 on are *further features*. The flag `FURTHER` says that the set has some:
//!
//! ```text
//!                   low byte                    high byte
//! without FURTHER   features 1 to 8             features 9 to 16
//! with FURTHER      features 1 to 8, FURTHER    a count: the set has the features 9 to 16 + count
//! ```
//! A count is enough because an upgrade enables all features of a release, and releases number their features consecutively.
//! The word cannot grow: earlier releases report a longer file as damaged, but refuse an unknown bit as newer (ADR 0047).
//!
//! The file, little-endian, where `crc` is the CRC-32C of the bytes before it:
//!
//! ```text
//! magic:8 format:u32=1 shard:u16 zero:u16 features:u16 crc:u32
//! ```
//! A cluster that was never upgraded has no such file. The word is not part of `MEMBERS`, because earlier releases read that
//! file before `MANIFEST`. If they could not decode it, they would not report that the directory needs a later release.
//!
//! Deliberately not here: what the features mean, and how the members agree on them.

use crate::members::{Damaged, SHARD, covered};
use base::checksum::crc32c;

/// The file's name in the data directory.
pub const FEATURES_PATH: &str = "FEATURES";
const MAGIC: [u8; 8] = *b"LARDERFT";
const FORMAT: u32 = 1;
/// In a feature word: the high byte is a count of further features. No feature has this bit.
const FURTHER: u8 = 16;

/// Encodes a set of features as a feature word.
///
/// If the set has a further feature, the word also has all features from number 9 up to it.
pub const fn pack_features(features: u64) -> u16 {
    match (features >> u16::BITS).bit_width() {
        0 => features as u16,
        count => u16::from_le_bytes([features as u8 | FURTHER, count as u8]),
    }
}

/// Decodes a feature word.
///
/// If the count is 0, or too large for a `u64`, the result keeps the flag as a feature that no release knows.
pub const fn unpack_features(word: u16) -> u64 {
    let [low, count] = word.to_le_bytes();
    if low & FURTHER == 0 || count == 0 {
        return word as u64;
    }
    match u64::BITS.checked_sub(u16::BITS + count as u32) {
        Some(unused_bits) => (u64::MAX >> unused_bits) & !0xff | (low & !FURTHER) as u64,
        None => !0xff | low as u64,
    }
}

/// Encodes the file.
pub fn encode_features(features: u64) -> Vec<u8> {
    let word = pack_features(features);
    let mut out = [&MAGIC[..], &FORMAT.to_le_bytes(), &SHARD.to_le_bytes(), &[0; 2], &word.to_le_bytes()].concat();
    out.extend_from_slice(&crc32c(&out).to_le_bytes());
    out
}

/// Decodes the file.
///
/// # Errors
/// A byte differs from what [`encode_features`] wrote.
pub fn decode_features(bytes: &[u8]) -> Result<u64, Damaged> {
    let word = covered(bytes, MAGIC, FORMAT)?.try_into().map_err(|_| Damaged("the file has the wrong length"))?;
    Ok(unpack_features(u16::from_le_bytes(word)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_without_further_features_is_the_set_itself() {
        for word in (0..=u16::MAX).filter(|word| word & 16 == 0) {
            assert_eq!((unpack_features(word), pack_features(word.into())), (word.into(), word));
        }
    }

    #[test]
    fn a_word_counts_the_further_features() {
        for (features, word) in [(0x1_ff6f, 0x017f), (0xf_ff69, 0x0479), (!0x90, 0x307f)] {
            assert_eq!((pack_features(features), unpack_features(word)), (word, features));
        }
    }

    #[test]
    fn a_further_feature_implies_the_features_from_9_up_to_it() {
        assert_eq!(unpack_features(pack_features(1 << 18 | 1)), 0x7_ff01);
    }

    #[test]
    fn an_impossible_count_keeps_the_flag() {
        for word in [0x0011, 0x3111, 0xff11] {
            assert_eq!(unpack_features(word) & 0xff, 0x11);
        }
    }

    #[test]
    fn the_file_reads_back_and_every_flipped_bit_and_cut_is_refused() {
        for (features, word) in [(0x0120, [0x20, 0x01]), (0x3_ff68, [0x78, 0x02])] {
            let bytes = encode_features(features);
            assert_eq!((bytes.len(), &bytes[16..18]), (22, &word[..]));
            assert_eq!(decode_features(&bytes), Ok(features));
            for bit in 0..bytes.len() * 8 {
                let mut damaged = bytes.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                assert!(decode_features(&damaged).is_err(), "bit {bit}");
            }
            assert!((0..bytes.len()).all(|cut| decode_features(&bytes[..cut]).is_err()));
        }
    }
}
