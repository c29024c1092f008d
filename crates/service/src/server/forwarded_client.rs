//! The state of a forwarded client, as nodes send it to each other.
//!
//! ```text
//! hops:u8 speaks:u8 flags:u8 db:u8 protocol:u8 replies:u8 (bytes:u32 content)*6: address, user, name, library, its version, input
//! ```
//! On a connection with frames, `id:u64 flags:u8 bytes:u32 local_address [count:u32 (bytes:u32 shard_channel)*] [bytes:u32 handoff]` follows.
//! Numbers are big-endian.
//!
//! Only the user's name is sent, so a forwarded client has the permissions that the receiving node gives to that user.
//! The catalog replicates users, but nodes can differ while one is behind, or before the feature `catalog` is enabled.
//!
//! Invariants:
//! - Forwarding never turns one user into another.
//! - A client becomes the default user without a password only if both nodes allow that.

use crate::Server;
use base::DbId;
use clients::Client;
use config::Port;
use config::redact::UserData;
use engine::level::Level;
use engine::session::ReplyMode;
use engine::waiting::ClientNode;
use engine::{DebugMode, Session};
use net::link::put_part;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt};
use wire::reply::Protocol;

const PART_BYTES_MAX: u32 = 1 << 30;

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
/// The sending node lets no client become the default user without a password. Earlier releases ignore this bit.
const NEEDS_PASSWORD: u8 = 1 << 7;

// The flags of a connection with frames. All but the first need the feature `messages`.
const REDIRECTS: u8 = 1;
/// The client has not sent SELECT.
const FOLLOWS_SLOTS: u8 = 1 << 1;
const HAS_CHANNELS: u8 = 1 << 2;
/// The modes of SCRIPT DEBUG. They need the feature `failover`.
const DEBUGS_APART: u8 = 1 << 3;
const DEBUGS_SYNC: u8 = 1 << 4;
/// It needs the feature `failover`, too.
const HAS_HANDOFF: u8 = 1 << 5;
/// The client uses TLS. Releases without the feature `user-policies` ignore this bit.
const IS_SECURE: u8 = 1 << 6;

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
    framed: FramedFields,
    /// The node that has forwarded it. This is not sent.
    pub node: Option<Arc<ClientNode>>,
}

/// What is sent only on a connection with frames.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct FramedFields {
    id: u64,
    redirects: bool,
    follows_slots: bool,
    is_secure: bool,
    debugs: Option<DebugMode>,
    shard_channels: Vec<Arc<[u8]>>,
    handoff: Option<Arc<[u8]>>,
    local_address: Vec<u8>,
}

