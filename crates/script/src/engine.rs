//! One Lua state, and running scripts in it.
//!
//! `sandbox.lua` builds the sandbox. This file calls into it and handles its calls back. Deliberately not shared: a
//! state belongs to one thread, which keeps it for later scripts.
//!
//! Invariants: `redis.call` reaches the host of the current run only. Once a run must stop, every further line raises
//! an error.

use crate::calls::{CallSite, call_sites};
use crate::convert::{Names, Replies, write_reply};
use crate::debugger::{Debugger, frames};
use crate::heap::Heap;
use crate::library::{Declared, declared};
use crate::limits::with_stack;
use crate::native;
use crate::raw::{self, Reach};
use crate::sha1::Digest;
use crate::shebang::script_header;
use mlua::chunk::ChunkMode;
use mlua::{Error, Function, HookTriggers, Lua, LuaOptions, Result as LuaResult, StdLib, Table, Value, VmState};
use std::cell::{Cell, OnceCell};
use std::collections::HashMap;
use std::rc::Rc;
use wire::args::Args;
use wire::reply::{Protocol, Reply};

/// Virtual machine instructions between two checks of the clock.
pub(crate) const TICK_INSTRUCTIONS: u32 = 100_000;
/// After this many runs the garbage collector takes a step, and the sandbox is checked for leftovers of scripts.
const CLEANING_RUNS: u32 = 50;
/// About the time to compile one byte.
const COMPILED_BYTE_NS: usize = 15;
/// Compiled scripts that a state keeps. If there are more, it drops all of them.
pub const CHUNKS_COUNT_MAX: usize = 4096;

/// The result of a command that a script called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Called {
    /// The reply was appended.
    Replied,
    /// The reply was appended, and is an error.
    Refused,
    /// The reply was appended, and is an error: the command did not run.
    Declined,
    /// The script must stop, and cannot catch that.
    Aborted,
}

/// What a script can reach outside of Lua.
pub trait ScriptHost {
    /// Runs a command and appends its whole reply in this protocol.
    fn call(&mut self, args: Args<'_>, protocol: Protocol, reply: &mut Vec<u8>) -> Called;

    /// Whether the script's user may run a command; `None` if there is no such command.
    fn permitted(&mut self, args: Args<'_>) -> Option<bool>;

    /// Writes to the server's log; `level` is 0 (debug) to 3 (warning).
    fn log(&mut self, level: u8, text: &[u8]);

    /// Whether the script must stop. Called about every millisecond.
    fn tick(&mut self) -> Option<Stop>;
}

/// Why a script must stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// SCRIPT KILL, FUNCTION KILL, or the server stops.
    Killed,
    /// Loading a library took too long, or code that a debugger's client runs.
    TimedOut,
    /// A command has returned [`Called::Aborted`].
    Aborted,
}

/// The kind of scripts that a state runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Scripts of EVAL.
    Script,
    /// Functions of libraries.
    Function,
}

/// How to build a state.
#[derive(Clone, Debug)]
pub struct Options {
    /// Which scripts it is for.
    pub kind: Kind,
    /// Whether scripts get `getfenv`, `setfenv` and `newproxy`.
    pub insecure: bool,
    /// The Redis version that scripts see.
    pub version: &'static str,
    /// The seed of random numbers.
    pub seed: u64,
}

/// What to run.
#[derive(Clone, Copy, Debug)]
pub enum Target<'t> {
    /// A script.
    Script {
        /// Its SHA-1 name.
        sha: &'t Digest,
        /// Its text, including the first line.
        body: &'t [u8],
    },
    /// A function of a library.
    Function {
        /// The library's name.
        library: &'t [u8],
        /// Distinguishes this version of the library from all earlier ones.
        stamp: u64,
        /// Its text, including the first line.
        code: &'t [u8],
        /// The name under which the function was registered.
        function: &'t [u8],
    },
}

/// A script and its arguments.
#[derive(Clone, Copy, Debug)]
pub struct Run<'r> {
    /// What to run.
    pub target: Target<'r>,
    /// Keys and arguments.
    pub params: Args<'r>,
    /// How many of them are keys.
    pub key_count: usize,
}

