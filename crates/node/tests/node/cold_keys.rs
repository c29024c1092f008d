//! Keys beyond the memory limit: they leave and return, expire, survive restarts, and are never replaced by older ones.
//!
//! `key_files.rs` and `crash.rs` evict all keys between random steps.

use crate::rig::{PARTITION_COUNT, Rig, spill_at, tiny_pages_at};
use crate::steps::{Step, take};
use journal::SyncMode;
use node::key_files::is_key_file;
use node::{MemoryLimit, MemoryPolicy, inspect};
use sim::{Op, SimDisk};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

const KEY_COUNT: usize = 30_000;
/// The keys alone take three times as much.
const LIMIT_BYTES: u64 = 500 << 10;

fn value(number: usize, round: usize) -> String {
    format!("{:016x}", (number as u64 + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15)).repeat(2) + &round.to_string()
}

fn limited() -> Rig {
    let mut rig = Rig::new(SyncMode::Os);
    take(&mut rig, &Step::Upgrade);
    rig.node.set_memory_limit(spill_at(LIMIT_BYTES));
    rig
}

/// Runs a command for each number, with the turns of the timer and of the housekeeper in between. Returns the highest usage.
fn on_keys(rig: &mut Rig, numbers: Range<usize>, mut run: impl FnMut(&mut Rig, usize)) -> u64 {
    let mut peak_bytes = 0;
    for number in numbers {
        run(rig, number);
        if number % 200 == 199 {
            rig.node.memory_turn();
            rig.node.maintain_key_files();
            peak_bytes = peak_bytes.max(rig.node.measure_memory());
        }
    }
    peak_bytes
}

fn write(rig: &mut Rig, numbers: Range<usize>, round: usize, options: &str) -> u64 {
    on_keys(rig, numbers, |rig, number| {
        assert_eq!(rig.connection.line(&format!("SET key:{number} {} {options}", value(number, round))), "+OK\r\n");
    })
}

fn assert_values(rig: &mut Rig, numbers: Range<usize>, round: usize) -> u64 {
    on_keys(rig, numbers, |rig, number| {
        let value = value(number, round);
        assert_eq!(rig.connection.line(&format!("GET key:{number}")), format!("${}\r\n{value}\r\n", value.len()));
    })
}

fn checkpoint(rig: &Rig) {
    rig.idle();
    rig.node.checkpoint_all(false).expect("the disk takes checkpoints");
}

fn restart(rig: &Rig, limit: MemoryLimit) -> Rig {
    rig.node.journal.write_through(rig.node.journal.tail()).expect("the disk takes it");
    let disk = SimDisk::holding(rig.disk.content());
    let rig = Rig::open_limited(&disk, SyncMode::Os, Arc::clone(&rig.clock), limit).expect("it opens");
    rig.node.upgrade_at_start().expect("the manifest has the features");
    rig
}

fn cold_count(rig: &Rig) -> usize {
    rig.node.measure_memory();
    rig.node.keyspace.accounted().cold_count
}

fn key_count(rig: &mut Rig) -> usize {
    rig.connection.line("DBSIZE")[1..].trim().parse().expect("a number")
}

#[test]
fn keys_that_exceed_the_limit_are_written_overwritten_and_read_within_it() {
    let mut rig = limited();
    let written = write(&mut rig, 0..KEY_COUNT, 0, "").max(write(&mut rig, 0..KEY_COUNT / 2, 1, ""));
    let counters = &Arc::clone(rig.node.key_store()).counters;
    let counts = || [&counters.block_reads, &counters.loaded].map(|counter| counter.load(Ordering::Relaxed));
    let before = counts();
    let read = assert_values(&mut rig, 0..KEY_COUNT / 2, 1).max(assert_values(&mut rig, KEY_COUNT / 2..KEY_COUNT, 0));
    assert!(written.max(read) < LIMIT_BYTES + LIMIT_BYTES / 10, "{written} and {read} bytes");
    let [read_count, loaded_count] = [0, 1].map(|at| counts()[at] - before[at]);
    assert!(
        KEY_COUNT as u64 * 8 / 10 < loaded_count && read_count < loaded_count * 11 / 10,
        "{read_count} reads for {loaded_count}"
    );
    assert_eq!(key_count(&mut rig), KEY_COUNT);
    assert!(rig.node.key_file_stats().file_count <= 12 * u64::from(PARTITION_COUNT));
}

