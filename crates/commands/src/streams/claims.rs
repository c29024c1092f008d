//! XCLAIM and XAUTOCLAIM: a consumer takes over pending entries of other consumers.
//!
//! If an entry was deleted from the stream meanwhile, it cannot be taken over. It is then no longer pending.
//!
//! Source: behaviour of Valkey 9.1 `t_stream.c`.

use crate::repetition::ensure_fits;
use crate::streams::PENDING_BYTES;
use crate::streams::entries::WRITE;
use crate::streams::groups::{CONSUMER_CREATED, no_group};
use crate::streams::ids::{parse_id, parse_start, write_entry, write_id};
use crate::streams::release::next_count;
use base::TimeMs;
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::refuse;
use engine::spec::{Arity, Spec};
use engine::touches::{KeyUse, Touches};
use keyspace::shard::events::Event;
use std::collections::BTreeMap;
use values::effect::stream::{ConsumerName, PendingEntry};
use values::stream::{Group, Progress, Stream, StreamId};
use wire::reply::Reply;

/// XAUTOCLAIM looks at this many pending entries for each one that it may return.
const LOOKS_EACH: usize = 10;
/// Default COUNT of XAUTOCLAIM.
const COUNT_DEFAULT: usize = 100;
/// Largest COUNT of XAUTOCLAIM.
const COUNT_MAX: i64 = i64::MAX / 16;

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "xautoclaim",
        touches: Touches::keys(&[KeyUse::RW_DELETE]),
        arity: Arity::AtLeast(6),
        since: "6.2.0",
        complexity: "O(1) if COUNT is small",
        summary: "Gives entries that have been pending for a time to a consumer, from an id on. Returns the id for the next call.",
        syntax: "key group consumer min-idle-time start [COUNT count] [JUSTID]",
        handler: claim_idle,
        ..WRITE
    },
    Spec {
        name: "xclaim",
        touches: Touches::keys(&[KeyUse::RW_UPDATE]),
        arity: Arity::AtLeast(6),
        complexity: "O(log(N)) for each id, where N is the number of pending entries",
        summary: "Gives pending entries to a consumer, by their ids.",
        syntax: "key group consumer min-idle-time id [id ...] [IDLE milliseconds] [TIME unix-time-milliseconds] \
                 [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID last-id]",
        handler: claim,
        ..WRITE
    },
];

/// The changes that a claim makes to a group.
#[derive(Default)]
struct Taken {
    /// The claimed entries by id, with their delivery time and number of deliveries.
    held: BTreeMap<StreamId, (TimeMs, u64)>,
    /// Entries that are pending but deleted from the stream.
    gone: Vec<StreamId>,
    /// Whether the consumer does not exist yet.
    is_new_consumer: bool,
}

impl Taken {
    /// No claimed entries yet.
    fn by(group: &Group, who: ConsumerName<'_>) -> Taken {
        Taken { is_new_consumer: group.consumer(who.consumer).is_none(), ..Taken::default() }
    }

    /// Applies the changes to the group.
    fn apply(mut self, call: &mut Call<'_>, who: ConsumerName<'_>, progress: Option<Progress>) {
        let (key, now) = (call.arg(1), call.now());
        if let Some(progress) = progress {
            call.tx.stream_put_group(key, who.group, progress);
        }
        call.tx.stream_see(key, who, now, (!self.held.is_empty()).then_some(now));
        if self.is_new_consumer {
            call.notify(Event::Stream, CONSUMER_CREATED, key);
        }
        if !self.gone.is_empty() {
            self.gone.sort_unstable();
            self.gone.dedup();
            call.tx.stream_release(key, who.group, &self.gone);
        }
        if !self.held.is_empty() {
            let held: Vec<PendingEntry> = self.held.into_iter().map(|(id, (at, count))| (id, at, count)).collect();
            call.tx.stream_claim(key, who, &held);
        }
    }
}