/// The result of a run that wrote a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// Whether the reply is an error.
    pub is_error: bool,
    /// Whether that error has ended the script, and is not its return value.
    pub is_raised: bool,
    /// Whether that error came from a command that the script had called. It has been counted already.
    pub was_counted: bool,
    /// Whether Lua has run out of memory, or a value was too large to convert. The script may have caught that.
    pub has_lacked_memory: bool,
}

/// Why a run wrote no reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// It was stopped.
    Stopped(Stop),
    /// It does not compile, or a library cannot be loaded. The text is Redis's, without the code.
    Refused(String),
}

/// What the functions of a state share.
pub(crate) struct Shared {
    /// The host of the current run.
    pub(crate) reach: Reach,
    /// Why the script must stop.
    pub(crate) stop: Cell<Option<Stop>>,
    /// Whether the hook runs at every line, because the script must stop.
    is_hooked: Cell<bool>,
    /// Memory that is kept from one call to the next.
    pub(crate) replies: Cell<Replies>,
    /// The protocol version of replies to the script, which the script can choose.
    pub(crate) protocol: Cell<Protocol>,
    pub(crate) seed: Cell<u64>,
    /// Whether a debugger's hook raised the last error. The handler of such an error must not be interrupted.
    pub(crate) is_raised: Cell<bool>,
    /// Whether a native function is running. Only a finalizer can call another one meanwhile.
    pub(crate) is_in_native: Cell<bool>,
    /// See [`Outcome::has_lacked_memory`].
    pub(crate) has_lacked_memory: Cell<bool>,
    /// The debugger, if there is one.
    pub(crate) debugger: OnceCell<Rc<Debugger>>,
    heap: Heap,
}

impl Shared {
    pub(crate) fn is_stopped(&self) -> bool {
        self.stop.get().is_some()
    }

    fn tick(&self, lua: &Lua, shared: &Rc<Shared>) -> LuaResult<VmState> {
        if self.stop.get().is_none() {
            self.heap.tick(lua)?;
            self.stop.set(self.reach.with(|caller| caller.tick()).flatten());
        }
        if !self.is_stopped() {
            return Ok(VmState::Continue);
        }
        if !self.is_hooked.replace(true) {
            // From here on every line raises an error, so that a `pcall` cannot keep the script running.
            hook(lua, shared, HookTriggers::EVERY_LINE)?;
        }
        Err(stopped())
    }

    /// Notes an error that the script has raised or caught.
    pub(crate) fn note_error(&self, error: &Value) {
        let is_of_memory = match error {
            Value::String(text) => is_allocation_failure(&text.as_bytes()),
            Value::Error(error) => is_of_memory(error),
            _ => false,
        };
        self.has_lacked_memory.update(|has_lacked| has_lacked || is_of_memory);
    }
}

/// Lua 5.1 tells a failed allocation from other errors only by this message. A coroutine puts a line number before it.
fn is_allocation_failure(text: &[u8]) -> bool {
    matches!(text.strip_suffix(b"not enough memory"), Some([] | [.., b'0'..=b'9', b':', b' ']))
}

fn is_of_memory(error: &Error) -> bool {
    is_lack_of_memory(native::text_of(error).as_bytes())
}

fn is_lack_of_memory(text: &[u8]) -> bool {
    is_allocation_failure(text) || text.ends_with(crate::limits::TOO_LARGE.as_bytes())
}

fn stopped() -> Error {
    Error::runtime("stopped")
}

fn hook(lua: &Lua, shared: &Rc<Shared>, triggers: HookTriggers) -> LuaResult<()> {
    let shared = Rc::clone(shared);
    lua.set_global_hook(triggers, move |lua, _| shared.tick(lua, &shared))
}

const EVERY_TICK: HookTriggers = HookTriggers::new().every_nth_instruction(TICK_INSTRUCTIONS);

/// A sandboxed Lua state that runs scripts on one thread.
pub struct Engine {
    lua: Lua,
    /// Declared after the state, which uses it until it is closed.
    shared: Rc<Shared>,
    names: Names,
    keep: Function,
    entrance: Function,
    load_library: Function,
    scrub: Function,
    chunk_count: usize,
    /// The size of the texts of the compiled scripts.
    chunk_bytes: usize,
    runs: u32,
    libraries: HashMap<Vec<u8>, u64>,
}

