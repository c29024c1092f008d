//! A member of a cluster: the tasks around [`replication::Driver`], and their interface to the rest of the node.
//!
//! ```text
//! peers' frames ──► driver ──► applier   loads the live state and applies committed entries
//! clients' writes ─►   │  └───► syncer    syncs the journal before entries are acknowledged
//! housekeeper ◄────────┘                  installs checkpoints when the driver allows it
//! ```
//! A single node has none of this: [`Node::cluster`](crate::Node::cluster) is `None`.
//!
//! | file | contents |
//! |---|---|
//! | `gate` | holds replies back until the writes that they reveal are committed |
//! | `group_commit` | decides when waiting writes are proposed |
//! | `driver` | passes events to the driver; the driver task |
//! | `actions` | performs the driver's actions |
//! | `syncer` | the syncer task |
//! | `turns` | the replicas of a node propose and sync together |
//! | `last_term` | which writes of a former leader were committed |
//! | `uncommitted_tail` | the writes of a former leader that may never be committed |
//! | `stall` | a member that cannot apply an entry because of damage |
//! | `unsendable` | a leader gives way if damage keeps it from sending its entries |
//! | `disk_full` | a leader with a full disk transfers leadership |
//! | `follower_room` | a leader admits only what its full followers can store |
//! | `vote_file` | stores the vote, even while no file can be created |
//! | `stored_sizes` | the size of the data as it was loaded |
//! | `status` | publishes the state of the members, and counts the replicas of a write |
//!
//! # Invariants
//! - Commands run only while the partitions are open, and those are open only while this node serves as the leader.
//! - The live state is never loaded during a checkpoint cycle or a merge (`maintenance`).
//!
//! Deliberately not here: the applier and snapshots (`cluster`), and sockets. Frames are sent through [`ClusterHooks`].

pub(crate) mod actions;
mod disk_full;
pub(crate) mod driver;
mod follower_room;
mod gate;
mod group_commit;
mod last_term;
mod stall;
mod status;
pub mod stored_sizes;
pub(crate) mod syncer;
mod turns;
mod uncommitted_tail;
mod unsendable;
pub(crate) mod vote_file;

use crate::directory::open::{OpenError, OpenedMember, corrupt_log};
use crate::node::Node;
use crate::node::member::gate::Gate;
use crate::pool::{Duty, Pools, Task};
use bytes::Bytes;
use driver::{Active, Input, Message};
use journal::Position;
use keyspace::Keyspace;
use parking_lot::{Condvar, Mutex, MutexGuard};
use replication::{
    Change, Driver, Entry, Event, Frame, Lease, LogEnd, LogFault, MemberId, MemberStatus, Members, Refused, Settings,
};
use stall::Stall;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;
use tokio::sync::watch;
use uncommitted_tail::UncommittedTail;
use unsendable::Unsendable;
use vote_file::VoteFile;

pub use gate::{LeaderEpoch, LeadershipLost};
pub use stall::DAMAGED_PATH;
pub use turns::Turns;

/// The default election timeout. Leaders of all releases compute their leases from it, so it must never change.
pub const ELECTION: Duration = Duration::from_secs(1);

/// The callbacks from a member to the process around it. They are called on the node's own threads, except `send`,
/// which may be called on any thread. They must not block for long.
pub trait ClusterHooks: Send + Sync {
    /// Sends a frame to another member. It may be lost.
    fn send(&self, frame: Frame);
    /// The configuration has changed.
    fn members_changed(&self, members: &Members);
    /// The member `to` needs entries that were compacted away, and so needs a snapshot.
    fn offer_snapshot(&self, to: MemberId);
    /// This node has become the leader. Commands run as soon as this returns.
    fn begin_serving(&self);
    /// Whether a script has held partition locks for a while. No leadership transfer begins then: the driver would have
    /// to wait for the script, and would send no heartbeats meanwhile.
    fn has_long_script(&self) -> bool;
    /// This node is no longer the leader. Until this is called with `false`, scripts must abort, even if they have
    /// written. Their writes are in no log entry, and the live state is reloaded.
    fn end_scripts(&self, must_end: bool);
    /// This node is no longer the leader. Disconnect blocked clients, because what they wait for now happens on the new
    /// leader.
    fn end_serving(&self);
    /// A configuration change has removed this node.
    fn removed(&self);
    /// This member's log cannot be trusted, and it no longer takes part. It must not start under its ID again.
    fn retired(&self, fault: LogFault);
    /// This member has become a storage member, and no longer takes part. It must be reopened with these members and no keys.
    fn delete_log(&self, members: Members);
    /// Has another member answer a request with [`Node::answer_replica`]. Unlike the others, this blocks until it has.
    ///
    /// # Errors
    /// `Unsupported`: its release does not know such requests. Any other: it has not answered.
    fn ask(&self, _member: MemberId, _request: Vec<u8>) -> std::io::Result<Vec<u8>> {
        Err(std::io::ErrorKind::NotConnected.into())
    }
}

