//! The timer: removes expired keys, enforces the memory limit, builds search indexes, and follows the system clock.
//!
//! A turn locks every partition several times. A node can have many replicas, so an idle one skips most turns.
//!
//! Invariant: a replica's memory grows, and its keys get deadlines, only when its journal is written, applied or read.

use crate::directory::manifest::Features;
use crate::maintenance::expiry::IDLE_AFTER;
use crate::maintenance::indexes::Builder;
use crate::node::Node;
use crate::node::member::Cluster;
use crate::pool::Next;
use journal::Position;
use replication::Role;
use std::time::Duration;

/// How often an active replica measures the partitions outside its share.
const COUNT_ALL_EVERY: Duration = Duration::from_secs(1);
/// The periods at which the timers of several replicas wake together, longest first.
const PERIODS: [Duration; 3] = [Duration::from_millis(100), Duration::from_millis(20), Duration::from_millis(5)];

/// The state of a replica's timer.
#[derive(Default)]
pub(crate) struct Timer {
    /// The ends of the journal and of its applied part, at the last turn.
    ends: Option<(Position, Option<Position>)>,
    active_until_ns: u64,
    /// When expired keys were last removed, and when the next ones are due.
    expired_ns: u64,
    expiry_due_ns: u64,
    count_due_ns: u64,
    indexes: Builder,
}

impl Timer {
    /// Other measurements leave out the partitions outside the share, which can have libraries and rows of the catalog.
    fn count_all_if_due(&mut self, node: &Node, now_ns: u64) {
        if !node.is_main && self.count_due_ns <= now_ns && now_ns < self.active_until_ns {
            self.count_due_ns = now_ns + COUNT_ALL_EVERY.as_nanos() as u64;
            node.keyspace.ids().for_each(|id| _ = node.keyspace.account_memory(&mut node.keyspace.lock(id)));
        }
    }

    pub(crate) fn turn(&mut self, node: &Node) -> Next {
        node.follow_pages_feature();
        let now_ns = env::monotonic_ns();
        let ends = (node.journal.content_end(), node.cluster.as_ref().map(Cluster::applied_end));
        let is_written = self.ends.replace(ends) != Some(ends);
        let is_starting = node.cluster.as_ref().is_some_and(Cluster::awaits_indexes);
        if node.is_main || is_written || is_starting || node.journal.take_was_read() || node.has_excess() {
            self.active_until_ns = now_ns + IDLE_AFTER.as_nanos() as u64;
        }
        if now_ns < self.active_until_ns || self.expiry_due_ns <= now_ns {
            self.count_all_if_due(node, now_ns);
            // Near the memory limit, turns are frequent.
            if is_written || self.expiry_due_ns.min(self.expired_ns + PERIODS[0].as_nanos() as u64) <= now_ns {
                let pause = node.expire_turn();
                (self.expired_ns, self.expiry_due_ns) = (now_ns, env::monotonic_ns() + pause.as_nanos() as u64);
            }
            node.memory_turn();
            node.record_used_features();
            node.clock_turn();
            if self.indexes.turn(node) {
                self.active_until_ns = now_ns + IDLE_AFTER.as_nanos() as u64;
                return Next::after(Duration::ZERO);
            }
        }
        let pause = if now_ns < self.active_until_ns { node.memory_pause() } else { PERIODS[0] };
        let pause = pause.min(Duration::from_nanos(self.expiry_due_ns.saturating_sub(env::monotonic_ns())));
        let period = PERIODS.into_iter().find(|period| *period <= pause && !node.is_main);
        period.map_or_else(|| Next::after(pause), Next::tick)
    }
}

impl Node {
    /// Whether this node compares its clock with those of other voters.
    pub fn compares_clocks(&self) -> bool {
        let Some(cluster) = &self.cluster else { return false };
        self.features.is_enabled(Features::CLOCK_EXCHANGE)
            && cluster.members().list().iter().any(|member| member.role == Role::Voter && member.id != cluster.me())
    }

    /// Adopts the system clock if this node cannot ask others, and logs skew.
    pub(crate) fn clock_turn(&self) {
        if !self.is_main {
            return;
        }
        let is_in_doubt = self.clock.report().trusted.is_none() || self.clock.step_age().is_some();
        if is_in_doubt && !self.compares_clocks() {
            self.clock.start();
            self.clock.adopt_lasting_step(self.cluster.as_ref().is_none_or(crate::node::member::Cluster::serves));
        }
        self.clock.log_skew();
    }
}
