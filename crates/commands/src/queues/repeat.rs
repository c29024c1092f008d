//! QREPEAT: jobs that the clock adds.

use super::ROW;
use super::add::Options;
use base::TimeMs;
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::refuse;
use engine::spec::{Arity, Flags, Keys, Spec};
use engine::touches::{KeyUse, Touches};
use values::queue::{JobOptions, Repeat, next_run};

/// Options with an operand.
const OPTIONS: &[(&str, u8)] = &[
    ("CRON", 1),
    ("ZONE", 1),
    ("RETRY", 1),
    ("TTL", 1),
    ("PRIORITY", 1),
    ("KEY", 1),
    ("ATTEMPTS", 1),
    ("BACKOFF", 1),
    ("RESULT", 1),
];

/// A checkpoint writes all of them at once.
const REPEATS_MAX: usize = 1_000;
const REPEAT_BYTES_MAX: usize = 4 << 10;

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[Spec {
    name: "qrepeat",
    // The listing shows the bodies of the jobs.
    touches: Touches::varying(|args| if args.count() == 2 { KeyUse::RO_ACCESS } else { KeyUse::RW_INSERT }),
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::MOVABLEKEYS),
    keys: Keys::OneAndBehind { words: &["DEADTO"], from: 4, options: OPTIONS },
    complexity: "O(N) to list N repeated jobs, else O(log(N))",
    summary: "Schedules a recurring (cron) job and returns its next run time. Without a name, lists the recurring jobs.",
    syntax: "queue [name <OFF | job CRON line [ZONE zone] [RETRY seconds] [TTL seconds] [PRIORITY priority] [KEY key] \
             [ATTEMPTS count] [BACKOFF seconds [max-seconds]] [DEADTO dead-queue] [RESULT seconds]>]",
    handler: repeat,
    ..ROW
}];

fn repeat(call: &mut Call<'_>) -> Result<Flow, Error> {
    match call.arg_count() {
        2 => list(call),
        4 if call.is_word(3, "OFF") => stop(call),
        6.. if call.is_word(4, "CRON") => start(call),
        _ => Err(Error::Syntax),
    }
}

fn list(call: &mut Call<'_>) -> Result<Flow, Error> {
    let Some(queue) = call.tx.queue(call.arg(1))? else {
        call.reply.array(0);
        return Ok(Flow::Done);
    };
    call.reply.array(queue.repeats().len());
    for (name, repeat) in queue.repeats() {
        let texts = [("name", name), ("cron", &repeat.line), ("zone", &repeat.zone), ("job", &repeat.body)];
        call.reply.map(texts.len() + 1);
        for (name, text) in texts {
            call.reply.bulk(name.as_bytes());
            call.reply.bulk(text);
        }
        call.reply.bulk(b"next");
        call.reply.integer(repeat.next.0);
    }
    Ok(Flow::Done)
}

fn stop(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, name) = (call.arg(1), call.arg(2));
    let is_there = call.tx.queue(key)?.is_some_and(|queue| queue.repeats().any(|(one, _)| one == name));
    if is_there {
        call.tx.queue_repeat(key, name, None);
    }
    call.reply.integer(i64::from(is_there));
    Ok(Flow::Done)
}

fn start(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, name, body, line) = (call.arg(1), call.arg(2), call.arg(3), call.arg(5));
    let has_zone = 7 < call.arg_count() && call.is_word(6, "ZONE");
    let zone = if has_zone { call.arg(7) } else { b"UTC" };
    let options = Options::parse(call, if has_zone { 8 } else { 6 })?;
    if options.properties.is_some() {
        return Err(Error::text("ERR a repeated job has no PROPERTIES"));
    }
    if !options.is_for_repeats() {
        return Err(refuse!("ERR a repeated job has no DELAY, AT, MAXLEN, REPLACE, RUNNING or FOR"));
    }
    let next =
        next_run(line, zone, call.now()).map_err(|reason| refuse!("ERR the clock cannot follow this: {reason}"))?;
    let next = next.ok_or(Error::text("ERR there is no such day"))?;
    let mut encoded = Vec::new();
    let ttl = options.ttl_ms.filter(|ms| *ms != 0).map(|ms| TimeMs(ms as i64));
    JobOptions { expires: ttl, ..options.per_job }.encode(&mut encoded);
    let repeat = Repeat {
        next,
        line: line.into(),
        zone: zone.into(),
        priority: options.priority,
        options: encoded.into(),
        body: body.into(),
    };
    if REPEAT_BYTES_MAX < name.len() + line.len() + zone.len() + repeat.options.len() + body.len() {
        return Err(refuse!("ERR a repeated job may have at most {REPEAT_BYTES_MAX} bytes"));
    }
    let is_full = call.tx.queue(key)?.is_some_and(|queue| REPEATS_MAX <= queue.repeats().len());
    if is_full {
        return Err(refuse!(Size: "ERR a queue may have at most {REPEATS_MAX} repeated jobs"));
    }
    call.tx.queue_repeat(key, name, Some(&repeat));
    call.reply.integer(next.0);
    Ok(Flow::Done)
}
