//! The records of a page in the journal, which are of kind `Image`.
//!
//! ```text
//! whole    255:u8 element*
//! delta    254:u8 base:u64 base_bytes:varint change*          all changes since the whole record at `base`
//! ```
//! A delta needs the feature `large-values`. Reading one returns `254:u8 changes:bytes`, followed by the whole record.
//!
//! Deliberately not here: elements and changes (`page.rs`), and when a page gets a delta (`map.rs`).

use crate::error::ReadError;
use crate::location::Location;
use base::codec::{put_bytes, put_varint};
use base::{Reader, SharedBytes};
use journal::{Position, ReadNow, RecordKind};

/// These take the place of the database with which the image of a whole value begins.
pub(super) const WHOLE_MARK: u8 = u8::MAX;
pub(super) const DELTA_MARK: u8 = u8::MAX - 1;

/// Reads the record at a position, which has about this many bytes, into a buffer.
pub(crate) type ReadRecord<'r> = dyn FnMut(Position, usize, &mut Vec<u8>) -> Result<ReadNow, journal::Error> + 'r;

/// Whether a record of kind `Image` holds a page.
pub fn is_page_record(body: &[u8]) -> bool {
    matches!(body.first(), Some(&(WHOLE_MARK | DELTA_MARK)))
}

/// The most bytes that the whole record of a page with `data_bytes` takes.
pub(super) fn whole_record_bytes(data_bytes: u16) -> usize {
    journal::record_bytes(u32::from(data_bytes) + 1) as usize
}

/// The body of a delta.
pub(super) fn encode_delta(base: Location, base_bytes: u16, changes: &[u8]) -> Vec<u8> {
    let mut body = vec![DELTA_MARK];
    body.extend_from_slice(&base.0.to_le_bytes());
    put_varint(&mut body, base_bytes.into());
    body.extend_from_slice(changes);
    body
}

fn decode_delta(body: &[u8]) -> Option<(Position, u16, &[u8])> {
    let mut reader = Reader::new(body.strip_prefix(&[DELTA_MARK])?);
    let base = reader.u64().ok().filter(|base| base >> journal::POSITION_BITS == 0)?;
    Some((Position::unpack(base), reader.varint().ok()?.try_into().ok()?, reader.rest()))
}

/// Reads the page at `position`, for `Page::decode`. `Ok(None)` if `read` would have to wait.
///
/// # Errors
/// A record is damaged, or holds no page.
pub fn read_page(
    position: Position,
    record_bytes: usize,
    read: &mut ReadRecord<'_>,
) -> Result<Option<SharedBytes>, ReadError> {
    let mut read_body = |position, bytes| {
        let mut buffer = Vec::new();
        match read(position, bytes, &mut buffer).map_err(ReadError::Journal)? {
            ReadNow::WouldBlock => Ok(None),
            ReadNow::Record(head, body) if head.kind == RecordKind::Image && is_page_record(&buffer[body.clone()]) => {
                Ok(Some(SharedBytes::part_of(buffer, body)))
            }
            ReadNow::Record(..) => Err(ReadError::NotThere { position }),
        }
    };
    let Some(body) = read_body(position, record_bytes)? else { return Ok(None) };
    if body[0] == WHOLE_MARK {
        return Ok(Some(body));
    }
    let (base, base_bytes, changes) = decode_delta(&body).ok_or(ReadError::NotThere { position })?;
    let Some(whole) = read_body(base, whole_record_bytes(base_bytes))? else { return Ok(None) };
    let mut joined = Vec::with_capacity(body.len() + whole.len());
    joined.push(DELTA_MARK);
    put_bytes(&mut joined, changes);
    joined.extend_from_slice(&whole);
    Ok(Some(SharedBytes::from(joined)))
}
