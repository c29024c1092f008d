//! Makes the files of an upload available to the command that names them, on whichever node leads.
//!
//! ```text
//! offer ─► BLOB COMMIT or BLOB PART ─► withdraw
//!   ▲        └► the leader does not know the offer
//!   └─────────── the files are copied to new ones
//! ```
//! Invariant: a file is offered once. Another leader may already have ordered its deletion, so it gets a copy with a new ID.

use super::upload::{BlobWriter, REWRITE_COUNT_MAX};
use super::{Md5, Unnamed, random_id};
use crate::Server;
use blobs::BlobFile;
use clients::failures::Failure;
use net::tasks::run_blocking;
use std::sync::Arc;

/// Why an upload has failed if [`Offer::renew`] does.
pub const OFFER_LOST: &str = "the leader changed during the upload; send it again";
/// An offer with more files is not renewed, because each would stay open.
const OPEN_COUNT_MAX: usize = 16;

/// Files that wait for a command. After the command, call [`Offer::withdraw`].
pub struct Offer {
    server: Arc<Server>,
    id: Vec<u8>,
    /// All the files, or none if the offer cannot be renewed. They stay readable after their deletion.
    sources: Vec<Arc<BlobFile>>,
    rewrite_count: usize,
}

impl Offer {
    /// Returns `None` and removes the files if too many uploads wait, or if no leader takes them.
    pub async fn new(server: &Arc<Server>, files: Vec<Unnamed>) -> Option<Offer> {
        let mut offer = Offer { server: Arc::clone(server), id: Vec::new(), sources: Vec::new(), rewrite_count: 0 };
        if server.has_failover() && files.len() <= OPEN_COUNT_MAX {
            let store = Arc::clone(&server.node.blobs.store);
            let ids: Vec<_> = files.iter().map(Unnamed::id).collect();
            let open = move || ids.into_iter().map(|id| store.open_here(id).ok().map(Arc::new)).collect::<Option<_>>();
            offer.sources = run_blocking(open).await.unwrap_or_default();
        }
        if offer.send(files).await || offer.renew().await {
            return Some(offer);
        }
        offer.withdraw().await;
        None
    }

    /// The ID by which BLOB COMMIT and BLOB PART take the files.
    pub fn id(&self) -> &[u8] {
        &self.id
    }

    /// Offers the same bytes under a new ID, after the command has not found them. Returns whether that has succeeded.
    pub async fn renew(&mut self) -> bool {
        self.end().await;
        while !self.sources.is_empty() && self.rewrite_count < REWRITE_COUNT_MAX {
            self.rewrite_count += 1;
            let leader = self.server.leader();
            if let Some(files) = Box::pin(self.copies()).await {
                if self.send(files).await {
                    return true;
                }
            } else if !self.server.has_quorum() || self.server.leader() == leader {
                break;
            }
        }
        self.server.statistics.failures.note(Failure::Interrupted, "the leader did not take the files of an upload");
        false
    }

    /// Removes the files unless the command has taken them.
    pub async fn withdraw(self) {
        self.end().await;
        if !self.sources.is_empty() {
            // Closing a removed file frees its space, which can take long.
            net::tasks::spawn_blocking(move || drop(self.sources));
        }
    }

    async fn copies(&self) -> Option<Vec<Unnamed>> {
        let (mut writer, mut files) = (BlobWriter::new(&self.server, None::<Md5>), Vec::new());
        for source in &self.sources {
            let Ok(file) = writer.rewrite(Arc::clone(source)).await else {
                run_blocking(move || drop(files)).await;
                return None;
            };
            files.push(file);
        }
        Some(files)
    }

    async fn send(&mut self, files: Vec<Unnamed>) -> bool {
        self.id = random_id(&self.server).to_string().into_bytes();
        if files.iter().any(|file| file.lease.is_some()) {
            return self.server.remote_blobs().offer(&self.id, files).await;
        }
        let Err(files) = self.server.node.blobs.uploads.offer(&self.id, files, env::monotonic_ns()) else {
            return true;
        };
        run_blocking(move || drop(files)).await;
        false
    }

    async fn end(&self) {
        self.server.remote_blobs().end_offer(&self.id);
        if let Some(files) = self.server.node.blobs.uploads.take(&self.id) {
            run_blocking(move || drop(files)).await;
        }
    }
}
