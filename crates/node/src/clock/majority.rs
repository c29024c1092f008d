//! Chooses the time that a member trusts, given the clocks of the voters.
//!
//! Deliberately not here: exchanging the clocks (`cluster::membership::clock`).

use super::{Report, TOLERANCE_MS};
use base::TimeMs;

/// The time to trust, or `None` to keep the present one. `voters` has the reports of the voters that have answered,
/// including `own` if this member votes. All reports describe the same moment.
pub fn agreed_time(own: &Report, voters: &[Report], voter_count: usize) -> Option<TimeMs> {
    if voter_count == 1 {
        // One system clock is not a majority: a sole voter waits before it adopts a step, and learners follow it.
        return voters.first()?.trusted;
    }
    let mut clocks: Vec<TimeMs> = voters.iter().map(|voter| voter.system).collect();
    clocks.sort_unstable();
    let median = *clocks.get(clocks.len().checked_sub(1)? / 2)?;
    if voter_count / 2 < clocks.iter().filter(|clock| clock.0.abs_diff(median.0) <= TOLERANCE_MS).count() {
        return Some(median);
    }
    // A member that has just started takes the time of one that has kept running.
    voters.iter().filter_map(|voter| voter.trusted).min().filter(|_| own.trusted.is_none())
}

/// The time for a member that has just started, if a majority has answered but [`agreed_time`] finds no time. It is the
/// earliest clock that is not behind the journal, because the server time can never be set back.
pub fn initial_time(own: &Report, voters: &[Report], voter_count: usize) -> Option<TimeMs> {
    if own.trusted.is_some() || voters.len() <= voter_count / 2 {
        return None;
    }
    let clocks = || voters.iter().map(|voter| voter.system);
    let earliest = own.time.0.saturating_sub_unsigned(TOLERANCE_MS);
    clocks().filter(|clock| earliest <= clock.0).min().or_else(|| clocks().max())
}
