//! Commands give the same replies and the same state if every key leaves memory before each of them.

use crate::harness::Node;
use crate::replay::{check, first_difference};
use crate::steps::{Step, run_with, steps};
use engine::Session;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestCaseError, TestRunner};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use wire::value::{Decoded, Value};

fn check_all(cases: u32, check: impl Fn(&[Step]) -> Result<(), TestCaseError>) {
    let mut runner = TestRunner::new(Config { cases, ..Config::with_source_file(file!()) });
    if let Err(failure) = runner.run(&steps(), |steps| check(&steps)) {
        panic!("{failure}");
    }
}

fn elements(reply: &[u8]) -> Vec<Value> {
    let Ok(Decoded::Value { value: Value::Array(elements), .. }) = Value::decode(reply) else {
        panic!("{}", reply.escape_ascii())
    };
    elements
}

fn bytes(value: Value) -> Vec<u8> {
    let Value::Bulk(bytes) = value else { panic!("{value:?}") };
    bytes
}

/// The names that a whole SCAN returns, sorted, with duplicates. `between` runs after each call.
fn scanned(node: &mut Node, session: &mut Session, mut between: impl FnMut(&mut Node)) -> Vec<Vec<u8>> {
    let (mut cursor, mut names) = (b"0".to_vec(), Vec::new());
    loop {
        let [next, Value::Array(page)] = &elements(&node.call(session, &[&b"SCAN"[..], &cursor]).reply)[..] else {
            panic!()
        };
        names.extend(page.iter().cloned().map(bytes));
        cursor = bytes(next.clone());
        if cursor == b"0" {
            names.sort();
            return names;
        }
        between(node);
    }
}

/// Reads every key of the selected database.
fn probe(node: &mut Node, session: &mut Session) {
    let replies = node.replies.take();
    let mut names: Vec<Vec<u8>> = elements(&node.line(session, "KEYS *").reply).into_iter().map(bytes).collect();
    names.sort();
    assert_eq!(scanned(node, session, |_| {}), names);
    // The order of the elements of a hash or a set depends on the history of its table.
    let mut items = |file| elements(&node.line(session, &format!("HUSTDB ITEMS {file} 0 1000 0 1024 VALUES")).reply);
    let items: BTreeSet<Vec<u8>> = (0..8).flat_map(&mut items).map(|item| format!("{item:?}").into_bytes()).collect();
    node.replies = replies.map(|replies| replies.into_iter().chain(items).chain(names.clone()).collect());
    for command in ["TYPE", "PTTL", "GETVER", "GET"] {
        for name in &names {
            _ = node.call(session, &[command.as_bytes(), name]);
        }
    }
    node.line(session, "DBSIZE");
}

fn run(steps: &[Step], evicts_keys: bool) -> Node {
    let mut count = 0;
    run_with(steps, &mut BTreeSet::new(), |node, session, _| {
        node.evicts_keys = evicts_keys;
        node.replies.get_or_insert_default();
        count += 1;
        if count % 25 == 0 {
            probe(node, session);
        }
    })
}

/// A step without SPOP, which may return any member. Its choice depends on the history of the set's table.
fn comparable(step: &Step) -> Option<Step> {
    match step {
        Step::Command(args) if args.iter().any(|arg| arg == b"spop") => None,
        Step::Transaction(steps) => Some(Step::Transaction(steps.iter().filter_map(comparable).collect())),
        Step::Evict | Step::Page(_) => None,
        step => Some(step.clone()),
    }
}

#[test]
fn cold_keys_give_the_replies_and_the_state_of_keys_in_memory() {
    let loaded_count = Cell::new(0);
    check_all(400, |steps| {
        let steps: Vec<Step> = steps.iter().filter_map(comparable).collect();
        let (resident, cold) = (run(&steps, false), run(&steps, true));
        let shown = |node: &Node| {
            node.replies.iter().flatten().map(|reply| reply.escape_ascii().to_string()).collect::<Vec<_>>().join("\n")
        };
        prop_assert!(shown(&resident) == shown(&cold), "{}", first_difference(&shown(&resident), &shown(&cold)));
        prop_assert!(resident.dump() == cold.dump(), "{}", first_difference(&resident.dump(), &cold.dump()));
        let loaded = cold.keyspace.key_store().map_or(0, |store| store.counters.loaded.load(Ordering::Relaxed));
        loaded_count.update(|count| count + loaded);
        check(&cold)
    });
    assert!(10_000 < loaded_count.get(), "only {} keys were cold", loaded_count.get());
}

