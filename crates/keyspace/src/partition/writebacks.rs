//! Decides which databases of a partition get key files, and runs their writebacks (`database/writeback.rs`).

use super::Partition;
use crate::database::{Database, Mark, PieceLimits, Root, Writeback, WritebackHost};
use crate::key_file::FileList;
use base::TimeMs;
use values::databases::{CATALOG_DB, LIBRARY_DB, TRANSFERS_DB};

/// A database of a partition stays in the root while it takes less memory than this. With 64 partitions, a checkpoint then rewrites
/// less than 1 MiB of it.
pub const FILED_BYTES_MIN: usize = 12 << 10;
/// One key counts with at most this size for that limit, because the entry of a large value has only its position.
const KEY_BYTES_MAX: usize = 1 << 10;

impl Partition {
    /// Begins the writeback of a checkpoint. Returns `None` if all of `db` belongs in the root, as it does below `bytes_min`. Without that,
    /// only a database with cold keys keeps its files.
    pub fn begin_checkpoint_writeback(
        &mut self,
        db: u8,
        bytes_min: Option<usize>,
        pieces: PieceLimits,
        now: TimeMs,
    ) -> Option<Writeback> {
        let index = self.index(db);
        let has_cold_keys = self.db(db).has_cold_keys();
        let is_worth = |bytes_min: usize| {
            let is_large = bytes_min <= index.value_bytes().min(index.len() * KEY_BYTES_MAX);
            self.db(db).optional_key_files().is_some()
                || is_large && !matches!(db, LIBRARY_DB | CATALOG_DB | TRANSFERS_DB)
        };
        if !has_cold_keys && !bytes_min.is_some_and(is_worth) {
            self.db_mut(db).drop_key_files();
            return None;
        }
        let has_values = has_cold_keys && self.pager.writable_journal().is_some();
        Some(self.begin_writeback(db, pieces, now).for_checkpoint(has_values))
    }

    /// Begins a writeback that lets keys leave memory. Returns `None` unless the journal is open and has room.
    pub(crate) fn begin_eviction_writeback(&mut self, db: u8, pieces: PieceLimits, now: TimeMs) -> Option<Writeback> {
        self.pager.writable_journal().is_some().then(|| self.begin_writeback(db, pieces, now))
    }

    fn begin_writeback(&mut self, db: u8, pieces: PieceLimits, now: TimeMs) -> Writeback {
        let mark = Mark { version: self.version, start: self.pager.journal().content_end() };
        self.used_dbs |= 1 << db;
        Writeback::begin(&mut self.dbs[usize::from(db)], self.id, db, mark, pieces, now)
    }

    /// Collects the changes of some buckets. Call [`Writeback::write`] next, without the lock. Returns whether buckets are left.
    pub fn continue_writeback(&mut self, writeback: &mut Writeback, root: Option<&mut dyn Root>) -> bool {
        let db = writeback.db;
        let is_settling = &|key: &[u8]| !self.settling.is_empty() && self.settling.contains_key(&(db, key.to_vec()));
        let mut host = WritebackHost { pager: &self.pager, is_settling, root: root.map(|root| root as _) };
        writeback.step(&mut self.dbs[usize::from(db)], &mut host)
    }

    /// Ends a writeback. If it is complete, its database gets the file, and the result has the totals for a root.
    pub fn end_writeback(&mut self, writeback: Writeback, is_complete: bool) -> Option<FileList> {
        let database = self.db_mut(writeback.db);
        writeback.end(database, is_complete)
    }

    /// Stops writing values in pieces.
    pub fn forget_pieces(&mut self) {
        self.dbs.iter_mut().for_each(Database::forget_pieces);
    }
}
