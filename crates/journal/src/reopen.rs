//! Lets an open journal continue with other files, such as those of a snapshot.
//!
//! ```text
//! suspend ─► the caller replaces the files ─► recover ─► resume
//! ```
//! A position has a meaning only within one *generation* of the files. Reading at a position of another generation fails or
//! returns another record. So a reader that keeps positions compares [`Journal::generation`] after it has read.
//!
//! Invariant: while the journal is suspended, it creates, writes and removes no file except in [`Suspended::recover`].

use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::MutexGuard;

use crate::error::Error;
use crate::journal::{Journal, allocated};
use crate::position::Position;
use crate::recover::{self, Recovered, Replay};
use crate::tail::{Tail, Writer};

/// A journal whose files may be replaced. If this is dropped without [`Suspended::resume`], the journal is closed.
pub struct Suspended<'j> {
    journal: &'j Journal,
    writer: MutexGuard<'j, Writer>,
    _others: [MutexGuard<'j, ()>; 2],
    is_resumed: bool,
}

impl Journal {
    /// A number that changes before and after the files are replaced.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::SeqCst)
    }

    /// Stops using the files. Records that are not durable may be lost, as in a crash. The caller must ensure that nothing is
    /// appended and no segment is removed until the journal is resumed.
    pub fn suspend(&self) -> Suspended<'_> {
        let others = [self.prepare.lock(), self.syncing.lock()];
        let writer = self.writer.lock();
        self.generation.fetch_add(1, Ordering::SeqCst);
        self.tail.lock().next = None;
        Suspended { journal: self, writer, _others: others, is_resumed: false }
    }
}

impl Suspended<'_> {
    /// Reads the files that the directory has now, as [`Journal::open`] does.
    ///
    /// # Errors
    /// As [`Journal::open`]. It may be called again.
    pub fn recover(&mut self, start: Option<Position>, replay: &mut dyn Replay) -> Result<Recovered, Error> {
        let journal = self.journal;
        let opened = recover::open(&*journal.disk, journal.new_segments, start, replay)?;
        let (at, capacity) = (opened.recovered.tail, allocated(&opened.active)?);
        let new = Tail::new(Arc::clone(&opened.active), at, capacity, opened.last_is_mark, journal.new_segments.bytes);
        let mut tail = journal.tail.lock();
        *self.writer = Writer::new(Arc::clone(&opened.active), at);
        journal.segment_table.replace(&opened.sealed, &opened.active);
        tail.replace(new, opened.content_end());
        for frontier in [&journal.durable_at, &journal.written_at] {
            frontier.store(at.to_raw(), Ordering::Release);
        }
        journal.write_stalled.store(false, Ordering::Release);
        journal.forget_declined();
        Ok(opened.recovered)
    }

    /// Lets the journal be used again. Call it after [`Suspended::recover`] has succeeded.
    pub fn resume(mut self) {
        self.is_resumed = true;
        self.journal.take_suspects();
        self.journal.generation.fetch_add(1, Ordering::SeqCst);
    }
}

impl Drop for Suspended<'_> {
    fn drop(&mut self) {
        self.journal.stopped.fetch_or(!self.is_resumed, Ordering::AcqRel);
        self.journal.waiters.wake_all();
        self.journal.request_sync();
    }
}
