//! Decides on its leader whether a shard is too large or too busy, and whether halving its slots would help.
//!
//! Invariant: a shard whose size or load is nearly all in one half, as that of a single key is, is never overloaded.

use keyspace::Share;
use std::time::Duration;

/// Load is averaged over this time, because a split is never undone.
const WINDOW: Duration = Duration::from_mins(1);
/// One thread applies a shard's writes on each follower.
const WRITES_PER_SECOND_MAX: u64 = 100_000;
/// A replica of this size takes minutes to move.
const STORED_BYTES_MAX: u64 = 32 << 30;
/// Each half must have at least this fraction.
const SMALLER_HALF_DIVISOR: u64 = 5;

/// The figures of the lower and the upper half of a shard's slots.
#[derive(Clone, Copy, Debug, Default)]
pub struct Halves {
    /// Counters of their writes. They are comparable only within one term.
    pub write_counts: [u64; 2],
    /// The bytes of their data.
    pub stored_bytes: [u64; 2],
}

/// Watches one shard.
#[derive(Default)]
pub struct LoadWatch {
    /// The leader's term and share, and the time and the counters at the start of the window.
    start: Option<((u64, Share), Duration, [u64; 2])>,
    is_overloaded: bool,
}

fn exceeds([lower, upper]: [u64; 2], limit: u64) -> bool {
    limit < lower + upper && (lower + upper) / SMALLER_HALF_DIVISOR <= lower.min(upper)
}

impl LoadWatch {
    /// Whether the shard should be split. `measure` is called once in each window, or until it succeeds.
    pub fn poll(&mut self, term: u64, share: Share, now: Duration, measure: impl FnOnce() -> Option<Halves>) -> bool {
        if self.start.is_some_and(|(leader, ..)| leader != (term, share)) {
            *self = LoadWatch::default();
        }
        if self.start.is_none_or(|(_, at, _)| at + WINDOW <= now)
            && let Some(Halves { write_counts, stored_bytes }) = measure()
            && let Some((_, at, before)) = self.start.replace(((term, share), now, write_counts))
        {
            let rates = [0, 1].map(|half| write_counts[half].saturating_sub(before[half]) / now.abs_diff(at).as_secs());
            self.is_overloaded = exceeds(rates, WRITES_PER_SECOND_MAX) || exceeds(stored_bytes, STORED_BYTES_MAX);
        }
        self.is_overloaded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_overloaded(term: u64, after: Duration, rates: [u64; 2], gib: [u64; 2]) -> bool {
        let mut watch = LoadWatch::default();
        watch.poll(1, Share::WHOLE, Duration::ZERO, || Some(Halves::default()));
        let halves =
            Halves { write_counts: rates.map(|rate| rate * after.as_secs()), stored_bytes: gib.map(|gib| gib << 30) };
        watch.poll(term, Share::WHOLE, after, || Some(halves))
    }

    #[test]
    fn only_lasting_load_or_size_in_both_halves_asks_for_a_split() {
        assert!(is_overloaded(1, WINDOW, [70_000, 40_000], [0, 0]) && is_overloaded(1, WINDOW, [0, 0], [20, 13]));
        assert!(!is_overloaded(1, WINDOW, [50_000, 40_000], [16, 16]));
        assert!(!is_overloaded(1, WINDOW, [900_000, 40_000], [1, 99]), "one key has nearly everything");
        assert!(!is_overloaded(1, WINDOW / 2, [900_000, 900_000], [0, 0]), "a burst");
        assert!(!is_overloaded(2, WINDOW, [900_000, 900_000], [0, 0]), "an election raises the counters");
    }
}
