//! The shards in which a connection has written, for WAIT and WAITAOF.
//!
//! Invariant: a shard is remembered by its share, so the shards that are split off it later are covered, too.

use keyspace::Share;
use placement::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// The shards in which the calls of one connection have written.
#[derive(Default)]
pub(super) struct WrittenShards {
    /// The share of each at the first write.
    shares: BTreeMap<u32, Share>,
    /// The shards, with their leaders, that have acknowledged a write before its commit.
    uncommitted: BTreeSet<(u32, NodeId)>,
}

impl WrittenShards {
    /// Notes a write. `only_on` is the leader, if it has replied without waiting for a majority.
    pub(super) fn add(&mut self, shard: u32, share: impl FnOnce() -> Option<Share>, only_on: Option<NodeId>) {
        if !self.shares.contains_key(&shard) {
            self.shares.extend(share().map(|share| (shard, share)));
        }
        self.uncommitted.extend(only_on.map(|node| (shard, node)));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.shares.is_empty()
    }

    /// Whether the shard with this share may have a write of the connection.
    pub(super) fn covers(&self, share: Share) -> bool {
        self.shares.values().any(|written| written.contains(share))
    }

    /// Whether `leader` may lack a write that a former leader of the shard has acknowledged.
    pub(super) fn may_be_lost(&self, shard: u32, leader: NodeId) -> bool {
        self.uncommitted.iter().any(|(written, node)| *written == shard && *node != leader)
    }
}
