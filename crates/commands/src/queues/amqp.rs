//! The AMQP command: what the port for AMQP 0-9-1 needs and no other command offers.
//!
//! A message is a job with `headers`: the time at which it expires, for queues whose expired messages go elsewhere, and
//! then what the port keeps there. The body is the message's, so workers of all protocols can have it.
//!
//! A lease of such a job has no end. It lasts as long as the connection, and RECOVER ends it if the connection has gone
//! with its server.
//!
//! Deliberately not here: exchanges, frames, and what a connection remembers (`api/amqp/src`).

use super::finish::complete;
use super::{EXPIRED_MAX, OVERDUE_MAX, ROW, is_current};
use crate::engine::call::{Call, Flow};
use crate::engine::error::Error;
use crate::engine::help::{HELP, help};
use crate::engine::host::JobEvent;
use crate::engine::spec::{Arity, Flags, Keys, Scope, Spec};
use crate::engine::touches::{KeyUse, Touches};
use crate::engine::waiting::Wait;
use base::codec::put_varint;
use base::number::parse_u64;
use base::{Reader, TimeMs};
use keyspace::effect::queue::{Moved, Why};
use keyspace::queue::{BATCH_JOBS_MAX, Body, Failure, Job, JobNumber, JobState, NewJob, Queue, Terms, parse_id};
use keyspace::waiting::WakeWhen;
use keyspace::{Kind, Stop};
use std::collections::BTreeMap;

/// Jobs that one TAKE gives out at most.
const TAKEN_MAX: usize = 1000;
/// Once the messages of a reply to CUT or READ have this many bytes, the others are left for the next call.
const REPLY_BYTES_MAX: usize = 1 << 20;
/// Messages behind the first one at which CUT looks for one that expires earlier.
const BEHIND_MAX: usize = 100;
/// When such a message comes to the front is unknown, so CUT asks to be called again after this time.
const BEHIND_LOOK_MS: i64 = 1000;

const SUBCOMMAND: Spec = Spec { since: "larder 0.1", arity: Arity::AtLeast(4), ..ROW };

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[Spec {
    name: "amqp",
    flags: Flags::NONE,
    keys: Keys::None,
    scope: Scope::Nothing,
    summary: "Internal commands of the AMQP listener.",
    touches: Touches::BY_FLAGS,
    handler: help,
    subcommands: &[
        Spec {
            name: "commit",
            touches: Touches::keys(&[KeyUse::RW_INSERT]),
            arity: Arity::AtLeast(6),
            flags: Flags::WRITE.and(Flags::DENYOOM),
            keys: Keys::Range { first: 3, last: -1, step: 3 },
            complexity: "O(N) for N messages",
            summary: "Atomically adds messages to queues and removes acknowledged messages.",
            syntax: "messages queue <ADD index-and-terms | DONE id> [queue <ADD index-and-terms | DONE id> ...]",
            handler: commit,
            ..SUBCOMMAND
        },
        Spec {
            name: "cut",
            touches: Touches::keys(&[KeyUse::RW_ACCESS_UPDATE]),
            arity: Arity::AtLeast(5),
            keys: Keys::Range { first: 2, last: 2, step: 1 },
            complexity: "O(N) for N messages returned",
            summary: "Removes expired messages, and those over a length limit, from the head of a queue; returns when to check again, or 0.",
            syntax: "queue length count [bytes]",
            handler: cut,
            ..SUBCOMMAND
        },
        HELP,
        Spec {
            name: "publish",
            touches: Touches::keys(&[KeyUse::RW_INSERT]),
            arity: Arity::AtLeast(4),
            flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
            keys: Keys::Range { first: 4, last: -1, step: 3 },
            complexity: "O(N) for N queues",
            summary: "Atomically adds a message to all of the given queues and discards other messages.",
            syntax: "headers body [queue <ADD terms | DROP id> [queue <ADD terms | DROP id> ...]]",
            handler: publish,
            ..SUBCOMMAND
        },
        Spec {
            name: "read",
            touches: Touches::keys(&[KeyUse::RO_ACCESS]),
            flags: Flags::READONLY,
            keys: Keys::Range { first: 2, last: 2, step: 1 },
            complexity: "O(N) for N messages",
            summary: "Returns messages of a queue in any state, and the number of IDs examined. Large messages need several calls.",
            syntax: "queue id [id ...]",
            handler: read,
            ..SUBCOMMAND
        },
        Spec {
            name: "recover",
            touches: Touches::keys(&[KeyUse::RW_ACCESS_UPDATE]),
            arity: Arity::Exactly(3),
            keys: Keys::Range { first: 2, last: 2, step: 1 },
            complexity: "O(N) for a queue with N messages",
            summary: "Requeues the messages of closed connections; returns their number.",
            syntax: "queue",
            handler: recover,
            ..SUBCOMMAND
        },
        Spec {
            name: "take",
            touches: Touches::keys(&[KeyUse::RW_ACCESS_UPDATE]),
            arity: Arity::AtLeast(7),
            flags: Flags::WRITE.and(Flags::BLOCKING),
            keys: Keys::Range { first: 5, last: -1, step: 2 },
            summary: "Delivers messages from the first non-empty queue to a consumer. With 1, it blocks. A negative count needs no acknowledgement.",
            syntax: "consumer <0 | 1> bytes queue count [queue count ...]",
            handler: take,
            ..SUBCOMMAND
        },
    ],
    ..SUBCOMMAND
}];