#[test]
fn a_restart_serves_before_it_reads_the_keys_and_loads_them_once_they_fit() {
    let mut rig = limited();
    write(&mut rig, 0..KEY_COUNT, 0, "");
    checkpoint(&rig);
    let (live, mut rig) = (rig.dump(), restart(&rig, spill_at(LIMIT_BYTES)));
    assert_eq!((cold_count(&rig), key_count(&mut rig)), (KEY_COUNT, KEY_COUNT));
    assert_eq!(rig.node.keyspace.accounted().summary_bytes, 0, "no filter was read");
    rig.node.maintain_key_files();
    assert_eq!(cold_count(&rig), KEY_COUNT, "they do not fit");
    rig.node.set_memory_limit(spill_at(0));
    rig.node.maintain_key_files();
    assert_eq!((cold_count(&rig), rig.node.keyspace.accounted().summary_bytes), (0, 0));
    assert!(rig.dump() == live);
    let before = rig.disk.trace_count();
    checkpoint(&rig);
    assert!(!rig.disk.trace()[before..].iter().any(|op| matches!(op, Op::Create { path, .. } if is_key_file(path))));
}

#[test]
fn few_keys_return_to_memory_although_their_values_fill_it() {
    let (mut rig, value) = (limited(), "v".repeat(5_000));
    rig.node.set_memory_limit(spill_at(0));
    on_keys(&mut rig, 0..2_000, |rig, number| _ = rig.connection.line(&format!("SET key:{number} {value}")));
    rig.node.evict_all_keys().expect("the disk takes key files");
    rig.node.set_memory_limit(spill_at(LIMIT_BYTES));
    for number in 0..200 {
        assert!(rig.connection.line(&format!("GET key:{number}")).contains(&value));
    }
    assert_eq!(cold_count(&rig), 1_800);
    rig.node.maintain_key_files();
    rig.node.memory_turn();
    assert!(cold_count(&rig) == 0 && rig.node.measure_memory() <= LIMIT_BYTES);
}

#[test]
fn a_replay_of_more_keys_than_fit_writes_key_files() {
    let mut rig = Rig::new(SyncMode::Os);
    take(&mut rig, &Step::Upgrade);
    write(&mut rig, 0..KEY_COUNT, 0, "");
    write(&mut rig, 0..KEY_COUNT / 2, 1, "");
    let found = restart(&rig, spill_at(LIMIT_BYTES));
    assert!(found.node.measure_memory() < 2 * LIMIT_BYTES, "{} bytes", found.node.measure_memory());
    assert!(found.dump() == rig.dump());
    let stored_count = found.disk.content().keys().filter(|path| is_key_file(path)).count();
    assert_eq!(stored_count as u64, found.node.key_file_stats().file_count, "merged files are removed");
}

#[test]
fn the_names_of_deleted_keys_leave_memory_without_a_checkpoint() {
    let mut rig = limited();
    write(&mut rig, 0..2 * KEY_COUNT, 0, "");
    rig.node.evict_all_keys().expect("the disk takes key files");
    let peak_bytes = on_keys(&mut rig, 0..KEY_COUNT * 3 / 2, |rig, number| {
        assert_eq!(rig.connection.line(&format!("DEL key:{number}")), ":1\r\n");
    });
    assert!(peak_bytes < LIMIT_BYTES + LIMIT_BYTES / 10, "{peak_bytes} bytes");
}

