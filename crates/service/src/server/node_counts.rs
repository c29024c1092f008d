//! The counters that a node keeps itself, for INFO.

use keyspace::shard::stats::KeyspaceStats;
use node::Node;
use std::sync::atomic::Ordering;

/// The node's own counters. A reset remembers them, and they are subtracted later.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeCounts {
    /// Keys removed because they expired.
    pub expired_keys: u64,
    /// Fields of hashes removed because they expired.
    pub expired_fields: u64,
    /// Keys evicted.
    pub evicted: u64,
    /// Values spilled, alone or with their keys.
    pub spilled: u64,
    /// Spilled values read back.
    pub fetched: u64,
}

impl NodeCounts {
    /// The counters since the start.
    pub(crate) fn of(node: &Node, figures: &KeyspaceStats) -> NodeCounts {
        let (counters, keys) = (&node.counters, &node.key_store().counters);
        NodeCounts {
            expired_keys: figures.expired.key_count,
            expired_fields: figures.expired.field_count,
            evicted: counters.evicted.load(Ordering::Relaxed),
            spilled: counters.spilled.load(Ordering::Relaxed) + keys.evicted.load(Ordering::Relaxed),
            fetched: counters.fetched.load(Ordering::Relaxed) + keys.loaded.load(Ordering::Relaxed),
        }
    }
}
