//! Writes RDB files: what [`crate::FileReader`] reads, from payloads as DUMP returns them.
//!
//! The version in the file's head is the lowest one that has all its values, so that as many servers as possible can read
//! it. It is known only at the end, so the head is written last.
//!
//! Deliberately not here: opening files, syncing them, and getting the payloads.

use crate::file::{OPCODE_DATABASE, OPCODE_END, OPCODE_EXPIRES_MS, OPCODE_SIZES};
use crate::format::{Checksum, VERSION_REDIS_7_0, VERSIONS_VALKEY, Versions, split_footer};
use crate::string::{put_length, put_raw};
use crate::{DumpError, Joined, decode_dump};
use base::TimeMs;
use crc_fast::{CrcAlgorithm, Digest};
use std::io::{self, Seek, SeekFrom, Write};

/// Bytes of the head: a name, and the version in digits.
const HEAD_BYTES: usize = 9;

/// Writes one RDB file to `W`, key by key.
pub struct FileWriter<W> {
    out: W,
    /// The checksum of everything after the head.
    sum: Digest,
    version: u16,
    buffer: Vec<u8>,
}

/// The version of the format that a reader of this payload must know.
///
/// # Errors
/// It is not a payload that DUMP returns.
pub fn payload_version(payload: &[u8]) -> Result<u16, DumpError> {
    split_footer(payload, Checksum::Skip, Versions::Known).map(|(_, version)| version)
}

impl<W: Write + Seek> FileWriter<W> {
    /// Begins a file at the start of `out`, which should be buffered.
    ///
    /// # Errors
    /// Those of `out`.
    pub fn new(mut out: W) -> io::Result<FileWriter<W>> {
        out.write_all(&[0; HEAD_BYTES])?;
        Ok(FileWriter {
            out,
            sum: Digest::new(CrcAlgorithm::Crc64Redis),
            version: VERSION_REDIS_7_0,
            buffer: Vec::new(),
        })
    }

    /// Writes the function libraries in a payload of FUNCTION DUMP. They must come before all keys.
    ///
    /// # Errors
    /// `InvalidData`: it is none. Others are those of the file.
    pub fn libraries(&mut self, payload: &[u8]) -> io::Result<()> {
        let (libraries, _) = split_footer(payload, Checksum::Verify, Versions::Known).map_err(invalid)?;
        self.buffer.extend_from_slice(libraries);
        self.flush()
    }

    /// The following keys belong to this database. The counts, of all its keys and of those that expire, are hints.
    ///
    /// # Errors
    /// Those of the file.
    pub fn database(&mut self, number: u64, key_count: u64, expiring_count: u64) -> io::Result<()> {
        self.buffer.push(OPCODE_DATABASE);
        put_length(&mut self.buffer, number);
        self.buffer.push(OPCODE_SIZES);
        put_length(&mut self.buffer, key_count);
        put_length(&mut self.buffer, expiring_count);
        self.flush()
    }

    /// Writes a key, with its value as DUMP returned it.
    ///
    /// # Errors
    /// `InvalidData`: it is no such payload. Others are those of the file.
    pub fn key(&mut self, name: &[u8], payload: &[u8], expires: Option<TimeMs>) -> io::Result<()> {
        let (value, version) = split_footer(payload, Checksum::Verify, Versions::Known).map_err(invalid)?;
        let (kind, body) = value.split_first().ok_or(io::ErrorKind::InvalidData)?;
        self.begin_key(name, *kind, version, expires);
        self.flush()?;
        self.sum.update(body);
        self.out.write_all(body)
    }

    /// Writes a key from the payloads of its parts, which `joined` has measured. Returns false if there are none.
    ///
    /// # Errors
    /// As [`FileWriter::key`], and those of `parts`.
    pub fn key_in_parts(
        &mut self,
        name: &[u8],
        joined: &Joined,
        parts: impl Iterator<Item = io::Result<Vec<u8>>>,
        expires: Option<TimeMs>,
    ) -> io::Result<bool> {
        let Some(encoding) = joined.encoding else { return Ok(false) };
        self.begin_key(name, encoding.byte(), encoding.version(), expires);
        joined.put_head(&mut self.buffer);
        for payload in parts {
            joined.put_elements(&mut self.buffer, &decode_dump(&payload?).map_err(invalid)?);
            self.flush()?;
        }
        joined.put_tail(&mut self.buffer);
        self.flush().map(|()| true)
    }

