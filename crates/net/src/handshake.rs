//! The handshake between nodes: both sides prove that they know the cluster's secret, without sending it.
//!
//! ```text
//! accepts ─► "LRDR1" nonce:32
//! dials   ─► nonce:32 purpose:u8 proof:32        HMAC-SHA-256 of "dials", both nonces and the purpose
//! accepts ─► proof:32                            … of "accepts", both nonces and the purpose
//! ```
//! Once the feature `peer-identity` is enabled, a member sends `15 purpose:u8 identity` in place of the purpose. The other
//! side then sends its own identity before its proof, which covers both. An identity ([`super::identity`]) follows its
//! length, a big-endian `u16`. The length is 0 on a node that is not a member.
//!
//! During a rotation, a node has two secrets. It answers with the one that the other side has proved. If its own proof is
//! refused, it connects again with the previous secret.
//!
//! With `cluster-tls`, all of this is inside a TLS connection. Without it, what follows is neither encrypted nor
//! authenticated: use a network that only the cluster's nodes can reach.
//!
//! Invariant: before the handshake succeeds, no other input is processed.

use crate::address::Endpoint;
use crate::identity::{Identity, InstanceId, Peer};
use crate::routes::Half;
use crate::stream::Stream;
use crate::tls::Tls;
use env::{Entropy, RealEntropy};
use node::manifest::Features;
use parking_lot::Mutex;
use replication::{Member, MemberId};
use ring::hmac;
use socket2::{SockRef, TcpKeepalive};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

const GREETING: &[u8; 5] = b"LRDR1";
const NONCE_BYTES: usize = 32;
const PROOF_BYTES: usize = 32;
/// Takes the place of the purpose if an identity follows.
const IDENTIFIED: u8 = 15;
/// Longest handshake.
const TIME_MAX: Duration = Duration::from_secs(5);
/// Longest wait for a TCP connection. A new attempt resolves the name again, and may find another address.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(3);
/// If no greeting has arrived after this time, the peer may be waiting for a TLS handshake.
const GREETING_TIME_MAX: Duration = Duration::from_secs(4);
/// If a member's recorded address has not answered after this time, its learned addresses are tried, too.
const FALLBACK_DELAY: Duration = Duration::from_secs(1);
/// After this time without a sign of life, a connection for frames fails.
#[cfg(target_os = "linux")]
const SILENCE_MAX: Duration = Duration::from_secs(3);

crate::tags! {
    /// The purpose of a connection. The numbers are sent between nodes: never reuse one.
    pub enum Purpose {
        /// Short frames that other nodes wait for.
        Urgent = 1,
        /// Frames with entries.
        Bulk = 2,
        /// A new node asks to become a member, and receives a copy of the directory.
        Join = 3,
        /// The leader sends a copy to a member that is too far behind.
        Copy = 4,
        /// A client that another node accepted.
        Client = 5,
        /// A member reports its current address.
        Address = 6,
        /// Asks whether a member was removed.
        Removal = 7,
        /// Blob files.
        BlobFiles = 8,
        /// Asks whether a member supports features, or has it accept them.
        Features = 9,
        /// A change of the catalog, or a copy of it.
        Catalog = 10,
        /// Packets of the failure detector.
        Gossip = 11,
        /// Frames of a shard other than 0.
        ShardFrames = 12,
        /// A snapshot of a shard other than 0.
        ShardCopy = 13,
        /// Calls, reports and other requests about shards.
        Requests = 14,
        /// An AMQP or gearman client for the leader of a database.
        ShardClient = 24,
        /// Asks a voter for its clocks.
        Clock = 16,
        /// A client that another node accepted, in frames.
        FramedClient = 17,
        /// The leader compares its data with a member's.
        Digests = 18,
        /// Asks for a node's state, or asks the leader to remove a member that is being replaced.
        Discovery = 19,
        /// Many RESP clients that another node accepted, each in frames.
        SharedClients = 25,
        /// A connection for another member, which the sender cannot reach.
        Relay = 26,
        /// Channels, each as `ShardFrames`.
        SharedFrames = 27,
    }
}

impl Purpose {
    /// Whether the connection carries Raft's frames.
    pub fn has_frames(self) -> bool {
        matches!(self, Purpose::Urgent | Purpose::Bulk)
    }

