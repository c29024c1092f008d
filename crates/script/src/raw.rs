//! Calls between Lua's stack and the host of a script, written directly against Lua's C API.
//!
//! This is where scripts spend most of their time, so it does not use mlua. With mlua, each argument would be stored in
//! a table and removed again, and because memory is limited, each string of a reply would need a protected call that
//! allocates two closures.
//!
//! Why it is sound:
//! - Lua raises an error by jumping to the protected call around it. A function here that calls anything which may
//!   raise owns nothing that needs to be dropped. A function that owns something ([`ask`]) calls nothing that may
//!   raise.
//! - Replies and arguments are in memory that is taken out of its cell while it is in use. If a finalizer calls a
//!   command while a reply is being pushed, it finds other memory. No jump leaves a function that has taken it: a
//!   short reply is copied to the stack first, and a longer one is pushed in a protected call.
//! - The host is lent only while [`Reach::lend`] runs, and to one call at a time.
//! - No panic enters Lua's frames: it ends the process.
//!
//! Deliberately not here: how replies map to Lua values; `convert.rs` has the table.
#![expect(unsafe_code, reason = "the way that every call of a script takes goes past mlua")]

use crate::convert::{Replies, Source};
use crate::engine::{Called, Run, ScriptHost, Shared, Stop, Target};
use mlua::ffi::{self, lua_State};
use mlua::{Function, LightUserData, Lua, Result as LuaResult, Value};
use std::cell::Cell;
use std::ffi::c_int;
use std::ptr::NonNull;
use std::rc::Rc;
use wire::args::Ranges;

const NOT_RUNNING: &[u8] = b"-ERR redis.call/pcall can only be called inside a script invocation\r\n";
static ARGUMENTS_TOO_LARGE: &[u8] = b"-ERR Lua redis lib command arguments are too large\r\n";

/// A reply of up to this size is copied, which costs less than a protected call.
const SHORT_REPLY_BYTES_MAX: usize = 256;

/// The host of the current run, if there is one.
#[derive(Default)]
pub(crate) struct Reach(Cell<Option<NonNull<dyn ScriptHost>>>);

/// Removes the host when it is dropped.
struct Lent<'r>(&'r Reach);

impl Drop for Lent<'_> {
    fn drop(&mut self) {
        self.0.0.set(None);
    }
}

impl Reach {
    /// Lets calls reach `caller` while `work` runs.
    pub fn lend<R>(&self, caller: &mut dyn ScriptHost, work: impl FnOnce() -> R) -> R {
        let caller: NonNull<dyn ScriptHost + '_> = NonNull::from(caller);
        // SAFETY: only the lifetime changes. `Lent` removes the pointer before `caller` ends, and nothing copies it.
        let caller =
            unsafe { std::mem::transmute::<NonNull<dyn ScriptHost + '_>, NonNull<dyn ScriptHost + 'static>>(caller) };
        self.0.set(Some(caller));
        let _lent = Lent(self);
        work()
    }

    /// Calls the host. Returns `None` if there is none, or if another call is using it.
    pub fn with<R>(&self, ask: impl FnOnce(&mut dyn ScriptHost) -> R) -> Option<R> {
        let mut caller = self.0.take()?;
        // SAFETY: a call of `lend` that has not returned has stored the pointer. It was taken out of the cell, so this
        // is the only reference made from it.
        let answer = ask(unsafe { caller.as_mut() });
        self.0.set(Some(caller));
        Some(answer)
    }
}

/// Ends the process if a panic would otherwise continue into foreign frames.
pub(crate) struct EndOnPanic;

impl Drop for EndOnPanic {
    fn drop(&mut self) {
        std::process::abort();
    }
}

/// The function behind `redis.call`. The state keeps `shared` until it is closed.
pub(crate) fn call_function(lua: &Lua, shared: &Rc<Shared>) -> LuaResult<Function> {
    lua.set_app_data(Rc::clone(shared));
    // SAFETY: the closure raises only when memory is short, which `exec_raw` catches, and owns nothing.
    unsafe { lua.exec_raw((), |state| push_call(state, shared)) }
}

