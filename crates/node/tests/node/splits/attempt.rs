//! A model of `cluster::shards::split` and of `steps::activate`: the tasks of a leader that call `node::split`.
//!
//! Each `Phase` is a point at which the real task waits, so that anything else can happen in between.

use super::Plant;
use super::cluster::node::Node;
use super::control::Message;
use super::host::Host;
use super::world::{Ticket, VOTER_COUNT, World, group_id, member, node_at};
use journal::Position;
use keyspace::shard::share::SPLIT_ROW;
use keyspace::{Begin, CATALOG_PARTITION, Share, Tx};
use node::cluster::LeaderEpoch;
use node::split::{Split, SplitHost, activate, conclude};
use replication::{MemberId, Members, Role};
use sharding::steps::{Progress, Step};
use sharding::{PendingShard, member_on};
use std::io;
use std::sync::Arc;

/// Longest hold, and longest wait outside it.
const HOLD_STEPS_MAX: u64 = 20;
const WAIT_STEPS_MAX: u64 = 200;

/// A split that a process has begun.
pub struct Attempt {
    child: u32,
    /// `None` once it has ended.
    task: Option<Task>,
}

struct Task {
    child: u32,
    pending: PendingShard,
    split: Split<Host>,
    parent: Arc<Host>,
    /// The child's first replica, and its epoch once it leads.
    replica: Option<(Host, LeaderEpoch)>,
    phase: Phase,
    /// The step at which the phase began.
    since: u64,
    next_hold: u64,
}

#[derive(Clone, Copy)]
enum Phase {
    /// Waits for a checkpoint that begins here or later.
    Checkpoint(Position),
    Elect,
    Copy,
    Commit(Ticket),
    Hold,
    CopyRest,
    CommitRest(Ticket),
    Decide,
    CommitDecision(Ticket),
    Activate,
}

/// A request of the controller whose answer waits for a commit.
pub struct Request {
    message: Message,
    ticket: Ticket,
    is_done: bool,
}

fn outcome_of(is_done: bool) -> Progress {
    if is_done { Progress::Done } else { Progress::Canceled(String::new()) }
}

fn voter_count(node: &Node) -> usize {
    node.driver.members().list().iter().filter(|member| member.role == Role::Voter).count()
}

fn activate_with(plant: Plant, child: &Host, share: Share) -> io::Result<Position> {
    let keyspace = child.keyspace();
    if plant == Plant::NoRaiseAtActivation
        && keyspace.share() == Share::NONE
        && !keyspace.lock(CATALOG_PARTITION).is_closed
    {
        let (moment, ids, mut spare) = (child.moment(), keyspace.ids().collect::<Vec<_>>(), Vec::new());
        let begin = Begin { db: share.db(), now: moment.now, clock: moment.clock, no_touch: true };
        let mut tx = Tx::begin(keyspace, child.journal(), &ids, begin, &mut spare);
        tx.store_share(share);
        return Ok(tx.commit(&mut Vec::new()).revealed);
    }
    activate(child, share, || {})
}

impl Task {
    /// Copies the new batches. Returns whether those were all.
    fn copy(&mut self) -> io::Result<bool> {
        let (child, epoch) = self.replica.as_ref().expect("the child exists");
        self.split.copy_batches(child, *epoch)
    }
}

impl World {
    /// Takes the steps that have arrived, and answers those whose outcome is committed.
    pub fn answer_requests(&mut self, place: usize) {
        for message in self.control.receive(self.now, place) {
            let shard = message.shard;
            let Some(host) = self.replica(place, shard).filter(|node| node.serves()).map(|node| Host::of(node)) else {
                continue;
            };
            let outcome = match message.step {
                Step::Change(action, ref expected) => {
                    self.begin_change(place, message.clone(), action, expected);
                    None
                }
                Step::Split { child, pending, is_wanted } => self.ask(place, &host, child, pending, is_wanted),
                Step::Activate(share) => {
                    if host.keyspace().share() != share {
                        self.count("activations by the controller");
                    }
                    activate_with(self.plant, &host, share).ok().map(|end| (true, end))
                }
            };
            match outcome {
                Some((false, _)) if self.plant == Plant::UncommittedCancel => self.answer(message, outcome_of(false)),
                Some((is_done, end)) => {
                    let ticket = self.settle(place, shard, end);
                    self.machines[place].requests.push(Request { message, ticket, is_done });
                }
                None => {}
            }
        }
        for request in std::mem::take(&mut self.machines[place].requests) {
            if self.has_passed(request.ticket) {
                self.answer(request.message, outcome_of(request.is_done));
            } else if self.now < request.message.due + WAIT_STEPS_MAX {
                self.machines[place].requests.push(request);
            }
        }
    }

