//! Computes the server time from readings of the system clock and the monotonic clock.
//!
//! ```text
//! trusted time = monotonic clock + offset       the offset follows the system clock, except across a large step
//! server time  = trusted time, unless that would be slower than nine tenths of the monotonic clock
//! ```
//! Deliberately not here: reading clocks, and deciding when to adopt a step.
//!
//! Invariant: the server time never decreases and never stands still.

use base::TimeMs;
use std::time::Duration;

/// Two clocks agree if they differ by at most this much. A larger change of the system clock is a *step*.
pub const TOLERANCE_MS: u64 = 1_000;
/// While the server time is ahead of the trusted time, it runs slower by `1 / SLEW_PART`.
const SLEW_PART: i64 = 10;

/// Both clocks at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub(super) system: TimeMs,
    pub(super) monotonic_us: i64,
}

impl Reading {
    /// The difference between the two clocks.
    pub(super) fn offset_us(self) -> i64 {
        self.system.0.saturating_mul(1_000).saturating_sub(self.monotonic_us)
    }
}

/// A step of the system clock that has not been adopted.
#[derive(Clone, Copy, Debug)]
struct Step {
    offset_us: i64,
    since_us: i64,
}

/// The state behind the server time.
#[derive(Debug, Default)]
pub(super) struct Timeline {
    /// The monotonic clock at the last reading.
    monotonic_us: i64,
    time_us: i64,
    /// `None` until a clock is trusted. Until then, the time advances with the monotonic clock from the latest known
    /// time.
    trusted_offset_us: Option<i64>,
    step: Option<Step>,
}

fn agree(one_us: i64, other_us: i64) -> bool {
    one_us.abs_diff(other_us) <= TOLERANCE_MS * 1_000
}

impl Timeline {
    /// Advances to `reading` and returns the server time.
    pub(super) fn advance(&mut self, reading: Reading) -> TimeMs {
        let elapsed_us = (reading.monotonic_us - self.monotonic_us).max(0);
        self.monotonic_us += elapsed_us;
        self.follow(reading.offset_us());
        self.time_us = match self.trusted_us() {
            Some(trusted_us) => trusted_us.max(self.time_us.saturating_add(elapsed_us - elapsed_us / SLEW_PART)),
            None => self.time_us.saturating_add(elapsed_us),
        };
        TimeMs(self.time_us / 1_000)
    }

    /// Follows a small correction of the system clock, or records a step.
    fn follow(&mut self, offset_us: i64) {
        let Some(trusted_offset_us) = &mut self.trusted_offset_us else { return };
        if agree(*trusted_offset_us, offset_us) {
            *trusted_offset_us = offset_us;
            self.step = None;
        } else if !self.step.is_some_and(|step| agree(step.offset_us, offset_us)) {
            self.step = Some(Step { offset_us, since_us: self.monotonic_us });
        }
    }

    fn trusted_us(&self) -> Option<i64> {
        self.trusted_offset_us.map(|offset_us| offset_us.saturating_add(self.monotonic_us))
    }

    /// The trusted time at the last reading.
    pub(super) fn trusted(&self) -> Option<TimeMs> {
        self.trusted_us().map(|trusted_us| TimeMs(trusted_us / 1_000))
    }

    /// Trusts the clock that gave `reading`, from the next advance on. Returns the size of the step in milliseconds, if
    /// it is one.
    pub(super) fn trust(&mut self, reading: Reading) -> Option<i64> {
        let offset_us = reading.offset_us();
        let before_us = self.trusted_offset_us.replace(offset_us)?;
        (!agree(before_us, offset_us)).then(|| offset_us.saturating_sub(before_us) / 1_000)
    }

    /// Raises the server time to `time`.
    pub(super) fn raise(&mut self, time: TimeMs) {
        self.time_us = self.time_us.max(time.0.saturating_mul(1_000));
    }

    /// How long the system clock has kept a step that is not adopted.
    pub(super) fn step_age(&self) -> Option<Duration> {
        self.step.map(|step| Duration::from_micros(self.monotonic_us.abs_diff(step.since_us)))
    }

    /// Restarts the step's age at the last reading.
    pub(super) fn reset_step_age(&mut self) {
        if let Some(step) = &mut self.step {
            step.since_us = self.monotonic_us;
        }
    }
}
