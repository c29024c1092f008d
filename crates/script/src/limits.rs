//! Limits on what a script can make the server do outside the Lua heap: the stack, and values that are converted.
//!
//! Lua limits nested calls through C and nested syntax to 200 levels together, and the sandbox limits the length of a
//! pattern. On top of these, at most one native function runs, which descends at most [`DEPTH_MAX`] tables. All of it
//! fits in [`STACK_BYTES_MIN`].

use crate::heap::string_bytes_max;
use mlua::Lua;

/// Deepest nesting of tables in cjson, whatever its settings are.
pub(crate) const DEPTH_MAX: usize = 4000;
/// Free stack with which Lua code is started.
const STACK_BYTES_MIN: usize = 6 << 20;
/// A thread with a stack of this size runs scripts on it. Any other thread allocates a stack for each run.
pub const THREAD_STACK_BYTES: usize = 8 << 20;

/// Memory that Lua needs at least for each element of a table.
const ELEMENT_BYTES_MIN: usize = 16;
/// How often a conversion may visit a value again, because several tables refer to the same one.
const REPEATED_COUNT_MAX: usize = 1 << 22;

/// The error text for a value that exceeds a [`Budget`].
pub(crate) const TOO_LARGE: &str = "the value is too large to convert";

/// Runs Lua code with enough stack.
#[inline]
pub(crate) fn with_stack<R>(work: impl FnOnce() -> R) -> R {
    stacker::maybe_grow(STACK_BYTES_MIN, THREAD_STACK_BYTES, work)
}

/// Limits the time and the output of converting one value. A few tables that refer to each other can otherwise expand
/// to any size.
pub(crate) struct Budget {
    value_count: usize,
    string_bytes: usize,
}

impl Budget {
    /// A budget that suffices for any value of this state that contains no table and no string twice.
    pub fn new(lua: &Lua) -> Budget {
        Budget::for_heap(lua.used_memory())
    }

    /// As [`Budget::new`], for a state of this size.
    pub fn for_heap(heap_bytes: usize) -> Budget {
        Budget { value_count: heap_bytes / ELEMENT_BYTES_MIN + REPEATED_COUNT_MAX, string_bytes: string_bytes_max() }
    }

    /// Counts one value, whose string has so many bytes.
    #[inline]
    pub fn spend(&mut self, string_bytes: usize) -> mlua::Result<()> {
        let left = self.value_count.checked_sub(1).zip(self.string_bytes.checked_sub(string_bytes));
        (self.value_count, self.string_bytes) = left.ok_or_else(|| mlua::Error::runtime(TOO_LARGE))?;
        Ok(())
    }

    /// Counts a value, without the values inside it.
    pub fn spend_on(&mut self, value: &mlua::Value) -> mlua::Result<()> {
        self.spend(value.as_string().map_or(0, |text| text.as_bytes().len()))
    }
}
