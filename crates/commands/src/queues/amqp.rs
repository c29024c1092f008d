//! The AMQP command: what the port for AMQP 0-9-1 needs and no other command offers.
//!
//! A message is a job with `headers`: the time at which it expires, for queues whose expired messages go elsewhere, and
//! then what the port keeps there. The body is the message's, so workers of all protocols can have it.
//!
//! A lease of such a job has no end. It lasts as long as the connection, and RECOVER ends it if the connection has gone
//! with its server.
//!
//! RabbitMQ hands a new message to an available consumer before it applies the TTL and the length limit. Here a message
//! is always stored first. So for a short time, a message that arrived while a consumer was available is *offered*: TAKE
//! delivers it even if it has expired, and CUT leaves it.
//!
//! Deliberately not here: exchanges, frames, and what a connection remembers (`api/amqp/src`).

use super::amqp_leases;
use super::finish::complete;
use super::take::leasable_count;
use super::topology;
use super::{EXPIRED_MAX, NOTE_BYTES_MAX, OVERDUE_MAX, ROW, is_current};
use base::codec::put_varint;
use base::number::parse_u64;
use base::{Reader, TimeMs};
use engine::call::{Call, Flow};
use engine::error::{Error, Limit};
use engine::help::{HELP, help};
use engine::host::JobEvent;
use engine::route::{Data, Route};
use engine::spec::{Arity, Flags, Keys, Scope, Spec};
use engine::touches::{KeyUse, Touches};
use engine::waiting::Wait;
use keyspace::partition::waiting::WakeWhen;
use keyspace::{Kind, Stop};
use std::collections::{BTreeMap, BTreeSet};
use values::effect::queue::{Moved, RemovalReason};
use values::queue::{
    BATCH_JOBS_MAX, Body, Failure, Job, JobNumber, JobOptions, JobState, NewJob, Queue, SharedBodyId, parse_id,
};

/// Jobs that one TAKE gives out at most.
const TAKEN_MAX: usize = 1000;
/// Once the messages of a reply to CUT or READ have this many bytes, the others are left for the next call.
const REPLY_BYTES_MAX: usize = 1 << 20;
/// Messages behind the first one at which CUT looks for one that expires earlier.
const BEHIND_MAX: usize = 100;
/// When such a message comes to the front is unknown, so CUT asks to be called again after this time.
const BEHIND_LOOK_MS: i64 = 1000;
/// The longest time for which a message is offered.
const OFFER_MS: i64 = 5000;
/// If CUT finds an offered message, it asks to be called again after this time.
const OFFER_LOOK_MS: i64 = 20;
/// Dead jobs that HELD examines.
const HELD_MAX: usize = 1000;

/// A body is shared only if it is larger than this.
const UNSHARED_BYTES_MAX: usize = 4 << 10;
/// A body is shared only if that saves this many bytes, because reading and acknowledging then lock a second partition.
const SAVED_BYTES_MIN: usize = 64 << 10;

