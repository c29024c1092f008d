//! The handshake between nodes: both sides prove that they know the cluster's secret, without sending it.
//!
//! ```text
//! accepts ─► "LRDR1" nonce:32
//! dials   ─► nonce:32 purpose:u8 proof:32        HMAC-SHA-256 of "dials", both nonces and the purpose
//! accepts ─► proof:32                            … of "accepts", both nonces and the purpose
//! ```
//! Once the feature `peer-identity` is enabled, a member sends `15 purpose:u8 identity` in place of the purpose. The other
//! side then sends its own identity before its proof, which covers both. An identity is `length:u16 cluster:16 member:u64`
//! (big-endian), or has the length 0 on a node that has not joined. Further bytes are ignored, so that fields can be added.
//!
//! With `cluster-tls`, all of this is inside a TLS connection. Without it, what follows is neither encrypted nor
//! authenticated: use a network that only the cluster's nodes can reach.
//!
//! Invariant: before the handshake succeeds, no other input is processed.

use crate::socket::Stream;
use crate::tls::Tls;
use env::{Entropy, RealEntropy};
use node::features::EnabledFeatures;
use node::manifest::Features;
use replication::{ClusterId, MemberId};
use ring::hmac;
use socket2::{SockRef, TcpKeepalive};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const GREETING: &[u8; 5] = b"LRDR1";
const NONCE_BYTES: usize = 32;
const PROOF_BYTES: usize = 32;
/// Takes the place of the purpose if an identity follows. Numbers 10 to 14 are reserved.
const IDENTIFIED: u8 = 15;
/// Longest handshake.
const TIME_MAX: Duration = Duration::from_secs(5);
/// After this time without a sign of life, a connection for frames fails.
#[cfg(target_os = "linux")]
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// The purpose of a connection. The numbers are sent between nodes: never reuse one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Purpose {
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
    Pieces = 8,
    /// Asks whether a member supports features, or has it accept them.
    Features = 9,
    /// A client that another node accepted, in frames.
    FramedClient = 17,
    /// The leader compares its data with a member's.
    Digests = 18,
}

impl Purpose {
    fn decode(byte: u8) -> Option<Purpose> {
        match byte {
            1 => Some(Purpose::Urgent),
            2 => Some(Purpose::Bulk),
            3 => Some(Purpose::Join),
            4 => Some(Purpose::Copy),
            5 => Some(Purpose::Client),
            6 => Some(Purpose::Address),
            7 => Some(Purpose::Removal),
            8 => Some(Purpose::Pieces),
            9 => Some(Purpose::Features),
            17 => Some(Purpose::FramedClient),
            18 => Some(Purpose::Digests),
            _ => None,
        }
    }

    /// Whether only the handshake can tell that the other node belongs to this cluster.
    ///
    /// A joining node has no cluster yet, and the other messages contain the cluster ID. They must be accepted without an
    /// identity: a member needs frames to learn that the feature is enabled.
    fn needs_identity(self) -> bool {
        matches!(self, Purpose::Copy | Purpose::Client | Purpose::FramedClient | Purpose::Address)
    }
}

/// Which member a node is.
#[derive(Clone)]
pub(super) struct Identity {
    pub(super) cluster: ClusterId,
    pub(super) member: MemberId,
    pub(super) features: EnabledFeatures,
}

/// Encodes this node's identity for the handshake.
fn encode_identity(identity: Option<&Identity>) -> Vec<u8> {
    let fields = identity.map_or_else(Vec::new, |own| [&own.cluster.0[..], &own.member.0.to_be_bytes()].concat());
    [&(fields.len() as u16).to_be_bytes()[..], &fields].concat()
}

/// Reads the peer's cluster and member number, and appends the bytes to `signed`. Returns `None` if it has none.
async fn read_identity(stream: &mut Stream, signed: &mut Vec<u8>) -> io::Result<Option<(ClusterId, u64)>> {
    let length = stream.read_u16().await?;
    let mut fields = vec![0; usize::from(length)];
    stream.read_exact(&mut fields).await?;
    signed.extend(length.to_be_bytes());
    signed.extend(&fields);
    let Some((cluster, rest)) = fields.split_first_chunk() else { return Ok(None) };
    Ok(rest.first_chunk().map(|member| (ClusterId(*cluster), u64::from_be_bytes(*member))))
}

