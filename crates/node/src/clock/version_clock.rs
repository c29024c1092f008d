//! The versions that follow from the time. A restore continues at them, so that it starts above every earlier restore.
//!
//! That works only while a restored node stays behind this clock, also after a crash.
//!
//! Deliberately not here: writing a raise (`unclean_stop.rs`, and `backup/versions.rs` in `datadir`).

use base::{TimeMs, Version};
use keyspace::replay::{RESTART_GAP, RESTART_GAP_STEP};

/// More batches than a partition writes on average. Counted from [`EPOCH_MS`], this rate exceeds 14 digits in 2069.
const VERSIONS_PER_MS: i128 = 64;
/// The start of 2020.
pub const EPOCH_MS: i64 = 1_577_836_800_000;
/// The version of July 2020. A lower one is near the clock only because a machine has lost its time.
const RESTORED_VERSION_MIN: Version = Version(1 << 40);

/// The version that belongs to a time. It is negative before [`EPOCH_MS`].
pub fn version_at(time_ms: i64) -> i128 {
    (i128::from(time_ms) - i128::from(EPOCH_MS)) * VERSIONS_PER_MS
}

/// The versions to skip after an unclean stop, if `highest` is the greatest one and the journal ends at the time `written`.
///
/// That is [`RESTART_GAP`], which equals 262 seconds of the clock. A node that is less far behind the clock only catches up with it.
pub(crate) fn restart_gap(highest: Version, written: TimeMs, now: TimeMs) -> u64 {
    let lag_at = |time: TimeMs| version_at(time.0) - i128::from(highest.0);
    // The clock bounds the lost versions only if it has bounded the others, and was not set back.
    if highest < RESTORED_VERSION_MIN || lag_at(written) < 0 || now < written {
        return RESTART_GAP;
    }
    let lag = lag_at(now).clamp(RESTART_GAP_STEP.into(), RESTART_GAP.into()) as u64;
    lag - lag % RESTART_GAP_STEP
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESTORED_MS: i64 = 1_800_000_000_000;

    /// The times count from the restore.
    fn gap_after(batch_count: u64, written_ms: i64, now_ms: i64) -> u64 {
        let highest = Version(version_at(RESTORED_MS) as u64 + batch_count);
        restart_gap(highest, TimeMs(RESTORED_MS + written_ms), TimeMs(RESTORED_MS + now_ms))
    }

    #[test]
    fn a_restored_node_does_not_overtake_the_clock() {
        assert_eq!(gap_after(0, 0, 0), RESTART_GAP_STEP);
        assert_eq!(gap_after(0, 1000, 10_000), 640_000);
        assert_eq!(gap_after(1, 1000, 10_000), 640_000 - RESTART_GAP_STEP);
        assert_eq!(gap_after(1, 1000, 300_000), RESTART_GAP);
    }

    #[test]
    fn the_gap_is_whole_if_the_clock_proves_nothing() {
        assert_eq!(gap_after(64_001, 1000, 10_000), RESTART_GAP, "the writes were faster");
        assert_eq!(gap_after(1, 1000, 999), RESTART_GAP, "the clock was set back");
        for now in [0, EPOCH_MS + 1000, RESTORED_MS].map(TimeMs) {
            assert_eq!(restart_gap(Version(5), now, now), RESTART_GAP, "the node was never restored");
        }
    }
}
