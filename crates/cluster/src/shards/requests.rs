//! CLUSTER DETACH, CLUSTER SPREAD and the setting `spread`: checks a goal and commits it. The controller does the rest.
//!
//! During a trial, the leader of a database counts the commands that would be refused. A new leader counts from zero.

use super::ShardManager;
use super::controller::edit_map;
use super::notifications::{NotificationError, ensure_not_notified};
use base::{DB_COUNT, DbId};
use config::{SettingId, Settings};
use engine::Host;
use engine::role::Role;
use engine::shards::{Goal, Mode, ShardRequest, TrialCount};
use net::tasks::run_blocking;
use node::cluster::LeaderEpoch;
use node::manifest::Features;
use parking_lot::Mutex;
use service::Server;
use service::catalog::CatalogError;
use service::executor::{ErrorReply, Executor};
use service::hooks::ReachError;
use service::shards::databases::Topic;
use sharding::ShardMap;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

const SPREAD: SettingId = SettingId::of("spread");
/// Longest wait for the first count of a trial.
const TRIAL_START_MAX: Duration = Duration::from_secs(5);

/// The counts of the trials of the databases that this node leads.
#[derive(Default)]
pub(super) struct TrialCounts(Mutex<BTreeMap<DbId, Counting>>);

struct Counting {
    of: (Goal, LeaderEpoch),
    begun: Instant,
    count: TrialCount,
}

impl TrialCounts {
    pub(super) fn count(&self, db: DbId, error: &engine::Error) {
        if let Some(Counting { count, .. }) = self.0.lock().get_mut(&db) {
            count.refused_count += 1;
            error.reply().clone_into(&mut count.last_error);
        }
    }

    pub(super) fn count_reordered(&self, db: DbId) {
        self.0.lock().entry(db).and_modify(|counting| counting.count.reordered_count += 1);
    }

    /// Begins and ends counting as the map and the leaders have changed, and returns the counts.
    pub(super) fn report(&self, map: &ShardMap, servers: &[&Arc<Server>]) -> Vec<(DbId, TrialCount)> {
        let wanted = |db: &DbId| {
            let leads = |server: &&&Arc<Server>| {
                let keyspace = &server.node.keyspace;
                server.node.leader_epoch().leads()
                    && keyspace.share().has_db(*db)
                    && keyspace.trials() == map.trial_bits()
            };
            Some((*map.trials.get(db)?, servers.iter().find(leads)?.node.leader_epoch()))
        };
        let mut counts = self.0.lock();
        counts.retain(|db, counting| wanted(db) == Some(counting.of));
        for (db, of) in map.trials.keys().filter_map(|db| Some((*db, wanted(db)?))) {
            counts.entry(db).or_insert_with(|| Counting { of, begun: Instant::now(), count: TrialCount::default() });
        }
        let timed =
            |counting: &Counting| TrialCount { seconds: counting.begun.elapsed().as_secs(), ..counting.count.clone() };
        counts.iter().map(|(db, counting)| (*db, timed(counting))).collect()
    }
}

impl ShardManager {
    /// The count that the leader of a database has reported last.
    pub(super) fn trial_count(&self, db: DbId) -> Option<TrialCount> {
        let (leader, reports) = (self.leader_of(self.map().locate(db, 0))?, self.reports.read());
        reports.of(leader)?.trials.iter().find(|(tried, _)| *tried == db).map(|(_, count)| count.clone())
    }
}

/// Why the setting `spread` is refused.
#[derive(Debug)]
pub enum SettingError {
    /// This value is not a list of databases.
    Invalid(String),
    /// It names a database, but this is a single node.
    NoCluster,
}

impl fmt::Display for SettingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SettingError::Invalid(text) => {
                write!(f, "`spread` takes numbers of databases from 0 to 15, separated by commas, not `{text}`")
            }
            SettingError::NoCluster => {
                f.write_str("`spread` needs a cluster; set `cluster-port`, `cluster-peers` or `join`")
            }
        }
    }
}

impl std::error::Error for SettingError {}

/// One bit for each database in the setting `spread`.
fn configured_dbs(settings: &Settings) -> Result<u16, SettingError> {
    let text = settings.text(SPREAD);
    let bit = |word: &str| word.parse().ok().filter(|db: &usize| *db < DB_COUNT).map(|db| 1 << db);
    let words = text.split([',', ' ']).filter(|word| !word.is_empty());
    let dbs = words.map(bit).try_fold(0, |dbs, db| Some(dbs | db?));
    dbs.ok_or(SettingError::Invalid(text))
}

/// Checks the setting `spread`.
pub fn check_settings(settings: &Settings, is_member: bool) -> Result<(), SettingError> {
    if configured_dbs(settings)? != 0 && !is_member {
        return Err(SettingError::NoCluster);
    }
    Ok(())
}

