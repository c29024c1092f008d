//! Memory and counters over all replicas of this node, for INFO, MEMORY and the metrics.

use super::Shards;
use crate::Server;
use crate::server::job_status::JobStatus;
use base::{TimeMs, Version};
use engine::ScriptStats;
use node::Node;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Shards {
    /// `own`, then the other replicas of this node.
    pub fn local_nodes(&self, own: &Arc<Node>) -> Vec<Arc<Node>> {
        let main = self.main().map(|main| Arc::clone(&main.node));
        let others = main.into_iter().chain(self.other_servers().into_iter().map(|server| Arc::clone(&server.node)));
        [Arc::clone(own)].into_iter().chain(others.filter(|node| !Arc::ptr_eq(node, own))).collect()
    }

    /// When the replica of this node with the oldest checkpoint finished it.
    pub fn checkpoint_finished(&self, own: &Arc<Node>) -> TimeMs {
        self.local_nodes(own).iter().map(|node| node.checkpoint_finished()).fold(own.checkpoint_finished(), TimeMs::min)
    }

    /// As [`Node::batches_since_checkpoint`], for all replicas of this node. `own` has these versions. A command must not wait for the
    /// partitions of the others, so busy ones are left out.
    pub(crate) fn batches_since_checkpoint(&self, own: &Arc<Node>, versions: &[Version]) -> u64 {
        let of_other = |node: &Arc<Node>| {
            let version = |id| node.keyspace.try_lock(id).map_or(Version(0), |partition| partition.version());
            node.batches_since_checkpoint(&node.keyspace.ids().map(version).collect::<Vec<_>>())
        };
        own.batches_since_checkpoint(versions) + self.local_nodes(own)[1..].iter().map(of_other).sum::<u64>()
    }

    /// The memory of all replicas of this node, and its peak. The replica `own` uses `own_bytes`.
    pub fn memory_bytes(&self, own: &Arc<Node>, own_bytes: u64) -> (u64, u64) {
        let used = own_bytes + self.local_nodes(own)[1..].iter().map(|node| node.memory_used_bytes().0).sum::<u64>();
        let peak = used.max(own.memory_used_bytes().1);
        (used, peak.max(self.peak_bytes.fetch_max(peak, Ordering::Relaxed)))
    }

    /// The sizes of the journal segments of all replicas of this node.
    pub fn segment_sizes(&self, own: &Arc<Node>) -> Vec<u64> {
        let mut sizes = Vec::new();
        for node in self.local_nodes(own) {
            sizes.extend(node.journal.segments().iter().map(|segment| segment.bytes));
        }
        sizes
    }

    /// Moves the counts of a replica to shard 0, so that the counters of the node do not fall when the replica leaves.
    pub fn collect_counters(&self, replica: &Node, main: &Node) {
        let (source, target) = (&replica.counters, &main.counters);
        for (source, target) in [
            (&source.expired, &target.expired),
            (&source.evicted, &target.evicted),
            (&source.spilled, &target.spilled),
            (&source.fetched, &target.fetched),
            (&source.segments_removed, &target.segments_removed),
            (&source.merged_bytes, &target.merged_bytes),
            (&source.scrubbed_bytes, &target.scrubbed_bytes),
            (&source.damaged, &target.damaged),
            (&source.repaired, &target.repaired),
        ] {
            target.fetch_add(source.swap(0, Ordering::Relaxed), Ordering::Relaxed);
        }
    }

    /// The keys and the fields that have expired in this node's replicas of other shards than 0. A command must not wait for their
    /// partitions, so a later call counts the busy ones.
    pub(crate) fn expired_counts(&self) -> (u64, u64) {
        let mut counts = self.expired_counts.lock();
        for keyspace in self.other_servers().iter().map(|server| &server.node.keyspace) {
            for mut partition in keyspace.held_ids().filter_map(|id| keyspace.try_lock(id)) {
                let expired = partition.take_expired_counts();
                *counts = (counts.0 + expired.key_count, counts.1 + expired.field_count);
            }
        }
        *counts
    }
}

impl Server {
    /// The servers of all replicas of this node, beginning with shard 0.
    fn local_servers(&self) -> impl Iterator<Item = Arc<Server>> {
        self.shards().main().into_iter().chain(self.shards().other_servers())
    }

    /// The scripts of all replicas of this node. Each has a cache of its own.
    pub(crate) fn script_stats(&self) -> ScriptStats {
        let add = |sum: ScriptStats, one: ScriptStats| ScriptStats {
            count: sum.count + one.count,
            bytes: sum.bytes + one.bytes,
            evicted_count: sum.evicted_count + one.evicted_count,
            lua_bytes: sum.lua_bytes + one.lua_bytes,
            functions_lua_bytes: sum.functions_lua_bytes + one.functions_lua_bytes,
        };
        self.local_servers()
            .map(|server| server.scripts().stats())
            .reduce(add)
            .unwrap_or_else(|| self.scripts().stats())
    }

    /// The archiving of shard 0, with the failures of all replicas of this node.
    pub fn archive_status(&self) -> JobStatus {
        let mut status = self.main().archiving.lock().clone();
        for server in self.shards().other_servers() {
            let other = server.archiving.lock();
            status.failure_count += other.failure_count;
            status.error = status.error.or_else(|| other.error.clone());
        }
        status
    }
}