const SUBCOMMAND: Spec =
    Spec { since: "larder 0.1", arity: Arity::AtLeast(4), route: Route::data(Data::Broker), ..ROW };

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
            syntax: "queue length count [bytes [available-since <0 | 1>]]",
            handler: cut,
            ..SUBCOMMAND
        },
        Spec {
            name: "declare",
            touches: Touches::keys(&[KeyUse::RW_UPDATE]),
            flags: Flags::WRITE.and(Flags::DENYOOM),
            keys: Keys::Range { first: 2, last: 3, step: 1 },
            complexity: "O(N) for N fields",
            summary: "Stores fields of the AMQP topology and marks a queue as declared. For no queue, repeat the first key.",
            syntax: "key queue [field value [field value ...]]",
            handler: topology::declare,
            ..SUBCOMMAND
        },
        Spec {
            name: "delete",
            since: "larder 0.5",
            touches: Touches::keys(&[KeyUse::RW_UPDATE]),
            keys: Keys::Range { first: 2, last: 3, step: 1 },
            complexity: "O(N) for N fields",
            summary: "Deletes a queue with its messages, its mark and fields of the AMQP topology. For no queue, repeat the first key.",
            syntax: "key queue [field [field ...]]",
            handler: topology::delete,
            ..SUBCOMMAND
        },
        Spec {
            name: "held",
            touches: Touches::keys(&[KeyUse::RO_ACCESS]),
            arity: Arity::Exactly(5),
            flags: Flags::READONLY,
            keys: Keys::Range { first: 2, last: 2, step: 1 },
            complexity: "O(N) for N messages that were delivered or are dead",
            summary: "Returns the oldest messages that AMQP HOLD has kept for a reason, and the number of all dead jobs.",
            syntax: "queue reason count",
            handler: held,
            ..SUBCOMMAND
        },
        HELP,
        Spec {
            name: "hold",
            touches: Touches::keys(&[KeyUse::RW_UPDATE]),
            arity: Arity::AtLeast(5),
            keys: Keys::Range { first: 2, last: 2, step: 1 },
            complexity: "O(N) for N messages",
            summary: "Keeps leased messages as dead jobs until they can be dead-lettered; returns their number.",
            syntax: "queue reason id [id ...]",
            handler: hold,
            ..SUBCOMMAND
        },
        Spec {
            name: "leases",
            since: "larder 0.4",
            touches: Touches::keys(&[KeyUse::RO_ACCESS]),
            arity: Arity::AtLeast(3),
            flags: Flags::READONLY,
            keys: Keys::Range { first: 2, last: 2, step: 1 },
            complexity: "O(N) for a queue with N messages",
            summary: "Returns the ID, the number of deliveries and the consumer of each unacknowledged message, the oldest first: at most count, and only those after id.",
            syntax: "queue [count [id]]",
            handler: amqp_leases::leases,
            ..SUBCOMMAND
        },
        Spec {
            name: "publish",
            touches: Touches::keys(&[KeyUse::RW_INSERT]),
            arity: Arity::AtLeast(4),
            flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
            keys: Keys::Range { first: 4, last: -1, step: 3 },
            complexity: "O(N) for N queues",
            summary: "Atomically adds a message to all of the given queues and discards other messages. TRY skips a full queue. CHECK fails like ADD, but adds nothing.",
            syntax: "headers body [queue <ADD terms | TRY terms | CHECK terms | DROP id> [queue <ADD terms | TRY terms | CHECK terms | DROP id> ...]]",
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
            arity: Arity::AtLeast(3),
            keys: Keys::Range { first: 2, last: 2, step: 1 },
            complexity: "O(N) for a queue with N messages",
            summary: "Requeues the messages of closed connections; returns their number. With a delivery limit, it skips the messages over it and returns their IDs. UNSENT requeues the given messages without counting their last delivery. LAST requeues one behind all others, with a new ID.",
            syntax: "queue [delivery-limit | UNSENT id [id ...] | LAST id]",
            handler: amqp_leases::recover,
            ..SUBCOMMAND
        },
        super::amqp_stat::SUBCOMMAND,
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
        Spec {
            name: "topology",
            touches: Touches::keys(&[KeyUse::RO_ACCESS]),
            arity: Arity::Exactly(3),
            flags: Flags::READONLY,
            keys: Keys::Range { first: 2, last: 2, step: 1 },
            complexity: "O(N) for N fields",
            summary: "Returns the fields of the AMQP topology. The key must be amqp:topology.",
            syntax: "key",
            handler: topology::read,
            ..SUBCOMMAND
        },
        Spec {
            name: "undeclare",
            touches: Touches::keys(&[KeyUse::RW_UPDATE]),
            keys: Keys::Range { first: 2, last: 3, step: 1 },
            complexity: "O(N) for N fields",
            summary: "Removes fields of the AMQP topology and the mark of a declared queue. For no queue, repeat the first key.",
            syntax: "key queue [field [field ...]]",
            handler: topology::undeclare,
            ..SUBCOMMAND
        },
    ],
    ..SUBCOMMAND
}];

