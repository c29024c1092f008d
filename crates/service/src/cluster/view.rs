//! The cluster as commands, INFO and metrics show it, and the changes that clients can ask for.
//!
//! Deliberately not here: replies (`commands::server`), and how members agree (`replication`).

use super::address::Address;
use super::copy;
use super::placed;
use super::removal;
use super::startup::{SECRET_FILE, join_command};
use super::upgrade;
use crate::Server;
use commands::engine::cluster::{ClusterChange, ClusterView, MemberState, MemberView};
use config::{SettingId, Settings};
use node::Node;
use node::cluster::{Cluster, ELECTION};
use replication::{Change, Member, MemberId, MemberStatus, Role};
use std::fs;
use std::sync::Arc;
use std::time::Duration;

/// After this much silence, a member counts as suspect. A leader hears from each member several times a second.
const SUSPECT_AFTER: Duration = ELECTION.saturating_mul(2);
/// After this much silence, a member counts as dead.
const DEAD_AFTER: Duration = ELECTION.saturating_mul(10);
/// How old the published state of the members can be.
const VIEW_AGE_MAX: Duration = Duration::from_millis(200);
/// Longest time for a change of the leader.
const HANDOVER_TIME_MAX: Duration = Duration::from_secs(5);
/// Longest time until a majority of the members has heard of a removal.
const REMOVAL_ACK_TIME_MAX: Duration = Duration::from_secs(5);
/// Pause between two looks at the cluster while something is awaited.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const CLUSTER_ENABLED: SettingId = SettingId::of("cluster-enabled");

/// Whether this node speaks the protocol of Redis Cluster.
pub fn has_cluster_mode(settings: &Settings) -> bool {
    settings.number(CLUSTER_ENABLED) == 1
}

/// Whether this node serves as the leader, or hears from one. A leader without a quorum steps down. Does not wait.
pub fn has_quorum(cluster: &Cluster) -> bool {
    let Some(leader) = cluster.leader() else { return false };
    if leader == cluster.me() {
        return cluster.serves();
    }
    // A learner never starts an election, so it remembers a leader that is gone.
    let view = cluster.cached_view();
    let silent_ns = view.members.iter().find(|status| status.member.id == leader).and_then(|status| status.silent_ns);
    silent_ns.is_none_or(|silent_ns| Duration::from_nanos(silent_ns) < SUSPECT_AFTER)
}

/// Whether this node is a new member that will vote once it has caught up. Does not wait.
pub fn is_joining(cluster: &Cluster) -> bool {
    let members = cluster.members();
    let voter_count = members.list().iter().filter(|member| member.role == Role::Voter).count();
    voter_count < super::replicas::VOTERS_MAX && members.get(cluster.me()).is_some_and(|me| me.role == Role::Learner)
}

/// How long this node has not heard from a member, if it would hear from it. Does not wait.
pub(super) fn silence(cluster: &Cluster, member: MemberId) -> Option<Duration> {
    let view = cluster.cached_view();
    view.members.iter().find(|status| status.member.id == member)?.silent_ns.map(Duration::from_nanos)
}

/// Whether this node itself has just heard from a member. Does not wait.
pub(super) fn is_heard(cluster: &Cluster, member: MemberId) -> bool {
    state(silence(cluster, member)) == MemberState::Alive
}

/// The cluster as this node knows it; `None` for a single node. Does not wait.
///
/// A member is alive here only if this node itself hears from it. Operators see the states from gossip.
pub fn view(node: &Node, settings: &Settings) -> Option<ClusterView> {
    let cluster = node.cluster.as_ref()?;
    let (seen, members) = (cluster.cached_view(), cluster.members());
    let leader = cluster.leader().or(seen.leader).filter(|leader| members.get(*leader).is_some());
    Some(ClusterView {
        id: members.cluster.0,
        me: cluster.me().0,
        leader: leader.map(|leader| leader.0),
        term: seen.last.term,
        last: seen.last.index,
        members: members.list().iter().map(|member| member_view(member, &seen.members)).collect(),
        has_cluster_mode: has_cluster_mode(settings),
    })
}

/// `seen` may be older than the last change of members.
fn member_view(member: &Member, seen: &[MemberStatus]) -> MemberView {
    let status = seen.iter().find(|status| status.member.id == member.id);
    let silent_ns = status.and_then(|status| status.silent_ns);
    // Later releases only add to the end of an address.
    let address: Address = member.address.parse().unwrap_or(Address { host: String::new(), port: 0, resp: 0, http: 0 });
    MemberView {
        id: member.id.0,
        votes: member.role == Role::Voter,
        is_storage: member.role == Role::Storage,
        host: address.host,
        port: address.resp,
        http_port: address.http,
        cluster_port: address.port,
        state: state(silent_ns.map(Duration::from_nanos)),
        silent_ms: silent_ns.map(|silent_ns| silent_ns / 1_000_000),
        stored: status.map_or(0, |status| status.stored),
        lacks_blobs: status.is_some_and(|status| status.lacks_blob_files),
    }
}

fn state(silent: Option<Duration>) -> MemberState {
    match silent {
        None => MemberState::Unknown,
        Some(silent) if silent < SUSPECT_AFTER => MemberState::Alive,
        Some(silent) if silent < DEAD_AFTER => MemberState::Suspect,
        Some(_) => MemberState::Dead,
    }
}

