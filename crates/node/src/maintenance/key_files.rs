//! The [key files](keyspace::key_file) in a data directory: when they are merged, loaded, verified and removed.
//!
//! Invariants:
//! - A key file and its name are durable before a root that lists it is renamed into place.
//! - It is removed only when no root that could survive a power loss lists it, and no database or copy needs it.
//!
//! Deliberately not here: when keys leave memory (`cold_keys.rs`).

use crate::directory::open::unreadable;
use crate::node::Node;
use crate::node::member::Cluster;
use crate::state::checkpoints::CheckpointError;
use base::PartitionId;
use env::Clock;
use keyspace::key_file::{HeldFile, MergeError, Waste};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

pub use crate::directory::open::is_key_file;
pub use keyspace::key_file::{partition_of as partition_of_key_file, set_open_count_max};

/// The housekeeper merges and loads for about this long in one turn.
const TURN_TIME: Duration = Duration::from_millis(50);
/// The journal and the key files grow by less than this between two turns of the disk watch.
const UNWATCHED_BYTES_MAX: u64 = 256 << 20;
/// The pause after a merge has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(30);
/// The pause between two searches for dead bytes.
const SEARCH_PAUSE: Duration = Duration::from_secs(10);
/// A node whose key files take less does not search them, and so waits for no lock.
const SEARCHED_BYTES_MIN: u64 = 4 << 20;

fn into_io_error(error: MergeError) -> io::Error {
    match error {
        MergeError::Read(error) => io::Error::other(unreadable(error)),
        MergeError::Write(error) => error,
    }
}

/// The state of the key files of one replica.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeyFileStats {
    /// The files of the live state, and their size.
    pub file_count: u64,
    /// See `file_count`.
    pub bytes: u64,
    /// The size of those that wait for a merge.
    pub backlog_bytes: u64,
    /// The size of those of the largest database of a partition.
    pub largest_bytes: u64,
}

/// The housekeeper's state of key files.
#[derive(Default)]
pub(crate) struct KeyFileKeeper {
    /// The databases whose last merge has failed, and when it is retried.
    failed: BTreeMap<(PartitionId, u8), u64>,
    /// The database that is being loaded, and its cursor.
    loading: Option<(PartitionId, u8, u64)>,
    /// The databases that the running search for dead bytes has yet to visit, and when the next search begins.
    unsearched: Vec<(PartitionId, u8)>,
    search_ns: u64,
    /// The last estimate for each database, with the IDs of its files. So an idle node reads nothing.
    wastes: BTreeMap<(PartitionId, u8), (Vec<u64>, Waste)>,
}

impl KeyFileKeeper {
    /// Verifies, merges, loads and removes key files. Returns whether more work is left.
    pub(crate) fn turn(&mut self, node: &Node) -> bool {
        node.verify_suspect_key_files();
        let is_busy = node.keyspace.has_cold_keys() && node.is_loaded() && (self.merge(node) | self.load(node));
        let is_searching = node.is_loaded() && self.search(node);
        if node.key_store().has_unneeded() {
            let _state = node.cluster.as_ref().map(Cluster::lock_state);
            node.remove_unneeded_key_files();
        }
        is_busy || is_searching
    }

    /// Merges the databases with the most files first. It leaves out those for which the disk has no room.
    fn merge(&mut self, node: &Node) -> bool {
        let (begun, mut due, now_ns) = (Instant::now(), Vec::new(), node.clock.monotonic_ns());
        self.failed.retain(|_, retry_ns| now_ns < *retry_ns);
        for id in node.keyspace.held_ids() {
            let partition = node.keyspace.lock(id);
            let may_merge = |db: &u8| partition.db(*db).has_cold_keys() && !self.failed.contains_key(&(id, *db));
            let merge = |db: u8| Some((partition.db(db).key_files()?.len(), id, db, partition.merged_bytes(db)?));
            due.extend(partition.used_dbs().filter(may_merge).filter_map(merge));
        }
        due.sort_unstable();
        let mut has_merged = false;
        while let Some((_, id, db, bytes)) = due.pop().filter(|_| !has_merged || begun.elapsed() < TURN_TIME) {
            if node.disk.free_bytes().is_ok_and(|free_bytes| free_bytes < bytes) {
                continue;
            }
            match node.merge_key_files(id, db) {
                Ok(is_done) => has_merged |= is_done,
                Err(error) => {
                    tracing::warn!(%error, "cannot merge key files; will retry");
                    self.failed.insert((id, db), now_ns + RETRY_PAUSE.as_nanos() as u64);
                    break;
                }
            }
        }
        has_merged
    }

