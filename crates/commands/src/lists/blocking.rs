//! Lists: removes and moves elements, and waits if there are none.
//!
//! Where waiting is not possible (inside MULTI), a command answers at once, as if its time limit had passed.
//!
//! Source: behaviour of Valkey 9.1 `t_list.c`, `blocked.c`.

use crate::lists::moves::{PopMany, end_word, move_between, pop_from_first};
use crate::lists::push_pop::{ROW, put_elements, take};
use engine::call::{Call, Flow};
use engine::elements::Elements;
use engine::error::Error;
use engine::route::{Dispatch, Route};
use engine::spec::{Arity, Flags, Keys, Spec};
use engine::touches::{KeyUse, Touches};
use engine::waiting::Wait;
use keyspace::Kind;
use keyspace::partition::waiting::WakeWhen;
use values::list::End;

const POP: Spec = Spec {
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.and(Flags::BLOCKING),
    keys: Keys::Range { first: 1, last: -2, step: 1 },
    since: "2.0.0",
    complexity: "O(N) for N keys",
    syntax: "key [key ...] timeout",
    ..ROW
};

const MOVE: Spec =
    Spec { flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::BLOCKING), keys: Keys::TWO, complexity: "O(1)", ..ROW };

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "blmove",
        route: Route::dispatch(Dispatch::ListMove),
        touches: Touches::keys(&[KeyUse::RW_ACCESS_DELETE, KeyUse::RW_INSERT]),
        arity: Arity::Exactly(6),
        since: "6.2.0",
        summary: "Moves an element from one end of a list to one end of another, and returns it. Waits if there is none.",
        syntax: "source destination <LEFT | RIGHT> <LEFT | RIGHT> timeout",
        handler: move_one,
        ..MOVE
    },
    Spec {
        name: "blmpop",
        route: Route::dispatch(Dispatch::FirstReady),
        touches: Touches::keys(&[KeyUse::RW_ACCESS_DELETE]),
        arity: Arity::AtLeast(5),
        flags: Flags::WRITE.and(Flags::BLOCKING).and(Flags::MOVABLEKEYS),
        keys: Keys::Counted { count_at: 2, also: 0, step: 1 },
        since: "7.0.0",
        complexity: "O(N+M) for N keys and M elements removed",
        summary: "Removes and returns elements of the first list that exists. Waits if there is none.",
        syntax: "timeout numkeys key [key ...] <LEFT | RIGHT> [COUNT count]",
        handler: pop_many,
        ..ROW
    },
    Spec {
        name: "blpop",
        route: Route::dispatch(Dispatch::FirstReady),
        elements: Elements::First,
        touches: Touches::keys(&[KeyUse::RW_ACCESS_DELETE]),
        summary: "Removes and returns the first element of the first list that exists. Waits if there is none.",
        handler: pop_front,
        ..POP
    },
    Spec {
        name: "brpop",
        route: Route::dispatch(Dispatch::FirstReady),
        elements: Elements::Last,
        touches: Touches::keys(&[KeyUse::RW_ACCESS_DELETE]),
        summary: "Removes and returns the last element of the first list that exists. Waits if there is none.",
        handler: pop_back,
        ..POP
    },
    Spec {
        name: "brpoplpush",
        route: Route::dispatch(Dispatch::ListMove),
        elements: Elements::Last,
        touches: Touches::keys(&[KeyUse::RW_ACCESS_DELETE, KeyUse::RW_INSERT]),
        arity: Arity::Exactly(4),
        since: "2.2.0",
        summary: "Moves the last element of a list to the front of another, and returns it. Waits if there is none.",
        syntax: "source destination timeout",
        handler: move_back_to_front,
        ..MOVE
    },
];

pub(crate) fn wait_for(timeout_ms: u64) -> Wait<'static> {
    Wait { wanted: WakeWhen::has(Kind::List), timeout_ms, replaced: &[] }
}

fn pop(call: &mut Call<'_>, end: End) -> Result<Flow, Error> {
    let timeout_at = call.arg_count() - 1;
    let timeout_ms = call.timeout_ms(timeout_at)?;
    call.draft_reply();
    for index in 1..timeout_at {
        let key = call.arg(index);
        if call.session.probes && call.tx.list(key)?.is_some() && call.ends_probe() {
            return Ok(Flow::Done);
        }
        let Some(list) = call.tx.list(key)? else { continue };
        let of = list.len();
        call.reply.array(2);
        call.reply.bulk(key);
        put_elements(&mut call.reply, list, end, 1);
        call.confirm_reply()?;
        take(call, key, end, 1, of);
        return Ok(Flow::Done);
    }
    Ok(call.wait_for_keys(1..timeout_at, &wait_for(timeout_ms)))
}

fn pop_front(call: &mut Call<'_>) -> Result<Flow, Error> {
    pop(call, End::Front)
}

fn pop_back(call: &mut Call<'_>) -> Result<Flow, Error> {
    pop(call, End::Back)
}

fn pop_many(call: &mut Call<'_>) -> Result<Flow, Error> {
    let wanted = PopMany::parse(call, 2)?;
    let timeout_ms = call.timeout_ms(1)?;
    if pop_from_first(call, &wanted)? {
        return Ok(Flow::Done);
    }
    Ok(call.wait_for_keys(wanted.keys, &wait_for(timeout_ms)))
}

fn move_waiting(call: &mut Call<'_>, from: End, to: End, timeout_at: usize) -> Result<Flow, Error> {
    let (source, target) = (call.arg(1), call.arg(2));
    let timeout_ms = call.timeout_ms(timeout_at)?;
    if move_between(call, (source, from), (target, to))? {
        return Ok(Flow::Done);
    }
    if !call.may_wait && !call.session.probes {
        call.reply.null();
        return Ok(Flow::Done);
    }
    Ok(call.wait_for_keys(1..2, &wait_for(timeout_ms)))
}

fn move_one(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (from, to) = (end_word(call, 3)?, end_word(call, 4)?);
    move_waiting(call, from, to, 5)
}

fn move_back_to_front(call: &mut Call<'_>) -> Result<Flow, Error> {
    move_waiting(call, End::Back, End::Front, 3)
}