#[test]
fn a_command_that_cannot_read_a_key_file_changes_nothing() {
    let failed_count = Cell::new(0);
    check_all(150, |steps| {
        let steps: Vec<Step> =
            steps.iter().filter(|step| matches!(step, Step::Command(_) | Step::Select(_))).cloned().collect();
        let node = run_with(&steps, &mut BTreeSet::new(), |node, session, step| {
            let Step::Command(args) = step else { return };
            if !args[0].starts_with(b"b") {
                let count =
                    (0..6).take_while(|count| node.call_cold_and_damaged(session, args, *count).is_none()).count();
                failed_count.update(|sum| sum + count);
            }
        });
        check(&node)
    });
    assert!(1_000 < failed_count.get(), "only {} commands have failed", failed_count.get());
}

#[test]
fn a_flush_that_keeps_a_queue_and_cannot_read_a_key_file_changes_nothing() {
    let (mut node, mut session) = (Node::new(), Node::connect(1));
    node.line(&mut session, "ADDJOB q body 0");
    node.line(&mut session, "AMQP DECLARE amqp:topology q queue:q 0");
    (0..100).for_each(|number| _ = node.line(&mut session, &format!("SET key:{number} value")));
    let failed_count =
        (0..100).take_while(|count| node.call_cold_and_damaged(&mut session, &["FLUSHDB"], *count).is_none()).count();
    assert!(0 < failed_count);
    assert_eq!(node.line(&mut session, "KEYS key:*").reply, b"*0\r\n");
}

#[test]
fn a_scan_returns_each_key_that_stays_however_the_keys_move() {
    let (mut node, mut session, mut writer) = (Node::new(), Node::connect(1), Node::connect(2));
    let mut stable: Vec<Vec<u8>> = (0..1_500).map(|number| format!("stable:{number}").into_bytes()).collect();
    for name in &stable {
        _ = node.call(&mut session, &[b"SET", &name[..], b"value"]);
    }
    stable.sort();
    let mut round = 0;
    let mut names = scanned(&mut node, &mut session, |node| {
        round += 1;
        match round % 7 {
            0 => node.load_all(),
            1 | 4 => node.evict_all(),
            _ => {
                for number in 0..40 {
                    node.line(&mut writer, &format!("SET passing:{round}:{number} value"));
                    node.line(&mut writer, &format!("DEL passing:{}:{number}", round - 7));
                    node.line(&mut writer, &format!("APPEND stable:{} x", round * 40 % 1_460 + number));
                }
            }
        }
    });
    names.retain(|name| name.starts_with(b"stable"));
    names.dedup();
    assert!(50 < round && names == stable, "{} keys in {round} rounds", names.len());
}

#[test]
fn a_random_key_can_be_any_cold_one() {
    let (mut node, mut session) = (Node::new(), Node::connect(1));
    (0..200).for_each(|number| _ = node.line(&mut session, &format!("SET key:{number} value")));
    node.evicts_keys = true;
    let drawn: BTreeSet<Vec<u8>> = (0..4_000).map(|_| node.line(&mut session, "RANDOMKEY").reply).collect();
    assert!(
        190 <= drawn.len() && drawn.iter().all(|reply| reply.starts_with(b"$") && !reply.starts_with(b"$-")),
        "{}",
        drawn.len()
    );
}

#[test]
fn watch_notices_what_happens_to_a_cold_key_and_nothing_else() {
    let changes = ["SET there other", "DEL there", "SET absent value", "FLUSHDB", "SWAPDB 0 1", "PEXPIRE there 900000"];
    for (change, is_aborted) in
        changes.map(|change| (change, true)).into_iter().chain([("GET there", false), ("DEL absent", false)])
    {
        let (mut node, mut watcher, mut other) = (Node::new(), Node::connect(1), Node::connect(2));
        node.evicts_keys = true;
        node.line(&mut other, "SET there value");
        for line in ["WATCH there absent", "MULTI", "PING"] {
            node.line(&mut watcher, line);
        }
        node.line(&mut other, change);
        assert_eq!(node.line(&mut watcher, "EXEC").reply == b"*-1\r\n", is_aborted, "{change}");
    }
}

#[test]
fn a_touch_outlasts_an_eviction() {
    let (mut node, mut session) = (Node::new(), Node::connect(1));
    node.evicts_keys = true;
    node.line(&mut session, "MSET touched 1 other 2");
    node.clock.advance_ms(60_000);
    assert_eq!(node.line(&mut session, "TOUCH touched").reply, b":1\r\n");
    assert_eq!(node.line(&mut session, "OBJECT IDLETIME touched").reply, b":0\r\n");
    assert_eq!(node.line(&mut session, "OBJECT IDLETIME other").reply, b":60\r\n");
    assert_eq!(node.line(&mut session, "DBSIZE").reply, b":2\r\n");
}
