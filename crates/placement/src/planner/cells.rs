//! Divides the nodes into *cells*, and gives each group one of them as its home.
//!
//! If replicas are spread freely, nearly every pair of nodes shares a group, and any two failures take keys offline. Nodes of
//! different cells share none. A cell has at least as many nodes as a group has voters, and as few more as possible.
//!
//! # Invariants
//! - Cells cost no zone: each allows as good a spread over the zones as the whole cluster.
//! - The nodes of a cell can be loaded about by their weights.
//! - If no division meets both, all nodes form one cell.
//!
//! Deliberately not here: the moves to a home, and the balance within it (`planner.rs`).

use super::Group;
use super::loads::{GAIN_MIN, Load};
use crate::layout::{Layout, NodeState};
use crate::ring::{NodeId, WEIGHT_MAX};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The least fraction of a cell's weight that must be usable, given that a node has at most one replica of a group.
const USABLE_MIN: f64 = 0.8;

/// The cells of a cluster, and the home of each group. Without cells, replicas may be anywhere.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cells {
    /// The nodes of each cell, ascending.
    pub nodes: Vec<Vec<NodeId>>,
    /// The index of each group's cell.
    pub homes: BTreeMap<u64, usize>,
}

impl Cells {
    /// The nodes on which a group's replicas belong. Empty if it has no home.
    pub fn home_of(&self, group: u64) -> &[NodeId] {
        self.homes.get(&group).and_then(|cell| self.nodes.get(*cell)).map_or(&[], Vec::as_slice)
    }
}

/// Adapts `known` to the present nodes and sizes, with few changes. A pinned group counts as load, but gets no home.
///
/// A cluster that has no cells gets none until it can have two.
pub fn plan_cells(layout: &Layout, groups: &[Group], voter_count: usize, known: &Cells) -> Cells {
    let staying = layout.states.iter().filter(|(_, state)| matches!(state, NodeState::Up { .. } | NodeState::Away));
    let mut nodes: BTreeMap<_, _> = staying.map(|(id, _)| (*id, ("", 1))).collect();
    for node in layout.ring.nodes() {
        nodes.entry(node.id).and_modify(|found| *found = (node.zone.as_str(), node.weight.clamp(1, WEIGHT_MAX).into()));
    }
    let divider = Divider { nodes, voter_count: voter_count.max(1) };
    let nodes = divider.divide(&known.nodes);
    if nodes.len() == 1 && known.nodes.is_empty() {
        return Cells::default();
    }
    let home = |group: &Group| {
        let kept = known.homes.get(&group.id).copied().filter(|cell| *cell < nodes.len() && nodes == known.nodes);
        let nearest = || (0..nodes.len()).min_by_key(|cell| Reverse(overlap(group, &nodes[*cell])));
        Some((group.id, kept.or_else(nearest)?))
    };
    let homes = groups.iter().filter(|group| !group.is_pinned).filter_map(home).collect();
    let mut cells = Cells { nodes, homes };
    for _ in 0..groups.len() {
        let Some((group, cell)) = divider.next_move(layout, groups, &cells) else { break };
        cells.homes.insert(group, cell);
    }
    cells
}

/// The number of a group's voters in a cell.
fn overlap(group: &Group, cell: &[NodeId]) -> usize {
    group.voters.iter().filter(|node| cell.contains(node)).count()
}

struct Divider<'a> {
    /// The zone and the weight of each node that stays.
    nodes: BTreeMap<NodeId, (&'a str, u64)>,
    voter_count: usize,
}