impl Engine {
    /// Builds a new state.
    ///
    /// # Cost
    /// A fraction of a millisecond and about sixty kilobytes.
    pub fn new(options: &Options) -> Engine {
        Engine::open(options).expect("the sandbox is made of our own code")
    }

    fn open(options: &Options) -> LuaResult<Engine> {
        let libs = StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::OS;
        let lua = Lua::new_with(libs, LuaOptions::new().catch_rust_panics(false))?;
        let shared = Rc::new(Shared {
            reach: Reach::default(),
            stop: Cell::new(None),
            is_hooked: Cell::new(false),
            replies: Cell::default(),
            protocol: Cell::new(Protocol::Resp2),
            seed: Cell::new(options.seed),
            is_raised: Cell::new(false),
            is_in_native: Cell::new(false),
            has_lacked_memory: Cell::new(false),
            debugger: OnceCell::new(),
            heap: Heap::new(),
        });
        let functions = native::functions(&lua, &shared, options)?;
        let kind = match options.kind {
            Kind::Script => "script",
            Kind::Function => "function",
        };
        let sandbox = lua.load(include_str!("sandbox.lua")).set_name("=sandbox");
        let (environment, keep, run_script, run_function, load_library, scrub): (Table, _, _, _, _, _) =
            sandbox.call((functions, kind, options.insecure))?;
        lua.set_globals(environment)?;
        let entrance = raw::entrance(&lua, run_script, run_function)?;
        hook(&lua, &shared, EVERY_TICK)?;
        lua.gc_collect()?;
        shared.heap.begin(&lua)?;
        let names = Names::new(&lua)?;
        Ok(Engine {
            lua,
            shared,
            names,
            keep,
            entrance,
            load_library,
            scrub,
            chunk_count: 0,
            chunk_bytes: 0,
            runs: 0,
            libraries: HashMap::new(),
        })
    }

    #[cfg(test)]
    pub(crate) fn lua(&self) -> &Lua {
        &self.lua
    }

