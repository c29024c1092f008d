//! Sorted sets: reads, counts, stores or removes the members between two bounds.
//!
//! Deliberately not here: the meaning of bounds (`bounds.rs`).
//!
//! Source: behaviour of Valkey 9.1 `t_zset.c`.

use crate::sorted_sets::bounds::{Bounds, By, Limit};
use crate::sorted_sets::removal::{Removal, try_replace};
use crate::sorted_sets::scores::READ;
use engine::call::{Call, Flow};
use engine::elements::Elements;
use engine::error::Error;
use engine::slices::{self, SliceCursor, put_scored};
use engine::spec::{Arity, Flags, Keys, Spec};
use engine::touches::{KeyUse, Touches};
use keyspace::{Event, Kind};
use values::sorted_set::{Direction, Scored};
use wire::reply::{Protocol, Reply};

const WALK: Spec = Spec {
    arity: Arity::AtLeast(4),
    flags: Flags::READONLY,
    complexity: "O(log N + M) for M members returned of N",
    ..READ
};
const COUNT: Spec =
    Spec { arity: Arity::Exactly(4), complexity: "O(log N) for N members", syntax: "key min max", ..READ };
const REMOVE: Spec = Spec {
    arity: Arity::Exactly(4),
    flags: Flags::WRITE,
    complexity: "O(log N) for each member removed, N members in the set",
    syntax: "key min max",
    ..READ
};

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "zcount",
        elements: Elements::Scores,
        since: "2.0.0",
        summary: "Returns how many members of a sorted set have scores within bounds.",
        handler: |call| count(call, By::Score),
        ..COUNT
    },
    Spec {
        name: "zlexcount",
        elements: Elements::Unknown,
        since: "2.8.9",
        summary: "Returns how many members of a sorted set with equal scores are between two bounds.",
        handler: |call| count(call, By::Member),
        ..COUNT
    },
    Spec {
        name: "zrange",
        elements: Elements::Range,
        summary: "Returns members of a sorted set from one bound to another, by rank, score or member.",
        syntax: "key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
        handler: |call| range(call, None, None),
        ..WALK
    },
    Spec {
        name: "zrangebylex",
        elements: Elements::Unknown,
        since: "2.8.9",
        summary: "Returns the members between two bounds, in a sorted set with equal scores.",
        syntax: "key min max [LIMIT offset count]",
        handler: |call| range(call, Some(By::Member), Some(Direction::Ascending)),
        ..WALK
    },
    Spec {
        name: "zrangebyscore",
        elements: Elements::Scores,
        since: "1.0.5",
        summary: "Returns members of a sorted set with scores within bounds.",
        syntax: "key min max [WITHSCORES] [LIMIT offset count]",
        handler: |call| range(call, Some(By::Score), Some(Direction::Ascending)),
        ..WALK
    },
    Spec {
        name: "zrangestore",
        touches: Touches::keys(&[KeyUse::OW_UPDATE, KeyUse::RO_ACCESS]),
        arity: Arity::AtLeast(5),
        flags: Flags::WRITE.and(Flags::DENYOOM),
        keys: Keys::TWO,
        since: "6.2.0",
        complexity: "O(log N + M) for M members stored of N",
        summary: "Stores members of a sorted set from one bound to another in another key; returns how many.",
        syntax: "destination source min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]",
        handler: range_store,
        ..WALK
    },
    Spec {
        name: "zremrangebylex",
        touches: Touches::keys(&[KeyUse::RW_DELETE]),
        since: "2.8.9",
        summary: "Removes the members between two bounds, in a sorted set with equal scores, and returns how many.",
        handler: |call| remove(call, By::Member, "zremrangebylex"),
        ..REMOVE
    },
    Spec {
        name: "zremrangebyrank",
        touches: Touches::keys(&[KeyUse::RW_DELETE]),
        since: "2.0.0",
        summary: "Removes members of a sorted set from one rank to another; returns how many.",
        syntax: "key start stop",
        handler: |call| remove(call, By::Rank, "zremrangebyrank"),
        ..REMOVE
    },
    Spec {
        name: "zremrangebyscore",
        touches: Touches::keys(&[KeyUse::RW_DELETE]),
        summary: "Removes members of a sorted set with scores within bounds; returns how many.",
        handler: |call| remove(call, By::Score, "zremrangebyscore"),
        ..REMOVE
    },
    Spec {
        name: "zrevrange",
        elements: Elements::ReverseRange,
        summary: "Returns members of a sorted set from one rank to another, highest score first.",
        syntax: "key start stop [WITHSCORES]",
        handler: |call| range(call, Some(By::Rank), Some(Direction::Descending)),
        ..WALK
    },
    Spec {
        name: "zrevrangebylex",
        elements: Elements::Unknown,
        since: "2.8.9",
        summary: "Returns the members between two bounds, in a sorted set with equal scores, the last member first.",
        syntax: "key max min [LIMIT offset count]",
        handler: |call| range(call, Some(By::Member), Some(Direction::Descending)),
        ..WALK
    },
    Spec {
        name: "zrevrangebyscore",
        elements: Elements::Scores,
        since: "2.2.0",
        summary: "Returns members of a sorted set with scores within bounds, highest score first.",
        syntax: "key max min [WITHSCORES] [LIMIT offset count]",
        handler: |call| range(call, Some(By::Score), Some(Direction::Descending)),
        ..WALK
    },
];