#[test]
fn one_command_reads_more_cold_keys_than_fit() {
    let mut rig = limited();
    rig.node.set_memory_limit(spill_at(0));
    let value = "v".repeat(1_000);
    on_keys(&mut rig, 0..12_000, |rig, number| _ = rig.connection.line(&format!("SET key:{number} {value}")));
    let numbers: Vec<String> = (0..12_000).map(|number| number.to_string()).collect();
    rig.connection.line(&format!("RPUSH list {}", numbers.join(" ")));
    let names = format!("key:{}", numbers.join(" key:"));
    for (line, start) in [
        (format!("EXISTS {names}"), ":12000\r\n"),
        (format!("MGET {names}"), "*12000\r\n$1000\r\nv"),
        ("SORT list BY nosort GET key:*".to_owned(), "*12000\r\n$1000\r\nv"),
    ] {
        rig.node.evict_all_keys().expect("the disk takes key files");
        // A command may exceed the limit by a fixed number of pages.
        rig.node.set_memory_limit(tiny_pages_at(LIMIT_BYTES));
        rig.node.measure_memory();
        let reply = rig.connection.line(&line);
        assert!(reply.starts_with(start) && !reply.contains("$-1"), "{line:.9}: {reply:.50}");
        assert!(10_000 < cold_count(&rig), "{line:.9} has left {} keys cold", cold_count(&rig));
    }
}

#[test]
fn readers_that_outrun_the_eviction_do_not_keep_their_keys() {
    const BYTES_MAX: u64 = 4 << 20;
    let (mut rig, value) = (limited(), "v".repeat(1_000));
    rig.node.set_memory_limit(spill_at(0));
    on_keys(&mut rig, 0..12_000, |rig, number| _ = rig.connection.line(&format!("SET key:{number} {value}")));
    rig.node.evict_all_keys().expect("the disk takes key files");
    rig.node.set_memory_limit(tiny_pages_at(BYTES_MAX));
    for number in 0..12_000 {
        if number % 500 == 0 {
            rig.node.measure_memory();
        }
        assert!(rig.connection.line(&format!("GET key:{number}")).contains(&value));
    }
    let used_bytes = rig.node.measure_memory();
    assert!((BYTES_MAX..BYTES_MAX * 3 / 2).contains(&used_bytes), "{used_bytes} bytes");
}

#[test]
fn a_transaction_that_changes_more_cold_keys_than_fit_commits_or_aborts_within_the_limit() {
    const COUNT: usize = 6_000;
    let (mut rig, value) = (limited(), "v".repeat(1_000));
    rig.node.set_memory_limit(spill_at(0));
    on_keys(&mut rig, 0..COUNT, |rig, number| _ = rig.connection.line(&format!("SET key:{number} {value}")));
    for (command, argument) in [("EXPIRE", "9000"), ("APPEND", "x"), ("SET", "small"), ("DEL", "")] {
        for is_aborted in [true, false] {
            rig.node.evict_all_keys().expect("the disk takes key files");
            let before = rig.dump();
            rig.node.set_memory_limit(tiny_pages_at(LIMIT_BYTES));
            rig.node.measure_memory();
            rig.connection.line("MULTI");
            (0..COUNT).for_each(|number| _ = rig.connection.line(&format!("{command} key:{number} {argument}")));
            if is_aborted {
                rig.connection.line("ATOMIC");
                rig.connection.line("SELECT none");
            }
            assert_eq!(rig.connection.line("EXEC").starts_with("-EXECABORT"), is_aborted, "{command}");
            let used_bytes = rig.node.measure_memory();
            assert!(used_bytes < (COUNT * value.len() / 2) as u64, "{command} has left {used_bytes} bytes");
            assert_eq!(rig.dump() == before, is_aborted, "{command}");
            assert!(restart(&rig, tiny_pages_at(LIMIT_BYTES)).dump() == rig.dump(), "{command}");
        }
    }
}

#[test]
fn a_script_that_aborts_inside_a_transaction_keeps_the_value_whose_ttl_it_has_set() {
    // Without key files, the values spill and their keys stay.
    let (mut rig, value) = (Rig::new(SyncMode::Os), "v".repeat(2_000));
    on_keys(&mut rig, 0..3_000, |rig, number| _ = rig.connection.line(&format!("SET key:{number} {value}")));
    rig.connection.line(&format!("HSET hash large {value}"));
    rig.spill();
    rig.node.set_memory_limit(tiny_pages_at(1));
    rig.node.measure_memory();
    let script = "#!lua flags=atomic\nredis.call('EXPIRE', 'hash', 9000) \
        for n = 0, 2999 do redis.call('GET', 'key:' .. n) end return redis.call('INCR', 'hash')";
    rig.connection.line("MULTI");
    // Only the values of the first commands are fetched ahead.
    (0..1_000).for_each(|number| _ = rig.connection.line(&format!("GETRANGE key:{number} 0 0")));
    rig.connection.line("HSET hash small 1");
    rig.connection.call(&["EVAL", script, "0"]);
    assert!(rig.connection.line("EXEC").contains("WRONGTYPE"));
    assert_eq!(rig.connection.line("HMGET hash small large"), format!("*2\r\n$1\r\n1\r\n$2000\r\n{value}\r\n"));
    assert_eq!(rig.connection.line("TTL hash"), ":-1\r\n");
}