/// The command that starts a new member. The error is a text for the client.
///
/// # Errors
/// The secret cannot be read.
pub fn invitation(node: &Node, settings: &Settings) -> Result<String, String> {
    let view = view(node, settings).ok_or("this node does not belong to a cluster")?;
    let secret = fs::read_to_string(settings.data_dir().join(SECRET_FILE))
        .map_err(|error| format!("the cluster's secret cannot be read: {error}"))?;
    let me = view.member(view.me).ok_or("this node was removed from its cluster")?;
    Ok(join_command(settings, &me.host, me.cluster_port, secret.trim()))
}

/// How a change ended that did not fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Changed {
    /// It is committed.
    Done,
    /// Another member leads now, and must make the change.
    Elsewhere,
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
                check_pieces_remain(cluster, MemberId(id)).await?;
            }
            if id == view.me && has_heirs {
                hand_over(cluster, None).await?;
                return Ok(Changed::Elsewhere);
            }
            if has_heirs {
                super::shards::drain(server, id)
                    .await
                    .or_else(|error| if may_lose_blobs { Ok(()) } else { Err(error) })?;
            }
            if !may_lose_blobs && is_placed && has_heirs {
                if !placed::drain(server, id).await? {
                    return Ok(Changed::Elsewhere);
                }
                // That took time.
                await_remaining_majority(node, settings, id).await?;
            }
            let gone = MemberId(id);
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
        ClusterChange::Shard(request) => super::shards::request(server, request).await?,
        ClusterChange::HandOver(to) => hand_over(cluster, to.map(MemberId)).await?,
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

/// As [`check_majority_remains`], but counts only members that answer after this call. One that has just died is still ALIVE.
pub(super) async fn await_remaining_majority(node: &Node, settings: &Settings, id: u64) -> Result<bool, String> {
    let begun = tokio::time::Instant::now();
    loop {
        let mut members = view(node, settings).map_or_else(Vec::new, |view| view.members);
        let waited = begun.elapsed();
        for member in &mut members {
            if member.silent_ms.is_none_or(|silent_ms| waited < Duration::from_millis(silent_ms) + VIEW_AGE_MAX) {
                member.state = MemberState::Suspect;
            }
        }
        match check_majority_remains(&members, id) {
            Err(_) if waited < SUSPECT_AFTER + VIEW_AGE_MAX => tokio::time::sleep(POLL_INTERVAL).await,
            checked => return checked,
        }
    }
}

/// Refuses to remove a member if no majority of the remaining voters is alive: the cluster could not even undo that.
/// Returns whether any voter remains.
fn check_majority_remains(members: &[MemberView], id: u64) -> Result<bool, String> {
    let left: Vec<&MemberView> = members.iter().filter(|member| member.votes && member.id != id).collect();
    let alive_count = left.iter().filter(|member| member.state == MemberState::Alive).count();
    if left.is_empty() || left.len() / 2 < alive_count {
        return Ok(!left.is_empty()); // The driver refuses to remove the last voter.
    }
    Err(format!(
        "ERR without member {id}, only {alive_count} of {} voting members would be alive, which is no majority. Start the \
         dead members again, or remove them first",
        left.len()
    ))
}

/// Refuses to remove a member while another one still fetches blob files: this one may have the last copy.
async fn check_pieces_remain(cluster: &Cluster, gone: MemberId) -> Result<(), String> {
    let begun = tokio::time::Instant::now();
    let is_alive = |status: &MemberStatus| status.silent_ns.is_some_and(|ns| Duration::from_nanos(ns) < SUSPECT_AFTER);
    loop {
        let seen = cluster.cached_view();
        let lacking = seen.members.iter().find(|one| one.member.id != gone && one.lacks_blob_files && is_alive(one));
        match lacking {
            None => return Ok(()),
            Some(one) if HANDOVER_TIME_MAX < begun.elapsed() => {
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

async fn hand_over(cluster: &Cluster, to: Option<MemberId>) -> Result<(), String> {
    if to == Some(cluster.me()) {
        return Ok(());
    }
    cluster.transfer_leadership(to, HANDOVER_TIME_MAX).await.map_err(|refused| match refused {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, votes: bool, state: MemberState) -> MemberView {
        let (host, silent_ms) = (String::new(), None);
        MemberView {
            id,
            votes,
            is_storage: false,
            host,
            port: 0,
            http_port: 0,
            cluster_port: 0,
            state,
            silent_ms,
            stored: 0,
            lacks_blobs: false,
        }
    }

    fn may_forget(id: u64, members: Vec<MemberView>) -> bool {
        check_majority_remains(&members, id).is_ok()
    }

    #[test]
    fn a_member_is_suspect_after_two_seconds_and_dead_after_ten() {
        let after = |millis| state(Some(Duration::from_millis(millis)));
        assert_eq!([0, 1999, 2000, 9999, 10_000].map(after), {
            use MemberState::{Alive, Dead, Suspect};
            [Alive, Alive, Suspect, Suspect, Dead]
        });
        assert_eq!(state(None), MemberState::Unknown);
    }

    #[test]
    fn a_member_that_the_majority_needs_is_not_removed() {
        use MemberState::{Alive, Dead};
        let trio = |last| vec![member(1, true, Alive), member(2, true, Alive), member(3, true, last)];
        assert!(may_forget(3, trio(Dead)));
        assert!(may_forget(2, trio(Alive)));
        assert!(!may_forget(2, trio(Dead)), "one of two is no majority");
        assert!(may_forget(2, vec![member(1, true, Alive), member(2, false, Alive)]), "it does not vote");
    }
}
