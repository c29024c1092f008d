//! The space that is left for records on a full disk: in this journal, and in that of a follower.
//!
//! A follower appends the records of its leader. So if no write commits without a full follower, the leader's journal counts
//! its own appends against that follower's [`Room`].
//!
//! Deliberately not here: which writes may use the room (`keyspace::tx::reserve`), and which follower counts (`replication`).

use std::sync::atomic::Ordering;

use crate::journal::Journal;
use crate::position::{Position, SEGMENT_BYTES_MAX};
use crate::record::RecordKind;
use crate::tail::{RESERVE_DIVISOR, Tail, capacity_for, room_after};

/// The allocated space that a journal has left on a full disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// Records of this total size still fit.
    pub free_bytes: u32,
    /// The size of the reserve, which is the end of that space.
    pub reserve_bytes: u32,
    /// Whether the journal has a [`Journal::refusal`].
    pub is_refusing: bool,
    /// Whether it has [declined](Journal::admit) its leader's next records, but could store smaller ones.
    pub has_declined: bool,
}

impl Room {
    /// The room that is left after records of `bytes`.
    #[must_use]
    pub fn after(self, bytes: u64) -> Room {
        Room { free_bytes: u64::from(self.free_bytes).saturating_sub(bytes) as u32, ..self }
    }
}

/// How far a journal has grown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// As [`Journal::effects_end`].
    pub effects_end: Position,
    /// A running total of the appended bytes. It omits images, which no follower receives.
    pub replicated_bytes: u64,
}

impl Tail {
    fn replicated_bytes(&self) -> u64 {
        self.sealed_bytes + u64::from(self.at().offset) - self.image_bytes
    }
}

impl Journal {
    /// This journal's room. `None` unless it [is full](Journal::is_full).
    pub fn room(&self) -> Option<Room> {
        self.write_fault()?;
        let (is_refusing, is_exhausted) = (self.refusal().is_some(), self.is_exhausted());
        let has_declined = self.has_declined() && !self.lacks_writable_space();
        let tail = self.tail.lock();
        // A record does not span segments, so the rest of the active one may be of no use.
        let (free_bytes, reserve_bytes) = if tail.next.is_some() {
            (tail.next_bytes.min(SEGMENT_BYTES_MAX).saturating_sub(capacity_for(0)), tail.next_reserve_bytes)
        } else {
            let end = tail.capacity.min(SEGMENT_BYTES_MAX).saturating_sub(room_after(RecordKind::Batch));
            (end.saturating_sub(tail.at().offset), tail.reserve_bytes)
        };
        Some(Room { free_bytes: if is_exhausted { 0 } else { free_bytes }, reserve_bytes, is_refusing, has_declined })
    }

    /// How far this journal has grown by now.
    pub fn extent(&self) -> Extent {
        let tail = self.tail.lock();
        Extent { effects_end: self.effects_end(), replicated_bytes: tail.replicated_bytes() }
    }

    /// Sets the room of the full follower that commits need, or clears it. The follower has that room after all records up to the
    /// extent. Appends are still accepted.
    pub fn set_follower_room(&self, room: Option<(Room, Extent)>) {
        if room.is_some() || self.needs_full_follower() {
            let mut tail = self.tail.lock();
            tail.follower_room = room;
            self.has_follower_room.store(room.is_some(), Ordering::Relaxed);
        }
    }

    /// The size of the records that prepared transactions will append. Other writes leave that room.
    pub fn promised_bytes(&self) -> usize {
        self.promised_bytes.load(Ordering::Relaxed) as usize
    }

    /// Sets [`Journal::promised_bytes`].
    pub fn set_promised_bytes(&self, bytes: usize) {
        self.promised_bytes.store(bytes as u64, Ordering::Relaxed);
    }

    /// Whether no record commits without a follower whose disk is full.
    #[inline]
    pub fn needs_full_follower(&self) -> bool {
        self.has_follower_room.load(Ordering::Relaxed)
    }

    /// The room that this follower has left once it has all records that were appended here.
    pub fn follower_room(&self) -> Option<Room> {
        let tail = self.needs_full_follower().then(|| self.tail.lock())?;
        let (room, extent) = tail.follower_room?;
        Some(room.after(tail.replicated_bytes().saturating_sub(extent.replicated_bytes)))
    }

    /// Whether this journal has a [`Journal::refusal`], or a follower which commits need has one or is about to. The remaining space
    /// is then for the deletes of clients.
    pub fn is_short_of_room(&self) -> bool {
        // A follower refuses only once it has begun its last segment, and a burst of writes can fill that before its report arrives.
        let is_short = |room: Room| room.is_refusing || room.free_bytes / (RESERVE_DIVISOR / 2) < room.reserve_bytes;
        self.refusal().is_some() || self.follower_room().is_some_and(is_short)
    }
}
