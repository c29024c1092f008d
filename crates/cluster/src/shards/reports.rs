//! Sends and receives the reports of the nodes about their replicas.
//!
//! Deliberately not here: their contents, and what follows from them ([`sharding::reports`]).

use super::ShardManager;
use super::messages::inbox;
use base::{Reader, Truncated};
use net::rpc::Kind;
use placement::NodeId;
use replication::MemberId;
use service::Server;
use sharding::reports::{AGE_MAX, Led, ReplicaReport, Report, Reports};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// Longest wait for the other nodes to take a report.
const DELIVERY_TIME_MAX: Duration = Duration::from_millis(500);

/// An encoded report of this node, and the value of [`Deliveries::request_count`] from before it was made.
pub(super) type OwnReport = (Vec<u8>, u64);

/// The state of [`ShardManager::deliver_report`].
#[derive(Default)]
pub(super) struct Deliveries {
    request_count: AtomicU64,
    /// The last request whose report each node has taken, or has failed to take.
    ended: watch::Sender<BTreeMap<NodeId, u64>>,
}

impl Deliveries {
    /// How often a new report was asked for.
    pub(super) fn request_count(&self) -> u64 {
        self.request_count.load(Ordering::Acquire)
    }
}

/// [`Reports`] with a clock. Each method calls the one of the same name with the present time.
pub(super) struct ReceivedReports {
    pub(super) reports: Reports,
    origin: Instant,
}

impl Default for ReceivedReports {
    fn default() -> ReceivedReports {
        ReceivedReports { reports: Reports::default(), origin: Instant::now() }
    }
}

impl ReceivedReports {
    /// The present time, for the reports and the controller.
    pub(super) fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    pub(super) fn groups(&self) -> &BTreeMap<u32, Led> {
        &self.reports.groups
    }

    pub(super) fn of(&self, node: NodeId) -> Option<&Report> {
        self.reports.of(node, self.now())
    }

    pub(super) fn replica(&self, shard: u32, member: MemberId) -> Option<&ReplicaReport> {
        self.reports.replica(shard, member, self.now())
    }

    pub(super) fn lacks(&self, shard: u32, member: MemberId) -> bool {
        self.reports.lacks(shard, member, self.now())
    }

    pub(super) fn led(&self, shard: u32) -> Option<&Led> {
        self.reports.led(shard, self.now())
    }

    fn add(&mut self, report: Report) -> bool {
        self.reports.add(report, self.now())
    }
}

/// Takes a report of any node.
pub(super) fn accept(server: &Server, report: Report) {
    let shards = ShardManager::of(server);
    shards.contacts.note(report.node);
    if shards.reports.write().add(report) {
        shards.changes.send_replace(());
        // The former leader may not have relayed its last changes.
        inbox::invalidate_all(server);
    }
}

/// Takes a report that has arrived on a link.
pub(crate) fn receive(server: &Server, body: &[u8]) -> Result<(), Truncated> {
    Report::decode(&mut Reader::new(body)).map(|report| accept(server, report))
}

/// Sends this node's newest report to another node, one at a time, until the task is aborted.
pub(super) async fn send_to(shards: Arc<ShardManager>, node: NodeId, mut reports: watch::Receiver<OwnReport>) {
    loop {
        let (report, request_count) = reports.borrow_and_update().clone();
        drop(timeout(AGE_MAX, shards.ask(node, Kind::Report, report)).await); // The next one follows soon.
        shards.deliveries.ended.send_modify(|ended| _ = ended.insert(node, request_count));
        if reports.changed().await.is_err() {
            return;
        }
    }
}

impl ShardManager {
    /// Sends the present state of this node to all others. Waits briefly until those that run have it.
    pub(super) async fn deliver_report(&self) {
        let Ok(coordinator) = self.coordinator() else { return };
        let cluster = coordinator.cluster();
        let mut nodes: Vec<NodeId> = cluster.members().list().iter().map(|member| member.id.0).collect();
        nodes.retain(|node| *node != cluster.me().0 && self.reports.read().of(*node).is_some());
        let request = self.deliveries.request_count.fetch_add(1, Ordering::AcqRel) + 1;
        self.wake.notify_one();
        let has_ended = |ended: &BTreeMap<NodeId, u64>| nodes.iter().all(|node| Some(&request) <= ended.get(node));
        // A node that misses the report only makes its clients wait longer.
        drop(timeout(DELIVERY_TIME_MAX, self.deliveries.ended.subscribe().wait_for(has_ended)).await);
    }

    /// The node that leads a shard, as far as this one knows.
    pub(crate) fn leader_of(&self, shard: u32) -> Option<NodeId> {
        match shard {
            0 => self.coordinator().ok()?.cluster().leader().map(|leader| leader.0),
            _ => self.reports.read().led(shard).map(|led| led.node),
        }
    }

    /// Whether a shard has had no leader for so long that waiting for one is in vain.
    pub(crate) fn is_down(&self, shard: u32) -> bool {
        let received = self.reports.read();
        received.reports.is_down(shard, received.now())
    }

    /// The time since a node's last report.
    pub(super) fn silence_of(&self, node: NodeId) -> Duration {
        let received = self.reports.read();
        received.reports.silence_of(node, received.now())
    }

    /// Notes that nodes send reports from now on.
    pub(super) fn begin_reports(&self) {
        let mut received = self.reports.write();
        let now = received.now();
        received.reports.begin(now);
    }
}