/// Splits what is kept with a job into the time at which it expires, and the port's part. Another protocol's job has none.
pub(super) fn split_headers<'j>(job: &Job<'j>) -> (Option<TimeMs>, &'j [u8]) {
    let mut reader = Reader::new(job.options.headers.unwrap_or_default());
    let ms = reader.varint().unwrap_or(0);
    let expires = i64::try_from(ms).ok().filter(|ms| *ms != 0).map(TimeMs);
    (expires, reader.rest())
}

/// The worker of a lease as clients see it. The consumer of TAKE can end with `\0amqp#ID`, which only LEASES returns.
pub(super) fn without_connection(worker: &[u8]) -> &[u8] {
    let digit_count = worker.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
    worker[..worker.len() - digit_count].strip_suffix(b"\0amqp#").unwrap_or(worker)
}

/// Whether a message is offered to a consumer that has been available since `since`.
fn is_offered(job: &Job<'_>, since: Option<TimeMs>, now: TimeMs) -> bool {
    job.attempts() == 0 && since.is_some_and(|since| since <= job.added_at) && now.0 - OFFER_MS < job.added_at.0
}

/// What removes a message that has expired.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Expiry {
    /// 0: the queue's timer.
    Timer,
    /// 1: CUT.
    Cut,
    /// 2: CUT, or else the queue's timer, once the message can no longer be offered.
    CutOrTimer,
}

/// How a message is added to a queue: numbers in a row, of which the last ones may be missing.
struct AddTerms {
    priority: u8,
    /// How long it may wait. It has expired at once with 0.
    ttl_ms: Option<u64>,
    /// How long the queue may become.
    length_max: Option<u64>,
    expiry: Expiry,
    /// How many bytes may be in line. With 0 there is no limit, but CUT has one.
    bytes_max: Option<u64>,
    /// It becomes ready after this time.
    delay_ms: Option<u64>,
    /// With 1, a `bytes_max` of 0 is a limit, too.
    allows_no_bytes: bool,
}

impl AddTerms {
    fn parse(text: &[u8]) -> Result<AddTerms, Error> {
        let mut words = text.split(|byte| *byte == b' ');
        let mut number = || match words.next() {
            None | Some(b"" | b"-") => Ok(None),
            Some(word) => parse_u64(word).map(Some).ok_or(Error::Syntax),
        };
        let (priority, ttl_ms, length_max) = (number()?, number()?, number()?);
        let expiry = match number()? {
            Some(1) => Expiry::Cut,
            Some(2) => Expiry::CutOrTimer,
            _ => Expiry::Timer,
        };
        let (bytes_max, delay_ms, allows_no_bytes) = (number()?, number()?, number()? == Some(1));
        let priority = u8::try_from(priority.unwrap_or(0)).map_err(|_| Error::OutOfRange)?;
        Ok(AddTerms { priority, ttl_ms, length_max, expiry, bytes_max, delay_ms, allows_no_bytes })
    }
}

/// A message on its way to one queue.
struct Addition<'a> {
    queue: &'a [u8],
    terms: AddTerms,
    /// The index of the message among those of the command.
    message: usize,
    headers: &'a [u8],
    body: &'a [u8],
}