    /// Memory of the state in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.lua.used_memory()
    }

    /// Number of libraries that were loaded into the state, including deleted ones.
    pub fn library_count(&self) -> usize {
        self.libraries.len()
    }

    /// Compiles a script and keeps it. Returns all its calls of commands, or `None` if they cannot be determined.
    ///
    /// # Errors
    /// `Refused`: it does not compile.
    pub fn compile(&mut self, sha: &Digest, body: &[u8]) -> Result<Option<Vec<CallSite>>, Failure> {
        self.with_heap(|engine| Ok(call_sites(&engine.keep_chunk(sha, body)?, Kind::Script)))
    }

    /// Runs Lua code with enough stack, and within the limit of the heap.
    #[inline]
    fn with_heap<R>(&mut self, work: impl FnOnce(&mut Self) -> Result<R, Failure>) -> Result<R, Failure> {
        with_stack(|| {
            self.shared.heap.begin(&self.lua).map_err(|error| Failure::Refused(native::text_of(&error)))?;
            let result = work(self);
            // The error of a finalizer does not concern this run.
            _ = self.shared.heap.end(&self.lua);
            result
        })
    }

    fn keep_chunk(&mut self, sha: &Digest, body: &[u8]) -> Result<Function, Failure> {
        let header = script_header(body).map_err(Failure::Refused)?;
        let refuse = |error: &Error| {
            Failure::Refused(format!("Error compiling script (new function): {}", native::text_of(error)))
        };
        budget::expect_work(body.len(), COMPILED_BYTE_NS);
        if self.chunk_count >= CHUNKS_COUNT_MAX || budget::Part::Scripts.bytes_max() / 8 < self.chunk_bytes {
            self.keep.call::<()>(()).map_err(|error| refuse(&error))?;
            (self.chunk_count, self.chunk_bytes) = (0, 0);
        }
        let chunk = self.lua.load(&body[header.bytes..]).set_name("@user_script").set_mode(ChunkMode::Text);
        let chunk = chunk.into_function().map_err(|error| refuse(&error))?;
        let name = self.lua.create_string(sha).map_err(|error| refuse(&error))?;
        self.keep.call::<()>((name, &chunk)).map_err(|error| refuse(&error))?;
        self.chunk_count += 1;
        self.chunk_bytes += body.len();
        Ok(chunk)
    }

    /// Loads a library and replaces any other one of its name. Returns what it registered.
    ///
    /// # Errors
    /// `Refused`; `Stopped` if `caller` asks for it.
    pub fn load(
        &mut self,
        name: &[u8],
        stamp: u64,
        code: &[u8],
        caller: &mut dyn ScriptHost,
    ) -> Result<Declared, Failure> {
        self.with_heap(|engine| engine.load_here(name, stamp, code, caller))
    }

    fn load_here(
        &mut self,
        name: &[u8],
        stamp: u64,
        code: &[u8],
        caller: &mut dyn ScriptHost,
    ) -> Result<Declared, Failure> {
        let end = code.iter().position(|byte| *byte == b'\n').unwrap_or(code.len());
        let refuse = |what: &str, error: &Error| Failure::Refused(format!("{what}: {}", native::text_of(error)));
        budget::expect_work(code.len(), COMPILED_BYTE_NS);
        let chunk = self.lua.load(&code[end..]).set_name("@user_function").set_mode(ChunkMode::Text);
        let chunk = chunk.into_function().map_err(|error| refuse("Error compiling function", &error))?;
        self.begin();
        let loaded = self.shared.reach.lend(caller, || self.load_chunk(name, chunk));
        self.end().map_err(|error| refuse("Error registering functions", &error))?;
        let registering = |error: &Error| match self.shared.stop.take() {
            Some(stop) => Failure::Stopped(stop),
            None => refuse("Error registering functions", error),
        };
        let loaded = loaded.map_err(|error| registering(&error))?;
        let (problem, registered) = loaded;
        if let Some(problem) = problem {
            return Err(registering(&Error::runtime(problem)));
        }
        let registered = declared(&registered).map_err(|error| registering(&error))?;
        if registered.functions.is_empty() {
            return Err(Failure::Refused("No functions registered".into()));
        }
        self.libraries.insert(name.to_vec(), stamp);
        Ok(registered)
    }

    fn load_chunk(&self, name: &[u8], chunk: Function) -> LuaResult<(Option<String>, Table)> {
        let (ok, result): (bool, Value) = self.load_library.call((self.lua.create_string(name)?, chunk))?;
        match result {
            Value::Table(registered) if ok => Ok((None, registered)),
            Value::Table(error) => {
                let text: Value = error.raw_get("err")?;
                let text = native::text_of_value(&text);
                Ok((Some(text.strip_prefix("ERR ").map_or(text.clone(), str::to_owned)), error))
            }
            other => Err(Error::runtime(native::text_of_value(&other))),
        }
    }

    fn begin(&self) {
        self.shared.stop.set(None);
        self.shared.has_lacked_memory.set(false);
        self.shared.protocol.set(Protocol::Resp2);
    }

    /// Restores the normal hook. `stop` stays set, for code that asks for the reason.
    fn end(&mut self) -> LuaResult<()> {
        if self.shared.is_hooked.take() {
            hook(&self.lua, &self.shared, EVERY_TICK)?;
        }
        // No limit counts this buffer between two runs, and each thread has one.
        let mut replies = self.shared.replies.take();
        replies.shrink();
        self.shared.replies.set(replies);
        self.runs += 1;
        if self.runs.is_multiple_of(CLEANING_RUNS) {
            self.lua.gc_step()?;
            self.scrub.call::<()>(())?;
        }
        Ok(())
    }

    /// Sets the state of `math.random`, and returns the previous one.
    pub fn replace_seed(&self, seed: u64) -> u64 {
        self.shared.seed.replace(seed)
    }

    /// Runs a script or a function to its end and writes its reply.
    ///
    /// # Errors
    /// No reply was written.
    pub fn run(
        &mut self,
        run: &Run<'_>,
        caller: &mut dyn ScriptHost,
        reply: &mut Reply<'_>,
    ) -> Result<Outcome, Failure> {
        self.with_heap(|engine| engine.run_here(run, caller, reply))
    }

    fn run_here(
        &mut self,
        run: &Run<'_>,
        caller: &mut dyn ScriptHost,
        reply: &mut Reply<'_>,
    ) -> Result<Outcome, Failure> {
        if let Target::Function { library, stamp, code, .. } = run.target
            && self.libraries.get(library) != Some(&stamp)
        {
            self.load_here(library, stamp, code, caller)?;
        }
        self.begin();
        let mut result = self.call(run, caller);
        if let (Ok(None), Target::Script { sha, body }) = (&result, run.target) {
            self.keep_chunk(sha, body)?;
            result = self.call(run, caller);
        }
        let ended = self.end();
        if let Some(stop) = self.shared.stop.take() {
            return Err(Failure::Stopped(stop));
        }
        let start = reply.mark();
        let written = result
            .and_then(|ended| ended.ok_or_else(|| Error::runtime("the script was kept and is gone")))
            .and_then(|(ok, value)| self.write(run, ok, &value, reply));
        match written.and_then(|outcome| ended.map(|()| outcome)) {
            Ok(outcome) => Ok(Outcome { has_lacked_memory: self.shared.has_lacked_memory.get(), ..outcome }),
            Err(error) => {
                reply.rewind(start);
                reply.error(format!("ERR Error running script, {}", native::text_of(&error)));
                let has_lacked_memory = self.shared.has_lacked_memory.get() || is_of_memory(&error);
                Ok(Outcome { is_error: true, is_raised: true, was_counted: false, has_lacked_memory })
            }
        }
    }

    /// As [`Engine::run`], under a debugger. Afterwards the state must not be used again.
    ///
    /// # Errors
    /// As [`Engine::run`].
    ///
    /// # Panics
    /// If the state already has a debugger.
    pub fn debug(
        &mut self,
        run: &Run<'_>,
        debugger: &Rc<Debugger>,
        caller: &mut dyn ScriptHost,
        reply: &mut Reply<'_>,
    ) -> Result<Outcome, Failure> {
        assert!(self.shared.debugger.set(Rc::clone(debugger)).is_ok(), "a state is debugged once");
        let installed = frames::install(&self.lua, &self.shared);
        installed.map_err(|error| Failure::Refused(native::text_of(&error)))?;
        self.run(run, caller, reply)
    }

    /// Runs the target. Returns whether it succeeded, and its result; `None` if the script is unknown.
    fn call(&self, run: &Run<'_>, caller: &mut dyn ScriptHost) -> LuaResult<Option<(bool, Value)>> {
        let (ok, value) = self.shared.reach.lend(caller, || raw::enter(&self.entrance, run))?;
        Ok(ok.map(|ok| (ok, value)))
    }

    fn write(&self, run: &Run<'_>, ok: bool, value: &Value, reply: &mut Reply<'_>) -> LuaResult<Outcome> {
        if ok {
            return write_reply(&self.lua, &self.names, value, self.shared.protocol.get(), reply);
        }
        self.shared.note_error(value);
        let Value::Table(error) = value else {
            reply.error(format!("ERR Error running script, {}", native::text_of_value(value)));
            return Ok(Outcome { is_error: true, is_raised: true, was_counted: false, has_lacked_memory: false });
        };
        let text: Value = error.raw_get(&self.names.err)?;
        let mut text = match text {
            Value::Nil => b"ERR unknown error".to_vec(),
            text => native::bytes_of_value(&text),
        };
        let is_of_memory = is_lack_of_memory(text.strip_prefix(b"ERR ").unwrap_or(&text));
        self.shared.has_lacked_memory.update(|has_lacked| has_lacked || is_of_memory);
        let (source, line): (Value, Value) = (error.raw_get(&self.names.source)?, error.raw_get(&self.names.line)?);
        if let (Value::String(source), Value::Integer(line)) = (&source, &line) {
            text.extend_from_slice(b" script: ");
            text.extend_from_slice(match run.target {
                Target::Script { sha, .. } => sha,
                Target::Function { function, .. } => function,
            });
            text.extend_from_slice(format!(", on {}:{line}.", source.to_string_lossy()).as_bytes());
        }
        reply.error(text);
        let was_counted = matches!(error.raw_get(&self.names.counted)?, Value::Boolean(true));
        Ok(Outcome { is_error: true, is_raised: true, was_counted, has_lacked_memory: false })
    }
}
