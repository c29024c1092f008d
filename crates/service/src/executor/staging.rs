//! Writes the large bodies of BLOB PUT to files, on the node that runs the command or its transaction.
//!
//! A queued body stays an argument until EXEC has asked for its file (`engine::staging`). So DISCARD, a failed WATCH
//! and a lost connection leave nothing to remove, and a transaction is sent to another node like any other.
//!
//! In a transaction across shards, shard 0 writes them before any key is locked, and [keeps](KeptWork) them for its decision.
//!
//! Invariant: the files are released when the command ends in any way. The node removes those that no batch has named.

use super::Executor;
use crate::Server;
use crate::blob_io::upload::{BlobWriter, acquire_upload_permit};
use crate::blob_io::{Md5, Unnamed, crc64_of, write_error_cause};
use base::BlobFileId;
use budget::Reservation;
use engine::host::Upload;
use engine::run::Resolved;
use engine::staging::{StagedBodies, large_bodies, large_body};
use engine::transaction::Transaction;
use engine::{Error, Scope, refuse};
use net::tasks::run_blocking;
use node::Node;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use tokio::runtime::Handle;
use wire::args::Args;

/// The files of one command or transaction.
pub(super) struct Staged {
    node: Arc<Node>,
    runtime: Handle,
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
        // If the runtime has ended, so has the process, and the next start removes the files.
        self.runtime.spawn_blocking(move || node.release_staged(&ids));
    }
}

/// The commands of a transaction across shards that shard 0 will run, with the files for their bodies.
pub(super) struct KeptWork {
    pub(super) commands: Transaction,
    staged: Option<Staged>,
    _memory: Reservation,
}

/// Lets the commands of kept work find their files.
pub(super) struct KeptBodies(pub(super) Arc<KeptWork>);

impl StagedBodies for KeptBodies {
    fn find(&self, body: &[u8]) -> Option<Upload> {
        self.0.staged.as_ref()?.find(body)
    }
}

impl Executor {
    /// Writes the large bodies of a command, or of the transaction that it executes.
    pub(super) async fn stage(&mut self, resolved: Resolved, args: &Args<'_>) -> Result<Staged, Error> {
        let bodies: Vec<&[u8]> = match &self.session.transaction {
            Some(transaction) if resolved.spec.scope == Scope::Queued => large_bodies(transaction).collect(),
            _ => large_body(resolved.spec, args).into_iter().collect(),
        };
        stage_bodies(&self.server, self.session.user.name(), bodies).await
    }

    /// Writes the large bodies of commands that run in a later call.
    pub(super) async fn keep_work(&mut self, commands: Transaction) -> Result<Arc<KeptWork>, Error> {
        // They have arrived, so they cannot be refused.
        let mut memory = self.client.memory().reservation();
        memory.force(commands.queued_bytes());
        let bodies: Vec<&[u8]> = large_bodies(&commands).collect();
        let staged = if bodies.is_empty() {
            None
        } else {
            Some(stage_bodies(&self.server, self.session.user.name(), bodies).await?)
        };
        Ok(Arc::new(KeptWork { commands, staged, _memory: memory }))
    }
}

async fn stage_bodies(server: &Arc<Server>, user: &[u8], bodies: Vec<&[u8]>) -> Result<Staged, Error> {
    let leader = server.leader();
    let _permit = acquire_upload_permit(user).await;
    let mut staged = Staged { node: Arc::clone(&server.node), runtime: Handle::current(), uploads: BTreeMap::new() };
    for body in bodies {
        let files = match write(server, body).await {
            // When the command runs again, it is sent to the new leader.
            Err(_) if server.must_forward() || server.leader() != leader => break,
            written => written.map_err(|error| refusal(&error))?,
        };
        let blob_files = files.iter().map(|file| (file.id(), file.bytes())).collect();
        staged.uploads.insert(body.as_ptr().addr(), Upload { blob_files, crc64: crc64_of(&files) });
        staged.node.blobs.staged.add(files);
    }
    Ok(staged)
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
