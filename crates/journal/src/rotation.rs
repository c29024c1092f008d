//! Allocating segments, and switching from the active one to the next.
//!
//! A record that does not fit the active segment is appended in two steps:
//! 1. *Prepare.* Create the next segment, and extend it to the size of the record. Other records still go to the active segment, so
//!    they take none of that room.
//! 2. *Switch.* Seal the active segment and reserve the record's position, without unlocking the tail in between.
//!
//! # Invariants
//! - Only the holder of `prepare` creates, extends or activates the next segment.
//! - An append switches at most once, whatever other threads append meanwhile. A record that is refused in step 1 does not switch.
//! - An empty segment is extended, never sealed.
//!
//! Deliberately not here: the space for the records of a leader (`admission.rs`).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use base::{Version, Wait};
use env::{Disk, WriteFault};
use parking_lot::MutexGuard;

use crate::error::Error;
use crate::journal::Journal;
use crate::position::SEGMENT_BYTES_MAX;
use crate::record::{HEAD_BYTES, PreparedHead, RecordHead, RecordKind};
use crate::recover::FIRST_SEGMENT_BYTES;
use crate::segment::Segment;
use crate::segment_table::{SegmentInfo, SegmentTable};
use crate::tail::{
    Place, RESERVE_DIVISOR, Reserve, Tail, Writer, capacity_for, internal_head, room_after, write_error,
};
use crate::tail_lock::TailGuard;

/// What must be allocated before a record can be appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Allocation {
    /// The next segment.
    Next,
    /// This capacity for the next segment.
    NextCapacity(u32),
    /// This capacity for the active segment, which is empty.
    ActiveCapacity(u32),
}

impl Tail {
    /// What a record of `bytes` still needs. One that may use the reserve is not refused in advance, so it needs only a segment.
    fn missing_allocation(&self, bytes: u32, kind: RecordKind, reserve: Reserve) -> Option<Allocation> {
        let capacity_with = |reserve_bytes| match capacity_for(bytes) {
            capacity if is_oversized(capacity) => capacity,
            capacity => capacity + reserve_bytes,
        };
        match self.place(bytes, kind, reserve) {
            Place::Here | Place::BufferFull => None,
            Place::NeedsNext => Some(Allocation::Next),
            Place::NoRoom if !self.is_fresh() && self.next.is_none() => Some(Allocation::Next),
            Place::NoRoom if reserve != Reserve::Keep => None,
            Place::NoRoom if self.is_fresh() => Some(Allocation::ActiveCapacity(capacity_with(self.reserve_bytes))),
            Place::NoRoom => {
                let capacity = capacity_with(self.next_reserve_bytes);
                (self.next_bytes < capacity).then_some(Allocation::NextCapacity(capacity))
            }
        }
    }
}

/// Whether a record that fills `capacity` ends where no other record can begin. Its segment then has no reserve.
fn is_oversized(capacity: u32) -> bool {
    SEGMENT_BYTES_MAX <= capacity
}

impl Journal {
    /// Allocates the space for an ordinary record of about `bytes`, if the device has it. For large records, call this before their
    /// effects are applied. Another record may still take the space first; the append then allocates it again.
    ///
    /// # Errors
    /// `Full`: such a record would be refused now.
    pub fn ensure_room(&self, bytes: u32) -> Result<(), Error> {
        self.check_running()?;
        if self.tail.lock().missing_allocation(bytes, RecordKind::Batch, Reserve::Keep).is_none() {
            return Ok(());
        }
        env::waiting(Wait::Disk, || self.prepare_room(&self.prepare.lock(), bytes, RecordKind::Batch, Reserve::Keep))
    }

