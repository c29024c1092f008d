//! A replay reads the cold keys of many records together, within the memory limit, and reaches the same state.

use crate::rig::{Rig, spill_at};
use crate::steps::{Step, take};
use base::{TimeMs, Version};
use journal::{Position, Record, RecordHead, RecordKind, SyncMode};
use keyspace::replay::preload::Preloader;
use node::OpenError;
use node::key_files::is_key_file;
use sim::SimDisk;
use std::sync::Arc;
use std::sync::atomic::Ordering;

const KEY_COUNT: usize = 30_000;
/// The keys take five times as much.
const LIMIT_BYTES: u64 = 500 << 10;

fn value(number: usize) -> String {
    format!("{:016x}", (number as u64 + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15)).repeat(2)
}

fn run(rig: &mut Rig, lines: impl Iterator<Item = String>) {
    for line in lines {
        let reply = rig.connection.line(&line);
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }
}

/// Moves all keys into key files, and writes a checkpoint.
fn file_keys(rig: &Rig) {
    rig.node.evict_all_keys().expect("the disk takes key files");
    rig.idle();
    rig.node.checkpoint_all(false).expect("the disk takes checkpoints");
}

fn with_cold_keys() -> Rig {
    let mut rig = Rig::new(SyncMode::Os);
    take(&mut rig, &Step::Upgrade);
    run(&mut rig, (0..KEY_COUNT).map(|number| format!("SET key:{number} {}", value(number))));
    file_keys(&rig);
    rig
}

/// Newer files replace or delete the first keys. Returns their paths.
fn add_generation(rig: &mut Rig) -> Vec<String> {
    let first = rig.disk.content();
    run(rig, (0..2_000).step_by(2).map(|number| format!("SET key:{number} newer:{}", value(number))));
    run(rig, (1..2_000).step_by(2).map(|number| format!("DEL key:{number}")));
    file_keys(rig);
    rig.disk.content().into_keys().filter(|path| is_key_file(path) && !first.contains_key(path)).collect()
}

fn after_crash(rig: &Rig) -> SimDisk {
    rig.node.journal.write_through(rig.node.journal.tail()).expect("the disk takes it");
    SimDisk::holding(rig.disk.content())
}

fn open(rig: &Rig, disk: &SimDisk, limit_bytes: u64) -> Result<Rig, OpenError> {
    Rig::open_limited(disk, SyncMode::Os, Arc::clone(&rig.clock), spill_at(limit_bytes))
}

fn block_reads(rig: &Rig) -> usize {
    rig.node.key_store().counters.block_reads.load(Ordering::Relaxed) as usize
}

#[test]
fn overwrites_of_cold_keys_share_their_reads_whether_they_fit_or_not() {
    const COUNT: usize = KEY_COUNT / 3;
    let mut rig = with_cold_keys();
    run(&mut rig, (0..COUNT).map(|number| format!("SET key:{} {}", 3 * number, value(number))));
    let live = rig.dump();
    for (limit_bytes, reads_max) in [(4 * LIMIT_BYTES, COUNT / 15), (LIMIT_BYTES, COUNT / 4)] {
        let found = open(&rig, &after_crash(&rig), limit_bytes).expect("it opens");
        assert!((1..reads_max).contains(&block_reads(&found)), "{} reads within {limit_bytes}", block_reads(&found));
        assert!(found.node.measure_memory() <= limit_bytes, "{} bytes", found.node.measure_memory());
        assert!(found.dump() == live);
    }
}

#[test]
fn preloaded_keys_have_the_state_of_their_newest_file() {
    let mut rig = with_cold_keys();
    add_generation(&mut rig);
    let change = |number: usize| match number % 7 {
        0 => format!("DEL key:{number}"),
        1 => format!("EXPIRE key:{number} 9000"),
        2 => format!("MSET key:{number} one key:{} other new:{number} third", number + 9_000),
        3 => format!("MOVE key:{number} 1"),
        _ => format!("APPEND key:{number} more"),
    };
    run(&mut rig, (0..8_000).rev().map(change));
    for is_flushed in [false, true] {
        if is_flushed {
            rig.connection.line("FLUSHDB");
            run(&mut rig, (0..12_000).map(|number| format!("APPEND key:{number} last")));
        }
        let live = rig.dump();
        for limit_bytes in [4 * LIMIT_BYTES, LIMIT_BYTES] {
            let mut found = open(&rig, &after_crash(&rig), limit_bytes).expect("it opens");
            assert!(block_reads(&found) < 4_000, "{} reads within {limit_bytes}", block_reads(&found));
            assert!(found.dump() == live, "within {limit_bytes}");
            assert_eq!(found.connection.line("DBSIZE"), rig.connection.line("DBSIZE"));
        }
    }
}

#[test]
fn a_preload_does_not_take_an_older_entry_for_a_damaged_one() {
    let mut rig = with_cold_keys();
    let newer = add_generation(&mut rig);
    run(&mut rig, (0..4_000).rev().map(|number| format!("APPEND key:{number} more")));
    let disk = after_crash(&rig);
    disk.flip_bit(&newer[0], 8 * 200);
    let error = open(&rig, &disk, 4 * LIMIT_BYTES).err().expect("the replay needs the damaged block");
    assert!(error.to_string().contains(&newer[0]), "{error}");
}

#[test]
fn a_preload_of_keys_that_are_larger_than_the_average_stops_at_the_limit() {
    const BYTES_MAX: u64 = 3 << 20;
    let mut rig = with_cold_keys();
    let keys = (0..8_000).map(|number| format!("large:{number}"));
    run(&mut rig, keys.clone().map(|key| format!("SET {key} {}", "v".repeat(1_000))));
    file_keys(&rig);
    rig.node.measure_memory();
    let keyspace = &rig.node.keyspace;
    let mut preloader = Preloader::new(keyspace);
    preloader.preload(BYTES_MAX, |visit| {
        _ = keys.clone().try_for_each(|key| {
            let (partition, mut body) = (keyspace.partition_of(key.as_bytes()), Vec::new());
            values::effect::put_string(&mut body, 0, key.as_bytes(), None, b"small");
            let head =
                RecordHead { kind: RecordKind::Batch, partition, version: Version::MAX, time: TimeMs(0), term: 0 };
            visit(Position::ZERO, &Record { head, frontier: Position::ZERO, body: &body, stored_bytes: 0 })
        });
    });
    let used_bytes = rig.node.measure_memory();
    assert!((BYTES_MAX..BYTES_MAX + BYTES_MAX / 8).contains(&used_bytes), "{used_bytes} bytes");
    assert!(preloader.needs_room());
}
