//! The HUSTMQ command: the operations of hustmq's clients, on queues and on streams that are read by index.
//!
//! ```text
//! HTTP  /hustmq/put?queue=q&item=i&priori=2  ─►  HUSTMQ PUT q 2 i  ─►  [status, body, header]
//! ```
//!
//! `put` makes a queue. Its jobs are those of ADDJOB. `pub` makes a stream; a reader asks it for one message after the other
//! by an index, which counts up to [`INDEXES`] and then from 0 again. The entry with the number N has the id N-0 and the
//! index N modulo [`INDEXES`].
//!
//! A stream has no settings. So `lock` and `max` of one are the position of a consumer group named [`SETTINGS`], from which
//! nobody reads: `max`-`lock`. The time of the last `pub` is the time at which its consumer [`PUBLISHER`] was seen.
//!
//! Deliberately not here: names, parameters and JSON, which belong to the HTTP API.
//!
//! Invariant: every reply except errors begins with the status that hustmq would have sent.
//!
//! Source: hustmq's published API.

use super::take::leasable_count;
use super::{OVERDUE_MAX, ROW, is_current};
use base::TimeMs;
use base::number::{parse_i64, parse_u64};
use engine::call::{Call, Flow};
use engine::error::{Error, Limit};
use engine::help::{HELP, help};
use engine::host::JobEvent;
use engine::spec::{Arity, Flags, Keys, Scope, Spec};
use engine::touches::{KeyUse, Touches};
use engine::waiting::Wait;
use keyspace::partition::waiting::WakeWhen;
use keyspace::{Kind, Stop};
use values::effect::queue::RemovalReason;
use values::effect::stream::ConsumerName;
use values::queue::{Job, JobNumber, JobOptions, JobState, NewJob, Settings};
use values::stream::{Progress, Stream, StreamEntry, StreamId};

/// Indexes of messages begin anew after so many.
const INDEXES: u64 = 11_000_000;
/// Jobs that a queue takes unless `max` says less.
const LENGTH_MAX: u64 = 5_000_000;
/// Time after which a message that nobody acknowledged is given out again.
const RETRY_MS: u64 = 300_000;
const PRIORITY_MAX: u64 = 2;
/// Fields of a message in a stream.
const BODY: &[u8] = b"body";
/// The group that has a stream's settings.
const SETTINGS: &[u8] = b"hustmq";
/// The consumer of that group that records the time of the last message.
const PUBLISHER: &[u8] = b"publisher";
const EXPIRES: &[u8] = b"expires";

const DONE: u64 = 200;
const REFUSED: u64 = 400;
/// The queue is locked or full, or a stream does not have the index.
const UNAVAILABLE: u64 = 401;
const ABSENT: u64 = 404;
/// There is no such queue, or it is of the other kind.
const NO_QUEUE: u64 = 412;

const WRITE: Spec = Spec {
    arity: Arity::Exactly(4),
    flags: Flags::WRITE,
    keys: Keys::Range { first: 2, last: 2, step: 1 },
    since: "larder 0.1",
    touches: Touches::keys(&[KeyUse::RW_UPDATE]),
    handler: help,
    ..ROW
};

