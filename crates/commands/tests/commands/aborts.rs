//! A transaction that aborts after any of its commands leaves no trace.
//!
//! Each random command and transaction first aborts after each of its steps, and then runs. At the end, the node must equal its
//! replay, which is what a restart and a follower have. `replay.rs` checks that every write command is among them.
//!
//! Deliberately not here: checkpoints, compaction and crashes, which the node's tests combine with aborts.

use crate::harness::Node;
use crate::replay::{check, first_difference, jobs, step_on_jobs};
use crate::steps::{Step, TEMPLATES, queue, record_count, run_with, steps};
use commands::groups::table;
use engine::abort::is_reversible;
use engine::run::resolve;
use engine::{Await, Flow, Session};
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};
use std::cell::RefCell;
use std::collections::BTreeSet;
use wire::args::ArgsQueue;

/// The commands with templates that change the server, and stay in effect.
const IRREVERSIBLE: [&str; 4] = ["accesskey", "cluster", "function", "hustdb"];

/// They meet a limit, whatever came before.
const LIMIT: [&str; 4] = ["select 15", "qset full maxlen 1", "addjob full one 0", "addjob full two 0"];

/// They show counters and orders that a dump does not.
const PROBES: [&str; 10] = [
    "dbsize",
    "ft.search first x|y|1|2 nocontent withscores",
    "ft.search other * nocontent",
    "ft.tagvals words g",
    "qstat q",
    "qpeek q 100",
    "qpeek q -100",
    "xinfo groups x",
    "xinfo consumers x g",
    "xpending x g - + 100",
];

fn can_be_undone(step: &Step) -> bool {
    let Step::Command(words) = step else { return true };
    let mut args = ArgsQueue::default();
    args.push(words.iter().map(Vec::as_slice));
    let is_undone = is_reversible(resolve(table(), &args.args(0)).expect("the template is valid"));
    assert!(is_undone || IRREVERSIBLE.iter().any(|name| name.as_bytes() == words[0]), "{step:?} must be reversible");
    is_undone
}

fn state(node: &mut Node, session: &mut Session) -> String {
    let probed = PROBES.map(|line| node.line(session, line).reply.escape_ascii().to_string()).join("\n");
    // As with SCAN, the order depends on the history of the tables.
    let scanned = node.line(session, "qscan 0 count 100").reply;
    let mut queues: Vec<&[u8]> = scanned.split(|byte| *byte == b'\n').collect();
    queues.sort_unstable();
    format!("{}{probed}\n{}\nin {:?}", node.dump(), queues.concat().escape_ascii(), session.db)
}

/// Runs each beginning of a step's commands in a transaction that then meets a limit.
fn abort_each(node: &mut Node, session: &mut Session, step: &Step) {
    let commands: Vec<&Step> = match step {
        Step::Command(_) => vec![step],
        Step::Transaction(steps) => steps.iter().collect(),
        _ => return,
    };
    let commands: Vec<&Step> = commands.into_iter().filter(|step| can_be_undone(step)).collect();
    for count in 1..=commands.len() {
        node.listen("KEA");
        // The probes read spilled values, so every other transaction goes without them.
        let (before, tail) = (node.dump(), node.journal.tail());
        let probed = (count % 2 == 0).then(|| state(node, session));
        node.told.take();
        node.line(session, "multi");
        commands[..count].iter().for_each(|step| queue(node, session, step));
        for line in LIMIT {
            node.line(session, line);
        }
        let reply = node.line(session, "exec").reply;
        assert!(reply.starts_with(b"-EXECABORT"), "{}", reply.escape_ascii());
        assert_eq!((node.told.take().as_str(), record_count(node, tail)), ("", 0), "after {count} of {step:?}");
        let (before, after) = match probed {
            Some(probed) => (probed, state(node, session)),
            None => (before, node.dump()),
        };
        assert!(before == after, "after {count} of {step:?}\n{}", first_difference(&before, &after));
    }
}

fn check_aborts(steps: &[Step], wrote: &mut BTreeSet<String>) -> Result<(), TestCaseError> {
    check(&run_with(steps, wrote, abort_each))
}

fn check_all(cases: u32, sequences: impl Strategy<Value = Vec<Step>>) {
    check_round(cases, sequences, &mut TestRunner::default(), &RefCell::default());
}

/// Each round with the same `seeds` has other cases.
fn check_round(
    cases: u32,
    sequences: impl Strategy<Value = Vec<Step>>,
    seeds: &mut TestRunner,
    wrote: &RefCell<BTreeSet<String>>,
) {
    let mut runner = TestRunner::new_with_rng(Config { cases, ..Config::with_source_file(file!()) }, seeds.new_rng());
    if let Err(failure) = runner.run(&sequences, |steps| check_aborts(&steps, &mut wrote.borrow_mut())) {
        panic!("{failure}");
    }
}

