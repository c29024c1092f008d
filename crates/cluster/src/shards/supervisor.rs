//! Opens, configures and deletes the replicas of this node, and reports on them.
//!
//! Invariant: only the task that holds its `Claim` creates, opens, closes or deletes the directory of a shard.

use super::ShardManager;
use super::figures::{measure, measure_halves};
use super::replica::{Replica, retire_if_replaceable};
use super::reports;
use super::{budgets, snapshot};
use crate::member::coordinator::Coordinator;
use crate::replicas::caught_up;
use datadir::incoming::INCOMING;
use datadir::layout::{RETIRED_PATH, SHARDS_DIR, member_in, replica_dirs};
use datadir::offline::{self, KEEP_PATH};
use net::repeats::RepeatFilter;
use net::tasks::run_blocking;
use node::{MemoryLimit, MemoryPolicy, Node};
use placement::NodeId;
use replication::{MemberId, Role};
use service::Server;
use service::live_settings::configure_replica;
use service::memory_limit::memory_limit;
use sharding::ShardMap;
use sharding::era_of;
use sharding::load::LoadWatch;
use sharding::node_of;
use sharding::reports::{Lead, Membership, ReplicaReport, Report, Sizes};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

const TICK: Duration = Duration::from_millis(100);
/// The tick of a node with more than so many replicas, while their memory does not change.
const IDLE_TICK: Duration = Duration::from_millis(250);
const MANY_REPLICAS: usize = 16;
/// How often the directories are listed, unless a replica or the map has changed.
const SCAN_INTERVAL: Duration = Duration::from_millis(500);
/// Pause between two reports without news, and its growth with each node.
const REPORT_INTERVAL_MIN: Duration = Duration::from_millis(500);
const REPORT_INTERVAL_MAX: Duration = Duration::from_secs(2);
const REPORT_INTERVAL_PER_NODE: Duration = Duration::from_millis(20);
/// Pause before a directory that could not be opened or deleted is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// The exclusive right to work on the directory of a shard.
pub(super) struct Claim(Arc<ShardManager>, u32);

impl Claim {
    /// `member` is the replica that the node reports meanwhile. Returns `None` if another task has the claim.
    pub(super) fn new(shards: &Arc<ShardManager>, shard: u32, member: Option<MemberId>) -> Option<Claim> {
        let mut claimed = shards.claimed.lock();
        if claimed.contains_key(&shard) || shards.is_stopping.load(Ordering::Acquire) {
            return None;
        }
        claimed.insert(shard, member);
        Some(Claim(Arc::clone(shards), shard))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.0.claimed.lock().remove(&self.1);
        self.0.wake.notify_one();
    }
}

/// Deletes a directory, if it exists. It is renamed first, so that a crash leaves no part of a replica.
pub(super) fn remove_dir(dir: &Path) -> io::Result<()> {
    let deleted = dir.with_extension("deleted");
    if deleted.exists() {
        std::fs::remove_dir_all(&deleted)?;
    }
    if dir.exists() {
        std::fs::rename(dir, &deleted)?;
        dir.parent().map(env::sync_dir).transpose()?;
        std::fs::remove_dir_all(&deleted)?;
    }
    Ok(())
}

/// Deletes what a crash has left of a split or of a deletion.
fn remove_leftovers(data_dir: &Path) {
    for entry in std::fs::read_dir(data_dir.join(SHARDS_DIR)).into_iter().flatten().flatten() {
        let path = entry.path();
        let is_temporary = path.extension().is_some_and(|extension| extension == "tmp" || extension == "deleted");
        let is_unfinished =
            || member_in(&path).is_none() && !path.join(journal::JOURNAL_DIR).exists() && path.join(INCOMING).exists();
        if (is_temporary || is_unfinished())
            && let Err(error) = std::fs::remove_dir_all(&path)
        {
            tracing::warn!(%error, "cannot delete {}", path.display());
        }
    }
}

struct Supervisor {
    coordinator: Arc<Coordinator>,
    shards: Arc<ShardManager>,
    report: watch::Sender<reports::OwnReport>,
    senders: BTreeMap<NodeId, AbortHandle>,
    last: (Report, Instant),
    sizes: BTreeMap<u32, (Sizes, Instant)>,
    loads: BTreeMap<u32, LoadWatch>,
    used_bytes: Vec<u64>,
    logged: Arc<RepeatFilter>,
    /// The shards whose replicas were here at the start, and have not caught up since.
    starting: BTreeSet<u32>,
    /// Those that could not be opened. The node serves their keys through other nodes, so it does not wait for them.
    failed: Arc<parking_lot::Mutex<BTreeSet<u32>>>,
}

