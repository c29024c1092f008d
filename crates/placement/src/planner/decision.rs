//! The planner's output, and its wording for operators.

use crate::ring::NodeId;
use std::fmt;

/// What to do next about one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The ID of the group.
    pub group: u64,
    /// The next step.
    pub action: Action,
    /// Why the group must change.
    pub reason: Reason,
}

/// One step of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Add a learner on this node, and send it a copy.
    AddLearner(NodeId),
    /// Make the learner on this node a voter.
    Promote(NodeId),
    /// Remove the voter or learner on this node. It is not the leader.
    Remove(NodeId),
    /// Make the voter on this node the leader, because the leader's replica is to be removed.
    TransferLeadership(NodeId),
    /// Do nothing yet.
    Wait(Obstacle),
}

/// Why a group must change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// It has fewer voters than configured.
    TooFewVoters,
    /// It has more voters than configured. This is also the last step of a move for zones or for balance.
    TooManyVoters,
    /// It has a learner that it does not need.
    UnneededLearner,
    /// It has a learner, and needs it only if a voter that is away does not return.
    UnfinishedMove,
    /// It has a replica on this node, which is down.
    Down(NodeId),
    /// It has a replica on this node, which is leaving.
    Leaving(NodeId),
    /// The voter on this node shares its zone with another one, and a better zone has room.
    SharedZone(NodeId),
    /// This node has more than its share of the replicas.
    Overloaded(NodeId),
    /// It has a replica on this node, which is not in its cell.
    OutsideCell(NodeId),
    /// This node leads more groups than others.
    TooManyLeaders(NodeId),
    /// This node is running, but has lost its replica.
    Lost(NodeId),
}

/// Why a group cannot change yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// No leader is known, or most voters do not answer.
    NoQuorum,
    /// The learner on this node has not caught up.
    Copying(NodeId),
    /// This node has a replica of the group and does not answer, but is expected back.
    Away(NodeId),
    /// This node is to get the replica, but is receiving another one.
    Busy(NodeId),
    /// Every node that answers has a replica already, is leaving, or lacks room.
    NoNode,
    /// Over a third of the nodes do not answer.
    Outage,
}

impl fmt::Display for Decision {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}: {}", self.reason, self.action)
    }
}

impl fmt::Display for Action {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Action::AddLearner(node) => write!(out, "adding a replica on node {node}"),
            Action::Promote(node) => write!(out, "promoting node {node} to voter"),
            Action::Remove(node) => write!(out, "removing the replica on node {node}"),
            Action::TransferLeadership(node) => write!(out, "transferring leadership to node {node}"),
            Action::Wait(obstacle) => write!(out, "waiting, because {obstacle}"),
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reason::TooFewVoters => out.write_str("there are too few voters"),
            Reason::TooManyVoters => out.write_str("there are too many voters"),
            Reason::UnneededLearner => out.write_str("a learner is not needed"),
            Reason::UnfinishedMove => out.write_str("a move is unfinished"),
            Reason::Down(node) => write!(out, "node {node} is down"),
            Reason::Leaving(node) => write!(out, "node {node} is leaving"),
            Reason::SharedZone(node) => write!(out, "node {node} shares its zone with another voter"),
            Reason::TooManyLeaders(node) => write!(out, "node {node} leads more than its share of the shards"),
            Reason::OutsideCell(node) => write!(out, "node {node} is outside the shard's cell"),
            Reason::Lost(node) => write!(out, "the replica on node {node} is missing or damaged"),
            Reason::Overloaded(node) => write!(out, "node {node} has more than its share of the keys"),
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::NoQuorum => out.write_str("there is no leader with a majority"),
            Obstacle::Copying(node) => write!(out, "node {node} is still copying the keys"),
            Obstacle::Away(node) => write!(out, "node {node} is not responding"),
            Obstacle::Busy(node) => write!(out, "node {node} is receiving another replica"),
            Obstacle::NoNode => out.write_str("no other node is available and has room"),
            Obstacle::Outage => out.write_str("over a third of the nodes are not responding"),
        }
    }
}
