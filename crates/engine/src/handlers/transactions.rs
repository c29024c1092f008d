//! MULTI, ATOMIC, EXEC, DISCARD, WATCH and UNWATCH.
//!
//! Deliberately not here: queueing commands (`engine/run.rs`), and running them at EXEC (`run/exec.rs`).
//!
//! Source: behaviour of Valkey 9.1 `multi.c`.

use crate::context::call::{Call, Flow};
use crate::context::elements::Elements;
use crate::context::spec::Spec;
use crate::context::touches::{KeyUse, Touches};
use crate::context::transaction::Transaction;
use crate::types::attributes::{Arity, Flags, Group, Keys, Scope};
use crate::types::error::Error;
use crate::types::route::{Dispatch, Route, State};

const ROW: Spec = Spec {
    name: "",
    arity: Arity::Exactly(1),
    flags: Flags::NOSCRIPT.and(Flags::LOADING).and(Flags::STALE).and(Flags::FAST).and(Flags::OF_CONNECTION),
    keys: Keys::None,
    scope: Scope::Nothing,
    group: Group::Transactions,
    since: "2.2.0",
    complexity: "O(1)",
    summary: "",
    syntax: "",
    handler: unwatch,
    subcommands: &[],
    touches: Touches::BY_FLAGS,
    route: Route::DEFAULT,
    elements: Elements::Unknown,
};

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "atomic",
        // The key is for cluster clients, which refuse a command without one. The server ignores it.
        arity: Arity::Between(1, 2),
        flags: ROW.flags.without(Flags::OF_CONNECTION),
        since: "larder 0.3",
        summary: "Anywhere after MULTI, makes every error of a queued command undo the whole transaction.",
        syntax: "[key]",
        handler: atomic,
        ..ROW
    },
    Spec {
        name: "discard",
        flags: ROW.flags.and(Flags::UNQUEUED).and(Flags::RUNS_WHEN_BUSY),
        since: "2.0.0",
        complexity: "O(N) where N is the number of queued commands",
        summary: "Drops the queued commands and the watched keys.",
        handler: discard,
        route: Route::state(State::Transaction),
        ..ROW
    },
    Spec {
        name: "exec",
        flags: Flags::NOSCRIPT
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::UNQUEUED)
            .and(Flags::RUNS_OTHERS)
            .and(Flags::SKIP_LOGS)
            .and(Flags::OF_CONNECTION),
        scope: Scope::Queued,
        since: "1.2.0",
        complexity: "That of the queued commands together",
        summary: "Runs the queued commands as one atomic batch, unless a watched key has changed.",
        handler: exec_nothing,
        route: Route::state(State::Transaction),
        ..ROW
    },
    Spec {
        name: "multi",
        flags: ROW.flags.and(Flags::UNQUEUED).and(Flags::RUNS_WHEN_BUSY),
        since: "1.2.0",
        summary: "Queues the commands that follow until EXEC.",
        handler: multi,
        route: Route::state(State::Transaction),
        ..ROW
    },
    Spec {
        name: "unwatch",
        flags: ROW.flags.and(Flags::RUNS_WHEN_BUSY),
        summary: "Stops watching keys.",
        route: Route::state(State::Unwatch),
        ..ROW
    },
    Spec {
        name: "watch",
        touches: Touches::keys(&[KeyUse::RO]),
        arity: Arity::AtLeast(2),
        flags: ROW.flags.and(Flags::UNQUEUED),
        keys: Keys::ALL,
        scope: Scope::Keys,
        complexity: "O(N) where N is the number of keys",
        summary: "Watches keys: if one of them changes, the next EXEC runs nothing.",
        syntax: "key [key ...]",
        handler: watch,
        route: Route::dispatch(Dispatch::Watch),
        ..ROW
    },
];

/// Whether the connection is between MULTI and EXEC.
fn is_queueing(call: &Call<'_>) -> bool {
    call.session.transaction.as_ref().is_some_and(|transaction| transaction.is_open())
}

fn multi(call: &mut Call<'_>) -> Result<Flow, Error> {
    if is_queueing(call) {
        return Err(Error::text("ERR MULTI calls can not be nested"));
    }
    Transaction::open(&mut call.session.transaction);
    call.reply.ok();
    Ok(Flow::Done)
}

/// The transaction has recorded it when it was queued.
fn atomic(call: &mut Call<'_>) -> Result<Flow, Error> {
    if call.may_wait {
        return Err(Error::text("ERR ATOMIC without MULTI"));
    }
    call.reply.ok();
    Ok(Flow::Done)
}

fn exec_nothing(_call: &mut Call<'_>) -> Result<Flow, Error> {
    Err(Error::text("ERR EXEC without MULTI"))
}

fn discard(call: &mut Call<'_>) -> Result<Flow, Error> {
    if !is_queueing(call) {
        return Err(Error::text("ERR DISCARD without MULTI"));
    }
    call.session.transaction = None;
    call.reply.ok();
    Ok(Flow::Done)
}

fn watch(call: &mut Call<'_>) -> Result<Flow, Error> {
    if is_queueing(call) {
        return Err(Error::text("ERR WATCH inside MULTI is not allowed"));
    }
    for key in call.args.skip(1).iter() {
        Transaction::watch(&mut call.session.transaction, &mut call.tx, key);
    }
    call.reply.ok();
    Ok(Flow::Done)
}

fn unwatch(call: &mut Call<'_>) -> Result<Flow, Error> {
    Transaction::unwatch(&mut call.session.transaction);
    call.reply.ok();
    Ok(Flow::Done)
}
