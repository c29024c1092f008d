//! XNACK: returns pending entries to their group, so that any consumer can claim them at once.
//!
//! A *released* entry is pending with the consumer [`NO_CONSUMER`] since the time 0. Replies do not show that consumer.
//!
//! Source: behaviour of Redis 8.8.

use crate::streams::entries::WRITE;
use crate::streams::groups::no_group;
use crate::streams::ids::parse_id;
use base::TimeMs;
use engine::call::{Call, Flow};
use engine::error::{Error, Limit};
use engine::refuse;
use engine::spec::{Arity, Spec};
use engine::touches::{KeyUse, Touches};
use rdb::NO_CONSUMER;
use std::collections::BTreeMap;
use std::ops::Range;
use values::effect::stream::{ConsumerName, PendingEntry};
use values::stream::{Consumer, Group, Pending};

/// The delivery count of an entry that has failed for good. Further deliveries do not raise it.
const DELIVERY_COUNT_MAX: u64 = i64::MAX as u64;

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[Spec {
    name: "xnack",
    touches: Touches::keys(&[KeyUse::RW_UPDATE]),
    arity: Arity::AtLeast(7),
    since: "8.8.0",
    complexity: "O(log(N)) for each id, where N is the number of pending entries",
    summary: "Returns pending entries to their group, so that any consumer can claim them at once.",
    syntax: "key group <SILENT | FAIL | FATAL> IDS numids id [id ...] [RETRYCOUNT count] [FORCE]",
    handler: release,
    ..WRITE
}];

/// The consumers that clients see.
pub(super) fn consumers_of(group: &Group) -> impl Iterator<Item = &Consumer> {
    group.consumers().filter(|consumer| consumer.name() != NO_CONSUMER)
}

/// The number of [`consumers_of`].
pub(super) fn consumer_count(group: &Group) -> usize {
    group.consumers().len() - usize::from(group.consumer(NO_CONSUMER).is_some())
}

/// The consumer of an entry, unless it is released.
pub(super) fn owner_of<'p>(pending: &Pending<'p>) -> Option<&'p [u8]> {
    Some(pending.consumer).filter(|name| *name != NO_CONSUMER)
}

/// The delivery count after another delivery.
pub(super) fn next_count(delivery_count: u64) -> u64 {
    delivery_count.saturating_add(1).min(DELIVERY_COUNT_MAX)
}

/// The arguments after the mode.
#[derive(Default)]
struct Options {
    ids: Range<usize>,
    delivery_count: Option<u64>,
    is_forced: bool,
}

impl Options {
    fn parse(call: &Call<'_>) -> Result<Options, Error> {
        let (mut options, mut index) = (Options::default(), 4);
        while index < call.arg_count() {
            let has_value = index + 1 < call.arg_count();
            index += if has_value && call.is_word(index, "IDS") {
                let count = call.integer(index + 1).ok().filter(|count| 0 < *count);
                let count = count.ok_or(Error::text("ERR numids must be a positive integer"))? as usize;
                if call.arg_count() - index - 2 < count {
                    return Err(Error::text("ERR number of IDs doesn't match numids"));
                }
                options.ids = index + 2..index + 2 + count;
                2 + count
            } else if has_value && call.is_word(index, "RETRYCOUNT") {
                let count = u64::try_from(call.integer(index + 1)?);
                options.delivery_count =
                    Some(count.map_err(|_| Error::text("ERR Invalid RETRYCOUNT value, must be >= 0"))?);
                2
            } else if call.is_word(index, "FORCE") {
                options.is_forced = true;
                1
            } else {
                return Err(refuse!("ERR Unrecognized XNACK option '{}'", String::from_utf8_lossy(call.arg(index))));
            };
        }
        if options.ids.is_empty() { Err(Error::text("ERR syntax error, expected IDS keyword")) } else { Ok(options) }
    }
}

fn release(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, name, args) = (call.arg(1), call.arg(2), call.args);
    if !call.host.has_redis_8() {
        return Err(Error::at(Limit::Feature, "ERR XNACK is available after `larder cluster upgrade`"));
    }
    let options = Options::parse(call);
    let found = call.tx.stream(key)?.and_then(|stream| Some((stream, stream.group(name)?)));
    let (stream, group) = found.ok_or_else(|| no_group(key, name))?;
    let count_after: fn(u64) -> u64 = match &args.at(3).to_ascii_uppercase()[..] {
        b"SILENT" => |count| count.saturating_sub(1),
        b"FAIL" => |count| count,
        b"FATAL" => |_| DELIVERY_COUNT_MAX,
        _ => return Err(Error::text("ERR mode must be SILENT, FAIL, or FATAL")),
    };
    let (options, mut counts, mut released_count) = (options?, BTreeMap::new(), 0);
    for index in options.ids {
        let id = parse_id(args.at(index), 0)?;
        let count = counts.get(&id).copied().or_else(|| group.pending_at(id).map(|pending| pending.delivery_count));
        if let Some(count) = count.or_else(|| (options.is_forced && stream.contains(id)).then_some(0)) {
            counts.insert(id, options.delivery_count.unwrap_or_else(|| count_after(count)));
            released_count += 1;
        }
    }
    if 0 < released_count {
        let who = ConsumerName { group: name, consumer: NO_CONSUMER };
        let held: Vec<PendingEntry> = counts.into_iter().map(|(id, count)| (id, TimeMs(0), count)).collect();
        call.tx.stream_return(key, who, &held);
    }
    call.reply.count(released_count);
    Ok(Flow::Done)
}