#[test]
fn the_timer_removes_cold_keys_and_fields_also_after_a_restart() {
    let mut rig = limited();
    write(&mut rig, 0..KEY_COUNT / 3, 0, "PX 100000");
    write(&mut rig, KEY_COUNT / 3..KEY_COUNT * 2 / 3, 0, "PX 200000");
    on_keys(&mut rig, 0..600, |rig, number| {
        rig.connection.line(&format!("HSETEX hash:{number} PX 150000 FIELDS 1 field value"));
    });
    // The older files still have their earlier deadlines.
    write(&mut rig, 0..1_000, 1, "");
    write(&mut rig, KEY_COUNT * 2 / 3..KEY_COUNT, 0, "");
    checkpoint(&rig);
    let restarted = restart(&rig, spill_at(LIMIT_BYTES));
    let mut rigs = [rig, restarted];
    for (ms, left_count) in
        [(50_000, KEY_COUNT + 600), (60_000, KEY_COUNT * 2 / 3 + 1_600), (100_000, KEY_COUNT / 3 + 1_000)]
    {
        rigs[0].clock.advance_ms(ms);
        for rig in &mut rigs {
            rig.node.expire_turn();
            rig.node.memory_turn();
            assert_eq!(key_count(rig), left_count);
            assert!(rig.node.measure_memory() < 2 * LIMIT_BYTES);
        }
    }
    for rig in &mut rigs {
        assert_eq!(rig.node.keyspace.stats(rig.node.moment().now).dbs[0].expiring_count, 0);
        assert_values(rig, 0..1_000, 1);
    }
}

#[test]
fn deletes_free_the_space_of_cold_keys_and_of_their_segments() {
    let mut rig = limited();
    write(&mut rig, 0..KEY_COUNT, 0, "");
    let settled_bytes = |rig: &Rig| {
        for _ in 0..20 {
            checkpoint(rig);
            rig.node.merge_turn(true);
            rig.node.maintain_key_files();
        }
        rig.disk.content().iter().filter(|(path, _)| is_key_file(path)).map(|(_, bytes)| bytes.len()).sum::<usize>()
    };
    let before = settled_bytes(&rig);
    on_keys(&mut rig, 0..KEY_COUNT / 2, |rig, number| {
        assert_eq!(rig.connection.line(&format!("DEL key:{}", 2 * number)), ":1\r\n");
    });
    let after = settled_bytes(&rig);
    assert!(after < before * 7 / 10, "{after} of {before} bytes");
    assert!(rig.node.journal.segments().len() < 8, "{} segments", rig.node.journal.segments().len());
    assert!(restart(&rig, spill_at(LIMIT_BYTES)).dump() == rig.dump());
}

/// All keys are cold. The newest files hide older values of the first half, of which the odd keys are deleted.
fn with_two_generations() -> (Rig, Vec<String>) {
    let mut rig = limited();
    rig.node.set_memory_limit(spill_at(0));
    write(&mut rig, 0..8_000, 0, "");
    rig.node.evict_all_keys().expect("the disk takes key files");
    let first = rig.disk.content();
    for number in 0..2_000 {
        let line = if number % 2 == 0 {
            format!("SET key:{number} {}", value(number, 1))
        } else {
            format!("DEL key:{number}")
        };
        rig.connection.line(&line);
    }
    rig.node.evict_all_keys().expect("the disk takes key files");
    checkpoint(&rig);
    let second = rig.disk.content().into_keys().filter(|path| is_key_file(path) && !first.contains_key(path)).collect();
    (rig, second)
}

