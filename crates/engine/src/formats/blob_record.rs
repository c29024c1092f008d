//! What is stored about a blob, in the run that has its name.
//!
//! ```text
//! record   bytes:varint modified_ms:varint etag:bytes parts:varint media_type:bytes fields:varint (name value)* body [version]
//! body     0 number:varint                       in the journal: see `keyspace::record::names`
//!          1 count:varint (id:16 bytes:varint)*  in these files, one after the other
//!          2 number:varint                       in many files: their list is in the journal, as a small body is
//! ```
//!
//! The ETag is a checksum: MD5 of what came over the S3 API, else CRC-64. If the number of parts is not 0, it follows, as S3
//! writes it for uploads in parts.
//!
//! A field whose name begins with a colon is a *property*: what a protocol keeps beside the fields of the owner, for example
//! `:cache-control`.
//!
//! Uploads without a name and their parts have such records, too. That of an upload has no files; its `parts` is the highest
//! number of a part.
//!
//! Invariant: a record was written by `Record::encode`. Nothing from outside is ever decoded here.

use crate::formats::blob_version::Version;
use base::codec::{put_bytes, put_varint};
use base::number::format_i64;
use base::{BlobFileId, Reader, TimeMs, Truncated};
use keyspace::record::names::RECORD_BYTES_MAX;
use wire::reply::Reply;

/// Most files that are listed in the record itself.
pub const RECORD_FILES_MAX: usize = 100;
/// Most bytes of a media type and of all fields of a blob together, as in S3.
pub const META_BYTES_MAX: usize = 2 << 10;
/// Most bytes of all properties of a blob together.
pub const PROPERTIES_BYTES_MAX: usize = 6 << 10;
const FRAME_BYTES_MAX: usize = 1 << 10;
const FILE_ENTRY_BYTES_MAX: usize = 26;

const _: () = assert!(
    META_BYTES_MAX + PROPERTIES_BYTES_MAX + RECORD_FILES_MAX * FILE_ENTRY_BYTES_MAX + FRAME_BYTES_MAX
        <= RECORD_BYTES_MAX
);

/// Where the bytes of a blob are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// In the journal, under this number.
    Small(u64),
    /// In these files, each with its length.
    Files(Vec<(BlobFileId, u64)>),
    /// In more than [`RECORD_FILES_MAX`] files. Their list is in the journal under this number.
    Listed(u64),
}

/// Name and value, as often as there are some.
pub type Fields = Vec<(Vec<u8>, Vec<u8>)>;

/// Whether a field is a property.
pub fn is_property(name: &[u8]) -> bool {
    name.starts_with(b":")
}

/// The stored metadata of one blob, and the location of its body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Length of the body.
    pub bytes: u64,
    /// When it was stored.
    pub modified: TimeMs,
    /// The checksum in the ETag.
    pub sum: Vec<u8>,
    /// The number of parts in the ETag; 0 for none.
    pub parts: u64,
    /// Its content type; may be empty.
    pub media_type: Vec<u8>,
    /// What its owner says about it.
    pub fields: Fields,
    /// Its bytes.
    pub body: Body,
    /// Its version and its lock.
    pub version: Version,
}

impl Record {
    /// A record without bytes, an ETag or fields.
    pub fn empty(modified: TimeMs) -> Record {
        let (sum, media_type, fields, body) = (Vec::new(), Vec::new(), Fields::new(), Body::Files(Vec::new()));
        Record { bytes: 0, modified, sum, parts: 0, media_type, fields, body, version: Version::default() }
    }

    /// The ETag, without quotes.
    pub fn etag(&self) -> String {
        let mut text = Vec::new();
        put_etag(&mut text, &self.sum, self.parts);
        String::from_utf8(text).expect("it has digits only")
    }

    /// The value of a field.
    pub fn field(&self, name: &[u8]) -> Option<&[u8]> {
        self.fields.iter().find(|(found, _)| found == name).map(|(_, value)| &value[..])
    }

    /// The bytes that are stored.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.bytes);
        put_varint(&mut out, self.modified.0.max(0) as u64);
        put_bytes(&mut out, &self.sum);
        put_varint(&mut out, self.parts);
        put_bytes(&mut out, &self.media_type);
        put_fields(&mut out, &self.fields);
        match &self.body {
            Body::Small(number) => {
                out.push(0);
                put_varint(&mut out, *number);
            }
            Body::Files(blob_files) => {
                out.push(1);
                put_files(&mut out, blob_files);
            }
            Body::Listed(number) => {
                out.push(2);
                put_varint(&mut out, *number);
            }
        }
        self.version.encode(&mut out);
        assert!(out.len() <= RECORD_BYTES_MAX, "its parts are limited");
        out
    }

    /// Reads what [`Record::encode`] wrote.
    pub fn decode(bytes: &[u8]) -> Record {
        Record::read(&mut Reader::new(bytes)).expect("only commands write records")
    }

    fn read(reader: &mut Reader<'_>) -> Result<Record, Truncated> {
        let (bytes, modified) = (reader.varint()?, TimeMs(reader.varint()? as i64));
        let (sum, parts, media_type) = (reader.bytes()?.to_vec(), reader.varint()?, reader.bytes()?.to_vec());
        let fields = read_fields(reader)?;
        let body = match reader.u8()? {
            0 => Body::Small(reader.varint()?),
            1 => Body::Files(read_files(reader)?),
            2 => Body::Listed(reader.varint()?),
            _ => return Err(Truncated),
        };
        Ok(Record { bytes, modified, sum, parts, media_type, fields, body, version: Version::read(reader)? })
    }
}