/// The group and the consumer that claims.
fn reading<'c>(call: &Call<'c>) -> ConsumerName<'c> {
    ConsumerName { group: call.arg(2), consumer: call.arg(3) }
}

/// The stream and the group of a claim. An error if one does not exist.
fn required<'c>(call: &'c mut Call<'_>) -> Result<(&'c Stream, &'c Group), Error> {
    let (key, name) = (call.arg(1), call.arg(2));
    let stream = call.tx.stream(key)?.ok_or_else(|| no_group(key, name))?;
    stream.group(name).map(|group| (stream, group)).ok_or_else(|| no_group(key, name))
}

/// Parses argument `index` as an integer. The error names `what` and the command.
fn integer(call: &Call<'_>, index: usize, what: &str, command: &str) -> Result<i64, Error> {
    call.integer(index).map_err(|_| refuse!("ERR Invalid {what} argument for {command}"))
}

/// Writes an entry, or only its id.
fn write_claimed(reply: &mut Reply<'_>, stream: &Stream, id: StreamId, just_id: bool) {
    // Unlike `Stream::entry`, this keeps no copy of a paged entry.
    if just_id || stream.each((id, id), false, 1, |entry| write_entry(reply, entry)) == 0 {
        write_id(reply, id);
    }
}

/// The options of XCLAIM, which follow the ids.
#[derive(Default)]
struct ClaimOptions {
    delivered_at: Option<i64>,
    delivery_count: Option<u64>,
    force: bool,
    just_id: bool,
    last_id: StreamId,
}

impl ClaimOptions {
    fn parse(call: &Call<'_>, from: usize) -> Result<ClaimOptions, Error> {
        let mut options = ClaimOptions::default();
        let mut index = from;
        while index < call.arg_count() {
            let has_value = index + 1 < call.arg_count();
            let value = |what| integer(call, index + 1, what, "XCLAIM");
            if call.is_word(index, "FORCE") {
                options.force = true;
                index += 1;
                continue;
            } else if call.is_word(index, "JUSTID") {
                options.just_id = true;
                index += 1;
                continue;
            } else if has_value && call.is_word(index, "IDLE") {
                options.delivered_at = Some(call.now().0.saturating_sub(value("IDLE option")?));
            } else if has_value && call.is_word(index, "TIME") {
                options.delivered_at = Some(value("TIME option")?);
            } else if has_value && call.is_word(index, "RETRYCOUNT") {
                options.delivery_count = u64::try_from(value("RETRYCOUNT option")?).ok();
            } else if has_value && call.is_word(index, "LASTID") {
                options.last_id = parse_id(call.arg(index + 1), 0)?;
            } else {
                return Err(refuse!("ERR Unrecognized XCLAIM option '{}'", String::from_utf8_lossy(call.arg(index))));
            }
            index += 2;
        }
        Ok(options)
    }

    /// The delivery time of the claimed entries. An impossible time counts as now.
    fn delivered_at(&self, now: TimeMs) -> TimeMs {
        TimeMs(self.delivered_at.filter(|at| (0..=now.0).contains(at)).unwrap_or(now.0))
    }
}

