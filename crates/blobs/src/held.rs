//! The pieces of one moment, for a copy of the whole data directory.
//!
//! ```text
//! hold, and copy the journal ─► sync it, settle ─► list ─► link or copy each piece ─► drop
//! ```
//! A copy is what a crash at that moment would leave, so opening it needs no code of its own. A piece that was settled
//! since then has its name in the end of the copied journal or not at all. In the copy it is in `new`, where a start
//! looks for it. All others are where they were.
//!
//! Invariant: while a [`Held`] exists, no piece is removed.

use crate::store::{GONE_DIR, Store, home_dir, new_path, settled_path};
use base::BlobFileId;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

/// What the store notes for each copy that is being made.
#[derive(Default)]
pub(crate) struct Holds {
    last: u64,
    /// Pieces that were moved to their home since each copy began.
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

/// See the module's text. Ends when it is dropped.
pub struct Held {
    store: Arc<Store>,
    number: u64,
    /// Had no name any more when the moment came.
    gone: BTreeSet<BlobFileId>,
}

/// A piece that a copy needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldBlobFile {
    /// The piece.
    pub id: BlobFileId,
    /// Its path in the copy.
    pub path: String,
}

impl Store {
    /// Keeps all pieces that have a name now. No checkpoint may take effect between this and the copy of the journal.
    pub fn hold(self: &Arc<Self>) -> Held {
        let mut state = self.state.lock();
        state.holds.last += 1;
        let number = state.holds.last;
        state.holds.moved.insert(number, BTreeSet::new());
        Held { store: Arc::clone(self), number, gone: state.gone.clone() }
    }
}

impl Held {
    /// Calls `each` with every piece of the moment, and perhaps with some that got their name later. All changes that
    /// the copied journal speaks of must have been settled.
    ///
    /// # Errors
    /// A directory cannot be listed, or `each` has failed.
    pub fn each(&self, mut each: impl FnMut(HeldBlobFile) -> io::Result<()>) -> io::Result<()> {
        let mut tell = |id| {
            let is_settled_since = self.store.state.lock().holds.moved[&self.number].contains(&id);
            each(HeldBlobFile { id, path: if is_settled_since { new_path(id) } else { settled_path(id) } })
        };
        for first in 0..=u8::MAX {
            self.store.ids_in(&home_dir(first))?.into_iter().try_for_each(&mut tell)?;
        }
        // These lost their name after the moment. Some were listed before.
        let mut lost = self.store.ids_in(GONE_DIR)?.into_iter().filter(|id| !self.gone.contains(id));
        lost.try_for_each(tell)
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.store.state.lock().holds.moved.remove(&self.number);
    }
}