/// Writes an ETag: the sum in hexadecimal digits, and the number of parts.
fn put_etag(out: &mut Vec<u8>, sum: &[u8], parts: u64) {
    base::hex::encode_into(sum, out);
    if parts > 0 {
        out.push(b'-');
        out.extend_from_slice(format_i64(parts as i64).as_bytes());
    }
}

/// What a page says about a blob. Reading it copies nothing.
pub struct Summary<'r> {
    bytes: u64,
    modified: TimeMs,
    sum: &'r [u8],
    parts: u64,
}

impl<'r> Summary<'r> {
    /// Reads the beginning of a stored record.
    pub fn of(record: &'r [u8]) -> Summary<'r> {
        let mut reader = Reader::new(record);
        let mut read = || -> Result<Summary<'r>, Truncated> {
            let (bytes, modified) = (reader.varint()?, TimeMs(reader.varint()? as i64));
            Ok(Summary { bytes, modified, sum: reader.bytes()?, parts: reader.varint()? })
        };
        read().expect("only commands write records")
    }

    /// Writes `[name, size, etag, time]`.
    pub fn put(&self, name: &[u8], reply: &mut Reply<'_>) {
        reply.array(4);
        reply.bulk(name);
        reply.integer(self.bytes as i64);
        let mut etag = Vec::with_capacity(2 * self.sum.len() + 4);
        put_etag(&mut etag, self.sum, self.parts);
        reply.bulk(&etag);
        reply.integer(self.modified.0);
    }
}

/// The files of the blob with this record, each with its length. `list` reads the list with this number, if the record does
/// not have it. `None` if this is no record, or its list is not there.
pub fn files_of(record: &[u8], list: &mut dyn FnMut(u64) -> Option<Vec<u8>>) -> Option<Vec<(BlobFileId, u64)>> {
    match Record::read(&mut Reader::new(record)).ok()?.body {
        Body::Small(_) => Some(Vec::new()),
        Body::Files(blob_files) => Some(blob_files),
        Body::Listed(number) => read_files(&mut Reader::new(&list(number)?)).ok(),
    }
}

/// Writes fields.
pub fn put_fields(out: &mut Vec<u8>, fields: &[(Vec<u8>, Vec<u8>)]) {
    put_varint(out, fields.len() as u64);
    for (name, value) in fields {
        put_bytes(out, name);
        put_bytes(out, value);
    }
}

/// Reads what [`put_fields`] wrote.
pub fn read_fields(reader: &mut Reader<'_>) -> Result<Fields, Truncated> {
    (0..reader.varint()?).map(|_| Ok((reader.bytes()?.to_vec(), reader.bytes()?.to_vec()))).collect()
}

/// Writes a list of files.
pub fn put_files(out: &mut Vec<u8>, blob_files: &[(BlobFileId, u64)]) {
    put_varint(out, blob_files.len() as u64);
    for (id, bytes) in blob_files {
        out.extend_from_slice(&id.0);
        put_varint(out, *bytes);
    }
}

/// Reads what [`put_files`] wrote.
pub fn read_files(reader: &mut Reader<'_>) -> Result<Vec<(BlobFileId, u64)>, Truncated> {
    (0..reader.varint()?).map(|_| Ok((BlobFileId(reader.array()?), reader.varint()?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::formats::blob_version::{Lock, Retention, RetentionMode};

    #[test]
    fn a_record_reads_back() {
        let body = Body::Files((0..RECORD_FILES_MAX).map(|id| (BlobFileId([id as u8; 16]), u64::MAX)).collect());
        let property = (b":x".to_vec(), vec![b'v'; PROPERTIES_BYTES_MAX - 2]);
        let fields = vec![(vec![b'n'; 40], vec![b'v'; META_BYTES_MAX - 140]), property];
        let retention = Some(Retention { mode: RetentionMode::Compliance, until: TimeMs(i64::MAX) });
        let (superseded, lock) = (Some(TimeMs(5)), Lock { retention, hold: Some(false) });
        let large = Record {
            bytes: u64::MAX,
            modified: TimeMs(i64::MAX),
            sum: vec![0xab; 16],
            parts: 3,
            media_type: vec![b't'; 100],
            fields,
            body,
            version: Version { number: u64::MAX, has_id: true, is_marker: false, superseded, lock },
        };
        assert_eq!(Record::decode(&large.encode()), large);
        let listed = Record { body: Body::Listed(9), version: Version::default(), ..large.clone() };
        assert_eq!(Record::decode(&listed.encode()), listed);
        let small = Record { parts: 0, sum: vec![1, 2], body: Body::Small(7), ..large };
        assert_eq!((Record::decode(&small.encode()), small.etag()), (small.clone(), "0102".to_owned()));
    }
}
