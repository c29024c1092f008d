//! A member of a cluster: the threads around [`replication::Driver`], and their interface to the rest of the node.
//!
//! ```text
//! peers' frames ──► driver ──► applier   loads the live state and applies committed entries
//! clients' writes ─►   │  └───► syncer    syncs the journal before entries are acknowledged
//! housekeeper ◄────────┘                  checkpoints take effect when the driver allows it
//! ```
//! A single node has none of this: [`Node::cluster`](crate::Node::cluster) is `None`.
//!
//! | file | contents |
//! |---|---|
//! | `gate` | holds replies back until the writes that they reveal are committed |
//! | `group_commit` | decides when waiting writes are proposed |
//! | `driver` | passes events to the driver; the driver thread |
//! | `actions` | performs the driver's actions |
//! | `applier`, `syncer` | these two threads |
//! | `uncommitted_tail` | the writes of a former leader that may never be committed |
//! | `files` | forms a cluster, and lists the files of a snapshot |
//! | `checksums` | computes the checksums by which replicas are compared |
//! | `damage` | verifies the files of a running member |
//! | `disk_full` | a leader with a full disk transfers leadership |
//! | `status` | publishes the state of the members, and counts the replicas of a write |
//!
//! # Invariants
//! - Commands run only while the partitions are open, and those are open only while this node serves as the leader.
//! - The live state is never loaded during a checkpoint cycle or a merge (`maintenance`).
//!
//! Deliberately not here: sockets. Frames are sent through [`ClusterHooks`].

mod actions;
mod applier;
pub mod checksums;
mod damage;
mod disk_full;
mod driver;
pub mod files;
mod gate;
mod group_commit;
mod status;
mod syncer;
#[cfg(test)]
mod tests;
mod uncommitted_tail;

use crate::cluster::gate::Gate;
use crate::node::{Node, spawn};
use crate::open::{self, OpenError, OpenedMember};
use applier::Job;
use bytes::Bytes;
use driver::{Active, Input, Message};
use journal::Position;
use keyspace::Keyspace;
use parking_lot::{Condvar, Mutex, MutexGuard};
use replication::{
    Change, Driver, Event, Frame, Lease, LogEnd, LogFault, MemberId, MemberStatus, Members, Refused, Settings,
};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;
use syncer::Syncer;
use tokio::sync::watch;
use uncommitted_tail::UncommittedTail;

pub use gate::{LeaderEpoch, LeadershipLost};

/// How long a member waits for a leader's heartbeat before it tries to lead: long enough for a machine of two busy cores.
pub const ELECTION: Duration = Duration::from_secs(1);
/// Journal kept for members that are behind, before they get files instead.
const LOG_KEEP_BYTES: u64 = 1 << 30;

/// What a member needs from the process around it. Called on the node's own threads, and `send` on any; must
/// not wait for long.
pub trait ClusterHooks: Send + Sync {
    /// Sends a frame to another member. It may be lost.
    fn send(&self, frame: Frame);
    /// These are the members from now on.
    fn members_changed(&self, members: &Members);
    /// The log no longer reaches back to where this member is: it needs a copy of the directory.
    fn offer_snapshot(&self, to: MemberId);
    /// This node leads: commands run as soon as this returns.
    fn begin_serving(&self);
    /// Whether a script holds partitions and has done so for a while. Leadership is not handed over then: this node would have to
    /// wait for it, and the others would not hear from it.
    fn has_long_script(&self) -> bool;
    /// This node no longer leads. Until this is called with `false`, scripts must end, even if they have written: what they wrote is
    /// in no entry, and the live state is loaded anew.
    fn end_scripts(&self, must_end: bool);
    /// This node no longer leads. Clients that wait here for something that happens elsewhere now must go.
    fn end_serving(&self);
    /// The others removed this node.
    fn removed(&self);
    /// This member's log cannot be trusted, and it no longer takes part. It must not start under its number again.
    fn retired(&self, fault: LogFault);
    /// This member has become a storage member, and no longer takes part. It must start again with these members and no keys.
    fn delete_log(&self, members: Members);
}

/// What is known of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// The leader.
    pub leader: Option<MemberId>,
    /// All members, ordered by ID.
    pub members: Vec<MemberStatus>,
    /// The end of this node's log.
    pub last: LogEnd,
    /// The last entry that this node's live state certainly shows; 0 while it is being loaded.
    pub applied: u64,
}

