//! Random commands on queues, compared with a plain list of jobs that is searched from the front.
//!
//! Between the commands time passes, bodies leave memory, checkpoints are written, segments are merged and the node is
//! opened anew. Every reply must be that of the list, which knows nothing of all this. Bodies are so long that a few fill a
//! block, and some are so long that they are strings of their own.
//!
//! Deliberately not here: checkpoints that are written while commands run (`fuzzy.rs`), and a journal that was cut off
//! (`crash.rs`). Both have steps with queues.

use crate::rig::{Rig, spill_at};
use crate::steps::{Step, take};
use journal::SyncMode;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};
use values::databases::bodies_db;

const LEASE_MS: i64 = 1_000;
const QUEUES: [&str; 2] = ["q", "r"];

/// What a client or the node does. Jobs are named by their place in the list.
#[derive(Clone, Debug)]
enum Act {
    Add { queue: usize, priority: u8, body_bytes: usize, delay_ms: Option<i64>, ttl_ms: Option<i64>, attempts: u64 },
    Get { queue: usize, count: usize, no_ack: bool },
    Ack(Vec<usize>),
    Nack(usize),
    Enqueue(usize),
    Delete(usize),
    Purge { queue: usize, priority: u8 },
    Drop(usize),
    Flush,
    Look { queue: usize, count: usize },
    Between(Step),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum State {
    Waiting,
    Delayed(i64),
    Leased(i64),
    Dead,
}

#[derive(Clone, Debug)]
struct Job {
    id: String,
    queue: usize,
    priority: u8,
    body: String,
    expires: Option<i64>,
    attempts_max: u64,
    attempts: u64,
    state: State,
}

/// The jobs, in the order in which they were added.
#[derive(Default)]
struct Model(Vec<Job>);

impl Model {
    fn pass(&mut self, now: i64) {
        self.0.retain(|job| job.expires.is_none_or(|at| now < at));
        for job in &mut self.0 {
            job.state = match job.state {
                State::Delayed(at) if at <= now => State::Waiting,
                State::Leased(until) if until <= now => job.failed(),
                state => state,
            };
        }
    }

    fn line(&self, queue: usize) -> Vec<usize> {
        let is_next = |index: &usize| self.0[*index].queue == queue && self.0[*index].state == State::Waiting;
        let mut line: Vec<usize> = (0..self.0.len()).filter(is_next).collect();
        line.sort_by_key(|index| u8::MAX - self.0[*index].priority);
        line
    }

    fn shown(&self, line: &[usize]) -> String {
        let mut reply = format!("*{}\r\n", line.len());
        for job in line.iter().map(|index| &self.0[*index]) {
            reply.push_str("*3\r\n");
            for text in [QUEUES[job.queue], &job.id, &job.body] {
                reply = reply + "$" + &text.len().to_string() + "\r\n" + text + "\r\n";
            }
        }
        reply
    }

    /// The jobs that an act names, without repetition.
    fn named(&self, places: &[usize]) -> Vec<usize> {
        let mut named: Vec<usize> = places.iter().filter(|_| !self.0.is_empty()).map(|at| at % self.0.len()).collect();
        named.sort_unstable();
        named.dedup();
        named
    }

