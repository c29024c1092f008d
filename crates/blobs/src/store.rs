//! The directories of blob files, and the moves between them. The crate's documentation has the rules.

use crate::blob_file::{BlobFile, ReadError};
use crate::held::Holds;
use crate::members::{ReplicationHook, Wanted};
use crate::placed::Placed;
use crate::space::{Reservation, Space};
use crate::writer::Writer;
use base::BlobFileId;
use env::{Disk, ReadMode};
use parking_lot::{Condvar, Mutex};
use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

pub(crate) const NEW_DIR: &str = "blobs/new";
pub(crate) const GONE_DIR: &str = "blobs/gone";
const BAD_DIR: &str = "blobs/bad";

pub(crate) fn new_path(id: BlobFileId) -> String {
    format!("{NEW_DIR}/{id}")
}

pub(crate) fn gone_path(id: BlobFileId) -> String {
    format!("{GONE_DIR}/{id}")
}

/// The directory of the blob files whose ids begin with this byte.
pub(crate) fn settled_dir(first: u8) -> String {
    format!("blobs/{first:02x}")
}

pub(crate) fn settled_path(id: BlobFileId) -> String {
    format!("{}/{id}", settled_dir(id.0[0]))
}

/// The paths to try for a blob file. It moves from `new` to its settled path to `gone`, so a search in this order
/// cannot miss it.
pub fn places(id: BlobFileId) -> [String; 4] {
    [settled_path(id), new_path(id), settled_path(id), gone_path(id)]
}

/// Blob files that gained a name, and blob files that lost it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// These have one now.
    pub kept: Vec<BlobFileId>,
    /// These have none any more.
    pub dropped: Vec<BlobFileId>,
}

/// All blob files of a data directory.
pub struct Store {
    pub(crate) disk: Arc<dyn Disk>,
    space: Space,
    pub(crate) state: Mutex<State>,
    /// Held while a file that has or had a name is looked up and moved.
    pub(crate) moves: Mutex<()>,
    /// Signalled when a wanted file arrives.
    pub(crate) arrived: Condvar,
    pub(crate) replication_hook: OnceLock<Arc<dyn ReplicationHook>>,
    /// Incremented when other members may remove this process's unnamed uploads ([`Store::end_era`]).
    pub(crate) era: AtomicU64,
    /// Deleted blob files are kept until they are archived.
    pub(crate) retains: AtomicBool,
    /// Number of damaged files that were quarantined.
    quarantined_count: AtomicU64,
    /// The number of files created in `new`; `synced_count` is how many of them the last sync of that directory
    /// covered. It is `None` after a failed sync: it is then unknown which entries are durable, and a later sync may
    /// falsely succeed.
    created_count: AtomicU64,
    synced_count: Mutex<Option<u64>>,
}

#[derive(Default)]
pub(crate) struct State {
    /// How many readers each blob file has.
    pub(crate) readers: BTreeMap<BlobFileId, u32>,
    /// Files in `gone`.
    pub(crate) gone: BTreeSet<BlobFileId>,
    /// Copies of the data directory that are in progress.
    pub(crate) holds: Holds,
    /// Blob files that this process uploads, which have no name yet, and those that it receives.
    pub(crate) uploads: BTreeSet<BlobFileId>,
    /// Blob files that another member uploads, which have no name yet. This member may receive them.
    pub(crate) reserved: BTreeSet<BlobFileId>,
    /// Directories that exist, and those whose names have changed since the last [`Store::sync_moves`].
    dirs: BTreeSet<String>,
    pub(crate) moved: BTreeSet<String>,
    /// Only a member of a cluster has this.
    pub(crate) wanted: Option<Wanted>,
    /// Only a placed member has this.
    pub(crate) placed: Option<Placed>,
}

impl Store {
    /// The store of this data directory. Does no I/O.
    pub fn new(disk: Arc<dyn Disk>) -> Arc<Store> {
        Arc::new(Store {
            disk,
            space: Space::default(),
            state: Mutex::default(),
            moves: Mutex::default(),
            arrived: Condvar::new(),
            replication_hook: OnceLock::new(),
            era: AtomicU64::new(0),
            retains: AtomicBool::new(false),
            quarantined_count: AtomicU64::new(0),
            created_count: AtomicU64::new(0),
            synced_count: Mutex::new(Some(0)),
        })
    }

