//! Runs a script inside a command: takes its locks, runs its commands and writes its reply.
//!
//! ```text
//! take locks ─► read spilled values of its keys ─► script ─► redis.call: look up, check, run ─► … ─► reply
//! ```
//!
//! A script's commands run in one transaction (`runner/nested.rs`), so all their changes are one batch. A script begins with
//! the partitions of its declared keys. If its code can reach others (`declared_keys.rs`), it locks these as it needs them
//! (`runner/late_locks.rs`), or else begins with all partitions. See docs/adr/0012-scripts-and-their-locks.md.
//!
//! Each thread has its own Lua states, so a script runs on the thread of its connection. Deliberately not here: the
//! script cache (`cache.rs`).

use crate::acl::{self, Context};
use crate::context::call::{Call, Flow};
use crate::context::engine::{Engine, Scratch};
use crate::context::host::Host;
use crate::context::observer::ChangeEnd;
use crate::context::observer::Origin;
use crate::context::resolve::resolve;
use crate::context::session::Session;
use crate::context::spec::Spec;
use crate::context::state::Locking;
use crate::context::table::{Resolved, Table};
use crate::runner::late_locks::allows_late_locks;
use crate::runner::locking::{PartitionIds, partitions_of_keys};
use crate::runner::nested::is_remembered;
use crate::script_cache::located::Located;
use crate::script_cache::locks::Locks;
use crate::script_cache::{About, Running, Script, Scripts};
use crate::scripts::debug;
use crate::types::attributes::{Flags, Scope};
use crate::types::error::{Error, Limit, refuse};
use crate::types::mode::Mode;
use base::PartitionId;
use base::number::parse_i64;
use journal::Position;
use keyspace::index::hashed::HashedKeys;
use keyspace::{Keyspace, Needs, Shortage};
use script::{
    Called, Declared, Digest, Engine as Lua, Failure, Header, Kind, Options, Outcome, Run, ScriptFlags, ScriptHost,
    Stop, Target, sha1_hex,
};
use std::cell::RefCell;
use std::collections::HashSet;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use wire::args::Args;
use wire::reply::{Protocol, Reply};

/// Most arguments, and most bytes of each, that are kept of a command that runs a script.
const SHOWN_ARGS_COUNT_MAX: usize = 32;
const SHOWN_ARG_BYTES_MAX: usize = 128;

/// Memory for replies that a thread keeps.
const REPLY_KEPT_BYTES_MAX: usize = 1 << 20;

/// A new script above this size is compiled before locks are taken.
const COMPILED_LOCKED_BYTES_MAX: usize = 16 << 10;

const NO_ALLOW_OOM: &str = "OOM allow-oom flag is not set on the script, can not run it when used memory > 'maxmemory'";
pub(crate) const NO_SCRIPT: Error = Error::text("NOSCRIPT No matching script. Please use EVAL.");

/// Whether a script or function may use other keys than those that its command declares.
pub fn may_use_undeclared_keys(scripts: &Scripts, spec: &Spec, args: &Args<'_>) -> bool {
    is_of_function(spec)
        || !locate(scripts, is_by_sha(spec), args.at(1)).is_some_and(|found| found.uses_only_declared_keys())
}

fn is_by_sha(spec: &Spec) -> bool {
    spec.name.starts_with("evalsha")
}

fn is_of_function(spec: &Spec) -> bool {
    spec.name.starts_with("fcall")
}

/// Number of scripts that a thread remembers by the hash of their text, so that EVAL need not compute the SHA-1 of a
/// recent one again. A power of two.
const RECENT_SCRIPTS: usize = 16;

thread_local! {
    static RECENT: RefCell<[Option<Arc<Script>>; RECENT_SCRIPTS]> = const { RefCell::new([const { None }; RECENT_SCRIPTS]) };
}