    /// Begins a split if it is new. Unless it runs and is wanted, returns whether it is done, and the position to commit.
    fn ask(
        &mut self,
        place: usize,
        host: &Host,
        child: u32,
        pending: PendingShard,
        is_wanted: bool,
    ) -> Option<(bool, Position)> {
        let last = self.machines[place].attempts.get(&pending.parent).map(|last| (last.child, last.task.is_some()));
        if last.is_some_and(|(last, runs)| runs && last < child) {
            return None;
        }
        if is_wanted && host.journal().term() == pending.term && last.is_none_or(|(last, _)| last < child) {
            let task = self.begin(place, child, pending);
            self.machines[place].attempts.insert(pending.parent, Attempt { child, task });
            return None;
        }
        if is_wanted && last == Some((child, true)) {
            return None;
        }
        if self.plant == Plant::UnstoredCancel {
            let is_done = host.keyspace().lock(CATALOG_PARTITION).integer_row(SPLIT_ROW) == Some(child.into());
            return Some((is_done, host.journal().effects_end()));
        }
        conclude(host, child).ok()
    }

    fn begin(&mut self, place: usize, child: u32, pending: PendingShard) -> Option<Task> {
        let mut parent = Host::of(self.replica(place, pending.parent)?);
        if self.plant == Plant::LaterParentTerm {
            parent.freeze_epoch();
        }
        let (phase, parent) = (Phase::Checkpoint(parent.journal().content_end()), Arc::new(parent));
        let split = Split::begin(Arc::clone(&parent), pending.share).ok()?;
        Some(Task { child, pending, split, parent, replica: None, phase, since: self.now, next_hold: 0 })
    }

    /// Lets each split of a machine take some steps.
    pub fn advance_splits(&mut self, place: usize) {
        let mut attempts = std::mem::take(&mut self.machines[place].attempts);
        for attempt in attempts.values_mut() {
            while let Some(task) = &mut attempt.task
                && self.machines[place].stalled_until <= self.now
                && self.dice.chance(700)
            {
                let Some(next) = self.advance(place, task) else {
                    attempt.task = None;
                    break;
                };
                if std::mem::discriminant(&next) == std::mem::discriminant(&task.phase) {
                    break;
                }
                (task.phase, task.since) = (next, self.now);
                match next {
                    Phase::CopyRest => self.aim_isolation(place, task.child),
                    Phase::Decide => self.aim_wakeup(),
                    _ => {}
                }
                let per_mille = match next {
                    Phase::Copy | Phase::Commit(_) => 10,
                    _ => 70,
                };
                self.aim_fault(place, [task.pending.parent, task.child], per_mille);
            }
        }
        self.machines[place].attempts = attempts;
    }

