//! The functions that a library registers.
//!
//! Deliberately not here: checking them. `sandbox.lua` has done that while the library was loaded.

use crate::calls::{CallSite, call_sites};
use crate::convert::lossy;
use crate::engine::Kind;
use crate::native;
use crate::shebang::ScriptFlags;
use mlua::{Result as LuaResult, Table, Value};

/// A function of a library.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LibraryFunction {
    /// Its name.
    pub name: Vec<u8>,
    /// Its description, if the library has one.
    pub description: Option<Vec<u8>>,
    /// Its declared flags.
    pub flags: ScriptFlags,
    /// All its calls of commands, or `None` if they cannot be determined.
    pub calls: Option<Vec<CallSite>>,
}

/// The functions of a library, in the order in which they were registered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Declared {
    /// There is at least one.
    pub functions: Vec<LibraryFunction>,
}

/// Reads the list that `register_function` has filled.
pub(crate) fn declared(registered: &Table) -> LuaResult<Declared> {
    let mut functions = Vec::new();
    for entry in registered.sequence_values::<Table>() {
        let entry = entry?;
        let description: Value = entry.raw_get("description")?;
        let mut flags = ScriptFlags::NONE;
        for name in entry.raw_get::<Table>("flags")?.sequence_values::<Value>() {
            let name = lossy(&name?);
            flags = flags | ScriptFlags::named(name.as_bytes()).expect("flags were checked when they were registered");
        }
        functions.push(LibraryFunction {
            name: native::bytes_of_value(&entry.raw_get("name")?),
            description: (!description.is_nil()).then(|| native::bytes_of_value(&description)),
            flags,
            calls: call_sites(&entry.raw_get("callback")?, Kind::Function),
        });
    }
    Ok(Declared { functions })
}
