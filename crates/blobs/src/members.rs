//! The pieces of a member of a cluster. Every member keeps every piece, until it is placed (`placed.rs`).
//!
//! ```text
//! leader   new/<id> ─► copied to a majority while it is written ─► synced there and here ─► the name is journaled
//! member   new/<id>.part ─► synced ─► new/<id> ─► the name is committed ─► <aa>/<id>
//!          the name is committed, and the piece is not here ─► wanted/<id> ─► fetched from any member
//! ```
//!
//! A node alone removes nameless files when it starts. A member cannot know which are nameless: the leader may be about to
//! name them. So it keeps them and asks the leader ([`Store::unnamed`], [`Store::remove_unnamed`]).
//!
//! After it received a copy of the directory, a member may lack any piece. The file `wanted/all` says so until it has
//! compared its pieces with those of another member. A leader compares them with the names of its blobs instead.
//!
//! When another member leads, it does not know what this process uploads, and lets the others remove that. So an era ends, and
//! none of these pieces may get a name here ([`crate::Unnamed::is_current`]).
//!
//! Deliberately not here: who leads, and how bytes travel.
//!
//! # Invariants
//! - A file `new/<id>` is whole and synced, or this process is writing it. A received one has the sender's checksum.
//! - A committed name has a piece here, or a file in `wanted`, before a checkpoint takes effect that shows it.

use crate::blob_file::ReadError;
use crate::store::{GONE_DIR, NEW_DIR, Store, found, gone_path, home_dir, new_path, settled_path};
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
/// Exists while this member may lack pieces that it does not know of.
pub const LACKS_ANY_PATH: &str = "blobs/wanted/all";
/// What follows the id in the name of a file that is being received.
const PART: &str = ".part";
/// How long a reader waits between two looks for a piece, and how often: for a piece that is being fetched, and for one
/// whose name this member may just have heard of.
pub const LOOK_EVERY: Duration = Duration::from_millis(100);
const WANTED_WAITS_MAX: u32 = 600;
const UNKNOWN_WAITS_MAX: u32 = 10;

/// Copies pieces to the other members before they get a name.
pub trait Spread: Send + Sync {
    /// Begins to copy the piece whose data are written to `file`. The bytes of `source`, which the others may have, are the
    /// same. It is the piece itself if there is no such piece.
    fn begin(&self, id: BlobFileId, source: BlobFileId, file: Arc<dyn File>) -> Box<dyn Copying>;
}

/// A piece on its way to the other members. They remove it if this is dropped before [`Copying::settle`].
pub trait Copying: Send {
    /// So many bytes of data are in the file. `crc64` is the checksum of all, once they are there.
    fn written(&self, bytes: u64, crc64: Option<u64>);

    /// Returns when a majority of the members has the piece on disk. This one has.
    ///
    /// # Errors
    /// `NotConnected`: no majority took it.
    fn settle(self: Box<Self>) -> io::Result<()>;
}

/// What a member lacks.
pub(crate) struct Wanted {
    ids: BTreeSet<BlobFileId>,
    /// Up to here, all had their turn.
    last: BlobFileId,
    lacks_any: bool,
    /// Clients wait for these.
    urgent: BTreeSet<BlobFileId>,
    /// Pieces that lost their name while the list of another member was on its way.
    dropped: Option<BTreeSet<BlobFileId>>,
}

fn wanted_path(id: BlobFileId) -> String {
    format!("{WANTED_DIR}/{id}")
}

fn part_path(id: BlobFileId) -> String {
    format!("{}{PART}", new_path(id))
}

