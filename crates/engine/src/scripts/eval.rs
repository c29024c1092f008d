//! EVAL and its variants, and SCRIPT. MODULE answers for a server without modules.
//!
//! Deliberately not here: running scripts (`run.rs`), the script cache (`cache.rs`), functions (`functions.rs`).

use crate::context::call::{Call, Flow};
use crate::context::help::{HELP, help};
use crate::context::host::Host;
use crate::context::modules::put_modules;
use crate::context::spec::{ADMIN, ROW, Spec};
use crate::script_cache::debugging::DebugMode;
use crate::scripts::run::{eval, register};
use crate::types::attributes::{Arity, Flags, Group, Keys, Scope};
use crate::types::error::Error;
use crate::types::route::{Dispatch, Merge, Route, State};
use script::{Digest, sha1_hex};

/// The leader of each shard has a script cache of its own.
const CHANGES_CACHE: Route = Route::dispatch(Dispatch::AllShards(Merge::Reachable));

const SCRIPT_ROW: Spec = Spec { group: Group::Scripting, flags: Flags::NOSCRIPT, ..ROW };

/// Flags of all commands that run scripts or functions.
pub(crate) const RUNS_SCRIPT: Flags = Flags::NOSCRIPT.and(Flags::MOVABLEKEYS).and(Flags::RUNS_OTHERS).and(Flags::STALE);
/// Default values for rows that run scripts. Whether they write, and how much, depends on the script's commands.
const EVAL_ROW: Spec = Spec {
    arity: Arity::AtLeast(3),
    flags: RUNS_SCRIPT.and(Flags::MAY_REPLICATE),
    keys: Keys::Counted { count_at: 2, also: 0, step: 1 },
    scope: Scope::Script,
    complexity: "Depends on the script that is executed.",
    ..SCRIPT_ROW
};
const EVAL_RO_ROW: Spec = Spec { flags: RUNS_SCRIPT.and(Flags::READONLY), since: "7.0.0", ..EVAL_ROW };
const SCRIPT_SYNTAX: &str = "script numkeys [key [key ...]] [arg [arg ...]]";
const SHA_SYNTAX: &str = "sha1 numkeys [key [key ...]] [arg [arg ...]]";

static EVAL: Spec = Spec {
    name: "eval",
    since: "2.6.0",
    summary: "Runs a Lua script.",
    syntax: SCRIPT_SYNTAX,
    handler: |call| eval(call, &EVAL),
    route: Route::state(State::ScriptText { at: 1 }),
    ..EVAL_ROW
};
static EVAL_RO: Spec = Spec {
    name: "eval_ro",
    summary: "Runs a Lua script that changes nothing.",
    syntax: SCRIPT_SYNTAX,
    handler: |call| eval(call, &EVAL_RO),
    route: Route::state(State::ScriptText { at: 1 }),
    ..EVAL_RO_ROW
};
static EVALSHA: Spec = Spec {
    name: "evalsha",
    since: "2.6.0",
    summary: "Runs a known Lua script by its digest.",
    syntax: SHA_SYNTAX,
    handler: |call| eval(call, &EVALSHA),
    route: Route::state(State::ScriptDigest),
    ..EVAL_ROW
};
static EVALSHA_RO: Spec = Spec {
    name: "evalsha_ro",
    summary: "Runs a known Lua script that changes nothing by its digest.",
    syntax: SHA_SYNTAX,
    handler: |call| eval(call, &EVALSHA_RO),
    route: Route::state(State::ScriptDigest),
    ..EVAL_RO_ROW
};

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    EVAL,
    EVAL_RO,
    EVALSHA,
    EVALSHA_RO,
    Spec {
        name: "script",
        arity: Arity::AtLeast(2),
        since: "2.6.0",
        complexity: "Depends on subcommand.",
        summary: "A container for commands about scripts.",
        syntax: "subcommand [arg [arg ...]]",
        handler: help,
        subcommands: &[
            Spec {
                name: "debug",
                flags: SCRIPT_ROW.flags.and(Flags::OF_CONNECTION),
                arity: Arity::Exactly(3),
                since: "3.2.0",
                summary: "Runs the connection's next script in a debugger.",
                syntax: "<YES | SYNC | NO>",
                handler: script_debug,
                ..SCRIPT_ROW
            },
            Spec {
                name: "exists",
                arity: Arity::AtLeast(3),
                since: "2.6.0",
                complexity: "O(N) where N is the number of digests",
                summary: "Returns which scripts are known, by their digests.",
                syntax: "sha1 [sha1 ...]",
                handler: script_exists,
                route: Route::dispatch(Dispatch::SelectedShards(Merge::Least)),
                ..SCRIPT_ROW
            },
            Spec {
                name: "flush",
                arity: Arity::AtLeast(2),
                since: "2.6.0",
                summary: "Removes all scripts.",
                syntax: "[ASYNC | SYNC]",
                handler: script_flush,
                route: Route { state: State::ScriptFlush, ..CHANGES_CACHE },
                ..SCRIPT_ROW
            },
            HELP,
            Spec {
                name: "kill",
                arity: Arity::Exactly(2),
                flags: Flags::NOSCRIPT.and(Flags::RUNS_WHEN_BUSY),
                since: "2.6.0",
                summary: "Stops the running script, unless it has written.",
                handler: script_kill,
                route: Route::dispatch(Dispatch::AllShards(Merge::Any)),
                ..SCRIPT_ROW
            },
            Spec {
                name: "load",
                arity: Arity::Exactly(3),
                since: "2.6.0",
                complexity: "O(N) with N being the length in bytes of the script body.",
                summary: "Stores a script, and returns its digest.",
                syntax: "script",
                handler: script_load,
                route: Route { state: State::ScriptText { at: 2 }, ..CHANGES_CACHE },
                ..SCRIPT_ROW
            },
            Spec {
                name: "show",
                arity: Arity::Exactly(3),
                since: "8.0.0",
                summary: "Returns the text of a script.",
                syntax: "sha1",
                handler: script_show,
                route: Route::dispatch(Dispatch::AllShards(Merge::Any)),
                ..SCRIPT_ROW
            },
        ],
        ..SCRIPT_ROW
    },
];

