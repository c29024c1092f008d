//! XREAD: returns entries after the ids that a client has seen. It can wait for them.
//!
//! Source: behaviour of Valkey 9.1 `t_stream.c`, and the command reference of Redis 8.10 for MAXCOUNT and MAXSIZE.

use crate::repetition::RepetitionGuard;
use crate::streams::entries::{READ, put_range};
use crate::streams::ids::{parse_id, write_entry};
use engine::call::{Call, Flow};
use engine::elements::Elements;
use engine::error::Error;
use engine::refuse;
use engine::reply_budget::ReplyBudget;
use engine::route::{Dispatch, Route};
use engine::spec::{Arity, Flags, Keys, Share, Spec};
use engine::waiting::Wait;
use keyspace::Kind;
use std::ops::{ControlFlow, Range};
use values::stream::{Stream, StreamId};
use wire::args::Args;
use wire::reply::{Protocol, Reply};

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[Spec {
    name: "xread",
    elements: Elements::Streams,
    keys: Keys::After { word: "STREAMS", share: Share::Half, from: 1, options: OPTIONS },
    flags: Flags::READONLY.and(Flags::BLOCKING).and(Flags::MOVABLEKEYS),
    arity: Arity::AtLeast(4),
    summary: "Returns the entries of streams after given ids. With BLOCK, waits if there are none.",
    syntax: "[COUNT count] [MAXCOUNT maxcount] [MAXSIZE maxsize] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]",
    handler: read,
    route: Route::dispatch(Dispatch::StreamRead),
    ..READ
}];

/// The options of a read, and how many arguments each has.
pub(crate) const OPTIONS: &[(&str, u8)] =
    &[("COUNT", 1), ("MAXCOUNT", 1), ("MAXSIZE", 1), ("BLOCK", 1), ("GROUP", 2), ("CLAIM", 1)];

/// The options of a read.
#[derive(Default)]
pub(crate) struct ReadOptions {
    /// Most entries of each stream; 0 means no limit.
    pub(crate) count: usize,
    /// How many milliseconds to wait if there are no entries; 0 means for ever. `None` does not wait.
    pub(crate) block_ms: Option<u64>,
    /// The limits for all streams together.
    pub(crate) budget: ReplyBudget,
}

impl ReadOptions {
    /// Most entries of each stream.
    pub(crate) fn most(&self) -> usize {
        if self.count == 0 { self.budget.count } else { self.count }
    }

    /// Parses the option at `index` and its value, if both XREAD and XREADGROUP have it. Returns whether they do.
    pub(crate) fn parse_shared(&mut self, call: &Call<'_>, index: usize) -> Result<bool, Error> {
        let positive = |name: &str| {
            let number = usize::try_from(call.integer(index + 1)?).ok().filter(|number| 0 < *number);
            number.ok_or_else(|| refuse!("ERR {name} must be a positive integer"))
        };
        match () {
            () if call.is_word(index, "COUNT") => self.count = usize::try_from(call.integer(index + 1)?).unwrap_or(0),
            () if call.is_word(index, "BLOCK") => self.block_ms = Some(call.block_ms(index + 1)?),
            () if call.is_word(index, "MAXCOUNT") => self.budget.count = positive("MAXCOUNT")?,
            () if call.is_word(index, "MAXSIZE") => self.budget.bytes = positive("MAXSIZE")?,
            () => return Ok(false),
        }
        Ok(true)
    }

    /// Refuses options that contradict each other.
    pub(crate) fn checked(self) -> Result<ReadOptions, Error> {
        if self.budget.count < self.count {
            return Err(Error::text("ERR MAXCOUNT must be greater than or equal to COUNT"));
        }
        Ok(self)
    }
}

/// Writes what precedes the entries of a stream.
pub(crate) fn write_key(reply: &mut Reply<'_>, key: &[u8], budget: &mut ReplyBudget) {
    let mark = reply.mark();
    if reply.protocol() == Protocol::Resp2 {
        reply.array(2);
    }
    reply.bulk(key);
    budget.add_key(reply.since(mark).len());
}