/// The script with this text, and its SHA-1 name.
fn locate_text(scripts: &Scripts, text: &[u8]) -> Located {
    #[expect(clippy::disallowed_types, reason = "a slot has one script, so a collision costs only one SHA-1")]
    let slot = foldhash::fast::FixedState::with_seed(0).hash_one(text) as usize % RECENT_SCRIPTS;
    let recent = RECENT.with_borrow(|recent| recent[slot].clone());
    if let Some(script) = recent.filter(|script| *script.body == *text && scripts.is_used_again(script)) {
        return Located::Script { sha: script.sha, script: Some(script) };
    }
    let sha = sha1_hex(text);
    let script = scripts.find(&sha);
    if let Some(script) = &script {
        RECENT.with_borrow_mut(|recent| recent[slot] = Some(Arc::clone(script)));
    }
    Located::Script { sha, script }
}

fn locate(scripts: &Scripts, by_sha: bool, given: &[u8]) -> Option<Located> {
    if !by_sha {
        return Some(locate_text(scripts, given));
    }
    let sha = <Digest>::try_from(given).ok()?.map(|byte| byte.to_ascii_lowercase());
    Some(Located::Script { sha, script: scripts.find(&sha) })
}

fn locate_function(engine: Engine<'_>, name: &[u8]) -> Located {
    let (found, revealed) = engine.host.scripts().libraries().find(name, engine.keyspace);
    Located::Function { found, revealed }
}

/// The flags of a command with these arguments. If its script declares that it does not write, CLIENT PAUSE WRITE does
/// not hold it back.
pub fn flags_of(scripts: &Scripts, keyspace: &Keyspace, spec: &Spec, args: &Args<'_>) -> Flags {
    if spec.scope != Scope::Script || !spec.flags.has(Flags::MAY_REPLICATE) {
        return spec.flags;
    }
    let declared = if is_of_function(spec) {
        scripts.libraries().find(args.at(1), keyspace).0.map(|found| found.function().declared.flags)
    } else if is_by_sha(spec) {
        locate(scripts, true, args.at(1)).and_then(|located| match located {
            Located::Script { script, .. } => script.map(|script| script.flags),
            Located::Function { .. } | Located::Invalid(_) => None,
        })
    } else {
        script::script_header(args.at(1)).ok().map(|header| header.flags)
    };
    let only_reads = declared.is_some_and(|declared| declared.has(ScriptFlags::NO_WRITES));
    if only_reads { spec.flags.without(Flags::MAY_REPLICATE) } else { spec.flags }
}

/// The partitions to lock for a script, in ascending order. Remembers the script for the handler.
pub(crate) fn locks(
    engine: Engine<'_>,
    session: &Session,
    spec: &Spec,
    args: &Args<'_>,
    scratch: &mut Scratch,
) -> PartitionIds {
    let state = scratch.resumed.get_or_insert_default();
    if state.needs_room {
        // The first attempt has not shown how much it needs.
        budget::Part::Lua.make_room(usize::MAX);
    }
    state.located = if is_of_function(spec) {
        Some(locate_function(engine, args.at(1)))
    } else {
        locate(engine.host.scripts(), is_by_sha(spec), args.at(1))
    };
    if let Some(Located::Script { sha, script: None }) = state.located
        && COMPILED_LOCKED_BYTES_MAX < args.at(1).len()
        && session.debugs.is_none()
    {
        let script = register(engine.host, &sha, args.at(1), false);
        state.located =
            Some(script.map_or_else(Located::Invalid, |script| Located::Script { sha, script: Some(script) }));
    }
    let keyspace = engine.keyspace;
    let mut ids = partitions_of_keys(keyspace, &spec.keys, args, &HashedKeys::default().cursor());
    if !state.located.as_ref().is_some_and(Located::uses_only_declared_keys) {
        // Its first lock keeps the leader, the role and the databases as they are.
        let locks_late = state.locking != Locking::All
            && !ids.is_empty()
            && state.located.as_ref().is_some_and(Located::is_repeatable)
            && session.needs(Flags::READONLY) == Needs::Leader
            && session.debugs.is_none()
            && scratch.may_yield
            && allows_late_locks(keyspace)
            && engine.observer.allows_second_attempt();
        state.locking = if locks_late { Locking::Late } else { Locking::All };
        return if locks_late { ids } else { keyspace.ids().collect() };
    }
    if ids.is_empty() && session.receipts.is_some() {
        // It may publish, and the receipt of that needs a partition.
        ids.push(PartitionId(0));
    }
    ids
}

