//! A blob as BLOB OPEN returns it: its metadata and its files.

use base::PieceId;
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
    /// Names and values. Names that begin with a colon are properties (`commands::blobs::record`).
    pub fields: Vec<(Vec<u8>, Vec<u8>)>,
    /// All bytes of a small blob.
    pub body: Option<Vec<u8>>,
    /// The files of a larger one, and their lengths.
    pub pieces: Vec<(PieceId, u64)>,
}

/// A number in a reply.
pub fn number(value: &Value) -> i64 {
    if let Value::Integer(number) = value { *number } else { 0 }
}

/// Bytes in a reply.
pub fn bytes(value: &Value) -> Vec<u8> {
    value.as_bytes().unwrap_or_default().to_vec()
}

/// The elements of an array in a reply.
pub fn elements(value: &Value) -> &[Value] {
    if let Value::Array(values) = value { values } else { &[] }
}

/// Names and values in an array of both.
pub fn pairs(value: &Value) -> Vec<(Vec<u8>, Vec<u8>)> {
    elements(value).chunks(2).map(|pair| (bytes(&pair[0]), bytes(&pair[1]))).collect()
}

impl BlobInfo {
    /// Reads the reply to BLOB OPEN.
    ///
    /// # Panics
    /// If it is an error.
    pub fn of(reply: &Value) -> BlobInfo {
        let parts = elements(reply);
        let pieces = elements(&parts[6]).chunks(2);
        let pieces = pieces.filter_map(|pair| Some((PieceId::parse(pair[0].as_bytes()?)?, number(&pair[1]) as u64)));
        BlobInfo {
            bytes: number(&parts[0]) as u64,
            etag: format!("\"{}\"", String::from_utf8_lossy(&bytes(&parts[1]))),
            modified_ms: number(&parts[2]),
            media_type: bytes(&parts[3]),
            fields: pairs(&parts[4]),
            body: parts[5].as_bytes().map(<[u8]>::to_vec),
            pieces: pieces.collect(),
        }
    }

    /// A property, without the colon in its name.
    pub fn property(&self, name: &str) -> Option<String> {
        let is = |found: &[u8]| found.strip_prefix(b":").is_some_and(|found| found == name.as_bytes());
        let found = self.fields.iter().find(|(found, _)| is(found));
        found.map(|(_, value)| String::from_utf8_lossy(value).into_owned())
    }
}
