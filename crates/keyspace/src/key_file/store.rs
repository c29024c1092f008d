//! The key files of one directory: their names, and which ones are needed.
//!
//! A file is needed while a database, a root, a copy or a writer has its name. The node removes the others.
//!
//! Invariant: no name is used twice, so a backup can share a file with an earlier one.

use super::OnDamage;
use super::error::{Cause, FileError};
use base::{PartitionId, TimeMs};
use env::{Disk, File, ReadMode};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The directory of the checkpoints.
pub const DIR: &str = "checkpoints";

/// The path of a key file.
pub fn path(partition: PartitionId, id: u64) -> String {
    format!("{DIR}/{:04}.{id:016x}.keys", partition.0)
}

/// The partition of the key file with this path, which may begin with the directory of a replica. `None` for any other file.
pub fn partition_of(path: &str) -> Option<PartitionId> {
    let (partition, _) = path.rsplit('/').next()?.strip_suffix(".keys")?.split_once('.')?;
    partition.parse().ok().map(PartitionId)
}

/// What a root knows about one key file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listed {
    /// A random number, which is also in its name and its checksums.
    pub id: u64,
    /// Its size.
    pub bytes: u64,
    /// Its entries and markers.
    pub entry_count: u64,
    pub(super) index_offset: u64,
    /// Its earliest deadline.
    pub(super) due: TimeMs,
}

/// What has happened to the key files since the start.
#[derive(Debug, Default)]
pub struct Counters {
    /// Keys that have left memory.
    pub evicted: AtomicU64,
    /// Cold keys that a lookup has read.
    pub loaded: AtomicU64,
    /// Blocks that lookups have read.
    pub block_reads: AtomicU64,
    /// Keys that a salvage has dropped.
    pub discarded: AtomicU64,
    /// Bytes written, also by merges.
    pub written_bytes: AtomicU64,
    /// The size of the files that merges have replaced, and that stay until the next checkpoint.
    pub replaced_bytes: AtomicU64,
}

/// The key files of one directory.
pub struct KeyStore {
    disk: Arc<dyn Disk>,
    /// The ID of the last new file. The first one is random.
    last_id: AtomicU64,
    /// How often each name is held.
    names: Mutex<BTreeMap<(PartitionId, u64), usize>>,
    has_unneeded: AtomicBool,
    /// The paths of the unneeded files that no root has ever listed.
    dropped: Mutex<Vec<String>>,
    is_enabled: AtomicBool,
    /// The needed files in which a read has failed, by their paths. Each has its damage, once that is confirmed.
    damage: Mutex<BTreeMap<String, Option<Confirmed>>>,
    /// What loading a checkpoint does about damage.
    pub on_damage: Mutex<OnDamage>,
    writebacks: Box<[Mutex<()>]>,
    /// The counters.
    pub counters: Counters,
}

/// The damage of a key file.
struct Confirmed {
    description: String,
    /// Whether cold keys depend on the file.
    is_lost: bool,
}

/// Keeps a file from being removed.
pub(super) struct Name {
    pub store: Arc<KeyStore>,
    pub partition: PartitionId,
    pub id: u64,
}

/// A key file that is not removed while this value exists. As a [`File`], it is open only during a read.
pub struct HeldFile {
    pub(super) name: Name,
    /// What a root knows about it.
    pub listed: Listed,
    pub(crate) is_synced: AtomicBool,
}

impl KeyStore {
    /// The store of a directory. `random` must differ between all processes that ever write to a copy of it.
    pub fn new(disk: Arc<dyn Disk>, partition_count: u16, random: u64) -> Arc<KeyStore> {
        Arc::new(KeyStore {
            disk,
            last_id: AtomicU64::new(random),
            names: Mutex::default(),
            has_unneeded: AtomicBool::new(false),
            dropped: Mutex::default(),
            is_enabled: AtomicBool::new(false),
            damage: Mutex::default(),
            on_damage: Mutex::default(),
            writebacks: (0..partition_count).map(|_| Mutex::default()).collect(),
            counters: Counters::default(),
        })
    }

    /// Allows files to be written to free memory. The directory must have the feature `key-files`.
    pub fn enable(&self) {
        self.is_enabled.store(true, Ordering::Release);
    }

