//! The lock of the [`Tail`], and the positions that can be read without it.
//!
//! While nobody holds the lock, batches are [inserted](crate::insertion) into the buffer concurrently. Taking the lock waits for
//! their copies, so its holder sees only complete records. Everything else is appended under the lock: other kinds of records,
//! large ones, the first one of a segment, and those beyond the allocated space.

#![expect(unsafe_code, reason = "the buffer is open exactly while nobody holds the lock")]

use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use crate::insertion::{Insertion, Refused};
use crate::position::Position;
use crate::record::{PreparedHead, RecordKind};
use crate::tail::Tail;

pub(crate) struct TailLock {
    insertion: Insertion,
    mutex: Mutex<Tail>,
    /// The ends of the last record with content, and of the last one with effects, when the lock was last held.
    content_end: AtomicU64,
    effects_end: AtomicU64,
}

pub(crate) struct TailGuard<'l> {
    lock: &'l TailLock,
    tail: MutexGuard<'l, Tail>,
}

impl TailLock {
    pub(crate) fn new(tail: Tail, content_end: Position) -> TailLock {
        let lock = TailLock {
            insertion: Insertion::new(tail.at()),
            content_end: AtomicU64::new(content_end.to_raw()),
            effects_end: AtomicU64::new(tail.at().to_raw()),
            mutex: Mutex::new(tail),
        };
        drop(TailGuard { lock: &lock, tail: lock.mutex.lock() });
        lock
    }

    /// Call it a little before [`TailLock::insert`].
    #[inline(always)]
    pub(crate) fn prefetch(&self) {
        self.insertion.prefetch();
    }

    /// Appends a record with effects that may use the reserve, and returns where it starts. Returns `None` if it needs the lock.
    #[inline(always)]
    pub(crate) fn insert(&self, head: &PreparedHead, body: &[u8]) -> Option<Position> {
        loop {
            match self.insertion.insert(|salt, at| head.place(salt, at), body) {
                Ok(start) => return Some(start),
                Err(Refused::NoRoom) => return None,
                Err(Refused::Closed) => self.await_unlock(),
            }
        }
    }

    /// Appending under the lock instead would close the buffer for the next thread, and so on.
    #[cold]
    fn await_unlock(&self) {
        drop(self.mutex.lock());
    }

    pub(crate) fn lock(&self) -> TailGuard<'_> {
        self.guard(self.mutex.lock(), || false).expect("it waits for every copy")
    }

    /// The timeout also applies to the copies in progress.
    pub(crate) fn try_lock_for(&self, timeout: Duration) -> Option<TailGuard<'_>> {
        let deadline_ns = env::monotonic_ns().saturating_add(timeout.as_nanos() as u64);
        self.guard(self.mutex.try_lock_for(timeout)?, || deadline_ns < env::monotonic_ns())
    }

    fn guard<'l>(&'l self, mut tail: MutexGuard<'l, Tail>, is_late: impl FnMut() -> bool) -> Option<TailGuard<'l>> {
        // SAFETY: the last guard has opened this buffer, and only a guard gives access to it.
        let has_grown = unsafe { self.insertion.close(&mut tail.buffer, is_late) }?;
        if has_grown {
            tail.last_is_mark = false;
            for end in [&self.content_end, &self.effects_end] {
                end.store(tail.at().to_raw(), Ordering::Release);
            }
        }
        Some(TailGuard { lock: self, tail })
    }

    /// Where the next record goes.
    #[inline]
    pub(crate) fn at(&self) -> Position {
        self.insertion.position().0
    }

    #[inline]
    pub(crate) fn content_end(&self) -> Position {
        self.end_of_insertions_or(&self.content_end)
    }

    #[inline]
    pub(crate) fn effects_end(&self) -> Position {
        self.end_of_insertions_or(&self.effects_end)
    }

    /// Every inserted record has effects, so an insertion advances all three positions at once.
    #[inline]
    fn end_of_insertions_or(&self, end: &AtomicU64) -> Position {
        match self.insertion.position() {
            (at, true) => at,
            (_, false) => Position::from_raw(end.load(Ordering::Acquire)),
        }
    }
}

impl TailGuard<'_> {
    /// Publishes the position now. Otherwise unlocking does it.
    pub(crate) fn publish(&self) {
        self.lock.insertion.set_position(self.at());
    }

    /// Publishes that a record with content has just been appended.
    pub(crate) fn publish_record(&self, kind: RecordKind) {
        self.publish();
        self.lock.content_end.store(self.at().to_raw(), Ordering::Release);
        if kind.has_effects() {
            self.lock.effects_end.store(self.at().to_raw(), Ordering::Release);
        }
    }

    /// Counts everything before the active segment as content.
    pub(crate) fn publish_segment(&self) {
        self.lock.content_end.fetch_max(self.segment.first().to_raw(), Ordering::AcqRel);
    }

    /// Continues with the tail of other files.
    pub(crate) fn replace(&mut self, tail: Tail, content_end: Position) {
        *self.tail = tail;
        self.lock.content_end.store(content_end.to_raw(), Ordering::Release);
        self.lock.effects_end.store(self.at().to_raw(), Ordering::Release);
        self.publish();
    }
}

impl Deref for TailGuard<'_> {
    type Target = Tail;

    fn deref(&self) -> &Tail {
        &self.tail
    }
}

impl DerefMut for TailGuard<'_> {
    fn deref_mut(&mut self) -> &mut Tail {
        &mut self.tail
    }
}

impl Drop for TailGuard<'_> {
    fn drop(&mut self) {
        let (at, limit, salt) = (self.at(), self.insertion_limit(), self.segment.salt);
        // SAFETY: the buffer is closed while a guard exists, and the next guard closes it before it gives access. `insert` borrows
        // the lock, which owns the buffer.
        unsafe { self.lock.insertion.open(&mut self.tail.buffer, at, limit, salt) };
    }
}
