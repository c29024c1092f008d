//! Reads and changes the definitions of search indexes, and shows their parts to a search.
//!
//! Deliberately not here: the rows' format (`partition/indexes.rs`), and queries (the crate `search`).

use super::library::read_string;
use super::parts::{Parts, Several};
use super::{Stop, Tx};
use crate::database::{Database, Definitions, IndexState, Storage};
use crate::partition::{IndexRow, Partition};
use base::TimeMs;
use journal::Journal;
use search::{Definition, Document, Index};
use std::collections::BTreeMap;
use std::sync::Arc;
use values::databases::LIBRARY_DB;
use values::error::ReadError;

/// The definitions of a physical database. `library` is the partition of the libraries, which follows them from now on. One that this
/// release cannot read is left out.
///
/// # Errors
/// The journal cannot be read.
pub fn definitions(library: &mut Partition, journal: &Journal, db: u8) -> Result<Definitions, ReadError> {
    let prefix = IndexRow::Definition.name(db, b"");
    let mut rows = BTreeMap::new();
    library.index(LIBRARY_DB).each(|entry| {
        rows.extend(
            entry.key().strip_prefix(&prefix[..]).map(|name| (name.to_vec(), read_string(journal, LIBRARY_DB, &entry))),
        );
    });
    let known = library.db(db).definitions().cloned().unwrap_or_default();
    let mut all = Vec::new();
    for (name, stored) in rows {
        let stored = stored?;
        let kept = known
            .binary_search_by(|one| one.name().cmp(&name))
            .ok()
            .map(|at| &known[at])
            .filter(|one| one.stored() == stored);
        all.extend(kept.cloned().or_else(|| Definition::load(&stored).ok().map(Arc::new)));
    }
    let is_same = all.len() == known.len() && all.iter().zip(&*known).all(|(one, other)| Arc::ptr_eq(one, other));
    let definitions = if is_same { known } else { all.into() };
    library.follow_definitions(db, &definitions);
    Ok(definitions)
}

impl Partition {
    /// As `Database::catch_up`, for a physical database.
    ///
    /// # Errors
    /// `Unreadable`.
    #[inline]
    pub fn catch_up(
        &mut self,
        db: u8,
        definition: &Arc<Definition>,
        journal: &Journal,
        now: TimeMs,
        work: &mut usize,
    ) -> Result<bool, Stop> {
        let storage = Storage { journal, partition: self.id(), db };
        self.db_mut(db).catch_up(definition, storage, now, work)
    }
}

/// How far an index is in all partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// It shows all keys as they are.
    Current,
    /// It needs more work.
    Behind,
    /// The node has no memory for it.
    Discarded,
}

impl<'a> Tx<'a> {
    fn physical_db(&self) -> u8 {
        self.library_partition().physical(self.db)
    }

    /// A row of the selected database. The partition of the libraries must be locked, also for the functions below.
    ///
    /// # Errors
    /// The journal cannot be read.
    pub fn index_row(&self, row: IndexRow, name: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        let library = self.library_partition();
        let place = library.find(LIBRARY_DB, &row.name(self.physical_db(), name));
        place.map(|place| read_string(self.journal, LIBRARY_DB, &library.index(LIBRARY_DB).entry(place))).transpose()
    }

    /// The sorted names of the selected database's indexes, or aliases.
    pub fn index_names(&self, row: IndexRow) -> Vec<Vec<u8>> {
        let prefix = row.name(self.physical_db(), b"");
        self.library_names(|name| name.starts_with(&prefix))
            .into_iter()
            .map(|name| name[prefix.len()..].to_vec())
            .collect()
    }

    /// Sets a row, or removes one that exists. An abort undoes that.
    pub fn set_index_row(&mut self, row: IndexRow, name: &[u8], value: Option<&[u8]>) {
        let name = row.name(self.physical_db(), name);
        match value {
            Some(value) => self.put_library(&name, value),
            None => self.delete_library(&name),
        }
    }

    /// Removes the indexes and the aliases of the selected database.
    pub(super) fn delete_index_rows(&mut self) {
        for row in [IndexRow::Definition, IndexRow::Alias] {
            for name in self.index_names(row) {
                self.set_index_row(row, &name, None);
            }
        }
    }

    /// The definitions of the selected database, which all partitions follow from now on. All must be locked.
    ///
    /// # Errors
    /// The journal cannot be read.
    pub fn follow_definitions(&mut self) -> Result<Definitions, ReadError> {
        self.ensure_all();
        let db = self.physical_db();
        let definitions = definitions(&mut self.parts[0].guard, self.journal, db)?;
        self.parts.all_mut().for_each(|part| part.guard.follow_definitions(db, &definitions));
        Ok(definitions)
    }