    /// Whether the connection runs on the thread for frames, and fails within seconds if nothing arrives.
    pub fn is_timely(self) -> bool {
        self.has_frames() || matches!(self, Purpose::Gossip | Purpose::ShardFrames | Purpose::SharedFrames)
    }

    /// Whether only the handshake can tell that the other node belongs to this cluster.
    ///
    /// A joining node has no cluster yet, and the other messages contain the cluster ID. They must be accepted without an
    /// identity: a member needs frames to learn that the feature is enabled.
    fn needs_identity(self) -> bool {
        matches!(
            self,
            Purpose::Copy
                | Purpose::Client
                | Purpose::FramedClient
                | Purpose::SharedClients
                | Purpose::Address
                | Purpose::Catalog
                | Purpose::Gossip
                | Purpose::ShardFrames
                | Purpose::SharedFrames
                | Purpose::ShardCopy
                | Purpose::Requests
                | Purpose::Relay
        )
    }
}

/// Prefixes an identity with its length.
fn encode_identity(own: Option<&Peer>) -> Vec<u8> {
    let fields = own.map_or_else(Vec::new, Peer::encode);
    [&(fields.len() as u16).to_be_bytes()[..], &fields].concat()
}

/// Reads the peer's identity, and appends the bytes to `signed`. Returns `None` if it has none.
async fn read_identity(stream: &mut Stream, signed: &mut Vec<u8>) -> io::Result<Option<Peer>> {
    let length = stream.read_u16().await?;
    let mut fields = vec![0; usize::from(length)];
    stream.read_exact(&mut fields).await?;
    signed.extend(length.to_be_bytes());
    signed.extend(&fields);
    Ok(Peer::decode(&fields))
}

/// Longer than the pause between two attempts to reach a member.
const MISMATCH_RECENT_FOR: Duration = Duration::from_secs(15);

/// What a node needs to talk to the others: the secret that they share, and TLS if `cluster-tls` is on.
#[derive(Clone)]
pub struct Credentials {
    secret: Secret,
    previous_secret: Option<Secret>,
    tls: Option<Arc<Tls>>,
    /// Tells this process from a clone of its data directory.
    pub instance: InstanceId,
    /// When this process began.
    pub started: Instant,
    /// `None` until the node is a member.
    pub(crate) identity: Option<Arc<Identity>>,
    /// The member through which to connect. It is set only within [`dial_via`].
    relay: Option<Arc<Member>>,
    /// When each member last proved to have another secret.
    mismatches: Arc<Mutex<BTreeMap<MemberId, Instant>>>,
}

impl Credentials {
    /// Creates the credentials of a process that is not a member yet. `secret` is the text of a setting or a file.
    ///
    /// # Errors
    /// The system has no random numbers.
    pub fn new(secret: &str, tls: Option<Arc<Tls>>) -> io::Result<Credentials> {
        let (secret, instance) = (Secret::new(secret), InstanceId::random()?);
        Ok(Credentials {
            secret,
            previous_secret: None,
            tls,
            instance,
            started: Instant::now(),
            identity: None,
            relay: None,
            mismatches: Arc::default(),
        })
    }

    /// Adds the secret that is being replaced, unless it is empty.
    #[must_use]
    pub fn with_previous_secret(self, secret: &str) -> Credentials {
        Credentials { previous_secret: (!secret.is_empty()).then(|| Secret::new(secret)), ..self }
    }

    /// Whether the node at a member's address has recently had another secret.
    pub fn has_other_secret(&self, member: MemberId) -> bool {
        self.mismatches.lock().get(&member).is_some_and(|seen| seen.elapsed() < MISMATCH_RECENT_FOR)
    }

    /// The secrets, the current one first.
    fn secrets(&self) -> impl Iterator<Item = &Secret> {
        std::iter::once(&self.secret).chain(&self.previous_secret)
    }

    /// The credentials of the same process as a member, or as no member.
    #[must_use]
    pub fn with_identity(&self, identity: Option<Arc<Identity>>) -> Credentials {
        Credentials { identity, ..self.clone() }
    }

