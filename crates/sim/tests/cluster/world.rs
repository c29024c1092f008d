//! A cluster: the real detectors, planner and layout, with models of Raft, of copies and of the leader's monitor.
//!
//! The leader of group 0 plans once a second. It derives the layout as `cluster::blobs::monitor` does. A group
//! with a majority online has a leader and takes each step at once. A copy of a replica takes [`COPY_SECONDS`].
//!
//! Checked every second: each group has three voters or more and a quorum, each blob has a copy online, and no node
//! receives two replicas.

use crate::network::Network;
use base::BlobFileId;
use gossip::{DEAD_AFTER, Liveness};
use placement::{Action, Group, Layout, NodeId, NodeState, Policy, Ring, RingNode, plan_replicas};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub const GROUP_COUNT: usize = 256;
pub const BLOB_COUNT: usize = 20_000;
/// `cluster-repair-delay`.
pub const REPAIR_SECONDS: u64 = 30;
const AWAY_SECONDS: u64 = 4;
const COPY_SECONDS: u64 = 2;
/// Least time between two scans of the blobs.
const SCAN_SECONDS: u64 = 10;
const POLICY: Policy = Policy { voter_count: 3, balances: true };
const UP: NodeState = NodeState::Up { room_bytes: u64::MAX };

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// Replicas are placed without regard to zones.
    ReplicasIgnoreZones,
    /// So are blobs.
    BlobsIgnoreZones,
    /// A node is down as soon as gossip has it dead.
    NoRepairDelay,
    /// A node is down if the leader cannot reach it, whatever gossip says.
    GossipIsIgnored,
    /// A down voter is removed before its successor has a copy.
    EarlyRemoval,
    /// The planner overlooks copies in progress when it chooses a node.
    CopiesAreOverlooked,
}

/// What went wrong.
pub type Outcome<T = ()> = Result<T, String>;

pub fn ensure(holds: bool, otherwise: &str) -> Outcome {
    if holds { Ok(()) } else { Err(otherwise.to_owned()) }
}

pub fn zone_of(node: NodeId) -> u64 {
    node % 3
}

pub struct World {
    pub network: Network,
    pub groups: Vec<Group>,
    pub blobs: Vec<(BlobFileId, Vec<NodeId>)>,
    pub random: SmallRng,
    pub now: u64,
    /// How many copies of replicas and of blobs have begun.
    pub replica_moves: usize,
    pub blob_moves: usize,
    bug: Option<Bug>,
    ring_nodes: Vec<RingNode>,
    replica_ring: Arc<Ring>,
    blob_ring: Arc<Ring>,
    /// The node that plans, and when it last reached each node.
    planner: NodeId,
    heard: BTreeMap<NodeId, u64>,
    /// The copies in progress, by group and node, with the time at which they end.
    copies: BTreeMap<(u64, NodeId), u64>,
    /// The time and the input of the last scan.
    scan: (u64, BTreeMap<NodeId, NodeState>),
    /// The input for which the planner last had nothing to do.
    idle_states: Option<BTreeMap<NodeId, NodeState>>,
    is_settled: bool,
}

impl World {
    /// A cluster whose nodes have just started, with its groups and blobs in place. Groups differ in size by up to 3 times.
    pub fn new(seed: u64, node_count: NodeId, bug: Option<Bug>) -> World {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut world = World {
            network: Network::new(random.random()),
            groups: Vec::new(),
            blobs: Vec::new(),
            random,
            now: 0,
            replica_moves: 0,
            blob_moves: 0,
            bug,
            ring_nodes: Vec::new(),
            replica_ring: Arc::default(),
            blob_ring: Arc::default(),
            planner: 0,
            heard: BTreeMap::new(),
            copies: BTreeMap::new(),
            scan: (0, BTreeMap::new()),
            idle_states: None,
            is_settled: false,
        };
        world.grow(node_count);
        let states: BTreeMap<_, _> = world.network.nodes().map(|node| (node, UP)).collect();
        for id in 0..GROUP_COUNT as u64 {
            let voters = world.replica_ring.choose(BlobFileId(world.random.random()), 3, |_| true);
            let bytes = world.random.random_range(500..1500) << 20;
            world.groups.push(Group { id, leader: Some(voters[0]), voters, bytes, ..Group::default() });
        }
        let layout = Layout { ring: Arc::clone(&world.blob_ring), states: states.clone(), copies: 3, balances: true };
        let ids = std::iter::repeat_with(|| BlobFileId(world.random.random())).take(BLOB_COUNT);
        world.blobs = ids.map(|id| (id, layout.upload_targets(id, 1, &[], 0))).collect();
        world.scan.1 = states;
        world
    }

