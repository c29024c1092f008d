//! Reads and writes log entries without a driver, for archiving and point-in-time recovery.

use crate::append::{Append, AppendKind, Batches, EntryBody, NewEntry};
use crate::entries::{Entries, Entry, LogEnd};
use journal::{Position, Record, RecordKind};
use std::ops::Range;

/// The content of a record of kind `Entry`. A later record with the same or a lower index supersedes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryRecord {
    /// The entry.
    pub entry: Entry,
    /// The term of the entry before it.
    pub previous_term: u64,
    /// An index that was committed when the record was written.
    pub commit: u64,
}

impl EntryRecord {
    /// Decodes a record. Returns `None` if it has another kind or is malformed.
    pub fn of(record: &Record<'_>) -> Option<EntryRecord> {
        let body = (record.head.kind == RecordKind::Entry).then(|| EntryBody::decode(record.body))??;
        let entry = Entry { index: record.head.version.0, term: record.head.term, start: body.start, end: body.end };
        Some(EntryRecord { entry, previous_term: body.previous_term, commit: body.commit })
    }
}

impl Entries {
    /// Whether the batch at `at`, which carries `term`, belongs to an entry.
    pub fn owns(&self, at: Position, term: u64) -> bool {
        self.get(self.first_where(|entry| at < entry.end)).is_some_and(|entry| entry.start <= at && entry.term == term)
    }
}

impl Append {
    /// An entry that follows the committed end of a log. Its `batches` are in the journal already, and carry the term
    /// of `after`.
    pub fn recovered(after: LogEnd, batches: Range<Position>) -> Append {
        Append(AppendKind::Entry(NewEntry {
            index: after.index + 1,
            term: after.term,
            previous_term: after.term,
            commit: after.index,
            batches: Batches::Here { start: batches.start, end: batches.end },
            change: None,
        }))
    }
}
