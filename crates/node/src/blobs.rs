//! Keeps the blob files consistent with the blob names in the journal.
//!
//! ```text
//! upload: file written and synced ─► BLOB COMMIT: name journaled ─► durable ─► file moved to its place, the old one removed
//! ```
//!
//! The crate `blobs` has the files and says which rules keep them safe. This file follows them: changes are settled once
//! their batch is durable, and all of them before a checkpoint takes effect.
//!
//! Received files that no command has taken are only in memory. After a restart they are removed.
//!
//! On a member of a cluster, changes are settled once their batch is committed. `blobs::members` says how it gets the files
//! of other members.
//!
//! Deliberately not here: names (`keyspace::names`), and how bytes arrive.

use crate::node::Node;
use crate::scrub::Scrub;
use crate::writers::Writers;
use base::PieceId;
use blobs::{Changes, Store, Unnamed};
use env::Clock;
use journal::{Position, SyncMode};
use keyspace::names::Pieces;
use keyspace::{BODIES_DB, Keyspace};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Bytes of small bodies that a partition keeps in memory. Beyond that, all of them are left to the journal.
const BODIES_BYTES_MAX: usize = 256 << 10;
/// Received files that no command has taken for so long are removed. Their connection has ended.
const UPLOAD_IDLE_MAX: Duration = Duration::from_hours(1);
/// Most uploads whose files wait for a command.
const UPLOADS_MAX: usize = 10_000;

/// The node's blob files, and the uploads and name changes that are not settled yet.
pub struct Blobs {
    /// The files.
    pub store: Arc<Store>,
    /// Files that were received.
    pub uploads: Uploads,
    /// Write the files of uploads.
    pub writers: Writers,
    /// Reads all files from time to time.
    pub scrub: Scrub,
    /// Changes whose batch was not durable yet when it was last looked at.
    waiting: Mutex<Vec<(Position, Pieces)>>,
}

fn changes_of(change: Pieces) -> Changes {
    Changes { kept: change.kept, dropped: change.dropped }
}

impl Blobs {
    pub(crate) fn new(store: Arc<Store>) -> Blobs {
        Blobs {
            store,
            uploads: Uploads::default(),
            writers: Writers::default(),
            scrub: Scrub::default(),
            waiting: Mutex::default(),
        }
    }

    /// The live state is about to be loaded anew. That tells all changes again that are committed and not settled.
    pub(crate) fn forget_unsettled(&self, keyspace: &Keyspace) {
        let mut waiting = self.waiting.lock();
        drop(keyspace.take_pieces());
        waiting.clear();
    }
}

/// What a start must know of the batches that it replayed, to tell which files have a name.
pub(crate) fn replayed(batches: Vec<(Position, Pieces)>) -> Changes {
    let mut all = Changes::default();
    for (_, change) in batches {
        all.kept.extend(change.kept);
        all.dropped.extend(change.dropped);
    }
    all
}

impl Node {
    /// Moves files whose names have changed, as far as that is durable, and removes those that nobody reads any more.
    ///
    /// # Errors
    /// The operating system refused. The next call tries again.
    pub fn settle_blobs(&self) -> io::Result<()> {
        self.settle_blobs_before(Position::ZERO)
    }

