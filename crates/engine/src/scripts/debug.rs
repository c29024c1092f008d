//! Scripts under a debugger (SCRIPT DEBUG): where their commands run, and what happens to their changes.
//!
//! ```text
//! YES    command ─► copy its keys from the node when they are first used ─► run in the session's own keyspace ─► …
//! SYNC   command ─► lock its partitions ─► run on the node ─► one journal record, unlock ─► …
//! ```
//!
//! A session lasts as long as a person needs to think, so it holds no lock between two commands and blocks no other
//! thread. With YES, its changes never reach the node. With SYNC, each command is a journal batch of its own, and the
//! server holds back the commands of other clients until the session ends.
//!
//! Deliberately not here: stepping through lines (`script::Debugger`); threads and sockets (the server).
//!
//! Not done, and why: a consistent snapshot for YES. Each key is copied when it is first used; a snapshot would block
//! writers or double the memory. Additional facts about keys (versions of elements, media types) are not copied,
//! because scripts cannot see them.
//!
//! Invariants: no partition of the node is locked while the script is paused. A session's own keyspace is never written
//! to the journal. A script ends at its next command once another node leads the cluster.

use crate::acl::{self, Context};
use crate::context::call::{Await, Call, Flow};
use crate::context::engine::{Engine, Scratch};
use crate::context::observer::Origin;
use crate::context::resolve::resolve;
use crate::context::session::Session;
use crate::context::spec::Spec;
use crate::context::table::Resolved;
use crate::run::Moment;
use crate::runner::locking::{busy, partitions};
use crate::runner::{Runner, Work};
use crate::script_cache::Scripts;
use crate::script_cache::debugging::{DebugMode, Debugging};
use crate::script_cache::locks::Locks;
use crate::scripts::run::{NO_SCRIPT, key_count, lua_options, may_begin, outcome_of, resolve_within, script_header};
use crate::types::attributes::{Flags, Scope};
use crate::types::error::Error;
use crate::types::mode::Mode;
use base::{DB_COUNT, DbId, PartitionId};
use journal::Position;
use keyspace::index::hashed::KeyCursor;
use keyspace::{Begin, BeginError, Keyspace, Tx};
use script::{
    Called, Console, Debugger, Digest, Engine as Lua, Kind, Run, ScriptFlags, ScriptHost, Stop, Target, sha1_hex,
};
use std::cell::Cell;
use std::collections::HashSet;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use wire::args::{Args, Ranges};
use wire::reply::{Protocol, Reply};

/// Most keys that a session copies, and most bytes of keys and values.
const COPIED_COUNT_MAX: usize = 100_000;
const COPIED_BYTES_MAX: usize = 256 << 20;
/// Size of a session's own keyspace beyond which its commands must not use more memory.
const OWN_BYTES_MAX: usize = 512 << 20;

const TOO_MUCH: Error = Error::text(
    "ERR the debugged script looks at more keys than are copied for it, see SCRIPT DEBUG SYNC for running it on the keys themselves",
);
const ELSEWHERE: &str = "CLUSTERDOWN this node stopped leading the cluster; the debugged script has ended";
const TOO_LARGE: &str = "OOM command not allowed: the debugged script has filled the memory it may use.";

/// The connection to the debugger's client, provided by the server.
pub trait DebugLine {
    /// Sends bytes that reveal committed changes up to `revealed`.
    fn send(&mut self, bytes: &[u8], revealed: Position);

    /// Waits for bytes of the client. Returns `None` when it has disconnected.
    fn receive(&mut self) -> Option<Vec<u8>>;

    /// Whether the client is known to have disconnected. Bytes that it sent before can still be received.
    fn is_gone(&self) -> bool;
}

/// The result of a session.
pub struct Debugged {
    /// The reply to the command that ran the script.
    pub reply: Vec<u8>,
    /// The journal position that the reply reveals.
    pub revealed: Position,
    /// Removed values, and keys for which clients wait. The caller passes them on.
    pub scratch: Scratch,
}