/// Notes which databases of the setting `spread` are empty. A new leader calls this before any command runs.
pub(crate) fn note_empty_databases(server: &Server) {
    let wanted = configured_dbs(&server.settings).unwrap_or(0) & server.node.keyspace.share().dbs;
    if wanted == 0 {
        return;
    }
    let (figures, goals) = (server.node.keyspace.stats(server.now()), &server.shards().map().goals);
    let mut empty = 0;
    for db in (0..DB_COUNT as u8).filter(|db| wanted >> db & 1 == 1 && !goals.contains_key(&DbId(*db))) {
        if figures.dbs[usize::from(db)].key_count == 0 {
            empty |= 1 << db;
        } else {
            tracing::warn!("`spread` names database {db}, but it has keys; run `larder cluster spread {db}`");
        }
    }
    ShardManager::of(server).initial_dbs.store(empty, Ordering::Relaxed);
}

/// Commits the goals of the setting `spread`.
pub(super) async fn apply_setting(server: &Arc<Server>) {
    let dbs = ShardManager::of(server).initial_dbs.swap(0, Ordering::Relaxed);
    for db in (0..DB_COUNT as u8).filter(|db| dbs >> db & 1 == 1).map(DbId) {
        if !server.shards().map().goals.contains_key(&db)
            && let Err(error) = request(server, ShardRequest { db, goal: Goal::Spread(0), mode: Mode::Forced }).await
        {
            tracing::error!(db = db.0, %error, "cannot spread a database that `spread` names");
        }
    }
}

/// Why a database does not get a goal. `Display` is the error reply.
#[derive(Debug)]
pub(crate) enum GoalError {
    NeedsFeature,
    FollowsPrimary,
    OnePartition,
    AlreadySpread(DbId),
    /// It has this many shards, which is more than the goal.
    HasMoreShards(DbId, u16),
    NeedsNoTrial(DbId),
    /// It has keys, and no trial covers the goal.
    Untried(DbId, Goal),
    TrialFailed(DbId, Goal, TrialCount),
    /// A protocol has refused it, on this node or on the database's leader.
    Protocol(ErrorReply),
    Notification(NotificationError),
    /// That leader was not asked, or has not answered.
    Unreachable(ReachError),
    Catalog(CatalogError),
}

impl fmt::Display for GoalError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            GoalError::NeedsFeature => {
                f.write_str("ERR shards need the feature `shards`; run `larder cluster upgrade` first")
            }
            GoalError::FollowsPrimary => {
                f.write_str("ERR this cluster follows a Redis primary; run `larder cluster upgrade` first")
            }
            GoalError::OnePartition => f.write_str("ERR a spread database needs at least two `partitions`"),
            GoalError::AlreadySpread(DbId(db)) => write!(f, "ERR database {db} is spread, and shards never join again"),
            GoalError::HasMoreShards(DbId(db), count) => {
                write!(f, "ERR database {db} has {count} shards already, and shards never join again")
            }
            GoalError::NeedsNoTrial(DbId(db)) => {
                write!(f, "ERR database {db} needs no trial: it has this goal already")
            }
            GoalError::Untried(DbId(db), goal) => write!(
                f,
                "ERR database {db} has keys, and some commands of its clients may be refused afterwards. Count them with \
                 `larder cluster {} {db} --try`, or add --force",
                verb(*goal)
            ),
            GoalError::TrialFailed(DbId(db), goal, TrialCount { refused_count, seconds, last_error, .. }) => write!(
                f,
                "ERR in {seconds} seconds, {refused_count} commands would have been refused, the last one with \"{last_error}\". \
                 Change the application and begin a new trial, or run `larder cluster {} {db} --force`",
                verb(*goal)
            ),
            GoalError::Protocol(error) => error.fmt(f),
            GoalError::Notification(error) => error.fmt(f),
            GoalError::Unreachable(source) => write!(f, "TRYAGAIN {source}"),
            GoalError::Catalog(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for GoalError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            GoalError::Unreachable(source) => Some(source),
            _ => None,
        }
    }
}

/// The subcommand of `larder cluster` that sets a goal.
fn verb(goal: Goal) -> &'static str {
    if goal == Goal::Detached { "detach" } else { "spread" }
}

