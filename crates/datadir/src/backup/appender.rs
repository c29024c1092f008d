//! Appends to the journal of a directory that is being restored.

use super::error::{At, Error};
use base::TimeMs;
use env::{Entropy, RealClock, RealEntropy};
use journal::{Journal, Options, Position, Record, RecordHead, Reserve, SegmentId, SyncMode};
use node::OpenError;
use replication::{Append, LogEnd};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

/// A new entry ends after so many bytes, so that it fits into a frame for members that join later.
const ENTRY_BYTES_MAX: usize = 1 << 20;

/// Appends batches to the journal of a directory that no server uses.
pub struct Appender {
    journal: Arc<Journal>,
    /// For a member: the end of its log.
    log_end: Option<LogEnd>,
    /// The batches that are in no entry yet, and their size.
    open: Option<Range<Position>>,
    open_bytes: usize,
}

impl Appender {
    /// Opens the journal of the backup in `dir`. In that of a member, the batches become entries after `log_end`.
    pub fn open(dir: &Path, log_end: Option<LogEnd>) -> Result<Appender, Error> {
        let last = super::inventory::segments_in(dir)?.pop();
        let start = last.map(|number| Position { segment: SegmentId(number), offset: journal::HEADER_BYTES });
        Appender::open_from(dir, log_end, start, journal::SEGMENT_BYTES_DEFAULT)
    }

    /// As [`Appender::open`], but finds the end by reading from `start`. After a crash, the last segment may be an unused one.
    pub fn open_from(
        dir: &Path,
        log_end: Option<LogEnd>,
        start: Option<Position>,
        segment_bytes: u32,
    ) -> Result<Appender, Error> {
        let options = Options {
            segment_bytes,
            sync: SyncMode::Os,
            salt: RealEntropy.random_u64().at(dir)?,
            clock: Arc::new(RealClock::default()),
            // The call that fails returns the error, too.
            fatal: Box::new(|_| {}),
        };
        let mut skip = |_: Position, _: &Record<'_>| -> Result<(), journal::BoxError> { Ok(()) };
        let opened = Journal::open(crate::data_dir::existing(dir)?, options, start, &mut skip);
        Ok(Appender { journal: opened.map_err(OpenError::from)?.0, log_end, open: None, open_bytes: 0 })
    }

    /// Appends a record with effects.
    pub fn push(&mut self, head: RecordHead, body: &[u8]) -> Result<(), journal::Error> {
        let head = RecordHead { term: self.log_end.map_or(0, |end| end.term), ..head };
        let appended = self.journal.append(&head, body, Reserve::Use)?;
        self.open.get_or_insert(appended.start..appended.end).end = appended.end;
        self.open_bytes += journal::record_bytes(body.len() as u32) as usize;
        if ENTRY_BYTES_MAX <= self.open_bytes { self.end_entry() } else { Ok(()) }
    }

    fn end_entry(&mut self) -> Result<(), journal::Error> {
        self.open_bytes = 0;
        if let (Some(end), Some(batches)) = (&mut self.log_end, self.open.take()) {
            // The time of an entry would only raise the clock of the restored server.
            Append::recovered(*end, batches).write(&self.journal, TimeMs(0))?;
            end.index += 1;
        }
        Ok(())
    }

    /// Makes the batches durable. Returns the end of a member's log.
    pub fn close(mut self) -> Result<Option<LogEnd>, journal::Error> {
        self.end_entry()?;
        self.journal.sync()?;
        self.journal.close().map(|()| self.log_end)
    }
}
