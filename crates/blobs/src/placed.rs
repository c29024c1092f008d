//! The blob files of a *placed* member, which stores only the files that are assigned to it.
//!
//! The file `blobs/PLACED` marks such a member. It no longer fetches or deletes a file because of the journal: the leader
//! tells it what to do. Every complete file moves to its directory, whether or not it has a name.
//!
//! A surplus copy is removed in three steps, which are safe whatever the leader knows:
//! 1. [`Store::begin_trim`] notes the intention.
//! 2. Enough other members [confirm](Store::confirm) their copies. That cancels their own intentions.
//! 3. [`Trim::finish`] removes the file, unless this member has confirmed it in the meantime.
//!
//! So two members never both remove a file by relying on each other. `tests/blobs/placed.rs` tries all orders of these steps.
//!
//! Deliberately not here: which member stores a file (`placement`), and the transport of files.
//!
//! Invariant: a member that has become placed stays so.

use crate::blob_file::{BlobFile, ReadError};
use crate::store::{NEW_DIR, Store, Unnamed, found, new_path, settled_path};
use base::BlobFileId;
use base::checksum::Crc64;
use env::ReadMode;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

/// The marker of a placed member. The checksum of its contents is the member's seed.
pub const PLACED_PATH: &str = "blobs/PLACED";

/// The state of a placed member.
#[derive(Default)]
pub(crate) struct Placed {
    seed: u64,
    /// Files that this member intends to remove, with the number of the [`Trim`].
    trims: BTreeMap<BlobFileId, u64>,
    last_trim: u64,
    /// Uploads that this member only forwards.
    pub(crate) staged: BTreeSet<BlobFileId>,
    /// Files that will never have a name again. The leader has all members delete them.
    pub(crate) obsolete: BTreeSet<BlobFileId>,
}

/// The intention to remove surplus copies. Dropping it cancels the removal.
pub struct Trim {
    store: Arc<Store>,
    number: u64,
}

