//! One round of a standby.
//!
//! ```text
//! fetch each shard ─► choose the cut ─► store it ─► apply shard by shard ─► wait for the disk ─► users and functions
//! ```
//! The stored places are those of the previous round. After a crash, the last cut is applied again, and the versions tell which
//! records the shards have.
//!
//! Invariant: at any other time, a record that a shard seems to have means that it has diverged. The standby then stops.

use super::survey::{Stuck, Survey};
use datadir::backup::error::{At, Error};
use datadir::backup::log::splits::decided_child;
use datadir::backup::standby::cut::{self, Known};
use datadir::backup::standby::feed::{Feed, Step};
use datadir::backup::standby::split::create_child;
use datadir::backup::standby::state::{Phase, Place, State};
use datadir::backup::storage::Storage;
use datadir::layout::dir_of;
use journal::Position;
use keyspace::LIBRARY_PARTITION;
use node::cluster::standby::Importer;
use node::{Node, OpenError};
use service::Server;
use service::server::site::StandbyProblem;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use values::databases::LIBRARY_DB;

/// How often a round looks whether a replica serves.
const SERVING_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// After this time it reports that one does not.
const SERVING_WAIT_MAX: Duration = Duration::from_mins(1);

/// The state of a standby's thread.
pub(super) struct Follower {
    pub(super) server: Arc<Server>,
    pub(super) storage: Storage,
    /// As it is stored, but for the places.
    pub(super) state: State,
    /// One for each shard, ascending. So a parent comes before its children.
    pub(super) feeds: Vec<Feed>,
    pub(super) data_dir: PathBuf,
    pub(super) survey: Survey,
    /// The last cut that is wholly applied. `None` until the stored one is.
    pub(super) applied_ms: Option<i64>,
    /// Where the feeds ended then.
    applied_ends: Vec<u64>,
    runtime: Handle,
}

/// The versions of the function libraries.
fn library_versions(node: &Node) -> Vec<u64> {
    let mut versions = Vec::new();
    node.keyspace.lock(LIBRARY_PARTITION).index(LIBRARY_DB).each(|entry| versions.push(entry.version().0));
    versions
}

/// Waits until the records of a node are durable up to `end`.
pub(super) fn make_durable(node: &Node, end: Position, runtime: &Handle) -> Result<(), Error> {
    if node.cluster.is_none() {
        return node.journal.sync().map_err(|error| OpenError::from(error).into());
    }
    let settled = runtime.block_on(node.settle(node.leader_epoch(), end));
    settled.map(drop).map_err(|error| Error::Refused(error.to_string()))
}

impl Follower {
    pub(super) fn open(
        server: Arc<Server>,
        storage: Storage,
        state: State,
        runtime: Handle,
    ) -> Result<Follower, Error> {
        let data_dir = server.settings.data_dir();
        let feeds = state.places.iter().map(|place| Feed::open(&data_dir, *place)).collect::<Result<_, _>>()?;
        server.process.site.progress.lock().time_ms = state.time_ms;
        let (survey, applied_ends) = (Survey::default(), Vec::new());
        Ok(Follower { server, storage, state, feeds, data_dir, survey, applied_ms: None, applied_ends, runtime })
    }

    pub(super) fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Does what is due, and publishes the result. Returns whether more can be done at once.
    pub(super) fn turn(&mut self) -> bool {
        let (problem, is_behind) = if self.state.phase == Phase::Promoting {
            (self.complete_promotion().err().map(|error| problem_of(&error)), false)
        } else {
            let round = self.round();
            let is_behind = round.is_behind && round.error.is_none();
            (self.explain(round), is_behind)
        };
        let mut progress = self.server.process.site.progress.lock();
        match &problem {
            _ if progress.problem == problem => {}
            Some(problem @ StandbyProblem::Stopped(_)) => {
                tracing::error!("the standby has stopped: {}", problem.text());
            }
            Some(_) if progress.problem.is_some() => {}
            Some(problem) => tracing::warn!("the standby is interrupted; will retry: {}", problem.text()),
            None => tracing::info!("the standby continues"),
        }
        progress.problem = problem;
        is_behind
    }

