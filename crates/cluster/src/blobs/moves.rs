//! The leader has files copied to where they belong, trimmed elsewhere, and deleted once they have lost their name.
//!
//! The bytes go directly from a holder to the new member.

use super::Placer;
use super::message::{Request, call, call_each, read_numbers};
use crate::member::coordinator::Coordinator;
use base::BlobFileId;
use net::tasks::Results;
use placement::{Layout, NodeId};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

const DELETE_INTERVAL: Duration = Duration::from_millis(200);
const SUSPECT_INTERVAL: Duration = Duration::from_millis(500);
/// Most files in one `Delete`.
const DELETED_AT_ONCE_MAX: usize = 2_000;
/// Files that one task looks for at once, and then moves one after the other.
pub(super) const BATCH_SIZE: usize = 16;

/// The result of moving one file.
pub(super) struct Moved {
    pub(super) bytes: u64,
    /// The members that have it now. Empty if it has been deleted or cannot be reached.
    pub(super) holders: Vec<NodeId>,
    /// Those of them that have just copied it.
    pub(super) added: Vec<NodeId>,
    /// Why it is not where it belongs.
    pub(super) error: Option<io::Error>,
}

/// Whether a file on these members has all its copies, and none must move.
pub(super) fn is_in_place(layout: &Layout, id: BlobFileId, bytes: u64, holders: &[NodeId]) -> bool {
    let plan = layout.plan(id, bytes, holders);
    plan.additions.is_empty() && plan.removals.is_empty() && !layout.is_under_replicated(holders)
}

/// Asks the reachable members for these files. Returns the length and the holders of each.
pub(super) async fn locate(
    coordinator: &Arc<Coordinator>,
    layout: &Layout,
    ids: &[BlobFileId],
) -> io::Result<Vec<(u64, Vec<NodeId>)>> {
    let mut found = vec![(0, Vec::new()); ids.len()];
    let replies = call_each(coordinator, layout.reachable(), &Request::Probe(ids.to_vec()), read_numbers);
    for (node, lengths) in replies.results().await {
        for ((bytes, holders), length) in found.iter_mut().zip(lengths?).filter(|(_, length)| 0 < *length) {
            *bytes = length - 1;
            holders.push(node);
        }
    }
    Ok(found)
}

/// Moves files to where they belong, and reports each to `done`.
pub(super) async fn relocate(
    coordinator: &Arc<Coordinator>,
    layout: &Layout,
    ids: &[BlobFileId],
    mut done: impl FnMut(usize, Moved),
) -> io::Result<()> {
    let deleting = Placer::of(&coordinator.server).deleting.lock().await;
    let _pins = coordinator.node.blobs.store.pin(ids.to_vec());
    drop(deleting);
    for (index, (bytes, holders)) in locate(coordinator, layout, ids).await?.into_iter().enumerate() {
        let mut moved = Moved { bytes, holders, added: Vec::new(), error: None };
        if !moved.holders.is_empty() {
            moved.error = relocate_one(coordinator, layout, ids[index], &mut moved).await.err();
        }
        done(index, moved);
    }
    Ok(())
}

async fn relocate_one(
    coordinator: &Arc<Coordinator>,
    layout: &Layout,
    id: BlobFileId,
    moved: &mut Moved,
) -> io::Result<()> {
    // A member may have filled up since the layout was made. Plan for what it can take now.
    let current = Placer::of(&coordinator.server).placed();
    let layout = current.as_ref().map_or(layout, |topology| &topology.layout);
    let plan = layout.plan(id, moved.bytes, &moved.holders);
    for &target in &plan.additions {
        let Err(error) = copy_to(coordinator, id, target, moved).await else { continue };
        // One member that cannot write must not keep a file short of copies.
        let excluded = [&moved.holders[..], &[target]].concat();
        if layout.is_under_replicated(&moved.holders)
            && let Some(other) = layout.upload_targets(id, moved.bytes, &excluded, 0).first()
        {
            copy_to(coordinator, id, *other, moved).await?;
        }
        return Err(error);
    }
    for surplus in plan.removals {
        if call(coordinator, surplus, Request::Trim { id, keepers: plan.targets.clone() }, read_numbers).await? != [1] {
            return Err(io::Error::other(format!("member {surplus} has kept a surplus copy")));
        }
        moved.holders.retain(|node| *node != surplus);
    }
    Ok(())
}

