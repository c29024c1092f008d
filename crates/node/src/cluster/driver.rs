//! The driver thread: passes events to the replication driver, and performs its actions in order.
//!
//! Deliberately not on this thread: syncing, applying and sending, which may take long. Heartbeats must not wait for them.

use super::applier::Job;
use super::disk_full::DiskFullWatch;
use super::status::{CopiesRequest, StatusPublisher};
use super::{Cluster, View};
use crate::manifest::Features;
use crate::node::Node;
use base::Version;
use env::Clock;
use journal::{Position, Record, RecordHead, RecordKind, Reserve};
use keyspace::batch::{self, Batch};
use keyspace::replay::{Order, replay_record};
use replication::{Action, Driver, Event, FEATURES_PATH, LogEnd, MEMBERS_PATH, Refused, VOTE_PATH};
use std::cell::Cell;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

/// Between the begin of a transfer and the last command that ran here: less than what is left of a lease that is relied on.
const HANDOVER_NS_MAX: u64 = 100_000_000;
/// So long a transfer waits for the commands that run. The other members hear nothing from this node meanwhile.
const COMMANDS_TIME_MAX: Duration = Duration::from_nanos(HANDOVER_NS_MAX / 2);

/// A message to the driver thread.
pub(super) enum Message {
    Event(Event),
    /// The journal has grown, and somebody waits for it to be committed.
    JournalGrew,
    /// An operator's request. The reply says whether it was refused.
    Request(Event, mpsc::SyncSender<Result<(), Refused>>),
    View(mpsc::SyncSender<View>),
    /// A client waits until other members have a write.
    AwaitCopies(CopiesRequest),
    /// This node takes no further part until it is opened again. The answer is the end of its log.
    Withdraw(mpsc::SyncSender<LogEnd>),
    /// As `Withdraw`, and commands no longer run here.
    Close(mpsc::SyncSender<LogEnd>),
    Stop,
}

/// Runs the driver thread: passes each message to the driver and performs its actions until the node stops.
pub(super) fn run(
    node: &Arc<Node>,
    mut driver: Driver,
    messages: &mpsc::Receiver<Message>,
    syncs: mpsc::Sender<Position>,
) {
    let cluster = node.cluster.as_ref().expect("only members have a driver");
    let thread = DriverThread { node, cluster, syncs, is_transfer_blocked: Cell::new(false) };
    let tick = Duration::from_nanos(driver.tick_ns());
    // Before the others hear from this node.
    let mut lacks_pieces = node.blobs.store.wanted_count() != Some(0);
    drop(driver.step(env::monotonic_ns(), Event::Pieces { lacks: lacks_pieces }));
    if thread.perform_all(&mut driver).is_err() {
        return;
    }
    let (mut last_tick, mut disk_full) = (Instant::now(), DiskFullWatch::default());
    let mut publisher = StatusPublisher::new(env::monotonic_ns());
    loop {
        publisher.update(cluster, &driver, env::monotonic_ns());
        if tick <= last_tick.elapsed() {
            last_tick = Instant::now();
            // Writers that nobody waits for (CLIENT REPLY OFF) are replicated at the next tick, whatever else happens.
            if cluster.serves() {
                cluster.notify_growth();
            }
            let lacks = node.blobs.store.wanted_count() != Some(0);
            let changed = (lacks != lacks_pieces).then_some(Event::Pieces { lacks });
            lacks_pieces = lacks;
            if let Some(event) = changed.or_else(|| disk_full.poll(node, || view(&driver))) {
                thread.record_transfer(&event);
                if let Err(refused) = driver.step(env::monotonic_ns(), event) {
                    tracing::warn!(%refused, "cluster");
                }
                if thread.perform_all(&mut driver).is_err() {
                    return;
                }
                thread.is_transfer_blocked.set(false);
            }
        }
        let event = match messages.recv_timeout(tick) {
            Ok(Message::Event(event)) => event,
            Ok(Message::JournalGrew) => {
                // Before the journal's end is read, so that the next append notifies the driver again.
                cluster.has_grown.store(false, Ordering::Release);
                Event::Journaled { end: node.journal.effects_end() }
            }
            Ok(Message::Request(Event::Transfer { .. }, reply)) if cluster.hooks().has_long_script() => {
                let _ = reply.send(Err(Refused::Busy)); // The requester may have timed out.
                continue;
            }
            Ok(Message::Request(event, reply)) => {
                thread.record_transfer(&event);
                let result = driver.step(env::monotonic_ns(), event);
                let performed = thread.perform_all(&mut driver);
                let result = if thread.is_transfer_blocked.take() { Err(Refused::Busy) } else { result };
                // The requester may have timed out.
                drop(reply.send(result));
                if performed.is_err() {
                    return;
                }
                continue;
            }
            Ok(Message::View(reply)) => {
                drop(reply.send(view(&driver)));
                continue;
            }
            Ok(Message::AwaitCopies(request)) => {
                publisher.add_request(request);
                continue;
            }
            Ok(Message::Withdraw(reply)) => {
                // What was synced since is not acknowledged any more.
                let _ = reply.send(driver.last()); // The requester waits for it.
                return;
            }
            Ok(Message::Close(reply)) => {
                if cluster.gate.leader_epoch().leads() {
                    thread.stop_serving();
                }
                cluster.follow(None);
                let _ = reply.send(driver.last()); // The requester waits for it.
                return;
            }
            Err(mpsc::RecvTimeoutError::Timeout) => Event::Time,
            Ok(Message::Stop) | Err(mpsc::RecvTimeoutError::Disconnected) => return,
        };
        if let Err(refused) = driver.step(env::monotonic_ns(), event) {
            tracing::warn!(%refused, "cluster");
        }
        if thread.perform_all(&mut driver).is_err() {
            return;
        }
    }
}