/// Carries out CLUSTER DETACH or CLUSTER SPREAD at the leader of shard 0.
pub(crate) async fn request(
    server: &Arc<Server>,
    ShardRequest { db, goal, mode }: ShardRequest,
) -> Result<(), GoalError> {
    if !server.node.features.is_enabled(Features::SHARDS) {
        return Err(GoalError::NeedsFeature);
    }
    let map = server.shards().map();
    let present = match (map.kinds().is_detached(db), map.kinds().is_spread(db)) {
        (false, _) => None,
        (true, false) => Some(Goal::Detached),
        (true, true) => Some(Goal::Spread(map.of_database(db).count() as u16)),
    };
    if mode == Mode::Cancel {
        let withdraw = |map: &mut ShardMap| {
            map.trials.remove(&db);
            map.goals.remove(&db);
            map.goals.extend(present.map(|goal| (db, goal)));
        };
        return edit_map(server, withdraw).await.map_err(GoalError::Catalog);
    }
    let accepted = map.goals.get(&db).copied().or(present);
    let is_new = match (accepted, present, goal) {
        (Some(Goal::Spread(_)), _, Goal::Detached) => {
            return Err(GoalError::AlreadySpread(db));
        }
        (_, Some(Goal::Spread(now)), Goal::Spread(count @ 1..)) if count < now => {
            return Err(GoalError::HasMoreShards(db, now));
        }
        (None, ..) | (Some(Goal::Detached), _, Goal::Spread(_)) => true,
        _ => false,
    };
    if is_new {
        check_allowed(server, db, goal).await?;
    }
    match mode {
        Mode::Trial if !is_new => Err(GoalError::NeedsNoTrial(db)),
        Mode::Trial => begin_trial(server, db, goal).await,
        _ => {
            if is_new && mode == Mode::Checked {
                check_trial(server, &map, db, goal).await?;
            }
            let commit = |map: &mut ShardMap| {
                map.trials.remove(&db);
                map.goals.insert(db, goal);
            };
            edit_map(server, commit).await.map_err(GoalError::Catalog)?;
            // Clients are refused from now on, but one may have come since the first check.
            if is_new && let Err(refusal) = check_users(server, db, goal).await {
                let restore = |map: &mut ShardMap| {
                    map.goals.remove(&db);
                    map.goals.extend(accepted.map(|goal| (db, goal)));
                };
                return edit_map(server, restore).await.map_err(GoalError::Catalog).and(Err(refusal));
            }
            Ok(())
        }
    }
}

/// Returns when the leader of the database counts, so that the commands that follow are counted.
async fn begin_trial(server: &Arc<Server>, db: DbId, goal: Goal) -> Result<(), GoalError> {
    let tried = if goal == Goal::Detached { goal } else { Goal::Spread(0) };
    edit_map(server, |map| _ = map.trials.insert(db, tried)).await.map_err(GoalError::Catalog)?;
    let begun = Instant::now();
    while ShardManager::of(server).trial_count(db).is_none() && begun.elapsed() < TRIAL_START_MAX {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

/// Refuses a goal that FORCE does not allow either.
async fn check_allowed(server: &Arc<Server>, db: DbId, goal: Goal) -> Result<(), GoalError> {
    if server.role() != Role::Primary && !server.has_wide_transactions() {
        return Err(GoalError::FollowsPrimary);
    }
    if goal != Goal::Detached && server.node.manifest.partition_count < 2 {
        return Err(GoalError::OnePartition);
    }
    for protocol in server.protocols() {
        protocol.check_goal(db, goal).await.map_err(GoalError::Protocol)?;
    }
    check_users(server, db, goal).await
}

/// Refuses a goal that a bucket notification, AMQP or gearman stands against. The split checks this again during its hold.
async fn check_users(server: &Arc<Server>, db: DbId, goal: Goal) -> Result<(), GoalError> {
    let main = Arc::clone(server);
    run_blocking(move || ensure_not_notified(&main, db)).await.map_err(GoalError::Notification)?;
    if goal == Goal::Detached {
        return Ok(());
    }
    match server.ask_leader(db, Topic::Spread, &[]).await {
        Ok(refusal) if refusal.is_empty() => Ok(()),
        Ok(refusal) => Err(GoalError::Protocol(ErrorReply::new(refusal))),
        Err(_) if server.shards().kinds().is_spread(db) => Ok(()),
        Err(reason) => Err(GoalError::Unreachable(reason)),
    }
}

/// Refuses a goal for a database with keys, unless a trial has shown that its clients keep working.
async fn check_trial(server: &Arc<Server>, map: &ShardMap, db: DbId, goal: Goal) -> Result<(), GoalError> {
    let covers = |tried: &Goal| goal == Goal::Detached || *tried != Goal::Detached;
    match ShardManager::of(server).trial_count(db).filter(|_| map.trials.get(&db).is_some_and(covers)) {
        Some(TrialCount { refused_count: 0, .. }) => Ok(()),
        Some(count) => Err(GoalError::TrialFailed(db, goal, count)),
        None if Executor::maintenance(server, db).query(&[b"DBSIZE"]).await.is_ok_and(|size| size.integer() == 0) => {
            Ok(())
        }
        None => Err(GoalError::Untried(db, goal)),
    }
}
