//! The file `FEATURES`: the features that the cluster has enabled.
//!
//! ```text
//! magic:8 format:u32=1 shard:u16 zero:u16 features:u16 crc:u32
//! ```
//! Little-endian; crc is CRC-32C of what precedes it. A cluster that was never upgraded has no such file.
//!
//! The bits are not part of `MEMBERS`, because earlier releases read that file before `MANIFEST`. If they could not decode it,
//! they would not report that the directory needs a later release.
//!
//! Deliberately not here: what the bits mean, and how the members agree on them.

use crate::members::{Damaged, SHARD, covered};
use base::checksum::crc32c;

/// The file's name in the data directory.
pub const FEATURES_PATH: &str = "FEATURES";
const MAGIC: [u8; 8] = *b"LARDERFT";
const FORMAT: u32 = 1;

/// The bytes of the file.
pub fn encode_features(features: u16) -> Vec<u8> {
    let mut out = [&MAGIC[..], &FORMAT.to_le_bytes(), &SHARD.to_le_bytes(), &[0; 2], &features.to_le_bytes()].concat();
    out.extend_from_slice(&crc32c(&out).to_le_bytes());
    out
}

/// Reads the bytes of the file.
///
/// # Errors
/// A byte differs from what [`encode_features`] wrote.
pub fn decode_features(bytes: &[u8]) -> Result<u16, Damaged> {
    let bits = covered(bytes, MAGIC, FORMAT)?.try_into();
    bits.map(u16::from_le_bytes).map_err(|_| Damaged("the file has the wrong length"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_reads_back_and_every_flipped_bit_and_cut_is_refused() {
        let bytes = encode_features(0x0120);
        assert_eq!(decode_features(&bytes), Ok(0x0120));
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(decode_features(&damaged).is_err(), "bit {bit}");
        }
        assert!((0..bytes.len()).all(|cut| decode_features(&bytes[..cut]).is_err()));
    }
}
