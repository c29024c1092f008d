//! Keeps deleted blob files until they are archived.
//!
//! ```text
//! blobs/gone/<id> ─► blobs/retained/<id> ─► archived ─► removed
//! ```
//! The file `blobs/RETAIN` turns this on, so it applies to the clean-up at the start, too.
//!
//! Invariant: a retained blob file never counts as a copy. Only [`Store::open_retained`] finds it.

use crate::blob_file::{BlobFile, ReadError};
use crate::store::{Store, found};
use base::BlobFileId;
use std::io;
use std::sync::atomic::Ordering;

const RETAIN_PATH: &str = "blobs/RETAIN";
const RETAINED_DIR: &str = "blobs/retained";

/// The path of a retained blob file.
pub fn retained_path(id: BlobFileId) -> String {
    format!("{RETAINED_DIR}/{id}")
}

impl Store {
    /// Retains deleted blob files from now on, durably, or stops that and removes those that were retained.
    ///
    /// # Errors
    /// A system call failed. The change applies until the next start anyway.
    pub fn set_retains(&self, retains: bool) -> io::Result<()> {
        match (self.retains.swap(retains, Ordering::AcqRel), retains) {
            (false, true) => {
                self.ensure_dir(RETAINED_DIR)?;
                env::write_whole(&*self.disk, RETAIN_PATH, b"")
            }
            (true, false) => {
                self.release(&self.retained()?)?;
                found(self.disk.remove(RETAIN_PATH)).map(drop)
            }
            _ => Ok(()),
        }
    }

    /// The retained blob files.
    ///
    /// # Errors
    /// The directory cannot be listed.
    pub fn retained(&self) -> io::Result<Vec<BlobFileId>> {
        self.ids_in(RETAINED_DIR)
    }

    /// Removes retained blob files.
    ///
    /// # Errors
    /// A system call failed. Call it again.
    pub fn release(&self, ids: &[BlobFileId]) -> io::Result<()> {
        ids.iter().try_for_each(|id| found(self.disk.remove(&retained_path(*id))).map(drop))
    }

    /// As [`Store::open_here`], but also finds a retained blob file.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn open_retained(&self, id: BlobFileId) -> Result<BlobFile, ReadError> {
        match self.open_here(id) {
            Err(ReadError::Absent(_)) => self.open_at(id, &retained_path(id)),
            opened => opened,
        }
    }

    /// Reads whether the last run retained blob files.
    pub(crate) fn read_retention(&self) -> io::Result<()> {
        self.retains.store(found(self.disk.open(RETAIN_PATH).map(drop))?, Ordering::Release);
        Ok(())
    }

    /// Removes or retains a blob file that has lost its name.
    pub(crate) fn discard(&self, id: BlobFileId, path: &str) -> io::Result<()> {
        if !self.retains.load(Ordering::Acquire) {
            return found(self.disk.remove(path)).map(drop);
        }
        self.ensure_dir(RETAINED_DIR)?;
        found(self.disk.rename(path, &retained_path(id)))?;
        // If both names were links to the same file, the rename did nothing.
        found(self.disk.remove(path)).map(drop)
    }
}
