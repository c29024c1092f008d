//! The entries of a key file.
//!
//! ```text
//! entry    tag:u8 key version:varint revision:varint expires access:varint fields:expires? value
//! marker   tag:u8=128 key
//! tag      the kind, plus 32 if the value is in the journal, plus 64 if `fields` follows: when the next field of a hash expires
//! value    the image, up to the end of the entry; or location:u64 value_bytes:varint
//! ```
//! `key`, `expires` and the image are as in effects. `access` includes the [kept size](crate::index::size).

use super::NEVER;
use crate::index::entry::{EntryRef, Meta, Payload};
use crate::index::size::KeptSize;
use base::codec::{put_bytes, put_varint};
use base::{Reader, TimeMs, Truncated, Version};
use values::effect::{put_expires, read_expires};
use values::location::Location;
use values::value::{Kind, Value, read_kind};

const BY_LOCATION: u8 = 32;
const HAS_FIELDS: u8 = 64;
const MARKER: u8 = 128;

/// The earliest of the deadlines of a key and of its fields.
pub(crate) fn due_of(expires: Option<TimeMs>, fields: Option<TimeMs>) -> TimeMs {
    expires.unwrap_or(NEVER).min(fields.unwrap_or(NEVER))
}

pub(crate) fn put_marker(out: &mut Vec<u8>, key: &[u8]) {
    out.push(MARKER);
    put_bytes(out, key);
}

/// Appends an entry, with its location or else with its value. Returns the length of the value's image.
pub(crate) fn put_entry(out: &mut Vec<u8>, entry: &EntryRef<'_>, fields: Option<TimeMs>, by_location: bool) -> usize {
    let meta = entry.meta_to_keep();
    out.push(
        entry.kind() as u8 | if by_location { BY_LOCATION } else { 0 } | if fields.is_some() { HAS_FIELDS } else { 0 },
    );
    put_bytes(out, entry.key());
    put_varint(out, meta.version.0);
    put_varint(out, u64::from(meta.revision));
    put_expires(out, meta.expires);
    put_varint(out, meta.size.pack(meta.access));
    if fields.is_some() {
        put_expires(out, fields);
    }
    if by_location {
        assert!(meta.location.is_known(), "a file refers only to a value that the journal has");
        out.extend_from_slice(&meta.location.0.to_le_bytes());
        put_varint(out, entry.value_bytes() as u64);
        return entry.value_bytes();
    }
    let start = out.len();
    entry.stored().encode_image(out);
    out.len() - start
}

/// The key of an entry or a marker.
#[inline]
pub(crate) fn key_of(entry: &[u8]) -> Result<&[u8], Truncated> {
    Reader::new(entry.get(1..).ok_or(Truncated)?).bytes()
}

/// An entry as a file has it.
pub(crate) struct FiledEntry<'e> {
    pub key: &'e [u8],
    pub kind: Kind,
    pub meta: Meta,
    /// When the next field expires.
    pub fields: Option<TimeMs>,
    /// Empty if the value is in the journal.
    image: &'e [u8],
    value_bytes: u32,
}

impl<'e> FiledEntry<'e> {
    /// Returns `None` for a marker.
    pub fn read(entry: &'e [u8]) -> Result<Option<FiledEntry<'e>>, Truncated> {
        let mut reader = Reader::new(entry);
        let (tag, key) = (reader.u8()?, reader.bytes()?);
        if tag == MARKER {
            return Ok(None);
        }
        let kind = read_kind(&mut Reader::new(&[tag & !(BY_LOCATION | HAS_FIELDS)]))?;
        let narrow = |number: u64| u32::try_from(number).map_err(|_| Truncated);
        let (version, revision) = (Version(reader.varint()?), narrow(reader.varint()?)?);
        let expires = read_expires(&mut reader)?;
        let (size, access) = KeptSize::unpack(reader.varint()?)?;
        let fields = if tag & HAS_FIELDS == 0 { None } else { read_expires(&mut reader)? };
        let (location, value_bytes) = if tag & BY_LOCATION == 0 {
            (Location::NONE, reader.rest().len() as u64)
        } else {
            let is_valid = |location: &Location| location.is_known() && location.0 >> journal::POSITION_BITS == 0;
            (Some(Location(reader.u64()?)).filter(is_valid).ok_or(Truncated)?, reader.varint()?)
        };
        if Version::MAX < version {
            return Err(Truncated);
        }
        let meta = Meta { version, location, expires, revision, access, size };
        Ok(Some(FiledEntry { key, kind, meta, fields, image: reader.rest(), value_bytes: narrow(value_bytes)? }))
    }

    pub fn due(&self) -> TimeMs {
        due_of(self.meta.expires, self.fields)
    }

    /// The value, for an index.
    pub fn payload(&self) -> Result<Payload<'e>, Truncated> {
        let FiledEntry { kind, image, value_bytes, .. } = *self;
        Ok(match kind {
            _ if self.meta.location.is_known() => Payload::Spilled { kind, value_bytes },
            Kind::String => self.meta.size.string_payload(image),
            _ => Payload::Boxed { value: Box::new(Value::decode_image(kind, image)?), image_bytes: value_bytes },
        })
    }
}
