//! Passes events to the replication driver, which is behind a lock (ADR 0046).
//!
//! The thread that reports an event handles it itself, unless another thread has the lock and handles it instead. So a
//! write needs no thread switch. The *driver task* handles the rest: timers, requests, and anything that may block.
//!
//! # Invariants
//! - Only the driver task waits for the lock.
//! - Events are handled in the order in which they were reported, and before any later request.
//! - All actions of an event are performed, in order, before the next event is handled.

use super::actions::{Performer, Stopped, is_quick};
use super::disk_full::DiskFullWatch;
use super::follower_room::FollowerRoom;
use super::status::{CopiesRequest, StatusPublisher};
use super::{Cluster, ELECTION, View};
use crate::node::Node;
use crate::pool::{Next, next_tick_ns};
use bytes::Bytes;
use journal::Journal;
use replication::{Action, Driver, Event, Frame, LogEnd, Recent, Refused};
use std::collections::VecDeque;
use std::ops::{ControlFlow, RangeInclusive};
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::sync::oneshot;

/// Longer frames are left to the driver task, because other connections would wait while they are checked and appended.
const QUICK_FRAME_BYTES_MAX: usize = 64 << 10;
/// In the journal, the records of a frame take at most this many times the frame's length.
const RECORD_BYTES_FACTOR: usize = 5;
/// Any event may append an `Entry` record, which is shorter than this.
const ENTRY_RECORD_BYTES: u32 = 256;
/// After this many events, any other thread returns to its own work.
const QUICK_INPUTS_MAX: usize = 16;
/// After this many messages, the driver task lets those of other replicas run.
const MESSAGES_PER_TURN: usize = 8;

/// A message to the driver task.
pub(crate) enum Message {
    /// Another thread has left events or an action to the driver task.
    Resume,
    /// An operator's request. The reply says whether it was refused.
    Request(Event, mpsc::SyncSender<Result<(), Refused>>),
    View(mpsc::SyncSender<View>),
    /// A client waits until other members have a write.
    AwaitCopies(CopiesRequest),
    /// Asks for the committed entries after an index that have one of these terms.
    Recent(u64, RangeInclusive<u64>, oneshot::Sender<Recent>),
    /// Withdraws this member until it is opened again. The reply is the end of its log.
    Withdraw(mpsc::SyncSender<LogEnd>),
    Stop,
}

/// The replication driver and the state that its lock protects, while the member takes part.
pub(crate) struct Active {
    node: Arc<Node>,
    driver: Driver,
    publisher: StatusPublisher,
    follower_room: FollowerRoom,
    /// What another thread has left for the driver task: an action that may block, or a fatal error.
    left: Option<Result<Action, Stopped>>,
}

/// An event that waits for the lock.
pub(super) enum Input {
    Event(Event),
    /// Commands have journaled batches, and a client waits for their commit.
    Proposal,
}

impl Input {
    /// Whether the input can be handled quickly, without waiting for the disk.
    fn is_quick(&self, journal: &Journal) -> bool {
        let Input::Event(Event::Frame(frame)) = self else { return journal.can_buffer(ENTRY_RECORD_BYTES) };
        frame.len() <= QUICK_FRAME_BYTES_MAX && journal.can_buffer((RECORD_BYTES_FACTOR * frame.len()) as u32)
    }
}

impl Cluster {
    /// Reports an event. This thread may perform its actions, so it must not have locked a partition.
    pub(crate) fn notify(&self, event: Event) {
        self.push(Input::Event(event));
        self.handle_inputs();
    }

    /// Proposes the journaled batches. As for [`Cluster::notify`], the caller must not have locked a partition.
    pub(crate) fn propose(&self) {
        self.push(Input::Proposal);
        self.handle_inputs();
    }

    /// As [`Cluster::propose`], but on the driver's thread. So the caller may have locked partitions.
    pub(crate) fn request_proposal(&self) {
        self.push(Input::Proposal);
        self.send(Message::Resume);
    }

    fn push(&self, input: Input) {
        if let Some(inputs) = &mut *self.inputs.lock()
            && !matches!((&input, inputs.back()), (Input::Proposal, Some(Input::Proposal)))
        {
            inputs.push_back(input);
        }
    }

    fn input_count(&self) -> usize {
        self.inputs.lock().as_ref().map_or(0, VecDeque::len)
    }

    fn pop_if(&self, is_wanted: impl FnOnce(&mut Input) -> bool) -> Option<Input> {
        self.inputs.lock().as_mut()?.pop_front_if(is_wanted)
    }