/// This node's membership in a cluster: its replication threads and the state that they share.
pub struct Cluster {
    me: MemberId,
    has_log: bool,
    pub(crate) gate: Gate,
    lease: Lease,
    /// `None` before the driver thread has started, and after it has ended.
    active: Mutex<Option<Active>>,
    messages: mpsc::Sender<Message>,
    /// `None` after the driver thread has ended.
    inputs: Mutex<Option<VecDeque<Input>>>,
    syncer: Syncer,
    jobs: mpsc::Sender<Job>,
    /// Until the threads start.
    start: Mutex<Option<Start>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    hooks: OnceLock<Arc<dyn ClusterHooks>>,
    members: Mutex<Members>,
    leader: watch::Sender<Option<MemberId>>,
    cached_view: Mutex<Arc<View>>,
    /// Commands may run here.
    is_open: AtomicBool,
    /// How often the live state was to be loaded, and how often it was.
    loads_wanted: AtomicU64,
    loads_done: AtomicU64,
    /// This node stopped leading, and what its state shows may not be committed.
    uncommitted_tail: UncommittedTail,
    /// The device is full, and no other member can lead instead.
    refuses_growth: AtomicBool,
    /// Where a checkpoint begins unless this node serves.
    applied_end: AtomicU64,
    /// The last entry that the applier has finished.
    applied_index: AtomicU64,
    /// Held by a checkpoint cycle, a merge, or the applier while it loads the live state.
    maintenance: Mutex<()>,
    drafts: Mutex<Drafts>,
    drafts_changed: Condvar,
    /// Segments that the log needs begin here.
    log_start: AtomicU64,
}

/// What the threads start with.
struct Start {
    driver: Driver,
    messages: mpsc::Receiver<Message>,
    jobs: mpsc::Receiver<Job>,
}

/// How far a checkpoint has got that waits for the driver.
#[derive(Debug, Default)]
struct Drafts {
    /// How often the live state was loaded: a draft that was begun before is void.
    loads: u64,
    may_install: bool,
    is_log_compacted: bool,
}

impl Cluster {
    pub(crate) fn new(driver: Driver, members: Members, me: MemberId) -> Cluster {
        let (messages, messages_receiver) = mpsc::channel();
        let (jobs, jobs_receiver) = mpsc::channel();
        let cached_view = View { leader: None, members: driver.status(), last: driver.last(), applied: 0 };
        Cluster {
            me,
            has_log: driver.has_log(),
            gate: Gate::default(),
            lease: driver.lease(),
            active: Mutex::new(None),
            messages,
            inputs: Mutex::new(Some(VecDeque::new())),
            syncer: Syncer::default(),
            jobs,
            start: Mutex::new(Some(Start { driver, messages: messages_receiver, jobs: jobs_receiver })),
            threads: Mutex::default(),
            hooks: OnceLock::new(),
            members: Mutex::new(members),
            leader: watch::Sender::new(None),
            cached_view: Mutex::new(Arc::new(cached_view)),
            is_open: AtomicBool::new(false),
            loads_wanted: AtomicU64::new(0),
            loads_done: AtomicU64::new(0),
            uncommitted_tail: UncommittedTail::default(),
            refuses_growth: AtomicBool::new(false),
            applied_end: AtomicU64::new(Position::ZERO.to_raw()),
            applied_index: AtomicU64::new(0),
            maintenance: Mutex::default(),
            drafts: Mutex::default(),
            drafts_changed: Condvar::new(),
            log_start: AtomicU64::new(Position::ZERO.to_raw()),
        }
    }

    /// This member's number.
    pub fn me(&self) -> MemberId {
        self.me
    }

    /// The leader, as far as this node knows.
    pub fn leader(&self) -> Option<MemberId> {
        *self.leader.borrow()
    }

    /// The members, as of the last change.
    pub fn members(&self) -> Members {
        self.members.lock().clone()
    }

    /// Whether this node leads and runs commands.
    #[inline]
    pub fn serves(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
    }

    /// Whether this node, which follows, has a state that may be read (READONLY): everything in it is committed.
    pub fn is_readable(&self) -> bool {
        let is_loaded = self.loads_wanted.load(Ordering::Acquire) == self.loads_done.load(Ordering::Acquire);
        is_loaded && 0 < self.loads_done.load(Ordering::Acquire) && !self.uncommitted_tail.exists()
    }

    /// Changes of names of blobs before this are committed. Those that this node made while it led are known by their place; once
    /// it is a follower without an uncommitted tail, its whole live state is committed.
    pub(crate) fn settled_end(&self) -> Position {
        // In this order: the uncommitted tail is recorded before the epoch ends.
        let shows_committed = !self.gate.leader_epoch().leads() && !self.uncommitted_tail.exists();
        if shows_committed { Position::from_raw(u64::MAX) } else { self.gate.committed() }
    }