    fn begin_key(&mut self, name: &[u8], kind: u8, version: u16, expires: Option<TimeMs>) {
        self.version = self.version.max(version);
        if let Some(at) = expires {
            self.buffer.push(OPCODE_EXPIRES_MS);
            self.buffer.extend_from_slice(&at.0.to_le_bytes());
        }
        self.buffer.push(kind);
        put_raw(&mut self.buffer, name);
    }

    /// Writes the end, then the head, and returns the file's version with what it was written to.
    ///
    /// # Errors
    /// Those of the file.
    pub fn finish(mut self) -> io::Result<(u16, W)> {
        self.buffer.push(OPCODE_END);
        self.flush()?;
        let name = if VERSIONS_VALKEY.contains(&self.version) { "VALKEY" } else { "REDIS" };
        let head = format!("{name}{:0width$}", self.version, width = HEAD_BYTES - name.len());
        let mut sum = Digest::new(CrcAlgorithm::Crc64Redis);
        sum.update(head.as_bytes());
        sum.combine(&self.sum);
        self.out.write_all(&sum.finalize().to_le_bytes())?;
        self.out.seek(SeekFrom::Start(0))?;
        self.out.write_all(head.as_bytes())?;
        self.out.flush()?;
        Ok((self.version, self.out))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sum.update(&self.buffer);
        self.out.write_all(&self.buffer)?;
        self.buffer.clear();
        Ok(())
    }
}

fn invalid(error: DumpError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{FileReader, Item, Object, Value, dump_functions, encode_dump};
    use std::io::Cursor;

    const LATER: TimeMs = TimeMs(9_000_000_000_000);

    fn payload(object: &Object) -> Vec<u8> {
        let mut out = Vec::new();
        encode_dump(object, &mut out);
        out
    }

    /// What a reader finds in a file with these keys.
    fn read_back(keys: &[(&[u8], Object, Option<TimeMs>)]) -> (u16, Vec<String>) {
        let mut writer = FileWriter::new(Cursor::new(Vec::new())).unwrap();
        let mut libraries = Vec::new();
        dump_functions(&mut libraries, [&b"#!lua name=a\n"[..]].into_iter());
        writer.libraries(&libraries).unwrap();
        writer.database(3, keys.len() as u64, 1).unwrap();
        for (name, object, expires) in keys {
            writer.key(name, &payload(object), *expires).unwrap();
        }
        let (version, out) = writer.finish().unwrap();
        let mut reader = FileReader::open(&out.get_ref()[..]).unwrap();
        assert_eq!(reader.version(), version);
        let mut found = Vec::new();
        loop {
            match reader.read_next().unwrap() {
                Item::End { is_summed } => {
                    assert!(is_summed);
                    return (version, found);
                }
                Item::Key(key) => {
                    let Value::Encoded(value) = key.value else { panic!("a value that can be read") };
                    let name = String::from_utf8_lossy(key.name);
                    found.push(format!("{name} {:?} {:?}", value.object().unwrap(), key.expires));
                }
                Item::Database(number) => found.push(format!("database {number}")),
                Item::Library(code) => found.push(String::from_utf8_lossy(code).into_owned()),
                other => panic!("{other:?}"),
            }
        }
    }

    #[test]
    fn a_file_is_read_back_as_it_was_written() {
        let long = vec![b'x'; 70_000];
        let keys = [
            (&b"a"[..], Object::String(b"12".to_vec()), None),
            (&long[..], Object::List(vec![long.clone(), b"1".to_vec()]), Some(LATER)),
        ];
        let (version, found) = read_back(&keys);
        assert_eq!(version, VERSION_REDIS_7_0);
        let wanted = keys
            .iter()
            .map(|(name, object, expires)| format!("{} {object:?} {expires:?}", String::from_utf8_lossy(name)));
        let wanted: Vec<String> =
            ["#!lua name=a\n".to_owned(), "database 3".to_owned()].into_iter().chain(wanted).collect();
        assert_eq!(found, wanted);
    }

    #[test]
    fn a_file_has_the_version_that_its_values_need() {
        let expiring = Object::Hash(vec![(b"f".to_vec(), b"v".to_vec(), Some(LATER))]);
        let needed = payload_version(&payload(&expiring)).unwrap();
        assert!(VERSIONS_VALKEY.contains(&needed));
        assert_eq!(read_back(&[(b"h", expiring, None)]).0, needed);
    }

    #[test]
    fn what_is_no_payload_is_refused() {
        let mut writer = FileWriter::new(Cursor::new(Vec::new())).unwrap();
        assert_eq!(writer.key(b"a", b"nonsense", None).unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert!(payload_version(b"").is_err());
    }
}