    /// Adds nodes until there are `count`.
    pub fn grow(&mut self, count: NodeId) {
        self.network.grow(count);
        for id in self.ring_nodes.len() as NodeId + 1..=count {
            self.ring_nodes.push(RingNode { id, seed: self.random.random(), weight: 1, zone: zone_of(id).to_string() });
        }
        let ring = |bug| {
            let zone = |node: &RingNode| if self.bug == Some(bug) { String::new() } else { node.zone.clone() };
            let nodes = self.ring_nodes.iter().map(|node| RingNode { zone: zone(node), ..node.clone() });
            Arc::new(Ring::new(nodes.collect()))
        };
        (self.replica_ring, self.blob_ring) = (ring(Bug::ReplicasIgnoreZones), ring(Bug::BlobsIgnoreZones));
    }

    pub fn planner(&self) -> NodeId {
        self.planner
    }

    /// Whether every node is up or down, and nothing is left to move.
    pub fn is_settled(&self) -> bool {
        self.is_settled
    }

    /// Runs for at least a second, until `is_done`. Returns the seconds that it took.
    pub fn run_until(&mut self, seconds_max: u64, what: &str, is_done: impl Fn(&World) -> bool) -> Outcome<u64> {
        for seconds in 1..=seconds_max {
            self.run_second()?;
            if is_done(self) {
                return Ok(seconds);
            }
        }
        Err(format!("not within {seconds_max} s: {what}"))
    }

    pub fn run_second(&mut self) -> Outcome {
        self.now += 1;
        self.network.run_second();
        self.check()?;
        self.elect();
        let states = self.observe();
        if self.idle_states.as_ref() != Some(&states) {
            self.move_replicas(&states)?;
        }
        if self.scan.1 != states && self.scan.0 + SCAN_SECONDS <= self.now {
            self.move_blobs(&states);
        }
        let is_known = |(node, state): (&NodeId, &NodeState)| {
            *state == if self.network.is_online(*node) { UP } else { NodeState::Down }
        };
        self.is_settled = self.idle_states.is_some() && self.scan.1 == states && states.iter().all(is_known);
        Ok(())
    }

    fn check(&self) -> Outcome {
        let is_online: Vec<bool> = self.network.nodes().map(|node| self.network.is_online(node)).collect();
        let online_count = |nodes: &[NodeId]| nodes.iter().filter(|node| is_online[**node as usize - 1]).count();
        for group in &self.groups {
            ensure(3 <= group.voters.len(), "a group has too few voters")?;
            ensure(group.voters.len() / 2 < online_count(&group.voters), "a group has lost its quorum")?;
        }
        ensure(self.blobs.iter().all(|(_, holders)| 0 < online_count(holders)), "a blob is unreadable")?;
        let receivers: BTreeSet<NodeId> = self.copies.keys().map(|(_, node)| *node).collect();
        ensure(receivers.len() == self.copies.len(), "a node receives two replicas")
    }

    fn elect(&mut self) {
        for group in &mut self.groups {
            let mut candidates = group.leader.iter().chain(&group.voters).copied();
            group.leader = candidates.find(|node| self.network.is_online(*node));
        }
        let leader = self.groups[0].leader.expect("it has a quorum");
        if std::mem::replace(&mut self.planner, leader) != leader {
            self.heard.clear();
        }
    }

