//! The checks of a cluster: quorum, members, shards and blob files.

use super::code::Code;
use super::report::Report;
use super::text::counted;
use cluster::SplitBrainWatch;
use cluster::blobs::Placer;
use cluster::member::gossip::GossipState;
use cluster::shards::ShardManager;
use cluster::verify::Verifier;
use engine::cluster::{ClusterView, MemberState, MemberView};
use engine::shards::ShardView;
use net::address::joined;
use replication::MemberId;
use service::Server;
use service::readiness::has_quorum;

/// A node that has just started has no reports about the shards yet.
const STARTUP_SECONDS: f64 = 3.0;

/// Replaces the advice to rescue a group that has lost no majority. A rescue would discard acknowledged writes.
const MAJORITY_RUNS: &str =
    "A majority of the replicas is running. Wait for the election, or repair the network and the disks of the nodes.";

/// Replaces the advice for nodes that run, but cannot authenticate each other.
const SECRET_DIFFERS: &str =
    "Restart the node that has the wrong `cluster-secret`. During a rotation, set `cluster-previous-secret`, too.";

pub(super) fn is_down(member: &MemberView) -> bool {
    matches!(member.state, MemberState::Suspect | MemberState::Dead)
}

/// Checks what every member sees for itself, with or without a leader.
pub(super) fn check_view(server: &Server, report: &mut Report) {
    let (Some(cluster), Some(view)) = (&server.node.cluster, server.host().cluster()) else { return };
    let has_quorum = has_quorum(cluster);
    let has_other_secret = |member: &MemberView| {
        is_down(member) && server.cluster_credentials().is_some_and(|own| own.has_other_secret(MemberId(member.id)))
    };
    let shards = ShardManager::of(server).view().filter(|_| STARTUP_SECONDS < server.statistics.uptime_seconds());
    let secret_advice = view.members.iter().any(has_other_secret).then_some(SECRET_DIFFERS);
    if !has_quorum {
        let has_shards = shards.as_ref().is_some_and(|view| 1 < view.shards.len());
        let problem = report.add(Code::NoQuorum, None, describe_no_quorum(&view, has_shards));
        if let Some(advice) = secret_advice {
            problem.advice = advice;
        } else if view.voter_count() / 2 < reachable_voter_count(&view) {
            problem.advice = MAJORITY_RUNS;
        }
    }
    let is_last_spare = has_quorum && reachable_voter_count(&view) == view.voter_count() / 2 + 1;
    for member in view.members.iter().filter(|member| is_down(member)) {
        let state = match member.state {
            _ if has_other_secret(member) => "has a different cluster secret",
            MemberState::Dead => "is down",
            _ => "is not responding",
        };
        let risk = if member.votes && is_last_spare {
            " If another voting node fails, the cluster loses its quorum."
        } else {
            ""
        };
        let problem = report.add(Code::MemberDown, Some(member.id), format!("Node {} {state}.{risk}", member.id));
        problem.detail = Some(joined(&member.host, member.shown_port()));
        if has_other_secret(member) {
            problem.advice = SECRET_DIFFERS;
        } else if !has_quorum && reachable_voter_count(&view) <= view.voter_count() / 2 {
            // Without a majority, no member can be removed.
            problem.advice = Code::NoQuorum.advice();
        }
    }
    let unreachable = GossipState::of(server).unreachable();
    for shard in shards.iter().flat_map(|view| &view.shards) {
        if shard.number != 0 && shard.parent.is_none() && shard.leader.is_none() {
            let summary = format!("Shard {} has no leader, so its keys are unavailable.", shard.number);
            let problem = report.add(Code::ShardNoQuorum, None, summary);
            if let Some(advice) = secret_advice {
                problem.advice = advice;
            } else if has_running_majority(shard, &view, &unreachable) {
                problem.advice = MAJORITY_RUNS;
            }
        }
    }
    // The replicas of a shard are unknown until its leader has reported, and incomplete during a split.
    let settled = shards.iter().flat_map(|view| &view.shards).filter(|shard| shard.parent.is_none());
    let counts = settled.map(|shard| shard.replicas.iter().filter(|replica| replica.votes).count());
    // No node can join a standby before its promotion.
    if let Some(count @ ..3) = counts.chain([view.voter_count()]).filter(|count| 0 < *count).min()
        && !server.process.site.is_standby()
    {
        let replicas = counted(count as u64, "voting replica");
        let summary = format!("The cluster tolerates no failure of a node, because keys have only {replicas}.");
        report.add(Code::NoFaultTolerance, None, summary);
    }
}