    /// Waits until another node is the leader, or this node is the leader and serves.
    pub async fn await_leader(&self) -> MemberId {
        self.leader_where(|id| id != self.me || self.serves()).await
    }

    /// Waits until another member than `former` leads.
    pub async fn await_new_leader(&self, former: MemberId) -> MemberId {
        self.leader_where(|id| id != former).await
    }

    async fn leader_where(&self, matches: impl Fn(MemberId) -> bool) -> MemberId {
        let mut leaders = self.leader.subscribe();
        let found = leaders.wait_for(|leader| leader.is_some_and(&matches)).await;
        found.expect("the sender is not dropped meanwhile").expect("there is one")
    }

    fn follow(&self, leader: Option<MemberId>) {
        // Also when it is the same one: it may serve now.
        self.leader.send_replace(leader);
    }

    /// What is known of the cluster now. `None` when the node is stopping.
    pub fn view(&self) -> Option<View> {
        let (sender, reply) = mpsc::sync_channel(1);
        self.send(Message::View(sender));
        reply.recv().ok()
    }

    /// Bytes that another member sent, as [`Frame::write`] made them.
    pub fn receive(&self, frame: Bytes) {
        self.notify(Event::Frame(frame));
    }

    /// Reports that the connection for entries to `member` has failed, and that the frames on it are lost.
    pub fn report_unreachable(&self, member: MemberId) {
        self.notify(Event::Unreachable { member });
    }

    /// Adds, promotes or removes a member. On the leader only. Returns when the change has begun, not when it is done.
    ///
    /// # Errors
    /// See [`Refused`]; `None` when the node is stopping.
    pub fn change(&self, change: Change) -> Result<(), Option<Refused>> {
        self.request(Event::Change(change))
    }

    /// Gives leadership to another voter without losing a write: to `to`, or to the one that is best suited, if there is any.
    /// Returns when another member leads or `timeout` is over.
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
        Ok(()) // This node does not lead. Without a majority, a wait for another leader would be in vain.
    }

    /// Waits until this member knows that its whole log is committed, for up to `timeout`. Only a leader can say so: without one,
    /// this returns at once.
    pub async fn await_commits(&self, timeout: Duration) {
        const POLL_INTERVAL: Duration = Duration::from_millis(1);
        let begun = tokio::time::Instant::now();
        let follows = || self.leader().is_some_and(|leader| leader != self.me);
        let is_behind = || self.view().is_some_and(|view| view.applied < view.last.index);
        while begun.elapsed() < timeout && follows() && is_behind() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Ends this member's part in the cluster until the node is opened again: from now on it acknowledges nothing and votes for
    /// nobody. Returns the end of its log, which is everything that others may rely on. `None` when the node is stopping.
    pub fn withdraw(&self) -> Option<LogEnd> {
        let (sender, reply) = mpsc::sync_channel(1);
        self.send(Message::Withdraw(sender));
        reply.recv().ok()
    }

    /// As [`Cluster::withdraw`], and returns when no command runs here any more.
    pub fn close(&self) -> Option<LogEnd> {
        let (sender, reply) = mpsc::sync_channel(1);
        self.send(Message::Close(sender));
        reply.recv().ok()
    }

    fn request(&self, event: Event) -> Result<(), Option<Refused>> {
        let (sender, reply) = mpsc::sync_channel(1);
        self.send(Message::Request(event, sender));
        reply.recv().map_err(|_| None)?.map_err(Some)
    }

    fn send(&self, message: Message) {
        // Nobody listens once the node is stopping.
        drop(self.messages.send(message));
    }

    fn hooks(&self) -> &dyn ClusterHooks {
        &**self.hooks.get().expect("the hooks are set before the threads start")
    }

    /// Keeps the live state from being loaded anew while the guard lives.
    pub(crate) fn lock_state(&self) -> MutexGuard<'_, ()> {
        self.maintenance.lock()
    }

    /// Whether commands that need room are refused while the device is full. Until that is decided, they use what room there is.
    pub(crate) fn refuses_growth(&self) -> bool {
        self.refuses_growth.load(Ordering::Relaxed)
    }

    pub(crate) fn applied_end(&self) -> Position {
        Position::from_raw(self.applied_end.load(Ordering::Acquire))
    }

    /// See [`View::applied`]. Under load the applier always has work, and then the driver does not know.
    fn applied_index(&self, driver: &Driver) -> u64 {
        match driver.applied() {
            0 if self.is_readable() => self.applied_index.load(Ordering::Acquire),
            applied => applied,
        }
    }

    /// How often the live state was loaded.
    pub(crate) fn loads(&self) -> u64 {
        self.drafts.lock().loads
    }

    /// Waits until the drafts of a checkpoint, begun after `loads`, may take effect. Returns false when they are void, or
    /// `is_stopping` and no majority answers.
    pub(crate) fn await_checkpoint(&self, loads: u64, shown: Position, is_stopping: impl Fn() -> bool) -> bool {
        const QUIET_WAIT: Duration = Duration::from_millis(200);
        const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
        self.drafts.lock().may_install = false;
        self.notify(Event::CheckpointWritten { shown });
        let is_awaited = |drafts: &mut Drafts| !drafts.may_install && drafts.loads == loads;
        let mut drafts = self.drafts.lock();
        let mut waits = |time| self.drafts_changed.wait_while_for(&mut drafts, is_awaited, time).timed_out();
        if waits(QUIET_WAIT) && is_stopping() {
            tracing::info!("waiting up to 2 seconds for a majority of the members to acknowledge the last writes");
        }
        while waits(SHUTDOWN_TIMEOUT) {
            if is_stopping() {
                return false;
            }
        }
        drafts.loads == loads
    }

    /// A checkpoint took effect. Waits until the log has forgotten what it does not need any more.
    pub(crate) fn checkpoint_installed(&self, start: Position, keep: Position) {
        self.drafts.lock().is_log_compacted = false;
        self.notify(Event::CheckpointInstalled { start, keep });
        let mut drafts = self.drafts.lock();
        while !drafts.is_log_compacted {
            if self.drafts_changed.wait_for(&mut drafts, ELECTION).timed_out() {
                return; // The log keeps more for now.
            }
        }
    }

    /// Segments that end before this are of no use to the log.
    pub(crate) fn log_start(&self) -> Position {
        Position::from_raw(self.log_start.load(Ordering::Acquire))
    }

    fn update_drafts(&self, note: impl FnOnce(&mut Drafts)) {
        note(&mut self.drafts.lock());
        self.drafts_changed.notify_all();
    }

    /// Ends the threads. What was journaled is synced when the journal is closed.
    pub(crate) fn stop(&self) {
        self.send(Message::Stop);
        drop(self.jobs.send(Job::Stop));
        let threads = std::mem::take(&mut *self.threads.lock());
        for thread in threads {
            thread.join().expect("the cluster's threads do not panic");
        }
    }
}

