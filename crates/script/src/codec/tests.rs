//! A failed allocation at any point of a conversion is an error of the script, and leaks nothing.

use crate::native::text_of_value;
use crate::{Engine, Kind, Options};
use mlua::ffi::{self, lua_State};
use mlua::{Function, Lua, Value};
use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ffi::c_void;

thread_local! {
    /// What this thread has allocated and not freed.
    static LIVE_BYTES: Cell<isize> = const { Cell::new(0) };
}

struct Counting;

// SAFETY: the system's allocator does the work.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        LIVE_BYTES.set(LIVE_BYTES.get() + layout.size() as isize);
        // SAFETY: the caller's promise.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        LIVE_BYTES.set(LIVE_BYTES.get() - layout.size() as isize);
        // SAFETY: the caller's promise.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// A function and its argument, as Lua expressions. No string in a result is a literal, so each must be allocated.
const VALID: &[(&str, &str)] = &[
    (
        "cjson.decode",
        r#"'{"k1":[1,2,3,"v1",{"k\\n2":"v\\u00e92"}],"k3":{"k4":null},"k5":' .. ('['):rep(60) .. (']'):rep(60) .. '}'"#,
    ),
    ("cjson.decode", "1234.5"),
    ("cjson.encode", "(function() local t = {0.5, 'a\\1'} for _ = 1, 60 do t = {k = t} end return t end)()"),
    ("cjson.new", "nil"),
    ("cmsgpack.pack", "(function() local t = {0.5, 'a'} for _ = 1, 15 do t = {k = t} end return t end)()"),
    ("cmsgpack.unpack", r"'\130\162k1\147\1\162v1\128\162k2' .. ('\145'):rep(60) .. '\162v2'"),
    ("cmsgpack.unpack_one", r"'\146\162v1\162v2\1'"),
];

/// The same, with the error that the call has if memory suffices.
const INVALID: &[(&str, &str, &str)] = &[
    ("cjson.decode", r#"'{"k\\n1":["v\\t1",{"k2":}]}'"#, "Expected value but found T_OBJ_END at character 23"),
    ("cjson.encode", "{'a', {type}}", "Cannot serialise function: type not supported"),
    ("cmsgpack.unpack", r"'\146\162v1\146\162v2'", "Missing bytes in input."),
];

/// Runs `work` with a new state, and checks that all memory is freed with the state.
fn without_leak(function: &str, argument: &str, work: impl Fn(&Lua, &Function, &Value)) {
    let options = Options { kind: Kind::Script, insecure: false, version: "7.2.4", seed: 1 };
    // The first state of a thread may allocate what later ones share.
    drop(Engine::new(&options));
    let before = LIVE_BYTES.get();
    {
        let engine = Engine::new(&options);
        let (function, argument) = engine.lua().load(format!("return {function}, {argument}")).eval().unwrap();
        work(engine.lua(), &function, &argument);
    }
    assert_eq!(LIVE_BYTES.get(), before, "{function} leaks");
}

/// Calls `function` in a new thread, whose stack is small. `around` gets the thread, and makes the call with `run`.
/// Returns the error, if there is one.
fn attempt(
    lua: &Lua,
    function: &Function,
    argument: &Value,
    around: impl Fn(*mut lua_State, &dyn Fn()),
) -> Option<String> {
    // The strings of the last attempt must be allocated again.
    lua.gc_collect().unwrap();
    lua.gc_stop();
    let status = Cell::new(ffi::LUA_OK);
    // SAFETY: the call is protected, and nothing is owned.
    let result: Value = unsafe {
        lua.exec_raw((function, argument), |state| {
            let thread = ffi::lua_newthread(state);
            ffi::lua_insert(state, 1);
            ffi::lua_xmove(state, thread, 2);
            around(thread, &|| status.set(ffi::lua_pcall(thread, 1, 1, 0)));
            ffi::lua_xmove(thread, state, 1);
            ffi::lua_replace(state, 1);
        })
    }
    .unwrap();
    (status.get() != ffi::LUA_OK).then(|| text_of_value(&result))
}

/// An allocator for Lua that refuses one allocation, and then puts the original allocator back.
struct Failing {
    state: *mut lua_State,
    original: ffi::lua_Alloc,
    original_data: *mut c_void,
    /// Allocations before the one that fails; `None` once it has failed.
    left_count: Option<usize>,
}

unsafe extern "C" fn failing(data: *mut c_void, block: *mut c_void, old_bytes: usize, new_bytes: usize) -> *mut c_void {
    // SAFETY: `data` is the `Failing` that was installed with this function.
    unsafe {
        let failing = &mut *data.cast::<Failing>();
        if old_bytes < new_bytes {
            failing.left_count = failing.left_count.and_then(|count| count.checked_sub(1));
            if failing.left_count.is_none() {
                ffi::lua_setallocf(failing.state, failing.original, failing.original_data);
                return std::ptr::null_mut();
            }
        }
        (failing.original)(failing.original_data, block, old_bytes, new_bytes)
    }
}

#[test]
fn each_allocation_can_fail() {
    for (name, argument) in VALID {
        without_leak(name, argument, |lua, function, argument| {
            let mut error_count = 0;
            for index in 0.. {
                let has_failed = Cell::new(false);
                // SAFETY: the original allocator is back before `data` ends.
                let error = attempt(lua, function, argument, |state, run| unsafe {
                    let mut original_data = std::ptr::null_mut();
                    let original = ffi::lua_getallocf(state, &raw mut original_data);
                    let mut data = Failing { state, original, original_data, left_count: Some(index) };
                    ffi::lua_setallocf(state, failing, (&raw mut data).cast());
                    run();
                    ffi::lua_setallocf(state, original, original_data);
                    has_failed.set(data.left_count.is_none());
                });
                if !has_failed.get() {
                    assert_eq!(error, None, "{name}");
                    break;
                }
                // If the stack cannot grow, a second attempt to grow it follows, which succeeds here.
                if let Some(error) = error {
                    assert_eq!(error, "not enough memory", "{name}, allocation {index}");
                    error_count += 1;
                }
            }
            assert!(error_count > 0, "{name} allocates");
        });
    }
}

/// Unlike above, memory is still short while the error is reported.
#[test]
fn the_memory_limit_can_be_reached_at_any_point() {
    let valid = VALID.iter().map(|(name, argument)| (name, argument, None));
    for (name, argument, last) in
        valid.chain(INVALID.iter().map(|(name, argument, last)| (name, argument, Some(*last))))
    {
        without_leak(name, argument, |lua, function, argument| {
            // Lua allocates nothing smaller than a value of 16 bytes.
            for room_bytes in (0..).step_by(16) {
                let error = attempt(lua, function, argument, |_, run| {
                    let limit = lua.set_memory_limit(lua.used_memory() + room_bytes).unwrap();
                    run();
                    lua.set_memory_limit(limit).unwrap();
                });
                if error.as_deref() != Some("not enough memory") {
                    assert_eq!(error.as_deref(), last, "{name} with {room_bytes} bytes");
                    assert!(room_bytes > 0, "{name} allocates");
                    break;
                }
            }
        });
    }
}
