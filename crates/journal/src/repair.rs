//! Offline repair: reports what is damaged, and discards exactly what the operator names.
//!
//! A report lists each range of bytes that was synced and has changed since, as a [`Discard`]: the smallest range that
//! must be discarded for the journal to open. The plan for [`salvage`] consists of these items, and nothing else is
//! discarded. A plan that names an undamaged range is rejected, because it was made for another state of the directory.
//!
//! # Invariants
//! - A frontier is never after the record that stores it, and everything before it was durable at that time. So the
//!   largest frontier in the journal classifies every bad range: a range before it is damage, and the first range at or
//!   after it is the torn tail that recovery will truncate.
//! - Salvage changes nothing around a bad range. The range's own bytes stay in place, as the body of a gap record.
//! - After a crash during salvage, a new report lists what remains to be discarded.
//!
//! Deliberately not here: which keys are lost, and asking the operator.

use std::fmt;

use base::TimeMs;
use env::Disk;

use crate::beyond::{Beyond, open_or_blank};
use crate::error::Error;
use crate::position::{Position, SegmentId};
use crate::record::{Damage, HEAD_BYTES, PreparedHead, RecordKind};
use crate::recover::{Torn, cut};
use crate::segment::{self, HEADER_BYTES, JOURNAL_DIR, Segment, segment_path};
use crate::tail::internal_head;
use crate::window::Window;

/// A range of the journal to discard: one item of a salvage plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Discard {
    /// The records between two offsets of one segment.
    Records {
        /// The first damaged record.
        from: Position,
        /// Offset of the next undamaged record.
        to: u32,
    },
    /// All records from here to the end of a segment that is not the last one.
    SegmentRest {
        /// The first damaged record.
        from: Position,
    },
    /// All records of a segment that is missing or whose header is damaged.
    Segment {
        /// The segment.
        id: SegmentId,
    },
    /// Everything from here on, including undamaged records in later segments. A report never proposes this. The
    /// operator may name it instead of the loss that starts here and all later ones.
    JournalRest {
        /// Where the first of those losses starts. Offset 0 stands for a whole segment.
        from: Position,
    },
}

impl Discard {
    /// Where it starts.
    pub fn from(self) -> Position {
        match self {
            Discard::Records { from, .. } | Discard::SegmentRest { from } | Discard::JournalRest { from } => from,
            Discard::Segment { id } => Position { segment: id, offset: 0 },
        }
    }
}

impl fmt::Display for Discard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Discard::Records { from, to } => write!(f, "records {from} {to}"),
            Discard::SegmentRest { from } => write!(f, "segment-rest {from}"),
            Discard::Segment { id } => write!(f, "segment {id}"),
            Discard::JournalRest { from } => write!(f, "journal-rest {from}"),
        }
    }
}

/// One damaged range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loss {
    /// The plan item that discards it.
    pub discard: Discard,
    /// What is wrong where it starts.
    pub damage: Damage,
    /// Its length in bytes.
    pub bytes: u64,
}

/// The report on one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentReport {
    /// Its number.
    pub id: SegmentId,
    /// Bytes of its file.
    pub bytes: u64,
    /// Number of undamaged records with content.
    pub records: u64,
    /// Whether it is sealed.
    pub sealed: bool,
}

/// The report on a whole journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Every segment file, ascending.
    pub segments: Vec<SegmentReport>,
    /// All damage, in order. The journal cannot be opened while there is any.
    pub losses: Vec<Loss>,
    /// The torn tail that recovery will truncate.
    pub torn: Option<Torn>,
    /// Where the journal will end once the losses are discarded. `None` if there is no segment.
    pub end: Option<Position>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for SegmentReport { id, bytes, records, sealed } in &self.segments {
            let end = if *sealed { "sealed" } else { "open" };
            writeln!(f, "segment {id}: {records} records, {bytes} bytes, {end}")?;
        }
        for Loss { discard, damage, bytes } in &self.losses {
            writeln!(f, "lost: {discard} ({bytes} bytes): {}", damage.describe())?;
        }
        if let Some(Torn { at, bytes, records }) = self.torn {
            writeln!(f, "torn tail at {at}: {bytes} bytes, {records} valid records, cut when opened")?;
        }
        Ok(())
    }
}

/// What is known so far while the segments are read.
struct Survey {
    segments: Vec<SegmentReport>,
    holes: Vec<Loss>,
    /// The highest frontier in any record.
    frontier: Position,
    /// Whether the last segment was sealed.
    sealed: bool,
    /// The first record in an unknown, later format that follows a damaged record.
    unknown: Option<Position>,
}

/// Reads every segment and reports what it finds. `start` is where recovery would start. Merges remove segments before
/// it, so missing segment numbers there are not damage.
///
/// # Cost
/// Reads every byte of the journal; writes nothing.
/// # Errors
/// A later release wrote a segment or a record ([`Damage::Unknown`]). This release must not discard it, unless it is
/// part of the torn tail.
pub fn report(disk: &dyn Disk, start: Option<Position>) -> Result<Report, Error> {
    report_new(disk, start, &|_| false)
}