const READ: Spec = Spec { flags: Flags::READONLY, touches: Touches::keys(&[KeyUse::RO_ACCESS]), ..WRITE };

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[Spec {
    name: "hustmq",
    flags: Flags::NONE,
    keys: Keys::None,
    scope: Scope::Nothing,
    summary: "Runs the operations of hustmq's HTTP API.",
    touches: Touches::BY_FLAGS,
    handler: help,
    subcommands: &[
        Spec {
            name: "ack",
            arity: Arity::Exactly(4),
            summary: "Acknowledges a message by its token.",
            syntax: "queue token",
            handler: |call| answer(call, acknowledge),
            ..WRITE
        },
        Spec {
            name: "get",
            arity: Arity::Exactly(5),
            summary: "Delivers the next message to a worker. With 1, it needs no acknowledgement.",
            syntax: "queue worker <0 | 1>",
            handler: |call| answer(call, get),
            touches: Touches::keys(&[KeyUse::RW_ACCESS_UPDATE]),
            ..WRITE
        },
        HELP,
        Spec {
            name: "pub",
            arity: Arity::Exactly(6),
            flags: Flags::WRITE.and(Flags::DENYOOM),
            summary: "Adds a message to a stream, at an index if that is not -1.",
            syntax: "queue index seconds message",
            handler: |call| answer(call, publish),
            ..WRITE
        },
        Spec {
            name: "purge",
            summary: "Removes the waiting messages of a priority, and an empty queue.",
            syntax: "queue priority",
            handler: |call| answer(call, purge),
            ..WRITE
        },
        Spec {
            name: "put",
            arity: Arity::Exactly(5),
            flags: Flags::WRITE.and(Flags::DENYOOM),
            summary: "Adds a message to a queue, creating the queue if needed.",
            syntax: "queue priority message",
            handler: |call| answer(call, put),
            ..WRITE
        },
        Spec {
            name: "set",
            arity: Arity::Exactly(5),
            summary: "Sets the acknowledgement timeout or the maximum length of a queue, or whether it refuses messages.",
            syntax: "queue <TIMEOUT minutes | MAX count | LOCK lock>",
            handler: |call| answer(call, set),
            ..WRITE
        },
        Spec {
            name: "stat",
            arity: Arity::Exactly(3),
            summary: "Returns the statistics of a queue or a stream: ready by priority, unacked, max, lock, type, timeout, si, ci, tm.",
            syntax: "queue",
            handler: statistics,
            ..READ
        },
        Spec {
            name: "sub",
            summary: "Returns the message of a stream at an index.",
            syntax: "queue index",
            handler: |call| answer(call, subscribe),
            ..READ
        },
        Spec {
            name: "wait",
            arity: Arity::Exactly(5),
            flags: Flags::READONLY.and(Flags::BLOCKING),
            summary: "Blocks until a queue has messages (index -1), or a stream reaches an index.",
            syntax: "queue index timeout",
            handler: wait,
            ..READ
        },
    ],
    ..WRITE
}];

/// A reply beside its status: the body, and the text of a header.
type Answered = Result<(Option<Vec<u8>>, Option<String>), u64>;

/// Runs an operation and writes `[status, body, header]`.
fn answer(call: &mut Call<'_>, run: fn(&mut Call<'_>) -> Result<Answered, Error>) -> Result<Flow, Error> {
    let (status, (body, header)) = match run(call) {
        Ok(Ok(answered)) => (DONE, answered),
        Ok(Err(status)) => (status, (None, None)),
        Err(Error::WrongType) => (NO_QUEUE, (None, None)),
        Err(error) => return Err(error),
    };
    // A stream says which indexes it has, whatever the status.
    let header =
        if status == UNAVAILABLE && call.args.at(1).eq_ignore_ascii_case(b"sub") { window(call)? } else { header };
    call.reply.array(3);
    call.reply.integer(status as i64);
    match body {
        Some(body) => call.reply.bulk(&body),
        None => call.reply.null(),
    }
    match header {
        Some(header) => call.reply.bulk(header.as_bytes()),
        None => call.reply.null(),
    }
    Ok(Flow::Done)
}

const NOTHING: Answered = Ok((None, None));

/// What a queue of hustmq begins with. It stays when it is empty, because it has settings.
fn new_settings() -> Settings {
    Settings { retry_ms: RETRY_MS, length_max: LENGTH_MAX, is_late_first: 1, ..Settings::default() }
}