/// Pushes the function behind `redis.call`. `shared` must outlive it.
pub(crate) unsafe fn push_call(state: *mut lua_State, shared: &Shared) {
    // SAFETY: as `push_list`.
    unsafe {
        ffi::lua_pushlightuserdata(state, std::ptr::from_ref(shared).cast_mut().cast());
        ffi::lua_pushcclosure(state, push_lent_answer, 0);
        ffi::lua_pushcclosure(state, call, 2);
    }
}

/// The function that [`enter`] calls. It is made from the sandbox's functions that run scripts and functions.
pub(crate) fn entrance(lua: &Lua, run_script: Function, run_function: Function) -> LuaResult<Function> {
    // SAFETY: as above.
    unsafe { lua.exec_raw((run_script, run_function), |state| ffi::lua_pushcclosure(state, into_run, 2)) }
}

/// Runs a script or a function. Returns whether it succeeded, and its result. The `bool` is missing if the script is
/// unknown.
pub(crate) fn enter(entrance: &Function, run: &Run<'_>) -> LuaResult<(Option<bool>, Value)> {
    entrance.call(LightUserData((&raw const *run).cast_mut().cast()))
}

unsafe extern "C-unwind" fn into_run(state: *mut lua_State) -> c_int {
    // SAFETY: no script can reach this function. `enter` calls it with a run that lives until it returns. Nothing here
    // is dropped.
    unsafe {
        let run = &*ffi::lua_touserdata(state, 1).cast::<Run<'_>>();
        let name_count = match run.target {
            Target::Script { sha, .. } => {
                ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
                push(state, sha);
                1
            }
            Target::Function { library, function, .. } => {
                ffi::lua_pushvalue(state, ffi::lua_upvalueindex(2));
                push(state, library);
                push(state, function);
                2
            }
        };
        push_list(state, run.params.iter().take(run.key_count), run.key_count);
        push_list(state, run.params.iter().skip(run.key_count), run.params.count() - run.key_count);
        ffi::lua_call(state, name_count + 2, 2);
    }
    2
}

pub(crate) unsafe fn push(state: *mut lua_State, bytes: &[u8]) {
    // SAFETY: Lua copies the bytes.
    unsafe { ffi::lua_pushlstring_(state, bytes.as_ptr().cast(), bytes.len()) }
}

/// The string at `index`.
pub(crate) unsafe fn text_at<'s>(state: *mut lua_State, index: c_int) -> &'s [u8] {
    let mut bytes = 0;
    // SAFETY: a string does not move while it is on the stack, and the caller leaves it there.
    unsafe {
        let start = ffi::lua_tolstring(state, index, &raw mut bytes);
        std::slice::from_raw_parts(start.cast(), bytes)
    }
}

unsafe fn push_list<'p>(state: *mut lua_State, params: impl Iterator<Item = &'p [u8]>, count: usize) {
    // SAFETY: two slots of the stack; every C function has twenty.
    unsafe {
        ffi::lua_createtable(state, count as c_int, 0);
        for (at, param) in params.enumerate() {
            push(state, param);
            ffi::lua_rawseti_(state, -2, at as c_int + 1);
        }
    }
}

/// Wraps `native`, which returns first whether it succeeded. Raises its error as Lua's own functions do, with the place
/// of the call in front. A wrapper written in Lua would replace a caller that ends with the call (`return f(x)`), and
/// its line would be lost.
pub(crate) fn raising(lua: &Lua, native: Function) -> LuaResult<Function> {
    // SAFETY: as above.
    unsafe { lua.exec_raw(native, |state| ffi::lua_pushcclosure(state, raise_problem, 1)) }
}