/// The row of MODULE.
pub const MODULE: Spec = Spec {
    name: "module",
    arity: Arity::AtLeast(2),
    since: "4.0.0",
    complexity: "Depends on subcommand.",
    summary: "A container for commands about modules.",
    syntax: "subcommand [arg [arg ...]]",
    handler: help,
    subcommands: &[
        Spec { route: Route::NODE_REPORT, ..HELP },
        Spec {
            name: "list",
            arity: Arity::Exactly(2),
            flags: ADMIN,
            since: "4.0.0",
            summary: "Lists the Redis modules whose commands are built in.",
            handler: list_modules,
            route: Route::NODE_REPORT,
            ..ROW
        },
    ],
    route: Route::NODE_REPORT,
    ..ROW
};

fn list_modules(call: &mut Call<'_>) -> Result<Flow, Error> {
    put_modules(&mut call.reply);
    Ok(Flow::Done)
}

/// The length of a script's name.
pub const NAME_BYTES: usize = size_of::<Digest>();

/// Whether `name`, in any case, could be that of a script, and the host does not know it.
pub fn is_missing(host: &dyn Host, name: &[u8]) -> bool {
    <Digest>::try_from(name).is_ok_and(|sha| !host.scripts().is_known(&sha.map(|digit| digit.to_ascii_lowercase())))
}

/// Whether a script has this name, which is in lowercase.
pub fn is_named(text: &[u8], name: &[u8]) -> bool {
    sha1_hex(text)[..] == *name
}

/// Adds a script as EVAL does, but does not run it. One that does not compile stays unknown.
pub fn preload(host: &dyn Host, text: &[u8]) {
    let sha = sha1_hex(text);
    if host.scripts().find(&sha).is_none() {
        drop(register(host, &sha, text, false));
    }
}

/// The text of the script with this name, which is in lowercase.
pub fn text_of(host: &dyn Host, name: &[u8]) -> Option<Vec<u8>> {
    host.scripts().find(&Digest::try_from(name).ok()?).map(|script| script.body.to_vec())
}

fn script_debug(call: &mut Call<'_>) -> Result<Flow, Error> {
    if !call.may_wait || !call.reply.is_first() {
        return Err(Error::text("ERR SCRIPT DEBUG must be called outside a pipeline"));
    }
    call.session.debugs = if call.is_word(2, "YES") {
        Some(DebugMode::Apart)
    } else if call.is_word(2, "SYNC") {
        Some(DebugMode::Sync)
    } else if call.is_word(2, "NO") {
        None
    } else {
        return Err(Error::text("ERR Use SCRIPT DEBUG YES/SYNC/NO"));
    };
    call.reply.ok();
    Ok(Flow::Done)
}

fn script_exists(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.reply.array(call.arg_count() - 2);
    for index in 2..call.arg_count() {
        let is_known = <Digest>::try_from(call.arg(index)).is_ok_and(|sha| call.host.scripts().is_known(&sha));
        call.reply.integer(i64::from(is_known));
    }
    Ok(Flow::Done)
}

fn script_flush(call: &mut Call<'_>) -> Result<Flow, Error> {
    match call.arg_count() {
        2 => {}
        3 if call.is_word(2, "ASYNC") || call.is_word(2, "SYNC") => {}
        _ => return Err(Error::text("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
    }
    call.host.scripts().flush();
    call.session.has_unsent_messages |= call.host.share_script(None);
    call.reply.ok();
    Ok(Flow::Done)
}

fn script_kill(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.host.scripts().kill(true)?;
    call.reply.ok();
    Ok(Flow::Done)
}

fn script_load(call: &mut Call<'_>) -> Result<Flow, Error> {
    let sha = sha1_hex(call.arg(2));
    let load = || register(call.host, &sha, call.arg(2), true);
    call.host.scripts().load_for(call.session.user.name(), (&sha, call.arg(2)), load)?;
    call.session.has_unsent_messages |= call.host.share_script(Some(call.arg(2)));
    call.reply.bulk(&sha);
    Ok(Flow::Done)
}

fn script_show(call: &mut Call<'_>) -> Result<Flow, Error> {
    let script = <Digest>::try_from(call.arg(2)).ok().and_then(|sha| call.host.scripts().find(&sha));
    let script = script.ok_or(Error::text("NOSCRIPT No matching script. Please use EVAL."))?;
    call.reply.bulk(&script.body);
    Ok(Flow::Done)
}
