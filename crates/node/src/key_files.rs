//! The [key files](keyspace::key_file) in a data directory: their names, and how they are written, merged, copied and removed.
//!
//! Invariants:
//! - A key file and its name are durable before a root that lists it is renamed into place.
//! - It is removed only when no root that could survive a power loss lists it, and no copy needs it.
//! - No name is used twice, so a backup can share a file with an earlier one.

use crate::checkpointer::CheckpointError;
use crate::cluster::Cluster;
use crate::node::Node;
use crate::open::{CHECKPOINT_DIR, OpenError, into_open_error};
use base::PartitionId;
use env::{Disk, File, ReadMode};
use keyspace::key_file::{FileError, KeyFile, KeyFiles, Merge, Writer};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

/// The path of a key file.
pub fn key_file_path(partition: PartitionId, id: u64) -> String {
    format!("{CHECKPOINT_DIR}/{:04}.{id:016x}.keys", partition.0)
}

/// The partition of the key file with this path, which may begin with the directory of a replica. `None` for any other file.
pub fn partition_of_key_file(path: &str) -> Option<PartitionId> {
    let (partition, _) = path.rsplit('/').next()?.strip_suffix(".keys")?.split_once('.')?;
    partition.parse().ok().map(PartitionId)
}

/// Whether this is the path of a key file, which never changes.
pub fn is_key_file(path: &str) -> bool {
    partition_of_key_file(path).is_some()
}

pub(crate) fn unreadable(partition: PartitionId, error: FileError) -> OpenError {
    into_open_error(error.cause, &key_file_path(partition, error.id))
}

/// A key file that is not removed while this value exists. A copy needs hundreds of them, so each is open only during a read.
struct PinnedFile {
    disk: Arc<dyn Disk>,
    path: String,
}

impl File for PinnedFile {
    fn read_at(&self, offset: u64, buf: &mut [u8], mode: ReadMode) -> io::Result<usize> {
        self.disk.open(&self.path)?.read_at(offset, buf, mode)
    }

    fn size_bytes(&self) -> io::Result<u64> {
        self.disk.open(&self.path)?.size_bytes()
    }

