//! The most valuable test in the house: whatever commands did, replaying the journal into empty partitions gives the
//! same state, byte for byte: content, versions, revisions and ends of life.
//!
//! A write command without a template in `steps.rs` fails the test, and so does one that never wrote anything.
//!
//! Deliberately not here: checkpoints and reopening from files, which the node's tests add.

use crate::harness::Node;
use crate::steps::{Step, TEMPLATES, one_of, run, steps, token, value};
use base::TimeMs;
use commands::groups::table;
use engine::scripts::libraries;
use engine::{Flags, Host, Spec};
use env::Clock;
use journal::RecordHead;
use keyspace::database::has_expired;
use keyspace::index::entry::{EntryRef, Stored};
use keyspace::{Kind, Value};
use proptest::prelude::*;
use proptest::strategy::BoxedStrategy;
use proptest::test_runner::{Config, TestCaseError, TestRunner};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use values::databases::annotations_db;

/// Rounds of random steps until each command has written something.
const ROUNDS_MAX: usize = 5;

pub fn first_difference(live: &str, other: &str) -> String {
    let pairs = live.lines().zip(other.lines()).find(|(live, other)| live != other);
    let (live_line, other_line) = pairs.unwrap_or(("(more lines)", "(fewer lines)"));
    format!("live     {live_line}\nreplayed {other_line}")
}

/// Names and codes of the libraries that FCALL looks into.
fn catalog(node: &Node) -> Vec<(Vec<u8>, Vec<u8>)> {
    let look = |catalog: &libraries::LibrarySet| {
        catalog.libraries().map(|library| (library.name.clone(), library.code.to_vec())).collect()
    };
    node.host.scripts().libraries().read(look)
}

/// What batches said about files of blobs.
fn blob_files(node: &Node) -> Vec<keyspace::record::names::BlobFileChanges> {
    node.keyspace.take_blob_file_changes().into_iter().map(|(_, blob_files)| blob_files).collect()
}

/// The first record of something that is not there, or with another end than it has.
fn stray_record(node: &Node) -> Option<String> {
    let now = node.clock.wall_ms();
    node.keyspace.ids().find_map(|id| {
        let partition = node.keyspace.lock(id);
        (0..base::DB_COUNT as u8).find_map(|db| {
            let mut stray = None;
            partition.index(annotations_db(db)).each(|record| {
                let found = partition.find(db, record.key()).map(|place| partition.index(db).entry(place));
                if !is_of(&record, found.as_ref(), now) {
                    let key = record.key().escape_ascii().to_string();
                    stray = Some(format!("db {db} {key:?} has a record of what is not there"));
                }
            });
            stray
        })
    })
}

/// Whether a record fits what there is under its name.
fn is_of(record: &EntryRef<'_>, found: Option<&EntryRef<'_>>, now: TimeMs) -> bool {
    let Some(found) = found.filter(|found| found.expires() == record.expires()) else { return false };
    if record.kind() == Kind::String || found.kind() == Kind::String {
        return record.kind() == found.kind();
    }
    let has = |name: &[u8]| match found.stored() {
        Stored::Boxed(Value::Hash(hash)) => hash.get(name).is_some(),
        Stored::Boxed(Value::Set(set)) => set.contains(name),
        Stored::Boxed(Value::SortedSet(set)) => set.score(name).is_some(),
        Stored::Spilled => true,
        _ => false,
    };
    match record.stored() {
        Stored::Boxed(Value::Hash(elements)) => {
            elements.iter().filter(|element| !has_expired(element.expires, now)).all(|element| has(element.name))
        }
        _ => true,
    }
}

/// Whether QSCAN finds each queue, and nothing else.
fn queues_are_found(node: &Node) -> bool {
    node.keyspace.ids().all(|id| {
        let partition = node.keyspace.lock(id);
        (0..base::DB_COUNT as u8).all(|db| {
            let (index, mut found, mut there, mut cursor) = (partition.index(db), BTreeSet::new(), BTreeSet::new(), 0);
            index.each(|entry| there.extend((entry.kind() == Kind::Queue).then(|| entry.key().to_vec())));
            loop {
                cursor = index.scan_queues(cursor, |entry| found.extend([entry.key().to_vec()]));
                if cursor == 0 {
                    return found == there;
                }
            }
        })
    })
}

