//! Has the other nodes end the connections that they serve for a stopping one, because only they know where a request ends.
//!
//! ```text
//! request   member:u64      little-endian
//! answer    1               empty from an earlier release
//! ```
//!
//! The request is repeated. That covers connections which are forwarded meanwhile, and wakes those that wait.

use crate::member::coordinator::Coordinator;
use crate::shards::ShardManager;
use futures_util::future::select_all;
use net::future::BoxFuture;
use net::rpc::Kind;
use replication::MemberId;
use service::Server;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const INTERVAL: Duration = Duration::from_millis(25);

/// Asks the other members for as long as it is polled. If they cannot help, it interrupts the forwarded connections.
pub async fn stop_forwarded_clients(server: &Server) {
    if let Ok(coordinator) = ShardManager::of(server).coordinator() {
        let cluster = coordinator.cluster();
        let mut failures: Vec<BoxFuture<'_, ()>> = vec![Box::pin(await_lasting_isolation(server))];
        for member in cluster.members().list().iter().filter(|member| member.id != cluster.me()) {
            failures.push(Box::pin(ask_until_refused(&coordinator, member.id)));
        }
        select_all(failures).await;
        server.clients.drain_forwarded();
    }
    pending::<()>().await;
}

async fn ask_until_refused(coordinator: &Arc<Coordinator>, member: MemberId) {
    let request = coordinator.cluster().me().0.to_le_bytes();
    while !coordinator.ask(member.0, Kind::Stopping, request.to_vec()).await.is_ok_and(|answer| answer.is_empty()) {
        sleep(INTERVAL).await;
    }
}

/// Returns when this node has had no leader for longer than a transfer of the leadership takes.
async fn await_lasting_isolation(server: &Server) {
    let mut led_at = Instant::now();
    while led_at.elapsed() < super::SILENCE_MAX {
        sleep(INTERVAL).await;
        if server.has_quorum() {
            led_at = Instant::now();
        }
    }
}

/// Answers the request of a stopping node.
pub(crate) fn answer(server: &Server, request: &[u8]) -> Vec<u8> {
    let Ok(member) = request.try_into() else { return Vec::new() };
    server.clients.stop_clients_of(MemberId(u64::from_le_bytes(member)));
    vec![1]
}
