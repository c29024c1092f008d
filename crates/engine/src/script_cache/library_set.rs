//! The loaded function libraries: finds functions by name for FCALL.
//!
//! Deliberately not here: loading them (`libraries.rs`).
//!
//! Invariant: a function name, in any letter case, belongs to one library only.

use crate::script_cache::locks::Locks;
use crate::types::error::{Error, refuse};
use journal::Position;
use keyspace::{Keyspace, LIBRARY_PARTITION};
use script::LibraryFunction;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock, PoisonError, RwLock, RwLockReadGuard};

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
