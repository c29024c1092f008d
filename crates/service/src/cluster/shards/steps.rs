//! Steps: what the controller asks the leader of a shard to do. Each may arrive late or twice.
//!
//! ```text
//! step     shard kind (number)*3 members       varints; `members` only for changes of them
//! answer   result text
//! ```

use super::super::coordinator::Coordinator;
use super::super::copy::change_members;
use super::link::Kind;
use super::map::PendingShard;
use super::reports::{Membership, put_numbers};
use super::{Shards, member_on, node_of, split};
use crate::Server;
use crate::blob_io::upload::run_blocking;
use base::{Reader, Truncated};
use keyspace::Share;
use placement::Action;
use replication::{Change, Member, Role};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

const TRANSFER_TIME_MAX: Duration = Duration::from_secs(5);
/// Longest wait for an answer.
const STEP_TIME_MAX: Duration = Duration::from_secs(8);

/// A request for the leader of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Changes the members or the leader, if the members are still these.
    Change(Action, Membership),
    /// Begins a split, or asks for its outcome. If it is not `is_wanted`, or cannot begin, it is canceled.
    Split { child: u32, pending: PendingShard, is_wanted: bool },
    /// Lets the child of a split that is done serve its share.
    Activate(Share),
}

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Done,
    /// It is still running, or has failed for this reason and may be repeated.
    Open(String),
    /// The split will never be done, for this reason.
    Canceled(String),
}

impl Step {
    /// The numbers of the kinds are sent between nodes: never reuse one.
    fn encode(&self, shard: u32) -> Vec<u8> {
        let (kind, numbers) = match self {
            Step::Change(Action::AddLearner(node), _) => (1, [*node, 0, 0]),
            Step::Change(Action::Promote(node), _) => (2, [*node, 0, 0]),
            Step::Change(Action::Remove(node), _) => (3, [*node, 0, 0]),
            Step::Change(Action::TransferLeadership(node), _) => (4, [*node, 0, 0]),
            Step::Change(Action::Wait(_), _) => unreachable!("waiting is no step"),
            Step::Split { child, pending, is_wanted } => {
                (if *is_wanted { 5 } else { 6 }, [(*child).into(), pending.share.bits(), pending.term])
            }
            Step::Activate(share) => (7, [share.bits(), 0, 0]),
        };
        let mut out = Vec::new();
        put_numbers(&mut out, [shard.into(), kind]);
        put_numbers(&mut out, numbers);
        if let Step::Change(_, members) = self {
            members.put(&mut out);
        }
        out
    }

    fn decode(reader: &mut Reader<'_>) -> Result<(u32, Step), Truncated> {
        let (shard, kind) = (reader.varint()? as u32, reader.varint()?);
        let (first, second, term) = (reader.varint()?, reader.varint()?, reader.varint()?);
        let step = match kind {
            1 => Step::Change(Action::AddLearner(first), Membership::read(reader)?),
            2 => Step::Change(Action::Promote(first), Membership::read(reader)?),
            3 => Step::Change(Action::Remove(first), Membership::read(reader)?),
            4 => Step::Change(Action::TransferLeadership(first), Membership::read(reader)?),
            5 | 6 => {
                let pending = PendingShard { share: Share::from_bits(second), parent: shard, term };
                Step::Split { child: first as u32, pending, is_wanted: kind == 5 }
            }
            7 => Step::Activate(Share::from_bits(first)),
            _ => return Err(Truncated),
        };
        Ok((shard, step))
    }
}

impl Shards {
    /// Has the leader of a shard take a step.
    pub(super) async fn take_step(&self, shard: u32, step: &Step) -> Progress {
        let Some(leader) = self.leader_of(shard) else { return Progress::Open(format!("shard {shard} has no leader")) };
        let answer = timeout(STEP_TIME_MAX, self.ask(leader, Kind::Step, step.encode(shard))).await;
        let text = |text| String::from_utf8_lossy(text).into_owned();
        match answer.ok().and_then(Result::ok).as_deref() {
            Some([1]) => Progress::Done,
            Some([2, reason @ ..]) => Progress::Open(text(reason)),
            Some([3, reason @ ..]) => Progress::Canceled(text(reason)),
            _ => Progress::Open(format!("node {leader} does not answer")),
        }
    }
}

/// Takes a step that the controller has asked for.
pub(super) async fn answer(coordinator: &Arc<Coordinator>, body: &[u8]) -> Result<Vec<u8>, Truncated> {
    let (shard, step) = Step::decode(&mut Reader::new(body))?;
    let server = coordinator.server.shards().server_of(shard).filter(|server| !server.must_forward());
    let done = |result: Result<(), String>| result.map_or_else(Progress::Open, |()| Progress::Done);
    let progress = match (server, step) {
        (None, _) => Progress::Open(format!("shard {shard} is changing its leader")),
        (Some(server), Step::Change(action, members)) => done(change(&server, action, &members).await),
        (Some(server), Step::Split { child, pending, is_wanted }) => {
            split::ask(coordinator, server, child, pending, is_wanted).await
        }
        (Some(server), Step::Activate(share)) => done(activate(&server, share).await),
    };
    Ok(match progress {
        Progress::Done => vec![1],
        Progress::Open(reason) => [&[2], reason.as_bytes()].concat(),
        Progress::Canceled(reason) => [&[3], reason.as_bytes()].concat(),
    })
}

/// Lets a child serve its share. Returns when that is committed.
pub(super) async fn activate(server: &Arc<Server>, share: Share) -> Result<(), String> {
    let (own, epoch, is_first) = (Arc::clone(server), server.node.leader_epoch(), server.node.is_being_filled());
    let end = run_blocking(move || node::split::activate(&*own.node, share, || _ = own.read_libraries())).await;
    let end = end.map_err(|error| error.to_string())?;
    if is_first {
        server.notify_leader();
    }
    server.node.settle(epoch, end).await.map(drop).map_err(|error| error.to_string())
}

async fn change(server: &Server, action: Action, expected: &Membership) -> Result<(), String> {
    let (node, cluster) = (&server.node, server.node.cluster.as_ref().ok_or("this node does not belong to a cluster")?);
    let members = cluster.members();
    if Membership::of(&members) != *expected {
        return Ok(()); // The controller plans again when it has the next report.
    }
    let on = |wanted| members.list().iter().find(|member| node_of(member.id) == wanted).cloned();
    let changed = match action {
        Action::AddLearner(target) if on(target).is_none() => {
            let address = format!("node {target}, shard {}", server.shard());
            let learner = Member { id: member_on(target, members.next_id()), role: Role::Learner, address };
            change_members(node, Change::Set(learner)).await
        }
        Action::AddLearner(_) | Action::Wait(_) => Ok(()),
        Action::Promote(target) => {
            let learner = on(target).ok_or("the node has no replica")?;
            change_members(node, Change::Set(Member { role: Role::Voter, ..learner })).await
        }
        Action::Remove(target) => {
            let member = on(target).ok_or("the node has no replica")?;
            // Once the second change is committed, a majority has stored that the first one is. So no election needs the
            // replica's vote after it is deleted.
            change_members(node, Change::Set(Member { role: Role::Learner, ..member.clone() })).await?;
            change_members(node, Change::Remove(member.id)).await
        }
        Action::TransferLeadership(target) => {
            let to = on(target).ok_or("the node has no replica")?.id;
            let transferred = cluster.hand_over(Some(to), TRANSFER_TIME_MAX).await;
            transferred.map_err(|refused| refused.map(|refused| refused.to_string()).unwrap_or_default())
        }
    };
    server.shards().wake.notify_one();
    changed
}
