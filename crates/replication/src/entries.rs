//! The log's index: where the records of each entry are in this node's journal. Rebuilt from the journal at each start.
//!
//! ```text
//! index     … 40 │ 41 42 43 44 45 46 … last
//!    first ──────┘        └ first_sendable: from here on, entries are complete and can be sent
//! ```
//! Entries before `first` are in the checkpoints. An entry between `first` and `first_sendable` may have lost its
//! records before the start of the checkpoints. The rest is enough for this node, but not for other members.
//!
//! # Invariants
//! - Indexes have no gaps, and positions ascend. An entry without batches is located at the end of the previous entry.
//! - An entry owns the records in its range that carry its term. Batches that were never proposed, or were superseded,
//!   stay in the journal and belong to no entry.
//! - The commit index is read only from records that state it. It is never inferred from an entry's position.

use crate::append::EntryBody;
use bytes::Bytes;
use journal::{BoxError, Journal, Position, Record, RecordKind};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;

/// The term and index of a log's last entry. The greater `LogEnd` is more up to date (Raft §5.4.1): that log has every
/// committed entry of the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogEnd {
    /// Term of the last entry.
    pub term: u64,
    /// Its index.
    pub index: u64,
}

/// Where one entry is in this node's journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its log index, the same on every node.
    pub index: u64,
    /// The term of the leader that proposed it.
    pub term: u64,
    /// Its records start here or later.
    pub start: Position,
    /// Its records end here; equal to `start` for an entry without records.
    pub end: Position,
}

impl Entry {
    /// Visits the entry's batches from `from` on. `from` is the start of the checkpoints, or [`Position::ZERO`].
    ///
    /// # Errors
    /// As [`Journal::scan_range`].
    pub fn each_record(
        &self,
        journal: &Journal,
        from: Position,
        visit: &mut dyn FnMut(Position, &Record<'_>) -> Result<(), BoxError>,
    ) -> Result<(), journal::Error> {
        journal.scan_range(self.start.max(from)..self.end, &mut |at, record| {
            let is_ours = record.head.kind.has_effects() && record.head.term == self.term;
            if is_ours { visit(at, record) } else { Ok(()) }
        })
    }
}

/// The log in the journal is inconsistent, for example because an entry is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InconsistentLog {
    /// The index that the record names.
    pub index: u64,
    /// What is wrong with it.
    pub what: &'static str,
}

impl fmt::Display for InconsistentLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry {} of the replicated log: {}", self.index, self.what)
    }
}

impl std::error::Error for InconsistentLog {}

#[derive(Clone, Copy, Debug)]
struct Location {
    term: u64,
    start: Position,
    end: Position,
}

/// The log's index: the term and the journal range of each entry, and the commit index that the journal records.
#[derive(Clone, Debug)]
pub struct Entries {
    first: u64,
    /// Term of the entry before `first`.
    previous_term: u64,
    first_sendable: u64,
    locations: VecDeque<Location>,
    /// Term of the last entry with batches before `first`.
    batches_term: u64,
    /// The configuration changes, by index. There are few.
    changes: BTreeMap<u64, Bytes>,
    /// The greatest index that a record states as committed.
    commit: u64,
}

impl Default for Entries {
    fn default() -> Self {
        Entries::new()
    }
}

impl Entries {
    /// The index of a journal without entries.
    pub fn new() -> Entries {
        let (locations, changes) = (VecDeque::new(), BTreeMap::new());
        Entries { first: 1, previous_term: 0, first_sendable: 1, locations, batches_term: 0, changes, commit: 0 }
    }

    /// Adds a record to the index while the journal is opened. Pass every record from the start of the checkpoints, in
    /// order.
    ///
    /// # Errors
    /// The record has valid checksums, but is malformed or contradicts earlier records: the journal is damaged.
    pub fn add_record(&mut self, record: &Record<'_>) -> Result<(), InconsistentLog> {
        let (index, term) = (record.head.version.0, record.head.term);
        match record.head.kind {
            RecordKind::Settled => {
                // The checkpoints may begin after the `Entry` records up to this index.
                if self.locations.is_empty() {
                    self.begin(index + 1, term);
                }
                self.commit = self.commit.max(index);
                let term =
                    record.body.try_into().map_err(|_| InconsistentLog { index, what: "its body does not parse" })?;
                self.batches_term = u64::from_le_bytes(term);
                Ok(())
            }
            RecordKind::Entry => {
                let body =
                    EntryBody::decode(record.body).ok_or(InconsistentLog { index, what: "its body does not parse" })?;
                self.add_entry(index, term, body)
            }
            _ => Ok(()),
        }
    }

