//! Collections that are larger than the memory limit: their cost, their restart, a full disk, and damage.

use crate::rig::{Rig, spill_at};
use crate::steps::{Step, check_all, on_collections, take};
use journal::SyncMode;
use keyspace::checksums::POSITION_END;
use keyspace::index::entry::Stored;
use keyspace::partition::PagingStep;
use node::MemoryLimit;
use proptest::prelude::*;
use sim::Fault;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

const LIMIT_BYTES: u64 = 1 << 20;
const COUNT: usize = 8_000;

/// For each type, the command that adds the element `N` with the text `V`, and one that reads it.
const TYPES: [(&str, &str); 5] = [
    ("HSET k N V", "HGET k N"),
    ("SADD k V", "SISMEMBER k V"),
    ("ZADD k N V", "ZRANK k V"),
    ("RPUSH k V", "LINDEX k N"),
    ("XADD k 1-N f V", "XRANGE k 1-N 1-N"),
];

/// Fills in a template. The text has 400 digits, which compress badly.
fn line(template: &str, number: usize) -> String {
    let digits = (1..=25).map(|part| format!("{:016x}", ((number + 1) as u64 * 31 + part).wrapping_pow(23)));
    let word = |word: &str| match word {
        "V" => digits.clone().collect(),
        "N" | "1-N" => word.replace('N', &number.to_string()),
        _ => word.to_owned(),
    };
    template.split(' ').map(word).collect::<Vec<_>>().join(" ")
}

fn upgraded() -> Rig {
    let rig = Rig::new(SyncMode::Os);
    rig.node.upgrade_at_start().expect("the disk takes the manifest");
    rig
}

fn fill(rig: &mut Rig, add: &str) {
    for number in 0..COUNT {
        assert!(!rig.connection.line(&line(add, number)).starts_with('-'));
        if number % 100 == 0 {
            rig.node.spill_excess();
        }
    }
}

fn limited(add: &str) -> Rig {
    let mut rig = upgraded();
    rig.node.set_memory_limit(spill_at(LIMIT_BYTES));
    fill(&mut rig, add);
    rig
}

fn is_paged(rig: &Rig) -> bool {
    let partition = rig.node.keyspace.lock(rig.node.keyspace.partition_of(b"k"));
    let entry = partition.index(0).entry(partition.find(0, b"k").expect("the key exists"));
    matches!(entry.stored(), Stored::Boxed(value) if value.is_paged())
}

fn journal_bytes(rig: &Rig) -> u64 {
    rig.node.journal.write_through(rig.node.journal.tail()).expect("the disk has room");
    rig.node.journal.segments().iter().map(|segment| segment.bytes).sum()
}

#[test]
fn a_command_on_one_element_reads_and_writes_few_pages() {
    for (add, read) in TYPES {
        let mut rig = limited(add);
        // So small a collection is converted in one pass, and exists twice meanwhile.
        let (used, peak) = rig.node.memory_used_bytes();
        assert!(used <= LIMIT_BYTES && peak < 2 * LIMIT_BYTES, "{add}: {used}, at most {peak}");
        rig.spill();
        rig.disk.inject(Fault::Cold);
        let (bytes, fetched) = (journal_bytes(&rig), rig.node.counters.fetched.load(Ordering::Relaxed));
        let reply = rig.connection.line(&line(read, 1));
        assert!(reply == ":1\r\n" || reply.contains(&line("V", 1)), "{read}: {reply}");
        rig.connection.line(&line(add, COUNT));
        rig.spill();
        let read_count = rig.node.counters.fetched.load(Ordering::Relaxed) - fetched;
        assert!((1..=4).contains(&read_count), "{add}: {read_count} pages were read");
        assert!(journal_bytes(&rig) - bytes < 16 << 10, "{add}: {} bytes", journal_bytes(&rig) - bytes);
    }
}

