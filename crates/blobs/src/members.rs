//! The blob files of a cluster member. Every member stores every file, until placement is enabled (`placed.rs`).
//!
//! ```text
//! leader   new/<id> ─► copied to a majority while it is written ─► synced there and here ─► the name is journaled
//! member   new/<id>.part ─► synced ─► new/<id> ─► the name is committed ─► <aa>/<id>
//!          the name is committed, and the file is not here ─► wanted/<id> ─► fetched from any member
//! ```
//!
//! A standalone node removes unnamed files at startup. A member cannot do that, because the leader may be about to name
//! them. So it keeps them and asks the leader ([`Store::unnamed`], [`Store::remove_unnamed`]).
//!
//! After it has received a copy of the directory, a member may lack any file. The marker `wanted/all` records this
//! until the member has compared its files with those of another member. A leader compares them with its blob records
//! instead.
//!
//! A new leader does not know what this process is uploading, and lets the other members remove those files. So a
//! change of leader ends the *era*, and no file from an earlier era may get a name here
//! ([`crate::Unnamed::is_current`]).
//!
//! Deliberately not here: leadership, and the transport of files.
//!
//! # Invariants
//! - A file `new/<id>` is whole and synced, or this process is writing it. A received one has the sender's checksum.
//! - Before a checkpoint that includes a committed name takes effect, the file is here or has a marker in `wanted`.

use crate::blob_file::ReadError;
use crate::store::{GONE_DIR, NEW_DIR, Store, found, gone_path, new_path, settled_dir, settled_path};
use crate::writer::Writer;
use base::BlobFileId;
use env::File;
use std::collections::BTreeSet;
use std::io;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const WANTED_DIR: &str = "blobs/wanted";
/// Exists while this member may lack blob files that it does not know of.
pub const LACKS_ANY_PATH: &str = "blobs/wanted/all";
/// What follows the id in the name of a file that is being received or copied.
const PART: &str = ".part";
/// How often a reader polls for a missing blob file. The two limits below bound the number of polls: for a file that is
/// being fetched, and for one whose name this member may only just have learned.
pub const LOOK_EVERY: Duration = Duration::from_millis(100);
const WANTED_WAITS_MAX: u32 = 600;
const UNKNOWN_WAITS_MAX: u32 = 10;

/// Replicates blob files to the other members before they get a name.
pub trait ReplicationHook: Send + Sync {
    /// Starts to replicate the blob file `id`, whose data is written to `file`. `source` is a file with the same bytes
    /// that the other members may already have, or `id` itself if there is none.
    fn begin(&self, id: BlobFileId, source: BlobFileId, file: Arc<dyn File>) -> Box<dyn Copying>;
}

/// A replication in progress. The other members remove their copies if this is dropped before [`Copying::settle`].
pub trait Copying: Send {
    /// Reports that `bytes` of data are in the file. `crc64` is the checksum of all data, once it is complete.
    fn written(&self, bytes: u64, crc64: Option<u64>);

    /// Returns when a majority of the members has the file on disk. This member must already have it.
    ///
    /// # Errors
    /// `NotConnected`: no majority took it.
    fn settle(self: Box<Self>) -> io::Result<()>;
}

/// The blob files that a member lacks.
pub(crate) struct Wanted {
    ids: BTreeSet<BlobFileId>,
    /// The round-robin cursor: the last id that [`Store::wanted`] returned.
    last: BlobFileId,
    lacks_any: bool,
    /// Clients wait for these.
    urgent: BTreeSet<BlobFileId>,
    /// Files that lost their name while another member's list was being requested.
    dropped: Option<BTreeSet<BlobFileId>>,
}

fn wanted_path(id: BlobFileId) -> String {
    format!("{WANTED_DIR}/{id}")
}

fn part_path(id: BlobFileId) -> String {
    format!("{}{PART}", new_path(id))
}

