//! Streams: adds entries, reads ranges of them, removes entries, and sets the last id.
//!
//! An empty stream continues to exist, because it has its last id and its groups.
//!
//! Deliberately not here: reading new entries (`read.rs`), groups (`groups.rs`, `claims.rs`), and XINFO (`info.rs`).
//!
//! Source: behaviour of Valkey 9.1 `t_stream.c`.

use crate::streams::ids::write_id;
use crate::streams::ids::{
    INVALID_ID, halves, parse_end, parse_half, parse_id, parse_ids, parse_start, write_entries, write_entry,
};
use crate::streams::producers::Idempotence;
use crate::streams::references::{References, release_through, trim_acknowledged};
use engine::call::{Call, Flow};
use engine::elements::Elements;
use engine::error::Error;
use engine::refuse;
use engine::route::Route;
use engine::slices::{self, SliceCursor};
use engine::spec::{Arity, Flags, Group, Keys, Scope, Spec};
use engine::touches::{KeyUse, Touches};
use keyspace::shard::events::Event;
use values::stream::{BlockLimits, Counters, ENTRY_BYTES_MAX, Stream, StreamId, Trim};
use wire::reply::Reply;

pub(crate) const READ: Spec = Spec {
    name: "",
    arity: Arity::AtLeast(4),
    flags: Flags::READONLY,
    keys: Keys::ONE,
    scope: Scope::Keys,
    group: Group::Stream,
    since: "5.0.0",
    complexity: "O(log(N)+M) for a stream of N entries and M entries returned",
    summary: "",
    syntax: "",
    handler: range,
    subcommands: &[],
    touches: Touches::BY_FLAGS,
    route: Route::DEFAULT,
    elements: Elements::Unknown,
};

pub(crate) const WRITE: Spec = Spec { flags: Flags::WRITE.and(Flags::FAST), complexity: "O(1)", ..READ };

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "xadd",
        touches: Touches::keys(&[KeyUse::RW_UPDATE]),
        arity: Arity::AtLeast(5),
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
        complexity: "O(1) when adding, O(N) for N entries trimmed",
        summary: "Adds an entry at the end of a stream, and returns its id. Creates the stream if necessary.",
        syntax: "key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMPAUTO producer | IDMP producer message] \
                 [<MAXLEN | MINID> [= | ~] threshold [LIMIT count]] <* | id> field value [field value ...]",
        handler: add,
        ..WRITE
    },
    Spec {
        name: "xdel",
        elements: Elements::Id,
        touches: Touches::keys(&[KeyUse::RW_DELETE]),
        arity: Arity::AtLeast(3),
        complexity: "O(log(N)) for each id in a stream of N entries",
        summary: "Removes entries of a stream by their ids; returns how many there were.",
        syntax: "key id [id ...]",
        handler: delete,
        ..WRITE
    },
    Spec {
        name: "xlen",
        touches: Touches::keys(&[KeyUse::RO]),
        arity: Arity::Exactly(2),
        flags: Flags::READONLY.and(Flags::FAST),
        complexity: "O(1)",
        summary: "Returns the number of entries of a stream.",
        syntax: "key",
        handler: count,
        ..READ
    },
    Spec {
        name: "xrange",
        elements: Elements::Id,
        summary: "Returns the entries of a stream within a range of ids.",
        syntax: "key start end [COUNT count]",
        ..READ
    },
    Spec {
        name: "xrevrange",
        elements: Elements::Id,
        summary: "Returns the entries of a stream within a range of ids, last to first.",
        syntax: "key end start [COUNT count]",
        handler: range_back,
        ..READ
    },
    Spec {
        name: "xsetid",
        touches: Touches::keys(&[KeyUse::RW_UPDATE]),
        arity: Arity::AtLeast(3),
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
        summary: "Sets the last id of a stream, and its counters of added and deleted entries.",
        syntax: "key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]",
        handler: set_id,
        ..WRITE
    },
    Spec {
        name: "xtrim",
        touches: Touches::keys(&[KeyUse::RW_DELETE]),
        flags: Flags::WRITE,
        complexity: "O(N) for N entries removed",
        summary: "Removes the first entries of a stream down to a length or up to an id; returns how many.",
        syntax: "key <MAXLEN | MINID> [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]",
        handler: trim,
        ..WRITE
    },
];

