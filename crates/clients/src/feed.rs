//! Pushes that wait for one connection: messages of its subscriptions, invalidations, lines of MONITOR.
//!
//! ```text
//! sender ─► feed (memory) ─► the connection's task: gate ─► socket
//! ```
//!
//! A sender never waits for a slow reader. If a feed grows beyond its limits, its connection is closed, as
//! `client-output-buffer-limit` demands. Bytes count until they are written to the socket.
//!
//! Deliberately not here: the messages and their format.
//!
//! Invariants: bytes leave in the order in which they were added. None leaves before the journal holds what it reveals.
//! A feed that exceeded its limits is empty and stays empty.

use budget::Reservation;
use journal::Position;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

/// Limit for one connection if `client-output-buffer-limit` sets none.
pub const FEED_BYTES_MAX: usize = 64 << 20;

/// Limits for the bytes that wait for one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// More than this closes the connection at once.
    pub hard_bytes: usize,
    /// More than this closes the connection after `soft_ns` without a break.
    pub soft_bytes: usize,
    /// See `soft_bytes`.
    pub soft_ns: u64,
}

impl Bounds {
    /// The limits of a class of `client-output-buffer-limit`, where 0 is no limit.
    pub fn of_limit(hard_bytes: u64, soft_bytes: u64, soft_seconds: u64) -> Bounds {
        let or = |bytes: u64, none: usize| if bytes == 0 { none } else { usize::try_from(bytes).unwrap_or(usize::MAX) };
        let soft_bytes = if soft_seconds == 0 { 0 } else { soft_bytes };
        Bounds {
            hard_bytes: or(hard_bytes, FEED_BYTES_MAX),
            soft_bytes: or(soft_bytes, usize::MAX),
            soft_ns: soft_seconds.saturating_mul(1_000_000_000),
        }
    }
}

/// Limits that can change while they are in use. A reader may then see a mix of old and new values.
#[derive(Debug)]
pub struct SharedBounds {
    hard_bytes: AtomicUsize,
    soft_bytes: AtomicUsize,
    soft_ns: AtomicU64,
}

impl SharedBounds {
    /// Starts with `bounds`.
    pub fn new(bounds: Bounds) -> Self {
        let Bounds { hard_bytes, soft_bytes, soft_ns } = bounds;
        SharedBounds { hard_bytes: hard_bytes.into(), soft_bytes: soft_bytes.into(), soft_ns: soft_ns.into() }
    }

    /// Replaces the limits.
    pub fn set(&self, bounds: Bounds) {
        self.hard_bytes.store(bounds.hard_bytes, Ordering::Relaxed);
        self.soft_bytes.store(bounds.soft_bytes, Ordering::Relaxed);
        self.soft_ns.store(bounds.soft_ns, Ordering::Relaxed);
    }

    /// The current limits.
    pub fn get(&self) -> Bounds {
        Bounds {
            hard_bytes: self.hard_bytes.load(Ordering::Relaxed),
            soft_bytes: self.soft_bytes.load(Ordering::Relaxed),
            soft_ns: self.soft_ns.load(Ordering::Relaxed),
        }
    }
}

/// What happened to pushed bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pushed {
    /// They wait. The connection's task knows that the feed is not empty.
    Waits,
    /// They wait, and are the first. The caller must wake the task.
    First,
    /// They exceed the limit. The caller must close the connection.
    Overran,
    /// Dropped, because the feed exceeded its limits earlier.
    Ignored,
}

#[derive(Debug)]
struct FeedState {
    waiting: Vec<u8>,
    waiting_memory: Reservation,
    /// Bytes that the task has taken but not written yet.
    taken_bytes: usize,
    /// `waiting` may be sent once the journal holds everything up to here.
    revealed: Position,
    /// Since when the soft limit has been exceeded.
    over_since_ns: Option<u64>,
    has_overrun: bool,
}

impl Default for FeedState {
    fn default() -> Self {
        FeedState {
            waiting: Vec::new(),
            waiting_memory: Reservation::default(),
            taken_bytes: 0,
            revealed: Position::ZERO,
            over_since_ns: None,
            has_overrun: false,
        }
    }
}

impl FeedState {
    fn bytes(&self) -> usize {
        self.waiting.len() + self.taken_bytes
    }

    fn exceeds(&mut self, bounds: Bounds, now_ns: u64) -> bool {
        if self.bytes() <= bounds.soft_bytes {
            self.over_since_ns = None;
        } else {
            self.over_since_ns.get_or_insert(now_ns);
        }
        let is_over_for_long =
            self.over_since_ns.is_some_and(|since_ns| bounds.soft_ns < now_ns.saturating_sub(since_ns));
        bounds.hard_bytes < self.bytes() || is_over_for_long
    }

    fn overrun(&mut self) {
        self.has_overrun = true;
        self.waiting = Vec::new();
        self.waiting_memory.force(0);
    }
}

/// The bounded buffer of pushes that wait to be sent to one connection.
#[derive(Debug, Default)]
#[repr(C)]
pub struct Feed {
    /// The first field, so that it shares a cache line with what the task reads anyway.
    is_waiting: AtomicBool,
    state: Mutex<FeedState>,
}

impl Feed {
    /// An empty feed.
    pub fn new(waiting_memory: Reservation) -> Feed {
        Feed {
            is_waiting: AtomicBool::new(false),
            state: Mutex::new(FeedState { waiting_memory, ..FeedState::default() }),
        }
    }