impl Divider<'_> {
    fn zone(&self, node: NodeId) -> &str {
        self.nodes[&node].0
    }

    fn weight(&self, node: NodeId) -> u64 {
        self.nodes[&node].1
    }

    fn count_in_zone_of(&self, node: NodeId, nodes: &[NodeId]) -> usize {
        nodes.iter().filter(|other| self.zone(**other) == self.zone(node)).count()
    }

    /// As many cells as the invariants allow.
    fn divide(&self, known: &[Vec<NodeId>]) -> Vec<Vec<NodeId>> {
        let all: Vec<NodeId> = self.nodes.keys().copied().collect();
        let crowding = self.crowding(&all);
        let is_sound = |cell: &Vec<NodeId>| {
            let weights: Vec<u64> = cell.iter().map(|node| self.weight(*node)).collect();
            let ideal = weights.iter().sum::<u64>() as f64 / self.voter_count as f64;
            self.crowding(cell) == crowding && USABLE_MIN * ideal <= self.usable_weight(weights)
        };
        // Single replicas share no node in any case.
        let count_max = if self.voter_count == 1 { 1 } else { all.len() / self.voter_count };
        let attempts = (2..=count_max).rev().flat_map(|count| [(count, known), (count, &[][..])]);
        let mut divisions = attempts.map(|(count, known)| self.divide_into(count, known));
        divisions.find(|cells| cells.iter().all(is_sound)).unwrap_or_else(|| vec![all])
    }

    /// Forms `count` cells. Nodes that share one in `known` stay together, if possible.
    fn divide_into(&self, count: usize, known: &[Vec<NodeId>]) -> Vec<Vec<NodeId>> {
        let mut free: Vec<NodeId> = self.nodes.keys().copied().collect();
        let mut former: Vec<Vec<NodeId>> =
            known.iter().map(|cell| free.extract_if(.., |node| cell.contains(node)).collect()).collect();
        former.sort_by_key(|cell| Reverse(cell.len().min(self.voter_count)));
        let mut cells = vec![Vec::new(); count];
        for (cell, nodes) in cells.iter_mut().zip(&mut former) {
            self.fill(cell, nodes);
        }
        free.extend(former.iter().flatten());
        for cell in &mut cells {
            self.fill(cell, &mut free);
        }
        for (cell, nodes) in cells.iter_mut().zip(&former) {
            cell.extend(free.extract_if(.., |node| nodes.contains(node)));
        }
        for node in free {
            let gap = |cell: &[NodeId]| self.weight(cell[0]).abs_diff(self.weight(node));
            let cell = cells.iter_mut().min_by_key(|cell| (gap(cell), cell.len())).expect("there are cells");
            cell.push(node);
        }
        for cell in &mut cells {
            cell.sort_unstable();
        }
        cells
    }

    /// Moves nodes from `free` to `cell` until it can hold a group. Prefers other zones, and then similar weights.
    fn fill(&self, cell: &mut Vec<NodeId>, free: &mut Vec<NodeId>) {
        while cell.len() < self.voter_count {
            let mut supply = BTreeMap::<&str, usize>::new();
            for node in &*free {
                *supply.entry(self.zone(*node)).or_default() += 1;
            }
            let rank = |node: &NodeId| {
                let gap = cell.first().map(|first| self.weight(*first).abs_diff(self.weight(*node)));
                (self.count_in_zone_of(*node, cell), Reverse(supply[self.zone(*node)]), gap, *node)
            };
            let Some(best) = free.iter().copied().min_by_key(rank) else { return };
            free.retain(|node| *node != best);
            cell.push(best);
        }
    }

    /// How much the voters of a group on these nodes must share zones. Lower is better.
    fn crowding(&self, nodes: &[NodeId]) -> usize {
        let mut voters = Vec::new();
        self.fill(&mut voters, &mut nodes.to_vec());
        voters.iter().map(|node| self.count_in_zone_of(*node, &voters)).sum()
    }

    /// The weight that is available to each replica, if no two replicas of a group may use the same one of `weights`.
    fn usable_weight(&self, mut weights: Vec<u64>) -> f64 {
        weights.sort_unstable_by_key(|weight| Reverse(*weight));
        let without_largest =
            |count| weights.iter().skip(count).sum::<u64>() as f64 / (self.voter_count - count) as f64;
        (0..self.voter_count).map(without_largest).fold(f64::MAX, f64::min)
    }

    /// The bytes and the weight of a cell, both for one replica of each group.
    fn load(&self, groups: &[Group], cells: &Cells, index: usize) -> Load {
        let (cell, mut zones) = (&cells.nodes[index], BTreeMap::<&str, u64>::new());
        for node in cell {
            *zones.entry(self.zone(*node)).or_default() += self.weight(*node);
        }
        let weights = if zones.len() < self.voter_count {
            cell.iter().map(|node| self.weight(*node)).collect()
        } else {
            zones.into_values().collect()
        };
        let part = |group: &Group| match cells.homes.get(&group.id) {
            Some(home) => f64::from(*home == index),
            None => overlap(group, cell) as f64 / self.voter_count as f64,
        };
        let bytes = groups.iter().map(|group| group.bytes as f64 * part(group)).sum();
        Load { bytes, weight: self.usable_weight(weights).max(1.0) }
    }

    /// A group of the fullest possible cell, and the emptiest cell that is a better home for it.
    fn next_move(&self, layout: &Layout, groups: &[Group], cells: &Cells) -> Option<(u64, usize)> {
        let mut loads: Vec<_> = (0..cells.nodes.len()).map(|index| (index, self.load(groups, cells, index))).collect();
        loads.sort_by_key(|(_, load)| load.with(0.0).to_bits());
        let total = |part: fn(&Load) -> f64| loads.iter().map(|(_, load)| part(load)).sum::<f64>();
        let gain_min = GAIN_MIN * total(|load| load.bytes) / total(|load| load.weight);
        let mut pairs = loads.iter().rev().flat_map(|source| loads.iter().map(move |target| (*source, *target)));
        pairs.find_map(|((source, source_load), (target, target_load))| {
            let (from, to) = (&cells.nodes[source], &cells.nodes[target]);
            let fits = |group: &&Group| {
                let can_hold = |node: &&NodeId| group.has_replica(**node) || layout.has_room(**node, group.bytes);
                source_load.is_worth_moving(group.bytes, target_load, gain_min)
                    && cells.homes.get(&group.id) == Some(&source)
                    && self.voter_count <= to.iter().filter(can_hold).count()
            };
            let rank = |group: &&Group| (overlap(group, to), Reverse(overlap(group, from)), group.bytes);
            groups.iter().filter(fits).max_by_key(rank).map(|group| (group.id, target))
        })
    }
}
