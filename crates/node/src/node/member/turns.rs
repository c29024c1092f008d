//! Makes the replicas of a node write in common *turns*, so that they share messages and syncs (ADR 0057).
//!
//! ```text
//! clients of all shards ─► one group commit ─► each leader proposes ─► one write to each peer
//! entries of all shards ─► one sync of the shared log ─► each replica acknowledges ─► one write to each peer
//! ```
//! The replicas are stepped on the thread of the connections between nodes, which sends only when it has nothing else to do.
//!
//! Deliberately not here: shard 0, which has its own group commit and syncs.
//!
//! Invariant: a turn waits for no replica. It does only what is quick, and leaves the rest to that replica's tasks.

use super::Cluster;
use super::group_commit::{Decision, GroupCommit};
use crate::node::Node;
use crate::pool::{Duty, Next, Task};
use journal::Position;
use journal::shared::{LOG_BYTES, SharedLog};
use parking_lot::Mutex;
use replication::Event;
use std::sync::{Arc, Weak};
use tokio::runtime::Handle;

/// While so many clients wait for this node, a sync waits this long for the turns of the other nodes.
const BUSY_CLIENTS_MIN: usize = 6;
const GATHER_NS: u64 = 500_000;

/// What the replicas of the shards other than 0 share.
pub struct Turns {
    runtime: Handle,
    proposals: Mutex<Proposals>,
    /// Proposes at the deadline of the group commit.
    timer: Task,
    log: SharedLog,
    unsynced: Mutex<Replicas>,
    syncer: Task,
}

/// Replicas that have work in the next turn.
#[derive(Default)]
struct Replicas(Vec<Weak<Node>>);

#[derive(Default)]
struct Proposals {
    /// Its positions are the numbers of turns.
    group: GroupCommit,
    replicas: Replicas,
    last_turn: u64,
    /// The clients of the next turn, those of the last one that still wait, and all that got replies since a turn ended.
    joined_count: usize,
    waiting_count: usize,
    released_count: usize,
}

/// One replica's access to the turns.
pub(super) struct Participant {
    turns: Arc<Turns>,
    node: Weak<Node>,
}

/// A client that waits for the commit of a turn, until this is dropped.
pub(super) struct Waiter<'t> {
    turns: &'t Turns,
    turn: u64,
}

fn cluster_of(node: &Node) -> &Cluster {
    node.cluster.as_ref().expect("a replica is a member")
}

impl Replicas {
    /// Returns whether it is the first.
    fn add(&mut self, node: &Weak<Node>) -> bool {
        let is_first = self.0.is_empty();
        if self.0.iter().all(|other| !other.ptr_eq(node)) {
            self.0.push(Weak::clone(node));
        }
        is_first
    }

    fn take(&mut self) -> Vec<Arc<Node>> {
        self.0.drain(..).filter_map(|node| node.upgrade()).collect()
    }
}

impl Proposals {
    fn is_busy(&self) -> bool {
        BUSY_CLIENTS_MIN <= self.joined_count + self.waiting_count
    }

    fn begin_turn(&mut self, now_ns: u64) -> Vec<Arc<Node>> {
        self.last_turn += 1;
        self.waiting_count = std::mem::take(&mut self.joined_count);
        self.group.propose(Position::from_raw(self.last_turn), Position::ZERO, now_ns);
        self.end_turn_if_done();
        self.replicas.take()
    }

    fn end_turn_if_done(&mut self) {
        if self.waiting_count == 0 {
            let count = std::mem::take(&mut self.released_count);
            self.group.commit(Position::from_raw(self.last_turn), count, env::monotonic_ns());
        }
    }
}

impl Turns {
    /// Starts the turns of the process whose shard 0 is `main`. `runtime` has one thread, which sends and receives the frames.
    pub fn start(main: &Node, runtime: Handle) -> Arc<Turns> {
        let turns = Arc::new(Turns {
            runtime,
            proposals: Mutex::new(Proposals { group: GroupCommit::for_turns(), ..Proposals::default() }),
            timer: main.shared_pools.task(Duty::Proposer),
            log: SharedLog::new(Arc::clone(&main.disk), LOG_BYTES),
            unsynced: Mutex::default(),
            syncer: main.shared_pools.task(Duty::SharedLog),
        });
        let start = |task: &Task, turn: fn(&Turns) -> Next| {
            let turns = Arc::downgrade(&turns);
            task.start(move || turns.upgrade().map_or(Next::Never, |turns| turn(&turns)));
        };
        start(&turns.timer, Turns::propose_if_due);
        start(&turns.syncer, Turns::sync);
        turns
    }

