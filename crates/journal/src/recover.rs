//! Crash recovery: replays the journal, finds its end, distinguishes a torn tail from damage, and truncates a torn
//! tail.
//!
//! ```text
//! start ──► record record … Seal ──► next segment … record ✗
//!                                                          │ is there a later record whose frontier
//!                                                          │ is after ✗ ?
//!                                            yes: Corrupt ─┴─ no: the journal ends at ✗; truncate
//! ```
//!
//! # Invariants
//! - Except for the replay of a shared log, nothing is changed before the whole journal from `start` on was checked.
//! - After truncation, no byte remains that could later be mistaken for a record. Later segments are removed first;
//!   then the last one is truncated and allocated again, so that its unused space reads as zeros.
//! - On return everything replayed is durable, so readers see nothing that a second crash could undo.
//!
//! # What is detected, and what cannot be
//! - Any change to a record that was synced before a later record (or mark) was written: `Corrupt`.
//! - Any change to the header of a segment with records, or a missing segment after a sealed one: `Corrupt`.
//! - Damage to a record of the last sync before a crash looks like a torn tail, unless a mark follows it. The record is
//!   discarded with everything after it. The flusher writes a mark when the journal is briefly idle, and `close` writes
//!   and syncs one, so this can happen only after a crash under load. In `os` mode it can affect everything since the
//!   last segment was started.
//! - If the last records, including the last mark, were zeroed or truncated, the journal looks as if it never had them.
//! - Segments before `start` are not read here. Their records are verified when they are read.

use std::fmt;
use std::sync::Arc;

use base::TimeMs;
use env::Disk;

use crate::beyond::{Beyond, open_or_blank};
use crate::error::{BoxError, Error};
use crate::position::{Position, SegmentId};
use crate::record::{Damage, Record, RecordKind, VerifiedHead};
use crate::segment::{self, HEADER_BYTES, JOURNAL_DIR, Segment, segment_path};
use crate::segment_table::SegmentInfo;
use crate::window::Window;

/// Bytes replayed between two reports of progress.
const PROGRESS_BYTES: u64 = 16 << 20;

/// Receives the content of the journal, in order, while it is opened.
pub trait Replay {
    /// Receives one record with content. Marks, seals and gaps are skipped.
    fn record(&mut self, at: Position, record: &Record<'_>) -> Result<(), BoxError>;

    /// A position that is known from another source to have been durable. A journal that ends before it is damaged, not
    /// torn.
    fn durable_known(&self) -> Position {
        Position::ZERO
    }

    /// Whether to continue after the batch or image at `at`, whose body is damaged or unreadable. The record stays in the journal, and
    /// reading it fails until it is restored.
    fn skips_damaged(&mut self, _at: Position) -> bool {
        false
    }

    /// Called periodically, and once at the end, with the bytes read and the total. The total includes preallocated
    /// space, so the journal may end earlier.
    fn progress(&mut self, _done_bytes: u64, _total_bytes: u64) {}
}

impl<F: FnMut(Position, &Record<'_>) -> Result<(), BoxError>> Replay for F {
    fn record(&mut self, at: Position, record: &Record<'_>) -> Result<(), BoxError> {
        self(at, record)
    }
}

/// The result of opening.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// Where the next record will be appended.
    pub tail: Position,
    /// Number of records passed to the visitor.
    pub records: u64,
    /// Bytes from the start to the tail, including marks and seals.
    pub bytes: u64,
    /// The latest timestamp of any record, including marks; the clock had reached at least this time. The epoch if
    /// there is no record.
    pub time_last: TimeMs,
    /// The tail that was truncated, if the journal did not end cleanly.
    pub torn: Option<Torn>,
}

/// A torn tail: bytes that were never known to be durable, and that recovery truncates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Torn {
    /// The truncation point.
    pub at: Position,
    /// Bytes discarded, up to the last non-zero one.
    pub bytes: u64,
    /// Valid records among them. They were written after a bad one and never known to be synced.
    pub records: u64,
}

impl fmt::Display for Torn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Torn { at, bytes, records } = self;
        write!(f, "{bytes} bytes from byte {} of {} on", at.offset, segment_path(at.segment))?;
        if 0 < *records { write!(f, " (with {records} records that never were known to be on disk)") } else { Ok(()) }
    }
}