/// EVAL on a connection in debug mode: the server runs it on a thread that may wait.
pub(crate) fn begin(call: &Call<'_>, spec: &Spec, mode: DebugMode) -> Result<Flow, Error> {
    if spec.name.starts_with("evalsha") {
        let is_name = <Digest>::try_from(call.arg(1)).is_ok();
        let refused = Error::text("ERR Please use EVAL instead of EVALSHA for debugging");
        return Err(if is_name { refused } else { NO_SCRIPT });
    }
    if !call.may_wait {
        return Err(Error::text("ERR a script is not debugged within MULTI"));
    }
    let args = call.args.iter().map(<[u8]>::to_vec).collect();
    let debugging = Debugging { mode, read_only: spec.flags.has(Flags::READONLY), args };
    Ok(Flow::Await(Await::Debug(Box::new(debugging))))
}

/// State that the script's commands and the client's console share.
struct Progress {
    revealed: Cell<Position>,
    /// The script was paused, so the time has changed.
    has_waited: Cell<bool>,
}

impl Progress {
    fn reveal(&self, position: Position) {
        self.revealed.set(self.revealed.get().max(position));
    }
}

/// The client's console, with a clock.
struct ClientConsole {
    line: Box<dyn DebugLine>,
    scripts: Arc<Scripts>,
    seen: Rc<Progress>,
}

impl Console for ClientConsole {
    fn send(&mut self, bytes: &[u8]) {
        self.line.send(bytes, self.seen.revealed.get());
    }

    fn receive(&mut self) -> Option<Vec<u8>> {
        self.seen.has_waited.set(true);
        self.line.receive()
    }

    fn is_gone(&self) -> bool {
        self.line.is_gone()
    }

    fn now_ms(&self) -> u64 {
        self.scripts.monotonic_ms()
    }

    fn slow_after_ms(&self) -> u64 {
        self.scripts.slow_after_ms()
    }
}

impl Debugging {
    /// Runs the session on this thread and returns the reply of EVAL. `session` is a copy of the connection's session,
    /// and `moments` returns the current moment.
    ///
    /// # Cost
    /// Waits for the client without holding a lock.
    pub fn run(
        &self,
        engine: Engine<'_>,
        session: &mut Session,
        moments: &dyn Fn() -> Moment,
        line: Box<dyn DebugLine>,
    ) -> Debugged {
        let mut args = Ranges::new();
        args.begin_own();
        self.args.iter().for_each(|arg| args.add(arg));
        let args = args.args(&[]);
        // No client can see these keys, so nothing is notified.
        let (own, engine) = match self.mode {
            DebugMode::Apart => (Some(Own::of(engine.keyspace)), Engine { observer: &(), ..engine }),
            DebugMode::Sync => (None, engine),
        };
        if own.is_some() {
            session.caching = None;
        }
        let seen = Rc::new(Progress { revealed: Cell::new(Position::ZERO), has_waited: Cell::new(false) });
        let scripts = Arc::clone(engine.host.scripts());
        let desk = ClientConsole { line, scripts, seen: Rc::clone(&seen) };
        let debugger = Rc::new(Debugger::new(args.at(1), Box::new(desk)));
        let protocol = session.protocol;
        let moment = moments();
        let mut stage = Stage {
            engine,
            session,
            moments,
            moment,
            own,
            seen: Rc::clone(&seen),
            scratch: Scratch::default(),
            may_write: !self.read_only,
            may_grow: false,
            has_written: false,
            is_deposed: false,
        };
        let mut reply = Vec::new();
        if let Err(error) = self.run_script(&args, &debugger, &mut stage, protocol, &mut reply) {
            reply.clear();
            Reply::new(&mut reply, protocol).error(error.reply());
        }
        debugger.end();
        Debugged { reply, revealed: seen.revealed.get(), scratch: stage.scratch }
    }

