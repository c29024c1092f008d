//! Decides the next change to the members of each Raft group.
//!
//! ```text
//! a move:  add a learner ─► it copies ─► promote it ─► (transfer leadership) ─► remove the old voter
//! ```
//!
//! The planner keeps no state. It infers the moves in progress from the members, so a new leader continues them.
//!
//! # Invariants
//! - A voter is removed only if the group has more than it needs, and a majority of the others answers.
//! - A replica moves only off a node that is leaving or down, to a zone with fewer voters, to its cell, or for balance.
//!   So a node that is [away](NodeState::Away) causes no move.
//! - A node receives one replica at a time.
//! - If over a third of the nodes do not answer, the cause is probably the network, and no move begins except off a
//!   leaving node. The third is rounded up, so that the loss of any one of three equal zones is repaired.
//!
//! Not done: a promotion and a removal in one step (joint consensus). Between the two, a zone can have two of four voters.

mod cells;
mod decision;
mod leaders;
mod loads;

pub use cells::{Cells, plan_cells};
pub use decision::{Action, Decision, Obstacle, Reason};
pub use leaders::plan_leaders;

use crate::layout::{Layout, NodeState};
use crate::ring::NodeId;
use loads::{Load, Loads};
use std::collections::{BTreeMap, BTreeSet};

/// The members of a Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// Determines the group's position on the ring.
    pub id: u64,
    /// The nodes with a replica that votes.
    pub voters: Vec<NodeId>,
    /// The nodes with a replica that does not vote.
    pub learners: Vec<NodeId>,
    /// Those of the learners that have caught up with the leader.
    pub caught_up: Vec<NodeId>,
    /// The leader, if one is known.
    pub leader: Option<NodeId>,
    /// The size of one replica.
    pub bytes: u64,
    /// Its replicas count as load, but do not move for balance.
    pub is_pinned: bool,
    /// The nodes of its [cell](Cells). If there are none, its replicas may be anywhere.
    pub home: Vec<NodeId>,
}

impl Group {
    fn is_outside(&self, node: NodeId) -> bool {
        !self.home.is_empty() && !self.home.contains(&node)
    }

    fn replicas(&self) -> impl Iterator<Item = NodeId> {
        self.voters.iter().chain(&self.learners).copied()
    }

    fn has_replica(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.learners.contains(&node)
    }
}

/// What the operator has configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The number of voters of each group. At least one is kept.
    pub voter_count: usize,
    /// Whether replicas move to even out the load. They move for the other reasons in any case.
    pub balances: bool,
}

/// The next step of each group that must change, ordered by the groups' IDs. All steps can be taken at the same time.
///
/// A node that the layout does not list counts as down. A node that is not on the ring has the weight 1 and no zone.
pub fn plan_replicas(layout: &Layout, groups: &[Group], policy: Policy) -> Vec<Decision> {
    let mut planner = Planner::new(layout, groups, policy);
    // The groups that are closest to losing their majority choose their nodes first.
    let mut groups: Vec<&Group> = groups.iter().collect();
    groups.sort_by_cached_key(|group| (planner.answering_count(&group.voters), group.id));
    for stage in [Planner::continue_move, Planner::repair, Planner::gain_zone, Planner::move_home] {
        for group in &groups {
            if !planner.decisions.contains_key(&group.id)
                && let Some((action, reason)) = stage(&planner, group)
            {
                planner.decide(group, action, reason);
            }
        }
    }
    // Until all groups are in their cells, the loads of the nodes say little.
    let is_moving_home = |group: &&Group| {
        planner.decisions.contains_key(&group.id) && group.replicas().any(|node| group.is_outside(node))
    };
    if policy.balances && !planner.has_outage && !groups.iter().any(is_moving_home) {
        planner.balance(&groups);
    }
    planner.decisions.into_values().collect()
}

struct Planner<'a> {
    layout: &'a Layout,
    policy: Policy,
    zones: BTreeMap<NodeId, &'a str>,
    loads: Loads,
    /// The nodes that are receiving a replica.
    busy: BTreeSet<NodeId>,
    has_outage: bool,
    decisions: BTreeMap<u64, Decision>,
}

