//! Sorted sets: removes the members with the lowest or highest scores. Waiting for members is in `blocking.rs`.
//!
//! The journal records the outcome (`removal.rs`), so a replay does not search for the members again.
//!
//! Source: behaviour of Valkey 9.1 `t_zset.c`.

use crate::sorted_sets::removal::Removal;
use crate::sorted_sets::scores::READ;
use base::number::parse_i64;
use engine::call::{Call, Flow};
use engine::elements::Elements;
use engine::error::Error;
use engine::route::{Dispatch, Route};
use engine::spec::{Arity, Flags, Keys, Spec};
use engine::touches::{KeyUse, Touches};
use keyspace::Event;
use std::ops::Range;
use values::sorted_set::{Direction, Scored, SortedSet};
use wire::reply::Protocol;

const POP: Spec = Spec {
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.and(Flags::FAST),
    since: "5.0.0",
    complexity: "O(log N) for each member removed, N members in the set",
    syntax: "key [count]",
    ..READ
};

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "zmpop",
        route: Route::dispatch(Dispatch::FirstReady),
        touches: Touches::keys(&[KeyUse::RW_ACCESS_DELETE]),
        arity: Arity::AtLeast(4),
        flags: Flags::WRITE.and(Flags::MOVABLEKEYS),
        keys: Keys::Counted { count_at: 1, also: 0, step: 1 },
        since: "7.0.0",
        summary: "Removes and returns members of the first of several sorted sets that is not empty.",
        syntax: "numkeys key [key ...] <MIN | MAX> [COUNT count]",
        handler: pop_first,
        ..POP
    },
    Spec {
        name: "zpopmax",
        elements: Elements::Last,
        touches: Touches::keys(&[KeyUse::RW_ACCESS_DELETE]),
        summary: "Removes and returns the members of a sorted set with the highest scores.",
        handler: |call| pop(call, Direction::Descending),
        ..POP
    },
    Spec {
        name: "zpopmin",
        elements: Elements::First,
        touches: Touches::keys(&[KeyUse::RW_ACCESS_DELETE]),
        summary: "Removes and returns the members of a sorted set with the lowest scores.",
        handler: |call| pop(call, Direction::Ascending),
        ..POP
    },
];

fn pop(call: &mut Call<'_>, direction: Direction) -> Result<Flow, Error> {
    let count = match call.arg_count() {
        2 => 1,
        3 => parse_i64(call.arg(2))
            .and_then(|count| usize::try_from(count).ok())
            .ok_or(Error::text("ERR value is out of range, must be positive"))?,
        _ => return Err(Error::Syntax),
    };
    let in_pairs = call.arg_count() == 3 && call.reply.protocol() == Protocol::Resp3;
    let key = call.arg(1);
    let count = call.tx.sorted_set(key)?.map_or(0, |set| set.len().min(count));
    call.reply.array(if in_pairs { count } else { 2 * count });
    take(call, key, count, direction, in_pairs)?;
    Ok(Flow::Done)
}

/// Removes `count` members of the sorted set at `key`, which must have that many, and appends them to the reply. The
/// caller has written the header.
pub(crate) fn take(
    call: &mut Call<'_>,
    key: &[u8],
    count: usize,
    direction: Direction,
    in_pairs: bool,
) -> Result<(), Error> {
    let ranks_among = |len: usize| if direction == Direction::Ascending { 0..count } else { len - count..len };
    call.ensure_loadable(key, count)?;
    call.draft_reply();
    let Some(set) = call.tx.sorted_set(key)?.filter(|_| 0 < count) else { return Ok(()) };
    let len = set.len();
    let removal = Removal::of(set, ranks_among(len), direction, |Scored { member, score }| {
        if in_pairs {
            call.reply.array(2);
        }
        call.reply.bulk(member);
        call.reply.double(score);
    });
    call.confirm_reply()?;
    removal.apply(call, key, len)?;
    let name = if direction == Direction::Ascending { "zpopmin" } else { "zpopmax" };
    call.notify(Event::SortedSet, name, key);
    call.notify_if_gone(key);
    Ok(())
}

/// The options of ZMPOP.
pub(crate) struct PopFirst {
    /// The positions of the keys.
    pub(crate) keys: Range<usize>,
    /// The end at which to begin.
    pub(crate) direction: Direction,
    /// Most members to remove.
    pub(crate) count: usize,
}

impl PopFirst {
    /// Parses `numkeys key [key ...] <MIN | MAX> [COUNT count]` from argument `count_at` on.
    pub(crate) fn parse(call: &Call<'_>, count_at: usize) -> Result<PopFirst, Error> {
        let positive = |text: &[u8]| parse_i64(text).filter(|number| 0 < *number).map(|number| number as usize);
        let key_count = positive(call.arg(count_at)).ok_or(Error::text("ERR numkeys should be greater than 0"))?;
        let keys_end = key_count.saturating_add(count_at + 1);
        if call.arg_count() <= keys_end {
            return Err(Error::Syntax);
        }
        let direction = if call.is_word(keys_end, "MIN") {
            Direction::Ascending
        } else if call.is_word(keys_end, "MAX") {
            Direction::Descending
        } else {
            return Err(Error::Syntax);
        };
        let count = match call.arg_count() - keys_end {
            1 => 1,
            3 if call.is_word(keys_end + 1, "COUNT") => {
                positive(call.arg(keys_end + 2)).ok_or(Error::text("ERR count should be greater than 0"))?
            }
            _ => return Err(Error::Syntax),
        };
        Ok(PopFirst { keys: count_at + 1..keys_end, direction, count })
    }
}

/// Removes members from the first sorted set that exists, and replies with them. If there is none, writes no reply and
/// returns false.
pub(crate) fn pop_from_first(call: &mut Call<'_>, wanted: &PopFirst) -> Result<bool, Error> {
    for index in wanted.keys.clone() {
        let key = call.arg(index);
        let Some(len) = call.tx.sorted_set(key)?.map(SortedSet::len) else { continue };
        if call.ends_probe() {
            return Ok(true);
        }
        let count = wanted.count.min(len);
        call.reply.array(2);
        call.reply.bulk(key);
        call.reply.array(count);
        take(call, key, count, wanted.direction, true)?;
        return Ok(true);
    }
    Ok(false)
}

fn pop_first(call: &mut Call<'_>) -> Result<Flow, Error> {
    let wanted = PopFirst::parse(call, 1)?;
    if !pop_from_first(call, &wanted)? {
        call.reply.null_array();
    }
    Ok(Flow::Done)
}
