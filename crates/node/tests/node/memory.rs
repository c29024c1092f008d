//! The memory limit evicts no more than the excess, and overlooks no value that can spill.

use crate::rig::{Rig, spill_at};
use journal::SyncMode;
use node::{MemoryLimit, MemoryPolicy};
use std::sync::Barrier;
use std::sync::atomic::Ordering;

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
