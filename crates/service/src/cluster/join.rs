//! A node with an empty data directory joins a cluster.
//!
//! ```text
//! new node ─► its address followed by ` features=N`, and the host it connected to
//! member   ─► 0, its number, partitions, then a copy of the data (`copy`)
//!             1, the leader's address: ask the leader instead
//!             2, the reason for a refusal
//!             3, why it cannot be now: ask again
//! ```
//! Numbers are big-endian. `N` has the bits of the features that the node supports. Release 2f690ea neither sends nor reads
//! them. They are not stored, because the node may be downgraded.

use super::address::Address;
use super::coordinator::Coordinator;
use super::copy::{self, ACCEPTED, INCOMING, REFUSED, read_text, write_text};
use super::handshake::{self, Credentials, Purpose};
use crate::socket::Stream;
use env::{Disk, RealClock, RealDisk, RealEntropy};
use node::cluster::files::write_member_identity;
use node::manifest::Features;
use replication::{Change, MEMBERS_PATH, Member, MemberId, Members, Role};
use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const REDIRECT: u8 = 1;
const RETRY_LATER: u8 = 3;
const TOO_OLD: &str =
    "the cluster uses features that this node's release lacks; install the release that the members run";
/// So long a new node waits for a leader.
const LEADER_TIME_MAX: Duration = Duration::from_secs(30);
/// Pause before it asks again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// What a new node reports about itself.
pub(super) struct JoinRequest<'n> {
    pub(super) host: Option<String>,
    pub(super) ports: &'n Address,
}

/// What a member answers a node that wants to join.
enum JoinReply {
    Accepted(Stream),
    /// The leader decides.
    Redirect(Address),
    /// There is no leader, for this reason.
    RetryLater(String),
}