/// What a thread keeps for running scripts.
struct OfThread {
    generation: u64,
    kind: Kind,
    lua: Lua,
    lua_bytes: Arc<AtomicUsize>,
    reply: Vec<u8>,
}

thread_local! {
    /// One for scripts, one for functions.
    static OF_THREAD: RefCell<[Option<OfThread>; 2]> = const { RefCell::new([None, None]) };
}

/// Takes the thread's Lua state out of its place, so that a panic cannot leave a damaged one there.
fn take_lua(host: &dyn Host, kind: Kind) -> OfThread {
    let generation = host.scripts().generation(kind);
    let kept = OF_THREAD.with_borrow_mut(|kept| kept[kind as usize].take());
    kept.filter(|kept| kept.generation == generation).unwrap_or_else(|| {
        let lua_bytes = host.scripts().new_state(kind);
        OfThread { generation, kind, lua: Lua::new(&lua_options(host, kind)), lua_bytes, reply: Vec::new() }
    })
}

/// The options of a new Lua state.
pub(crate) fn lua_options(host: &dyn Host, kind: Kind) -> Options {
    let insecure = host.setting("lua-enable-insecure-api").is_some_and(|value| value == "yes");
    Options { kind, insecure, version: crate::context::version::redis_version(host), seed: host.random() }
}

fn give_back(mut of_thread: OfThread) {
    of_thread.lua_bytes.store(of_thread.lua.memory_bytes(), Ordering::Relaxed);
    if of_thread.reply.capacity() > REPLY_KEPT_BYTES_MAX {
        of_thread.reply = Vec::new();
    }
    let slot = of_thread.kind as usize;
    OF_THREAD.with_borrow_mut(|kept| kept[slot] = Some(of_thread));
}

/// Parses the first line of a script.
pub(crate) fn script_header(body: &[u8]) -> Result<Header, Error> {
    let header = script::script_header(body).map_err(|text| refuse!("ERR {text}"))?;
    if !header.engine.eq_ignore_ascii_case("lua") {
        return Err(refuse!("ERR Unexpected engine in script shebang: #!{}", header.engine));
    }
    Ok(header)
}

/// Checks that a script compiles, and adds it to the cache.
pub(crate) fn register(host: &dyn Host, sha: &Digest, body: &[u8], is_loaded: bool) -> Result<Arc<Script>, Error> {
    let header = script_header(body)?;
    if budget::Part::Scripts.bytes_max() < body.len() {
        return Err(Error::at(Limit::Memory, crate::script_cache::CACHE_FULL));
    }
    let mut of_thread = take_lua(host, Kind::Script);
    let compiled = of_thread.lua.compile(sha, body);
    give_back(of_thread);
    match compiled {
        Ok(calls) => Ok(host.scripts().add(
            sha,
            body,
            header.flags,
            Locks::of(host.users().table(), calls.as_deref()),
            is_loaded,
        )),
        Err(Failure::Refused(text)) => Err(refuse!("ERR {text}")),
        Err(Failure::Stopped(_)) => unreachable!("compiling runs nothing"),
    }
}

