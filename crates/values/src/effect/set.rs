//! Effects on a set, and their encoding.
//!
//! ```text
//! SetAdd      key count:varint (member)*       member: varint length, bytes
//! SetRemove   key count:varint (member)*
//! ```

use super::{Items, Tag, put_head};
use base::codec::{put_bytes, put_varint};

/// One change to a set.
#[derive(Clone, Debug)]
pub enum SetChange<'a> {
    /// Members are added, unless they exist.
    Add(Items<'a>),
    /// Members are removed. The key is deleted with the last member.
    Remove(Items<'a>),
}

/// Writes a `SetAdd`.
pub fn put_set_add<'m>(out: &mut Vec<u8>, db: u8, key: &[u8], members: impl ExactSizeIterator<Item = &'m [u8]>) {
    put_members(out, Tag::SetAdd, db, key, members);
}

/// Writes a `SetRemove`.
pub fn put_set_remove<'m>(out: &mut Vec<u8>, db: u8, key: &[u8], members: impl ExactSizeIterator<Item = &'m [u8]>) {
    put_members(out, Tag::SetRemove, db, key, members);
}

fn put_members<'m>(out: &mut Vec<u8>, tag: Tag, db: u8, key: &[u8], members: impl ExactSizeIterator<Item = &'m [u8]>) {
    put_head(out, tag, db, key);
    put_varint(out, members.len() as u64);
    for member in members {
        put_bytes(out, member);
    }
}