async fn copy_to(coordinator: &Arc<Coordinator>, id: BlobFileId, target: NodeId, moved: &mut Moved) -> io::Result<()> {
    let mut sources = moved.holders.clone();
    sources.rotate_left(usize::from(id.0[15]) % moved.holders.len());
    call(coordinator, target, Request::Fetch { id, sources }, |_| Ok(())).await?;
    moved.holders.push(target);
    moved.added.push(target);
    Ok(())
}

/// Has all members delete the files that have lost their name. Those that miss this are cleaned by the next scan. Also ends
/// the holds of backups, and expired leases.
pub(super) async fn delete_obsolete(coordinator: Arc<Coordinator>) {
    let (store, placer) = (&coordinator.node.blobs.store, Placer::of(&coordinator.server));
    loop {
        placer.holds.lock().retain(|_, (_, until)| Instant::now() < *until);
        super::lessor::expire(&coordinator).await;
        let deleting = placer.deleting.lock().await;
        let topology = placer.placed();
        // A new leader keeps them until it knows the members. A follower discards them.
        let is_electing = topology.is_none() && coordinator.cluster().serves();
        let ids = if is_electing { Vec::new() } else { store.take_obsolete(DELETED_AT_ONCE_MAX) };
        let has_more = ids.len() == DELETED_AT_ONCE_MAX;
        if let Some(topology) = topology.filter(|_| !ids.is_empty()) {
            let replies = call_each(&coordinator, topology.layout.reachable(), &Request::Delete(ids), |_| Ok(()));
            if replies.results().await.iter().any(|(_, reply)| reply.is_err()) {
                placer.rescan.notify_one();
            }
        }
        drop(deleting);
        if !has_more {
            tokio::time::sleep(DELETE_INTERVAL).await;
        }
    }
}

/// Moves new files that did not get all their copies, or got them in the wrong place. Failures are left to a scan.
pub(super) async fn check_suspects(coordinator: Arc<Coordinator>) {
    let (store, placer) = (&coordinator.node.blobs.store, Placer::of(&coordinator.server));
    loop {
        tokio::time::sleep(SUSPECT_INTERVAL).await;
        let Some(topology) = placer.placed() else {
            placer.suspects.lock().clear();
            continue;
        };
        // Uploads without a name stay in the set. So do the others until they are done, because it shows pending work.
        let ids = store.not_uploaded(placer.suspects.lock().iter().copied().collect());
        for round in ids.chunks(4 * BATCH_SIZE) {
            let check = |batch: &[BlobFileId]| {
                let (coordinator, topology, batch) = (Arc::clone(&coordinator), Arc::clone(&topology), batch.to_vec());
                async move {
                    let (layout, mut is_done) = (&topology.layout, true);
                    let note = |_, moved: Moved| {
                        is_done &= moved.error.is_none()
                            && (moved.holders.is_empty() || !layout.is_under_replicated(&moved.holders));
                    };
                    relocate(&coordinator, layout, &batch, note).await.is_ok() && is_done
                }
            };
            let checks: JoinSet<bool> = round.chunks(BATCH_SIZE).map(check).collect();
            let is_done = tokio::select! {
                results = checks.results() => results.into_iter().all(|is_done| is_done),
                () = placer.await_change(topology.generation) => false,
            };
            if !is_done {
                placer.progress.lock().is_outdated = true;
                placer.rescan.notify_one();
            }
            placer.suspects.lock().retain(|id| round.binary_search(id).is_err());
        }
    }
}
