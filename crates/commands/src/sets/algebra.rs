//! Intersections, unions and differences of sets, which are returned, counted or stored.
//!
//! A result is stored as one image, which replaces whatever was at the destination, of any type.
//!
//! Deliberately not here: commands on a single set (`members.rs`, `random.rs`).
//!
//! Source: behaviour of Valkey 9.1 `t_set.c`, and the command reference of Redis 8.10 for SDIFFCARD and SUNIONCARD.

use crate::sets::members::READ;
use base::codec::{put_bytes, put_varint};
use engine::call::{Call, Flow};
use engine::error::{Error, Limit};
use engine::loadable::SetOperation;
use engine::record_size::CHANGED_BYTES_MAX;
use engine::spec::{Arity, Flags, Keys, Spec};
use engine::touches::{KeyUse, Touches};
use keyspace::{Event, Kind};
use std::ops::ControlFlow;
use values::set::Set;

/// A paged set above this size is searched instead of being copied.
const COPIED_BYTES_MAX: usize = 1 << 20;

const TOO_LARGE: Error = Error::at(Limit::Size, "ERR the result is too large to be stored");

const MAKE: Spec = Spec {
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY,
    keys: Keys::ALL,
    complexity: "O(N) for N members in all sets",
    syntax: "key [key ...]",
    ..READ
};

const STORE: Spec = Spec {
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.and(Flags::DENYOOM),
    syntax: "destination key [key ...]",
    ..MAKE
};

const COUNT: Spec = Spec {
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY.and(Flags::MOVABLEKEYS),
    keys: Keys::Counted { count_at: 1, also: 0, step: 1 },
    since: "8.10.0",
    syntax: "numkeys key [key ...] [LIMIT limit]",
    ..MAKE
};

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "sdiff",
        summary: "Returns the members that only the first set has.",
        handler: |call| reply_made(call, SetOperation::Diff),
        ..MAKE
    },
    Spec {
        name: "sdiffcard",
        summary: "Returns how many members only the first set has, up to a limit.",
        handler: |call| count_made(call, SetOperation::Diff),
        ..COUNT
    },
    Spec {
        name: "sdiffstore",
        touches: Touches::keys(&[KeyUse::OW_UPDATE, KeyUse::RO_ACCESS]),
        summary: "Stores the members that only the first set has.",
        handler: |call| store_made(call, SetOperation::Diff, "sdiffstore"),
        ..STORE
    },
    Spec {
        name: "sinter",
        complexity: "O(N*M) for N members in the smallest of M sets",
        summary: "Returns the members that all sets have.",
        handler: |call| reply_made(call, SetOperation::Inter),
        ..MAKE
    },
    Spec {
        name: "sintercard",
        since: "7.0.0",
        complexity: "O(N*M) for N members in the smallest of M sets",
        summary: "Returns how many members all sets have, up to a limit.",
        handler: |call| count_made(call, SetOperation::Inter),
        ..COUNT
    },
    Spec {
        name: "sinterstore",
        touches: Touches::keys(&[KeyUse::OW_UPDATE, KeyUse::RO_ACCESS]),
        complexity: "O(N*M) for N members in the smallest of M sets",
        summary: "Stores the members that all sets have.",
        handler: |call| store_made(call, SetOperation::Inter, "sinterstore"),
        ..STORE
    },
    Spec {
        name: "sunion",
        summary: "Returns the members that any of the sets has.",
        handler: |call| reply_made(call, SetOperation::Union),
        ..MAKE
    },
    Spec {
        name: "sunioncard",
        summary: "Returns how many different members the sets have, up to a limit.",
        syntax: "numkeys key [key ...] [APPROX] [LIMIT limit]",
        handler: |call| count_made(call, SetOperation::Union),
        ..COUNT
    },
    Spec {
        name: "sunionstore",
        touches: Touches::keys(&[KeyUse::OW_UPDATE, KeyUse::RO_ACCESS]),
        summary: "Stores the members that any of the sets has.",
        handler: |call| store_made(call, SetOperation::Union, "sunionstore"),
        ..STORE
    },
];