/// The state of the cluster, as this node knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// The leader.
    pub leader: Option<MemberId>,
    /// All members, ordered by ID.
    pub members: Vec<MemberStatus>,
    /// The end of this node's log.
    pub last: LogEnd,
    /// The last entry that is certainly in this node's live state; 0 while that is being loaded.
    pub applied: u64,
}

/// This node's membership in a cluster: its replication tasks and the state that they share.
pub struct Cluster {
    pub(crate) me: MemberId,
    pub(crate) has_log: AtomicBool,
    pub(crate) gate: Gate,
    pub(crate) lease: Lease,
    /// The configured election timeout. The driver adopts it at its next tick.
    election_ns: AtomicU64,
    /// `None` before the driver task has started, and after it has ended.
    pub(crate) active: Mutex<Option<Active>>,
    messages: Mutex<mpsc::Sender<Message>>,
    /// `None` after the driver task has ended.
    inputs: Mutex<Option<VecDeque<Input>>>,
    pub(crate) driver: Task,
    pub(crate) applier: Task,
    /// A job does not wake the applier before this time.
    pub(crate) applier_paused_ns: AtomicU64,
    pub(crate) syncer: Task,
    /// The position up to which the driver waits for a sync.
    sync_end: AtomicU64,
    /// Set for a shard other than 0.
    turns: OnceLock<turns::Participant>,
    jobs: Mutex<mpsc::Sender<Job>>,
    /// `None` once the tasks have started.
    pub(crate) start: Mutex<Option<Start>>,
    /// Whether the tasks were started and not joined. It is locked while they are restarted.
    pub(crate) is_running: Mutex<bool>,
    /// Whether the tasks were asked to end.
    pub(crate) is_ending: AtomicBool,
    /// See [`Cluster::end_log`].
    pub(super) has_ended_log: AtomicBool,
    /// Whether the driver task waits until it can write a file. It handles no events meanwhile.
    awaits_disk: AtomicBool,
    pub(crate) vote_file: Mutex<VoteFile>,
    pub(crate) hooks: OnceLock<Arc<dyn ClusterHooks>>,
    pub(crate) members: Mutex<Members>,
    leader: watch::Sender<Option<MemberId>>,
    cached_view: Mutex<Arc<View>>,
    /// Whether this node serves as the leader, so that commands may run.
    is_open: AtomicBool,
    /// The number of requested loads of the live state, and of finished ones.
    pub(crate) loads_wanted: AtomicU64,
    pub(crate) loads_done: AtomicU64,
    /// The number of loads whose files were replaced since.
    pub(crate) loads_outdated: AtomicU64,
    pub(crate) stored_sizes: Mutex<Option<stored_sizes::DataSizes>>,
    /// Whether `stall` is set, or is about to be.
    is_stalled: AtomicBool,
    stall: Mutex<Option<Stall>>,
    unsendable: Unsendable,
    /// The writes in a former leader's live state that may not be committed.
    pub(crate) uncommitted_tail: UncommittedTail,
    last_term: Mutex<Option<Arc<last_term::LastTerm>>>,
    /// Whether the disk is full and a leadership transfer would not help.
    refuses_growth: AtomicBool,
    /// The journal position up to which the live state is applied. A checkpoint begins there, unless this node serves.
    pub(crate) applied_end: AtomicU64,
    /// The last entry that the applier has finished.
    pub(crate) applied_index: AtomicU64,
    commit_index: AtomicU64,
    first_term: AtomicU64,
    has_earlier_log: AtomicBool,
    has_indexes: AtomicBool,
    awaits_replicas: AtomicBool,
    /// Held by a checkpoint cycle, a merge, or the applier while it loads the live state.
    maintenance: Mutex<()>,
    drafts: Mutex<Drafts>,
    drafts_changed: Condvar,
    /// The earliest journal position that the log needs.
    pub(crate) log_start: AtomicU64,
}