/// Runs until the server stops.
pub(super) async fn run(coordinator: Arc<Coordinator>) {
    let (shards, data_dir) = (Arc::clone(ShardManager::of(&coordinator.server)), coordinator.data_dir.clone());
    let listed = run_blocking(move || {
        remove_leftovers(&data_dir);
        replica_dirs(&data_dir).into_keys().collect()
    });
    let starting: BTreeSet<u32> = listed.await;
    if starting.is_empty() {
        coordinator.cluster().set_awaits_replicas(false);
        while shards.map().is_empty() {
            shards.wake.notified().await;
        }
    }
    shards.begin_reports();
    let (report, last) = (watch::Sender::default(), (Report::default(), Instant::now()));
    let (senders, sizes, loads, used_bytes, logged, failed) = Default::default();
    let mut supervisor =
        Supervisor { coordinator, shards, report, senders, last, sizes, loads, used_bytes, logged, starting, failed };
    let mut scan_due = Instant::now();
    loop {
        if scan_due <= Instant::now() {
            supervisor.scan();
            scan_due = Instant::now() + SCAN_INTERVAL;
        }
        if timeout(supervisor.turn(), supervisor.shards.wake.notified()).await.is_ok() {
            scan_due = Instant::now();
        }
    }
}

impl Supervisor {
    fn scan(&mut self) {
        let (map, dirs) = (self.shards.map(), replica_dirs(&self.coordinator.data_dir));
        self.starting.retain(|shard| {
            let is_claimed = self.shards.claimed.lock().contains_key(shard);
            is_claimed || dirs.get(shard).is_some_and(|dir| may_open(&self.coordinator, dir, member_in(dir)))
        });
        for (shard, dir) in dirs {
            self.manage(&map, shard, dir);
        }
    }

    /// Publishes whether a replica has yet to catch up after the start. With a full disk or without a leader, it cannot.
    fn await_replicas(&mut self, is_full: bool) {
        let shards = &self.shards;
        self.starting.retain(|shard| !shards.replica(*shard).is_some_and(|replica| replica.cluster().has_caught_up()));
        self.starting.retain(|shard| !self.failed.lock().contains(shard));
        let is_awaited = !is_full && self.starting.iter().any(|shard| !shards.is_down(*shard));
        self.coordinator.cluster().set_awaits_replicas(is_awaited);
    }

    /// Returns the pause until the next turn.
    fn turn(&mut self) -> Duration {
        let request_count = self.shards.deliveries.request_count();
        let map = self.shards.map();
        let (main, replicas) = (Arc::clone(&self.coordinator.server), self.shards.replicas());
        for replica in &replicas {
            configure_replica(&replica.server, &main);
            self.watch(replica);
            self.shards.collect_counters(replica.node(), &main.node);
        }
        if self.coordinator.cluster().serves() {
            main.recover_transactions();
        }
        let own = main.node.has_keys().then_some(&main);
        let servers: Vec<&Arc<Server>> =
            own.into_iter().chain(replicas.iter().map(|replica| &replica.server)).collect();
        let used: Vec<u64> = servers.iter().map(|server| server.node.memory_used_bytes().0).collect();
        let configured = memory_limit(&main.settings);
        let limit = main.process.allowances.lock().raise(configured);
        let mut report = Report { node: self.coordinator.cluster().me().0, ..Report::default() };
        let nodes: Vec<&Node> = servers.iter().map(|server| &*server.node).collect();
        for (server, budget) in servers.iter().zip(budgets::divide(limit, &nodes)) {
            let (shard, cluster) = (server.shard(), server.node.cluster.as_ref().expect("every shard is a group"));
            let lead = cluster.serves().then(|| self.lead(shard, &server.node));
            // The budgets of the other nodes may lack the allowance.
            self.limit_memory(server, budget, lead.as_ref().filter(|_| limit == configured));
            if let Some(lead) = lead.as_ref().filter(|_| shard != 0) {
                let (share, now) = (server.node.keyspace.share(), self.shards.reports.read().now());
                if self.loads.entry(shard).or_default().poll(lead.term, share, now, || measure_halves(&server.node)) {
                    report.overloaded.push((shard, share.end));
                }
            }
            if server.node.keyspace.trials() != map.trial_bits() {
                server.node.keyspace.try_set_trials(map.trial_bits());
            }
            report.replicas.push(ReplicaReport { shard, member: cluster.me(), budget_bytes: budget.bytes_max, lead });
        }
        for replica in replicas.iter().filter(|replica| replica.give_way()) {
            report.replicas.retain(|reported| reported.shard != replica.shard);
        }
        for (shard, member) in self.shards.claimed.lock().iter() {
            if let Some(member) = member.filter(|_| replicas.iter().all(|replica| replica.shard != *shard)) {
                report.replicas.push(ReplicaReport { shard: *shard, member, budget_bytes: 0, lead: None });
            }
        }
        report.is_full = servers.iter().any(|server| server.node.journal.is_full());
        self.await_replicas(report.is_full);
        report.is_stopping = self.shards.is_stopping.load(Ordering::Acquire);
        report.has_trackers = 0 < main.clients.tracking().totals().client_count;
        report.trials = self.shards.trials.report(&map, &servers);
        report.plan.clone_from(&self.shards.plan.lock());
        self.publish(report, request_count);
        main.close_misplaced_subscribers();
        main.close_cut_off_subscribers();
        let is_idle = std::mem::replace(&mut self.used_bytes, used) == self.used_bytes;
        if is_idle && MANY_REPLICAS < replicas.len() { IDLE_TICK } else { TICK }
    }

