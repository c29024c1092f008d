//! The controller: the leader of shard 0 decides which shards are split, and where their replicas and leaders are.
//!
//! It keeps no state that matters. It compares the map and the reports with the goals, so a new leader continues any split or move.
//!
//! Deliberately not here: the replicas of shard 0 (`cluster/replicas.rs`), and the rules for moves (`placement`).
//!
//! Invariant: a shard becomes active in the map only after its parent has committed the split, and it has committed its share.

use super::super::coordinator::Coordinator;
use super::super::repeats::RepeatFilter;
use super::super::replicas::shard_copies;
use super::map::PendingShard;
use super::reports::{Membership, Plan, Reports};
use super::steps::{Progress, Step};
use super::{ShardMap, Shards, node_of, requests};
use crate::Server;
use crate::catalog::Failure;
use commands::acl::catalog::version;
use commands::engine::shards::Goal;
use keyspace::Share;
use node::manifest::Features;
use parking_lot::Mutex;
use placement::{Action, Decision, Group, Layout, NodeId, NodeState, Policy, Reason, plan_leaders, plan_replicas};
use replication::MemberId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const TICK: Duration = Duration::from_millis(50);
/// The pause while there is only shard 0, or nothing to do.
const IDLE_TICK: Duration = Duration::from_millis(200);
/// What an empty replica counts for in the balance.
const REPLICA_BYTES: u64 = 16 << 20;
/// The same for shard 0. It is less, so that an empty shard 0 does not pass for a shard with keys.
const MAIN_REPLICA_BYTES: u64 = REPLICA_BYTES / 2;
/// Most splits at a time. Each holds its keys in memory twice.
const SPLITS_MAX: usize = 4;
/// Pause after a canceled split. It doubles with each further one.
const BACKOFF_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_mins(1);
/// A voter that its node has not reported for this long is replaced.
const LOST_AFTER: Duration = Duration::from_secs(5);
/// How long one request for a removal waits.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(10);

/// What the controller and its steps in flight share.
#[derive(Default)]
struct State {
    /// The shards whose members are being changed.
    changing: BTreeSet<u32>,
    /// The pending shards about which their parent is being asked.
    asked: BTreeSet<u32>,
    /// The progress of each split, or why the last one of a parent was canceled.
    notes: BTreeMap<u32, String>,
    /// When each parent may be split again, and the last pause.
    backoff: BTreeMap<u32, (Instant, Duration)>,
    /// Since when each voter has been missing.
    missing: BTreeMap<(u32, MemberId), Instant>,
}

#[derive(Clone)]
struct Controller {
    coordinator: Arc<Coordinator>,
    state: Arc<Mutex<State>>,
    logged: Arc<RepeatFilter>,
}

/// Commits a change of the map, and sends it to the other nodes. The error is a reply.
pub(super) async fn edit_map(server: &Arc<Server>, edit: impl FnOnce(&mut ShardMap)) -> Result<(), String> {
    match server.server_host().commit_rows(|rows| Ok(ShardMap::changes(rows, edit))).await {
        Ok((rows, _)) => {
            let server = Arc::clone(server);
            // Nodes that miss it get it with the next check of the catalog.
            tokio::spawn(async move { drop(super::super::catalog::spread(&server, &rows).await) });
            Ok(())
        }
        Err(Failure::NotLeader) => Err("TRYAGAIN the leader is changing".to_owned()),
        Err(Failure::Refused(error)) => Err(error),
    }
}

/// Runs until the server stops.
pub(super) async fn run(coordinator: Arc<Coordinator>) {
    let controller = Controller { coordinator, state: Arc::default(), logged: Arc::default() };
    let (server, cluster) = (&controller.coordinator.server, controller.coordinator.cluster());
    loop {
        let leads = cluster.serves()
            && server.node.features.is_enabled(Features::SHARDS)
            && server.server_host().follows_catalog();
        if leads {
            requests::apply_setting(server).await;
        }
        let plan = if leads && !server.shards().map().is_empty() { controller.turn().await } else { None };
        let is_busy = plan.as_ref().is_some_and(|plan| !plan.is_settled);
        *server.shards().plan.lock() = plan;
        sleep(if is_busy { TICK } else { IDLE_TICK }).await;
    }
}

