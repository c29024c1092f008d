//! Function libraries, which are stored like keys but are hidden from clients.
//!
//! A library is a string, name to code, in the physical database [`LIBRARY_DB`], which clients cannot SELECT. All
//! libraries are in [`LIBRARY_PARTITION`]. So effects, checkpoints and merges treat them as any string, and commands
//! that walk, count, flush or evict keys do not see them.
//!
//! Deliberately not here: what the code means.
//!
//! Invariant: [`LIBRARY_DB`] holds strings only, and none of them expires.

use crate::index::entry::{EntryRef, Stored};
use crate::partition::is_index_row;
use crate::record::fetch::{self, Spilled};
use crate::shard::Keyspace;
use crate::tx::Tx;
use base::number::format_i64;
use env::ReadMode;
use journal::Journal;
use values::databases::{LIBRARY_DB, LIBRARY_PARTITION};
use values::effect;
use values::error::ReadError;
use values::value::Value;

/// A library's name and its code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredLibrary {
    /// Its name.
    pub name: Vec<u8>,
    /// Its code, first line included.
    pub code: Vec<u8>,
}

/// All libraries, in no particular order. Locks their partition.
///
/// # Cost
/// Copies each library. Reads those from the journal whose code is spilled.
///
/// # Errors
/// The journal cannot be read.
pub fn libraries(keyspace: &Keyspace, journal: &Journal) -> Result<Vec<StoredLibrary>, ReadError> {
    let partition = keyspace.lock(LIBRARY_PARTITION);
    let mut found = Vec::new();
    partition.index(LIBRARY_DB).each(|entry| {
        if !is_index_row(entry.key()) {
            let code = read_string(journal, LIBRARY_DB, &entry);
            found.push(code.map(|code| StoredLibrary { name: entry.key().to_vec(), code }));
        }
    });
    found.into_iter().collect()
}

/// Copies a string of [`LIBRARY_PARTITION`], from the journal if it is spilled.
pub(crate) fn read_string(journal: &Journal, db: u8, entry: &EntryRef<'_>) -> Result<Vec<u8>, ReadError> {
    match entry.stored() {
        Stored::Inline(bytes) => Ok(bytes.to_vec()),
        Stored::Int(number) => Ok(format_i64(number).as_bytes().to_vec()),
        Stored::Boxed(Value::Bytes(bytes)) => Ok(bytes.to_vec()),
        Stored::Boxed(_) => unreachable!("this database holds only strings"),
        Stored::Spilled => {
            let read = fetch::read(journal, &Spilled::of(LIBRARY_PARTITION, db, entry), ReadMode::Wait);
            read.map(|value| value.expect("a waiting read does not give up").to_vec())
        }
    }
}

impl Tx<'_> {
    /// Adds a library, or replaces the one of this name.
    ///
    /// # Panics
    /// When [`LIBRARY_PARTITION`] is not locked. The same holds for the functions below.
    pub fn put_library(&mut self, name: &[u8], code: &[u8]) {
        self.change_library(|out| effect::put_string(out, LIBRARY_DB, name, None, code));
    }

    /// Removes a library, which must exist.
    pub fn delete_library(&mut self, name: &[u8]) {
        self.change_library(|out| effect::put_delete(out, LIBRARY_DB, name));
    }

    /// Removes all libraries.
    pub fn flush_libraries(&mut self) {
        // A flush would also remove the definitions of the search indexes, even those that an abort restores.
        for name in self.library_names(|name| !is_index_row(name)) {
            self.delete_library(&name);
        }
    }

    /// The wanted names in [`LIBRARY_DB`], sorted.
    pub(super) fn library_names(&self, is_wanted: impl Fn(&[u8]) -> bool) -> Vec<Vec<u8>> {
        let mut names = Vec::new();
        self.library_partition()
            .index(LIBRARY_DB)
            .each(|entry| names.extend(is_wanted(entry.key()).then(|| entry.key().to_vec())));
        names.sort_unstable();
        names
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database::Stamp;
    use crate::partition::Partition;
    use base::{DB_COUNT, Reader, TimeMs, Version};
    use values::effect::{Effect, put_swap};
    use values::location::Location;

    #[test]
    fn no_number_leads_to_the_database_of_libraries() {
        let partition = Partition::new(LIBRARY_PARTITION);
        assert!(partition.db_map().iter().all(|db| *db != LIBRARY_DB));
        for (one, other) in [(LIBRARY_DB, 0), (0, LIBRARY_DB)] {
            let mut swap = Vec::new();
            put_swap(&mut swap, one, other);
            assert!(Effect::decode(&mut Reader::new(&swap)).is_err(), "{one} {other}");
        }
        let mut beyond = Vec::new();
        effect::put_delete(&mut beyond, crate::PHYSICAL_DB_COUNT, b"key");
        assert!(Effect::decode(&mut Reader::new(&beyond)).is_err());
    }

    #[test]
    fn emptying_the_numbered_databases_leaves_libraries_alone() {
        let mut partition = Partition::new(LIBRARY_PARTITION);
        let stamp = Stamp { version: Version(1), time: TimeMs(1), location: Location::NONE, access: 0 };
        let mut effects = Vec::new();
        effect::put_string(&mut effects, LIBRARY_DB, b"library", None, b"code");
        for db in 0..DB_COUNT as u8 {
            effect::put_flush(&mut effects, db);
        }
        let mut reader = Reader::new(&effects);
        while !reader.is_empty() {
            let (db, effect) = Effect::decode(&mut reader).expect("written here");
            partition.apply(db, &effect, &stamp).expect("it applies");
        }
        assert!(partition.find(LIBRARY_DB, b"library").is_some());
        assert!((0..DB_COUNT as u8).all(|db| partition.index(db).is_empty()));
    }
}