    /// This node's identity, if members exchange them.
    pub fn enabled_identity(&self) -> Option<&Identity> {
        self.identity.as_deref().filter(|identity| identity.features.is_enabled(Features::PEER_IDENTITY))
    }

    /// Does the TLS handshake with a node that has connected, if `cluster-tls` is on. Returns `None` if it failed.
    pub(crate) async fn accept_tls(&self, stream: TcpStream, peer: SocketAddr) -> Option<Stream> {
        match &self.tls {
            None => Some(Stream::Plain(stream)),
            Some(tls) => tls.accept(stream, peer).await.map(|stream| Stream::Tls(Box::new(stream.into()))),
        }
    }
}

/// The key for the proofs of a handshake.
#[derive(Clone)]
struct Secret(Arc<hmac::Key>);

impl Secret {
    fn new(text: &str) -> Secret {
        Secret(Arc::new(hmac::Key::new(hmac::HMAC_SHA256, text.as_bytes())))
    }

    fn message(side: &[u8], nonces: &[[u8; NONCE_BYTES]; 2], purpose: &[u8]) -> Vec<u8> {
        [side, &nonces[0], &nonces[1], purpose].concat()
    }

    fn proof(&self, side: &[u8], nonces: &[[u8; NONCE_BYTES]; 2], purpose: &[u8]) -> [u8; PROOF_BYTES] {
        let tag = hmac::sign(&self.0, &Self::message(side, nonces, purpose));
        tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
    }

    /// Compares in constant time, so that the time does not reveal how many bytes are right.
    fn verify(&self, proof: &[u8], side: &[u8], nonces: &[[u8; NONCE_BYTES]; 2], purpose: &[u8]) -> bool {
        hmac::verify(&self.0, &Self::message(side, nonces, purpose), proof).is_ok()
    }
}

fn nonce() -> io::Result<[u8; NONCE_BYTES]> {
    let mut nonce = [0; NONCE_BYTES];
    RealEntropy.fill(&mut nonce)?;
    Ok(nonce)
}

fn refused(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, why)
}

/// Has the connection fail soon after the other machine has vanished, by a power loss or a broken line. Otherwise the system
/// tries for up to a quarter of an hour, and then finds a line that works again only after as long as it was broken.
///
/// Those for frames fail within seconds, also if the other node reads nothing for that long. The others may wait for a client or a
/// disk, and there may be many: they fail within a minute, and only if the machine does not answer.
pub(crate) fn set_keepalive(stream: &TcpStream, purpose: Purpose) -> io::Result<()> {
    let socket = SockRef::from(stream);
    let is_shared = matches!(purpose, Purpose::Requests | Purpose::SharedClients);
    let is_urgent =
        purpose.has_frames() || matches!(purpose, Purpose::ShardFrames | Purpose::SharedFrames) || is_shared;
    let pause = Duration::from_secs(if is_urgent { 1 } else { 15 });
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(pause).with_interval(pause).with_retries(3))?;
    #[cfg(target_os = "linux")]
    if purpose.is_timely() {
        socket.set_tcp_user_timeout(Some(SILENCE_MAX))?;
    }
    // Many clients share this connection, so it must work again soon after a partition.
    if is_shared { limit_retransmission(stream) } else { Ok(()) }
}

/// Has a connection fail if its bytes are not acknowledged for some seconds. The other end must never stop reading.
///
/// # Errors
/// The system refuses the option.
pub fn limit_retransmission(stream: &TcpStream) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    SockRef::from(stream).set_tcp_user_timeout(Some(3 * SILENCE_MAX))?;
    Ok(())
}

/// Connects to a member on its present [route](crate::routes). The connection fails when that changes.
///
/// # Errors
/// As [`dial`], for the recorded address. Also if another member, or a clone of this one, answers there.
pub async fn dial_member(member: &Member, credentials: &Credentials, purpose: Purpose) -> io::Result<Stream> {
    let Some(Identity { routes, .. }) = credentials.enabled_identity() else {
        return Box::pin(dial_via(None, member, credentials, purpose)).await;
    };
    let (relay, breaker) = routes.enter(member.id);
    let mut dial = Box::pin(dial_via(relay.as_ref(), member, credentials, purpose));
    let mut dial = poll_fn(|ctx| breaker.poll(Half::Read, ctx, |ctx| dial.as_mut().poll(ctx)));
    let prompt = timeout(FALLBACK_DELAY, &mut dial).await;
    // A member that refuses the handshake has been reached.
    if !prompt
        .as_ref()
        .is_ok_and(|dialed| dialed.as_ref().err().is_none_or(|error| error.kind() == io::ErrorKind::PermissionDenied))
    {
        routes.suspect(member.id);
    }
    let stream = if let Ok(dialed) = prompt { dialed? } else { dial.await? };
    Ok(stream.with_breaker(breaker))
}

