//! The leader compares the members' files with the names of blobs: after every change of the topology, and daily.
//!
//! ```text
//! read the names ─► list the files of every member ─► read the names again for the doubtful files ─► move files
//! ```
//! A file is doubtful if it has no name or no holder. It may have been uploaded or deleted during the scan.
//!
//! Memory: 16 bytes for each name, up to the limit in `blob_check`, and [`WORK_MAX`] files to move.

use super::check::named_files;
use super::message::{Request, call_each, read_ids};
use super::moves::{BATCH_SIZE, Moved, locate, relocate};
use super::progress::{Phase, Progress, UNAVAILABLE_LISTED_MAX};
use super::{Placer, Topology};
use crate::member::coordinator::Coordinator;
use base::BlobFileId;
use net::repeats::RepeatFilter;
use net::tasks::Results;
use net::tasks::run_blocking;
use placement::{Layout, NodeId, NodeState};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

const SCAN_INTERVAL: Duration = Duration::from_hours(24);
/// Shortest and longest pause before a scan is repeated although the topology has not changed.
const RETRY_INTERVAL_MIN: Duration = Duration::from_millis(500);
const RETRY_INTERVAL_MAX: Duration = Duration::from_mins(1);
/// Most files to move, and most doubtful ones, that one scan remembers. The next one finds the others.
const WORK_MAX: usize = 250_000;
/// Batches that are moved at a time, for each member.
const BATCHES_PER_NODE: usize = 2;

/// A file that must be moved.
struct Work {
    id: BlobFileId,
    holder_count: usize,
    additions: Box<[NodeId]>,
}

/// What a scan has found so far.
#[derive(Default)]
struct Findings {
    progress: Progress,
    work: Vec<Work>,
    /// Files for which no name was found, and whether a leaving member has them.
    nameless: BTreeMap<BlobFileId, bool>,
    /// Names for which no file was found.
    unfound: BTreeSet<BlobFileId>,
    /// Some findings were not remembered.
    is_partial: bool,
}

impl Placer {
    /// Returns when the topology is no longer of this generation.
    pub(super) async fn await_change(&self, generation: u64) {
        let is_other = |topology: &Option<Arc<Topology>>| {
            topology.as_ref().is_none_or(|topology| topology.generation != generation)
        };
        drop(self.topology.subscribe().wait_for(is_other).await);
    }
}

pub(super) async fn run(coordinator: Arc<Coordinator>) {
    let (placer, logged) = (Placer::of(&coordinator.server), RepeatFilter::default());
    let mut topologies = placer.topology.subscribe();
    loop {
        drop(topologies.wait_for(|topology| topology.as_ref().is_some_and(|topology| topology.is_placed)).await);
        let Some(topology) = placer.placed() else { continue };
        tokio::select! {
            () = keep_balanced(&coordinator, &topology, &logged) => {}
            () = placer.await_change(topology.generation) => {}
        }
    }
}

/// Scans again and again. Never returns.
async fn keep_balanced(coordinator: &Arc<Coordinator>, topology: &Arc<Topology>, logged: &RepeatFilter) {
    let (placer, mut pause) = (Placer::of(&coordinator.server), RETRY_INTERVAL_MIN);
    loop {
        let begun = Instant::now();
        placer.progress.lock().phase = Phase::Scanning;
        let scanned = scan(coordinator, topology).await;
        let scan_time = begun.elapsed();
        let result = match scanned {
            Ok(findings) => move_all(coordinator, topology, findings).await,
            Err(error) => Err(error),
        };
        let error = result.as_ref().err().map(io::Error::to_string);
        if let Some(error) = error.as_ref().filter(|error| logged.is_new(error)) {
            tracing::warn!(error, "cannot balance the blob files; will retry");
        }
        let is_complete = result.is_ok_and(|is_complete| is_complete);
        {
            let mut progress = placer.progress.lock();
            progress.phase = if is_complete { Phase::Done } else { Phase::Retrying };
            progress.error.clone_from(&error);
        }
        pause = if error.is_some() { RETRY_INTERVAL_MAX.min(pause * 2) } else { RETRY_INTERVAL_MIN };
        // Scans take at most a fifth of the time, however often they are requested.
        tokio::time::sleep(pause.max(scan_time * 4)).await;
        if is_complete {
            let _ = tokio::time::timeout(SCAN_INTERVAL, placer.rescan.notified()).await; // Either is a reason to scan.
        }
    }
}

fn interrupted() -> io::Error {
    io::Error::other("the names of the blobs cannot be read")
}