    /// As [`Node::settle_blobs`]. Everything before `committed` is.
    pub(crate) fn settle_blobs_before(&self, committed: Position) -> io::Result<()> {
        let mut waiting = self.blobs.waiting.lock();
        waiting.extend(self.keyspace.take_pieces());
        let durable = self.journal.durable();
        // Asked now: what was taken before may be from commands that ran while this node led.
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
            // Nobody else asks for it, and the space of removed blobs would stay taken.
            self.journal.request_sync();
        }
        drop(waiting);
        self.blobs.store.clean()
    }

    /// All files with a name whose ids begin with this byte, here or still to be fetched. `None`: for some, that is being decided.
    ///
    /// # Errors
    /// The operating system refused.
    pub fn named_blobs(&self, first: u8) -> io::Result<Option<Vec<PieceId>>> {
        self.settle_blobs()?;
        let is_open = {
            let waiting = self.blobs.waiting.lock();
            let mut changed = waiting.iter().flat_map(|(_, change)| change.kept.iter().chain(&change.dropped));
            changed.any(|id| id.0[0] == first)
        };
        if is_open { Ok(None) } else { self.blobs.store.named(first).map(Some) }
    }

    /// Of these files, those that have no name and will get none. Only the leader knows; `None` on any other member.
    ///
    /// # Errors
    /// The operating system refused.
    pub fn unnamed_blobs(&self, ids: Vec<PieceId>) -> io::Result<Option<Vec<PieceId>>> {
        let Some(cluster) = &self.cluster else { return Ok(None) };
        let (store, epoch) = (&self.blobs.store, cluster.gate.leader_epoch());
        if !cluster.serves() || store.wanted_count().is_none() {
            return Ok(None);
        }
        let ids = store.not_uploaded(ids);
        self.await_blob_commands();
        self.settle_blobs()?;
        let waiting: BTreeSet<PieceId> =
            self.blobs.waiting.lock().iter().flat_map(|(_, change)| change.kept.iter().copied()).collect();
        let mut unnamed = Vec::new();
        for id in ids {
            if !waiting.contains(&id) && !store.has_name(id)? {
                unnamed.push(id);
            }
        }
        Ok((cluster.gate.leader_epoch() == epoch).then_some(unnamed))
    }

    /// Waits for commands that have just taken an upload. Each still holds a partition, and names the files before it
    /// releases that.
    pub fn await_blob_commands(&self) {
        self.keyspace.ids().for_each(|id| drop(self.keyspace.lock(id)));
    }

    /// No other member has this file, which is wanted here, and this one has applied all that their logs had. Returns whether a
    /// blob has lost its bytes for good.
    ///
    /// # Errors
    /// `WouldBlock`: it is being decided whether the blob was removed. Or the operating system refused. Call it again.
    pub fn abort_blob_fetch(&self, id: PieceId) -> io::Result<bool> {
        self.settle_blobs()?;
        let is_open = self.blobs.waiting.lock().iter().any(|(_, change)| change.dropped.contains(&id));
        if is_open { Err(io::ErrorKind::WouldBlock.into()) } else { self.blobs.store.give_up(id) }
    }

    /// What the housekeeper does for blobs between checkpoints.
    pub(crate) fn blobs_turn(&self) {
        if let Err(error) = self.settle_blobs() {
            tracing::warn!(%error, "cannot move blob files; will retry");
        }
        self.blobs.uploads.discard_idle(self.clock.monotonic_ns());
        self.scrub_turn();
    }

    /// Leaves small bodies that are in memory to the journal. Unlike keys, most are read once or never.
    pub(crate) fn spill_blobs(&self) {
        for id in self.keyspace.ids() {
            let mut partition = self.keyspace.lock(id);
            let keys = partition.take_bodies(BODIES_BYTES_MAX);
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

/// Files that were received, until a command takes them.
#[derive(Default)]
pub struct Uploads(Mutex<BTreeMap<Vec<u8>, Upload>>);

struct Upload {
    files: Vec<Unnamed>,
    received_ns: u64,
}

impl Upload {
    /// Whether its files may get a name.
    fn is_current(&self) -> bool {
        self.files.iter().all(Unnamed::is_current)
    }
}

impl Uploads {
    /// Has files ready for the command that names this id. It must be random, because any client may name it.
    ///
    /// # Errors
    /// Too many files wait, or another node has led the cluster since they were sent. They are returned.
    pub fn offer(&self, id: &[u8], files: Vec<Unnamed>, now_ns: u64) -> Result<(), Vec<Unnamed>> {
        let mut uploads = self.0.lock();
        let upload = Upload { files, received_ns: now_ns };
        if UPLOADS_MAX <= uploads.len() || !upload.is_current() {
            return Err(upload.files);
        }
        uploads.insert(id.to_vec(), upload);
        Ok(())
    }

    /// Takes files for their name. `None`: there are none with this id, or this node has not led the cluster all the time since
    /// they were sent.
    pub fn take_current(&self, id: &[u8]) -> Option<Vec<Unnamed>> {
        let mut uploads = self.0.lock();
        if uploads.get(id)?.is_current() { uploads.remove(id).map(|upload| upload.files) } else { None }
    }

    /// Takes files to remove them.
    pub fn take(&self, id: &[u8]) -> Option<Vec<Unnamed>> {
        self.0.lock().remove(id).map(|upload| upload.files)
    }

    fn discard_idle(&self, now_ns: u64) {
        let is_idle = |upload: &Upload| {
            let idle_ns = u128::from(now_ns.saturating_sub(upload.received_ns));
            UPLOAD_IDLE_MAX.as_nanos() < idle_ns || !upload.is_current()
        };
        let mut uploads = self.0.lock();
        if uploads.values().any(is_idle) {
            uploads.retain(|_, upload| !is_idle(upload));
        }
    }
}
