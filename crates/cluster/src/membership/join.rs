//! A node with an empty data directory joins a cluster.
//!
//! ```text
//! new node ─► its address followed by ` features=N` and perhaps ` further=M`, and the host it connected to
//! member   ─► 0, its number, partitions, then a copy of the data (`copy`), which for a storage member has no keys
//!             1, the leader's address: ask the leader instead
//!             2, the reason for a refusal
//!             3, why it cannot be now: ask again
//! ```
//! Numbers are big-endian. `N` has the bits of the features up to 16 that the node supports, and `M` those of its further
//! features. `N` is not a feature word: a leader of release fa9fc56 would take its count for missing features. Release 2f690ea
//! neither sends nor reads features. They are not stored, because the node may be downgraded.

use crate::member::coordinator::Coordinator;
use crate::member::copy::{self, ACCEPTED, REFUSED, read_text, write_text};
use datadir::incoming::{self, INCOMING};
use env::{Disk, RealClock, RealDisk, RealEntropy};
use net::address::{Address, Endpoint};
use net::handshake::{self, Credentials, Purpose};
use net::stream::Stream;
use node::cluster::files::write_member_identity;
use node::manifest::Features;
use replication::{Change, Member, MemberId, Role};
use std::io;
use std::net::IpAddr;
use std::path::Path;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const REDIRECT: u8 = 1;
const RETRY_LATER: u8 = 3;
const TOO_OLD: &str =
    "the cluster uses features that this node's release lacks; install the release that the members run";
/// Most redirections to a leader in one attempt.
const HOPS_MAX: u32 = 5;

/// What a member answers a node that wants to join.
enum JoinReply {
    Accepted(Stream),
    /// The leader decides.
    Redirect(Address),
    /// The node cannot be added at the moment, for this reason.
    RetryLater(String),
}

/// Asks the cluster of the node at `first` for a new member number, and receives a copy. [`datadir::incoming::install`] installs it. If the
/// host of `own` is empty, the local address of the connection is used.
///
/// # Errors
/// `Unsupported`: this node can never join as it is configured. Otherwise as [`handshake::dial`]; try again later.
pub(crate) async fn join(
    data_dir: &Path,
    credentials: &Credentials,
    first: &Endpoint,
    own: &Address,
) -> io::Result<()> {
    let mut asked = first.clone();
    for _ in 0..=HOPS_MAX {
        match request_join(credentials, &asked, own).await? {
            JoinReply::Accepted(mut stream) => return receive_initial_copy(&mut stream, data_dir).await,
            JoinReply::Redirect(leader) if leader.host.is_empty() => asked.port = leader.port,
            JoinReply::Redirect(leader) => asked = leader.endpoint(),
            JoinReply::RetryLater(why) => return Err(io::Error::other(why)),
        }
    }
    Err(io::Error::other("its leader keeps changing"))
}

/// Asks one member.
async fn request_join(credentials: &Credentials, asked: &Endpoint, own: &Address) -> io::Result<JoinReply> {
    let unsupported = |why: &str| io::Error::new(io::ErrorKind::Unsupported, why);
    let mut stream = handshake::dial(&asked.host, asked.port, credentials, Purpose::Join).await?;
    let local = stream.tcp().local_addr()?.ip();
    let own_host = if own.host.is_empty() { local.to_string() } else { own.host.clone() };
    if !local.is_loopback() && own_host.parse().is_ok_and(|own: IpAddr| own.is_loopback()) {
        return Err(unsupported("the other nodes cannot reach this one: it listens only on this machine; set --bind"));
    }
    let address = Address { host: own_host, ..own.clone() };
    write_text(&mut stream, &format!("{address} {}", describe_features(Features::NEGOTIATED))).await?;
    write_text(&mut stream, &asked.host).await?;
    match stream.read_u8().await? {
        ACCEPTED => Ok(JoinReply::Accepted(stream)),
        REDIRECT => read_text(&mut stream).await?.parse().map(JoinReply::Redirect).map_err(io::Error::other),
        RETRY_LATER => read_text(&mut stream).await.map(JoinReply::RetryLater),
        _ => match read_text(&mut stream).await? {
            why if why == TOO_OLD => Err(unsupported(&why)),
            why => Ok(JoinReply::RetryLater(why)),
        },
    }
}