async fn scan(coordinator: &Arc<Coordinator>, topology: &Topology) -> io::Result<Findings> {
    let (layout, mut findings) = (&topology.layout, Findings::default());
    Placer::of(&coordinator.server).progress.lock().is_outdated = false;
    let mut next = Some(0);
    while let Some(first) = next {
        let mut named = named_files(coordinator, first..=u8::MAX).await.ok_or_else(interrupted)?;
        named.files = run_blocking(move || sorted(named.files)).await;
        for first in first..=named.last {
            let mut listed = Vec::new();
            for (node, ids) in
                call_each(coordinator, layout.reachable(), &Request::List { first }, read_ids).results().await
            {
                let ids =
                    ids.inspect_err(|_| _ = Placer::of(&coordinator.server).unlistable.lock().insert(node, first))?;
                listed.extend(ids.into_iter().map(|id| (id, node)));
            }
            let start = named.files.partition_point(|id| id.0[0] < first);
            let end = named.files.partition_point(|id| id.0[0] <= first);
            tokio::task::block_in_place(|| findings.compare(layout, &named.files[start..end], &sorted(listed)));
        }
        next = named.last.checked_add(1);
    }
    resolve_doubts(coordinator, topology, &mut findings).await?;
    Ok(findings)
}

fn sorted<T: Ord>(mut items: Vec<T>) -> Vec<T> {
    items.sort_unstable();
    items.dedup();
    items
}

fn has_leaving(layout: &Layout, holders: &[NodeId]) -> bool {
    holders.iter().any(|node| layout.states.get(node) == Some(&NodeState::Leaving))
}

impl Findings {
    /// Both lists are sorted.
    fn compare(&mut self, layout: &Layout, named: &[BlobFileId], listed: &[(BlobFileId, NodeId)]) {
        self.progress.file_count += named.len() as u64;
        for copies in listed.chunk_by(|one, other| one.0 == other.0) {
            let (id, holders): (_, Vec<NodeId>) = (copies[0].0, copies.iter().map(|(_, node)| *node).collect());
            if named.binary_search(&id).is_ok() {
                self.add(layout, id, &holders);
            } else if self.nameless.len() < WORK_MAX {
                self.nameless.insert(id, has_leaving(layout, &holders));
            } else {
                self.is_partial = true;
            }
        }
        for id in named.iter().filter(|id| listed.binary_search_by_key(*id, |(id, _)| *id).is_err()) {
            if self.unfound.len() < WORK_MAX {
                self.unfound.insert(*id);
            } else {
                self.progress.unavailable_count += 1;
            }
        }
    }

    /// Counts a file with a name and at least one holder.
    fn add(&mut self, layout: &Layout, id: BlobFileId, holders: &[NodeId]) {
        let (plan, progress) = (layout.plan(id, 0, holders), &mut self.progress);
        progress.under_replicated_count += u64::from(layout.is_under_replicated(holders));
        // A list does not show that a file is readable. That must be known before a member is given up.
        let needs_probe =
            layout.is_under_replicated(holders) && layout.states.values().any(|state| *state == NodeState::Down);
        if plan.additions.is_empty() && plan.removals.is_empty() && !needs_probe {
            progress.undrained_count += u64::from(has_leaving(layout, holders) && !layout.is_drained(holders));
            return;
        }
        for node in &plan.additions {
            progress.moves.entry(*node).or_default().file_count += 1;
        }
        progress.misplaced_count += 1;
        self.work.push(Work { id, holder_count: holders.len(), additions: plan.additions.into() });
        if 2 * WORK_MAX <= self.work.len() {
            self.work.sort_by_key(|work| work.holder_count);
            self.work.truncate(WORK_MAX);
            self.is_partial = true;
        }
    }
}

