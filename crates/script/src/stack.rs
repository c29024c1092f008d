//! Lua's stack as `cjson` and `cmsgpack` use it: through Lua's C API, with one protected call for a whole conversion.
//!
//! mlua makes a protected call for each string, table and table write, which costs more than the conversion itself.
//!
//! Why it is sound:
//! - A method that allocates raises an error if memory is short or a finalizer fails. The error jumps to [`protect`].
//!   A [`Stack`] exists only inside that function, whose caller promises that no frame in between owns anything.
//! - A string is borrowed from the [`Stack`], and removing a value takes `&mut`. So it stays on the stack meanwhile.
//! - Tables are read and written without their metatables.
//! - A panic ends the process.
//!
//! Deliberately not here: how scripts call the libraries, and how errors reach them (`codec.rs`).
#![expect(unsafe_code, reason = "mlua protects each string and table write")]

use crate::limits::Budget;
use crate::native::Problem;
use crate::raw::{self, EndOnPanic};
use mlua::ffi::{self, lua_State};
use mlua::{Error, Lua, Result as LuaResult, Value};
use std::ffi::c_int;

/// Slots that the code for one table may use: a key, a value, a copy of the key, and two for [`protect`].
const TABLE_SLOT_COUNT: c_int = 5;

/// The result of code that leaves its values on the stack.
pub(crate) type Done = Result<(), Problem>;

/// A value in Lua's registry. The address of the static is its key.
pub(crate) struct Registered(#[expect(dead_code, reason = "a value without a size has no address of its own")] u8);

/// The function [`run_work`].
static RUN_WORK: Registered = Registered::new();
/// The metatable of the values in which mlua wraps errors.
static ERROR_METATABLE: Registered = Registered::new();

impl Registered {
    pub const fn new() -> Registered {
        Registered(0)
    }

    /// Pops a value and stores it. May raise.
    pub unsafe fn store(&'static self, state: *mut lua_State) {
        // SAFETY: the caller has a value on the stack and a free slot.
        unsafe {
            ffi::lua_pushlightuserdata(state, std::ptr::from_ref(self).cast_mut().cast());
            ffi::lua_insert(state, -2);
            ffi::lua_rawset(state, ffi::LUA_REGISTRYINDEX);
        }
    }

    /// Pushes the value. Does not raise.
    pub unsafe fn push(&'static self, state: *mut lua_State) {
        // SAFETY: the caller has a free slot.
        unsafe {
            ffi::lua_pushlightuserdata(state, std::ptr::from_ref(self).cast_mut().cast());
            ffi::lua_rawget_(state, ffi::LUA_REGISTRYINDEX);
        }
    }
}

/// Prepares a state for [`protect`].
pub(crate) fn install(lua: &Lua) -> LuaResult<()> {
    // SAFETY: the closure raises only when memory is short, which `exec_raw` catches, and owns nothing.
    unsafe {
        lua.exec_raw(Value::Error(Box::new(Error::StackError)), |state| {
            ffi::lua_getmetatable(state, 1);
            ERROR_METATABLE.store(state);
            ffi::lua_pushcclosure(state, run_work, 0);
            RUN_WORK.store(state);
        })
    }
}

/// Why a protected call failed.
pub(crate) enum Caught {
    /// The work has returned this, or an allocation has failed.
    Problem(Problem),
    /// Lua code, such as a finalizer, has raised the value that is now on top of the stack.
    Raised,
}

/// What [`protect`] lends to [`run_work`].
struct Lent<'l> {
    work: &'l mut dyn FnMut(&mut Stack) -> Done,
    done: Done,
}

/// Runs `work` in a protected call, on a stack of its own that begins with the top `value_count` values. What `work`
/// leaves there replaces these values. Does not raise.
///
/// # Safety
/// Two slots of the stack are free. While `work` calls a method of [`Stack`], none of its frames owns a value with a
/// destructor. It meets the conditions that those methods state, and reserves the slots that it uses beyond twenty.
pub(crate) unsafe fn protect(
    state: *mut lua_State,
    value_count: c_int,
    work: &mut dyn FnMut(&mut Stack) -> Done,
) -> Result<(), Caught> {
    let mut lent = Lent { work, done: Ok(()) };
    let end_on_panic = EndOnPanic;
    // SAFETY: none of these raises, and `lent` outlives the call.
    let status = unsafe {
        RUN_WORK.push(state);
        // From -10,000 down, an index from the top would name the registry or an upvalue.
        ffi::lua_insert(state, ffi::lua_gettop(state) - value_count);
        ffi::lua_pushlightuserdata(state, (&raw mut lent).cast());
        ffi::lua_pcall(state, value_count + 1, ffi::LUA_MULTRET, 0)
    };
    std::mem::forget(end_on_panic);
    match status {
        ffi::LUA_OK => lent.done.map_err(Caught::Problem),
        ffi::LUA_ERRMEM => Err(Caught::Problem(Error::MemoryError("not enough memory".to_owned()).into())),
        _ => Err(Caught::Raised),
    }
}