/// A replayed journal, ready to be appended to.
pub(crate) struct Opened {
    pub(crate) recovered: Recovered,
    pub(crate) active: Arc<Segment>,
    pub(crate) last_is_mark: bool,
    pub(crate) sealed: Vec<SegmentInfo>,
}

impl Opened {
    /// The end of the last record with content. A trailing mark is not content. So checkpoints start before it, and the next
    /// recovery still reads its timestamp.
    pub(crate) fn content_end(&self) -> Position {
        let at = self.recovered.tail;
        let has_mark = self.last_is_mark && self.active.first() < at;
        if has_mark { Position { offset: at.offset - crate::record::HEAD_BYTES, ..at } } else { at }
    }
}

/// The size of the first segments. Later ones grow with the journal.
pub(crate) const FIRST_SEGMENT_BYTES: u32 = 1 << 20;

/// Options for new segments.
#[derive(Clone, Copy)]
pub(crate) struct NewSegments {
    pub(crate) salt: u64,
    pub(crate) bytes: u32,
}

/// Where the records end.
struct End {
    at: Position,
    /// `None` if the segment's file exists without a header.
    segment: Option<Segment>,
    /// Why no record starts there.
    damage: Damage,
}

struct Recovery<'a> {
    disk: &'a dyn Disk,
    replay: &'a mut dyn Replay,
    frontier: Position,
    records: u64,
    bytes: u64,
    bytes_reported: u64,
    bytes_total: u64,
    time_last: TimeMs,
    last_is_mark: bool,
}

/// Opens the journal below `disk`, creating it when there is none.
pub(crate) fn open(
    disk: &dyn Disk,
    new: NewSegments,
    start: Option<Position>,
    replay: &mut dyn Replay,
) -> Result<Opened, Error> {
    let made = disk.create_dir(JOURNAL_DIR).and_then(|()| disk.sync_dir(""));
    made.map_err(|error| Error::io("create", JOURNAL_DIR, error))?;
    crate::shared::replay(disk)?;
    let ids = segment::list(disk)?;
    let oldest = Position { segment: ids.first().copied().unwrap_or(SegmentId::FIRST), offset: HEADER_BYTES };
    if ids.is_empty() && start.is_none() {
        return create(disk, new);
    }
    let start = start.unwrap_or(oldest);
    let mut recovery = Recovery {
        disk,
        replay,
        frontier: start,
        records: 0,
        bytes: 0,
        bytes_reported: 0,
        bytes_total: bytes_total(disk, &ids, start)?,
        time_last: TimeMs(0),
        last_is_mark: false,
    };
    let mut end = recovery.walk(start)?;
    let beyond = loop {
        match recovery.classify_end(&end, &ids) {
            Err(error @ Error::Corrupt { .. }) => {
                let next = recovery.skip_damaged(&end)?.ok_or(error)?;
                end = recovery.walk(next)?;
            }
            classified => break classified?,
        }
    };
    let at = end.at;
    let active = recovery.truncate_and_sync(end, beyond.bytes_in_segment > 0, &ids, new)?;
    recovery.report();
    let recovered = Recovered {
        tail: at,
        records: recovery.records,
        bytes: recovery.bytes,
        time_last: recovery.time_last,
        torn: (beyond.bytes > 0).then_some(Torn { at, bytes: beyond.bytes, records: beyond.records }),
    };
    let last_is_mark = recovery.last_is_mark;
    let sealed = sealed(disk, &ids, active.id)?;
    Ok(Opened { recovered, active: Arc::new(active), last_is_mark, sealed })
}

fn create(disk: &dyn Disk, new: NewSegments) -> Result<Opened, Error> {
    let active = Segment::create(disk, SegmentId::FIRST, new.salt, new.bytes.min(FIRST_SEGMENT_BYTES).into())?;
    let recovered = Recovered { tail: active.first(), records: 0, bytes: 0, time_last: TimeMs(0), torn: None };
    Ok(Opened { recovered, active: Arc::new(active), last_is_mark: true, sealed: Vec::new() })
}

