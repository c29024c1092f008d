//! Time: a wall clock for times that are stored, and a monotonic clock for durations.
//!
//! Deliberately not here: timers and sleeping.

#![expect(unsafe_code, reason = "the standard library has no clock that counts suspend")]

use crate::counter;
use base::TimeMs;

/// A monotonic clock that keeps running while the machine is suspended.
#[cfg(target_os = "linux")]
const MONOTONIC: libc::clockid_t = libc::CLOCK_BOOTTIME;
#[cfg(not(target_os = "linux"))]
const MONOTONIC: libc::clockid_t = libc::CLOCK_MONOTONIC;

/// Where the time comes from.
pub trait Clock: Send + Sync {
    /// Milliseconds since the Unix epoch. Jumps forward or back within 5 ms after the operator sets the clock.
    fn wall_ms(&self) -> TimeMs;

    /// Nanoseconds since an arbitrary moment of this process, including time in suspend. Never runs backwards.
    fn monotonic_ns(&self) -> u64;
}

/// The clocks of the operating system.
pub struct RealClock {
    origin_ns: u64,
}

impl RealClock {
    /// A clock whose monotonic reading starts near zero now.
    pub fn new() -> RealClock {
        RealClock { origin_ns: since_boot_ns() }
    }
}

impl Default for RealClock {
    fn default() -> RealClock {
        RealClock::new()
    }
}

impl Clock for RealClock {
    #[inline]
    fn wall_ms(&self) -> TimeMs {
        TimeMs(counter::wall_ms())
    }

    fn monotonic_ns(&self) -> u64 {
        since_boot_ns().saturating_sub(self.origin_ns)
    }
}

fn since_boot_ns() -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call writes only to `time`, which is valid for its duration.
    let status = unsafe { libc::clock_gettime(MONOTONIC, &raw mut time) };
    assert_eq!(status, 0, "every supported kernel has this clock");
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_monotonic_clock_does_not_run_backwards() {
        let clock = RealClock::new();
        let mut last_ns = clock.monotonic_ns();
        for _ in 0..1000 {
            let now_ns = clock.monotonic_ns();
            assert!(last_ns <= now_ns);
            last_ns = now_ns;
        }
    }

    #[test]
    fn the_wall_clock_is_in_milliseconds_of_this_era() {
        let year_2020_ms = 1_577_836_800_000;
        let year_2200_ms = 7_258_118_400_000;
        let now = RealClock::new().wall_ms();
        assert!(year_2020_ms < now.0);
        assert!(now.0 < year_2200_ms);
    }
}
