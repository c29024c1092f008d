//! The files of a log archive. `docs/format.md` has the layout.
//!
//! A *chunk* has the committed batches between two positions. A chunk without batches only states a position and a time: it
//! serves as the tip of an archive, and as the position of a backup.

use crate::backup::error::Error;
use base::checksum::crc32c;
use base::{PartitionId, Reader, TimeMs, Truncated, Version};
use journal::{Record, RecordHead, RecordKind};
use node::OpenError;
use node::manifest::Features;
use std::path::Path;

const MAGIC: [u8; 8] = *b"LARDERLG";
const FORMAT: u32 = 1;
/// A CRC-32C. All files of one length that end in their own CRC-64 would have the same checksum in a file list.
const CRC_BYTES: usize = 4;

/// A place in the history of a server or a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    /// In a cluster, the index of an entry. On a single node, a position in its journal. 0 if it is not known.
    pub position: u64,
    /// Tells histories apart: the term of that entry, or a checksum of the bytes before that position.
    pub check: u64,
}

/// What a chunk says about itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Head {
    /// The ID of the cluster, or of the single node.
    pub stream: u128,
    /// The features that its batches may use.
    pub features: Features,
    /// Its batches come after this position.
    pub start: u64,
    /// Its batches go up to here.
    pub end: Mark,
    /// All writes that were acknowledged up to this time are before `end`. In a backup: no write before `end` is later.
    pub until_ms: i64,
}

/// A chunk in memory.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Chunk {
    /// What it says about itself.
    pub head: Head,
    batches: Vec<u8>,
}

/// A record with effects.
pub struct Batch<'c> {
    /// The index of its entry, or where it ends in the journal.
    pub position: u64,
    /// Its header, with the term 0.
    pub head: RecordHead,
    /// Its effects.
    pub body: &'c [u8],
}

impl Head {
    /// A file that states only the end of this chunk.
    pub fn encode_end(self) -> Vec<u8> {
        Chunk::after(self).encode()
    }
}

impl Chunk {
    /// An empty chunk that follows `previous`.
    pub fn after(previous: Head) -> Chunk {
        Chunk { head: Head { start: previous.end.position, ..previous }, batches: Vec::new() }
    }

    /// The size of its batches.
    pub fn bytes(&self) -> usize {
        self.batches.len()
    }

    /// Adds a record with effects.
    pub fn push(&mut self, position: u64, record: &Record<'_>) {
        let (out, RecordHead { kind, partition, version, time, .. }) = (&mut self.batches, record.head);
        for number in [position, version.0, time.0 as u64] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(&(record.body.len() as u32).to_le_bytes());
        out.extend_from_slice(&partition.0.to_le_bytes());
        out.extend_from_slice(&[kind as u8, 0]);
        out.extend_from_slice(record.body);
        // Whatever was acknowledged before this batch ran comes before it.
        self.head.until_ms = self.head.until_ms.max(time.0 - 1);
    }

    /// Its batches, in order.
    pub fn batches(&self) -> impl Iterator<Item = Batch<'_>> {
        let mut reader = Reader::new(&self.batches);
        std::iter::from_fn(move || read_batch(&mut reader).ok())
    }

    /// The bytes of its file.
    pub fn encode(&self) -> Vec<u8> {
        let Head { stream, features, start, end, until_ms } = self.head;
        let mut out = [&MAGIC[..], &FORMAT.to_le_bytes(), &features.word().to_le_bytes(), &[0; 2]].concat();
        out.extend_from_slice(&stream.to_be_bytes());
        for number in [start, end.position, end.check, until_ms as u64] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.reserve_exact(self.batches.len() + CRC_BYTES);
        out.extend_from_slice(&self.batches);
        out.extend_from_slice(&crc32c(&out).to_le_bytes());
        out
    }

    /// Decodes the content of the file at `path`.
    ///
    /// # Errors
    /// It is damaged, or of a later release.
    pub fn decode(bytes: &[u8], path: &Path) -> Result<Chunk, Error> {
        let (covered, crc) = bytes.split_at(bytes.len().saturating_sub(CRC_BYTES));
        if !covered.starts_with(&MAGIC) || crc != crc32c(covered).to_le_bytes() {
            return Err(Error::damaged(path, "checksum mismatch"));
        }
        let mut reader = Reader::new(&covered[MAGIC.len()..]);
        match reader.u32() {
            Ok(format) if format != FORMAT => {
                Err(OpenError::Format { file: path.display().to_string(), format }.into())
            }
            _ => read_chunk(&mut reader).map_err(|_| Error::damaged(path, "the file is malformed")),
        }
    }
}

fn read_chunk(reader: &mut Reader<'_>) -> Result<Chunk, Truncated> {
    let (features, _zero, stream) =
        (Features::from_word(reader.u16()?), reader.u16()?, u128::from_be_bytes(reader.array()?));
    let (start, end) = (reader.u64()?, Mark { position: reader.u64()?, check: reader.u64()? });
    let head = Head { stream, features, start, end, until_ms: reader.u64()? as i64 };
    let batches = reader.rest().to_vec();
    let mut unread = Reader::new(&batches);
    while !unread.is_empty() {
        read_batch(&mut unread)?;
    }
    Ok(Chunk { head, batches })
}

fn read_batch<'c>(reader: &mut Reader<'c>) -> Result<Batch<'c>, Truncated> {
    let (position, version, time) = (reader.u64()?, Version(reader.u64()?), TimeMs(reader.u64()? as i64));
    let (body_bytes, partition) = (reader.u32()?, PartitionId(reader.u16()?));
    let kind = RecordKind::decode(reader.u8()?).filter(|kind| kind.has_effects()).ok_or(Truncated)?;
    reader.u8()?;
    let head = RecordHead { kind, partition, version, time, term: 0 };
    Ok(Batch { position, head, body: reader.take(body_bytes as usize)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_reads_back_and_every_flipped_bit_and_truncation_is_damage() {
        let mut chunk = Chunk::after(Head { stream: 7, end: Mark { position: 3, check: 2 }, ..Head::default() });
        let (partition, version, time) = (PartitionId(5), Version(6), TimeMs(100));
        let head = RecordHead { kind: RecordKind::Batch, partition, version, time, term: 0 };
        chunk.push(4, &Record { head, frontier: journal::Position::ZERO, body: b"effects", stored_bytes: 56 });
        let (bytes, decode) = (chunk.encode(), |bytes: &[u8]| Chunk::decode(bytes, Path::new("chunk")));
        let decoded = decode(&bytes).unwrap();
        assert_eq!((&decoded, decoded.head.start, decoded.head.until_ms), (&chunk, 3, 99));
        let batches: Vec<_> = decoded.batches().map(|batch| (batch.position, batch.head, batch.body)).collect();
        assert_eq!(batches, [(4, head, &b"effects"[..])]);
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(matches!(decode(&flipped), Err(Error::Damaged(_))), "bit {bit}");
        }
        assert!((0..bytes.len()).all(|length| matches!(decode(&bytes[..length]), Err(Error::Damaged(_)))));
    }
}