    /// Fetches what it can, and applies the latest cut.
    pub(super) fn round(&mut self) -> Round {
        let mut round = Round::default();
        let (mut index, time_ms) = (0, self.applied_ms.unwrap_or(self.state.time_ms));
        while let Some(feed) = self.feeds.get_mut(index) {
            let fetched = feed.fetch(&self.storage, time_ms);
            round.is_behind |= feed.is_behind;
            if matches!(fetched, Err(Error::Damaged(_))) {
                round.stuck.push(Stuck { shard: feed.place.shard, at: Some((feed.place.begun, feed.end())) });
            }
            let found = self.add_children(index, &mut round.stuck);
            round.error = round.error.or(fetched.and(found).err());
            index += 1;
        }
        let before = (self.applied_ms, self.applied_ends.clone());
        if let Err(error) = self.apply_latest() {
            round.error = Some(error);
        }
        round.is_behind &= before != (self.applied_ms, self.applied_ends.clone());
        round
    }

    /// Adds a feed for each shard that is split off the one at `index`, as soon as it has an archive.
    fn add_children(&mut self, index: usize, stuck: &mut Vec<Stuck>) -> Result<(), Error> {
        for (_, step) in self.feeds[index].steps.clone() {
            let Step::Decided(shard) = step else { continue };
            let Err(at) = self.feeds.binary_search_by_key(&shard, |feed| feed.place.shard) else { continue };
            match Feed::find_origin(&self.storage, shard, self.state.history)? {
                Some(place) => self.feeds.insert(at, Feed::open(&self.data_dir, place)?),
                None => stuck.push(Stuck { shard, at: None }),
            }
        }
        Ok(())
    }

    fn has_shard(&self, shard: u32) -> bool {
        shard == 0 || dir_of(&self.data_dir, shard).exists()
    }

    /// The latest cut among the fetched chunks.
    fn latest_cut(&self) -> i64 {
        if let [only] = &self.feeds[..]
            && !only.steps.iter().any(|(_, step)| matches!(step, Step::Decided(_)))
        {
            return only.covered_ms.max(only.latest_ms);
        }
        let map = self.server.shards().map();
        cut::latest(&self.feeds, |shard| match shard {
            _ if self.has_shard(shard) => Known::Exists,
            _ if map.pending.contains_key(&shard) => Known::Planned,
            _ => Known::Unknown,
        })
    }

    fn apply_latest(&mut self) -> Result<(), Error> {
        // The stored cut first, which needs no archive.
        if self.applied_ms.is_none_or(|applied_ms| applied_ms < self.state.time_ms) {
            self.apply_cut(self.state.time_ms)?;
        }
        let time_ms = self.latest_cut().max(self.applied_ms.unwrap_or(i64::MIN));
        if time_ms < self.state.first_ms || (self.applied_ms == Some(time_ms) && self.applied_ends == self.ends()) {
            return Ok(());
        }
        if self.feeds.iter().any(|feed| feed.has_work(time_ms)) {
            if 1 < self.feeds.len() {
                cut::ensure_one_writer(&self.storage, self.state.history, time_ms)?;
            }
            self.store(Phase::Following, time_ms)?;
        }
        self.apply_cut(time_ms)
    }

    fn ends(&self) -> Vec<u64> {
        self.feeds.iter().map(Feed::end).collect()
    }

    /// Writes the file `STANDBY`. All that is applied must be durable.
    pub(super) fn store(&mut self, phase: Phase, time_ms: i64) -> Result<(), Error> {
        let places = self.feeds.iter().map(|feed| feed.place).collect();
        let state = State { phase, time_ms, places, ..self.state };
        state.write(&self.data_dir)?;
        self.state = state;
        if let Err(error) = self.feeds.iter_mut().try_for_each(Feed::remove_applied) {
            tracing::debug!(%error, "cannot remove the applied chunks; will retry");
        }
        Ok(())
    }