impl Addition<'_> {
    /// Checks whether the queue takes it. `before` is what the same command adds there before it: messages and bytes.
    fn ensure_accepted(&self, call: &mut Call<'_>, before: (u64, u64)) -> Result<(), Error> {
        if self.has_room(call, before)? {
            return Ok(());
        }
        Err(Error::text("MAXLEN Queue is already longer than the specified MAXLEN count"))
    }

    /// As [`Addition::ensure_accepted`], but returns false if the queue is full. Held messages count as ready ones.
    fn has_room(&self, call: &mut Call<'_>, before: (u64, u64)) -> Result<bool, Error> {
        // The headers hold the exchange, the routing key and the user id. Only the AMQP listener validates those.
        if !self.headers.is_empty() && call.session.user.is_limited() {
            return Err(Error::text("NOPERM a restricted user can set message headers only over AMQP"));
        }
        let state = call.tx.queue(self.queue)?;
        let length = |queue: &Queue| (queue.len() + queue.dead_count()) as u64;
        let state = state.map(|queue| (queue.settings().refuses_jobs(), length(queue), queue.waiting_bytes()));
        let (is_paused, length, bytes) = state.unwrap_or((false, 0, 0));
        if is_paused {
            return Err(Error::at(Limit::Queue, "PAUSED Queue paused in input, try later"));
        }
        let bytes_max = self.terms.bytes_max.filter(|limit| *limit != 0 || self.terms.allows_no_bytes);
        let has_bytes = bytes_max.is_some_and(|limit| limit < bytes + before.1 + self.body.len() as u64);
        Ok(!has_bytes && self.terms.length_max.is_none_or(|limit| length + before.0 < limit))
    }

    fn add(&self, call: &mut Call<'_>, shared_body: Option<SharedBodyId>) -> Result<(), Error> {
        let Addition { queue, terms, headers, body, .. } = self;
        let expires = terms.ttl_ms.map(|ms| call.after(ms));
        let mut kept = Vec::with_capacity(headers.len() + 8);
        put_varint(&mut kept, expires.filter(|_| terms.expiry != Expiry::Timer).map_or(0, |at| at.0.max(0) as u64));
        kept.extend_from_slice(headers);
        let number = call.tx.next_job(queue).ok_or(TOO_MANY)?;
        let job_options = JobOptions {
            due: terms.delay_ms.map(|ms| call.after(ms)),
            expires: match terms.expiry {
                Expiry::Timer => expires,
                Expiry::Cut => None,
                Expiry::CutOrTimer => expires.map(|at| TimeMs(at.0.saturating_add(OFFER_MS))),
            },
            headers: Some(&kept),
            body_bytes: terms.bytes_max.map(|_| body.len() as u64),
            shared_body,
            ..JobOptions::default()
        };
        let added_at = call.now();
        call.tx.queue_add(queue, &NewJob { number, priority: terms.priority, added_at, options: job_options, body });
        call.count_jobs(queue, JobEvent::Added, 1);
        Ok(())
    }
}

pub(super) const TOO_MANY: Error = Error::at(Limit::Size, "ERR a transaction may add at most 65536 jobs");

/// At most what a record has for each job beside its names and bytes.
pub(super) const JOB_BYTES: usize = 128;

/// The bodies that are stored once for all their queues, by the index of their message. `None` is not stored yet.
type SharedBodies = BTreeMap<usize, Option<SharedBodyId>>;

/// Selects the bodies that are worth sharing.
fn select_shared(call: &Call<'_>, added: &[Addition<'_>]) -> SharedBodies {
    let (mut saved_bytes, mut shared) = (BTreeMap::<usize, usize>::new(), SharedBodies::new());
    for one in added.iter().filter(|one| UNSHARED_BYTES_MAX < one.body.len()) {
        let saved = saved_bytes.entry(one.message).and_modify(|bytes| *bytes += one.body.len()).or_default();
        if SAVED_BYTES_MIN <= *saved && call.host.has_shared_bodies() {
            shared.insert(one.message, None);
        }
    }
    shared
}

/// Returns the shared body of a job if it equals `body`. A dead letter keeps sharing it.
fn shared_body_of(call: &mut Call<'_>, key: &[u8], job: JobNumber, body: &[u8]) -> Result<Option<SharedBodyId>, Error> {
    let Some(id) = call.tx.queue(key)?.and_then(|queue| queue.job(job)?.options.shared_body) else { return Ok(None) };
    let found = call.tx.queue_with_bodies(key, &[job])?;
    let is_equal = found.is_some_and(|(queue, bodies)| queue.job(job).is_some_and(|job| bodies.of(&job) == body));
    Ok(is_equal.then_some(id))
}

