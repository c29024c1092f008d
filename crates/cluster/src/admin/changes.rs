//! The changes of a cluster that clients can ask for.
//!
//! Deliberately not here: replies (`commands::server`), and how members agree (`replication`).

use super::upgrade;
use crate::member::copy;
use crate::member::view::{POLL_INTERVAL, await_remaining_majority, view};
use crate::membership::removal;
use crate::membership::startup::join_command;
use config::Settings;
use datadir::layout::SECRET_FILE;
use engine::cluster::{ClusterChange, ClusterView, MemberState, MemberView};
use node::Node;
use node::cluster::Cluster;
use replication::{Change, MemberId, MemberStatus};
use service::Server;
use service::hooks::{Changed, InvitationError};
use service::readiness::SUSPECT_AFTER;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

/// Longest time for a change of the leader.
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(5);
/// Longest time until a majority of the members has heard of a removal.
const REMOVAL_ACK_TIME_MAX: Duration = Duration::from_secs(5);

/// The command that starts a new member.
pub fn invitation(node: &Node, settings: &Settings) -> Result<String, InvitationError> {
    let view = view(node, settings).ok_or(InvitationError::NoCluster)?;
    let secret =
        fs::read_to_string(settings.data_dir().join(SECRET_FILE)).map_err(InvitationError::SecretUnreadable)?;
    let me = view.member(view.me).ok_or(InvitationError::Removed)?;
    Ok(join_command(settings, &me.host, me.cluster_port, secret.trim()))
}

/// Removes a member, makes another member the leader, or upgrades the cluster. Only the leader can do this. The error is an
/// error reply.
///
/// A leader does not remove itself: it would stop before it could reply. It makes another member the leader first.
///
/// # Errors
/// The other members do not agree in time, or the cluster would lose its majority.
pub async fn change(server: &Arc<Server>, change: ClusterChange) -> Result<Changed, String> {
    let (node, settings) = (&server.node, &server.settings);
    let (Some(cluster), Some(credentials)) = (&node.cluster, server.cluster_credentials()) else {
        return Err("ERR this node does not belong to a cluster".to_owned());
    };
    match change {
        ClusterChange::Upgrade { from } => return upgrade::upgrade(server, cluster, credentials, from).await,
        ClusterChange::Remove { id, may_lose_blobs } => {
            let view = await_member_states(node, settings).await;
            let Some(view) = view.filter(ClusterView::leads) else { return Ok(Changed::Elsewhere) };
            let has_heirs = await_remaining_majority(node, settings, id).await?;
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
                    .or_else(|error| if may_lose_blobs { Ok(()) } else { Err(error) })?;
            }
            if !may_lose_blobs && is_placed && has_heirs {
                if !super::drain::drain(server, id).await? {
                    return Ok(Changed::Elsewhere);
                }
                // That took time.
                await_remaining_majority(node, settings, id).await?;
            }
            let gone = MemberId(id);
            if has_heirs && view.members.iter().any(|member| member.id == id && member.state == MemberState::Alive) {
                super::departure::announce(server, gone).await;
            }
            let done = copy::change_members(node, Change::Remove(gone)).await;
            done.map_err(|error| format!("ERR {error}"))?;
            tracing::info!(member = id, "removed a member");
            let heard = removal::await_majority_ack(cluster, credentials, gone);
            tokio::time::timeout(REMOVAL_ACK_TIME_MAX, heard).await.map_err(|_| {
                format!(
                    "ERR member {id} is removed, but most of the others have not heard of it yet. If it is running, leave it \
                     on until it stops by itself"
                )
            })?;
        }
        ClusterChange::Shard(request) => crate::shards::requests::request(server, request).await?,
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
async fn check_blob_files_remain(cluster: &Cluster, gone: MemberId) -> Result<(), String> {
    let begun = tokio::time::Instant::now();
    let is_alive = |status: &MemberStatus| status.silent_ns.is_some_and(|ns| Duration::from_nanos(ns) < SUSPECT_AFTER);
    loop {
        let seen = cluster.cached_view();
        let lacking = seen.members.iter().find(|one| one.member.id != gone && one.lacks_blob_files && is_alive(one));
        match lacking {
            None => return Ok(()),
            Some(one) if TRANSFER_TIME_MAX < begun.elapsed() => {
                return Err(format!(
                    "ERR member {} still fetches files of blobs; try again later. If member {gone} is lost for ever, \
                     `larder cluster remove {gone} --lose-blobs` (CLUSTER FORGET {gone} LOSEBLOBS) gives up what only it had",
                    one.member.id
                ));
            }
            Some(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

async fn transfer_leadership(cluster: &Cluster, to: Option<MemberId>) -> Result<(), String> {
    if to == Some(cluster.me()) {
        return Ok(());
    }
    cluster.transfer_leadership(to, TRANSFER_TIME_MAX).await.map_err(|refused| match refused {
        Some(refused) => format!("ERR {refused}"),
        None => "ERR the node is stopping".to_owned(),
    })?;
    match cluster.leader() {
        Some(leader) if leader == cluster.me() => {
            Err("ERR no other member took over: a new leader must vote, be alive and have the whole log".to_owned())
        }
        _ => Ok(()),
    }
}
