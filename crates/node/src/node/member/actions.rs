//! Performs the actions that the replication driver asks for.
//!
//! Deliberately not here: syncing the journal and applying entries, which may take long. Heartbeats must not wait for them.

use super::last_term::LastTerm;
use super::{Cluster, Job};
use crate::directory::manifest::Features;
use crate::node::Node;
use base::Version;
use env::Clock;
use journal::{RecordHead, RecordKind, Reserve};
use keyspace::record::batch::{self, Batch};
use keyspace::replay::{Order, replay_record};
use replication::{Action, Driver, Event, FEATURES_PATH, MEMBERS_PATH, VOTE_PATH};
use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// A transfer revokes the lease. If the lease would have lasted this much longer, and all commands finish within this
/// time, their replies need no read index: no other leader can exist until the transfer proceeds.
const TRANSFER_LEASE_NS: u64 = 100_000_000;
/// How long a transfer waits for running commands. This node sends no heartbeats meanwhile.
const COMMANDS_TIME_MAX: Duration = Duration::from_nanos(TRANSFER_LEASE_NS / 2);

/// The journal has stopped after a fatal error, or the node is stopping.
pub(super) struct Stopped;

/// Performs the actions of the replication driver.
pub(super) struct Performer<'n> {
    node: &'n Node,
    cluster: &'n Cluster,
    /// Whether a transfer was aborted because a command did not finish in time.
    pub(super) is_transfer_blocked: Cell<bool>,
}

/// Closes the partitions, as at the end of leadership.
#[cfg(test)]
pub(crate) fn close(node: &Node) {
    Performer::new(node).set_closed(true);
}

/// Ends the standby of a member that leads a group of one. It begins to serve once more, with open partitions.
pub(crate) fn serve_after_standby(node: &Node) {
    let performer = Performer::new(node);
    performer.set_closed(true);
    node.keyspace.set_standby(false);
    // Only a raise can fail.
    _ = performer.serve(node.journal.term(), 0);
}

/// Whether an action neither waits for a partition nor syncs a file, so that any thread may perform it.
pub(super) fn is_quick(action: &Action) -> bool {
    matches!(
        action,
        Action::Append(_)
            | Action::Sync { .. }
            | Action::Send(_)
            | Action::Apply { .. }
            | Action::Committed { .. }
            | Action::ReadConfirmed { .. }
    )
}