/// Adds messages that [`ensure_they_fit`] has checked, and replies with their number.
fn add_all(call: &mut Call<'_>, added: &[Addition<'_>], mut shared: SharedBodies) -> Result<(), Error> {
    call.reply.count(added.len());
    for one in added {
        let shared_body = match shared.get_mut(&one.message) {
            None => None,
            Some(Some(id)) => Some(*id),
            Some(unstored) => Some(*unstored.insert(call.tx.share_body(one.body).ok_or(TOO_MANY)?)),
        };
        one.add(call, shared_body)?;
    }
    Ok(())
}

/// Checks whether these messages together fit into one batch.
fn ensure_they_fit(call: &Call<'_>, added: &[Addition<'_>], shared: &SharedBodies) -> Result<(), Error> {
    if BATCH_JOBS_MAX < added.len() as u64 {
        return Err(TOO_MANY);
    }
    let (mut counted, mut bytes) = (BTreeSet::new(), 0);
    for one in added {
        let is_written = !shared.contains_key(&one.message) || counted.insert(one.message);
        // A body that is apart has the queue's name once more.
        bytes += one.headers.len() + if is_written { one.body.len() } else { 0 } + 2 * one.queue.len() + JOB_BYTES;
    }
    call.ensure_room(bytes)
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
            let addition = Addition { queue, terms: AddTerms::parse(call.arg(at + 2))?, message: 0, headers, body };
            addition.ensure_accepted(call, (0, 0))?;
            added.push(addition);
        } else if call.is_word(at + 1, "TRY") {
            let addition = Addition { queue, terms: AddTerms::parse(call.arg(at + 2))?, message: 0, headers, body };
            if addition.has_room(call, (0, 0))? {
                added.push(addition);
            }
        } else if call.is_word(at + 1, "CHECK") {
            let addition = Addition { queue, terms: AddTerms::parse(call.arg(at + 2))?, message: 0, headers, body };
            addition.ensure_accepted(call, (0, 0))?;
        } else {
            return Err(Error::Syntax);
        }
    }
    let mut shared = select_shared(call, &added);
    if let Some((key, number)) = dropped.first().filter(|_| !added.is_empty())
        && let Some(id) = shared_body_of(call, key, *number, body)?
    {
        shared.insert(0, Some(id));
    }
    ensure_they_fit(call, &added, &shared)?;
    // Nothing is refused from here on.
    add_all(call, &added, shared)?;
    for (key, number) in dropped {
        call.tx.queue_remove(key, RemovalReason::Forwarded, &[number]);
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
            let message = index.filter(|index| *index < messages.len()).ok_or(Error::OutOfRange)?;
            let (headers, body) = messages[message];
            let terms = AddTerms::parse(text.get(end + 1..).unwrap_or_default())?;
            let (addition, count) =
                (Addition { queue, terms, message, headers, body }, counts.entry(queue).or_default());
            addition.ensure_accepted(call, *count)?;
            *count = (count.0 + 1, count.1 + body.len() as u64);
            added.push(addition);
        } else {
            return Err(Error::Syntax);
        }
    }
    let shared = select_shared(call, &added);
    ensure_they_fit(call, &added, &shared)?;
    // Nothing is refused from here on. Done messages go first, because that needs no room.
    for numbers in done.values_mut() {
        numbers.sort_unstable();
        numbers.dedup();
    }
    complete(call, done.into_iter().collect(), b"")?;
    add_all(call, &added, shared)?;
    Ok(Flow::Done)
}