    /// Returns the next phase, or `None` if the task ends.
    fn advance(&mut self, place: usize, task: &mut Task) -> Option<Phase> {
        let (plant, waited, PendingShard { parent, share, .. }) = (self.plant, self.now - task.since, task.pending);
        let wait = (waited < WAIT_STEPS_MAX).then_some(task.phase);
        if plant == Plant::LaterChildTerm && self.child_of(place, task).is_some_and(|child| !child.serves()) {
            return match task.phase {
                Phase::Commit(_) | Phase::CommitRest(_) | Phase::CopyRest => {
                    task.split.release();
                    Some(Phase::Copy)
                }
                _ => wait,
            };
        }
        match task.phase {
            Phase::Checkpoint(start) => {
                let (seed, is_taken) = (self.dice.roll(), self.machines[place].replicas.contains_key(&task.child));
                let node = self.parent_of(place, task).filter(|_| !is_taken)?;
                if node.checkpoint_start < start {
                    node.checkpoint_some();
                    return wait;
                }
                task.split.begin_copying();
                let members = Members::new(
                    group_id(task.child),
                    0,
                    vec![member(member_on(node_at(place), MemberId(0)), Role::Voter)],
                );
                let child = node.fork(task.split.selection(), &members, seed);
                task.replica = Some((Host::of(&child), LeaderEpoch::default()));
                self.machines[place].replicas.insert(task.child, child);
                Some(Phase::Elect)
            }
            Phase::Elect => {
                let (host, epoch) = task.replica.as_mut()?;
                let node = self.replica(place, task.child).filter(|node| host.is(node))?;
                if !node.serves() {
                    return wait;
                }
                match plant {
                    Plant::RaiseInChild => node.raise_versions(node.journal.term(), 1 << 24),
                    Plant::LaterChildTerm => host.freeze_epoch(),
                    _ => {}
                }
                *epoch = host.leader_epoch();
                Some(Phase::Copy)
            }
            Phase::Copy | Phase::CopyRest => {
                self.child_of(place, task)?;
                let is_all = task.copy().ok()?;
                let end = self.child_of(place, task)?.journal.effects_end();
                match task.phase {
                    _ if !is_all => Some(task.phase),
                    Phase::Copy => Some(Phase::Commit(self.settle(place, task.child, end))),
                    _ if plant == Plant::DecideEarly => Some(Phase::Decide),
                    _ => Some(Phase::CommitRest(self.settle(place, task.child, end))),
                }
            }
            Phase::Commit(ticket) if self.has_passed(ticket) => {
                let wanted = self.replica(place, parent).map_or(1, |node| voter_count(node)).min(VOTER_COUNT);
                let is_replicated = wanted <= voter_count(self.child_of(place, task)?);
                let is_ready = is_replicated || plant == Plant::DecideUnreplicated;
                Some(if is_ready && task.next_hold <= self.now { Phase::Hold } else { Phase::Copy })
            }
            Phase::Hold => task.split.hold().ok().map(|()| Phase::CopyRest),
            Phase::CommitRest(ticket) if self.has_passed(ticket) => {
                if plant == Plant::ServeBeforeDecision {
                    activate_with(plant, &task.replica.as_ref()?.0, share).ok()?;
                }
                Some(Phase::Decide)
            }
            Phase::CommitRest(_) if HOLD_STEPS_MAX < waited => {
                task.split.release();
                task.next_hold = self.now + 2 * HOLD_STEPS_MAX;
                self.count("released holds");
                Some(Phase::Copy)
            }
            Phase::Commit(_) | Phase::CommitRest(_) => self.child_of(place, task).and(wait),
            Phase::Decide => {
                let end = task.split.decide(task.child).inspect_err(|_| self.count("refused decisions")).ok()?;
                let ticket = self.settle(place, parent, end);
                Some(if plant == Plant::ServeBeforeCommit { Phase::Activate } else { Phase::CommitDecision(ticket) })
            }
            Phase::CommitDecision(ticket) if self.has_passed(ticket) => Some(Phase::Activate),
            Phase::CommitDecision(_) => self.parent_of(place, task).and(wait),
            Phase::Activate => {
                // If this fails, the controller has the next leader do it.
                drop(activate_with(plant, &task.replica.as_ref()?.0, share));
                self.aim_fault(place, [parent, task.child], 100);
                None
            }
        }
    }

    /// The parent's replica, if it is still in the epoch of the split.
    fn parent_of(&mut self, place: usize, task: &Task) -> Option<&mut Node> {
        let is_current = task.parent.leader_epoch() == task.split.epoch();
        self.replica(place, task.pending.parent).filter(|node| is_current && task.parent.is(node))
    }

    /// The child's first replica, if it is still in its first epoch.
    fn child_of(&mut self, place: usize, task: &Task) -> Option<&mut Node> {
        let (host, epoch) = task.replica.as_ref()?;
        self.replica(place, task.child).filter(|node| host.leader_epoch() == *epoch && host.is(node))
    }
}