impl Store {
    /// Goes on as a member of a cluster. Instead of [`Store::start`]: nameless pieces stay, because the leader may be about to
    /// name them.
    ///
    /// # Errors
    /// The operating system refused. Nothing that a name needs was removed.
    pub fn resume(&self) -> io::Result<()> {
        self.read_retention()?;
        for id in self.ids_in(GONE_DIR)? {
            self.discard(id, &gone_path(id))?;
        }
        for name in self.names_in(NEW_DIR)?.iter().filter(|name| name.ends_with(PART)) {
            found(self.disk.remove(&format!("{NEW_DIR}/{name}")))?;
        }
        let lacks_any = self.lacks_any()?;
        let ids = self.ids_in(WANTED_DIR)?.into_iter().collect();
        let wanted = Wanted { ids, last: BlobFileId([0; 16]), lacks_any, urgent: BTreeSet::new(), dropped: None };
        self.state.lock().wanted = Some(wanted);
        self.read_placement()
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

    /// The files of a placed member do not show which pieces have a name. Call it while `moves` is locked.
    fn ensure_complete(&self) -> io::Result<()> {
        if self.is_placed() {
            Err(io::Error::other("this member stores only its share of the blob files"))
        } else {
            Ok(())
        }
    }

    fn names_in(&self, dir: &str) -> io::Result<Vec<String>> {
        match self.disk.list(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            listed => listed,
        }
    }

    /// Sets how pieces get to the other members.
    ///
    /// # Panics
    /// When called twice.
    pub fn set_spread(&self, spread: Arc<dyn Spread>) {
        assert!(self.spread.set(spread).is_ok(), "a node belongs to one cluster");
    }

    /// Another member may lead from now on.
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

    /// Begins a piece that another member sends. [`Store::accept_received`] must follow [`Writer::finish_received`]. `bytes` is the
    /// length, if it is known.
    ///
    /// # Errors
    /// `AlreadyExists`: it is being received already. `StorageFull`: there is no room.
    pub fn receive(self: &Arc<Self>, id: BlobFileId, bytes: Option<u64>) -> io::Result<Writer> {
        self.begin_at(id, part_path(id), bytes)
    }

    /// Keeps a piece that another member sent, and moves it to its place if it has a name here.
    ///
    /// # Errors
    /// The operating system refused. The piece is kept.
    pub fn accept_received(&self, blob_file: crate::Unnamed) -> io::Result<()> {
        let id = blob_file.name();
        let _moves = self.moves.lock();
        if self.is_wanted(id) || self.is_placed() { self.bring_home(id).map(drop) } else { Ok(()) }
    }

    /// As [`Store::accept_received`], for a piece with the bytes of one that may be here.
    ///
    /// # Errors
    /// `Absent`: it is not.
    pub fn receive_copy(self: &Arc<Self>, source: BlobFileId, id: BlobFileId) -> Result<(), ReadError> {
        let blob_file = self.link(source, id)?;
        Ok(self.accept_received(blob_file)?)
    }

    /// Whether this member has a piece, whole and synced.
    ///
    /// # Errors
    /// The operating system refused to look.
    pub fn has(&self, id: BlobFileId) -> io::Result<bool> {
        // In the order in which it moves.
        let is_there = self.exists(&new_path(id))? || self.is_at_home(id)?;
        // A piece that is being received has its place before its directory is synced.
        Ok(is_there && !self.state.lock().uploads.contains(&id))
    }

    pub(crate) fn is_at_home(&self, id: BlobFileId) -> io::Result<bool> {
        self.exists(&settled_path(id))
    }

    /// Any error but `NotFound`, such as too many open files, does not say that a file is absent.
    fn exists(&self, path: &str) -> io::Result<bool> {
        found(self.disk.open(path).map(drop))
    }

    fn is_wanted(&self, id: BlobFileId) -> bool {
        self.state.lock().wanted.as_ref().is_some_and(|wanted| wanted.ids.contains(&id))
    }

    /// Notes that a piece with a name is to be fetched, unless it is here.
    pub(crate) fn want(&self, id: BlobFileId) -> io::Result<()> {
        if !self.is_member() || self.is_at_home(id)? { Ok(()) } else { self.note_wanted(id) }
    }

    /// Notes that a piece is to be fetched which is about to be put aside. This survives power loss, or else nothing would say
    /// that the piece is missing.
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

    /// A piece is in its place.
    pub(crate) fn note_arrival(&self, id: BlobFileId) -> io::Result<()> {
        if self.is_wanted(id) {
            // After a power cut, it would be in `new` again, and nothing would say that it has a name.
            self.disk.sync_dir(&home_dir(id.0[0]))?;
            self.forget_wanted(id)?;
        }
        self.arrived.notify_all();
        Ok(())
    }

    /// A piece has lost its name.
    pub(crate) fn want_no_more(&self, id: BlobFileId) -> io::Result<()> {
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

    /// Whether a reader should look again for a piece that is not here, after [`LOOK_EVERY`]. It has done so `waits` times. If
    /// another member has the piece, it is fetched before others.
    pub fn may_arrive(&self, id: BlobFileId, waits: u32) -> bool {
        let state = &mut *self.state.lock();
        let (Some(wanted), None) = (&mut state.wanted, &state.placed) else { return false };
        let is_wanted = wanted.ids.contains(&id);
        if is_wanted {
            wanted.urgent.insert(id);
        }
        waits < if is_wanted { WANTED_WAITS_MAX } else { UNKNOWN_WAITS_MAX }
    }

    /// Waits a moment for a piece that another member has. `waits` counts the moments in which nothing has arrived. Returns false
    /// if that is in vain.
    pub(crate) fn wait_for(&self, id: BlobFileId, waits: &mut u32) -> bool {
        let may_arrive = self.may_arrive(id, *waits);
        if may_arrive {
            *waits += u32::from(self.arrived.wait_for(&mut self.state.lock(), LOOK_EVERY).timed_out());
        }
        may_arrive
    }

    /// Pieces to fetch for which clients wait.
    pub fn urgent(&self) -> Vec<BlobFileId> {
        let mut state = self.state.lock();
        let Some(wanted) = &mut state.wanted else { return Vec::new() };
        std::mem::take(&mut wanted.urgent).into_iter().filter(|id| wanted.ids.contains(id)).collect()
    }

    /// The next pieces to fetch, at most `count_max`, each in its turn.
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

    /// All pieces that this member knows that it lacks. `None`: it may lack others, too.
    pub fn lacked(&self) -> Option<Vec<BlobFileId>> {
        let state = self.state.lock();
        state
            .wanted
            .as_ref()
            .map_or(Some(Vec::new()), |wanted| (!wanted.lacks_any).then(|| wanted.ids.iter().copied().collect()))
    }

    /// How many pieces this member knows that it lacks. `None`: it may lack others, too.
    pub fn wanted_count(&self) -> Option<usize> {
        let state = self.state.lock();
        state.wanted.as_ref().map_or(Some(0), |wanted| (!wanted.lacks_any).then_some(wanted.ids.len()))
    }

    /// All pieces with a name whose id begins with this byte, here or still to be fetched. [`Store::settle`] must have been
    /// called for all committed changes.
    ///
    /// # Errors
    /// The operating system refused.
    pub fn named(&self, first: u8) -> io::Result<Vec<BlobFileId>> {
        // A piece that arrived between the two looks would be in neither.
        let _moves = self.moves.lock();
        self.ensure_complete()?;
        let mut ids: BTreeSet<BlobFileId> = self.ids_in(&home_dir(first))?.into_iter().collect();
        let state = self.state.lock();
        ids.extend(state.wanted.iter().flat_map(|wanted| &wanted.ids).filter(|id| id.0[0] == first));
        Ok(ids.into_iter().collect())
    }

    /// Looks for a piece that was wanted. Returns false if it is still to be fetched.
    ///
    /// # Errors
    /// The operating system refused. Call it again.
    pub fn place(&self, id: BlobFileId) -> io::Result<bool> {
        let _moves = self.moves.lock();
        // It may have arrived, or lost its name.
        if !self.is_wanted(id) || self.bring_home(id)? {
            return Ok(true);
        }
        // An earlier call may have ended half-way.
        let is_here = self.is_at_home(id)?;
        if is_here {
            self.note_arrival(id)?;
        }
        Ok(is_here)
    }

    /// No other member has this piece either: nobody looks for it any more. Returns false if it was not wanted.
    ///
    /// # Errors
    /// The operating system refused. Call it again.
    pub fn abort_fetch(&self, id: BlobFileId) -> io::Result<bool> {
        let _moves = self.moves.lock();
        let was_wanted = self.is_wanted(id);
        self.forget_wanted(id)?;
        Ok(was_wanted)
    }

    /// Whether a stopped member will fetch this piece when it runs again.
    pub fn will_fetch(&self, id: BlobFileId) -> bool {
        [LACKS_ANY_PATH, &wanted_path(id)].iter().any(|path| self.disk.open(path).is_ok())
    }

    /// Whether a stopped member does not know yet which pieces it lacks, and which have lost their name.
    ///
    /// # Errors
    /// The operating system refused to look.
    pub fn lacks_any(&self) -> io::Result<bool> {
        self.exists(LACKS_ANY_PATH)
    }

    /// Before another member is asked for its pieces: from now on, those that lose their name are noted.
    pub fn begin_comparison(&self) {
        if let Some(wanted) = &mut self.state.lock().wanted {
            wanted.dropped = Some(BTreeSet::new());
        }
    }

    /// Compares pieces with a name whose ids begin alike. `mine` are those that [`Store::named`] returned here, before another
    /// member, which had applied everything that this one has, returned `theirs`. Wants what is not here, and lets go of what
    /// lost its name while this member was away.
    ///
    /// # Errors
    /// The operating system refused. Call it again.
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
            if !has_lost_name && !self.bring_home(*id)? {
                self.want(*id)?;
            }
        }
        Ok(())
    }

