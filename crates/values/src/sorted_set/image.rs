//! The image of a sorted set: the bytes that hold it in the journal and in checkpoints.
//!
//! ```text
//! image    count:varint | count × member
//! member   member_bytes:varint member | score:f64 little-endian
//! ```
//!
//! Both forms write the same image, in the order of the set, and the reader chooses the form again. An image has no
//! version or checksum: the file around it has both.

use super::{Direction, Scored, SortedSet};
use base::codec::{put_bytes, put_varint};
use base::{Reader, Truncated};
use std::fmt;
use std::ops::Range;

/// Why bytes are not the image of a sorted set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SortedSetImageError {
    /// They end inside a member, or a length is more than a member can have.
    Truncated,
    /// There are bytes after the last member.
    Trailing,
    /// A member is there twice.
    Duplicate,
    /// A score is not a number.
    NotANumber,
}

impl fmt::Display for SortedSetImageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SortedSetImageError::Truncated => write!(f, "the image of a sorted set ends in the middle of a member"),
            SortedSetImageError::Trailing => write!(f, "the image of a sorted set goes on behind its last member"),
            SortedSetImageError::Duplicate => write!(f, "the image of a sorted set has a member twice"),
            SortedSetImageError::NotANumber => write!(f, "the image of a sorted set has a score that is not a number"),
        }
    }
}

impl std::error::Error for SortedSetImageError {}

impl From<Truncated> for SortedSetImageError {
    fn from(_: Truncated) -> Self {
        SortedSetImageError::Truncated
    }
}

/// Appends the image of a set of `count` different members. Reading it back is faster if they are in order.
pub fn encode_image<'m>(out: &mut Vec<u8>, count: usize, members: impl Iterator<Item = Scored<'m>>) {
    put_varint(out, count as u64);
    members.for_each(|scored| put_member(out, scored));
}

fn put_member(out: &mut Vec<u8>, scored: Scored<'_>) {
    put_bytes(out, scored.member);
    out.extend_from_slice(&scored.score.to_le_bytes());
}

impl SortedSet {
    /// Appends the image of the set.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.encode_ranks(0..self.len(), out);
    }

    /// Appends the image of a set of the members with these ranks, which must exist.
    pub fn encode_ranks(&self, ranks: Range<usize>, out: &mut Vec<u8>) {
        put_varint(out, ranks.len() as u64);
        self.each(ranks, Direction::Ascending, |scored| put_member(out, scored));
    }

    /// Rebuilds a set from its image, which must fill `image` exactly.
    ///
    /// Safe for untrusted input: it allocates only for members that are present, never for a claimed count.
    ///
    /// # Errors
    /// The bytes are not the image of a sorted set.
    pub fn decode(image: &[u8]) -> Result<SortedSet, SortedSetImageError> {
        SortedSet::new().filled(image)
    }

    /// Adds the members of an image to an empty set.
    pub fn filled(mut self, image: &[u8]) -> Result<SortedSet, SortedSetImageError> {
        let (mut reader, mut postponed) = (Reader::new(image), Vec::new());
        let count = reader.varint()?;
        for _ in 0..count {
            let member = reader.bytes()?;
            let score = f64::from_le_bytes(reader.array()?);
            if u32::try_from(member.len()).is_err() {
                return Err(SortedSetImageError::Truncated);
            }
            if score.is_nan() {
                return Err(SortedSetImageError::NotANumber);
            }
            if self.paged().is_some() { postponed.push(Scored { member, score }) } else { _ = self.set(member, score) }
        }
        if let Some(paged) = self.paged_mut() {
            paged.fill(postponed);
        }
        match () {
            () if self.len() as u64 != count => Err(SortedSetImageError::Duplicate),
            () if reader.is_empty() => Ok(self),
            () => Err(SortedSetImageError::Trailing),
        }
    }
}
