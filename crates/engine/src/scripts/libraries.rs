//! Loads function libraries from their code.
//!
//! ```text
//! FUNCTION LOAD ─► code runs once, registers ─► library set changed ─► code stored (Tx::put_library) ─► … ─► record
//! start         ─► stored code ─► library set
//! ```
//!
//! The stored code is the data (`keyspace::tx::library`), and the library set is derived from it. The library set changes
//! only while the partition of libraries is locked, so both change in the same order. Reading it does not need that
//! lock.
//!
//! Deliberately not here: commands (`functions.rs`), and Lua states, since each thread has its own.
//!
//! Invariant: the library set has all stored libraries, except those that this release can no longer load.

use crate::context::host::Host;
use crate::script_cache::library_set::{Function, Library};
use crate::script_cache::locks::Locks;
use crate::script_cache::next_stamp;
use crate::scripts::run::load_library;
use crate::types::error::{Error, refuse};
use journal::Journal;
use keyspace::Keyspace;
use keyspace::tx::library;
use script::{LibraryFunction, library_header};
use std::sync::Arc;
use values::error::ReadError;

pub use crate::script_cache::library_set::LibrarySet;

/// The name in the first line of a library's code.
///
/// # Errors
/// Redis's texts.
pub fn name_of(code: &[u8]) -> Result<Vec<u8>, Error> {
    let header = library_header(code).map_err(|text| refuse!("ERR {text}"))?;
    let is_name_byte = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    if header.name.is_empty() || !header.name.iter().all(is_name_byte) {
        return Err(Error::text(
            "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long",
        ));
    }
    if !header.engine.eq_ignore_ascii_case("lua") {
        return Err(refuse!("ERR Engine '{}' not found", header.engine));
    }
    Ok(header.name)
}

/// Runs a library's code to find out what it registers. `time_max_ms` is the time limit.
///
/// # Errors
/// It does not compile, fails, or registers nothing. The texts are Redis's.
pub fn make(host: &dyn Host, name: Vec<u8>, code: &[u8], time_max_ms: Option<u64>) -> Result<Arc<Library>, Error> {
    let stamp = next_stamp();
    let declared = load_library(host, &name, stamp, code, time_max_ms)?;
    let function = |declared: LibraryFunction| Function {
        locks: Locks::of(host.users().table(), declared.calls.as_deref()),
        declared,
    };
    let functions = declared.functions.into_iter().map(function).collect();
    Ok(Arc::new(Library { name, code: code.into(), stamp, functions }))
}

/// Loads the library set from the stored libraries. Calls `refused` for each library that cannot be loaded any more. It
/// stays stored, but its functions cannot be called.
///
/// # Errors
/// The journal cannot be read.
pub fn open(
    keyspace: &Keyspace,
    journal: &Journal,
    host: &dyn Host,
    mut refused: impl FnMut(&[u8], &Error),
) -> Result<(), ReadError> {
    let mut stored = library::libraries(keyspace, journal)?;
    stored.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    let mut library_set = LibrarySet::default();
    for library::StoredLibrary { name, code } in stored {
        let added = make(host, name.clone(), &code, None).and_then(|library| library_set.put(library));
        if let Err(error) = added {
            refused(&name, &error);
        }
    }
    host.scripts().libraries().change(|all| *all = library_set);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script_cache::library_set::Libraries;
    use journal::Position;
    use keyspace::LIBRARY_PARTITION;
    use script::ScriptFlags;

    fn library(name: &str, functions: &[&str]) -> Arc<Library> {
        let declared = |name: &&str| LibraryFunction {
            name: name.as_bytes().to_vec(),
            description: None,
            flags: ScriptFlags::NONE,
            calls: None,
        };
        let function = |name| Function { declared: declared(name), locks: Locks::All };
        let functions = functions.iter().map(function).collect();
        Arc::new(Library { name: name.into(), code: b"code"[..].into(), stamp: next_stamp(), functions })
    }

    #[test]
    fn a_function_belongs_to_one_library() {
        let mut library_set = LibrarySet::default();
        assert_eq!(library_set.put(library("one", &["f", "g"])), Ok(()));
        let refused = library_set.put(library("two", &["h", "g"]));
        assert_eq!(refused.map_err(|error| error.reply().to_string()), Err("ERR Function g already exists".into()));
        assert!(library_set.find(b"h").is_none(), "nothing of it was added");
        assert!(library_set.find(b"G").is_some());
        assert_eq!(library_set.find(b"g").map(|found| &found.function().declared.name[..]), Some(&b"g"[..]));
        assert_eq!(library_set.put(library("one", &["g", "i"])), Ok(()), "its own are no hindrance");
        assert!(library_set.find(b"f").is_none() && library_set.find(b"i").is_some());
        assert!(library_set.remove(b"one") && !library_set.remove(b"one"));
        assert_eq!((library_set.libraries().len(), library_set.function_count(), library_set.bytes()), (0, 0, 0));
    }

    #[test]
    fn what_a_library_set_reveals_is_known_once_its_partition_is_unlocked() {
        let (keyspace, libraries) = (Keyspace::new(1), Libraries::default());
        let revealed = || libraries.find(b"f", &keyspace).1;
        let mut partition = keyspace.lock(LIBRARY_PARTITION);
        assert_eq!(libraries.change(|library_set| library_set.put(library("one", &["f"]))), Ok(()));
        assert_eq!(revealed(), None);
        let position = Position { offset: 9, ..Position::ZERO };
        partition.revealed = position;
        drop(partition);
        assert_eq!(revealed(), Some(position));
        let _held = keyspace.lock(LIBRARY_PARTITION);
        assert_eq!(revealed(), Some(position), "it was recorded");
    }

    #[test]
    fn names_are_words() {
        assert_eq!(name_of(b"#!lua name=a_1\n").ok().as_deref(), Some(&b"a_1"[..]));
        for (code, text) in [
            (&b"#!lua name=a-b\n"[..], "ERR Library names can only contain"),
            (b"#!lua name=\n", "ERR Library names can only contain"),
            (b"#!python name=a\n", "ERR Engine 'python' not found"),
            (b"#!lua\n", "ERR Library name was not given"),
        ] {
            let error = name_of(code).map_err(|error| error.reply().to_string());
            assert!(error.as_ref().is_err_and(|error| error.starts_with(text)), "{error:?}");
        }
    }
}