fn put(call: &mut Call<'_>) -> Result<Answered, Error> {
    let (key, body, now) = (call.arg(2), call.arg(4), call.now());
    let Some(priority) = parse_u64(call.arg(3)).filter(|priority| *priority <= PRIORITY_MAX) else {
        return Ok(Err(REFUSED));
    };
    match call.tx.queue(key)? {
        Some(queue) => {
            let (settings, length) = (queue.settings(), queue.len() as u64);
            if settings.refuses_jobs() || (settings.length_max != 0 && settings.length_max <= length) {
                return Ok(Err(UNAVAILABLE));
            }
        }
        None => call.tx.queue_set(key, &new_settings()),
    }
    let number = call.tx.next_job(key).ok_or(Error::at(Limit::Size, "ERR a transaction may add at most 65536 jobs"))?;
    let job = NewJob { number, priority: priority as u8, added_at: now, options: JobOptions::default(), body };
    call.tx.queue_add(key, &job);
    call.count_jobs(key, JobEvent::Added, 1);
    Ok(NOTHING)
}

fn get(call: &mut Call<'_>) -> Result<Answered, Error> {
    let (key, worker, is_done) = (call.arg(2), super::worker_at(call, 3)?, call.arg(4) == b"1");
    let now = call.now();
    call.tx.queue_catch_up(key, OVERDUE_MAX)?;
    if !is_done {
        leasable_count(call, key, 1)?;
    }
    let Some(queue) = call.tx.queue(key)? else { return Ok(Err(NO_QUEUE)) };
    if queue.settings().is_delivery_paused() {
        return Ok(Err(ABSENT));
    }
    let is_next = |job: &Job<'_>| is_current(job.options.expires, now);
    let job = queue.waiting_jobs().filter_map(|number| queue.job(number)).find(is_next);
    let Some(job) = job else { return Ok(Err(ABSENT)) };
    let (number, priority, attempts) = (job.number, job.priority, job.attempts() + 1);
    let until = TimeMs(now.0.saturating_add_unsigned(queue.settings().retry_ms));
    let (body_bytes, spilled_bytes) = call.tx.queue_body_bytes(key, &[number])?;
    call.ensure_memory(spilled_bytes + body_bytes * (1 + call.reply.copy_count()))?;
    if !call.reply.fits_receiver(body_bytes) {
        return Err(engine::room::EXHAUSTED);
    }
    let found = call.tx.queue_with_bodies(key, &[number])?;
    let body = found.and_then(|(queue, bodies)| Some(bodies.of(&queue.job(number)?).to_vec())).unwrap_or_default();
    call.tx.queue_lease(key, true, worker, Some(until), &[(number, attempts)]);
    call.count_jobs(key, JobEvent::Delivered, 1);
    if is_done {
        call.tx.queue_remove(key, RemovalReason::Done, &[number]);
        call.count_jobs(key, JobEvent::Done, 1);
    }
    Ok(Ok((Some(body), (!is_done).then(|| format!("{priority}:{}", number.0)))))
}

fn acknowledge(call: &mut Call<'_>) -> Result<Answered, Error> {
    let (key, token) = (call.arg(2), call.arg(3));
    let colon = token.iter().position(|byte| *byte == b':');
    let number = colon.and_then(|colon| parse_u64(&token[colon + 1..])).map(JobNumber);
    let Some(queue) = call.tx.queue(key)? else { return Ok(Err(NO_QUEUE)) };
    let Some(number) = number else { return Ok(Err(NO_QUEUE)) };
    match queue.job(number).map(|job| job.attempts()) {
        // Nobody was given this token yet.
        Some(0) => return Ok(Err(NO_QUEUE)),
        Some(_) => {}
        None if call.tx.next_job(key).is_none_or(|next| next <= number) => return Ok(Err(NO_QUEUE)),
        None => return Ok(Err(ABSENT)),
    }
    call.tx.queue_remove(key, RemovalReason::Done, &[number]);
    call.count_jobs(key, JobEvent::Done, 1);
    Ok(NOTHING)
}

