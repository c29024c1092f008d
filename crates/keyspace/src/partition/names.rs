//! Applies changes to blob names, and keeps their keys in order.

use super::{Applied, Partition, Stamp};
use crate::record::names::BlobFileChanges;
use std::ops::Bound;
use values::effect::run::RunChange;
use values::value::{Kind, Value};

/// Memory overhead of one body.
const FRAME_BYTES: usize = 64;

/// Bodies of small blobs that are in memory. Some may have been removed since.
#[derive(Default)]
pub(super) struct Bodies {
    keys: Vec<Box<[u8]>>,
    bytes: usize,
}

impl Bodies {
    /// Records that a body is now in memory.
    pub(super) fn note(&mut self, key: &[u8], bytes: usize) {
        self.keys.push(key.into());
        self.bytes += bytes + FRAME_BYTES;
    }
}

impl Partition {
    pub(super) fn change_run(&mut self, db: u8, key: &[u8], change: &RunChange<'_>, stamp: &Stamp) -> Applied {
        let creates = matches!(change, RunChange::Put { .. });
        self.with_collection(db, key, Kind::Run, creates, stamp, |value| {
            let Value::Run(run) = value else { return Applied::default() };
            match change {
                RunChange::Put { name, record } => Applied { added: u64::from(run.put(name, record)), removed: 0 },
                RunChange::Remove { name } => Applied { added: 0, removed: u64::from(run.remove(name)) },
                RunChange::Cut { from } => Applied { added: 0, removed: run.cut(from) as u64 },
            }
        })
    }

    /// The keys of buckets and runs from `from` on, in order.
    pub fn name_keys<'p>(&'p self, from: &[u8]) -> impl Iterator<Item = &'p [u8]> + use<'p> {
        self.name_keys.range::<[u8], _>((Bound::Included(from), Bound::Unbounded)).map(|key| &**key)
    }

    /// The greatest key of a bucket or a run that is less than or equal to `key`.
    pub(crate) fn name_key_before(&self, key: &[u8]) -> Option<&[u8]> {
        self.name_keys.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back().map(|key| &**key)
    }

    /// The keys of all bodies of small blobs in memory, if those take more than `bytes_max`. The caller spills them.
    pub fn take_bodies(&mut self, bytes_max: usize) -> Vec<Box<[u8]>> {
        if self.bodies.bytes <= bytes_max { Vec::new() } else { std::mem::take(&mut self.bodies).keys }
    }

    /// Whether [`Partition::take_blob_file_changes`] would return anything.
    #[inline]
    pub(crate) fn has_blob_file_changes(&self) -> bool {
        !self.blob_file_changes.kept.is_empty() || !self.blob_file_changes.dropped.is_empty()
    }

    /// Takes the blob file changes since the last call.
    pub(crate) fn take_blob_file_changes(&mut self) -> Option<BlobFileChanges> {
        self.has_blob_file_changes().then(|| std::mem::take(&mut self.blob_file_changes))
    }
}