    /// Opens, closes or deletes a directory, if that is due.
    fn manage(&self, map: &ShardMap, shard: u32, dir: PathBuf) {
        let open = self.shards.replica(shard);
        let member = open.as_ref().map(|replica| replica.member()).or_else(|| member_in(&dir));
        let me = self.coordinator.cluster().me().0;
        let is_removed = self.shards.reports.read().led(shard).is_some_and(|led| match member {
            Some(member) => led.lead.members.has_removed(member),
            // The file with its number is damaged.
            None => led.lead.members.list.iter().all(|(member, _)| node_of(*member) != me),
        });
        let has_no_keys = open.as_ref().is_some_and(|replica| replica.node().is_being_filled());
        let is_deleted = is_removed || (has_no_keys && map.is_canceled(shard) && !dir.join(KEEP_PATH).exists());
        // It may have writes that the rescued replica lacks. Without its number, it may be of any era.
        let is_superseded = self
            .shards
            .reports
            .read()
            .groups()
            .get(&shard)
            .is_some_and(|led| member.map_or(0, |member| era_of(member.0)) < era_of(led.lead.members.next));
        if open.is_some() && !has_no_keys && map.is_canceled(shard) && self.logged.is_new(&format!("{shard} unknown")) {
            tracing::error!(shard, "the rescued catalog does not know this shard, so its keys are not served");
        }
        let is_due = match &open {
            Some(replica) => replica.is_retired(),
            None => may_open(&self.coordinator, &dir, member),
        };
        let reported = member.filter(|_| open.is_none() && !is_deleted);
        let Some(claim) = (is_deleted || is_due).then(|| Claim::new(&self.shards, shard, reported)).flatten() else {
            return;
        };
        // The task that had the claim before may have opened, closed or replaced the replica.
        let now_open = self.shards.replica(shard);
        if now_open.is_some() != open.is_some() || (open.is_none() && member_in(&dir) != member) {
            return;
        }
        self.shards.remove_replica(shard);
        let (coordinator, logged) = (Arc::clone(&self.coordinator), Arc::clone(&self.logged));
        let failed = Arc::clone(&self.failed);
        net::tasks::spawn_blocking(move || {
            let done = match now_open.map(|replica| replica.close(false)) {
                _ if is_deleted && is_superseded => offline::set_aside(&coordinator.data_dir, &dir, shard),
                _ if is_deleted => {
                    remove_dir(&dir).inspect(|()| tracing::info!(shard, "deleted a replica that is no longer needed"))
                }
                Some(_) => Ok(()),
                None => open_replica(&coordinator, shard, dir).map(drop),
            };
            if let Err(error) = done {
                if logged.is_new(&format!("{shard} {error}")) {
                    tracing::error!(shard, %error, "cannot open or delete a replica");
                }
                failed.lock().insert(shard);
                claim.0.claimed.lock().insert(shard, None);
                std::thread::sleep(RETRY_AFTER);
            }
        });
    }