    fn run_script(
        &self,
        args: &Args<'_>,
        debugger: &Rc<Debugger>,
        stage: &mut Stage<'_>,
        protocol: Protocol,
        reply: &mut Vec<u8>,
    ) -> Result<(), Error> {
        let key_count = key_count(args, Error::NotInteger)?;
        let (host, body) = (stage.engine.host, args.at(1));
        let header = script_header(body)?;
        may_begin(stage.moment.refuse_growth, header.flags, self.read_only)?;
        stage.may_write &= !header.flags.has(ScriptFlags::NO_WRITES);
        stage.may_grow = header.flags.has(ScriptFlags::ALLOW_OOM);
        let sha = sha1_hex(body);
        let run = Run { target: Target::Script { sha: &sha, body }, params: args.skip(3), key_count };
        let mut lua = Lua::new(&lua_options(host, Kind::Script));
        let calls = match lua.compile(&sha, body) {
            Ok(calls) => calls,
            Err(failure) => return outcome_of(Err(failure), Kind::Script, reply),
        };
        if self.mode == DebugMode::Sync {
            host.scripts().add(&sha, body, header.flags, Locks::of(stage.engine.table, calls.as_deref()), false);
        }
        let ended = lua.debug(&run, debugger, stage, &mut Reply::new(reply, protocol));
        outcome_of(ended, Kind::Script, reply)
    }
}

/// A debugged script that is running.
struct Stage<'s> {
    engine: Engine<'s>,
    session: &'s mut Session,
    moments: &'s dyn Fn() -> Moment,
    /// The moment for its commands, until the script pauses.
    moment: Moment,
    /// Its own keyspace, if it does not run on the node.
    own: Option<Own>,
    seen: Rc<Progress>,
    scratch: Scratch,
    may_write: bool,
    may_grow: bool,
    has_written: bool,
    /// Another node leads the cluster, so that the script must not change keys here.
    is_deposed: bool,
}

impl Stage<'_> {
    fn ready(&mut self, args: &Args<'_>) -> Result<Resolved, Error> {
        if self.seen.has_waited.take() {
            self.moment = (self.moments)();
        }
        let own_is_full = self.own.as_ref().is_some_and(|own| OWN_BYTES_MAX < own.used_bytes.get());
        let refuse_growth = self.moment.refuse_growth.filter(|_| !self.may_grow && !self.has_written);
        let resolved = resolve_within(self.engine.table, args, self.may_write, refuse_growth)?;
        if own_is_full && resolved.spec.flags.has(Flags::DENYOOM) {
            return Err(Error::text(TOO_LARGE));
        }
        acl::permit_again(
            self.engine.host,
            (self.session, &self.session.user.rules()),
            resolved,
            args,
            Context::Script,
        )?;
        if let Some(own) = &mut self.own {
            own.bring(self.engine, &self.moment, self.session.db, resolved.spec, args, &self.seen)?;
        }
        Ok(resolved)
    }

    /// Runs one command as a transaction of its own. Returns whether its reply is an error.
    fn step(&mut self, resolved: Resolved, args: Args<'_>, protocol: Protocol, out: &mut Vec<u8>) -> bool {
        let Stage { engine, session, moment, own, scratch, seen, .. } = self;
        let (keyspace, mode) =
            own.as_ref().map_or((engine.keyspace, Mode::Client), |own| (&own.keyspace, Mode::OnCopies));
        let ids = match own {
            Some(_) => keyspace.ids().collect(),
            None => partitions(keyspace, resolved.spec, &args, &KeyCursor::default()).unwrap_or_default(),
        };
        let work =
            Work { mode, partitions: &ids, flags: resolved.spec.flags | Flags::RUNS_OTHERS, args, has_steps: true };
        let (engine, start) = (Engine { keyspace, ..*engine }, out.len());
        let ran = Runner::begin(engine, session, work, moment, out, scratch).map(|mut runner| {
            let call = &mut runner.call;
            call.reply.switch(protocol);
            call.follow_session();
            call.begin_undo(false);
            let is_refused = call.step(resolved, args, Origin::Script).is_refused;
            let checked = call.check_or_abort();
            if let Some(own) = own.as_ref() {
                own.used_bytes.set(call.tx.used_bytes());
                // Removed values are freed at once. Nothing else would free them before the session ends.
                call.tx.forget(&mut Vec::new());
            } else {
                seen.reveal(runner.finish(false).revealed);
            }
            checked.map(|()| is_refused)
        });
        let error = match ran {
            Ok(Ok(is_refused)) => return is_refused,
            Ok(Err(error)) => error,
            Err(BeginError::Busy) => busy(engine),
            Err(BeginError::NotLeader) => {
                self.is_deposed = true;
                Error::text(ELSEWHERE)
            }
        };
        out.truncate(start);
        Reply::new(out, protocol).error(error.reply());
        true
    }
}