fn count(call: &mut Call<'_>, by: By) -> Result<Flow, Error> {
    let bounds = Bounds::parse(by, call.arg(2), call.arg(3))?;
    let set = call.tx.sorted_set(call.args.at(1))?;
    call.reply.count(set.map_or(0, |set| bounds.ranks(set, Direction::Ascending).len()));
    Ok(Flow::Done)
}

/// The arguments of ZRANGE and its variants.
struct RangeRequest<'a> {
    bounds: Bounds<'a>,
    direction: Direction,
    limit: Limit,
    with_scores: bool,
}

impl<'a> RangeRequest<'a> {
    /// Parses the bounds from argument `min_at` on, and the options after them. An option that is already part of the
    /// command's name is refused.
    fn parse(
        call: &Call<'a>,
        min_at: usize,
        mut by: Option<By>,
        mut direction: Option<Direction>,
        stores: bool,
    ) -> Result<RangeRequest<'a>, Error> {
        let (mut limit, mut with_scores) = (Limit { offset: 0, count: -1 }, false);
        let mut index = min_at + 2;
        while index < call.arg_count() {
            if !stores && call.is_word(index, "WITHSCORES") {
                with_scores = true;
            } else if call.is_word(index, "LIMIT") && index + 2 < call.arg_count() {
                limit = Limit { offset: call.integer(index + 1)?, count: call.integer(index + 2)? };
                index += 2;
            } else if direction.is_none() && call.is_word(index, "REV") {
                direction = Some(Direction::Descending);
            } else if by.is_none() && call.is_word(index, "BYLEX") {
                by = Some(By::Member);
            } else if by.is_none() && call.is_word(index, "BYSCORE") {
                by = Some(By::Score);
            } else {
                return Err(Error::Syntax);
            }
            index += 1;
        }
        let (by, direction) = (by.unwrap_or(By::Rank), direction.unwrap_or(Direction::Ascending));
        if limit.count != -1 && by == By::Rank {
            return Err(Error::text(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if with_scores && by == By::Member {
            return Err(Error::text("ERR syntax error, WITHSCORES not supported in combination with BYLEX"));
        }
        let (first, second) = (call.arg(min_at), call.arg(min_at + 1));
        let is_swapped = direction == Direction::Descending && by != By::Rank;
        let (min, max) = if is_swapped { (second, first) } else { (first, second) };
        let limit = if by == By::Rank { Limit { offset: 0, count: -1 } } else { limit };
        Ok(RangeRequest { bounds: Bounds::parse(by, min, max)?, direction, limit, with_scores })
    }
}

fn range(call: &mut Call<'_>, by: Option<By>, direction: Option<Direction>) -> Result<Flow, Error> {
    let RangeRequest { bounds, direction, limit, with_scores } = RangeRequest::parse(call, 2, by, direction, false)?;
    let (key, start, may_slice) = (call.args.at(1), call.reply.mark(), call.may_slice());
    let Some(set) = call.tx.sorted_set(key)? else {
        call.reply.array(0);
        return Ok(Flow::Done);
    };
    let ranks = limit.of(bounds.ranks(set, direction), direction);
    let count = ranks.len();
    put_header(&mut call.reply, count, with_scores);
    if may_slice && slices::is_large_part(set.expanded_bytes(), count, set.len()) {
        return Ok(call.begin_slices(key, start, count, SliceCursor::SortedSet { ranks, direction, with_scores }));
    }
    set.each(ranks, direction, |scored| put_scored(&mut call.reply, scored, with_scores));
    Ok(Flow::Done)
}

/// Writes members, with their scores if `with_scores` is set: as a flat list in RESP2, in pairs in RESP3.
pub(crate) fn reply_members<'s>(
    reply: &mut Reply<'_>,
    count: usize,
    members: impl Iterator<Item = Scored<'s>>,
    with_scores: bool,
) {
    put_header(reply, count, with_scores);
    members.for_each(|scored| put_scored(reply, scored, with_scores));
}

fn put_header(reply: &mut Reply<'_>, count: usize, with_scores: bool) {
    let is_flat_pair = with_scores && reply.protocol() == Protocol::Resp2;
    reply.array(if is_flat_pair { 2 * count } else { count });
}

fn range_store(call: &mut Call<'_>) -> Result<Flow, Error> {
    let mut result_limit = call.result_limit();
    let RangeRequest { bounds, direction, limit, .. } = RangeRequest::parse(call, 3, None, None, true)?;
    let (target, source) = (call.arg(1), call.arg(2));
    let (mut image, mut count) = (Vec::new(), 0);
    if let Some(set) = call.tx.sorted_set(source)? {
        let ranks = limit.of(bounds.ranks(set, direction), direction);
        count = ranks.len();
        result_limit.ensure(set.paged_bytes(count))?;
        if set.paged().is_none() && budget::UNMEASURED_BYTES_MAX < set.bytes() {
            let members = set.walk(ranks.clone(), Direction::Ascending);
            result_limit.ensure_memory(members.map(|scored| scored.member.len() + size_of::<f64>()).sum())?;
        }
        set.encode_ranks(ranks, &mut image);
    }
    store(call, target, count, &image, "zrangestore")
}

/// Stores `count` members at `target` and publishes `event`. `image` has the members. If there are none, deletes the
/// key. Replies with `count`.
pub(crate) fn store(
    call: &mut Call<'_>,
    target: &[u8],
    count: usize,
    image: &[u8],
    event: &'static str,
) -> Result<Flow, Error> {
    call.ensure_room(target.len() + image.len())?;
    // The members are copied into the record, and into the new set.
    call.ensure_memory(2 * image.len() + count * engine::room::MEMBER_BYTES)?;
    if 0 < count {
        call.tx.put_image(target, Kind::SortedSet, image, None);
        call.notify(Event::SortedSet, event, target);
    } else if call.tx.delete(target) {
        call.notify(Event::Generic, "del", target);
    }
    call.reply.count(count);
    Ok(Flow::Done)
}

fn remove(call: &mut Call<'_>, by: By, event: &'static str) -> Result<Flow, Error> {
    let bounds = Bounds::parse(by, call.arg(2), call.arg(3))?;
    let (key, mut limit) = (call.arg(1), call.result_limit());
    let Some(set) = call.tx.sorted_set(key)? else {
        call.reply.integer(0);
        return Ok(Flow::Done);
    };
    let ranks = bounds.ranks(set, Direction::Ascending);
    let (count, len) = (ranks.len(), set.len());
    if count == len {
        call.tx.take_all(key, count);
    } else if count <= len / 2 || !try_replace(call, key, &ranks)? {
        let set = call.tx.sorted_set_loaded(key).expect("it was found above");
        limit.ensure(set.paged_bytes(count))?;
        Removal::of(set, ranks, Direction::Ascending, |_| {}).apply(call, key, len)?;
    }
    if 0 < count {
        call.notify(Event::SortedSet, event, key);
        call.notify_if_gone(key);
    }
    call.reply.count(count);
    Ok(Flow::Done)
}