/// Compares a node with its replay.
pub fn check(node: &Node) -> Result<(), TestCaseError> {
    let live = node.dump();
    node.load_all();
    prop_assert!(node.dump() == live, "loading changed what is there\n{}", first_difference(&live, &node.dump()));
    prop_assert_eq!(stray_record(node), None, "{}", live);
    node.spill_all();
    prop_assert!(node.dump() == live, "spilling changed what is there\n{}", first_difference(&live, &node.dump()));
    let replayed = node.replayed();
    let again = replayed.dump();
    prop_assert!(again == live, "{}", first_difference(&live, &again));
    prop_assert!(queues_are_found(node) && queues_are_found(&replayed), "{}", live);
    replayed.spill_all();
    prop_assert!(replayed.dump() == live, "a replayed location\n{}", first_difference(&live, &replayed.dump()));
    let refused = |name: &[u8], error: &engine::Error| panic!("{}: {}", name.escape_ascii(), error.reply());
    libraries::open(&replayed.keyspace, &replayed.journal, &replayed.host, refused).expect("the journal has it");
    prop_assert_eq!(catalog(&replayed), catalog(node));
    prop_assert_eq!(blob_files(&replayed), blob_files(node));
    Ok(())
}

#[test]
fn a_replayed_journal_gives_the_state_that_commands_gave() {
    let wrote = RefCell::new(BTreeSet::new());
    let mut idle: Vec<&str> = TEMPLATES.iter().map(|(name, _)| *name).chain(["exec"]).collect();
    // Chance may leave a command that seldom finds what it writes to without a turn: then there is more of the same.
    let mut seeds = TestRunner::default();
    for _ in 0..ROUNDS_MAX {
        let config = Config { cases: 3_000, ..Config::with_source_file(file!()) };
        let mut runner = TestRunner::new_with_rng(config, seeds.new_rng());
        let outcome = runner.run(&steps(), |steps| check(&run(&steps, &mut wrote.borrow_mut())));
        if let Err(failure) = outcome {
            panic!("{failure}");
        }
        idle.retain(|name| !wrote.borrow().contains(*name));
        if idle.is_empty() {
            break;
        }
    }
    assert!(idle.is_empty(), "never wrote anything: {idle:?}");
}

#[test]
fn a_new_value_does_not_inherit_the_annotation_of_an_expired_one() {
    let command = |line: &str| Step::Command(line.split(' ').map(|word| word.as_bytes().to_vec()).collect());
    for first in ["set z v px 50 mediatype text/plain", "hustdb hset z f v 0 0"] {
        for second in ["zadd z 1 a", "set z w", "hset z f w"] {
            let expired = [Step::Import("yes", false), command(first), command("pexpire z 50"), Step::Wait(100)];
            let imported = [command(second), Step::Import("yes", true), command("move z 1")];
            let mut wrote = BTreeSet::new();
            check(&run(&[&expired[..], &imported].concat(), &mut wrote)).expect("the annotations fit their keys");
            assert!(wrote.contains("pexpire") && wrote.contains("move"), "{wrote:?}");
        }
    }
}

/// Jobs in a list so long that chunks of it are compressed.
const JOBS_COUNT: usize = 5_000;

fn job(number: usize) -> Vec<u8> {
    format!("{{\"id\":{number},\"kind\":\"mail\",\"to\":{}}}", number * 7).into_bytes()
}

/// A list of jobs, each tenth of which is an `x`.
pub fn jobs() -> Step {
    let elements = (0..JOBS_COUNT).map(|number| if number % 10 == 0 { b"x".to_vec() } else { job(number) });
    Step::Command([b"rpush".to_vec(), b"l".to_vec()].into_iter().chain(elements).collect())
}

