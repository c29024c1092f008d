//! Random members of a set: returned, or also removed.
//!
//! The random numbers come from the node. The effect has the names of the removed members, so that a replay removes the
//! same ones.
//!
//! Source: behaviour of Valkey 9.1 `t_set.c`.

use crate::drawing::different_ranks;
use crate::repetition::ensure_fits;
use crate::sets::members::READ;
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::random::{LISTED_RATIO_MAX, Random, shuffle_first};
use engine::refuse;
use engine::room::ensure_elements_fit;
use engine::spec::{Arity, Flags, Spec};
use engine::touches::{KeyUse, Touches};
use keyspace::Event;
use smallvec::SmallVec;
use std::collections::HashSet;
use std::ops::Deref;
use values::set::{Member, Set, SetForm};

/// Most members of one SRANDMEMBER with repetition. Without this limit, a small command could produce a huge reply.
const REPEATED_COUNT_MAX: usize = 16 << 20;

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "spop",
        touches: Touches::keys(&[KeyUse::RW_ACCESS_DELETE]),
        arity: Arity::AtLeast(2),
        flags: Flags::WRITE.and(Flags::FAST),
        complexity: "O(N) for N members returned",
        summary: "Removes random members of a set and returns them.",
        syntax: "key [count]",
        handler: pop,
        ..READ
    },
    Spec {
        name: "srandmember",
        arity: Arity::AtLeast(2),
        flags: Flags::READONLY,
        complexity: "O(N) for N members returned",
        summary: "Returns random members of a set: different ones, or with repetition for a negative count.",
        syntax: "key [count]",
        handler: random,
        ..READ
    },
];

fn pop(call: &mut Call<'_>) -> Result<Flow, Error> {
    match call.arg_count() {
        2 => pop_one(call),
        3 => pop_many(call),
        _ => Err(Error::Syntax),
    }
}

fn pop_one(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, random, limit) = (call.arg(1), call.random(), call.result_limit());
    let Some(member) = call.tx.set(key)?.and_then(|set| set.sample(Random::new(random).draw())) else {
        call.reply.null();
        return Ok(Flow::Done);
    };
    // The member is copied here, into the record, and into the reply.
    limit.ensure_memory(3 * member.len())?;
    let mut member = SmallVec::<u8, 64>::from(&*member);
    if let Some([chosen]) = call.choose_names(std::iter::once(&member[..])).as_deref() {
        member = SmallVec::from(&chosen[..]);
    }
    call.tx.set_remove(key, std::iter::once(&member[..]))?;
    call.notify(Event::Set, "spop", key);
    call.notify_if_gone(key);
    call.reply.bulk(&member);
    Ok(Flow::Done)
}

fn pop_many(call: &mut Call<'_>) -> Result<Flow, Error> {
    let count = call.integer(2).ok().and_then(|count| usize::try_from(count).ok());
    let count = count.ok_or(Error::text("ERR value is out of range, must be positive"))?;
    let (key, mut random) = (call.arg(1), Random::new(call.random()));
    call.ensure_loadable(key, count)?;
    call.ensure_drawable(key, count)?;
    call.draft_reply();
    let limit = call.result_limit();
    let Some(set) = call.tx.set(key)? else {
        call.reply.set(0);
        return Ok(Flow::Done);
    };
    let members = different(set, count, &mut random);
    let taken_count = members.len();
    if set.len() <= count {
        call.reply.set(taken_count);
        for member in members {
            call.reply.bulk(&member);
        }
        call.confirm_reply()?;
        call.tx.take_all(key, taken_count);
    } else {
        limit.ensure_memory(members.iter().map(|member| member.len() + size_of::<usize>()).sum())?;
        let mut names = Names::of(&members);
        drop(members);
        if let Some(chosen) = call.choose_names(names.iter()) {
            names = Names::of(&chosen);
        }
        call.reply.set(names.iter().len());
        names.iter().for_each(|name| call.reply.bulk(name));
        call.confirm_reply()?;
        call.ensure_room(names.bytes.len() + names.ends.len() * base::codec::VARINT_BYTES_MAX)?;
        call.tx.set_remove(key, names.iter())?;
    }
    if 0 < taken_count {
        call.notify(Event::Set, "spop", key);
        call.notify_if_gone(key);
    }
    Ok(Flow::Done)
}

