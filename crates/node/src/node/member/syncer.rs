//! The syncer: syncs the journal before entries are acknowledged, whatever the sync mode.
//!
//! Deliberately not here: the sync of the shared log (`turns.rs`). It leaves to the syncer what that log does not take.

use super::Cluster;
use crate::directory::manifest::Features;
use crate::node::Node;
use crate::pool::Next;
use journal::Position;
use replication::Event;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The pause after a journal could not be attached to the shared log.
const ATTACH_RETRY_NS: u64 = 30_000_000_000;

impl Cluster {
    /// Asks for a sync of everything before `end`, and returns at once.
    pub(super) fn request_sync(&self, node: &Node, end: Position) {
        self.sync_end.fetch_max(end.to_raw(), Ordering::AcqRel);
        match self.turns.get().filter(|_| node.journal.is_shared()) {
            Some(turns) => turns.request_sync(),
            None => self.syncer.wake(),
        }
    }

    /// The end of the entries that this member has appended, and has asked to be synced.
    pub fn sync_end(&self) -> Position {
        Position::from_raw(self.sync_end.load(Ordering::Acquire))
    }
}

/// The state of a replica's syncer.
#[derive(Default)]
pub(crate) struct Syncer {
    retry_ns: u64,
    /// When to attach the journal again; 0 until that has failed.
    attach_ns: u64,
}

impl Syncer {
    /// It ends with the driver.
    pub(crate) fn turn(&mut self, node: &Node) -> Next {
        let cluster = node.cluster.as_ref().expect("only members sync for others");
        if !cluster.takes_part() {
            return Next::Never;
        }
        if env::monotonic_ns() < self.retry_ns {
            return Next::At(self.retry_ns);
        }
        if node.journal.acknowledged() < cluster.sync_end() && node.journal.sync().is_err() {
            // The disk is full. The records wait in memory, and are not acknowledged until there is space.
            self.retry_ns = env::monotonic_ns() + Duration::from_millis(journal::RETRY_MS).as_nanos() as u64;
            return Next::At(self.retry_ns);
        }
        cluster.notify(Event::Synced { end: node.journal.acknowledged() });
        self.attach(node, cluster);
        Next::WhenWoken
    }

    /// Begins to use the shared log, once the cluster allows that.
    fn attach(&mut self, node: &Node, cluster: &Cluster) {
        let Some(turns) = cluster.turns.get().filter(|_| node.features.is_enabled(Features::BATCHING)) else { return };
        if node.journal.has_lost_shared_log() {
            tracing::warn!("the shared log was deleted; syncing the journal instead");
            turns.log().detach(&node.journal);
        } else if node.journal.is_shared() && turns.log().is_abandoned() {
            turns.log().detach(&node.journal);
        }
        if node.journal.is_shared() || node.journal.is_full() || env::monotonic_ns() < self.attach_ns {
            return;
        }
        if let Err(error) = node.accept_features(Features::BATCHING).and_then(|()| turns.log().attach(&node.journal)) {
            if self.attach_ns == 0 {
                tracing::warn!(%error, "cannot use the shared log; this replica syncs its own journal, which is slower");
            }
            self.attach_ns = env::monotonic_ns() + ATTACH_RETRY_NS;
        }
    }
}