/// Runs a library's code and returns what it registers. `time_max_ms` is the time limit.
pub(crate) fn load_library(
    host: &dyn Host,
    name: &[u8],
    stamp: u64,
    code: &[u8],
    time_max_ms: Option<u64>,
) -> Result<Declared, Error> {
    let mut of_thread = take_lua(host, Kind::Function);
    // The state still contains deleted libraries.
    if of_thread.lua.library_count()
        > 2 * host.scripts().libraries().read(|library_set| library_set.libraries().len()) + 16
    {
        drop(of_thread);
        of_thread = take_lua(host, Kind::Function);
    }
    let until_ms = time_max_ms.map(|ms| host.scripts().monotonic_ms() + ms);
    let loaded = of_thread.lua.load(name, stamp, code, &mut Loading { host, until_ms });
    give_back(of_thread);
    loaded.map_err(|failure| match failure {
        Failure::Refused(text) => refuse!("ERR {text}"),
        Failure::Stopped(_) => Error::text("ERR Error registering functions: FUNCTION LOAD timeout"),
    })
}

/// A library that is being loaded.
struct Loading<'h> {
    host: &'h dyn Host,
    until_ms: Option<u64>,
}

impl ScriptHost for Loading<'_> {
    fn call(&mut self, _args: Args<'_>, protocol: Protocol, reply: &mut Vec<u8>) -> Called {
        Reply::new(reply, protocol).error("ERR This Redis command is not allowed from script");
        Called::Refused
    }

    fn permitted(&mut self, _args: Args<'_>) -> Option<bool> {
        None
    }

    fn log(&mut self, level: u8, text: &[u8]) {
        self.host.log_of_script(level, &String::from_utf8_lossy(text));
    }

    fn tick(&mut self) -> Option<Stop> {
        let is_over = self.until_ms.is_some_and(|until_ms| until_ms < self.host.scripts().monotonic_ms());
        is_over.then_some(Stop::TimedOut)
    }
}

/// The number of keys that a script command announces.
pub fn key_count(args: &Args<'_>, not_a_number: Error) -> Result<usize, Error> {
    let count = parse_i64(args.at(2)).ok_or(not_a_number)?;
    if count < 0 {
        return Err(Error::text("ERR Number of keys can't be negative"));
    }
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    if count > args.count() - 3 {
        return Err(Error::text("ERR Number of keys can't be greater than number of args"));
    }
    Ok(count)
}

/// Whether a script with these flags may run.
pub(crate) fn may_begin(refuse_growth: Option<Shortage>, flags: ScriptFlags, read_only: bool) -> Result<(), Error> {
    if flags.has(ScriptFlags::COMPATIBLE) || flags.has(ScriptFlags::NO_WRITES) {
        return Ok(());
    }
    if read_only {
        return Err(Error::text("ERR Can not execute a script with write flag using *_ro command."));
    }
    match refuse_growth {
        Some(shortage) if shortage.is_of_memory() && flags.has(ScriptFlags::ALLOW_OOM) => Ok(()),
        Some(Shortage::MaxMemory) => Err(Error::text(NO_ALLOW_OOM)),
        Some(Shortage::KeyMemory) => Err(Error::at(Limit::Memory, NO_ALLOW_OOM)),
        Some(shortage) => Err(shortage.into()),
        None => Ok(()),
    }
}

/// Runs EVAL, EVALSHA and their read-only variants.
pub(crate) fn eval(call: &mut Call<'_>, spec: &Spec) -> Result<Flow, Error> {
    if let Some(mode) = call.session.debugs {
        return debug::begin(call, spec, mode);
    }
    let located = match call.state().located.take() {
        Some(located) => Some(located),
        None => locate(call.host.scripts(), is_by_sha(spec), call.arg(1)),
    };
    let key_count = key_count(&call.args, Error::NotInteger)?;
    let script = match located {
        Some(Located::Script { script: Some(script), .. }) => script,
        Some(Located::Script { sha, script: None }) if !is_by_sha(spec) => {
            register(call.host, &sha, call.arg(1), false)?
        }
        Some(Located::Invalid(error)) => return Err(error),
        _ => return Err(NO_SCRIPT),
    };
    let target = Target::Script { sha: &script.sha, body: &script.body };
    run_program(call, spec, &Program { target, name: &script.sha, flags: script.flags, key_count })
}