/// What may happen to it, anywhere.
pub fn step_on_jobs() -> impl Strategy<Value = Step> {
    let place = || (0..JOBS_COUNT as i64).prop_map(|place| place.to_string().into_bytes()).boxed();
    let count = || (0i64..200).prop_map(|count| count.to_string().into_bytes()).boxed();
    let element = || prop_oneof![3 => (0..JOBS_COUNT).prop_map(job), 1 => value()].boxed();
    let word = |text: &str| Just(text.as_bytes().to_vec()).boxed();
    let commands: Vec<Vec<BoxedStrategy<Vec<u8>>>> = vec![
        vec![word("linsert"), token("list"), one_of(&["before", "after"]), element(), element()],
        vec![word("lset"), token("list"), place(), element()],
        vec![word("lset"), token("list"), place(), word("x")],
        vec![word("lrem"), token("list"), one_of(&["0", "1", "-1"]), element()],
        vec![word("lrem"), token("list"), one_of(&["0", "10", "-10"]), word("x")],
        vec![word("ltrim"), token("list"), count(), word("-1")],
        vec![word("ltrim"), token("list"), count(), place()],
        vec![one_of(&["lpop", "rpop"]), token("list"), count()],
        vec![one_of(&["lpush", "rpush"]), token("list"), element(), element(), element()],
        vec![word("lmove"), token("list"), token("list"), one_of(&["left", "right"]), one_of(&["left", "right"])],
        vec![word("copy"), token("list"), token("list"), word("replace")],
        vec![word("sort"), token("list"), word("alpha"), word("store"), token("list")],
    ];
    let commands = commands.into_iter().map(|words| words.prop_map(Step::Command).boxed());
    prop_oneof![9 => proptest::strategy::Union::new(commands), 1 => Just(Step::Spill), 1 => Just(jobs())]
}

#[test]
fn changes_anywhere_in_a_long_list_are_replayed_alike() {
    let mut node = run(&[jobs()], &mut BTreeSet::new());
    let reply = node.line(&mut Node::connect(1), "memory usage l").reply;
    let bytes = (0..JOBS_COUNT).map(|number| if number % 10 == 0 { 1 } else { job(number).len() }).sum::<usize>();
    let used = base::number::parse_i64(reply[1..].trim_ascii_end()).expect("a number of bytes");
    assert!((used as usize) < bytes * 3 / 4, "{used} of {bytes}: no part of the list is compressed");

    let mut runner = TestRunner::new(Config { cases: 60, ..Config::with_source_file(file!()) });
    let steps = proptest::collection::vec(step_on_jobs(), 1..40);
    let outcome = runner.run(&steps, |mut steps| {
        steps.insert(0, jobs());
        check(&run(&steps, &mut BTreeSet::new()))
    });
    if let Err(failure) = outcome {
        panic!("{failure}");
    }
}

#[test]
fn every_write_command_has_a_template() {
    // PFCOUNT only reads, as its row says, but may keep its answer in the value. What EVAL and FCALL write, their commands do.
    let writes = |spec: &Spec| spec.flags.has(Flags::WRITE) || matches!(spec.name, "pfcount" | "eval" | "fcall");
    let is_write = |spec: &&'static Spec| writes(spec) || spec.subcommands.iter().any(writes);
    let mut written: BTreeSet<&str> = table().all().iter().copied().filter(is_write).map(|spec| spec.name).collect();
    // Its handler writes nothing. The server deletes the keys with DELIFVER.
    assert!(written.remove("migrate"));
    let templates: BTreeMap<&str, &str> = TEMPLATES.iter().copied().collect();
    let missing: Vec<&&str> = written.iter().filter(|name| !templates.contains_key(**name)).collect();
    assert!(missing.is_empty(), "write commands without a template: {missing:?}");
    let unknown: Vec<&&str> = templates.keys().filter(|name| !written.contains(**name)).collect();
    assert!(unknown.is_empty(), "templates of no write command: {unknown:?}");
}

/// A planted bug the oracle must find: a replay that goes by another time than the batch's own.
#[test]
fn a_replay_that_forgets_the_time_of_batches_is_caught() {
    let mut runner = TestRunner::new(Config { cases: 1_000, failure_persistence: None, ..Config::default() });
    let outcome = runner.run(&steps(), |steps| {
        let node = run(&steps, &mut BTreeSet::new());
        let bent = node.replayed_bent(|head| RecordHead { time: TimeMs(0), ..head });
        prop_assert!(bent.dump() == node.dump());
        Ok(())
    });
    assert!(outcome.is_err(), "the oracle saw no difference");
}