    /// Handles the queued events, unless another thread has the lock. Each thread checks the queue after it has unlocked.
    fn handle_inputs(&self) {
        let mut handled_count = 0;
        while 0 < self.input_count() {
            let Some(mut active) = self.active.try_lock() else { return };
            let Some(active) = active.as_mut().filter(|active| active.left.is_none()) else { return };
            match self.pop_if(|input| handled_count < QUICK_INPUTS_MAX && input.is_quick(&active.node.journal)) {
                Some(input) => active.step_quickly(self, input),
                None if self.input_count() == 0 => {}
                None => return self.send(Message::Resume),
            }
            handled_count += 1;
        }
    }
}

impl Active {
    fn step(&mut self, cluster: &Cluster, input: Input) {
        let has_ended_log = cluster.has_ended_log.load(Ordering::Acquire);
        let event = match input {
            // The leader sends the entries again, or steps down.
            Input::Event(Event::Frame(frame)) if Frame::is_append(&frame) && (has_ended_log || !self.admit(&frame)) => {
                Event::Time
            }
            Input::Event(event) => event,
            Input::Proposal => Event::Journaled { end: cluster.gate.begin_proposal(&self.node.journal) },
        };
        self.driver.set_room(self.node.journal.room());
        self.driver.set_catching_up(self.node.is_catching_up());
        let leader = self.driver.leader();
        match self.driver.step(env::monotonic_ns(), event) {
            // The end of the leadership also ends the reads that wait for its confirmation.
            Ok(()) | Err(Refused::NotLeader { .. }) => {}
            Err(refused) => tracing::warn!(%refused, "cluster"),
        }
        if self.driver.leader() != leader {
            self.node.journal.forget_declined();
        }
        self.follower_room.update(&self.node.journal, &self.driver, self.driver.leader() == Some(cluster.me));
    }

    /// Makes room for the entries of a frame. Returns false if the journal cannot store them.
    fn admit(&self, frame: &Bytes) -> bool {
        let journal = &self.node.journal;
        !journal.is_exhausted()
            && (journal.has_ample_room((RECORD_BYTES_FACTOR * frame.len()) as u64)
                || journal.admit(&self.driver.record_sizes(frame, journal)))
    }

    /// Handles an event up to the first action that may wait.
    fn step_quickly(&mut self, cluster: &Cluster, input: Input) {
        self.step(cluster, input);
        let performer = Performer::new(&self.node);
        while let Some(action) = self.driver.next_action() {
            self.left = if is_quick(&action) {
                performer.perform(&mut self.driver, action).err().map(Err)
            } else {
                Some(Ok(action))
            };
            if self.left.is_some() {
                return cluster.send(Message::Resume);
            }
        }
        self.publisher.update(cluster, &self.driver, env::monotonic_ns());
    }

    /// Performs all actions that are due.
    fn perform_all(&mut self, performer: &Performer<'_>) -> Result<(), Stopped> {
        if let Some(action) = self.left.take() {
            performer.perform(&mut self.driver, action?)?;
        }
        while let Some(action) = self.driver.next_action() {
            performer.perform(&mut self.driver, action)?;
        }
        Ok(())
    }
}

/// The driver's task. It runs until the node stops or withdraws.
pub(crate) fn task(driver: Driver, messages: mpsc::Receiver<Message>) -> impl FnMut(&Arc<Node>) -> Next {
    let mut ticks = Ticks {
        election_timeout: ELECTION,
        next_ns: env::monotonic_ns() + driver.tick_ns(),
        lacks_blob_files: false,
        disk_full: DiskFullWatch::default(),
    };
    let mut unstarted = Some(driver);
    move |node| {
        let cluster = node.cluster.as_ref().expect("only members have a driver");
        let mut turn = Turn { node, cluster, performer: Performer::new(node), ticks: &mut ticks };
        let started = unstarted.take().map_or(Ok(()), |driver| turn.start(driver));
        let next = started.map_or(Next::Never, |()| turn.run(&messages));
        if next == Next::Never {
            *cluster.inputs.lock() = None;
            cluster.syncer.wake();
        }
        next
    }
}

/// What the driver task remembers from one tick to the next.
struct Ticks {
    election_timeout: Duration,
    next_ns: u64,
    lacks_blob_files: bool,
    disk_full: DiskFullWatch,
}

/// One turn of the driver task.
struct Turn<'n> {
    node: &'n Arc<Node>,
    cluster: &'n Cluster,
    performer: Performer<'n>,
    ticks: &'n mut Ticks,
}

