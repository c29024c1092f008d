//! How scripts call the functions of `cjson` and `cmsgpack`: modules, arguments and errors.
//!
//! ```text
//! script ─► enter ─► protect ─► function of the library ─► Stack
//!             └─► after a failure: protect ─► report ─► error
//! ```
//!
//! Scripts see the same errors as those of `native.rs`.
//!
//! Why it is sound:
//! - [`call`] owns the buffer and the error, and calls Lua only in protected calls. [`enter`] raises, and owns nothing.
//! - The functions of a library own nothing while they use the stack; see [`Library::new`].
//! - One native function runs at a time, so it has the only reference to the settings of its module.
//!
//! Deliberately not here: the formats (`cjson.rs`, `cmsgpack.rs`).
#![expect(unsafe_code, reason = "mlua protects each string and table write")]

use crate::engine::Shared;
use crate::native::{Problem, bad_argument, in_finalizer, number_of_text, text_of_value};
use crate::number::format_general;
use crate::raw::{self, push};
use crate::stack::{self, Caught, Done, Item, Registered, Stack, protect};
use mlua::ffi::{self, lua_State};
use mlua::{Error, LightUserData, Lua, Result as LuaResult, Table, Value};
use std::ffi::c_int;
use std::rc::Rc;

/// Free slots that a function needs for its next result, in addition to its arguments and earlier results. This limits
/// both together to 7,998.
pub(crate) const RESULT_SLOT_COUNT: c_int = 3;

/// The function [`report`].
static REPORT: Registered = Registered::new();

/// A function by its Lua name. What it pushes are its results.
pub(crate) type Row<S> = (&'static str, fn(&mut Stack, &mut Call<'_, S>) -> Done);

/// The contents of a module, which has settings of type `S`.
pub(crate) struct Library<S: 'static> {
    constants: &'static [(&'static str, Item<'static>)],
    functions: &'static [Row<S>],
}

impl<S: Copy + Default> Library<S> {
    /// Describes a library.
    ///
    /// # Safety
    /// Each function meets the conditions of [`protect`], and leaves its arguments on the stack.
    pub const unsafe fn new(constants: &'static [(&'static str, Item<'static>)], functions: &'static [Row<S>]) -> Self {
        Library { constants, functions }
    }

    /// Makes a module with default settings. The state keeps `shared` until it is closed.
    pub fn module(&self, lua: &Lua, shared: &Rc<Shared>) -> LuaResult<Table> {
        lua.set_app_data(Rc::clone(shared));
        // SAFETY: the closure raises only when memory is short, which `exec_raw` catches, and owns nothing.
        unsafe { lua.exec_raw((), |state| self.push_module(state, shared)) }
    }

    /// Pushes a module with default settings. `shared` must outlive it.
    unsafe fn push_module(&self, state: *mut lua_State, shared: &Shared) {
        const { assert!(align_of::<S>() <= align_of::<f64>(), "Lua aligns a userdata for a double") };
        // SAFETY: six slots of the stack, and nothing is owned. `S` is `Copy`, so Lua can free it without a finalizer.
        unsafe {
            ffi::lua_createtable(state, 0, 0);
            for (name, constant) in self.constants {
                push(state, name.as_bytes());
                stack::push_item(state, *constant);
                ffi::lua_rawset(state, -3);
            }
            ffi::lua_newuserdata(state, size_of::<S>()).cast::<S>().write(S::default());
            for row in self.functions {
                push(state, row.0.as_bytes());
                ffi::lua_pushlightuserdata(state, std::ptr::from_ref(shared).cast_mut().cast());
                ffi::lua_pushlightuserdata(state, std::ptr::from_ref(row).cast_mut().cast());
                ffi::lua_pushvalue(state, -4);
                ffi::lua_pushcclosure(state, enter::<S>, 3);
                ffi::lua_rawset(state, -4);
            }
            ffi::lua_pop(state, 1);
        }
    }
}

/// Prepares a state for the modules.
pub(crate) fn install(lua: &Lua) -> LuaResult<()> {
    stack::install(lua)?;
    // SAFETY: the closure raises only when memory is short, which `exec_raw` catches, and owns nothing.
    unsafe { lua.exec_raw(lua.create_function(report)?, |state| REPORT.store(state)) }
}

/// One call of a function.
pub(crate) struct Call<'c, S> {
    pub arguments: Arguments<'c>,
    /// The settings of the module.
    pub settings: &'c mut S,
    /// Empty at first. A function must not own memory, so it builds its strings here.
    pub buffer: &'c mut Vec<u8>,
    shared: &'c Shared,
}

impl<S: Copy + Default> Call<'_, S> {
    /// Pushes a new module with default settings.
    pub fn push_module(&self, stack: &Stack, library: &Library<S>) {
        // SAFETY: `shared` is that of the called function, and so outlives the state.
        unsafe { library.push_module(stack.state(), self.shared) }
    }
}

/// The arguments of a function, numbered from 1. They cannot be read inside [`Stack::nested`].
#[derive(Clone, Copy)]
pub(crate) struct Arguments<'a> {
    name: &'a str,
    pub count: c_int,
}