    /// Every piece of another member is here or wanted.
    ///
    /// # Errors
    /// The operating system refused. Compare once more.
    pub fn end_comparison(&self) -> io::Result<()> {
        self.sync_moves()?;
        found(self.disk.remove(LACKS_ANY_PATH))?;
        self.disk.sync_dir(WANTED_DIR)?;
        if let Some(wanted) = &mut self.state.lock().wanted {
            (wanted.lacks_any, wanted.dropped) = (false, None);
        }
        Ok(())
    }

    /// Pieces here that may have no name: those in `new` that this process does not upload.
    ///
    /// # Errors
    /// The operating system refused.
    pub fn unnamed(&self) -> io::Result<Vec<BlobFileId>> {
        let ids = self.ids_in(NEW_DIR)?;
        Ok(self.not_uploaded(ids))
    }

    /// Those of these pieces that this process does not upload, and has not reserved.
    pub fn not_uploaded(&self, mut ids: Vec<BlobFileId>) -> Vec<BlobFileId> {
        let state = self.state.lock();
        ids.retain(|id| !state.uploads.contains(id) && !state.reserved.contains(id));
        ids
    }

    /// Whether a piece has its place among those with a name, here or once it is fetched.
    ///
    /// # Errors
    /// The operating system refused to look.
    pub fn has_name(&self, id: BlobFileId) -> io::Result<bool> {
        // As in [`Store::named`].
        let _moves = self.moves.lock();
        self.ensure_complete()?;
        Ok(self.is_at_home(id)? || self.is_wanted(id))
    }

    /// Removes pieces of which the leader says that they have no name and get none.
    ///
    /// # Errors
    /// The operating system refused. Call it again.
    pub fn remove_unnamed(&self, ids: &[BlobFileId]) -> io::Result<()> {
        ids.iter().try_for_each(|id| found(self.disk.remove(&new_path(*id))).map(drop))
    }
}
