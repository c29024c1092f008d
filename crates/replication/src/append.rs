//! Writes a log entry to the journal: first its batches, if they came from the leader, then the `Entry` record that
//! defines it.
//!
//! ```text
//! record of kind Entry: version = index, term = term
//! body: start:u64 end:u64 commit:u64 previous_term:u64 kind:u8 [configuration change]
//! ```
//! Little-endian; positions are `segment << 32 | offset`. The records of a superseded entry stay in the journal, and
//! belong to no entry.

use crate::entries::Entry;
use crate::payload;
use base::{PartitionId, Reader, TimeMs, Truncated, Version};
use bytes::Bytes;
use journal::{Journal, Position, RecordHead, RecordKind, Reserve};

const KIND_BATCHES: u8 = 0;
const KIND_CHANGE: u8 = 1;
/// The size of the body of an `Entry` record, without a configuration change.
pub(crate) const ENTRY_BODY_BYTES: usize = 4 * size_of::<u64>() + 1;

/// The records that an [`crate::Action::Append`] adds to the journal.
#[derive(Clone, Debug)]
pub struct Append(pub(crate) AppendKind);

#[derive(Clone, Debug)]
pub(crate) enum AppendKind {
    Entry(NewEntry),
    /// Records that an entry is committed. A checkpoint needs this, because it may begin after that entry's `Entry`
    /// record.
    Settled {
        index: u64,
        term: u64,
        /// The term of the last entry with batches, up to `index`.
        batches_term: u64,
    },
}

#[derive(Clone, Debug)]
pub(crate) struct NewEntry {
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) previous_term: u64,
    pub(crate) commit: u64,
    pub(crate) batches: Batches,
    pub(crate) change: Option<Bytes>,
}

#[derive(Clone, Debug)]
pub(crate) enum Batches {
    /// The batches are in the journal already. The range is empty if there are none.
    Here { start: Position, end: Position },
    /// The batches are still to be appended, and are encoded as in `payload`. If there are none, the entry is located
    /// at `at`.
    Received { bytes: Bytes, at: Position },
}

/// The result of [`Append::write`], to be passed to [`crate::Driver::appended`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// The start of the entry's batches.
    pub(crate) start: Position,
    pub(crate) batches_end: Position,
    /// The end of all that was appended.
    pub(crate) end: Position,
}

impl Append {
    /// The first record of a new cluster's log. The first node may already have data. That data is in its checkpoints,
    /// and members that join get it in a snapshot.
    ///
    /// To bootstrap a cluster: stop all writes; write a checkpoint that begins at the journal's end; append and sync
    /// this record; write [`crate::MEMBERS_PATH`] and [`crate::VOTE_PATH`]; then mark the directory as a member's in
    /// its manifest.
    pub fn bootstrap() -> Append {
        Append(AppendKind::Settled { index: 1, term: 1, batches_term: 0 })
    }

    /// Appends the records. `now` is the wall-clock time.
    ///
    /// # Durability
    /// None yet: [`crate::Action::Sync`] follows.
    /// # Errors
    /// Only errors that stop the journal. If the disk is full, the records wait in memory and are not acknowledged.
    pub fn write(&self, journal: &Journal, now: TimeMs) -> Result<Appended, journal::Error> {
        match &self.0 {
            AppendKind::Entry(entry) => entry.write(journal, now),
            AppendKind::Settled { index, term, batches_term } => {
                let head = own_head(RecordKind::Settled, *index, *term, now);
                let journal::Appended { start, end } =
                    journal.append(&head, &batches_term.to_le_bytes(), Reserve::Applied)?;
                Ok(Appended { start, batches_end: start, end })
            }
        }
    }
}

fn own_head(kind: RecordKind, index: u64, term: u64, time: TimeMs) -> RecordHead {
    RecordHead { kind, partition: PartitionId(0), version: Version(index), time, term }
}

impl NewEntry {
    fn write(&self, journal: &Journal, now: TimeMs) -> Result<Appended, journal::Error> {
        let (start, batches_end) = match &self.batches {
            Batches::Here { start, end } => (*start, *end),
            Batches::Received { bytes, at } => append_batches(journal, bytes, self.term, *at)?,
        };
        let (commit, previous_term) = (self.commit, self.previous_term);
        let body = EntryBody { start, end: batches_end, commit, previous_term, change: self.change.as_deref() };
        let head = own_head(RecordKind::Entry, self.index, self.term, now);
        let end = journal.append(&head, &body.encode(), Reserve::Applied)?.end;
        Ok(Appended { start, batches_end, end })
    }

    pub(crate) fn located(&self, appended: &Appended) -> Entry {
        Entry { index: self.index, term: self.term, start: appended.start, end: appended.batches_end }
    }
}

fn append_batches(
    journal: &Journal,
    bytes: &[u8],
    term: u64,
    at: Position,
) -> Result<(Position, Position), journal::Error> {
    let (mut reader, mut span) = (Reader::new(bytes), None);
    while !reader.is_empty() {
        let (head, body) = payload::next(&mut reader, term).expect("frames are checked when they come");
        let appended = journal.append(&head, body, Reserve::Applied)?;
        span = Some((span.map_or(appended.start, |(start, _)| start), appended.end));
    }
    Ok(span.unwrap_or((at, at)))
}

/// The body of a record of kind `Entry`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryBody<'a> {
    pub(crate) start: Position,
    pub(crate) end: Position,
    pub(crate) commit: u64,
    pub(crate) previous_term: u64,
    pub(crate) change: Option<&'a [u8]>,
}

impl<'a> EntryBody<'a> {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(64);
        for number in [self.start.to_raw(), self.end.to_raw(), self.commit, self.previous_term] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.push(if self.change.is_some() { KIND_CHANGE } else { KIND_BATCHES });
        out.extend_from_slice(self.change.unwrap_or_default());
        out
    }

    pub(crate) fn decode(body: &'a [u8]) -> Option<EntryBody<'a>> {
        let mut reader = Reader::new(body);
        let mut location = || -> Result<Position, Truncated> { Ok(Position::from_raw(reader.u64()?)) };
        let (start, end) = (location().ok()?, location().ok()?);
        let (commit, previous_term) = (reader.u64().ok()?, reader.u64().ok()?);
        let change = match reader.u8().ok()? {
            KIND_BATCHES if reader.is_empty() => None,
            KIND_CHANGE => Some(reader.rest()),
            _ => return None,
        };
        (start <= end).then_some(EntryBody { start, end, commit, previous_term, change })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use journal::SegmentId;

    #[test]
    fn the_body_of_an_entry_reads_back_and_cuts_are_refused() {
        let at = |offset| Position { segment: SegmentId(3), offset };
        for change in [None, Some(&b"change"[..])] {
            let body = EntryBody { start: at(64), end: at(128), commit: 7, previous_term: 2, change };
            let bytes = body.encode();
            assert_eq!(EntryBody::decode(&bytes), Some(body));
            assert!((0..ENTRY_BODY_BYTES).all(|cut| EntryBody::decode(&bytes[..cut]).is_none()));
        }
        let reversed = EntryBody { start: at(128), end: at(64), commit: 7, previous_term: 2, change: None };
        assert_eq!(EntryBody::decode(&reversed.encode()), None);
    }
}