    pub(crate) fn disk(&self) -> &dyn Disk {
        &*self.disk
    }

    pub(crate) fn space(&self) -> &Space {
        &self.space
    }

    /// Sets how many bytes of the disk uploads must leave free.
    pub fn set_spare_bytes(&self, bytes: u64) {
        self.space.spare_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Checks whether a blob file could be created.
    ///
    /// # Errors
    /// As [`Disk::probe`].
    pub fn probe(&self) -> io::Result<()> {
        // The first upload creates the directory.
        found(self.disk.probe(NEW_DIR)).map(drop)
    }

    /// Whether a sync of the directory of new files has failed. No upload succeeds after that. Does not wait.
    pub fn has_failed_sync(&self) -> bool {
        self.synced_count.try_lock().is_some_and(|count| count.is_none())
    }

    /// Begins a blob file. `bytes` is the length, if it is known.
    ///
    /// # Errors
    /// `StorageFull`: the disk has no room for that many bytes.
    pub fn begin(self: &Arc<Self>, id: BlobFileId, bytes: Option<u64>) -> io::Result<Writer> {
        self.begin_at(id, new_path(id), bytes)
    }

    pub(crate) fn begin_at(self: &Arc<Self>, id: BlobFileId, path: String, bytes: Option<u64>) -> io::Result<Writer> {
        // Register the upload before the file exists. Otherwise it could be removed as an orphan.
        if !self.state.lock().uploads.insert(id) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let begun = self.create(id, path, bytes);
        if begun.is_err() {
            self.state.lock().uploads.remove(&id);
        }
        begun
    }

    fn create(self: &Arc<Self>, id: BlobFileId, path: String, bytes: Option<u64>) -> io::Result<Writer> {
        let mut reservation = Reservation::default();
        self.space.reserve(self.disk(), &mut reservation, bytes.unwrap_or(0))?;
        // Deleting the file must not need a new directory, for which a full disk has no room.
        let created = self
            .ensure_dir(GONE_DIR)
            .and_then(|()| self.ensure_dir(NEW_DIR))
            .and_then(|()| self.disk.create_new(&path));
        match created {
            Ok(file) => {
                self.note_created();
                Ok(Writer::new(Arc::clone(self), id, path, file, reservation))
            }
            Err(error) => {
                self.space.release(&mut reservation);
                Err(error)
            }
        }
    }

    /// Creates the unnamed blob file `id` as a hard link to `source`. If the file system refuses the link, as ext4 does
    /// beyond 65,000 links to a file, this copies the bytes.
    ///
    /// # Durability
    /// As [`Writer::finish`].
    ///
    /// # Errors
    /// `Absent`: `source` does not exist. `StorageFull`: the bytes must be copied, and the disk has no room for them.
    pub fn copy(self: &Arc<Self>, source: BlobFileId, id: BlobFileId) -> Result<Unnamed, ReadError> {
        let mut waits = 0;
        let mut copied = loop {
            match self.link(source, id) {
                Err(ReadError::Absent(_)) if self.wait_for(source, &mut waits) => {}
                linked => break linked?,
            }
        };
        copied.is_own_upload = true;
        if let Some(replication_hook) = self.replication_hook.get() {
            let copying = replication_hook.begin(id, source, self.disk.open(&new_path(id))?);
            copying.written(copied.bytes, Some(copied.crc64));
            copying.settle()?;
        }
        Ok(copied)
    }

    pub(crate) fn link(self: &Arc<Self>, source: BlobFileId, id: BlobFileId) -> Result<Unnamed, ReadError> {
        let era = self.era();
        // As in [`Store::begin_at`].
        if !self.state.lock().uploads.insert(id) {
            return Err(io::Error::from(io::ErrorKind::AlreadyExists).into());
        }
        let mut linked: io::Result<()> = Ok(());
        for path in places(source) {
            linked = self.disk.link(&path, &new_path(id));
            if !is_absent(&linked) {
                break;
            }
        }
        if let Err(error) = linked {
            self.state.lock().uploads.remove(&id);
            return match error.kind() {
                io::ErrorKind::NotFound => Err(ReadError::Absent(source)),
                io::ErrorKind::AlreadyExists => Err(error.into()),
                _ => self.link_by_copying(source, id),
            };
        }
        self.note_created();
        // If the rest fails, this removes the link.
        let mut unnamed = Unnamed::new(Arc::clone(self), id, 0, 0, era);
        let copied = BlobFile::open(id, self.disk.open(&new_path(id))?)?;
        (unnamed.bytes, unnamed.crc64) = (copied.data_bytes(), copied.crc64());
        self.sync_new()?;
        Ok(unnamed)
    }

    /// Writes the copy like a received file: it is verified, no reader sees a part of it, and the caller replicates it.
    fn link_by_copying(self: &Arc<Self>, source: BlobFileId, id: BlobFileId) -> Result<Unnamed, ReadError> {
        let source = self.open_here(source)?;
        let (mut writer, mut block) = (self.receive(id, Some(source.data_bytes()))?, Vec::new());
        for index in 0..source.block_count() {
            if writer.must_flush() {
                writer.flush()?;
            }
            source.read_block(index, &mut block, ReadMode::Wait)?;
            assert_eq!(writer.take(&block), block.len(), "the buffer holds whole blocks");
        }
        Ok(writer.finish_received(source.crc64())?)
    }

    /// A stand-in for an unnamed blob file that only other members have. Dropping it removes no file.
    pub fn placeholder(self: &Arc<Self>, id: BlobFileId) -> Unnamed {
        self.state.lock().reserved.insert(id);
        let (store, era) = (Arc::clone(self), self.era());
        Unnamed {
            store,
            id,
            bytes: 0,
            crc64: 0,
            era,
            is_named: false,
            is_own_upload: false,
            is_placeholder: true,
            lease: None,
        }
    }

    /// As [`Store::placeholder`], on the leader, for a blob file that another member is about to upload. The blob file
    /// counts as an upload of this process: it is no orphan, and it is deleted everywhere if it gets no name.
    pub fn reserve(self: &Arc<Self>, id: BlobFileId) -> Unnamed {
        let mut blob_file = self.placeholder(id);
        blob_file.is_own_upload = true;
        blob_file
    }

    /// Counts a file that was created in `new`, or renamed there.
    pub(crate) fn note_created(&self) {
        self.created_count.fetch_add(1, Ordering::AcqRel);
    }

    pub(crate) fn ensure_dir(&self, dir: &str) -> io::Result<()> {
        if self.state.lock().dirs.contains(dir) {
            return Ok(());
        }
        self.disk.create_dir(dir)?;
        self.state.lock().dirs.insert(dir.to_owned());
        Ok(())
    }

    /// Makes the directory entries of all files created in `new` before this call durable. Concurrent callers share one
    /// sync.
    pub(crate) fn sync_new(&self) -> io::Result<()> {
        let needed = self.created_count.load(Ordering::Acquire);
        let mut synced = self.synced_count.lock();
        match *synced {
            None => Err(io::Error::other("a sync of its directory has failed before; start the server again")),
            Some(count) if needed <= count => Ok(()),
            Some(_) => {
                let covered = self.created_count.load(Ordering::Acquire);
                let done = self.disk.sync_dir(NEW_DIR);
                match &done {
                    Ok(()) => *synced = Some(covered),
                    // The directory could not be opened, so no sync was tried.
                    Err(error) if env::is_out_of_descriptors(error) => {}
                    Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied) => {
                    }
                    Err(_) => *synced = None,
                }
                done
            }
        }
    }

