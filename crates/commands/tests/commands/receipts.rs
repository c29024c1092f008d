//! Every write of a call leaves a receipt with its reply, and a receipt changes no state.

use crate::harness::Node;
use crate::replay::check;
use crate::steps::{Step, queue, run_with, steps};
use engine::receipts::{CallId, Receipt, Receipts, leaves_receipt};
use engine::run::resolve;
use engine::{Await, Flow, Session};
use journal::Position;
use keyspace::record::batch::batches;
use proptest::test_runner::{Config, TestRunner};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;
use values::effect::read_receipts;
use wire::args::ArgsQueue;

const CALL: CallId = CallId { run: 7, number: 300 };

/// The replies in each of some receipts.
type Replies = Vec<Option<Vec<u8>>>;

fn receipts_since(node: &Node, start: Position) -> Replies {
    let mut found = Vec::new();
    let scanned = node.journal.scan_range(start..node.journal.tail(), &mut |_, record| {
        let batches = batches(&record.head, record.body).expect("it was written here");
        if let Some(bytes) = batches.first().and_then(|batch| read_receipts(batch.effects).next()) {
            let receipt = Receipt::decode(bytes).expect("it was written here");
            assert_eq!(receipt.call, CALL);
            found.push(receipt.replies.map(|replies| replies.concat()));
        }
        Ok(())
    });
    scanned.expect("the journal is sound");
    found
}

/// Runs a command as a call of its own. Returns its reply and its receipts, unless it blocks.
fn call<A: AsRef<[u8]>>(node: &mut Node, session: &mut Session, args: &[A]) -> Option<(Vec<u8>, Replies)> {
    let start = node.journal.tail();
    session.receipts = Some(Box::new(Receipts::new(CALL, node.journal.term(), Arc::default())));
    let answer = node.call(session, args);
    session.receipts = None;
    if let Flow::Await(Await::Keys(waiter)) = answer.flow {
        waiter.withdraw(&node.keyspace);
        assert_eq!(receipts_since(node, start), []);
        return None;
    }
    Some((answer.reply, receipts_since(node, start)))
}

/// Runs a step once more, with receipts. Returns whether it has written.
fn check_step(node: &mut Node, session: &mut Session, step: &Step) -> bool {
    let (written, exec) = (session.written, vec![b"exec".to_vec()]);
    let words = match step {
        Step::Command(words) => words,
        Step::Transaction(steps) => {
            node.line(session, "multi");
            for step in steps {
                queue(node, session, step);
            }
            &exec
        }
        _ => return false,
    };
    let Some((reply, receipts)) = call(node, session, words) else { return false };
    let has_written = written != session.written;
    assert_eq!(receipts, Vec::from_iter(has_written.then_some(Some(reply))), "{step:?}");
    let mut args = ArgsQueue::default();
    args.push(words.iter().map(Vec::as_slice));
    let spec = resolve(commands::groups::table(), &args.args(0)).expect("the template is valid").spec;
    assert!(!has_written || *words == exec || leaves_receipt(spec), "{step:?}");
    has_written
}

#[test]
fn each_write_leaves_one_receipt_with_its_reply() {
    let (mut runner, count) =
        (TestRunner::new(Config { cases: 300, ..Config::with_source_file(file!()) }), Cell::new(0));
    let outcome = runner.run(&steps(), |steps| {
        check(&run_with(&steps, &mut BTreeSet::new(), |node, session, step| {
            count.update(|count| count + usize::from(check_step(node, session, step)));
        }))
    });
    outcome.unwrap_or_else(|failure| panic!("{failure}"));
    assert!(1_000 < count.get(), "only {} steps have written", count.get());
}

#[test]
fn the_receipt_of_a_blocked_pop_is_written_when_another_client_serves_it() {
    let (mut node, mut waiting, mut pushing) = (Node::new(), Node::connect(1), Node::connect(2));
    waiting.receipts = Some(Box::new(Receipts::new(CALL, node.journal.term(), Arc::default())));
    let (start, _blocked) = (node.journal.tail(), node.line(&mut waiting, "BLPOP list 0"));
    node.line(&mut pushing, "RPUSH list x");
    assert_eq!(receipts_since(&node, start), [Some(b"*2\r\n$4\r\nlist\r\n$1\r\nx\r\n".to_vec())]);
}

#[test]
fn a_receipt_lacks_a_large_reply_and_that_of_a_script_that_publishes() {
    let (mut node, mut session) = (Node::new(), Node::connect(1));
    node.share();
    node.line(&mut Node::connect(2), "SUBSCRIBE news");
    let large = "v".repeat(2 << 20);
    let mut receipts = |args: &[&str]| call(&mut node, &mut session, args).expect("it does not block").1;
    assert_eq!(receipts(&["SET", "key", &large]), [Some(b"+OK\r\n".to_vec())]);
    assert_eq!(receipts(&["GETSET", "key", &large]), [None]);
    assert_eq!(receipts(&["EVAL", "return redis.call('PUBLISH', 'news', 'text')", "0"]), [None]);
    check(&node).expect("a replay gives the same state");
}
