//! The changes of a cluster that clients can ask for.
//!
//! Deliberately not here: replies (`commands::server`), and how members agree (`replication`).

use super::drain::DrainError;
use super::upgrade::{self, UpgradeError};
use crate::member::copy::{self, MembersError};
use crate::member::view::{NoMajority, POLL_INTERVAL, await_remaining_majority, view};
use crate::membership::removal;
use crate::membership::startup::join_command;
use crate::shards::controller::ReplicasRemain;
use crate::shards::requests::GoalError;
use config::Settings;
use datadir::layout::SECRET_FILE;
use engine::cluster::{ClusterChange, ClusterView, MemberState, MemberView};
use node::Node;
use node::cluster::Cluster;
use replication::{Change, MemberId, MemberStatus};
use service::Server;
use service::hooks::{Changed, InvitationError};
use service::readiness::SUSPECT_AFTER;
use std::fmt;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

/// Longest time for a change of the leader.
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(5);
/// Longest time until a majority of the members has heard of a removal.
const REMOVAL_ACK_TIME_MAX: Duration = Duration::from_secs(5);

/// Why a change of the cluster has failed. `Display` is the error reply.
#[derive(Debug)]
pub(crate) enum ChangeError {
    Members(MembersError),
    NoMajority(NoMajority),
    Replicas(ReplicasRemain),
    Drain(DrainError),
    /// `gone` may have the last copy of a file that `member` lacks.
    FetchingBlobFiles {
        member: MemberId,
        gone: MemberId,
    },
    /// The removal is committed.
    RemovalUnheard(MemberId),
    NoSuccessor,
    Upgrade(UpgradeError),
    Goal(GoalError),
}

impl fmt::Display for ChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ChangeError::Members(source) => write!(f, "ERR {source}"),
            ChangeError::NoMajority(error) => error.fmt(f),
            ChangeError::Replicas(error) => error.fmt(f),
            ChangeError::Drain(error) => error.fmt(f),
            ChangeError::FetchingBlobFiles { member, gone } => write!(
                f,
                "ERR member {member} still fetches files of blobs; try again later. If member {gone} is lost for ever, \
                 `larder cluster remove {gone} --lose-blobs` (CLUSTER FORGET {gone} LOSEBLOBS) gives up what only it had"
            ),
            ChangeError::RemovalUnheard(MemberId(member)) => write!(
                f,
                "ERR member {member} is removed, but most of the others have not heard of it yet. If it is running, leave it \
                 on until it stops by itself"
            ),
            ChangeError::NoSuccessor => {
                f.write_str("ERR no other member took over: a new leader must vote, be alive and have the whole log")
            }
            ChangeError::Upgrade(error) => error.fmt(f),
            ChangeError::Goal(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for ChangeError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            ChangeError::Members(source) => Some(source),
            _ => None,
        }
    }
}

/// The command that starts a new member.
pub fn invitation(node: &Node, settings: &Settings) -> Result<String, InvitationError> {
    let view = view(node, settings).ok_or(InvitationError::NoCluster)?;
    let secret =
        fs::read_to_string(settings.data_dir().join(SECRET_FILE)).map_err(InvitationError::SecretUnreadable)?;
    let me = view.member(view.me).ok_or(InvitationError::Removed)?;
    Ok(join_command(settings, &me.host, me.cluster_port, secret.trim()))
}

