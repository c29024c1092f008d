//! The load of each node, in bytes of replicas per unit of weight, as it will be when the planned moves have ended.

use super::Group;
use crate::layout::{Layout, NodeState};
use crate::ring::{NodeId, WEIGHT_MAX};
use std::collections::BTreeMap;

/// The fraction of the mean load by which a move must narrow the gap between two nodes.
pub(super) const GAIN_MIN: f64 = 0.1;

/// The replicas on one node, or in one cell.
#[derive(Clone, Copy)]
pub(super) struct Load {
    pub(super) bytes: f64,
    pub(super) weight: f64,
}

impl Load {
    /// Bytes per unit of weight, after adding this many bytes.
    pub(super) fn with(self, bytes: f64) -> f64 {
        (self.bytes + bytes) / self.weight
    }

    /// How much one of the node's replicas adds to the imbalance, which is the sum of `bytes² / weight` over all nodes.
    /// Every move for balance lowers that sum, so the moves end.
    pub(super) fn cost(self, bytes: u64) -> f64 {
        self.with(-(bytes as f64) / 2.0)
    }

    /// Whether moving a replica to `target` narrows the gap by at least `gain_min`.
    ///
    /// If there are many replicas, no single one does. So a move also counts if the remaining gap is still that wide.
    pub(super) fn is_worth_moving(self, bytes: u64, target: Load, gain_min: f64) -> bool {
        let before = self.with(0.0) - target.with(0.0);
        let after = self.with(-(bytes as f64)) - target.with(bytes as f64);
        let gain = before - after.abs();
        0.0 < gain && gain_min <= gain.max(after)
    }
}

pub(super) struct Loads {
    nodes: BTreeMap<NodeId, Load>,
    gain_min: f64,
}

impl Loads {
    /// Counts all voters and learners.
    pub(super) fn new(layout: &Layout, groups: &[Group]) -> Loads {
        let mut nodes: BTreeMap<_, _> =
            layout.states.keys().map(|id| (*id, Load { bytes: 0.0, weight: 1.0 })).collect();
        for node in layout.ring.nodes() {
            nodes.insert(node.id, Load { bytes: 0.0, weight: f64::from(node.weight.clamp(1, WEIGHT_MAX)) });
        }
        // Nodes that are away count, so that a restart does not change the mean.
        let staying = layout.states.iter().filter(|(_, state)| matches!(state, NodeState::Up { .. } | NodeState::Away));
        let weight: f64 = staying.map(|(id, _)| nodes[id].weight).sum();
        let bytes: f64 = groups.iter().map(|group| group.bytes as f64 * group.voters.len() as f64).sum();
        let mut loads = Loads { nodes, gain_min: GAIN_MIN * bytes / weight.max(1.0) };
        for group in groups {
            for node in group.replicas() {
                loads.add(node, group.bytes as f64);
            }
        }
        loads
    }

    pub(super) fn of(&self, node: NodeId) -> Load {
        self.nodes.get(&node).copied().unwrap_or(Load { bytes: 0.0, weight: 1.0 })
    }

    pub(super) fn add(&mut self, node: NodeId, bytes: f64) {
        if let Some(load) = self.nodes.get_mut(&node) {
            load.bytes += bytes;
        }
    }

    /// Whether moving a replica narrows the gap between two nodes enough.
    pub(super) fn is_worth_moving(&self, bytes: u64, source: Load, target: Load) -> bool {
        source.is_worth_moving(bytes, target, self.gain_min)
    }
}