/// The number of shards that a spread database is to have.
fn wanted_count(count: u16, node_count: usize, partition_count: u16) -> usize {
    // Halving gives shards of equal size only for a power of two.
    let count = if count == 0 { (2 * node_count).next_power_of_two() } else { count.into() };
    count.min(partition_count.into())
}

/// The splits that the goals ask for next: each parent, and the share of its child.
fn due_splits(map: &ShardMap, node_count: usize, partition_count: u16) -> Vec<(u32, Share)> {
    let mut due = Vec::new();
    for (db, goal) in &map.goals {
        let shards: Vec<(u32, Share)> = map.of_database(*db).collect();
        match (&shards[..], goal) {
            ([(0, _)], goal) => due.push((0, Share::of_database(*db, *goal != Goal::Detached))),
            (_, Goal::Detached) => {}
            (_, Goal::Spread(count)) => {
                let width = |share: &Share| share.end - share.first;
                let widest = shards.iter().map(|(_, share)| width(share)).max();
                let mut parents: Vec<_> = shards.iter().filter(|(_, share)| Some(width(share)) == widest).collect();
                parents.sort_by_key(|(number, _)| !map.is_parent(*number));
                let lacking = wanted_count(*count, node_count, partition_count).saturating_sub(shards.len());
                due.extend(parents.into_iter().take(lacking).map(|(number, share)| (*number, share.upper_half())));
            }
        }
    }
    due
}

/// The shards as the planner sees them. A shard of which no leader has ever reported is left out.
fn groups(map: &ShardMap, reports: &Reports, is_splitting: bool) -> Vec<Group> {
    let group = |shard: u32| {
        let lead = &reports.groups.get(&shard)?.lead;
        Some(Group {
            id: shard.into(),
            voters: lead.members.nodes(true),
            learners: lead.members.nodes(false),
            caught_up: lead.caught_up.clone(),
            leader: reports.led(shard).map(|led| led.node),
            bytes: lead.sizes.used_bytes + if shard == 0 { MAIN_REPLICA_BYTES } else { REPLICA_BYTES },
            // A move would change the leader, which cancels a split.
            is_pinned: shard == 0 || is_splitting,
        })
    };
    map.active().map(|(number, _)| number).chain(map.pending.keys().copied()).filter_map(group).collect()
}

impl Controller {
    fn shards(&self) -> &Arc<Shards> {
        self.coordinator.server.shards()
    }

    /// Begins what is due. Returns `None` while the states of the nodes are unknown.
    async fn turn(&self) -> Option<Plan> {
        let server = &self.coordinator.server;
        // The map is at least as new as this version.
        let version = version(&server.server_host().committed_rows());
        let (map, members) = (self.shards().map(), self.coordinator.cluster().members());
        let due = due_splits(&map, members.list().len(), server.node.manifest.partition_count);
        for (child, pending) in &map.pending {
            self.follow_split(*child, *pending, due.contains(&(pending.parent, pending.share)));
        }
        let layout = server.placer.replica_layout().map(|(_, layout)| layout);
        // The planner would take a node that the layout lacks for one that is down.
        let layout =
            layout.filter(|layout| layout.states.keys().eq(members.list().iter().map(|member| &member.id.0)))?;
        let (decisions, is_known) = self.decide(&map, layout, !due.is_empty());
        let mut activities: BTreeMap<u32, String> = BTreeMap::new();
        for (decision, members) in &decisions {
            activities.insert(decision.group as u32, decision.to_string());
            self.carry_out(*decision, members.clone());
        }
        self.begin_splits(&map, &due, &activities).await;
        let state = self.state.lock();
        for (shard, note) in state
            .notes
            .iter()
            .filter(|(shard, _)| map.pending.contains_key(shard) || due.iter().any(|(parent, _)| parent == *shard))
        {
            activities.entry(*shard).or_insert_with(|| note.clone());
        }
        let is_settled =
            is_known && due.is_empty() && map.pending.is_empty() && decisions.is_empty() && state.changing.is_empty();
        Some(Plan { version, is_settled, activities: activities.into_iter().collect() })
    }