#[test]
fn a_scan_reads_ahead() {
    for (index, scan) in [(0, "HSCAN k 0 COUNT 8000"), (3, "LPOS k none RANK -1"), (4, "XRANGE k - +")] {
        let mut rig = limited(TYPES[index].0);
        rig.spill();
        rig.idle();
        let before = rig.disk.unannounced_read_count();
        rig.connection.line(scan);
        let count = rig.disk.unannounced_read_count() - before;
        assert!((1..20).contains(&count), "{scan} waited for {count} pages, one by one");
    }
}

#[test]
fn the_pages_for_a_record_are_read_ahead() {
    let mut rig = limited(TYPES[0].0);
    let start = rig.node.journal.tail();
    rig.connection.line("HSET k 1 x 2 x 3 x");
    let (end, mut reads) = (rig.node.journal.tail(), Vec::new());
    for reads_ahead in [false, true] {
        rig.spill();
        rig.idle();
        let mut ahead = keyspace::read_ahead::ReadAhead::new(&rig.node.keyspace);
        let mut add = |_, record: &journal::Record<'_>| {
            ahead.add_record(record);
            Ok(())
        };
        rig.node.journal.scan_range(start..if reads_ahead { end } else { start }, &mut add).expect("it is readable");
        ahead.start(&rig.node.journal);
        let before = rig.disk.unannounced_read_count();
        rig.connection.line("EVAL redis.call('HMGET',KEYS[1],1,2,3) 1 k");
        reads.push(rig.disk.unannounced_read_count() - before);
    }
    assert!(0 < reads[0] && reads[1] == 0, "{reads:?}");
}

#[test]
fn a_listing_of_a_table_needs_little_memory_at_any_offset() {
    for (add, letter) in [("HUSTDB HSET k V N 0 0", "H"), ("HUSTDB SADD k V 0 0", "S"), ("ZADD k N V", "Z")] {
        let mut rig = limited(add);
        let mut names = BTreeSet::new();
        for buckets in ["0 1024", "1 1024"] {
            for offset in (0..COUNT).step_by(500) {
                rig.spill();
                let used = rig.node.memory_used_bytes().0;
                assert!(rig.connection.line("HUSTDB STAT k").contains(&format!(":{COUNT}\r\n")));
                let page = rig.connection.line(&format!("HUSTDB ELEMENTS k {letter} {offset} 500 {buckets} NAMES"));
                names.extend(page.lines().filter(|line| line.len() == 400).map(str::to_owned));
                let grown = rig.node.memory_used_bytes().0.saturating_sub(used);
                assert!(grown < LIMIT_BYTES / 2, "{add}: {grown} bytes at offset {offset}");
            }
            assert_eq!(names.len(), COUNT, "{add}");
        }
    }
}

#[test]
fn a_restart_fits_in_the_limit_with_and_without_a_checkpoint() {
    for ((add, _), has_checkpoint) in TYPES.into_iter().flat_map(|one| [(one, false), (one, true)]) {
        let mut rig = limited(add);
        if has_checkpoint {
            rig.node.checkpoint_all(false).expect("the disk has room");
            (COUNT..2 * COUNT).for_each(|number| drop(rig.connection.line(&line(add, number))));
        }
        let (live, clock) = (rig.dump(), rig.clock.clone());
        let rig = Rig::open_limited(&rig.close(), SyncMode::Os, clock, spill_at(LIMIT_BYTES)).expect("it reopens");
        assert!(rig.node.measure_memory() < LIMIT_BYTES * 5 / 4, "{add}: {}", rig.node.measure_memory());
        assert!(rig.dump() == live, "{add}");
    }
}

#[test]
fn a_hash_with_an_expiring_field_leaves_memory() {
    let mut rig = upgraded();
    fill(&mut rig, TYPES[0].0);
    assert_eq!(rig.connection.line("HPEXPIRE k 100 FIELDS 1 7"), "*1\r\n:1\r\n");
    rig.node.set_memory_limit(spill_at(LIMIT_BYTES));
    (0..2).for_each(|_| rig.node.spill_excess());
    assert!(rig.node.measure_memory() <= LIMIT_BYTES);
    rig.node.checkpoint_all(false).expect("the disk has room");
    take(&mut rig, &Step::Reopen);
    rig.clock.advance_ms(100);
    rig.connection.line("HRANDFIELD k");
    rig.connection.line("HRANDFIELD k 3");
    assert!(rig.node.measure_memory() < 2 * LIMIT_BYTES, "an expired field must not make a command read all others");
    rig.node.expire_turn();
    assert_eq!(rig.node.counters.expired.load(Ordering::Relaxed), 1);
    assert_eq!(rig.connection.line("HLEN k"), format!(":{}\r\n", COUNT - 1));
}

