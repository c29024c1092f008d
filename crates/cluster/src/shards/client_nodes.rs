//! Checks that the nodes answer whose clients wait on this one.
//!
//! ```text
//! answers ── no answer for an election timeout ─► silent ── answers for a second ─► all waiters are tried again
//! ```
//! A frozen node closes no connection, and its kernel answers TCP keepalives. Its clients reconnect elsewhere, and would never
//! get what is taken for them. When the node resumes, it needs a moment to notice which of them have left, hence the second.
//!
//! Deliberately not Raft's heartbeats alone: storage members have none, and the leader of a shard exchanges them only with its
//! replicas. Nor gossip, which takes seconds whatever the election timeout is.
//!
//! Invariant: a waiter of a silent node keeps its place, so a wrong verdict only delays it.

use super::ShardManager;
use crate::member::coordinator::Coordinator;
use crate::member::view::silence;
use base::{DB_COUNT, DbId};
use engine::run::Scratch;
use engine::waiting::ClientNode;
use keyspace::Keyspace;
use keyspace::partition::waiting::Ready;
use net::rpc::Kind;
use net::tasks::run_blocking;
use placement::NodeId;
use replication::MemberId;
use service::Server;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const PING_INTERVAL: Duration = Duration::from_millis(250);
/// A silent node must answer this many pings in a row.
const RECOVERY_PINGS: u32 = 5;

impl ShardManager {
    /// Checks that `id` answers, for as long as the result is kept.
    pub(crate) fn monitor_node(&self, id: NodeId) -> Arc<ClientNode> {
        let mut nodes = self.client_nodes.lock();
        let node = nodes.entry(id).or_insert_with(|| {
            let node = Arc::<ClientNode>::default();
            if let Ok(coordinator) = self.coordinator() {
                net::tasks::spawn(monitor(coordinator, id, Arc::clone(&node)));
            }
            node
        });
        Arc::clone(node)
    }

    /// Forgets a node if only the map and its monitor refer to it. Returns whether it has.
    fn forget_unused(&self, id: NodeId, node: &Arc<ClientNode>) -> bool {
        let mut nodes = self.client_nodes.lock();
        Arc::strong_count(node) == 2 && nodes.remove(&id).is_some()
    }
}

async fn monitor(coordinator: Arc<Coordinator>, id: NodeId, node: Arc<ClientNode>) {
    let shards = ShardManager::of(&coordinator.server);
    let cluster = coordinator.cluster();
    let sends_frames = || silence(cluster, MemberId(id)).is_some_and(|time| time < cluster.election_timeout() / 2);
    let mut missing_count = 0_u32;
    loop {
        sleep(PING_INTERVAL).await;
        if shards.forget_unused(id, &node) {
            return;
        }
        // It is not canceled, because on a slow link, connecting could then never succeed.
        let mut ping = pin!(coordinator.ask(id, Kind::Ping, Vec::new()));
        loop {
            let answer = timeout(cluster.election_timeout(), &mut ping).await;
            missing_count = match answer {
                Ok(Ok(_)) => missing_count.saturating_sub(1),
                // The fault may be this node's, such as a lack of file descriptors.
                _ if sends_frames() => missing_count.saturating_sub(1),
                _ => RECOVERY_PINGS,
            };
            if node.set_silent(missing_count != 0) {
                announce(&coordinator.server, id, missing_count != 0);
            }
            if answer.is_ok() {
                break;
            }
        }
    }
}

fn announce(main: &Arc<Server>, id: NodeId, is_silent: bool) {
    main.shards().changes.send_replace(());
    if is_silent {
        return tracing::info!(member = id, "a member does not answer; its blocked clients are not served");
    }
    tracing::info!(member = id, "a member answers again; its blocked clients are served");
    for server in main.shards().other_servers().into_iter().chain([Arc::clone(main)]) {
        net::tasks::spawn(serve_all_waiters(server));
    }
}

async fn serve_all_waiters(server: Arc<Server>) {
    let node = Arc::clone(&server.node);
    let mut scratch = Scratch::default();
    scratch.ready.extend(run_blocking(move || awaited_keys(&node.keyspace)).await);
    while server.clients.is_paused(true) {
        sleep(PING_INTERVAL).await;
    }
    server.serve_waiters(&server.node.moment(), &mut scratch).await;
}

/// All keys on which commands are blocked. It waits for each partition.
fn awaited_keys(keyspace: &Keyspace) -> Vec<Ready> {
    let mut keys = Vec::new();
    for partition in keyspace.ids() {
        let locked = keyspace.lock(partition);
        for db in (0..DB_COUNT as u8).map(DbId) {
            keys.extend(locked.waiting.keys(db).map(|key| Ready { partition, db, key: key.to_vec() }));
        }
    }
    keys
}
