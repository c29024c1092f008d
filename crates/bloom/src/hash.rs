//! MurmurHash64A, which Redis uses for Bloom filters and for HyperLogLog.
//!
//! Source: Austin Appleby, MurmurHash2, 64-bit version (2008, public domain).

const MULTIPLIER: u64 = 0xc6a4_a793_5bd1_e995;
const SHIFT: u32 = 47;

fn mixed(word: u64) -> u64 {
    let word = word.wrapping_mul(MULTIPLIER);
    (word ^ word >> SHIFT).wrapping_mul(MULTIPLIER)
}

/// The hash of `bytes`.
pub fn murmur64(bytes: &[u8], seed: u64) -> u64 {
    let mut hash = seed ^ (bytes.len() as u64).wrapping_mul(MULTIPLIER);
    let (words, rest) = bytes.as_chunks::<8>();
    for word in words {
        hash = (hash ^ mixed(u64::from_le_bytes(*word))).wrapping_mul(MULTIPLIER);
    }
    if !rest.is_empty() {
        let mut word = [0; 8];
        word[..rest.len()].copy_from_slice(rest);
        hash = (hash ^ u64::from_le_bytes(word)).wrapping_mul(MULTIPLIER);
    }
    hash = (hash ^ hash >> SHIFT).wrapping_mul(MULTIPLIER);
    hash ^ hash >> SHIFT
}

/// The two hashes from which the positions of an item's bits follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ItemHash(pub [u64; 2]);

impl ItemHash {
    /// Hashes an item.
    pub fn of(item: &[u8]) -> ItemHash {
        let first = murmur64(item, MULTIPLIER);
        ItemHash([first, murmur64(item, first)])
    }
}