fn claim(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (who, now) = (reading(call), call.now());
    required(call)?;
    let idle_ms_min = integer(call, 4, "min-idle-time", "XCLAIM")?;
    let ids: Vec<StreamId> = call.args.skip(5).iter().map_while(|text| parse_id(text, 0).ok()).collect();
    let options = ClaimOptions::parse(call, 5 + ids.len())?;
    let at = options.delivered_at(now);
    call.draft_reply();
    let stream = call.tx.stream(call.args.at(1))?.expect("it was looked at above");
    let group = stream.group(who.group).expect("it was looked at above");
    let mut taken = Taken::by(group, who);
    let (mark, mut count) = (call.reply.mark(), 0);
    for id in ids {
        let pending = group.pending_at(id).map(|pending| (pending.delivered_at, pending.delivery_count));
        let pending = taken.held.get(&id).copied().or(pending);
        if !stream.contains(id) {
            taken.gone.extend(pending.map(|_| id));
            continue;
        }
        let is_busy = pending.is_some_and(|(at, _)| 0 < idle_ms_min && now.0.saturating_sub(at.0) < idle_ms_min);
        if is_busy || (pending.is_none() && !options.force) {
            continue;
        }
        if taken.held.contains_key(&id) {
            ensure_fits(call.reply.since(mark).len())?;
        }
        let before_count = pending.map_or(1, |(_, count)| count); // An entry that FORCE adds counts as delivered once.
        let after_count = if options.just_id { before_count } else { next_count(before_count) };
        taken.held.insert(id, (at, options.delivery_count.unwrap_or(after_count)));
        write_claimed(&mut call.reply, stream, id, options.just_id);
        count += 1;
    }
    call.reply.array_since(mark, count);
    let progress = group.progress();
    let later = Some(options.last_id).filter(|id| progress.last_id < *id);
    call.confirm_reply()?;
    taken.apply(call, who, later.map(|last_id| Progress { last_id, ..progress }));
    Ok(Flow::Done)
}

/// Parses the options of XAUTOCLAIM, which follow the start id: most entries to return, and whether to return only ids.
fn claim_idle_options(call: &Call<'_>) -> Result<(usize, bool), Error> {
    let (mut count, mut just_id) = (COUNT_DEFAULT, false);
    let mut index = 6;
    while index < call.arg_count() {
        if call.is_word(index, "COUNT") && index + 1 < call.arg_count() {
            let asked = call.integer(index + 1).ok().filter(|count| (1..=COUNT_MAX).contains(count));
            count = asked.ok_or(Error::text("ERR COUNT must be > 0"))? as usize;
            index += 2;
        } else if call.is_word(index, "JUSTID") {
            just_id = true;
            index += 1;
        } else {
            return Err(Error::Syntax);
        }
    }
    Ok((count, just_id))
}

fn claim_idle(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (who, now) = (reading(call), call.now());
    let idle_ms_min = integer(call, 4, "min-idle-time", "XAUTOCLAIM")?;
    let start = parse_start(call.arg(5))?;
    let (mut left_count, just_id) = claim_idle_options(call)?;
    required(call)?;
    call.draft_reply();
    let mut limit = call.result_limit();
    let stream = call.tx.stream(call.args.at(1))?.expect("it was looked at above");
    let group = stream.group(who.group).expect("it was looked at above");
    let mut pending = group.pending(start, StreamId::MAX);
    let mut taken = Taken::by(group, who);
    for _ in 0..left_count.saturating_mul(LOOKS_EACH) {
        if left_count == 0 {
            break;
        }
        let Some(one) = pending.next() else { break };
        if !stream.contains(one.id) {
            taken.gone.push(one.id);
        } else if 0 < idle_ms_min && now.0.saturating_sub(one.delivered_at.0) < idle_ms_min {
            continue;
        } else {
            taken.held.insert(one.id, (now, if just_id { one.delivery_count } else { next_count(one.delivery_count) }));
        }
        limit.ensure_growth((taken.held.len() + taken.gone.len()) * PENDING_BYTES)?;
        left_count -= 1;
    }
    call.reply.array(3);
    write_id(&mut call.reply, pending.next().map_or(StreamId::MIN, |next| next.id));
    call.reply.array(taken.held.len());
    for id in taken.held.keys() {
        write_claimed(&mut call.reply, stream, *id, just_id);
    }
    call.reply.array(taken.gone.len());
    for id in &taken.gone {
        write_id(&mut call.reply, *id);
    }
    drop(pending);
    call.confirm_reply()?;
    call.ensure_memory(taken.held.len() * PENDING_BYTES)?;
    taken.apply(call, who, None);
    Ok(Flow::Done)
}