/// Removes a member, makes another member the leader, or upgrades the cluster. Only the leader can do this.
///
/// A leader does not remove itself: it would stop before it could reply. It makes another member the leader first.
pub(crate) async fn change(server: &Arc<Server>, change: ClusterChange) -> Result<Changed, ChangeError> {
    let (node, settings) = (&server.node, &server.settings);
    let (Some(cluster), Some(credentials)) = (&node.cluster, server.cluster_credentials()) else {
        return Err(ChangeError::Members(MembersError::NoCluster));
    };
    match change {
        ClusterChange::Upgrade { from } => {
            return upgrade::upgrade(server, cluster, credentials, from).await.map_err(ChangeError::Upgrade);
        }
        ClusterChange::Remove { id, may_lose_blobs } => {
            let view = await_member_states(node, settings).await;
            let Some(view) = view.filter(ClusterView::leads) else { return Ok(Changed::Elsewhere) };
            let has_heirs = await_remaining_majority(node, settings, id).await.map_err(ChangeError::NoMajority)?;
            let is_placed = node.blobs.store.is_placed();
            if !may_lose_blobs && !is_placed {
                check_blob_files_remain(cluster, MemberId(id)).await?;
            }
            if id == view.me && has_heirs {
                crate::shards::ShardManager::of(server).prepare_transfer(server.shard()).await;
                transfer_leadership(cluster, None).await?;
                return Ok(Changed::Elsewhere);
            }
            if has_heirs {
                crate::shards::controller::drain(server, id)
                    .await
                    .or_else(|error| if may_lose_blobs { Ok(()) } else { Err(ChangeError::Replicas(error)) })?;
            }
            if !may_lose_blobs && is_placed && has_heirs {
                if !super::drain::drain(server, id).await.map_err(ChangeError::Drain)? {
                    return Ok(Changed::Elsewhere);
                }
                // That took time.
                await_remaining_majority(node, settings, id).await.map_err(ChangeError::NoMajority)?;
            }
            let gone = MemberId(id);
            if has_heirs && view.members.iter().any(|member| member.id == id && member.state == MemberState::Alive) {
                super::departure::announce(server, gone).await;
            }
            copy::change_members(node, Change::Remove(gone)).await.map_err(ChangeError::Members)?;
            tracing::info!(member = id, "removed a member");
            let heard = removal::await_majority_ack(cluster, credentials, gone);
            tokio::time::timeout(REMOVAL_ACK_TIME_MAX, heard).await.map_err(|_| ChangeError::RemovalUnheard(gone))?;
        }
        ClusterChange::Shard(request) => {
            crate::shards::requests::request(server, request).await.map_err(ChangeError::Goal)?;
        }
        ClusterChange::HandOver(to) => {
            crate::shards::ShardManager::of(server).prepare_transfer(server.shard()).await;
            transfer_leadership(cluster, to.map(MemberId)).await?;
        }
    }
    Ok(Changed::Done)
}

/// The cluster, once its leader knows which of the voting members are alive. After an election, that takes up to a second.
async fn await_member_states(node: &Node, settings: &Settings) -> Option<ClusterView> {
    loop {
        let view = view(node, settings)?;
        let is_open = |member: &MemberView| member.votes && member.state == MemberState::Unknown;
        if !view.leads() || !view.members.iter().any(is_open) {
            return Some(view);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Refuses to remove a member while another one still fetches blob files: this one may have the last copy.
async fn check_blob_files_remain(cluster: &Cluster, gone: MemberId) -> Result<(), ChangeError> {
    let begun = tokio::time::Instant::now();
    let is_alive = |status: &MemberStatus| status.silent_ns.is_some_and(|ns| Duration::from_nanos(ns) < SUSPECT_AFTER);
    loop {
        let seen = cluster.cached_view();
        let lacking = seen.members.iter().find(|one| one.member.id != gone && one.lacks_blob_files && is_alive(one));
        match lacking {
            None => return Ok(()),
            Some(one) if TRANSFER_TIME_MAX < begun.elapsed() => {
                return Err(ChangeError::FetchingBlobFiles { member: one.member.id, gone });
            }
            Some(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

async fn transfer_leadership(cluster: &Cluster, to: Option<MemberId>) -> Result<(), ChangeError> {
    if to == Some(cluster.me()) {
        return Ok(());
    }
    let transferred = cluster.transfer_leadership(to, TRANSFER_TIME_MAX).await;
    transferred
        .map_err(|refused| ChangeError::Members(refused.map_or(MembersError::Stopping, MembersError::Refused)))?;
    match cluster.leader() {
        Some(leader) if leader == cluster.me() => Err(ChangeError::NoSuccessor),
        _ => Ok(()),
    }
}