/// Runs FCALL and FCALL_RO.
pub(crate) fn fcall(call: &mut Call<'_>, spec: &Spec) -> Result<Flow, Error> {
    let found = match call.state().located.take() {
        Some(Located::Function { found, revealed }) => {
            call.tx.reveal(revealed.unwrap_or(Position::ZERO));
            found
        }
        // Inside EXEC, which has locked everything.
        _ => call.host.scripts().libraries().read(|library_set| library_set.find(call.arg(1)).cloned()),
    };
    let found = found.ok_or(Error::text("ERR Function not found"))?;
    let key_count = key_count(&call.args, Error::text("ERR Bad number of keys provided"))?;
    let (library, function) = (&found.library, found.function());
    let name = &function.declared.name[..];
    let target = Target::Function { library: &library.name, stamp: library.stamp, code: &library.code, function: name };
    let flags = function.declared.flags;
    run_program(call, spec, &Program { target, name, flags, key_count })
}

/// A script or function to run.
struct Program<'p> {
    target: Target<'p>,
    name: &'p [u8],
    flags: ScriptFlags,
    key_count: usize,
}

fn run_program(call: &mut Call<'_>, spec: &Spec, program: &Program<'_>) -> Result<Flow, Error> {
    may_begin(call.refuse_growth, program.flags, spec.flags.has(Flags::READONLY))?;
    let params = call.args.skip(3);
    if call.may_wait {
        for index in 0..program.key_count {
            call.tx.fetch_ahead(params.at(index));
        }
        if call.tx.missing_count() > 0 {
            return Err(Error::Spilled);
        }
    }
    // A transaction restarts as a whole.
    let is_alone = !call.is_undoable();
    let start = call.reply.mark();
    loop {
        let outcome = run_once(call, spec, program);
        let has_met_limit = outcome.as_ref().is_err_and(|error| error.limit().is_some());
        if !is_alone || has_met_limit || !call.restarts_for_quota() {
            return outcome;
        }
        call.reply.rewind(start);
    }
}

fn run_once(call: &mut Call<'_>, spec: &Spec, program: &Program<'_>) -> Result<Flow, Error> {
    let Program { target, name, flags, key_count } = *program;
    let kind = if is_of_function(spec) { Kind::Function } else { Kind::Script };
    let read_only = spec.flags.has(Flags::READONLY);
    let params = call.args.skip(3);
    let mut of_thread = take_lua(call.host, kind);
    let OfThread { lua, reply, .. } = &mut of_thread;
    reply.clear();
    let (protocol, db) = (call.reply.protocol(), call.session.db);
    let command = call.args;
    let (may_write, is_atomic) = (!read_only && !flags.has(ScriptFlags::NO_WRITES), flags.has(ScriptFlags::ATOMIC));
    if may_write {
        call.begin_undo(false);
    }
    if key_count == 0 && call.footprint.has_several_slots() && call.tx.keyspace().share().is_spread {
        // It runs in one shard, and cannot know whether its transaction has written in another.
        call.mark_written();
    }
    let own_seed = call.repeated_random().map(|seed| lua.replace_seed(seed));
    let start = (is_atomic && call.is_undoable()).then(|| call.savepoint());
    call.set_script(Some(is_atomic));
    let is_draft = call.mode.checks().process;
    let mut within = Within {
        may_write,
        is_atomic,
        may_grow: flags.has(ScriptFlags::ALLOW_OOM),
        remembers_all: false,
        keys: HashSet::new(),
        has_written: false,
        catchable: None,
        running: None,
        name,
        kind,
        command,
        params,
        key_count,
        call,
    };
    let run = Run { target, params, key_count };
    // A small table can repeat a large string.
    let mut result_memory = wire::reply_memory::ReplyMemory::default();
    let mut result = Reply::new(reply, protocol).limited(&mut result_memory, is_draft);
    let ended = lua.run(&run, &mut within, &mut result);
    let is_complete = !result.is_refused();
    // Otherwise the scripts after two runs would draw the same numbers.
    own_seed.inspect(|seed| _ = lua.replace_seed(*seed));
    let has_written = within.has_written;
    if let Some(limit) = within.catchable.take().filter(|limit| is_uncaught(limit, &ended, reply)) {
        call.track_failure(None, &limit, Origin::Script);
    }
    let (Target::Script { body: code, .. } | Target::Function { code, .. }) = target;
    call.track_script_end(code);
    call.session.db = db;
    call.tx.set_db(db);
    call.set_script(None);
    let cause = call.ensure_no_conflict().err().or_else(|| call.abort_cause());
    let outcome = cause.map_or_else(|| judge(call, ended, (kind, has_written), reply), Err);
    let outcome = outcome.and_then(|()| {
        if !is_complete {
            return Err(crate::types::error::EXHAUSTED);
        }
        call.reply.script_result(reply, is_draft);
        if call.reply.is_refused() { Err(crate::types::error::NO_MEMORY) } else { Ok(()) }
    });
    if let (Err(_), Some(start)) = (&outcome, &start) {
        call.roll_back(start);
    }
    if let Some(start) = start {
        call.release_savepoint(start);
    }
    give_back(of_thread);
    outcome.map(|()| Flow::Done)
}

