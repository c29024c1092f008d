//! Sorted sets: scans the members, and returns random ones.
//!
//! Source: behaviour of Valkey 9.1 `t_zset.c`.

use crate::drawing::different_ranks;
use crate::hashes::walk::{RandomRequest, wanted};
use crate::keys::scan::{ScanOptions, Walked, cursor, reply_scanned};
use crate::repetition::ensure_fits;
use crate::sorted_sets::range::reply_members;
use crate::sorted_sets::scores::READ;
use engine::call::{Call, Flow};
use engine::elements::Elements;
use engine::error::Error;
use engine::random::{LISTED_RATIO_MAX, Random, shuffle_first};
use engine::room::ensure_elements_fit;
use engine::spec::{Arity, Flags, Spec};
use foldhash::fast::RandomState;
use std::collections::HashSet;
use values::sorted_set::{Scored, SortedSet};

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "zrandmember",
        arity: Arity::AtLeast(2),
        flags: Flags::READONLY,
        since: "6.2.0",
        complexity: "O(log N) for each member returned, N members in the set",
        summary: "Returns random members of a sorted set: different ones, or with repetition for a negative count.",
        syntax: "key [count [WITHSCORES]]",
        handler: random,
        ..READ
    },
    Spec {
        name: "zscan",
        elements: Elements::Cursor,
        arity: Arity::AtLeast(3),
        flags: Flags::READONLY,
        since: "2.8.0",
        complexity: "O(COUNT) for each call, O(N) for a walk over N members",
        summary: "Iterates over the members of a sorted set and their scores. Each call returns some of them.",
        syntax: "key cursor [MATCH pattern] [COUNT count] [NOSCORES]",
        handler: scan,
        ..READ
    },
];

fn scan(call: &mut Call<'_>) -> Result<Flow, Error> {
    let start = call.reply.mark();
    let cursor = cursor(call, 2)?;
    let Some(set) = call.tx.sorted_set(call.args.at(1))? else {
        reply_scanned(&mut call.reply, start, 0, 0);
        return Ok(Flow::Done);
    };
    let options = ScanOptions::parse(call.args.skip(3), Walked::SortedSet)?;
    let mut count = 0;
    let next = set.scan(cursor, options.count, |Scored { member, score }| {
        if !options.matches(member) {
            return;
        }
        call.reply.bulk(member);
        count += 1;
        if options.values {
            call.reply.bulk_double(score);
            count += 1;
        }
    });
    reply_scanned(&mut call.reply, start, next, count);
    Ok(Flow::Done)
}

fn random(call: &mut Call<'_>) -> Result<Flow, Error> {
    let wanted = wanted(call, "WITHSCORES")?;
    let with_scores = call.arg_count() == 4;
    let mut random = Random::new(call.random());
    let Some(set) = call.tx.sorted_set(call.args.at(1))? else {
        match wanted {
            RandomRequest::One => call.reply.null(),
            RandomRequest::Different(_) | RandomRequest::Repeated(_) => call.reply.array(0),
        }
        return Ok(Flow::Done);
    };
    let members: Vec<Scored<'_>> = match wanted {
        RandomRequest::One => {
            drawn(set, 1, &mut random).for_each(|scored| call.reply.bulk(scored.member));
            return Ok(Flow::Done);
        }
        RandomRequest::Repeated(count) => {
            ensure_elements_fit(&call.reply, count, size_of::<Scored<'_>>())?;
            let members: Vec<_> = drawn(set, count, &mut random).collect();
            ensure_fits(members.iter().map(|scored| scored.member.len()).sum())?;
            members
        }
        RandomRequest::Different(count) => different(set, count, &mut random),
    };
    reply_members(&mut call.reply, members.len(), members.into_iter(), with_scores);
    Ok(Flow::Done)
}

/// Draws `count` members. Each draw can return any member.
fn drawn<'s>(set: &'s SortedSet, count: usize, random: &mut Random) -> impl Iterator<Item = Scored<'s>> {
    (0..count).filter_map(|_| set.at(random.below(set.len())))
}

/// `count` different members, or all if there are no more.
fn different<'s>(set: &'s SortedSet, count: usize, random: &mut Random) -> Vec<Scored<'s>> {
    if 0 < set.paged_bytes(1) {
        return different_ranks(set.len(), count, random).into_iter().map_while(|rank| set.at(rank)).collect();
    }
    if set.len() <= count.saturating_mul(LISTED_RATIO_MAX) || set.is_compact() {
        let mut members: Vec<_> = set.iter().collect();
        shuffle_first(&mut members, count, random);
        members.truncate(count);
        return members;
    }
    let mut ranks = HashSet::<usize, RandomState>::default();
    let mut members = Vec::with_capacity(count);
    while members.len() < count {
        // At most a third of the members are drawn, so three attempts find two new ones on average.
        let rank = random.below(set.len());
        if ranks.insert(rank) {
            members.extend(set.at(rank));
        }
    }
    members
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_members_are_different_at_every_count_and_size() {
        let mut random = Random::new(7);
        for size in [1usize, 5, 128, 1000] {
            let mut set = SortedSet::new();
            (0..size).for_each(|number| _ = set.set(number.to_string().as_bytes(), number as f64));
            for count in [0, 1, 2, size / 4, size / 3, size, size * 2] {
                let members = different(&set, count, &mut random);
                let names: HashSet<&[u8]> = members.iter().map(|scored| scored.member).collect();
                assert_eq!((members.len(), names.len()), (count.min(size), count.min(size)), "{count} of {size}");
            }
        }
    }
}
