//! Request forwarding: a follower forwards a client connection to the leader, with the client's session and
//! the bytes it has sent so far. Afterwards it only forwards bytes.
//!
//! Transactions, blocking commands, subscriptions and scripts therefore need no special support: they run on the
//! leader, as on any connection. The client keeps its connection.
//!
//! ```text
//! hops:u8 speaks:u8 flags:u8 db:u8 protocol:u8 replies:u8 (bytes:u32 content)*6: address, user, name, library, its version, input
//! ```
//! Numbers are big-endian.
//!
//! Users belong to each node. A forwarded client has the permissions that the leader gives to its user.
//!
//! Invariants:
//! - A client is forwarded at most [`HOPS_MAX`] times.
//! - Forwarding never turns one user into another.
//! - A client that has not logged in is served only if both nodes allow that.

use super::address::Address;
use super::coordinator::Coordinator;
use super::handshake::{self, Purpose};
use crate::Server;
use crate::clients::Client;
use crate::executor::Executor;
use crate::protocol::Accepted;
use crate::socket::{Socket, Stream};
use base::DbId;
use commands::Session;
use commands::engine::level::Level;
use commands::engine::session::ReplyMode;
use config::Port;
use node::cluster::Cluster;
use replication::MemberId;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use wire::reply::Protocol;

/// How many times a client may be forwarded. The leader may change on the way.
const HOPS_MAX: u8 = 4;
const PART_BYTES_MAX: u32 = 1 << 30;
/// How long a client waits for a reachable leader.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long a former leader may be silent before its clients are disconnected, so that they reach the new one.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// Sent as the user of a client that needed no password. No user has this name, so the receiving node, in any release,
/// treats the client like a new connection of its own.
const ANONYMOUS: &[u8] = b" ";
const DEFAULT_USER: &[u8] = b"default";

const AUTHENTICATED: u8 = 1;
const NO_EVICT: u8 = 1 << 1;
const NO_TOUCH: u8 = 1 << 2;
const READONLY: u8 = 1 << 3;
const IMPORTS: u8 = 1 << 4;
/// Two bits: the number of the level.
const LEVEL_SHIFT: u32 = 5;

/// The protocol of a client. The numbers are sent between nodes: never reuse one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ClientProtocol {
    /// RESP.
    Resp = 1,
    /// HTTP with all paths.
    Http = 2,
    /// HTTP with hustdb's paths.
    Hustdb = 3,
    /// HTTP of the JSON store.
    Json = 4,
    /// gearman's.
    Gearman = 5,
    /// HTTP with the paths of hustmq's HA module.
    HustmqHa = 6,
    /// HTTP of kalavara's master.
    Kalavara = 7,
    /// HTTP of kalavara's volume.
    KalavaraVolume = 8,
    /// HTTP of minikeyvalue's master.
    Minikeyvalue = 9,
    /// HTTP of minikeyvalue's volumes.
    MinikeyvalueVolume = 10,
    /// AMQP 0-9-1.
    Amqp = 11,
    /// HTTP with the paths of RabbitMQ's management API.
    AmqpHttp = 12,
    /// The S3 API.
    S3 = 13,
    /// HTTP with the paths of hustdb's HA module.
    HustdbHa = 14,
}

impl ClientProtocol {
    /// The protocol of a port, with or without TLS.
    pub fn of(port: Port) -> ClientProtocol {
        match port {
            Port::Resp | Port::Tls => ClientProtocol::Resp,
            Port::Http | Port::HttpTls => ClientProtocol::Http,
            Port::Hustdb => ClientProtocol::Hustdb,
            Port::Json => ClientProtocol::Json,
            Port::Gearman => ClientProtocol::Gearman,
            Port::HustmqHa => ClientProtocol::HustmqHa,
            Port::Kalavara => ClientProtocol::Kalavara,
            Port::KalavaraVolume => ClientProtocol::KalavaraVolume,
            Port::Minikeyvalue => ClientProtocol::Minikeyvalue,
            Port::MinikeyvalueVolume => ClientProtocol::MinikeyvalueVolume,
            Port::Amqp | Port::AmqpTls => ClientProtocol::Amqp,
            Port::AmqpHttp => ClientProtocol::AmqpHttp,
            Port::S3 | Port::S3Tls => ClientProtocol::S3,
            Port::HustdbHa => ClientProtocol::HustdbHa,
        }
    }

