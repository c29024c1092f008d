//! Writing an entry into a journal: the batches of one that came from elsewhere, then the record that makes them one.
//!
//! ```text
//! record of kind Entry: version = index, term = term
//! body: start:u64 end:u64 commit:u64 previous_term:u64 kind:u8 [change of members]
//! ```
//! Little-endian; positions are `segment << 32 | offset`. What an entry supersedes stays where it is, and belongs to none.

use crate::entries::Entry;
use crate::payload;
use base::{PartitionId, Reader, TimeMs, Truncated, Version};
use bytes::Bytes;
use journal::{Journal, Position, RecordHead, RecordKind, Reserve};

const KIND_BATCHES: u8 = 0;
const KIND_CHANGE: u8 = 1;

/// Something to be appended to the journal: see [`crate::Action::Append`].
#[derive(Clone, Debug)]
pub struct Append(pub(crate) AppendKind);

#[derive(Clone, Debug)]
pub(crate) enum AppendKind {
    Entry(NewEntry),
    /// States that the entry is committed, for a checkpoint that begins behind the record that made it one.
    Settled {
        index: u64,
        term: u64,
        /// Term of the last entry with batches up to it.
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
    /// None, or they are in the journal already.
    Here { start: Position, end: Position },
    /// To be appended, as `payload` has them. Without any, the entry lies `at`.
    Received { bytes: Bytes, at: Position },
}

/// Where something was appended. For [`crate::Driver::appended`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// Where the batches of an entry are.
    pub(crate) start: Position,
    pub(crate) batches_end: Position,
    /// The end of all that was appended.
    pub(crate) end: Position,
}

impl Append {
    /// The beginning of a new cluster's log, for its first node, whose directory may hold data: everything before it is in
    /// the checkpoints, and members that join get it as files.
    ///
    /// In this order: let no command write; take a checkpoint that begins at the journal's end; append this and sync it; write
    /// [`crate::MEMBERS_PATH`] and [`crate::VOTE_PATH`]; note the cluster in the directory's manifest.
    pub fn bootstrap() -> Append {
        Append(AppendKind::Settled { index: 1, term: 1, batches_term: 0 })
    }

    /// Appends it. `now` is the wall clock's time.
    ///
    /// # Durability
    /// None yet: [`crate::Action::Sync`] follows.
    /// # Errors
    /// Only those that stop the journal: on a full device, records wait in memory and are not acknowledged.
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
            assert!((0..33).all(|cut| EntryBody::decode(&bytes[..cut]).is_none()));
        }
        let reversed = EntryBody { start: at(128), end: at(64), commit: 7, previous_term: 2, change: None };
        assert_eq!(EntryBody::decode(&reversed.encode()), None);
    }
}
