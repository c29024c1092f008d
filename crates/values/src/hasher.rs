//! The hash of keys and fields inside one process.
//!
//! The seed is chosen at startup, and clients cannot guess it. This prevents hash flooding, in which a client sends
//! thousands of names that share a bucket. The members of a cluster share one seed, and a process adopts that of its key files.
//!
//! Key files are sorted by this hash, so its results must never change. The version of the library is fixed, and a test pins them.
//!
//! This is foldhash's quality variant: all 64 bits depend on all input bits. [`crate::table`] needs that, since it
//! addresses buckets by the low bits and tells their slots apart by the highest.

use foldhash::SharedSeed;
use foldhash::quality::FoldHasher;
use std::hash::Hasher;
use std::sync::OnceLock;

/// The seed of a process that never called [`seed`]: tests and tools.
const SEED_DEFAULT: u64 = 0x6C61_7264_6572;

static KEYED: OnceLock<Keyed> = OnceLock::new();

/// A hash function picked by a seed.
pub struct Keyed {
    /// The number from which its keys are derived.
    pub seed: u64,
    start: u64,
    shared: SharedSeed,
}

impl Keyed {
    /// The hash function with this seed.
    pub fn new(seed: u64) -> Self {
        Keyed { seed, start: seed.rotate_left(32), shared: SharedSeed::from_u64(seed) }
    }

    /// The hash of `bytes`.
    #[inline]
    pub fn hash(&self, bytes: &[u8]) -> u64 {
        let mut hasher = FoldHasher::with_seed(self.start, &self.shared);
        hasher.write(bytes);
        hasher.finish()
    }

    /// Differs if the function does, as on a processor with another byte order.
    pub fn fingerprint(&self) -> u64 {
        // The function has a separate path for each of these lengths.
        let probe: [u8; 600] = std::array::from_fn(|index| index as u8);
        [0, 3, 7, 15, 40, 200, 600].iter().fold(0, |sum: u64, length| sum.rotate_left(7) ^ self.hash(&probe[..*length]))
    }
}

/// The function behind [`hash_bytes`].
#[inline]
pub fn keyed() -> &'static Keyed {
    KEYED.get_or_init(|| Keyed::new(SEED_DEFAULT))
}

/// Whether the seed of the process is fixed.
pub fn is_seeded() -> bool {
    KEYED.get().is_some()
}

/// Seeds [`hash_bytes`] for the life of the process. Call it before the first hash is computed.
///
/// Returns `false` if another seed is already in use, and tables may hold hashes made with it.
pub fn seed(seed: u64) -> bool {
    KEYED.set(Keyed::new(seed)).is_ok()
}

/// As [`seed`]. Returns the seed in use, which may be an earlier one.
pub fn seed_once(seed: u64) -> u64 {
    KEYED.get_or_init(|| Keyed::new(seed)).seed
}

/// The hash of `bytes`, the same throughout this process.
///
/// # Cost
/// A few nanoseconds for names of a few dozen bytes; no allocation.
#[inline]
pub fn hash_bytes(bytes: &[u8]) -> u64 {
    keyed().hash(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// Names as people number them: the hardest input for a weak hash.
    fn names(count: usize) -> impl Iterator<Item = String> {
        (0..count).map(|index| format!("field:{index:010}"))
    }

    #[test]
    fn the_same_bytes_hash_alike_and_the_seed_decides_how() {
        let (one, same, other) = (Keyed::new(1), Keyed::new(1), Keyed::new(2));
        for name in names(100) {
            assert_eq!(one.hash(name.as_bytes()), same.hash(name.as_bytes()));
            assert_ne!(one.hash(name.as_bytes()), other.hash(name.as_bytes()));
            assert_eq!(hash_bytes(name.as_bytes()), hash_bytes(name.as_bytes()));
        }
    }

    #[test]
    fn a_seed_comes_too_late_once_hashes_were_taken() {
        let before = hash_bytes(b"name");
        assert!(!seed(7));
        assert_eq!(hash_bytes(b"name"), before);
    }

    /// Greatest and least number of names that share one value of `bits`.
    fn spread(bits: impl Fn(u64) -> usize, values: usize) -> (usize, usize) {
        let keyed = Keyed::new(SEED_DEFAULT);
        let mut counts = vec![0usize; values];
        for name in names(values * 1000) {
            counts[bits(keyed.hash(name.as_bytes()))] += 1;
        }
        (counts.iter().copied().min().unwrap(), counts.iter().copied().max().unwrap())
    }

    #[test]
    fn low_bits_and_high_bits_are_spread_evenly() {
        // 1000 expected per value, so 200 off is more than six standard deviations.
        for (least, most) in [
            spread(|hash| (hash & 0xff) as usize, 256),
            spread(|hash| (hash >> 32 & 0xff) as usize, 256),
            spread(|hash| (hash >> 56) as usize, 256),
        ] {
            assert!(800 < least, "{least}");
            assert!(most < 1200, "{most}");
        }
    }

    #[test]
    fn addresses_of_40_bits_rarely_collide() {
        let keyed = Keyed::new(SEED_DEFAULT);
        let count = 100_000;
        let seen: BTreeSet<u64> = names(count).map(|name| keyed.hash(name.as_bytes()) & ((1 << 40) - 1)).collect();
        // n²/2^41 = 0.005 pairs are expected.
        assert!(count - 1 <= seen.len());
    }
}