/// Connects to a member through `relay`. Without one, tries its recorded address, and those that handshakes have shown.
///
/// # Errors
/// As [`dial_member`].
pub async fn dial_via(
    relay: Option<&Member>,
    member: &Member,
    credentials: &Credentials,
    purpose: Purpose,
) -> io::Result<Stream> {
    let endpoints = match &credentials.identity {
        Some(identity) if relay.is_none() => identity.book.endpoints(member),
        _ => Vec::from_iter(Endpoint::of(member)),
    };
    let credentials = Credentials { relay: relay.cloned().map(Arc::new), ..credentials.clone() };
    let attempt = |Endpoint { host, port }| {
        let (credentials, id) = (credentials.clone(), member.id);
        async move { connect(&host, port, Some(id), &credentials, purpose).await }
    };
    let mut endpoints = endpoints.into_iter();
    let mut first = std::pin::pin!(attempt(endpoints.next().ok_or(io::ErrorKind::AddrNotAvailable)?));
    let mut first_error = match timeout(FALLBACK_DELAY, &mut first).await {
        Ok(Ok(stream)) => return Ok(stream),
        Ok(Err(error)) => Some(error),
        Err(_) => None,
    };
    let mut others: JoinSet<_> = endpoints.map(attempt).collect();
    loop {
        tokio::select! {
            dialed = &mut first, if first_error.is_none() => match dialed {
                Ok(stream) => return Ok(stream),
                Err(error) => first_error = Some(error),
            },
            Some(dialed) = others.join_next() => if let Ok(Ok(stream)) = dialed {
                return Ok(stream);
            },
            else => return Err(first_error.expect("the first attempt has ended")),
        }
    }
}

/// Connects to whichever node listens at `host` and `port`.
///
/// # Errors
/// - `PermissionDenied`: it has another secret, or does not know the purpose, or belongs to another cluster.
/// - `InvalidData`: it is not a node, or its `cluster-tls` differs.
/// - Others: it cannot be reached at the moment.
pub async fn dial(host: &str, port: u16, credentials: &Credentials, purpose: Purpose) -> io::Result<Stream> {
    connect(host, port, None, credentials, purpose).await
}

async fn connect(
    host: &str,
    port: u16,
    expected: Option<MemberId>,
    credentials: &Credentials,
    purpose: Purpose,
) -> io::Result<Stream> {
    for secret in credentials.secrets() {
        if let Some(stream) = connect_with(secret, host, port, expected, credentials, purpose).await? {
            return Ok(stream);
        }
    }
    credentials.mismatches.lock().extend(expected.map(|member| (member, Instant::now())));
    Err(refused("the peer has a different cluster secret"))
}

