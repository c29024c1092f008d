//! XREADGROUP: returns entries that no consumer of the group has received yet, or those that this consumer has received
//! and not acknowledged.
//!
//! If the stream or the group is deleted, consumers that wait for entries get an error. A consumer counts as seen when
//! it begins to wait, and again when it receives entries.
//!
//! With CLAIM, the consumer first takes over pending entries that have been idle long enough. Time alone makes an entry
//! idle, so a waiting command asks to run again when the next one is due.
//!
//! A probe with MAXCOUNT or MAXSIZE replies with the entries that it would deliver, so that its caller can divide these limits.
//!
//! Source: behaviour of Valkey 9.1 `t_stream.c`, and of Redis 8.8 for CLAIM. The command reference of Redis 8.10 for the limits.

use crate::streams::PENDING_BYTES;
use crate::streams::entries::WRITE;
use crate::streams::groups::CONSUMER_CREATED;
use crate::streams::ids::{parse_id, write_entry, write_entry_with_history, write_id};
use crate::streams::read::{KeysAndIds, OPTIONS, ReadOptions, write_key};
use crate::streams::release::next_count;
use base::TimeMs;
use engine::call::{Await, Call, Flow};
use engine::elements::Elements;
use engine::error::Error;
use engine::refuse;
use engine::reply_budget::ReplyBudget;
use engine::room::UNCHECKED_BYTES_MAX;
use engine::route::{Dispatch, Route};
use engine::spec::{Arity, Flags, Keys, Share, Spec};
use engine::touches::{KeyUse, Touches};
use engine::waiting::Wait;
use keyspace::Kind;
use keyspace::shard::events::Event;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use values::effect::stream::{ConsumerName, PendingEntry};
use values::stream::{Consumer, Group, Pending, Stream, StreamId};
use wire::reply::Protocol;

/// A waiting CLAIM runs again after at most this time, because XCLAIM can make an entry idle without waking it.
const CLAIM_RETRY_MS_MAX: i64 = 1000;
/// It runs again after at least this time, so that `CLAIM 0` does not spin.
const CLAIM_RETRY_MS_MIN: i64 = 10;

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[Spec {
    name: "xreadgroup",
    route: Route::dispatch(Dispatch::GroupRead),
    elements: Elements::Streams,
    touches: Touches::keys(&[KeyUse::RO_ACCESS]),
    arity: Arity::AtLeast(7),
    flags: Flags::WRITE.and(Flags::BLOCKING).and(Flags::MOVABLEKEYS),
    keys: Keys::After { word: "STREAMS", share: Share::Half, from: 4, options: OPTIONS },
    complexity: "O(M) for M entries returned; with CLAIM, plus O(P) for P pending entries",
    summary: "Returns entries of streams that no consumer of a group has received yet, or that are \
        pending for this one. With BLOCK, waits if there are none.",
    syntax: "GROUP group consumer [COUNT count] [MAXCOUNT maxcount] [MAXSIZE maxsize] [BLOCK milliseconds] \
        [CLAIM min-idle-time] [NOACK] STREAMS key [key ...] id [id ...]",
    handler: read,
    ..WRITE
}];

/// The options before the streams.
struct GroupRead<'a> {
    who: ConsumerName<'a>,
    options: ReadOptions,
    /// NOACK: delivered entries count as acknowledged.
    no_ack: bool,
    /// CLAIM: pending entries that have been idle for this many milliseconds are delivered first.
    idle_ms_min: Option<i64>,
}

/// Which entries to read from a stream.
#[derive(Clone, Copy)]
enum ReadFrom {
    /// Those that no consumer has received yet.
    New,
    /// Those that are pending for this consumer, after an id.
    Pending(StreamId),
}

fn parse<'a>(call: &Call<'a>) -> Result<(GroupRead<'a>, KeysAndIds<'a>), Error> {
    let (mut who, mut options, mut no_ack) = (None, ReadOptions::default(), false);
    let (mut index, mut idle_ms_min) = (1, None);
    while index + 1 < call.arg_count() {
        if options.parse_shared(call, index)? {
            index += 2;
        } else if call.is_word(index, "GROUP") && index + 2 < call.arg_count() {
            who = Some(ConsumerName { group: call.arg(index + 1), consumer: call.arg(index + 2) });
            index += 3;
        } else if call.is_word(index, "CLAIM") {
            let ms = call.integer(index + 1);
            match ms.map_err(|_| Error::text("ERR min-idle-time is not an integer or out of range"))? {
                ..0 => return Err(Error::text("ERR min-idle-time must be a positive integer")),
                ms => idle_ms_min = Some(ms),
            }
            index += 2;
        } else if call.is_word(index, "NOACK") {
            no_ack = true;
            index += 1;
        } else if call.is_word(index, "STREAMS") {
            let wanted = KeysAndIds::parse(call.args, index + 1, "xreadgroup", '>')?;
            let who = who.ok_or(Error::text("ERR Missing GROUP option for XREADGROUP"))?;
            return Ok((GroupRead { who, options: options.checked()?, no_ack, idle_ms_min }, wanted));
        } else {
            break;
        }
    }
    Err(Error::Syntax)
}