fn take(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (worker, bytes_max) = (super::worker_at(call, 2)?, call.count_of(4, "bytes")? as usize);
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

/// Gives out the next messages of a queue. Returns whether it has any. If the session's credit is used up, the reply
/// contains none of them.
fn take_from(call: &mut Call<'_>, key: &[u8], worker: &[u8], bytes_max: usize, count: i64) -> Result<bool, Error> {
    let (now, credit) = (call.now(), call.session.credit.clone());
    let since = credit.as_ref().and_then(|credit| credit.available_since());
    // Only messages that need an acknowledgement count towards a prefetch limit.
    let shared = credit.as_ref().map(|credit| &credit.messages).filter(|_| 0 < count);
    let count_max = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX).min(TAKEN_MAX);
    let count_max = if 0 < count { leasable_count(call, key, count_max)? } else { count_max };
    let Some(queue) = call.tx.queue(key)?.filter(|queue| !queue.settings().is_delivery_paused()) else {
        return Ok(false);
    };
    let count_max = shared.map_or(count_max, |shared| count_max.min(shared.get().max(1) as usize));
    let (mut taken, mut bytes, mut expired_count) = (Vec::new(), 0, 0);
    let (mut expires_last, mut is_next_earlier) = (None, false);
    let is_alternating = credit.as_ref().is_some_and(|credit| credit.is_alternating());
    let strict = (!is_alternating).then(|| queue.waiting_jobs()).into_iter().flatten();
    let waiting = strict.chain(is_alternating.then(|| queue.alternating_jobs()).into_iter().flatten());
    for job in waiting.filter_map(|number| queue.job(number)) {
        if expired_count == EXPIRED_MAX {
            break;
        }
        let (expires, headers) = split_headers(&job);
        if !is_current(job.options.expires, now) || !(is_current(expires, now) || is_offered(&job, since, now)) {
            expired_count += 1;
            continue;
        }
        if taken.len() == count_max || bytes_max <= bytes {
            is_next_earlier = expires.is_some_and(|at| expires_last.is_none_or(|last| at < last));
            break;
        }
        expires_last = expires;
        bytes += weight(&job, headers, bytes_max);
        taken.push((job.number, job.attempts() + 1));
    }
    if taken.is_empty() {
        return Ok(false);
    }
    if credit.as_ref().is_some_and(|credit| credit.is_withheld()) {
        taken.clear();
    } else if let Some(shared) = shared {
        taken.truncate(shared.reserve(taken.len()));
    }
    let left = (queue.len() - taken.len() - expired_count) as i64;
    if let Some(credit) = credit.as_ref().filter(|_| expired_count != 0 || is_next_earlier) {
        credit.request_cut();
    }
    let numbers: Vec<JobNumber> = taken.iter().map(|(number, _)| *number).collect();
    call.draft_reply();
    let written = write_messages(call, key, left, &numbers).and_then(|bytes| call.confirm_reply().map(|()| bytes));
    if let (Err(_), Some(shared)) = (&written, shared) {
        // If a body is on disk, the command runs again.
        shared.add(taken.len() as i64);
    }
    let written_bytes = written?;
    if taken.is_empty() {
        return Ok(true);
    }
    if let Some(credit) = &credit {
        credit.bytes.add(-(written_bytes as i64));
    }
    // As in GETJOB: a message whose lease is lost is only given out again.
    if 0 < count {
        call.reveals = Some(call.tx.jobs_end(key, &numbers));
    }
    call.count_jobs(key, JobEvent::Delivered, taken.len());
    call.tx.queue_lease(key, true, worker, None, &taken);
    if count < 0 {
        call.count_jobs(key, JobEvent::Done, taken.len());
        call.tx.queue_remove(key, RemovalReason::Done, &numbers);
    }
    Ok(true)
}

/// The bytes of a message, for a reply that has about `bytes_max`.
fn weight(job: &Job<'_>, headers: &[u8], bytes_max: usize) -> usize {
    // The size of a body that is not in the queue is unknown, but it is large, or it was spilled with others.
    match (job.body, job.options.shared_body) {
        (Body::Here(body), None) => headers.len() + body.len(),
        _ => headers.len() + bytes_max.div_ceil(16),
    }
}

