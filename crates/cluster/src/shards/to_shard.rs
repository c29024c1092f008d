//! Forwards an AMQP or gearman connection to the leader of its database's shard, which may be this node.
//!
//! ```text
//! first node ── db:u8 ─► leader ── 1 if it leads that database ─► first node ── the client's state, then as `unframed.rs`
//! ```

use super::ShardManager;
use super::brokers::{DIAL_TIME_MAX, Search};
use crate::forwarding::{HOPS_MAX, await_death, unframed};
use crate::member::coordinator::{Coordinator, dial_member};
use crate::member::forwarded::{Upstream, monitor_source, serve_client};
use base::{DB_COUNT, DbId};
use config::Port;
use net::handshake::Purpose;
use net::stream::Stream;
use placement::NodeId;
use replication::MemberId;
use service::Server;
use service::executor::Executor;
use service::hooks::ReachError;
use service::protocol::{Accepted, LeaderEpoch, Proxied};
use service::server::forwarded_client::{ClientProtocol, ForwardedClient};
use service::socket::Socket;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

/// Added to the database if the stream is the link of a proxy. It needs the feature `failover`.
pub(super) const PROXIED: u8 = 1 << 7;

/// Has the leader of a database serve a connection to its end. `input` is what that leader must read first.
///
/// # Errors
/// No leader was reached. The connection is returned, with the reason.
pub async fn forward_to_shard(
    executor: &mut Executor,
    mut socket: Socket,
    (port, db): (Port, DbId),
    mut input: Vec<u8>,
) -> Result<(), Box<(Socket, ReachError)>> {
    let (server, client) = (Arc::clone(&executor.server), Arc::clone(&socket.client));
    if HOPS_MAX <= executor.session.hops {
        return Err(Box::new((socket, ReachError::TooManyHops(db))));
    }
    socket.take_read_ahead(&mut input, usize::MAX);
    let protocol = ClientProtocol::of(port);
    let mut state = match protocol {
        ClientProtocol::Amqp => ForwardedClient::new(&server, &executor.session, &client, &input),
        _ => ForwardedClient::before_login(&server, &executor.session, &client, &input),
    };
    let mut search = Search::new(ShardManager::of(&server), db);
    while !client.was_killed() {
        if let Some(leading) = ShardManager::of(&server).leading_server(db)
            && let Some(serving) = leading.protocol_of(port)
        {
            socket.read_ahead = state.take_input().into();
            state.count_hop();
            serving.serve(Accepted { server: leading, port, socket, forwarded: Some(state), is_replayed: true }).await;
            return Ok(());
        }
        let shard = search.shard();
        if let Some(node) = search.remote_leader()
            && let Ok(Ok(upstream)) = timeout(DIAL_TIME_MAX, offer(&server, node, db.0, &state.encode(protocol))).await
        {
            drop((state, input));
            client.set_forwarded(true);
            unframed::forward(await_recall(&server, shard, node, protocol), &mut socket, upstream, protocol).await;
            socket.close().await;
            return Ok(());
        }
        if let Err(reason) = search.pause().await {
            return Err(Box::new((socket, reason)));
        }
    }
    Ok(())
}

/// Connects to a node, and sends it the client if it leads the database.
pub(super) async fn offer(server: &Server, node: NodeId, flagged_db: u8, state: &[u8]) -> io::Result<Stream> {
    let main = server.main();
    let (cluster, credentials) =
        main.node.cluster.as_ref().zip(main.cluster_credentials()).ok_or(io::ErrorKind::NotConnected)?;
    let mut upstream = dial_member(cluster, MemberId(node), credentials, Purpose::ShardClient).await?;
    upstream.write_u8(flagged_db).await?;
    upstream.flush().await?;
    if upstream.read_u8().await? != 1 {
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    upstream.write_all(state).await?;
    upstream.flush().await?;
    Ok(upstream)
}

/// Waits until another node leads the shard, or it has had no leader for too long.
async fn await_recall(server: &Server, shard: u32, node: NodeId, protocol: ClientProtocol) {
    let shards = ShardManager::of(server);
    if let Some(cluster) = server.main().node.cluster.as_ref().filter(|_| shard == 0) {
        return crate::forwarding::await_recall(cluster, MemberId(node), protocol).await;
    }
    let mut changes = shards.subscribe();
    while shards.leader_of(shard).map_or_else(|| !shards.is_down(shard), |leader| leader == node) {
        // The mere passing of time is not announced.
        let _ = timeout(crate::forwarding::SILENCE_MAX, changes.changed()).await;
    }
}

/// Serves a client that another node forwards to a shard.
pub(crate) async fn serve(coordinator: &Coordinator, mut stream: Stream, source: Option<MemberId>) -> io::Result<()> {
    let flagged_db = stream.read_u8().await?;
    let db = flagged_db & !PROXIED;
    let server =
        (usize::from(db) < DB_COUNT).then(|| ShardManager::of(&coordinator.server).leading_server(DbId(db))).flatten();
    let epoch = server.as_ref().map(|server| server.leader_epoch());
    stream.write_u8(u8::from(server.is_some())).await?;
    stream.flush().await?;
    let Some((server, epoch)) = server.zip(epoch) else { return Ok(()) };
    let (mut forwarded, port) = ForwardedClient::read(&mut stream).await?;
    forwarded.node = monitor_source(&coordinator.server, source);
    if !matches!(port, Port::Amqp | Port::Gearman) {
        return Err(io::ErrorKind::InvalidData.into());
    }
    if flagged_db & PROXIED != 0 {
        return serve_proxied(server, epoch, forwarded, stream, source).await;
    }
    let upstream = Upstream::of(&stream, source)?;
    serve_client(server, stream, upstream, forwarded, (port, true), await_death(coordinator, source)).await;
    Ok(())
}

/// Serves the link of a proxy.
async fn serve_proxied(
    server: Arc<Server>,
    epoch: LeaderEpoch,
    login: ForwardedClient,
    mut stream: Stream,
    source: Option<MemberId>,
) -> io::Result<()> {
    let addresses = (login.address().unwrap_or(stream.tcp().peer_addr()?), stream.tcp().local_addr()?);
    let Some(protocol) = server.protocol_of(Port::Amqp) else { return Ok(()) };
    let Some(client) = server.register_client(Port::Amqp, None, addresses, stream.tcp()) else {
        stream.write_u8(0).await?;
        return stream.flush().await;
    };
    // The proxy has seen it log in, and closes it if it is silent.
    client.set_forwarded(true);
    if let Some(source) = source {
        client.set_first_node(source);
    }
    let clients = Arc::clone(&server.clients);
    let id = client.id();
    if stream.write_u8(1).await.is_ok() && stream.flush().await.is_ok() {
        protocol.serve_proxied(Proxied { server, epoch, client, is_remote: true, login, link: Box::new(stream) }).await;
    }
    clients.unregister(id);
    Ok(())
}