fn set(call: &mut Call<'_>) -> Result<Answered, Error> {
    let key = call.arg(2);
    let mut settings = match call.tx.queue(key) {
        Ok(Some(queue)) => *queue.settings(),
        Ok(None) => return Ok(Err(NO_QUEUE)),
        Err(Stop::WrongType) => return set_stream(call),
        Err(stop) => return Err(stop.into()),
    };
    let Some(value) = parse_u64(call.arg(4)) else { return Ok(Err(REFUSED)) };
    if call.is_word(3, "TIMEOUT") && (1..=255).contains(&value) {
        settings.retry_ms = value * 60_000;
    } else if call.is_word(3, "MAX") && value <= LENGTH_MAX {
        settings.length_max = if value == 0 { LENGTH_MAX } else { value };
    } else if call.is_word(3, "LOCK") {
        settings.paused = if value == 1 { Settings::PAUSED_IN } else { 0 };
    } else {
        return Ok(Err(REFUSED));
    }
    call.tx.queue_set(key, &settings);
    Ok(NOTHING)
}

/// `max` and `lock` of a stream; 0 is no limit.
fn settings_of(stream: &Stream) -> StreamId {
    stream.group(SETTINGS).map_or(StreamId::MIN, |group| group.progress().last_id)
}

/// The time of a stream's last message. `None` if an earlier release has published it.
fn published_at(stream: &Stream) -> Option<TimeMs> {
    Some(stream.group(SETTINGS)?.consumer(PUBLISHER)?.seen_at())
}

fn set_stream(call: &mut Call<'_>) -> Result<Answered, Error> {
    let key = call.arg(2);
    let Some(stream) = call.tx.stream(key)? else { return Ok(Err(NO_QUEUE)) };
    let mut settings = settings_of(stream);
    match parse_u64(call.arg(4)) {
        Some(value) if call.is_word(3, "MAX") && value <= LENGTH_MAX => settings.ms = value,
        Some(value) if call.is_word(3, "LOCK") => settings.seq = u64::from(value == 1),
        _ => return Ok(Err(REFUSED)),
    }
    call.tx.stream_put_group(key, SETTINGS, Progress { last_id: settings, entries_read: None });
    Ok(NOTHING)
}

fn purge(call: &mut Call<'_>) -> Result<Answered, Error> {
    let key = call.arg(2);
    let Some(priority) = parse_u64(call.arg(3)).filter(|priority| *priority <= PRIORITY_MAX) else {
        return Ok(Err(REFUSED));
    };
    let Some(queue) = call.tx.queue(key)? else { return Ok(Err(NO_QUEUE)) };
    let is_purged = |one: u8| u64::from(one).min(PRIORITY_MAX) == priority;
    let waiting = queue.jobs(None).filter(|job| job.state == JobState::Waiting && is_purged(job.priority));
    let numbers: Vec<JobNumber> = waiting.map(|job| job.number).collect();
    let is_last = numbers.len() == queue.jobs(None).count();
    if is_last {
        call.tx.delete(key);
    } else if !numbers.is_empty() {
        call.tx.queue_remove(key, RemovalReason::Deleted, &numbers);
    }
    Ok(NOTHING)
}

/// The numbers of a stream's last entry and of the one before its first.
fn ends(stream: &Stream) -> (u64, u64) {
    let last = stream.counters().last_id.ms;
    (stream.first_id().map_or(last, |first| first.ms.saturating_sub(1)), last)
}

/// The message of an entry, and when it expires.
fn message(stream: &Stream, id: StreamId) -> Option<(Vec<u8>, TimeMs)> {
    let entry = stream.entry(id)?;
    let field = |name: &[u8]| entry.fields().find(|(field, _)| *field == name).map(|(_, value)| value.to_vec());
    let expires = field(EXPIRES).and_then(|at| parse_i64(&at)).unwrap_or(i64::MAX);
    Some((field(BODY)?, TimeMs(expires)))
}