/// Replies with a number, the queue, and for each message its id, how often it was given out before, what the port keeps
/// with it, and its body. Returns the size of the messages.
fn write_messages(call: &mut Call<'_>, key: &[u8], first: i64, numbers: &[JobNumber]) -> Result<usize, Error> {
    let Some((queue, bodies)) = call.tx.queue_with_bodies(key, numbers)? else {
        call.reply.null_array();
        return Ok(0);
    };
    let jobs: Vec<Job<'_>> = numbers.iter().filter_map(|number| queue.job(*number)).collect();
    call.reply.array(2 + 4 * jobs.len());
    call.reply.integer(first);
    call.reply.bulk(key);
    let mut bytes = 0;
    for job in &jobs {
        let (headers, body) = (split_headers(job).1, bodies.of(job));
        bytes += headers.len() + body.len();
        call.reply.bulk(&job.number.id(key));
        call.reply.integer(job.attempts() as i64);
        call.reply.bulk(headers);
        call.reply.bulk(body);
    }
    Ok(bytes)
}

/// Parses the arguments from `first` on as ids of jobs in the queue `key`.
pub(super) fn job_numbers(call: &Call<'_>, key: &[u8], first: usize) -> Result<Vec<JobNumber>, Error> {
    let id = |at| parse_id(call.arg(at)).filter(|(_, queue)| *queue == key).ok_or(super::BAD_ID);
    (first..call.arg_count()).map(|at| Ok(id(at)?.0)).collect()
}

/// Drops the messages that do not fit into one reply.
fn truncate_to_reply(queue: &Queue, numbers: &mut Vec<JobNumber>) {
    let mut bytes = 0;
    let fitting = numbers.iter().take_while(|number| {
        let fits = bytes < REPLY_BYTES_MAX;
        bytes += queue.job(**number).map_or(0, |job| weight(&job, split_headers(&job).1, REPLY_BYTES_MAX));
        fits
    });
    let count = fitting.count();
    numbers.truncate(count);
}

fn read(call: &mut Call<'_>) -> Result<Flow, Error> {
    let key = call.arg(2);
    let mut numbers = job_numbers(call, key, 3)?;
    if let Some(queue) = call.tx.queue(key)? {
        truncate_to_reply(queue, &mut numbers);
    }
    write_messages(call, key, numbers.len() as i64, &numbers)?;
    Ok(Flow::Done)
}

fn hold(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, error, now) = (call.arg(2), call.arg(3), call.now());
    let error = &error[..error.len().min(NOTE_BYTES_MAX)];
    let mut numbers = job_numbers(call, key, 4)?;
    numbers.sort_unstable();
    numbers.dedup();
    call.ensure_room(error.len().saturating_mul(numbers.len()))?;
    let queue = call.tx.queue(key)?;
    let jobs = numbers.into_iter().filter_map(|number| queue?.job(number));
    let moved: Vec<Moved<'_>> = jobs
        .filter(|job| matches!(job.state, JobState::Leased(_)))
        .map(|job| (job.number, JobState::Dead(now), Failure { attempts: job.attempts(), nacks: job.nacks(), error }))
        .collect();
    if !moved.is_empty() {
        call.tx.queue_move(key, &moved);
    }
    call.reply.count(moved.len());
    Ok(Flow::Done)
}

