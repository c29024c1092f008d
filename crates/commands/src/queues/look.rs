//! Looking at queues and jobs, and waiting for a job's result.

use super::manage::pause_name;
use super::{BAD_ID, ROW, options};
use crate::keys::scan::{Among, cursor, scan_keys};
use base::TimeMs;
use base::number::parse_u64;
use engine::acl::ReadableKeys;
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::route::{Cursor, Dispatch, Route};
use engine::spec::{Arity, Flags, Keys, Scope, Share, Spec};
use engine::touches::{KeyUse, Touches};
use engine::waiting::Wait;
use keyspace::index::entry::Stored;
use keyspace::partition::waiting::WakeWhen;
use keyspace::{Kind, Value};
use values::queue::{Job, JobNumber, JobState, Outcome, Queue, parse_id};
use wire::reply::Reply;

const READ: Spec = Spec { flags: Flags::READONLY.and(Flags::FAST), complexity: "O(1)", ..ROW };
const READ_ID: Spec = Spec {
    touches: Touches::keys(&[KeyUse::RO_ACCESS]),
    flags: Flags::READONLY.and(Flags::MOVABLEKEYS),
    keys: Keys::InIds,
    syntax: "id",
    ..READ
};

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "awaitjob",
        flags: Flags::READONLY.and(Flags::BLOCKING).and(Flags::MOVABLEKEYS),
        summary: "Blocks until a job has finished; returns its outcome, and its result if results are kept.",
        syntax: "id [TIMEOUT timeout]",
        handler: await_end,
        ..READ_ID
    },
    Spec {
        name: "jscan",
        arity: Arity::AtLeast(4),
        flags: Flags::READONLY.and(Flags::MOVABLEKEYS),
        keys: Keys::After {
            word: "QUEUE",
            share: Share::One,
            from: 2,
            options: &[("COUNT", 1), ("STATE", 1), ("REPLY", 1)],
        },
        complexity: "O(N) for N jobs looked at",
        summary: "Iterates over the jobs of a queue, in any state.",
        syntax: "cursor [COUNT count] [BUSYLOOP] QUEUE queue [STATE state [STATE state ...]] [REPLY <all | id | options | own>]",
        handler: scan,
        ..READ
    },
    Spec {
        name: "qlen",
        arity: Arity::Exactly(2),
        summary: "Returns the number of queued jobs.",
        syntax: "queue",
        handler: length,
        ..READ
    },
    Spec {
        name: "qscan",
        arity: Arity::AtLeast(1),
        flags: Flags::READONLY,
        keys: Keys::None,
        scope: Scope::Each,
        complexity: "O(COUNT) for each call, O(N) for a walk over N queues",
        summary: "Iterates over the names of the queues that the user may read.",
        syntax: "[cursor] [COUNT count] [BUSYLOOP] [MINLEN length] [MAXLEN length]",
        handler: scan_queues,
        route: Route::dispatch(Dispatch::Cursor(Cursor {
            is_optional: true,
            until_done: Some("BUSYLOOP"),
            ..Cursor::at(1)
        })),
        ..READ
    },
    Spec {
        name: "qstat",
        arity: Arity::Between(2, 3),
        complexity: "O(1), or O(N) with OPTIONS for N cron jobs",
        summary: "Returns the statistics of a queue. OPTIONS adds its settings and cron jobs.",
        syntax: "queue [OPTIONS]",
        handler: statistics,
        ..READ
    },
    Spec {
        name: "show",
        arity: Arity::Exactly(2),
        summary: "Returns a job and its metadata.",
        handler: show,
        ..READ_ID
    },
];

fn length(call: &mut Call<'_>) -> Result<Flow, Error> {
    let count = call.tx.queue(call.arg(1))?.map_or(0, Queue::len);
    call.reply.count(count);
    Ok(Flow::Done)
}

fn seconds_since(at: TimeMs, now: TimeMs) -> i64 {
    (now.0 - at.0).max(0) / 1000
}

