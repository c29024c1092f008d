//! The server time, which commands, expiry and the journal use in place of the system clock.
//!
//! It advances with a monotonic clock that counts suspend, and follows small corrections of the system clock. A large
//! step is adopted if a majority of the voters shares it, or after a minute on a node that cannot ask others. After a
//! start, a member continues from the latest time in its journal until it has compared clocks, so a wrong clock never
//! reaches its journal.
//!
//! | file | contents |
//! |---|---|
//! | `timeline` | computes the server time from readings of both clocks |
//! | [`majority`] | chooses the time to trust from the clocks of the voters |
//!
//! Deliberately not here: S3 signatures, TLS and log lines, which use the system clock.
//!
//! Invariant: the server time never decreases, never stands still, and is never before a record in the journal.

pub mod majority;
#[cfg(test)]
mod tests;
mod timeline;
pub mod version_clock;

use base::TimeMs;
use env::Clock;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, Instant};
use timeline::{Reading, Timeline};

pub use timeline::TOLERANCE_MS;

/// A node that cannot ask others adopts a step of its system clock after this time.
const STEP_DELAY: Duration = Duration::from_mins(1);
/// How long a new leader waits for its first comparison of clocks. It sends no heartbeats meanwhile.
const COMPARISON_TIME_MAX: Duration = Duration::from_millis(400);

/// The clocks of a node at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Report {
    /// The system clock.
    pub system: TimeMs,
    /// The time that the node considers correct. `None` until a member has compared clocks.
    pub trusted: Option<TimeMs>,
    /// The server time. It is after `trusted` if the journal is, or if a backward step was adopted.
    pub time: TimeMs,
}

impl Report {
    /// The best estimate of the current time: the server time. Until a member has compared clocks, the server time is
    /// only a lower bound, so the system clock is used if it is later.
    pub fn estimate(&self) -> TimeMs {
        if self.trusted.is_some() { self.time } else { self.system.max(self.time) }
    }

    /// How far the system clock is ahead of the server time. `None` until a member has compared clocks.
    pub fn skew_ms(&self) -> Option<i64> {
        self.trusted.map(|_| self.system.0.saturating_sub(self.time.0))
    }
}

/// The server time. As a [`Clock`], its wall time never decreases.
pub struct ServerClock {
    system: Arc<dyn Clock>,
    /// The last server time that was computed, and its difference from the system clock.
    time_ms: AtomicI64,
    correction_ms: AtomicI64,
    timeline: Mutex<Timeline>,
    is_trusted: AtomicBool,
    is_skew_logged: AtomicBool,
}

impl Clock for ServerClock {
    /// The fast path reads only the system clock: if the corrected reading equals the last computed time, that time is
    /// returned. Otherwise the time is recomputed, normally once per millisecond. A jump of the system clock fails the
    /// comparison. So does reading the two atomics from different updates, unless the result is the last time anyway.
    #[inline]
    fn wall_ms(&self) -> TimeMs {
        let time_ms = self.system.wall_ms().0.wrapping_add(self.correction_ms.load(Ordering::Relaxed));
        if time_ms == self.time_ms.load(Ordering::Relaxed) { TimeMs(time_ms) } else { self.report().time }
    }

    fn monotonic_ns(&self) -> u64 {
        self.system.monotonic_ns()
    }
}

impl ServerClock {
    /// A clock at the epoch that does not trust `system` yet.
    pub(crate) fn new(system: Arc<dyn Clock>) -> ServerClock {
        let clock = ServerClock {
            system,
            time_ms: AtomicI64::new(0),
            correction_ms: AtomicI64::new(0),
            timeline: Mutex::default(),
            is_trusted: AtomicBool::new(false),
            is_skew_logged: AtomicBool::new(false),
        };
        clock.report();
        clock
    }

    /// The system clock is read first, so that a delay between the readings cannot move the time ahead.
    fn read(&self) -> Reading {
        let system = self.system.wall_ms();
        Reading { system, monotonic_us: (self.system.monotonic_ns() / 1_000) as i64 }
    }

