//! Chooses the time up to which a standby applies its shards.
//!
//! A batch cannot be taken back. So the standby looks ahead for what a restore finds afterwards: a part of a split, and the writes of
//! a snapshot of the primary. The rules are those of the restore (`log/splits.rs`, `log/forks.rs`).

use super::feed::{Feed, Step};
use crate::backup::error::Error;
use crate::backup::log::forks;
use crate::backup::log::splits::Steps;
use crate::backup::storage::Storage;
use crate::backup::time::Until;
use base::TimeMs;

/// What a standby knows about a shard without the steps that it has fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Known {
    /// Nothing.
    Unknown,
    /// Its catalog has the plan for the split.
    Planned,
    /// It has the shard.
    Exists,
}

/// The latest time that all `feeds` cover, and that has no part of a split.
pub fn latest(feeds: &[Feed], known: impl Fn(u32) -> Known) -> i64 {
    let steps: Vec<(TimeMs, Step)> = feeds.iter().flat_map(|feed| feed.steps.iter().copied()).collect();
    let has_feed = |shard| feeds.iter().any(|feed| feed.place.shard == shard);
    before_partial_splits(feeds.iter().map(|feed| feed.covered_ms).min().unwrap_or(i64::MIN), &steps, has_feed, known)
}

fn before_partial_splits(
    mut time_ms: i64,
    fetched: &[(TimeMs, Step)],
    has_feed: impl Fn(u32) -> bool,
    known: impl Fn(u32) -> Known,
) -> i64 {
    loop {
        let (mut steps, mut unfed) = (Steps::default(), None);
        for (time, step) in fetched.iter().filter(|(time, _)| time.0 <= time_ms) {
            match *step {
                Step::Listed(shard, serves) => steps.note_row((shard, serves), *time),
                Step::Decided(shard) if !has_feed(shard) => unfed = unfed.into_iter().chain([*time]).min(),
                Step::Decided(shard) => {
                    steps.decided.insert(shard, *time);
                    if Known::Planned <= known(shard) {
                        steps.planned.entry(shard).or_default();
                    }
                }
            }
        }
        match steps.first_partial(|shard| known(shard) == Known::Exists).into_iter().chain(unfed).min() {
            Some(partial) => time_ms = partial.0 - 1,
            None => return time_ms,
        }
    }
}

/// Fails if the shards of `history` may have the writes of two clusters up to `time_ms`.
pub fn ensure_one_writer(storage: &Storage, history: u128, time_ms: i64) -> Result<(), Error> {
    match forks::read_mixed_after(storage, history, time_ms)? {
        Some(after_ms) if after_ms < time_ms => Err(Error::Refused(format!(
            "the primary and a snapshot of it have both archived here after {}",
            Until::Millisecond(after_ms)
        ))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cut(time_ms: i64, steps: &[(i64, Step)], has_feed: bool, known: Known) -> i64 {
        let steps: Vec<_> = steps.iter().map(|(time_ms, step)| (TimeMs(*time_ms), *step)).collect();
        before_partial_splits(time_ms, &steps, |_| has_feed, |_| known)
    }

    #[test]
    fn a_split_in_order_is_cut_anywhere_once_the_child_has_an_archive() {
        let steps = [(10, Step::Listed(1, false)), (20, Step::Decided(1)), (30, Step::Listed(1, true))];
        assert_eq!([15, 25, 35].map(|time_ms| cut(time_ms, &steps, true, Known::Unknown)), [15, 25, 35]);
        assert_eq!([15, 25, 35].map(|time_ms| cut(time_ms, &steps, false, Known::Unknown)), [15, 19, 19]);
    }

    #[test]
    fn no_step_comes_without_the_previous_one_when_the_clocks_differ() {
        let steps = [(30, Step::Listed(1, false)), (20, Step::Decided(1))];
        assert_eq!([25, 35].map(|time_ms| cut(time_ms, &steps, true, Known::Unknown)), [19, 35]);
        assert_eq!(cut(25, &steps[1..], true, Known::Planned), 25);
        let steps = [(10, Step::Listed(1, false)), (30, Step::Decided(1)), (20, Step::Listed(1, true))];
        assert_eq!([25, 35].map(|time_ms| cut(time_ms, &steps, true, Known::Unknown)), [19, 35]);
        assert_eq!(cut(25, &steps[2..], true, Known::Exists), 25);
    }
}
