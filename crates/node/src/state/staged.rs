//! Blob files that a running command may name, but does not own, because its transaction can still abort.
//!
//! Invariant: a file is removed only if no batch has named it. The batches decide that, not the command or its reply.

use base::BlobFileId;
use blobs::Unnamed;
use journal::Position;
use keyspace::record::names::BlobFileChanges;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The staged files of all commands. [`Node::release_staged`](crate::Node::release_staged) ends their use.
#[derive(Default)]
pub struct StagedFiles(Mutex<BTreeMap<BlobFileId, Unnamed>>);

impl StagedFiles {
    /// Keeps these files until a batch names them, or they are released.
    pub fn add(&self, files: Vec<Unnamed>) {
        self.0.lock().extend(files.into_iter().map(|file| (file.id(), file)));
    }

    /// Whether a command may name this file. It may not after a change of the leader.
    pub fn is_current(&self, id: BlobFileId) -> bool {
        self.0.lock().get(&id).is_some_and(Unnamed::is_current)
    }

    /// Leaves the files that these batches name to the journal.
    pub(crate) fn mark_named(&self, batches: &[(Position, BlobFileChanges)]) {
        let kept = batches.iter().flat_map(|(_, change)| &change.kept);
        for file in self.take(kept) {
            file.name();
        }
    }

    /// Takes out those of `ids` that are here.
    pub(crate) fn take<'i>(&self, ids: impl IntoIterator<Item = &'i BlobFileId>) -> Vec<Unnamed> {
        let mut files = self.0.lock();
        ids.into_iter().filter_map(|id| files.remove(id)).collect()
    }
}

impl Drop for StagedFiles {
    fn drop(&mut self) {
        // The last batches may name them. The next start removes the others.
        for file in std::mem::take(self.0.get_mut()).into_values() {
            file.name();
        }
    }
}