    /// Continues the search for databases whose files have too many dead bytes, and merges these. Returns whether any are left to visit.
    fn search(&mut self, node: &Node) -> bool {
        let begun = Instant::now();
        if self.unsearched.is_empty() {
            if node.clock.monotonic_ns() < self.search_ns || node.listed_key_bytes() < SEARCHED_BYTES_MIN {
                return false;
            }
            self.failed.retain(|_, retry_ns| node.clock.monotonic_ns() < *retry_ns);
            self.unsearched = node.dbs_with_several_files();
            self.unsearched.retain(|db| !self.failed.contains_key(db));
        }
        while begun.elapsed() < TURN_TIME
            && let Some((id, db)) = self.unsearched.pop()
        {
            let is_excessive = |waste: &Waste| node.keyspace.lock(id).is_wasteful(db, *waste);
            if let Some(waste) = self.waste_of(node, id, db).filter(is_excessive)
                && let Err(error) = node.merge_all_key_files(id, db, waste)
            {
                tracing::warn!(%error, "cannot merge key files; will retry");
                self.failed.insert((id, db), node.clock.monotonic_ns() + RETRY_PAUSE.as_nanos() as u64);
            }
        }
        self.search_ns = node.clock.monotonic_ns() + SEARCH_PAUSE.as_nanos() as u64;
        !self.unsearched.is_empty()
    }

    /// The estimate for a database whose files can be merged.
    fn waste_of(&mut self, node: &Node, id: PartitionId, db: u8) -> Option<Waste> {
        let files = Arc::clone(node.keyspace.lock(id).mergeable_files(db)?);
        let file_ids: Vec<u64> = files.iter().map(|file| file.held.listed.id).collect();
        let known = self.wastes.get(&(id, db)).filter(|(known_ids, _)| *known_ids == file_ids);
        // After an error, the file is a suspect.
        let waste = known.map(|(_, waste)| *waste).or_else(|| Waste::of(&files).ok())?;
        self.wastes.insert((id, db), (file_ids, waste));
        Some(waste)
    }

    /// Loads cold keys while all of them fit.
    fn load(&mut self, node: &Node) -> bool {
        let begun = Instant::now();
        while node.has_room_for_cold_keys() {
            let Some((id, db, cursor)) = self.loading.take().or_else(|| node.next_cold_db()) else { break };
            // After an error, the file is a suspect.
            let Ok(next) = node.keyspace.load_keys(id, db, cursor) else { break };
            self.loading = (next != 0).then_some((id, db, next));
            if TURN_TIME <= begun.elapsed() {
                return true;
            }
        }
        false
    }
}

impl Node {
    /// Does what the housekeeper would do for the key files, until nothing is left.
    pub fn maintain_key_files(&self) {
        let mut keeper = KeyFileKeeper::default();
        while keeper.turn(self) {}
    }

    /// Counts the key files. Cost: locks each partition.
    pub fn key_file_stats(&self) -> KeyFileStats {
        let mut stats = KeyFileStats::default();
        for id in self.keyspace.held_ids() {
            let partition = self.keyspace.lock(id);
            for (db, files) in partition.used_dbs().filter_map(|db| Some((db, partition.db(db).key_files()?))) {
                stats.file_count += files.len() as u64;
                let bytes = files.iter().map(|file| file.held.listed.bytes).sum();
                (stats.bytes, stats.largest_bytes) = (stats.bytes + bytes, stats.largest_bytes.max(bytes));
                stats.backlog_bytes += partition.merge_backlog_bytes(db);
            }
        }
        stats
    }

    /// By how much the free space of the disk falls short of what the key files need to shrink: a checkpoint writes the markers of
    /// deleted keys, and a merge rewrites a whole database of a partition. It is 0 while all keys fit in memory.
    pub(crate) fn lacking_disk_bytes(&self) -> u64 {
        let sizes = self.keyspace.accounted();
        if sizes.cold_count == 0 || self.has_room_for_cold_keys() {
            return 0;
        }
        let stats = self.key_file_stats();
        let changed_bytes = (stats.bytes / 4).min(sizes.used_bytes as u64 / 2 + UNWATCHED_BYTES_MAX);
        (stats.largest_bytes + changed_bytes).saturating_sub(self.disk.free_bytes().unwrap_or(u64::MAX))
    }

    /// A database with cold keys whose files are intact, and the first cursor.
    fn next_cold_db(&self) -> Option<(PartitionId, u8, u64)> {
        self.keyspace.held_ids().find_map(|id| {
            let partition = self.keyspace.lock(id);
            let is_intact = |db: &u8| {
                partition.db(*db).key_files().is_some_and(|files| !files.iter().any(|file| file.held.is_suspect()))
            };
            partition.used_dbs().filter(|db| partition.db(*db).has_cold_keys()).find(is_intact).map(|db| (id, db, 0))
        })
    }