/// Wraps `inner` so that its caller stays on the stack. Otherwise `inner` would replace a caller that ends with the
/// call.
pub(crate) fn behind_caller(lua: &Lua, inner: Function) -> LuaResult<Function> {
    // SAFETY: as above.
    unsafe { lua.exec_raw(inner, |state| ffi::lua_pushcclosure(state, pass_on, 1)) }
}

unsafe extern "C-unwind" fn pass_on(state: *mut lua_State) -> c_int {
    // SAFETY: as `raise_problem`.
    unsafe {
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
        ffi::lua_insert(state, 1);
        ffi::lua_call(state, ffi::lua_gettop(state) - 1, ffi::LUA_MULTRET);
        ffi::lua_gettop(state)
    }
}

unsafe extern "C-unwind" fn raise_problem(state: *mut lua_State) -> c_int {
    // SAFETY: two slots of the stack at a time, of the twenty that every C function has in addition to its arguments.
    // Nothing here is dropped.
    unsafe {
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
        ffi::lua_insert(state, 1);
        ffi::lua_call(state, ffi::lua_gettop(state) - 1, ffi::LUA_MULTRET);
        if ffi::lua_toboolean(state, 1) != 0 {
            return ffi::lua_gettop(state) - 1;
        }
        ffi::luaL_where(state, 1);
        ffi::lua_insert(state, 2);
        ffi::lua_concat(state, 2);
        ffi::lua_error(state)
    }
}

/// The result of a call.
#[derive(Clone, Copy)]
enum Answer {
    /// The reply is in the shared memory.
    Replied,
    /// The error is in the shared memory. The `bool` says whether it was counted.
    Refused(bool),
    /// The script must stop.
    Stopped,
}

/// The function behind `redis.call`. Its upvalues are a pointer to what the state's functions share, and [`push_lent_answer`].
unsafe extern "C-unwind" fn call(state: *mut lua_State) -> c_int {
    // SAFETY: `push_call` has set the upvalues, and what the first points to outlives the state. `ask` raises nothing.
    // Neither does anything while the memory is out of its cell, and nothing else here is dropped.
    unsafe {
        let shared = &*ffi::lua_touserdata(state, ffi::lua_upvalueindex(1)).cast::<Shared>();
        let answer = ask(state, shared);
        // The arguments may have filled the whole stack.
        ffi::lua_settop(state, 0);
        let mut memory = shared.replies.take();
        let mut copy = [0; SHORT_REPLY_BYTES_MAX];
        let is_pushed = if let Some(copy) = copy.get_mut(..memory.bytes.len()) {
            copy.copy_from_slice(&memory.bytes);
            shared.replies.set(memory);
            push_answer(state, answer, copy);
            true
        } else {
            let has_room = !matches!(answer, Answer::Replied) || crate::convert::has_room_for_value(&memory.bytes);
            let mut lent = has_room.then_some((answer, &memory.bytes[..]));
            ffi::lua_pushvalue(state, ffi::lua_upvalueindex(2));
            ffi::lua_pushlightuserdata(state, (&raw mut lent).cast());
            let is_pushed = ffi::lua_pcall(state, 1, 1, 0) == ffi::LUA_OK;
            memory.shrink();
            shared.has_lacked_memory.update(|has_lacked| has_lacked || !is_pushed);
            shared.replies.set(memory);
            is_pushed
        };
        if is_pushed && matches!(answer, Answer::Replied) { 1 } else { ffi::lua_error(state) }
    }
}

/// [`push_answer`] as a Lua function. Its argument points to the answer and the reply, or to `None` if they do not fit.
unsafe extern "C-unwind" fn push_lent_answer(state: *mut lua_State) -> c_int {
    // SAFETY: no script can reach this function, and `call` keeps both alive. Nothing here is dropped.
    unsafe {
        let Some((answer, reply)) = *ffi::lua_touserdata(state, 1).cast::<Option<(Answer, &[u8])>>() else {
            push(state, b"not enough memory");
            ffi::lua_error(state)
        };
        push_answer(state, answer, reply);
    }
    1
}

