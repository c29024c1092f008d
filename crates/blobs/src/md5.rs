//! MD5 of several uploads at once, for the entity tags of S3.
//!
//! Each step of MD5 depends on the one before, so a single input leaves most of a processor idle. With vector instructions
//! (`md5/lanes.rs`), [`Md5::LANES`] inputs take about as long as one. Without them, the crate `md-5` hashes each in turn.

#[cfg(target_arch = "x86_64")]
mod lanes;

const BLOCK_BYTES: usize = 64;

type Block = [u8; BLOCK_BYTES];
type State = [u32; 4];

/// MD5 of bytes that arrive one after the other.
pub struct Md5 {
    state: State,
    bytes: u64,
    /// Begins with the bytes after the last whole block.
    partial: Block,
}

impl Md5 {
    /// Most inputs that are hashed at once.
    pub const LANES: usize = 8;

    /// The MD5 of no bytes.
    pub fn new() -> Md5 {
        Md5 { state: [0x6745_2301, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476], bytes: 0, partial: [0; BLOCK_BYTES] }
    }

    /// The MD5 of these bytes.
    pub fn digest(bytes: &[u8]) -> [u8; 16] {
        let mut sum = Md5::new();
        sum.update(bytes);
        sum.finish()
    }

    /// Whether this processor hashes several inputs faster together than in turn.
    pub fn has_lanes() -> bool {
        #[cfg(target_arch = "x86_64")]
        return is_x86_feature_detected!("avx2");
        #[cfg(not(target_arch = "x86_64"))]
        false
    }

    fn partial_bytes(&self) -> usize {
        (self.bytes % BLOCK_BYTES as u64) as usize
    }

    /// Adds more bytes.
    pub fn update(&mut self, mut bytes: &[u8]) {
        let filled = self.partial_bytes();
        self.bytes += bytes.len() as u64;
        if 0 < filled {
            let (front, back) = bytes.split_at(bytes.len().min(BLOCK_BYTES - filled));
            self.partial[filled..filled + front.len()].copy_from_slice(front);
            if filled + front.len() < BLOCK_BYTES {
                return;
            }
            compress(&mut [(&mut self.state, &[self.partial])]);
            bytes = back;
        }
        let (blocks, rest) = bytes.as_chunks();
        compress(&mut [(&mut self.state, blocks)]);
        self.partial[..rest.len()].copy_from_slice(rest);
    }

    /// Adds its bytes to each sum. This is fastest if they have the same length, and all lengths so far are multiples of 64.
    pub fn update_all(inputs: &mut [(&mut Md5, &[u8])]) {
        for group in inputs.chunks_mut(Md5::LANES) {
            let whole = |(sum, bytes): &(&mut Md5, &[u8])| if sum.partial_bytes() == 0 { bytes.len() } else { 0 };
            let shared = group.iter().map(whole).min().unwrap_or(0) / BLOCK_BYTES * BLOCK_BYTES;
            let lanes = group.iter_mut().map(|(sum, bytes)| (&mut sum.state, bytes[..shared].as_chunks().0));
            compress(&mut lanes.collect::<Vec<_>>());
            for (sum, bytes) in group {
                sum.bytes += shared as u64;
                sum.update(&bytes[shared..]);
            }
        }
    }

    /// The MD5 of all bytes.
    pub fn finish(mut self) -> [u8; 16] {
        let bits = self.bytes.wrapping_mul(8).to_le_bytes();
        self.update(&[0x80]);
        let zero_bytes = (2 * BLOCK_BYTES - bits.len() - self.partial_bytes()) % BLOCK_BYTES;
        self.update(&[0; BLOCK_BYTES][..zero_bytes]);
        self.update(&bits);
        std::array::from_fn(|at| self.state[at / 4].to_le_bytes()[at % 4])
    }
}

impl Default for Md5 {
    fn default() -> Md5 {
        Md5::new()
    }
}

/// Adds its blocks to each state. There are at most [`Md5::LANES`] inputs, of the same length.
fn compress(inputs: &mut [(&mut State, &[Block])]) {
    if inputs.iter().all(|(_, blocks)| blocks.is_empty()) {
        return;
    }
    #[cfg(target_arch = "x86_64")]
    if lanes::try_compress(inputs) {
        return;
    }
    for (state, blocks) in inputs {
        md5::block_api::compress(state, blocks);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use md5::Digest;

    pub(super) fn bytes_of(seed: usize, count: usize) -> Vec<u8> {
        let next = |state: &u64| Some(state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
        std::iter::successors(Some(seed as u64), next).skip(2).take(count).map(|state| (state >> 56) as u8).collect()
    }

    fn expected(bytes: &[u8]) -> [u8; 16] {
        md5::Md5::digest(bytes).into()
    }

    #[test]
    fn every_length_and_every_cut_give_the_sum_of_the_crate() {
        for length in 0..200 {
            let bytes = bytes_of(length, length);
            for cut in 0..=length {
                let mut sum = Md5::new();
                sum.update(&bytes[..cut]);
                sum.update(&bytes[cut..]);
                assert_eq!(sum.finish(), expected(&bytes), "{cut} of {length}");
            }
        }
    }

    #[test]
    fn inputs_that_are_hashed_together_have_their_own_sums() {
        // How much the bytes before, and the bytes that are hashed together, differ from one input to the next.
        for (before_step, length_step) in [(0, 0), (64, 0), (0, 37), (1, 0), (32, 100)] {
            for count in 0..=2 * Md5::LANES + 1 {
                let bodies: Vec<_> =
                    (0..count).map(|at| bytes_of(at, 640 + at * (before_step + length_step))).collect();
                let mut sums: Vec<_> = (0..count).map(|_| Md5::new()).collect();
                let mut inputs = Vec::new();
                for (at, (sum, body)) in sums.iter_mut().zip(&bodies).enumerate() {
                    let (before, rest) = body.split_at(at * before_step);
                    sum.update(before);
                    inputs.push((sum, rest));
                }
                Md5::update_all(&mut inputs);
                for (sum, body) in sums.into_iter().zip(&bodies) {
                    assert_eq!(sum.finish(), expected(body), "{count} inputs, steps {before_step} and {length_step}");
                }
            }
        }
    }
}