#[test]
fn fields_that_expire_together_are_removed_within_the_limit() {
    let mut rig = limited(TYPES[0].0);
    for number in (0..COUNT).step_by(4) {
        rig.connection.line(&line("HPEXPIRE k 100 FIELDS 1 N", number));
    }
    rig.node.memory_turn();
    rig.clock.advance_ms(100);
    rig.node.expire_turn();
    assert!(rig.node.measure_memory() < LIMIT_BYTES * 5 / 4);
    assert_eq!(rig.connection.line("HLEN k"), format!(":{}\r\n", COUNT / 4 * 3));
}

#[test]
fn a_restart_evicts_pages_under_every_policy() {
    let mut rig = limited(TYPES[0].0);
    rig.node.checkpoint_all(false).expect("the disk has room");
    fill(&mut rig, TYPES[0].0);
    let (clock, limit) =
        (rig.clock.clone(), MemoryLimit { policy: node::MemoryPolicy::AllKeysLru, ..spill_at(LIMIT_BYTES) });
    let rig = Rig::open_limited(&rig.close(), SyncMode::Os, clock, limit).expect("it reopens");
    assert!(rig.node.measure_memory() < LIMIT_BYTES * 5 / 4);
}

#[test]
fn a_restart_pages_a_collection_that_no_record_changes() {
    let mut rig = upgraded();
    fill(&mut rig, TYPES[0].0);
    rig.node.checkpoint_all(false).expect("the disk has room");
    fill(&mut rig, "SET other V");
    let clock = rig.clock.clone();
    assert!(is_paged(
        &Rig::open_limited(&rig.close(), SyncMode::Os, clock, spill_at(LIMIT_BYTES)).expect("it reopens")
    ));
}

#[test]
fn a_repair_discards_only_the_damaged_pages() {
    let adds = ["HSETEX k PX 1000 FIELDS 1 N V"].into_iter().chain(TYPES[1..].iter().map(|(add, _)| *add));
    for (add, length) in adds.zip(["HLEN k", "SCARD k", "ZCARD k", "LLEN k", "XLEN k"]) {
        let mut rig = upgraded();
        fill(&mut rig, add);
        rig.connection.line("XGROUP CREATE k g 0");
        rig.connection.line("XREADGROUP GROUP g c STREAMS k >");
        rig.node.set_memory_limit(spill_at(1));
        (0..2).for_each(|_| rig.node.spill_excess());
        rig.node.checkpoint_all(false).expect("the disk has room");
        let mut pages = Vec::new();
        rig.node
            .keyspace
            .lock(rig.node.keyspace.partition_of(b"k"))
            .each_stored_page(|page, _| pages.push(page.position));
        // The replay needs the last page.
        rig.connection.line(&line(add, COUNT));
        let (clock, disk) = (rig.clock.clone(), rig.close());
        for page in [pages[0], pages[pages.len() - 1]] {
            disk.flip_bit(&journal::segment_path(page.segment), (page.offset as usize + 50) * 8);
        }
        let shared: std::sync::Arc<dyn env::Disk> = std::sync::Arc::new(disk.clone());
        node::inspect::repair(&shared, node::inspect::Salvage::Records, 7).expect("it is repaired");
        let mut rig = Rig::open_at(&disk, SyncMode::Os, clock).expect("it reopens");
        let count: usize = rig.connection.line(length)[1..].trim().parse().expect("it is a number");
        // A sorted set has each member in two pages.
        let lost_count = if length == "ZCARD k" { 0..1 } else { 1..40 };
        assert!(lost_count.contains(&(COUNT + 1 - count)), "{add}: {count}");
        assert_eq!(rig.connection.line("COPY k copy"), ":1\r\n");
        assert_eq!(rig.connection.line(&length.replace('k', "copy")), rig.connection.line(length));
        assert_eq!(rig.connection.line("XPENDING copy g"), rig.connection.line("XPENDING k g"));
        rig.clock.advance_ms(1000);
        rig.node.expire_turn();
        assert_eq!(rig.connection.line("EXISTS k") == ":0\r\n", length == "HLEN k");
    }
}

