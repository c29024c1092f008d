//! The checks of a cluster: quorum, members, shards and blob files.

use super::code::Code;
use super::report::Report;
use super::text::counted;
use cluster::blobs::Placer;
use cluster::shards::ShardManager;
use cluster::verify::Verifier;
use commands::engine::cluster::{ClusterView, MemberState, MemberView};
use net::address::joined;
use service::Server;
use service::readiness::has_quorum;

/// A node that has just started has no reports about the shards yet.
const STARTUP_SECONDS: f64 = 3.0;

pub(super) fn is_down(member: &MemberView) -> bool {
    matches!(member.state, MemberState::Suspect | MemberState::Dead)
}

/// Checks what every member sees for itself, with or without a leader.
pub(super) fn check_view(server: &Server, report: &mut Report) {
    let (Some(cluster), Some(view)) = (&server.node.cluster, server.host().cluster()) else { return };
    let has_quorum = has_quorum(cluster);
    if !has_quorum {
        report.add(Code::NoQuorum, None, describe_no_quorum(&view));
    }
    let is_last_spare = has_quorum && reachable_voter_count(&view) == view.voter_count() / 2 + 1;
    for member in view.members.iter().filter(|member| is_down(member)) {
        let state = if member.state == MemberState::Dead { "is down" } else { "is not responding" };
        let risk = if member.votes && is_last_spare {
            " If another voting node fails, the cluster loses its quorum."
        } else {
            ""
        };
        let problem = report.add(Code::MemberDown, Some(member.id), format!("Node {} {state}.{risk}", member.id));
        problem.detail = Some(joined(&member.host, member.port));
    }
    let shards = ShardManager::of(server).view().filter(|_| STARTUP_SECONDS < server.statistics.uptime_seconds());
    for shard in shards.iter().flat_map(|view| &view.shards) {
        if shard.number != 0 && shard.parent.is_none() && shard.leader.is_none() {
            let summary = format!("Shard {} has no leader, so its keys are unavailable.", shard.number);
            report.add(Code::ShardNoQuorum, None, summary);
        }
    }
}

fn reachable_voter_count(view: &ClusterView) -> usize {
    view.members.iter().filter(|member| member.votes && member.state == MemberState::Alive).count()
}

fn describe_no_quorum(view: &ClusterView) -> String {
    let (reachable_count, voter_count, me) = (reachable_voter_count(view), view.voter_count(), view.me);
    if voter_count / 2 < reachable_count {
        format!("Node {me} has no contact with a leader. Reads and writes wait until one is elected.")
    } else {
        format!(
            "The cluster has no quorum: node {me} reaches {reachable_count} of {voter_count} voting nodes. Reads and writes fail."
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