impl<'a> Planner<'a> {
    fn new(layout: &'a Layout, groups: &[Group], policy: Policy) -> Planner<'a> {
        let copying = groups.iter().flat_map(|group| group.learners.iter().filter(|id| !group.caught_up.contains(id)));
        Planner {
            layout,
            policy: Policy { voter_count: policy.voter_count.max(1), ..policy },
            zones: layout.ring.nodes().iter().map(|node| (node.id, node.zone.as_str())).collect(),
            loads: Loads::new(layout, groups),
            busy: copying.copied().collect(),
            has_outage: layout.states.len().div_ceil(3) < layout.states.len() - layout.reachable().count(),
            decisions: BTreeMap::new(),
        }
    }

    fn decide(&mut self, group: &Group, action: Action, reason: Reason) {
        let action = if self.has_quorum(group) { action } else { Action::Wait(Obstacle::NoQuorum) };
        if let Action::AddLearner(node) = action {
            self.busy.insert(node);
            self.loads.add(node, group.bytes as f64);
        }
        let source = match (action, reason) {
            (Action::Remove(node), _) => Some(node),
            (Action::TransferLeadership(_), _) => group.leader,
            (Action::Wait(Obstacle::Busy(_)), _) => None,
            (_, Reason::SharedZone(node) | Reason::OutsideCell(node) | Reason::Overloaded(node)) => Some(node),
            _ => None,
        };
        if let Some(source) = source {
            self.loads.add(source, -(group.bytes as f64));
        }
        self.decisions.insert(group.id, Decision { group: group.id, action, reason });
    }

    fn state(&self, node: NodeId) -> NodeState {
        self.layout.states.get(&node).copied().unwrap_or(NodeState::Down)
    }

    fn answers(&self, node: NodeId) -> bool {
        matches!(self.state(node), NodeState::Up { .. } | NodeState::Leaving)
    }

    fn answering_count(&self, nodes: &[NodeId]) -> usize {
        nodes.iter().filter(|node| self.answers(**node)).count()
    }

    fn has_quorum(&self, group: &Group) -> bool {
        group.leader.is_some_and(|leader| self.answers(leader))
            && group.voters.len() / 2 < self.answering_count(&group.voters)
    }

    /// Why a node cannot keep its replicas, if it cannot.
    fn departure(&self, node: NodeId) -> Option<Reason> {
        match self.state(node) {
            NodeState::Down => Some(Reason::Down(node)),
            NodeState::Leaving => Some(Reason::Leaving(node)),
            NodeState::Up { .. } | NodeState::Away => None,
        }
    }

    /// How many voters the group lacks, not counting those that must go, and why.
    fn shortage(&self, group: &Group) -> Option<(usize, Reason)> {
        let departures = || group.voters.iter().filter_map(|node| self.departure(*node));
        let count = self.policy.voter_count.saturating_sub(group.voters.len() - departures().count());
        let first = departures().min_by_key(|reason| !matches!(reason, Reason::Down(_)));
        (0 < count).then(|| (count, first.unwrap_or(Reason::TooFewVoters)))
    }

    /// How many of `replicas` stay in the zone of `node`, other than on that node.
    fn neighbor_count(&self, node: NodeId, replicas: impl Iterator<Item = NodeId>) -> usize {
        let zone = |node| self.zones.get(&node).copied().unwrap_or_default();
        replicas
            .filter(|other| *other != node && zone(*other) == zone(node) && self.departure(*other).is_none())
            .count()
    }

    /// Of these voters, the one that the group needs least, among those that it can spare.
    fn least_needed(&self, group: &Group, voters: &[NodeId]) -> Option<NodeId> {
        let answering_count = self.answering_count(voters);
        let is_spare = |node: &NodeId| (voters.len() - 1) / 2 < answering_count - usize::from(self.answers(*node));
        let rank = |node: NodeId| {
            let state = self.state(node);
            let neighbor_count = self.neighbor_count(node, voters.iter().copied());
            // The bits of floats that are not negative have the order of the numbers.
            let cost = if self.policy.balances { self.loads.of(node).cost(group.bytes).max(0.0).to_bits() } else { 0 };
            let (is_learner, follows) = (group.learners.contains(&node), group.leader != Some(node));
            let (is_down, is_leaving) = (state == NodeState::Down, state == NodeState::Leaving);
            (
                is_down,
                is_leaving,
                neighbor_count,
                state == NodeState::Away,
                group.is_outside(node),
                cost,
                is_learner,
                follows,
                node,
            )
        };
        voters.iter().copied().filter(is_spare).max_by_key(|node| rank(*node))
    }

    /// The next step of a group that has a learner, or too many voters.
    fn continue_move(&self, group: &Group) -> Option<(Action, Reason)> {
        if self.policy.voter_count < group.voters.len() {
            return Some(self.remove_voter(group));
        }
        if let Some(found) =
            group.learners.iter().find_map(|node| Some((Action::Remove(*node), self.departure(*node)?)))
        {
            return Some(found);
        }
        let is_ready = |node: NodeId| group.caught_up.contains(&node) && self.answers(node);
        let rank = |node: &NodeId| (!is_ready(*node), self.neighbor_count(*node, group.voters.iter().copied()), *node);
        let learner = group.learners.iter().copied().min_by_key(rank)?;
        let action = match (self.answers(learner), is_ready(learner)) {
            (_, true) => Action::Promote(learner),
            (true, false) => Action::Wait(Obstacle::Copying(learner)),
            (false, false) => Action::Wait(Obstacle::Away(learner)),
        };
        let Some((count, reason)) = self.shortage(group) else {
            return Some(self.continue_optional_move(group, learner, action));
        };
        // A slow learner does not delay the others that the group needs.
        let another = (!is_ready(learner) && group.learners.len() < count).then(|| self.repair(group)).flatten();
        Some(another.filter(|(action, _)| matches!(action, Action::AddLearner(_))).unwrap_or((action, reason)))
    }

    /// Takes `action` if the learner is better placed than a voter, and removes the learner otherwise.
    ///
    /// Any gain is enough here. With the threshold for starting a move, a small change in size would cancel it.
    fn continue_optional_move(&self, group: &Group, learner: NodeId, action: Action) -> (Action, Reason) {
        if let Some(away) = group.voters.iter().find(|node| !self.answers(**node)) {
            return (Action::Wait(Obstacle::Away(*away)), Reason::UnfinishedMove);
        }
        let voters = [&group.voters[..], &[learner]].concat();
        let neighbor_count = |node| self.neighbor_count(node, voters.iter().copied());
        match self.least_needed(group, &voters).filter(|node| *node != learner) {
            Some(source) if neighbor_count(learner) < neighbor_count(source) => (action, Reason::SharedZone(source)),
            Some(source) if group.is_outside(source) => (action, Reason::OutsideCell(source)),
            Some(source) => (action, Reason::Overloaded(source)),
            None => (Action::Remove(learner), Reason::UnneededLearner),
        }
    }

    fn remove_voter(&self, group: &Group) -> (Action, Reason) {
        let Some(source) = self.least_needed(group, &group.voters) else {
            return (Action::Wait(Obstacle::NoQuorum), Reason::TooManyVoters);
        };
        let reason = self.departure(source).unwrap_or(Reason::TooManyVoters);
        if group.leader != Some(source) {
            return (Action::Remove(source), reason);
        }
        let others = group.voters.iter().copied().filter(|node| *node != source && self.answers(*node));
        let successor = others.min_by_key(|node| {
            (!self.layout.is_up(*node), !self.layout.has_room(*node, 0), group.is_outside(*node), *node)
        });
        (successor.map_or(Action::Wait(Obstacle::NoQuorum), Action::TransferLeadership), reason)
    }

    /// Begins a move if the group lacks a voter.
    fn repair(&self, group: &Group) -> Option<(Action, Reason)> {
        let (_, reason) = self.shortage(group)?;
        let action = match self.next_node(group) {
            None => Action::Wait(Obstacle::NoNode),
            Some(_) if self.has_outage && matches!(reason, Reason::Down(_)) => Action::Wait(Obstacle::Outage),
            Some(target) => self.add_learner(target),
        };
        Some((action, reason))
    }

    /// Begins a move if a zone has at least two voters more than another one with room.
    fn gain_zone(&self, group: &Group) -> Option<(Action, Reason)> {
        let neighbor_count = |node| self.neighbor_count(node, group.replicas());
        if self.has_outage || !self.is_healthy(group) || group.replicas().all(|node| neighbor_count(node) == 0) {
            return None;
        }
        let target = self.next_node(group)?;
        let source = self.least_needed(group, &group.voters)?;
        (neighbor_count(target) < neighbor_count(source))
            .then(|| (self.add_learner(target), Reason::SharedZone(source)))
    }

    /// Begins a move if a node of the group's cell can replace a voter outside it.
    fn move_home(&self, group: &Group) -> Option<(Action, Reason)> {
        if !self.policy.balances || self.has_outage || group.is_pinned || !self.is_healthy(group) {
            return None;
        }
        let with_source = |target: NodeId| {
            let source = self.least_needed(group, &[&group.voters[..], &[target]].concat())?;
            group.is_outside(source).then_some((target, source))
        };
        let moves = group.home.iter().copied().filter(|node| self.can_take(group, *node)).filter_map(with_source);
        let rank = |node: NodeId| (self.busy.contains(&node), self.loads.of(node).with(0.0).max(0.0).to_bits());
        let (target, source) = moves.min_by_key(|(target, _)| rank(*target))?;
        Some((self.add_learner(target), Reason::OutsideCell(source)))
    }

    fn is_healthy(&self, group: &Group) -> bool {
        self.has_quorum(group) && group.replicas().all(|node| self.layout.is_up(node))
    }

    fn add_learner(&self, target: NodeId) -> Action {
        if self.busy.contains(&target) { Action::Wait(Obstacle::Busy(target)) } else { Action::AddLearner(target) }
    }

    /// The next node on the ring with room, in a zone with the fewest replicas, and in the group's cell if possible.
    /// It is busy only if all such nodes are.
    fn next_node(&self, group: &Group) -> Option<NodeId> {
        let on_ring = self.layout.ring.group_successors(group.id).map(|node| node.id);
        let others = self.layout.states.keys().copied().filter(|node| !self.zones.contains_key(node));
        let eligible = on_ring.chain(others).filter(|node| self.can_take(group, *node));
        eligible.min_by_key(|node| {
            (self.neighbor_count(*node, group.replicas()), group.is_outside(*node), self.busy.contains(node))
        })
    }

    fn can_take(&self, group: &Group, node: NodeId) -> bool {
        !group.has_replica(node) && self.layout.has_room(node, group.bytes)
    }

    /// Begins at most one move off each node, the fullest first, to the emptiest node that can take one of its replicas.
    fn balance(&mut self, groups: &[&Group]) {
        let mut movable: Vec<&Group> =
            groups.iter().copied().filter(|group| !group.is_pinned && self.is_healthy(group)).collect();
        movable.sort_by_key(|group| std::cmp::Reverse(group.bytes));
        let mut targets = self.nodes_by_load();
        for (source, _) in targets.clone().into_iter().rev() {
            let is_candidate =
                |group: &&Group| group.voters.contains(&source) && !self.decisions.contains_key(&group.id);
            let candidates: Vec<&Group> = movable.iter().copied().filter(is_candidate).collect();
            let source_load = self.loads.of(source);
            let found = targets.iter().find_map(|(target, load)| {
                let fits = |group: &&&Group| {
                    let others = || group.replicas().filter(|node| *node != source);
                    self.loads.is_worth_moving(group.bytes, source_load, *load)
                        && self.can_take(group, *target)
                        && !group.is_outside(*target)
                        && self.neighbor_count(*target, others()) <= self.neighbor_count(source, others())
                };
                Some((*candidates.iter().find(fits)?, *target))
            });
            // A move to a fuller node that is not busy would often be followed by a second move.
            if let Some((group, target)) = found {
                self.decide(group, self.add_learner(target), Reason::Overloaded(source));
                targets = self.nodes_by_load();
            }
        }
    }

    /// The nodes that are up, the emptiest first.
    fn nodes_by_load(&self) -> Vec<(NodeId, Load)> {
        let up = self.layout.states.keys().filter(|node| self.layout.is_up(**node));
        let mut nodes: Vec<(NodeId, Load)> = up.map(|node| (*node, self.loads.of(*node))).collect();
        nodes.sort_by_key(|(node, load)| (load.with(0.0).max(0.0).to_bits(), self.busy.contains(node)));
        nodes
    }
}