#[test]
fn pending_entries_leave_memory_and_survive_a_restart() {
    const SMALL_BYTES: u64 = 200 << 10;
    let mut rig = upgraded();
    let empty_bytes = rig.node.measure_memory();
    fill(&mut rig, "XADD k 1-N f v");
    // One group reads before the conversion, one never, and one after it.
    for (group, consumers) in [("a", "z y"), ("b", ""), ("c", "y x")] {
        rig.connection.line(&format!("XGROUP CREATE k {group} 0"));
        for consumer in consumers.split_whitespace() {
            rig.connection.line(&format!("XREADGROUP GROUP {group} {consumer} COUNT {} STREAMS k >", COUNT / 2));
        }
        rig.node.set_memory_limit(spill_at(1));
        (0..2).for_each(|_| rig.node.spill_excess());
        assert!(is_paged(&rig) && rig.node.measure_memory() < empty_bytes + SMALL_BYTES, "{group}");
    }
    let live = rig.dump();
    rig.node.checkpoint_all(false).expect("the disk has room");
    take(&mut rig, &Step::Reopen);
    assert!(rig.node.measure_memory() < empty_bytes + SMALL_BYTES && rig.dump() == live);
    assert_eq!(rig.connection.line("XACK k c 1-7 1-7999"), ":2\r\n");
    assert_eq!(rig.connection.line("XGROUP DELCONSUMER k c y"), format!(":{}\r\n", COUNT / 2 - 1));
    assert!(rig.connection.line("XPENDING k c").starts_with(&format!("*4\r\n:{}\r\n", COUNT / 2 - 1)));
}

#[test]
fn nothing_is_compressed_before_the_upgrade() {
    let mut rig = Rig::new(SyncMode::Os);
    rig.node.set_compression(journal::Compression { codec: journal::Codec::Zstd, batch_bytes_min: 1 });
    for is_upgraded in [false, true] {
        let before = journal_bytes(&rig);
        rig.connection.line(&format!("SET k {}", "v".repeat(10_000)));
        assert_eq!(journal_bytes(&rig) - before < 10_000, is_upgraded);
        rig.node.upgrade_at_start().expect("the disk takes the manifest");
    }
}

#[test]
fn nothing_is_paged_before_the_upgrade() {
    let mut rig = Rig::new(SyncMode::Os);
    fill(&mut rig, TYPES[0].0);
    rig.spill();
    assert!(!is_paged(&rig) && rig.node.measure_memory() < LIMIT_BYTES);
}

#[test]
fn a_full_disk_during_a_conversion_loses_nothing() {
    for (add, _) in TYPES {
        let mut rig = upgraded();
        fill(&mut rig, add);
        let live = rig.dump();
        rig.idle();
        rig.disk.set_capacity_bytes(rig.disk.used_bytes());
        rig.node.set_memory_limit(MemoryLimit { page_bytes_max: 128, ..spill_at(1) });
        (0..2).for_each(|_| rig.node.spill_excess());
        assert!(rig.node.journal.refusal().is_some(), "{add}");
        assert!(rig.dump() == live, "{add}");
        rig.disk.set_capacity_bytes(u64::MAX);
        assert!(Rig::open(&rig.close()).expect("it reopens").dump() == live, "{add}");
    }
}

