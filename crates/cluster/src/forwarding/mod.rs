//! Request forwarding: the *first node*, to which a client connected, lets the leader serve the connection.
//!
//! With the feature `failover`, that is left to requests that use the leader's memory (ADR 0072). All others make calls.
//!
//! ```text
//! client ◄─► first node ── the client's state and unread bytes ─► leader
//!                       ◄─ requests and replies ────────────────►
//!                       ◄─ a command about a node ───────────────   the session stays on the leader
//!                       ◄─ the client's state and unread bytes ──   the connection is handed back
//! ```
//!
//! Transactions, blocking commands, subscriptions and scripts need no special support: they run on the leader, as on any
//! connection. A node hands a connection back when it no longer leads, or when the first node must serve what follows.
//!
//! | file | contents |
//! |---|---|
//! | `framed.rs` | forwarding in frames: the first node's end of a link |
//! | `unframed.rs` | forwarding without frames |
//! | `stop.rs` | ends the forwarded connections of a stopping node |
//!
//! The frames are in `net::link`, the leader's end in `net::forwarded`, and a client's state in `service::server::forwarded_client`.
//!
//! Invariant: with frames, a client's bytes pass through at most two nodes. Without, it is forwarded at most [`HOPS_MAX`] times.

mod framed;
pub(crate) mod stop;
pub(crate) mod unframed;

use crate::compat;
use crate::member::coordinator::{Coordinator, dial_member};
use crate::member::forwarded::{Upstream, monitor_source, serve_client};
use clients::Client;
use config::Port;
use net::forwarded::ForwardedStream;
use net::handshake::{Credentials, Purpose};
use net::stream::Stream;
use node::cluster::Cluster;
use node::manifest::Features;
use replication::MemberId;
use service::Server;
use service::executor::Executor;
use service::forwarding::ForwardResult;
use service::server::forwarded_client::{ClientProtocol, ForwardedClient};
use service::shards::LEADER_WAIT_MAX;
use service::socket::Socket;
use std::future::{pending, poll_fn};
use std::io;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};
use tokio::io::AsyncWriteExt;

