//! Whether the journal can be written, and why not.
//!
//! | question | true when | used to |
//! |---|---|---|
//! | [`Journal::is_full`] | the node cannot create files, for any reason | move leaderships away, report health |
//! | [`Journal::refusal`] | the journal has no next segment, or a write was refused | refuse commands that add data |
//! | [`Journal::is_exhausted`] | further records would only pile up in memory, or some were declined | drop a leader's entries |
//!
//! Each row implies those above it. Deliberately not here: retrying, which the flusher does.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use env::WriteFault;
use parking_lot::{Condvar, Mutex};

use crate::error::Error;
use crate::flush::RETRY_MS;
use crate::journal::Journal;
use crate::position::SEGMENT_BYTES_MAX;
use crate::segment::{Segment, segment_path};

/// Without a next segment, the active one grows. From this offset on, it is about to reach its limit.
const EXHAUSTED_OFFSET: u32 = SEGMENT_BYTES_MAX - (4 << 20);

/// An optional fault. Finding none takes one relaxed load.
#[derive(Default)]
pub(crate) struct FaultCell {
    is_set: AtomicBool,
    fault: Mutex<Option<WriteFault>>,
    cleared: Condvar,
}

impl FaultCell {
    #[inline]
    pub(crate) fn get(&self) -> Option<WriteFault> {
        if self.is_set.load(Ordering::Relaxed) { self.get_locked() } else { None }
    }

    #[cold]
    fn get_locked(&self) -> Option<WriteFault> {
        *self.fault.lock()
    }

    pub(crate) fn set(&self, fault: Option<WriteFault>) {
        let mut current = self.fault.lock();
        *current = fault;
        self.is_set.store(fault.is_some(), Ordering::Relaxed);
        if fault.is_none() {
            self.cleared.notify_all();
        }
    }

    /// Waits until the fault ends, at most for [`RETRY_MS`].
    pub(crate) fn wait(&self) {
        self.cleared.wait_while_for(&mut self.fault.lock(), |fault| fault.is_some(), Duration::from_millis(RETRY_MS));
    }
}

impl Journal {
    /// Why the last attempt to allocate the next segment, or to write, was refused.
    #[inline]
    pub fn refusal(&self) -> Option<WriteFault> {
        self.refused.get()
    }

    /// The [`Journal::refusal`], or else the fault of [`Journal::report_fault`].
    pub fn write_fault(&self) -> Option<WriteFault> {
        self.refusal().or_else(|| self.reported.get())
    }

    /// Whether there is a [`Journal::write_fault`] of any kind.
    pub fn is_full(&self) -> bool {
        self.write_fault().is_some()
    }

    /// Sets or clears a fault that was found elsewhere in the data directory. Records are still accepted.
    pub fn report_fault(&self, fault: Option<WriteFault>) {
        self.reported.set(fault);
    }

    /// Whether further records cannot be written until the fault ends, not even those that may use the reserve.
    #[inline]
    pub fn is_exhausted(&self) -> bool {
        self.refusal().is_some()
            && (self.lacks_writable_space() || self.has_declined() || EXHAUSTED_OFFSET <= self.tail().offset)
    }

    /// Whether a further record could not be written, although its space may be allocated.
    #[inline]
    pub(crate) fn lacks_writable_space(&self) -> bool {
        self.write_stalled.load(Ordering::Acquire) || self.distrusts_allocation.load(Ordering::Acquire)
    }

    /// The size of the records that wait because the device has no room for them, although their space is allocated. That happens only
    /// under copy-on-write. It is `None` if no such record waits, or while a write is in progress.
    pub fn bytes_refused_despite_allocation(&self) -> Option<u64> {
        if self.is_stopped() || !self.has_stalled_write() || self.refusal() != Some(WriteFault::Space) {
            return None;
        }
        let mut writer = self.writer.try_lock()?;
        let segment = std::sync::Arc::clone(&self.tail.lock().segment);
        let end = self.tail().offset;
        let is_allocated = segment.file.size_bytes().is_ok_and(|bytes| u64::from(end) <= bytes);
        // The space may have been allocated after the last attempt.
        let is_refused = is_allocated && matches!(self.write_buffered(&mut writer), Err(Error::Full(_)));
        is_refused.then(|| end.saturating_sub(self.written().offset).into())
    }

    /// Whether the journal waits for a refused write to succeed.
    pub fn has_stalled_write(&self) -> bool {
        self.write_stalled.load(Ordering::Acquire)
    }

    /// While this is set, a [`Journal::refusal`] does not end, and there is no room for deletes. Set it while the disk is full and
    /// allocated space has proved unwritable. Otherwise the next record would stall, and with it the reads of its partition.
    pub fn distrust_allocation(&self, distrusts: bool) {
        self.distrusts_allocation.store(distrusts, Ordering::Release);
    }

    /// Stops the journal if the file of its active segment was deleted. Every sync checks that, too.
    pub fn stop_if_deleted(&self) {
        // A suspended journal holds this lock while its files are replaced.
        let Some(_syncing) = self.syncing.try_lock() else { return };
        let active = std::sync::Arc::clone(&self.tail.lock().segment);
        drop(self.ensure_exists(&active));
    }

    /// Writes to a deleted file succeed, but no restart finds them. So they must not be acknowledged.
    pub(crate) fn ensure_exists(&self, segment: &Segment) -> Result<(), Error> {
        // The journal itself removes only segments before the durable frontier. Read that after the file's state.
        if self.detects_deletion.load(Ordering::Relaxed)
            && segment.file.is_deleted()
            && self.durable().segment <= segment.id
        {
            let source = io::Error::new(io::ErrorKind::NotFound, "the file was deleted");
            return Err(self.stop(Error::io("write", &segment_path(segment.id), source)));
        }
        Ok(())
    }
}
