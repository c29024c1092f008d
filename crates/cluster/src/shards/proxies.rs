//! Links the proxy of an AMQP connection to the leader of its database (ADR 0074).
//!
//! A link opens as in `to_shard.rs`, with [`PROXIED`] added to the database. The leader then sends 1, or 0 if `maxclients` refuses
//! the client.
//!
//! Deliberately not here: what is sent on it (`api_amqp::failover`).

use super::ShardManager;
use super::brokers::{DIAL_TIME_MAX, Search};
use super::to_shard::{PROXIED, offer};
use base::DbId;
use service::Server;
use service::hooks::ReachError;
use service::protocol::Leader;
use service::server::forwarded_client::{ClientProtocol, ForwardedClient};
use std::sync::Arc;
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

/// Implements [`Router::reach_leader`](service::hooks::Router::reach_leader).
pub(super) async fn reach_leader(main: &Arc<Server>, db: DbId, login: &ForwardedClient) -> Result<Leader, ReachError> {
    let shards = ShardManager::of(main);
    let state = login.encode(ClientProtocol::Amqp);
    let mut search = Search::new(shards, db);
    loop {
        if let Some(server) = shards.leading_server(db) {
            return Ok(Leader::Local(server));
        }
        if let Some(node) = search.remote_leader() {
            let shard = search.shard();
            let server = Arc::clone(main);
            let mut replaced = Box::pin(async move { ShardManager::of(&server).await_successor(shard, node).await });
            let opening = async {
                let mut stream = timeout(DIAL_TIME_MAX, offer(main, node, db.0 | PROXIED, &state)).await.ok()?.ok()?;
                // A firewall may drop only this connection. The proxy must resume before its session's grace period ends.
                net::handshake::limit_retransmission(stream.tcp()).ok()?;
                Some((timeout(DIAL_TIME_MAX, stream.read_u8()).await.ok()?.ok()?, stream))
            };
            let opened = tokio::select! {
                opened = opening => opened,
                () = &mut replaced => None,
            };
            match opened {
                Some((0, _)) => return Err(ReachError::TooManyClients),
                Some((_, stream)) => return Ok(Leader::Remote { link: Box::new(stream), replaced }),
                None => {}
            }
        }
        search.pause().await?;
    }
}
