//! The file `CATALOG`, and the encoding of rows, which nodes also send to each other.
//!
//! ```text
//! file      "LRDRCAT1" cluster:16 configured:changes committed:changes crc:u32
//! changes   count:varint (name:bytes is_set:u8 value:bytes)*
//! ```
//! The cluster ID is zero on a single node. crc is the little-endian CRC-32C of the bytes before it.
//!
//! Invariant: only its owner can read the file, because it has password hashes.

use base::checksum::crc32c;
use base::codec::{put_bytes, put_varint};
use base::{Reader, Truncated};
use engine::acl::catalog::{Changes, Rows};
use std::fmt;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

const NAME: &str = "CATALOG";
const MAGIC: &[u8] = b"LRDRCAT1";

/// The contents of the file.
pub(super) struct Saved {
    pub(super) cluster: [u8; 16],
    /// What this node's configuration defined when it was last read or written.
    pub(super) configured: Rows,
    /// A member's newest committed catalog.
    pub(super) committed: Rows,
}

/// Why the file at a path cannot be used.
#[derive(Debug)]
pub enum FileError {
    /// The system refuses to read it.
    Unreadable(PathBuf, io::Error),
    /// Its checksum or its layout is wrong.
    Damaged(PathBuf),
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FileError::Unreadable(path, source) => write!(f, "cannot read {}: {source}", path.display()),
            FileError::Damaged(path) => write!(
                f,
                "{} is damaged; remove it, because the journal or the other members have the users. A single node then \
                 reverts to its configured password, and its configured users lose the changes made by commands",
                path.display()
            ),
        }
    }
}

impl std::error::Error for FileError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            FileError::Unreadable(_, source) => Some(source),
            FileError::Damaged(..) => None,
        }
    }
}

fn put<'r>(out: &mut Vec<u8>, rows: impl ExactSizeIterator<Item = (&'r Vec<u8>, Option<&'r Vec<u8>>)>) {
    put_varint(out, rows.len() as u64);
    for (name, value) in rows {
        put_bytes(out, name);
        out.push(u8::from(value.is_some()));
        put_bytes(out, value.map_or(&[][..], Vec::as_slice));
    }
}

/// Appends rows, as the file and the messages between members have them.
pub fn put_rows(out: &mut Vec<u8>, rows: &Rows) {
    put(out, rows.iter().map(|(name, value)| (name, Some(value))));
}

/// Appends changes of rows.
pub fn put_changes(out: &mut Vec<u8>, changes: &Changes) {
    put(out, changes.iter().map(|(name, value)| (name, value.as_ref())));
}

/// Reads what [`put_changes`] has written.
pub fn read_changes(reader: &mut Reader<'_>) -> Result<Changes, Truncated> {
    let mut changes = Changes::new();
    for _ in 0..reader.varint()? {
        let (name, is_set, value) = (reader.bytes()?, reader.u8()?, reader.bytes()?);
        changes.insert(name.to_vec(), (is_set != 0).then(|| value.to_vec()));
    }
    Ok(changes)
}

/// Reads what [`put_rows`] has written.
pub fn read_rows(reader: &mut Reader<'_>) -> Result<Rows, Truncated> {
    read_changes(reader)?.into_iter().map(|(name, value)| Ok((name, value.ok_or(Truncated)?))).collect()
}

/// Reads the file, if there is one.
pub(super) fn read(data_dir: &Path) -> Result<Option<Saved>, FileError> {
    let path = data_dir.join(NAME);
    let bytes = match std::fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.map_err(|error| FileError::Unreadable(path.clone(), error))?,
    };
    let decode = || {
        let (covered, crc) = bytes.split_last_chunk::<4>()?;
        let mut reader = Reader::new(covered.strip_prefix(MAGIC).filter(|_| crc32c(covered).to_le_bytes() == *crc)?);
        let (cluster, configured) = (reader.array().ok()?, read_rows(&mut reader).ok()?);
        Some(Saved { cluster, configured, committed: read_rows(&mut reader).ok()? })
    };
    decode().map(Some).ok_or(FileError::Damaged(path))
}

/// Replaces the file atomically and durably.
pub(super) fn write(data_dir: &Path, cluster: [u8; 16], configured: &Rows, committed: &Rows) -> io::Result<()> {
    let mut bytes = [MAGIC, &cluster].concat();
    put_rows(&mut bytes, configured);
    put_rows(&mut bytes, committed);
    bytes.extend(crc32c(&bytes).to_le_bytes());
    let draft = data_dir.join(format!("{NAME}.new"));
    let mut file = std::fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(&draft)?;
    file.write_all(&bytes)?;
    file.sync_all()?;
    std::fs::rename(draft, data_dir.join(NAME))?;
    env::sync_dir(data_dir).map(drop)
}
