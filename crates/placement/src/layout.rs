//! The ring with the state of each node: where an upload goes, and which copies of a file to add or remove.
//!
//! # Invariants
//! - A node without room gets no copy, but keeps those that it has.
//! - While a node is [away](NodeState::Away), no copy is removed. Its own copies are replaced only to restore a majority,
//!   or to let another node leave. So a restart moves nothing.

use crate::ring::{NodeId, Ring};
use base::BlobFileId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A node with less room is full. It reserves this much for an upload of unknown length.
pub const ROOM_BYTES_MIN: u64 = 64 << 20;

/// The state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeState {
    /// It answers.
    Up {
        /// How much it may still store.
        room_bytes: u64,
    },
    /// It answers, but is being removed, so its files must be copied elsewhere.
    Leaving,
    /// It does not answer, but is expected back.
    Away,
    /// It has been away for too long, so its files are restored elsewhere.
    Down,
}

/// What to do about one file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The nodes on which the file belongs.
    pub targets: Vec<NodeId>,
    /// Those of them that are to copy it now.
    pub additions: Vec<NodeId>,
    /// Nodes that may remove it once all targets have it.
    pub removals: Vec<NodeId>,
}

/// The nodes of a cluster at one moment.
#[derive(Clone, Debug)]
pub struct Layout {
    /// Contains at least all nodes that are up.
    pub ring: Arc<Ring>,
    /// The state of every node.
    pub states: BTreeMap<NodeId, NodeState>,
    /// The configured number of copies.
    pub copies: usize,
    /// Whether a file that has enough copies moves to where the ring wants it.
    pub balances: bool,
}

impl Layout {
    /// How many copies a file should have: the configured number, unless fewer nodes stay.
    pub fn wanted_copies(&self) -> usize {
        self.copies.min(self.count(|state| state != NodeState::Leaving))
    }

    /// How many copies acknowledge an upload.
    pub fn quorum(&self) -> usize {
        self.wanted_copies() / 2 + 1
    }

    fn count(&self, matches: impl Fn(NodeState) -> bool) -> usize {
        self.states.values().filter(|state| matches(**state)).count()
    }

    /// The nodes that answer.
    pub fn reachable(&self) -> impl Iterator<Item = NodeId> {
        let answers = |state: &NodeState| matches!(state, NodeState::Up { .. } | NodeState::Leaving);
        self.states.iter().filter(move |(_, state)| answers(state)).map(|(node, _)| *node)
    }

    /// Whether a node answers and is not leaving.
    pub fn is_up(&self, node: NodeId) -> bool {
        matches!(self.states.get(&node), Some(NodeState::Up { .. }))
    }

    /// Whether a node can take a file of this length.
    pub fn has_room(&self, node: NodeId, bytes: u64) -> bool {
        matches!(self.states.get(&node), Some(NodeState::Up { room_bytes }) if bytes.max(ROOM_BYTES_MIN) <= *room_bytes)
    }

    /// The number of nodes that are up but cannot take a file of this length.
    pub fn full_count(&self, bytes: u64) -> usize {
        self.states.keys().filter(|node| self.is_up(**node) && !self.has_room(**node, bytes)).count()
    }

    /// Whether a new file of this length can get all its copies, at the latest when all nodes are back.
    pub fn accepts(&self, bytes: u64) -> bool {
        self.wanted_copies() + self.full_count(bytes) <= self.count(|state| state != NodeState::Leaving)
    }

    /// The nodes for a new file, without those that have `failed`, and with `extra_count` more than it needs.
    pub fn upload_targets(&self, file: BlobFileId, bytes: u64, failed: &[NodeId], extra_count: usize) -> Vec<NodeId> {
        let is_eligible = |node| self.has_room(node, bytes) && !failed.contains(&node);
        self.ring.choose(file, self.wanted_copies() + extra_count, is_eligible)
    }

    /// The nodes that most likely have a file.
    pub fn likely_holders(&self, file: BlobFileId) -> Vec<NodeId> {
        self.ring.choose(file, self.wanted_copies(), |node| self.is_up(node))
    }

    /// Whether a file on these reachable nodes lacks copies.
    pub fn is_under_replicated(&self, holders: &[NodeId]) -> bool {
        holders.len() < self.wanted_copies()
    }

    /// Whether a file on these reachable nodes no longer needs the leaving ones among them.
    pub fn is_drained(&self, holders: &[NodeId]) -> bool {
        let up_count = self.count(|state| matches!(state, NodeState::Up { .. }));
        self.copies.min(up_count).max(1) <= holders.iter().filter(|node| self.is_up(**node)).count()
    }

    /// How many of the nodes that are away probably have a file. That includes those whose place on the ring is unknown.
    fn expected_back(&self, file: BlobFileId) -> usize {
        let is_away = |node: NodeId| self.states.get(&node) == Some(&NodeState::Away);
        let usual = self.ring.choose(file, self.wanted_copies(), |node| is_away(node) || self.is_up(node));
        let known_count = self.ring.nodes().iter().filter(|node| is_away(node.id)).count();
        usual.into_iter().filter(|node| is_away(*node)).count() + self.count(|state| state == NodeState::Away)
            - known_count
    }

    /// What to do about a file that is on these reachable nodes.
    pub fn plan(&self, file: BlobFileId, bytes: u64, holders: &[NodeId]) -> Plan {
        let is_eligible = |node| self.has_room(node, bytes) || (self.is_up(node) && holders.contains(&node));
        let staying = || holders.iter().copied().filter(|node| self.is_up(*node));
        let mut targets = self.ring.choose(file, self.wanted_copies(), is_eligible);
        if !self.balances {
            let kept = self.ring.choose(file, self.wanted_copies(), |node| staying().any(|holder| holder == node));
            targets.retain(|node| !holders.contains(node));
            targets = kept.into_iter().chain(targets).take(self.wanted_copies()).collect();
        }
        let mut additions: Vec<NodeId> = targets.iter().copied().filter(|node| !holders.contains(node)).collect();
        let mut removals = Vec::new();
        if self.count(|state| state == NodeState::Away) == 0 {
            removals.extend(staying().filter(|node| !targets.contains(node)));
        } else {
            let expected_count = if staying().count() < holders.len() { 0 } else { self.expected_back(file) };
            let needed = self.wanted_copies().saturating_sub(expected_count).max(self.quorum());
            additions.truncate(needed.saturating_sub(staying().count()));
        }
        Plan { targets, additions, removals }
    }
}