/// What the tasks start with.
pub(crate) struct Start {
    pub(crate) driver: Driver,
    pub(crate) messages: mpsc::Receiver<Message>,
    pub(crate) jobs: mpsc::Receiver<Job>,
}

/// The progress of a checkpoint that waits for the driver.
#[derive(Debug, Default)]
pub(crate) struct Drafts {
    /// The number of loads of the live state. A load aborts any checkpoint that began before it.
    pub(crate) loads: u64,
    may_install: bool,
    is_log_compacted: bool,
}

impl Cluster {
    fn new(driver: Driver, me: MemberId, pools: &Pools) -> Cluster {
        let cluster = Cluster {
            me,
            has_log: AtomicBool::new(false),
            gate: Gate::default(),
            lease: driver.lease(),
            election_ns: AtomicU64::new(ELECTION.as_nanos() as u64),
            active: Mutex::new(None),
            messages: Mutex::new(mpsc::channel().0),
            inputs: Mutex::default(),
            driver: pools.task(Duty::Driver),
            applier: pools.task(Duty::Applier),
            applier_paused_ns: AtomicU64::new(0),
            syncer: pools.task(Duty::Syncer),
            sync_end: AtomicU64::new(0),
            turns: OnceLock::new(),
            jobs: Mutex::new(mpsc::channel().0),
            start: Mutex::default(),
            is_running: Mutex::default(),
            is_ending: AtomicBool::new(false),
            has_ended_log: AtomicBool::new(false),
            awaits_disk: AtomicBool::new(false),
            vote_file: Mutex::default(),
            hooks: OnceLock::new(),
            members: Mutex::new(driver.members().clone()),
            leader: watch::Sender::new(None),
            cached_view: Mutex::new(first_view(&driver)),
            is_open: AtomicBool::new(false),
            loads_wanted: AtomicU64::new(0),
            loads_done: AtomicU64::new(0),
            loads_outdated: AtomicU64::new(0),
            stored_sizes: Mutex::default(),
            is_stalled: AtomicBool::new(false),
            stall: Mutex::default(),
            unsendable: Unsendable::default(),
            uncommitted_tail: UncommittedTail::default(),
            last_term: Mutex::default(),
            refuses_growth: AtomicBool::new(false),
            applied_end: AtomicU64::new(Position::ZERO.to_raw()),
            applied_index: AtomicU64::new(0),
            commit_index: AtomicU64::new(0),
            first_term: AtomicU64::new(0),
            has_earlier_log: AtomicBool::new(false),
            has_indexes: AtomicBool::new(false),
            awaits_replicas: AtomicBool::new(false),
            maintenance: Mutex::default(),
            drafts: Mutex::default(),
            drafts_changed: Condvar::new(),
            log_start: AtomicU64::new(Position::ZERO.to_raw()),
        };
        cluster.prepare(driver);
        cluster
    }

    /// Makes `driver` the one that the next tasks start with. No tasks may be running.
    pub(crate) fn prepare(&self, driver: Driver) {
        let ((message_sender, messages), (job_sender, jobs)) = (mpsc::channel(), mpsc::channel());
        self.is_ending.store(false, Ordering::Release);
        self.end_stall();
        self.set_unsendable(None);
        *self.messages.lock() = message_sender;
        *self.jobs.lock() = job_sender;
        *self.inputs.lock() = Some(VecDeque::new());
        self.sync_end.store(0, Ordering::Release);
        self.members.lock().clone_from(driver.members());
        *self.cached_view.lock() = first_view(&driver);
        self.has_log.store(driver.has_log(), Ordering::Release);
        *self.start.lock() = Some(Start { driver, messages, jobs });
    }

    /// This member's ID.
    pub fn me(&self) -> MemberId {
        self.me
    }

    /// The leader, as far as this node knows.
    pub fn leader(&self) -> Option<MemberId> {
        *self.leader.borrow()
    }

    /// This member's election timeout.
    pub fn election_timeout(&self) -> Duration {
        Duration::from_nanos(self.election_ns.load(Ordering::Relaxed))
    }