/// Whether a script has ended by raising `limit`. One that returns it has caught it.
fn is_uncaught(limit: &Error, ended: &Result<Outcome, Failure>, reply: &[u8]) -> bool {
    ended.as_ref().is_ok_and(|outcome| outcome.is_raised)
        && reply.strip_prefix(b"-").is_some_and(|text| text.starts_with(limit.reply().as_bytes()))
}

/// As [`outcome_of`]. It is a limit if the server has cut the script short, or has withheld a reply from one that has written.
fn judge(
    call: &Call<'_>,
    ended: Result<Outcome, Failure>,
    (kind, has_written): (Kind, bool),
    reply: &[u8],
) -> Result<(), Error> {
    let limit = match &ended {
        Ok(outcome) if outcome.has_lacked_memory && (outcome.is_error || has_written) => Some(Limit::Memory),
        // As in Redis, SCRIPT KILL ends only the script, which has not written.
        Err(Failure::Stopped(_)) if has_written || call.mode == Mode::OnCopies || call.host.scripts().ends_all() => {
            Some(Limit::Stopped)
        }
        _ => None,
    };
    match (outcome_of(ended, kind, reply), limit) {
        (outcome, None) => outcome,
        (Ok(()), Some(limit)) => Err(Error::at(limit, "ERR Error running script, not enough memory")),
        (Err(error), Some(limit)) => Err(Error::Limit(limit, error.reply().to_owned().into())),
    }
}

/// The result of a script, which has written `reply` if it wrote anything.
pub(crate) fn outcome_of(ended: Result<Outcome, Failure>, kind: Kind, reply: &[u8]) -> Result<(), Error> {
    match ended {
        Ok(outcome) if outcome.is_error => {
            let text = String::from_utf8_lossy(reply.get(1..reply.len() - 2).unwrap_or_default());
            Err(if outcome.was_counted { Error::Relayed(text.into()) } else { Error::Reply(text.into_owned().into()) })
        }
        Ok(_) => Ok(()),
        Err(Failure::Refused(text)) => Err(refuse!("ERR {text}")),
        Err(Failure::Stopped(Stop::Killed | Stop::TimedOut | Stop::Aborted)) => Err(Error::text(match kind {
            Kind::Script => "ERR Script killed by user with SCRIPT KILL.",
            Kind::Function => "ERR Script killed by user with FUNCTION KILL.",
        })),
    }
}

