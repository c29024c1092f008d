//! Stores the rows of the catalog, such as users: strings in the physical database [`CATALOG_DB`] of one partition.
//!
//! Deliberately not here: what the rows mean (`commands::catalog`).
//!
//! Invariant: [`CATALOG_DB`] holds strings only, and none of them expires.

use crate::partition::Partition;
use crate::tx::Tx;
use crate::tx::library::read_string;
use journal::Journal;
use std::collections::BTreeMap;
use values::databases::CATALOG_DB;
use values::effect;
use values::error::ReadError;

/// The value of one row. `partition` is [`CATALOG_PARTITION`](crate::CATALOG_PARTITION).
///
/// # Errors
/// The value is spilled, and the journal cannot be read.
pub fn row(partition: &Partition, journal: &Journal, name: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
    let read = |place| read_string(journal, CATALOG_DB, &partition.index(CATALOG_DB).entry(place));
    partition.find(CATALOG_DB, name).map(read).transpose()
}

/// The rows whose names are wanted.
///
/// # Errors
/// As [`row`].
pub fn rows(
    partition: &Partition,
    journal: &Journal,
    is_wanted: impl Fn(&[u8]) -> bool,
) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, ReadError> {
    let mut found = Vec::new();
    partition.index(CATALOG_DB).each(|entry| {
        if is_wanted(entry.key()) {
            found.push(read_string(journal, CATALOG_DB, &entry).map(|value| (entry.key().to_vec(), value)));
        }
    });
    found.into_iter().collect()
}

impl Tx<'_> {
    /// The partition of the catalog.
    ///
    /// # Panics
    /// If [`CATALOG_PARTITION`](crate::CATALOG_PARTITION) is not locked. The same applies to the function below.
    pub fn catalog_partition(&self) -> &Partition {
        self.library_partition()
    }

    /// Sets a row of the catalog, or removes one that exists.
    pub fn set_catalog_row(&mut self, name: &[u8], value: Option<&[u8]>) {
        self.change_library(|out| match value {
            Some(value) => effect::put_string(out, CATALOG_DB, name, None, value),
            None => effect::put_delete(out, CATALOG_DB, name),
        });
    }
}