impl Turn<'_> {
    fn start(&mut self, mut driver: Driver) -> Result<(), Stopped> {
        let (node, now_ns) = (Arc::clone(self.node), env::monotonic_ns());
        // Set this before the first frame is sent, because every frame reports it.
        self.ticks.lacks_blob_files = node.blobs.store.wanted_count() != Some(0);
        drop(driver.step(now_ns, Event::BlobFiles { lacks: self.ticks.lacks_blob_files }));
        let publisher = StatusPublisher::new(now_ns);
        let mut active = Active { node, driver, publisher, follower_room: FollowerRoom::default(), left: None };
        active.perform_all(&self.performer)?;
        *self.cluster.active.lock() = Some(active);
        Ok(())
    }

    /// Handles a tick, a deadline and some messages, as far as they are due.
    fn run(&mut self, messages: &mpsc::Receiver<Message>) -> Next {
        let cluster = self.cluster;
        for _ in 0..MESSAGES_PER_TURN {
            cluster.handle_inputs();
            let (now_ns, deadline_ns) = (env::monotonic_ns(), cluster.gate.deadline_ns().unwrap_or(u64::MAX));
            let message = if self.ticks.next_ns <= now_ns {
                None
            } else if deadline_ns <= now_ns {
                cluster.push(Input::Proposal);
                Some(Message::Resume)
            } else {
                let Ok(message) = messages.try_recv() else { return Next::At(deadline_ns.min(self.ticks.next_ns)) };
                Some(message)
            };
            let mut guard = cluster.active.lock();
            let active = guard.as_mut().expect("only this task removes it");
            if !matches!(self.handle(active, message), Ok(ControlFlow::Continue(()))) {
                // Under the same lock, so that nothing is acknowledged after a withdrawal.
                *guard = None;
                return Next::Never;
            }
        }
        Next::after(Duration::ZERO)
    }

    /// `None` is a tick.
    fn handle(&mut self, active: &mut Active, message: Option<Message>) -> Result<ControlFlow<()>, Stopped> {
        let cluster = self.cluster;
        active.perform_all(&self.performer)?;
        for input in std::iter::from_fn(|| cluster.pop_if(|_| true)).take(cluster.input_count()) {
            active.step(cluster, input);
            active.perform_all(&self.performer)?;
        }
        match message {
            None => self.tick(active)?,
            Some(Message::Resume) => {}
            Some(Message::Request(Event::Transfer { .. }, reply)) if cluster.hooks().has_long_script() => {
                let _ = reply.send(Err(Refused::Busy)); // The requester may have timed out.
            }
            Some(Message::Request(event, reply)) => {
                self.performer.record_transfer(&event);
                let result = active.driver.step(env::monotonic_ns(), event);
                let performed = active.perform_all(&self.performer);
                let result = if self.performer.is_transfer_blocked.take() { Err(Refused::Busy) } else { result };
                // The requester may have timed out.
                drop(reply.send(result));
                performed?;
            }
            Some(Message::View(reply)) => drop(reply.send(view(cluster, &active.driver))),
            Some(Message::Recent(after, terms, reply)) => drop(reply.send(active.driver.recent(after, &terms))),
            Some(Message::AwaitCopies(request)) => {
                active.publisher.add_request(request, self.node.journal.effects_end());
            }
            Some(Message::Withdraw(reply)) => {
                if cluster.gate.leader_epoch().leads() {
                    self.performer.stop_serving();
                }
                cluster.follow(cluster.leader().filter(|leader| *leader != cluster.me));
                // Entries that become durable from now on are not acknowledged.
                let _ = reply.send(active.driver.last()); // The requester waits for it.
                return Ok(ControlFlow::Break(()));
            }
            Some(Message::Stop) => return Ok(ControlFlow::Break(())),
        }
        active.perform_all(&self.performer)?;
        active.publisher.update(cluster, &active.driver, env::monotonic_ns());
        Ok(ControlFlow::Continue(()))
    }

    fn tick(&mut self, active: &mut Active) -> Result<(), Stopped> {
        // Writes that no client waits for (CLIENT REPLY OFF) are proposed at the next tick at the latest.
        if self.cluster.serves() {
            self.cluster.push(Input::Proposal);
        }
        let lacks = self.node.blobs.store.wanted_count() != Some(0);
        let changed =
            (std::mem::replace(&mut self.ticks.lacks_blob_files, lacks) != lacks).then_some(Event::BlobFiles { lacks });
        let event = changed.or_else(|| self.ticks.disk_full.poll(self.node, || view(self.cluster, &active.driver)));
        let effects_end = self.node.journal.effects_end();
        let event = event.or_else(|| self.cluster.give_way(effects_end, || view(self.cluster, &active.driver)));
        let event = event.unwrap_or(Event::Time);
        self.performer.record_transfer(&event);
        active.step(self.cluster, Input::Event(event));
        active.perform_all(&self.performer)?;
        self.performer.is_transfer_blocked.set(false);
        let timeout = self.cluster.election_timeout();
        if std::mem::replace(&mut self.ticks.election_timeout, timeout) != timeout {
            active.driver.set_election_timeout(timeout.as_nanos() as u64);
        }
        self.ticks.next_ns = next_tick_ns(Duration::from_nanos(active.driver.tick_ns()));
        Ok(())
    }
}

fn view(cluster: &Cluster, driver: &Driver) -> View {
    let applied = cluster.applied_index(driver);
    View { leader: driver.leader(), members: driver.status(), last: driver.last(), applied }
}