/// Pushes what `redis.call` returns or raises.
unsafe fn push_answer(state: *mut lua_State, answer: Answer, reply: &[u8]) {
    // SAFETY: as `push_list`.
    unsafe {
        match answer {
            Answer::Replied => push_value(state, &mut Source::of(reply)),
            Answer::Refused(was_counted) => push_error(state, reply, was_counted),
            Answer::Stopped => push(state, b"stopped"),
        }
    }
}

/// Runs the command on the stack. Calls no function of Lua that can raise.
unsafe fn ask(state: *mut lua_State, shared: &Shared) -> Answer {
    if shared.is_stopped() {
        return Answer::Stopped;
    }
    let end_on_panic = EndOnPanic;
    let mut memory = shared.replies.take();
    let Replies { args, bytes } = &mut memory;
    bytes.clear();
    let mut is_declined = false;
    // SAFETY: this is the stack of the called function.
    let answer = if let Err(text) = unsafe { arguments(state, args) } {
        shared.has_lacked_memory.update(|has_lacked| has_lacked || std::ptr::eq(text, ARGUMENTS_TOO_LARGE));
        bytes.extend_from_slice(text);
        Answer::Refused(false)
    } else {
        let protocol = shared.protocol.get();
        if let Some(debugger) = shared.debugger.get() {
            debugger.show_command(args.args(&[]));
        }
        let called = shared.reach.with(|caller| caller.call(args.args(&[]), protocol, bytes));
        if let (Some(debugger), Some(Called::Replied | Called::Refused)) = (shared.debugger.get(), called) {
            debugger.show_reply(bytes);
        }
        match called {
            Some(Called::Replied) => Answer::Replied,
            Some(Called::Refused) => Answer::Refused(true),
            Some(Called::Declined) => {
                is_declined = true;
                Answer::Refused(true)
            }
            Some(Called::Aborted) => {
                shared.stop.set(Some(Stop::Aborted));
                Answer::Stopped
            }
            None => {
                bytes.extend_from_slice(NOT_RUNNING);
                Answer::Refused(false)
            }
        }
    };
    if let Some(debugger) = shared.debugger.get()
        && (is_declined || matches!(answer, Answer::Refused(false)))
    {
        debugger.show_refusal(&bytes[1..bytes.len() - 2]);
    }
    shared.replies.set(memory);
    std::mem::forget(end_on_panic);
    answer
}

/// Reads the stack as arguments of a command, or returns the error to reply with.
unsafe fn arguments(state: *mut lua_State, args: &mut Ranges) -> Result<(), &'static [u8]> {
    // SAFETY: reading strings as strings and numbers as numbers does not change the stack. A string does not move while
    // it is on the stack.
    unsafe {
        let count = ffi::lua_gettop(state);
        if count == 0 {
            return Err(b"-ERR Please specify at least one argument for this redis lib call\r\n");
        }
        args.begin_own();
        // The same string can be passed many times.
        let mut total_bytes = 0;
        for index in 1..=count {
            match ffi::lua_type(state, index) {
                ffi::LUA_TSTRING => {
                    let mut bytes = 0;
                    let start = ffi::lua_tolstring(state, index, &raw mut bytes);
                    total_bytes += bytes;
                    if crate::heap::string_bytes_max() < total_bytes {
                        return Err(ARGUMENTS_TOO_LARGE);
                    }
                    args.add(std::slice::from_raw_parts(start.cast(), bytes));
                }
                ffi::LUA_TNUMBER => args.add(&base::number::format_f64(ffi::lua_tonumber(state, index))),
                _ => return Err(b"-ERR Lua redis lib command arguments must be strings or integers\r\n"),
            }
        }
    }
    Ok(())
}

