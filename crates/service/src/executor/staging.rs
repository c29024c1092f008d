//! Writes the large bodies of BLOB PUT to files, on the node that runs the command or its transaction.
//!
//! A queued body stays an argument until EXEC has asked for its file (`engine::staging`). So DISCARD, a failed WATCH
//! and a lost connection leave nothing to remove, and a transaction is sent to another node like any other.
//!
//! Invariant: the files are released when the command ends in any way. The node removes those that no batch has named.

use super::Executor;
use crate::Server;
use crate::blob_io::upload::{BlobWriter, acquire_upload_permit, run_blocking};
use crate::blob_io::{Md5, Unnamed, crc64_of, write_error_cause};
use base::BlobFileId;
use engine::host::Upload;
use engine::run::Resolved;
use engine::staging::{StagedBodies, large_bodies, large_body};
use engine::{Error, Scope, refuse};
use node::Node;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use wire::args::Args;

/// The files of one command or transaction.
pub(super) struct Staged {
    node: Arc<Node>,
    /// By the address of the argument, which does not move while its command is stopped.
    uploads: BTreeMap<usize, Upload>,
}

impl StagedBodies for Staged {
    fn find(&self, body: &[u8]) -> Option<Upload> {
        let upload = self.uploads.get(&body.as_ptr().addr())?;
        upload.blob_files.iter().all(|(id, _)| self.node.blobs.staged.is_current(*id)).then(|| upload.clone())
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        let node = Arc::clone(&self.node);
        let ids: Vec<BlobFileId> = self.uploads.values().flat_map(|one| &one.blob_files).map(|(id, _)| *id).collect();
        // Without a runtime, the process is ending, and the next start removes the files.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn_blocking(move || node.release_staged(&ids));
        }
    }
}

impl Executor {
    /// Writes the large bodies of a command, or of the transaction that it executes.
    pub(super) async fn stage(&mut self, resolved: Resolved, args: &Args<'_>) -> Result<Staged, Error> {
        let bodies: Vec<&[u8]> = match &self.session.transaction {
            Some(transaction) if resolved.spec.scope == Scope::Queued => large_bodies(transaction).collect(),
            _ => large_body(resolved.spec, args).into_iter().collect(),
        };
        let leader = self.server.leader();
        let _permit = acquire_upload_permit(self.session.user.name()).await;
        let mut staged = Staged { node: Arc::clone(&self.server.node), uploads: BTreeMap::new() };
        for body in bodies {
            let files = match write(&self.server, body).await {
                // When the command runs again, it is sent to the new leader.
                Err(_) if self.server.must_forward() || self.server.leader() != leader => break,
                written => written.map_err(|error| refusal(&error))?,
            };
            let blob_files = files.iter().map(|file| (file.id(), file.bytes())).collect();
            staged.uploads.insert(body.as_ptr().addr(), Upload { blob_files, crc64: crc64_of(&files) });
            staged.node.blobs.staged.add(files);
        }
        Ok(staged)
    }
}

/// Writes a body to files, which are durable on return.
async fn write(server: &Arc<Server>, body: &[u8]) -> io::Result<Vec<Unnamed>> {
    let mut writer = BlobWriter::on_leader(server, None::<Md5>);
    let written = async {
        writer.begin(Some(body.len() as u64)).await?;
        writer.take(body).await?;
        writer.finish().await
    };
    if let Err(error) = written.await {
        run_blocking(move || drop(writer)).await;
        return Err(error);
    }
    Ok(writer.into_parts().0)
}

/// The reply to a command whose body could not be written.
fn refusal(error: &io::Error) -> Error {
    match (error.kind(), error.get_ref()) {
        (io::ErrorKind::StorageFull, Some(reason)) => {
            refuse!("MISCONF the cluster has no space left for this blob: {reason}")
        }
        (io::ErrorKind::StorageFull, None) => Error::text(
            "MISCONF the disk has no space left for this blob (blob-free-min is left free), or no free inodes",
        ),
        (io::ErrorKind::NotConnected, _) => {
            Error::text("TRYAGAIN too few members of the cluster could store this blob")
        }
        _ => {
            tracing::error!(%error, "cannot write the blob");
            refuse!("MISCONF the blob's file is not writable: {}", write_error_cause(error))
        }
    }
}