fn statistics(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, now) = (call.arg(1), call.now());
    let has_options = call.arg_count() == 3;
    if has_options && !call.is_word(2, "OPTIONS") {
        return Err(Error::Syntax);
    }
    let blocked = call.tx.waiter_count(key);
    // A key that workers wait for is a queue without jobs.
    let empty = Queue::default();
    let Some(queue) = call.tx.queue(key)?.or((blocked != 0).then_some(&empty)) else {
        call.reply.null();
        return Ok(Flow::Done);
    };
    let counters = queue.counters();
    let numbers = [
        ("len", queue.len() as i64),
        ("leased", queue.leased_count() as i64),
        ("delayed", queue.delayed_count() as i64),
        ("dead", queue.dead_count() as i64),
        ("age", queue.oldest().map_or(0, |at| seconds_since(at, now))),
        ("blocked", blocked as i64),
        ("jobs-in", counters.added as i64),
        ("jobs-out", counters.delivered as i64),
        ("jobs-done", counters.acknowledged as i64),
        ("jobs-died", counters.buried as i64),
    ];
    call.reply.map(2 + numbers.len() + usize::from(has_options));
    call.reply.bulk(b"name");
    call.reply.bulk(key);
    for (name, number) in numbers {
        call.reply.bulk(name.as_bytes());
        call.reply.integer(number);
    }
    call.reply.bulk(b"pause");
    call.reply.bulk(pause_name(queue.settings()));
    if has_options {
        call.reply.bulk(b"options");
        options::write_of_queue(&mut call.reply, queue);
    }
    Ok(Flow::Done)
}

fn state_name(state: JobState) -> &'static str {
    match state {
        JobState::Waiting => "queued",
        JobState::Delayed(_) => "delayed",
        JobState::Leased(_) => "active",
        JobState::Dead(_) | JobState::Leaving(_) => "dead",
    }
}

/// What a reply says about each job.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Detail {
    Id,
    All,
    /// As `All`, with the options that apply to it, in whole seconds.
    Options,
    /// As `Options`, with the exact options that it does not inherit from its queue.
    Own,
}

/// The options that apply to a job, whether they are its own or its queue's. 0 means none.
fn effective_options(queue: &Queue, job: &Job<'_>) -> [(&'static str, i64); 7] {
    let (own, settings) = (&job.options, queue.settings());
    let (backoff_ms, backoff_max_ms) = own.backoff_ms.unwrap_or((settings.backoff_ms, settings.backoff_max_ms));
    [
        ("at", if let JobState::Delayed(at) = job.state { at.0 } else { 0 }),
        ("expires", own.expires.map_or(0, |at| at.0)),
        ("max-attempts", own.attempts_max.unwrap_or(settings.attempts_max) as i64),
        ("backoff", (backoff_ms / 1000) as i64),
        ("max-backoff", (backoff_max_ms / 1000) as i64),
        ("result", (own.result_ms.unwrap_or(settings.result_ms) / 1000) as i64),
        ("has-properties", own.headers.is_some().into()),
    ]
}