/// Splits what is kept with a job into the time at which it expires, and the port's part. Another protocol's job has none.
fn split_headers<'j>(job: &Job<'j>) -> (Option<TimeMs>, &'j [u8]) {
    let mut reader = Reader::new(job.terms.headers.unwrap_or_default());
    let ms = reader.varint().unwrap_or(0);
    let expires = i64::try_from(ms).ok().filter(|ms| *ms != 0).map(TimeMs);
    (expires, reader.rest())
}

/// How a message is added to a queue: numbers in a row, of which the last ones may be missing.
struct AddTerms {
    priority: u8,
    /// How long it may wait. It has expired at once with 0.
    ttl_ms: Option<u64>,
    /// How long the queue may become.
    length_max: Option<u64>,
    /// It stays when it expires, for CUT.
    stays: bool,
    /// How many bytes may be in line. With 0 there is no limit, but CUT has one.
    bytes_max: Option<u64>,
}

impl AddTerms {
    fn parse(text: &[u8]) -> Result<AddTerms, Error> {
        let mut words = text.split(|byte| *byte == b' ');
        let mut number = || match words.next() {
            None | Some(b"" | b"-") => Ok(None),
            Some(word) => parse_u64(word).map(Some).ok_or(Error::Syntax),
        };
        let (priority, ttl_ms, length_max) = (number()?, number()?, number()?);
        let (stays, bytes_max) = (number()?, number()?);
        let priority = u8::try_from(priority.unwrap_or(0)).map_err(|_| Error::OutOfRange)?;
        Ok(AddTerms { priority, ttl_ms, length_max, stays: stays == Some(1), bytes_max })
    }
}

/// A message on its way to one queue.
struct Addition<'a> {
    queue: &'a [u8],
    terms: AddTerms,
    headers: &'a [u8],
    body: &'a [u8],
}

impl Addition<'_> {
    /// Checks whether the queue takes it. `before` is what the same command adds there before it: messages and bytes.
    fn ensure_accepted(&self, call: &mut Call<'_>, before: (u64, u64)) -> Result<(), Error> {
        // The headers hold the exchange, the routing key and the user id. Only the AMQP listener validates those.
        if !self.headers.is_empty() && call.session.user.is_limited() {
            return Err(Error::text("NOPERM a restricted user can set message headers only over AMQP"));
        }
        let state = call.tx.queue(self.queue)?;
        let state = state.map(|queue| (queue.settings().refuses_jobs(), queue.len() as u64, queue.line_bytes()));
        let (is_paused, length, bytes) = state.unwrap_or((false, 0, 0));
        if is_paused {
            return Err(Error::text("PAUSED Queue paused in input, try later"));
        }
        let has_bytes = self.terms.bytes_max.is_some_and(|limit| limit != 0 && limit <= bytes + before.1);
        if has_bytes || self.terms.length_max.is_some_and(|limit| limit <= length + before.0) {
            return Err(Error::text("MAXLEN Queue is already longer than the specified MAXLEN count"));
        }
        Ok(())
    }

    fn add(&self, call: &mut Call<'_>) -> Result<(), Error> {
        let Addition { queue, terms, headers, body } = self;
        let expires = terms.ttl_ms.map(|ms| call.after(ms));
        let mut kept = Vec::with_capacity(headers.len() + 8);
        put_varint(&mut kept, expires.filter(|_| terms.stays).map_or(0, |at| at.0.max(0) as u64));
        kept.extend_from_slice(headers);
        let number = call.tx.next_job(queue).ok_or(TOO_MANY)?;
        let job_terms = Terms {
            expires: expires.filter(|_| !terms.stays),
            headers: Some(&kept),
            body_bytes: terms.bytes_max.map(|_| body.len() as u64),
            ..Terms::default()
        };
        let added_at = call.now();
        call.tx.queue_add(queue, &NewJob { number, priority: terms.priority, added_at, terms: job_terms, body });
        call.count_jobs(queue, JobEvent::Added, 1);
        Ok(())
    }
}

