//! CLIENT PAUSE: holds commands back for a while, or while a client debugs a script in SYNC mode.
//!
//! Deliberately not here: the waiting connections (`service::executor`), and which commands may write.
//!
//! Invariants: another pause never makes a pause shorter or weaker. Every waiting command notices the end of a pause.

use engine::host::PauseMode;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

fn monotonic_ms() -> i64 {
    (env::monotonic_ns() / 1_000_000) as i64
}

/// A pause that is in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pause {
    /// What is held back.
    pub mode: PauseMode,
    /// When it ends, by the monotonic clock.
    until_ms: i64,
}

impl Pause {
    /// A pause that begins now.
    pub fn new(mode: PauseMode, timeout_ms: i64) -> Pause {
        Pause { mode, until_ms: monotonic_ms().saturating_add(timeout_ms) }
    }

    /// The time until it ends.
    pub fn left_ms(&self) -> i64 {
        (self.until_ms - monotonic_ms()).max(0)
    }

    fn holds(&self, is_write: bool) -> bool {
        is_write || self.mode == PauseMode::All
    }
}

/// The pause and the debugging sessions that are in force.
#[derive(Debug, Default)]
struct Current {
    pause: Option<Pause>,
    /// Debugging sessions that hold everything back.
    session_count: u32,
}

/// The current CLIENT PAUSE, and the signal that wakes paused commands.
#[derive(Debug, Default)]
pub struct Pauses {
    /// Whether `current` has anything, so that commands need no lock when there is no pause.
    pausing: AtomicBool,
    begun_count: AtomicU64,
    current: Mutex<Current>,
    changed: Notify,
}

impl Pauses {
    /// Whether commands may have to wait. One relaxed load.
    #[inline]
    pub fn is_pausing(&self) -> bool {
        self.pausing.load(Ordering::Relaxed)
    }

    /// Counts the pauses that have begun. A thread that reads the new count also sees the pause.
    #[inline]
    pub fn begun_count(&self) -> u64 {
        self.begun_count.load(Ordering::Acquire)
    }

    /// The pause in force.
    pub fn now(&self) -> Option<Pause> {
        if !self.is_pausing() {
            return None;
        }
        let mut current = self.current.lock();
        if current.pause.is_some_and(|pause| pause.left_ms() == 0) {
            self.set(&mut current, None);
        }
        current.pause
    }

    fn set(&self, current: &mut Current, pause: Option<Pause>) {
        current.pause = pause;
        self.pausing.store(pause.is_some() || 0 < current.session_count, Ordering::Relaxed);
    }

    /// Begins or ends holding back every command, for a debugging session.
    pub fn hold_all(&self, holds: bool) {
        let current = &mut *self.current.lock();
        current.session_count = if holds { current.session_count + 1 } else { current.session_count - 1 };
        self.set(current, current.pause);
        self.begun_count.fetch_add(holds.into(), Ordering::Release);
        self.changed.notify_waiters();
    }

    fn holds_all(&self) -> bool {
        self.is_pausing() && 0 < self.current.lock().session_count
    }

    /// Whether keys must not change by themselves.
    pub fn keeps_keys(&self) -> bool {
        self.holds_all() || self.now().is_some()
    }

    /// Whether a pause holds back commands that may write, or any command.
    pub fn holds(&self, is_write: bool) -> bool {
        self.holds_all() || self.now().is_some_and(|pause| pause.holds(is_write))
    }

    /// Adds a pause. The longer time and the wider mode apply.
    pub fn add(&self, pause: Pause) {
        let before = self.now();
        let mode = before.map_or(pause.mode, |before| before.mode.max(pause.mode));
        let until_ms = before.map_or(pause.until_ms, |before| before.until_ms.max(pause.until_ms));
        self.set(&mut self.current.lock(), Some(Pause { mode, until_ms }));
        self.begun_count.fetch_add(1, Ordering::Release);
        self.changed.notify_waiters();
    }

    /// Ends the pause.
    pub fn end(&self) {
        self.set(&mut self.current.lock(), None);
        self.changed.notify_waiters();
    }

    /// Waits until no pause holds back such a command.
    pub async fn over(&self, is_write: bool) {
        loop {
            // Subscribe first. Otherwise an end between the check and the subscription would be missed.
            let changed = self.changed.notified();
            if self.holds_all() {
                changed.await;
                continue;
            }
            let Some(pause) = self.now().filter(|pause| pause.holds(is_write)) else { return };
            let rest = Duration::from_millis(pause.left_ms().max(1) as u64);
            tokio::select! {
                () = changed => {}
                () = tokio::time::sleep(rest) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_only_grows_until_it_is_ended() {
        let pauses = Pauses::default();
        let later = |ms: i64| monotonic_ms() + ms;
        assert!(!pauses.holds(true));
        pauses.add(Pause { mode: PauseMode::Write, until_ms: later(50_000) });
        assert!(pauses.holds(true));
        assert!(!pauses.holds(false));
        let until_ms = later(90_000);
        pauses.add(Pause { mode: PauseMode::All, until_ms });
        pauses.add(Pause { mode: PauseMode::Write, until_ms: later(10) });
        assert_eq!(pauses.now(), Some(Pause { mode: PauseMode::All, until_ms }));
        pauses.end();
        assert!(!pauses.holds(true));
        pauses.hold_all(true);
        pauses.hold_all(true);
        assert_eq!((pauses.holds(false), pauses.keeps_keys(), pauses.now()), (true, true, None));
        pauses.end();
        pauses.hold_all(false);
        assert!(pauses.holds(false), "another session goes on");
        pauses.hold_all(false);
        assert!(!pauses.is_pausing());
        pauses.add(Pause { mode: PauseMode::All, until_ms: later(-1) });
        assert!(!pauses.holds(true), "a pause that is over ends by itself");
        assert!(!pauses.is_pausing());
    }
}
