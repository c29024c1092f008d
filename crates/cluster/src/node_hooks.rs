//! Implements [`ClusterHooks`] for the node of shard 0, and sends snapshots to lagging members.

use crate::member::coordinator::Coordinator;
use crate::member::copy;
use crate::membership::{removal, replacement};
use crate::shards::requests;
use datadir::incoming;
use net::peers::Peers;
use net::repeats::RepeatFilter;
use node::cluster::ClusterHooks;
use replication::{Frame, LogFault, MemberId, Members};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// Pause before a failed write is repeated.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// How long a removed member keeps voting if the others do not acknowledge its removal.
const REMOVAL_ACK_TIME_MAX: Duration = Duration::from_mins(1);

/// What the node of shard 0 needs from its member.
pub(crate) struct NodeHooks {
    pub(crate) coordinator: Arc<Coordinator>,
    pub(crate) peers: Peers,
    /// Passes lagging members to [`send_snapshots`].
    pub(crate) lagging: mpsc::UnboundedSender<MemberId>,
}

impl ClusterHooks for NodeHooks {
    fn send(&self, frame: Frame) {
        self.peers.send(frame);
    }

    fn members_changed(&self, members: &Members) {
        self.peers.follow(members);
    }

    fn offer_snapshot(&self, to: MemberId) {
        let _ = self.lagging.send(to); // Fails only while the server stops.
    }

    fn begin_serving(&self) {
        let server = &self.coordinator.server;
        server.read_libraries();
        server.enforce_stored_rows();
        requests::note_empty_databases(server);
        if let Err(error) = server.operations().refresh_role(server) {
            tracing::error!("{error}");
        }
        let server = Arc::clone(server);
        self.coordinator.runtime.spawn(async move {
            if let Some(cluster) = &server.node.cluster
                && cluster.await_leader().await == cluster.me()
            {
                server.notify_leader();
            }
        });
    }

    fn has_long_script(&self) -> bool {
        self.coordinator.server.has_long_script()
    }

    fn end_scripts(&self, must_end: bool) {
        self.coordinator.server.scripts().set_deposed(must_end);
    }

    fn end_serving(&self) {
        self.coordinator.server.clients.close_waiting(0);
    }

    fn removed(&self) {
        let (node, credentials) = (Arc::clone(&self.coordinator.node), self.coordinator.credentials.clone());
        self.coordinator.leave(async move {
            let Some(cluster) = &node.cluster else { return };
            let acknowledged = removal::await_majority_ack(cluster, &credentials, cluster.me());
            // If they are away for longer, they may have been replaced.
            let _ = tokio::time::timeout(REMOVAL_ACK_TIME_MAX, acknowledged).await;
        });
    }

    fn retired(&self, fault: LogFault) {
        replacement::retire(&self.coordinator, &fault.to_string());
    }

    fn delete_log(&self, members: Members) {
        let (server, data_dir, join_lock) = (
            Arc::clone(&self.coordinator.server),
            self.coordinator.data_dir.clone(),
            Arc::clone(&self.coordinator.join_lock),
        );
        self.coordinator.runtime.spawn(async move {
            // No snapshot may take the place of the empty one before the restart.
            std::mem::forget(join_lock.lock().await);
            let logged = RepeatFilter::default();
            while let Err(error) = tokio::task::block_in_place(|| incoming::stage_empty(&data_dir, &members)) {
                if logged.is_new(&error.to_string()) {
                    tracing::error!(%error, "cannot prepare to delete the keys of this storage member; will retry");
                }
                tokio::time::sleep(RETRY_AFTER).await;
            }
            tracing::info!("this member no longer stores keys; restarting to delete them");
            server.process.restart();
        });
    }
}

/// Sends snapshots to members that are too far behind for the log, one after the other.
pub(crate) async fn send_snapshots(coordinator: Arc<Coordinator>, mut requests: mpsc::UnboundedReceiver<MemberId>) {
    let mut lagging = BTreeSet::new();
    loop {
        let next = match lagging.pop_first() {
            Some(next) => next,
            None => match requests.recv().await {
                Some(next) => next,
                None => return,
            },
        };
        let Some(members) = coordinator.node.cluster.as_ref().map(node::cluster::Cluster::members) else { return };
        if let Some(member) = members.get(next)
            && let Err(error) = copy::send_snapshot(&coordinator, member).await
        {
            tracing::debug!(member = next.0, %error, "cannot send a snapshot to a member");
        }
        // This member was asked for again and again while its copy was on its way. If it still needs one, it will be again.
        lagging.extend(std::iter::from_fn(|| requests.try_recv().ok()).filter(|id| *id != next));
    }
}