/// As [`report`], but skips the records of segments for which `is_known` returns true. These must be sealed segments
/// that were verified earlier and cannot have been written since. The last segment must not be one of them.
///
/// # Errors
/// As [`report`].
pub fn report_new(
    disk: &dyn Disk,
    start: Option<Position>,
    is_known: &dyn Fn(SegmentId) -> bool,
) -> Result<Report, Error> {
    let ids = segment::list(disk)?;
    let start = start.map(|start| start.segment).or(ids.first().copied()).unwrap_or(SegmentId::FIRST);
    let mut survey =
        Survey { segments: Vec::new(), holes: Vec::new(), frontier: Position::ZERO, sealed: false, unknown: None };
    for id in &ids {
        survey.note_missing(start, *id);
        survey.segment(disk, *id, is_known(*id))?;
    }
    if let (true, Some(last)) = (survey.sealed, ids.last()) {
        survey.note_hole(Discard::Segment { id: last.next() }, Damage::SegmentMissing, 0);
    }
    survey.conclude(disk, &ids)
}

impl Survey {
    fn note_hole(&mut self, discard: Discard, damage: Damage, bytes: u64) {
        self.holes.push(Loss { discard, damage, bytes });
    }

    fn note_missing(&mut self, start: SegmentId, id: SegmentId) {
        let expected = self.segments.last().map_or(start, |last| last.id.next()).max(start);
        for missing in expected.0..id.0 {
            self.note_hole(Discard::Segment { id: SegmentId(missing) }, Damage::SegmentMissing, 0);
        }
    }

    fn segment(&mut self, disk: &dyn Disk, id: SegmentId, is_known: bool) -> Result<(), Error> {
        let path = segment_path(id);
        let bytes = disk.open(&path).and_then(|file| file.size_bytes());
        let bytes = bytes.map_err(|error| Error::io("measure", &path, error))?;
        self.segments.push(SegmentReport { id, bytes, records: 0, sealed: is_known });
        self.sealed = is_known;
        if is_known {
            return Ok(());
        }
        match open_or_blank(disk, id) {
            Ok(Some(segment)) => self.records(&segment),
            Ok(None) => Ok(()),
            Err(Error::Corrupt { damage, .. }) => {
                self.note_hole(Discard::Segment { id }, damage, bytes);
                Ok(())
            }
            Err(other) => Err(other),
        }
    }

    fn records(&mut self, segment: &Segment) -> Result<(), Error> {
        let mut window = Window::new(segment, u64::MAX)?;
        let mut at = segment.first();
        while !self.sealed {
            let damage = match window.record(at.offset)? {
                Ok(record) => {
                    self.frontier = self.frontier.max(record.frontier);
                    self.note_record(record.head.kind);
                    at = at.after(record.stored_bytes);
                    continue;
                }
                // This is not damage: the release that wrote the record can read it.
                Err(Damage::Unknown) if self.holes.is_empty() => return Err(unknown(at)),
                Err(damage) => damage,
            };
            if damage == Damage::Unknown {
                self.unknown = self.unknown.or(Some(at));
            }
            let sought = window.seek(at.offset)?;
            let Some(to) = sought.record else {
                self.note_hole(Discard::SegmentRest { from: at }, damage, sought.bytes_end - u64::from(at.offset));
                return Ok(());
            };
            self.note_hole(Discard::Records { from: at, to }, damage, u64::from(to - at.offset));
            at.offset = to;
        }
        Ok(())
    }

    fn note_record(&mut self, kind: RecordKind) {
        self.sealed = kind == RecordKind::Seal;
        if let Some(segment) = self.segments.last_mut() {
            segment.records += u64::from(kind.is_content());
            segment.sealed = self.sealed;
        }
    }

    /// Separates damage from the torn tail.
    fn conclude(self, disk: &dyn Disk, ids: &[SegmentId]) -> Result<Report, Error> {
        let Survey { segments, mut holes, frontier, unknown: unknown_at, .. } = self;
        // A missing segment and a damaged header are damage without further proof: both were durable before use.
        let proven = |hole: &Loss| hole.discard.from() < frontier || matches!(hole.discard, Discard::Segment { .. });
        let torn_index = holes.iter().position(|hole| !proven(hole)).unwrap_or(holes.len());
        let torn_at = holes.get(torn_index).map(|hole| hole.discard.from());
        if let Some(at) = unknown_at.filter(|at| torn_at.is_none_or(|torn_at| *at < torn_at)) {
            return Err(unknown(at));
        }
        let first_of = |segment: &SegmentReport| Position { segment: segment.id, offset: HEADER_BYTES };
        let end = torn_at.or_else(|| segments.last().map(first_of));
        holes.truncate(torn_index);
        let torn = torn_at.map(|at| torn(disk, at, ids)).transpose()?.filter(|torn| torn.bytes > 0);
        Ok(Report { segments, losses: holes, torn, end })
    }
}

fn unknown(at: Position) -> Error {
    Error::Corrupt { file: segment_path(at.segment), offset: u64::from(at.offset), damage: Damage::Unknown }
}

