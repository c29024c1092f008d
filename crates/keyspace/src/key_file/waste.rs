//! Estimates the bytes that a merge of all key files of a database would free.
//!
//! The numbers of entries do not show that, because one dead value can outweigh a hundred keys. Files are sorted by hash, so a range of
//! ranks is a random sample of the keys. The estimate merges one such range without writing it, and compares the compressed sizes.
//!
//! Deliberately not here: a counter of dead bytes. It would cost each write, know nothing of compression, and start at zero in the
//! files of an earlier release.

use super::writer::BLOCK_BYTES;
use super::{FileError, KeyFile, Merge};
use std::sync::Arc;
use values::hasher::{hash_bytes, keyed};

/// A sample covers about this much of the files. That is at least 64 entries, unless they are larger than a block.
const SAMPLE_BYTES: u64 = 256 << 10;

/// How the size of some key files divides.
#[derive(Clone, Copy, Debug)]
pub struct Waste {
    /// What a merge would write.
    pub live_bytes: u64,
    /// Replaced and deleted entries, and markers.
    pub(crate) dead_bytes: u64,
}

impl Waste {
    /// Estimates it for all `files` of a database, of which the oldest is first.
    ///
    /// # Cost
    /// Reads the index of each file, and its part of the sample twice. Nothing stays open or in memory.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn of(files: &[Arc<KeyFile>]) -> Result<Waste, FileError> {
        let files: Vec<_> = files.iter().map(|file| KeyFile::new(Arc::clone(&file.held))).collect();
        let file_bytes: u64 = files.iter().map(|file| file.held.listed.bytes).sum();
        let width = u64::MAX / (file_bytes / SAMPLE_BYTES).max(1);
        // Each new file moves the range, so that an unlucky sample is not repeated.
        let first = hash_bytes(&file_bytes.to_le_bytes()).min(u64::MAX - width);
        let sample = |files| Merge::new(keyed(), files, first..=first + width, true);
        let mut sample_bytes = 0;
        for file in files.chunks(1) {
            sample_bytes += written_bytes(sample(file)?, Markers::Kept)?;
        }
        let freed_bytes = sample_bytes.saturating_sub(written_bytes(sample(&files)?, Markers::Dropped)?);
        let dead_bytes = (u128::from(file_bytes) * u128::from(freed_bytes) / u128::from(sample_bytes.max(1))) as u64;
        Ok(Waste { live_bytes: file_bytes - dead_bytes, dead_bytes })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Markers {
    Kept,
    Dropped,
}

/// About the size of the blocks that these entries would fill.
fn written_bytes(mut merge: Merge<'_>, markers: Markers) -> Result<u64, FileError> {
    let stored_bytes = |body: &[u8]| lz4_flex::block::compress(body).len().min(body.len()) as u64;
    let mut bytes = 0;
    let mut body = Vec::new();
    while let Some(merged) = merge.next_entry()? {
        if markers == Markers::Kept || merged.entry()?.is_some() {
            body.extend_from_slice(merged.bytes);
        }
        if BLOCK_BYTES <= body.len() {
            bytes += stored_bytes(&body);
            body.clear();
        }
    }
    Ok(bytes + stored_bytes(&body))
}
