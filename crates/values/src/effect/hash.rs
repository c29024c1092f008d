//! Effects on a hash, and their encoding.
//!
//! ```text
//! HashSet     key count:varint (field value expires)*    field, value: varint length, bytes
//! HashDelete  key count:varint (field)*
//! HashExpire  key count:varint (field expires)*          expires: varint, 0 = never, else milliseconds + 1
//! ```

use super::{Items, Tag, put_expires, put_head, read_expires, read_items};
use base::codec::{put_bytes, put_varint};
use base::{Reader, TimeMs, Truncated};

/// One change to a hash.
#[derive(Clone, Debug)]
pub enum HashChange<'a> {
    /// `(field value expires)*`: fields are set, each with an expiry time of its own or none.
    Set(Items<'a>),
    /// `(field)*`: fields are removed; the key is removed with its last field.
    Delete(Items<'a>),
    /// `(field expires)*`: fields expire at another time.
    Expire(Items<'a>),
}

impl<'a> Items<'a> {
    /// The `(field value expires)` triples of a `HashSet`.
    pub fn triples(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8], Option<TimeMs>)> + use<'a> {
        self.each(|reader| Ok((reader.bytes()?, reader.bytes()?, read_expires(reader)?)))
    }

    /// The `(field expires)` pairs of a `HashExpire`.
    pub fn deadlines(&self) -> impl Iterator<Item = (&'a [u8], Option<TimeMs>)> + use<'a> {
        self.each(|reader| Ok((reader.bytes()?, read_expires(reader)?)))
    }
}

pub(super) fn read_set<'a>(reader: &mut Reader<'a>) -> Result<Items<'a>, Truncated> {
    read_items(reader, |reader| {
        reader.bytes()?;
        reader.bytes()?;
        read_expires(reader).map(drop)
    })
}

pub(super) fn read_expire<'a>(reader: &mut Reader<'a>) -> Result<Items<'a>, Truncated> {
    read_items(reader, |reader| {
        reader.bytes()?;
        read_expires(reader).map(drop)
    })
}

/// Writes a `HashSet`.
pub fn put_hash_set<'f>(
    out: &mut Vec<u8>,
    db: u8,
    key: &[u8],
    fields: impl ExactSizeIterator<Item = (&'f [u8], &'f [u8], Option<TimeMs>)>,
) {
    put_head(out, Tag::HashSet, db, key);
    put_varint(out, fields.len() as u64);
    for (field, value, expires) in fields {
        put_bytes(out, field);
        put_bytes(out, value);
        put_expires(out, expires);
    }
}

/// Writes a `HashDelete`.
pub fn put_hash_delete<'f>(out: &mut Vec<u8>, db: u8, key: &[u8], fields: impl ExactSizeIterator<Item = &'f [u8]>) {
    put_head(out, Tag::HashDelete, db, key);
    put_varint(out, fields.len() as u64);
    for field in fields {
        put_bytes(out, field);
    }
}

/// Writes a `HashExpire`.
pub fn put_hash_expire<'f>(
    out: &mut Vec<u8>,
    db: u8,
    key: &[u8],
    fields: impl ExactSizeIterator<Item = (&'f [u8], Option<TimeMs>)>,
) {
    put_head(out, Tag::HashExpire, db, key);
    put_varint(out, fields.len() as u64);
    for (field, expires) in fields {
        put_bytes(out, field);
        put_expires(out, expires);
    }
}