#[test]
fn a_deleted_collection_frees_its_segments() {
    let mut rig = limited(TYPES[0].0);
    rig.node.checkpoint_all(false).expect("the disk has room");
    let live_bytes: u64 = rig.node.live_bytes().values().sum();
    assert!(LIMIT_BYTES < live_bytes, "{live_bytes}");
    rig.connection.line("DEL k");
    let rig = Rig::open(&rig.close()).expect("it reopens");
    assert_eq!(rig.node.live_bytes().values().sum::<u64>(), 0);
}

#[test]
fn an_unreadable_page_fails_only_its_command() {
    let mut rig = limited(TYPES[0].0);
    rig.spill();
    rig.idle();
    rig.disk.inject(Fault::Read);
    for command in ["HGET k 1", "HSET k 1 x", "HGETALL k", "HUSTDB HGET k 1"] {
        assert!(rig.connection.line(command).starts_with("-ERR a value could not be read back"), "{command}");
    }
    assert!(rig.connection.line("EVAL return(redis.call('HGET',KEYS[1],1)) 1 k").contains("could not be read"));
    assert_eq!(rig.connection.line("DEL k"), ":1\r\n");
    assert!(rig.fatal.lock().is_empty());
}

#[test]
fn an_unreadable_page_stops_neither_the_expiry_timer_nor_a_comparison() {
    for (add, _) in TYPES {
        let mut rig = limited(add);
        rig.connection.line("HPEXPIRE k 10 FIELDS 1 7");
        rig.spill();
        rig.idle();
        rig.disk.inject(Fault::Read);
        rig.clock.advance_ms(1000);
        rig.node.expire_turn();
        let compare = |id| rig.node.range_checksums(id, 0..POSITION_END, usize::MAX, usize::MAX);
        assert!(rig.node.keyspace.ids().any(|id| compare(id).is_err()), "{add}");
        assert_eq!(rig.connection.line("DEL k"), ":1\r\n");
        assert!(rig.fatal.lock().is_empty());
    }
}

#[test]
fn writes_are_refused_while_keys_that_cannot_leave_memory_need_too_much() {
    let mut rig = upgraded();
    rig.node.set_cold_key_count_min(usize::MAX);
    (0..COUNT).for_each(|number| drop(rig.connection.line(&line("SET N V", number))));
    let limit = MemoryLimit { refusal_bytes: LIMIT_BYTES * 3 / 2, ..spill_at(LIMIT_BYTES) };
    rig.node.set_memory_limit(limit);
    rig.node.memory_turn();
    assert_eq!(rig.connection.line("SET a b"), "+OK\r\n", "values can spill");
    (0..COUNT).for_each(|number| drop(rig.connection.line(&line("SET V 1", number))));
    rig.node.memory_turn();
    assert!(rig.connection.line("SET a b").starts_with("-OOM command not allowed: the keys"));
    assert_eq!(rig.connection.line("FLUSHALL"), "+OK\r\n");
    rig.node.memory_turn();
    assert_eq!(rig.connection.line("SET a b"), "+OK\r\n");
}

#[test]
fn values_that_are_written_while_others_spill_cause_no_refusal() {
    let rig = upgraded();
    rig.node.set_memory_limit(MemoryLimit { refusal_bytes: 1, ..spill_at(4 * LIMIT_BYTES) });
    let (node, mut connection, value) = (&rig.node, rig.connect(), "v".repeat(20_000));
    std::thread::scope(|scope| {
        let mut write = move |number| connection.line(&format!("SET {number} {value}"));
        let writer = scope.spawn(move || (0..2_000).all(|number| write(number) == "+OK\r\n"));
        while !writer.is_finished() {
            node.memory_turn();
        }
        assert!(writer.join().expect("the writer ends"));
    });
}

