//! The leader keeps the keys on `shard-copies` voters: it takes the steps that `placement::plan_replicas` decides.
//!
//! Until the cluster is upgraded, every member has the keys, and the leader only promotes learners.
//!
//! Deliberately not here: how a member gets or deletes its copy (`copy`), and why that is safe (`replication`).

use crate::blobs::Placer;
use crate::member::coordinator::Coordinator;
use crate::member::copies::Copies;
use crate::member::copy::{self, MembersError};
use crate::member::view::is_heard;
use config::{SettingId, Settings};
use net::repeats::RepeatFilter;
use net::tasks::run_blocking;
use node::cluster::{ELECTION, View};
use node::manifest::Features;
use parking_lot::Mutex;
use placement::{Action, Decision, Group, NodeId, NodeState, Obstacle, Policy, Reason, plan_replicas};
use replication::{Change, Member, MemberId, MemberStatus, Members, Role};
use service::Server;
use service::readiness::VOTERS_MAX;
use std::sync::Arc;
use std::time::Duration;

/// Pause between two decisions.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A learner that lacks at most this many entries has caught up.
const LAG_ENTRIES_MAX: u64 = 100;
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(5);

/// What the leader is doing about the replicas.
#[derive(Default)]
pub(crate) struct Replicas {
    last: Mutex<Option<Planned>>,
}

/// A result of the planner, and its input.
struct Planned {
    /// That of the topology.
    generation: u64,
    members: Members,
    voter_count: usize,
    decision: Option<Decision>,
}

/// The state of the replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaState {
    /// They are where they belong.
    Settled,
    /// The planner has not seen the last change of the members or of their states.
    Unplanned,
    Changing(Decision),
}

impl Replicas {
    /// The one of this process.
    pub(crate) fn of(server: &Server) -> &Arc<Replicas> {
        server.process.extension(Replicas::default)
    }
}

/// The configured number of voters.
pub(crate) fn shard_copies(settings: &Settings) -> usize {
    settings.number(const { SettingId::of("shard-copies") }) as usize
}

fn is_planned(coordinator: &Coordinator) -> bool {
    coordinator.node.features.is_enabled(Features::CATALOG)
}

/// The role of a node that joins now.
pub(crate) fn initial_role(coordinator: &Coordinator) -> Role {
    let has_enough = shard_copies(&coordinator.server.settings) <= coordinator.cluster().members().replicas().count();
    if is_planned(coordinator) && has_enough { Role::Storage } else { Role::Learner }
}

/// The state of the replicas, if this node leads.
pub(crate) fn state(coordinator: &Coordinator) -> ReplicaState {
    if !is_planned(coordinator) {
        return ReplicaState::Settled;
    }
    let (server, members) = (&coordinator.server, coordinator.cluster().members());
    let generation = Placer::of(server).generation();
    let is_current = |planned: &&Planned| {
        Some(planned.generation) == generation
            && planned.members == members
            && planned.voter_count == shard_copies(&server.settings)
    };
    match Replicas::of(server).last.lock().as_ref().filter(is_current) {
        None => ReplicaState::Unplanned,
        Some(planned) => planned.decision.map_or(ReplicaState::Settled, ReplicaState::Changing),
    }
}

/// Whether another member is about to take over the vote of a member that is leaving.
pub(crate) fn awaits_successor(coordinator: &Coordinator, member: NodeId) -> bool {
    match state(coordinator) {
        ReplicaState::Settled => false,
        ReplicaState::Unplanned => true,
        ReplicaState::Changing(Decision { action, reason, .. }) => {
            reason == Reason::Leaving(member)
                && matches!(action, Action::AddLearner(_) | Action::Promote(_) | Action::Wait(Obstacle::Copying(_)))
        }
    }
}

/// Runs until the server stops.
pub(crate) async fn maintain(coordinator: Arc<Coordinator>) {
    let (cluster, logged) = (coordinator.cluster(), RepeatFilter::default());
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if !cluster.serves() {
            continue;
        }
        // A node that joins meanwhile could take the same vacancy.
        let _joins = coordinator.join_lock.lock().await;
        let own = Arc::clone(&coordinator);
        let Some(view) = run_blocking(move || own.cluster().view()).await else { continue };
        let decision = if is_planned(&coordinator) { plan(&coordinator, &view) } else { promotion(&view) };
        if let Some(decision) = decision
            && let Err(error) = carry_out(&coordinator, decision).await
            && logged.is_new(&error.to_string())
        {
            tracing::warn!(%error, "cannot change the replicas; will retry");
        }
    }
}