    fn decode(byte: u8) -> Option<(ClientProtocol, Port)> {
        match byte {
            1 => Some((ClientProtocol::Resp, Port::Resp)),
            2 => Some((ClientProtocol::Http, Port::Http)),
            3 => Some((ClientProtocol::Hustdb, Port::Hustdb)),
            4 => Some((ClientProtocol::Json, Port::Json)),
            5 => Some((ClientProtocol::Gearman, Port::Gearman)),
            6 => Some((ClientProtocol::HustmqHa, Port::HustmqHa)),
            7 => Some((ClientProtocol::Kalavara, Port::Kalavara)),
            8 => Some((ClientProtocol::KalavaraVolume, Port::KalavaraVolume)),
            9 => Some((ClientProtocol::Minikeyvalue, Port::Minikeyvalue)),
            10 => Some((ClientProtocol::MinikeyvalueVolume, Port::MinikeyvalueVolume)),
            11 => Some((ClientProtocol::Amqp, Port::Amqp)),
            12 => Some((ClientProtocol::AmqpHttp, Port::AmqpHttp)),
            13 => Some((ClientProtocol::S3, Port::S3)),
            14 => Some((ClientProtocol::HustdbHa, Port::HustdbHa)),
            _ => None,
        }
    }
}

/// What is sent for the mode of CLIENT REPLY. The numbers are sent between nodes: never reuse one.
fn number_of(replies: ReplyMode) -> u8 {
    match replies {
        ReplyMode::On => 0,
        ReplyMode::Off => 1,
        // The client is forwarded before the command whose reply is skipped.
        ReplyMode::SkipNext | ReplyMode::Skipping => 2,
    }
}

fn reply_mode(number: u8) -> Option<ReplyMode> {
    [ReplyMode::On, ReplyMode::Off, ReplyMode::SkipNext].get(usize::from(number)).copied()
}

/// The state of a client that is forwarded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForwardedClient {
    hops: u8,
    flags: u8,
    db: u8,
    is_resp3: bool,
    replies: ReplyMode,
    /// Address, user, name, library, library version, and the bytes that the client has sent and has no answer to yet.
    parts: [Vec<u8>; 6],
}