    fn write_at(&self, _offset: u64, _bytes: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn allocate(&self, _bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn truncate(&self, _bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }
}

/// The key files that copies need.
#[derive(Default)]
pub(crate) struct Pins {
    files: Mutex<Vec<Weak<PinnedFile>>>,
    /// Whether a file is kept only for a copy.
    has_unlisted: AtomicBool,
}

impl Pins {
    fn paths(&self) -> BTreeSet<String> {
        let mut files = self.files.lock();
        files.retain(|file| 0 < file.strong_count());
        files.iter().filter_map(|file| Some(file.upgrade()?.path.clone())).collect()
    }
}

impl Node {
    /// The key files of a partition's installed checkpoint.
    pub(crate) fn key_files_of(&self, id: PartitionId) -> KeyFiles {
        self.checkpoints.key_files.lock()[id.index()].clone()
    }

    /// The same files with their paths and sizes. They stay readable after a later checkpoint has given them up.
    pub(crate) fn pin_key_files(&self, id: PartitionId) -> Vec<(String, u64, Arc<dyn File>)> {
        let (key_files, mut pins) = (self.key_files_of(id), self.checkpoints.pins.files.lock());
        pins.retain(|file| 0 < file.strong_count());
        let pin = |listed: &KeyFile| -> (String, u64, Arc<dyn File>) {
            let file = Arc::new(PinnedFile { disk: Arc::clone(&self.disk), path: key_file_path(id, listed.id) });
            pins.push(Arc::downgrade(&file));
            (file.path.clone(), listed.bytes, file)
        };
        key_files.files.iter().map(pin).collect()
    }

    /// Reads these key files. If one is damaged, the next checkpoint of the partition does without them. Returns whether all are
    /// intact.
    pub(crate) fn verify_key_files(&self, id: PartitionId, key_files: &KeyFiles) -> bool {
        key_files.files.iter().all(|listed| {
            let path = key_file_path(id, listed.id);
            let file: Arc<dyn File> = Arc::new(PinnedFile { disk: Arc::clone(&self.disk), path: path.clone() });
            self.damage_of_checkpoint(&path, &file).is_none()
        })
    }

    /// Creates a key file with what `fill` adds, and syncs it.
    pub(crate) fn write_key_file(
        &self,
        partition: PartitionId,
        fill: impl FnOnce(&mut Writer) -> Result<(), CheckpointError>,
    ) -> Result<KeyFile, CheckpointError> {
        let (id, path, file) = loop {
            let id = self.random();
            let path = key_file_path(partition, id);
            match self.disk.create_new(&path) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                created => break (id, path, created?),
            }
        };
        let mut writer = Writer::new(Arc::clone(&file), id);
        fill(&mut writer)?;
        let written = writer.finish()?;
        file.sync_data().map_err(|error| self.sync_failed(&path, error))?;
        Ok(written)
    }

    /// Replaces the files of a new checkpoint from the index `first` on by one.
    pub(crate) fn merge_key_files(
        &self,
        id: PartitionId,
        key_files: &mut KeyFiles,
        first: usize,
    ) -> Result<(), CheckpointError> {
        let merged = key_files.files.split_off(first);
        let failed = |error| CheckpointError::Io(io::Error::other(unreadable(id, error)));
        let open = |file| self.disk.open(&key_file_path(id, file));
        let file = self.write_key_file(id, |writer| {
            let mut merge = Merge::new(key_files.seed, &merged, &open).map_err(failed)?;
            while let Some(entry) = merge.next_entry().map_err(failed)? {
                // A marker is needed only while an older file may have its key.
                if !entry.is_marker || 0 < first {
                    writer.add(entry.bytes)?;
                }
            }
            Ok(())
        })?;
        key_files.files.extend(Some(file).filter(|file| file.dbs != 0));
        let installed = self.key_files_of(id).files;
        for file in merged.iter().filter(|file| installed.iter().all(|listed| listed.id != file.id)) {
            self.disk.remove(&key_file_path(id, file.id))?;
        }
        Ok(())
    }

    /// Removes the key files that were kept for copies, once these have ended.
    pub(crate) fn key_files_turn(&self) {
        let pins = &self.checkpoints.pins;
        if pins.has_unlisted.load(Ordering::Relaxed) && pins.paths().is_empty() {
            let _state = self.cluster.as_ref().map(Cluster::lock_state);
            self.remove_unlisted_key_files();
        }
    }

    /// Removes the key files that no installed checkpoint lists. No checkpoint may be writing any, and a member's state must be locked.
    pub(crate) fn remove_unlisted_key_files(&self) {
        self.checkpoints.pins.has_unlisted.store(false, Ordering::Relaxed);
        // Otherwise the lists may be those of files that a snapshot has replaced.
        if self.has_keys()
            && self.is_loaded()
            && let Err(error) = self.remove_unlisted()
        {
            tracing::warn!(%error, "cannot remove the key files that are no longer needed");
        }
    }

    fn remove_unlisted(&self) -> Result<(), CheckpointError> {
        let _files = self.files_lock.lock();
        let paths_of = |id| self.key_files_of(id).files.into_iter().map(move |file| key_file_path(id, file.id));
        let listed: BTreeSet<String> = self.keyspace.ids().flat_map(paths_of).collect();
        let paths = self.disk.list(CHECKPOINT_DIR)?.into_iter().map(|name| format!("{CHECKPOINT_DIR}/{name}"));
        let pinned = self.checkpoints.pins.paths();
        let (kept, unneeded): (Vec<String>, Vec<String>) =
            paths.filter(|path| is_key_file(path) && !listed.contains(path)).partition(|path| pinned.contains(path));
        self.checkpoints.pins.has_unlisted.store(!kept.is_empty(), Ordering::Relaxed);
        // After a failed sync, nothing tells which roots are durable.
        if unneeded.is_empty() || self.journal.is_stopped() {
            return Ok(());
        }
        // A failed installation or a crash may have left a root whose new name is not durable.
        self.sync_checkpoint_dir()?;
        Ok(unneeded.iter().try_for_each(|path| self.disk.remove(path))?)
    }
}