/// Returns `None` if the peer does not prove that it knows `secret`.
async fn connect_with(
    secret: &Secret,
    host: &str,
    port: u16,
    expected: Option<MemberId>,
    credentials: &Credentials,
    purpose: Purpose,
) -> io::Result<Option<Stream>> {
    let (mut stream, dialed) = match credentials.relay.as_deref().zip(expected) {
        Some((relay, member)) => (crate::relay::open(relay, member, credentials, purpose).await?, ""),
        None => (open(host, port, credentials, purpose).await?, host),
    };
    let identity = credentials.enabled_identity();
    let handshake = async {
        let nonces = [read_greeting(&mut stream).await?, nonce()?];
        let own = identity.map(|identity| identity.as_peer(credentials.instance, expected, dialed));
        let mut signed = match &own {
            None => vec![purpose as u8],
            Some(own) => [&[IDENTIFIED, purpose as u8][..], &encode_identity(Some(own))].concat(),
        };
        stream.write_all(&[&nonces[1][..], &signed, &secret.proof(b"dials", &nonces, &signed)].concat()).await?;
        let mut proof = [0; PROOF_BYTES];
        let answer = async {
            let peer = if own.is_some() { read_identity(&mut stream, &mut signed).await? } else { None };
            stream.read_exact(&mut proof).await.map(|_| peer)
        };
        let answer = answer.await.ok().filter(|_| secret.verify(&proof, b"accepts", &nonces, &signed));
        io::Result::Ok(answer.map(|peer| (stream, peer)))
    };
    let Some((stream, peer)) = timeout(TIME_MAX, handshake).await.map_err(|_| timed_out())?? else { return Ok(None) };
    if let Some(identity) = identity {
        let peer = peer.ok_or_else(|| refused("the peer is not a member of a cluster"))?;
        verify_peer(identity, &peer, host, expected)?;
    }
    Ok(Some(stream))
}

/// The peer has accepted the connection, but has not finished the handshake.
#[derive(Debug)]
struct HandshakeTimeout;

impl std::fmt::Display for HandshakeTimeout {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(
            "the handshake timed out; check that this is the peer's `cluster-port`, and that both nodes have the \
             same `cluster-tls`",
        )
    }
}

impl std::error::Error for HandshakeTimeout {}

fn timed_out() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, HandshakeTimeout)
}

/// Whether [`dial`] has timed out after TCP had connected, as it does with a frozen process.
pub fn is_handshake_timeout(error: &io::Error) -> bool {
    matches!(error.get_ref(), Some(cause) if cause.is::<HandshakeTimeout>())
}

/// Opens a TCP connection to a node, with TLS if `cluster-tls` is on.
pub(crate) async fn open(host: &str, port: u16, credentials: &Credentials, purpose: Purpose) -> io::Result<Stream> {
    #[cfg(not(debug_assertions))]
    let target = (host, port);
    #[cfg(debug_assertions)]
    let target = crate::faults::route(host, port, credentials, purpose)?;
    let stream = timeout(CONNECT_TIME_MAX, TcpStream::connect(target)).await??;
    stream.set_nodelay(true)?;
    set_keepalive(&stream, purpose)?;
    let Some(tls) = &credentials.tls else { return Ok(Stream::Plain(stream)) };
    let stream = timeout(TIME_MAX, tls.connect(stream, host)).await.map_err(|_| timed_out())??;
    Ok(Stream::Tls(Box::new(stream.into())))
}

/// Reads the greeting, and returns the peer's nonce.
async fn read_greeting(stream: &mut Stream) -> io::Result<[u8; NONCE_BYTES]> {
    let invalid = |why: &str| io::Error::new(io::ErrorKind::InvalidData, why);
    let not_a_node = || invalid("the peer is not a Larder node, or this is not its `cluster-port`");
    let (mut greeting, mut nonce) = ([0; GREETING.len()], [0; NONCE_BYTES]);
    let Ok(read) = timeout(GREETING_TIME_MAX, stream.read_exact(&mut greeting)).await else {
        // A TLS port closes the connection when it receives other bytes, and a client port replies with an error.
        stream.write_all(b"?\r\n").await?;
        return Err(match stream.read_u8().await {
            Ok(first) if first == GREETING[0] => timed_out(),
            Ok(_) => not_a_node(),
            Err(_) => invalid("the peer sends no greeting; check that both nodes have the same `cluster-tls`"),
        });
    };
    read?;
    if greeting != *GREETING {
        return Err(not_a_node());
    }
    stream.read_exact(&mut nonce).await?;
    Ok(nonce)
}

/// Checks that `peer`, which was reached at `host`, is the expected member of this cluster. Learns its address.
fn verify_peer(identity: &Identity, peer: &Peer, host: &str, expected: Option<MemberId>) -> io::Result<()> {
    if peer.cluster != identity.cluster {
        return Err(refused("the peer belongs to another cluster"));
    }
    if identity.book.is_duplicate(peer) {
        return Err(refused(&format!("the peer is a clone of member {}", peer.member)));
    }
    identity.book.learn(peer.member, peer.endpoints(host));
    if expected.is_some_and(|expected| expected != peer.member) {
        return Err(refused(&format!("member {} has this address now", peer.member)));
    }
    Ok(())
}