    /// Adds the bytes that `write` appends. They reveal the journal up to `revealed`. `now_ns` is monotonic.
    pub fn push(&self, bounds: Bounds, now_ns: u64, revealed: Position, write: impl FnOnce(&mut Vec<u8>)) -> Pushed {
        let state = &mut *self.state.lock();
        if state.has_overrun {
            return Pushed::Ignored;
        }
        let was_empty = state.waiting.is_empty();
        write(&mut state.waiting);
        state.revealed = state.revealed.max(revealed);
        if state.exceeds(bounds, now_ns) || !state.waiting_memory.resize_or_evict(state.waiting.len()) {
            state.overrun();
            return Pushed::Overran;
        }
        self.is_waiting.store(true, Ordering::Release);
        if was_empty { Pushed::First } else { Pushed::Waits }
    }

    /// Checks whether bytes have waited for too long. Returns whether the connection must be closed.
    pub fn overruns(&self, bounds: Bounds, now_ns: u64) -> bool {
        let state = &mut *self.state.lock();
        let overruns = !state.has_overrun && state.exceeds(bounds, now_ns);
        if overruns {
            state.overrun();
        }
        overruns
    }

    /// Whether the feed has exceeded its limits.
    pub fn has_overrun(&self) -> bool {
        self.state.lock().has_overrun
    }

    /// Whether anything waits. Costs one load.
    #[inline]
    pub fn is_waiting(&self) -> bool {
        self.is_waiting.load(Ordering::Acquire)
    }

    /// Moves the waiting bytes to the end of `out` and returns what they reveal. Call [`Feed::written`] afterwards.
    pub fn take_into(&self, out: &mut Vec<u8>) -> Position {
        let state = &mut *self.state.lock();
        self.is_waiting.store(false, Ordering::Relaxed);
        state.taken_bytes += state.waiting.len();
        if out.is_empty() {
            std::mem::swap(out, &mut state.waiting);
        } else {
            out.append(&mut state.waiting);
        }
        if state.waiting_memory.bytes() != 0 {
            state.waiting.shrink_to(2 * budget::UNCOUNTED_BYTES_MAX);
            state.waiting_memory.force(0);
        }
        state.revealed
    }

    /// Lets `remove` take pushes out of the waiting bytes.
    pub fn withdraw(&self, remove: impl FnOnce(&mut Vec<u8>)) {
        remove(&mut self.state.lock().waiting);
    }

    /// The taken bytes have been written.
    pub fn written(&self) {
        self.state.lock().taken_bytes = 0;
    }

    /// Bytes that are not written yet.
    pub fn bytes(&self) -> usize {
        self.state.lock().bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS: Bounds = Bounds { hard_bytes: 10, soft_bytes: 5, soft_ns: 100 };

    fn push(feed: &Feed, now_ns: u64, bytes: usize) -> Pushed {
        feed.push(BOUNDS, now_ns, Position::ZERO, |out| out.resize(out.len() + bytes, b'x'))
    }

    #[test]
    fn bytes_count_until_they_are_written() {
        let (feed, mut out) = (Feed::default(), Vec::new());
        assert_eq!(push(&feed, 0, 4), Pushed::First);
        assert_eq!(push(&feed, 0, 1), Pushed::Waits);
        assert!(feed.is_waiting());
        feed.take_into(&mut out);
        assert_eq!((out.len(), feed.bytes(), feed.is_waiting()), (5, 5, false));
        assert_eq!(push(&feed, 0, 5), Pushed::First);
        feed.written();
        assert_eq!(feed.bytes(), 5);
        assert_eq!(push(&feed, 0, 6), Pushed::Overran);
        assert_eq!(push(&feed, 0, 1), Pushed::Ignored);
        assert!(feed.has_overrun());
        assert_eq!(feed.bytes(), 0);
    }

    #[test]
    fn the_soft_limit_applies_with_and_without_further_pushes() {
        let one = Feed::default();
        assert_eq!(push(&one, 1000, 6), Pushed::First);
        assert_eq!(push(&one, 1100, 1), Pushed::Waits);
        assert_eq!(push(&one, 1101, 1), Pushed::Overran);
        let other = Feed::default();
        push(&other, 1000, 6);
        assert!(!other.overruns(BOUNDS, 1100));
        assert!(other.overruns(BOUNDS, 1101));
        assert!(!other.overruns(BOUNDS, 1102), "it has already");
    }

    #[test]
    fn catching_up_resets_the_soft_limit_timer() {
        let (feed, mut out) = (Feed::default(), Vec::new());
        push(&feed, 1000, 6);
        feed.take_into(&mut out);
        feed.written();
        assert!(!feed.overruns(BOUNDS, 1050));
        push(&feed, 1060, 6);
        assert!(!feed.overruns(BOUNDS, 1101));
    }

    #[test]
    fn an_unlimited_feed_has_the_built_in_limit() {
        let bounds = Bounds::of_limit(0, 0, 0);
        assert_eq!((bounds.hard_bytes, bounds.soft_bytes), (FEED_BYTES_MAX, usize::MAX));
        assert_eq!(Bounds::of_limit(8, 4, 2), Bounds { hard_bytes: 8, soft_bytes: 4, soft_ns: 2_000_000_000 });
        assert_eq!(Bounds::of_limit(8, 4, 0).soft_bytes, usize::MAX);
    }
}