    /// Does the periodic work of an open replica.
    fn watch(&self, replica: &Arc<Replica>) {
        replica.follow_upgrade();
        let reports = self.shards.reports.read();
        let subscribers = self.coordinator.cluster().leader().and_then(|leader| reports.of(leader.0));
        let has_own = self.coordinator.server.clients.tracking().totals().client_count != 0;
        let has_others = !self.shards.subscriptions.tracking_nodes().is_empty();
        replica.server.follow_trackers(has_own || has_others || subscribers.is_some_and(|report| report.has_trackers));
        if replica.cluster().serves() {
            replica.server.recover_transactions();
            for learner in replica.cluster().members().list().iter().filter(|member| member.role == Role::Learner) {
                if reports.lacks(replica.shard, learner.id) {
                    snapshot::offer(&replica.server, learner.id);
                }
            }
        }
    }

    /// Only the leader evicts keys or refuses writes, so it observes the smallest budget of all replicas.
    fn limit_memory(&self, server: &Server, mut limit: MemoryLimit, lead: Option<&Lead>) {
        if let Some(lead) = lead.filter(|_| limit.policy != MemoryPolicy::Spill && self.shards.is_sharded()) {
            let reports = self.shards.reports.read();
            let others =
                lead.members.list.iter().filter(|(member, _)| node_of(*member) != self.coordinator.cluster().me().0);
            let budgets =
                others.filter_map(|(member, _)| reports.replica(server.shard(), *member)).map(|one| one.budget_bytes);
            limit.bytes_max = budgets.chain([limit.bytes_max]).filter(|bytes| *bytes != 0).min().unwrap_or(0);
        }
        if server.node.configured_memory_limit() != limit {
            server.node.set_memory_limit(limit);
        }
    }

    fn lead(&mut self, shard: u32, node: &Node) -> Lead {
        let cluster = node.cluster.as_ref().expect("every shard is a group");
        let (sizes, at) =
            self.sizes.entry(shard).or_insert_with(|| (measure(node).unwrap_or_default(), Instant::now()));
        if REPORT_INTERVAL_MIN / 2 < at.elapsed()
            && let Some(measured) = measure(node)
        {
            (*sizes, *at) = (measured, Instant::now());
        }
        let caught_up = caught_up(&cluster.cached_view()).map(node_of).collect();
        Lead { term: node.journal.term(), members: Membership::of(&cluster.members()), caught_up, sizes: sizes.clone() }
    }

    fn publish(&mut self, report: Report, request_count: u64) {
        let members = self.coordinator.cluster().members();
        let interval =
            (REPORT_INTERVAL_PER_NODE * members.list().len() as u32).clamp(REPORT_INTERVAL_MIN, REPORT_INTERVAL_MAX);
        let essence = report.essence();
        let is_requested = self.report.borrow().1 < request_count;
        if is_requested || essence != self.last.0 || interval <= self.last.1.elapsed() {
            self.last = (essence, Instant::now());
            self.report.send_replace((report.encode(), request_count));
        }
        self.senders
            .extract_if(.., |node, _| members.get(MemberId(*node)).is_none())
            .for_each(|(_, task)| task.abort());
        for node in members.list().iter().map(|member| member.id.0).filter(|node| *node != report.node) {
            let send = || {
                let reported = reports::send_to(Arc::clone(&self.shards), node, self.report.subscribe());
                net::tasks::spawn(reported).abort_handle()
            };
            self.senders.entry(node).or_insert_with(send);
        }
        reports::accept(&self.coordinator.server, report);
    }
}

/// Whether the replica in `dir`, which has this number, may take part in its group.
fn may_open(coordinator: &Coordinator, dir: &Path, member: Option<MemberId>) -> bool {
    // A node that has rejoined under a new number may have been rolled back.
    member.is_some_and(|member| node_of(member) == coordinator.cluster().me().0) && !dir.join(RETIRED_PATH).exists()
}

/// Opens a replica and makes it known. The caller holds its claim. Blocks.
pub(super) fn open_replica(coordinator: &Arc<Coordinator>, shard: u32, dir: PathBuf) -> io::Result<Arc<Replica>> {
    let replica = Replica::open(coordinator, shard, dir.clone()).inspect_err(|error| {
        if let Some(cause) = error.get_ref() {
            // Without the marker it is only tried again.
            retire_if_replaceable(&dir, cause);
        }
    })?;
    if !ShardManager::of(&coordinator.server).add_replica(&replica) {
        replica.close(false);
        return Err(io::Error::other("the node is stopping"));
    }
    Ok(replica)
}