impl ForwardedClient {
    /// The state of a client that has sent `input` and has this `session`.
    pub fn new(session: &Session, address: &str, input: &[u8]) -> ForwardedClient {
        let flags = [
            (AUTHENTICATED, session.is_authenticated),
            (NO_EVICT, session.no_evict),
            (NO_TOUCH, session.no_touch),
            (READONLY, session.readonly),
            (IMPORTS, session.imports),
        ];
        let is_anonymous = session.user.name() == DEFAULT_USER && session.user.user().is_open();
        ForwardedClient {
            hops: session.hops,
            flags: flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag).sum::<u8>()
                | (session.level as u8) << LEVEL_SHIFT,
            db: session.db.0,
            is_resp3: session.protocol == Protocol::Resp3,
            replies: session.reply_mode,
            parts: [
                address.as_bytes().to_vec(),
                if is_anonymous { ANONYMOUS } else { session.user.name() }.to_vec(),
                session.name.clone(),
                session.lib_name.clone(),
                session.lib_version.clone(),
                input.to_vec(),
            ],
        }
    }

    /// As [`ForwardedClient::new`], for protocols whose credentials come with each request, or which have none. The client counts
    /// as authenticated if this node would serve it without credentials.
    pub fn before_login(server: &Server, session: &Session, address: &str, input: &[u8]) -> ForwardedClient {
        let mut session = session.clone();
        session.reset(server.host().users());
        ForwardedClient::new(&session, address, input)
    }

    /// Encodes a RESP client whose replies this node reads itself, whatever the client has set with CLIENT REPLY.
    pub(super) fn encode_with_replies(self) -> Vec<u8> {
        ForwardedClient { replies: ReplyMode::On, ..self }.encode(ClientProtocol::Resp)
    }

    fn encode(&self, client_protocol: ClientProtocol) -> Vec<u8> {
        let protocol = if self.is_resp3 { 3 } else { 2 };
        let mut out =
            vec![self.hops + 1, client_protocol as u8, self.flags, self.db, protocol, number_of(self.replies)];
        for part in &self.parts {
            out.extend_from_slice(&(part.len() as u32).to_be_bytes());
            out.extend_from_slice(part);
        }
        out
    }

    async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<(ForwardedClient, Port)> {
        let [hops, client_protocol, flags, db, protocol, replies] = {
            let mut head = [0; 6];
            stream.read_exact(&mut head).await?;
            head
        };
        let (_, client_protocol) = ClientProtocol::decode(client_protocol).ok_or(io::ErrorKind::InvalidData)?;
        let mut parts: [Vec<u8>; 6] = Default::default();
        for part in &mut parts {
            let bytes = stream.read_u32().await?;
            if PART_BYTES_MAX < bytes {
                return Err(io::ErrorKind::InvalidData.into());
            }
            let read = (&mut *stream).take(u64::from(bytes)).read_to_end(part).await?;
            if read < bytes as usize {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        if usize::from(db) >= base::DB_COUNT {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let replies = reply_mode(replies).ok_or(io::ErrorKind::InvalidData)?;
        Ok((ForwardedClient { hops, flags, db, is_resp3: protocol == 3, replies, parts }, client_protocol))
    }

    /// Prepares the session of a client whose credentials, if it has any, are in the forwarded bytes.
    pub fn resume_before_login(&self, session: &mut Session) {
        session.hops = self.hops;
        if self.flags & AUTHENTICATED == 0 {
            require_password(session);
        }
    }

    /// As [`ForwardedClient::resume_before_login`]. AMQP maps unknown names to a default user without a password, which must not
    /// happen to a user of the other node.
    pub fn resume_amqp(&self, session: &mut Session) {
        self.resume_before_login(session);
        if ![ANONYMOUS, DEFAULT_USER].contains(&&self.parts[1][..]) {
            require_password(session);
        }
    }

    /// Restores the session of a RESP client. If its user is missing or disabled on this node, it must log in again.
    pub fn resume(&self, server: &Server, session: &mut Session) {
        let [_, user, name, lib_name, lib_version, _] = &self.parts;
        let has = |flag| self.flags & flag != 0;
        self.resume_before_login(session);
        if has(AUTHENTICATED) && user != ANONYMOUS {
            if let Some(account) = server.host().users().find(user).filter(|account| account.user().is_enabled()) {
                (session.user, session.is_authenticated) = (account, true);
            } else {
                let user = String::from_utf8_lossy(user);
                tracing::warn!(%user, "a forwarded client's user is missing or disabled here; give all nodes the same users");
                require_password(session);
            }
        }
        // Earlier writes of this client are committed before this position.
        session.written = server.node.cluster.as_ref().map_or(session.written, node::cluster::Cluster::committed_end);
        session.level = Level::EVERY[usize::from(self.flags >> LEVEL_SHIFT) % Level::EVERY.len()];
        session.db = DbId(self.db);
        session.protocol = if self.is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        session.reply_mode = self.replies;
        (session.no_evict, session.no_touch) = (has(NO_EVICT), has(NO_TOUCH));
        (session.readonly, session.imports) = (has(READONLY), has(IMPORTS));
        (session.name, session.lib_name) = (name.clone(), lib_name.clone());
        session.lib_version.clone_from(lib_version);
    }
}

fn require_password(session: &mut Session) {
    (session.needs_password, session.is_authenticated) = (true, false);
}

/// Reads and drops the leader's connection.start: the client has received that of this node.
async fn skip_amqp_start(upstream: &mut Stream) -> io::Result<()> {
    let mut type_and_channel = [0; 3];
    upstream.read_exact(&mut type_and_channel).await?;
    // The payload is followed by one byte that ends the frame.
    let rest_bytes = u64::from(upstream.read_u32().await?) + 1;
    tokio::io::copy(&mut upstream.take(rest_bytes), &mut tokio::io::sink()).await.map(drop)
}

/// The result of forwarding a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForwardResult {
    /// The client or the other node has disconnected.
    Served,
    /// This node leads by now and must continue itself.
    BecameLeader,
    /// No leader could be reached in time.
    NoLeader,
}

/// Forwards a client of a protocol other than RESP to the leader. `input` is what the client has sent and has no response
/// to yet.
pub async fn forward(executor: &mut Executor, socket: &mut Socket, port: Port, input: &mut Vec<u8>) -> ForwardResult {
    input.append(&mut socket.read_ahead);
    let (client_protocol, address) = (ClientProtocol::of(port), socket.client.address());
    let forwarded = match client_protocol {
        ClientProtocol::Amqp => ForwardedClient::new(&executor.session, address, input),
        _ => ForwardedClient::before_login(&executor.server, &executor.session, address, input),
    };
    forward_to_leader(&executor.server, socket, client_protocol, &forwarded).await
}

/// Lets the leader serve a client, until one of them disconnects.
pub(crate) async fn forward_to_leader(
    server: &Server,
    socket: &mut Socket,
    client_protocol: ClientProtocol,
    forwarded: &ForwardedClient,
) -> ForwardResult {
    let Socket { stream, client, .. } = socket;
    let (Some(cluster), Some(credentials)) = (&server.node.cluster, server.cluster_credentials()) else {
        return ForwardResult::Served;
    };
    if HOPS_MAX <= forwarded.hops {
        tracing::debug!(client = client.id(), "a client was forwarded too many times; closing its connection");
        return ForwardResult::Served;
    }
    let reached = async {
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
            let dialed = async {
                let members = cluster.members();
                let Address { host, port, .. } = members.get(leader)?.address.parse().ok()?;
                let mut upstream = handshake::dial(&host, port, credentials, Purpose::Client).await.ok()?;
                upstream.write_all(&forwarded.encode(client_protocol)).await.ok()?;
                upstream.flush().await.ok()?;
                if client_protocol == ClientProtocol::Amqp {
                    skip_amqp_start(&mut upstream).await.ok()?;
                }
                Some(upstream)
            };
            tokio::select! {
                dialed = dialed => if let Some(upstream) = dialed {
                    return Ok((leader, upstream));
                },
                _ = cluster.await_new_leader(leader) => {}
            }
            // The leader may have just stopped, and another one may be elected soon.
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    };
    match tokio::time::timeout(LEADER_WAIT_MAX, reached).await {
        Ok(Err(result)) => result,
        Err(_) => ForwardResult::NoLeader,
        Ok(Ok((leader, upstream))) => {
            let killed = poll_fn(|ctx| if client.is_aborted(ctx) { Poll::Ready(()) } else { Poll::Pending });
            let reads_count = AtomicU64::new(0);
            let mut upstream = Upstream { stream: upstream, reads_count: &reads_count };
            let (reader, writer) = tokio::io::split(stream);
            let mut downstream = tokio::io::join(Requests { reader, client }, writer);
            tokio::select! {
                _ = tokio::io::copy_bidirectional(&mut downstream, &mut upstream) => {}
                () = killed => {}
                () = await_silent_ex_leader(cluster, leader, &reads_count) => {}
            }
            ForwardResult::Served
        }
    }
}

/// Returns when another member leads and `leader` has stopped sending. It may have crashed, and many clients would
/// wait for it forever. If it is alive, it forwards its clients itself.
async fn await_silent_ex_leader(cluster: &Cluster, leader: MemberId, reads_count: &AtomicU64) {
    cluster.await_new_leader(leader).await;
    let mut before = None;
    loop {
        let now = reads_count.load(Ordering::Relaxed);
        if before.replace(now) == Some(now) {
            return;
        }
        tokio::time::sleep(SILENCE_MAX).await;
    }
}

/// The bytes that a client sends. They end when its connection drains: the leader then replies to what it has received, and
/// closes the connection.
struct Requests<'c, R> {
    reader: R,
    client: &'c Client,
}

