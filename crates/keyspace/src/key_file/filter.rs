//! The Bloom filter of a group of blocks.
//!
//! A key sets one bit in each of the eight words of one line, so a search reads one cache line (Putze et al., "Cache-, hash- and
//! space-efficient Bloom filters", 2007). About one absent key in 200 passes.

use base::Truncated;

const BITS_PER_KEY: usize = 12;
const LINE_BYTES: usize = 64;

#[derive(Clone, Copy, Default)]
#[repr(align(64))]
struct Line([u64; 8]);

pub(super) struct Filter(Box<[Line]>);

/// The line of a hash among `line_count`, and its bit in each word. The keys of a group share their lowest bits.
fn probe(hash: u64, line_count: usize) -> (usize, [u64; 8]) {
    let mixed = (hash ^ hash >> 29).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let line = ((hash >> 32) * line_count as u64) >> 32;
    (line as usize, std::array::from_fn(|word| 1 << (mixed >> (16 + 6 * word) & 63)))
}

impl Filter {
    /// Appends the filter of the keys with these hashes.
    pub fn put(hashes: &[u64], out: &mut Vec<u8>) {
        let mut lines = vec![Line::default(); (hashes.len() * BITS_PER_KEY).div_ceil(8 * LINE_BYTES)];
        for hash in hashes {
            let (line, bits) = probe(*hash, lines.len());
            lines[line].0.iter_mut().zip(bits).for_each(|(word, bit)| *word |= bit);
        }
        out.extend(lines.iter().flat_map(|line| line.0).flat_map(u64::to_le_bytes));
    }

    pub fn read(bytes: &[u8]) -> Result<Filter, Truncated> {
        let (lines @ [_, ..], []) = bytes.as_chunks::<LINE_BYTES>() else { return Err(Truncated) };
        let line =
            |bytes: &[u8; LINE_BYTES]| Line(std::array::from_fn(|at| u64::from_le_bytes(bytes.as_chunks().0[at])));
        Ok(Filter(lines.iter().map(line).collect()))
    }

    pub fn may_have(&self, hash: u64) -> bool {
        let (line, bits) = probe(hash, self.0.len());
        self.0[line].0.iter().zip(bits).all(|(word, bit)| word & bit != 0)
    }

    pub fn prefetch(&self, hash: u64) {
        base::prefetch::prefetch(std::ptr::from_ref(&self.0[probe(hash, self.0.len()).0]).cast());
    }

    pub fn bytes(&self) -> usize {
        self.0.len() * LINE_BYTES
    }
}