fn held(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, error, count_max) = (call.arg(2), call.arg(3), call.count_of(4, "count")? as usize);
    let (mut numbers, mut dead_count) = (Vec::new(), 0);
    if let Some(queue) = call.tx.queue(key)? {
        dead_count = queue.dead_count();
        let has_reason =
            |number: &JobNumber| queue.job(*number).and_then(|job| job.record).is_some_and(|one| *one.error == *error);
        numbers.extend(queue.dead().take(HELD_MAX.min(dead_count)).filter(has_reason).take(count_max));
        truncate_to_reply(queue, &mut numbers);
    }
    write_messages(call, key, dead_count as i64, &numbers)?;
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
    waiting_bytes: u64,
    count: usize,
    /// The earliest time since which a consumer has been available.
    available_since: Option<TimeMs>,
    /// The caller also wants to know of expiring messages that come to the front later. It needs the reason for each
    /// message, so a call with a limit takes only the messages over that limit.
    watches: bool,
}

/// The messages that CUT takes, each with its attempts, and when it may have something to do again.
fn find_excess(queue: &Queue, limits: &CutLimits, now: TimeMs) -> (Vec<(JobNumber, u64)>, i64) {
    let excess = queue.len().saturating_sub(limits.length);
    let mut excess_bytes = queue.waiting_bytes().saturating_sub(limits.waiting_bytes);
    let (mut taken, mut bytes, mut next) = (Vec::new(), 0, 0);
    let mut line = queue.waiting_jobs().filter_map(|number| queue.job(number));
    let takes_expired = !limits.watches || (limits.length == usize::MAX && i64::MAX as u64 <= limits.waiting_bytes);
    while let Some(job) = line.next() {
        let (expires, headers) = split_headers(&job);
        if excess <= taken.len() && excess_bytes == 0 && (is_current(expires, now) || !takes_expired) {
            let behind = line.take_while(|_| limits.watches).map(|job| split_headers(&job).0);
            next = next_look(expires, behind, now);
            break;
        }
        if is_offered(&job, limits.available_since, now) && !queue.settings().is_delivery_paused() {
            next = now.0 + OFFER_LOOK_MS;
            break;
        }
        if taken.len() == limits.count || REPLY_BYTES_MAX <= bytes {
            next = now.0;
            break;
        }
        bytes += weight(&job, headers, REPLY_BYTES_MAX);
        excess_bytes = excess_bytes.saturating_sub(job.options.body_bytes.unwrap_or(0));
        taken.push((job.number, job.attempts()));
    }
    // A worker of any protocol can return a leased message, and a delayed one becomes ready by itself.
    let returned = (limits.watches && queue.leased_count() != 0).then_some(now.0 + BEHIND_LOOK_MS);
    let due = queue.next_time().filter(|_| queue.delayed_count() != 0).map(|at| at.0);
    (taken, Some(next).filter(|next| *next != 0).into_iter().chain(returned).chain(due).min().unwrap_or(0))
}

fn cut(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, count_max, now) = (call.arg(2), call.count_of(4, "count")? as usize, call.now());
    let length_max = usize::try_from(call.integer(3)?).unwrap_or(usize::MAX);
    let line_bytes_max = match call.arg_count() {
        5 => u64::MAX,
        6 | 8 => call.count_of(5, "bytes")?,
        _ => return Err(Error::Syntax),
    };
    let (since_ms, watches) = if call.arg_count() == 8 { (call.integer(6)?, call.arg(7) == b"1") } else { (0, true) };
    let available_since = (since_ms != 0).then_some(TimeMs(since_ms));
    if call.tx.queue(key)?.is_some_and(|queue| queue.delayed_count() != 0) {
        call.tx.queue_catch_up(key, OVERDUE_MAX)?;
    }
    let Some(queue) = call.tx.queue(key)? else {
        call.reply.null_array();
        return Ok(Flow::Done);
    };
    let limits =
        CutLimits { length: length_max, waiting_bytes: line_bytes_max, count: count_max, available_since, watches };
    let (taken, next) = find_excess(queue, &limits, now);
    let numbers: Vec<JobNumber> = taken.iter().map(|(number, _)| *number).collect();
    write_messages(call, key, next, &numbers)?;
    if !taken.is_empty() {
        call.tx.queue_lease(key, false, b"", None, &taken);
    }
    Ok(Flow::Done)
}