    /// Lets a replica take part. Call it before [`Node::start_cluster`].
    pub fn add(self: &Arc<Self>, node: &Arc<Node>) {
        cluster_of(node).turns.get_or_init(|| Participant { turns: Arc::clone(self), node: Arc::downgrade(node) });
    }

    fn step_each(&self, nodes: Vec<Arc<Node>>, step: fn(&Node)) {
        match &nodes[..] {
            [] => {}
            [only] => step(only),
            _ => drop(self.runtime.spawn(async move {
                for node in nodes {
                    step(&node);
                }
            })),
        }
    }

    fn propose_if_due(&self) -> Next {
        let (mut proposals, now_ns) = (self.proposals.lock(), env::monotonic_ns());
        let Some(deadline_ns) = proposals.group.deadline_ns() else { return Next::WhenWoken };
        if now_ns < deadline_ns {
            return Next::At(deadline_ns);
        }
        let nodes = proposals.begin_turn(now_ns);
        drop(proposals);
        self.step_each(nodes, |node| cluster_of(node).propose());
        Next::WhenWoken
    }

    fn sync(&self) -> Next {
        let nodes = self.unsynced.lock().take();
        let ends: Vec<Position> = nodes.iter().map(|node| cluster_of(node).sync_end()).collect();
        self.log.commit(nodes.iter().map(|node| &*node.journal));
        for (node, _) in nodes.iter().zip(ends).filter(|(node, end)| node.journal.acknowledged() < *end) {
            cluster_of(node).syncer.wake();
        }
        self.step_each(nodes, |node| cluster_of(node).notify(Event::Synced { end: node.journal.acknowledged() }));
        Next::WhenWoken
    }
}

impl Participant {
    pub(super) fn log(&self) -> &SharedLog {
        &self.turns.log
    }

    /// Has the next turn propose this replica's writes. The caller must not have locked a partition.
    pub(super) fn join(&self) -> Waiter<'_> {
        let (turns, now_ns) = (&*self.turns, env::monotonic_ns());
        let mut proposals = turns.proposals.lock();
        let turn = proposals.last_turn + 1;
        proposals.joined_count += 1;
        proposals.replicas.add(&self.node);
        match proposals.group.join(Position::from_raw(turn), now_ns) {
            Decision::Propose => {
                let nodes = proposals.begin_turn(now_ns);
                drop(proposals);
                turns.step_each(nodes, |node| cluster_of(node).propose());
            }
            Decision::StartTimer => turns.timer.wake_at(proposals.group.deadline_ns().unwrap_or(now_ns)),
            Decision::Wait => {}
        }
        Waiter { turns, turn }
    }

    /// Has the next turn sync this replica's entries.
    pub(super) fn request_sync(&self) {
        if !self.turns.unsynced.lock().add(&self.node) {
            return;
        }
        if self.turns.proposals.lock().is_busy() {
            return self.turns.syncer.wake_at(env::monotonic_ns() + GATHER_NS);
        }
        let syncer = self.turns.syncer.clone();
        self.turns.runtime.spawn(async move {
            // The frames that have arrived with this one may have entries, too.
            tokio::task::yield_now().await;
            syncer.wake();
        });
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut proposals = self.turns.proposals.lock();
        proposals.released_count += 1;
        if proposals.last_turn < self.turn {
            proposals.joined_count -= 1;
        } else if proposals.last_turn == self.turn {
            proposals.waiting_count -= 1;
            proposals.end_turn_if_done();
        }
    }
}

impl Node {
    /// Makes the directory independent of the shared log. Call it after the journal is closed.
    pub(crate) fn leave_shared_log(&self) {
        if let Some(participant) = self.cluster.as_ref().and_then(|cluster| cluster.turns.get()) {
            participant.log().detach(&self.journal);
        }
    }
}