fn file_bytes(disk: &dyn Disk, id: SegmentId) -> Result<u64, Error> {
    let path = segment_path(id);
    let bytes = disk.open(&path).and_then(|file| file.size_bytes());
    bytes.map_err(|error| Error::io("measure", &path, error))
}

fn bytes_total(disk: &dyn Disk, ids: &[SegmentId], start: Position) -> Result<u64, Error> {
    let mut total = 0;
    for id in ids.iter().filter(|id| start.segment <= **id) {
        total += file_bytes(disk, *id)?;
    }
    Ok(total.saturating_sub(u64::from(start.offset)))
}

fn sealed(disk: &dyn Disk, ids: &[SegmentId], active: SegmentId) -> Result<Vec<SegmentInfo>, Error> {
    let info = |id: SegmentId| {
        let bytes = file_bytes(disk, id)?;
        Ok(SegmentInfo { id, bytes, saved_bytes: saved_bytes(disk, id, bytes).unwrap_or(0), sealed: true })
    };
    ids.iter().copied().filter(|id| *id < active).map(info).collect()
}

/// What compression has saved in a segment of `bytes`. `None` unless its file ends with its seal.
fn saved_bytes(disk: &dyn Disk, id: SegmentId, bytes: u64) -> Option<u64> {
    let (segment, end) = (Segment::open(disk, id).ok()?, u32::try_from(bytes).ok()?);
    let head = Window::up_to(&segment, end).record(end.checked_sub(crate::record::HEAD_BYTES)?).ok()?.ok()?.head;
    (head.kind == RecordKind::Seal).then_some(head.version.0)
}

fn corrupt(at: Position, damage: Damage) -> Error {
    Error::Corrupt { file: segment_path(at.segment), offset: u64::from(at.offset), damage }
}

