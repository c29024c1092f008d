//! Keys and memory over several shards, for INFO, MEMORY and the metrics.
//!
//! Invariant: a command never locks the partitions of another replica than its own, because two transactions could then wait for
//! each other. The keys of other shards are taken from their leaders' reports, which are about half a second old.

use super::Shards;
use super::reports::Sizes;
use base::{DB_COUNT, DbId};
use keyspace::stats::{DbStats, KeyspaceStats};
use node::Node;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

fn add(sum: &mut DbStats, part: &DbStats) {
    sum.key_count = sum.key_count.saturating_add(part.key_count);
    sum.expiring_count = sum.expiring_count.saturating_add(part.expiring_count);
    sum.time_left_ms = sum.time_left_ms.saturating_add(part.time_left_ms);
    sum.expiring_fields_count = sum.expiring_fields_count.saturating_add(part.expiring_fields_count);
    sum.table_bytes = sum.table_bytes.saturating_add(part.table_bytes);
}

/// Counts the keys of a replica. Returns `None` if a partition stays locked, as by a script.
pub(super) fn measure(node: &Node) -> Option<Sizes> {
    let (share, now) = (node.keyspace.share(), node.moment().now);
    let numbers = (0..DB_COUNT as u8).map(DbId).filter(|db| share.has_db(*db));
    let mut dbs: Vec<(DbId, DbStats)> = numbers.map(|db| (db, DbStats::default())).collect();
    for id in node.keyspace.ids().filter(|id| share.has_slot(node.keyspace.first_slot(*id))) {
        let partition = node.keyspace.lock_within(id, Duration::from_millis(1))?;
        for (db, sum) in &mut dbs {
            let db = partition.physical(*db);
            let (index, key_count) = (partition.index(db), partition.key_count(db, now));
            let part = DbStats {
                key_count: key_count as u64,
                expiring_count: (index.expiring_count() + key_count - index.len()) as u64,
                time_left_ms: partition.time_left_ms(db, now),
                expiring_fields_count: partition.expiring_fields_count(db) as u64,
                table_bytes: index.table_bytes() as u64,
            };
            add(sum, &part);
        }
    }
    dbs.retain(|(_, figures)| 0 < figures.key_count);
    Some(Sizes { used_bytes: node.memory_used_bytes().0, dbs })
}

impl Shards {
    /// `own`, then the other replicas of this node.
    pub(crate) fn local_nodes(&self, own: &Arc<Node>) -> Vec<Arc<Node>> {
        let main = self.main().map(|main| Arc::clone(&main.node));
        let others = main.into_iter().chain(self.replicas().into_iter().map(|replica| Arc::clone(replica.node())));
        [Arc::clone(own)].into_iter().chain(others.filter(|node| !Arc::ptr_eq(node, own))).collect()
    }

    /// The memory of all replicas of this node, and its peak. The replica `own` uses `own_bytes`.
    pub(crate) fn memory_bytes(&self, own: &Arc<Node>, own_bytes: u64) -> (u64, u64) {
        let used = own_bytes + self.local_nodes(own)[1..].iter().map(|node| node.memory_used_bytes().0).sum::<u64>();
        let peak = used.max(own.memory_used_bytes().1);
        (used, peak.max(self.peak_bytes.fetch_max(peak, Ordering::Relaxed)))
    }

    /// The sizes of the journal segments of all replicas of this node.
    pub(crate) fn segment_sizes(&self, own: &Arc<Node>) -> Vec<u64> {
        let mut sizes = Vec::new();
        for node in self.local_nodes(own) {
            sizes.extend(node.journal.segments().iter().map(|segment| segment.bytes));
        }
        sizes
    }

    /// What the replicas of this node hold of each database. `figures` are those of the shard `own`.
    pub(crate) fn held_databases(&self, own: u32, figures: &KeyspaceStats) -> [DbStats; DB_COUNT] {
        let has_replica = |shard: &u32| self.server_of(*shard).is_some_and(|server| server.node.has_keys());
        let held: Vec<u32> = self.map().active().map(|(shard, _)| shard).filter(has_replica).collect();
        let (mut sums, reports) = (figures.dbs, self.reports.read());
        for led in held.iter().filter(|shard| **shard != own).filter_map(|shard| reports.groups().get(shard)) {
            for (db, part) in led.lead.sizes.dbs.iter().filter(|(db, _)| usize::from(db.0) < DB_COUNT) {
                add(&mut sums[usize::from(db.0)], part);
            }
        }
        sums
    }

    /// Each database over all its shards, and those of them that have no leader. `figures` are those of the shard `own`.
    pub(crate) fn whole_databases(&self, own: Option<u32>, figures: &KeyspaceStats) -> [(DbStats, Vec<u32>); DB_COUNT] {
        let (map, reports) = (self.map(), self.reports.read());
        std::array::from_fn(|number| {
            let (db, mut sum, mut missing) = (DbId(number as u8), DbStats::default(), Vec::new());
            for (shard, _) in map.of_database(db) {
                if own == Some(shard) || map.is_empty() {
                    add(&mut sum, &figures.dbs[number]);
                    continue;
                }
                let reported = reports.groups().get(&shard).map_or(&[][..], |led| &led.lead.sizes.dbs);
                reported.iter().filter(|(of, _)| *of == db).for_each(|(_, part)| add(&mut sum, part));
                if reports.led(shard).is_none() {
                    missing.push(shard);
                }
            }
            (sum, missing)
        })
    }

    /// Moves the counts of a replica to shard 0, so that the counters of the node do not fall when the replica leaves.
    pub(super) fn collect_counters(&self, replica: &Node, main: &Node) {
        let (source, target) = (&replica.counters, &main.counters);
        for (source, target) in [
            (&source.expired, &self.expired_count),
            (&source.evicted, &target.evicted),
            (&source.spilled, &target.spilled),
            (&source.fetched, &target.fetched),
        ] {
            target.fetch_add(source.swap(0, Ordering::Relaxed), Ordering::Relaxed);
        }
    }

    /// The keys that have expired in this node's replicas of other shards than 0.
    pub(crate) fn expired_count(&self) -> u64 {
        self.expired_count.load(Ordering::Relaxed)
    }
}
