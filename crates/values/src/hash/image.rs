//! The image of a hash: the bytes that hold it in the journal and in checkpoints.
//!
//! ```text
//! image   count:varint | count × field
//! field   name_bytes:varint name | value_bytes:varint value | 0:u8, or 1:u8 expires:i64 little-endian
//! ```
//!
//! Both forms of a hash write the same image, and the reader chooses the form again. An image has no version or
//! checksum: the file around it has both.

use super::{Hash, block};
use base::codec::{put_bytes, put_varint};
use base::{Reader, TimeMs, Truncated};
use std::fmt;
use std::ops::ControlFlow;

const EXPIRES_NOT: u8 = 0;
const EXPIRES_AT: u8 = 1;

/// Why bytes are not the image of a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HashImageError {
    /// They end inside a field, or a length is more than a field can have.
    Truncated,
    /// There are bytes after the last field.
    Trailing,
    /// Two fields have the same name.
    Duplicate,
    /// A field has an expiry of a kind that this release does not know.
    Expiry(u8),
}

impl fmt::Display for HashImageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HashImageError::Truncated => write!(f, "the image of a hash ends in the middle of a field"),
            HashImageError::Trailing => write!(f, "the image of a hash goes on behind its last field"),
            HashImageError::Duplicate => write!(f, "the image of a hash has two fields of one name"),
            HashImageError::Expiry(kind) => write!(f, "the image of a hash has a field with an expiry of kind {kind}"),
        }
    }
}

impl std::error::Error for HashImageError {}

impl From<Truncated> for HashImageError {
    fn from(_: Truncated) -> Self {
        HashImageError::Truncated
    }
}

impl Hash {
    /// Appends the image of the hash.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len() as u64);
        let _ = self.visit::<()>(0, |field| {
            put_bytes(out, field.name);
            put_bytes(out, field.value);
            match field.expires {
                None => out.push(EXPIRES_NOT),
                Some(TimeMs(ms)) => {
                    out.push(EXPIRES_AT);
                    out.extend_from_slice(&ms.to_le_bytes());
                }
            }
            ControlFlow::Continue(())
        });
    }

    /// Rebuilds a hash from its image, which must fill `image` exactly.
    ///
    /// Safe for untrusted input: it allocates only for fields that are present, never for a claimed count.
    ///
    /// # Errors
    /// The bytes are not the image of a hash.
    pub fn decode(image: &[u8]) -> Result<Hash, HashImageError> {
        Hash::new().filled(image)
    }

    /// Adds the fields of an image to an empty hash.
    pub fn filled(mut self, image: &[u8]) -> Result<Hash, HashImageError> {
        let (mut reader, mut postponed) = (Reader::new(image), Vec::new());
        let count = reader.varint()?;
        for _ in 0..count {
            let field = (decode_part(&mut reader)?, decode_part(&mut reader)?, decode_expiry(&mut reader)?);
            if self.is_paged() { postponed.push(field) } else { _ = self.set(field.0, field.1, field.2) }
        }
        self.name_order().each(postponed.into_iter(), |field| field.0, |field| _ = self.set(field.0, field.1, field.2));
        match () {
            () if self.len() as u64 != count => Err(HashImageError::Duplicate),
            () if reader.is_empty() => Ok(self),
            () => Err(HashImageError::Trailing),
        }
    }
}

/// Reads a name or a value whose length a field can have.
fn decode_part<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], HashImageError> {
    let part = reader.bytes()?;
    if part.len() <= block::PART_BYTES_MAX { Ok(part) } else { Err(HashImageError::Truncated) }
}

fn decode_expiry(reader: &mut Reader<'_>) -> Result<Option<TimeMs>, HashImageError> {
    match reader.u8()? {
        EXPIRES_NOT => Ok(None),
        // As in effects: times before 1970 have passed anyway, so they count as 0.
        EXPIRES_AT => Ok(Some(TimeMs(i64::from_le_bytes(reader.array()?).max(0)))),
        kind => Err(HashImageError::Expiry(kind)),
    }
}