impl<'a> Arguments<'a> {
    /// An argument, unless it is missing or nil.
    pub fn given(self, stack: &Stack, index: c_int) -> Option<Item<'_>> {
        (index <= self.count).then(|| stack.item(index)).filter(|item| !matches!(item, Item::Nil))
    }

    pub fn bad(self, index: c_int, why: &str) -> Problem {
        bad_argument(self.name, index as usize, why)
    }

    fn mismatch(self, stack: &Stack, index: c_int, expected: &str) -> Problem {
        let got = match (index <= self.count).then(|| stack.item(index)) {
            None => "no value",
            Some(Item::Null) => "userdata",
            Some(item) => item.type_name(),
        };
        self.bad(index, &format!("{expected} expected, got {got}"))
    }

    /// A string, or a number as text. `buffer` is empty before and after.
    pub fn string(self, stack: &mut Stack, index: c_int, buffer: &mut Vec<u8>) -> Result<&'a [u8], Problem> {
        match self.given(stack, index) {
            Some(Item::String(_)) => {}
            Some(Item::Number(number)) => {
                buffer.extend_from_slice(format_general(number, 14).as_bytes());
                stack.push(Item::String(buffer));
                buffer.clear();
                // SAFETY: the index is that of an argument, and nothing is borrowed from a number.
                unsafe { ffi::lua_replace(stack.state(), index) };
            }
            _ => return Err(self.mismatch(stack, index, "string")),
        }
        // SAFETY: it is a string, and stays on the stack until the function returns.
        Ok(unsafe { raw::text_at(stack.state(), index) })
    }

    /// A number, or a string that contains one.
    pub fn number(self, stack: &Stack, index: c_int) -> Result<f64, Problem> {
        let number = match self.given(stack, index) {
            Some(Item::Number(number)) => Some(number),
            Some(Item::String(text)) => number_of_text(text),
            _ => None,
        };
        number.ok_or_else(|| self.mismatch(stack, index, "number"))
    }

    /// As [`Arguments::number`], without its fraction; `None` if it is missing or nil.
    pub fn integer(self, stack: &Stack, index: c_int) -> Result<Option<i64>, Problem> {
        self.given(stack, index).map(|_| Ok(self.number(stack, index)? as i64)).transpose()
    }
}

/// A function as scripts call it. Its upvalues are what the state's functions share, its row, and its settings.
unsafe extern "C-unwind" fn enter<S: 'static>(state: *mut lua_State) -> c_int {
    // SAFETY: `call` has dropped all that it owned. It leaves at most two values if it fails.
    unsafe {
        match call::<S>(state) {
            Ending::Results(count) => return count,
            Ending::Text => {
                ffi::luaL_where(state, 1);
                ffi::lua_insert(state, -2);
                ffi::lua_concat(state, 2);
            }
            Ending::Error => {}
        }
        ffi::lua_error(state)
    }
}

/// What a call has left on top of the stack.
enum Ending {
    /// So many results.
    Results(c_int),
    /// An error text, which still needs the script's line in front.
    Text,
    /// An error to raise as it is.
    Error,
}

/// Runs the function that [`enter`] stands for. Calls nothing of Lua that raises.
unsafe fn call<S: 'static>(state: *mut lua_State) -> Ending {
    // SAFETY: `push_module` has set the upvalues. Every C function has twenty free slots, and `Library::new` has the
    // promise that `protect` needs. The flag `is_in_native` excludes a second reference to the settings.
    unsafe {
        let shared = &*ffi::lua_touserdata(state, ffi::lua_upvalueindex(1)).cast::<Shared>();
        let (name, function) = *ffi::lua_touserdata(state, ffi::lua_upvalueindex(2)).cast::<Row<S>>();
        if shared.is_in_native.replace(true) {
            return push_failure(state, Caught::Problem(in_finalizer(name)));
        }
        let settings = &mut *ffi::lua_touserdata(state, ffi::lua_upvalueindex(3)).cast::<S>();
        let count = ffi::lua_gettop(state);
        let mut memory = shared.replies.take();
        memory.bytes.clear();
        let mut call = Call { arguments: Arguments { name, count }, settings, buffer: &mut memory.bytes, shared };
        let result = protect(state, count, &mut |stack| function(stack, &mut call));
        memory.shrink();
        shared.replies.set(memory);
        shared.is_in_native.set(false);
        match result {
            Ok(()) => Ending::Results(ffi::lua_gettop(state) - count),
            Err(caught) => push_failure(state, caught),
        }
    }
}

/// Replaces the stack with the error for a failed call. Does not raise.
#[cold]
unsafe fn push_failure(state: *mut lua_State, caught: Caught) -> Ending {
    // SAFETY: three slots of the stack. The call is protected, and `problem` outlives it.
    unsafe {
        let mut problem = match caught {
            Caught::Problem(problem) => {
                ffi::lua_settop(state, 0);
                Some(problem)
            }
            Caught::Raised => None,
        };
        // The raised value is the only one on the stack. Otherwise this pushes nil.
        ffi::lua_settop(state, 1);
        REPORT.push(state);
        ffi::lua_insert(state, 1);
        ffi::lua_pushlightuserdata(state, (&raw mut problem).cast());
        if ffi::lua_pcall(state, 2, 1, 0) == ffi::LUA_OK { Ending::Text } else { Ending::Error }
    }
}

/// Returns the text of a script's mistake. Raises any other error in the wrapper of mlua, by which the sandbox knows it.
fn report(_: &Lua, (raised, problem): (Value, LightUserData)) -> LuaResult<String> {
    // SAFETY: no script can reach this function, and `push_failure` keeps the problem alive.
    match (unsafe { (*problem.0.cast::<Option<Problem>>()).take() }, raised) {
        (Some(Problem::Text(text)), _) => Ok(text),
        (Some(Problem::Lua(error)), _) => Err(error),
        (None, Value::Error(error)) => Err(*error),
        (None, raised) => Err(Error::runtime(text_of_value(&raised))),
    }
}

#[cfg(test)]
mod tests;