fn write_job(
    reply: &mut Reply<'_>,
    key: &[u8],
    (queue, job): (&Queue, &Job<'_>),
    body: &[u8],
    detail: Detail,
    now: TimeMs,
) {
    let until = |at: Option<TimeMs>| at.map_or(-1, |at| (at.0 - now.0).max(0));
    let turn = match job.state {
        JobState::Delayed(at) => Some(at),
        JobState::Leased(until) => until,
        JobState::Waiting | JobState::Dead(_) | JobState::Leaving(_) => None,
    };
    let (worker, error) = job.record.map_or_else(Default::default, |record| (&*record.worker, &*record.error));
    let texts: [(&str, &[u8]); 7] = [
        ("id", &job.number.id(key)),
        ("key", job.options.key.unwrap_or_default()),
        ("queue", key),
        ("state", state_name(job.state).as_bytes()),
        ("worker", super::amqp::without_connection(worker)),
        ("error", error),
        ("body", body),
    ];
    let numbers = [
        ("priority", i64::from(job.priority)),
        ("ctime", job.added_at.0),
        ("ttl", job.options.expires.map_or(-1, |at| (at.0 - now.0).max(0) / 1000)),
        ("retry", (job.options.retry_ms.unwrap_or(queue.settings().retry_ms) / 1000) as i64),
        ("nacks", job.nacks() as i64),
        ("attempts", job.attempts() as i64),
        ("next-requeue-within", until(turn)),
    ];
    let options = matches!(detail, Detail::Options | Detail::Own).then(|| effective_options(queue, job));
    let dead_to = options.map(|_| ("deadto", queue.dead_to(job)));
    let flags = (detail == Detail::Own).then(|| {
        let holder = job.options.key.and_then(|name| queue.holder(name, now));
        let is_moving = matches!(job.state, JobState::Leaving(_));
        [("holds-key", i64::from(holder == Some(job.number))), ("moving", is_moving.into())]
    });
    let more_count = options.map_or(0, |options| options.len() + 1) + flags.map_or(0, |flags| flags.len() + 1);
    reply.map(texts.len() + numbers.len() + more_count);
    for (name, number) in numbers.into_iter().chain(options.into_iter().flatten()).chain(flags.into_iter().flatten()) {
        reply.bulk(name.as_bytes());
        reply.integer(number);
    }
    for (name, text) in texts.into_iter().chain(dead_to) {
        reply.bulk(name.as_bytes());
        reply.bulk(text);
    }
    if detail == Detail::Own {
        reply.bulk(b"own");
        options::write_of_job(reply, &job.options);
    }
}

fn show(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (number, key) = parse_id(call.arg(1)).ok_or(BAD_ID)?;
    let now = call.now();
    let found = call.tx.queue_with_bodies(key, &[number])?;
    match found.and_then(|(queue, bodies)| Some((queue, queue.job(number)?, bodies))) {
        Some((queue, job, bodies)) => write_job(&mut call.reply, key, (queue, &job), bodies.of(&job), Detail::All, now),
        None => call.reply.null(),
    }
    Ok(Flow::Done)
}

/// Jobs or keys that are looked at unless COUNT is given.
const COUNT_DEFAULT: usize = 100;

/// The options of JSCAN.
struct Scan<'a> {
    key: &'a [u8],
    after: Option<(u8, JobNumber)>,
    count: usize,
    states: Vec<&'a [u8]>,
    detail: Detail,
}

/// A cursor is the priority and the number of the last job looked at; 0 is the beginning and the end.
fn parse_cursor(text: &[u8]) -> Result<Option<(u8, JobNumber)>, Error> {
    const INVALID: Error = Error::text("ERR invalid cursor");
    if text == b"0" {
        return Ok(None);
    }
    let dash = text.iter().position(|byte| *byte == b'-').ok_or(INVALID)?;
    let priority = parse_u64(&text[..dash]).and_then(|priority| u8::try_from(priority).ok()).ok_or(INVALID)?;
    Ok(Some((priority, JobNumber(parse_u64(&text[dash + 1..]).ok_or(INVALID)?))))
}