/// Whether a majority of a shard's voters run. Behind a broken link, no report shows that, so a live node is enough.
fn has_running_majority(shard: &ShardView, view: &ClusterView, unreachable: &[u64]) -> bool {
    if shard.replicas.is_empty() {
        return !unreachable.is_empty() && !view.members.iter().any(is_down);
    }
    let voters = || shard.replicas.iter().filter(|replica| replica.votes);
    let is_up = |node| view.member(node).is_some_and(|member| !is_down(member));
    let running =
        voters().filter(|replica| is_up(replica.node) && (replica.is_running || unreachable.contains(&replica.node)));
    voters().count() / 2 < running.count()
}

/// Reports the running members that this node cannot reach.
pub(super) fn check_links(server: &Server, report: &mut Report) {
    let Some(view) = server.host().cluster() else { return };
    // Once a third member relays the link, gossip works again.
    let relayed = cluster::member::links::broken_links(server).into_iter().map(|(member, _)| member.0);
    let broken: std::collections::BTreeSet<u64> = relayed.chain(GossipState::of(server).unreachable()).collect();
    for member in broken.into_iter().filter_map(|id| view.member(id)) {
        let summary = format!("Node {} cannot reach node {}, which other nodes see alive.", view.me, member.id);
        report.add(Code::LinkBroken, Some(member.id), summary).detail = Some(joined(&member.host, member.cluster_port));
    }
}

/// Reports the running nodes on the other side of a rescue.
pub(super) fn check_rescue(server: &Server, report: &mut Report) {
    let Some(me) = server.node.cluster.as_ref().map(|cluster| cluster.me().0) else { return };
    for other in SplitBrainWatch::of(server).counterparts() {
        let (code, summary) = match (other.is_former_serving, other.is_rescued) {
            (true, _) => (Code::SplitBrain, "A rescued cluster and its former cluster both accept writes.".to_owned()),
            (false, true) => (Code::MemberLeftBehind, format!("The cluster was rescued without node {me}.")),
            (false, false) => (Code::MemberLeftBehind, "A node that was lost before a rescue has returned.".to_owned()),
        };
        report.add(code, other.is_rescued.then_some(me), summary).detail = Some(other.endpoint);
    }
}

fn reachable_voter_count(view: &ClusterView) -> usize {
    view.members.iter().filter(|member| member.votes && member.state == MemberState::Alive).count()
}

fn describe_no_quorum(view: &ClusterView, has_shards: bool) -> String {
    let requests = if has_shards { "Reads and writes in shard 0" } else { "Reads and writes" };
    let (reachable_count, voter_count, me) = (reachable_voter_count(view), view.voter_count(), view.me);
    if voter_count / 2 < reachable_count {
        format!("Node {me} has no contact with a leader. {requests} wait until one is elected.")
    } else {
        format!(
            "The cluster has no quorum: node {me} reaches {reachable_count} of {voter_count} voting nodes. {requests} fail."
        )
    }
}

/// Checks what only the leader of shard 0 knows.
pub(super) fn check_as_leader(server: &Server, report: &mut Report) {
    let Some(cluster) = server.node.cluster.as_ref().filter(|cluster| cluster.serves()) else { return };
    if let Some(scan) = Placer::of(server).progress() {
        for (code, count, lack) in [
            (Code::BlobsUnavailable, scan.unavailable_count, "no reachable copy"),
            (Code::BlobsUnderReplicated, scan.under_replicated_count, "too few copies"),
        ] {
            if 0 < count {
                let verb = if count == 1 { "has" } else { "have" };
                report.add(code, None, format!("{} {verb} {lack}.", counted(count, "blob file")));
            }
        }
    }
    if let Some(comparison) = Verifier::of(server).report() {
        for member in cluster.members().list().iter().filter(|member| comparison.differs(member.id)) {
            let summary = format!("The data of node {} differs from that of the other nodes.", member.id.0);
            report.add(Code::MemberDiverged, Some(member.id.0), summary);
        }
    }
}