/// Writes an array of up to `count_max` entries from `start` on, until the budget is spent.
fn write_within(reply: &mut Reply<'_>, stream: &Stream, start: StreamId, count_max: usize, budget: &mut ReplyBudget) {
    let (mark, mut count) = (reply.mark(), 0);
    let _ = stream.visit((start, StreamId::MAX), false, |entry| {
        let begin = reply.mark();
        write_entry(reply, &entry);
        count += 1;
        let has_room = budget.add_entry(reply.since(begin).len()) && count < count_max && !reply.is_refused();
        if has_room { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    reply.array_since(mark, count);
}

/// Keys, and an id for each.
#[derive(Clone, Copy)]
pub(crate) struct KeysAndIds<'a> {
    args: Args<'a>,
    /// The position of the first key.
    start: usize,
    /// How many keys there are.
    pub(crate) count: usize,
}

impl<'a> KeysAndIds<'a> {
    /// Parses the arguments from `start` on, which follow STREAMS.
    pub(crate) fn parse(args: Args<'a>, start: usize, command: &str, symbol: char) -> Result<KeysAndIds<'a>, Error> {
        let args = args.skip(start);
        if !args.count().is_multiple_of(2) {
            return Err(refuse!(
                "ERR Unbalanced '{command}' list of streams: for each stream key an ID or '{symbol}' must be specified."
            ));
        }
        Ok(KeysAndIds { args, start, count: args.count() / 2 })
    }

    pub(crate) fn key(&self, index: usize) -> &'a [u8] {
        self.args.at(index)
    }

    pub(crate) fn id(&self, index: usize) -> &'a [u8] {
        self.args.at(self.count + index)
    }

    /// The positions of the keys.
    pub(crate) fn keys(&self) -> Range<usize> {
        self.start..self.start + self.count
    }

    /// The position of an id.
    fn id_at(&self, index: usize) -> usize {
        self.start + self.count + index
    }
}

/// Parses the options up to STREAMS.
fn parse<'a>(call: &Call<'a>) -> Result<(ReadOptions, KeysAndIds<'a>), Error> {
    let mut options = ReadOptions::default();
    let mut index = 1;
    while index + 1 < call.arg_count() {
        if options.parse_shared(call, index)? {
            index += 2;
        } else if call.is_word(index, "STREAMS") {
            let wanted = KeysAndIds::parse(call.args, index + 1, "xread", '$')?;
            return Ok((options.checked()?, wanted));
        } else if call.is_word(index, "GROUP") && index + 2 < call.arg_count() {
            return Err(Error::text("ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead."));
        } else if call.is_word(index, "CLAIM") {
            return Err(Error::text("ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead."));
        } else if call.is_word(index, "NOACK") {
            return Err(Error::text("ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead."));
        } else {
            break;
        }
    }
    Err(Error::Syntax)
}

/// The id after which the client wants to read.
fn after(text: &[u8], stream: Option<&Stream>) -> Result<StreamId, Error> {
    match text {
        b"$" => Ok(stream.map_or(StreamId::MIN, |stream| stream.counters().last_id)),
        b"+" => {
            let last = stream.filter(|stream| !stream.is_empty()).map(|stream| stream.counters().last_id);
            Ok(last.and_then(StreamId::previous).unwrap_or_default())
        }
        b">" => Err(Error::text(
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
        )),
        _ => parse_id(text, 0),
    }
}

fn read(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (options, wanted) = parse(call)?;
    let mut starts = Vec::with_capacity(wanted.count);
    for index in 0..wanted.count {
        starts.push(after(wanted.id(index), call.tx.stream(wanted.key(index))?)?);
    }
    let (mark, mut served_count) = (call.reply.mark(), 0);
    let mut guard = RepetitionGuard::new(&call.reply);
    // A command that has blocked is finished by another client, which takes no slices.
    let may_slice = wanted.count == 1 && options.block_ms.is_none() && call.may_slice();
    let (mut rest, mut budget) = (None, options.budget);
    // For a single stream, MAXCOUNT is the same as COUNT.
    let needs_budget = budget.bytes != usize::MAX || (budget.is_limited() && 1 < wanted.count);
    for (index, after) in starts.iter().copied().enumerate() {
        guard.check(&call.reply, (0..wanted.count).map(|index| wanted.key(index)))?;
        let key = wanted.key(index);
        let found = call.tx.stream(key)?.filter(|stream| stream.top_id().is_some_and(|top| after < top));
        let (Some(stream), Some(start)) = (found, after.next()) else { continue };
        write_key(&mut call.reply, key, &mut budget);
        if needs_budget {
            write_within(&mut call.reply, stream, start, options.most(), &mut budget);
        } else {
            rest = put_range(&mut call.reply, stream, (start, StreamId::MAX), false, options.most(), may_slice);
        }
        served_count += 1;
        if budget.is_spent() {
            break;
        }
    }
    if let (0, Some(timeout_ms)) = (served_count, options.block_ms) {
        return Ok(wait(call, &wanted, &starts, timeout_ms));
    }
    match (served_count, call.reply.protocol()) {
        (0, _) => call.reply.null_array(),
        (_, Protocol::Resp2) => call.reply.array_since(mark, served_count),
        (_, Protocol::Resp3) => call.reply.map_since(mark, served_count),
    }
    Ok(rest.map_or(Flow::Done, |rest| call.begin_slices(wanted.key(0), mark, options.most(), rest)))
}

/// Waits for entries after these ids. `$` keeps the meaning that it had when the client sent the command.
fn wait(call: &mut Call<'_>, wanted: &KeysAndIds<'_>, starts: &[StreamId], timeout_ms: u64) -> Flow {
    let lasts = starts.iter().enumerate().filter(|(index, _)| wanted.id(*index) == b"$");
    let texts: Vec<_> = lasts.map(|(index, id)| (wanted.id_at(index), id.text())).collect();
    let replaced: Vec<(usize, &[u8])> = texts.iter().map(|(at, text)| (*at, &**text)).collect();
    let kind = keyspace::partition::waiting::WakeWhen::has(Kind::Stream);
    call.wait_for_keys(wanted.keys(), &Wait { wanted: kind, timeout_ms, replaced: &replaced })
}