    /// Changes this member's election timeout. That is safe at any time, whichever timeouts the others have.
    pub fn set_election_timeout(&self, timeout: Duration) {
        self.election_ns.store(timeout.as_nanos() as u64, Ordering::Relaxed);
    }

    /// The members, as of the last change.
    pub fn members(&self) -> Members {
        self.members.lock().clone()
    }

    /// Whether this node is the leader and runs commands.
    #[inline]
    pub fn serves(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
    }

    /// Whether this follower's live state may be read (READONLY): it is loaded, and everything in it is committed.
    pub fn is_readable(&self) -> bool {
        self.is_loaded() && !self.uncommitted_tail.exists()
    }

    /// Whether the applier has loaded the live state from the present files, and no other load is requested.
    pub fn is_loaded(&self) -> bool {
        let done = self.loads_done.load(Ordering::Acquire);
        let is_current = self.loads_outdated.load(Ordering::Acquire) < done && !self.is_stalled();
        is_current && self.loads_wanted.load(Ordering::Acquire) == done
    }

    /// The position before which blob file changes are committed. For a leader, or a former one with an uncommitted
    /// tail, that is the commit position. Any other follower has applied only committed changes, so there is no limit.
    pub(crate) fn settled_end(&self) -> Position {
        // In this order: the uncommitted tail is recorded before the epoch ends.
        let shows_committed = !self.gate.leader_epoch().leads() && !self.uncommitted_tail.exists();
        if shows_committed { Position::from_raw(u64::MAX) } else { self.gate.committed() }
    }

    /// Waits until another node is the leader, or this node is the leader and serves.
    pub async fn await_leader(&self) -> MemberId {
        self.leader_where(|id| id != self.me || self.serves()).await
    }

    /// Waits until a member other than `former` is the leader.
    pub async fn await_new_leader(&self, former: MemberId) -> MemberId {
        self.leader_where(|id| id != former).await
    }

    /// Waits until `epoch` has ended. A leader that is cut off steps down, although it learns of no other.
    pub async fn await_epoch_end(&self, epoch: LeaderEpoch) {
        let mut leaders = self.leader.subscribe();
        let ended = leaders.wait_for(|_| self.gate.leader_epoch() != epoch).await;
        ended.map(drop).expect("the sender is not dropped meanwhile");
    }

    async fn leader_where(&self, matches: impl Fn(MemberId) -> bool) -> MemberId {
        let mut leaders = self.leader.subscribe();
        let found = leaders.wait_for(|leader| leader.is_some_and(&matches)).await;
        found.expect("the sender is not dropped meanwhile").expect("there is one")
    }

    pub(crate) fn follow(&self, leader: Option<MemberId>) {
        // Notifies the waiters even if the leader is unchanged, because it may have begun to serve.
        self.leader.send_replace(leader);
    }

    /// The current state of the cluster. `None` while this member is withdrawn, or the node is stopping.
    pub fn view(&self) -> Option<View> {
        let (sender, reply) = mpsc::sync_channel(1);
        let mut request = Some(Message::View(sender));
        // Callers must not hang for as long as the disk refuses writes.
        while !self.awaits_disk.load(Ordering::Relaxed) {
            if let Some(request) = request.take() {
                self.send(request);
            }
            match reply.recv_timeout(Duration::from_millis(journal::RETRY_MS)) {
                Err(mpsc::RecvTimeoutError::Timeout) => {}
                view => return view.ok(),
            }
        }
        Some(View::clone(&self.cached_view()))
    }

    /// Passes a frame from another member, as [`Frame::write`] encoded it, to the driver.
    pub fn receive(&self, frame: Bytes) {
        // Frames may be lost, and must not pile up.
        if !self.awaits_disk.load(Ordering::Relaxed) {
            self.notify(Event::Frame(frame));
        }
    }

    /// Reports that the connection for entries to `member` has failed, and that the frames on it are lost.
    pub fn report_unreachable(&self, member: MemberId) {
        self.notify(Event::Unreachable { member });
    }

    /// Proposes a configuration change: adds, promotes or removes a member. Leader only. Returns before the change is
    /// committed.
    ///
    /// # Errors
    /// See [`Refused`]; `None` when the node is stopping.
    pub fn change(&self, change: Change) -> Result<(), Option<Refused>> {
        self.request(Event::Change(change))
    }

