//! A running member finds that its data cannot be trusted, and the leader removes it so that it can rejoin.
//!
//! ```text
//! rolled back   stops voting at once ─► RETIRED ─► restart
//! unrepairable  transfers leadership ─► waits for its turn, and until it can be spared ─► RETIRED ─► is removed ─► restart
//! ```
//! Damage is normally repaired in the running node (`node::repair`), and this is the last resort. A damaged member that still
//! runs has forgotten nothing. So it keeps voting, and keeps serving its blob files, until its removal is committed. After the
//! restart, `enrollment` completes the replacement.
//!
//! # Invariants
//! - A member is never removed at the request of another process while it is connected to the leader.
//! - A running member is removed only in its [`Turn`], and only if two voters remain.

use super::discovery::{self, Removal, Requester};
use super::removal;
use crate::blobs::check;
use crate::member::coordinator::Coordinator;
use crate::member::copy::{self, MembersError};
use crate::member::turn::{Obstacle, Turn, can_spare};
use crate::member::view::{await_remaining_majority, view};
use datadir::retirement::MemberFiles;
use engine::cluster::{MemberState, MemberView};
use net::handshake::{self, Purpose};
use net::identity::Peer;
use net::repeats::RepeatFilter;
use node::cluster::Cluster;
use replication::{Change, MemberId, Role};
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::block_in_place;

/// Pause between two looks for damage, and between two requests for removal.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(5);
/// Longest pause between two leadership transfers. Two damaged members would otherwise pass it back and forth.
const TRANSFER_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// Marks the directory as retired, with all addresses at which other members may be.
fn mark(coordinator: &Coordinator, reason: &str) -> io::Result<()> {
    tracing::error!("{reason}; this member will be replaced, and the node will rejoin under a new number");
    let files = MemberFiles::read(&coordinator.data_dir).ok_or(io::ErrorKind::NotFound)?;
    let mut retirement = files.retirement(reason);
    retirement.contacts.extend(coordinator.identity.book.learned());
    retirement.write(&coordinator.data_dir)
}

/// Marks the directory as retired, and restarts the node. The member must have stopped taking part.
pub(crate) fn retire(coordinator: &Coordinator, reason: &str) {
    coordinator.begin_leaving();
    if let Err(error) = mark(coordinator, reason) {
        // A restart would let it vote again.
        return tracing::error!(%error, "cannot mark the data directory; before this node is started again, move everything but `blobs` out of it");
    }
    coordinator.server.process.restart();
}

/// Call this for each connection from a member of this cluster. A sole voter has added every member itself, so one that it
/// does not know proves a rollback. Raft cannot show that, because a sole voter elects itself.
pub(crate) fn check_contact(coordinator: &Arc<Coordinator>, peer: &Peer) {
    let Some(cluster) = &coordinator.node.cluster else { return };
    let members = cluster.members();
    let mut voters = members.list().iter().filter(|member| member.role == Role::Voter);
    if members.next_id() <= peer.member && voters.all(|voter| voter.id == cluster.me()) && coordinator.begin_leaving() {
        let reason = format!("this node has forgotten member {}: the data directory was rolled back", peer.member);
        let (coordinator, runtime) = (Arc::clone(coordinator), coordinator.runtime.clone());
        runtime.spawn_blocking(move || {
            coordinator.node.cluster.as_ref().map(Cluster::withdraw);
            retire(&coordinator, &reason);
        });
    }
}

/// Waits for damage that cannot be repaired, and then has this member replaced.
pub(crate) async fn watch(coordinator: Arc<Coordinator>) {
    let Some(cluster) = &coordinator.node.cluster else { return };
    let (logged, mut handover) = (RepeatFilter::default(), Handover { interval: POLL_INTERVAL, next: Instant::now() });
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(damage) = coordinator.node.unrepairable_damage() else { continue };
        // A leader of an earlier release does not check this.
        let checked = match can_spare(&cluster.members(), cluster.me()) {
            Ok(()) => {
                handover.try_now(cluster).await;
                ask_for_removal(&coordinator, cluster, Requester::CheckingMember).await
            }
            Err(reason) => Err(io::Error::other(reason)),
        };
        match checked.and_then(|()| block_in_place(|| mark(&coordinator, &damage))) {
            Ok(()) => break,
            Err(error) if logged.is_new(&error.to_string()) => {
                tracing::error!("{damage}; this member cannot be replaced yet: {error}");
            }
            Err(_) => {}
        }
    }
    coordinator.begin_leaving();
    // After the restart it would not vote, and a new leader may have given the turn to another member.
    while ask_for_removal(&coordinator, cluster, Requester::Member).await.is_err()
        && !removal::is_known(cluster, &coordinator.credentials).await
    {
        tokio::time::sleep(POLL_INTERVAL).await;
        handover.try_now(cluster).await;
    }
    coordinator.server.process.restart();
}

/// The attempts of a damaged member to transfer its leadership.
struct Handover {
    interval: Duration,
    next: Instant,
}

impl Handover {
    async fn try_now(&mut self, cluster: &Cluster) {
        if cluster.leader() == Some(cluster.me()) && self.next <= Instant::now() {
            let _ = cluster.transfer_leadership(None, TRANSFER_TIME_MAX).await; // The next request sees whether it has worked.
            self.interval = TRANSFER_INTERVAL_MAX.min(self.interval * 2);
            self.next = Instant::now() + self.interval;
        }
    }
}