impl Store {
    /// Starts the store as part of a cluster member. Unlike [`Store::start`], it keeps unnamed files, because the
    /// leader may be about to name them.
    ///
    /// # Errors
    /// A system call failed. Nothing that a name needs was removed.
    pub fn resume(&self) -> io::Result<()> {
        self.read_retention()?;
        for id in self.ids_in(GONE_DIR)? {
            self.discard(id, &gone_path(id))?;
        }
        self.remove_parts()?;
        let lacks_any = self.lacks_any()?;
        let ids = self.ids_in(WANTED_DIR)?.into_iter().collect();
        let wanted = Wanted { ids, last: BlobFileId([0; 16]), lacks_any, urgent: BTreeSet::new(), dropped: None };
        self.state.lock().wanted = Some(wanted);
        self.read_placement()
    }

    /// Records that this running member installs a snapshot, and so may lack any file. A comparison in progress fails.
    ///
    /// # Errors
    /// A system call failed. Call it again.
    pub fn note_snapshot(&self) -> io::Result<()> {
        let _moves = self.moves.lock();
        if self.is_placed() {
            return self.forget_all_wanted();
        }
        if let Some(wanted) = &mut self.state.lock().wanted {
            (wanted.lacks_any, wanted.dropped) = (true, None);
        }
        Ok(())
    }

    /// A placed member fetches only what the leader tells it to.
    pub(crate) fn forget_all_wanted(&self) -> io::Result<()> {
        if let Some(wanted) = &mut self.state.lock().wanted {
            wanted.ids.clear();
            (wanted.lacks_any, wanted.dropped) = (false, None);
        }
        for name in self.names_in(WANTED_DIR)? {
            found(self.disk.remove(&format!("{WANTED_DIR}/{name}")))?;
        }
        Ok(())
    }

    /// The files of a placed member do not show which blob files have a name. Call it while `moves` is locked.
    fn ensure_complete(&self) -> io::Result<()> {
        if self.is_placed() {
            Err(io::Error::other("this member stores only its share of the blob files"))
        } else {
            Ok(())
        }
    }

    /// Removes the files that the last run was receiving or copying.
    pub(crate) fn remove_parts(&self) -> io::Result<()> {
        for name in self.names_in(NEW_DIR)?.iter().filter(|name| name.ends_with(PART)) {
            found(self.disk.remove(&format!("{NEW_DIR}/{name}")))?;
        }
        Ok(())
    }

    fn names_in(&self, dir: &str) -> io::Result<Vec<String>> {
        match self.disk.list(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            listed => listed,
        }
    }

    /// Sets how blob files are replicated to the other members.
    ///
    /// # Panics
    /// When called twice.
    pub fn set_replication_hook(&self, replication_hook: Arc<dyn ReplicationHook>) {
        assert!(self.replication_hook.set(replication_hook).is_ok(), "a node belongs to one cluster");
    }

    /// Ends the era, because another member may be the leader from now on.
    pub fn end_era(&self) {
        self.era.fetch_add(1, Ordering::AcqRel);
    }

    pub(crate) fn era(&self) -> u64 {
        self.era.load(Ordering::Acquire)
    }

    /// Whether this belongs to a member of a cluster.
    pub fn is_member(&self) -> bool {
        self.state.lock().wanted.is_some()
    }

    /// Begins a blob file that another member sends. [`Store::accept_received`] must follow
    /// [`Writer::finish_received`]. `bytes` is the length, if it is known.
    ///
    /// # Errors
    /// `AlreadyExists`: it is being received already. `StorageFull`: there is no room.
    pub fn receive(self: &Arc<Self>, id: BlobFileId, bytes: Option<u64>) -> io::Result<Writer> {
        self.begin_at(id, part_path(id), bytes)
    }

    /// Keeps a blob file that another member sent, and settles it if it already has a name here.
    ///
    /// # Errors
    /// A system call failed. The blob file is kept.
    pub fn accept_received(&self, blob_file: crate::Unnamed) -> io::Result<()> {
        let id = blob_file.name();
        let _moves = self.moves.lock();
        // A file that was fetched while its upload was still arriving comes twice.
        let settles = self.is_wanted(id) || self.is_placed() || self.is_settled(id)?;
        if settles { self.move_to_settled(id).map(drop) } else { Ok(()) }
    }

