//! The bodies of journal records: batches of effects, and images of values.
//!
//! ```text
//! Batch       effects; the record's head has the partition and the version
//! MultiBatch  count:varint, then for each partition, ascending: partition:varint version:varint effects:bytes
//! Image       for each value: db:u8 key:bytes version:varint kind:u8 image:bytes
//! ```
//!
//! `bytes` have their length in front, as a varint. Deliberately not here: the layout of an effect (`values::effect`).

use base::codec::{put_bytes, put_varint};
use base::{PartitionId, Reader, Truncated, Version};
use journal::{RecordHead, RecordKind};
use smallvec::SmallVec;
use values::location::Location;
use values::value::{Kind, read_kind};

/// A larger record is the location only of a value that is most of it, because reading a value reads its whole record.
const SHARED_LOCATION_BYTES_MAX: usize = 8 << 10;

/// What a record changes in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batch<'a> {
    /// The partition.
    pub partition: PartitionId,
    /// The version that the partition has after it.
    pub version: Version,
    /// The effects, one after the other. May be empty in a `MultiBatch`: then only the version changes.
    pub effects: &'a [u8],
}

/// The batches of a record, one for each partition that it changes. Records of other kinds have none.
///
/// # Errors
/// The body of a `MultiBatch` does not parse.
#[inline]
pub fn batches<'a>(head: &RecordHead, body: &'a [u8]) -> Result<SmallVec<Batch<'a>, 1>, Truncated> {
    match head.kind {
        RecordKind::Batch => {
            Ok(SmallVec::from([Batch { partition: head.partition, version: head.version, effects: body }]))
        }
        RecordKind::MultiBatch => decode_several(body),
        RecordKind::Image | RecordKind::Mark | RecordKind::Seal | RecordKind::Gap => Ok(SmallVec::new()),
        RecordKind::Entry | RecordKind::Settled => Ok(SmallVec::new()),
    }
}

fn decode_several(body: &[u8]) -> Result<SmallVec<Batch<'_>, 1>, Truncated> {
    let mut reader = Reader::new(body);
    let mut batches = SmallVec::new();
    for _ in 0..reader.varint()? {
        let partition = PartitionId(u16::try_from(reader.varint()?).map_err(|_| Truncated)?);
        batches.push(Batch { partition, version: Version(reader.varint()?), effects: reader.bytes()? });
    }
    Ok(batches)
}

/// The body of a `MultiBatch`. `batches` must be in ascending order of their partitions, each partition once.
pub fn encode_several<'a>(batches: impl Iterator<Item = Batch<'a>> + Clone) -> Vec<u8> {
    let mut body = Vec::with_capacity(batches.clone().map(|batch| batch.effects.len() + 24).sum());
    put_varint(&mut body, batches.clone().count() as u64);
    for batch in batches {
        put_varint(&mut body, u64::from(batch.partition.0));
        put_varint(&mut body, batch.version.0);
        put_bytes(&mut body, batch.effects);
    }
    body
}

/// The location for a value in a record of this size: `location`, or `Location::NONE` if reading it back would cost too much.
#[inline]
pub fn location_in(location: Location, body_bytes: usize, value_bytes: usize) -> Location {
    if body_bytes <= SHARED_LOCATION_BYTES_MAX.max(2 * value_bytes) { location } else { Location::NONE }
}

/// One value written out whole, by a merge or before it is spilled.
pub struct Image<'a> {
    /// Physical database.
    pub db: u8,
    /// The key.
    pub key: &'a [u8],
    /// Version of the key whose value this is.
    pub version: Version,
    /// Its type.
    pub kind: Kind,
    /// Its image.
    pub image: &'a [u8],
}

impl<'a> Image<'a> {
    /// Appends the image to the body of a record of kind `Image`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.encode_head(out);
        out.extend_from_slice(self.image);
    }

    /// As [`Image::encode`], but omits the image's bytes. The caller must append them.
    pub fn encode_head(&self, out: &mut Vec<u8>) {
        out.push(self.db);
        put_bytes(out, self.key);
        put_varint(out, self.version.0);
        out.push(self.kind as u8);
        put_varint(out, self.image.len() as u64);
    }

    /// Reads the next image of a record's body.
    ///
    /// # Errors
    /// The bytes are not an image.
    pub fn decode(reader: &mut Reader<'a>) -> Result<Self, Truncated> {
        Ok(Image {
            db: reader.u8()?,
            key: reader.bytes()?,
            version: Version(reader.varint()?),
            kind: read_kind(reader)?,
            image: reader.bytes()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::TimeMs;

    const HEAD: RecordHead = RecordHead {
        kind: RecordKind::MultiBatch,
        partition: PartitionId(3),
        version: Version(8),
        time: TimeMs(0),
        term: 0,
    };

    fn several() -> [Batch<'static>; 3] {
        let batch = |partition, version, effects| Batch {
            partition: PartitionId(partition),
            version: Version(version),
            effects,
        };
        [batch(3, 8, b"abc"), batch(4, 1 << 40, b""), batch(1023, 1, b"d")]
    }

    #[test]
    fn several_batches_read_back_as_they_were_written() {
        let body = encode_several(several().into_iter());
        assert_eq!(batches(&HEAD, &body).unwrap().as_slice(), several());
    }

    #[test]
    fn every_cut_of_several_batches_is_refused() {
        let body = encode_several(several().into_iter());
        for cut in 0..body.len() {
            assert_eq!(batches(&HEAD, &body[..cut]), Err(Truncated), "cut at {cut}");
        }
    }
}