    /// The next steps, each with the members that it is for. Also returns whether every shard has a leader and running replicas.
    fn decide(&self, map: &ShardMap, mut layout: Layout, is_splitting: bool) -> (Vec<(Decision, Membership)>, bool) {
        let (server, reports) = (&self.coordinator.server, self.shards().reports.read());
        for (node, state) in &mut layout.states {
            if matches!(state, NodeState::Up { .. }) && reports.of(*node).is_none() {
                *state = NodeState::Away;
            }
        }
        let groups = groups(map, &reports, is_splitting || !map.pending.is_empty());
        let staying_count = layout.states.keys().filter(|node| !server.placer.is_leaving(**node)).count();
        let policy =
            Policy { voter_count: shard_copies(&server.settings).min(staying_count), balances: layout.balances };
        let mut decisions: BTreeMap<u64, Decision> =
            plan_replicas(&layout, &groups, policy).into_iter().map(|decision| (decision.group, decision)).collect();
        decisions.extend(self.lost_voters(&reports, &groups).into_iter().map(|decision| (decision.group, decision)));
        decisions.remove(&0);
        let is_running = |group: &Group| {
            let members = &reports.groups[&(group.id as u32)].lead.members.list;
            group.leader.is_some()
                && members.iter().all(|(member, _)| reports.replica(group.id as u32, *member).is_some())
        };
        let is_known = groups.len() == map.active().count() + map.pending.len() && groups.iter().all(is_running);
        if is_known && decisions.is_empty() && policy.balances && self.state.lock().changing.is_empty() {
            decisions.extend(plan_leaders(&layout, &groups).map(|decision| (decision.group, decision)));
        }
        let with_members =
            |decision: Decision| (decision, reports.groups[&(decision.group as u32)].lead.members.clone());
        (decisions.into_values().map(with_members).collect(), is_known)
    }

    /// Removes the replicas that running nodes have lost. The planner then adds new ones.
    fn lost_voters(&self, reports: &Reports, groups: &[Group]) -> Vec<Decision> {
        let led = groups.iter().filter_map(|group| Some((group.id as u32, reports.led(group.id as u32)?)));
        let voters = led.flat_map(|(shard, led)| {
            led.lead.members.list.iter().filter(|(_, votes)| *votes).map(move |(id, _)| (shard, *id))
        });
        let missing: BTreeSet<_> = voters.filter(|(shard, member)| reports.lacks(*shard, *member)).collect();
        let mut state = self.state.lock();
        state.missing.retain(|replica, _| missing.contains(replica));
        let lost = missing
            .into_iter()
            .filter(|replica| LOST_AFTER < state.missing.entry(*replica).or_insert_with(Instant::now).elapsed());
        let removal = |(shard, member): (u32, MemberId)| Decision {
            group: shard.into(),
            action: Action::Remove(node_of(member)),
            reason: Reason::Lost(node_of(member)),
        };
        lost.map(removal).collect()
    }

    fn carry_out(&self, decision: Decision, members: Membership) {
        let (this, shard) = (self.clone(), decision.group as u32);
        if matches!(decision.action, Action::Wait(_)) || !self.state.lock().changing.insert(shard) {
            return;
        }
        tokio::spawn(async move {
            if this.logged.is_new(&format!("{shard} {members:?} {decision}")) {
                tracing::info!(shard, "{decision}");
            }
            if let Progress::Open(error) = this.shards().take_step(shard, &Step::Change(decision.action, members)).await
            {
                tracing::debug!(shard, %error, "cannot change the replicas; will retry");
            }
            // The report with the result is on its way.
            sleep(TICK).await;
            this.state.lock().changing.remove(&shard);
        });
    }

    async fn begin_splits(&self, map: &ShardMap, due: &[(u32, Share)], activities: &BTreeMap<u32, String>) {
        let mut begun: Vec<PendingShard> = Vec::new();
        for (parent, share) in due.iter().copied() {
            let is_paused = self.state.lock().backoff.get(&parent).is_some_and(|(until, _)| Instant::now() < *until);
            let is_busy = map.is_parent(parent)
                || activities.contains_key(&parent)
                || SPLITS_MAX <= map.pending.len() + begun.len();
            if let Some(led) = self.shards().reports.read().led(parent).filter(|_| !is_paused && !is_busy) {
                begun.push(PendingShard { share, parent, term: led.lead.term });
            }
        }
        if !begun.is_empty() && !self.shards().pins.pauses_splits() {
            let used = self.shards().reports.read().groups.keys().next_back().copied().unwrap_or(0);
            // The next turn tries again.
            drop(
                edit_map(&self.coordinator.server, |map| {
                    map.skip_numbers(used);
                    for pending in begun {
                        map.begin_split(pending);
                    }
                })
                .await,
            );
        }
    }

