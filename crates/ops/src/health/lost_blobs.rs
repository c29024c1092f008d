//! Finds the names of the blobs whose files are damaged, missing, or on no reachable member.
//!
//! ```text
//! failed downloads, blobs/bad, the leader's scan ─► files ─► one search of all buckets ─► names, rechecked in each round
//! ```
//! Only a single node or the leader does this. Other members repair their files from the leader's.

use super::code::Code;
use super::report::Report;
use super::text::counted;
use super::{INTERVAL, Monitor, PAUSE_FACTOR, PAUSE_MAX};
use base::{BlobFileId, DbId};
use blobs::{ReadError, Store};
use cluster::blobs::Placer;
use commands::blobs::files::{AFTER_UPLOADS, listing_after};
use engine::health::BlobName;
use env::ReadMode;
use net::tasks::run_blocking;
use service::Server;
use service::blob_io::blob_info::BlobInfo;
use service::blob_io::download::BLOCKS_AT_ONCE;
use service::executor::{CallError, ErrorCode, Executor};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Instant;
use wire::value::Value;

/// Most blobs that a finding names.
const LISTED_MAX: usize = 20;
/// Most files of failed downloads that are tracked.
const FILES_MAX: usize = 1000;

/// The blobs that cannot be read.
#[derive(Default)]
pub(super) struct LostBlobs {
    damaged: BTreeSet<NamedVersion>,
    unavailable: BTreeSet<BlobName>,
}

impl LostBlobs {
    /// Reports the damaged blobs, and adds the names to the problem about unavailable files.
    pub(super) fn check(&self, report: &mut Report) {
        if let Some(problem) = report.problems.iter_mut().find(|problem| problem.code == Code::BlobsUnavailable) {
            problem.blobs = self.unavailable.iter().take(LISTED_MAX).cloned().collect();
        }
        if !self.damaged.is_empty() {
            let mut summary =
                format!("The data of {} is damaged or missing.", counted(self.damaged.len() as u64, "blob"));
            let listed = self.damaged.iter().take(LISTED_MAX);
            if listed.clone().any(|(_, id)| id != b"null") {
                let ids: Vec<_> = listed.clone().map(|(_, id)| String::from_utf8_lossy(id)).collect();
                summary = format!("{summary} Versions: {}.", ids.join(", "));
            }
            report.add(Code::BlobsDamaged, None, summary).blobs = listed.map(|(name, _)| name.clone()).collect();
        }
    }
}

/// A blob, and the ID of a version of it.
type NamedVersion = (BlobName, Vec<u8>);

#[derive(Default)]
struct Tracker {
    /// Local files that cannot be read, each with the block at which that fails.
    damaged: BTreeMap<BlobFileId, u64>,
    /// The files that were searched for, each with its blob if it has one.
    names: BTreeMap<BlobFileId, Option<NamedVersion>>,
    /// The store's count when the quarantined files were last listed.
    quarantined_count: Option<u64>,
}

/// Runs until the server is gone.
pub(super) async fn run(server: Weak<Server>) {
    let mut tracker = Tracker::default();
    while let Some(server) = server.upgrade() {
        let begun = Instant::now();
        if server.must_forward() {
            tracker = Tracker::default();
            *Monitor::of(&server).lost_blobs.lock() = LostBlobs::default();
        } else if let Ok(lost) = tracker.round(&server).await {
            *Monitor::of(&server).lost_blobs.lock() = lost;
        }
        drop(server);
        tokio::time::sleep((begun.elapsed() * PAUSE_FACTOR).clamp(INTERVAL, PAUSE_MAX)).await;
    }
}

impl Tracker {
    async fn round(&mut self, server: &Arc<Server>) -> Result<LostBlobs, CallError> {
        self.examine_files(server).await;
        let unavailable = Placer::of(server).progress().map_or_default(|scan| scan.unavailable);
        let mut wanted: BTreeSet<BlobFileId> = self.damaged.keys().chain(&unavailable).copied().collect();
        self.names.retain(|id, _| wanted.remove(id));
        let mut executor = Executor::maintenance(server, DbId(0));
        for (id, blob) in &self.names {
            if let Some(version) = blob
                && !files_of(&mut executor, version).await?.contains(id)
            {
                // The blob was deleted, replaced or renamed.
                wanted.insert(*id);
            }
        }
        if !wanted.is_empty() {
            let mut found = search(&mut executor, &wanted).await?;
            self.names.extend(wanted.into_iter().map(|id| (id, found.remove(&id))));
        }
        let name_of = |id: &BlobFileId| self.names.get(id)?.clone();
        self.damaged.retain(|id, _| name_of(id).is_some());
        Ok(LostBlobs {
            damaged: self.damaged.keys().filter_map(name_of).collect(),
            unavailable: unavailable.iter().filter_map(name_of).map(|(name, _)| name).collect(),
        })
    }

