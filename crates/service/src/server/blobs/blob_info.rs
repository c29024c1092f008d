//! A blob as BLOB OPEN returns it: its metadata and its files.

use base::{BlobFileId, Reader};
use engine::blob_version::Version;
use wire::value::Value;

/// The metadata and the file list of a blob, decoded from the reply of BLOB OPEN.
pub struct BlobInfo {
    /// Its length.
    pub bytes: u64,
    /// Its ETag, in quotes.
    pub etag: String,
    /// When it was stored.
    pub modified_ms: i64,
    /// Its content type; may be empty.
    pub media_type: Vec<u8>,
    /// Names and values. Names that begin with a colon are properties (`engine::blob_record`).
    pub fields: Vec<(Vec<u8>, Vec<u8>)>,
    /// All bytes of a small blob.
    pub body: Option<Vec<u8>>,
    /// The files of a larger one, and their lengths.
    pub blob_files: Vec<(BlobFileId, u64)>,
    /// Its version and its lock.
    pub version: Version,
}

/// Names and values in an array of both.
pub fn pairs(value: &Value) -> Vec<(Vec<u8>, Vec<u8>)> {
    value.elements().chunks(2).map(|pair| (pair[0].to_bytes(), pair[1].to_bytes())).collect()
}

impl BlobInfo {
    /// Reads the reply to BLOB OPEN.
    ///
    /// # Panics
    /// If it is an error.
    pub fn of(reply: &Value) -> BlobInfo {
        let parts = reply.elements();
        let blob_files = parts[6].elements().chunks(2);
        let blob_files =
            blob_files.filter_map(|pair| Some((BlobFileId::parse(pair[0].as_bytes()?)?, pair[1].integer() as u64)));
        let version = parts.get(7).and_then(Value::as_bytes).unwrap_or_default();
        BlobInfo {
            bytes: parts[0].integer() as u64,
            etag: format!("\"{}\"", String::from_utf8_lossy(&parts[1].to_bytes())),
            modified_ms: parts[2].integer(),
            media_type: parts[3].to_bytes(),
            fields: pairs(&parts[4]),
            body: parts[5].as_bytes().map(<[u8]>::to_vec),
            blob_files: blob_files.collect(),
            version: Version::read(&mut Reader::new(version)).unwrap_or_default(),
        }
    }

    /// A property, without the colon in its name.
    pub fn property(&self, name: &str) -> Option<String> {
        let is = |found: &[u8]| found.strip_prefix(b":").is_some_and(|found| found == name.as_bytes());
        let found = self.fields.iter().find(|(found, _)| is(found));
        found.map(|(_, value)| String::from_utf8_lossy(value).into_owned())
    }
}
