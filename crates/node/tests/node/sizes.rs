//! A key counts the same wherever it is. Random values of each type and encoding are moved in a random order, while the node is full.

use crate::rig::{Rig, spill_at};
use base::DbId;
use engine::random::Random;
use journal::SyncMode;
use node::{MemoryLimit, MemoryPolicy};
use sim::SimDisk;
use std::sync::Arc;
use std::sync::atomic::Ordering;

const KEY_COUNT: usize = 12;

/// A name, a number of rounds, and the commands of one round. `@` is the key, `#` the round, and `$N` a text of N to 2N bytes.
const VALUES: &[(&str, usize, &str)] = &[
    ("short integer", 1, "SET @ 7"),
    ("long integer", 1, "SET @ 123456789012345678#"),
    ("counter", 12, "INCR @"),
    ("short string", 12, "SET @ $20"),
    ("string", 1, "SET @ $600"),
    ("string beyond a key file's", 1, "SET @ $5000"),
    ("shared string", 1, "SET @ $270000"),
    ("appended string", 9, "APPEND @ $100"),
    ("bitmap", 5, "SETBIT @ #0000 1"),
    ("hyperloglog", 20, "PFADD @ # a# b#"),
    ("compact hash", 2, "HSET @ f# $4"),
    ("large hash", 20, "HSET @ f# $70"),
    ("shrunk hash", 3, "HSET @ f# 1 long $70; HDEL @ long"),
    ("expiring fields", 3, "HSET @ f# $40; HEXPIRE @ 9000 FIELDS 1 f#"),
    ("integer set", 10, "SADD @ 1000000#"),
    ("packed set", 4, "SADD @ $9"),
    ("large set", 35, "SADD @ a# b# c# $9"),
    ("compact sorted set", 4, "ZADD @ # m#"),
    ("large sorted set", 35, "ZADD @ # a# -# b# 0.# c# 7 $9"),
    ("short list", 4, "RPUSH @ # $5; LPOP @"),
    ("compressed list", 25, "LPUSH @ $400 $400 $400 $400"),
    ("stream", 10, "XADD @ #-1 field $10"),
    ("stream with groups", 4, "XADD @ #-1 field $10; XGROUP CREATE @ g# 0; XREADGROUP GROUP g# c STREAMS @ >"),
    ("document", 1, "JSON.SET @ . [#,2,[3]]; JSON.ARRAPPEND @ . 4"),
    ("bloom filter", 10, "BF.ADD @ #"),
    ("queue", 5, "ADDJOB @ $8 0; ADDJOB @ $8 0; GETJOB FROM @"),
];

#[derive(Clone, Copy, Debug)]
enum Move {
    Spill,
    Cool,
    Read,
    Restart,
    Page,
}

fn key(number: usize) -> String {
    "k".repeat(1 + number)
}

fn run(rig: &mut Rig, words: &[String]) {
    let reply = rig.connection.call(words).reply;
    assert!(!reply.starts_with(b"-"), "{}: {}", words[0], reply.escape_ascii());
}

fn expand(word: &str, key: &str, round: usize, random: &mut Random) -> String {
    let Some(length) = word.strip_prefix('$') else { return word.replace('@', key).replace('#', &round.to_string()) };
    let length: usize = length.parse().expect("a length");
    "v".repeat(length + random.below(length)) + &round.to_string()
}

fn fill(rig: &mut Rig, round_count: usize, commands: &str, random: &mut Random) {
    for key in (0..KEY_COUNT).map(key) {
        for round in 1..=round_count + random.below(round_count) {
            for command in commands.split("; ") {
                run(rig, &command.split(' ').map(|word| expand(word, &key, round, random)).collect::<Vec<_>>());
            }
        }
        if random.below(3) == 0 {
            run(rig, &["EXPIRE".to_owned(), key, "9000".to_owned()]);
        }
    }
}

fn upgraded() -> Rig {
    let rig = Rig::new(SyncMode::Os);
    rig.node.upgrade_at_start().expect("the disk takes the manifest");
    rig
}

/// What counts towards `maxmemory`, and towards the quota of database 0.
fn sizes(rig: &Rig) -> [u64; 2] {
    rig.node.measure_memory();
    rig.node.keyspace.count_usage(1);
    [rig.node.data_bytes(), rig.node.keyspace.usage.own_bytes(DbId(0))]
}