/// Called once with each member of a result, until it returns `Break`.
type Each<'e> = dyn FnMut(&[u8]) -> ControlFlow<()> + 'e;

fn each_of(operation: SetOperation, sets: &[Option<&Set>], each: &mut Each<'_>) -> ControlFlow<()> {
    match operation {
        SetOperation::Union => each_of_union(sets, each),
        SetOperation::Inter => each_of_intersection(sets, each),
        SetOperation::Diff => each_of_difference(sets, each),
    }
}

/// Calls `each` with the members that are in every set. Iterates over the smallest set.
fn each_of_intersection(sets: &[Option<&Set>], each: &mut Each<'_>) -> ControlFlow<()> {
    let Some(mut sets) = sets.iter().copied().collect::<Option<Vec<&Set>>>() else {
        return ControlFlow::Continue(()); // An absent key is an empty set.
    };
    sets.sort_by_key(|set| set.len());
    let Some((smallest, others)) = sets.split_first() else { return ControlFlow::Continue(()) };
    smallest.visit(0, |member| {
        if others.iter().all(|set| set.contains(member)) { each(member) } else { ControlFlow::Continue(()) }
    })
}

/// Whether a set is too large to be copied.
fn is_large(set: &Set) -> bool {
    set.is_paged() && COPIED_BYTES_MAX < set.expanded_bytes()
}

/// Calls `each` with the members of `set` that none of the `others` has.
fn each_only_in(set: &Set, others: &[&Set], each: &mut Each<'_>) -> ControlFlow<()> {
    set.visit(
        0,
        |member| if others.iter().any(|set| set.contains(member)) { ControlFlow::Continue(()) } else { each(member) },
    )
}

/// Calls `each` with the members that are in any set. The small sets are merged while memory lasts, and the others searched.
fn each_of_union(sets: &[Option<&Set>], each: &mut Each<'_>) -> ControlFlow<()> {
    let (mut sets, small): (Vec<&Set>, Vec<&Set>) = sets.iter().flatten().partition(|set| is_large(set));
    let (mut merged, mut growth) = (Set::new(), budget::Growth::default());
    for set in small {
        // The result needs the same memory again.
        if growth.allows(2 * (merged.bytes() + set.expanded_bytes())) {
            set.each(|member| _ = merged.add(member));
        } else {
            sets.push(set);
        }
    }
    sets.insert(0, &merged);
    (0..sets.len()).try_for_each(|index| each_only_in(sets[index], &sets[..index], each))
}

/// Calls `each` with the members that are only in the first set. Either looks up each of them in the other sets, or
/// copies the first set and removes the members of the others, whichever is less work.
fn each_of_difference(sets: &[Option<&Set>], each: &mut Each<'_>) -> ControlFlow<()> {
    let Some((Some(first), others)) = sets.split_first() else { return ControlFlow::Continue(()) };
    let mut others: Vec<&Set> = others.iter().copied().flatten().collect();
    let look_ups_count = first.len().saturating_mul(others.len());
    let copied_count = first.len() + others.iter().map(|set| set.len()).sum::<usize>();
    if look_ups_count / 2 <= copied_count || is_large(first) || !budget::has_room(2 * first.expanded_bytes()) {
        others.sort_by_key(|set| std::cmp::Reverse(set.len())); // The larger a set, the likelier it has a member.
        return each_only_in(first, &others, each);
    }
    let mut left = Set::new();
    first.each(|member| _ = left.add(member));
    for set in others {
        set.each(|member| _ = left.remove(member));
    }
    left.visit(0, each)
}

