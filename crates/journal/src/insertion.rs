//! Appending to the tail buffer without a lock.
//!
//! ```text
//! buffer  [ complete records | copied | being copied | copied |            free            ]
//!                            ▲ start                          ▲ position                   ▲ limit
//! ```
//! The owner of the buffer *opens* its free part. A thread then reserves its record's bytes by advancing the position with a
//! compare-and-swap, copies the record, and adds its size to a counter that few other threads use. The owner *closes* the buffer
//! before it uses it: that stops further reservations, and waits until the counters add up to the reserved bytes. PostgreSQL's WAL
//! and Aether (Johnson et al., VLDB 2010) separate reserving from copying, too.
//!
//! # Invariants
//! - A closed buffer holds only complete records, without holes.
//! - Within a segment, the limit only grows. So a limit that was read before the buffer was closed is still valid after it is
//!   opened again at the same position.
//!
//! `tests/insertion.rs` compiles this file against `loom`. Deliberately not here: the lock that
//! decides who the owner is (`tail_lock.rs`).

#![expect(unsafe_code, reason = "several threads write to disjoint parts of one buffer")]

use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};

use super::sync::{AtomicPtr, AtomicU32, AtomicU64, COUNTER_COUNT, back_off, counter_of_thread};
use crate::position::{ALIGN_BYTES, Position};
use crate::record::{HEAD_BYTES, record_bytes};

/// Flags in the low bits of the position, which is aligned.
const CLOSED: u64 = 1;
/// A record was reserved since the buffer was opened.
const ADVANCED: u64 = 2;
const FLAGS: u64 = CLOSED | ADVANCED;
const _: () = assert!(FLAGS < ALIGN_BYTES as u64);

/// Gives a value its own pair of cache lines. Processors fetch them in pairs.
#[derive(Default)]
#[repr(align(128))]
struct Padded<T>(T);

/// Why a record was not inserted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    /// The owner uses the buffer.
    Closed,
    /// The record would end after the limit.
    NoRoom,
}

/// The free part of the buffer. It changes only while the buffer is closed.
#[derive(Default)]
struct Opening {
    /// The address of the byte at the offset `start`.
    address: AtomicPtr<u8>,
    start: AtomicU32,
    limit: AtomicU32,
    salt: AtomicU64,
    /// The wrapping total of the bytes that were reserved before `start`.
    reserved_bytes: AtomicU32,
}

/// The position of the next record, and the state of the insertions.
pub(crate) struct Insertion {
    state: Padded<AtomicU64>,
    opening: Padded<Opening>,
    /// Wrapping totals of the bytes that were copied.
    copied_bytes: [Padded<AtomicU32>; COUNTER_COUNT],
}

impl Insertion {
    /// It begins closed.
    pub(crate) fn new(at: Position) -> Insertion {
        Insertion {
            state: Padded(AtomicU64::new(at.to_raw() | CLOSED)),
            opening: Padded::default(),
            copied_bytes: std::array::from_fn(|_| Padded::default()),
        }
    }

    /// Where the next record goes, and whether an inserted record ends there that the owner has not seen yet.
    #[inline]
    pub(crate) fn position(&self) -> (Position, bool) {
        let state = self.state.0.load(Acquire);
        (Position::from_raw(state & !FLAGS), state & ADVANCED != 0)
    }

    /// Begins to take the position's cache line from the core that has inserted last.
    #[inline(always)]
    pub(crate) fn prefetch(&self) {
        base::prefetch::prefetch_for_write(std::ptr::from_ref(&self.state).cast());
    }