fn view(driver: &Driver) -> View {
    View { leader: driver.leader(), members: driver.status(), last: driver.last(), applied: driver.applied() }
}

/// The syncer's thread.
pub(super) fn sync(node: &Node, requests: &mpsc::Receiver<Position>) {
    let cluster = node.cluster.as_ref().expect("only members sync for others");
    while let Ok(mut end) = requests.recv() {
        while let Ok(later) = requests.try_recv() {
            end = end.max(later);
        }
        while node.journal.durable() < end {
            if node.journal.sync().is_err() {
                if node.is_stopping() {
                    return;
                }
                // The device has no room. What waits in memory is not acknowledged until there is some.
                std::thread::sleep(Duration::from_millis(journal::RETRY_MS));
            }
        }
        cluster.send(Message::Event(Event::Synced { end: node.journal.durable() }));
    }
}

/// The journal has stopped, and the process with it.
struct Stopped;

impl From<journal::Error> for Stopped {
    fn from(_: journal::Error) -> Stopped {
        Stopped
    }
}

struct DriverThread<'n> {
    node: &'n Arc<Node>,
    cluster: &'n Cluster,
    syncs: mpsc::Sender<Position>,
    /// A transfer was given up because a command did not end soon.
    is_transfer_blocked: Cell<bool>,
}

/// Closes the partitions, as at the end of leadership.
#[cfg(test)]
pub(super) fn close(node: &Arc<Node>) {
    let cluster = node.cluster.as_ref().expect("only members close partitions");
    DriverThread { node, cluster, syncs: mpsc::channel().0, is_transfer_blocked: Cell::new(false) }.set_closed(true);
}