    fn observe(&mut self) -> BTreeMap<NodeId, NodeState> {
        let delay = if self.bug == Some(Bug::NoRepairDelay) { 0 } else { REPAIR_SECONDS };
        let mut states = BTreeMap::from([(self.planner, UP)]);
        for (node, liveness) in self.network.opinions_of(self.planner) {
            let heard = self.heard.entry(node).or_insert(self.now - AWAY_SECONDS.min(self.now));
            if self.network.connects(self.planner, node) {
                *heard = self.now;
            }
            let is_dead = matches!(liveness, Liveness::Dead(time) if delay <= (time + DEAD_AFTER).as_secs());
            let state = match self.now - *heard {
                silence if silence < AWAY_SECONDS => UP,
                silence if delay <= silence && (is_dead || self.bug == Some(Bug::GossipIsIgnored)) => NodeState::Down,
                _ => NodeState::Away,
            };
            states.insert(node, state);
        }
        states
    }

    fn move_replicas(&mut self, states: &BTreeMap<NodeId, NodeState>) -> Outcome {
        for ((group, node), _) in
            self.copies.extract_if(.., |(_, node), end| *end <= self.now && self.network.is_online(*node))
        {
            self.groups[group as usize].caught_up.push(node);
        }
        let layout = Layout { ring: Arc::clone(&self.replica_ring), states: states.clone(), copies: 3, balances: true };
        let mut shown = self.groups.clone();
        if self.bug == Some(Bug::CopiesAreOverlooked) {
            shown.retain(|group| group.learners.len() == group.caught_up.len());
        }
        let decisions = plan_replicas(&layout, &shown, POLICY);
        self.idle_states = (decisions.is_empty() && self.copies.is_empty()).then(|| states.clone());
        for decision in decisions {
            let group = &mut self.groups[decision.group as usize];
            match decision.action {
                Action::AddLearner(node) => {
                    ensure(!group.voters.contains(&node), "a node gets a second replica of a group")?;
                    group.learners.push(node);
                    self.copies.insert((group.id, node), self.now + COPY_SECONDS);
                    self.replica_moves += 1;
                    if self.bug == Some(Bug::EarlyRemoval) {
                        group.voters.retain(|voter| states[voter] != NodeState::Down);
                    }
                }
                Action::Promote(node) => {
                    ensure(group.caught_up.contains(&node), "a learner is promoted before it has caught up")?;
                    remove(group, node);
                    group.voters.push(node);
                }
                Action::Remove(node) => {
                    ensure(group.leader != Some(node), "a leader is removed")?;
                    remove(group, node);
                    self.copies.remove(&(group.id, node));
                }
                Action::TransferLeadership(node) => group.leader = Some(node),
                Action::Wait(_) => {}
            }
        }
        Ok(())
    }

    fn move_blobs(&mut self, states: &BTreeMap<NodeId, NodeState>) {
        let layout = Layout { ring: Arc::clone(&self.blob_ring), states: states.clone(), copies: 3, balances: true };
        for (id, holders) in &mut self.blobs {
            let seen: Vec<NodeId> = holders.iter().copied().filter(|node| layout.is_up(*node)).collect();
            let plan = layout.plan(*id, 1, &seen);
            // A copy to a node that has just failed fails, too, and then no surplus copy is removed.
            if plan.targets.iter().all(|node| self.network.is_online(*node)) {
                holders.retain(|node| !plan.removals.contains(node));
            }
            for node in plan.additions.into_iter().filter(|node| self.network.is_online(*node)) {
                holders.push(node);
                self.blob_moves += 1;
            }
        }
        self.scan = (self.now, states.clone());
    }
}

fn remove(group: &mut Group, node: NodeId) {
    for list in [&mut group.voters, &mut group.learners, &mut group.caught_up] {
        list.retain(|other| *other != node);
    }
}