impl Store {
    /// Reads the marker, if it exists.
    pub(crate) fn read_placement(&self) -> io::Result<()> {
        let file = match self.disk.open(PLACED_PATH) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            opened => opened?,
        };
        let (mut bytes, mut sum) = ([0; 64], Crc64::new());
        let count = file.read_at(0, &mut bytes, ReadMode::Wait)?;
        sum.update(&bytes[..count]);
        self.state.lock().placed = Some(Placed { seed: sum.value(), ..Placed::default() });
        self.forget_all_wanted()
    }

    /// Makes this a placed member from now on. `random` determines its positions on the ring.
    ///
    /// # Errors
    /// The marker cannot be written.
    pub fn enter_placement(&self, random: BlobFileId) -> io::Result<()> {
        let _moves = self.moves.lock();
        if self.is_placed() {
            return Ok(());
        }
        self.ensure_dir(NEW_DIR)?;
        env::write_whole(self.disk(), PLACED_PATH, format!("{random}\n").as_bytes())?;
        self.read_placement()
    }

    /// Whether this member stores only the files that are assigned to it.
    pub fn is_placed(&self) -> bool {
        self.state.lock().placed.is_some()
    }

    /// The seed of a placed member's positions on the ring.
    pub fn seed(&self) -> Option<u64> {
        self.with_placed(|placed| placed.seed)
    }

    pub(crate) fn with_placed<R>(&self, work: impl FnOnce(&mut Placed) -> R) -> Option<R> {
        self.state.lock().placed.as_mut().map(work)
    }

    /// The complete files whose IDs begin with this byte. First moves such files out of `new`, and removes incomplete
    /// ones that a crash has left there.
    ///
    /// # Errors
    /// A system call failed.
    pub fn list(&self, first: u8) -> io::Result<Vec<BlobFileId>> {
        for id in self.ids_in(NEW_DIR)?.into_iter().filter(|id| id.0[0] == first) {
            let _moves = self.moves.lock();
            if self.state.lock().uploads.contains(&id) {
                continue;
            }
            self.with_placed(|placed| placed.staged.remove(&id));
            match self.open_at(id, &new_path(id)) {
                Ok(_) => _ = self.move_to_settled(id)?,
                Err(ReadError::Io(error)) if env::is_unreadable(&error) => {}
                Err(ReadError::Io(error)) => return Err(error),
                Err(_) => _ = found(self.disk.remove(&new_path(id)))?,
            }
        }
        let mut ids = self.settled_ids(first)?;
        // A finished upload that waits for its name is a copy, too.
        ids.extend(self.ids_in(NEW_DIR)?.into_iter().filter(|id| id.0[0] == first));
        Ok(ids)
    }

    /// Opens the file at `path` as a blob file.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn open_at(&self, id: BlobFileId, path: &str) -> Result<BlobFile, ReadError> {
        match self.disk.open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(ReadError::Absent(id)),
            opened => BlobFile::open(id, opened?),
        }
    }

    /// The length of a file's data if this member keeps a complete, durable copy. A damaged one is quarantined.
    ///
    /// # Errors
    /// A system call failed.
    pub fn length(&self, id: BlobFileId) -> io::Result<Option<u64>> {
        for path in [new_path(id), settled_path(id)] {
            match self.open_at(id, &path) {
                Ok(blob_file) => {
                    let state = self.state.lock();
                    let is_staged = state.placed.as_ref().is_some_and(|placed| placed.staged.contains(&id));
                    return Ok((!is_staged && !state.uploads.contains(&id)).then(|| blob_file.data_bytes()));
                }
                // After any other error the file counts as missing, so that a good copy replaces it.
                Err(ReadError::Io(error)) if env::is_out_of_resources(&error) => return Err(error),
                Err(ReadError::Damaged { .. }) if path == settled_path(id) => _ = self.quarantine(id)?,
                Err(_) => {}
            }
        }
        Ok(None)
    }

    /// As [`Store::length`], for a member that wants to remove its own copy. Cancels this member's intention to do so.
    ///
    /// # Errors
    /// A system call failed.
    pub fn confirm(&self, id: BlobFileId) -> io::Result<Option<u64>> {
        {
            // Waits for a removal that has already been decided.
            let _moves = self.moves.lock();
            self.with_placed(|placed| placed.trims.remove(&id));
        }
        self.length(id)
    }

    /// Notes the intention to remove these files. Call it before other members are asked to confirm theirs.
    pub fn begin_trim(self: &Arc<Self>, ids: &[BlobFileId]) -> Trim {
        let number = self.with_placed(|placed| {
            placed.last_trim += 1;
            placed.trims.extend(ids.iter().map(|id| (*id, placed.last_trim)));
            placed.last_trim
        });
        Trim { store: Arc::clone(self), number: number.unwrap_or_default() }
    }

    /// Deletes files that will never have a name again. Local readers and backups keep them until they finish.
    ///
    /// # Errors
    /// A system call failed.
    pub fn delete(&self, ids: &[BlobFileId]) -> io::Result<()> {
        for id in ids {
            let _moves = self.moves.lock();
            self.settle_dropped(*id)?;
        }
        Ok(())
    }

    /// Notes that this member is not a holder of an upload. Its file is removed once the upload has a name.
    pub fn mark_staged(&self, id: BlobFileId) {
        self.with_placed(|placed| placed.staged.insert(id));
    }

    /// Notes files that will never have a name.
    pub fn mark_obsolete(&self, ids: impl IntoIterator<Item = BlobFileId>) {
        self.with_placed(|placed| placed.obsolete.extend(ids));
    }

    /// Takes up to `count_max` obsolete files that are not pinned.
    pub fn take_obsolete(&self, count_max: usize) -> Vec<BlobFileId> {
        let state = &mut *self.state.lock();
        let Some(placed) = &mut state.placed else { return Vec::new() };
        placed.obsolete.extract_if(.., |id| !state.readers.contains_key(id)).take(count_max).collect()
    }

    /// Begins a copy of `source`, which has this length and checksum. Also returns whether this member has the copy:
    /// if it lacks the source, only others will.
    ///
    /// # Errors
    /// A system call failed.
    pub fn begin_copy(
        self: &Arc<Self>,
        source: BlobFileId,
        id: BlobFileId,
        (bytes, crc64): (u64, u64),
    ) -> Result<(Unnamed, bool), ReadError> {
        let (mut copy, is_here) = match self.link(source, id) {
            Err(ReadError::Absent(_)) => (Unnamed::new(Arc::clone(self), id, bytes, crc64, self.era()), false),
            linked => (linked?, true),
        };
        copy.is_own_upload = true;
        Ok((copy, is_here))
    }

    /// How much this member may still store.
    ///
    /// # Errors
    /// A system call failed.
    pub fn room_bytes(&self) -> io::Result<u64> {
        self.space().room_bytes(self.disk())
    }
}

impl Trim {
    /// Removes those of these files whose removal has not been cancelled. Returns how many.
    ///
    /// # Errors
    /// A system call failed.
    pub fn finish(self, confirmed: &[BlobFileId]) -> io::Result<usize> {
        let mut count = 0;
        for id in confirmed {
            let _moves = self.store.moves.lock();
            if self.store.with_placed(|placed| placed.trims.get(id) == Some(&self.number)) == Some(true) {
                self.store.settle_dropped(*id)?;
                count += 1;
            }
        }
        Ok(count)
    }
}

impl Drop for Trim {
    fn drop(&mut self) {
        self.store.with_placed(|placed| placed.trims.retain(|_, number| *number != self.number));
    }
}
