//! Durations as clients write them: seconds, with a fraction if they like.

use crate::context::call::Call;
use crate::types::error::{Error, refuse};
use base::TimeMs;

/// About 31,000 years: added to any time of today, it still is a time.
const SECONDS_MAX: f64 = 1e12;

impl Call<'_> {
    /// Argument `index` as a duration in seconds; returns milliseconds, rounded up. `name` is the option that it belongs to.
    pub fn seconds_ms(&self, index: usize, name: &str) -> Result<u64, Error> {
        let seconds = self.float(index).map_err(|_| refuse!("ERR {name} takes a number of seconds"))?;
        if !(0.0..=SECONDS_MAX).contains(&seconds) {
            return Err(refuse!("ERR {name} takes a number of seconds from 0 on"));
        }
        // The product is inexact: rounding it up would make 2.007 seconds 2008 milliseconds.
        let nearest_ms = (seconds * 1000.0).round();
        Ok(nearest_ms as u64 + u64::from(nearest_ms / 1000.0 < seconds))
    }

    /// Argument `index` as a number from 0 on. `name` is the option that it belongs to.
    pub fn count_of(&self, index: usize, name: &str) -> Result<u64, Error> {
        let count = self.integer(index).ok().and_then(|count| u64::try_from(count).ok());
        count.ok_or_else(|| refuse!("ERR {name} takes a number from 0 on"))
    }

    /// So many milliseconds from now.
    pub fn after(&self, ms: u64) -> TimeMs {
        TimeMs(self.now().0.saturating_add_unsigned(ms))
    }
}