    /// Advances the timeline to the present, applies `change` to it, and publishes the new time.
    fn update<T>(&self, change: impl FnOnce(&mut Timeline, Reading) -> T) -> (Report, T) {
        let mut timeline = self.timeline.lock();
        let reading = self.read();
        timeline.advance(reading);
        let result = change(&mut timeline, reading);
        let time = timeline.advance(reading);
        self.correction_ms.store(time.0.wrapping_sub(reading.system.0), Ordering::Relaxed);
        self.time_ms.store(time.0, Ordering::Relaxed);
        self.is_trusted.store(timeline.trusted().is_some(), Ordering::Relaxed);
        (Report { system: reading.system, trusted: timeline.trusted(), time }, result)
    }

    /// The time for a command. Until a member has compared clocks, it serves only local reads. These use
    /// [`Report::estimate`]; otherwise keys that expired while the member was down would reappear.
    #[inline]
    pub(crate) fn command_time(&self) -> TimeMs {
        if self.is_trusted.load(Ordering::Relaxed) { self.wall_ms() } else { self.report().estimate() }
    }

    /// The clocks now.
    #[cold]
    pub fn report(&self) -> Report {
        self.update(|_, _| ()).0
    }

    /// Raises the server time to `time`, which the journal or the leader has reached.
    pub fn raise(&self, time: TimeMs) {
        if self.time_ms.load(Ordering::Relaxed) < time.0 {
            self.update(|timeline, _| timeline.raise(time));
        }
    }

    /// Trusts a time that the voters agree on. It was `time` when the monotonic clock read `at_ns`.
    pub fn trust(&self, time: TimeMs, at_ns: u64) {
        let reading = Reading { system: time, monotonic_us: (at_ns / 1_000) as i64 };
        if let (_, Some(step_ms)) = self.update(|timeline, _| timeline.trust(reading)) {
            tracing::warn!(step_ms, "adopted a clock step that a majority of the members shares");
        }
    }

    /// Trusts the system clock, unless a time is trusted already.
    pub(crate) fn start(&self) {
        self.update(|timeline, reading| timeline.trusted().is_none().then(|| timeline.trust(reading)));
    }

    /// How long the system clock has kept a step that is not adopted. `None` if there is no such step.
    pub fn step_age(&self) -> Option<Duration> {
        self.update(|timeline, _| timeline.step_age()).1
    }

    /// Adopts a step that has lasted for [`STEP_DELAY`]. Without `may_advance`, only if the server time does not jump.
    pub(crate) fn adopt_lasting_step(&self, may_advance: bool) {
        let (_, step_ms) = self.update(|timeline, reading| {
            let is_reached = reading.system.0 <= timeline.advance(reading).0.saturating_add_unsigned(TOLERANCE_MS);
            timeline.step_age().filter(|age| STEP_DELAY <= *age && (may_advance || is_reached))?;
            timeline.trust(reading)
        });
        if let Some(step_ms) = step_ms {
            tracing::warn!(step_ms, "adopted a clock step that has lasted for a minute");
        }
    }

    /// Call this before a member serves as the leader. If no comparison of clocks finishes in time, it trusts its own
    /// clock.
    pub(crate) fn begin_leading(&self) {
        let begun = Instant::now();
        while self.report().trusted.is_none() && begun.elapsed() < COMPARISON_TIME_MAX {
            std::thread::sleep(Duration::from_millis(5));
        }
        self.start();
        // A former follower must have time to transfer leadership before it adopts a step.
        self.update(|timeline, _| timeline.reset_step_age());
    }

    /// Logs when the system clock and the server time begin or cease to differ.
    pub(crate) fn log_skew(&self) {
        let (report, step_age) = self.update(|timeline, _| timeline.step_age());
        let Some(skew_ms) = report.skew_ms() else { return };
        let is_skewed = TOLERANCE_MS < skew_ms.unsigned_abs();
        if self.is_skew_logged.swap(is_skewed, Ordering::Relaxed) == is_skewed {
            return;
        }
        if !is_skewed {
            tracing::info!("the system clock agrees with the server time again");
        } else if step_age.is_some() {
            tracing::warn!(skew_ms, "the system clock differs from the server time; ignoring it until it is confirmed");
        } else {
            tracing::warn!(
                skew_ms,
                "the system clock is behind the journal; the server time runs 10% slower until the clock catches up"
            );
        }
    }
}
