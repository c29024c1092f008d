//! How strings are stored in a partition, and changed in place.
//!
//! A string that is the canonical form of an integer is stored as the integer. Changing such a number is a put.

use super::{Applied, Partition, Stamp};
use crate::index::entry::{Payload, Stored};
use base::number::parse_i64;
use base::{SharedBytes, TimeMs, Truncated};
use values::limits::{SHARED_BYTES_MIN, STRING_BYTES_MAX};
use values::location::Location;
use values::table::Place;
use values::value::{Kind, Value};

/// Strings up to this length stay in their key's block when they are changed in place. Longer ones move into a growable
/// buffer, so that APPEND takes constant time on average.
const PATCHED_INLINE_BYTES_MAX: usize = 512;

/// The capacity of a string that has grown to `length`: the next of four sizes between two powers of two. It does not depend on the
/// former capacity, so a replay arrives at the same [size](crate::index::size).
fn capacity_for(length: usize) -> usize {
    length.next_multiple_of(1 << length.ilog2().saturating_sub(2))
}

fn string_payload(value: &[u8]) -> Payload<'_> {
    match parse_i64(value) {
        Some(number) => Payload::Int(number),
        None => Payload::Inline(value),
    }
}

/// As [`string_payload`], for any length.
pub(super) fn payload_of(value: &[u8]) -> Payload<'_> {
    if value.len() < SHARED_BYTES_MIN {
        return string_payload(value);
    }
    shared_payload(SharedBytes::from(value.to_vec()))
}

pub(super) fn shared_payload<'a>(value: SharedBytes) -> Payload<'a> {
    let image_bytes = u32::try_from(value.len()).expect("a string has at most STRING_BYTES_MAX");
    Payload::Boxed { value: Box::new(Value::Bytes(value)), image_bytes }
}

impl Partition {
    /// Applies the put of a string below `SHARED_BYTES_MIN` without decoding an `Effect`. This is the fast path of SET.
    #[inline]
    pub fn put_string(&mut self, db: u8, key: &[u8], expires: Option<TimeMs>, value: &[u8], stamp: &Stamp) -> Place {
        self.put_at(db, key, string_payload(value), expires, stamp)
    }

    /// As [`Partition::put_string`], for a large string.
    pub fn put_large(
        &mut self,
        db: u8,
        key: &[u8],
        expires: Option<TimeMs>,
        value: SharedBytes,
        stamp: &Stamp,
    ) -> Place {
        self.put_at(db, key, shared_payload(value), expires, stamp)
    }

    pub(super) fn patch(
        &mut self,
        db: u8,
        key: &[u8],
        offset: usize,
        bytes: &[u8],
        stamp: &Stamp,
    ) -> Result<Applied, Truncated> {
        let end = offset.checked_add(bytes.len()).filter(|end| *end <= STRING_BYTES_MAX).ok_or(Truncated)?;
        let place = self.find_current(db, key, stamp);
        if let Some(place) = place
            && self.index(db).entry(place).kind() == Kind::String
            && self.patch_boxed(db, place, offset, end, bytes)
        {
            self.db_mut(db).mark(place, stamp);
            return Ok(Applied::default());
        }
        let old = place.map(|place| self.index(db).entry(place));
        let mut value = old.as_ref().map_or_else(Vec::new, |entry| match entry.stored() {
            Stored::Inline(bytes) => bytes.to_vec(),
            Stored::Int(number) => base::number::format_i64(number).as_bytes().to_vec(),
            Stored::Boxed(Value::Bytes(bytes)) => bytes.to_vec(),
            // Only a replay can find a spilled value or another type here: the checkpoint holds a value that a later
            // record replaces.
            Stored::Spilled | Stored::Boxed(_) => Vec::new(),
        });
        let expires = old.and_then(|entry| entry.expires());
        if value.len() < end {
            value.reserve_exact(end - value.len());
            value.resize(end, 0);
        }
        value[offset..end].copy_from_slice(bytes);
        let unlocated = Stamp { location: Location::NONE, ..*stamp };
        Ok(if value.len() <= PATCHED_INLINE_BYTES_MAX {
            self.put(db, key, string_payload(&value), expires, &unlocated)
        } else {
            let value = Box::new(Value::Bytes(SharedBytes::from(value)));
            self.put(db, key, Payload::Boxed { value, image_bytes: 0 }, expires, &unlocated)
        })
    }

    fn patch_boxed(&mut self, db: u8, place: Place, offset: usize, end: usize, bytes: &[u8]) -> bool {
        let this = self.db_mut(db);
        if !matches!(this.index().entry(place).stored(), Stored::Boxed(Value::Bytes(_) | Value::PagedBytes(_))) {
            return false;
        }
        this.change_value(place, |value| match value {
            Value::Bytes(value) => value.change(|value| {
                if value.len() < end {
                    value.reserve_exact(capacity_for(end) - value.len());
                    value.resize(end, 0);
                }
                value[offset..end].copy_from_slice(bytes);
            }),
            Value::PagedBytes(string) => string.write(offset, bytes),
            _ => {}
        });
        true
    }
}