const TOO_MANY: Error = Error::text("ERR a transaction may add at most 65536 jobs");

/// At most what a record has for each job beside its names and bytes.
const JOB_BYTES: usize = 128;

/// Checks whether these messages together fit into one batch.
fn ensure_they_fit(call: &Call<'_>, added: &[Addition<'_>]) -> Result<(), Error> {
    if BATCH_JOBS_MAX < added.len() as u64 {
        return Err(TOO_MANY);
    }
    // A body that is apart has the queue's name once more.
    call.ensure_room(added.iter().map(|one| one.headers.len() + one.body.len() + 2 * one.queue.len() + JOB_BYTES).sum())
}

fn publish(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (headers, body) = (call.arg(2), call.arg(3));
    if call.arg_count() % 3 != 1 {
        return Err(Error::Syntax);
    }
    let (mut added, mut dropped) = (Vec::new(), Vec::new());
    for at in (4..call.arg_count()).step_by(3) {
        let queue = call.arg(at);
        if call.is_word(at + 1, "DROP") {
            call.tx.queue(queue)?;
            let id = parse_id(call.arg(at + 2)).filter(|(_, of)| *of == queue);
            dropped.push((queue, id.ok_or(super::BAD_ID)?.0));
        } else if call.is_word(at + 1, "ADD") {
            let addition = Addition { queue, terms: AddTerms::parse(call.arg(at + 2))?, headers, body };
            addition.ensure_accepted(call, (0, 0))?;
            added.push(addition);
        } else {
            return Err(Error::Syntax);
        }
    }
    ensure_they_fit(call, &added)?;
    // Nothing is refused from here on.
    call.reply.count(added.len());
    for addition in added {
        addition.add(call)?;
    }
    for (key, number) in dropped {
        call.tx.queue_remove(key, Why::Forwarded, &[number]);
    }
    Ok(Flow::Done)
}

/// What the port keeps with a message, and its body.
type Message<'a> = (&'a [u8], &'a [u8]);

/// The messages of COMMIT: `(headers:bytes body:bytes)*`.
fn messages_of(bytes: &[u8]) -> Result<Vec<Message<'_>>, Error> {
    let (mut reader, mut messages) = (Reader::new(bytes), Vec::new());
    while !reader.is_empty() {
        let (Ok(headers), Ok(body)) = (reader.bytes(), reader.bytes()) else { return Err(Error::Syntax) };
        messages.push((headers, body));
    }
    Ok(messages)
}

fn commit(call: &mut Call<'_>) -> Result<Flow, Error> {
    let messages = messages_of(call.arg(2))?;
    if !call.arg_count().is_multiple_of(3) {
        return Err(Error::Syntax);
    }
    let (mut added, mut counts) = (Vec::new(), BTreeMap::<&[u8], (u64, u64)>::new());
    let mut done = BTreeMap::<&[u8], Vec<JobNumber>>::new();
    for at in (3..call.arg_count()).step_by(3) {
        let (queue, text) = (call.arg(at), call.arg(at + 2));
        if call.is_word(at + 1, "DONE") {
            call.tx.queue(queue)?;
            let id = parse_id(text).filter(|(_, of)| *of == queue);
            done.entry(queue).or_default().push(id.ok_or(super::BAD_ID)?.0);
        } else if call.is_word(at + 1, "ADD") {
            let end = text.iter().position(|byte| *byte == b' ').unwrap_or(text.len());
            let index = parse_u64(&text[..end]).and_then(|index| usize::try_from(index).ok());
            let (headers, body) = *index.and_then(|index| messages.get(index)).ok_or(Error::OutOfRange)?;
            let terms = AddTerms::parse(text.get(end + 1..).unwrap_or_default())?;
            let (addition, count) = (Addition { queue, terms, headers, body }, counts.entry(queue).or_default());
            addition.ensure_accepted(call, *count)?;
            *count = (count.0 + 1, count.1 + body.len() as u64);
            added.push(addition);
        } else {
            return Err(Error::Syntax);
        }
    }
    ensure_they_fit(call, &added)?;
    // Nothing is refused from here on. Done messages go first, because that needs no room.
    for numbers in done.values_mut() {
        numbers.sort_unstable();
        numbers.dedup();
    }
    complete(call, done.into_iter().collect(), b"")?;
    call.reply.count(added.len());
    for addition in added {
        addition.add(call)?;
    }
    Ok(Flow::Done)
}

