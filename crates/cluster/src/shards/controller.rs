//! Runs the controller on the leader of shard 0: collects its input, and carries out its tasks.
//!
//! Deliberately not here: the decisions ([`sharding::controller`]), and the replicas of shard 0 (`replicas.rs`).

use super::ShardManager;
use super::requests;
use crate::blobs::Placer;
use crate::member::coordinator::Coordinator;
use crate::replicas::shard_copies;
use engine::acl::catalog::version;
use net::repeats::RepeatFilter;
use node::manifest::Features;
use parking_lot::Mutex;
use placement::NodeId;
use service::Server;
use service::catalog::CatalogError;
use sharding::ShardMap;
use sharding::controller::{Controller, Effect, Input, Task};
use sharding::node_of;
use sharding::reports::Plan;
use sharding::steps::Progress;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const TICK: Duration = Duration::from_millis(50);
/// The pause while there is only shard 0, or nothing to do.
const IDLE_TICK: Duration = Duration::from_millis(200);
/// How long one request for a removal waits.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(10);

#[derive(Clone)]
struct Runner {
    coordinator: Arc<Coordinator>,
    controller: Arc<Mutex<Controller>>,
    logged: Arc<RepeatFilter>,
}

/// Commits a change of the map, and sends it to the other nodes.
pub(super) async fn edit_map(server: &Arc<Server>, edit: impl FnOnce(&mut ShardMap)) -> Result<(), CatalogError> {
    let (rows, _) = server.commit_rows(|rows| Ok(ShardMap::changes(rows, edit))).await?;
    let server = Arc::clone(server);
    // Nodes that miss it get it with the next check of the catalog.
    net::tasks::spawn(async move { drop(crate::member::catalog::spread(&server, &rows).await) });
    Ok(())
}

/// Runs until the server stops.
pub(super) async fn run(coordinator: Arc<Coordinator>) {
    let runner = Runner { coordinator, controller: Arc::default(), logged: Arc::default() };
    let (server, cluster) = (&runner.coordinator.server, runner.coordinator.cluster());
    server.process.site.await_promotion().await;
    loop {
        let leads = cluster.serves() && server.node.features.is_enabled(Features::SHARDS) && server.follows_catalog();
        if leads {
            requests::apply_setting(server).await;
        }
        let plan = if leads && !server.shards().map().is_empty() { runner.turn().await } else { None };
        let is_busy = plan.as_ref().is_some_and(|plan| !plan.is_settled);
        *ShardManager::of(server).plan.lock() = plan;
        sleep(if is_busy { TICK } else { IDLE_TICK }).await;
    }
}

impl Runner {
    /// Begins what is due. Returns `None` while the states of the nodes are unknown.
    async fn turn(&self) -> Option<Plan> {
        let (tasks, plan) = self.decide();
        for task in tasks {
            if !matches!(task, Task::BeginSplits { .. }) {
                net::tasks::spawn(self.clone().finish(task));
            } else if !ShardManager::of(&self.coordinator.server).pins.pauses_splits() {
                self.clone().finish(task).await;
            }
        }
        plan
    }

    fn decide(&self) -> (Vec<Task>, Option<Plan>) {
        let server = &self.coordinator.server;
        // Read before the map, so that the map is at least as new.
        let version = version(&server.committed_rows());
        let (map, members) = (server.shards().map(), self.coordinator.cluster().members());
        let nodes: Vec<NodeId> = members.list().iter().map(|member| member.id.0).collect();
        let layout = Placer::of(server).replica_layout().map(|(_, layout)| layout);
        let staying_count = nodes.iter().filter(|node| !Placer::of(server).is_leaving(**node)).count();
        let voter_count = shard_copies(&server.settings).min(staying_count);
        let received = ShardManager::of(server).reports.read();
        self.controller.lock().turn(&Input {
            now: received.now(),
            map: &map,
            version,
            reports: &received.reports,
            nodes: &nodes,
            layout: layout.as_ref(),
            voter_count,
            partition_count: server.node.manifest.partition_count,
        })
    }

    /// Carries out a task, and those that follow it.
    async fn finish(self, first: Task) {
        let mut next = Some(first);
        while let Some(task) = next {
            let progress = self.carry_out(&task).await;
            let now = ShardManager::of(&self.coordinator.server).reports.read().now();
            next = self.controller.lock().complete(task, progress, now);
        }
    }

    async fn carry_out(&self, task: &Task) -> Progress {
        let server = &self.coordinator.server;
        if let Task::Change(decision, members) = task
            && self.logged.is_new(&format!("{} {members:?} {decision}", decision.group))
        {
            tracing::info!(shard = decision.group, "{decision}");
        }
        let progress = match task.effect() {
            Effect::Step(shard, step) => ShardManager::of(server).take_step(shard, &step).await,
            Effect::Edit(edit) => {
                edit_map(server, edit).await.map_or_else(|error| Progress::Open(error.to_string()), |()| Progress::Done)
            }
        };
        match task {
            Task::Change(decision, _) => {
                if let Progress::Open(error) = &progress {
                    tracing::debug!(shard = decision.group, %error, "cannot change the replicas; will retry");
                }
                // The report with the result is on its way.
                sleep(TICK).await;
            }
            Task::EndSplit(_, pending, Progress::Canceled(reason)) if progress == Progress::Done => {
                tracing::warn!(shard = pending.parent, "a split was canceled: {reason}");
            }
            _ => {}
        }
        progress
    }
}

/// A node that is to be removed still has replicas. `Display` is the error reply.
#[derive(Debug)]
pub(crate) struct ReplicasRemain {
    node: NodeId,
    shards: Vec<u32>,
}

impl fmt::Display for ReplicasRemain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shards: Vec<String> = self.shards.iter().map(u32::to_string).collect();
        write!(
            f,
            "TRYAGAIN member {} still has replicas of these shards: {}. `larder cluster shards` shows their moves",
            self.node,
            shards.join(", ")
        )
    }
}

impl std::error::Error for ReplicasRemain {}

/// Returns when no shard other than 0 has a replica on a node that is to be removed.
///
/// # Errors
/// The request must be repeated within a minute for the replicas to keep moving.
pub(crate) async fn drain(server: &Server, node: NodeId) -> Result<(), ReplicasRemain> {
    let (shards, begun) = (ShardManager::of(server), Instant::now());
    loop {
        let map = shards.map();
        if map.is_empty() {
            return Ok(());
        }
        Placer::of(server).mark_leaving(node);
        let may_have = |shard: &u32| {
            let reports = shards.reports.read();
            reports
                .groups()
                .get(shard)
                .is_none_or(|led| led.lead.members.list.iter().any(|(member, _)| node_of(*member) == node))
        };
        let numbers = map.active().skip(1).map(|(number, _)| number).chain(map.pending.keys().copied());
        let left: Vec<u32> = numbers.filter(may_have).collect();
        if left.is_empty() {
            return Ok(());
        }
        if DRAIN_TIME_MAX < begun.elapsed() {
            return Err(ReplicasRemain { node, shards: left });
        }
        sleep(TICK).await;
    }
}
