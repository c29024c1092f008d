//! Effects on Bloom filters.
//!
//! ```text
//! Shape   key header:bytes
//! Add     key hash:u64 hash:u64
//! Write   key offset:varint bytes
//! ```
//! The dimensions of a new layer are journaled, so a replay computes no logarithm.

use super::put_head_of;
use base::codec::{put_bytes, put_varint};
use base::{Reader, Truncated};
use bloom::ItemHash;

const SHAPE: u8 = 81;
const ADD: u8 = 82;
const WRITE: u8 = 83;
pub(super) const TAGS: std::ops::RangeInclusive<u8> = SHAPE..=WRITE;

/// A change of a Bloom filter.
#[derive(Clone, Copy, Debug)]
pub enum FilterChange<'a> {
    /// The filter gets this header, and is created if absent.
    Shape(&'a [u8]),
    /// An item is added to the last layer.
    Add(ItemHash),
    /// The bytes from this offset on are overwritten.
    Write(u64, &'a [u8]),
}

impl<'a> FilterChange<'a> {
    pub(super) fn decode(tag: u8, reader: &mut Reader<'a>) -> Result<Self, Truncated> {
        Ok(match tag {
            SHAPE => FilterChange::Shape(reader.bytes()?),
            ADD => FilterChange::Add(ItemHash([reader.u64()?, reader.u64()?])),
            _ => FilterChange::Write(reader.varint()?, reader.bytes()?),
        })
    }

    /// Writes the effect.
    pub fn put(self, out: &mut Vec<u8>, db: u8, key: &[u8]) {
        match self {
            FilterChange::Shape(header) => {
                put_head_of(out, SHAPE, db, key);
                put_bytes(out, header);
            }
            FilterChange::Add(item) => {
                put_head_of(out, ADD, db, key);
                out.extend(item.0.into_iter().flat_map(u64::to_le_bytes));
            }
            FilterChange::Write(offset, bytes) => {
                put_head_of(out, WRITE, db, key);
                put_varint(out, offset);
                put_bytes(out, bytes);
            }
        }
    }
}
