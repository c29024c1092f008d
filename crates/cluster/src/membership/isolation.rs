//! A member without a leader asks all nodes that it knows of why that is.
//!
//! | finding | consequence |
//! |---|---|
//! | members at new addresses | it learns them, and they learn its own |
//! | a process that has run as the same member for longer | this node is a clone, and is fenced |
//! | it was removed, and another member has its address | its directory is an old copy, and it replaces that member |
//! | it was removed | it stops |
//!
//! Until the cluster is upgraded, it only asks whether it was removed.

use super::discovery::{self, Answers, MemberInfo, Status};
use super::fencing;
use super::removal;
use super::replacement;
use crate::member::coordinator::Coordinator;
use net::address::Endpoint;
use node::cluster::Cluster;
use service::readiness::has_quorum;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::block_in_place;

/// Pause between two checks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the server stops.
pub(crate) async fn watch(coordinator: Arc<Coordinator>) {
    let Some(cluster) = &coordinator.node.cluster else { return };
    let mut hints = BTreeSet::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if has_quorum(cluster) {
            continue;
        }
        let is_removed = match coordinator.credentials.enabled_identity() {
            Some(_) => investigate(&coordinator, cluster, &mut hints).await,
            None => removal::is_known(cluster, &coordinator.credentials).await,
        };
        if is_removed {
            return coordinator.leave(std::future::ready(()));
        }
    }
}

/// Returns whether the member was removed for good. `hints` are the addresses that other members gave in the last round.
async fn investigate(coordinator: &Coordinator, cluster: &Cluster, hints: &mut BTreeSet<Endpoint>) -> bool {
    let (me, members, book) = (cluster.me(), cluster.members(), &coordinator.identity.book);
    let mut endpoints = std::mem::take(hints);
    endpoints.extend(members.list().iter().flat_map(|member| book.endpoints(member)));
    endpoints.extend(coordinator.seeds.all().cloned());
    // Anonymously first, because members refuse a clone.
    let anonymous = coordinator.credentials.with_identity(None);
    let answers = discovery::survey(endpoints, &anonymous).await;
    let mut successors = BTreeSet::new();
    let mut is_removed = false;
    let mut reached = Vec::new();
    for (endpoint, info) in others(&answers, coordinator).collect::<Vec<_>>() {
        hints.extend(info.endpoints.iter().map(|(_, endpoint)| endpoint.clone()));
        if info.me == me {
            // Asked again, because the survey may have waited seconds for another node.
            let twin = discovery::status(endpoint, &anonymous).await;
            let is_older = |twin: Status| {
                twin.member().is_some_and(|info| info.me == me)
                    && anonymous.started.elapsed().as_millis() < u128::from(twin.uptime_ms)
            };
            if twin.is_ok_and(is_older) {
                block_in_place(|| fencing::fence_clone(coordinator, &endpoint.to_string()));
            }
        } else if info.members.was_removed(me) {
            is_removed = true;
            successors.extend(info.members.list().iter().filter_map(Endpoint::of));
        } else {
            book.learn(info.me, vec![endpoint.clone()]);
            reached.push(endpoint.clone());
        }
    }
    if !is_removed {
        // Now the handshake tells them this node's address.
        discovery::survey(reached, &coordinator.credentials).await;
        return false;
    }
    let answers = discovery::survey(successors, &anonymous).await;
    if answers.values().any(|answer| discovery::is_own(answer, &anonymous)) {
        let reason = format!("the data directory is an old copy of member {me}, which this node has since replaced");
        block_in_place(|| replacement::retire(coordinator, &reason));
        return false;
    }
    true
}

/// The answers of other processes in this node's cluster.
fn others<'a>(
    answers: &'a Answers,
    coordinator: &'a Coordinator,
) -> impl Iterator<Item = (&'a Endpoint, &'a MemberInfo)> {
    answers.iter().filter_map(|(endpoint, answer)| {
        let status = answer.as_ref().ok().filter(|status| status.instance != coordinator.credentials.instance)?;
        let info = status.member().filter(|info| info.members.cluster == coordinator.identity.cluster)?;
        Some((endpoint, info))
    })
}