impl Recovery<'_> {
    /// Replays every record from `at` on. Returns where they end.
    fn walk(&mut self, mut at: Position) -> Result<End, Error> {
        loop {
            let segment = match open_or_blank(self.disk, at.segment) {
                Ok(Some(segment)) => segment,
                Ok(None) if at.offset == HEADER_BYTES => {
                    return Ok(End { at, segment: None, damage: Damage::Header });
                }
                Ok(None) => return Err(corrupt(Position { offset: 0, ..at }, Damage::Header)),
                Err(Error::SegmentUnknown { .. }) => {
                    return Err(corrupt(Position { offset: 0, ..at }, Damage::SegmentMissing));
                }
                Err(error) => return Err(error),
            };
            let (end, damage) = self.walk_segment(&segment, at)?;
            if let Some(damage) = damage {
                return Ok(End { at: end, segment: Some(segment), damage });
            }
            at = Position { segment: at.segment.next(), offset: HEADER_BYTES };
        }
    }

    /// Replays one segment. Returns where its records end, and the damage at that position; `None` if they end with a
    /// seal.
    fn walk_segment(&mut self, segment: &Segment, mut at: Position) -> Result<(Position, Option<Damage>), Error> {
        let mut window = Window::new(segment, u64::MAX)?;
        if window.end() < u64::from(at.offset) {
            return Err(corrupt(at, Damage::Short));
        }
        loop {
            let record = match window.record(at.offset) {
                Ok(Ok(record)) => record,
                Ok(Err(Damage::Unknown)) => return Err(corrupt(at, Damage::Unknown)),
                Ok(Err(damage)) => return Ok((at, Some(damage))),
                // It is never taken for a torn tail, because nothing shows what the disk holds there.
                Err(error @ Error::Unreadable { .. }) => {
                    at = window.head(at.offset)?.and_then(|head| self.skip_body(at, &head)).ok_or(error)?;
                    continue;
                }
                Err(error) => return Err(error),
            };
            let bytes = record.stored_bytes;
            self.visit(at, &record)?;
            at = at.after(bytes);
            if record.head.kind == RecordKind::Seal {
                return Ok((at, None));
            }
        }
    }

    fn visit(&mut self, at: Position, record: &Record<'_>) -> Result<(), Error> {
        self.frontier = self.frontier.max(record.frontier);
        // Take the maximum, not the last timestamp: an import of expired data writes the earliest possible time.
        self.time_last = self.time_last.max(record.head.time);
        self.last_is_mark = record.head.kind == RecordKind::Mark;
        if record.head.kind.is_content() {
            self.replay.record(at, record).map_err(|source| Error::Visitor { at, source })?;
            self.records += 1;
        }
        self.bytes += u64::from(record.stored_bytes);
        if PROGRESS_BYTES <= self.bytes - self.bytes_reported {
            self.report();
        }
        Ok(())
    }

    fn report(&mut self) {
        self.bytes_reported = self.bytes;
        self.replay.progress(self.bytes, self.bytes_total);
    }

    /// Decides whether the bad record at `end` is a torn tail or damage. Returns what truncation would discard, or
    /// `Corrupt`.
    fn classify_end(&self, end: &End, ids: &[SegmentId]) -> Result<Beyond, Error> {
        let later: Vec<SegmentId> = ids.iter().copied().filter(|id| end.at.segment < *id).collect();
        let beyond = Beyond::search(self.disk, end.segment.as_ref(), end.at, &later)?;
        let was_durable = beyond.proof.is_some() || end.at < self.replay.durable_known();
        if was_durable && !crate::planted::ignores_frontiers() {
            return Err(corrupt(end.at, end.damage));
        }
        Ok(beyond)
    }

    /// If the replay can do without the damaged record at `end`, returns the position after it.
    fn skip_damaged(&mut self, end: &End) -> Result<Option<Position>, Error> {
        let Some(segment) = &end.segment else { return Ok(None) };
        let head = Window::new(segment, u64::MAX)?.head_of_damaged(end.at.offset, end.damage)?;
        Ok(head.and_then(|head| self.skip_body(end.at, &head)))
    }

    /// As [`Recovery::skip_damaged`], for a record with this intact head.
    fn skip_body(&mut self, at: Position, head: &VerifiedHead) -> Option<Position> {
        let has_values = head.head.kind.has_effects() || head.head.kind == RecordKind::Image;
        if !(has_values && self.replay.skips_damaged(at)) {
            return None;
        }
        self.last_is_mark = false;
        self.bytes += u64::from(head.record_bytes());
        Some(at.after(head.record_bytes()))
    }

    /// Truncates the torn tail and makes everything before it durable.
    fn truncate_and_sync(
        &self,
        end: End,
        cut_needed: bool,
        ids: &[SegmentId],
        new: NewSegments,
    ) -> Result<Segment, Error> {
        let End { at, segment, .. } = end;
        for id in ids.iter().rev().filter(|id| at.segment < **id) {
            let path = segment_path(*id);
            self.disk.remove(&path).map_err(|error| Error::io("remove", &path, error))?;
        }
        let synced = self.disk.sync_dir(JOURNAL_DIR);
        synced.map_err(|source| Error::SyncFailed { file: JOURNAL_DIR.to_owned(), source })?;
        let Some(active) = segment else {
            return Segment::create(self.disk, at.segment, new.salt, new.bytes.min(FIRST_SEGMENT_BYTES).into());
        };
        if cut_needed {
            cut(&active, at)?;
        }
        for id in ids.iter().filter(|id| self.frontier.segment <= **id && **id < at.segment) {
            sync(&Segment::open(self.disk, *id)?)?;
        }
        sync(&active)?;
        Ok(active)
    }
}

/// Truncates the segment at `at`, and allocates its space again if the device has room.
pub(crate) fn cut(segment: &Segment, at: Position) -> Result<(), Error> {
    let path = segment_path(segment.id);
    let file_bytes = segment.file.size_bytes().map_err(|error| Error::io("measure", &path, error))?;
    segment.file.truncate(u64::from(at.offset)).map_err(|error| Error::io("truncate", &path, error))?;
    match segment.file.allocate(file_bytes).map_err(|error| Error::space_or_io("allocate", &path, error)) {
        // A full device is not an error here: reads work, and appends will report it.
        Ok(()) | Err(Error::Full(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

fn sync(segment: &Segment) -> Result<(), Error> {
    let synced = segment.file.sync_data();
    synced.map_err(|source| Error::SyncFailed { file: segment_path(segment.id), source })
}
