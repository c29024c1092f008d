//! Decides whether a follower's journal takes the records of its leader, or *declines* them for lack of space.
//!
//! An appended record cannot be taken back. If it could not be written, nothing after it could, not even the records of an election.
//! So the space comes first. After it has declined records, the journal [is exhausted](Journal::is_exhausted) until they would fit.
//!
//! Deliberately not here: faults other than a lack of space. Their records wait in memory.

use std::sync::atomic::Ordering;

use env::WriteFault;

use crate::journal::Journal;
use crate::position::SEGMENT_BYTES_MAX;
use crate::record::{RecordKind, record_bytes};
use crate::rotation::extend;
use crate::tail::{Tail, capacity_for, room_after};

/// The most room that admitted records leave for an election and a `FLUSHALL`. The leader leaves more, if it knows of the full disk.
const KEPT_BYTES_MAX: u32 = 8 << 10;
/// Nothing is allocated ahead while the disk has this many times the space. Other shards need theirs for the same transaction.
const AHEAD_FREE_FACTOR: u64 = 256;

impl Tail {
    /// The room for records in the active segment.
    fn active_room(&self) -> u64 {
        self.capacity.saturating_sub(self.at().offset + room_after(RecordKind::Batch)).into()
    }

    /// The room in the next segment; 0 if there is none.
    fn next_room(&self) -> u64 {
        self.next.as_ref().map_or(0, |_| self.next_bytes.saturating_sub(capacity_for(0)).into())
    }

    /// Whether records of these sizes fit the allocated space. A record does not span segments, and does not skip an empty one.
    fn fits(&self, sizes: impl IntoIterator<Item = u64>) -> bool {
        let (mut room, mut next_room) = (self.active_room(), self.next_room());
        sizes.into_iter().enumerate().all(|(index, bytes)| {
            if room < bytes && (0 < index || !self.is_fresh()) {
                room = std::mem::take(&mut next_room);
            }
            let fits = bytes <= room;
            room = room.saturating_sub(bytes);
            fits
        })
    }
}

impl Journal {
    /// Whether records of at most `bytes` need no [`Journal::admit`]. It makes a system call only if they exceed the allocated space.
    pub fn has_ample_room(&self, bytes: u64) -> bool {
        let is_allocated = self.tail.lock().fits([bytes]);
        // The flusher may allocate segments meanwhile.
        is_allocated || bytes + 2 * u64::from(self.new_segments.bytes) <= self.disk_free_bytes()
    }

    /// The size that a record would have in this journal, after compression.
    pub fn stored_bytes(&self, kind: RecordKind, body: &[u8]) -> u64 {
        let compressed = self.compressor.compress(kind, [body, &[]]);
        record_bytes(compressed.map_or(body.len(), |(_, stored)| stored.len()) as u32).into()
    }

    /// Allocates the space for records of these sizes, which the caller appends next. Returns false if it declines them.
    pub fn admit(&self, sizes: &[u64]) -> bool {
        let prepare = self.prepare.lock();
        let has_next = self.prepare_next(&prepare).is_ok();
        let total_bytes: u64 = sizes.iter().sum();
        let kept_bytes = self.kept_bytes(total_bytes);
        if self.tail.lock().fits(sizes.iter().copied().chain([kept_bytes])) {
            return true;
        }
        // One segment takes all of the records. After a failure, that is the present one.
        if has_next && !self.tail.lock().is_fresh() {
            drop(self.switch_to_next(&prepare));
        }
        let bytes = total_bytes + kept_bytes;
        // No record begins after the largest offset, so the last ones need another segment.
        let is_oversized = u64::from(SEGMENT_BYTES_MAX) <= u64::from(self.tail().offset) + bytes;
        let lacks_next = is_oversized && self.prepare_next(&prepare).is_err();
        let next_bytes = if lacks_next { self.next_segment_bytes().into() } else { 0 };
        let mut tail = self.tail.lock();
        let missing_bytes = bytes.saturating_sub(tail.active_room()) + next_bytes;
        // If the space is free although the segment cannot grow, the fault is another one.
        if (!lacks_next && self.grow(&mut tail, missing_bytes)) || missing_bytes <= self.disk_free_bytes() {
            return true;
        }
        self.awaited_bytes.store(tail.active_room() + tail.next_room() + missing_bytes, Ordering::Relaxed);
        self.refused.set(Some(WriteFault::Space));
        false
    }

    /// What records of `bytes` leave for an election and a flush. A few bytes leave little, because they may be one of those.
    fn kept_bytes(&self, bytes: u64) -> u64 {
        (bytes / 4).min(KEPT_BYTES_MAX.min(self.reserve_bytes() / 8).into())
    }

    /// Allocates the space for later records of `bytes`, unless the disk has plenty. Returns false if they do not fit, which has no
    /// effect on other records.
    pub fn allocate_ahead(&self, bytes: u32) -> bool {
        let (bytes, free_bytes) = (u64::from(bytes), self.disk_free_bytes());
        if AHEAD_FREE_FACTOR * bytes <= free_bytes {
            return true;
        }
        let (prepare, bytes) = (self.prepare.lock(), bytes + self.kept_bytes(bytes));
        if self.check_running().is_err() || self.is_exhausted() {
            return false;
        }
        let mut tail = self.tail.lock();
        if tail.fits([bytes]) {
            return true;
        }
        // The next segment is begun only if the records need its room, because the rest of this one is lost.
        let needs_next = free_bytes + tail.active_room() < bytes || SEGMENT_BYTES_MAX <= tail.at().offset;
        if needs_next && bytes <= free_bytes + tail.next_room() && !tail.is_fresh() {
            drop(tail);
            drop(self.switch_to_next(&prepare));
            tail = self.tail.lock();
        }
        let missing_bytes = bytes.saturating_sub(tail.active_room());
        self.grow(&mut tail, missing_bytes)
    }

    /// Allocates `bytes` more for the active segment, and if possible a new reserve for deletes. Returns whether it has.
    fn grow(&self, tail: &mut Tail, bytes: u64) -> bool {
        let free_bytes = self.disk_free_bytes();
        // A failed allocation may keep what it got. But a disk that reports no space can still have some, such as the blocks for root.
        if (1..bytes).contains(&free_bytes) {
            return false;
        }
        let reserve_bytes = (free_bytes.saturating_sub(bytes) / 2).min(tail.reserve_bytes.into());
        let capacity = u32::try_from(u64::from(tail.capacity) + bytes + reserve_bytes);
        capacity.is_ok_and(|capacity| extend(&*self.disk, tail, capacity).is_ok())
    }

    /// Whether the journal waits for the space for records that it has declined.
    #[inline]
    pub(crate) fn has_declined(&self) -> bool {
        self.awaited_bytes.load(Ordering::Relaxed) != 0
    }

    /// Stops waiting for that space. Call it when the leader changes, because the next one may not have those records.
    pub fn forget_declined(&self) {
        self.awaited_bytes.store(0, Ordering::Relaxed);
    }

    /// Stops waiting for that space if it is there now. The caller has locked `prepare`.
    pub(crate) fn review_declined(&self) {
        if self.has_declined() {
            let free_bytes = self.disk_free_bytes();
            let tail = self.tail.lock();
            let available_bytes = free_bytes.saturating_add(tail.active_room() + tail.next_room());
            if self.awaited_bytes.load(Ordering::Relaxed) <= available_bytes {
                self.forget_declined();
            }
        }
    }

    /// Unknown space is no reason to refuse records.
    pub(crate) fn disk_free_bytes(&self) -> u64 {
        self.disk.free_bytes().unwrap_or(u64::MAX)
    }
}