fn make(rig: &mut Rig, step: Move, random: &mut Random) {
    match step {
        Move::Spill => rig.spill(),
        Move::Page => rig.page(),
        Move::Cool => rig.node.evict_all_keys().expect("the disk takes key files"),
        Move::Read => (0..KEY_COUNT).for_each(|number| drop(rig.connection.call(&["DUMP", &key(number)]))),
        Move::Restart => {
            // The keys go into the root or into key files, and are loaded or stay cold.
            rig.node.set_filed_bytes_min(if random.below(2) == 0 { 1 } else { usize::MAX });
            rig.idle();
            rig.node.checkpoint_all(false).expect("the disk takes checkpoints");
            let disk = SimDisk::holding(rig.disk.content());
            let limit = spill_at(random.below(2) as u64);
            *rig = Rig::open_limited(&disk, SyncMode::Os, Arc::clone(&rig.clock), limit).expect("it opens");
            rig.node.upgrade_at_start().expect("the manifest has the features");
        }
    }
}

fn assert_fits(rig: &Rig, bytes_max: u64, what: &str) {
    for policy in [MemoryPolicy::NoEviction, MemoryPolicy::AllKeysLru] {
        rig.node.set_memory_limit(MemoryLimit { bytes_max, policy, ..MemoryLimit::NONE });
        rig.node.memory_turn();
        assert!(rig.node.refuse_growth().is_none(), "{what}");
        assert_eq!(rig.node.counters.evicted.load(Ordering::Relaxed), 0, "{what}");
    }
    rig.node.set_memory_limit(spill_at(0));
}

#[test]
fn a_key_counts_the_same_in_memory_spilled_cold_paged_and_after_a_restart() {
    for (seed, (name, round_count, commands)) in (0..).zip(VALUES.iter().cycle().take(3 * VALUES.len())) {
        let mut random = Random::new(seed);
        let mut rig = upgraded();
        let empty = sizes(&rig);
        fill(&mut rig, *round_count, commands, &mut random);
        let written = sizes(&rig);
        let used_bytes = rig.node.measure_memory();
        assert!(used_bytes.abs_diff(written[0]) <= (used_bytes - empty[0]) / 50, "{name} counts with its memory");
        let mut steps = [Move::Spill, Move::Cool, Move::Read, Move::Restart].repeat(2);
        steps.push(Move::Page);
        let mut taken = Vec::new();
        while !steps.is_empty() {
            let step = steps.swap_remove(random.below(steps.len()));
            make(&mut rig, step, &mut random);
            taken.push(step);
            let now = sizes(&rig);
            let what = format!("{name}, seed {seed}, after {taken:?}: {now:?} instead of {written:?}");
            for ((now, written), empty) in now.into_iter().zip(written).zip(empty) {
                assert!((written - (written - empty) / 200..=written).contains(&now), "{what}");
            }
            assert_fits(&rig, written[0], &what);
        }
        (0..KEY_COUNT).for_each(|number| run(&mut rig, &["DEL".to_owned(), key(number)]));
        assert_eq!(sizes(&rig), empty, "{name}, seed {seed}");
    }
}

#[test]
fn a_write_measures_a_value_again() {
    let mut rig = upgraded();
    rig.connection.call(&["HSET", "hash", "short", "1", "long", &"v".repeat(3000)]);
    rig.node.evict_all_keys().expect("the disk takes key files");
    let before = sizes(&rig)[1];
    assert_eq!(rig.connection.line("HDEL hash long"), ":1\r\n");
    assert!(sizes(&rig)[1] < before - 2900);
}

#[test]
fn a_string_counts_the_same_if_its_revision_grows_while_it_is_spilled() {
    let [resident, spilled] = [false, true].map(|spills| {
        let mut rig = upgraded();
        rig.connection.call(&["SET", "8 bytes.", &"v".repeat(64)]);
        if spills {
            rig.spill();
        }
        for seconds in 100..120 {
            rig.connection.call(&["EXPIRE", "8 bytes.", &seconds.to_string()]);
        }
        sizes(&rig)
    });
    assert_eq!(resident, spilled);
}