async fn ask_for_removal(coordinator: &Coordinator, cluster: &Cluster, requester: Requester) -> io::Result<()> {
    let (member, members, credentials) = (cluster.me(), cluster.members(), &coordinator.credentials);
    let leader = cluster.leader().filter(|leader| *leader != member).and_then(|leader| members.get(leader));
    let leader = leader.ok_or_else(|| io::Error::other("no other member leads"))?;
    let stream = match handshake::dial_member(leader, credentials, Purpose::Discovery).await {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && credentials.enabled_identity().is_none() => {
            return Err(io::Error::other("the leader runs an old release"));
        }
        dialed => dialed?,
    };
    discovery::remove(stream, Removal { cluster: members.cluster, member, instance: credentials.instance, requester })
        .await
}

/// Why this node has not removed a member. `Display` is sent to the requester, which calls this node "the peer".
#[derive(Debug)]
pub(crate) enum RemovalRefusal {
    OtherCluster,
    NotLeader,
    NotMember,
    /// Another process runs as that member.
    StillRunning,
    LeaderDamaged,
    NoMajority,
    FetchingBlobFiles,
    HasReplicas,
    Wait(Obstacle),
    /// This node cannot tell which blob files it lacks.
    Unsettled(io::Error),
    Members(MembersError),
}

impl fmt::Display for RemovalRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RemovalRefusal::OtherCluster => f.write_str("the peer belongs to another cluster"),
            RemovalRefusal::NotLeader => f.write_str("the peer is no longer the leader"),
            RemovalRefusal::NotMember => f.write_str("the peer is not a member"),
            RemovalRefusal::StillRunning => f.write_str("it is still running"),
            RemovalRefusal::LeaderDamaged => f.write_str("the leader has damaged files, and could not send a snapshot"),
            RemovalRefusal::NoMajority => f.write_str("the other members would have no majority"),
            RemovalRefusal::FetchingBlobFiles => f.write_str("another member is still fetching blob files"),
            RemovalRefusal::HasReplicas => f.write_str("other shards still need it"),
            RemovalRefusal::Wait(error) => error.fmt(f),
            RemovalRefusal::Unsettled(error) => error.fmt(f),
            RemovalRefusal::Members(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for RemovalRefusal {}

/// Handles a request to remove a member. Returns when the removal is committed.
pub(crate) async fn remove(coordinator: &Coordinator, request: Removal) -> Result<(), RemovalRefusal> {
    let Removal { cluster, member, instance, requester } = request;
    let view = view(&coordinator.node, &coordinator.server.settings).filter(|view| view.id == cluster.0);
    let view = view.ok_or(RemovalRefusal::OtherCluster)?;
    if !coordinator.node.cluster.as_ref().is_some_and(Cluster::serves) {
        return Err(RemovalRefusal::NotLeader);
    }
    let Some(state) = view.member(member.0).map(|known| known.state) else { return Ok(()) };
    let is_running = match coordinator.identity.book.connected(member) {
        Some(connected) => connected != instance,
        // Until the upgrade, connections do not name their member.
        None if coordinator.credentials.enabled_identity().is_none() => {
            requester == Requester::Successor && state == MemberState::Alive
        }
        None => false,
    };
    if is_running || member.0 == view.me {
        return Err(RemovalRefusal::StillRunning);
    }
    let take_turn = |is_removed| {
        Turn::take(&mut coordinator.replacement.lock(), &coordinator.cluster().members(), member, is_removed)
            .map_err(RemovalRefusal::Wait)
    };
    if requester != Requester::Successor {
        take_turn(false)?;
        check_dispensable(coordinator, member.0).await?;
        // The checks take seconds, in which the members may have changed.
        take_turn(requester == Requester::Member)?;
    }
    if requester != Requester::CheckingMember {
        copy::change(coordinator, Change::Remove(member)).await.map_err(RemovalRefusal::Members)?;
        tracing::warn!(
            member = member.0,
            "removed a member whose data was lost or damaged; its node rejoins under a new number"
        );
    }
    Ok(())
}

/// Checks that the other members need neither the votes nor the blob files of a running member.
async fn check_dispensable(coordinator: &Coordinator, member: u64) -> Result<(), RemovalRefusal> {
    let (node, settings) = (&coordinator.node, &coordinator.server.settings);
    if 0 < node.damage().segment_count {
        return Err(RemovalRefusal::LeaderDamaged);
    }
    // A member that has just returned does not know yet which files it lacks.
    let members = view(node, settings).map_or_else(Vec::new, |view| view.members);
    for other in members.iter().filter(|other| other.id != member && other.state == MemberState::Alive) {
        // A stalled member never catches up. It waits for its own turn.
        let is_stalled = || block_in_place(|| coordinator.cluster().is_member_stalled(MemberId(other.id)));
        if !check::knows_its_files(coordinator, MemberId(other.id)).await && !is_stalled() {
            return Err(RemovalRefusal::Wait(Obstacle::CatchingUp));
        }
    }
    await_remaining_majority(node, settings, member).await.map_err(|_| RemovalRefusal::NoMajority)?;
    let view = view(node, settings).ok_or(RemovalRefusal::NotMember)?;
    // A new leader may have applied names whose files it has not looked for yet.
    block_in_place(|| coordinator.node.settle_blobs()).map_err(RemovalRefusal::Unsettled)?;
    let has_returned =
        |other: &MemberView| members.iter().all(|before| before.id != other.id || before.state != MemberState::Alive);
    if view.members.iter().any(|other| other.id != member && other.state == MemberState::Alive && has_returned(other)) {
        return Err(RemovalRefusal::Wait(Obstacle::CatchingUp));
    }
    let others_lack =
        view.members.iter().any(|other| other.id != member && other.lacks_blobs && other.state == MemberState::Alive);
    if others_lack || coordinator.node.blobs.store.wanted_count() != Some(0) {
        return Err(RemovalRefusal::FetchingBlobFiles);
    }
    // Under its new number, the node cannot use its replicas of other shards.
    crate::shards::controller::drain(&coordinator.server, member).await.map_err(|_| RemovalRefusal::HasReplicas)
}