fn take(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (worker, bytes_max) = (call.worker(2)?, call.count_of(4, "bytes")? as usize);
    if call.arg_count().is_multiple_of(2) {
        return Err(Error::Syntax);
    }
    for at in (5..call.arg_count()).step_by(2) {
        let (key, count) = (call.arg(at), call.integer(at + 1)?);
        match call.tx.queue(key).map(|_| ()) {
            // As in GETJOB: a blocked command must change nothing when it runs again.
            Ok(()) if !call.has_waited() => call.tx.queue_catch_up(key, OVERDUE_MAX)?,
            Ok(()) => {}
            Err(Stop::WrongType) => continue,
            Err(stop) => return Err(stop.into()),
        }
        if take_from(call, key, worker, bytes_max, count)? {
            return Ok(Flow::Done);
        }
    }
    if call.arg(3) != b"1" {
        call.reply.null_array();
        return Ok(Flow::Done);
    }
    let wait = Wait { wanted: WakeWhen::has(Kind::Queue), timeout_ms: 0, replaced: &[] };
    Ok(call.wait_for_keys((5..call.arg_count()).step_by(2), &wait))
}

/// Gives out the next messages of a queue. Returns whether there were any.
fn take_from(call: &mut Call<'_>, key: &[u8], worker: &[u8], bytes_max: usize, count: i64) -> Result<bool, Error> {
    let now = call.now();
    let Some(queue) = call.tx.queue(key)?.filter(|queue| !queue.settings().holds_jobs()) else { return Ok(false) };
    let count_max = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX).min(TAKEN_MAX);
    let (mut taken, mut bytes, mut expired_count) = (Vec::new(), 0, 0);
    for job in queue.in_line().filter_map(|number| queue.job(number)) {
        if taken.len() == count_max || bytes_max <= bytes || expired_count == EXPIRED_MAX {
            break;
        }
        let (expires, headers) = split_headers(&job);
        if !is_current(job.terms.expires, now) || !is_current(expires, now) {
            expired_count += 1;
            continue;
        }
        bytes += weight(&job, headers, bytes_max);
        taken.push((job.number, job.attempts() + 1));
    }
    if taken.is_empty() {
        return Ok(false);
    }
    let left = queue.len() - taken.len();
    let numbers: Vec<JobNumber> = taken.iter().map(|(number, _)| *number).collect();
    write_messages(call, key, left as i64, &numbers)?;
    // As in GETJOB: a message whose lease is lost is only given out again.
    if 0 < count {
        call.reveals = Some(call.tx.jobs_end(key, &numbers));
    }
    call.count_jobs(key, JobEvent::Delivered, taken.len());
    call.tx.queue_lease(key, true, worker, None, &taken);
    if count < 0 {
        call.count_jobs(key, JobEvent::Done, taken.len());
        call.tx.queue_remove(key, Why::Done, &numbers);
    }
    Ok(true)
}

/// The bytes of a message, for a reply that has about `bytes_max`.
fn weight(job: &Job<'_>, headers: &[u8], bytes_max: usize) -> usize {
    // The size of a body that is not in the queue is unknown, but it is large, or it was spilled with others.
    headers.len() + if let Body::Here(body) = job.body { body.len() } else { bytes_max.div_ceil(16) }
}

/// Replies with a number, the queue, and for each message its id, how often it was given out before, what the port keeps
/// with it, and its body.
fn write_messages(call: &mut Call<'_>, key: &[u8], first: i64, numbers: &[JobNumber]) -> Result<(), Error> {
    let Some((queue, bodies)) = call.tx.queue_with_bodies(key, numbers)? else {
        call.reply.null_array();
        return Ok(());
    };
    let jobs: Vec<Job<'_>> = numbers.iter().filter_map(|number| queue.job(*number)).collect();
    call.reply.array(2 + 4 * jobs.len());
    call.reply.integer(first);
    call.reply.bulk(key);
    for job in &jobs {
        call.reply.bulk(&job.number.id(key));
        call.reply.integer(job.attempts() as i64);
        call.reply.bulk(split_headers(job).1);
        call.reply.bulk(bodies.of(job));
    }
    Ok(())
}