    /// Inserts a record, and returns where it starts. `head` gets the segment's salt and that position.
    #[inline(always)]
    pub(crate) fn insert(
        &self,
        head: impl FnOnce(u64, Position) -> [u8; HEAD_BYTES as usize],
        body: &[u8],
    ) -> Result<Position, Refused> {
        let (opening, counter) = (&self.opening.0, &self.copied_bytes[counter_of_thread()].0);
        let bytes = record_bytes(u32::try_from(body.len()).map_err(|_| Refused::NoRoom)?);
        let fits = |state: u64| {
            u64::from(state as u32 & !(FLAGS as u32)) + u64::from(bytes) <= opening.limit.load(Acquire).into()
        };
        let mut state = self.state.0.load(Acquire);
        loop {
            if state & CLOSED != 0 {
                return Err(Refused::Closed);
            }
            if !fits(state) {
                return Err(Refused::NoRoom);
            }
            match self.state.0.compare_exchange(state, (state + u64::from(bytes)) | ADVANCED, Acquire, Acquire) {
                Ok(_) => break,
                Err(current) => state = current,
            }
        }
        // The owner cannot change the opening until the counter has grown.
        assert!(fits(state), "the limit only grows");
        let at = Position::from_raw(state & !FLAGS);
        let head = head(opening.salt.load(Relaxed), at);
        // SAFETY: the reserved bytes lie between the start and the limit, which `open` has checked against the buffer. No other
        // thread has reserved them, and `close` does not succeed before the counter has grown.
        unsafe {
            let record = opening.address.load(Relaxed).add((at.offset - opening.start.load(Relaxed)) as usize);
            // The padding comes first, because the body overwrites a part of it.
            record.add((bytes - ALIGN_BYTES) as usize).write_bytes(0, ALIGN_BYTES as usize);
            record.copy_from_nonoverlapping(head.as_ptr(), head.len());
            record.add(head.len()).copy_from_nonoverlapping(body.as_ptr(), body.len());
        }
        counter.fetch_add(bytes, Release);
        Ok(at)
    }

    /// Publishes the position of a closed buffer.
    pub(crate) fn set_position(&self, at: Position) {
        assert!(at.offset.is_multiple_of(ALIGN_BYTES), "records start aligned");
        self.state.0.store(at.to_raw() | CLOSED, Release);
    }

    /// Lets threads append to `buffer`, which ends at `at`, up to the offset `limit`.
    ///
    /// # Safety
    /// The buffer must be closed. Until [`Insertion::close`] has succeeded, only the length of `buffer` may be read, and it must
    /// not be dropped while another thread can call [`Insertion::insert`].
    pub(crate) unsafe fn open(&self, buffer: &mut Vec<u8>, at: Position, limit: u32, salt: u64) {
        assert!(at.offset.is_multiple_of(ALIGN_BYTES), "records start aligned");
        let (opening, free) = (&self.opening.0, buffer.spare_capacity_mut());
        assert!(limit.saturating_sub(at.offset) as usize <= free.len(), "the limit lies in the buffer");
        opening.address.store(free.as_mut_ptr().cast(), Relaxed);
        opening.start.store(at.offset, Relaxed);
        opening.salt.store(salt, Relaxed);
        opening.limit.store(limit, Release);
        self.state.0.store(at.to_raw(), Release);
    }

    /// Stops the insertions, waits for those in progress, and extends `buffer` by their records. Returns whether there are any.
    /// If `is_late` returns true during the wait, the buffer stays open, and the result is `None`.
    ///
    /// # Safety
    /// `buffer` must be the one that was opened last, and it must still be open.
    pub(crate) unsafe fn close(&self, buffer: &mut Vec<u8>, mut is_late: impl FnMut() -> bool) -> Option<bool> {
        let (opening, state) = (&self.opening.0, self.state.0.fetch_or(CLOSED, AcqRel));
        if state & ADVANCED == 0 {
            return Some(false);
        }
        let bytes = (state & !FLAGS) as u32 - opening.start.load(Relaxed);
        let reserved_bytes = opening.reserved_bytes.load(Relaxed).wrapping_add(bytes);
        // No counter runs ahead of the reservations, so the sum need not be read at one instant.
        let copied_bytes =
            || self.copied_bytes.iter().fold(0u32, |sum, counter| sum.wrapping_add(counter.0.load(Acquire)));
        let mut attempt_count = 0;
        while copied_bytes() != reserved_bytes {
            if is_late() {
                self.state.0.store(state, Release);
                return None;
            }
            back_off(&mut attempt_count);
        }
        opening.reserved_bytes.store(reserved_bytes, Relaxed);
        // SAFETY: the reserved bytes follow the buffer's old length without holes, and all of them have been written.
        unsafe { buffer.set_len(buffer.len() + bytes as usize) };
        Some(true)
    }
}