    /// Whether [`KeyStore::enable`] was called.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Acquire)
    }

    /// Waits until no [writeback](crate::database::Writeback) runs in a partition, and keeps others from beginning. Take it before the
    /// partition's lock.
    pub fn lock_writebacks(&self, id: PartitionId) -> MutexGuard<'_, ()> {
        self.writebacks[id.index()].lock()
    }

    pub(crate) fn try_lock_writebacks(&self, id: PartitionId) -> Option<MutexGuard<'_, ()>> {
        self.writebacks[id.index()].try_lock()
    }

    pub(super) fn name(self: &Arc<Self>, partition: PartitionId, id: u64) -> Name {
        *self.names.lock().entry((partition, id)).or_default() += 1;
        Name { store: Arc::clone(self), partition, id }
    }

    /// Creates an empty file. Its name is held before it exists.
    pub(super) fn create(self: &Arc<Self>, partition: PartitionId) -> io::Result<(Name, Arc<dyn File>)> {
        loop {
            let name = self.name(partition, self.last_id.fetch_add(0x9E37_79B9_7F4A_7C15, Ordering::Relaxed));
            match self.disk.create_new(&name.path()) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                created => return Ok((name, created?)),
            }
        }
    }

    /// Whether a file may have become unneeded since the last [`KeyStore::unneeded`].
    pub fn has_unneeded(&self) -> bool {
        self.has_unneeded.load(Ordering::Acquire)
    }

    /// The paths of the key files whose names are not held.
    ///
    /// # Errors
    /// The directory cannot be listed.
    pub fn unneeded(&self) -> io::Result<Vec<String>> {
        self.has_unneeded.store(false, Ordering::Release);
        self.remove_unlisted();
        let paths = self.disk.list(DIR)?.into_iter().map(|name| format!("{DIR}/{name}"));
        let held: BTreeSet<String> = self.names.lock().keys().map(|(partition, id)| path(*partition, *id)).collect();
        Ok(paths.filter(|path| partition_of(path).is_some() && !held.contains(path)).collect())
    }

    /// Removes the unneeded files that no root has ever listed. That is safe at any time, also during a replay.
    pub(crate) fn remove_unlisted(&self) {
        // One that stays is among the unneeded ones.
        let paths = std::mem::take(&mut *self.dropped.lock());
        for path in &paths {
            _ = self.disk.remove(path);
        }
    }

    /// The paths of the files in which a read has failed since the last call. The caller verifies them.
    pub fn take_suspects(&self) -> Vec<String> {
        self.damage.lock().extract_if(.., |_, damage| damage.is_none()).map(|(path, _)| path).collect()
    }

    /// Notes the damage of a file, until it is no longer needed. It `is_lost` if cold keys depend on it.
    pub fn note_damage(&self, damaged: &str, description: &str, is_lost: bool) {
        let names = self.names.lock();
        if names.keys().any(|(partition, id)| path(*partition, *id) == damaged) {
            self.damage
                .lock()
                .insert(damaged.to_owned(), Some(Confirmed { description: description.to_owned(), is_lost }));
        }
    }

    /// Describes the damage of the lost files.
    pub fn lost(&self) -> Vec<String> {
        let damage = self.damage.lock();
        damage.values().flatten().filter(|damage| damage.is_lost).map(|damage| damage.description.clone()).collect()
    }
}

impl Name {
    pub fn path(&self) -> String {
        path(self.partition, self.id)
    }

    pub fn hold(self, listed: Listed, is_synced: bool) -> Arc<HeldFile> {
        Arc::new(HeldFile { name: self, listed, is_synced: AtomicBool::new(is_synced) })
    }
}

impl Drop for Name {
    fn drop(&mut self) {
        let (mut names, name) = (self.store.names.lock(), (self.partition, self.id));
        let count = names.get_mut(&name).expect("it was counted");
        *count -= 1;
        if *count == 0 {
            names.remove(&name);
            self.store.damage.lock().remove(&self.path());
            self.store.has_unneeded.store(true, Ordering::Release);
        }
    }
}

impl Drop for HeldFile {
    fn drop(&mut self) {
        if !*self.is_synced.get_mut() {
            self.name.store.dropped.lock().push(self.path());
        }
    }
}

impl HeldFile {
    /// Its path.
    pub fn path(&self) -> String {
        self.name.path()
    }

    /// Whether a read has failed in it.
    pub fn is_suspect(&self) -> bool {
        let damage = self.name.store.damage.lock();
        !damage.is_empty() && damage.contains_key(&self.path())
    }

    pub(super) fn open(&self) -> io::Result<Arc<dyn File>> {
        self.name.store.disk.open(&self.path())
    }

    /// Makes its content durable, unless it is. The outer error says that the sync was not attempted.
    ///
    /// # Errors
    /// As [`Disk::open`], and as [`File::sync_data`].
    pub fn sync(&self) -> io::Result<io::Result<()>> {
        if self.is_synced.load(Ordering::Acquire) {
            return Ok(Ok(()));
        }
        Ok(self.open()?.sync_data().inspect(|()| self.is_synced.store(true, Ordering::Release)))
    }

    /// The error for a failed read. Unless it is temporary, the file becomes a suspect.
    pub fn failed(&self, cause: Cause) -> FileError {
        let cause = match cause {
            Cause::Io(error) if error.kind() == io::ErrorKind::NotFound => {
                super::error::damaged(0, "the file is missing")
            }
            cause => cause,
        };
        let error = FileError { path: self.path(), cause };
        if !error.is_temporary() {
            self.name.store.damage.lock().entry(self.path()).or_default();
        }
        error
    }
}

impl File for HeldFile {
    fn read_at(&self, offset: u64, buf: &mut [u8], mode: ReadMode) -> io::Result<usize> {
        self.open()?.read_at(offset, buf, mode)
    }

    fn size_bytes(&self) -> io::Result<u64> {
        self.open()?.size_bytes()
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
