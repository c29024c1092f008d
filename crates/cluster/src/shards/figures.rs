//! The keys of several shards, for INFO, MEMORY and the metrics.
//!
//! Invariant: a command never locks the partitions of another replica than its own, because two transactions could then wait for
//! each other. The keys of other shards are taken from their leaders' reports, which are about half a second old.

use super::ShardManager;
use base::{DB_COUNT, DbId};
use keyspace::shard::stats::{DbStats, KeyspaceStats};
use node::Node;
use sharding::load::Halves;
use sharding::reports::Sizes;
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
    for id in node.keyspace.held_ids() {
        let partition = node.keyspace.lock_within(id, Duration::from_millis(1))?;
        for (db, sum) in &mut dbs {
            add(sum, &partition.db_stats(partition.physical(*db), now));
        }
    }
    dbs.retain(|(_, figures)| 0 < figures.key_count);
    Some(Sizes { used_bytes: node.memory_used_bytes().0, dbs })
}

/// As [`measure`], for the decision to split.
pub(super) fn measure_halves(node: &Node) -> Option<Halves> {
    let (share, mut halves) = (node.keyspace.share(), Halves::default());
    for id in node.keyspace.held_ids() {
        let half = usize::from(share.first.midpoint(share.end) <= node.keyspace.first_slot(id));
        let (partition, mut live_bytes) = (node.keyspace.lock_within(id, Duration::from_millis(1))?, 0);
        partition.each_live(|_, bytes| live_bytes += bytes);
        halves.write_counts[half] += partition.version().0;
        halves.stored_bytes[half] += live_bytes.max(partition.used_bytes() as u64);
    }
    Some(halves)
}

impl ShardManager {
    /// What the replicas of this node hold of each database. `figures` are those of the shard `own`.
    pub fn held_databases(&self, own: u32, figures: &KeyspaceStats) -> [DbStats; DB_COUNT] {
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
}