/// The names of members that will be removed, in one block of memory.
struct Names {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Names {
    fn of(members: &[impl Deref<Target = [u8]>]) -> Names {
        let bytes = members.iter().map(|member| member.len()).sum();
        let mut names = Names { bytes: Vec::with_capacity(bytes), ends: Vec::with_capacity(members.len()) };
        for member in members {
            names.bytes.extend_from_slice(member);
            names.ends.push(names.bytes.len());
        }
        names
    }

    fn iter(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        (0..self.ends.len()).map(|index| {
            let start = if index == 0 { 0 } else { self.ends[index - 1] };
            &self.bytes[start..self.ends[index]]
        })
    }
}

fn random(call: &mut Call<'_>) -> Result<Flow, Error> {
    let count = match call.arg_count() {
        2 => None,
        3 => Some(call.integer(2)?),
        _ => return Err(Error::Syntax),
    };
    if count == Some(i64::MIN) {
        return Err(refuse!("ERR value is out of range, value must between {} and {}", -i64::MAX, i64::MAX));
    }
    let drawn_count = count.map_or(1, |count| count.unsigned_abs() as usize);
    call.ensure_loadable(call.args.at(1), drawn_count)?;
    call.ensure_drawable(call.args.at(1), drawn_count)?;
    let mut random = Random::new(call.random());
    let set = call.tx.set(call.args.at(1))?;
    let Some(count) = count else {
        match set.and_then(|set| set.sample(random.draw())) {
            Some(member) => call.reply.bulk(&member),
            None => call.reply.null(),
        }
        return Ok(Flow::Done);
    };
    let Some(set) = set else {
        call.reply.array(0);
        return Ok(Flow::Done);
    };
    if 0 <= count {
        let members = different(set, count.unsigned_abs() as usize, &mut random);
        call.reply.array(members.len());
        for member in &members {
            call.reply.bulk(member);
        }
        return Ok(Flow::Done);
    }
    let count = usize::try_from(count.unsigned_abs()).ok().filter(|count| *count <= REPEATED_COUNT_MAX);
    let count = count.ok_or(Error::OutOfRange)?;
    ensure_elements_fit(&call.reply, count, b"$0\r\n\r\n".len())?;
    let start = call.reply.mark();
    call.reply.array(count);
    for _ in 0..count {
        ensure_fits(call.reply.since(start).len())?;
        call.reply.bulk(&set.sample(random.draw()).ok_or(Error::Unreadable)?);
    }
    Ok(Flow::Done)
}

/// `count` different members in any order, or all if there are no more.
fn different<'s>(set: &'s Set, count: usize, random: &mut Random) -> Vec<Member<'s>> {
    if set.is_paged() {
        return different_ranks(set.len(), count, random).into_iter().map_while(|rank| set.nth(rank)).collect();
    }
    if set.len() <= count.saturating_mul(LISTED_RATIO_MAX) || set.form() != SetForm::Large {
        let mut members: Vec<_> = set.iter().collect();
        shuffle_first(&mut members, count, random);
        members.truncate(count);
        return members;
    }
    let mut names = HashSet::<SmallVec<u8, 24>, foldhash::fast::RandomState>::default();
    let mut members = Vec::with_capacity(count);
    while members.len() < count {
        // At most a third of the members are drawn, so three attempts find two new ones on average.
        let drawn = set.sample(random.draw());
        members.extend(drawn.filter(|member| names.insert(SmallVec::from(&member[..]))));
    }
    members
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set_of(count: usize) -> Set {
        let mut set = Set::new();
        (0..count).for_each(|number| _ = set.add(format!("member:{number}").as_bytes()));
        set
    }

    #[test]
    fn different_members_are_different_at_every_count_and_size() {
        let mut random = Random::new(7);
        for size in [1, 5, 128, 1000] {
            let set = set_of(size);
            for count in [0, 1, 2, size / 4, size / 3, size, size * 2] {
                let members = different(&set, count, &mut random);
                let names: HashSet<&[u8]> = members.iter().map(|member| &**member).collect();
                assert_eq!((members.len(), names.len()), (count.min(size), count.min(size)), "{count} of {size}");
                assert!(names.iter().all(|name| set.contains(name)));
            }
        }
    }

    #[test]
    fn names_stay_apart_when_copied() {
        let members = [Member::Bytes(b"a"), Member::Bytes(b""), Member::Bytes(b"bc")];
        assert_eq!(Names::of(&members).iter().collect::<Vec<_>>(), [&b"a"[..], b"", b"bc"]);
        assert_eq!(Names::of(&members[..0]).iter().len(), 0);
    }
}