fn torn(disk: &dyn Disk, at: Position, ids: &[SegmentId]) -> Result<Torn, Error> {
    let later: Vec<SegmentId> = ids.iter().copied().filter(|id| at.segment < *id).collect();
    let beyond = Beyond::search(disk, Some(&Segment::open(disk, at.segment)?), at, &later)?;
    Ok(Torn { at, bytes: beyond.bytes, records: beyond.records })
}

/// Discards exactly what `plan` names, so that the journal can be opened. `salt` is as in [`crate::Options::salt`].
///
/// # Durability
/// All changes are durable on return.
/// # Errors
/// `LossNotFound`: the plan names something that is not lost. `LossNotNamed`: the plan leaves out something that is.
/// Nothing was changed.
pub fn salvage(disk: &dyn Disk, start: Option<Position>, plan: &[Discard], salt: u64) -> Result<(), Error> {
    let losses = report(disk, start)?.losses;
    check_plan(&losses, plan)?;
    let ids = segment::list(disk)?;
    plan.iter().try_for_each(|discard| match *discard {
        Discard::Records { from, to } => salvage_records(disk, from, to),
        Discard::SegmentRest { from } => salvage_segment_rest(disk, from),
        Discard::Segment { id } => salvage_segment(disk, id, salt, ids.last().is_some_and(|last| id < *last)),
        Discard::JournalRest { from } => salvage_journal_rest(disk, from, &ids, salt),
    })
}

fn check_plan(losses: &[Loss], plan: &[Discard]) -> Result<(), Error> {
    let rest = plan.iter().find(|discard| matches!(discard, Discard::JournalRest { .. })).map(|rest| rest.from());
    for discard in plan {
        let is_rest = matches!(discard, Discard::JournalRest { .. });
        let names_loss =
            losses.iter().any(|loss| loss.discard == *discard || is_rest && loss.discard.from() == discard.from());
        let covered = !is_rest && rest.is_some_and(|rest| rest <= discard.from());
        if !names_loss || covered {
            return Err(Error::LossNotFound { discard: *discard });
        }
    }
    let named = |loss: &&Loss| plan.contains(&loss.discard) || rest.is_some_and(|rest| rest <= loss.discard.from());
    match losses.iter().find(|loss| !named(loss)) {
        Some(loss) => Err(Error::LossNotNamed { discard: loss.discard }),
        None => Ok(()),
    }
}

/// Writes the head of an internal record and syncs it.
fn put(segment: &Segment, at: Position, kind: RecordKind, body: &[u8]) -> Result<(), Error> {
    let head = PreparedHead::new(&internal_head(kind, TimeMs(0)), body, Position::ZERO).place(segment.salt, at);
    let path = segment_path(segment.id);
    let written = segment.file.write_at(u64::from(at.offset), &head);
    written.map_err(|error| Error::space_or_io("write", &path, error))?;
    segment.file.sync_data().map_err(|source| Error::SyncFailed { file: path, source })
}

/// Turns the damaged range into one gap record, by writing a new head over its first bytes.
fn salvage_records(disk: &dyn Disk, from: Position, to: u32) -> Result<(), Error> {
    let segment = Segment::open(disk, from.segment)?;
    let first = from.after(HEAD_BYTES);
    assert!(first.offset <= to, "a hole holds at least the head that was there");
    let mut window = Window::new(&segment, u64::from(to))?;
    let body = window.from(u64::from(first.offset), (to - first.offset) as usize)?.to_vec();
    put(&segment, from, RecordKind::Gap, &body)
}

fn salvage_segment_rest(disk: &dyn Disk, from: Position) -> Result<(), Error> {
    let segment = Segment::open(disk, from.segment)?;
    cut(&segment, from)?;
    put(&segment, from, RecordKind::Seal, &[])
}

/// Replaces the segment by an empty one: sealed if others follow, else active.
fn salvage_segment(disk: &dyn Disk, id: SegmentId, salt: u64, followed: bool) -> Result<(), Error> {
    let segment = Segment::create(disk, id, salt, u64::from(HEADER_BYTES + HEAD_BYTES))?;
    if followed { put(&segment, segment.first(), RecordKind::Seal, &[]) } else { Ok(()) }
}

fn salvage_journal_rest(disk: &dyn Disk, from: Position, ids: &[SegmentId], salt: u64) -> Result<(), Error> {
    for id in ids.iter().rev().filter(|id| from.segment < **id) {
        let path = segment_path(*id);
        disk.remove(&path).map_err(|error| Error::io("remove", &path, error))?;
    }
    let synced = disk.sync_dir(JOURNAL_DIR);
    synced.map_err(|source| Error::SyncFailed { file: JOURNAL_DIR.to_owned(), source })?;
    if from.offset < HEADER_BYTES {
        return salvage_segment(disk, from.segment, salt, false);
    }
    let segment = Segment::open(disk, from.segment)?;
    cut(&segment, from)?;
    segment.file.sync_data().map_err(|source| Error::SyncFailed { file: segment_path(from.segment), source })
}