/// What a node needs to talk to the others: the secret that they share, and TLS if `cluster-tls` is on.
#[derive(Clone)]
pub struct Credentials {
    secret: hmac::Key,
    tls: Option<Arc<Tls>>,
    /// `None` until the node has joined.
    identity: Option<Identity>,
}

impl Credentials {
    /// `secret` is the text of a setting or a file.
    pub(super) fn new(secret: &str, tls: Option<Arc<Tls>>, identity: Option<Identity>) -> Credentials {
        Credentials { secret: hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()), tls, identity }
    }

    /// This node's identity, if members exchange them.
    fn enabled_identity(&self) -> Option<&Identity> {
        self.identity.as_ref().filter(|identity| identity.features.is_enabled(Features::PEER_IDENTITY))
    }

    /// Does the TLS handshake with a node that has connected, if `cluster-tls` is on. Returns `None` if it failed.
    pub(super) async fn accept_tls(&self, stream: TcpStream, peer: SocketAddr) -> Option<Stream> {
        match &self.tls {
            None => Some(Stream::Plain(stream)),
            Some(tls) => tls.accept(stream, peer).await.map(|stream| Stream::Tls(Box::new(stream.into()))),
        }
    }

    fn message(side: &[u8], nonces: &[[u8; NONCE_BYTES]; 2], purpose: &[u8]) -> Vec<u8> {
        [side, &nonces[0], &nonces[1], purpose].concat()
    }

    fn proof(&self, side: &[u8], nonces: &[[u8; NONCE_BYTES]; 2], purpose: &[u8]) -> [u8; PROOF_BYTES] {
        let tag = hmac::sign(&self.secret, &Self::message(side, nonces, purpose));
        tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
    }

    /// Compares in constant time, so that the time does not reveal how many bytes are right.
    fn verify(&self, proof: &[u8], side: &[u8], nonces: &[[u8; NONCE_BYTES]; 2], purpose: &[u8]) -> bool {
        hmac::verify(&self.secret, &Self::message(side, nonces, purpose), proof).is_ok()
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
fn set_keepalive(stream: &TcpStream, purpose: Purpose) -> io::Result<()> {
    let socket = SockRef::from(stream);
    let has_frames = matches!(purpose, Purpose::Urgent | Purpose::Bulk);
    let pause = Duration::from_secs(if has_frames { 1 } else { 15 });
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(pause).with_interval(pause).with_retries(3))?;
    #[cfg(target_os = "linux")]
    if has_frames {
        socket.set_tcp_user_timeout(Some(SILENCE_MAX))?;
    }
    Ok(())
}

/// Connects to another node.
///
/// # Errors
/// The node cannot be reached, has another secret, or belongs to another cluster.
pub(super) async fn dial(host: &str, port: u16, credentials: &Credentials, purpose: Purpose) -> io::Result<Stream> {
    let dialed = async {
        let stream = TcpStream::connect((host, port)).await?;
        stream.set_nodelay(true)?;
        set_keepalive(&stream, purpose)?;
        let mut stream = match &credentials.tls {
            None => Stream::Plain(stream),
            Some(tls) => Stream::Tls(Box::new(tls.connect(stream, host).await?.into())),
        };
        let mut greeting = [0; GREETING.len()];
        stream.read_exact(&mut greeting).await?;
        if greeting != *GREETING {
            return Err(refused("the peer is not a Larder node, or this is not its `cluster-port`"));
        }
        let mut nonces = [[0; NONCE_BYTES], nonce()?];
        stream.read_exact(&mut nonces[0]).await?;
        let identity = credentials.enabled_identity();
        let mut purpose = match identity {
            None => vec![purpose as u8],
            Some(_) => [&[IDENTIFIED, purpose as u8][..], &encode_identity(identity)].concat(),
        };
        let own = [&nonces[1][..], &purpose, &credentials.proof(b"dials", &nonces, &purpose)].concat();
        stream.write_all(&own).await?;
        let mut proof = [0; PROOF_BYTES];
        let answer = async {
            let peer = if identity.is_some() { read_identity(&mut stream, &mut purpose).await? } else { None };
            stream.read_exact(&mut proof).await.map(|_| peer)
        };
        let answer = answer.await.ok();
        let Some(peer) = answer.filter(|_| credentials.verify(&proof, b"accepts", &nonces, &purpose)) else {
            return Err(refused("the peer has a different cluster secret"));
        };
        if peer.map(|(cluster, _)| cluster) != identity.map(|own| own.cluster) {
            return Err(refused("the peer belongs to another cluster"));
        }
        Ok(stream)
    };
    tokio::time::timeout(TIME_MAX, dialed).await.map_err(|_| {
        io::Error::new(
            io::ErrorKind::TimedOut,
            "the handshake timed out; check that this is the peer's `cluster-port`, and that both nodes have \
             the same `cluster-tls`",
        )
    })?
}