    fn remove(&mut self, gone: &[usize]) {
        let mut at = 0..;
        self.0.retain(|_| !gone.contains(&at.next().expect("there are numbers enough")));
    }
}

impl Job {
    fn failed(&self) -> State {
        if self.attempts_max != 0 && self.attempts_max <= self.attempts { State::Dead } else { State::Waiting }
    }
}

fn ask(rig: &mut Rig, line: &str) -> String {
    let args: Vec<&str> = line.split(' ').collect();
    String::from_utf8(rig.connection.call(&args).reply).expect("text")
}

fn seconds(ms: i64) -> String {
    format!("{}.{:03}", ms / 1000, ms % 1000)
}

/// Runs a command and does the same to the model. Returns both replies.
fn run(rig: &mut Rig, model: &mut Model, act: &Act, number: usize) -> (String, String) {
    rig.node.expire_turn();
    let now = rig.node.moment().now.0;
    model.pass(now);
    let count = |count: usize| format!(":{count}\r\n");
    match act {
        Act::Add { queue, priority, body_bytes, delay_ms, ttl_ms, attempts } => {
            let body = format!("{number:->body_bytes$}");
            let mut line = format!("ADDJOB {} {body} 0 PRIORITY {priority} ATTEMPTS {attempts}", QUEUES[*queue]);
            for (option, ms) in [(" DELAY ", delay_ms), (" TTL ", ttl_ms)] {
                if let Some(ms) = ms {
                    line = line + option + &seconds(*ms);
                }
            }
            let reply = ask(rig, &line);
            let id = reply.split("\r\n").nth(1).expect("a bulk string").to_owned();
            let state = delay_ms.map_or(State::Waiting, |ms| State::Delayed(now + ms));
            let (expires, attempts_max) = (ttl_ms.map(|ms| now + ms), *attempts);
            model.0.push(Job {
                id,
                queue: *queue,
                priority: *priority,
                body,
                expires,
                attempts_max,
                attempts: 0,
                state,
            });
            (String::new(), String::new())
        }
        Act::Get { queue, count, no_ack } => {
            let option = if *no_ack { "NOACK " } else { "" };
            let line = format!("GETJOB NOHANG {option}COUNT {count} LEASE {} FROM {}", LEASE_MS / 1000, QUEUES[*queue]);
            let mut next = model.line(*queue);
            next.truncate(*count);
            let expected = if next.is_empty() { "*-1\r\n".to_owned() } else { model.shown(&next) };
            for index in &next {
                model.0[*index].attempts += 1;
                model.0[*index].state = State::Leased(now + LEASE_MS);
            }
            if *no_ack {
                model.remove(&next);
            }
            (ask(rig, &line), expected)
        }
        Act::Ack(places) => {
            let named = model.named(places);
            let ids: Vec<&str> = named.iter().map(|index| &*model.0[*index].id).collect();
            if ids.is_empty() {
                return Default::default();
            }
            let reply = ask(rig, &format!("ACKJOB {}", ids.join(" ")));
            model.remove(&named);
            (reply, count(named.len()))
        }
        Act::Nack(place) | Act::Enqueue(place) | Act::Delete(place) => {
            let Some(index) = model.named(&[*place]).pop() else { return Default::default() };
            let job = &mut model.0[index];
            let (name, id, before) = match act {
                Act::Nack(_) => ("NACK", job.id.clone(), job.state),
                Act::Enqueue(_) => ("ENQUEUE", job.id.clone(), job.state),
                _ => ("DELJOB", job.id.clone(), State::Waiting),
            };
            let changes = match act {
                Act::Nack(_) => matches!(before, State::Leased(_)),
                Act::Enqueue(_) => before != State::Waiting,
                _ => true,
            };
            match act {
                Act::Nack(_) if changes => job.state = job.failed(),
                Act::Enqueue(_) if changes => {
                    job.attempts = if before == State::Dead { 0 } else { job.attempts };
                    job.state = State::Waiting;
                }
                Act::Delete(_) => model.remove(&[index]),
                _ => {}
            }
            (ask(rig, &format!("{name} {id}")), count(usize::from(changes)))
        }
        Act::Purge { queue, priority } => {
            let is_gone =
                |job: &Job| (job.queue, job.priority) == (*queue, *priority) && !matches!(job.state, State::Leased(_));
            let gone: Vec<usize> = (0..model.0.len()).filter(|index| is_gone(&model.0[*index])).collect();
            model.remove(&gone);
            (ask(rig, &format!("QPURGE {} PRIORITY {priority}", QUEUES[*queue])), count(gone.len()))
        }
        Act::Drop(queue) => {
            model.0.retain(|job| job.queue != *queue);
            // A string in the place of a queue ends it, too.
            let replies = ["SET {} x", "DEL {}"].map(|line| ask(rig, &line.replace("{}", QUEUES[*queue])));
            (replies.concat(), "+OK\r\n:1\r\n".to_owned())
        }
        Act::Flush => {
            model.0.clear();
            (ask(rig, "FLUSHDB"), "+OK\r\n".to_owned())
        }
        Act::Look { queue, count } => {
            let mut next = model.line(*queue);
            next.truncate(*count);
            (ask(rig, &format!("QPEEK {} {count}", QUEUES[*queue])), model.shown(&next))
        }
        Act::Between(step) => {
            take(rig, step);
            Default::default()
        }
    }
}

fn acts() -> impl Strategy<Value = Vec<Act>> {
    let queue = || 0..QUEUES.len();
    let ms = || prop_oneof![8 => Just(None), 1 => (1i64..3_000).prop_map(Some)];
    let body_bytes = prop_oneof![2 => 1usize..40, 6 => 1_000usize..4_000, 1 => 4_000usize..9_000];
    let add = (queue(), 0u8..3, body_bytes, ms(), ms(), prop_oneof![3 => Just(0), 1 => 1u64..3]);
    let add = add.prop_map(|(queue, priority, body_bytes, delay_ms, ttl_ms, attempts)| Act::Add {
        queue,
        priority,
        body_bytes,
        delay_ms,
        ttl_ms,
        attempts,
    });
    let get = (queue(), 1usize..5, prop::bool::weighted(0.2));
    let step = prop_oneof![
        4 => Just(Step::Spill),
        2 => (1u64..2_000).prop_map(Step::Wait),
        1 => Just(Step::Merge),
        1 => Just(Step::Checkpoint),
        1 => Just(Step::Reopen),
    ];
    let act = prop_oneof![
        30 => add,
        12 => get.prop_map(|(queue, count, no_ack)| Act::Get { queue, count, no_ack }),
        6 => proptest::collection::vec(0usize..1_000, 1..6).prop_map(Act::Ack),
        3 => (0usize..1_000).prop_map(Act::Nack),
        2 => (0usize..1_000).prop_map(Act::Enqueue),
        2 => (0usize..1_000).prop_map(Act::Delete),
        1 => (queue(), 0u8..3).prop_map(|(queue, priority)| Act::Purge { queue, priority }),
        1 => queue().prop_map(Act::Drop),
        1 => Just(Act::Flush),
        4 => (queue(), 1usize..30).prop_map(|(queue, count)| Act::Look { queue, count }),
        9 => step.prop_map(Act::Between),
    ];
    proptest::collection::vec(act, 1..120)
}

/// Strings that hold bodies.
fn string_count(rig: &Rig) -> usize {
    let count = |id| rig.node.keyspace.lock(id).index(bodies_db(0)).len();
    rig.node.keyspace.ids().map(count).sum()
}

fn check(acts: &[Act], strings_seen: &std::cell::Cell<usize>) -> Result<(), TestCaseError> {
    let (mut rig, mut model) = (Rig::new(SyncMode::Os), Model::default());
    for (number, act) in acts.iter().enumerate() {
        let (reply, expected) = run(&mut rig, &mut model, act, number);
        prop_assert!(reply == expected, "act {number}, {act:?}\nreplied  {reply:.300}\nexpected {expected:.300}");
        strings_seen.set(strings_seen.get().max(string_count(&rig)));
    }
    // Another node makes the same of the journal.
    let live = rig.dump();
    take(&mut rig, &Step::Reopen);
    prop_assert!(rig.dump() == live, "{}", crate::history::first_difference(&live, &rig.dump()));
    for queue in 0..QUEUES.len() {
        let (reply, expected) = run(&mut rig, &mut model, &Act::Look { queue, count: 1_000 }, 0);
        prop_assert!(reply == expected, "in the end: replied  {reply:.300}\nexpected {expected:.300}");
    }
    while !model.0.is_empty() {
        let places = (0..model.0.len()).collect();
        let (reply, expected) = run(&mut rig, &mut model, &Act::Ack(places), 0);
        prop_assert_eq!(reply, expected);
    }
    prop_assert_eq!(string_count(&rig), 0, "a string goes with its last job");
    Ok(())
}

#[test]
fn a_queue_whose_bodies_come_and_go_answers_like_a_plain_list() {
    let strings_seen = std::cell::Cell::new(0);
    let config = Config { cases: 1_500, failure_persistence: None, ..Config::default() };
    let outcome = TestRunner::new(config).run(&acts(), |acts| check(&acts, &strings_seen));
    outcome.unwrap_or_else(|failure| panic!("{failure}"));
    assert!(5 < strings_seen.get(), "bodies were moved into strings");
}

#[test]
fn a_dead_job_moves_to_the_queue_that_it_names_unless_that_refuses() {
    let mut rig = Rig::new(SyncMode::Os);
    let long = "x".repeat(5_000);
    for body in ["one", &long, "two"] {
        ask(&mut rig, &format!("ADDJOB q {body} 0 ATTEMPTS 1 DEADTO dead"));
        ask(&mut rig, "GETJOB LEASE 1 FROM q");
        rig.spill();
        rig.clock.advance_ms(1_000);
        rig.node.expire_turn();
        ask(&mut rig, if body == "one" { "QSET dead TTL 9" } else { "QSET dead MAXLEN 2" });
    }
    let shown = ask(&mut rig, "QPEEK dead 9");
    assert!(shown.starts_with("*2\r\n") && shown.contains("\r\none\r\n") && shown.contains(&long), "{shown:.200}");
    let left = ask(&mut rig, "JSCAN 0 QUEUE q STATE dead REPLY all");
    assert!(left.contains("the worker did not answer in time (not moved to dead: it is full)"), "{left}");
    let live = rig.dump();
    take(&mut rig, &Step::Reopen);
    assert_eq!(rig.dump(), live);
}

#[test]
fn a_queue_that_was_larger_than_memory_is_opened_within_the_limit() {
    const LIMIT_BYTES: u64 = 1 << 20;
    let (mut rig, count) = (Rig::new(SyncMode::Os), 30_000);
    rig.node.set_memory_limit(spill_at(LIMIT_BYTES));
    for number in 0..count {
        ask(&mut rig, &format!("ADDJOB q {number:0>250} 0"));
        if number % 1_000 == 0 {
            rig.node.memory_turn();
        }
    }
    let (clock, disk) = (std::sync::Arc::clone(&rig.clock), rig.close());
    let opened = Rig::open_limited(&disk, SyncMode::Os, clock, spill_at(LIMIT_BYTES));
    let mut rig = opened.expect("nothing was damaged");
    // Memory is weighed after each MiB of the journal.
    let used_bytes = rig.node.measure_memory();
    assert!(used_bytes < 3 * LIMIT_BYTES, "{used_bytes} bytes are in memory");
    for first in (0..count).step_by(1_000) {
        let jobs = ask(&mut rig, "GETJOB COUNT 1000 FROM q");
        let bodies: Vec<usize> = jobs.split("\r\n").filter(|line| line.len() == 250).flat_map(str::parse).collect();
        assert!(bodies.iter().copied().eq(first..first + 1_000), "jobs leave in order");
    }
}

#[test]
fn a_worker_waits_for_the_job_to_be_safe_and_not_for_its_lease() {
    let mut rig = Rig::new(SyncMode::Always);
    let mut is_settled = |line: &str| {
        let args: Vec<&str> = line.split(' ').collect();
        let revealed = rig.connection.call(&args).revealed;
        let was_settled = rig.node.is_settled(revealed);
        (was_settled, rig.node.journal.sync().is_ok_and(|()| rig.node.is_settled(revealed)))
    };
    for _ in 0..6 {
        assert_eq!(is_settled("ADDJOB q body 0"), (false, true));
    }
    assert_eq!(is_settled("ADDJOB once body 0 RETRY 0"), (false, true));
    assert_eq!(is_settled("GETJOB COUNT 2 FROM q"), (true, true));
    // Such a job must not be given out again, and counters must not go back.
    assert_eq!(is_settled("GETJOB NOACK FROM q"), (false, true));
    assert_eq!(is_settled("GETJOB FROM once"), (false, true));
    assert_eq!(is_settled("GETJOB WITHCOUNTERS FROM q"), (false, true));
    // In a transaction, the reply shows more than the job.
    ask(&mut rig, "MULTI");
    ask(&mut rig, "GETJOB FROM q");
    let revealed = rig.connection.call(&["EXEC"]).revealed;
    assert!(!rig.node.is_settled(revealed));
    // What has just been added is not safe yet.
    rig.node.journal.sync().expect("the disk syncs");
    ask(&mut rig, "ADDJOB new body 0");
    let revealed = rig.connection.call(&["GETJOB", "FROM", "new"]).revealed;
    assert!(!rig.node.is_settled(revealed));
}
