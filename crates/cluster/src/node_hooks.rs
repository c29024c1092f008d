//! Implements [`ClusterHooks`] for the node of shard 0.

use crate::member::coordinator::Coordinator;
use crate::member::{copy, repair};
use crate::membership::{removal, replacement};
use crate::shards::{requests, snapshot};
use net::peers::Peers;
use node::cluster::ClusterHooks;
use replication::{Frame, LogFault, MemberId, Members};
use std::sync::Arc;
use std::time::Duration;

/// How long a removed member keeps voting if the others do not acknowledge its removal.
const REMOVAL_ACK_TIME_MAX: Duration = Duration::from_mins(1);

/// What the node of shard 0 needs from its member.
pub(crate) struct NodeHooks {
    pub(crate) coordinator: Arc<Coordinator>,
    pub(crate) peers: Peers,
}

impl ClusterHooks for NodeHooks {
    fn send(&self, frame: Frame) {
        self.peers.send(frame);
    }

    fn members_changed(&self, members: &Members) {
        self.peers.follow(members);
    }

    fn offer_snapshot(&self, to: MemberId) {
        snapshot::offer(&self.coordinator.server, to);
    }

    fn begin_serving(&self) {
        let server = &self.coordinator.server;
        server.read_libraries();
        server.enforce_stored_rows();
        server.follow_leadership();
        requests::note_empty_databases(server);
        if let Err(error) = server.operations().refresh_role(server) {
            tracing::error!("{error}");
        }
        let server = Arc::clone(server);
        net::tasks::spawn_on(&self.coordinator.runtime, async move {
            if let Some(cluster) = &server.node.cluster
                && cluster.await_leader().await == cluster.me()
            {
                server.shards().changes.send_replace(());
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
        self.coordinator.server.follow_leadership();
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

    fn ask(&self, member: MemberId, request: Vec<u8>) -> std::io::Result<Vec<u8>> {
        repair::ask(&self.coordinator, self.coordinator.cluster(), member, request)
    }

    fn delete_log(&self, members: Members) {
        let (coordinator, generation) = (Arc::clone(&self.coordinator), self.coordinator.node.journal.generation());
        net::tasks::spawn_on(&self.coordinator.runtime, async move {
            copy::delete_keys(&coordinator, members, generation).await;
        });
    }
}