/// Joins the cluster of the node at `host:port`, with an empty data directory: asks to become a member, and receives a
/// copy. [`copy::install`] installs it. If the cluster has no leader, it waits for one.
pub(super) async fn join(
    data_dir: &Path,
    credentials: &Credentials,
    (host, port): (&str, u16),
    request: &JoinRequest<'_>,
) -> io::Result<()> {
    const HOPS_MAX: u32 = 5;
    let begun = tokio::time::Instant::now();
    let (mut leader, mut hops, mut logged) = (None, 0, String::new());
    loop {
        let (asked_host, asked_port) =
            leader.as_ref().map_or((host, port), |(host, port): &(String, u16)| (host, *port));
        let why = match request_join(credentials, (asked_host, asked_port), request).await {
            Ok(JoinReply::Accepted(mut stream)) => return receive_initial_copy(&mut stream, data_dir).await,
            Ok(JoinReply::Redirect(address)) if hops < HOPS_MAX => {
                tracing::info!(leader = %address, "redirected to the leader");
                let next = if address.host.is_empty() { asked_host.to_owned() } else { address.host };
                (leader, hops) = (Some((next, address.port)), hops + 1);
                continue;
            }
            Ok(JoinReply::Redirect(_)) => "its leader keeps changing".to_owned(),
            Ok(JoinReply::RetryLater(why)) => why,
            // The others may not know yet that it is dead.
            Err(error) if leader.is_some() && is_unreachable(&error) => {
                format!("its leader cannot be reached: {error}")
            }
            Err(error) => return Err(error),
        };
        if LEADER_TIME_MAX <= begun.elapsed() {
            return Err(io::Error::other(why));
        }
        if logged != why {
            let seconds = LEADER_TIME_MAX.as_secs();
            tracing::info!("cannot join the cluster yet: {why}; retrying for up to {seconds} seconds");
            logged = why;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
        (leader, hops) = (None, 0);
    }
}

/// Whether nobody listened.
fn is_unreachable(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
    matches!(error.kind(), ConnectionRefused | HostUnreachable | NetworkUnreachable | TimedOut)
}

/// Asks one member.
async fn request_join(
    credentials: &Credentials,
    (host, port): (&str, u16),
    request: &JoinRequest<'_>,
) -> io::Result<JoinReply> {
    let mut stream = handshake::dial(host, port, credentials, Purpose::Join).await?;
    let local = stream.tcp().local_addr()?.ip();
    let own_host = request.host.clone().unwrap_or_else(|| local.to_string());
    if !local.is_loopback() && own_host.parse().is_ok_and(|own: IpAddr| own.is_loopback()) {
        return Err(io::Error::other(
            "the other nodes cannot reach this one: it listens only on this machine; set --bind",
        ));
    }
    let address = Address { host: own_host, ..request.ports.clone() };
    write_text(&mut stream, &format!("{address} features={}", Features::NEGOTIATED.bits())).await?;
    write_text(&mut stream, host).await?;
    match stream.read_u8().await? {
        ACCEPTED => Ok(JoinReply::Accepted(stream)),
        REDIRECT => read_text(&mut stream).await?.parse().map(JoinReply::Redirect).map_err(io::Error::other),
        RETRY_LATER => read_text(&mut stream).await.map(JoinReply::RetryLater),
        _ => Err(io::Error::other(read_text(&mut stream).await?)),
    }
}

async fn receive_initial_copy(stream: &mut Stream, data_dir: &Path) -> io::Result<()> {
    let (me, partition_count) = (MemberId(stream.read_u64().await?), stream.read_u16().await?);
    tracing::info!(member = me.0, "joined the cluster; receiving a snapshot");
    copy::receive_files(stream, data_dir).await?;
    let members = fs::read(data_dir.join(INCOMING).join(MEMBERS_PATH))?;
    let members = Members::decode(&members).map_err(io::Error::other)?;
    let disk = RealDisk::open(data_dir)?;
    let now = env::Clock::wall_ms(&RealClock::new());
    write_member_identity(&disk as &dyn Disk, INCOMING, me, &members, partition_count, now, &RealEntropy)?;
    copy::mark_complete(data_dir)?;
    stream.write_u8(ACCEPTED).await
}

/// Handles a node that wants to join.
pub(super) async fn serve(coordinator: &Coordinator, mut stream: Stream) -> io::Result<()> {
    let Some(cluster) = &coordinator.node.cluster else { return Ok(()) };
    let text = read_text(&mut stream).await?;
    let address: Address = text.parse().map_err(io::Error::other)?;
    let is_too_old = || !supported_features(&text).has(coordinator.node.features.all());
    let dialed = read_text(&mut stream).await?;
    if !cluster.serves() {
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
    let me = {
        // Two nodes that join at the same time would get the same number.
        let _one = coordinator.join_lock.lock().await;
        let member = Member { id: cluster.members().next_id(), role: Role::Learner, address: address.to_string() };
        let id = member.id;
        if let Err(why) = copy::change(coordinator, Change::Set(member)).await {
            return refuse(&mut stream, &why).await;
        }
        id
    };
    // An upgrade may have been committed just before this member.
    if is_too_old() {
        drop(copy::change(coordinator, Change::Remove(me)).await);
        return refuse(&mut stream, TOO_OLD).await;
    }
    tracing::info!(member = me.0, %address, "a node is joining; sending it a snapshot");
    let copied = async {
        stream.write_u8(ACCEPTED).await?;
        stream.write_u64(me.0).await?;
        stream.write_u16(coordinator.node.manifest.partition_count).await?;
        let files = tokio::task::block_in_place(|| coordinator.node.copy_files())?;
        copy::send_files(&mut stream, files).await
    };
    if let Err(error) = copied.await {
        tracing::warn!(member = me.0, %error, "a joining node disconnected before it had the snapshot; removing it");
        drop(copy::change(coordinator, Change::Remove(me)).await);
        return Err(error);
    }
    Ok(())
}

/// The features that a joining node names after its address.
fn supported_features(text: &str) -> Features {
    let bits = text.split(' ').find_map(|word| word.strip_prefix("features=")?.parse().ok());
    bits.map_or(Features::NONE, Features::from_bits)
}

async fn refuse(stream: &mut Stream, why: &str) -> io::Result<()> {
    stream.write_u8(REFUSED).await?;
    write_text(stream, why).await
}