#[test]
fn damage_fails_the_commands_that_need_it_and_revives_nothing() {
    let (mut rig, second) = with_two_generations();
    rig.node.set_memory_limit(spill_at(1));
    let (live, bit) = (rig.dump(), 8 * 200);
    rig.disk.flip_bit(&second[0], bit);
    let mut failed = Vec::new();
    for number in 0..8_000 {
        let value = value(number, usize::from(number < 2_000));
        let wanted = if number < 2_000 && number % 2 == 1 {
            "$-1\r\n".to_owned()
        } else {
            format!("${}\r\n{value}\r\n", value.len())
        };
        match rig.connection.line(&format!("GET key:{number}")) {
            reply if reply.starts_with("-ERR") => failed.push(number),
            reply => assert_eq!(reply, wanted),
        }
    }
    assert!((10..400).contains(&failed.len()), "{} keys are in one block", failed.len());
    let key = format!("key:{}", failed[0]);
    for line in [format!("SET {key} new"), format!("DEL {key}"), format!("MSET other 1 {key} 2"), "KEYS *".to_owned()] {
        assert!(rig.connection.line(&line).starts_with("-ERR"), "{line}");
    }
    rig.node.maintain_key_files();
    // As for INFO in a transaction.
    let locks: Vec<_> = rig.node.keyspace.ids().map(|id| rig.node.keyspace.lock(id)).collect();
    assert!(rig.node.damage().error.is_some_and(|error| error.starts_with(&second[0])));
    drop(locks);
    checkpoint(&rig);
    let disk: Arc<dyn env::Disk> = Arc::new(SimDisk::holding(rig.disk.content()));
    let problems = inspect::check(&disk).expect("it can be read").problems;
    assert!(matches!(&problems[..], [one] if one.starts_with(&second[0])), "{problems:?}");
    rig.disk.flip_bit(&second[0], bit);
    assert!(rig.dump() == live && rig.fatal.lock().is_empty());
    rig.disk.flip_bit(&second[0], bit);
    assert_eq!(rig.connection.line("FLUSHDB"), "+OK\r\n");
    checkpoint(&rig);
    assert_eq!(rig.node.damage().error, None);
}

#[test]
fn a_repair_drops_the_range_of_a_damaged_block_from_all_older_files() {
    let (rig, second) = with_two_generations();
    // Otherwise the journal could replace the checkpoint.
    assert!(journal::SegmentId::FIRST < rig.node.journal.segments()[0].id);
    let path = second.iter().find(|path| rig.disk.content().contains_key(*path)).expect("it was not merged");
    let file_bytes = rig.disk.content()[path].len();
    // The header, a block of entries, the summary and the index.
    for (byte, lost) in
        [(10, 0..1), (200, 10..1_000), (file_bytes - 100, 1_000..3_000), (file_bytes - 14, 1_000..3_000)]
    {
        let disk = SimDisk::holding(rig.disk.content());
        disk.flip_bit(path, 8 * byte);
        let world: Arc<dyn env::Disk> = Arc::new(disk.clone());
        let done = inspect::repair(&world, inspect::Salvage::Records, 1).expect("the rest can be kept");
        assert!(matches!(&done[..], [one] if one.starts_with("key files: discarded")), "{done:?}");
        let mut found = Rig::open_limited(&disk, SyncMode::Os, Arc::clone(&rig.clock), spill_at(1)).expect("it opens");
        let mut lost_count = 0;
        for number in 0..8_000 {
            let (value, is_deleted) = (value(number, usize::from(number < 2_000)), number < 2_000 && number % 2 == 1);
            match found.connection.line(&format!("GET key:{number}")) {
                reply if reply == "$-1\r\n" => lost_count += usize::from(!is_deleted),
                reply => {
                    assert!(!is_deleted && reply == format!("${}\r\n{value}\r\n", value.len()), "{number}: {reply}");
                }
            }
        }
        assert!(lost.contains(&lost_count), "byte {byte}: {lost_count} keys are lost");
        assert_eq!(key_count(&mut found), 7_000 - lost_count);
        checkpoint(&found);
        let copy: Arc<dyn env::Disk> = Arc::new(SimDisk::holding(found.disk.content()));
        assert_eq!(inspect::check(&copy).expect("it can be read").problems, [""; 0]);
        assert!(!disk.content().contains_key(path) && restart(&found, spill_at(1)).dump() == found.dump());
    }
}