/// Joins neighbouring commands, so that most transactions change a key several times.
fn joined(steps: Vec<Step>) -> Vec<Step> {
    let mut all = Vec::new();
    for step in steps {
        match (all.last_mut(), step) {
            (Some(Step::Transaction(queued)), step @ Step::Command(_)) if queued.len() < 6 => queued.push(step),
            (_, step @ Step::Command(_)) => all.push(Step::Transaction(vec![step])),
            (_, step) => all.push(step),
        }
    }
    all
}

fn command(line: &str) -> Step {
    Step::Command(line.split_whitespace().map(|word| word.as_bytes().to_vec()).collect())
}

/// Makes the keys of the templates too large to be copied for a rollback.
fn enlarge() -> Vec<Step> {
    let many = |start: &str, each: fn(usize) -> String| {
        command(&format!("{start} {}", (0..150).map(each).collect::<String>()))
    };
    let mut steps = vec![
        many("hset h", |number| format!("{number} {number:070} ")),
        command("hpexpire h 2000 fields 3 1 2 3"),
        many("sadd s f g", |number| format!("{number} {number:070} ")),
        many("zadd z 1 f 2 g", |number| format!("{} {number:070} ", number % 9)),
        many("rpush l", |number| format!("{} {number:070} ", number % 3)),
        command(&format!("set a {}", "v".repeat(9_000))),
        command(&format!(r#"json.set j $.c "{}""#, "v".repeat(9_000))),
    ];
    steps.extend((5..45).map(|number| command(&format!("xadd x {number}-0 f {number:0300}"))));
    steps.extend((0..40).map(|number| command(&format!("addjob q {number:0200} 0 priority {}", number % 2))));
    steps.extend(["xreadgroup group g d count 30 streams x >", "getjob count 9 lease 2 from q"].map(command));
    steps
}

#[test]
fn an_abort_after_any_command_restores_the_state() {
    const ROUNDS_MAX: usize = 40;
    let (wrote, mut seeds) = (RefCell::default(), TestRunner::default());
    let mut idle: Vec<&str> = TEMPLATES.iter().map(|(name, _)| *name).collect();
    for _ in 0..ROUNDS_MAX {
        check_round(400, steps(), &mut seeds, &wrote);
        idle.retain(|name| !wrote.borrow().contains(*name));
        if idle.is_empty() {
            return;
        }
    }
    panic!("never had a change to undo: {idle:?}");
}

#[test]
fn an_abort_undoes_several_changes_of_a_key() {
    check_all(400, steps().prop_map(joined));
}

/// Runs random steps on large values, and calls `before` with each.
fn check_on_large_values(
    cases: u32,
    sequences: impl Strategy<Value = Vec<Step>>,
    before: impl Fn(&mut Node, &mut Session, &Step),
) {
    let setup = enlarge();
    let mut runner = TestRunner::new(Config { cases, ..Config::with_source_file(file!()) });
    let outcome = runner.run(&sequences, |steps| {
        let mut index = 0;
        check(&run_with(&[&setup[..], &steps].concat(), &mut BTreeSet::new(), |node, session, step| {
            index += 1;
            if setup.len() < index {
                before(node, session, step);
            }
        }))
    });
    if let Err(failure) = outcome {
        panic!("{failure}");
    }
}

#[test]
fn an_abort_undoes_changes_of_large_values() {
    check_on_large_values(150, steps().prop_map(joined), abort_each);
}

/// Runs a command while each of its first reads fails.
fn damage_each(node: &mut Node, session: &mut Session, step: &Step) {
    if let (Step::Command(args), true) = (step, can_be_undone(step)) {
        let answer = (0..4).find_map(|read_count| node.call_damaged(session, args, read_count));
        if let Some(Flow::Await(Await::Keys(waiter))) = answer.map(|answer| answer.flow) {
            waiter.withdraw(&node.keyspace);
        }
    }
}

#[test]
fn a_command_that_meets_an_unreadable_page_changes_nothing() {
    check_on_large_values(60, steps(), damage_each);
}

#[test]
fn a_write_that_evicts_a_page_and_cannot_read_it_again_changes_nothing() {
    let steps = vec![Step::Page(100), Step::Wait(2_000), Step::Evict, Step::RemoveEnded, command("hset h f 0 f 0 g 0")];
    check_on_large_values(1, Just(steps), damage_each);
}

#[test]
fn an_abort_undoes_changes_anywhere_in_a_long_list() {
    let steps = proptest::collection::vec(step_on_jobs(), 1..12);
    check_all(12, steps.prop_map(|steps| [vec![jobs()], joined(steps)].concat()));
}

/// A change of the stream `x`, whose entries have the IDs from 1 on.
fn change_of_stream() -> impl Strategy<Value = String> {
    (0..32, 1..60usize, 1..60usize, 0..2, 0..4).prop_map(|(kind, id, other, group, consumer)| match kind {
        0..4 => format!("xadd x * f{group} {}", "v".repeat(id * 30)),
        4 => format!("xadd x * f {}", "v".repeat(17_000)),
        5..8 => format!("xdel x {id} {other} {}-{consumer}", crate::harness::START_MS),
        8 => format!("xtrim x minid {}", id.min(other)),
        9 => format!("xtrim x maxlen ~ {id}"),
        10..14 => format!("xreadgroup group g{group} c{consumer} count {} streams x >", 1 + id % 9),
        14..16 => format!("xack x g{group} {id} {other} {}", id + 1),
        16..18 => format!("xclaim x g{group} c{consumer} 0 {id} {other} force"),
        18 => format!("xautoclaim x g{group} c{consumer} 0 {id} count 5"),
        19..21 => format!("xgroup delconsumer x g{group} c{consumer}"),
        21 => format!("xgroup destroy x g{group}"),
        22..24 => format!("xgroup create x g{group} 0"),
        24 => format!("xgroup setid x g{group} {id}"),
        25..27 => format!("xnack x g{group} silent ids 2 {id} {other} force"),
        27..30 => format!("xadd x idmp p{group} m{consumer} * f v"),
        30 => format!("xcfgset x idmp-maxsize {}", consumer + 1),
        _ => ["copy x y replace", "rename y x", "rename x y", "flushdb"][consumer as usize].into(),
    })
}

/// One node runs atomic scripts in transactions, and undoes some of either. The other one runs only what stays, and pages nothing.
#[test]
fn nested_rollbacks_restore_a_stream_in_any_form() {
    const SCRIPT: &str = "#!lua flags=atomic\nfor i = 2, #ARGV do local words = {} \
        for word in ARGV[i]:gmatch('%S+') do table.insert(words, word) end redis.pcall(unpack(words)) end \
        if ARGV[1] == 'true' then return redis.error_reply('UNDONE') end";
    let script = (proptest::collection::vec(change_of_stream(), 1..5), proptest::bool::weighted(0.3));
    let transaction = (proptest::collection::vec(script, 1..5), any::<bool>(), 0..4usize);
    // With the larger pages, a few pending entries stay in memory.
    let page_sizes = proptest::sample::select(vec![None, Some(48), Some(400)]);
    let cases = (proptest::collection::vec(transaction, 1..8), page_sizes, any::<bool>());
    let mut runner = TestRunner::new(Config { cases: 300, ..Config::with_source_file(file!()) });
    let outcome = runner.run(&cases, |(transactions, page_bytes, is_short)| {
        let (mut node, mut model, session) = (Node::new(), Node::new(), &mut Node::connect(1));
        let entries = (1..60).map(|id| format!("xadd x {id} f{} {id:0400}", id % 3 / 2));
        let groups = ["xgroup create x g0 0", "xgroup create x g1 0", "xreadgroup group g0 c0 count 30 streams x >"];
        for line in entries.chain(groups.map(String::from)) {
            prop_assert_eq!(node.line(session, &line).reply, model.line(session, &line).reply);
        }
        for (scripts, aborts, step_count) in transactions {
            if let Some(page_bytes) = page_bytes {
                node.page_all_into(page_bytes, step_count.pow(4));
            }
            if is_short {
                node.use_up_headroom();
            }
            for (node, undoes) in [(&mut node, true), (&mut model, false)] {
                node.line(session, "multi");
                for (lines, fails) in scripts.iter().filter(|(_, fails)| undoes || !(aborts || *fails)) {
                    let start = ["eval", SCRIPT, "2", "x", "y", &fails.to_string()].map(String::from);
                    node.call(session, &[&start[..], lines].concat());
                }
                for line in LIMIT.iter().filter(|_| undoes && aborts) {
                    node.line(session, line);
                }
                prop_assert_eq!(node.line(session, "exec").reply.starts_with(b"-"), undoes && aborts);
            }
            for line in [
                "xlen x",
                "xrange x - +",
                "xinfo groups x",
                "xinfo consumers x g0",
                "xinfo consumers x g1",
                "xpending x g0 - + 99",
                "xpending x g1 - + 99",
                "xpending x g0 - + 99 c0",
            ] {
                prop_assert!(node.line(session, line).reply == model.line(session, line).reply, "{}", line);
            }
        }
        check(&node)
    });
    if let Err(failure) = outcome {
        panic!("{failure}");
    }
}