async fn receive_initial_copy(stream: &mut Stream, data_dir: &Path) -> io::Result<()> {
    let (me, partition_count) = (MemberId(stream.read_u64().await?), stream.read_u16().await?);
    tracing::info!(member = me.0, "joined the cluster; receiving a snapshot");
    copy::receive_files(stream, data_dir).await?;
    let members = incoming::received_members(data_dir)?;
    let disk = RealDisk::open(data_dir)?;
    let now = env::Clock::wall_ms(&RealClock::new());
    write_member_identity(&disk as &dyn Disk, INCOMING, me, &members, partition_count, now, &RealEntropy)?;
    incoming::mark_complete(data_dir)?;
    stream.write_u8(ACCEPTED).await
}

/// Handles a node that wants to join.
pub(crate) async fn serve(coordinator: &Coordinator, mut stream: Stream) -> io::Result<()> {
    let Some(cluster) = &coordinator.node.cluster else { return Ok(()) };
    let text = read_text(&mut stream).await?;
    let address: Address = text.parse().map_err(io::Error::other)?;
    let is_too_old = || !supported_features(&text).has(coordinator.node.features.all());
    let dialed = read_text(&mut stream).await?;
    if !cluster.serves() || coordinator.server.process.site.is_standby() {
        let leader = cluster.leader().filter(|leader| *leader != cluster.me());
        let members = cluster.members();
        let Some(leader) = leader.and_then(|leader| members.get(leader)) else {
            stream.write_u8(RETRY_LATER).await?;
            return write_text(&mut stream, "it has no leader at the moment").await;
        };
        stream.write_u8(REDIRECT).await?;
        return write_text(&mut stream, &leader.address).await;
    }
    if is_too_old() {
        return refuse(&mut stream, TOO_OLD).await;
    }
    coordinator.learn_host(&dialed).await;
    let (me, role) = {
        // Two nodes that join at the same time would get the same number.
        let _one = coordinator.join_lock.lock().await;
        let (id, role) = (cluster.members().next_id(), crate::replicas::initial_role(coordinator));
        if let Err(why) =
            copy::change(coordinator, Change::Set(Member { id, role, address: address.to_string() })).await
        {
            return refuse(&mut stream, &why.to_string()).await;
        }
        (id, role)
    };
    // An upgrade may have been committed just before this member.
    if is_too_old() {
        drop(copy::change(coordinator, Change::Remove(me)).await);
        return refuse(&mut stream, TOO_OLD).await;
    }
    tracing::info!(member = me.0, %address, ?role, "a node is joining; sending it a snapshot");
    let copied = async {
        stream.write_u8(ACCEPTED).await?;
        stream.write_u64(me.0).await?;
        stream.write_u16(coordinator.node.manifest.partition_count).await?;
        match role {
            Role::Storage => copy::send_member_files(coordinator, &mut stream, me).await,
            Role::Voter | Role::Learner => copy::send_files(coordinator, &mut stream, me).await,
        }
    };
    if let Err(error) = copied.await {
        tracing::warn!(member = me.0, %error, "cannot send the snapshot to a joining node; removing it");
        drop(copy::change(coordinator, Change::Remove(me)).await);
        return Err(error);
    }
    Ok(())
}

/// The text in which a joining node names the features that it supports.
fn describe_features(features: Features) -> String {
    match (features.bits() as u16, features.bits() >> u16::BITS) {
        (first, 0) => format!("features={first}"),
        (first, further) => format!("features={first} further={further}"),
    }
}

/// The features that a joining node names after its address.
fn supported_features(text: &str) -> Features {
    let bits = |name| text.split(' ').find_map(|word| word.strip_prefix(name)?.parse::<u64>().ok()).unwrap_or(0);
    Features::from_bits(bits("features=") | bits("further=") << u16::BITS)
}

async fn refuse(stream: &mut Stream, why: &str) -> io::Result<()> {
    stream.write_u8(REFUSED).await?;
    write_text(stream, why).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_joining_node_names_further_features_apart_from_the_first_16() {
        for (bits, text) in [(0xff68, "features=65384"), (0x3_ff68, "features=65384 further=3")] {
            assert_eq!(describe_features(Features::from_bits(bits)), text);
            assert_eq!(supported_features(&format!("host:7379 resp=6379 {text}")).bits(), bits);
        }
        assert_eq!(supported_features("host:7379 resp=6379"), Features::NONE);
    }
}