fn from(text: &[u8]) -> Result<ReadFrom, Error> {
    let meaningless = |id: char| {
        refuse!(
            "ERR The {id} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer \
             by specifying a proper ID, or use the > ID to get new messages. The {id} ID would just return an empty \
             result set."
        )
    };
    match text {
        b">" => Ok(ReadFrom::New),
        b"$" => Err(meaningless('$')),
        b"+" => Err(meaningless('+')),
        _ => parse_id(text, 0).map(ReadFrom::Pending),
    }
}

fn read(call: &mut Call<'_>) -> Result<Flow, Error> {
    let mut limit = call.result_limit();
    let (read, wanted) = parse(call)?;
    let (mut sources, now, mut all_bytes) = (Vec::with_capacity(wanted.count), call.now(), 0);
    for index in 0..wanted.count {
        let (key, group) = (wanted.key(index), read.who.group);
        let Some((stream, group)) = call.tx.stream(key)?.and_then(|stream| Some((stream, stream.group(group)?))) else {
            let (key, group) = (String::from_utf8_lossy(key), String::from_utf8_lossy(group));
            return Err(refuse!(
                "NOGROUP No such key '{key}' or consumer group '{group}' in XREADGROUP with GROUP option"
            ));
        };
        let source = from(wanted.id(index))?;
        let (start, count) = match source {
            ReadFrom::New => (group.progress().last_id, usize::MAX),
            ReadFrom::Pending(after) => (after, group.consumer(read.who.consumer).map_or(0, Consumer::pending_count)),
        };
        if UNCHECKED_BYTES_MAX < stream.paged_bytes(count.min(read.options.most())) {
            let later_count = stream.divide((start, StreamId::MAX)).map_or(count, |(ranks, _)| ranks.len());
            // Only the reply has the entries.
            let bytes = stream.paged_bytes(count.min(later_count).min(read.options.most()));
            limit.ensure(bytes.min(read.options.budget.bytes) / 2)?;
        }
        let entry_count = read.options.most().min(stream.len() as usize);
        all_bytes += stream.bytes() + stream.paged_bytes(entry_count) + entry_count * PENDING_BYTES;
        let is_ready = || {
            matches!(source, ReadFrom::Pending(_))
                || stream.top_id().is_some_and(|top| start < top)
                || !claimable(stream, group, &read, now).is_empty()
        };
        if call.session.probes && !read.options.budget.is_limited() && is_ready() && call.ends_probe() {
            return Ok(Flow::Done);
        }
        sources.push(source);
    }
    // The entries of one stream are delivered before the reply has those of the next, which may not fit.
    let may_refuse = call.checks_process_memory()
        && (1 == sources.len() || call.is_undoable() || budget::UNMEASURED_BYTES_MAX < all_bytes);
    let savepoint = (may_refuse && 1 < sources.len() && !call.is_undoable()).then(|| call.tx.savepoint());
    let (mark, mut served_count, mut budget) = (call.reply.mark(), 0, read.options.budget);
    for (index, source) in sources.into_iter().enumerate() {
        let key = wanted.key(index);
        let (begin, budget_before) = (call.reply.mark(), budget);
        write_key(&mut call.reply, key, &mut budget);
        if may_refuse {
            call.draft_reply();
        }
        let served = match source {
            ReadFrom::New => read_new(call, key, &read, &mut budget),
            ReadFrom::Pending(after) => read_pending(call, key, &read, after, &mut budget),
        };
        // A stream without entries leaves the draft open.
        let served = served.and_then(|is_served| call.confirm_reply().map(|()| is_served));
        if let (Err(_), Some(savepoint)) = (&served, &savepoint) {
            call.tx.roll_back(savepoint);
        }
        if served? {
            served_count += 1;
        } else {
            call.reply.rewind(begin);
            budget = budget_before;
        }
        if budget.is_spent() {
            break;
        }
    }
    if let (0, Some(timeout_ms)) = (served_count, read.options.block_ms) {
        let kind = keyspace::partition::waiting::WakeWhen {
            or_gone: true,
            ..keyspace::partition::waiting::WakeWhen::has(Kind::Stream)
        };
        let retry_ms = claim_retry_ms(call, &read, &wanted)?;
        let flow = call.wait_for_keys(wanted.keys(), &Wait { wanted: kind, timeout_ms, replaced: &[] });
        if let (Flow::Await(Await::Keys(waiter)), Some(retry_ms)) = (&flow, retry_ms) {
            waiter.retry_after(retry_ms);
        }
        return Ok(flow);
    }
    match (served_count, call.reply.protocol()) {
        (0, _) => call.reply.null_array(),
        (_, Protocol::Resp2) => call.reply.array_since(mark, served_count),
        (_, Protocol::Resp3) => call.reply.map_since(mark, served_count),
    }
    Ok(Flow::Done)
}