    /// The key files of a partition's installed checkpoint. They stay readable after a later checkpoint has given them up.
    pub(crate) fn key_files_of(&self, id: PartitionId) -> Vec<Arc<HeldFile>> {
        self.checkpoints.key_files.lock()[id.index()].clone()
    }

    /// Reads these key files, and returns whether all are intact.
    pub(crate) fn verify_key_files(&self, files: &[Arc<HeldFile>]) -> bool {
        files.iter().filter(|file| self.damage_of_checkpoint(&file.path(), &***file).is_some()).count() == 0
    }

    fn verify_suspect_key_files(&self) {
        for path in self.key_store().take_suspects() {
            match self.disk.open(&path).map_err(keyspace::key_file::Cause::Io) {
                Ok(file) => _ = self.verify_checkpoint(&path, &file),
                Err(cause) if cause.is_damage() => {
                    self.report_damaged_key_file(&path, &format!("cannot open {path}: {cause}"));
                }
                Err(_) => {}
            }
        }
    }

    /// Logs the damage of a key file. If no key of its database is cold, the next checkpoint does without the file.
    pub(crate) fn report_damaged_key_file(&self, path: &str, damage: &str) {
        self.counters.damaged.fetch_add(1, Ordering::Relaxed);
        let database = self.database_of_key_file(path);
        self.key_store().note_damage(path, damage, matches!(database, Some((_, _, true))));
        match database {
            Some((_, _, true)) => tracing::error!("{damage}; the keys in that part of the file cannot be read"),
            found => {
                tracing::error!("{damage}; writing a new checkpoint");
                found.inspect(|(id, db, _)| self.keyspace.lock(*id).db_mut(*db).forget_changes());
            }
        }
    }

    /// The database that has this file, and whether it has cold keys.
    fn database_of_key_file(&self, path: &str) -> Option<(PartitionId, u8, bool)> {
        let id = partition_of_key_file(path)?;
        let partition = self.keyspace.lock(id);
        let has_it = |db: &u8| {
            partition.db(*db).key_files().is_some_and(|files| files.iter().any(|file| file.held.path() == path))
        };
        partition.used_dbs().find(has_it).map(|db| (id, db, partition.db(db).has_cold_keys()))
    }

    /// Does the next merge that is due in a database. Returns whether it did.
    pub(crate) fn merge_key_files(&self, id: PartitionId, db: u8) -> io::Result<bool> {
        self.keyspace.merge_key_files(id, db, &|| self.is_stopping()).map_err(into_io_error)
    }

    /// The databases whose key files can have dead entries.
    pub(crate) fn dbs_with_several_files(&self) -> Vec<(PartitionId, u8)> {
        let mut dbs = Vec::new();
        for id in self.keyspace.held_ids() {
            let partition = self.keyspace.lock(id);
            let has_several = |db: &u8| partition.db(*db).key_files().is_some_and(|files| 1 < files.len());
            dbs.extend(partition.used_dbs().filter(has_several).map(|db| (id, db)));
        }
        dbs
    }

    /// Merges all files of a database, if the disk has room for the estimated result and a quarter more. Returns whether it did.
    pub(crate) fn merge_all_key_files(&self, id: PartitionId, db: u8, waste: Waste) -> io::Result<bool> {
        if self.disk.free_bytes().is_ok_and(|free_bytes| free_bytes < waste.live_bytes + waste.live_bytes / 4) {
            return Ok(false);
        }
        self.keyspace.merge_all_key_files(id, db, &|| self.is_stopping()).map_err(into_io_error)
    }

    /// Removes the key files that nothing needs. No checkpoint may be being installed, and a member's state must be locked.
    pub(crate) fn remove_unneeded_key_files(&self) {
        // Otherwise the names may be those of files that a snapshot has replaced.
        if self.has_keys()
            && self.is_loaded()
            && let Err(error) = self.remove_unneeded()
        {
            tracing::warn!(%error, "cannot remove the key files that are no longer needed");
        }
    }

    fn remove_unneeded(&self) -> Result<(), CheckpointError> {
        let _files = self.files_lock.lock();
        let unneeded = self.key_store().unneeded()?;
        // After a failed sync, nothing tells which roots are durable.
        if unneeded.is_empty() || self.journal.is_stopped() {
            return Ok(());
        }
        // A failed installation or a crash may have left a root whose new name is not durable.
        self.sync_checkpoint_dir()?;
        let remove = |path: &String| match self.disk.remove(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        };
        Ok(unneeded.iter().try_for_each(remove)?)
    }
}
