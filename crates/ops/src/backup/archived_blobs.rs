//! Copies blob files into an archive, and keeps deleted ones until it has them.
//!
//! Invariants:
//! - A file is archived before the record that names it. If no member has it intact, an empty file says so.
//! - A deleted file stays in the data directory until the archive has everything up to its deletion.

use super::blob_files::download;
use base::BlobFileId;
use blobs::{ReadError, Store, places, retained_path};
use cluster::blobs::Placer;
use datadir::backup::blob_archive::verify;
use datadir::backup::error::{At, Error};
use datadir::backup::staging::Staging;
use datadir::backup::storage::Storage;
use datadir::files::link_or_copy;
use env::RealDisk;
use node::Node;
use node::clock::TOLERANCE_MS;
use service::Server;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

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
    match Placer::of(server).remote(id).map_err(ReadError::from).and_then(|remote| download(remote, store, id)) {
        Ok(()) => Ok(Some(staging.join(home))),
        Err(ReadError::Absent(_)) => Ok(None),
        Err(error) => Err(Error::Refused(format!("cannot read the blob file {id} from another member: {error}"))),
    }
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
