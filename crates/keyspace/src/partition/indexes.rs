//! The definitions of the search indexes, and how a partition follows them.
//!
//! A definition is a row in [`LIBRARY_DB`], so it goes wherever a function library goes. No library's name begins with a zero byte.
//!
//! ```text
//! 0x00 'i' db:u8 name   ─► the stored definition         db is physical, so SWAPDB moves an index with its keys
//! 0x00 'a' db:u8 alias  ─► the name of its index
//! ```
//! Nothing tells the partitions of a change. A search, and the node's timer, compare them with the rows.
//!
//! Deliberately not here: the contents of an index (`database/indexes.rs`).

use super::{Garbage, Partition};
use crate::database::{Definitions, IndexState};
use base::{DB_COUNT, TimeMs};
use search::Definition;
use std::sync::Arc;
use values::databases::LIBRARY_DB;

/// What a row about search indexes has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum IndexRow {
    /// The definition of an index.
    Definition = b'i',
    /// The name of the index that has an alias.
    Alias = b'a',
}

impl IndexRow {
    /// The name of a row for physical database `db`.
    pub(crate) fn name(self, db: u8, name: &[u8]) -> Vec<u8> {
        [&[0, self as u8, db], name].concat()
    }
}

/// Whether a name in [`LIBRARY_DB`] is that of an [`IndexRow`].
pub fn is_index_row(name: &[u8]) -> bool {
    name.first() == Some(&0)
}

impl Partition {
    /// One bit for each physical database that has a definition. This must be the partition of the libraries.
    pub fn defined_dbs(&self) -> u16 {
        let mut dbs = 0;
        self.index(LIBRARY_DB).each(|entry| {
            if let [0, b'i', db, ..] = *entry.key() {
                dbs |= 1u16.checked_shl(db.into()).unwrap_or(0);
            }
        });
        dbs
    }

    /// Gives a physical database a part for each definition, and no others.
    #[inline]
    pub fn follow_definitions(&mut self, db: u8, definitions: &Definitions) {
        self.indexed_dbs |= u16::from(!definitions.is_empty()) << db;
        self.used_dbs |= u64::from(self.indexed_dbs);
        let dropped = self.db_mut(db).follow(definitions);
        self.garbage.extend(dropped.into_iter().map(|index| Garbage::Index(Box::new(index))));
    }

    /// Empties a part of an index, and gives it a state.
    pub fn reset_index(&mut self, db: u8, definition: &Arc<Definition>, state: IndexState) {
        let dropped = self.db_mut(db).reset_index(definition, state);
        self.garbage.extend(dropped.map(|index| Garbage::Index(Box::new(index))));
    }

    /// Indexes the keys that a batch has written. Without an index, this is one branch.
    #[inline(always)]
    pub(crate) fn index_batch(&mut self, time: TimeMs) {
        if self.indexed_dbs != 0 {
            self.index_notes(time);
        }
    }

    #[inline(never)]
    fn index_notes(&mut self, time: TimeMs) {
        let dbs = self.indexed_dbs;
        for db in
            (dbs.trailing_zeros() as u8..(DB_COUNT as u32 - dbs.leading_zeros()) as u8).filter(|db| dbs >> db & 1 == 1)
        {
            self.db_mut(db).index_notes(time);
        }
    }

    /// Whether its keys are complete, so that indexes can be built from them.
    pub fn can_be_indexed(&self) -> bool {
        !self.is_reloading && !self.is_partial
    }
}