impl DriverThread<'_> {
    /// Does all that the driver asks for.
    fn perform_all(&self, driver: &mut Driver) -> Result<(), Stopped> {
        while let Some(action) = driver.next_action() {
            self.perform(driver, action)?;
        }
        Ok(())
    }

    fn perform(&self, driver: &mut Driver, action: Action) -> Result<(), Stopped> {
        let (node, cluster) = (self.node, self.cluster);
        match action {
            Action::SaveVote(vote) => self.save(VOTE_PATH, &vote.encode())?,
            Action::SaveMembers(members) => {
                self.save(MEMBERS_PATH, &members.encode())?;
                cluster.hooks().members_changed(&members);
                *cluster.members.lock() = members;
            }
            Action::EnableFeatures(bits) => {
                let features = Features::from_bits(bits);
                self.save_with(FEATURES_PATH, || node.enable_features(features))?;
                tracing::info!(features = ?features.names(), "the cluster is upgraded");
            }
            Action::Append(append) => driver.appended(append.write(&node.journal, node.clock.wall_ms())?),
            Action::Sync { end } => drop(self.syncs.send(end)),
            Action::Send(frame) => cluster.hooks().send(frame),
            Action::Serve { term, raise } => self.serve(term, raise)?,
            Action::Hold if !self.try_close() => {
                self.is_transfer_blocked.set(true);
                driver.not_held();
            }
            Action::Hold => {
                if cluster.gate.is_transfer_leased(env::monotonic_ns()) {
                    cluster.gate.mark_lease_held();
                }
                driver.stopped(node.journal.effects_end());
            }
            Action::Stop => {
                self.stop_serving();
                driver.stopped(node.journal.effects_end());
            }
            Action::Follow { leader } => cluster.follow(leader),
            Action::Load { job, entries } => {
                cluster.loads_wanted.fetch_add(1, Ordering::AcqRel);
                cluster.update_drafts(|drafts| drafts.loads += 1);
                drop(cluster.jobs.send(Job::Load { job, entries }));
            }
            Action::Apply { job, entries } => drop(cluster.jobs.send(Job::Apply { job, entries })),
            Action::Committed { end } => cluster.gate.commit(end),
            Action::Confirmed { read } => cluster.gate.confirm(read),
            Action::GiveFiles { to } => cluster.hooks().offer_files(to),
            Action::TakeCheckpoint => cluster.update_drafts(|drafts| drafts.may_take = true),
            Action::ForgetBefore { start } => {
                cluster.log_start.store(start.to_raw(), Ordering::Release);
                cluster.update_drafts(|drafts| drafts.may_forget = true);
            }
            Action::Removed => cluster.hooks().removed(),
            Action::Retire(fault) => cluster.hooks().retired(fault),
            Action::DeleteLog(members) => cluster.hooks().delete_log(members),
        }
        Ok(())
    }

    fn stop_serving(&self) {
        let (node, cluster) = (self.node, self.cluster);
        cluster.hooks().end_scripts(true);
        self.set_closed(true);
        cluster.hooks().end_scripts(false);
        // What is not committed yet may never be. An entry behind it decides it, or the state is loaded.
        cluster.uncommitted_tail.begin(cluster.gate.committed(), node.journal.effects_end());
        node.blobs.store.end_era();
        cluster.gate.end_epoch();
        cluster.hooks().end_serving();
        tracing::info!("this node is no longer the leader");
    }

    /// Notes whether the lease will hold for as long as commands may run after a transfer has begun, which ends it.
    fn record_transfer(&self, event: &Event) {
        if matches!(event, Event::Transfer { .. }) {
            let now_ns = env::monotonic_ns();
            let is_leased = self.cluster.lease.holds(now_ns + HANDOVER_NS_MAX);
            self.cluster.gate.record_transfer(if is_leased { now_ns + HANDOVER_NS_MAX } else { 0 });
        }
    }

    /// Writes a file that later actions rest on. Without room on the device, or without file descriptors, it waits:
    /// until then this member takes no part.
    fn save(&self, path: &str, bytes: &[u8]) -> Result<(), Stopped> {
        self.save_with(path, || env::write_whole(&*self.node.disk, path, bytes))
    }

    /// As [`Self::save`], for a file that `write` writes.
    fn save_with(&self, path: &str, write: impl Fn() -> std::io::Result<()>) -> Result<(), Stopped> {
        let mut has_waited = false;
        loop {
            let Err(source) = write() else { return Ok(()) };
            if !journal::is_space(&source) && !env::is_out_of_descriptors(&source) {
                self.node.journal.stop(journal::Error::SyncFailed { file: path.to_owned(), source });
                return Err(Stopped);
            }
            if self.node.is_stopping() {
                return Err(Stopped);
            }
            if !std::mem::replace(&mut has_waited, true) {
                tracing::error!(file = path, %source, "cannot write the cluster state; this node neither votes nor replicates until the write succeeds");
            }
            std::thread::sleep(Duration::from_millis(journal::RETRY_MS));
        }
    }

    /// Closes all partitions at one moment, in which no command runs. Returns false if that does not come soon: then nothing has
    /// changed.
    fn try_close(&self) -> bool {
        let (node, cluster, begun) = (self.node, self.cluster, Instant::now());
        let lock = |id| node.keyspace.lock_within(id, COMMANDS_TIME_MAX.saturating_sub(begun.elapsed()));
        let partitions: Option<Vec<_>> = node.keyspace.ids().map(lock).collect();
        let Some(mut partitions) = partitions else { return false };
        cluster.applied_end.fetch_max(node.journal.effects_end().to_raw(), Ordering::AcqRel);
        cluster.is_open.store(false, Ordering::Release);
        for partition in &mut partitions {
            partition.is_closed = true;
        }
        true
    }

    /// Opens or closes every partition, each under its lock: what ran there is over then.
    fn set_closed(&self, is_closed: bool) {
        let (node, cluster) = (self.node, self.cluster);
        let note_end = || {
            if is_closed {
                // What the live state shows lies before this, until something else is applied or loaded.
                cluster.applied_end.fetch_max(node.journal.effects_end().to_raw(), Ordering::AcqRel);
            }
        };
        // Once the partitions are closed, checkpoints begin there. Segments before may be gone, so this cannot wait for a slow script.
        note_end();
        cluster.is_open.store(false, Ordering::Release);
        for id in node.keyspace.ids() {
            node.keyspace.lock(id).is_closed = is_closed;
        }
        note_end();
        cluster.is_open.store(!is_closed, Ordering::Release);
    }

    fn serve(&self, term: u64, raise: u64) -> Result<(), Stopped> {
        let (node, cluster) = (self.node, self.cluster);
        node.clock.begin_leading();
        node.journal.set_term(term);
        // The versions of a shard that is being filled must follow the parent's. Its activation raises them.
        if 0 < raise && !node.is_being_filled() {
            self.raise_versions(term, raise)?;
        }
        if node.keyspace.ids().any(|id| node.keyspace.lock(id).has_annotations()) {
            node.keyspace.follow_annotations();
        }
        if !cluster.gate.leader_epoch().leads() {
            cluster.gate.begin_epoch();
        }
        cluster.hooks().begin_serving();
        cluster.gate.resume();
        self.set_closed(false);
        tracing::info!(term, "this node is now the leader");
        // Wakes the commands that wait for a leader.
        cluster.follow(Some(cluster.me));
        cluster.notify_growth();
        Ok(())
    }

    /// So that no version ever names two contents: a leader before may have given some to batches that were lost.
    fn raise_versions(&self, term: u64, raise: u64) -> Result<(), Stopped> {
        let node = self.node;
        let raised = |partition| {
            let version = node.keyspace.lock(partition).version();
            Batch { partition, version: Version(version.0 + raise), effects: b"" }
        };
        let batches: Vec<Batch<'_>> = node.keyspace.ids().map(raised).collect();
        let Batch { partition, version, effects } = batches[0];
        let (kind, body) = match batches.len() {
            1 => (RecordKind::Batch, effects.to_vec()),
            _ => (RecordKind::MultiBatch, batch::encode_several(batches.into_iter())),
        };
        let head = RecordHead { kind, partition, version, time: node.clock.wall_ms(), term };
        let at = node.journal.append(&head, &body, Reserve::Applied)?.start;
        let record = Record { head, frontier: Position::ZERO, body: &body };
        let mut fetch = |_: &_| unreachable!("nothing is changed in place");
        replay_record(&node.keyspace, at, &record, Order::Replicated, &mut fetch, &mut Vec::new())
            .expect("these batches were just made");
        Ok(())
    }
}
