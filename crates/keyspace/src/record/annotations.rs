//! Annotations: metadata that is stored for a key in addition to its value.
//!
//! ```text
//! key in database d               its annotation: same name, database annotations_db(d)
//! hash, set, sorted set           a hash: element ─► version:varint, with the element's expiry
//! string                          a string: the media type
//! ```
//!
//! Clients of hustdb see how often an element was written (its version). HTTP clients see a string's media type.
//!
//! Annotations are ordinary values in databases that no client can SELECT (`values::databases`), so effects, checkpoints and
//! replay need no code for them. The transaction keeps them up to date for every command (`tx/annotations.rs`): in the
//! same batch it increments the version of a written element, and removes the annotation of anything removed or
//! replaced. A string that is changed in place keeps its media type.
//!
//! Deliberately not here: what clients see where there is no annotation, and what a media type is.
//!
//! Invariants:
//! - An annotation exists only while its key does, and names only elements that exist.
//! - It is a string if its key is one, else a hash.
//! - It expires with its key, and its elements with the key's fields. A set cannot expire single members, so a member
//!   is removed when its annotation expires.
//!
//! Source: `docs/adr/0017-versions-of-elements.md`.

use base::codec::put_varint;
use base::{Reader, TimeMs};

/// The highest version of an element. The one after it is 1.
pub const ELEMENT_VERSION_MAX: u32 = 4_194_303;

/// The annotation of one element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Element {
    /// 1 for a new element, and one more with each write.
    pub version: u32,
    /// When the element expires, if it does.
    pub expires: Option<TimeMs>,
}

/// The version after `version`. 0 stands for an element that does not exist.
pub fn version_after(version: u32) -> u32 {
    if version < ELEMENT_VERSION_MAX { version + 1 } else { 1 }
}

pub(crate) fn encode_version(version: u32) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(4);
    put_varint(&mut bytes, u64::from(version));
    bytes
}

/// Reads an element's version from a field of an annotation. Bytes that are not a version count as 1.
pub fn decode_version(bytes: &[u8]) -> u32 {
    let version = Reader::new(bytes).varint().ok().and_then(|version| u32::try_from(version).ok());
    version.filter(|version| (1..=ELEMENT_VERSION_MAX).contains(version)).unwrap_or(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_count_on_and_begin_anew_behind_the_last() {
        assert_eq!([0, 1, 63, 64, ELEMENT_VERSION_MAX - 1].map(version_after), [1, 2, 64, 65, ELEMENT_VERSION_MAX]);
        assert_eq!(version_after(ELEMENT_VERSION_MAX), 1);
        for version in [1, 127, 128, ELEMENT_VERSION_MAX] {
            assert_eq!(decode_version(&encode_version(version)), version);
        }
    }
}
