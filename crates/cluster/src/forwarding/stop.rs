//! Has the other nodes end the connections that they serve for a stopping one, because only they know where a request ends.
//!
//! ```text
//! request   member:u64      little-endian
//! answer    1               empty from an earlier release
//! ```
//!
//! The request is repeated. That covers connections which are forwarded meanwhile, and wakes those that wait.

use crate::member::coordinator::Coordinator;
use clients::Client;
use futures_util::future::select_all;
use net::future::BoxFuture;
use net::rpc::Kind;
use replication::MemberId;
use routing::site::removes_member;
use service::Server;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const INTERVAL: Duration = Duration::from_millis(25);

/// Asks the other members for as long as it is polled. If they cannot help, it interrupts the forwarded connections.
pub(crate) async fn ask_members(coordinator: &Arc<Coordinator>) {
    let (server, cluster) = (&coordinator.server, coordinator.cluster());
    let mut failures: Vec<BoxFuture<'_, ()>> = vec![Box::pin(await_lasting_isolation(server))];
    for member in cluster.members().list().iter().filter(|member| member.id != cluster.me()) {
        failures.push(Box::pin(ask_until_refused(coordinator, member.id)));
    }
    select_all(failures).await;
    server.clients.drain_forwarded();
}

async fn ask_until_refused(coordinator: &Arc<Coordinator>, member: MemberId) {
    let request = coordinator.cluster().me().0.to_le_bytes();
    let may_serve = || coordinator.cluster().leader() == Some(member) || coordinator.server.has_other_shards();
    let is_refusal = |answer: Vec<u8>| answer.is_empty() && may_serve();
    while !coordinator.ask(member.0, Kind::Stopping, request.to_vec()).await.is_ok_and(is_refusal) {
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

/// Whether a client has asked to remove a member, which may be its own node. It then asks for the result on the same connection.
pub(crate) fn awaits_removal(client: &Client) -> bool {
    client.command().is_some_and(|number| removes_member(engine::table().by_number(number)))
}

/// Answers the request of a stopping node.
pub(crate) fn answer(server: &Server, request: &[u8]) -> Vec<u8> {
    let Ok(member) = request.try_into() else { return Vec::new() };
    server.clients.stop_clients_of(MemberId(u64::from_le_bytes(member)), |client| !awaits_removal(client));
    vec![1]
}