impl ForwardedClient {
    /// The state of a client that has sent `input` and has this `session`.
    pub fn new(server: &Server, session: &Session, client: &Client, input: &[u8]) -> ForwardedClient {
        let flags = [
            (AUTHENTICATED, session.is_authenticated),
            (NO_EVICT, session.no_evict),
            (NO_TOUCH, session.no_touch),
            (READONLY, session.readonly),
            (IMPORTS, session.imports),
            (NEEDS_PASSWORD, !session.may_skip_login(server.host().users())),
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
                client.address().as_bytes().to_vec(),
                if is_anonymous { ANONYMOUS } else { session.user.name() }.to_vec(),
                session.name.clone(),
                session.lib_name.clone(),
                session.lib_version.clone(),
                input.to_vec(),
            ],
            framed: FramedFields {
                id: client.id(),
                redirects: session.redirects,
                follows_slots: !session.has_selected && server.shares_subscriptions(),
                is_secure: session.is_secure,
                debugs: session.debugs.filter(|_| server.has_failover()),
                shard_channels: session.suspended_channels.clone(),
                handoff: session.handoff.clone(),
                local_address: client.local_address().as_bytes().to_vec(),
            },
            node: session.client_node.clone(),
        }
    }

    /// As [`ForwardedClient::new`], for protocols whose credentials come with each request, or which have none. The client counts
    /// as authenticated if this node would serve it without credentials.
    pub fn before_login(server: &Server, session: &Session, client: &Client, input: &[u8]) -> ForwardedClient {
        let mut session = session.clone();
        session.reset(server.host().users());
        ForwardedClient::new(server, &session, client, input)
    }

    /// Encodes a RESP client whose replies this node reads itself, whatever the client has set with CLIENT REPLY.
    pub fn encode_with_replies(&self) -> Vec<u8> {
        ForwardedClient { replies: ReplyMode::On, ..self.clone() }.encode(ClientProtocol::Resp)
    }

    /// The bytes that begin a forwarded connection without frames.
    pub fn encode(&self, client_protocol: ClientProtocol) -> Vec<u8> {
        let protocol = if self.is_resp3 { 3 } else { 2 };
        let mut out =
            vec![self.hops + 1, client_protocol as u8, self.flags, self.db, protocol, number_of(self.replies)];
        for part in &self.parts {
            put_part(&mut out, part);
        }
        out
    }

    /// Encodes the state for a connection with frames.
    pub fn encode_framed(&self, client_protocol: ClientProtocol) -> Vec<u8> {
        let mut out = self.encode(client_protocol);
        out.extend(self.framed.id.to_be_bytes());
        let channels = &self.framed.shard_channels;
        let flags = [
            (REDIRECTS, self.framed.redirects),
            (FOLLOWS_SLOTS, self.framed.follows_slots),
            (HAS_CHANNELS, !channels.is_empty()),
            (DEBUGS_APART, self.framed.debugs == Some(DebugMode::Apart)),
            (DEBUGS_SYNC, self.framed.debugs == Some(DebugMode::Sync)),
            (HAS_HANDOFF, self.framed.handoff.is_some()),
            (IS_SECURE, self.framed.is_secure),
        ];
        out.push(flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag).sum());
        put_part(&mut out, &self.framed.local_address);
        if !channels.is_empty() {
            out.extend((channels.len() as u32).to_be_bytes());
            for channel in channels {
                put_part(&mut out, channel);
            }
        }
        if let Some(handoff) = &self.framed.handoff {
            put_part(&mut out, handoff);
        }
        out
    }

    /// Encodes the state as the payload of a frame, or a part of it.
    pub fn to_payload(&self) -> Vec<u8> {
        self.encode_framed(ClientProtocol::Resp)
    }

    /// Decodes the result of [`ForwardedClient::to_payload`]. Does not wait.
    pub async fn from_payload(mut payload: &[u8]) -> io::Result<ForwardedClient> {
        Ok(ForwardedClient::read_framed(&mut payload).await?.0)
    }

    /// Reads what [`ForwardedClient::encode`] has written, and the port that the client connected to.
    pub async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<(ForwardedClient, Port)> {
        let mut head = [0; 6];
        stream.read_exact(&mut head).await?;
        let [hops, client_protocol, flags, db, protocol, replies] = head;
        let (_, port) = ClientProtocol::decode(client_protocol).ok_or(io::ErrorKind::InvalidData)?;
        let mut parts: [Vec<u8>; 6] = Default::default();
        for part in &mut parts {
            *part = read_part(stream).await?;
        }
        if usize::from(db) >= base::DB_COUNT {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let replies = reply_mode(replies).ok_or(io::ErrorKind::InvalidData)?;
        let framed = FramedFields::default();
        Ok((ForwardedClient { hops, flags, db, is_resp3: protocol == 3, replies, parts, framed, node: None }, port))
    }

    /// As [`ForwardedClient::read`], for a connection with frames.
    pub async fn read_framed(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<(ForwardedClient, Port)> {
        let (mut client, port) = ForwardedClient::read(stream).await?;
        let (id, flags, local_address) = (stream.read_u64().await?, stream.read_u8().await?, read_part(stream).await?);
        let (redirects, follows_slots) = (flags & REDIRECTS != 0, flags & FOLLOWS_SLOTS != 0);
        let mut shard_channels = Vec::new();
        if flags & HAS_CHANNELS != 0 {
            for _ in 0..stream.read_u32().await? {
                shard_channels.push(read_part(stream).await?.into());
            }
        }
        let handoff = if flags & HAS_HANDOFF != 0 { Some(read_part(stream).await?.into()) } else { None };
        let modes = [(DEBUGS_APART, DebugMode::Apart), (DEBUGS_SYNC, DebugMode::Sync)];
        let debugs = modes.into_iter().find(|(flag, _)| flags & flag != 0).map(|(_, mode)| mode);
        let is_secure = flags & IS_SECURE != 0;
        client.framed =
            FramedFields { id, redirects, follows_slots, is_secure, debugs, shard_channels, handoff, local_address };
        Ok((client, port))
    }

    /// The address that the client connects from.
    pub fn address(&self) -> Option<SocketAddr> {
        parse_address(&self.parts[0])
    }

    /// Gives a session the client's first node, and the address and the TLS state that the client has there.
    pub(crate) fn describe_peer(&self, session: &mut Session) {
        session.client_node.clone_from(&self.node);
        session.address = Some(String::from_utf8_lossy(&self.parts[0]).into());
        session.is_secure = self.framed.is_secure;
    }

    /// The client's ID on its first node, and the address that it connected to, unless that is a Unix socket. Known only with frames.
    pub fn origin(&self) -> Option<(u64, Option<SocketAddr>)> {
        let local_address = &self.framed.local_address;
        (!local_address.is_empty()).then(|| (self.framed.id, parse_address(local_address)))
    }

    /// Takes the bytes that the client has sent and has no answer to yet.
    pub fn take_input(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.parts[5])
    }

    /// Counts a step to another shard on the same node.
    pub fn count_hop(&mut self) {
        self.hops += 1;
    }

    fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// Prepares the session of a client whose credentials, if it has any, are in the forwarded bytes.
    pub fn resume_before_login(&self, session: &mut Session) {
        session.hops = self.hops;
        if !self.has(AUTHENTICATED) {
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

    /// Restores the session of a RESP client on the leader.
    pub(crate) fn resume(&self, server: &Server, session: &mut Session) {
        session.hops = self.hops;
        session.has_selected = !self.framed.follows_slots;
        session.suspended_channels.clone_from(&self.framed.shard_channels);
        self.apply_login(server, session);
        self.take_over(server, session);
    }

    /// Continues the session of a RESP client that another node has served so far. Does not change its user.
    pub fn take_over(&self, server: &Server, session: &mut Session) {
        // Earlier writes of this client are committed before this position.
        session.written = server.node.cluster.as_ref().map_or(session.written, node::cluster::Cluster::committed_end);
        session.has_moved = true;
        session.handoff.clone_from(&self.framed.handoff);
        session.reply_mode = self.replies;
        session.debugs = self.framed.debugs;
        self.apply_modes(session);
    }

    /// Logs a RESP client in as it is on its first node. If its user is missing or disabled here, it is logged out.
    pub(crate) fn apply_login(&self, server: &Server, session: &mut Session) {
        let (users, user) = (server.host().users(), &self.parts[1]);
        session.user = Arc::clone(users.default());
        let may_skip_login = session.may_skip_login(users);
        session.needs_password |= self.has(NEEDS_PASSWORD);
        if !self.has(AUTHENTICATED) {
            require_password(session);
        } else if user == ANONYMOUS {
            session.is_authenticated = may_skip_login;
        } else if let Some(account) = users.find(user).filter(|account| account.user().is_enabled()) {
            // Without a slot, the next command is refused.
            drop(session.slot.take(&account));
            (session.user, session.is_authenticated) = (account, true);
        } else {
            let user = String::from_utf8_lossy(user);
            tracing::warn!(user = %UserData(&user), "a forwarded client's user is missing or disabled here");
            require_password(session);
        }
    }

    /// Sets the database, the protocol, the names and the modes, except that of CLIENT REPLY.
    pub fn apply_modes(&self, session: &mut Session) {
        let [_, _, name, lib_name, lib_version, _] = &self.parts;
        session.level = Level::EVERY[usize::from(self.flags >> LEVEL_SHIFT) % Level::EVERY.len()];
        session.db = DbId(self.db);
        session.protocol = if self.is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        (session.no_evict, session.no_touch) = (self.has(NO_EVICT), self.has(NO_TOUCH));
        (session.readonly, session.imports) = (self.has(READONLY), self.has(IMPORTS));
        session.redirects = self.framed.redirects;
        session.name.clone_from(name);
        session.lib_name.clone_from(lib_name);
        session.lib_version.clone_from(lib_version);
    }
}

fn require_password(session: &mut Session) {
    (session.needs_password, session.is_authenticated) = (true, false);
}

fn parse_address(text: &[u8]) -> Option<SocketAddr> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

async fn read_part(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let bytes = stream.read_u32().await?;
    if PART_BYTES_MAX < bytes {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut part = Vec::new();
    if stream.take(u64::from(bytes)).read_to_end(&mut part).await? < bytes as usize {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(part)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;
    use tokio::net::{TcpListener, TcpStream};

    #[tokio::test]
    async fn a_forwarded_client_round_trips() {
        let parts =
            [&b"10.0.0.9:4000"[..], b"ann", b"", b"redis-py", b"6.1", b"*1\r\n$4\r\nPING\r\n"].map(<[u8]>::to_vec);
        let flags = AUTHENTICATED | READONLY;
        let framed = FramedFields::default();
        let forwarded = ForwardedClient {
            hops: 1,
            flags,
            db: 3,
            is_resp3: true,
            replies: ReplyMode::Off,
            parts,
            framed,
            node: None,
        };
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
