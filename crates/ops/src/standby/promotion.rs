//! PROMOTE makes a standby the primary.
//!
//! ```text
//! apply ─► write the fence ─► apply the last cut ─► record its time ─► "promoting" ─► raise the versions ─► "promoted" ─► serve
//! ```
//! The standby has had its own IDs since it was loaded, and is the only member of its cluster. So it begins a history of its own.
//!
//! Invariant: before "promoting" is stored, a crash leaves a standby. After it, the next start completes the promotion.

use super::follower::{Follower, make_durable};
use super::survey::Stuck;
use base::TimeMs;
use datadir::backup::error::Error;
use datadir::backup::log::{Backup, fences};
use datadir::backup::standby::SPOOL_DIR;
use datadir::backup::standby::state::Phase;
use datadir::backup::{raised_version, remove_dir_if_exists};
use engine::role::SiteRole;
use jiff::Timestamp;
use node::OpenError;
use node::cluster::standby::Importer;
use node::manifest::Features;
use wire::reply::Reply;

/// The result of a promotion.
#[derive(Default)]
pub(super) struct Promoted {
    /// It has all writes that were acknowledged up to this time.
    pub(super) time_ms: i64,
    /// The later batches that were archived, as far as it has fetched them.
    pub(super) left_count: usize,
    /// What FORCE has overridden.
    pub(super) warnings: Vec<String>,
}

fn text_of(time_ms: i64) -> String {
    format!("{:.3}", Timestamp::from_millisecond(time_ms).unwrap_or(Timestamp::MAX))
}

impl Promoted {
    pub(super) fn write_reply(&self, reply: &mut Reply<'_>) {
        reply.map(3);
        reply.bulk(b"time");
        reply.bulk(text_of(self.time_ms).as_bytes());
        reply.bulk(b"batches-left-out");
        reply.count(self.left_count);
        reply.bulk(b"warnings");
        reply.array(self.warnings.len());
        self.warnings.iter().for_each(|warning| reply.bulk(warning.as_bytes()));
    }
}

impl Follower {
    pub(super) fn promote(&mut self, is_forced: bool) -> Result<Promoted, Error> {
        if self.server.process.wants_restart() {
            return Err(Error::Refused("the standby restarts with a newer backup; try again".to_owned()));
        }
        let mut warnings = Vec::new();
        let mut require = |what: &str, result: Result<(), Error>| match result {
            Err(error) if !is_forced => {
                Err(Error::Refused(format!("{what}: {error}. To promote it nevertheless, add FORCE")))
            }
            Err(error) => {
                warnings.push(format!("{what}: {error}"));
                Ok(())
            }
            Ok(()) => Ok(()),
        };
        if self.state.phase == Phase::Following {
            // The fence cannot be taken back, so the likely refusals come before it.
            let caught_up = self.catch_up().and_then(|stuck| self.ensure_newest_chains(&stuck));
            let has_caught_up = caught_up.is_ok();
            require("the standby may lack archived writes", caught_up)?;
            if has_caught_up && !self.feeds[0].features.has(Features::FENCES) {
                let why = "it runs an earlier release, or `larder cluster upgrade` was not run".to_owned();
                require("the primary ignores the fence", Err(Error::Refused(why)))?;
            }
            if has_caught_up {
                require("the primary is not fenced", self.ensure_same_history())?;
            }
            let fenced = self.write_fence();
            let is_fenced = fenced.is_ok();
            require("the primary is not fenced", fenced)?;
            if is_fenced && has_caught_up {
                require("the standby may lack archived writes", self.catch_up().map(drop))?;
            }
            let time_ms = self.applied_ms.filter(|applied_ms| self.state.time_ms <= *applied_ms);
            let time_ms = time_ms.ok_or_else(|| {
                Error::Refused("the standby cannot apply the writes that it has fetched; see its log".to_owned())
            })?;
            if is_fenced {
                require(
                    "the end of the history is not recorded",
                    fences::write_end(&self.storage, self.state.history, time_ms),
                )?;
            }
            self.store(Phase::Promoting, time_ms)?;
        }
        let left_count = self.feeds.iter().map(datadir::backup::standby::feed::Feed::waiting_count).sum();
        self.complete_promotion()?;
        for warning in &warnings {
            tracing::warn!("{warning}");
        }
        Ok(Promoted { time_ms: self.state.time_ms, left_count, warnings })
    }

    /// Applies all that is archived. Returns the new shards that have no archive.
    fn catch_up(&mut self) -> Result<Vec<Stuck>, Error> {
        loop {
            let round = self.round();
            if round.error.is_some() || !round.is_behind {
                return round.error.map_or(Ok(round.stuck), Err);
            }
        }
    }

    fn ensure_same_history(&self) -> Result<(), Error> {
        let later = self.later_history(&Backup::all(&self.storage)?);
        later.map_or(Ok(()), |history| Err(Error::Refused(format!("it has begun the history {history:032x}"))))
    }

    fn ensure_newest_chains(&self, stuck: &[Stuck]) -> Result<(), Error> {
        let is_passed = !stuck.is_empty() && self.newer_base(stuck)?.is_some();
        if !is_passed && self.superseded(&Backup::all(&self.storage)?)?.is_empty() {
            return Ok(());
        }
        Err(Error::Refused("the archive continues from a newer backup, which the standby has yet to load".to_owned()))
    }

    fn write_fence(&self) -> Result<(), Error> {
        if fences::write(&self.storage, self.state.history, u128::from_be_bytes(self.server.site_id()))? {
            return Ok(());
        }
        Err(Error::Refused("another standby has taken over from it".to_owned()))
    }

    /// The steps after "promoting".
    pub(super) fn complete_promotion(&mut self) -> Result<(), Error> {
        let (servers, time_ms) = (self.all_serving()?, self.state.time_ms);
        for server in &servers {
            let (node, mut importer) = (&server.node, Importer::new(&server.node));
            let highest = node.keyspace.ids().map(|id| node.keyspace.lock(id).version()).max().unwrap_or_default();
            let least = raised_version(highest, TimeMs(time_ms), node.clock.report().system);
            importer.raise_versions(least).map_err(OpenError::from)?;
            make_durable(node, importer.end, self.runtime())?;
        }
        self.store(Phase::Promoted, time_ms)?;
        // Writes are refused until the role changes.
        servers.iter().rev().for_each(|server| server.node.end_standby());
        if let Err(problem) = crate::replicaof::restore(&self.server) {
            tracing::error!("{problem}");
        }
        self.server.change_site_role(&[SiteRole::Standby], SiteRole::Primary);
        let _runtime = self.runtime().enter();
        for server in &servers {
            server.notify_leader();
        }
        tracing::warn!("promoted: this server is the primary, with all writes up to {}", text_of(time_ms));
        if let Err(error) = remove_dir_if_exists(&self.data_dir.join(SPOOL_DIR)) {
            tracing::warn!(%error, "cannot remove the chunks of the former primary");
        }
        Ok(())
    }
}
