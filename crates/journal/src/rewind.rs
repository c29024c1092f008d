//! Point-in-time recovery: truncates a copy of a journal to the state that it had at a given time.
//!
//! Only the timestamps of batches count. Records without effects are kept even if they were written later.

use crate::error::Error;
use crate::position::{Position, SegmentId};
use crate::record::RecordKind;
use crate::recover::cut;
use crate::segment::{self, JOURNAL_DIR, Segment, segment_path};
use crate::window::Window;
use base::TimeMs;
use env::Disk;

/// The result of [`rewind`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rewound {
    /// The timestamp of the last batch that was kept, in segment `first` or later.
    pub last: Option<TimeMs>,
    /// Whether a later batch was found. If so, the journal is complete up to the requested time.
    pub is_whole: bool,
}

/// Truncates the journal at the first batch that is later than `time`. No record before segment `first` may be later
/// than `time`. The directory must be a copy that no server uses.
///
/// # Durability
/// The truncation is durable on return.
/// # Errors
/// The journal cannot be read or changed.
pub fn rewind(disk: &dyn Disk, first: SegmentId, time: TimeMs) -> Result<Rewound, Error> {
    let ids: Vec<SegmentId> = segment::list(disk)?.into_iter().filter(|id| first <= *id).collect();
    let mut last = None;
    let mut next = first;
    // Stop at a missing segment: the segments after it cannot be used.
    while ids.contains(&next) {
        let segment = Segment::open(disk, next)?;
        next = next.next();
        match first_after(&segment, time, &mut last)? {
            End::Later(at) => {
                remove_from(disk, &ids, next)?;
                cut(&segment, at)?;
                let synced = segment.file.sync_data();
                synced.map_err(|source| Error::SyncFailed { file: segment_path(segment.id), source })?;
                return Ok(Rewound { last, is_whole: true });
            }
            End::Sealed => {}
            End::Open => break,
        }
    }
    remove_from(disk, &ids, next)?;
    Ok(Rewound { last, is_whole: false })
}

/// How reading a segment ended.
enum End {
    /// At the first batch after the requested time.
    Later(Position),
    /// At its seal: the journal continues in the next segment.
    Sealed,
    /// At the end of the journal.
    Open,
}

/// Finds the first batch after `time` in one segment. Updates `last` with the timestamps of the batches before it.
fn first_after(segment: &Segment, time: TimeMs, last: &mut Option<TimeMs>) -> Result<End, Error> {
    let mut window = Window::new(segment, u64::MAX)?;
    let mut at = segment.first();
    while let Ok(record) = window.record(at.offset)? {
        if record.head.kind == RecordKind::Seal {
            return Ok(End::Sealed);
        }
        if record.head.kind.has_effects() {
            if time < record.head.time {
                return Ok(End::Later(at));
            }
            *last = (*last).max(Some(record.head.time));
        }
        at = at.after(record.stored_bytes);
    }
    Ok(End::Open)
}

fn remove_from(disk: &dyn Disk, ids: &[SegmentId], first: SegmentId) -> Result<(), Error> {
    for id in ids.iter().rev().filter(|id| first <= **id) {
        let path = segment_path(*id);
        disk.remove(&path).map_err(|error| Error::io("remove", &path, error))?;
    }
    let synced = disk.sync_dir(JOURNAL_DIR);
    synced.map_err(|source| Error::SyncFailed { file: JOURNAL_DIR.to_owned(), source })
}
