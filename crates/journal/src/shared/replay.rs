//! Copies a journal's bytes from the shared log back into its segments.
//!
//! ```text
//! marker   token:u64 salt:u64 log_bytes:u32 crc:u32             little-endian
//! body     (token:varint position:varint bytes:varint content)*    of a block
//! ```
//! A journal gets a new token each time that it is attached, and only appends while it has one. So a part never changes, and
//! the replay can be repeated after a crash.
//!
//! Invariant: while the marker exists, so does the link to the log.

use super::ring::read_bodies;
use crate::error::Error;
use crate::position::{Position, SegmentId};
use crate::record::Damage;
use crate::segment::{JOURNAL_DIR, Segment, segment_path};
use base::checksum::crc32c;
use base::codec::{put_bytes, put_varint};
use base::{Reader, Truncated};
use env::{Disk, ReadMode};
use std::collections::BTreeMap;
use std::io;

/// The file that says that the segments may lack acknowledged records.
pub const MARKER_PATH: &str = "journal/SHARED";
/// The journal's link to the shared log.
pub const LOG_PATH: &str = "journal/SHARED-LOG";
const MARKER_BYTES: usize = 24;

/// Names a journal's parts in one log.
pub(super) struct Marker {
    pub token: u64,
    pub salt: u64,
    pub log_bytes: u32,
}

impl Marker {
    pub fn encode(&self) -> Vec<u8> {
        let fields = [&self.token.to_le_bytes()[..], &self.salt.to_le_bytes(), &self.log_bytes.to_le_bytes()].concat();
        [&fields[..], &crc32c(&fields).to_le_bytes()].concat()
    }

    fn decode(bytes: &[u8]) -> Result<Marker, Truncated> {
        let mut reader = Reader::new(bytes);
        let marker = Marker { token: reader.u64()?, salt: reader.u64()?, log_bytes: reader.u32()? };
        if marker.encode() == bytes { Ok(marker) } else { Err(Truncated) }
    }
}

pub(super) fn put_part(body: &mut Vec<u8>, token: u64, start: Position, bytes: &[u8]) {
    put_varint(body, token);
    put_varint(body, start.to_raw());
    put_bytes(body, bytes);
}

fn read_part<'b>(body: &mut Reader<'b>) -> Result<(u64, Position, &'b [u8]), Truncated> {
    Ok((body.varint()?, Position::from_raw(body.varint()?), body.bytes()?))
}

fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

pub(super) fn remove_if_exists(disk: &dyn Disk, path: &str) -> io::Result<()> {
    if_exists(disk.remove(path)).map(drop)
}

fn read_file(disk: &dyn Disk, path: &str, bytes_max: usize) -> Result<Option<Vec<u8>>, Error> {
    let read = disk.open(path).and_then(|file| {
        let mut bytes = vec![0; bytes_max];
        let count = file.read_at(0, &mut bytes, ReadMode::Wait)?;
        bytes.truncate(count);
        Ok(bytes)
    });
    if_exists(read).map_err(|error| Error::io("read", path, error))
}

/// Whether the journal below `disk` depends on a shared log.
pub fn is_needed(disk: &dyn Disk) -> io::Result<bool> {
    if_exists(disk.open(MARKER_PATH)).map(|marker| marker.is_some())
}

/// Completes the segments of a closed journal from its shared log, if it has one, and then removes that.
///
/// # Durability
/// The segments are synced on return.
/// # Errors
/// `Corrupt`: the log is missing or damaged, so acknowledged records may be lost. Its intact parts were copied.
pub fn replay(disk: &dyn Disk) -> Result<(), Error> {
    let Some(marker) = read_file(disk, MARKER_PATH, MARKER_BYTES)? else { return Ok(()) };
    let damaged = |file: &str| Error::Corrupt { file: file.to_owned(), offset: 0, damage: Damage::SharedLog };
    let marker = Marker::decode(&marker).map_err(|_| damaged(MARKER_PATH))?;
    let log = read_file(disk, LOG_PATH, marker.log_bytes as usize)?.unwrap_or_default();
    let (bodies, is_whole) = read_bodies(&log, marker.salt);
    let mut parts = BTreeMap::<SegmentId, Vec<_>>::new();
    for mut body in bodies.into_iter().map(Reader::new) {
        while !body.is_empty() {
            let (token, start, bytes) = read_part(&mut body).map_err(|_| damaged(LOG_PATH))?;
            if token == marker.token {
                parts.entry(start.segment).or_default().push((start.offset, bytes));
            }
        }
    }
    parts.into_iter().try_for_each(|(id, parts)| restore(disk, id, &parts))?;
    if is_whole && log.len() == marker.log_bytes as usize { discard(disk) } else { Err(damaged(LOG_PATH)) }
}

fn restore(disk: &dyn Disk, id: SegmentId, parts: &[(u32, &[u8])]) -> Result<(), Error> {
    let file = match Segment::open(disk, id) {
        // Compaction has removed it. If it is damaged, or missing for another reason, recovery reports that.
        Err(Error::SegmentUnknown { .. } | Error::Corrupt { .. }) => return Ok(()),
        opened => opened?.file,
    };
    // A backup or an export may share a segment that is complete, so such a file is left as it is.
    let written = parts.iter().try_for_each(|&(offset, bytes)| {
        let mut found = vec![0; bytes.len()];
        let count = file.read_at(offset.into(), &mut found, ReadMode::Wait)?;
        if found[..count] == *bytes { Ok(()) } else { file.write_at(offset.into(), bytes) }
    });
    written.map_err(|error| Error::space_or_io("write", &segment_path(id), error))?;
    file.sync_data().map_err(|source| Error::SyncFailed { file: segment_path(id), source })
}

/// Removes the shared log from the directory of a closed journal. A repair calls this after [`replay`] has found damage.
pub fn discard(disk: &dyn Disk) -> Result<(), Error> {
    let unmarked = disk.remove(MARKER_PATH).and_then(|()| disk.sync_dir(JOURNAL_DIR));
    unmarked.and_then(|()| remove_if_exists(disk, LOG_PATH)).map_err(|error| Error::io("remove", MARKER_PATH, error))
}
