//! Sends the steps of the controller to the leader of a shard, and carries them out there.
//!
//! Deliberately not here: their contents and their format ([`sharding::steps`]).

use super::{ShardManager, split};
use crate::member::coordinator::Coordinator;
use crate::member::copy::{MembersError, change_members};
use base::{Reader, Truncated};
use keyspace::Share;
use net::rpc::Kind;
use net::tasks::run_blocking;
use node::gate::GateError;
use placement::{Action, NodeId};
use service::Server;
use sharding::node_of;
use sharding::reports::Membership;
use sharding::steps::{Operation, Progress, Step, operations};
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

const TRANSFER_TIME_MAX: Duration = Duration::from_secs(5);
/// Longest wait for an answer.
const STEP_TIME_MAX: Duration = Duration::from_secs(8);

/// Why a step is still open. `Display` is sent to the controller.
#[derive(Debug)]
pub(super) enum StepError {
    /// The action does not fit the members, for the reason that [`operations`] gives.
    Impossible(&'static str),
    /// The node has stopped, or still catches up.
    CannotLead(NodeId),
    Members(MembersError),
    /// A child cannot write its share.
    Activation(io::Error),
    /// It has written its share, but that may not be committed.
    Uncommitted(GateError),
}

impl fmt::Display for StepError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StepError::Impossible(error) => error.fmt(f),
            StepError::CannotLead(node) => write!(f, "node {node} cannot lead now"),
            StepError::Members(error) => error.fmt(f),
            StepError::Activation(error) => error.fmt(f),
            StepError::Uncommitted(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for StepError {}

impl ShardManager {
    /// Has the leader of a shard take a step.
    pub(super) async fn take_step(&self, shard: u32, step: &Step) -> Progress {
        let Some(leader) = self.leader_of(shard) else { return Progress::Open(format!("shard {shard} has no leader")) };
        let answer = timeout(STEP_TIME_MAX, self.ask(leader, Kind::Step, step.encode(shard))).await;
        let progress = answer.ok().and_then(Result::ok).and_then(|answer| Progress::decode(&answer));
        progress.unwrap_or_else(|| Progress::Open(format!("node {leader} does not answer")))
    }
}

/// Takes a step that the controller has asked for.
pub(crate) async fn answer(coordinator: &Arc<Coordinator>, body: &[u8]) -> Result<Vec<u8>, Truncated> {
    let (shard, step) = Step::decode(&mut Reader::new(body))?;
    let server = coordinator.server.shards().server_of(shard).filter(|server| !server.must_forward());
    let done = |result: Result<(), StepError>| {
        result.map_or_else(|error| Progress::Open(error.to_string()), |()| Progress::Done)
    };
    let progress = match (server, step) {
        (None, _) => Progress::Open(format!("shard {shard} is changing its leader")),
        (Some(server), Step::Change(action, members)) => done(change(&server, action, &members).await),
        (Some(server), Step::Split { child, pending, is_wanted }) => {
            split::ask(coordinator, server, child, pending, is_wanted).await
        }
        (Some(server), Step::Activate(share)) => done(activate(&server, share).await),
    };
    Ok(progress.encode())
}

/// Lets a child serve its share. Returns when that is committed.
pub(super) async fn activate(server: &Arc<Server>, share: Share) -> Result<(), StepError> {
    let (own, epoch, is_first) = (Arc::clone(server), server.node.leader_epoch(), server.node.is_being_filled());
    if is_first {
        ShardManager::of(server).activated.lock().insert(server.shard());
    }
    let end = run_blocking(move || node::split::activate(&*own.node, share, || _ = own.read_libraries())).await;
    let end = end.map_err(StepError::Activation)?;
    if is_first {
        server.notify_leader();
    }
    server.node.settle(epoch, end).await.map(drop).map_err(StepError::Uncommitted)
}

async fn change(server: &Server, action: Action, expected: &Membership) -> Result<(), StepError> {
    let node = &server.node;
    let cluster = node.cluster.as_ref().ok_or(StepError::Members(MembersError::NoCluster))?;
    let can_lead = |to| {
        ShardManager::of(server).successors(cluster).iter().any(|voter| voter.member.id == to && !voter.is_catching_up)
    };
    for operation in operations(server.shard(), &cluster.members(), action, expected).map_err(StepError::Impossible)? {
        if matches!(operation, Operation::Transfer(_)) {
            ShardManager::of(server).prepare_transfer(server.shard()).await;
        }
        let done = match operation {
            Operation::Change(change) => change_members(node, change).await.map_err(StepError::Members),
            // Writes wait during a transfer, and one to a node that has just stopped or still catches up would only time out.
            Operation::Transfer(to) if !can_lead(to) => Err(StepError::CannotLead(node_of(to))),
            Operation::Transfer(to) => {
                let transferred = cluster.transfer_leadership(Some(to), TRANSFER_TIME_MAX).await;
                transferred.map_err(|refused| StepError::Members(MembersError::NotTransferred(refused)))
            }
        };
        server.shards().wake.notify_one();
        done?;
    }
    Ok(())
}
