//! LMOVEM and BLMOVEM: move several elements from one list to another.
//!
//! All elements leave the source before the first one is pushed. So OBO at one end of a single list reverses them.
//!
//! Deliberately not here: moves between the slots of a spread database (`routing::probes`).
//!
//! Source: the command reference of Redis 8.10.

use crate::lists::blocking::wait_for;
use crate::lists::moves::end_word;
use crate::lists::push_pop::{ROW, give, take};
use engine::call::{Call, Flow};
use engine::error::{Error, Limit};
use engine::loadable::ResultLimit;
use engine::room::MEMBER_BYTES;
use engine::route::{Dispatch, Route};
use engine::spec::{Arity, Flags, Keys, Spec};
use engine::touches::{KeyUse, Touches};
use keyspace::Event;
use std::ops::ControlFlow;
use values::list::{End, List};

/// Largest batch that moves between two slots. It passes through the memory of the client's node.
const PROBED_BYTES_MAX: usize = 64 << 20;

const TOO_LARGE_FOR_SLOTS: Error = Error::at(
    Limit::Slot,
    "CROSSSLOT at most 64 MiB of elements can move between two slots at once. Lower the count, or give the keys the same hash tag",
);

const MOVE: Spec = Spec {
    route: Route::dispatch(Dispatch::ListMove),
    touches: Touches::keys(&[KeyUse::RW_ACCESS_DELETE, KeyUse::RW_INSERT]),
    flags: Flags::WRITE.and(Flags::DENYOOM),
    keys: Keys::TWO,
    since: "8.10.0",
    complexity: "O(N) for N elements moved",
    ..ROW
};

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "blmovem",
        arity: Arity::AtLeast(6),
        flags: MOVE.flags.and(Flags::BLOCKING),
        summary: "Moves elements from one end of a list to one end of another, and returns them. Waits if there are too few.",
        syntax: "source destination <LEFT | RIGHT> <LEFT | RIGHT> timeout [<COUNT count | EXACTLY exactly> <OBO | BULK>]",
        handler: move_waiting,
        ..MOVE
    },
    Spec {
        name: "lmovem",
        arity: Arity::AtLeast(5),
        summary: "Moves elements from one end of a list to one end of another, and returns them in their new order.",
        syntax: "source destination <LEFT | RIGHT> <LEFT | RIGHT> [<COUNT count | EXACTLY exactly> <OBO | BULK>]",
        handler: move_now,
        ..MOVE
    },
];

/// The arguments after the keys.
struct Move {
    from: End,
    to: End,
    count_min: usize,
    count_max: usize,
    /// The elements have the opposite order in the target.
    reverses: bool,
}

impl Move {
    /// Parses the two ends, and the options from argument `start` on.
    fn parse(call: &Call<'_>, start: usize) -> Result<Move, Error> {
        let (from, to) = (end_word(call, 3)?, end_word(call, 4)?);
        if call.arg_count() == start {
            return Ok(Move { from, to, count_min: 1, count_max: 1, reverses: false });
        }
        let is_exact = call.is_word(start, "EXACTLY");
        if call.arg_count() != start + 3 || !(is_exact || call.is_word(start, "COUNT")) {
            return Err(Error::Syntax);
        }
        let count = call.integer(start + 1).ok().and_then(|count| usize::try_from(count).ok());
        let count = count.filter(|count| 0 < *count).ok_or(Error::text("ERR count should be greater than 0"))?;
        let reverses = match () {
            () if call.is_word(start + 2, "OBO") => from == to,
            () if call.is_word(start + 2, "BULK") => false,
            () => return Err(Error::Syntax),
        };
        Ok(Move { from, to, count_min: if is_exact { count } else { 1 }, count_max: count, reverses })
    }
}

/// Copies of the elements that move, in the order that they will have in the target.
struct Batch {
    bytes: Vec<u8>,
    /// The offset of each element in `bytes`, and then the end of the last one.
    offsets: Vec<usize>,
}