#[test]
fn a_few_large_values_among_many_keys_cause_no_refusal() {
    let mut rig = upgraded();
    for first in (0..100_000).step_by(1_000) {
        let pairs: Vec<String> = (first..first + 1_000).map(|number| format!("{number} 1")).collect();
        rig.connection.line(&format!("MSET {}", pairs.join(" ")));
    }
    let (key_bytes, value) = (rig.node.measure_memory(), "v".repeat(20_000));
    (0..200).for_each(|number| drop(rig.connection.line(&format!("SET {number} {value}"))));
    rig.node.set_memory_limit(MemoryLimit { refusal_bytes: key_bytes + LIMIT_BYTES, ..spill_at(key_bytes) });
    rig.node.memory_turn();
    assert_eq!(rig.connection.line("SET a b"), "+OK\r\n");
}

#[test]
fn pages_survive_checkpoints_merges_and_restarts() {
    let maintenance = proptest::sample::select(vec![Step::Page, Step::Checkpoint, Step::Merge, Step::Reopen]);
    let rounds = proptest::collection::vec((on_collections(5..30), maintenance), 5..20);
    let sequences =
        rounds.prop_map(|rounds| rounds.into_iter().flat_map(|(steps, last)| [steps, vec![last]].concat()).collect());
    check_all(40, sequences, |steps| {
        let mut rig = Rig::new(SyncMode::Os);
        // Spilling moves the bodies of jobs, which changes the dump.
        for step in steps.iter().filter(|step| !format!("{step:?}").contains("ADDJOB")) {
            let before = matches!(step, Step::Page | Step::Checkpoint | Step::Merge | Step::Reopen).then(|| rig.dump());
            take(&mut rig, step);
            if let Some(before) = before {
                prop_assert_eq!(before, rig.dump(), "{:?}", step);
            }
        }
        Ok(())
    });
}

#[test]
fn a_repair_of_its_checkpoint_keeps_a_renamed_collection() {
    let mut rig = upgraded();
    (0..20).for_each(|number| drop(rig.connection.line(&line(TYPES[0].0, number))));
    (0..2).for_each(|_| rig.page());
    assert!(is_paged(&rig));
    let [source, target] = [&b"k"[..], b"a"].map(|key| rig.node.keyspace.partition_of(key));
    assert!(source != target && rig.connection.line("RENAME k a") == "+OK\r\n");
    (0..2).for_each(|_| rig.node.checkpoint_all(false).expect("the disk has room"));
    let mut content = rig.close().content();
    content.get_mut(&node::open::checkpoint_path(target)).expect("it was written")[60] ^= 1;
    let disk = sim::SimDisk::holding(content);
    let shared: std::sync::Arc<dyn env::Disk> = std::sync::Arc::new(disk.clone());
    node::inspect::repair(&shared, node::inspect::Salvage::Records, 7).expect("it is repaired");
    assert_eq!(Rig::open(&disk).expect("it reopens").connection.line("HLEN a"), ":20\r\n");
}

#[test]
fn a_replica_can_page_a_short_string_for_another_one() {
    let mut rig = upgraded();
    rig.connection.line(&format!("SET k {}", "v".repeat(70_000)));
    let live = rig.dump();
    let writer = values::pages::PageWriter { journal: &rig.node.journal, now: base::TimeMs(1), page_bytes_max: 4_096 };
    let step = || rig.node.keyspace.lock(rig.node.keyspace.partition_of(b"k")).page_fully(0, b"k", &writer);
    assert_eq!([step(), step()], [PagingStep::Begun, PagingStep::Done]);
    assert!(is_paged(&rig) && rig.dump() == live);
}

#[test]
fn a_large_last_entry_of_a_stream_leaves_memory() {
    let mut rig = upgraded();
    let empty_bytes = rig.node.measure_memory();
    for id in 1..4 {
        rig.connection.line(&format!("XADD k {id} f {}", "v".repeat(500_000)));
        let live = rig.dump();
        (0..2).for_each(|_| rig.spill());
        assert!(rig.node.measure_memory() < empty_bytes + 100_000 && rig.dump() == live, "entry {id}");
    }
    rig.connection.line("XADD k 4 f v");
    assert_eq!(rig.connection.line("XTRIM k MAXLEN ~ 1"), ":3\r\n");
    let live = rig.dump();
    assert!(Rig::open(&rig.close()).expect("it reopens").dump() == live);
}
