//! Scripts that lock the partitions of undeclared keys while they run.

use crate::harness::Node;
use base::PartitionId;
use commands::groups::table;
use engine::nested::{Inner, Observer};
use engine::run::{Engine, Ran, Retry, Scratch, resolve, run};
use std::cell::{Cell, RefCell};
use wire::args::ArgsQueue;

/// Increments its declared key `a`, and then `b`, which is in another partition.
const INCREMENTS: &str = "redis.call('incr', KEYS[1]) return redis.call('incr', 'b')";

/// The connection of a script.
struct Client<'n> {
    node: &'n Node,
    /// The number of locked partitions after each command of the script.
    lock_counts: RefCell<Vec<usize>>,
    /// What others do after each command.
    meanwhile: &'n dyn Fn(&Client<'_>),
    is_killed: Cell<bool>,
    is_monitored: Cell<bool>,
    scratch: RefCell<Scratch>,
}

impl Observer for Client<'_> {
    fn allows_second_attempt(&self) -> bool {
        !self.is_monitored.get()
    }

    fn holds_back(&self) -> bool {
        self.is_killed.get()
    }

    fn ran(&self, _inner: &Inner<'_>) {
        let keyspace = &self.node.keyspace;
        self.lock_counts.borrow_mut().push(keyspace.ids().filter(|id| keyspace.try_lock(*id).is_none()).count());
        (self.meanwhile)(self);
    }
}