    /// As [`Store::accept_received`], but creates the file `id` from the local file `source`, as [`Store::copy`] does.
    ///
    /// # Errors
    /// `Absent`: this member does not have `source`.
    pub fn receive_copy(self: &Arc<Self>, source: BlobFileId, id: BlobFileId) -> Result<(), ReadError> {
        let blob_file = self.link(source, id)?;
        Ok(self.accept_received(blob_file)?)
    }

    /// Whether this member has a blob file, whole and synced.
    ///
    /// # Errors
    /// A system call failed.
    pub fn has(&self, id: BlobFileId) -> io::Result<bool> {
        // Check the directories in the order in which a file moves through them.
        let is_there = self.exists(&new_path(id))? || self.is_settled(id)?;
        // A received file is renamed into `new` before that directory is synced.
        Ok(is_there && !self.state.lock().uploads.contains(&id))
    }

    pub(crate) fn is_settled(&self, id: BlobFileId) -> io::Result<bool> {
        self.exists(&settled_path(id))
    }

    /// Any error but `NotFound`, such as too many open files, does not say that a file is absent.
    fn exists(&self, path: &str) -> io::Result<bool> {
        found(self.disk.open(path).map(drop))
    }

    fn is_wanted(&self, id: BlobFileId) -> bool {
        self.state.lock().wanted.as_ref().is_some_and(|wanted| wanted.ids.contains(&id))
    }

    /// Notes that a blob file with a name is to be fetched, unless it is here.
    pub(crate) fn want(&self, id: BlobFileId) -> io::Result<()> {
        if !self.is_member() || self.is_settled(id)? { Ok(()) } else { self.note_wanted(id) }
    }

    /// Durably records that a file must be fetched again, before it is quarantined. Otherwise nothing would show after
    /// a power loss that it is missing.
    pub(crate) fn want_again(&self, id: BlobFileId) -> io::Result<()> {
        self.note_wanted(id)?;
        if self.is_wanted(id) { self.disk.sync_dir(WANTED_DIR) } else { Ok(()) }
    }

    fn note_wanted(&self, id: BlobFileId) -> io::Result<()> {
        if !self.is_member() || self.is_placed() {
            return Ok(());
        }
        self.ensure_dir(WANTED_DIR)?;
        match self.disk.create_new(&wanted_path(id)) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        let mut state = self.state.lock();
        state.moved.insert(WANTED_DIR.to_owned());
        state.wanted.as_mut().expect("a member remains one").ids.insert(id);
        Ok(())
    }

    /// Records that a file was settled, and wakes readers that wait for it.
    pub(crate) fn note_arrival(&self, id: BlobFileId) -> io::Result<()> {
        if self.is_wanted(id) {
            // Sync before removing the marker. Otherwise a power loss could put the file back into `new` with no sign
            // of its name.
            self.disk.sync_dir(&settled_dir(id.0[0]))?;
            self.forget_wanted(id)?;
        }
        self.arrived.notify_all();
        Ok(())
    }

    /// Stops fetching a file that has lost its name.
    pub(crate) fn stop_wanting(&self, id: BlobFileId) -> io::Result<()> {
        if let Some(dropped) = self.state.lock().wanted.as_mut().and_then(|wanted| wanted.dropped.as_mut()) {
            dropped.insert(id);
        }
        self.forget_wanted(id)
    }

    fn forget_wanted(&self, id: BlobFileId) -> io::Result<()> {
        if self.is_wanted(id) {
            found(self.disk.remove(&wanted_path(id)))?;
            let mut state = self.state.lock();
            state.moved.insert(WANTED_DIR.to_owned());
            state.wanted.as_mut().expect("a member remains one").ids.remove(&id);
        }
        Ok(())
    }

    /// Whether a reader that has polled `waits` times for a missing file should poll again after [`LOOK_EVERY`]. If the
    /// file is wanted, it is fetched before others.
    pub fn may_arrive(&self, id: BlobFileId, waits: u32) -> bool {
        let state = &mut *self.state.lock();
        let (Some(wanted), None) = (&mut state.wanted, &state.placed) else { return false };
        let is_wanted = wanted.ids.contains(&id);
        if is_wanted {
            wanted.urgent.insert(id);
        }
        waits < if is_wanted { WANTED_WAITS_MAX } else { UNKNOWN_WAITS_MAX }
    }