    /// Applies all shards up to `time_ms`, durably.
    fn apply_cut(&mut self, time_ms: i64) -> Result<(), Error> {
        for index in (0..self.feeds.len()).filter(|_| self.state.first_ms <= time_ms).collect::<Vec<_>>() {
            if self.has_shard(self.feeds[index].place.shard) {
                self.apply_shard(index, time_ms)?;
            }
        }
        (self.applied_ms, self.applied_ends) = (Some(time_ms), self.ends());
        let covered_ms = self.feeds.iter().map(|feed| feed.covered_ms).fold(time_ms, i64::min);
        let mut progress = self.server.process.site.progress.lock();
        progress.time_ms = progress.time_ms.max(covered_ms);
        Ok(())
    }

    fn apply_shard(&mut self, index: usize, time_ms: i64) -> Result<(), Error> {
        let places: Vec<Place> = self.feeds.iter().map(|feed| feed.place).collect();
        let (shard, may_repeat) = (places[index].shard, self.applied_ms.is_none());
        let replica = self.serving(shard)?;
        let (main, node, data_dir, runtime) = (&self.server, &replica.node, &self.data_dir, &self.runtime);
        let mut importer = Importer::new(node);
        if self.feeds[index].has_work(time_ms) {
            let libraries = library_versions(node);
            let applied = self.feeds[index].apply(time_ms, data_dir, |batch, features| {
                if main.process.is_stopping() {
                    return Err(Error::Refused("the server is stopping".to_owned()));
                }
                main.node.adopt_features(features).at(data_dir)?;
                let child = decided_child(&batch.head, batch.body);
                if let Some(child) = child.filter(|child| !dir_of(data_dir, *child).exists()) {
                    let place =
                        places.iter().find(|place| place.shard == child).expect("a cut has no split without a feed");
                    make_durable(node, importer.end, runtime)?;
                    create_child(data_dir, (shard, node), *place, batch)?;
                    tracing::info!(shard, child, "repeated a split of the primary");
                    main.shards().wake.notify_one();
                }
                if !importer.import(batch.head, batch.body).map_err(OpenError::from)? && !may_repeat {
                    return Err(Error::Diverged);
                }
                child.inspect(|_| replica.note_share_change(false));
                Ok(())
            });
            if libraries != library_versions(node) {
                replica.read_libraries();
            }
            applied?;
        }
        // Also for the records of an earlier attempt.
        make_durable(node, importer.end, runtime)?;
        if shard == 0 {
            main.accept_applied_rows().map_err(|error| Error::Refused(error.to_string()))?;
        }
        Ok(())
    }

    /// The server of a shard, once it has loaded its data.
    pub(super) fn serving(&self, shard: u32) -> Result<Arc<Server>, Error> {
        let begun = Instant::now();
        while begun.elapsed() < SERVING_WAIT_MAX && !self.server.process.is_stopping() {
            match self.server.shards().server_of(shard).filter(|server| !server.must_forward()) {
                Some(server) => return Ok(server),
                None => std::thread::sleep(SERVING_POLL_INTERVAL),
            }
        }
        Err(Error::Refused(format!("shard {shard} is not loaded yet")))
    }

    /// The servers of all shards, those of the parents first.
    pub(super) fn all_serving(&self) -> Result<Vec<Arc<Server>>, Error> {
        let shards = self.feeds.iter().map(|feed| feed.place.shard);
        shards.filter(|shard| self.has_shard(*shard)).map(|shard| self.serving(shard)).collect()
    }
}

/// What a round has met.
#[derive(Default)]
pub(super) struct Round {
    /// The archive has more than the round could take.
    pub(super) is_behind: bool,
    /// The shards that need a newer backup, unless their archive arrives.
    pub(super) stuck: Vec<Stuck>,
    pub(super) error: Option<Error>,
}

/// Whether another attempt may help.
pub(super) fn problem_of(error: &Error) -> StandbyProblem {
    let text = error.to_string().replace(char::is_control, " ");
    match error {
        Error::Diverged => StandbyProblem::Stopped(
            "its data differs from the primary's; start it with an empty data directory".to_owned(),
        ),
        Error::Damaged(_) => StandbyProblem::Stopped(format!("{text}; it continues after the next backup")),
        Error::Open(OpenError::Features { .. } | OpenError::Format { .. }) => {
            StandbyProblem::Stopped("the primary runs a later release; upgrade the standby".to_owned())
        }
        Error::Refused(_) | Error::Io { .. } | Error::Open(_) => StandbyProblem::Interrupted(text),
    }
}
