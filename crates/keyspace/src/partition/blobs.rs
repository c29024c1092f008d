//! What a partition keeps beside the keys of blobs: their order, the bodies in memory, and the changes of blob files.

use crate::record::names::BlobFileChanges;
use std::collections::BTreeSet;
use std::ops::Bound;

/// Memory overhead of one body.
const FRAME_BYTES: usize = 64;

/// The blobs of one partition.
#[derive(Default)]
pub struct Blobs {
    /// The keys of the database of names, sorted, because blobs are listed in order.
    name_keys: BTreeSet<Box<[u8]>>,
    /// The keys of the small bodies that are in memory, and the size of those. Some may have been removed since.
    body_keys: Vec<Box<[u8]>>,
    body_bytes: usize,
    /// The blob file changes of the batch that is being applied.
    pub(super) file_changes: BlobFileChanges,
}

impl Blobs {
    pub(super) fn add_name_key(&mut self, key: &[u8]) {
        self.name_keys.insert(key.into());
    }

    pub(super) fn remove_name_key(&mut self, key: &[u8]) {
        self.name_keys.remove(key);
    }

    /// Records that a body is now in memory.
    pub(super) fn note_body(&mut self, key: &[u8], bytes: usize) {
        self.body_keys.push(key.into());
        self.body_bytes += bytes + FRAME_BYTES;
    }

    /// The keys of buckets and name blocks from `from` on, in order.
    pub fn name_keys<'p>(&'p self, from: &[u8]) -> impl Iterator<Item = &'p [u8]> + use<'p> {
        self.name_keys.range::<[u8], _>((Bound::Included(from), Bound::Unbounded)).map(|key| &**key)
    }

    /// The greatest key of a bucket or a name block that is less than or equal to `key`.
    pub(crate) fn name_key_before(&self, key: &[u8]) -> Option<&[u8]> {
        self.name_keys.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back().map(|key| &**key)
    }

    /// The keys of all bodies of small blobs in memory, if those take more than `bytes_max`. The caller spills them.
    pub fn take_bodies(&mut self, bytes_max: usize) -> Vec<Box<[u8]>> {
        if self.body_bytes <= bytes_max {
            return Vec::new();
        }
        self.body_bytes = 0;
        std::mem::take(&mut self.body_keys)
    }

    /// Whether [`Blobs::take_file_changes`] would return anything.
    #[inline]
    pub(crate) fn has_file_changes(&self) -> bool {
        !self.file_changes.kept.is_empty() || !self.file_changes.dropped.is_empty()
    }

    /// Takes the blob file changes since the last call.
    pub(crate) fn take_file_changes(&mut self) -> Option<BlobFileChanges> {
        self.has_file_changes().then(|| std::mem::take(&mut self.file_changes))
    }
}