    /// Calls `append` with a tail whose buffer is empty, and whose active segment has room for a record of `bytes`.
    #[cold]
    pub(crate) fn with_room<T>(
        &self,
        bytes: u32,
        kind: RecordKind,
        reserve: Reserve,
        append: impl FnOnce(&mut Writer, TailGuard<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        env::waiting(Wait::Disk, || {
            let prepare = self.prepare.lock();
            // Other appends can only fill the active segment meanwhile, so this repeats at most three times.
            let (mut writer, mut tail) = loop {
                self.prepare_room(&prepare, bytes, kind, reserve)?;
                let mut writer = self.writer.lock();
                let tail = self.lock_written_tail(&mut writer)?;
                if tail.missing_allocation(bytes, kind, reserve).is_none() {
                    break (writer, tail);
                }
            };
            let mut available_bytes = u64::MAX;
            if tail.place(bytes, kind, reserve) == Place::NoRoom && !tail.is_fresh() {
                // The flusher will free the unused end of the sealed segment.
                let unused_bytes = tail.capacity.saturating_sub(tail.at().offset);
                available_bytes = self.disk_free_bytes().saturating_add(unused_bytes.into());
                tail = self.seal(&mut writer, tail)?;
            }
            if tail.place(bytes, kind, reserve) == Place::NoRoom {
                extend(&*self.disk, &mut tail, capacity_for(bytes))?;
            }
            let appended = append(&mut writer, tail)?;
            drop(writer);
            // The flusher syncs before it allocates, and writes could use up the reserve by then. So find a refusal now.
            if available_bytes < u64::from(self.next_segment_bytes()) || is_oversized(capacity_for(bytes)) {
                drop(self.prepare_next(&prepare));
            }
            Ok(appended)
        })
    }

    /// Allocates what a record of `bytes` needs. It does not switch segments.
    fn prepare_room(
        &self,
        prepare: &MutexGuard<'_, ()>,
        bytes: u32,
        kind: RecordKind,
        reserve: Reserve,
    ) -> Result<(), Error> {
        loop {
            self.check_running()?;
            let missing = self.tail.lock().missing_allocation(bytes, kind, reserve);
            match missing {
                None => return Ok(()),
                Some(Allocation::Next) => drop(self.prepare_next(prepare)?),
                Some(Allocation::NextCapacity(capacity)) => self.extend_next(prepare, capacity)?,
                Some(Allocation::ActiveCapacity(capacity)) => {
                    let mut tail = self.tail.lock();
                    self.check_free_space(capacity.saturating_sub(tail.capacity).into())?;
                    extend(&*self.disk, &mut tail, capacity)?;
                }
            }
        }
    }

    /// Allocates space up to `capacity` for the next segment. After an error, the segment has its former size.
    fn extend_next(&self, prepare: &MutexGuard<'_, ()>, capacity: u32) -> Result<(), Error> {
        let next = self.prepare_next(prepare)?;
        let former_bytes = self.tail.lock().next_bytes;
        // Without a reserve, deletes need a further segment.
        let further_bytes = if is_oversized(capacity) { self.new_segments.bytes } else { 0 };
        self.check_free_space(u64::from(capacity - former_bytes) + u64::from(further_bytes))?;
        if let Err(error) = next.file.allocate(capacity.into()) {
            let fault = WriteFault::of_allocation(&*self.disk, &error);
            // A failure only wastes the space until the segment is sealed.
            drop(next.file.truncate(former_bytes.into()));
            return Err(Error::Full(fault));
        }
        self.tail.lock().next_bytes = capacity;
        Ok(())
    }

    /// Refuses an allocation that is known to fail, because it would take all free space from other writers first. A disk that reports
    /// no space can still have some, such as the blocks for root.
    fn check_free_space(&self, bytes: u64) -> Result<(), Error> {
        if (1..bytes).contains(&self.disk_free_bytes()) { Err(Error::Full(WriteFault::Space)) } else { Ok(()) }
    }

    /// Makes new segments begin small again, because the present ones may be copies of another journal's.
    pub fn restart_growth(&self) {
        self.grows_after.get_or_init(|| self.tail().segment);
    }

    /// Continues in a new segment, so that a checkpoint can remove all earlier records.
    ///
    /// # Errors
    /// As [`Journal::append`].
    pub fn begin_segment(&self) -> Result<(), Error> {
        let prepare = self.prepare.lock();
        if !self.tail.lock().is_fresh() {
            self.switch_to_next(&prepare)?;
        }
        // Checkpoints start there.
        self.tail.lock().publish_segment();
        Ok(())
    }

    /// A new segment is about as large as the earlier ones together, up to [`crate::Options::segment_bytes`].
    pub(crate) fn next_segment_bytes(&self) -> u32 {
        let last_old = self.grows_after.get();
        let counted = self.segments().into_iter().filter(|segment| last_old.is_none_or(|old| *old < segment.id));
        let bytes: u64 = counted.map(|segment| segment.bytes).sum();
        // A checkpoint removes segments, but the reserve for deleting its keys must not shrink with them.
        let active_bytes = if last_old.is_none() { self.tail.lock().capacity } else { 0 };
        let bytes_min = FIRST_SEGMENT_BYTES.max(active_bytes);
        bytes.next_power_of_two().max(bytes_min.into()).min(self.new_segments.bytes.into()) as u32
    }

    /// Allocates the next segment before it is needed. The flusher calls this; if it is late, an append allocates the
    /// segment instead.
    pub(crate) fn prepare_ahead(&self) -> Result<(), Error> {
        // A device can refuse writes to allocated space, too. Then the journal is full until they succeed.
        if self.write_stalled.load(Ordering::Acquire) {
            self.write_buffered(&mut self.writer.lock())?;
        }
        let prepare = self.prepare.lock();
        self.review_declined();
        self.ensure_next(&prepare).inspect_err(|_| self.renew_reserve())?;
        // The lock keeps a write from failing between the check and the change.
        if self.refusal().is_some() && !self.has_declined() {
            let _writer = self.writer.lock();
            if !self.lacks_writable_space() {
                self.refused.set(None);
            }
        }
        Ok(())
    }

    /// Allocates another reserve if records have overrun the active segment, as those do that a leader has accepted before it knew
    /// of the full disk. Otherwise no delete would be admitted again, although the disk may have room for many.
    fn renew_reserve(&self) {
        let mut tail = self.tail.lock();
        let is_overrun = tail.capacity.saturating_sub(tail.at().offset) <= room_after(RecordKind::Batch);
        if is_overrun && tail.capacity < SEGMENT_BYTES_MAX && !self.is_stopped() {
            // A failed allocation may keep what it got, so ask only for a part of the free space.
            let spare_bytes = self.disk.free_bytes().unwrap_or(0) / 2;
            let capacity = tail.capacity + spare_bytes.min(tail.reserve_bytes.into()) as u32;
            // After a failure, the flusher tries again.
            drop(extend(&*self.disk, &mut tail, capacity));
        }
    }

    /// As [`Journal::ensure_next`], but does not retry the allocation while the device is known to be full.
    pub(crate) fn prepare_next(&self, prepare: &MutexGuard<'_, ()>) -> Result<Arc<Segment>, Error> {
        match self.refusal() {
            Some(fault) => self.tail.lock().next.clone().ok_or(Error::Full(fault)),
            None => self.ensure_next(prepare),
        }
    }

    /// Returns the next segment, and creates it if necessary.
    fn ensure_next(&self, _prepare: &MutexGuard<'_, ()>) -> Result<Arc<Segment>, Error> {
        self.check_running()?;
        let id = {
            let tail = self.tail.lock();
            if let Some(next) = &tail.next {
                return Ok(Arc::clone(next));
            }
            tail.segment.id.next()
        };
        let (salt, bytes) = (self.new_segments.salt, self.next_segment_bytes());
        match Segment::create(&*self.disk, id, salt, u64::from(bytes)) {
            Ok(next) => {
                let next = Arc::new(next);
                let mut tail = self.tail.lock();
                tail.next = Some(Arc::clone(&next));
                tail.next_bytes = bytes;
                tail.next_reserve_bytes = bytes / RESERVE_DIVISOR;
                Ok(next)
            }
            Err(Error::Full(fault)) => {
                self.refused.set(Some(fault));
                Err(Error::Full(fault))
            }
            Err(fatal) => Err(self.stop(fatal)),
        }
    }

    /// Removes the prepared segment, which is empty.
    pub(crate) fn discard_next(&self) -> Result<(), Error> {
        let _prepare = self.prepare.lock();
        let next = self.tail.lock().next.take();
        next.map_or(Ok(()), |next| SegmentTable::delete(&*self.disk, next.id))
    }

    /// Continues in the next segment, and creates it if necessary.
    pub(crate) fn switch_to_next(&self, prepare: &MutexGuard<'_, ()>) -> Result<(), Error> {
        self.prepare_next(prepare)?;
        let mut writer = self.writer.lock();
        let tail = self.lock_written_tail(&mut writer)?;
        self.seal(&mut writer, tail).map(drop)
    }

    /// Seals the active segment and activates the next one, which must exist. All appended records must have been written.
    fn seal<'t>(&self, writer: &mut Writer, mut tail: TailGuard<'t>) -> Result<TailGuard<'t>, Error> {
        let at = tail.at();
        let saved_bytes = self.compressor.saved_bytes.load(Ordering::Relaxed);
        let head =
            RecordHead { version: Version(saved_bytes), ..internal_head(RecordKind::Seal, self.clock.wall_ms()) };
        let placed = PreparedHead::new(&head, &[], self.durable()).place(tail.segment.salt, at);
        // A segment lacks room for its seal only if recovery truncated it while the device was full.
        if tail.capacity < at.offset + HEAD_BYTES {
            extend(&*self.disk, &mut tail, at.offset + HEAD_BYTES)?;
        }
        if let Err(source) = tail.segment.file.write_at(u64::from(at.offset), &placed) {
            let error = write_error(&tail.segment, source);
            drop(tail);
            return Err(if error.is_fatal() { self.stop(error) } else { error });
        }
        let next = tail.next.take().expect("only the holder of `prepare` removes the next segment");
        self.compressor.saved_bytes.fetch_sub(saved_bytes, Ordering::Relaxed);
        let (id, bytes) = (tail.segment.id, u64::from(at.offset + HEAD_BYTES));
        self.segment_table.seal(SegmentInfo { id, bytes, saved_bytes, sealed: true });
        self.segment_table.activate(&next);
        tail.rotate(next);
        writer.take(&mut tail);
        tail.publish();
        self.written_at.store(tail.at().to_raw(), Ordering::Release);
        self.request_sync();
        Ok(tail)
    }
}

/// Allocates space up to `capacity` for the active segment.
pub(crate) fn extend(disk: &dyn Disk, tail: &mut Tail, capacity: u32) -> Result<(), Error> {
    let allocated = tail.segment.file.allocate(u64::from(capacity));
    allocated.map_err(|error| Error::Full(WriteFault::of_allocation(disk, &error)))?;
    tail.capacity = tail.capacity.max(capacity);
    Ok(())
}