/// With CLAIM: the time until a pending entry of one of the streams may be idle long enough.
fn claim_retry_ms(call: &mut Call<'_>, read: &GroupRead<'_>, wanted: &KeysAndIds<'_>) -> Result<Option<u64>, Error> {
    let Some(idle_ms_min) = read.idle_ms_min else { return Ok(None) };
    let (now, mut retry_ms) = (call.now(), idle_ms_min);
    for index in 0..wanted.count {
        let group = call.tx.stream(wanted.key(index))?.and_then(|stream| stream.group(read.who.group));
        let Some(group) = group else { continue };
        let _ = group.visit_pending::<()>(None, (StreamId::MIN, StreamId::MAX), |pending| {
            // Entries that are due already were deleted from the stream.
            if let left_ms @ 1.. = idle_ms_min - idle_ms(&pending, now) {
                retry_ms = retry_ms.min(left_ms);
            }
            ControlFlow::Continue(())
        });
    }
    Ok(Some(retry_ms.clamp(CLAIM_RETRY_MS_MIN, CLAIM_RETRY_MS_MAX) as u64))
}

fn idle_ms(pending: &Pending<'_>, now: TimeMs) -> i64 {
    now.0.saturating_sub(pending.delivered_at.0).max(0)
}

/// The pending entries that CLAIM delivers, longest idle first. Entries that were deleted from the stream stay pending.
/// The names of their consumers are left out.
fn claimable(stream: &Stream, group: &Group, read: &GroupRead<'_>, now: TimeMs) -> Vec<Pending<'static>> {
    let Some(idle_ms_min) = read.idle_ms_min else { return Vec::new() };
    // The longest idle ones so far, with their delivery counts.
    let mut idle = BTreeMap::new();
    let _ = group.visit_pending::<()>(None, (StreamId::MIN, StreamId::MAX), |pending| {
        let (place, is_full) = ((pending.delivered_at, pending.id), read.options.most() <= idle.len());
        let is_among_them = !is_full || idle.last_key_value().is_some_and(|(last, _)| place < *last);
        if idle_ms_min <= idle_ms(&pending, now) && is_among_them && stream.contains(pending.id) {
            idle.insert(place, pending.delivery_count);
            if is_full {
                idle.pop_last();
            }
        }
        ControlFlow::Continue(())
    });
    let pending = |((delivered_at, id), delivery_count)| Pending { id, consumer: b"", delivered_at, delivery_count };
    idle.into_iter().map(pending).collect()
}

/// What the group knows about the consumer when it reads.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ConsumerState {
    /// The consumer does not exist yet.
    New,
    /// The consumer was last seen earlier.
    Later,
    /// The consumer was already seen in this millisecond.
    Already,
}

impl ConsumerState {
    fn of(group: &Group, who: ConsumerName<'_>, now: TimeMs) -> ConsumerState {
        match group.consumer(who.consumer) {
            None => ConsumerState::New,
            Some(consumer) if consumer.seen_at() == now => ConsumerState::Already,
            Some(_) => ConsumerState::Later,
        }
    }

    /// Publishes the creation of the consumer, if it is new.
    fn tell(self, call: &mut Call<'_>, key: &[u8]) {
        if self == ConsumerState::New {
            call.notify(Event::Stream, CONSUMER_CREATED, key);
        }
    }
}

