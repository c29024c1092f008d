//! The blob files of an archive: which files a record names, and how an archived file is verified.
//!
//! An empty file stands for one that no member had intact.

use super::error::{At, Error};
use base::{BlobFileId, Reader};
use blobs::{ReadError, Store, places};
use env::{ReadMode, RealDisk};
use journal::{Record, RecordHead};
use keyspace::record::batch;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use values::effect::Effect;

/// The directory of the blob files in an archive.
pub const BLOBS_DIR: &str = "blobs";

/// The blob files that gained and lost their names in some records.
#[derive(Debug, Default)]
pub struct Named {
    /// Files that gained a name.
    pub kept: BTreeSet<BlobFileId>,
    /// Files that lost it.
    pub dropped: BTreeSet<BlobFileId>,
}

impl Named {
    /// Adds the files of a record.
    pub fn note(&mut self, head: &RecordHead, body: &[u8]) {
        if !head.kind.has_effects() {
            return;
        }
        for batch in batch::batches(head, body).iter().flatten() {
            let mut reader = Reader::new(batch.effects);
            while !reader.is_empty() {
                match Effect::decode(&mut reader) {
                    Ok((_, Effect::BlobFiles { kept, dropped })) => {
                        self.kept.extend(kept.file_ids());
                        self.dropped.extend(dropped.file_ids());
                    }
                    Ok(_) => {}
                    // A replay reports it.
                    Err(_) => return,
                }
            }
        }
    }

    /// As [`Named::note`].
    pub fn note_record(&mut self, record: &Record<'_>) {
        self.note(&record.head, record.body);
    }

    /// The files that still have their name, and that the data directory `dir` lacks.
    pub fn missing_in(&self, dir: &Path) -> BTreeSet<BlobFileId> {
        let is_missing = |id: &BlobFileId| places(*id).iter().all(|path| !dir.join(path).exists());
        self.kept.difference(&self.dropped).copied().filter(is_missing).collect()
    }
}

/// Reads a whole blob file, which has its own checksums. Errors name `source`, of which it is a copy.
pub fn verify(id: BlobFileId, file: &Path, source: &Path) -> Result<(), Error> {
    let (dir, name) = (file.parent().unwrap_or(file), file.file_name().unwrap_or_default().to_string_lossy());
    let read = Store::new(Arc::new(RealDisk::open(dir).at(dir)?)).open_at(id, &name).and_then(|blob_file| {
        let mut block = Vec::new();
        (0..blob_file.block_count()).try_for_each(|index| blob_file.read_block(index, &mut block, ReadMode::Wait))
    });
    read.map_err(|error| match error {
        ReadError::Io(error) => Error::Io { path: source.to_owned(), source: error },
        damage => Error::damaged(source, damage),
    })
}

/// The notice for an empty file in an archive.
pub fn lost_notice(path: &Path) -> String {
    format!("{}: the blob file was lost before it could be archived", path.display())
}
