//! Damage in an open journal: where reads have met it, how far it reaches, and how a record is restored in place.
//!
//! Invariant: [`Journal::restore`] writes only a body that matches the checksum in the record's own head. So it changes no
//! record, and is safe for every backup or replica that shares the file.
//!
//! Deliberately not here: where a good copy comes from, and discarding records (`repair.rs`).

use std::ops::Range;

use crate::compression::Codec;
use crate::error::{BoxError, Error};
use crate::journal::Journal;
use crate::position::{Position, SegmentId};
use crate::record::{Damage, HEAD_BYTES, RawRecord, Record, RecordHead, RecordKind};
use crate::segment::{HEADER_BYTES, Segment, segment_path};
use crate::window::Window;

/// Further positions are not remembered. The next read there reports them again.
const SUSPECTS_MAX: usize = 1024;

/// Consecutive bytes of a segment in which no record can be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedRange {
    /// The segment.
    pub segment: SegmentId,
    /// The offsets. They end at `u32::MAX` if no record follows.
    pub offsets: Range<u32>,
    /// What is wrong at the start.
    pub damage: Damage,
}

impl DamagedRange {
    /// Where it starts.
    pub fn start(&self) -> Position {
        Position { segment: self.segment, offset: self.offsets.start }
    }

    /// Whether a record at `at` is damaged.
    pub fn contains(&self, at: Position) -> bool {
        at.segment == self.segment && self.offsets.contains(&at.offset)
    }

    /// The error of a read at its start.
    pub fn error(&self) -> Error {
        Error::Corrupt { file: segment_path(self.segment), offset: self.offsets.start.into(), damage: self.damage }
    }
}

/// How far [`Journal::scan_around_damage`] has come.
#[derive(Debug, Default)]
pub struct Scanned {
    /// The bytes of the intact records.
    pub bytes: u64,
    /// What it has skipped.
    pub damaged: Vec<DamagedRange>,
    /// Where to continue; `None` at the end of the segment.
    pub next: Option<Position>,
}

impl Journal {
    /// Notes that the record at `at` may be damaged. Every read that fails a checksum, or that the disk cannot serve, does that.
    #[cold]
    pub fn add_suspect(&self, at: Position) {
        let mut suspects = self.suspects.lock();
        if suspects.len() < SUSPECTS_MAX {
            suspects.insert(at);
        }
    }

    /// The suspect positions since the last call, ascending. [`Journal::scan_around_damage`] confirms the damage.
    pub fn take_suspects(&self) -> Vec<Position> {
        std::mem::take(&mut *self.suspects.lock()).into_iter().collect()
    }

    /// Whether [`Journal::take_suspects`] would return any.
    pub fn has_suspects(&self) -> bool {
        !self.suspects.lock().is_empty()
    }

    #[cold]
    pub(crate) fn note_damage(&self, error: &Error) {
        if let Some(at) = error.damaged_at() {
            self.add_suspect(at);
        }
    }

    /// Visits about `bytes_max` of the records with content of one segment, from `from` on, and skips the damaged ones. Offset 0
    /// is the segment's header. The damage is not added to the suspects.
    ///
    /// # Errors
    /// `SegmentUnknown`: the segment was removed. `Visitor`, `Io`.
    pub fn scan_around_damage(
        &self,
        from: Position,
        bytes_max: u64,
        visit: &mut dyn FnMut(Position, &Record<'_>) -> Result<(), BoxError>,
    ) -> Result<Scanned, Error> {
        let (id, written) = (from.segment, self.written());
        let range = |offsets, damage| DamagedRange { segment: id, offsets, damage };
        let mut scanned = Scanned::default();
        if written.segment < id {
            return Ok(scanned);
        }
        // The file is opened anew, because a cached handle would hide a damaged header.
        let segment = match Segment::open(&*self.disk, id) {
            Err(Error::Corrupt { damage, .. }) => {
                scanned.damaged.push(range(0..u32::MAX, damage));
                return Ok(scanned);
            }
            Err(Error::Unreadable { .. }) => {
                scanned.damaged.push(range(0..u32::MAX, Damage::Unreadable));
                return Ok(scanned);
            }
            opened => opened?,
        };
        let end = if written.segment == id { u64::from(written.offset) } else { u64::MAX };
        let mut window = Window::new(&segment, end)?;
        let mut offset = from.offset.max(HEADER_BYTES);
        while u64::from(offset) < end {
            let at = Position { segment: id, offset };
            if bytes_max <= scanned.bytes {
                scanned.next = Some(at);
                break;
            }
            let damage = match window.record(offset) {
                Ok(Ok(record)) if record.head.kind == RecordKind::Seal => break,
                Ok(Ok(record)) => {
                    if record.head.kind.is_content() {
                        visit(at, &record).map_err(|source| Error::Visitor { at, source })?;
                    }
                    scanned.bytes += u64::from(record.stored_bytes);
                    offset += record.stored_bytes;
                    continue;
                }
                Ok(Err(damage)) => damage,
                Err(Error::Unreadable { .. }) => Damage::Unreadable,
                Err(error) => return Err(error),
            };
            let next = window.next_after_damaged(offset, damage)?;
            // Later records of the active segment are not damaged.
            let unread_end = u32::try_from(end).unwrap_or(u32::MAX);
            scanned.damaged.push(range(offset..next.unwrap_or(unread_end), damage));
            let Some(next) = next else { break };
            offset = next;
        }
        Ok(scanned)
    }

    /// The head of the record at `at`, if it is written and intact. The body may be damaged.
    pub fn head_at(&self, at: Position) -> Option<RecordHead> {
        let segment = self.segment_table.open(&*self.disk, at.segment).ok()?;
        let head = Window::up_to(&segment, at.offset.checked_add(HEAD_BYTES)?).head(at.offset).ok()??;
        Some(head.head)
    }

    /// Overwrites the body of the record at `at` with `body`. Returns false, and changes nothing, unless the record's head is
    /// intact and has the checksum of `body`.
    ///
    /// # Durability
    /// The record is durable on return.
    /// # Errors
    /// The file cannot be read or written. After a failed sync, the journal has stopped.
    pub fn restore(&self, at: Position, body: &[u8]) -> Result<bool, Error> {
        self.check_running()?;
        let segment = self.segment_table.open(&*self.disk, at.segment)?;
        let mut window = Window::up_to(&segment, at.offset.saturating_add(HEAD_BYTES));
        let Some(head) = window.head(at.offset)? else { return Ok(false) };
        let compressed = if head.codec == Codec::None { None } else { head.codec.compress(body) };
        let stored = compressed.as_deref().unwrap_or(body);
        if stored.len() != head.body_bytes as usize {
            return Ok(false);
        }
        let mut bytes = vec![0; head.record_bytes() as usize];
        bytes[HEAD_BYTES as usize..][..stored.len()].copy_from_slice(stored);
        if (RawRecord { bytes: &bytes, salt: segment.salt, at }).verify_body(&head, &mut Vec::new()).is_err() {
            return Ok(false);
        }
        let file = segment_path(segment.id);
        let written = segment.file.write_at(u64::from(at.offset + HEAD_BYTES), &bytes[HEAD_BYTES as usize..]);
        written.map_err(|error| Error::space_or_io("write", &file, error))?;
        segment.file.sync_data().map_err(|source| self.stop(Error::SyncFailed { file, source }))?;
        Ok(true)
    }
}