/// Accepts another node.
///
/// # Errors
/// The other side is not a node, has another secret, or belongs to another cluster.
pub(super) async fn accept(stream: &mut Stream, credentials: &Credentials) -> io::Result<Purpose> {
    let accepted = async {
        stream.tcp().set_nodelay(true)?;
        let mut nonces = [nonce()?, [0; NONCE_BYTES]];
        stream.write_all(&[&GREETING[..], &nonces[0]].concat()).await?;
        stream.read_exact(&mut nonces[1]).await?;
        let mut purpose = vec![stream.read_u8().await?];
        let mut sender = None;
        if purpose[0] == IDENTIFIED {
            purpose.push(stream.read_u8().await?);
            sender = Some(read_identity(stream, &mut purpose).await?.ok_or(io::ErrorKind::InvalidData)?);
        }
        let mut proof = [0; PROOF_BYTES];
        stream.read_exact(&mut proof).await?;
        if !credentials.verify(&proof, b"dials", &nonces, &purpose) {
            return Err(refused("the peer does not have the cluster's secret"));
        }
        let known = Purpose::decode(purpose[usize::from(sender.is_some())]);
        let known = known.ok_or_else(|| refused("the peer's request needs a later release"))?;
        if sender.is_none() && known.needs_identity() && credentials.enabled_identity().is_some() {
            return Err(refused(
                "the peer does not name its cluster: it belongs to another one, or has yet to apply the upgrade",
            ));
        }
        let own_cluster = credentials.identity.as_ref().map(|identity| identity.cluster);
        let foreign = sender.filter(|(cluster, _)| Some(*cluster) != own_cluster);
        let mut answer = sender.map_or_else(Vec::new, |_| encode_identity(credentials.identity.as_ref()));
        purpose.extend(&answer);
        answer.extend(credentials.proof(b"accepts", &nonces, &purpose));
        stream.write_all(&answer).await?;
        stream.flush().await?;
        if let Some((cluster, member)) = foreign {
            return Err(refused(&format!(
                "the peer is member {member} of another cluster, {}",
                base::hex::encode(&cluster.0)
            )));
        }
        set_keepalive(stream.tcp(), known)?;
        Ok(known)
    };
    tokio::time::timeout(TIME_MAX, accepted).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    /// What the node that dials for `purpose` gets, and what the one that accepts gets.
    async fn meet(one: &str, other: &str, purpose: Purpose) -> (io::Result<Stream>, io::Result<(Purpose, Stream)>) {
        connect(&Credentials::new(other, None, None), &Credentials::new(one, None, None), purpose).await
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
            accept(&mut stream, to).await.map(|purpose| (purpose, stream))
        };
        tokio::join!(dial("127.0.0.1", port, from, purpose), accepted)
    }

    fn member_of(cluster: u8, features: Features) -> Credentials {
        let (cluster, features) = (ClusterId([cluster; 16]), EnabledFeatures::new(features));
        Credentials::new("secret", None, Some(Identity { cluster, member: MemberId(2), features }))
    }

    #[tokio::test]
    async fn an_identified_connection_is_accepted_only_by_its_own_cluster() {
        let from = member_of(1, Features::PEER_IDENTITY);
        for purpose in (1..=9).filter_map(Purpose::decode) {
            for features in [Features::NONE, Features::PEER_IDENTITY] {
                let (dialed, accepted) = connect(&from, &member_of(1, features), purpose).await;
                assert!(dialed.is_ok());
                assert_eq!(accepted.unwrap().0, purpose);
                let (dialed, accepted) = connect(&from, &member_of(2, features), purpose).await;
                assert!(dialed.unwrap_err().to_string().contains("belongs to another cluster"));
                assert!(accepted.unwrap_err().to_string().contains("member 2 of another cluster, 0101"));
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
            assert_eq!(Purpose::decode(byte).map(|purpose| purpose as u8), (1..=9).contains(&byte).then_some(byte));
        }
    }
}
