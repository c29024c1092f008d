//! Finds the invalid ones among the large collections that would replace a key, before `--merge` changes any key.
//!
//! A repeated member shows only when its part is stored, and the first part replaces the key. So this pass stores each such
//! collection under another name, and deletes it again. The import then skips those that have failed.
//!
//! Deliberately not done: renaming that copy. Unless it is paged, it would have to fit in memory twice, and in one record.

use super::{Loader, decode};
use crate::import::Failure;
use crate::import::json_lines::JsonKey;
use crate::import::json_lines::queues::JsonQueue;
use crate::import::walk::Visitor;
use base::DbId;
use commands::keys::store_parts::{StoreError, store_part};
use rdb::{Key, Object, Part};
use wire::args::Args;

/// The name is always the same, so that a repeated import removes what a killed one has left.
const TRIAL_KEY: &[u8] = b"larder:import:trial";

/// The visitor of the pass between the check and the import.
pub(in crate::import) struct Trial<'t, 'l> {
    loader: &'t mut Loader<'l>,
    /// The collections of several parts that have begun.
    divided_count: u64,
    /// The database of the collection that is being tried.
    db: Option<DbId>,
}

impl<'t, 'l> Trial<'t, 'l> {
    /// A pass that notes its results in `loader`.
    pub(in crate::import) fn new(loader: &'t mut Loader<'l>) -> Self {
        Trial { loader, divided_count: 0, db: None }
    }

    /// Stores a part, if its collection has several and would replace a key.
    fn try_part(
        &mut self,
        name: &[u8],
        part: Part,
        object: impl FnOnce() -> Result<Object, String>,
    ) -> Result<(), Failure> {
        if part.is_first && !part.is_last {
            self.divided_count += 1;
            self.db = self.database_with(name)?;
        }
        let Some(db) = self.db else { return Ok(()) };
        let problem = match object() {
            Ok(object) => self.store(db, &object, part)?,
            Err(why) => Some(why),
        };
        if part.is_last || problem.is_some() {
            self.discard();
        }
        self.loader.invalid.extend(problem.map(|why| (self.divided_count, why)));
        Ok(())
    }

    /// The current database, if it has this key.
    fn database_with(&mut self, name: &[u8]) -> Result<Option<DbId>, Failure> {
        let Some(db) = self.loader.current_db() else { return Ok(None) };
        let mut exists = false;
        self.loader.write(name, db, 0, &mut |tx| exists = tx.peek(name).is_some())?;
        Ok(exists.then_some(db))
    }

    /// Returns why the part is invalid, if it is.
    fn store(&mut self, db: DbId, object: &Object, part: Part) -> Result<Option<String>, Failure> {
        let stored = store_part(TRIAL_KEY, object, part, None, &mut |bytes, change| {
            self.loader.node.spill_excess();
            self.loader.write(TRIAL_KEY, db, bytes, change)
        });
        match stored {
            Ok(()) => Ok(None),
            Err(StoreError::Refused(why)) => Ok(Some(why.to_owned())),
            Err(StoreError::Write(failure)) => Err(failure),
        }
    }

    fn discard(&mut self) {
        if let Some(db) = self.db.take() {
            self.loader.delete_now(TRIAL_KEY, db);
        }
    }
}

impl Drop for Trial<'_, '_> {
    /// The pass can fail in the middle of a collection.
    fn drop(&mut self) {
        self.discard();
    }
}

impl Visitor for Trial<'_, '_> {
    fn file(&mut self) {
        self.loader.file();
    }

    fn database(&mut self, number: u64) {
        self.loader.database(number);
    }

    fn key(&mut self, key: &Key<'_>) -> Result<(), Failure> {
        self.try_part(key.name, key.part, || decode(&key.value).map(|(object, _)| object))
    }

    fn json_key(&mut self, key: JsonKey) -> Result<(), Failure> {
        self.database(key.db);
        self.try_part(&key.name, key.part, || Ok(key.object))
    }

    fn json_queue(&mut self, _: JsonQueue) -> Result<(), Failure> {
        Ok(())
    }

    fn command(&mut self, _: Args<'_>) -> Result<(), Failure> {
        Ok(())
    }

    fn is_in_transaction(&self) -> bool {
        false
    }
}
