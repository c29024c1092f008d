//! Compressed bodies of records (ADR 0055).
//!
//! ```text
//! body   expanded_bytes:u32 data          an LZ4 block or a zstd frame; the record's head has the codec
//! ```
//! The checksum covers the stored bytes. Readers get the expanded body, so no other crate knows of compression.

use std::cell::RefCell;
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering};

use zstd_safe::{CCtx, DCtx};

use crate::record::{Damage, RecordKind};

/// A shorter body seldom gets shorter.
const BYTES_MIN: usize = 128;
/// A longer body is stored as it is, because its partition is locked meanwhile.
const BYTES_MAX: usize = 16 << 20;
/// A body is stored compressed if that saves at least this part of it.
const SAVED_FRACTION_MIN: usize = 8;
/// When a segment has saved this much, its further batches are stored as they are. A Raft entry and a chunk of the log archive
/// may have all batches of a segment, expanded.
const SEGMENT_SAVED_BYTES_MAX: u64 = 256 << 20;
const LENGTH_BYTES: usize = size_of::<u32>();
const ZSTD_LEVEL: i32 = 1;

thread_local! {
    static ZSTD_ENCODER: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
    static ZSTD_DECODER: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// How a body is stored. The numbers are written to disk: never reuse one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Codec {
    /// As it is.
    None = 0,
    /// As an LZ4 block.
    Lz4 = 1,
    /// As a zstd frame.
    Zstd = 2,
}

impl Codec {
    /// All codecs, in the order of their numbers.
    pub const ALL: [Codec; 3] = [Codec::None, Codec::Lz4, Codec::Zstd];

    /// Returns `None` if compression saves too little.
    pub(crate) fn compress(self, body: &[u8]) -> Option<Vec<u8>> {
        let mut stored = vec![0; LENGTH_BYTES + lz4_flex::block::get_maximum_output_size(body.len())];
        let (length, data) = stored.split_at_mut(LENGTH_BYTES);
        length.copy_from_slice(&(body.len() as u32).to_le_bytes());
        let data_bytes = match self {
            Codec::None => None,
            Codec::Lz4 => lz4_flex::block::compress_into(body, data).ok(),
            Codec::Zstd => ZSTD_ENCODER.with_borrow_mut(|encoder| encoder.compress(data, body, ZSTD_LEVEL)).ok(),
        };
        stored.truncate(LENGTH_BYTES + data_bytes?);
        (stored.len() <= body.len() - body.len() / SAVED_FRACTION_MIN).then_some(stored)
    }

    /// Replaces the content of `body` with the expansion of `stored`, whose checksum was verified.
    pub(crate) fn expand(self, stored: &[u8], body: &mut Vec<u8>) -> Result<(), Damage> {
        let (length, data) = stored.split_first_chunk().ok_or(Damage::Unknown)?;
        let bytes = u32::from_le_bytes(*length) as usize;
        body.resize(bytes.min(BYTES_MAX), 0);
        let expanded_bytes = match self {
            Codec::None => None,
            Codec::Lz4 => lz4_flex::block::decompress_into(data, body).ok(),
            Codec::Zstd => ZSTD_DECODER.with_borrow_mut(|decoder| decoder.decompress(&mut body[..], data)).ok(),
        };
        if expanded_bytes == Some(bytes) { Ok(()) } else { Err(Damage::Unknown) }
    }
}

/// Which new records are compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compression {
    /// The codec. It applies to all images.
    pub codec: Codec,
    /// It also applies to batches of at least this size; to none if this is 0.
    pub batch_bytes_min: usize,
}

/// The compression of one journal. By default, there is none.
#[derive(Default)]
pub(crate) struct Compressor {
    codec: AtomicU8,
    batch_bytes_min: AtomicUsize,
    /// What compression has saved in the active segment since the journal was opened.
    pub(crate) saved_bytes: AtomicU64,
}

impl Compressor {
    pub(crate) fn set(&self, compression: Compression) {
        self.codec.store(compression.codec as u8, Ordering::Relaxed);
        self.batch_bytes_min.store(compression.batch_bytes_min, Ordering::Relaxed);
    }

    /// Compresses a body of two parts. Returns `None` if it is to be stored as it is.
    #[inline]
    pub(crate) fn compress(&self, kind: RecordKind, body: [&[u8]; 2]) -> Option<(Codec, Vec<u8>)> {
        let bytes = body[0].len() + body[1].len();
        let is_large = || (1..=bytes).contains(&self.batch_bytes_min.load(Ordering::Relaxed));
        let has_room = || self.saved_bytes.load(Ordering::Relaxed) < SEGMENT_SAVED_BYTES_MAX;
        let is_due = (BYTES_MIN..=BYTES_MAX).contains(&bytes)
            && (kind == RecordKind::Image || (is_large() && kind.has_effects() && has_room()));
        if is_due { self.compress_parts(body) } else { None }
    }

    #[cold]
    fn compress_parts(&self, body: [&[u8]; 2]) -> Option<(Codec, Vec<u8>)> {
        let codec = Codec::ALL[usize::from(self.codec.load(Ordering::Relaxed))];
        let stored = match (codec, body) {
            (Codec::None, _) => None,
            (_, [whole, []]) => codec.compress(whole),
            _ => codec.compress(&body.concat()),
        };
        Some((codec, stored?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_body_and_a_wrong_length_are_refused() {
        for codec in [Codec::Lz4, Codec::Zstd] {
            let mut stored = codec.compress(&b"text ".repeat(100)).unwrap();
            assert_eq!(codec.expand(&stored, &mut Vec::new()), Ok(()));
            assert!((0..stored.len()).all(|cut| codec.expand(&stored[..cut], &mut Vec::new()).is_err()));
            for length in [499, 501, u32::MAX] {
                stored[..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
                assert_eq!(codec.expand(&stored, &mut Vec::new()), Err(Damage::Unknown));
            }
        }
    }
}
