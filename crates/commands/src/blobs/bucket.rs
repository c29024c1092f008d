//! What is stored about a bucket.
//!
//! ```text
//! created_ms:varint blob_count:varint blob_bytes:varint [version_count:varint version_bytes:varint]
//! ```
//! A later release may add to the end.

use base::codec::put_varint;
use base::{Reader, TimeMs, Truncated};

/// The number and the size of the entries of a list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Total {
    pub(super) count: u64,
    pub(super) bytes: u64,
}

impl Total {
    pub(super) fn add(&mut self, bytes: u64) {
        (self.count, self.bytes) = (self.count + 1, self.bytes + bytes);
    }

    pub(super) fn remove(&mut self, bytes: u64) {
        (self.count, self.bytes) = (self.count - 1, self.bytes - bytes);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Total, Truncated> {
        Ok(Total { count: reader.varint()?, bytes: reader.varint()? })
    }
}

/// The stored properties of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bucket {
    pub(super) created: TimeMs,
    /// Its current blobs.
    pub(super) blobs: Total,
    /// Its earlier versions and delete markers. They are stored only if there are any.
    pub(super) versions: Total,
}

impl Bucket {
    /// What the bucket adds to the numbers of its versions: 60 bits of a multiplicative hash of its creation time.
    ///
    /// Applications store version IDs. Without an offset, the same writes to a bucket of another installation would get the same
    /// IDs, so a stored ID could name other bytes in a copy.
    pub(super) fn version_offset(&self) -> u64 {
        self.created.0.cast_unsigned().wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 4
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.created.0.max(0) as u64);
        for total in [self.blobs].into_iter().chain((0 < self.versions.count).then_some(self.versions)) {
            put_varint(&mut out, total.count);
            put_varint(&mut out, total.bytes);
        }
        out
    }

    /// Reads what [`Bucket::encode`] wrote.
    pub(super) fn decode(bytes: &[u8]) -> Bucket {
        let mut reader = Reader::new(bytes);
        let mut read = || -> Result<Bucket, Truncated> {
            let (created, blobs) = (TimeMs(reader.varint()? as i64), Total::read(&mut reader)?);
            let versions = if reader.is_empty() { Total::default() } else { Total::read(&mut reader)? };
            Ok(Bucket { created, blobs, versions })
        };
        read().expect("only commands write properties")
    }
}