fn read(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, mut numbers) = (call.arg(2), Vec::new());
    for at in 3..call.arg_count() {
        let id = parse_id(call.arg(at)).filter(|(_, queue)| *queue == key);
        numbers.push(id.ok_or(super::BAD_ID)?.0);
    }
    if let Some(queue) = call.tx.queue(key)? {
        let mut bytes = 0;
        let fitting = numbers.iter().take_while(|number| {
            let fits = bytes < REPLY_BYTES_MAX;
            bytes += queue.job(**number).map_or(0, |job| weight(&job, split_headers(&job).1, REPLY_BYTES_MAX));
            fits
        });
        let count = fitting.count();
        numbers.truncate(count);
    }
    write_messages(call, key, numbers.len() as i64, &numbers)?;
    Ok(Flow::Done)
}

/// When CUT may have something to do again; 0 is never. A message leaves the queue at its front. There it may come earlier
/// than the one that is there now expires.
fn next_look(front: Option<TimeMs>, behind: impl Iterator<Item = Option<TimeMs>>, now: TimeMs) -> i64 {
    let mut count = 0;
    let expires_earlier = |at: Option<TimeMs>| {
        count += 1;
        at.is_some_and(|at| front.is_none_or(|front| at < front))
    };
    let may_be_earlier = behind.take(BEHIND_MAX).any(expires_earlier) || count == BEHIND_MAX;
    let soon = now.0 + BEHIND_LOOK_MS;
    match front {
        Some(front) if may_be_earlier => front.0.min(soon),
        Some(front) => front.0,
        None if may_be_earlier => soon,
        None => 0,
    }
}

/// What CUT leaves in a queue, and how many messages it takes at most.
struct CutLimits {
    length: usize,
    line_bytes: u64,
    count: usize,
}

/// The messages that CUT takes, each with its attempts, and when it may have something to do again.
fn find_excess(queue: &Queue, limits: &CutLimits, now: TimeMs) -> (Vec<(JobNumber, u64)>, i64) {
    let excess = queue.len().saturating_sub(limits.length);
    let mut excess_bytes = queue.line_bytes().saturating_sub(limits.line_bytes);
    let (mut taken, mut bytes, mut next) = (Vec::new(), 0, 0);
    let mut line = queue.in_line().filter_map(|number| queue.job(number));
    while let Some(job) = line.next() {
        let (expires, headers) = split_headers(&job);
        if excess <= taken.len() && excess_bytes == 0 && is_current(expires, now) {
            next = next_look(expires, line.map(|job| split_headers(&job).0), now);
            break;
        }
        if taken.len() == limits.count || REPLY_BYTES_MAX <= bytes {
            next = now.0;
            break;
        }
        bytes += weight(&job, headers, REPLY_BYTES_MAX);
        excess_bytes = excess_bytes.saturating_sub(job.terms.body_bytes.unwrap_or(0));
        taken.push((job.number, job.attempts()));
    }
    (taken, next)
}

fn cut(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, count_max, now) = (call.arg(2), call.count_of(4, "count")? as usize, call.now());
    let length_max = usize::try_from(call.integer(3)?).unwrap_or(usize::MAX);
    let line_bytes_max = match call.arg_count() {
        5 => u64::MAX,
        6 => call.count_of(5, "bytes")?,
        _ => return Err(Error::Syntax),
    };
    let Some(queue) = call.tx.queue(key)? else {
        call.reply.null_array();
        return Ok(Flow::Done);
    };
    let limits = CutLimits { length: length_max, line_bytes: line_bytes_max, count: count_max };
    let (taken, next) = find_excess(queue, &limits, now);
    let numbers: Vec<JobNumber> = taken.iter().map(|(number, _)| *number).collect();
    write_messages(call, key, next, &numbers)?;
    if !taken.is_empty() {
        call.tx.queue_lease(key, false, b"", None, &taken);
    }
    Ok(Flow::Done)
}

fn recover(call: &mut Call<'_>) -> Result<Flow, Error> {
    let key = call.arg(2);
    let mut moved: Vec<Moved<'_>> = Vec::new();
    let queue = match call.tx.queue(key) {
        Err(Stop::WrongType) => None,
        queue => queue?,
    };
    for job in queue.into_iter().flat_map(|queue| queue.jobs(None)) {
        if job.state == JobState::Leased(None) {
            let failure = Failure { attempts: job.attempts(), nacks: job.nacks(), error: b"" };
            moved.push((job.number, JobState::Waiting, failure));
        }
    }
    if !moved.is_empty() {
        call.tx.queue_move(key, &moved);
    }
    call.reply.count(moved.len());
    Ok(Flow::Done)
}
