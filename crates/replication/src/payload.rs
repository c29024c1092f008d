//! The wire format of an entry's batches.
//!
//! ```text
//! (version:u64 time:i64 body_bytes:u32 partition:u16 kind:u8 zero:u8 body)*
//! ```
//! Little-endian. The batches have the term of their entry. Only records with effects are sent: images, marks and seals
//! are local to a node.

use base::{PartitionId, Reader, TimeMs, Truncated, Version};
use journal::{Record, RecordHead, RecordKind};

/// Appends one record.
pub(crate) fn put(out: &mut Vec<u8>, record: &Record<'_>) {
    let RecordHead { kind, partition, version, time, .. } = record.head;
    assert!(kind.has_effects(), "a node's own records stay here");
    out.extend_from_slice(&version.0.to_le_bytes());
    out.extend_from_slice(&time.0.to_le_bytes());
    out.extend_from_slice(&(record.body.len() as u32).to_le_bytes());
    out.extend_from_slice(&partition.0.to_le_bytes());
    out.extend_from_slice(&[kind as u8, 0]);
    out.extend_from_slice(record.body);
}

/// Decodes the next record, which belongs to an entry of `term`.
///
/// # Errors
/// The bytes are not as [`put`] wrote them.
pub(crate) fn next<'a>(reader: &mut Reader<'a>, term: u64) -> Result<(RecordHead, &'a [u8]), Truncated> {
    let (version, time) = (Version(reader.u64()?), TimeMs(reader.u64()? as i64));
    let (body_bytes, partition) = (reader.u32()?, PartitionId(reader.u16()?));
    let kind = RecordKind::decode(reader.u8()?).filter(|kind| kind.has_effects()).ok_or(Truncated)?;
    if reader.u8()? != 0 || journal::BODY_BYTES_MAX < body_bytes {
        return Err(Truncated);
    }
    Ok((RecordHead { kind, partition, version, time, term }, reader.take(body_bytes as usize)?))
}

/// Whether `bytes` is a sequence of complete, valid records.
pub(crate) fn is_well_formed(bytes: &[u8]) -> bool {
    let mut reader = Reader::new(bytes);
    while !reader.is_empty() {
        if next(&mut reader, 0).is_err() {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use journal::Position;

    #[test]
    fn records_read_back_with_the_term_of_their_entry_and_cuts_are_refused() {
        let head = |kind, version| {
            let (partition, version, time) = (PartitionId(5), Version(version), TimeMs(-3));
            RecordHead { kind, partition, version, time, term: 9 }
        };
        let records = [(head(RecordKind::Batch, 7), &b"abc"[..]), (head(RecordKind::MultiBatch, 8), &b""[..])];
        let mut bytes = Vec::new();
        for (head, body) in records {
            put(&mut bytes, &Record { head, frontier: Position::ZERO, body, stored_bytes: 0 });
        }
        let mut reader = Reader::new(&bytes);
        assert_eq!([next(&mut reader, 9).unwrap(), next(&mut reader, 9).unwrap()], records);
        let whole: Vec<usize> = (0..=bytes.len()).filter(|cut| is_well_formed(&bytes[..*cut])).collect();
        assert_eq!(whole, [0, 27, 51]);
        bytes[22] = RecordKind::Image as u8;
        assert!(!is_well_formed(&bytes), "another node's own records are refused");
    }
}