/// A connection from a node that knows the secret.
#[derive(Debug)]
pub struct Incoming {
    /// What the connection is for.
    pub purpose: Purpose,
    /// `None` if the node is not a member, or its cluster has not enabled `peer-identity`.
    pub peer: Option<Peer>,
}

/// Authenticates another node. The caller decides whether its identity is acceptable.
///
/// # Errors
/// The other side is not a node, has another secret, or omits an identity that its purpose needs.
pub(crate) async fn accept(stream: &mut Stream, credentials: &Credentials) -> io::Result<Incoming> {
    let accepted = async {
        stream.tcp().set_nodelay(true)?;
        let mut nonces = [nonce()?, [0; NONCE_BYTES]];
        stream.write_all(&[&GREETING[..], &nonces[0]].concat()).await?;
        stream.read_exact(&mut nonces[1]).await?;
        let mut signed = vec![stream.read_u8().await?];
        let mut peer = None;
        if signed[0] == IDENTIFIED {
            signed.push(stream.read_u8().await?);
            peer = Some(read_identity(stream, &mut signed).await?.ok_or(io::ErrorKind::InvalidData)?);
        }
        let mut proof = [0; PROOF_BYTES];
        stream.read_exact(&mut proof).await?;
        let secret = credentials.secrets().find(|secret| secret.verify(&proof, b"dials", &nonces, &signed));
        let secret = secret.ok_or_else(|| refused("the peer does not have the cluster's secret"))?;
        let purpose = Purpose::decode(signed[usize::from(peer.is_some())]);
        let purpose = purpose.ok_or_else(|| refused("the peer's request needs a later release"))?;
        if peer.is_none() && purpose.needs_identity() && credentials.enabled_identity().is_some() {
            return Err(refused(
                "the peer does not name its cluster: it belongs to another one, or has yet to apply the upgrade",
            ));
        }
        let own = credentials.identity.as_ref().map(|identity| identity.as_peer(credentials.instance, None, ""));
        let mut answer = if peer.is_some() { encode_identity(own.as_ref()) } else { Vec::new() };
        signed.extend(&answer);
        answer.extend(secret.proof(b"accepts", &nonces, &signed));
        stream.write_all(&answer).await?;
        stream.flush().await?;
        set_keepalive(stream.tcp(), purpose)?;
        Ok(Incoming { purpose, peer })
    };
    timeout(TIME_MAX, accepted).await?
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::address_book::AddressBook;
    use crate::routes::Routes;
    use node::features::EnabledFeatures;
    use parking_lot::Mutex;
    use replication::{ClusterId, Role};
    use tokio::net::TcpListener;

    /// What the node that dials for `purpose` gets, and what the one that accepts gets.
    async fn meet(one: &str, other: &str, purpose: Purpose) -> (io::Result<Stream>, io::Result<(Purpose, Stream)>) {
        connect(&Credentials::new(other, None).unwrap(), &Credentials::new(one, None).unwrap(), purpose).await
    }

    async fn connect(
        from: &Credentials,
        to: &Credentials,
        purpose: Purpose,
    ) -> (io::Result<Stream>, io::Result<(Purpose, Stream)>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let accepted = async {
            let (stream, _) = listener.accept().await.unwrap();
            let mut stream = Stream::Plain(stream);
            accept(&mut stream, to).await.map(|incoming| (incoming.purpose, stream))
        };
        tokio::join!(dial("127.0.0.1", port, from, purpose), accepted)
    }

    fn member_of(cluster: u8, features: Features) -> Credentials {
        let (cluster, features) = (ClusterId([cluster; 16]), EnabledFeatures::new(features));
        let (created, address) = (base::TimeMs(0), Mutex::new(":7379".parse().unwrap()));
        let identity = Identity {
            cluster,
            member: MemberId(2),
            features,
            created,
            address,
            book: AddressBook::default(),
            routes: Routes::default(),
        };
        Credentials::new("secret", None).unwrap().with_identity(Some(Arc::new(identity)))
    }

    #[tokio::test]
    async fn a_member_is_found_at_a_learned_address_and_no_other_member_is_taken_for_it() {
        let (from, to) = (member_of(1, Features::PEER_IDENTITY), member_of(1, Features::PEER_IDENTITY));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let actual = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                drop(accept(&mut Stream::Plain(stream), &to).await);
            }
        });
        // Bound, but not listening.
        let unused = tokio::net::TcpSocket::new_v4().unwrap();
        unused.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let former = unused.local_addr().unwrap().to_string();
        let member = |id, address: &str| Member { id: MemberId(id), role: Role::Voter, address: address.to_owned() };
        let error = dial_member(&member(3, &actual), &from, Purpose::Urgent).await.unwrap_err();
        assert_eq!(error.to_string(), "member 2 has this address now");
        from.enabled_identity().unwrap().book.learn(MemberId(2), vec![actual.parse().unwrap()]);
        assert!(dial_member(&member(2, &former), &from, Purpose::Urgent).await.is_ok());
    }

    #[tokio::test]
    async fn an_identified_connection_is_opened_only_to_its_own_cluster() {
        let from = member_of(1, Features::PEER_IDENTITY);
        for purpose in (1..=9).filter_map(Purpose::decode) {
            for features in [Features::NONE, Features::PEER_IDENTITY] {
                let (dialed, accepted) = connect(&from, &member_of(1, features), purpose).await;
                assert!(dialed.is_ok());
                assert_eq!(accepted.unwrap().0, purpose);
                let (dialed, _) = connect(&from, &member_of(2, features), purpose).await;
                assert!(dialed.unwrap_err().to_string().contains("belongs to another cluster"));
            }
        }
    }

    #[tokio::test]
    async fn a_member_that_has_not_applied_the_upgrade_can_send_frames_but_no_clients() {
        let (from, to) = (member_of(1, Features::NONE), member_of(1, Features::PEER_IDENTITY));
        for purpose in [Purpose::Urgent, Purpose::Bulk, Purpose::Join, Purpose::Features] {
            assert_eq!(connect(&from, &to, purpose).await.1.unwrap().0, purpose);
        }
        for purpose in [Purpose::Client, Purpose::Copy, Purpose::Address] {
            assert!(connect(&from, &from, purpose).await.1.is_ok());
            assert!(connect(&from, &to, purpose).await.1.is_err());
        }
    }

    #[tokio::test]
    async fn both_sides_must_know_the_secret() {
        let (dialed, accepted) = meet("one", "one", Purpose::Bulk).await;
        assert!(dialed.is_ok());
        assert_eq!(accepted.unwrap().0, Purpose::Bulk);
        let (dialed, accepted) = meet("one", "other", Purpose::Bulk).await;
        assert_eq!(accepted.unwrap_err().kind(), io::ErrorKind::PermissionDenied);
        assert!(dialed.unwrap_err().to_string().contains("different cluster secret"));
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn both_ends_detect_a_broken_connection_within_seconds_for_frames_and_else_within_a_minute() {
        for purpose in (1..=9).filter_map(Purpose::decode) {
            let has_frames = matches!(purpose, Purpose::Urgent | Purpose::Bulk);
            let (dialed, accepted) = meet("one", "one", purpose).await;
            for stream in [dialed.unwrap(), accepted.unwrap().1] {
                let socket = SockRef::from(stream.tcp());
                assert!(socket.keepalive().unwrap());
                let asked = socket.tcp_keepalive_interval().unwrap() * socket.tcp_keepalive_retries().unwrap();
                let silence = socket.tcp_keepalive_time().unwrap() + asked;
                assert!(silence <= Duration::from_secs(if has_frames { 4 } else { 60 }), "{purpose:?}: {silence:?}");
                // While bytes wait to be sent, only this limit counts.
                assert_eq!(socket.tcp_user_timeout().unwrap(), has_frames.then_some(SILENCE_MAX), "{purpose:?}");
            }
        }
    }

    #[test]
    fn every_byte_is_a_known_purpose_or_refused() {
        for byte in 0..=u8::MAX {
            assert_eq!(
                Purpose::decode(byte).map(|purpose| purpose as u8),
                matches!(byte, 1..=14 | 16..=19 | 24..=27).then_some(byte)
            );
        }
    }
}