    /// Waits briefly for a file to arrive from another member. `waits` counts the waits that timed out. Returns false
    /// if the caller should stop waiting.
    pub(crate) fn wait_for(&self, id: BlobFileId, waits: &mut u32) -> bool {
        let may_arrive = self.may_arrive(id, *waits);
        if may_arrive {
            *waits += u32::from(self.arrived.wait_for(&mut self.state.lock(), LOOK_EVERY).timed_out());
        }
        may_arrive
    }

    /// Takes the wanted files for which clients are waiting.
    pub fn urgent(&self) -> Vec<BlobFileId> {
        let mut state = self.state.lock();
        let Some(wanted) = &mut state.wanted else { return Vec::new() };
        std::mem::take(&mut wanted.urgent).into_iter().filter(|id| wanted.ids.contains(id)).collect()
    }

    /// The next files to fetch, at most `count_max`, in round-robin order.
    pub fn wanted(&self, count_max: usize) -> Vec<BlobFileId> {
        let mut state = self.state.lock();
        let Some(wanted) = &mut state.wanted else { return Vec::new() };
        let later = wanted.ids.range((Bound::Excluded(wanted.last), Bound::Unbounded));
        let mut next: Vec<BlobFileId> = later.take(count_max).copied().collect();
        if next.is_empty() {
            next.extend(wanted.ids.iter().take(count_max));
        }
        wanted.last = next.last().copied().unwrap_or(wanted.last);
        next
    }

    /// All blob files that this member knows that it lacks. `None`: it may lack others, too.
    pub fn lacked(&self) -> Option<Vec<BlobFileId>> {
        let state = self.state.lock();
        state
            .wanted
            .as_ref()
            .map_or(Some(Vec::new()), |wanted| (!wanted.lacks_any).then(|| wanted.ids.iter().copied().collect()))
    }

    /// How many blob files this member knows that it lacks. `None`: it may lack others, too.
    pub fn wanted_count(&self) -> Option<usize> {
        let state = self.state.lock();
        state.wanted.as_ref().map_or(Some(0), |wanted| (!wanted.lacks_any).then_some(wanted.ids.len()))
    }

    /// All blob files with a name whose id begins with this byte, here or still to be fetched. [`Store::settle`] must
    /// have been called for all committed changes.
    ///
    /// # Errors
    /// A system call failed.
    pub fn named(&self, first: u8) -> io::Result<Vec<BlobFileId>> {
        // Lock out moves: a file that arrived between the two listings would be in neither.
        let _moves = self.moves.lock();
        self.ensure_complete()?;
        let mut ids: BTreeSet<BlobFileId> = self.ids_in(&settled_dir(first))?.into_iter().collect();
        let state = self.state.lock();
        ids.extend(state.wanted.iter().flat_map(|wanted| &wanted.ids).filter(|id| id.0[0] == first));
        Ok(ids.into_iter().collect())
    }

    /// Settles a wanted file if it has arrived. Returns false if it must still be fetched.
    ///
    /// # Errors
    /// A system call failed. Call it again.
    pub fn place(&self, id: BlobFileId) -> io::Result<bool> {
        let _moves = self.moves.lock();
        // It may have arrived, or lost its name.
        if !self.is_wanted(id) || self.move_to_settled(id)? {
            return Ok(true);
        }
        // An earlier call may have ended half-way.
        let is_here = self.is_settled(id)?;
        if is_here {
            self.note_arrival(id)?;
        }
        Ok(is_here)
    }

    /// Stops fetching a file, because no other member has it either. Returns false if it was not wanted.
    ///
    /// # Errors
    /// A system call failed. Call it again.
    pub fn abort_fetch(&self, id: BlobFileId) -> io::Result<bool> {
        let _moves = self.moves.lock();
        let was_wanted = self.is_wanted(id);
        self.forget_wanted(id)?;
        Ok(was_wanted)
    }

