//! The image of a set: the bytes that hold it in the journal and in checkpoints.
//!
//! ```text
//! image    count:varint | count × member
//! member   member_bytes:varint member
//! ```
//!
//! All forms of a set write the same image, and the reader chooses the form again. An image has no version or checksum:
//! the file around it has both.

use super::Set;
use crate::hash::block::PART_BYTES_MAX;
use crate::pages::NameOrder;
use base::codec::{put_bytes, put_varint};
use base::{Reader, Truncated};

impl Set {
    /// Appends the image of the set.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len() as u64);
        self.each(|member| put_bytes(out, member));
    }

    /// Rebuilds a set from its image, which must fill `image` exactly.
    ///
    /// Safe for untrusted input: it allocates only for members that are present, never for a claimed count.
    ///
    /// # Errors
    /// The bytes are not the image of a set: they are too short or too long, or a member is there twice.
    pub fn decode(image: &[u8]) -> Result<Set, Truncated> {
        Set::new().filled(image)
    }

    /// Adds the members of an image to an empty set.
    pub fn filled(mut self, image: &[u8]) -> Result<Set, Truncated> {
        let (mut reader, mut postponed) = (Reader::new(image), Vec::new());
        let count = reader.varint()?;
        for _ in 0..count {
            let member = Some(reader.bytes()?).filter(|member| member.len() <= PART_BYTES_MAX).ok_or(Truncated)?;
            if self.is_paged() { postponed.push(member) } else { _ = self.add(member) }
        }
        NameOrder::of(self.paged()).each(postponed.into_iter(), |member| member, |member| _ = self.add(member));
        if reader.is_empty() && self.len() as u64 == count { Ok(self) } else { Err(Truncated) }
    }
}
