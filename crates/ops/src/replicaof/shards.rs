//! Writes to the databases that have left shard 0 (ADR 0079).
//!
//! Each write is a transaction over shard 0 and the shards of its keys. Shard 0 decides it, and stores the position in the same record.
//!
//! Invariant: shard 0 commits such a transaction only for the current link of its own process. So a deposed leader writes nothing.

use super::link::{POLL_INTERVAL, PrimaryConnection, Stop};
use base::{DB_COUNT, DbId};
use commands::groups::table;
use datadir::replicaof::StreamPosition;
use engine::Group;
use engine::run::Resolved;
use service::executor::{CallError, ErrorCode, Executor};
use std::time::Duration;
use wire::args::{Args, Ranges};
use wire::reply::Protocol;
use wire::value::Value;

/// Pause before a write is repeated for the first time. Usually a shard is only spilling.
const FIRST_PAUSE: Duration = Duration::from_millis(2);

/// Whether a shard may accept later what it has refused with this error.
pub(super) fn is_transient(error: &str) -> bool {
    use ErrorCode::{Busy, ClusterDown, Misconf, NoReplicas, Oom, TryAgain};
    matches!(ErrorCode::of(error.as_bytes()), Busy | ClusterDown | Misconf | NoReplicas | Oom | TryAgain)
}

/// Whether a detached or spread database has keys.
pub(super) async fn has_keys(server: &std::sync::Arc<service::Server>) -> Result<bool, String> {
    for db in detached(server) {
        match Executor::for_primary(server, db).query(&[b"DBSIZE"]).await {
            Ok(count) if count.integer() == 0 => {}
            Ok(_) => return Ok(true),
            Err(CallError::Reply(error)) => return Err(error.to_string()),
            Err(CallError::Ended(_)) => {
                return Err(format!("TRYAGAIN the keys of database {} cannot be counted", db.0));
            }
        }
    }
    Ok(false)
}

fn detached(server: &service::Server) -> impl Iterator<Item = DbId> + use<> {
    let kinds = server.database_kinds();
    (0..DB_COUNT as u8).map(DbId).filter(move |db| kinds.is_detached(*db))
}

impl PrimaryConnection<'_> {
    /// Repeats a request until the shards have a leader and room for it. The inner error is any other one.
    fn insist<T>(
        &self,
        db: DbId,
        request: impl AsyncFn(&mut Executor) -> Result<T, CallError>,
    ) -> Result<Result<T, String>, Stop> {
        let (mut pause, mut was_paused) = (FIRST_PAUSE, false);
        let result = loop {
            self.ensure_current()?;
            match self.request(request(&mut Executor::for_primary(self.server, db)))? {
                Ok(value) => break Ok(value),
                Err(CallError::Ended(_)) => return Err(Stop::Broken("a shard has lost its leader".to_owned())),
                Err(CallError::Reply(error)) if !is_transient(&error.to_string()) => break Err(error.to_string()),
                Err(CallError::Reply(error)) if pause == POLL_INTERVAL => {
                    was_paused = true;
                    self.report(|progress| progress.set_error(&format!("paused, because a shard replies: {error}")));
                }
                Err(CallError::Reply(_)) => {}
            }
            self.pause(Some(pause));
            pause = POLL_INTERVAL.min(2 * pause);
        };
        if was_paused {
            self.report_continued();
        }
        Ok(result)
    }

    /// Commits commands or effects in a detached or spread database, together with `position` if there is one. The inner error means
    /// that nothing has changed.
    pub(super) fn write_to_shards(
        &self,
        db: DbId,
        (commands, effects): (&[(Resolved, Args<'_>)], &[u8]),
        position: Option<StreamPosition>,
        is_exact: bool,
    ) -> Result<Result<(), String>, Stop> {
        self.announce(position);
        let written = self.insist(db, async |executor| executor.run_replicated(commands, effects, is_exact).await);
        self.report(|progress| progress.applied = None);
        written
    }

    /// Stores keys of a snapshot.
    pub(super) fn load_into_shards(&self, db: DbId, effects: &[u8]) -> Result<(), Stop> {
        let refused = |error| Stop::Failed(format!("the keys of database {} cannot be stored: {error}", db.0));
        if effects.is_empty() {
            Ok(())
        } else {
            self.write_to_shards(db, (&[], effects), None, false)?.map_err(refused)
        }
    }

    /// Runs a command that only reads. The reply is in RESP2, like those of the primary.
    pub(super) fn query(&self, db: DbId, args: &[&[u8]]) -> Result<Result<Value, String>, Stop> {
        self.insist(db, async |executor| {
            executor.session().protocol = Protocol::Resp2;
            executor.query(args).await
        })
    }

    /// Runs FLUSHALL or a change of functions in all shards but 0. A second run does no harm: the error of a function is ignored.
    pub(super) fn run_in_other_shards(&self, resolved: Resolved, args: Args<'_>) -> Result<(), Stop> {
        let mut flush = Ranges::new();
        flush.begin_own();
        flush.add(b"FLUSHDB");
        let is_flush = resolved.spec.group != Group::Scripting;
        let commands = [if is_flush { (Resolved::of(table(), "flushdb"), flush.args(&[])) } else { (resolved, args) }];
        for db in detached(self.server) {
            let refused =
                |error| Stop::Failed(format!("'{}' fails in database {}: {error}", resolved.full_name(), db.0));
            self.write_to_shards(db, (&commands, &[]), None, false)?.map_err(refused)?;
        }
        Ok(())
    }
}