impl<'a> Scan<'a> {
    fn parse(call: &Call<'a>) -> Result<Scan<'a>, Error> {
        let after = parse_cursor(call.arg(1))?;
        let mut scan = Scan { key: b"", after, count: COUNT_DEFAULT, states: Vec::new(), detail: Detail::Id };
        let (mut at, mut has_queue) = (2, false);
        while at < call.arg_count() {
            if call.is_word(at, "BUSYLOOP") {
                scan.count = usize::MAX;
                at += 1;
                continue;
            } else if call.arg_count() == at + 1 {
                return Err(Error::Syntax);
            } else if call.is_word(at, "QUEUE") && !has_queue {
                (scan.key, has_queue) = (call.arg(at + 1), true);
            } else if call.is_word(at, "COUNT") {
                scan.count = usize::try_from(call.count_of(at + 1, "COUNT")?.max(1)).unwrap_or(usize::MAX);
            } else if call.is_word(at, "STATE") {
                scan.states.push(call.arg(at + 1));
            } else if call.is_word(at, "REPLY") {
                let details =
                    [("ID", Detail::Id), ("ALL", Detail::All), ("OPTIONS", Detail::Options), ("OWN", Detail::Own)];
                scan.detail = details.iter().find(|(word, _)| call.is_word(at + 1, word)).ok_or(Error::Syntax)?.1;
            } else {
                return Err(Error::Syntax);
            }
            at += 2;
        }
        if has_queue { Ok(scan) } else { Err(Error::text("ERR JSCAN needs QUEUE and the name of a queue")) }
    }

    fn wants(&self, state: JobState) -> bool {
        let name = state_name(state).as_bytes();
        self.states.is_empty() || self.states.iter().any(|wanted| wanted.eq_ignore_ascii_case(name))
    }
}

fn scan(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (scan, now) = (Scan::parse(call)?, call.now());
    let key = scan.key;
    let (mut jobs, mut last) = (Vec::new(), None);
    if let Some(queue) = call.tx.queue(key)? {
        let mut seen = 0;
        for job in queue.jobs(scan.after) {
            seen += 1;
            if scan.wants(job.state) {
                jobs.push(job.number);
            }
            if seen == scan.count {
                last = Some((job.priority, job.number.0));
                break;
            }
        }
    }
    let with_bodies = if scan.detail == Detail::Id { None } else { call.tx.queue_with_bodies(key, &jobs)? };
    call.reply.array(2);
    match last {
        Some((priority, number)) => call.reply.bulk(format!("{priority}-{number}").as_bytes()),
        None => call.reply.bulk(b"0"),
    }
    call.reply.array(jobs.len());
    let Some((queue, bodies)) = with_bodies else {
        for number in jobs {
            call.reply.bulk(&number.id(key));
        }
        return Ok(Flow::Done);
    };
    for job in jobs.iter().filter_map(|number| queue.job(*number)) {
        // Formatting millions of jobs for a refused reply would take seconds.
        if call.reply.is_refused() {
            break;
        }
        write_job(&mut call.reply, key, (queue, &job), bodies.of(&job), scan.detail, now);
    }
    Ok(Flow::Done)
}

fn scan_queues(call: &mut Call<'_>) -> Result<Flow, Error> {
    let has_cursor = call.args.nth(1).is_some_and(|word| parse_u64(word).is_some());
    let cursor = if has_cursor { cursor(call, 1)? } else { 0 };
    let (mut count, mut lengths) = (COUNT_DEFAULT, 0..=u64::MAX);
    let mut at = 1 + usize::from(has_cursor);
    while at < call.arg_count() {
        if call.is_word(at, "BUSYLOOP") {
            count = usize::MAX;
            at += 1;
            continue;
        } else if call.arg_count() == at + 1 {
            return Err(Error::Syntax);
        } else if call.is_word(at, "COUNT") {
            count = usize::try_from(call.count_of(at + 1, "COUNT")?.max(1)).unwrap_or(usize::MAX);
        } else if call.is_word(at, "MINLEN") {
            lengths = call.count_of(at + 1, "MINLEN")?..=*lengths.end();
        } else if call.is_word(at, "MAXLEN") {
            lengths = *lengths.start()..=call.count_of(at + 1, "MAXLEN")?;
        } else {
            return Err(Error::Syntax);
        }
        at += 2;
    }
    let readable = ReadableKeys::of_call(call);
    scan_keys(call, cursor, Among::Queues, count, |entry| match entry.stored() {
        Stored::Boxed(Value::Queue(queue)) => lengths.contains(&(queue.len() as u64)) && readable.contains(entry.key()),
        _ => false,
    })?;
    Ok(Flow::Done)
}

fn await_end(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (number, key) = parse_id(call.arg(1)).ok_or(BAD_ID)?;
    let timeout_ms = match call.arg_count() {
        2 => 0,
        4 if call.is_word(2, "TIMEOUT") => call.block_ms(3)?,
        _ => return Err(Error::Syntax),
    };
    let now = call.now();
    let queue = call.tx.queue(key)?;
    if let Some(result) = queue.and_then(|queue| queue.result(number, now)) {
        call.reply.array(2);
        call.reply.bulk(if result.outcome == Outcome::Done { b"done" } else { b"deleted" });
        call.reply.bulk(&result.bytes);
        return Ok(Flow::Done);
    }
    if queue.and_then(|queue| queue.job(number)).is_none() {
        call.reply.null_array();
        return Ok(Flow::Done);
    }
    let wanted = WakeWhen { without_job: Some(number), ..WakeWhen::has(Kind::Queue) };
    let wait = Wait { wanted, timeout_ms, replaced: &[] };
    Ok(call.wait_for_names(std::iter::once(key.to_vec()), &wait))
}
