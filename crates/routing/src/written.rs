//! The shards in which a connection has written, for WAIT and WAITAOF.
//!
//! Invariant: a shard is remembered by its share, so the shards that are split off it later are covered, too.

use keyspace::Share;
use placement::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// A leader, and its term if that is known.
type Leadership = (NodeId, Option<u64>);

/// The shards in which the calls of one connection have written.
#[derive(Default)]
pub struct WrittenShards {
    /// The share of each at the first write.
    shares: BTreeMap<u32, Share>,
    /// The shards, with their leaders, that have acknowledged a write before its commit.
    uncommitted: BTreeSet<(u32, Leadership)>,
}

impl WrittenShards {
    /// Notes a write. `only_on` is the leader, if it has replied without waiting for a majority.
    pub fn add(&mut self, shard: u32, share: impl FnOnce() -> Option<Share>, only_on: Option<Leadership>) {
        if !self.shares.contains_key(&shard) {
            self.shares.extend(share().map(|share| (shard, share)));
        }
        self.uncommitted.extend(only_on.map(|leader| (shard, leader)));
    }

    /// Whether no shard has written.
    pub fn is_empty(&self) -> bool {
        self.shares.is_empty()
    }

    /// Whether the shard with this share may have a write of the connection.
    pub fn covers(&self, share: Share) -> bool {
        self.shares.values().any(|written| written.contains(share))
    }

    /// Whether `leader` may lack a write that a former leader of the shard has acknowledged.
    pub fn may_be_lost(&self, shard: u32, leader: Leadership) -> bool {
        self.uncommitted.iter().any(|(written, former)| *written == shard && *former != leader)
    }

    /// Notes that a majority has all writes so far in a shard.
    pub fn confirm(&mut self, shard: u32) {
        self.uncommitted.retain(|(written, _)| *written != shard);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_of_a_later_term_may_lack_unconfirmed_writes() {
        let mut written = WrittenShards::default();
        written.add(1, || None, Some((7, Some(2))));
        assert!(!written.may_be_lost(1, (7, Some(2))));
        written.confirm(2);
        assert!(written.may_be_lost(1, (7, Some(4))));
        written.confirm(1);
        assert!(!written.may_be_lost(1, (7, Some(4))));
    }
}