fn begin_at(moment: &Moment, db: DbId, no_touch: bool) -> Begin {
    Begin { db, now: moment.now, clock: moment.clock, no_touch }
}

impl ScriptHost for Stage<'_> {
    fn call(&mut self, args: Args<'_>, protocol: Protocol, reply: &mut Vec<u8>) -> Called {
        let resolved = match self.ready(&args) {
            Ok(resolved) => resolved,
            Err(error) => {
                self.engine.observer.refused(&args, error.reply());
                Reply::new(reply, protocol).error(error.reply());
                return Called::Declined;
            }
        };
        self.has_written |= resolved.spec.flags.has(Flags::WRITE);
        if self.step(resolved, args, protocol, reply) { Called::Refused } else { Called::Replied }
    }

    fn permitted(&mut self, args: Args<'_>) -> Option<bool> {
        resolve(self.engine.table, &args).ok().map(|resolved| acl::may_run(self.session, resolved, &args))
    }

    fn log(&mut self, level: u8, text: &[u8]) {
        self.engine.host.log_of_script(level, &String::from_utf8_lossy(text));
    }

    fn tick(&mut self) -> Option<Stop> {
        (self.is_deposed || self.engine.host.scripts().is_stopping()).then_some(Stop::Killed)
    }
}

fn is_flush_mode(word: &[u8]) -> bool {
    word.eq_ignore_ascii_case(b"async") || word.eq_ignore_ascii_case(b"sync")
}

/// A session's own keyspace, and which keys were copied to it.
struct Own {
    keyspace: Keyspace,
    copied: HashSet<(DbId, Vec<u8>)>,
    copied_bytes: usize,
    /// These databases were copied completely.
    is_complete: [bool; DB_COUNT],
    used_bytes: Cell<usize>,
}

impl Own {
    fn of(node: &Keyspace) -> Own {
        let keyspace = Keyspace::new(1);
        keyspace.set_keeps_expired(node.keeps_expired());
        keyspace.set_stream_limits(node.stream_limits());
        let (copied, is_complete) = (HashSet::new(), [false; DB_COUNT]);
        Own { keyspace, copied, copied_bytes: 0, is_complete, used_bytes: Cell::new(0) }
    }

    /// Copies the keys that a command uses from the node, unless the script has changed them.
    fn bring(
        &mut self,
        engine: Engine<'_>,
        moment: &Moment,
        db: DbId,
        spec: &Spec,
        args: &Args<'_>,
        seen: &Progress,
    ) -> Result<(), Error> {
        let mut from = KeySource { engine, moment, seen };
        let all = || (0..DB_COUNT).map(|db| DbId(db as u8));
        let looks_aside = |arg: &[u8]| arg.eq_ignore_ascii_case(b"by") || arg.eq_ignore_ascii_case(b"get");
        let by_keys = match spec.scope {
            Scope::Nothing | Scope::Queued | Scope::Script => return Ok(()),
            Scope::Keys => true,
            Scope::Each | Scope::Whole => spec.name.starts_with("sort") && !args.iter().any(looks_aside),
        };
        if by_keys {
            let mut keys = Vec::new();
            spec.keys.each_name(args, |key| keys.push(key));
            // The arguments name the database of their other key.
            let dbs = if matches!(spec.name, "copy" | "move") { all().collect() } else { vec![db] };
            return dbs.into_iter().try_for_each(|db| keys.iter().try_for_each(|key| self.copy(&mut from, db, key)));
        }
        let is_flush_refused = || 2 < args.count() || args.count() == 2 && !is_flush_mode(args.at(1));
        match spec.name {
            "flushall" | "flushdb" if is_flush_refused() => {}
            "flushall" => self.is_complete = [true; DB_COUNT],
            "flushdb" => self.is_complete[usize::from(db.0)] = true,
            "swapdb" => all().try_for_each(|db| self.copy_all(&mut from, db))?,
            _ => self.copy_all(&mut from, db)?,
        }
        Ok(())
    }

