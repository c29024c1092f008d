//! The cluster as commands, INFO and metrics show it, and the changes that clients can ask for.
//!
//! Deliberately not here: replies (`commands::server`), and how members agree (`replication`).

use config::Settings;
use engine::cluster::{ClusterView, MemberState, MemberView};
use net::address::Address;
use node::Node;
use node::cluster::{Cluster, ELECTION};
use replication::{LogEnd, Member, MemberId, MemberStatus, Role};
use service::readiness::{SUSPECT_AFTER, has_cluster_mode};
use std::fmt;
use std::time::{Duration, Instant};

/// After this much silence, a member counts as dead.
const DEAD_AFTER: Duration = ELECTION.saturating_mul(10);
/// How old the published state of the members can be.
const VIEW_AGE_MAX: Duration = Duration::from_millis(200);
/// Pause between two looks at the cluster while something is awaited.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How long this node has not heard from a member, if it would hear from it. Does not wait.
pub(crate) fn silence(cluster: &Cluster, member: MemberId) -> Option<Duration> {
    let view = cluster.cached_view();
    view.members.iter().find(|status| status.member.id == member)?.silent_ns.map(Duration::from_nanos)
}

/// Whether this node itself has just heard from a member. Does not wait.
pub(crate) fn is_heard(cluster: &Cluster, member: MemberId) -> bool {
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
    let address: Address = member.address.parse().unwrap_or_default();
    MemberView {
        id: member.id.0,
        votes: member.role == Role::Voter,
        is_storage: member.role == Role::Storage,
        host: address.host,
        port: address.resp,
        plain_port: address.resp,
        tls_port: address.tls,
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

/// Too few voters would be alive without a member. `Display` is the error reply.
#[derive(Debug)]
pub(crate) struct NoMajority {
    member: u64,
    alive_count: usize,
    voter_count: usize,
}

impl fmt::Display for NoMajority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let NoMajority { member, alive_count, voter_count } = self;
        write!(
            f,
            "ERR without member {member}, only {alive_count} of {voter_count} voting members would be alive, which is no \
             majority. Start the dead members again, or remove them first"
        )
    }
}

impl std::error::Error for NoMajority {}

/// As [`check_majority_remains`], but counts only members that answer after this call. One that has just died is still ALIVE.
pub(crate) async fn await_remaining_majority(node: &Node, settings: &Settings, id: u64) -> Result<bool, NoMajority> {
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
fn check_majority_remains(members: &[MemberView], id: u64) -> Result<bool, NoMajority> {
    let left: Vec<&MemberView> = members.iter().filter(|member| member.votes && member.id != id).collect();
    let alive_count = left.iter().filter(|member| member.state == MemberState::Alive).count();
    if left.is_empty() || left.len() / 2 < alive_count {
        return Ok(!left.is_empty()); // The driver refuses to remove the last voter.
    }
    Err(NoMajority { member: id, alive_count, voter_count: left.len() })
}

/// How long a member waits until the end of its log is committed.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits until this member has applied the log up to `index`. Returns the end of its log at that time.
pub fn await_applied(cluster: &Cluster, index: u64) -> Option<LogEnd> {
    let begun = Instant::now();
    while begun.elapsed() < COMMIT_TIMEOUT {
        let view = cluster.view()?;
        if index <= view.applied {
            return Some(view.last);
        }
        cluster.leader()?;
        std::thread::sleep(Duration::from_millis(2));
    }
    None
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
            plain_port: 0,
            tls_port: 0,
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