/// Pushes the error that `redis.call` raises for an error reply.
unsafe fn push_error(state: *mut lua_State, reply: &[u8], was_counted: bool) {
    let text = &reply[1..reply.len() - 2];
    // SAFETY: as `push_list`.
    unsafe {
        ffi::lua_createtable(state, 0, 4);
        push_field(state, b"err", text);
        push(state, b"ignore_error_stats_update");
        ffi::lua_pushboolean(state, c_int::from(was_counted));
        ffi::lua_rawset(state, -3);
    }
}

/// Sets a field of the table on top of the stack.
unsafe fn push_field(state: *mut lua_State, name: &[u8], text: &[u8]) {
    // SAFETY: as `push_list`.
    unsafe {
        push(state, name);
        push(state, text);
        ffi::lua_rawset(state, -3);
    }
}

/// Pushes the Lua value of the source's next reply.
unsafe fn push_value(state: *mut lua_State, source: &mut Source<'_>) {
    // SAFETY: stack space is requested first; nothing here is dropped.
    unsafe {
        ffi::luaL_checkstack(state, 4, std::ptr::null());
        let (marker, line) = source.line();
        match marker {
            b':' => ffi::lua_pushnumber(state, crate::convert::number(line) as f64),
            b'$' => match crate::convert::number(line) {
                -1 => ffi::lua_pushboolean(state, 0),
                count => push(state, source.bytes(count as usize)),
            },
            b'+' => {
                ffi::lua_createtable(state, 0, 1);
                push_field(state, b"ok", line);
            }
            b'-' => {
                ffi::lua_createtable(state, 0, 4);
                push_field(state, b"err", line);
                push(state, b"ignore_error_stats_update");
                ffi::lua_pushboolean(state, 1);
                ffi::lua_rawset(state, -3);
            }
            b'*' | b'>' => match crate::convert::number(line) {
                -1 => ffi::lua_pushboolean(state, 0),
                count => {
                    ffi::lua_createtable(state, count as c_int, 0);
                    for at in 1..=count {
                        push_value(state, source);
                        ffi::lua_rawseti_(state, -2, at as c_int);
                    }
                }
            },
            b'_' => ffi::lua_pushnil(state),
            b'#' => ffi::lua_pushboolean(state, c_int::from(line == b"t")),
            b',' => {
                push_single(state, b"double", |state| ffi::lua_pushnumber(state, crate::convert::double(line)));
            }
            b'(' => push_single(state, b"big_number", |state| push(state, line)),
            b'=' => {
                let bytes = source.bytes(crate::convert::number(line) as usize);
                push_single(state, b"verbatim_string", |state| {
                    ffi::lua_createtable(state, 0, 2);
                    push_field(state, b"string", &bytes[4..]);
                    push_field(state, b"format", &bytes[..3]);
                });
            }
            b'%' => push_single(state, b"map", |state| {
                ffi::lua_createtable(state, 0, 0);
                for _ in 0..crate::convert::number(line) {
                    push_value(state, source);
                    push_value(state, source);
                    ffi::lua_rawset(state, -3);
                }
            }),
            b'~' => push_single(state, b"set", |state| {
                ffi::lua_createtable(state, 0, 0);
                for _ in 0..crate::convert::number(line) {
                    push_value(state, source);
                    ffi::lua_pushboolean(state, 1);
                    ffi::lua_rawset(state, -3);
                }
            }),
            b'|' => {
                for _ in 0..crate::convert::number(line) * 2 {
                    push_value(state, source);
                    ffi::lua_settop(state, -2);
                }
                push_value(state, source);
            }
            other => unreachable!("replies of ours begin with a marker, not {other}"),
        }
    }
}

/// Pushes a table with one field, whose value `value` pushes.
unsafe fn push_single(state: *mut lua_State, name: &[u8], value: impl FnOnce(*mut lua_State)) {
    // SAFETY: as `push_list`.
    unsafe {
        ffi::lua_createtable(state, 0, 1);
        push(state, name);
        value(state);
        ffi::lua_rawset(state, -3);
    }
}
