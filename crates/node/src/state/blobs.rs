//! The blob files of a node, and the uploads that have no blob name yet.

use crate::state::scrub::Scrub;
use crate::state::staged::StagedFiles;
use crate::state::writers::Writers;
use blobs::{Store, Unnamed};
use journal::Position;
use keyspace::Keyspace;
use keyspace::record::names::BlobFileChanges;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// An upload that no command has committed for this long is discarded. Its connection has ended.
const UPLOAD_IDLE_MAX: Duration = Duration::from_hours(1);

/// Most uploads whose files wait for a command.
const UPLOADS_MAX: usize = 10_000;

/// The node's blob files, and the uploads and name changes that are not settled yet.
pub struct Blobs {
    /// The files.
    pub store: Arc<Store>,
    /// Uploads that wait for their command.
    pub uploads: Uploads,
    /// The bodies of running commands.
    pub staged: StagedFiles,
    /// The threads that write uploads.
    pub writers: Writers,
    /// Verifies all files periodically.
    pub scrub: Scrub,
    /// Changes whose batch was not durable, or not committed, at the last check.
    pub(crate) waiting: Mutex<Vec<(Position, BlobFileChanges)>>,
}

impl Blobs {
    pub(crate) fn new(store: Arc<Store>) -> Blobs {
        Blobs {
            store,
            uploads: Uploads::default(),
            staged: StagedFiles::default(),
            writers: Writers::default(),
            scrub: Scrub::default(),
            waiting: Mutex::default(),
        }
    }

    /// Takes the changes of the batches since the last call. Lock `waiting` first.
    pub(crate) fn take_changes(&self, keyspace: &Keyspace) -> Vec<(Position, BlobFileChanges)> {
        let changes = keyspace.take_blob_file_changes();
        self.staged.mark_named(&changes);
        changes
    }

    /// Forgets the unsettled changes before the live state is reloaded. The reload reports the committed ones again.
    pub(crate) fn forget_unsettled(&self, keyspace: &Keyspace) {
        let mut waiting = self.waiting.lock();
        drop(self.take_changes(keyspace));
        waiting.clear();
    }
}

/// The files of finished uploads, until a command commits them to a blob.
#[derive(Default)]
pub struct Uploads(Mutex<BTreeMap<Vec<u8>, Upload>>);

struct Upload {
    files: Vec<Unnamed>,
    received_ns: u64,
    /// A transaction that has not ended has named its files.
    is_reserved: bool,
}

impl Upload {
    /// Whether its files may still be named. They may not after a change of the leader.
    fn is_current(&self) -> bool {
        self.files.iter().all(Unnamed::is_current)
    }
}

impl Uploads {
    /// Registers an upload's files for the command that passes this ID. The ID must be random, because any client may
    /// pass it.
    ///
    /// # Errors
    /// Too many uploads are waiting, or the leader has changed since the files were sent. The files are returned.
    pub fn offer(&self, id: &[u8], files: Vec<Unnamed>, now_ns: u64) -> Result<(), Vec<Unnamed>> {
        let mut uploads = self.0.lock();
        let upload = Upload { files, received_ns: now_ns, is_reserved: false };
        if UPLOADS_MAX <= uploads.len() || !upload.is_current() {
            return Err(upload.files);
        }
        uploads.insert(id.to_vec(), upload);
        Ok(())
    }

    /// Shows an upload's files, and keeps them for the caller until [`Uploads::settle`]. `None` if there is no such upload, or
    /// this node has not been the leader continuously since the files were sent.
    pub fn reserve<T>(&self, id: &[u8], look: impl FnOnce(&[Unnamed]) -> T) -> Option<T> {
        let mut uploads = self.0.lock();
        let upload = uploads.get_mut(id).filter(|upload| !upload.is_reserved && upload.is_current())?;
        upload.is_reserved = true;
        Some(look(&upload.files))
    }

    /// Names the files of a reserved upload, or else ends the reservation.
    pub fn settle(&self, id: &[u8], is_named: bool) {
        let mut uploads = self.0.lock();
        if is_named {
            uploads.remove(id).into_iter().flat_map(|upload| upload.files).for_each(|file| _ = file.name());
        } else if let Some(upload) = uploads.get_mut(id) {
            upload.is_reserved = false;
        }
    }

    /// The size of an upload; 0 if there is none with this id.
    pub fn bytes_of(&self, id: &[u8]) -> u64 {
        self.0.lock().get(id).map_or(0, |upload| upload.files.iter().map(Unnamed::bytes).sum())
    }

    /// Takes an upload's files in order to remove them.
    pub fn take(&self, id: &[u8]) -> Option<Vec<Unnamed>> {
        let mut uploads = self.0.lock();
        if uploads.get(id)?.is_reserved { None } else { uploads.remove(id).map(|upload| upload.files) }
    }

    pub(crate) fn discard_idle(&self, now_ns: u64) {
        let is_idle = |upload: &Upload| {
            let idle_ns = u128::from(now_ns.saturating_sub(upload.received_ns));
            !upload.is_reserved && (UPLOAD_IDLE_MAX.as_nanos() < idle_ns || !upload.is_current())
        };
        let mut uploads = self.0.lock();
        if uploads.values().any(is_idle) {
            uploads.retain(|_, upload| !is_idle(upload));
        }
    }
}
