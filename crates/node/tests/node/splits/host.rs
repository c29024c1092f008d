//! Lets `node::split` work on a simulated replica.

use super::cluster::node::Node;
use base::TimeMs;
use journal::Journal;
use keyspace::partition::waiting::Ready;
use keyspace::{AccessClock, Garbage, Keyspace, Moment};
use node::cluster::LeaderEpoch;
use node::split::SplitHost;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

/// A replica as it is open now. After a restart or a snapshot, this is the closed one.
pub struct Host {
    keyspace: Arc<Keyspace>,
    journal: Arc<Journal>,
    epoch: Arc<AtomicU64>,
    split_from: Arc<AtomicU32>,
}

impl Host {
    pub fn of(node: &Node) -> Host {
        Host {
            keyspace: Arc::clone(&node.keyspace),
            journal: Arc::clone(&node.journal),
            epoch: Arc::clone(&node.epoch),
            split_from: Arc::clone(&node.split_from),
        }
    }

    /// Makes its epoch stay what it is now, for a planted bug.
    pub fn freeze_epoch(&mut self) {
        self.epoch = Arc::new(AtomicU64::new(self.epoch.load(Ordering::Relaxed)));
    }

    /// Whether `node` is this replica, and has not been opened again.
    pub fn is(&self, node: &Node) -> bool {
        Arc::ptr_eq(&self.journal, &node.journal)
    }
}

impl SplitHost for Host {
    fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    fn journal(&self) -> &Journal {
        &self.journal
    }

    fn leader_epoch(&self) -> LeaderEpoch {
        LeaderEpoch::after(self.epoch.load(Ordering::Relaxed))
    }

    /// No key expires here.
    fn moment(&self) -> Moment {
        let clock = AccessClock { seconds: 0, frequency: None, random: 0 };
        Moment { now: TimeMs(0), clock, refuse_growth: None, accounts_memory: false }
    }

    fn keep_segments_from(&self, segment: u32) {
        self.split_from.store(segment, Ordering::Relaxed);
    }

    fn discard(&self, _: Vec<Garbage>) {}

    fn serve_blocked(&self, ready: Vec<Ready>) {
        assert!(ready.is_empty(), "no command blocks here");
    }
}