/// Finds the orphans among the nameless files, and the lost ones among the unfound.
async fn resolve_doubts(
    coordinator: &Arc<Coordinator>,
    topology: &Topology,
    findings: &mut Findings,
) -> io::Result<()> {
    let (node, layout) = (Arc::clone(&coordinator.node), &topology.layout);
    let mut nameless = std::mem::take(&mut findings.nameless);
    // Before the names are read: an upload that is over has its name by then, or never gets one.
    let mut orphans = BTreeSet::from_iter(node.blobs.store.not_uploaded(nameless.keys().copied().collect()));
    let uploads: Vec<(BlobFileId, bool)> = nameless.extract_if(.., |id, _| !orphans.contains(id)).collect();
    findings.progress.undrained_count += uploads.iter().filter(|(_, is_on_leaving)| *is_on_leaving).count() as u64;
    Placer::of(&coordinator.server).suspect(uploads.into_iter().map(|(id, _)| id));
    if orphans.is_empty() && findings.unfound.is_empty() {
        return Ok(());
    }
    run_blocking(move || node.await_blob_commands()).await;
    let (mut next, mut recheck) = (Some(0), Vec::new());
    while let Some(first) = next {
        let named = named_files(coordinator, first..=u8::MAX).await.ok_or_else(interrupted)?;
        coordinator.node.settle(topology.epoch, named.revealed).await.map_err(io::Error::other)?;
        for id in named.files {
            let is_new = orphans.remove(&id);
            findings.progress.file_count += u64::from(is_new);
            if is_new || findings.unfound.remove(&id) {
                recheck.push(id);
            }
        }
        next = named.last.checked_add(1);
    }
    findings.progress.file_count -= findings.unfound.len() as u64;
    // Not by the lease: if a later leader had uploaded these files, this node would not know their names.
    coordinator.cluster().confirm_leadership().await.map_err(io::Error::other)?;
    if coordinator.node.leader_epoch() != topology.epoch {
        return Err(interrupted());
    }
    coordinator.node.blobs.store.mark_obsolete(orphans);
    for batch in recheck.chunks(1_000) {
        for (id, (_, holders)) in batch.iter().zip(locate(coordinator, layout, batch).await?) {
            if holders.is_empty() {
                findings.progress.unavailable_count += 1;
                if findings.progress.unavailable.len() < UNAVAILABLE_LISTED_MAX {
                    findings.progress.unavailable.push(*id);
                }
            } else {
                findings.add(layout, *id, &holders);
            }
        }
    }
    Ok(())
}

/// Publishes the findings and moves the files, those with the fewest copies first. Returns false if more are left.
async fn move_all(coordinator: &Arc<Coordinator>, topology: &Arc<Topology>, findings: Findings) -> io::Result<bool> {
    let Findings { mut progress, mut work, is_partial, .. } = findings;
    let placer = Placer::of(&coordinator.server);
    let (files, under_replicated, unavailable) =
        (work.len(), progress.under_replicated_count, progress.unavailable_count);
    let has_unavailable = {
        let mut published = placer.progress.lock();
        if 0 < unavailable && published.unavailable_count != unavailable {
            tracing::error!(files = unavailable, "blob files are on no member that answers");
        }
        (progress.generation, progress.phase, progress.moving_since) =
            (topology.generation, Phase::Moving, Some(Instant::now()));
        progress.is_outdated = published.is_outdated;
        // A file that was deleted just after the names were read also seems to be lost, so a second scan must agree.
        let is_first = published.generation != topology.generation || published.unavailable_count == 0;
        *published = progress;
        0 < unavailable && is_first
    };
    if 0 < files {
        tracing::info!(files, under_replicated, "moving blob files");
    }
    work.sort_by_key(|work| std::cmp::Reverse(work.holder_count));
    let (mut tasks, mut failure) = (JoinSet::new(), None);
    loop {
        while !work.is_empty() && tasks.len() < BATCHES_PER_NODE * topology.layout.states.len() {
            let batch = work.split_off(work.len().saturating_sub(BATCH_SIZE));
            tasks.spawn(move_batch(Arc::clone(coordinator), Arc::clone(topology), batch));
        }
        match tasks.join_next().await {
            Some(result) => failure = failure.or(result.map_err(io::Error::other).flatten().err()),
            None => break,
        }
    }
    if 0 < files && failure.is_none() {
        tracing::info!(files, "moved blob files");
    }
    let progress = placer.progress.lock();
    failure.map_or(Ok(!is_partial && progress.undrained_count == 0 && !progress.has_vanished && !has_unavailable), Err)
}

async fn move_batch(coordinator: Arc<Coordinator>, topology: Arc<Topology>, batch: Vec<Work>) -> io::Result<()> {
    let (layout, mut failure) = (&topology.layout, None);
    let ids: Vec<BlobFileId> = batch.iter().map(|work| work.id).collect();
    let note = |index: usize, moved: Moved| {
        let (work, mut progress) = (&batch[index], Placer::of(&coordinator.server).progress.lock());
        let is_repaired = moved.holders.is_empty() || !layout.is_under_replicated(&moved.holders);
        progress.under_replicated_count -= u64::from(work.holder_count < layout.wanted_copies() && is_repaired);
        progress.undrained_count +=
            u64::from(has_leaving(layout, &moved.holders) && !layout.is_drained(&moved.holders));
        if let Some(error) = moved.error {
            failure = Some(error);
            return;
        }
        progress.misplaced_count -= 1;
        // Either it was deleted, or all its copies are damaged. The next scan can tell.
        progress.has_vanished |= moved.holders.is_empty();
        for node in &work.additions {
            let task = progress.moves.entry(*node).or_default();
            task.done_count += 1;
            task.done_bytes += if moved.added.contains(node) { moved.bytes } else { 0 };
        }
    };
    relocate(&coordinator, layout, &ids, note).await?;
    failure.map_or(Ok(()), Err)
}
