//! A snapshot of the set of blob files, for a copy of the whole data directory.
//!
//! ```text
//! hold, and copy the journal ─► sync it, settle ─► list ─► link or copy each blob file ─► drop
//! ```
//! The copy looks like the directory after a crash at that moment, so opening it needs no special code. If a file was
//! settled after that moment, its name is either in the tail of the copied journal or not in it at all. So the copy
//! gets it in `new`, where startup looks for it. All other files keep their paths.
//!
//! Invariant: while a [`Held`] exists, no blob file is removed.

use crate::store::{GONE_DIR, Store, new_path, settled_dir, settled_path};
use base::BlobFileId;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

/// The bookkeeping for each copy in progress.
#[derive(Default)]
pub(crate) struct Holds {
    last: u64,
    /// For each copy, the files that were settled since it began.
    moved: BTreeMap<u64, BTreeSet<BlobFileId>>,
}

impl Holds {
    pub(crate) fn is_empty(&self) -> bool {
        self.moved.is_empty()
    }

    pub(crate) fn note_moved(&mut self, id: BlobFileId) {
        self.moved.values_mut().for_each(|moved| _ = moved.insert(id));
    }
}

/// A hold for one copy of the data directory. No blob file is removed until it is dropped.
pub struct Held {
    store: Arc<Store>,
    number: u64,
    /// The files that had already lost their name when the hold began.
    gone: BTreeSet<BlobFileId>,
}

/// A blob file that a copy needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldBlobFile {
    /// The blob file.
    pub id: BlobFileId,
    /// Its path in the copy.
    pub path: String,
}

impl Store {
    /// Keeps all blob files that have a name now. No checkpoint may take effect between this call and the copy of the
    /// journal.
    pub fn hold(self: &Arc<Self>) -> Held {
        let mut state = self.state.lock();
        state.holds.last += 1;
        let number = state.holds.last;
        state.holds.moved.insert(number, BTreeSet::new());
        Held { store: Arc::clone(self), number, gone: state.gone.clone() }
    }
}

impl Held {
    /// Calls `each` with every blob file that had a name when the hold began, and possibly with some that got one
    /// later. All changes in the copied journal must have been settled.
    ///
    /// # Errors
    /// A directory cannot be listed, or `each` has failed.
    pub fn each(&self, mut each: impl FnMut(HeldBlobFile) -> io::Result<()>) -> io::Result<()> {
        let mut visit = |id| {
            let is_settled_since = self.store.state.lock().holds.moved[&self.number].contains(&id);
            each(HeldBlobFile { id, path: if is_settled_since { new_path(id) } else { settled_path(id) } })
        };
        for first in 0..=u8::MAX {
            self.store.ids_in(&settled_dir(first))?.into_iter().try_for_each(&mut visit)?;
        }
        // These lost their name after the hold began. Some may have been listed above.
        let mut lost = self.store.ids_in(GONE_DIR)?.into_iter().filter(|id| !self.gone.contains(id));
        lost.try_for_each(visit)
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.store.state.lock().holds.moved.remove(&self.number);
    }
}