fn publish(call: &mut Call<'_>) -> Result<Answered, Error> {
    let (key, body, now) = (call.arg(2), call.arg(5), call.now());
    let (index, seconds) = (parse_i64(call.arg(3)), parse_i64(call.arg(4)));
    let (Some(index), Some(seconds)) = (index, seconds) else { return Ok(Err(REFUSED)) };
    call.ensure_undeclared(key)?;
    let (mut last, mut expired, mut length_max) = (0, None, LENGTH_MAX);
    if let Some(stream) = call.tx.stream(key)? {
        let settings = settings_of(stream);
        if settings.seq == 1 {
            return Ok(Err(UNAVAILABLE));
        }
        length_max = if settings.ms == 0 { LENGTH_MAX } else { settings.ms };
        last = ends(stream).1;
        // XADD can give the stream any ID.
        if last.checked_add(INDEXES).is_none() {
            return Ok(Err(UNAVAILABLE));
        }
        let is_over = |id: &StreamId| message(stream, *id).is_some_and(|(_, expires)| expires <= now);
        let ids = stream.range(StreamId::MIN, StreamId::MAX).map(|entry| entry.id);
        expired = ids.take_while(is_over).last();
    }
    if let Some(expired) = expired {
        call.tx.stream_trim(key, expired);
    }
    if call.tx.stream(key)?.map(ends).is_some_and(|(before, last)| length_max <= last - before) {
        return Ok(Err(UNAVAILABLE));
    }
    // An index ahead of the end, by no more than half of all indexes, moves the end there.
    if let Ok(index) = u64::try_from(index) {
        let ahead = (index % INDEXES + INDEXES - last % INDEXES) % INDEXES;
        last += if ahead <= INDEXES / 2 { ahead } else { 0 };
    }
    let expires = now.0.saturating_add(seconds.saturating_mul(1000)).to_string();
    let id = StreamId { ms: last + 1, seq: 0 };
    let limits = call.tx.stream_limits();
    let stream = call.tx.stream(key)?;
    let opens = stream.is_some_and(|stream| stream.is_block_full(body.len(), limits));
    // The time is reported in seconds, so it is written at most once a second.
    let is_time_current = stream.and_then(published_at).is_some_and(|at| at.0 / 1000 == now.0 / 1000);
    if stream.is_none_or(|stream| stream.group(SETTINGS).is_none()) {
        call.tx.stream_put_group(key, SETTINGS, Progress { last_id: StreamId::MIN, entries_read: None });
    }
    if !is_time_current {
        call.tx.stream_see(key, ConsumerName { group: SETTINGS, consumer: PUBLISHER }, now, None);
    }
    call.tx.stream_add(key, id, opens, [(BODY, body), (EXPIRES, expires.as_bytes())].into_iter());
    Ok(NOTHING)
}

/// Which indexes a stream has: those above the first number, up to the second.
fn window(call: &mut Call<'_>) -> Result<Option<String>, Error> {
    let stream = call.tx.stream(call.arg(2))?;
    Ok(stream.map(ends).map(|(before, last)| format!("{}-{}", before % INDEXES, last % INDEXES)))
}

fn subscribe(call: &mut Call<'_>) -> Result<Answered, Error> {
    let (key, now) = (call.arg(2), call.now());
    let Some(index) = parse_u64(call.arg(3)).filter(|index| *index < INDEXES) else { return Ok(Err(REFUSED)) };
    let Some(stream) = call.tx.stream(key)? else { return Ok(Err(NO_QUEUE)) };
    let (before, last) = ends(stream);
    if before == last {
        return Ok(Err(ABSENT));
    }
    let behind = (last % INDEXES + INDEXES - index) % INDEXES;
    if last - before <= behind {
        return Ok(Err(UNAVAILABLE));
    }
    let found = message(stream, StreamId { ms: last - behind, seq: 0 }).filter(|(_, expires)| now < *expires);
    Ok(found.map_or(Err(ABSENT), |(body, _)| Ok((Some(body), None))))
}

