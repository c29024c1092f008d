//! The memory limit evicts no more than the excess, and overlooks no value that can spill.

use crate::rig::{Rig, spill_at};
use journal::SyncMode;
use keyspace::shard::events::{CommitReport, Interests, Listener};
use node::{MemoryLimit, MemoryPolicy, Node};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Barrier, OnceLock, Weak};

const VALUE_BYTES: usize = 100_000;

/// A node with 40 values, whose limit is too small for one of them.
fn overfull_cache() -> Rig {
    let mut rig = Rig::new(SyncMode::Os);
    for number in 0..40 {
        rig.connection.line(&format!("SETRANGE key:{number} {VALUE_BYTES} x"));
    }
    rig.node.measure_memory();
    let bytes_max = rig.node.data_bytes() - VALUE_BYTES as u64 / 2;
    rig.node.set_memory_limit(MemoryLimit { bytes_max, policy: MemoryPolicy::AllKeysLru, ..MemoryLimit::NONE });
    rig
}

#[test]
fn eviction_stops_when_the_data_fits() {
    let mut rig = overfull_cache();
    rig.node.memory_turn();
    assert_eq!(rig.connection.line("DBSIZE"), ":39\r\n");
    assert_eq!(rig.node.unevictable_bytes(), 0);
}

#[test]
fn two_threads_do_not_evict_for_the_same_excess() {
    for _ in 0..20 {
        let (node, barrier) = (overfull_cache().node, Barrier::new(2));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                barrier.wait();
                node.note_growth(isize::MAX);
            });
            barrier.wait();
            node.memory_turn();
        });
        assert_eq!((node.counters.evicted.load(Ordering::Relaxed), node.unevictable_bytes()), (1, 0));
    }
}

type Change = fn(&Node);

/// Makes a change when the first eviction commits, and records the keys that were evicted until then.
struct Interruption {
    node: Weak<Node>,
    change: Change,
    evicted_count: OnceLock<usize>,
}

impl Listener for Interruption {
    fn on_commit(&self, report: &CommitReport<'_>) {
        if self.evicted_count.set(report.notices.len()).is_ok() {
            (self.change)(&self.node.upgrade().expect("the rig has the node"));
        }
    }
}

#[test]
fn an_eviction_in_progress_ends_when_its_reason_does() {
    const KEY_COUNT: usize = 200;
    const LIMIT: MemoryLimit = MemoryLimit { bytes_max: 1, policy: MemoryPolicy::AllKeysLru, ..MemoryLimit::NONE };
    let changes: [(&str, Change); _] = [
        ("no limit", |node| node.set_memory_limit(MemoryLimit { bytes_max: 0, ..LIMIT })),
        ("a higher limit", |node| node.set_memory_limit(MemoryLimit { bytes_max: 1 << 30, ..LIMIT })),
        ("spill", |node| node.set_memory_limit(MemoryLimit { policy: MemoryPolicy::Spill, ..LIMIT })),
        ("noeviction", |node| node.set_memory_limit(MemoryLimit { policy: MemoryPolicy::NoEviction, ..LIMIT })),
        ("volatile-lru", |node| node.set_memory_limit(MemoryLimit { policy: MemoryPolicy::VolatileLru, ..LIMIT })),
        ("a pause", |node| node.set_pause_check(|| true)),
    ];
    let outcomes = changes.map(|(name, change)| {
        let mut rig = Rig::new(SyncMode::Os);
        for number in 0..KEY_COUNT {
            rig.connection.line(&format!("SET key:{number} v"));
        }
        let interruption =
            Arc::new(Interruption { node: Arc::downgrade(&rig.node), change, evicted_count: OnceLock::new() });
        rig.node.keyspace.set_listener(Arc::<Interruption>::clone(&interruption));
        rig.node.keyspace.set_interests(Interests::of_letters("Ee"));
        rig.node.set_memory_limit(LIMIT);
        rig.node.memory_turn();
        let kept_count = KEY_COUNT - interruption.evicted_count.get().unwrap();
        assert!(KEY_COUNT / 2 < kept_count);
        (name, rig.connection.line("DBSIZE") == format!(":{kept_count}\r\n"))
    });
    assert_eq!(outcomes, changes.map(|(name, _)| (name, true)));
}

#[test]
fn a_value_spills_after_keys_of_the_same_size_were_deleted() {
    let (mut rig, bytes_max) = (Rig::new(SyncMode::Os), 1 << 20);
    rig.node.set_memory_limit(spill_at(bytes_max));
    for number in 0..50 {
        rig.connection.line(&format!("SET {number:040000} 1"));
    }
    while !rig.node.has_stopped_spilling() {
        rig.node.memory_turn();
    }
    rig.connection.line("FLUSHALL");
    rig.node.memory_turn();
    for number in 0..15 {
        rig.connection.line(&format!("SET {number} {}", "v".repeat(VALUE_BYTES)));
    }
    rig.node.memory_turn();
    assert!(rig.node.memory_used_bytes().0 <= bytes_max);
}