/// How to trim a stream.
#[derive(Clone, Copy)]
struct Trimming {
    trim: Trim,
    /// Whether to remove only whole blocks.
    approximate: bool,
    /// Most entries to remove; 0 means no limit.
    limit: u64,
    references: References,
}

impl Trimming {
    /// The last id that is removed from a stream.
    fn end_in(&self, stream: &Stream) -> Option<StreamId> {
        // DELREF visits every entry anyway, so it gains nothing by keeping a block whole.
        stream.trim_end(self.trim, self.approximate && self.references == References::Keep, self.limit)
    }
}

/// The options between the key and an id, or between the key and the end.
#[derive(Default)]
struct TrimOptions<'a> {
    trim: Option<(Trim, bool)>,
    limit: Option<u64>,
    no_create: bool,
    references: Option<References>,
    idempotence: Option<Idempotence<'a>>,
    /// The position of the first argument that is no option.
    end: usize,
}

impl<'a> TrimOptions<'a> {
    fn parse(call: &Call<'a>) -> Result<TrimOptions<'a>, Error> {
        let mut options = TrimOptions { end: 2, ..TrimOptions::default() };
        while options.end < call.arg_count() {
            let has_value = options.end + 1 < call.arg_count();
            let text = call.arg(options.end);
            if text.first().is_some_and(|first| first.is_ascii_digit() || *first == b'*') {
                break;
            } else if has_value && call.is_word(options.end, "MAXLEN") {
                options.threshold(call, |text| {
                    let length = base::number::parse_i64(text).ok_or(Error::NotInteger)?;
                    let length = u64::try_from(length);
                    length.map(Trim::Length).map_err(|_| Error::text("ERR The MAXLEN argument must be >= 0."))
                })?;
            } else if has_value && call.is_word(options.end, "MINID") {
                options.threshold(call, |text| parse_id(text, 0).map(Trim::Before))?;
            } else if has_value && call.is_word(options.end, "LIMIT") {
                let limit = u64::try_from(call.integer(options.end + 1)?);
                options.limit = Some(limit.map_err(|_| Error::text("ERR The LIMIT argument must be >= 0."))?);
                options.end += 2;
            } else if call.is_word(options.end, "NOMKSTREAM") {
                options.no_create = true;
                options.end += 1;
            } else if let (None, Some(references)) = (options.references, References::at(call, options.end)) {
                options.references = Some(references);
                options.end += 1;
            } else if let Some((option, count)) = Idempotence::at(call, options.end)? {
                if options.idempotence.replace(option).is_some() {
                    return Err(Error::text("ERR syntax error, IDMP/IDMPAUTO specified multiple times"));
                }
                options.end += count;
            } else {
                break;
            }
        }
        Ok(options)
    }

    /// Parses `[= | ~] threshold`, which follows MAXLEN or MINID.
    fn threshold(&mut self, call: &Call<'_>, parse: impl FnOnce(&[u8]) -> Result<Trim, Error>) -> Result<(), Error> {
        if self.trim.is_some() {
            return Err(Error::text("ERR syntax error, MAXLEN and MINID options at the same time are not compatible"));
        }
        let mark = (self.end + 2 < call.arg_count()).then(|| call.arg(self.end + 1));
        let has_mark = matches!(mark, Some(b"=" | b"~"));
        self.end += 1 + usize::from(has_mark);
        self.trim = Some((parse(call.arg(self.end))?, mark == Some(b"~")));
        self.end += 1;
        Ok(())
    }

    fn trimming(&self, limits: BlockLimits) -> Result<Option<Trimming>, Error> {
        match (self.trim, self.limit) {
            (None, None) => Ok(None),
            (None, Some(1..)) => {
                Err(Error::text("ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"))
            }
            (None | Some((_, false)), Some(_)) => {
                Err(Error::text("ERR syntax error, LIMIT cannot be used without the special ~ option"))
            }
            (Some((trim, approximate)), limit) => {
                let limit = limit.unwrap_or(if approximate { default_limit(limits) } else { 0 });
                Ok(Some(Trimming { trim, approximate, limit, references: self.references.unwrap_or_default() }))
            }
        }
    }
}

/// Most entries that `~` removes without LIMIT: those of a hundred blocks.
fn default_limit(limits: BlockLimits) -> u64 {
    match limits.entry_count_max.saturating_mul(100) {
        0 => 10_000,
        limit => limit.min(1_000_000),
    }
}

/// The id that XADD gives to an entry.
enum NewId {
    Next,
    NextWithin(u64),
    Exactly(StreamId),
}

impl NewId {
    fn parse(text: &[u8]) -> Result<NewId, Error> {
        if text == b"*" {
            return Ok(NewId::Next);
        }
        match halves(text).ok_or(INVALID_ID)? {
            (ms, Some(b"*")) => Ok(NewId::NextWithin(ms)),
            (ms, None) => Ok(NewId::Exactly(StreamId { ms, seq: 0 })),
            (ms, Some(seq)) => Ok(NewId::Exactly(StreamId { ms, seq: parse_half(seq).ok_or(INVALID_ID)? })),
        }
    }