    /// Transfers leadership without losing a write: to `to`, or else to the most suitable voter, if there is one.
    /// Returns when another member is the leader or `timeout` has passed.
    ///
    /// # Errors
    /// As [`Cluster::change`]. While a script or another slow command runs, this waits for its end.
    pub async fn transfer_leadership(&self, to: Option<MemberId>, timeout: Duration) -> Result<(), Option<Refused>> {
        const POLL_INTERVAL: Duration = Duration::from_millis(5);
        let begun = tokio::time::Instant::now();
        while to.is_some() || self.leader() == Some(self.me) {
            let successor = to.or_else(|| self.view().and_then(|view| Some(view.successor(self.me)?.member.id)));
            let Some(to) = successor else { return Ok(()) };
            match self.request(Event::Transfer { to }) {
                Err(Some(Refused::Busy)) if begun.elapsed() < timeout => tokio::time::sleep(POLL_INTERVAL * 10).await,
                Err(refused) => return Err(refused),
                Ok(()) => {
                    tracing::info!(
                        member = to.0,
                        "transferring leadership; waiting up to {timeout:?} for the new leader"
                    );
                    while self.leader().is_none_or(|leader| leader == self.me) && begun.elapsed() < timeout {
                        tokio::time::sleep(POLL_INTERVAL).await;
                    }
                    return Ok(());
                }
            }
        }
        Ok(()) // This node is not the leader. It does not wait for one, because there may be no majority.
    }

    /// Takes no further entries from a leader. Under load, a log otherwise always ends with one that is not known to be committed.
    pub fn end_log(&self) {
        self.has_ended_log.store(true, Ordering::Release);
    }

    /// Waits up to `timeout` until this follower knows that its whole log is committed. Only a leader can report that,
    /// so this returns at once if there is none.
    pub async fn await_commits(&self, timeout: Duration) {
        const POLL_INTERVAL: Duration = Duration::from_millis(1);
        let begun = tokio::time::Instant::now();
        let follows = || self.leader().is_some_and(|leader| leader != self.me);
        let is_behind = || self.view().is_some_and(|view| view.applied < view.last.index);
        while begun.elapsed() < timeout && follows() && is_behind() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Withdraws this member until [`Node::reopen`]: it runs no commands, acknowledges no entries and grants no votes.
    /// Returns the end of its log, which covers everything that it has acknowledged. `None` when the node is stopping.
    pub fn withdraw(&self) -> Option<LogEnd> {
        let (sender, reply) = mpsc::sync_channel(1);
        self.send(Message::Withdraw(sender));
        reply.recv().ok()
    }

    /// As [`Cluster::withdraw`], and forgets the leader.
    pub fn close(&self) -> Option<LogEnd> {
        self.withdraw().inspect(|_| self.follow(None))
    }

    fn request(&self, event: Event) -> Result<(), Option<Refused>> {
        let (sender, reply) = mpsc::sync_channel(1);
        self.send(Message::Request(event, sender));
        reply.recv().map_err(|_| None)?.map_err(Some)
    }

    fn send(&self, message: Message) {
        if matches!(message, Message::Stop | Message::Withdraw(_)) {
            self.is_ending.store(true, Ordering::Release);
        }
        // The driver task has exited if the node is stopping.
        drop(self.messages.lock().send(message));
        self.driver.wake();
    }

    pub(crate) fn hooks(&self) -> &dyn ClusterHooks {
        &**self.hooks.get().expect("the hooks are set before the tasks start")
    }

    /// Prevents a reload of the live state until the guard is dropped.
    pub(crate) fn lock_state(&self) -> MutexGuard<'_, ()> {
        self.maintenance.lock()
    }

    pub(crate) fn applied_end(&self) -> Position {
        Position::from_raw(self.applied_end.load(Ordering::Acquire))
    }

    /// The value of [`View::applied`]. Under load the applier is never idle, so the driver reports 0, and the applier's
    /// own index is used.
    fn applied_index(&self, driver: &Driver) -> u64 {
        match driver.applied() {
            0 if self.is_readable() => self.applied_index.load(Ordering::Acquire),
            applied => applied,
        }
    }

    /// The number of loads of the live state.
    pub(crate) fn loads(&self) -> u64 {
        self.drafts.lock().loads
    }