    /// Whether a stopped member will fetch this blob file when it runs again.
    pub fn will_fetch(&self, id: BlobFileId) -> bool {
        [LACKS_ANY_PATH, &wanted_path(id)].iter().any(|path| self.disk.open(path).is_ok())
    }

    /// Whether a stopped member does not know yet which blob files it lacks, and which have lost their name.
    ///
    /// # Errors
    /// A system call failed.
    pub fn lacks_any(&self) -> io::Result<bool> {
        self.exists(LACKS_ANY_PATH)
    }

    /// Starts to record the files that lose their name. Call it before requesting another member's list.
    pub fn begin_comparison(&self) {
        if let Some(wanted) = &mut self.state.lock().wanted {
            wanted.dropped = Some(BTreeSet::new());
        }
    }

    /// Reconciles the named files of one id prefix with another member. `mine` is the result of [`Store::named`] here.
    /// `theirs` was returned later, by a member that had applied everything that this one has. Marks missing files as
    /// wanted, and drops files that lost their name while this member was away.
    ///
    /// # Errors
    /// A system call failed. Call it again.
    pub fn compare(&self, mine: &[BlobFileId], theirs: &[BlobFileId]) -> io::Result<()> {
        let known: BTreeSet<&BlobFileId> = theirs.iter().collect();
        for id in mine.iter().filter(|id| !known.contains(id)) {
            let _moves = self.moves.lock();
            self.settle_dropped(*id)?;
        }
        for id in theirs {
            let _moves = self.moves.lock();
            let has_lost_name = |wanted: &Wanted| wanted.dropped.as_ref().is_some_and(|dropped| dropped.contains(id));
            let has_lost_name = self.state.lock().wanted.as_ref().is_some_and(has_lost_name);
            if !has_lost_name && !self.move_to_settled(*id)? {
                self.want(*id)?;
            }
        }
        Ok(())
    }

    /// Ends the comparison: every file of the other member is now here or wanted.
    ///
    /// # Errors
    /// A system call failed. Compare once more.
    pub fn end_comparison(&self) -> io::Result<()> {
        self.sync_moves()?;
        let _moves = self.moves.lock();
        if self.state.lock().wanted.as_ref().is_some_and(|wanted| wanted.lacks_any && wanted.dropped.is_none()) {
            return Err(io::ErrorKind::Interrupted.into()); // A snapshot was installed meanwhile.
        }
        found(self.disk.remove(LACKS_ANY_PATH))?;
        self.disk.sync_dir(WANTED_DIR)?;
        if let Some(wanted) = &mut self.state.lock().wanted {
            (wanted.lacks_any, wanted.dropped) = (false, None);
        }
        Ok(())
    }

    /// Blob files here that may have no name: those in `new` that this process does not upload.
    ///
    /// # Errors
    /// A system call failed.
    pub fn unnamed(&self) -> io::Result<Vec<BlobFileId>> {
        let ids = self.ids_in(NEW_DIR)?;
        Ok(self.not_uploaded(ids))
    }

    /// Those of these blob files that this process does not upload, and has not reserved.
    pub fn not_uploaded(&self, mut ids: Vec<BlobFileId>) -> Vec<BlobFileId> {
        let state = self.state.lock();
        ids.retain(|id| !state.uploads.contains(id) && !state.reserved.contains(id));
        ids
    }

    /// Whether a file has a name: it is settled here, or wanted.
    ///
    /// # Errors
    /// A system call failed.
    pub fn has_name(&self, id: BlobFileId) -> io::Result<bool> {
        // As in [`Store::named`].
        let _moves = self.moves.lock();
        self.ensure_complete()?;
        Ok(self.is_settled(id)? || self.is_wanted(id))
    }

    /// Removes files that, according to the leader, have no name and will never get one.
    ///
    /// # Errors
    /// A system call failed. Call it again.
    pub fn remove_unnamed(&self, ids: &[BlobFileId]) -> io::Result<()> {
        ids.iter().try_for_each(|id| found(self.disk.remove(&new_path(*id))).map(drop))
    }
}