    /// Opens a blob file, wherever it is. On a member of a cluster, this waits for a blob file that is still being
    /// fetched.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn open(&self, id: BlobFileId) -> Result<BlobFile, ReadError> {
        let mut waits = 0;
        loop {
            match self.open_here(id) {
                Err(ReadError::Absent(_)) if self.wait_for(id, &mut waits) => {}
                opened => return opened,
            }
        }
    }

    /// As [`Store::open`], but never waits for another member.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn open_here(&self, id: BlobFileId) -> Result<BlobFile, ReadError> {
        for path in places(id) {
            match self.disk.open(&path) {
                Ok(file) => return BlobFile::open(id, file),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(ReadError::Absent(id))
    }

    /// Keeps these blob files readable until the result is dropped, even if they lose their name meanwhile. The caller
    /// must then check that they still have it.
    pub fn pin(self: &Arc<Self>, ids: Vec<BlobFileId>) -> Pins {
        let mut state = self.state.lock();
        for id in &ids {
            *state.readers.entry(*id).or_default() += 1;
        }
        drop(state);
        Pins { store: Arc::clone(self), ids }
    }

    /// Moves blob files to the directories that a durable change calls for. It is idempotent.
    ///
    /// # Durability
    /// None before [`Store::sync_moves`].
    ///
    /// # Errors
    /// A system call failed, and some blob files are where they were. Call it again.
    pub fn settle(&self, changes: &Changes) -> io::Result<()> {
        let _moves = self.moves.lock();
        for id in &changes.kept {
            self.state.lock().holds.note_moved(*id);
            if self.with_placed(|placed| placed.staged.remove(id)) == Some(true) {
                self.settle_dropped(*id)?;
            } else if !self.move_to_settled(*id)? {
                self.want(*id)?;
            }
        }
        if self.is_placed() {
            // A client of the leader may still be reading them from here.
            self.mark_obsolete(changes.dropped.iter().copied());
            return Ok(());
        }
        changes.dropped.iter().try_for_each(|id| self.settle_dropped(*id))
    }

    /// Moves a blob file out of `new`. Returns whether it was there.
    pub(crate) fn move_to_settled(&self, id: BlobFileId) -> io::Result<bool> {
        self.ensure_dir(&settled_dir(id.0[0]))?;
        let is_there = found(self.disk.rename(&new_path(id), &settled_path(id)))?;
        if is_there {
            self.state.lock().moved.extend([NEW_DIR.to_owned(), settled_dir(id.0[0])]);
            self.note_arrival(id)?;
        }
        Ok(is_there)
    }

    pub(crate) fn settle_dropped(&self, id: BlobFileId) -> io::Result<()> {
        self.ensure_dir(GONE_DIR)?;
        self.stop_wanting(id)?;
        for (dir, path) in [(NEW_DIR.to_owned(), new_path(id)), (settled_dir(id.0[0]), settled_path(id))] {
            if found(self.disk.rename(&path, &gone_path(id)))? {
                let mut state = self.state.lock();
                state.gone.insert(id);
                state.moved.extend([dir, GONE_DIR.to_owned()]);
            }
        }
        Ok(())
    }

    /// Removes files that have lost their name and have no readers. Removes none while a copy of the directory is in
    /// progress.
    ///
    /// # Errors
    /// A system call failed. Call it again.
    pub fn clean(&self) -> io::Result<()> {
        let unread: Vec<BlobFileId> = {
            let state = self.state.lock();
            if !state.holds.is_empty() {
                return Ok(());
            }
            state.gone.iter().filter(|id| !state.readers.contains_key(id)).copied().collect()
        };
        for id in unread {
            self.discard(id, &gone_path(id))?;
            self.state.lock().gone.remove(&id);
        }
        Ok(())
    }

    /// Makes all moves so far durable.
    ///
    /// # Errors
    /// As [`Disk::sync_dir`].
    pub fn sync_moves(&self) -> io::Result<()> {
        let dirs = std::mem::take(&mut self.state.lock().moved);
        let done = dirs.iter().try_for_each(|dir| self.disk.sync_dir(dir));
        if done.is_err() {
            self.state.lock().moved.extend(dirs);
        }
        done
    }

    /// Cleans up after the last run. `changes` are those of all replayed batches, which must be durable. If `knows_all`
    /// is false, some batches are lost. Then any file in `new` may have a name, so these files are kept.
    ///
    /// # Cost
    /// Lists `new` and `gone`, and looks for each dropped blob file. Independent of the number of blob files.
    ///
    /// # Errors
    /// A system call failed. Nothing with a name was removed.
    pub fn start(&self, changes: &Changes, knows_all: bool) -> io::Result<()> {
        let kept: BTreeSet<BlobFileId> = changes.kept.iter().copied().collect();
        let dropped: BTreeSet<BlobFileId> = changes.dropped.iter().copied().collect();
        self.read_retention()?;
        for id in self.ids_in(GONE_DIR)? {
            self.discard(id, &gone_path(id))?;
        }
        self.remove_parts()?;
        let has_name = |id: &BlobFileId| (kept.contains(id) || !knows_all) && !dropped.contains(id);
        let (named, nameless): (Vec<_>, Vec<_>) = self.ids_in(NEW_DIR)?.into_iter().partition(has_name);
        for id in nameless {
            self.discard(id, &new_path(id))?;
        }
        self.settle(&Changes { kept: named, dropped: dropped.into_iter().collect() })?;
        self.clean()
    }

    /// The blob files with a durable name whose ids begin with this byte.
    ///
    /// # Errors
    /// The directory cannot be listed.
    pub fn settled_ids(&self, first: u8) -> io::Result<Vec<BlobFileId>> {
        self.ids_in(&settled_dir(first))
    }

    /// Quarantines a damaged blob file in `blobs/bad`, where no read finds it. Returns its new path, or `None` if it is
    /// not a settled file. A cluster member fetches it again.
    ///
    /// # Errors
    /// A system call failed.
    pub fn quarantine(&self, id: BlobFileId) -> io::Result<Option<String>> {
        let _moves = self.moves.lock();
        if !self.is_settled(id)? {
            return Ok(None);
        }
        self.ensure_dir(BAD_DIR)?;
        self.want_again(id)?;
        let path = format!("{BAD_DIR}/{id}");
        self.disk.rename(&settled_path(id), &path)?;
        self.state.lock().moved.extend([settled_dir(id.0[0]), BAD_DIR.to_owned()]);
        self.quarantined_count.fetch_add(1, Ordering::Relaxed);
        Ok(Some(path))
    }

    /// The files in quarantine, including those of earlier runs.
    ///
    /// # Errors
    /// The directory cannot be listed.
    pub fn quarantined(&self) -> io::Result<Vec<BlobFileId>> {
        self.ids_in(BAD_DIR)
    }

    /// Opens a file in quarantine. `None` if another copy has replaced it.
    ///
    /// # Errors
    /// As [`Store::open_here`].
    pub fn open_quarantined(&self, id: BlobFileId) -> Result<Option<BlobFile>, ReadError> {
        if self.is_settled(id)? { Ok(None) } else { self.open_at(id, &format!("{BAD_DIR}/{id}")).map(Some) }
    }

    /// Undoes [`Store::quarantine`], unless another copy has replaced the file. Returns whether it has. The caller must have verified
    /// every block.
    ///
    /// # Errors
    /// A system call failed.
    pub fn reinstate(&self, id: BlobFileId) -> io::Result<bool> {
        let _moves = self.moves.lock();
        if self.is_settled(id)? || !found(self.disk.rename(&format!("{BAD_DIR}/{id}"), &settled_path(id)))? {
            return Ok(false);
        }
        self.state.lock().moved.extend([settled_dir(id.0[0]), BAD_DIR.to_owned()]);
        Ok(true)
    }

    /// Number of damaged files that were quarantined since startup.
    pub fn quarantined_count(&self) -> u64 {
        self.quarantined_count.load(Ordering::Relaxed)
    }

    /// Calls `each` with every settled blob file and its path.
    ///
    /// # Errors
    /// A directory cannot be listed.
    pub fn each_settled(&self, mut each: impl FnMut(BlobFileId, String)) -> io::Result<()> {
        for first in 0..=u8::MAX {
            self.ids_in(&settled_dir(first))?.into_iter().for_each(|id| each(id, settled_path(id)));
        }
        Ok(())
    }

    /// The blob files in a directory. Other files are left alone.
    pub(crate) fn ids_in(&self, dir: &str) -> io::Result<Vec<BlobFileId>> {
        match self.disk.list(dir) {
            Ok(names) => Ok(names.iter().filter_map(|name| BlobFileId::parse(name.as_bytes())).collect()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }
}

fn is_absent(done: &io::Result<()>) -> bool {
    matches!(done, Err(error) if error.kind() == io::ErrorKind::NotFound)
}

/// Whether the file that was to be moved or removed was there.
pub(crate) fn found(done: io::Result<()>) -> io::Result<bool> {
    match done {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Keeps blob files readable until it is dropped.
pub struct Pins {
    store: Arc<Store>,
    ids: Vec<BlobFileId>,
}

impl Drop for Pins {
    fn drop(&mut self) {
        let mut state = self.store.state.lock();
        for id in &self.ids {
            let count = state.readers.get_mut(id).expect("a pinned piece has readers");
            *count -= 1;
            if *count == 0 {
                state.readers.remove(id);
            }
        }
    }
}

/// A whole blob file that has no name yet. It is removed unless [`Unnamed::name`] is called.
pub struct Unnamed {
    store: Arc<Store>,
    id: BlobFileId,
    bytes: u64,
    crc64: u64,
    era: u64,
    is_named: bool,
    /// This node has sent it to other members, which must delete it if it gets no name.
    pub(crate) is_own_upload: bool,
    /// See [`Store::placeholder`].
    is_placeholder: bool,
    /// On a member that does not lead: keeps the leader's reservation of this blob file alive.
    pub lease: Option<Arc<dyn Any + Send + Sync>>,
}

impl Unnamed {
    pub(crate) fn new(store: Arc<Store>, id: BlobFileId, bytes: u64, crc64: u64, era: u64) -> Unnamed {
        store.state.lock().uploads.insert(id);
        Unnamed {
            store,
            id,
            bytes,
            crc64,
            era,
            is_named: false,
            is_own_upload: false,
            is_placeholder: false,
            lease: None,
        }
    }

    /// Sets the length and the CRC-64 of a placeholder.
    #[must_use]
    pub fn with_summary(mut self, bytes: u64, crc64: u64) -> Unnamed {
        (self.bytes, self.crc64) = (bytes, crc64);
        self
    }

    /// Transfers the responsibility for the file to the leader, which has reserved it. This member keeps its copy like
    /// a received one, unless it has only forwarded the upload.
    ///
    /// # Errors
    /// As [`Store::accept_received`].
    pub fn transfer_to_leader(mut self) -> io::Result<()> {
        // Otherwise, if this member later became the leader, it would delete a file that has a name by then.
        self.is_own_upload = false;
        let store = Arc::clone(&self.store);
        let is_staged = store.with_placed(|placed| placed.staged.contains(&self.id)) == Some(true);
        if self.is_placeholder || is_staged { Ok(()) } else { store.accept_received(self) }
    }

    /// Whether it may get a name. If not, the other members of the cluster may have removed it.
    pub fn is_current(&self) -> bool {
        self.era == self.store.era()
    }

    /// Its id.
    pub fn id(&self) -> BlobFileId {
        self.id
    }

    /// Its data, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// CRC-64 of its data.
    pub fn crc64(&self) -> u64 {
        self.crc64
    }

    /// Marks the file as named, so that only the journal decides from now on whether it is kept. Returns its id.
    pub fn name(mut self) -> BlobFileId {
        self.is_named = true;
        self.id
    }
}

impl Drop for Unnamed {
    fn drop(&mut self) {
        if self.is_placeholder {
            self.store.mark_obsolete((self.is_own_upload && !self.is_named).then_some(self.id));
            self.store.state.lock().reserved.remove(&self.id);
            return;
        }
        if !self.is_named {
            // If this fails, the next start removes the file.
            drop(self.store.disk.remove(&new_path(self.id)));
            self.store.with_placed(|placed| placed.staged.remove(&self.id));
            self.store.mark_obsolete(self.is_own_upload.then_some(self.id));
        }
        self.store.state.lock().uploads.remove(&self.id);
    }
}