impl Node {
    /// False for a storage member of a cluster, whose keyspace is always empty.
    pub fn has_keys(&self) -> bool {
        self.cluster.as_ref().is_none_or(|cluster| cluster.has_log)
    }

    /// Begins to take part in the cluster, if this node belongs to one.
    ///
    /// # Panics
    /// When called twice, or when the system gives no threads.
    pub fn start_cluster(self: &Arc<Self>, hooks: Arc<dyn ClusterHooks>) {
        let Some(cluster) = &self.cluster else { return };
        let Start { driver, messages, jobs } = cluster.start.lock().take().expect("a member begins once");
        hooks.members_changed(driver.members());
        assert!(cluster.hooks.set(hooks).is_ok(), "a member begins once");
        let [one, two, three] = [(); 3].map(|()| Arc::clone(self));
        cluster.threads.lock().extend([
            spawn("driver", Box::new(move || driver::run(&one, driver, &messages))),
            spawn("applier", Box::new(move || applier::run(&two, &jobs))),
            spawn("syncer", Box::new(move || syncer::run(&three))),
        ]);
    }

    /// Where the log is cut for members that are behind: [`LOG_KEEP_BYTES`] before the end.
    pub(crate) fn log_keep(&self) -> Position {
        let (mut bytes, mut keep) = (0, Position::ZERO);
        for segment in self.journal.segments().into_iter().rev() {
            bytes += segment.bytes;
            keep = Position { segment: segment.id, offset: journal::HEADER_BYTES };
            if LOG_KEEP_BYTES <= bytes {
                break;
            }
        }
        keep
    }
}

/// What a member begins with. No command runs before it leads. `seed` is random.
pub(crate) fn open(member: OpenedMember, seed: u64, tail: Position, keyspace: &Keyspace) -> Result<Cluster, OpenError> {
    let OpenedMember { vote, members, entries, features } = member;
    keyspace.ids().for_each(|id| keyspace.lock(id).is_closed = true);
    let settings = Settings { election_ns: ELECTION.as_nanos() as u64, seed };
    let driver = Driver::open(settings, vote, members.clone(), entries, tail, env::monotonic_ns());
    let mut driver = driver.map_err(|disorder| open::corrupt_log(&disorder))?;
    driver.set_features(features.bits());
    Ok(Cluster::new(driver, members, vote.member))
}
