//! Decides when the key files of a database are merged, and merges them without its lock.
//!
//! Four files of similar size are merged. All are merged when a quarter of their entries are dead, which also drops the markers. On a
//! full disk, far fewer dead entries are enough. The node also merges all files when that many of their bytes are dead.
//!
//! Deliberately not here: writing the new file (`key_file/merge.rs`).

use super::Keyspace;
use crate::key_file::{KeyFile, MergeError, Waste, due_merge, is_unfit, write_merged};
use crate::partition::Partition;
use base::PartitionId;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The files of a database may have one dead entry or marker for so many keys.
const DEAD_DIVISOR: u64 = 3;
const DEAD_DIVISOR_IF_FULL: u64 = 32;

impl Partition {
    /// Key files may have one dead entry or byte for so many live ones.
    fn dead_divisor(&self) -> u64 {
        let has_room = self.pager.writable_journal().is_some_and(|journal| !journal.is_full());
        if has_room { DEAD_DIVISOR } else { DEAD_DIVISOR_IF_FULL }
    }

    /// Whether `waste` justifies a merge of `db`. Without cold keys, that takes a third of the bytes, as
    /// [for entries](crate::database::Database::would_be_wasteful).
    pub fn is_wasteful(&self, db: u8, waste: Waste) -> bool {
        let divisor = if self.db(db).has_cold_keys() { self.dead_divisor() } else { 2 };
        waste.live_bytes / divisor < waste.dead_bytes
    }

    /// All files of `db`, if there are several, and none is being merged or is damaged.
    pub fn mergeable_files(&self, db: u8) -> Option<&Arc<[Arc<KeyFile>]>> {
        self.db(db).key_files().filter(|files| 1 < files.len() && !files.iter().any(is_unfit))
    }

    /// The files of `db` that should be merged next, and whether the oldest one is among them.
    fn due_merge(&self, db: u8) -> Option<(&[Arc<KeyFile>], bool)> {
        let files = self.db(db).key_files()?;
        // Without cold keys, the next checkpoint rewrites a wasteful database from memory.
        let key_count = if self.db(db).has_cold_keys() { self.db(db).entry_count() as u64 } else { u64::MAX / 2 };
        let dead_count_max = key_count / self.dead_divisor();
        due_merge(files, key_count + dead_count_max).map(|range| (&files[range.clone()], range.start == 0))
    }

    /// About the size of the file that the next merge of `db` writes, if one is due.
    pub fn merged_bytes(&self, db: u8) -> Option<u64> {
        let (files, _) = self.due_merge(db)?;
        let entry_count: u64 = files.iter().map(|file| file.held.listed.entry_count).sum();
        let entry_bytes =
            files.iter().map(|file| file.held.listed.bytes.div_ceil(file.held.listed.entry_count.max(1))).max()?;
        let live_bytes = entry_count.min(self.db(db).entry_count() as u64).saturating_mul(entry_bytes);
        Some(live_bytes.min(self.merge_backlog_bytes(db)))
    }

    /// The size of the files of `db` that wait for a merge.
    pub fn merge_backlog_bytes(&self, db: u8) -> u64 {
        self.due_merge(db).map_or(0, |(files, _)| files.iter().map(|file| file.held.listed.bytes).sum())
    }
}

impl Keyspace {
    /// Does the next merge that is due among the key files of a database, without its lock. Returns whether it did.
    ///
    /// # Errors
    /// See [`MergeError`].
    pub fn merge_key_files(&self, id: PartitionId, db: u8, must_stop: &dyn Fn() -> bool) -> Result<bool, MergeError> {
        self.merge_chosen(id, db, must_stop, |partition| partition.due_merge(db))
    }

    /// As [`Keyspace::merge_key_files`], for the [mergeable files](Partition::mergeable_files), whether that is due or not.
    ///
    /// # Errors
    /// See [`MergeError`].
    pub fn merge_all_key_files(
        &self,
        id: PartitionId,
        db: u8,
        must_stop: &dyn Fn() -> bool,
    ) -> Result<bool, MergeError> {
        self.merge_chosen(id, db, must_stop, |partition| partition.mergeable_files(db).map(|files| (&files[..], true)))
    }

    /// `choose` returns consecutive files, and whether the oldest one is among them.
    fn merge_chosen(
        &self,
        id: PartitionId,
        db: u8,
        must_stop: &dyn Fn() -> bool,
        choose: impl FnOnce(&Partition) -> Option<(&[Arc<KeyFile>], bool)>,
    ) -> Result<bool, MergeError> {
        let (files, has_oldest) = {
            let partition = self.lock(id);
            let Some((files, has_oldest)) = choose(&partition) else { return Ok(false) };
            for file in files {
                file.is_merging.store(true, Relaxed);
            }
            (files.to_vec(), has_oldest)
        };
        let merged = write_merged(&files, has_oldest, must_stop);
        let mut partition = self.lock(id);
        for file in &files {
            file.is_merging.store(false, Relaxed);
        }
        let is_replaced =
            merged?.continue_value().is_some_and(|merged| partition.db_mut(db).replace_key_files(&files, merged));
        for file in files.iter().filter(|file| is_replaced && file.held.is_synced.load(Relaxed)) {
            file.counters().replaced_bytes.fetch_add(file.held.listed.bytes, Relaxed);
        }
        drop(partition);
        Ok(is_replaced)
    }
}