/// A script that is running.
struct Within<'w, 'c> {
    call: &'w mut Call<'c>,
    name: &'w [u8],
    kind: Kind,
    /// The command that runs it.
    command: Args<'c>,
    /// Its keys and arguments.
    params: Args<'c>,
    key_count: usize,
    /// Set once it has been running for a while.
    running: Option<Arc<Running>>,
    has_written: bool,
    /// The last limit that has refused one of its commands, and that it may catch.
    catchable: Option<Error>,
    may_write: bool,
    /// It may use more memory even if the limit is reached.
    may_grow: bool,
    /// It has the flag `atomic`, so it can be killed at any time.
    is_atomic: bool,
    /// For a connection with tracking: whether all declared keys are remembered. If not yet, all of them will be.
    remembers_all: bool,
    keys: HashSet<&'c [u8]>,
}

/// Looks up a command and checks whether the script may run it. The script may be read-only, or must not use more
/// memory.
pub(crate) fn resolve_within(
    table: &'static Table,
    args: &Args<'_>,
    may_write: bool,
    refuse_growth: Option<Shortage>,
) -> Result<Resolved, Error> {
    let resolved = resolve(table, args).map_err(|error| {
        let is_unknown =
            |top: &Spec| !top.subcommands.is_empty() && args.nth(1).is_some_and(|name| top.subcommand(name).is_none());
        match table.find_for_client(args.at(0)) {
            None => Error::text("ERR Unknown Redis command called from script"),
            Some(row) if is_unknown(row.spec) => error,
            Some(_) => Error::text("ERR Wrong number of args calling Redis command from script"),
        }
    })?;
    let flags = resolved.spec.flags;
    if (flags.0 | resolved.row.spec.flags.0) & Flags::NOSCRIPT.0 != 0 {
        return Err(Error::text("ERR This Redis command is not allowed from script"));
    }
    if flags.is_held() && !may_write {
        return Err(Error::text("ERR Write commands are not allowed from read-only scripts."));
    }
    match refuse_growth {
        Some(shortage) if flags.has(Flags::DENYOOM) => Err(shortage.into()),
        _ => Ok(resolved),
    }
}

impl ScriptHost for Within<'_, '_> {
    fn call(&mut self, args: Args<'_>, protocol: Protocol, reply: &mut Vec<u8>) -> Called {
        let mut is_denied = false;
        let ready = self.resolve(&args).and_then(|resolved| {
            if !acl::allows_step(self.call, resolved, &args) {
                // The refusal is logged, so the script must not run again.
                self.call.lock_remaining()?;
                acl::permit_step(self.call, resolved, &args, Context::Script).inspect_err(|_| is_denied = true)?;
            }
            self.ensure_locked(resolved, &args)?;
            Ok(resolved)
        });
        let resolved = match ready {
            Ok(resolved) => resolved,
            Err(_) if self.call.ensure_no_conflict().is_err() => return Called::Aborted,
            Err(error) => {
                self.call.observer.refused(&args, error.reply());
                self.audit_refusal(&args, &error, is_denied);
                Reply::new(reply, protocol).error(error.reply());
                self.call.track_failure(None, &error, Origin::Script);
                return if self.must_abort() { Called::Aborted } else { Called::Declined };
            }
        };
        if resolved.spec.flags.has(Flags::WRITE) {
            self.has_written = true;
            if let Some(running) = self.running.as_ref().filter(|_| !self.is_atomic) {
                running.writes();
            }
        }
        let stepped = self.call.nested(resolved, args, protocol, reply);
        if self.call.session.caching.is_some() {
            self.remember_declared(resolved.spec, &args);
        }
        match stepped.is_refused {
            false => Called::Replied,
            true if self.must_abort() => Called::Aborted,
            true => Called::Refused,
        }
    }

    fn permitted(&mut self, args: Args<'_>) -> Option<bool> {
        resolve(self.call.table, &args).ok().map(|resolved| acl::may_run(self.call.session, resolved, &args))
    }

    fn log(&mut self, level: u8, text: &[u8]) {
        // After a conflict, the script stops at its next command or at its end.
        if self.call.lock_remaining().is_ok() {
            self.call.host.log_of_script(level, &String::from_utf8_lossy(text));
        }
    }

