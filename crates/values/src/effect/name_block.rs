//! Effects on blocks of blob names and on blob files, and their encoding after the tag, database and key.
//!
//! ```text
//! 60 put       name:bytes record:bytes
//! 61 remove    name:bytes
//! 62 cut       name:bytes                       this name and all later ones are removed
//! 63 files     count (id:16)* count (id:16)*    no key: blob files that became referenced, and unreferenced
//! ```
//!
//! One batch splits a block that has become too long: a `PutImage` of the second half under its own key, and a `Cut`.
//!
//! Deliberately not here: when that happens (`keyspace/src/tx/names.rs`), and the content of a record.

use super::{Items, put_head_of, read_items};
use crate::databases::NAMES_DB;
use base::codec::{put_bytes, put_varint};
use base::{BlobFileId, Reader, Truncated};

const PUT: u8 = 60;
const REMOVE: u8 = 61;
const CUT: u8 = 62;
/// The tag of an effect on files.
pub(super) const BLOB_FILES: u8 = 63;

/// The tags of effects on blocks.
pub(super) const TAGS: std::ops::RangeInclusive<u8> = PUT..=CUT;

/// One change to a block.
#[derive(Clone, Debug)]
pub enum NameBlockChange<'a> {
    /// A name gets this record. The block is created if absent.
    Put {
        /// The name.
        name: &'a [u8],
        /// Its record.
        record: &'a [u8],
    },
    /// A name is removed. The block is deleted with its last name.
    Remove {
        /// The name.
        name: &'a [u8],
    },
    /// A name and all later ones are removed.
    Cut {
        /// The first of them.
        from: &'a [u8],
    },
}

impl<'a> NameBlockChange<'a> {
    /// Reads what follows the key.
    pub(super) fn decode(tag: u8, reader: &mut Reader<'a>) -> Result<NameBlockChange<'a>, Truncated> {
        Ok(match tag {
            PUT => NameBlockChange::Put { name: reader.bytes()?, record: reader.bytes()? },
            REMOVE => NameBlockChange::Remove { name: reader.bytes()? },
            CUT => NameBlockChange::Cut { from: reader.bytes()? },
            _ => return Err(Truncated),
        })
    }
}

impl<'a> Items<'a> {
    /// The file ids of a `BlobFiles` effect.
    pub fn file_ids(&self) -> impl Iterator<Item = BlobFileId> + use<'a> {
        self.each(|reader| reader.array().map(BlobFileId))
    }
}

/// Reads a list of files.
pub(super) fn read_ids<'a>(reader: &mut Reader<'a>) -> Result<Items<'a>, Truncated> {
    read_items(reader, |reader| reader.array::<16>().map(drop))
}

/// Writes a `Put`.
pub fn put_block_put(out: &mut Vec<u8>, key: &[u8], name: &[u8], record: &[u8]) {
    put_head_of(out, PUT, NAMES_DB, key);
    put_bytes(out, name);
    put_bytes(out, record);
}

/// Writes a `Remove`.
pub fn put_block_remove(out: &mut Vec<u8>, key: &[u8], name: &[u8]) {
    put_head_of(out, REMOVE, NAMES_DB, key);
    put_bytes(out, name);
}

/// Writes a `Cut`.
pub fn put_block_cut(out: &mut Vec<u8>, key: &[u8], from: &[u8]) {
    put_head_of(out, CUT, NAMES_DB, key);
    put_bytes(out, from);
}

/// Writes a `BlobFiles` effect.
pub fn put_blob_files(out: &mut Vec<u8>, kept: &[BlobFileId], dropped: &[BlobFileId]) {
    out.extend_from_slice(&[BLOB_FILES, NAMES_DB]);
    for ids in [kept, dropped] {
        put_varint(out, ids.len() as u64);
        for id in ids {
            out.extend_from_slice(&id.0);
        }
    }
}

/// One effect of each tag, for tests.
#[cfg(test)]
pub(super) fn one_of_each() -> Vec<Vec<u8>> {
    let mut all = vec![Vec::new(); 4];
    put_block_put(&mut all[0], b"run", b"name", b"record");
    put_block_remove(&mut all[1], b"run", b"name");
    put_block_cut(&mut all[2], b"run", b"name");
    put_blob_files(&mut all[3], &[BlobFileId([1; 16]), BlobFileId([2; 16])], &[BlobFileId([3; 16])]);
    all
}