impl<'n> Performer<'n> {
    pub(super) fn new(node: &'n Node) -> Performer<'n> {
        let cluster = node.cluster.as_ref().expect("only members have a driver");
        Performer { node, cluster, is_transfer_blocked: Cell::new(false) }
    }

    pub(super) fn perform(&self, driver: &mut Driver, action: Action) -> Result<(), Stopped> {
        let (node, cluster) = (self.node, self.cluster);
        match action {
            Action::SaveVote(vote) => self.save(VOTE_PATH, || cluster.vote_file.lock().save(&*node.disk, vote))?,
            Action::SaveMembers(members) => {
                self.save(MEMBERS_PATH, || env::write_whole(&*node.disk, MEMBERS_PATH, &members.encode()))?;
                cluster.hooks().members_changed(&members);
                *cluster.members.lock() = members;
            }
            Action::EnableFeatures(bits) => {
                let features = Features::from_bits(bits);
                self.save(FEATURES_PATH, || node.enable_features(features))?;
                tracing::info!(features = ?features.names(), "the cluster is upgraded");
            }
            Action::Append(append) => {
                driver.appended(append.write(&node.journal, node.clock.wall_ms()).map_err(|error| self.stop(error))?);
            }
            Action::Sync { end } => cluster.request_sync(node, end),
            Action::Send(_) if cluster.unsendable.is_silent() => {}
            Action::Send(frame) => cluster.hooks().send(frame),
            Action::StartServing { term, raise } => self.serve(term, raise)?,
            Action::PauseWrites if !self.try_close() => {
                self.is_transfer_blocked.set(true);
                driver.pause_failed();
            }
            Action::PauseWrites => {
                if cluster.gate.is_transfer_leased(env::monotonic_ns()) {
                    cluster.gate.mark_lease_held();
                }
                driver.stopped(node.journal.effects_end());
            }
            Action::StopServing => {
                self.stop_serving();
                driver.stopped(node.journal.effects_end());
            }
            Action::LeaderChanged { leader } => {
                if leader.is_some_and(|leader| leader != cluster.me) {
                    cluster.unsendable.end_silence();
                }
                cluster.follow(leader);
            }
            Action::Load { job, entries } => {
                cluster.loads_wanted.fetch_add(1, Ordering::AcqRel);
                cluster.update_drafts(|drafts| drafts.loads += 1);
                cluster.add_job(Job::Load { job, entries });
            }
            Action::Apply { job, entries } => cluster.add_job(Job::Apply { job, entries }),
            Action::Committed { end } => cluster.gate.commit(end),
            Action::ReadConfirmed { read } => cluster.gate.confirm(read),
            Action::OfferSnapshot { to } => cluster.hooks().offer_snapshot(to),
            Action::InstallCheckpoint => cluster.update_drafts(|drafts| drafts.may_install = true),
            Action::LogCompacted { start } => {
                cluster.log_start.store(start.to_raw(), Ordering::Release);
                cluster.update_drafts(|drafts| drafts.is_log_compacted = true);
            }
            Action::Removed => cluster.hooks().removed(),
            Action::Retire(fault) => cluster.hooks().retired(fault),
            Action::DeleteLog(members) => cluster.hooks().delete_log(members),
        }
        Ok(())
    }

    pub(super) fn stop_serving(&self) {
        let (node, cluster) = (self.node, self.cluster);
        cluster.hooks().end_scripts(true);
        self.set_closed(true);
        cluster.hooks().end_scripts(false);
        // Uncommitted writes may never be committed. They are resolved when a later entry is applied, or the live state
        // is reloaded.
        cluster.uncommitted_tail.begin(cluster.gate.committed(), node.journal.effects_end());
        *cluster.last_term.lock() = Some(Arc::new(LastTerm::of(cluster, &node.journal)));
        node.blobs.store.end_era();
        cluster.gate.end_epoch();
        cluster.leader.send_modify(|_| ());
        cluster.hooks().end_serving();
        tracing::info!("this node is no longer the leader");
    }

    /// Before a transfer revokes the lease, records whether the lease would have lasted for another
    /// [`TRANSFER_LEASE_NS`].
    pub(super) fn record_transfer(&self, event: &Event) {
        if matches!(event, Event::Transfer { .. }) {
            let now_ns = env::monotonic_ns();
            let is_leased = self.cluster.lease.is_valid(now_ns + TRANSFER_LEASE_NS);
            self.cluster.gate.record_transfer(if is_leased { now_ns + TRANSFER_LEASE_NS } else { 0 });
        }
    }

    /// Stops the node, because the driver cannot continue after `error`.
    fn stop(&self, error: journal::Error) -> Stopped {
        self.node.journal.stop(error);
        Stopped
    }

    /// Calls `write`, which durably writes a file that later actions depend on. While the disk refuses that, it retries.
    /// The member neither votes nor replicates meanwhile.
    fn save(&self, path: &str, write: impl Fn() -> std::io::Result<()>) -> Result<(), Stopped> {
        let saved = loop {
            let Err(source) = self.node.disk_reserve.release_if_full(&write) else { break Ok(()) };
            if env::WriteFault::of(&source).is_none() {
                break Err(self.stop(journal::Error::SyncFailed { file: path.to_owned(), source }));
            }
            if self.node.is_stopping() {
                break Err(Stopped);
            }
            if !self.cluster.awaits_disk.swap(true, Ordering::Relaxed) {
                tracing::error!(file = path, %source, "cannot write the cluster state; this node neither votes nor replicates until the write succeeds");
            }
            std::thread::sleep(Duration::from_millis(journal::RETRY_MS));
        };
        self.cluster.awaits_disk.store(false, Ordering::Relaxed);
        saved
    }

    /// Locks all partitions at once, so that no command is running, and closes them. Returns false, and changes
    /// nothing, if it does not get the locks in time.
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

    /// Opens or closes the partitions one by one. Taking a partition's lock waits for the command that is running
    /// there.
    fn set_closed(&self, is_closed: bool) {
        let (node, cluster) = (self.node, self.cluster);
        let record_end = || {
            if is_closed {
                // The live state contains nothing after this position, until an entry is applied or loaded.
                cluster.applied_end.fetch_max(node.journal.effects_end().to_raw(), Ordering::AcqRel);
            }
        };
        // Once this node does not serve, checkpoints begin at `applied_end`. Its old value may be in a removed segment,
        // so update it now, and not only after a slow script has released its locks.
        record_end();
        cluster.is_open.store(false, Ordering::Release);
        for id in node.keyspace.ids() {
            node.keyspace.lock(id).is_closed = is_closed || node.keyspace.is_standby();
        }
        record_end();
        cluster.is_open.store(!is_closed, Ordering::Release);
    }

    fn serve(&self, term: u64, raise: u64) -> Result<(), Stopped> {
        let (node, cluster) = (self.node, self.cluster);
        node.clock.begin_leading();
        node.journal.set_term(term);
        // The versions of a shard that is being filled must follow the parent's. Its activation raises them.
        if 0 < raise && !node.is_being_filled() {
            // Those of a standby follow the primary's. It still needs the record, whose commit passes the end of the recovered journal.
            self.raise_versions(term, if node.keyspace.is_standby() { 0 } else { raise })?;
        }
        if node.keyspace.ids().any(|id| node.keyspace.lock(id).has_annotations()) {
            node.keyspace.follow_annotations();
        }
        if !cluster.gate.leader_epoch().leads() {
            // The writes of other leaders were replayed or loaded, which no witness notices.
            node.keyspace.ids().for_each(|id| node.keyspace.lock(id).waiting.watching.see_all());
            cluster.gate.begin_epoch();
        }
        cluster.hooks().begin_serving();
        cluster.gate.resume();
        self.set_closed(false);
        tracing::info!(term, "this node is now the leader");
        // Wakes the commands that wait for a leader.
        cluster.follow(Some(cluster.me));
        cluster.propose();
        Ok(())
    }

    /// Raises the version of every partition, so that no version is reused. An earlier leader may have assigned the
    /// next versions to batches that were never committed.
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
        let appended = node.journal.append(&head, &body, Reserve::Applied).map_err(|error| self.stop(error))?;
        let (at, record) = (appended.start, appended.record(head, &body));
        let mut fetch = |_: &_| unreachable!("nothing is changed in place");
        replay_record(&node.keyspace, at, &record, Order::Replicated, &mut fetch, &mut Vec::new())
            .expect("these batches were just made");
        Ok(())
    }
}