    /// The id for an entry after `last`, if there is one.
    fn after(&self, last: StreamId, now_ms: u64) -> Option<StreamId> {
        match *self {
            NewId::Next if last.ms < now_ms => Some(StreamId { ms: now_ms, seq: 0 }),
            NewId::Next => last.next(),
            NewId::NextWithin(ms) if ms == last.ms => last.seq.checked_add(1).map(|seq| StreamId { ms, seq }),
            NewId::NextWithin(ms) => Some(StreamId { ms, seq: 0 }),
            NewId::Exactly(id) => Some(id),
        }
        .filter(|id| last < *id)
    }
}

fn add(call: &mut Call<'_>) -> Result<Flow, Error> {
    let options = TrimOptions::parse(call)?;
    let limits = call.tx.stream_limits();
    let new_id = call.args.nth(options.end).map(NewId::parse).transpose()?;
    let (key, fields) = (call.arg(1), call.args.skip(options.end + 1));
    let trimming = options.trimming(limits)?;
    let has_pairs = 0 < fields.count() && fields.count().is_multiple_of(2);
    let Some(new_id) = new_id.filter(|_| has_pairs) else {
        return Err(Error::text("ERR wrong number of arguments for 'xadd' command"));
    };
    if matches!(new_id, NewId::Exactly(StreamId::MIN)) {
        return Err(Error::text("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let message = options.idempotence.map_or(Ok(None), |option| option.message(call, fields))?;
    if let Some(message) = &message {
        // A primary and its append-only file name the ID that the entry got.
        let is_recorded = call.session.is_primary || call.session.imports;
        let duplicate = match new_id {
            NewId::Next => message.recognize(call)?,
            NewId::Exactly(id) if is_recorded => {
                call.tx.stream(key)?.and_then(|stream| (id <= stream.counters().last_id).then_some(id))
            }
            _ => return Err(Error::text("ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs")),
        };
        if let Some(id) = duplicate {
            write_id(&mut call.reply, id);
            return Ok(Flow::Done);
        }
    }
    let now_ms = u64::try_from(call.now().0).unwrap_or(0);
    let stream = call.tx.stream(key)?;
    if stream.is_none() && options.no_create {
        call.reply.null();
        return Ok(Flow::Done);
    }
    let last = stream.map_or(StreamId::MIN, |stream| stream.counters().last_id);
    if last == StreamId::MAX {
        return Err(Error::text("ERR The stream has exhausted the last possible ID, unable to add more items"));
    }
    let id = new_id
        .after(last, now_ms)
        .ok_or(Error::text("ERR The ID specified in XADD is equal or smaller than the target stream top item"))?;
    let entry_bytes = fields.iter().map(<[u8]>::len).sum();
    if ENTRY_BYTES_MAX < entry_bytes {
        return Err(Error::text("ERR Elements are too large to be stored"));
    }
    let opens = stream.is_some_and(|stream| stream.is_block_full(entry_bytes, limits));
    let pairs = (0..fields.count() / 2).map(|pair| (fields.at(2 * pair), fields.at(2 * pair + 1)));
    call.tx.stream_add(key, id, opens, pairs);
    message.map_or(Ok(()), |message| message.remember(call, id))?;
    call.notify(Event::Stream, "xadd", key);
    if let Some(trimming) = trimming {
        trim_now(call, trimming)?;
    }
    write_id(&mut call.reply, id);
    Ok(Flow::Done)
}

/// Trims the stream if it exists. Returns the number of removed entries.
fn trim_now(call: &mut Call<'_>, trimming: Trimming) -> Result<u64, Error> {
    let key = call.arg(1);
    let removed_count = if trimming.references == References::Respect {
        trim_acknowledged(call, key, trimming.trim, trimming.limit)?
    } else {
        let end = call.tx.stream(key)?.and_then(|stream| trimming.end_in(stream));
        let Some(end) = end else { return Ok(0) };
        if trimming.references == References::Delete {
            release_through(call, key, end)?;
        }
        call.tx.stream_trim(key, end)
    };
    if 0 < removed_count {
        call.notify(Event::Stream, "xtrim", key);
    }
    Ok(removed_count)
}

fn trim(call: &mut Call<'_>) -> Result<Flow, Error> {
    let options = TrimOptions::parse(call)?;
    if options.end < call.arg_count() || options.no_create || options.idempotence.is_some() {
        return Err(Error::Syntax);
    }
    if options.trim.is_none() && options.limit.is_none_or(|limit| limit == 0) {
        return Err(Error::text("ERR syntax error, XTRIM must be called with a trimming strategy"));
    }
    let Some(trimming) = options.trimming(call.tx.stream_limits())? else { return Err(Error::Syntax) };
    let removed_count = trim_now(call, trimming)?;
    call.reply.integer(removed_count as i64);
    Ok(Flow::Done)
}

fn delete(call: &mut Call<'_>) -> Result<Flow, Error> {
    let key = call.arg(1);
    let is_there = call.tx.stream(key)?.is_some();
    let mut ids = if is_there { parse_ids(call, 2)? } else { Vec::new() };
    ids.sort_unstable();
    ids.dedup();
    if let Some(stream) = call.tx.stream(key)? {
        ids.retain(|id| stream.contains(*id));
    }
    if !ids.is_empty() {
        call.tx.stream_delete(key, &ids);
        call.notify(Event::Stream, "xdel", key);
    }
    call.reply.count(ids.len());
    Ok(Flow::Done)
}

fn count(call: &mut Call<'_>) -> Result<Flow, Error> {
    let count = call.tx.stream(call.args.at(1))?.map_or(0, Stream::len);
    call.reply.integer(count as i64);
    Ok(Flow::Done)
}

/// The value of COUNT, if it is given. A negative number counts as 0.
fn range_count(call: &Call<'_>) -> Result<Option<usize>, Error> {
    let mut count = None;
    for index in (4..call.arg_count()).step_by(2) {
        if !call.is_word(index, "COUNT") || index + 1 == call.arg_count() {
            return Err(Error::Syntax);
        }
        count = Some(usize::try_from(call.integer(index + 1)?).unwrap_or(0));
    }
    Ok(count)
}

fn range(call: &mut Call<'_>) -> Result<Flow, Error> {
    let range = (parse_start(call.arg(2))?, parse_end(call.arg(3))?);
    reply_range(call, range, false)
}

fn range_back(call: &mut Call<'_>) -> Result<Flow, Error> {
    let range = (parse_start(call.arg(3))?, parse_end(call.arg(2))?);
    reply_range(call, range, true)
}

fn reply_range(call: &mut Call<'_>, range: (StreamId, StreamId), is_reverse: bool) -> Result<Flow, Error> {
    let count = range_count(call)?.unwrap_or(usize::MAX);
    let (key, start, may_slice) = (call.args.at(1), call.reply.mark(), call.may_slice());
    let Some(stream) = call.tx.stream(key)? else {
        call.reply.array(0);
        return Ok(Flow::Done);
    };
    if count == 0 {
        call.reply.null_array();
        return Ok(Flow::Done);
    }
    Ok(match put_range(&mut call.reply, stream, range, is_reverse, count, may_slice) {
        Some(cursor) => call.begin_slices(key, start, count, cursor),
        None => Flow::Done,
    })
}

/// Writes an array of up to `count` entries. If many are in pages and `may_slice` is set, it only begins that, and returns the rest.
pub(crate) fn put_range(
    reply: &mut Reply<'_>,
    stream: &Stream,
    range: (StreamId, StreamId),
    is_reverse: bool,
    count: usize,
    may_slice: bool,
) -> Option<SliceCursor> {
    let is_long = |count| may_slice && slices::is_large(stream.paged_bytes(count));
    let divided = is_long(count).then(|| stream.divide(range)).flatten();
    let Some((mut ranks, newer)) = divided.filter(|(ranks, _)| is_long(ranks.len())) else {
        write_entries(reply, stream, range, is_reverse, count);
        return None;
    };
    let (count, mut rest) = (count.min(ranks.len() + newer.len()), Vec::new());
    reply.array(count);
    if is_reverse {
        newer.iter().rev().take(count).for_each(|entry| write_entry(reply, entry));
        ranks.start = ranks.end - count.saturating_sub(newer.len());
    } else {
        let mut reply = Reply::new(&mut rest, reply.protocol());
        newer.iter().take(count.saturating_sub(ranks.len())).for_each(|entry| write_entry(&mut reply, entry));
        ranks.end = ranks.start + count.min(ranks.len());
    }
    Some(SliceCursor::Stream { ranks, is_reverse, put: write_entry, rest })
}

/// What XSETID sets in addition to the last id.
#[derive(Default)]
struct SetId {
    entries_added: Option<u64>,
    max_deleted_id: StreamId,
}

impl SetId {
    fn parse(call: &Call<'_>, last_id: StreamId) -> Result<SetId, Error> {
        let mut set = SetId::default();
        for index in (3..call.arg_count()).step_by(2) {
            let has_value = index + 1 < call.arg_count();
            if has_value && call.is_word(index, "ENTRIESADDED") {
                let count = u64::try_from(call.integer(index + 1)?);
                set.entries_added = Some(count.map_err(|_| Error::text("ERR entries_added must be positive"))?);
            } else if has_value && call.is_word(index, "MAXDELETEDID") {
                set.max_deleted_id = parse_id(call.arg(index + 1), 0)?;
                if last_id < set.max_deleted_id {
                    return Err(refuse!("{XSETID_SMALLER} the provided max_deleted_entry_id"));
                }
            } else {
                return Err(Error::Syntax);
            }
        }
        Ok(set)
    }
}

const XSETID_SMALLER: &str = "ERR The ID specified in XSETID is smaller than";

fn set_id(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, last_id) = (call.arg(1), parse_id(call.arg(2), 0)?);
    let set = SetId::parse(call, last_id)?;
    let stream = call.tx.stream(key)?.ok_or(Error::NoSuchKey)?;
    let counters = stream.counters();
    if last_id < counters.max_deleted_id {
        return Err(refuse!("{XSETID_SMALLER} current max_deleted_entry_id"));
    }
    if stream.top_id().is_some_and(|top| last_id < top) {
        return Err(refuse!("{XSETID_SMALLER} the target stream top item"));
    }
    if set.entries_added.is_some_and(|added| added < stream.len()) {
        return Err(Error::text("ERR The entries_added specified in XSETID is smaller than the target stream length"));
    }
    let max_deleted_id = Some(set.max_deleted_id).filter(|id| *id != StreamId::MIN);
    call.tx.stream_set_counters(
        key,
        Counters {
            last_id,
            max_deleted_id: max_deleted_id.unwrap_or(counters.max_deleted_id),
            entries_added: set.entries_added.unwrap_or(counters.entries_added),
        },
    );
    call.notify(Event::Stream, "xsetid", key);
    call.reply.ok();
    Ok(Flow::Done)
}
