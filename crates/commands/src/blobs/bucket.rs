//! What is stored about a bucket.
//!
//! ```text
//! created_ms:varint blob_count:varint blob_bytes:varint
//! ```
//! A later release may add to the end.

use base::codec::put_varint;
use base::{Reader, TimeMs, Truncated};

/// The stored properties of a bucket: its creation time, and the number and size of its blobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bucket {
    pub(super) created: TimeMs,
    pub(super) blob_count: u64,
    pub(super) blob_bytes: u64,
}

impl Bucket {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.created.0.max(0) as u64);
        put_varint(&mut out, self.blob_count);
        put_varint(&mut out, self.blob_bytes);
        out
    }

    /// Reads what [`Bucket::encode`] wrote.
    pub(super) fn decode(bytes: &[u8]) -> Bucket {
        let mut reader = Reader::new(bytes);
        let mut read = || -> Result<Bucket, Truncated> {
            let created = TimeMs(reader.varint()? as i64);
            Ok(Bucket { created, blob_count: reader.varint()?, blob_bytes: reader.varint()? })
        };
        read().expect("only commands write properties")
    }
}