    fn copy_all(&mut self, from: &mut KeySource<'_>, db: DbId) -> Result<(), Error> {
        if self.is_complete[usize::from(db.0)] {
            return Ok(());
        }
        for key in from.keys(db)? {
            self.copy(from, db, &key)?;
        }
        self.is_complete[usize::from(db.0)] = true;
        Ok(())
    }

    fn copy(&mut self, from: &mut KeySource<'_>, db: DbId, key: &[u8]) -> Result<(), Error> {
        if self.is_complete[usize::from(db.0)] || self.copied.contains(&(db, key.to_vec())) {
            return Ok(());
        }
        let (engine, moment) = (from.engine, from.moment);
        let mut spare = Vec::new();
        let ids = [engine.keyspace.partition_of(key)];
        let mut tx = Tx::begin(engine.keyspace, engine.journal, &ids, begin_at(moment, db, true), &mut spare);
        tx.read_in_place();
        let found = tx.peek(key).map(|found| (tx.entry(found).expires(), tx.entry(found).access()));
        let image = tx.image(key);
        from.seen.reveal(tx.commit(&mut Vec::new()).revealed);
        let image = image?;
        let value_bytes = image.as_ref().map_or(0, |(_, image)| image.len());
        self.copied_bytes += key.len() + value_bytes;
        if COPIED_COUNT_MAX <= self.copied.len() || COPIED_BYTES_MAX < self.copied_bytes {
            return Err(TOO_MUCH);
        }
        self.copied.insert((db, key.to_vec()));
        let (Some((expires, access)), Some((kind, image))) = (found, image) else { return Ok(()) };
        let ids: Vec<PartitionId> = self.keyspace.ids().collect();
        let mut tx = Tx::begin(&self.keyspace, engine.journal, &ids, begin_at(moment, db, true), &mut spare);
        tx.put_image(key, kind, &image, expires);
        if let Some(found) = tx.peek(key) {
            tx.set_access(found, access);
        }
        tx.forget(&mut Vec::new());
        Ok(())
    }
}

/// Copies keys from the node.
struct KeySource<'f> {
    engine: Engine<'f>,
    moment: &'f Moment,
    seen: &'f Progress,
}

impl KeySource<'_> {
    /// The keys of a database.
    fn keys(&mut self, db: DbId) -> Result<Vec<Vec<u8>>, Error> {
        let (mut keys, mut spare) = (Vec::new(), Vec::new());
        let begin = begin_at(self.moment, db, true);
        let mut tx = Tx::begin(self.engine.keyspace, self.engine.journal, &[], begin, &mut spare);
        let walked = tx.each_partition(PartitionId(0), |partition, physical| {
            if COPIED_COUNT_MAX < keys.len() + partition.db(physical).entry_count() {
                return ControlFlow::Break(TOO_MUCH);
            }
            let listed = partition.db(physical).each_entry(|entry| keys.push(entry.key().to_vec()));
            if listed.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(Error::Unreadable) }
        });
        self.seen.reveal(tx.commit(&mut Vec::new()).revealed);
        walked.break_value().map_or(Ok(keys), Err)
    }
}