    /// The definition with this name or alias. All partitions must be locked, and have a part of it afterwards.
    ///
    /// # Errors
    /// The journal cannot be read.
    pub fn definition(&mut self, name: &[u8]) -> Result<Option<Arc<Definition>>, ReadError> {
        let aliased = self.index_row(IndexRow::Alias, name)?;
        let name = aliased.as_deref().unwrap_or(name);
        let Some(stored) = self.index_row(IndexRow::Definition, name)? else { return Ok(None) };
        let db = self.physical_db();
        let find = |all: &Definitions| all.iter().find(|one| one.name() == name && one.stored() == stored).cloned();
        let is_followed =
            |definition: &Arc<Definition>| self.partitions().all(|one| one.db(db).search_index(definition).is_some());
        match self.library_partition().db(db).definitions().and_then(find).filter(is_followed) {
            Some(definition) => Ok(Some(definition)),
            None => Ok(find(&self.follow_definitions()?)),
        }
    }

    /// The parts of an index of the selected database. If the transaction has no locks, each visit takes one.
    pub fn index_parts<'t>(&'t mut self, definition: &'t Arc<Definition>) -> IndexParts<'t, 'a> {
        IndexParts { tx: self, definition }
    }

    /// Unlocks all partitions of a transaction that has only read. Its reply still waits for what they had.
    pub fn unlock(&mut self) {
        assert!(!self.has_changes() && !self.is_undoable, "changes are committed under their locks");
        self.seen = self.parts.iter().fold(self.seen, |seen, part| seen.max(part.guard.revealed));
        (self.parts, self.last) = (Parts::Several(Several::default()), None);
    }
}

/// The parts of one index.
pub struct IndexParts<'t, 'a> {
    tx: &'t mut Tx<'a>,
    definition: &'t Arc<Definition>,
}

impl IndexParts<'_, '_> {
    /// Calls `visit` with a partition and the physical database.
    #[inline]
    fn with_partition<R>(&mut self, number: usize, visit: impl FnOnce(&mut Partition, u8) -> R) -> R {
        let (keyspace, db) = (self.tx.keyspace, self.tx.db);
        let mut own = self.tx.parts.is_empty().then(|| keyspace.lock(base::PartitionId(number as u16)));
        let partition = own.as_deref_mut().unwrap_or_else(|| &mut self.tx.parts[number].guard);
        let result = visit(partition, partition.physical(db));
        if let Some(own) = own {
            parking_lot::MutexGuard::unlock_fair(own);
        }
        result
    }

    /// Brings the parts up to date, with at most about `work` microseconds in all, or without locks in each.
    ///
    /// # Errors
    /// `Unreadable`.
    pub fn catch_up(&mut self, mut work: usize) -> Result<Readiness, Stop> {
        let (definition, journal, now) = (self.definition, self.tx.journal, self.tx.now);
        let own_work = self.tx.parts.is_empty().then_some(work);
        let mut readiness = Readiness::Current;
        for number in 0..search::Parts::count(self) {
            work = own_work.unwrap_or(work);
            let state = self.with_partition(number, |partition, db| {
                let is_current =
                    !partition.can_be_indexed() || partition.catch_up(db, definition, journal, now, &mut work)?;
                Ok::<_, Stop>(partition.db(db).search_index(definition).map(|(_, state)| (state, is_current)))
            })?;
            match state {
                Some((IndexState::Discarded, _)) => return Ok(Readiness::Discarded),
                // Only a caller without locks can miss a part. It finds out why when it has them.
                None | Some((_, true)) => {}
                Some((_, false)) => readiness = Readiness::Behind,
            }
        }
        Ok(readiness)
    }

    /// Calls `each` with every part, and with whether it is built.
    pub fn each(&mut self, each: &mut dyn FnMut(&Index, bool)) {
        let definition = self.definition;
        for number in 0..search::Parts::count(self) {
            self.with_partition(number, |partition, db| {
                partition
                    .db(db)
                    .search_index(definition)
                    .inspect(|(index, state)| each(index, *state == IndexState::Built));
            });
        }
    }
}

impl search::Parts for IndexParts<'_, '_> {
    fn count(&self) -> usize {
        self.tx.keyspace.partition_count().into()
    }

    fn visit(
        &mut self,
        number: usize,
        visit: &mut dyn FnMut(&mut dyn search::Part) -> Result<(), search::Error>,
    ) -> Result<(), search::Error> {
        let (definition, journal, now) = (self.definition, self.tx.journal, self.tx.now);
        self.with_partition(number, |partition, db| {
            let storage = Storage { journal, partition: partition.id(), db };
            let database = partition.db_mut(db);
            if database.search_index(definition).is_none() {
                return Ok(());
            }
            visit(&mut Visit { database, definition, storage, now })
        })
    }
}

struct Visit<'v> {
    database: &'v mut Database,
    definition: &'v Arc<Definition>,
    storage: Storage<'v>,
    now: TimeMs,
}

impl search::Part for Visit<'_> {
    fn index(&self) -> &Index {
        self.database.search_index(self.definition).expect("it was found under this lock").0
    }

    fn index_mut(&mut self) -> &mut Index {
        self.database.search_index_mut(self.definition).expect("it was found under this lock")
    }

    fn is_in_memory(&self, key: &[u8]) -> bool {
        self.database.is_document_in_memory(key)
    }

    fn read(&self, key: &[u8], read: &mut dyn FnMut(Document<'_>)) -> Result<(), search::Error> {
        self.database.read_document(key, self.storage, self.now, read).map_err(|_| search::Error::Unreadable)
    }
}