    /// Updates `damaged`. A member that stores only its share of the files leaves them to the leader's scan.
    async fn examine_files(&mut self, server: &Server) {
        let (store, mut files) = (Arc::clone(&server.node.blobs.store), std::mem::take(&mut self.damaged));
        let room = FILES_MAX.saturating_sub(files.len());
        files.extend(server.statistics.failures.take_unreadable().into_iter().take(room));
        let count = store.quarantined_count();
        let lists = !server.is_cluster_member() && self.quarantined_count.replace(count) != Some(count);
        if !lists && files.is_empty() {
            return;
        }
        self.damaged = run_blocking(move || {
            if lists {
                files.extend(store.quarantined().into_iter().flatten().map(|id| (id, 0)));
            }
            files.retain(|id, block| !store.is_placed() && is_damaged(&store, *id, *block));
            files
        })
        .await;
    }
}

/// Repeats the read that has failed.
fn is_damaged(store: &Store, id: BlobFileId, first: u64) -> bool {
    let read = store.open_here(id).and_then(|file| {
        let mut blocks = first..file.block_count().min(first + BLOCKS_AT_ONCE);
        blocks.try_for_each(|index| file.read_block(index, &mut Vec::new(), ReadMode::Wait))
    });
    read.is_err_and(|error| !matches!(error, ReadError::Io(error) if env::is_out_of_resources(&error)))
}

/// The files of a version, or none if it does not exist.
async fn files_of(executor: &mut Executor, ((bucket, name), id): &NamedVersion) -> Result<Vec<BlobFileId>, CallError> {
    tokio::task::yield_now().await;
    match executor.query(&[b"BLOB", b"OPEN", bucket, name, b"VERSION", id]).await {
        Err(CallError::Reply(error))
            if matches!(error.code(), ErrorCode::Marker | ErrorCode::NoBucket | ErrorCode::NoVersion) =>
        {
            Ok(Vec::new())
        }
        reply => Ok(BlobInfo::of(&reply?).blob_files.into_iter().map(|(id, _)| id).collect()),
    }
}

/// Finds the blobs of these files. It opens only the blobs on those pages of BLOB FILES that have one of them.
async fn search(
    executor: &mut Executor,
    wanted: &BTreeSet<BlobFileId>,
) -> Result<BTreeMap<BlobFileId, NamedVersion>, CallError> {
    let mut found = BTreeMap::new();
    for bucket in executor.query(&[b"BLOB", b"BUCKETS"]).await?.elements() {
        let (bucket, mut next) = (bucket.to_bytes(), Some(AFTER_UPLOADS.to_vec()));
        while let Some(cursor) = next.take().filter(|_| found.len() < wanted.len()) {
            tokio::task::yield_now().await;
            let page = executor.query(&[b"BLOB", b"FILES", &bucket, &cursor]).await?;
            let [ids, after] = page.elements() else { break };
            next = after.as_bytes().map(<[u8]>::to_vec);
            let mut hits: BTreeSet<_> = ids.to_bytes().as_chunks::<16>().0.iter().copied().map(BlobFileId).collect();
            hits.retain(|id| wanted.contains(id));
            let Some((name, id)) = listing_after(&cursor).filter(|_| !hits.is_empty()) else { continue };
            let list: [&[u8]; 8] = [b"BLOB", b"VERSIONS", &bucket, b"", b"AFTER", &name, b"VERSION", id.as_bytes()];
            for entry in executor.query(&list).await?.elements().first().map_or(&[][..], Value::elements) {
                let ([name, _, _, _, id, ..], false) = (entry.elements(), hits.is_empty()) else { break };
                let version = ((bucket.clone(), name.to_bytes()), id.to_bytes());
                let files = files_of(executor, &version).await?.into_iter().filter(|id| hits.remove(id));
                found.extend(files.map(|id| (id, version.clone())));
            }
        }
    }
    Ok(found)
}