    fn add_entry(&mut self, index: u64, term: u64, body: EntryBody<'_>) -> Result<(), InconsistentLog> {
        if self.locations.is_empty() && index != self.first {
            self.begin(index, body.previous_term);
        }
        if index < self.first {
            return Err(InconsistentLog { index, what: "it supersedes what a checkpoint shows" });
        }
        if self.last() + 1 < index {
            return Err(InconsistentLog { index, what: "the entry before it is missing" });
        }
        self.truncate(index);
        self.commit = self.commit.max(body.commit);
        self.push(Entry { index, term, start: body.start, end: body.end }, body.change.map(Bytes::copy_from_slice));
        Ok(())
    }

    fn begin(&mut self, first: u64, previous_term: u64) {
        (self.first, self.previous_term, self.first_sendable) = (first, previous_term, first);
    }

    /// Completes the index after the last record. `start` is where the checkpoints begin, if there are any.
    ///
    /// # Errors
    /// An entry that is recorded as committed is missing.
    pub fn finish(&mut self, start: Option<Position>) -> Result<(), InconsistentLog> {
        let start = start.unwrap_or(Position::ZERO);
        // A committed entry that begins before the checkpoints may have lost records. An uncommitted one has not,
        // because the checkpoints contain nothing uncommitted.
        let (first, commit) = (self.first, self.commit);
        let is_part = |(index, location): &(u64, &Location)| location.start < start && *index <= commit;
        let parts = (first..).zip(&self.locations).take_while(is_part).count() as u64;
        self.first_sendable = first + parts;
        if self.last() < self.commit {
            return Err(InconsistentLog { index: self.commit, what: "it is stated as committed and missing" });
        }
        Ok(())
    }

    /// Index of the last entry.
    pub(crate) fn last(&self) -> u64 {
        self.first + self.locations.len() as u64 - 1
    }

    /// The end of the log.
    pub fn end(&self) -> LogEnd {
        let index = self.last();
        LogEnd { term: self.term(index).unwrap_or(0), index }
    }

    pub(crate) fn first(&self) -> u64 {
        self.first
    }

    /// The first entry that can be sent to other members.
    pub(crate) fn first_sendable(&self) -> u64 {
        self.first_sendable
    }

    pub(crate) fn commit(&self) -> u64 {
        self.commit
    }

    pub(crate) fn get(&self, index: u64) -> Option<Entry> {
        let Location { term, start, end } = *self.locations.get(index.checked_sub(self.first)? as usize)?;
        Some(Entry { index, term, start, end })
    }

    /// The configuration change in this entry, if it has one.
    pub(crate) fn change(&self, index: u64) -> Option<&Bytes> {
        self.changes.get(&index)
    }

    /// Term of an entry, or of the one before the first.
    pub(crate) fn term(&self, index: u64) -> Option<u64> {
        if index + 1 == self.first { Some(self.previous_term) } else { self.get(index).map(|entry| entry.term) }
    }

    /// The term of the last entry with batches up to `index`; 0 for none.
    pub(crate) fn batches_term(&self, index: u64) -> u64 {
        let count = (index + 1).saturating_sub(self.first) as usize;
        let locations = self.locations.iter().take(count).rev();
        locations
            .clone()
            .find(|location| location.start < location.end)
            .map_or(self.batches_term, |location| location.term)
    }

    /// Removes the entry `index` and all later ones from the log, because a conflicting entry supersedes them.
    pub(crate) fn truncate(&mut self, index: u64) {
        assert!(self.first <= index, "what a checkpoint has is never superseded");
        self.locations.truncate((index - self.first) as usize);
        self.changes.split_off(&index);
    }

    /// Adds an entry at the end.
    pub(crate) fn push(&mut self, entry: Entry, change: Option<Bytes>) {
        assert_eq!(self.last() + 1, entry.index, "entries follow each other");
        self.locations.push_back(Location { term: entry.term, start: entry.start, end: entry.end });
        if let Some(change) = change {
            self.changes.insert(entry.index, change);
        }
    }

    /// The index of the first entry for which `is_late` is true. It must also be true for all later entries.
    pub(crate) fn first_where(&self, is_late: impl Fn(&Entry) -> bool) -> u64 {
        let entry =
            |location: &Location| Entry { index: 0, term: location.term, start: location.start, end: location.end };
        self.first + self.locations.partition_point(|location| !is_late(&entry(location))) as u64
    }

    /// Compacts the log: forgets the entries before `first`, and sends none before `first_sendable` any more. The
    /// caller keeps at least one entry.
    pub(crate) fn compact(&mut self, first: u64, first_sendable: u64) {
        assert!(first <= self.last() + 1, "what comes after the end is not there to be forgotten");
        if self.first < first {
            self.batches_term = self.batches_term(first - 1);
            self.previous_term = self.term(first - 1).expect("the entry before is still there");
            self.locations.drain(..(first - self.first) as usize);
            self.changes = self.changes.split_off(&first);
            self.first = first;
        }
        self.first_sendable = self.first_sendable.max(first_sendable).max(self.first);
    }
}
