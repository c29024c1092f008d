//! Lists: removes elements from the first non-empty list of several, and moves elements between lists.
//!
//! Deliberately not here: waiting for elements (`blocking.rs`).
//!
//! Source: behaviour of Valkey 9.1 `t_list.c`.

use crate::lists::push_pop::{ROW, give, put_elements, take};
use base::number::parse_i64;
use engine::call::{Call, Flow};
use engine::elements::Elements;
use engine::error::Error;
use engine::route::{Dispatch, Route};
use engine::spec::{Arity, Flags, Keys, Spec};
use engine::touches::{KeyUse, Touches};
use keyspace::Event;
use std::ops::Range;
use values::list::End;

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "lmove",
        route: Route::dispatch(Dispatch::ListMove),
        touches: Touches::keys(&[KeyUse::RW_ACCESS_DELETE, KeyUse::RW_INSERT]),
        arity: Arity::Exactly(5),
        flags: Flags::WRITE.and(Flags::DENYOOM),
        keys: Keys::TWO,
        since: "6.2.0",
        complexity: "O(1)",
        summary: "Moves an element from one end of a list to one end of another, and returns it.",
        syntax: "source destination <LEFT | RIGHT> <LEFT | RIGHT>",
        handler: move_one,
        ..ROW
    },
    Spec {
        name: "lmpop",
        route: Route::dispatch(Dispatch::FirstReady),
        touches: Touches::keys(&[KeyUse::RW_ACCESS_DELETE]),
        arity: Arity::AtLeast(4),
        flags: Flags::WRITE.and(Flags::MOVABLEKEYS),
        keys: Keys::Counted { count_at: 1, also: 0, step: 1 },
        since: "7.0.0",
        complexity: "O(N+M) for N keys and M elements removed",
        summary: "Removes and returns elements of the first list that exists.",
        syntax: "numkeys key [key ...] <LEFT | RIGHT> [COUNT count]",
        handler: pop_many,
        ..ROW
    },
    Spec {
        name: "rpoplpush",
        route: Route::dispatch(Dispatch::ListMove),
        elements: Elements::Last,
        touches: Touches::keys(&[KeyUse::RW_ACCESS_DELETE, KeyUse::RW_INSERT]),
        flags: Flags::WRITE.and(Flags::DENYOOM),
        keys: Keys::TWO,
        since: "1.2.0",
        complexity: "O(1)",
        summary: "Moves the last element of a list to the front of another, and returns it.",
        syntax: "source destination",
        handler: move_back_to_front,
        ..ROW
    },
];

/// Parses LEFT or RIGHT.
pub(crate) fn end_word(call: &Call<'_>, index: usize) -> Result<End, Error> {
    match () {
        () if call.is_word(index, "LEFT") => Ok(End::Front),
        () if call.is_word(index, "RIGHT") => Ok(End::Back),
        () => Err(Error::Syntax),
    }
}

/// Moves an element from one end of the list at `source` to one end of the list at `target`, and replies with it. If
/// there is none, writes no reply and returns false.
pub(crate) fn move_between(
    call: &mut Call<'_>,
    (source, from): (&[u8], End),
    (target, to): (&[u8], End),
) -> Result<bool, Error> {
    let limit = call.result_limit();
    let Some(list) = call.tx.list(source)? else { return Ok(false) };
    let count = list.len();
    let index = if from == End::Front { 0 } else { count - 1 };
    // The element is copied here, into the record, into the target, and into the reply.
    let copy = |bytes: &[u8]| limit.ensure_memory(4 * bytes.len()).map(|()| bytes.to_vec());
    let element = list.get(index, |element| copy(&element.bytes())).ok_or(Error::Unreadable)??;
    if call.session.probes {
        // It only shows the element.
    } else if source == target && from == to {
        call.tx.list_set(source, index, &element)?; // The element replaces itself, but the key counts as written.
        call.tx.count_taken(1);
        call.notify(Event::List, if to == End::Front { "lpush" } else { "rpush" }, source);
        call.notify(Event::List, if from == End::Front { "lpop" } else { "rpop" }, source);
    } else {
        give(call, target, to, [&element[..]].into_iter())?;
        let of = count + usize::from(source == target);
        take(call, source, from, 1, of); // Removed last, so that a list with one element is not deleted when it is rotated.
    }
    call.reply.bulk(&element);
    Ok(true)
}

fn move_one(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (from, to) = (end_word(call, 3)?, end_word(call, 4)?);
    let (source, target) = (call.arg(1), call.arg(2));
    if !move_between(call, (source, from), (target, to))? {
        call.reply.null();
    }
    Ok(Flow::Done)
}

fn move_back_to_front(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (source, target) = (call.arg(1), call.arg(2));
    if !move_between(call, (source, End::Back), (target, End::Front))? {
        call.reply.null();
    }
    Ok(Flow::Done)
}

/// The options of LMPOP and BLMPOP: the keys, the end, and the most elements to remove.
pub(crate) struct PopMany {
    pub keys: Range<usize>,
    pub end: End,
    pub count: usize,
}

impl PopMany {
    /// Parses `numkeys key [key ...] <LEFT | RIGHT> [COUNT count]` from argument `start` on.
    pub fn parse(call: &Call<'_>, start: usize) -> Result<PopMany, Error> {
        let positive = |index: usize, refusal: &'static str| {
            let number = parse_i64(call.arg(index)).and_then(|number| usize::try_from(number).ok());
            number.filter(|number| 0 < *number).ok_or(Error::text(refusal))
        };
        let key_count = positive(start, "ERR numkeys should be greater than 0")?;
        let end_at = key_count.checked_add(start + 1).filter(|index| *index < call.arg_count());
        let end_at = end_at.ok_or(Error::Syntax)?;
        let end = end_word(call, end_at)?;
        let count = match call.arg_count() - end_at {
            1 => 1,
            3 if call.is_word(end_at + 1, "COUNT") => positive(end_at + 2, "ERR count should be greater than 0")?,
            _ => return Err(Error::Syntax),
        };
        Ok(PopMany { keys: start + 1..end_at, end, count })
    }
}

/// Removes elements from the first list that exists, and replies with its key and an array of them. If there is none,
/// writes no reply and returns false.
pub(crate) fn pop_from_first(call: &mut Call<'_>, wanted: &PopMany) -> Result<bool, Error> {
    let mut limit = call.result_limit();
    call.draft_reply();
    for index in wanted.keys.clone() {
        let key = call.arg(index);
        if call.session.probes && call.tx.list(key)?.is_some() && call.ends_probe() {
            return Ok(true);
        }
        let Some(list) = call.tx.list(key)? else { continue };
        let of = list.len();
        let count = wanted.count.min(of);
        // Only the reply has the elements.
        limit.ensure(list.paged_bytes(count) / 2)?;
        call.reply.array(2);
        call.reply.bulk(key);
        call.reply.array(count);
        put_elements(&mut call.reply, list, wanted.end, count);
        call.confirm_reply()?;
        take(call, key, wanted.end, count, of);
        return Ok(true);
    }
    Ok(false)
}

fn pop_many(call: &mut Call<'_>) -> Result<Flow, Error> {
    let wanted = PopMany::parse(call, 1)?;
    if !pop_from_first(call, &wanted)? {
        call.reply.null_array();
    }
    Ok(Flow::Done)
}