    /// Asks the parent about a split, and publishes the outcome if there is one.
    fn follow_split(&self, child: u32, pending: PendingShard, is_wanted: bool) {
        if !self.state.lock().asked.insert(child) {
            return;
        }
        let (this, parent) = (self.clone(), pending.parent);
        tokio::spawn(async move {
            let mut progress = this.shards().take_step(parent, &Step::Split { child, pending, is_wanted }).await;
            if progress == Progress::Done {
                progress = this.shards().take_step(child, &Step::Activate(pending.share)).await;
            }
            if !matches!(progress, Progress::Open(_))
                && let Err(error) =
                    edit_map(&this.coordinator.server, |map| map.end_split(child, progress == Progress::Done)).await
            {
                progress = Progress::Open(error);
            }
            let mut state = this.state.lock();
            state.asked.remove(&child);
            state.notes.retain(|shard, _| ![parent, child].contains(shard));
            match progress {
                Progress::Open(step) => _ = state.notes.insert(child, format!("splitting off shard {parent}: {step}")),
                Progress::Done => _ = state.backoff.remove(&parent),
                Progress::Canceled(reason) => {
                    tracing::warn!(shard = parent, "a split was canceled: {reason}");
                    let pause =
                        state.backoff.get(&parent).map_or(BACKOFF_MIN, |(_, pause)| BACKOFF_MAX.min(*pause * 2));
                    state.backoff.insert(parent, (Instant::now() + pause, pause));
                    state.notes.insert(parent, format!("the last split was canceled: {reason}"));
                }
            }
        });
    }
}

/// Returns when no shard other than 0 has a replica on a node that is to be removed.
///
/// # Errors
/// An error reply. The request must be repeated within a minute for the replicas to keep moving.
pub(in crate::cluster) async fn drain(server: &Server, node: NodeId) -> Result<(), String> {
    let (shards, begun) = (server.shards(), Instant::now());
    loop {
        let map = shards.map();
        if map.is_empty() {
            return Ok(());
        }
        server.placer.mark_leaving(node);
        let may_have = |shard: &u32| {
            let reports = shards.reports.read();
            reports
                .groups
                .get(shard)
                .is_none_or(|led| led.lead.members.list.iter().any(|(member, _)| node_of(*member) == node))
        };
        let numbers = map.active().skip(1).map(|(number, _)| number).chain(map.pending.keys().copied());
        let left: Vec<String> = numbers.filter(may_have).map(|shard| shard.to_string()).collect();
        if left.is_empty() {
            return Ok(());
        }
        if DRAIN_TIME_MAX < begun.elapsed() {
            return Err(format!(
                "TRYAGAIN member {node} still has replicas of these shards: {}. `larder cluster shards` shows their moves",
                left.join(", ")
            ));
        }
        sleep(TICK).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::DbId;

    fn widths(count: u16, node_count: usize) -> Vec<u16> {
        let mut map = ShardMap::default();
        map.goals.insert(DbId(3), Goal::Spread(count));
        // One split at a time, so that the shards have different widths in between.
        while let Some((parent, share)) = due_splits(&map, node_count, 64).pop() {
            map.begin_split(PendingShard { share, parent, term: 2 });
            assert!(due_splits(&map, node_count, 64).contains(&(parent, share)), "a running split stays wanted");
            map.end_split(*map.pending.keys().next().unwrap(), true);
        }
        map.of_database(DbId(3)).map(|(_, share)| share.end - share.first).collect()
    }

    #[test]
    fn the_widest_shards_are_halved_until_there_are_enough() {
        assert_eq!(widths(3, 9), [4096, 4096, 8192]);
        assert_eq!(widths(0, 3), [2048; 8]);
        assert_eq!(widths(0, 6), [1024; 16]);
        assert_eq!(widths(0, 100), [256; 64]);
    }
}
