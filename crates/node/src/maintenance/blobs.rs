//! Keeps the blob files consistent with the blob names in the journal.
//!
//! ```text
//! upload: file written and synced ─► BLOB COMMIT: name journaled ─► durable ─► file moved to its place, the old one removed
//! ```
//!
//! A file is *named* while a blob refers to it. A batch that names or drops files is *settled* by moving or removing
//! them. The crate `blobs` stores the files and states the rules that keep them safe. This file applies the rules: a
//! batch is settled once it is durable, and all batches in a checkpoint are settled before it is installed.
//!
//! Uploads that no command has committed are tracked only in memory. A restart removes their files.
//!
//! On a member of a cluster, a batch is settled only once it is also committed. `blobs::members` describes how a member
//! fetches files from the others.
//!
//! Deliberately not here: names (`keyspace::record::names`), and how bytes arrive.

use crate::node::Node;
use base::BlobFileId;
use blobs::Changes;
use env::Clock;
use journal::{Position, SyncMode};
use keyspace::BODIES_DB;
use keyspace::record::names::BlobFileChanges;
use std::collections::BTreeSet;
use std::io;

/// Bytes of small blob bodies that a partition keeps in memory. Above that, all of them are spilled.
const BODIES_BYTES_MAX: usize = 256 << 10;

fn changes_of(change: BlobFileChanges) -> Changes {
    Changes { kept: change.kept, dropped: change.dropped }
}

impl Node {
    /// Settles the changes that are durable and committed, and removes dropped files that have no readers any more.
    ///
    /// # Errors
    /// A system call failed. The next call tries again.
    pub fn settle_blobs(&self) -> io::Result<()> {
        self.settle_blobs_before(Position::ZERO)
    }

    /// As [`Node::settle_blobs`], for a caller that knows that everything before `committed` is committed.
    pub(crate) fn settle_blobs_before(&self, committed: Position) -> io::Result<()> {
        let mut waiting = self.blobs.waiting.lock();
        waiting.extend(self.blobs.take_changes(&self.keyspace));
        let durable = self.journal.durable();
        // Read this after taking the changes: they may come from commands that ran while this node was the leader.
        let end = self.cluster.as_ref().map_or(durable, |cluster| durable.min(cluster.settled_end().max(committed)));
        let (settled, later): (Vec<_>, Vec<_>) =
            std::mem::take(&mut *waiting).into_iter().partition(|(at, _)| *at <= end);
        *waiting = later;
        let mut settled = settled.into_iter();
        while let Some((end, change)) = settled.next() {
            if let Err(error) = self.blobs.store.settle(&changes_of(change.clone())) {
                waiting.extend([(end, change)].into_iter().chain(settled));
                return Err(error);
            }
        }
        if self.journal.sync_mode() == SyncMode::Os && waiting.iter().any(|(_, change)| !change.dropped.is_empty()) {
            // In this mode nothing else requests a sync, so the files of deleted blobs would keep their disk space.
            self.journal.request_sync();
        }
        drop(waiting);
        self.blobs.store.clean()
    }

    /// Removes those of these staged files that no batch has named. Their command must have ended.
    pub fn release_staged(&self, ids: &[BlobFileId]) {
        self.blobs.waiting.lock().extend(self.blobs.take_changes(&self.keyspace));
        drop(self.blobs.staged.take(ids));
    }

    /// All named files whose IDs begin with the byte `first`, whether they are here or still to be fetched. `None` if a
    /// change to one of them is not settled yet.
    ///
    /// # Errors
    /// A system call failed.
    pub fn named_blobs(&self, first: u8) -> io::Result<Option<Vec<BlobFileId>>> {
        self.settle_blobs()?;
        let is_open = {
            let waiting = self.blobs.waiting.lock();
            let mut changed = waiting.iter().flat_map(|(_, change)| change.kept.iter().chain(&change.dropped));
            changed.any(|id| id.0[0] == first)
        };
        if is_open { Ok(None) } else { self.blobs.store.named(first).map(Some) }
    }

    /// Those of `ids` that are not named and never will be. Only the leader knows that; other members return `None`.
    ///
    /// # Errors
    /// A system call failed.
    pub fn unnamed_blobs(&self, ids: Vec<BlobFileId>) -> io::Result<Option<Vec<BlobFileId>>> {
        let Some(cluster) = &self.cluster else { return Ok(None) };
        let (store, epoch) = (&self.blobs.store, cluster.gate.leader_epoch());
        if !cluster.serves() || store.wanted_count().is_none() {
            return Ok(None);
        }
        let ids = store.not_uploaded(ids);
        self.await_blob_commands();
        self.settle_blobs()?;
        let waiting: BTreeSet<BlobFileId> =
            self.blobs.waiting.lock().iter().flat_map(|(_, change)| change.kept.iter().copied()).collect();
        let mut unnamed = Vec::new();
        for id in ids {
            if !waiting.contains(&id) && !store.has_name(id)? {
                unnamed.push(id);
            }
        }
        Ok((cluster.gate.leader_epoch() == epoch).then_some(unnamed))
    }

    /// Waits for commands that have just taken an upload. Each holds a partition lock, and names the files before it
    /// unlocks.
    pub fn await_blob_commands(&self) {
        self.keyspace.ids().for_each(|id| drop(self.keyspace.lock(id)));
    }

    /// Stops fetching a missing blob file. Call it when no other member has the file, and this member has applied
    /// everything in their logs. Returns whether a blob has lost its data permanently.
    ///
    /// # Errors
    /// `WouldBlock` if a batch that drops the file is not settled yet, or a system call failed. Call it again.
    pub fn abort_blob_fetch(&self, id: BlobFileId) -> io::Result<bool> {
        self.settle_blobs()?;
        let is_open = self.blobs.waiting.lock().iter().any(|(_, change)| change.dropped.contains(&id));
        if is_open { Err(io::ErrorKind::WouldBlock.into()) } else { self.blobs.store.abort_fetch(id) }
    }

    /// The housekeeper's periodic work on blobs: settles changes, discards idle uploads, and scrubs.
    pub(crate) fn blobs_turn(&self) {
        // The disk watch logs a disk that cannot be written.
        if let Err(error) = self.disk_reserve.release_if_full(|| self.settle_blobs())
            && !self.journal.is_full()
        {
            tracing::warn!(%error, "cannot move blob files; will retry");
        }
        self.blobs.uploads.discard_idle(self.clock.monotonic_ns());
        self.scrub_turn();
    }

    /// Spills the bodies of small blobs. Unlike the values of keys, most are read once or never.
    pub(crate) fn spill_blobs(&self) {
        for id in self.keyspace.ids() {
            let mut partition = self.keyspace.lock(id);
            let keys = partition.blobs.take_bodies(BODIES_BYTES_MAX);
            if keys.is_empty() {
                continue;
            }
            for key in keys {
                self.spill_one(&mut partition, BODIES_DB, &key, self.clock.wall_ms());
            }
            let garbage = partition.take_garbage();
            drop(partition);
            self.discard(garbage);
        }
    }
}