impl<'n> Client<'n> {
    fn new(node: &'n Node) -> Client<'n> {
        let mut scratch = Scratch::default();
        scratch.may_yield = true;
        Client {
            node,
            lock_counts: RefCell::default(),
            meanwhile: &|_| {},
            is_killed: Cell::new(false),
            is_monitored: Cell::new(false),
            scratch: RefCell::new(scratch),
        }
    }

    /// Makes one attempt. Returns its reply, or `None` if the script must run again.
    fn attempt(&self, command: &str, script: &str) -> Option<String> {
        let mut queue = ArgsQueue::default();
        queue.push([command, script, "1", "a"].map(str::as_bytes));
        let Node { keyspace, journal, host, .. } = self.node;
        let engine = Engine { table: table(), keyspace, journal, host, observer: self };
        let (args, mut out, scratch) = (queue.args(0), Vec::new(), &mut *self.scratch.borrow_mut());
        let resolved = resolve(table(), &args).expect("a command");
        match run(engine, resolved, &mut Node::connect(1), args, &self.node.moment(), &mut out, scratch) {
            Ran::Done { .. } => Some(String::from_utf8(out).expect("text")),
            Ran::Retry(Retry::LockAll, state) if out.is_empty() => {
                scratch.resumed = state;
                None
            }
            _ => panic!("{script} has ended otherwise, with {out:?}"),
        }
    }
}

/// A node that knows `script`. An unknown one begins with all locks.
fn node_with(script: &str) -> Node {
    let mut node = Node::new();
    assert_ne!(node.keyspace.partition_of(b"a"), partition_of_b(&node));
    assert!(node.call(&mut Node::connect(1), &["script", "load", script]).reply.starts_with(b"$40"));
    node
}

fn partition_of_b(node: &Node) -> PartitionId {
    node.keyspace.partition_of(b"b")
}

fn values(node: &mut Node) -> String {
    String::from_utf8(node.line(&mut Node::connect(2), "mget a b").reply).expect("text")
}

const BOTH_ONCE: &str = "*2\r\n$1\r\n1\r\n$1\r\n1\r\n";

#[test]
fn a_script_locks_only_the_partitions_that_it_uses() {
    let mut node = node_with(INCREMENTS);
    let client = Client::new(&node);
    assert_eq!(client.attempt("eval", INCREMENTS).as_deref(), Some(":1\r\n"));
    assert_eq!(client.lock_counts.into_inner(), [1, 2]);
    assert_eq!(values(&mut node), BOTH_ONCE);
    assert_eq!(node.replayed().dump(), node.dump());
}

#[test]
fn a_script_whose_partition_is_in_use_leaves_no_trace_and_runs_again_with_all() {
    let caught = "redis.call('incr', KEYS[1]) pcall(redis.call, 'incr', 'b') return 1";
    let ignored = "redis.call('incr', KEYS[1]) redis.pcall('incr', 'b') return 1";
    let atomic = format!("#!lua flags=atomic\n{INCREMENTS}");
    for script in [INCREMENTS, caught, ignored, &atomic] {
        let mut node = node_with(script);
        let (client, before, tail) = (Client::new(&node), node.dump(), node.journal.tail());
        let held = node.keyspace.lock(partition_of_b(&node));
        assert_eq!(client.attempt("eval", script), None, "{script}");
        drop(held);
        assert_eq!((node.dump(), node.journal.tail()), (before, tail), "{script}");
        client.lock_counts.take();
        assert_eq!(client.attempt("eval", script).as_deref(), Some(":1\r\n"), "{script}");
        assert_eq!(client.lock_counts.into_inner(), [8, 8]);
        assert_eq!(values(&mut node), BOTH_ONCE, "{script}");
    }
}

#[test]
fn a_script_that_only_reads_runs_again_too() {
    let script = "redis.pcall('get', 'b') return 1";
    let node = node_with(script);
    let (client, held) = (Client::new(&node), node.keyspace.lock(partition_of_b(&node)));
    assert_eq!(client.attempt("eval_ro", script), None);
    drop(held);
    assert_eq!(client.attempt("eval_ro", script).as_deref(), Some(":1\r\n"));
}

#[test]
fn a_script_takes_all_locks_before_what_must_not_be_repeated() {
    let long_loop = "for i = 1, 1000000 do end";
    for step in ["redis.log(redis.LOG_DEBUG, 'once')", long_loop, "redis.call('dbsize')", "redis.call('sort', 'c')"] {
        let script = format!("{step} local key = KEYS[1] .. '' return redis.call('incr', key)");
        let node = node_with(&script);
        let client = Client::new(&node);
        assert_eq!(client.attempt("eval", &script).as_deref(), Some(":1\r\n"), "{step}");
        assert_eq!(client.lock_counts.borrow().last(), Some(&8), "{step}");
        let _held = node.keyspace.lock(partition_of_b(&node));
        assert_eq!(client.attempt("eval", &script), None, "{step}");
    }
}

#[test]
fn a_script_that_ends_with_its_message_to_the_log_runs_again() {
    let script = "redis.call('incr', KEYS[1] .. '') redis.log(redis.LOG_DEBUG, 'once') return 1";
    let node = node_with(script);
    let _held = node.keyspace.lock(partition_of_b(&node));
    assert_eq!(Client::new(&node).attempt("eval", script), None);
}

#[test]
fn a_script_takes_no_further_lock_after_others_have_changed_its_conditions() {
    let changes: [&dyn Fn(&Client<'_>); 5] = [
        &|client| client.node.clock.advance_ms(100),
        &|client| client.is_killed.set(true),
        &|client| client.is_monitored.set(true),
        &|client| client.node.keyspace.report_changes(true),
        &|client| client.node.listen("KEA"),
    ];
    for (index, meanwhile) in changes.into_iter().enumerate() {
        let node = node_with(INCREMENTS);
        let before = node.dump();
        assert_eq!(Client { meanwhile, ..Client::new(&node) }.attempt("eval", INCREMENTS), None, "change {index}");
        assert_eq!(node.dump(), before);
    }
}

#[test]
fn a_monitored_script_begins_with_all_locks() {
    let node = node_with(INCREMENTS);
    let client = Client { is_monitored: Cell::new(true), ..Client::new(&node) };
    assert!(client.attempt("eval", INCREMENTS).is_some());
    assert_eq!(client.lock_counts.into_inner(), [8, 8]);
}

#[test]
fn a_function_begins_with_all_locks_because_its_variables_cannot_be_undone() {
    let mut node = Node::new();
    let library = format!("#!lua name=l\nredis.register_function('f', function(KEYS) {INCREMENTS} end)");
    node.call(&mut Node::connect(1), &["function", "load", &library]);
    for _ in 0..2 {
        let client = Client::new(&node);
        assert!(client.attempt("fcall", "f").is_some());
        assert_eq!(client.lock_counts.into_inner(), [8, 8]);
    }
}
