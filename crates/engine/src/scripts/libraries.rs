//! The loaded function libraries: finds functions by name for FCALL.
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
//! Invariants: a function name, in any letter case, belongs to one library only. The library set has all stored
//! libraries, except those that this release can no longer load.

use crate::error::Error;
use crate::host::Host;
use crate::refuse;
use crate::scripts::cache::next_stamp;
use crate::scripts::declared_keys::Locks;
use crate::scripts::run::load_library;
use journal::{Journal, Position};
use keyspace::tx::library;
use keyspace::{Keyspace, LIBRARY_PARTITION};
use script::{LibraryFunction, library_header};
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock, PoisonError, RwLock, RwLockReadGuard};
use values::error::ReadError;

/// A function of a library.
#[derive(Debug)]
pub struct Function {
    /// Its registration.
    pub declared: LibraryFunction,
    /// The partitions that it locks.
    pub locks: Locks,
}

/// A library.
#[derive(Debug)]
pub struct Library {
    /// Its name.
    pub name: Vec<u8>,
    /// Its code, including the first line.
    pub code: Box<[u8]>,
    /// Distinguishes this code from earlier code of the same name.
    pub stamp: u64,
    /// Its functions in the order in which they were registered; there is at least one.
    pub functions: Vec<Function>,
}

/// The result of looking up a function.
#[derive(Clone, Debug)]
pub struct FoundFunction {
    /// Its library.
    pub library: Arc<Library>,
    index: usize,
}

impl FoundFunction {
    /// The function.
    pub fn function(&self) -> &Function {
        &self.library.functions[self.index]
    }
}

/// A set of libraries and their functions.
#[derive(Clone, Debug, Default)]
pub struct LibrarySet {
    libraries: BTreeMap<Vec<u8>, Arc<Library>>,
    /// By name in lower case.
    functions: HashMap<Vec<u8>, FoundFunction, foldhash::fast::RandomState>,
}

impl LibrarySet {
    /// The function with this name, in any letter case.
    pub fn find(&self, name: &[u8]) -> Option<&FoundFunction> {
        if name.iter().any(u8::is_ascii_uppercase) {
            return self.functions.get(&name.to_ascii_lowercase());
        }
        self.functions.get(name)
    }

    /// The library with this name.
    pub fn library(&self, name: &[u8]) -> Option<&Arc<Library>> {
        self.libraries.get(name)
    }

    /// All libraries, sorted by name.
    pub fn libraries(&self) -> impl ExactSizeIterator<Item = &Arc<Library>> {
        self.libraries.values()
    }

    /// Number of functions.
    pub fn function_count(&self) -> usize {
        self.functions.len()
    }

    /// Bytes of the code and of the library set's entries.
    pub fn bytes(&self) -> usize {
        let codes: usize = self.libraries.values().map(|library| library.code.len() + size_of::<Library>()).sum();
        codes + self.functions.len() * (size_of::<Function>() + size_of::<FoundFunction>())
    }

    /// Adds a library, and replaces the one of the same name if there is one.
    ///
    /// # Errors
    /// Another library has a function with the same name. Nothing was changed.
    pub fn put(&mut self, library: Arc<Library>) -> Result<(), Error> {
        let is_taken = |function: &&Function| {
            self.find(&function.declared.name).is_some_and(|found| found.library.name != library.name)
        };
        if let Some(taken) = library.functions.iter().find(is_taken) {
            let name = String::from_utf8_lossy(&taken.declared.name).into_owned();
            return Err(refuse!("ERR Function {name} already exists"));
        }
        self.remove(&library.name);
        for (index, function) in library.functions.iter().enumerate() {
            let found = FoundFunction { library: Arc::clone(&library), index };
            self.functions.insert(function.declared.name.to_ascii_lowercase(), found);
        }
        self.libraries.insert(library.name.clone(), library);
        Ok(())
    }

    /// Removes a library. Returns whether there was one.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        let Some(library) = self.libraries.remove(name) else { return false };
        for function in &library.functions {
            self.functions.remove(&function.declared.name.to_ascii_lowercase());
        }
        true
    }
}

#[derive(Debug, Default)]
struct Shared {
    library_set: LibrarySet,
    /// The journal position that the library set reveals. It is unknown until the partition of libraries is unlocked
    /// after a change.
    revealed: OnceLock<Position>,
}

/// A node's loaded function libraries, shared by all connections.
#[derive(Debug, Default)]
pub struct Libraries(RwLock<Shared>);

impl Libraries {
    fn shared(&self) -> RwLockReadGuard<'_, Shared> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls `look` with the library set.
    pub fn read<R>(&self, look: impl FnOnce(&LibrarySet) -> R) -> R {
        look(&self.shared().library_set)
    }

    /// The function with this name, and the journal position that a reply about it reveals. The position is `None`
    /// while the last change may not be in the journal.
    pub fn find(&self, name: &[u8], keyspace: &Keyspace) -> (Option<FoundFunction>, Option<Position>) {
        let shared = self.shared();
        let revealed = shared.revealed.get().copied().or_else(|| {
            let revealed = keyspace.try_lock(LIBRARY_PARTITION)?.revealed;
            Some(*shared.revealed.get_or_init(|| revealed))
        });
        (shared.library_set.find(name).cloned(), revealed)
    }

    /// Changes the library set. The partition of libraries must be locked.
    pub fn change<R>(&self, change: impl FnOnce(&mut LibrarySet) -> R) -> R {
        let mut shared = self.0.write().unwrap_or_else(PoisonError::into_inner);
        shared.revealed = OnceLock::new();
        change(&mut shared.library_set)
    }
}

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
        assert_eq!(revealed(), Some(position), "it was noted");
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