    /// Waits until a written checkpoint may be installed. `loads` is the value of [`Cluster::loads`] when it began.
    /// Returns false if the live state was reloaded since, or if the node is stopping and no majority answers.
    /// `is_stopping` is called every few seconds, and may block.
    pub(crate) fn await_checkpoint(&self, loads: u64, shown: Position, is_stopping: impl Fn() -> bool) -> bool {
        const QUIET_WAIT: Duration = Duration::from_millis(200);
        const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
        self.drafts.lock().may_install = false;
        self.notify(Event::CheckpointWritten { shown });
        let is_awaited = |drafts: &mut Drafts| !drafts.may_install && drafts.loads == loads;
        let waits = |time| self.drafts_changed.wait_while_for(&mut self.drafts.lock(), is_awaited, time).timed_out();
        if waits(QUIET_WAIT) && is_stopping() {
            tracing::info!("waiting up to 2 seconds for a majority of the members to acknowledge the last writes");
        }
        while waits(SHUTDOWN_TIMEOUT) {
            if is_stopping() {
                return false;
            }
        }
        self.loads() == loads
    }

    /// Reports that a checkpoint was installed, and waits until the driver has compacted the log.
    pub(crate) fn checkpoint_installed(&self, start: Position, keep: Position) {
        self.drafts.lock().is_log_compacted = false;
        self.notify(Event::CheckpointInstalled { start, keep });
        let mut drafts = self.drafts.lock();
        while !drafts.is_log_compacted {
            if self.drafts_changed.wait_for(&mut drafts, ELECTION).timed_out() {
                return; // The log keeps its segments until a later checkpoint.
            }
        }
    }

    /// The log does not need segments that end before this position.
    pub(crate) fn log_start(&self) -> Position {
        Position::from_raw(self.log_start.load(Ordering::Acquire))
    }

    pub(crate) fn update_drafts(&self, update: impl FnOnce(&mut Drafts)) {
        update(&mut self.drafts.lock());
        self.drafts_changed.notify_all();
    }

    /// Ends the tasks. What was journaled is synced when the journal is closed.
    pub(crate) fn stop(&self) {
        self.join(&mut self.is_running.lock());
    }

    pub(crate) fn join(&self, is_running: &mut bool) {
        self.send(Message::Stop);
        self.add_job(Job::Stop);
        Task::join_all(&[&self.driver, &self.applier, &self.syncer]);
        *is_running = false;
    }

    pub(super) fn add_job(&self, job: Job) {
        // The applier has ended if the node is stopping.
        drop(self.jobs.lock().send(job));
        self.applier.wake_at(self.applier_paused_ns.load(Ordering::Relaxed));
    }
}

impl Node {
    /// False for a storage member of a cluster, whose keyspace is always empty, and during [`Node::reopen`].
    pub fn has_keys(&self) -> bool {
        self.cluster.as_ref().is_none_or(|cluster| cluster.has_log.load(Ordering::Acquire))
    }
}

/// Opens the driver of a member, and closes the partitions, so that no command runs until it is the leader. `seed` is
/// random.
pub(crate) fn open(
    member: OpenedMember,
    seed: u64,
    tail: Position,
    keyspace: &Keyspace,
    pools: &Pools,
) -> Result<Cluster, OpenError> {
    let me = member.vote.member;
    keyspace.ids().for_each(|id| keyspace.lock(id).is_closed = true);
    Ok(Cluster::new(open_driver(member, seed, tail)?, me, pools))
}

fn first_view(driver: &Driver) -> Arc<View> {
    Arc::new(View { leader: None, members: driver.status(), last: driver.last(), applied: 0 })
}

pub(crate) fn open_driver(member: OpenedMember, seed: u64, tail: Position) -> Result<Driver, OpenError> {
    let OpenedMember { vote, members, entries, features } = member;
    let settings = Settings { election_ns: ELECTION.as_nanos() as u64, seed };
    let driver = Driver::open(settings, vote, members, entries, tail, env::monotonic_ns());
    let mut driver = driver.map_err(|disorder| corrupt_log(&disorder))?;
    driver.set_features(features.bits());
    Ok(driver)
}

/// A message to the applier.
pub(crate) enum Job {
    Load { job: u64, entries: Vec<Entry> },
    Apply { job: u64, entries: Vec<Entry> },
    Stop,
}