impl Batch {
    fn copy(list: &List, wanted: &Move, mut limit: ResultLimit<'_>, is_probe: bool) -> Result<Batch, Error> {
        let count = wanted.count_max.min(list.len());
        let range = if wanted.from == End::Front { 0..count } else { list.len() - count..list.len() };
        limit.ensure(list.paged_bytes(count))?;
        let mut text_bytes = 0;
        list.walk(End::Front, range.clone(), |element| {
            text_bytes += element.bytes().len();
            ControlFlow::<()>::Continue(())
        });
        if is_probe && 1 < count && PROBED_BYTES_MAX < text_bytes + count * MEMBER_BYTES {
            return Err(TOO_LARGE_FOR_SLOTS);
        }
        // The elements are copied here, into the reply, into the record, and into the target.
        limit.ensure_memory(4 * text_bytes + count * MEMBER_BYTES)?;
        let mut batch = Batch { bytes: Vec::with_capacity(text_bytes), offsets: Vec::with_capacity(count + 1) };
        batch.offsets.push(0);
        list.walk(if wanted.reverses { End::Back } else { End::Front }, range, |element| {
            batch.bytes.extend_from_slice(&element.bytes());
            batch.offsets.push(batch.bytes.len());
            ControlFlow::<()>::Continue(())
        });
        if batch.count() == count { Ok(batch) } else { Err(Error::Unreadable) }
    }

    fn count(&self) -> usize {
        self.offsets.len() - 1
    }

    /// The elements in the order in which they are pushed at `end`.
    fn pushed_at(&self, end: End) -> impl ExactSizeIterator<Item = &[u8]> {
        (0..self.count()).map(move |index| {
            let index = if end == End::Back { index } else { self.count() - 1 - index };
            &self.bytes[self.offsets[index]..self.offsets[index + 1]]
        })
    }
}

/// Moves the elements and replies with them. If there are too few, writes no reply and returns false.
fn move_batch(call: &mut Call<'_>, wanted: &Move) -> Result<bool, Error> {
    let (source, target, limit) = (call.arg(1), call.arg(2), call.result_limit());
    let Some(list) = call.tx.list(source)?.filter(|list| wanted.count_min <= list.len()) else { return Ok(false) };
    let (of, batch) = (list.len(), Batch::copy(list, wanted, limit, call.session.probes)?);
    let count = batch.count();
    call.draft_reply();
    call.reply.array(count);
    batch.pushed_at(End::Back).for_each(|element| call.reply.bulk(element));
    call.confirm_reply()?;
    if call.session.probes {
        return Ok(true);
    }
    call.ensure_room(source.len() + target.len() + batch.bytes.len() + count * size_of::<u32>())?;
    if source == target && wanted.from == wanted.to {
        replace_end(call, source, wanted.from, &batch, of)?;
    } else {
        give(call, target, wanted.to, batch.pushed_at(wanted.to))?;
        take(call, source, wanted.from, count, if source == target { of + count } else { of });
    }
    Ok(true)
}

/// Replaces the elements at one end of a list that has `of`. The list is never empty, so it keeps its expiry time.
fn replace_end(call: &mut Call<'_>, key: &[u8], end: End, batch: &Batch, of: usize) -> Result<(), Error> {
    let count = batch.count();
    if count == of {
        call.tx.list_push(key, End::Back, batch.pushed_at(End::Back))?;
        call.tx.list_trim(key, of + count, count, 0);
    } else {
        let (front, back) = if end == End::Front { (count, 0) } else { (0, count) };
        call.tx.list_trim(key, of, front, back);
        call.tx.list_push(key, end, batch.pushed_at(end))?;
    }
    call.notify(Event::List, if end == End::Front { "lpush" } else { "rpush" }, key);
    call.notify(Event::List, if end == End::Front { "lpop" } else { "rpop" }, key);
    Ok(())
}

fn move_now(call: &mut Call<'_>) -> Result<Flow, Error> {
    let wanted = Move::parse(call, 5)?;
    if !move_batch(call, &wanted)? {
        call.reply.null_array();
    }
    Ok(Flow::Done)
}

fn move_waiting(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (wanted, timeout_ms) = (Move::parse(call, 6)?, call.timeout_ms(5)?);
    if move_batch(call, &wanted)? {
        return Ok(Flow::Done);
    }
    Ok(call.wait_for_keys(1..2, &wait_for(timeout_ms)))
}
