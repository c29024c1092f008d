//! Searches the bytes after the first bad record for proof that this record had been synced.
//!
//! After a power loss, everything beyond the last durable frontier may have holes, because pages reach the device in
//! any order. So valid records may follow a bad one without ever having been durable. But each record stores the
//! durable frontier at the time of its append. If a later valid record has a frontier beyond the bad record, then the
//! bad bytes were synced and changed afterwards. That is damage, not a torn write.
//!
//! Deliberately not here: deciding what to do. Recovery does that (`recover.rs`).

use env::Disk;

use crate::error::Error;
use crate::position::{Position, SegmentId};
use crate::segment::{HEADER_BYTES, Segment, segment_path};
use crate::window::Window;

/// What follows a bad record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Beyond {
    /// Bytes up to the last non-zero one. Truncating at the bad record discards them.
    pub(crate) bytes: u64,
    /// Valid records among them.
    pub(crate) records: u64,
    /// A valid record that was written after the bad record had been synced.
    pub(crate) proof: Option<Position>,
    /// How many of these bytes are in the bad record's own segment.
    pub(crate) bytes_in_segment: u64,
}

impl Beyond {
    /// Checks the rest of `segment` from `bad` on, and all of `later`.
    pub(crate) fn search(
        disk: &dyn Disk,
        segment: Option<&Segment>,
        bad: Position,
        later: &[SegmentId],
    ) -> Result<Beyond, Error> {
        let mut found = Beyond::default();
        if let Some(segment) = segment {
            found.search_segment(segment, bad.offset, bad)?;
            found.bytes_in_segment = found.bytes;
        }
        for id in later {
            if let Some(segment) = open_or_blank(disk, *id)? {
                found.search_segment(&segment, HEADER_BYTES, bad)?;
            }
        }
        Ok(found)
    }

    fn search_segment(&mut self, segment: &Segment, from: u32, bad: Position) -> Result<(), Error> {
        let mut window = Window::new(segment, u64::MAX)?;
        let mut offset = from;
        let bytes_end = loop {
            let sought = window.seek(offset)?;
            let Some(start) = sought.record else { break sought.bytes_end };
            let Ok(record) = window.record(start)? else { break sought.bytes_end };
            self.records += 1;
            if bad < record.frontier {
                self.proof = self.proof.or(Some(Position { segment: segment.id, offset: start }));
            }
            offset = start + record.stored_bytes;
        };
        self.bytes += bytes_end - u64::from(from);
        Ok(())
    }
}

/// Opens the segment. Returns `None` if the file has no valid header and only zeros after it, which is what a crash
/// during its creation leaves.
///
/// # Errors
/// `Corrupt`: the header is damaged and bytes follow it. A header is durable before the first record is written.
pub(crate) fn open_or_blank(disk: &dyn Disk, id: SegmentId) -> Result<Option<Segment>, Error> {
    match Segment::open(disk, id) {
        Ok(segment) => Ok(Some(segment)),
        Err(damaged @ Error::Corrupt { .. }) => {
            let path = segment_path(id);
            let file = disk.open(&path).map_err(|error| Error::io("open", &path, error))?;
            let headerless = Segment { id, salt: 0, file };
            if Window::new(&headerless, u64::MAX)?.is_zero(HEADER_BYTES)? { Ok(None) } else { Err(damaged) }
        }
        Err(other) => Err(other),
    }
}