/// The learners that may become voters.
pub(crate) fn caught_up(view: &View) -> impl Iterator<Item = MemberId> {
    let has_caught_up = |one: &&MemberStatus| {
        one.member.role == Role::Learner
            && view.last.index <= one.stored + LAG_ENTRIES_MAX
            && 0 < one.stored
            && !one.lacks_blob_files
            && one.silent_ns.is_some_and(|silent| silent < ELECTION.as_nanos() as u64)
    };
    view.members.iter().filter(has_caught_up).map(|one| one.member.id)
}

fn group(view: &View, bytes: u64) -> Group {
    let ids = |matches: &dyn Fn(&MemberStatus) -> bool| {
        view.members.iter().filter(|one| matches(one)).map(|one| one.member.id.0).collect()
    };
    Group {
        id: 0,
        voters: ids(&|one| one.member.role == Role::Voter),
        learners: ids(&|one| one.member.role == Role::Learner),
        caught_up: caught_up(view).map(|id| id.0).collect(),
        leader: view.leader.map(|leader| leader.0),
        bytes,
        is_pinned: true,
        home: Vec::new(),
    }
}

fn promotion(view: &View) -> Option<Decision> {
    let group = group(view, 0);
    let learner = group.caught_up.first().filter(|_| group.voters.len() < VOTERS_MAX)?;
    Some(Decision { group: group.id, action: Action::Promote(*learner), reason: Reason::TooFewVoters })
}

fn plan(coordinator: &Coordinator, view: &View) -> Option<Decision> {
    let (server, members) = (&coordinator.server, coordinator.cluster().members());
    let (generation, mut layout) = Placer::of(server).replica_layout()?;
    // The planner would take a member that the layout lacks for one that is down.
    if !layout.states.keys().eq(members.list().iter().map(|member| &member.id.0))
        || !view.members.iter().map(|one| &one.member).eq(members.list())
    {
        return None;
    }
    // A storage member that does not answer its heartbeats cannot become a learner.
    for member in members.list().iter().filter(|member| member.role == Role::Storage) {
        if layout.is_up(member.id.0) && !is_heard(coordinator.cluster(), member.id) {
            layout.states.insert(member.id.0, NodeState::Away);
        }
    }
    let bytes = coordinator.node.journal.segments().iter().map(|segment| segment.bytes).sum();
    let voter_count = shard_copies(&server.settings);
    // There is one group, so moving it would only shift the load.
    let decision = plan_replicas(&layout, &[group(view, bytes)], Policy { voter_count, balances: false }).pop();
    // It is normal for a small cluster to have fewer voters.
    let is_small = members.replicas().count() == members.list().len();
    let decision = decision.filter(|decision| !(is_small && decision.action == Action::Wait(Obstacle::NoNode)));
    *Replicas::of(server).last.lock() = Some(Planned { generation, members, voter_count, decision });
    decision
}

async fn carry_out(coordinator: &Coordinator, decision: Decision) -> Result<(), MembersError> {
    let (cluster, copies) = (coordinator.cluster(), Copies::of(&coordinator.server));
    let (member, roles): (_, &[Role]) = match decision.action {
        Action::Wait(_) => return Ok(()),
        // The request for its removal does that.
        Action::Remove(member) if decision.reason == Reason::Leaving(member) => return Ok(()),
        // A joining node answers nothing until it has its snapshot.
        Action::Remove(member) if copies.is_copying_to(MemberId(member)) => return Ok(()),
        Action::TransferLeadership(to) => {
            tracing::info!("{decision}");
            let transferred = cluster.transfer_leadership(Some(MemberId(to)), TRANSFER_TIME_MAX).await;
            return transferred.map_err(MembersError::NotTransferred);
        }
        Action::AddLearner(member) => (member, &[Role::Learner]),
        Action::Promote(member) => (member, &[Role::Voter]),
        Action::Remove(member) => (member, &[Role::Learner, Role::Storage]),
    };
    tracing::info!("{decision}");
    for &role in roles {
        let Some(known) = cluster.members().get(MemberId(member)).cloned() else { break };
        copy::change(coordinator, Change::Set(Member { role, ..known })).await?;
    }
    Ok(())
}
