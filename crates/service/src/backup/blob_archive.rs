//! The blob files of an archive: which files a record names, how they are copied, and how long deleted ones stay.
//!
//! Invariants:
//! - A file is archived before the record that names it. If no member has it intact, an empty file says so.
//! - A deleted file stays in the data directory until the archive has everything up to its deletion.

use super::error::{At, Error};
use super::pieces::download;
use super::staging::Staging;
use super::storage::{Storage, link_or_copy};
use crate::Server;
use base::{BlobFileId, Reader};
use blobs::{ReadError, Store, places, retained_path};
use env::{ReadMode, RealDisk};
use journal::{Record, RecordHead};
use keyspace::batch;
use keyspace::effect::Effect;
use node::Node;
use node::clock::TOLERANCE_MS;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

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

/// Stores each file as `DIR/ID`, after verifying it. A member reads those that it lacks from the others.
pub fn store_all(server: &Server, ids: &BTreeSet<BlobFileId>, storage: &Storage, dir: &str) -> Result<(), Error> {
    if ids.is_empty() {
        return Ok(());
    }
    let data_dir = server.settings.data_dir();
    let staging = Staging::new(&data_dir)?;
    let store = Store::new(Arc::new(RealDisk::open(&staging.0).at(&staging.0)?));
    for id in ids {
        let path = format!("{dir}/{id}");
        let staged = match stage_own(*id, &data_dir, &staging.0)? {
            None if server.node.cluster.is_some() => stage_remote(server, *id, &store, &staging.0)?,
            staged => staged,
        };
        if let Some(staged) = staged {
            storage.upload(&staged, &path)?;
            fs::remove_file(&staged).at(&staged)?;
        } else if storage.create(&path, Vec::new())? {
            tracing::error!(%id, "a blob file is missing or damaged, so point-in-time recovery lacks its blob");
        }
    }
    Ok(())
}

/// Links or copies a file of the data directory into `staging`. Returns `None` if it is missing or damaged.
fn stage_own(id: BlobFileId, data_dir: &Path, staging: &Path) -> Result<Option<PathBuf>, Error> {
    let to = staging.join(id.to_string());
    // In the order in which it moves.
    for from in places(id).into_iter().chain([retained_path(id)]).map(|path| data_dir.join(path)) {
        match link_or_copy(&from, &to) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            staged => staged.at(&from)?,
        }
        return match verify(id, &to, &from) {
            Err(Error::Damaged(_)) => Ok(None),
            verified => verified.map(|()| Some(to)),
        };
    }
    Ok(None)
}

/// Reads a file from another member. Returns `None` if all members answer, and none has it.
fn stage_remote(server: &Server, id: BlobFileId, store: &Arc<Store>, staging: &Path) -> Result<Option<PathBuf>, Error> {
    let [home, ..] = places(id);
    match server.placer.remote(id).map_err(ReadError::from).and_then(|remote| download(remote, store, id)) {
        Ok(()) => Ok(Some(staging.join(home))),
        Err(ReadError::Absent(_)) => Ok(None),
        Err(error) => Err(Error::Refused(format!("cannot read the blob file {id} from another member: {error}"))),
    }
}

/// Reads a whole blob file, which has its own checksums. Errors name `source`, of which it is a copy.
pub fn verify(id: BlobFileId, file: &Path, source: &Path) -> Result<(), Error> {
    let (dir, name) = (file.parent().unwrap_or(file), file.file_name().unwrap_or_default().to_string_lossy());
    let read = Store::new(Arc::new(RealDisk::open(dir).at(dir)?)).open_at(id, &name).and_then(|piece| {
        let mut block = Vec::new();
        (0..piece.block_count()).try_for_each(|index| piece.read_block(index, &mut block, ReadMode::Wait))
    });
    read.map_err(|error| match error {
        ReadError::Io(error) => Error::Io { path: source.to_owned(), source: error },
        damage => Error::damaged(source, damage),
    })
}

/// The deleted files that the node retained at one time.
#[derive(Default)]
pub struct Retained {
    ids: Vec<BlobFileId>,
    /// All of them were deleted before this time, on the clock of any member.
    before_ms: i64,
}

impl Retained {
    /// Removes the files that were deleted before `until_ms`, up to which the archive is complete. Notes later ones.
    pub fn release(&mut self, node: &Node, until_ms: i64) -> io::Result<()> {
        if self.ids.is_empty() || self.before_ms <= until_ms {
            let store = &node.blobs.store;
            store.release(&self.ids)?;
            self.ids = store.retained()?;
            let margin_ms = if node.cluster.is_some() { 2 * TOLERANCE_MS as i64 } else { 0 };
            self.before_ms = node.moment().now.0 + margin_ms;
        }
        Ok(())
    }
}

/// The notice for an empty file in an archive.
pub fn lost_notice(path: &Path) -> String {
    format!("{}: the blob file was lost before it could be archived", path.display())
}