/// Delivers claimed entries, then those that no consumer has received yet. Returns whether there were any.
fn read_new(call: &mut Call<'_>, key: &[u8], read: &GroupRead<'_>, budget: &mut ReplyBudget) -> Result<bool, Error> {
    let (who, now) = (read.who, call.now());
    let stream = call.tx.stream(key)?.expect("it was looked at above");
    let group = stream.group(who.group).expect("it was looked at above");
    let mut seen = ConsumerState::of(group, who, now);
    let mut progress = group.progress();
    let start = progress.last_id.next().filter(|start| stream.top_id().is_some_and(|top| *start <= top));
    let (mark, mut ids, mut claimed) = (call.reply.mark(), Vec::new(), Vec::<PendingEntry>::new());
    let mut has_room = true;
    for pending in claimable(stream, group, read, now) {
        let begin = call.reply.mark();
        let written_count = stream.each((pending.id, pending.id), false, 1, |entry| {
            write_entry_with_history(&mut call.reply, entry, idle_ms(&pending, now), pending.delivery_count);
        });
        if written_count == 0 {
            return Err(Error::Unreadable);
        }
        claimed.push((pending.id, now, next_count(pending.delivery_count)));
        has_room = budget.add_entry(call.reply.since(begin).len()) && claimed.len() < read.options.most();
        if !has_room {
            break;
        }
    }
    if let Some(start) = start.filter(|_| has_room) {
        let _ = stream.visit((start, StreamId::MAX), false, |entry| {
            let begin = call.reply.mark();
            match read.idle_ms_min {
                Some(_) => write_entry_with_history(&mut call.reply, &entry, 0, 0),
                None => write_entry(&mut call.reply, &entry),
            }
            if call.reply.is_refused() {
                return ControlFlow::Break(());
            }
            progress = stream.progress_to(progress, entry.id);
            ids.push(entry.id);
            let has_room =
                budget.add_entry(call.reply.since(begin).len()) && claimed.len() + ids.len() < read.options.most();
            if has_room { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
    }
    call.reply.array_since(mark, claimed.len() + ids.len());
    call.confirm_reply()?;
    if call.session.probes && 0 < claimed.len() + ids.len() {
        return Ok(true);
    }
    call.ensure_memory((claimed.len() + if read.no_ack { 0 } else { ids.len() }) * PENDING_BYTES)?;
    if !claimed.is_empty() {
        claimed.sort_unstable_by_key(|(id, ..)| *id);
        call.tx.stream_see(key, who, now, Some(now));
        seen.tell(call, key);
        seen = ConsumerState::Already;
        call.tx.stream_claim(key, who, &claimed);
    }
    if !ids.is_empty() && !read.no_ack {
        call.tx.stream_deliver(key, who, now, progress, &ids);
        seen.tell(call, key);
        return Ok(true);
    }
    // A consumer that finds nothing is a worker, too.
    call.tx.count_taken(ids.len().max(1) as u64);
    let still_waits = ids.is_empty() && call.has_waited();
    if seen != ConsumerState::Already && !still_waits {
        call.tx.stream_see(key, who, now, None);
        seen.tell(call, key);
    }
    if !ids.is_empty() {
        call.tx.stream_put_group(key, who.group, progress);
    }
    Ok(!ids.is_empty() || !claimed.is_empty())
}

/// Delivers the consumer's pending entries again.
fn read_pending(
    call: &mut Call<'_>,
    key: &[u8],
    read: &GroupRead<'_>,
    after: StreamId,
    budget: &mut ReplyBudget,
) -> Result<bool, Error> {
    let (who, now) = (read.who, call.now());
    let stream = call.tx.stream(key)?.expect("it was looked at above");
    let group = stream.group(who.group).expect("it was looked at above");
    let seen = ConsumerState::of(group, who, now);
    let mut held: Vec<PendingEntry> = Vec::new();
    let (mark, mut count) = (call.reply.mark(), 0);
    if let (Some(consumer), Some(start)) = (group.consumer(who.consumer), after.next()) {
        let _ = group.visit_pending(Some(consumer), (start, StreamId::MAX), |pending| {
            let begin = call.reply.mark();
            count += 1;
            if 0 < stream.each((pending.id, pending.id), false, 1, |entry| write_entry(&mut call.reply, entry)) {
                held.push((pending.id, now, next_count(pending.delivery_count)));
            } else {
                call.reply.array(2);
                write_id(&mut call.reply, pending.id);
                call.reply.null_array();
            }
            let has_room = budget.add_entry(call.reply.since(begin).len()) && count < read.options.most();
            if has_room { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
    }
    call.reply.array_since(mark, count);
    call.confirm_reply()?;
    if call.session.probes {
        return Ok(true);
    }
    call.tx.count_taken(u64::from(held.is_empty()));
    if seen != ConsumerState::Already {
        call.tx.stream_see(key, who, now, None);
        seen.tell(call, key);
    }
    if !held.is_empty() {
        call.tx.stream_claim(key, who, &held);
    }
    Ok(true)
}