impl<R: AsyncRead + Unpin> AsyncRead for Requests<'_, R> {
    fn poll_read(mut self: Pin<&mut Self>, ctx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.client.is_killed(ctx) { Poll::Ready(Ok(())) } else { Pin::new(&mut self.reader).poll_read(ctx, buf) }
    }
}

/// A connection to the leader that counts what comes from there.
struct Upstream<'h> {
    stream: Stream,
    reads_count: &'h AtomicU64,
}

impl AsyncRead for Upstream<'_> {
    fn poll_read(mut self: Pin<&mut Self>, ctx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(ctx, buf);
        self.reads_count.fetch_add(u64::from(read.is_ready()), Ordering::Relaxed);
        read
    }
}

impl AsyncWrite for Upstream<'_> {
    fn poll_write(mut self: Pin<&mut Self>, ctx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(ctx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, ctx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(ctx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, ctx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(ctx)
    }
}

/// Serves a client that another node has forwarded.
pub(super) async fn serve(coordinator: &Coordinator, mut stream: Stream) -> io::Result<()> {
    let server = Arc::clone(&coordinator.server);
    let (mut forwarded, port) = ForwardedClient::read(&mut stream).await?;
    let address = String::from_utf8_lossy(&forwarded.parts[0]).into_owned();
    let local = stream.tcp().local_addr()?;
    let peer: SocketAddr = address.parse().unwrap_or(stream.tcp().peer_addr()?);
    let registered = server.clients.register(peer, local, stream.tcp(), server.settings.clients_max());
    let Some(client) = registered else { return Ok(()) };
    let (clients, id) = (Arc::clone(&server.clients), client.id());
    let mut socket = Socket::new(stream, client);
    socket.read_ahead = std::mem::take(&mut forwarded.parts[5]);
    Accepted { server, port, socket, forwarded: Some(forwarded) }.serve().await;
    clients.unregister(id);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::{TcpListener, TcpStream};

    #[tokio::test]
    async fn a_forwarded_client_round_trips() {
        let parts =
            [&b"10.0.0.9:4000"[..], b"ann", b"", b"redis-py", b"6.1", b"*1\r\n$4\r\nPING\r\n"].map(<[u8]>::to_vec);
        let flags = AUTHENTICATED | READONLY;
        let forwarded = ForwardedClient { hops: 1, flags, db: 3, is_resp3: true, replies: ReplyMode::Off, parts };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut sender = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut receiver, _) = listener.accept().await.unwrap();
        for (replies, expected) in [
            (ReplyMode::On, ReplyMode::On),
            (ReplyMode::Off, ReplyMode::Off),
            (ReplyMode::SkipNext, ReplyMode::SkipNext),
            (ReplyMode::Skipping, ReplyMode::SkipNext),
        ] {
            let forwarded = ForwardedClient { replies, ..forwarded.clone() };
            sender.write_all(&forwarded.encode(ClientProtocol::Hustdb)).await.unwrap();
            let received = ForwardedClient::read(&mut receiver).await.unwrap();
            assert_eq!(received, (ForwardedClient { hops: 2, replies: expected, ..forwarded }, Port::Hustdb));
        }
    }
}