    fn tick(&mut self) -> Option<Stop> {
        if self.call.observer.discards_script() {
            return Some(Stop::Killed);
        }
        if self.call.lock_remaining().is_err() {
            return Some(Stop::Aborted);
        }
        if self.running.is_none() {
            self.running = Some(self.call.host.scripts().watch(self.about()));
        }
        self.running.as_ref().and_then(|running| running.tick())
    }
}

impl Within<'_, '_> {
    /// Tells the observer of an administrative command that was refused before it ran.
    #[cold]
    fn audit_refusal(&mut self, args: &Args<'_>, error: &Error, is_denied: bool) {
        // After a conflict, the script runs again, and the refusal is logged then.
        if let Ok(resolved) = resolve(self.call.table, args)
            && resolved.spec.is_audited(args)
            && self.call.lock_remaining().is_ok()
        {
            let error = error.reply().as_bytes().to_vec();
            let end = if is_denied { ChangeEnd::Denied(error) } else { ChangeEnd::Failed(error) };
            self.call.observer.audited(&self.call.script_change(resolved, args, end));
        }
    }

    /// Whether the failure of its last command ends the script at once.
    #[cold]
    fn must_abort(&mut self) -> bool {
        self.catchable = self.call.take_catchable_cause().or(self.catchable.take());
        self.call.is_aborting() || self.call.has_strayed()
    }

    #[cold]
    fn about(&self) -> About {
        let shown = self.command.iter().take(SHOWN_ARGS_COUNT_MAX);
        let elapsed_ms = self.call.host.wall_us() / 1_000 - self.call.now().0;
        About {
            name: self.name.to_vec(),
            is_eval: self.kind == Kind::Script,
            command: shown.map(|arg| arg[..arg.len().min(SHOWN_ARG_BYTES_MAX)].to_vec()).collect(),
            elapsed_ms: u64::try_from(elapsed_ms).unwrap_or(0),
            has_written: self.has_written && !self.is_atomic,
        }
    }

    fn resolve(&self, args: &Args<'_>) -> Result<Resolved, Error> {
        let may_grow = self.may_grow || self.has_written;
        resolve_within(self.call.table, args, self.may_write, self.call.refuse_growth.filter(|_| !may_grow))
    }

    /// Remembers the keys that the script reads, for a connection with tracking. If the script reads a key that it has
    /// not declared, all declared keys are remembered, too. Redis 7.0 always does that.
    #[cold]
    fn remember_declared(&mut self, spec: &Spec, args: &Args<'_>) {
        if self.remembers_all || !is_remembered(self.call.session, spec) {
            return;
        }
        if self.keys.is_empty() {
            self.keys.extend((0..self.key_count).map(|index| self.params.at(index)));
        }
        let mut strays = false;
        spec.keys.each_name(args, |key| strays |= !self.keys.contains(key));
        if strays {
            self.remembers_all = true;
            self.call.host.tracking().remember(self.call.session.id, self.keys.drain());
        }
    }

    /// Locks the partitions of a command, if the script locks late. Otherwise, refuses a command whose partitions are not locked. A
    /// script can call one only through a function that another script has left in a table of the sandbox.
    fn ensure_locked(&mut self, resolved: Resolved, args: &Args<'_>) -> Result<(), Error> {
        if self.call.locks_late() {
            return self.call.lock_late(resolved, args);
        }
        let (tx, Resolved { row, spec }) = (&self.call.tx, resolved);
        if tx.has_locked_all() || spec.scope == Scope::Nothing {
            return Ok(());
        }
        let mut is_locked = spec.scope == Scope::Keys && row.spec.touches.further_keys.is_none();
        spec.keys.each_name(args, |key| is_locked &= tx.has_locked(key));
        if is_locked {
            Ok(())
        } else {
            Err(Error::at(Limit::Slot, "ERR Script attempted to access a key that it did not declare"))
        }
    }
}
