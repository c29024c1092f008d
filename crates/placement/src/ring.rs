//! A weighted consistent-hash ring with virtual nodes and zones.
//!
//! The position of a file is the first four bytes of its ID. Its nodes are the owners of the next points on the ring.
//!
//! Invariant: the points of a node depend only on its seed and weight. So adding a node moves files only to that node.
//! A change of [`point`] would move nearly all files of every cluster.

use base::BlobFileId;
use std::collections::BTreeSet;

/// The number of a node in its cluster.
pub type NodeId = u64;

/// Largest weight of a node. It limits the size of the ring.
pub const WEIGHT_MAX: u32 = 100;
const POINTS_PER_WEIGHT: u32 = 256;

/// What determines a node's share of the files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RingNode {
    /// The node.
    pub id: NodeId,
    /// A random number that stays with the node's files, even if its ID changes.
    pub seed: u64,
    /// From 1 to [`WEIGHT_MAX`].
    pub weight: u32,
    /// Nodes in one zone can fail together. Nodes without a zone share the empty one.
    pub zone: String,
}

/// The ring.
#[derive(Clone, Debug, Default)]
pub struct Ring {
    nodes: Vec<RingNode>,
    /// Sorted positions, each with an index into `nodes`.
    points: Vec<(u32, u32)>,
    zone_count: usize,
}

/// The position of a node's point: the output function of the generator SplitMix64.
fn point(seed: u64, index: u32) -> u32 {
    let mut bits = seed.wrapping_add(u64::from(index + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    ((bits ^ (bits >> 31)) >> 32) as u32
}

impl Ring {
    /// Builds the ring. The order of `nodes` does not matter.
    pub fn new(mut nodes: Vec<RingNode>) -> Ring {
        nodes.sort_by_key(|node| node.id);
        let mut points = Vec::new();
        for (index, node) in nodes.iter().enumerate() {
            let count = node.weight.clamp(1, WEIGHT_MAX) * POINTS_PER_WEIGHT;
            points.extend((0..count).map(|number| (point(node.seed, number), index as u32)));
        }
        points.sort_unstable();
        let zone_count = nodes.iter().map(|node| &node.zone).collect::<BTreeSet<_>>().len();
        Ring { nodes, points, zone_count }
    }

    /// The nodes, ordered by ID.
    pub fn nodes(&self) -> &[RingNode] {
        &self.nodes
    }

    /// Every node once, in the order in which they follow the file's position.
    fn successors(&self, file: BlobFileId) -> impl Iterator<Item = &RingNode> {
        self.nodes_after(u32::from_be_bytes([file.0[0], file.0[1], file.0[2], file.0[3]]))
    }

    /// Every node once, in the order in which they follow the position of a group of replicas.
    pub(crate) fn group_successors(&self, group: u64) -> impl Iterator<Item = &RingNode> {
        self.nodes_after(point(group, 0))
    }

    fn nodes_after(&self, position: u32) -> impl Iterator<Item = &RingNode> {
        let (before, after) = self.points.split_at(self.points.partition_point(|(at, _)| *at < position));
        let mut seen = vec![false; self.nodes.len()];
        let indexes = after.iter().chain(before).map(|(_, index)| *index as usize);
        let distinct = indexes.filter(move |index| !std::mem::replace(&mut seen[*index], true));
        distinct.take(self.nodes.len()).map(|index| &self.nodes[index])
    }

    /// Chooses `count` eligible nodes for a file, or all if there are fewer. They are in as many zones as possible.
    pub fn choose(&self, file: BlobFileId, count: usize, is_eligible: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let count = count.min(self.nodes.len());
        let mut chosen: Vec<&RingNode> = Vec::with_capacity(count);
        for per_zone_max in count.div_ceil(self.zone_count.max(1))..=count {
            let mut has_skipped = false;
            for node in self.successors(file).filter(|node| is_eligible(node.id)) {
                if chosen.len() == count {
                    break;
                }
                if chosen.iter().any(|other| other.id == node.id) {
                    continue;
                }
                if chosen.iter().filter(|other| other.zone == node.zone).count() < per_zone_max {
                    chosen.push(node);
                } else {
                    has_skipped = true;
                }
            }
            if chosen.len() == count || !has_skipped {
                break;
            }
        }
        chosen.into_iter().map(|node| node.id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_positions_of_points_never_change() {
        // The first outputs of SplitMix64 for the seed 0 are 0xe220a8397b1dcdaf and 0x6e789e6aa1b965f4.
        assert_eq!([point(0, 0), point(0, 1)], [0xe220_a839, 0x6e78_9e6a]);
    }
}