/// Replies `[200, number of messages, nil]`, or `[401, nil, window]` for an index that is neither there nor the next.
fn wait(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, index, timeout_ms, now) = (call.arg(2), call.integer(3)?, call.block_ms(4)?, call.now());
    let (mut kind, mut found) = (Kind::Queue, None);
    if let Ok(index) = u64::try_from(index) {
        kind = Kind::Stream;
        if let Ok(Some(stream)) = call.tx.stream(key) {
            let ((before, last), length) = (ends(stream), stream.len());
            let behind = (last % INDEXES + INDEXES - index % INDEXES) % INDEXES;
            let is_next = (last % INDEXES + 1) % INDEXES == index;
            if behind < last - before {
                found = Some((DONE, length));
            } else if before != last && !is_next {
                found = Some((UNAVAILABLE, 0));
            }
        }
    } else if let Ok(Some(queue)) = call.tx.queue(key)
        && !queue.settings().is_delivery_paused()
        && queue.waiting_jobs().filter_map(|number| queue.job(number)).any(|job| is_current(job.options.expires, now))
    {
        found = Some((DONE, queue.len() as u64));
    }
    let Some((status, count)) = found else {
        let wait = Wait { wanted: WakeWhen::has(kind), timeout_ms, replaced: &[] };
        return Ok(call.wait_for_keys(2..3, &wait));
    };
    let window = if status == DONE { None } else { window(call)? };
    call.reply.array(3);
    call.reply.integer(status as i64);
    call.reply.bulk(count.to_string().as_bytes());
    match window {
        Some(window) => call.reply.bulk(window.as_bytes()),
        None => call.reply.null(),
    }
    Ok(Flow::Done)
}

/// Whether `pub` has made a stream. The first versions gave it no settings, so its last entry counts, too.
fn is_ours(stream: &Stream) -> bool {
    let is_message = |entry: StreamEntry<'_>| entry.fields().map(|(field, _)| field).eq([BODY, EXPIRES]);
    stream.group(SETTINGS).is_some() || stream.entry(stream.counters().last_id).is_some_and(is_message)
}

fn statistics(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, now) = (call.arg(2), call.now());
    let seconds = |at: Option<TimeMs>| (at.unwrap_or(now).0 / 1000) as u64;
    let mut ready = [0; PRIORITY_MAX as usize + 1];
    let stats = match call.tx.queue(key) {
        Ok(Some(queue)) => {
            for (priority, count) in queue.waiting_counts() {
                ready[usize::from(priority).min(ready.len() - 1)] += count as u64;
            }
            let settings = queue.settings();
            let created = seconds(queue.oldest());
            let locked = u64::from(settings.refuses_jobs());
            [queue.leased_count() as u64, settings.length_max, locked, 0, settings.retry_ms / 60_000, 0, 0, created]
        }
        Err(Stop::WrongType) => match call.tx.stream(key) {
            Ok(Some(stream)) if is_ours(stream) => {
                let (before, last) = ends(stream);
                ready[0] = last - before;
                let StreamId { ms: length_max, seq: is_locked } = settings_of(stream);
                let published = seconds(published_at(stream));
                [0, length_max, is_locked, 1, RETRY_MS / 60_000, before % INDEXES, last % INDEXES, published]
            }
            Ok(_) | Err(Stop::WrongType) => return missing(call),
            Err(stop) => return Err(stop.into()),
        },
        Ok(None) => return missing(call),
        Err(stop) => return Err(stop.into()),
    };
    call.reply.array(2);
    call.reply.integer(DONE as i64);
    call.reply.array(ready.len() + stats.len());
    ready.into_iter().chain(stats).for_each(|figure| call.reply.integer(figure as i64));
    Ok(Flow::Done)
}

fn missing(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.reply.array(2);
    call.reply.integer(NO_QUEUE as i64);
    call.reply.null();
    Ok(Flow::Done)
}