/// How many times a client may be forwarded. The leader may change on the way.
pub(crate) const HOPS_MAX: u8 = 4;
/// Pause before the next attempt to reach the leader.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long a former leader may be silent before its clients are disconnected, so that they reach the new one.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(1);
/// How often a forwarded connection checks the quorum. It is recalled after two failed checks in a row.
const QUORUM_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The same for HTTP. Browsers and proxies reuse their connections, and need them for this node's console.
const HTTP_QUORUM_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Forwards a client to the leader, or hands it back to its first node. `input` is what the client has sent and has no response
/// to yet.
pub async fn forward(executor: &mut Executor, socket: &mut Socket, port: Port, input: &mut Vec<u8>) -> ForwardResult {
    let (server, client) = (Arc::clone(&executor.server), Arc::clone(&socket.client));
    let protocol = ClientProtocol::of(port);
    let has_frames = executor.session.hops == 0 && has_frames(&server, protocol);
    // A RESP client may be far ahead. Its first node sends that in frames, not with the state.
    let reads_ahead = has_frames && protocol == ClientProtocol::Resp && !socket.has_first_node();
    if !reads_ahead {
        socket.take_read_ahead(input, usize::MAX);
    }
    if let Some(stream) = socket.stream.forwarded() {
        let state = |input: &[u8]| ForwardedClient::new(&server, &executor.session, &client, input).to_payload();
        // If this fails, the first node closes the client's connection.
        let _ = client.unless_aborted(stream.hand_back(input, state)).await;
        return ForwardResult::Served;
    }
    let (Some(cluster), Some(credentials)) = (&server.node.cluster, server.cluster_credentials()) else {
        return ForwardResult::Served;
    };
    if HOPS_MAX <= executor.session.hops {
        tracing::debug!(client = client.id(), "a client was forwarded too many times; closing its connection");
        return ForwardResult::Served;
    }
    let since_ns = env::monotonic_ns().saturating_sub((RETRY_INTERVAL * executor.bounces_count).as_nanos() as u64);
    if 1 < executor.bounces_count {
        // The nodes disagree about who leads.
        if LEADER_WAIT_MAX < RETRY_INTERVAL * executor.bounces_count {
            return ForwardResult::NoLeader;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    // No other node can admit a connection beyond this node's `maxclients`.
    if !executor.has_slot() {
        return ForwardResult::Served;
    }
    let state = match protocol {
        ClientProtocol::Resp | ClientProtocol::Amqp => ForwardedClient::new(&server, &executor.session, &client, input),
        _ => ForwardedClient::before_login(&server, &executor.session, &client, input),
    };
    let opening = Opening { state, protocol, has_frames, server: &server };
    #[cfg(debug_assertions)]
    server.reach(client.id(), 0, || net::faults::Step::Forward).await;
    let held = client.hold();
    let (leader, upstream) = tokio::select! {
        biased;
        // The leader would run the requests at once, after what their client has written on another connection.
        () = executor.await_abandonment(since_ns, socket) => return ForwardResult::NoLeader,
        sent = tokio::time::timeout(LEADER_WAIT_MAX, opening.send(cluster, credentials, &client)) => match sent {
            Ok(Ok(reached)) => reached,
            Ok(Err(result)) => return result,
            Err(_) => return ForwardResult::NoLeader,
        },
    };
    drop(held);
    assert!(leader != cluster.me(), "a client is never forwarded to its own node");
    *input = Vec::new();
    client.set_forwarded(true);
    let recall = await_recall(cluster, leader, protocol);
    if !has_frames {
        unframed::forward(recall, socket, upstream, protocol).await;
        return ForwardResult::Served;
    }
    let Ok(Some(mut state)) = framed::forward(recall, executor, socket, upstream, reads_ahead).await else {
        return ForwardResult::Served;
    };
    client.set_forwarded(false);
    *input = state.take_input();
    if protocol == ClientProtocol::Resp {
        state.take_over(&server, &mut executor.session);
        executor.update_registry();
    }
    ForwardResult::HandedBack
}

/// Whether the connections of a protocol are forwarded in frames, so that they can return.
fn has_frames(server: &Server, protocol: ClientProtocol) -> bool {
    match protocol {
        ClientProtocol::Resp | ClientProtocol::Http => server.node.features.is_enabled(Features::FRAMED_FORWARDING),
        ClientProtocol::Amqp | ClientProtocol::Gearman | ClientProtocol::S3 => false,
        _ => server.has_failover(),
    }
}

/// Waits until another node leads, or this node has lost its quorum. A leader that is frozen or cut off closes no connection.
pub(crate) async fn await_recall(cluster: &Cluster, leader: MemberId, protocol: ClientProtocol) {
    let interval = if protocol == ClientProtocol::Http { HTTP_QUORUM_POLL_INTERVAL } else { QUORUM_POLL_INTERVAL };
    tokio::select! {
        biased;
        _ = cluster.await_new_leader(leader) => {}
        () = await_no_quorum(cluster, interval) => {}
    }
}

async fn await_no_quorum(cluster: &Cluster, interval: Duration) {
    let mut missed_count = 0;
    while missed_count < 2 {
        tokio::time::sleep(interval).await;
        missed_count = if service::readiness::has_quorum(cluster) { 0 } else { missed_count + 1 };
    }
}

/// What a node sends first when it forwards a client.
struct Opening<'s> {
    state: ForwardedClient,
    protocol: ClientProtocol,
    has_frames: bool,
    server: &'s Server,
}

impl Opening<'_> {
    /// Tries until a leader is reached. Returns it, and the connection to it.
    async fn send(
        self,
        cluster: &Cluster,
        credentials: &Credentials,
        client: &Client,
    ) -> Result<(MemberId, Stream), ForwardResult> {
        loop {
            let leader = tokio::select! {
                biased;
                // Nothing has been sent to a leader, so no reply is lost.
                () = poll_fn(|ctx| if client.is_killed(ctx) { Poll::Ready(()) } else { Poll::Pending }) => {
                    return Err(ForwardResult::Served);
                }
                leader = cluster.await_leader() => leader,
            };
            if leader == cluster.me() {
                return Err(ForwardResult::BecameLeader);
            }
            tokio::select! {
                sent = self.open(cluster, leader, credentials) => if let Ok(upstream) = sent {
                    return Ok((leader, upstream));
                },
                _ = cluster.await_new_leader(leader) => {}
            }
            // The leader may have just stopped, and another one may be elected soon.
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Opens the link of the client to the leader, and sends the client's state.
    async fn open(&self, cluster: &Cluster, leader: MemberId, credentials: &Credentials) -> io::Result<Stream> {
        if self.has_frames
            && self.protocol == ClientProtocol::Resp
            && !self.server.has_failover()
            && let Some(channel) = compat::shared_clients::open(self.server, cluster, leader, credentials).await?
        {
            return self.send_on(channel).await;
        }
        let purpose = if self.has_frames { Purpose::FramedClient } else { Purpose::Client };
        let mut upstream = self.send_on(dial_member(cluster, leader, credentials, purpose).await?).await?;
        if self.protocol == ClientProtocol::Amqp {
            compat::amqp::skip_start(&mut upstream).await?;
        }
        Ok(upstream)
    }

    async fn send_on(&self, mut upstream: Stream) -> io::Result<Stream> {
        let state =
            if self.has_frames { self.state.encode_framed(self.protocol) } else { self.state.encode(self.protocol) };
        upstream.write_all(&state).await?;
        upstream.flush().await?;
        Ok(upstream)
    }
}

/// Serves a client that another node forwards without frames.
pub(crate) async fn serve(coordinator: &Coordinator, mut stream: Stream, source: Option<MemberId>) -> io::Result<()> {
    let (mut forwarded, port) = ForwardedClient::read(&mut stream).await?;
    forwarded.node = monitor_source(&coordinator.server, source);
    let (server, upstream) = (Arc::clone(&coordinator.server), Upstream::of(&stream, source)?);
    serve_client(server, stream, upstream, forwarded, (port, false), await_death(coordinator, source)).await;
    Ok(())
}

/// Waits until the first node of a client is found dead. A node that is frozen or cut off closes no connection, so its AMQP
/// consumers and gearman workers would keep their messages.
pub(crate) async fn await_death(coordinator: &Coordinator, source: Option<MemberId>) {
    let (Some(member), begun) = (source, Instant::now()) else { return pending().await };
    // A member whose disk hangs counts as dead, too, but can forward new clients.
    while coordinator.dead_for(member).is_none_or(|time| begun.elapsed() < time) {
        tokio::time::sleep(SILENCE_MAX).await;
    }
}

/// Serves a client that another node forwards in frames.
pub(crate) async fn serve_framed(
    coordinator: &Coordinator,
    mut stream: Stream,
    source: Option<MemberId>,
) -> io::Result<()> {
    let (mut forwarded, port) = ForwardedClient::read_framed(&mut stream).await?;
    forwarded.node = monitor_source(&coordinator.server, source);
    let stream = Stream::Forwarded(Box::new(ForwardedStream::new(stream)));
    let upstream = Upstream::of(&stream, source)?;
    serve_client(Arc::clone(&coordinator.server), stream, upstream, forwarded, (port, false), pending()).await;
    Ok(())
}