unsafe extern "C-unwind" fn run_work(state: *mut lua_State) -> c_int {
    // SAFETY: no script can reach this function, and `protect` keeps its last argument alive. The result of the work is
    // moved to the frame of `protect` before anything else can raise.
    unsafe {
        let lent = &mut *ffi::lua_touserdata(state, -1).cast::<Lent<'_>>();
        ffi::lua_settop(state, -2);
        lent.done = (lent.work)(&mut Stack(state));
        ffi::lua_gettop(state)
    }
}

/// A Lua value, without the contents of a table.
#[derive(Clone, Copy)]
pub(crate) enum Item<'i> {
    Nil,
    /// The light userdata `cjson.null`. Scripts have no other one.
    Null,
    Boolean(bool),
    Number(f64),
    String(&'i [u8]),
    /// When it is pushed, a new and empty table.
    Table,
    /// A value of a type that cannot be converted, with the name of the type. It is pushed as nil.
    Other(&'static str),
}

impl Item<'_> {
    /// The name of the type, as mlua has it.
    pub fn type_name(self) -> &'static str {
        match self {
            Item::Nil => "nil",
            Item::Null => "lightuserdata",
            Item::Boolean(_) => "boolean",
            Item::Number(_) => "number",
            Item::String(_) => "string",
            Item::Table => "table",
            Item::Other(name) => name,
        }
    }

    /// The value, if it is a number that an `i64` represents exactly.
    pub fn integer(self) -> Option<i64> {
        let Item::Number(number) = self else { return None };
        let integer = number as i64;
        // The cast saturates, and `i64::MAX` is rounded up to 2^63 on the way back.
        (integer as f64 == number && integer != i64::MAX).then_some(integer)
    }

    /// The length of a string, or 0 for any other value.
    pub fn string_bytes(self) -> usize {
        if let Item::String(text) = self { text.len() } else { 0 }
    }
}

/// Pushes a value into a free slot. May raise.
#[inline]
pub(crate) unsafe fn push_item(state: *mut lua_State, item: Item<'_>) {
    // SAFETY: the caller has a free slot, and owns nothing.
    unsafe {
        match item {
            Item::Nil | Item::Other(_) => ffi::lua_pushnil(state),
            Item::Null => ffi::lua_pushlightuserdata(state, std::ptr::null_mut()),
            Item::Boolean(value) => ffi::lua_pushboolean(state, c_int::from(value)),
            Item::Number(number) => ffi::lua_pushnumber(state, number),
            Item::String(text) => raw::push(state, text),
            // A size would change the order of `pairs`, and the length of an array that contains nil.
            Item::Table => ffi::lua_createtable(state, 0, 0),
        }
    }
}

/// The stack of a protected call. Indexes count from 1 at the bottom, or from -1 at the top.
///
/// Any method that allocates may raise; see [`protect`].
pub(crate) struct Stack(*mut lua_State);

// SAFETY, for all methods: the caller of `protect` has promised that indexes are valid, that slots are free, and that a
// jump skips no destructor.
impl Stack {
    /// The state, for what this type does not offer.
    pub fn state(&self) -> *mut lua_State {
        self.0
    }

    /// A budget for converting values of this state.
    pub fn budget(&self) -> Budget {
        // SAFETY: see above. Counting does not collect.
        let [kilobytes, bytes] =
            [ffi::LUA_GCCOUNT, ffi::LUA_GCCOUNTB].map(|what| unsafe { ffi::lua_gc(self.0, what, 0) } as usize);
        Budget::for_heap(kilobytes * 1024 + bytes)
    }

    /// Makes room for `slot_count` more values. A function has at most 8,000 slots.
    pub fn reserve(&self, slot_count: c_int) -> bool {
        // SAFETY: see above.
        unsafe { ffi::lua_checkstack(self.0, slot_count) != 0 }
    }