/// Checks that each key is absent or has a set, and that the sets are in memory. All that are missing are requested
/// together.
fn look_up<'k>(
    call: &mut Call<'_>,
    keys: impl Iterator<Item = &'k [u8]> + Clone,
    operation: SetOperation,
) -> Result<(), Error> {
    let mut spilled = Ok(());
    for key in keys.clone() {
        match call.tx.set(key).map_err(Error::from) {
            Ok(_) => {}
            Err(Error::Spilled) => spilled = Err(Error::Spilled),
            Err(error) => return Err(error),
        }
    }
    spilled.map(|()| call.expect_combination(keys, operation))
}

fn reply_made(call: &mut Call<'_>, operation: SetOperation) -> Result<Flow, Error> {
    let keys = call.args.skip(1).iter();
    look_up(call, keys.clone(), operation)?;
    let Call { tx, reply, .. } = call;
    let (mark, mut count) = (reply.mark(), 0);
    let _ = each_of(operation, &tx.sets(keys), &mut |member| {
        reply.bulk(member);
        count += 1;
        if reply.is_refused() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    reply.set_since(mark, count);
    Ok(Flow::Done)
}

fn store_made(call: &mut Call<'_>, operation: SetOperation, event: &'static str) -> Result<Flow, Error> {
    let (target, keys) = (call.arg(1), call.args.skip(2).iter());
    look_up(call, keys.clone(), operation)?;
    let (mut members, mut count, mut limit, mut fits) = (Vec::new(), 0, call.result_limit(), Ok(()));
    let _ = each_of(operation, &call.tx.sets(keys), &mut |member| {
        put_bytes(&mut members, member);
        count += 1;
        let bytes = target.len() + members.len();
        fits = if bytes < CHANGED_BYTES_MAX { limit.ensure(bytes) } else { Err(TOO_LARGE) };
        if fits.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    fits?;
    call.ensure_room(target.len() + members.len())?;
    // The members are copied into the record, and into the new set.
    call.ensure_memory(2 * members.len() + count as usize * engine::room::MEMBER_BYTES)?;
    if count == 0 {
        if call.tx.delete(target) {
            call.notify(Event::Generic, "del", target);
        }
    } else {
        let mut head = Vec::new();
        put_varint(&mut head, count);
        members.splice(..0, head);
        call.tx.put_image(target, Kind::Set, &members, None);
        call.notify(Event::Set, event, target);
    }
    call.reply.integer(count as i64);
    Ok(Flow::Done)
}

/// Parses the options of a count from argument `option` on. Returns the number of members at which to stop; 0 means
/// no limit.
fn limit(call: &Call<'_>, mut option: usize, operation: SetOperation) -> Result<usize, Error> {
    let mut limit = 0;
    while option < call.arg_count() {
        // APPROX allows an estimate. The exact count needs no more memory than is free, so it serves as one.
        if operation == SetOperation::Union && call.is_word(option, "APPROX") {
            option += 1;
            continue;
        }
        if !call.is_word(option, "LIMIT") || option + 1 == call.arg_count() {
            return Err(Error::Syntax);
        }
        let number = call.integer(option + 1).ok().and_then(|number| usize::try_from(number).ok());
        limit = number.ok_or(Error::text("ERR LIMIT can't be negative"))?;
        option += 2;
    }
    Ok(limit)
}

fn count_made(call: &mut Call<'_>, operation: SetOperation) -> Result<Flow, Error> {
    let key_count = base::number::parse_i64(call.arg(1)).and_then(|count| usize::try_from(count).ok());
    let key_count = key_count.filter(|count| 0 < *count).ok_or(Error::text("ERR numkeys should be greater than 0"))?;
    if call.arg_count() - 2 < key_count {
        return Err(Error::text("ERR Number of keys can't be greater than number of args"));
    }
    let limit = limit(call, 2 + key_count, operation)?;
    let keys = call.args.skip(2).iter().take(key_count);
    look_up(call, keys.clone(), operation)?;
    let mut count = 0;
    let _ = each_of(operation, &call.tx.sets(keys), &mut |_| {
        count += 1;
        if count == limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    call.reply.count(count);
    Ok(Flow::Done)
}
