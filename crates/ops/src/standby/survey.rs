//! Finds out why the archive of a standby does not continue, and loads a newer backup if that helps.
//!
//! | the place has | the standby |
//! |---|---|
//! | a fence | stops |
//! | a backup beyond a damaged or missing chunk, or with a new chain | loads it beside its data, and restarts |
//! | a later backup of another history | stops, because that history may be empty |
//!
//! A stopped standby still looks for its next chunk.

use super::follower::{Follower, Round, problem_of};
use datadir::backup::error::Error;
use datadir::backup::log::{Backup, Chain, fences};
use datadir::backup::standby::load::Base;
use datadir::backup::standby::state::Place;
use service::server::site::StandbyProblem;
use std::time::{Duration, Instant};

/// The archive counts as stalled after so many times `archive-interval`. A follower of the primary takes over after three.
const STALLED_INTERVALS: u32 = 4;
/// The pause between two surveys, which list the place.
const SURVEY_INTERVAL: Duration = Duration::from_secs(3);
/// After a slow one, the pause is this many times as long as it took.
const PAUSE_FACTOR: u32 = 10;

/// A history can seem to reach this far beyond the start of its successor: times are rounded to seconds, and clocks differ.
const HISTORY_OVERLAP_MS: i64 = 2000 + node::clock::TOLERANCE_MS as i64;

/// A shard whose archive does not continue.
#[derive(Clone, Copy)]
pub(super) struct Stuck {
    pub(super) shard: u32,
    /// The second of its chain, and the position up to which that is fetched. `None` if a new shard has no chain.
    pub(super) at: Option<(i64, u64)>,
}

impl Stuck {
    /// Whether a standby that begins at `places` is past it.
    fn is_passed_by(self, places: &[Place]) -> bool {
        let is_later = |place: &Place| {
            self.at.is_none_or(|(begun, end)| {
                // The primary writes a lost chain again with other chunks, so none may start at `end`.
                let is_rewritten = begun == place.begun && place.next < end && end <= place.after;
                (begun, end) < (place.begun, place.next) || is_rewritten
            })
        };
        places.iter().any(|place| place.shard == self.shard && is_later(place))
    }
}

/// What the last survey has found.
#[derive(Default)]
pub(super) struct Survey {
    /// The standby's time, and since when it has been that.
    seen: Option<(Option<i64>, Instant)>,
    due: Option<Instant>,
    problem: Option<StandbyProblem>,
}

impl Follower {
    /// Why the standby does not advance, if so.
    pub(super) fn explain(&mut self, round: Round) -> Option<StandbyProblem> {
        let unmoved = self.survey.seen.filter(|(time_ms, _)| *time_ms == self.applied_ms);
        let (_, since) = *self.survey.seen.insert(unmoved.unwrap_or((self.applied_ms, Instant::now())));
        let is_stalled = self.server.settings.archive_interval() * STALLED_INTERVALS < since.elapsed();
        let is_damaged = round.stuck.iter().any(|stuck| stuck.at.is_some());
        if !is_stalled && !is_damaged {
            self.survey.problem = None;
        } else if self.survey.due.is_none_or(|due| due <= Instant::now()) {
            let begun = Instant::now();
            self.survey.problem = self.survey(round.stuck).unwrap_or_else(|error| Some(problem_of(&error)));
            self.survey.due = Some(Instant::now() + SURVEY_INTERVAL.max(begun.elapsed() * PAUSE_FACTOR));
        }
        self.survey.problem.clone().or_else(|| round.error.as_ref().map(problem_of))
    }

    fn survey(&self, mut stuck: Vec<Stuck>) -> Result<Option<StandbyProblem>, Error> {
        let stopped = |text: &str| Ok(Some(StandbyProblem::Stopped(text.to_owned())));
        if fences::exists(&self.storage, self.state.history)? {
            return stopped(
                "the primary is fenced. If this standby was being promoted, repeat that; otherwise start it empty",
            );
        }
        let backups = Backup::all(&self.storage)?;
        stuck.extend(self.superseded(&backups)?);
        if !stuck.is_empty()
            && let Some(base) = self.newer_base(&stuck)?
        {
            tracing::warn!(backup = base.name, "the archive does not continue; loading a newer backup");
            let address = self.server.node.cluster.as_ref().map(|cluster| cluster.members().list()[0].address.clone());
            base.load(&self.storage, &self.data_dir, &address.unwrap_or_default())?;
            tracing::info!("restarting with the newer backup");
            self.server.process.restart();
            return Ok(Some(StandbyProblem::Interrupted("it restarts with a newer backup".to_owned())));
        }
        match self.later_history(&backups) {
            Some(history) => stopped(&format!(
                "the primary has begun the history {history:032x}, which may be empty. Promote this standby with --force to keep its data, or start \
                 it empty to follow that history"
            )),
            None => Ok(None),
        }
    }

    /// Another history, if that has the newest backup and the standby has not come that far.
    pub(super) fn later_history(&self, backups: &[Backup]) -> Option<u128> {
        let newest =
            backups.last().filter(|newest| self.applied_ms < Some(newest.taken * 1000 + HISTORY_OVERLAP_MS))?;
        newest.head.map(|head| head.stream).filter(|stream| *stream != self.state.history)
    }

    /// The shards for which the primary has begun a later chain.
    pub(super) fn superseded(&self, backups: &[Backup]) -> Result<Vec<Stuck>, Error> {
        let own = backups.iter().rfind(|backup| backup.head.is_some_and(|head| head.stream == self.state.history));
        let mut stuck = Vec::new();
        for feed in &self.feeds {
            let Place { shard, stream, begun, .. } = feed.place;
            // A rescued shard has a new stream.
            let stream = own.and_then(|backup| backup.shards.get(&shard)).map_or(stream, |head| head.stream);
            if Chain::list(&self.storage, shard)?.iter().any(|chain| chain.stream == stream && begun < chain.begun) {
                stuck.push(Stuck { shard, at: Some((begun, feed.end())) });
            }
        }
        Ok(stuck)
    }

    pub(super) fn newer_base(&self, stuck: &[Stuck]) -> Result<Option<Base>, Error> {
        match Base::find(&self.storage, Some(self.state.history), &self.data_dir) {
            Ok(base) => Ok(stuck.iter().any(|stuck| stuck.is_passed_by(&base.state.places)).then_some(base)),
            Err(Error::Refused(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_helps_unless_it_needs_the_chunk_that_is_missing() {
        let stuck = Stuck { shard: 2, at: Some((7, 50)) };
        let helps = |begun, next, after| {
            let share = keyspace::Share::NONE;
            stuck.is_passed_by(&[Place { shard: 2, stream: 1, begun, after, next, done_count: 0, share }])
        };
        assert!(helps(7, 60, 65) && helps(8, 10, 10) && helps(7, 10, 55));
        assert!(!helps(7, 50, 55) && !helps(7, 10, 45) && !helps(6, 10, 55));
    }
}