    /// Runs the code for one table, which uses the top `value_count` values. If this stack is full, the code gets a
    /// new one, so that the slots do not limit the depth. Needs two free slots.
    #[inline]
    pub fn nested(&mut self, value_count: c_int, mut work: impl FnMut(&mut Stack) -> Done) -> Done {
        if self.reserve(TABLE_SLOT_COUNT) { work(self) } else { self.nested_on_new_stack(value_count, &mut work) }
    }

    #[cold]
    fn nested_on_new_stack(&mut self, value_count: c_int, work: &mut dyn FnMut(&mut Stack) -> Done) -> Done {
        // SAFETY: see above; `work` is a part of the code for which the promise was made.
        match unsafe { protect(self.0, value_count, work) } {
            Ok(()) => return Ok(()),
            Err(Caught::Problem(problem)) => return Err(problem),
            Err(Caught::Raised) => {}
        }
        // SAFETY: the error is on top of the stack, and nothing is owned here.
        unsafe { ffi::lua_error(self.0) }
    }

    /// The value at a valid index.
    #[inline]
    pub fn item(&self, index: c_int) -> Item<'_> {
        // SAFETY: see above. Each value is read as the type that it has, which does not change it.
        unsafe {
            match ffi::lua_type(self.0, index) {
                ffi::LUA_TNIL => Item::Nil,
                ffi::LUA_TLIGHTUSERDATA => Item::Null,
                ffi::LUA_TBOOLEAN => Item::Boolean(ffi::lua_toboolean(self.0, index) != 0),
                ffi::LUA_TNUMBER => Item::Number(ffi::lua_tonumber(self.0, index)),
                ffi::LUA_TSTRING => Item::String(raw::text_at(self.0, index)),
                ffi::LUA_TTABLE => Item::Table,
                ffi::LUA_TFUNCTION => Item::Other("function"),
                ffi::LUA_TTHREAD => Item::Other("thread"),
                _ => Item::Other(if self.is_error(index) { "error" } else { "userdata" }),
            }
        }
    }

    /// Whether a userdata is an error of mlua. Needs two free slots.
    #[cold]
    fn is_error(&self, index: c_int) -> bool {
        // SAFETY: see above. This pops only what it has pushed.
        unsafe {
            if ffi::lua_getmetatable(self.0, index) == 0 {
                return false;
            }
            ERROR_METATABLE.push(self.0);
            let is_error = ffi::lua_rawequal(self.0, -1, -2) != 0;
            ffi::lua_pop(self.0, 2);
            is_error
        }
    }

    /// Pushes a value.
    #[inline]
    pub fn push(&self, item: Item<'_>) {
        // SAFETY: see above.
        unsafe { push_item(self.0, item) }
    }

    /// Pushes the value at a valid index again.
    pub fn push_copy(&self, index: c_int) {
        // SAFETY: see above.
        unsafe { ffi::lua_pushvalue(self.0, index) }
    }

    /// Pushes an element of the table on top.
    pub fn push_element(&self, index: i64) {
        // SAFETY: see above.
        unsafe {
            ffi::lua_pushnumber(self.0, index as f64);
            ffi::lua_rawget_(self.0, -2);
        }
    }

    /// Removes the top `count` values.
    pub fn pop(&mut self, count: c_int) {
        // SAFETY: see above.
        unsafe { ffi::lua_pop(self.0, count) }
    }

    /// Moves the top value down to a valid index.
    pub fn insert(&mut self, index: c_int) {
        // SAFETY: see above.
        unsafe { ffi::lua_insert(self.0, index) }
    }

    /// Replaces the key on top with the next key and value of the table below it. The first key follows nil. After the
    /// last key, pushes nothing and returns false.
    pub fn next_pair(&mut self) -> bool {
        // SAFETY: see above.
        unsafe { ffi::lua_next(self.0, -2) != 0 }
    }

    /// Pops a value, and stores it in the table below it.
    pub fn set_element(&mut self, index: c_int) {
        // SAFETY: see above.
        unsafe { ffi::lua_rawseti_(self.0, -2, index) }
    }

    /// Pops a value and the key below it, and stores them in the table below both.
    pub fn set_pair(&mut self) {
        // SAFETY: see above.
        unsafe { ffi::lua_rawset(self.0, -3) }
    }
}