#[test]
fn damage_stops_neither_the_timer_nor_a_move_and_changes_nothing() {
    let mut rig = limited();
    rig.node.set_memory_limit(spill_at(0));
    let run = |rig: &mut Rig, lines: &[&str]| lines.iter().for_each(|line| _ = rig.connection.line(line));
    run(&mut rig, &["SET dead x", "SET ending x PX 500 MEDIATYPE a/b", "SELECT 1", "SET moved x", "SELECT 0"]);
    rig.node.evict_all_keys().expect("the disk takes key files");
    let paths: Vec<String> = rig.disk.content().into_keys().filter(|path| is_key_file(path)).collect();
    let partition = rig.node.keyspace.partition_of(b"ending");
    let loaded = rig.node.keyspace.lock(partition).load(0, b"ending", env::ReadMode::Wait);
    assert!(loaded.expect("it is intact"));
    run(&mut rig, &["SET moved y MEDIATYPE a/b", "ADDJOB q body 0 ATTEMPTS 1 DEADTO dead", "GETJOB LEASE 1 FROM q"]);
    let flip = |rig: &Rig| paths.iter().for_each(|path| rig.disk.flip_bit(path, 8 * 45));
    flip(&rig);
    assert!(rig.connection.line("MOVE moved 1").starts_with("-ERR"));
    rig.clock.advance_ms(2_000);
    rig.node.expire_turn();
    assert_eq!(*rig.fatal.lock(), [""; 0]);
    flip(&rig);
    rig.node.expire_turn();
    assert_eq!([rig.connection.line("GET moved"), rig.connection.line("GET dead")], ["$1\r\ny\r\n", "$1\r\nx\r\n"]);
    assert_eq!(rig.node.keyspace.stats(rig.node.moment().now).dbs[0].expiring_count, 0);
}

#[test]
fn a_full_disk_loses_no_changed_key_and_no_merged_one() {
    let (mut rig, _) = with_two_generations();
    rig.node.set_memory_limit(spill_at(1));
    for number in 2_000..6_000 {
        rig.connection.line(&format!("DEL key:{number}"));
    }
    let live = rig.dump();
    rig.idle();
    for spare_bytes in [0, 20_000, 70_000] {
        rig.disk.set_capacity_bytes(rig.disk.used_bytes() + spare_bytes);
        rig.node.memory_turn();
        _ = rig.node.evict_all_keys();
        rig.node.maintain_key_files();
        assert!(rig.dump() == live && restart(&rig, spill_at(1)).dump() == live, "{spare_bytes}");
    }
    assert!(0 < rig.node.key_file_stats().backlog_bytes, "no merge has had room");
    rig.disk.set_capacity_bytes(u64::MAX);
    checkpoint(&rig);
    rig.node.maintain_key_files();
    assert_eq!(rig.node.key_file_stats().backlog_bytes, 0);
    assert!(restart(&rig, spill_at(1)).dump() == live);
}

#[test]
fn a_cache_evicts_cold_keys_before_its_newest_ones() {
    let mut rig = limited();
    let limit = MemoryLimit { bytes_max: 4 * LIMIT_BYTES, resident_bytes_max: LIMIT_BYTES, ..spill_at(0) };
    rig.node.set_memory_limit(MemoryLimit { policy: MemoryPolicy::AllKeysLru, ..limit });
    for start in (0..2 * KEY_COUNT).step_by(1_000) {
        rig.clock.advance_ms(2_000);
        write(&mut rig, start..start + 1_000, 0, "");
    }
    assert!(KEY_COUNT / 3 < cold_count(&rig) && key_count(&mut rig) < KEY_COUNT);
    assert!(rig.node.data_bytes() < 5 * LIMIT_BYTES);
    let is_kept = |number: &usize| rig.connection.line(&format!("EXISTS key:{number}")) == ":1\r\n";
    let kept_count = (2 * KEY_COUNT - 2_000..2 * KEY_COUNT).filter(is_kept).count();
    assert!(1_950 < kept_count, "{kept_count} of the newest keys");
}
