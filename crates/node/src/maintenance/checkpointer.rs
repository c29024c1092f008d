//! Writes checkpoints of all partitions while the node serves, and removes journal segments afterwards. One such round is
//! a *cycle*. The *tail* is the part of the journal after the start of the checkpoints, which a restart replays.
//!
//! ```text
//! a draft for each partition (`checkpoint_draft.rs`) ─► journal synced ─► blob files moved and synced
//! ─► all roots renamed ─► directory synced ─► unneeded segments and key files removed
//! ```
//!
//! A segment is removed when it is before the start of every checkpoint, no checkpoint may point into it, and no key
//! points into it now. The second condition does not follow from the third: to change a value in place, replay may need
//! the value as it was when the checkpoint was written. A member also keeps its last segments (`recent_segments.rs`).
//!
//! Invariants: a checkpoint is renamed only when everything it points to is durable; at most one cycle runs at a time.

use crate::directory::manifest::Features;
use crate::directory::open::{CHECKPOINT_DIR, checkpoint_path, draft_path, live_segments};
use crate::maintenance::checkpoint_draft::{Draft, Plan};
use crate::maintenance::compaction::{Compactor, Step};
use crate::maintenance::journal_scrub::JournalScrubber;
use crate::maintenance::key_files::KeyFileKeeper;
use crate::node::Node;
use crate::node::member::Cluster;
use crate::pool::Next;
use crate::state::checkpoints::{NONE_NS, QUIET_TAIL_BYTES, State};
use base::{TimeMs, Version};
use env::{Clock, WriteFault};
use journal::{Position, SegmentId};
use keyspace::checkpoint::Header;
use keyspace::key_file::OnDamage;
use keyspace::replay::RESTART_GAP;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub use crate::state::checkpoints::CheckpointError;

/// How often the housekeeper checks whether there is work.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The same between two steps of a compaction.
const COMPACTION_INTERVAL: Duration = Duration::from_millis(10);
/// The same for an idle replica of a shard other than 0.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A failed cycle is retried even if no checkpoint is due. The retry follows after this pause, or after `RETRY_FACTOR`
/// times the cycle's duration if that is longer, because each attempt may fill the disk.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(5);
const RETRY_FACTOR: u32 = 100;
/// The same factor for cycles that would free space on a full disk.
const RECLAIM_FACTOR: u32 = 10;

/// After this many polls without a write, the node is idle and a checkpoint disturbs no client.
const QUIET_POLLS: u32 = 10;
/// An idle node's checkpoint only makes a start after a crash faster. So the tail must be this many times what a cycle writes again
/// whether it has changed or not, and this part of the keys that it scans.
const QUIET_REWRITTEN_FACTOR: u64 = 4;
const QUIET_SCANNED_DIVISOR: u64 = 16;

/// A start that has replayed more is followed by a cycle.
const LONG_REPLAY_BYTES: u64 = 4 << 20;

/// Under load, a cycle starts when merges have replaced this part of the key files.
const REPLACED_DIVISOR: u64 = 4;
/// Smaller replaced key files never justify a cycle.
const REPLACED_BYTES_MIN: u64 = 4 << 20;

/// The size of a cycle's work.
#[derive(Clone, Copy, Default)]
#[expect(clippy::struct_field_names, reason = "a size is named with its unit")]
struct Written {
    /// The size of the roots, which every cycle writes whole.
    root_bytes: u64,
    /// The size of the key files of the keys in memory, which a cycle scans.
    scanned_bytes: u64,
    /// Bytes of values appended to the journal. They are after the cycle's start, so they are part of the tail.
    journaled_bytes: u64,
}

impl Written {
    /// The size of the tail at which the next cycle starts. It is at least the size of the checkpoints; otherwise
    /// scanning the keys would cost more than the commands do. Bytes that this cycle added to the tail do not count.
    fn tail_bytes_due(self, tail_bytes_min: u64) -> u64 {
        self.journaled_bytes + tail_bytes_min.max(self.root_bytes + self.scanned_bytes + self.journaled_bytes)
    }

    /// As [`Written::tail_bytes_due`], when there are no writes.
    fn tail_bytes_due_quiet(self) -> u64 {
        let for_writing = QUIET_REWRITTEN_FACTOR * (self.root_bytes + self.journaled_bytes);
        self.journaled_bytes + QUIET_TAIL_BYTES.max(for_writing).max(self.scanned_bytes / QUIET_SCANNED_DIVISOR)
    }
}

/// The state of the housekeeper, which runs checkpoints, merges, repairs and the maintenance of blob files.
#[derive(Default)]
pub(crate) struct Housekeeper {
    compactor: Compactor,
    scrubber: JournalScrubber,
    key_files: KeyFileKeeper,
    quiet_polls: u32,
    tail_last: Option<Position>,
    retry_ns: Option<u64>,
    reclaim_ns: u64,
}

impl Housekeeper {
    pub(crate) fn turn(&mut self, node: &Node) -> Next {
        node.track_active_segment();
        let wanted = node.housekeeping.state.lock().cycles.wanted;
        let (tail, tail_bytes) = (node.journal.content_end(), node.tail_bytes());
        self.quiet_polls = match self.tail_last.replace(tail) {
            // A member has yet to load its state.
            None if !wanted => return Next::after(POLL_INTERVAL),
            Some(last) if last == tail => self.quiet_polls.saturating_add(1),
            _ => 0,
        };
        let is_more_than = |bytes: &AtomicU64| bytes.load(Ordering::Relaxed) < tail_bytes;
        let is_due = is_more_than(&node.checkpoints.tail_bytes_due)
            || (self.quiet_polls == QUIET_POLLS && is_more_than(&node.checkpoints.tail_bytes_due_quiet))
            || node.would_replay_again(tail_bytes);
        let is_scrubbing = self.scrubber.turn(node);
        node.repair_turn();
        let step = self.compactor.turn(node);
        let merged = step == Step::Checkpoint || (step == Step::Idle && node.merge_turn(0 < self.quiet_polls));
        node.blobs_turn();
        let has_key_work = self.key_files.turn(node);
        // While more merges follow, one checkpoint frees the files of several.
        let is_quiet = QUIET_POLLS <= self.quiet_polls && step == Step::Idle && !has_key_work;
        let merged = merged || node.has_replaced_key_files(is_quiet);
        let is_retry_due = self.retry_ns.is_some_and(|retry_ns| retry_ns <= node.clock.monotonic_ns());
        let is_hopeless = self.retry_ns.is_some() && node.journal.is_full();
        if (wanted || self.reclaim_ns <= node.clock.monotonic_ns()) && node.can_reclaim() {
            node.disk_reserve.release_for(|| node.checkpoint_or_report());
            self.reclaim_ns = node.next_attempt_ns(RECLAIM_FACTOR);
        } else if wanted || is_retry_due || ((is_due || merged) && !is_hopeless) {
            node.checkpoint_or_report();
        } else if has_key_work {
            return Next::after(Duration::ZERO);
        } else if step != Step::Idle {
            return Next::after(COMPACTION_INTERVAL);
        } else {
            let is_idle = !node.is_main && !is_scrubbing && QUIET_POLLS < self.quiet_polls;
            return Next::tick(if is_idle { IDLE_POLL_INTERVAL } else { POLL_INTERVAL });
        }
        self.retry_ns = node.checkpoint_failed().then(|| node.next_attempt_ns(RETRY_FACTOR));
        Next::after(if has_key_work { Duration::ZERO } else { POLL_INTERVAL })
    }
}

impl Node {
    /// Requests a checkpoint of all partitions. Returns false, and does nothing, if one is already requested or
    /// running.
    pub fn request_checkpoint(&self) -> bool {
        let mut state = self.housekeeping.state.lock();
        if state.cycles.wanted || state.cycles.is_running() {
            return false;
        }
        state.cycles.schedule();
        self.tasks.housekeeper.wake();
        true
    }

    /// Requests a checkpoint of all partitions that starts after this call. It follows the running one, if there is
    /// one.
    pub fn schedule_checkpoint(&self) {
        self.housekeeping.state.lock().cycles.schedule();
        self.tasks.housekeeper.wake();
    }

    /// Writes a checkpoint of all partitions now, after the one in progress if there is one. Blocks.
    ///
    /// # Errors
    /// As [`Node::checkpoint_all`].
    pub fn checkpoint_now(&self) -> Result<(), CheckpointError> {
        let mut state = self.housekeeping.state.lock();
        let awaited = state.cycles.schedule();
        self.tasks.housekeeper.wake();
        while state.cycles.ended < awaited && !state.stopping {
            self.housekeeping.changed.wait(&mut state);
        }
        match state.cycles.succeeded {
            succeeded if awaited <= succeeded => Ok(()),
            _ if state.stopping => Err(CheckpointError::Stopping),
            _ => Err(CheckpointError::Io(std::io::Error::other("see the log"))),
        }
    }

    /// Whether a checkpoint is being written.
    pub fn is_checkpointing(&self) -> bool {
        let state = self.housekeeping.state.lock();
        state.cycles.wanted || state.cycles.is_running()
    }

    /// When the last checkpoint of all partitions was finished. Before the first one, when the directory was opened, as
    /// with LASTSAVE.
    pub fn checkpoint_finished(&self) -> TimeMs {
        TimeMs(self.checkpoints.finished.load(Ordering::Acquire))
    }

    /// How long the running checkpoint has taken so far. `None` if none is running.
    pub fn checkpoint_runs_for(&self) -> Option<Duration> {
        let begun_ns =
            Some(self.checkpoints.begun_ns.load(Ordering::Relaxed)).filter(|begun_ns| *begun_ns != NONE_NS)?;
        Some(Duration::from_nanos(self.clock.monotonic_ns().saturating_sub(begun_ns)))
    }

    /// How long the last checkpoint took, if there was one since the start.
    pub fn checkpoint_took(&self) -> Option<Duration> {
        let took_ns = Some(self.checkpoints.took_ns.load(Ordering::Relaxed)).filter(|took_ns| *took_ns != NONE_NS);
        took_ns.map(Duration::from_nanos)
    }

    /// Whether the last attempt at a checkpoint failed.
    pub fn checkpoint_failed(&self) -> bool {
        self.housekeeping.state.lock().cycles.failed()
    }

    /// The number of batches that the last checkpoint may lack. A batch over several partitions counts once for each.
    /// `now` has the current versions of the partitions.
    pub fn batches_since_checkpoint(&self, now: &[Version]) -> u64 {
        let version = |header: &Option<Header>| header.as_ref().map_or(0, |header| header.start_version.0);
        let checkpointed: Vec<u64> = self.checkpoints.state.lock().headers.iter().map(version).collect();
        // The versions that a restart or an election has skipped are not batches.
        now.iter().zip(checkpointed).map(|(now, checkpointed)| now.0.saturating_sub(checkpointed) % RESTART_GAP).sum()
    }

    /// Journal bytes after which the next cycle starts.
    pub(crate) fn checkpoint_tail_bytes(&self) -> u64 {
        self.checkpoints.tail_bytes_due.load(Ordering::Relaxed)
    }

    /// Journal bytes that a restart would replay, and those of the transfers that it would repeat.
    pub fn tail_bytes(&self) -> u64 {
        let start = self.checkpoints.state.lock().tail;
        let mut bytes = self.memory.transfer_bytes();
        for segment in self.journal.segments() {
            if segment.id > start.segment {
                bytes += segment.bytes;
            } else if segment.id == start.segment {
                bytes += segment.bytes.saturating_sub(u64::from(start.offset));
            }
        }
        bytes
    }

    /// Whether the start has replayed a long tail that no cycle has shortened since. A cycle then follows even under load, because the
    /// next crash would repeat that replay. A failed cycle is retried as any other.
    fn would_replay_again(&self, tail_bytes: u64) -> bool {
        LONG_REPLAY_BYTES < self.recovered.bytes.min(tail_bytes)
            && self.counters.checkpoints.load(Ordering::Relaxed) == 0
            && self.is_loaded()
            && !self.checkpoint_failed()
    }

    /// The end of a pause of `factor` times the last cycle's duration.
    fn next_attempt_ns(&self, factor: u32) -> u64 {
        let pause = RETRY_PAUSE_MIN.max(self.checkpoint_took().unwrap_or_default() * factor);
        self.clock.monotonic_ns() + pause.as_nanos() as u64
    }

    /// Whether the key files that merges have replaced justify the checkpoint that lets them go.
    fn has_replaced_key_files(&self, is_quiet: bool) -> bool {
        let replaced_bytes = self.key_store().counters.replaced_bytes.load(Ordering::Relaxed);
        let are_many =
            || (self.listed_key_bytes() / REPLACED_DIVISOR).max(self.checkpoints.tail_bytes_min / 4) < replaced_bytes;
        REPLACED_BYTES_MIN < replaced_bytes
            && !self.checkpoint_failed()
            && (is_quiet || are_many() || 0 < self.lacking_disk_bytes())
    }

    /// The size of the key files of the installed checkpoints.
    pub(crate) fn listed_key_bytes(&self) -> u64 {
        self.checkpoints.key_files.lock().iter().flatten().map(|file| file.listed.bytes).sum()
    }

    /// Whether the disk is full, and a checkpoint may free a segment, or lead to a merge of key files.
    fn can_reclaim(&self) -> bool {
        if !self.journal.write_fault().is_some_and(WriteFault::is_disk_full) {
            return false;
        }
        let has_replaced = 0 < self.key_store().counters.replaced_bytes.load(Ordering::Relaxed);
        let has_flushed = || self.key_file_stats().bytes.max(self.index_bytes()) < self.listed_key_bytes();
        if (has_replaced || 0 < self.tail_bytes()) && (self.keyspace.has_cold_keys() || has_flushed()) {
            return true;
        }
        let live = self.live_bytes();
        let is_dead = |id: SegmentId| live.get(&id.0).is_none_or(|bytes| *bytes == 0);
        self.journal.segments().iter().any(|segment| segment.sealed && is_dead(segment.id))
    }

    fn checkpoint_or_report(&self) {
        match self.checkpoint_all(false) {
            Ok(()) | Err(CheckpointError::Stopping | CheckpointError::Aborted) => {}
            Err(error) => {
                tracing::warn!(%error, "checkpoint failed; the previous checkpoint remains valid");
                std::thread::sleep(POLL_INTERVAL);
            }
        }
    }

    /// Writes a checkpoint of every partition, and removes segments that are not needed any more.
    ///
    /// # Durability
    /// On return, a restart reads these checkpoints, and the journal from where they began.
    ///
    /// # Errors
    /// See [`CheckpointError`]. The previous checkpoints stay valid. After a failed sync, the journal has called the
    /// fatal hook and has stopped.
    pub fn checkpoint_all(&self, even_when_stopping: bool) -> Result<(), CheckpointError> {
        self.checkpoint_interleaved(even_when_stopping, &mut || {})
    }

    /// As [`Node::checkpoint_all`], and calls `between_locks` whenever commands could run. A simulation runs them there.
    ///
    /// # Errors
    /// As [`Node::checkpoint_all`].
    pub fn checkpoint_interleaved(
        &self,
        even_when_stopping: bool,
        between_locks: &mut dyn FnMut(),
    ) -> Result<(), CheckpointError> {
        self.housekeeping.state.lock().cycles.begin();
        let begun_ns = self.clock.monotonic_ns();
        self.checkpoints.begun_ns.store(begun_ns, Ordering::Relaxed);
        let result = {
            let _state = self.cluster.as_ref().map(Cluster::lock_state);
            // A crash may have left some, and the cycle may need their space.
            self.remove_unneeded_key_files();
            let result =
                if self.has_keys() { self.checkpoint_cycle(even_when_stopping, between_locks) } else { Ok(()) };
            self.remove_unneeded_key_files();
            result
        };
        self.checkpoints.took_ns.store(self.clock.monotonic_ns().saturating_sub(begun_ns), Ordering::Relaxed);
        self.checkpoints.begun_ns.store(NONE_NS, Ordering::Relaxed);
        if result.is_err() {
            self.keyspace.ids().for_each(|id| self.keyspace.lock(id).forget_pieces());
            self.remove_drafts();
        }
        self.housekeeping.state.lock().cycles.end(&result);
        self.housekeeping.changed.notify_all();
        result
    }

    /// Sets the size from which a database of a partition gets key files.
    pub fn set_filed_bytes_min(&self, bytes: usize) {
        self.checkpoints.filed_bytes_min.store(bytes, Ordering::Relaxed);
    }

    fn plan(&self) -> Plan {
        // The disk reserve has inodes only for the roots.
        let has_inodes = self.journal.write_fault() != Some(WriteFault::Inodes);
        let bytes_min = self.checkpoints.filed_bytes_min.load(Ordering::Relaxed);
        let keeps_room = self.cold_keys.lacks_disk.load(Ordering::Relaxed) && self.journal.refusal().is_none();
        let has_room =
            !self.journal.is_full() || keeps_room && self.lacking_disk_bytes() < self.disk.free_bytes().unwrap_or(0);
        Plan {
            filed_bytes_min: (has_inodes && self.may_use(Features::KEY_FILES)).then_some(bytes_min),
            may_merge: has_room && !self.checkpoint_failed(),
        }
    }

    fn checkpoint_cycle(
        &self,
        even_when_stopping: bool,
        between_locks: &mut dyn FnMut(),
    ) -> Result<(), CheckpointError> {
        let (tail, mut drafts) = (self.journal.tail(), Vec::new());
        let loads = self.cluster.as_ref().map(Cluster::loads);
        // After `loads` was read: a load that is requested later aborts the cycle below.
        if !self.is_loaded() {
            return Err(CheckpointError::Aborted);
        }
        let replaced_bytes = self.key_store().counters.replaced_bytes.load(Ordering::Relaxed);
        let (mut shown, index_bytes, plan) = (Position::ZERO, self.index_bytes(), self.plan());
        let versions: Vec<Version> = self.keyspace.ids().map(|id| self.keyspace.lock(id).version()).collect();
        for id in self.keyspace.ids() {
            if !even_when_stopping && self.is_stopping() {
                return Err(CheckpointError::Stopping);
            }
            if self.cluster.as_ref().map(Cluster::loads) != loads {
                return Err(CheckpointError::Aborted);
            }
            drafts.push(self.write_draft(id, plan, between_locks)?);
            shown = shown.max(self.keyspace.lock(id).revealed);
        }
        self.journal.sync()?;
        // The commit may need the repair of an entry.
        let repair_or_stop = || {
            self.repair_turn();
            self.is_stopping()
        };
        if let (Some(cluster), Some(loads)) = (&self.cluster, loads)
            && !cluster.await_checkpoint(loads, shown, repair_or_stop)
        {
            return Err(CheckpointError::Aborted);
        }
        if self.journal.is_shared() {
            // The record that settles the checkpoint must not depend on the shared log.
            self.journal.sync()?;
        }
        // A restart does not replay the batches before the checkpoint, so their blob file changes must be carried out
        // now.
        self.settle_blobs_before(shown)?;
        self.blobs.store.sync_moves().map_err(|error| self.sync_failed("blobs", error))?;
        self.install_checkpoints(&drafts)?;
        self.key_store().counters.replaced_bytes.fetch_sub(replaced_bytes, Ordering::Relaxed);
        self.keyspace.ids().zip(versions).for_each(|(id, version)| self.keyspace.lock(id).drop_transfers(version));
        if self.is_salvaged.swap(false, Ordering::AcqRel) {
            *self.key_store().on_damage.lock() = OnDamage::Refuse;
            self.disk.remove(crate::directory::salvaged::SALVAGED_PATH)?;
        }
        let written = Written {
            root_bytes: drafts.iter().map(|draft| draft.root_bytes).sum(),
            scanned_bytes: drafts.iter().map(|draft| draft.scanned_bytes).sum(),
            journaled_bytes: drafts.iter().map(|draft| draft.journaled_bytes).sum(),
        };
        let key_files = drafts.iter().flat_map(|draft| &draft.key_files).map(|file| file.listed.bytes);
        let all_bytes = key_files.chain(drafts.iter().map(|draft| draft.root_bytes)).sum();
        let (headers, pinned) = drafts.into_iter().map(|draft| (Some(draft.header), draft.pinned)).unzip();
        *self.checkpoints.state.lock() = State { headers, pinned, tail };
        let due = written.tail_bytes_due(self.checkpoints.tail_bytes_min);
        self.checkpoints.tail_bytes_due.store(due, Ordering::Relaxed);
        self.checkpoints.tail_bytes_due_quiet.store(written.tail_bytes_due_quiet(), Ordering::Relaxed);
        self.checkpoints.finished.store(self.clock.wall_ms().0, Ordering::Release);
        self.compaction.set_checkpoint_size(all_bytes, index_bytes);
        self.counters.checkpoints.fetch_add(1, Ordering::Relaxed);
        if let Some(cluster) = &self.cluster {
            cluster.checkpoint_installed(self.checkpoints_start(), self.log_keep());
        }
        self.remove_segments()
    }

    /// Installs the checkpoints: renames their roots, and syncs the directory.
    fn install_checkpoints(&self, drafts: &[Draft]) -> Result<(), CheckpointError> {
        if drafts.iter().any(|draft| !draft.key_files.is_empty()) {
            self.sync_checkpoint_dir()?;
        }
        let _files = self.files_lock.lock();
        for draft in drafts {
            let id = draft.header.partition;
            self.disk.rename(&draft_path(id), &checkpoint_path(id))?;
            self.checkpoints.key_files.lock()[id.index()].clone_from(&draft.key_files);
        }
        self.sync_checkpoint_dir()
    }

    pub(crate) fn sync_checkpoint_dir(&self) -> Result<(), CheckpointError> {
        self.disk.sync_dir(CHECKPOINT_DIR).map_err(|error| self.sync_failed(CHECKPOINT_DIR, error))
    }

    /// The earliest start of any partition's checkpoint.
    pub(crate) fn checkpoints_start(&self) -> Position {
        let state = self.checkpoints.state.lock();
        let starts = state.headers.iter().map(|header| header.map_or(Position::ZERO, |header| header.start));
        starts.min().unwrap_or(Position::ZERO)
    }

    /// The start position for the checkpoint of a partition whose lock is held. All batches up to the partition's
    /// version are before it. On a follower, everything after it is not applied yet, or not committed yet.
    pub(crate) fn checkpoint_start(&self) -> Position {
        match &self.cluster {
            Some(cluster) if !cluster.serves() => cluster.applied_end(),
            _ => self.journal.content_end(),
        }
    }

    /// Stops the node after a failed sync, as for the journal. A sync is never retried: the retry may report success
    /// although data is lost, and segments would then be removed.
    pub(crate) fn sync_failed(&self, file: &str, source: std::io::Error) -> CheckpointError {
        if env::is_out_of_descriptors(&source) {
            return source.into(); // The sync was not attempted.
        }
        self.journal.stop(journal::Error::SyncFailed { file: file.to_owned(), source }).into()
    }

    /// Removes the temporary files of a failed checkpoint, which may have failed for lack of disk space.
    fn remove_drafts(&self) {
        for id in self.keyspace.ids() {
            match self.disk.remove(&draft_path(id)) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    tracing::warn!(%error, "cannot remove the temporary file of a failed checkpoint");
                }
                _ => {}
            }
        }
    }

    /// Keeps segments from `first` on, even if no restart needs them: they are still to be copied elsewhere.
    pub fn keep_segments_from(&self, first: SegmentId) {
        self.kept_from.store(first.0, Ordering::Relaxed);
    }

    /// Removes segments that no restart needs and no key points into.
    fn remove_segments(&self) -> Result<(), CheckpointError> {
        let first_recent = self.first_recent_segment();
        let _files = self.files_lock.lock();
        let log_start = self.cluster.as_ref().map(|cluster| cluster.log_start().segment);
        let mut needed: BTreeSet<u32> = BTreeSet::new();
        let first_needed = {
            let state = self.checkpoints.state.lock();
            needed.extend(state.pinned.iter().flatten());
            state.headers.iter().map(|header| header.map_or(SegmentId(0), |header| header.start.segment)).min()
        };
        for id in self.keyspace.ids() {
            let partition = self.keyspace.lock(id);
            needed.extend(live_segments(&partition));
            partition.each_pinned(|segment| _ = needed.insert(segment));
        }
        for segment in self.journal.segments() {
            let before_all = first_needed.is_some_and(|first| segment.id < first)
                && log_start.is_none_or(|start| segment.id < start)
                && segment.id < first_recent
                && segment.id.0 < self.kept_from.load(Ordering::Relaxed)
                && segment.id.0 < self.split_from.load(Ordering::Relaxed);
            if before_all && segment.sealed && !needed.contains(&segment.id.0) {
                self.journal.remove_segment(segment.id)?;
                self.counters.segments_removed.fetch_add(1, Ordering::Relaxed);
            }
        }
        Ok(())
    }

    /// The first segment that a restart or a failover may read. Merges skip it and all later ones, because emptying them frees
    /// nothing yet.
    pub(crate) fn first_tail_segment(&self) -> SegmentId {
        let first_recent = self.first_recent_segment();
        self.checkpoints.state.lock().tail.segment.min(first_recent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::checkpoints::Cycles;
    use crate::{MemoryLimit, Options};
    use base::DbId;
    use env::{RealClock, RealEntropy};
    use journal::{SEGMENT_BYTES_MIN, SyncMode};
    use keyspace::database::PieceLimits;
    use keyspace::{Begin, Tx};
    use sim::SimDisk;
    use std::sync::Arc;

    const FAILURE: Result<(), CheckpointError> = Err(CheckpointError::Journal(journal::Error::Stopped));

    fn open(disk: &SimDisk) -> Node {
        let options = Options {
            partition_count: 4,
            segment_bytes: 16 * SEGMENT_BYTES_MIN,
            sync: SyncMode::Os,
            memory: MemoryLimit::NONE,
            checkpoint_bytes: 1 << 30,
            pieces: PieceLimits::STANDARD,
            fatal: Box::new(|error| panic!("{error}")),
        };
        Node::open(Arc::new(disk.clone()), Arc::new(RealClock::new()), &RealEntropy, options, &()).unwrap()
    }

    /// Writes until the tail has grown by `bytes`, with a turn of the housekeeper after each tenth. So the node is never idle.
    fn write_under_load(node: &Node, bytes: u64) {
        let (mut housekeeper, mut spare) = (Housekeeper::default(), Vec::new());
        for _ in 0..10 {
            let wanted_bytes = node.tail_bytes() + bytes / 10;
            while node.tail_bytes() < wanted_bytes {
                let moment = node.moment();
                let begin = Begin { db: DbId(0), now: moment.now, clock: moment.clock, no_touch: false };
                let partitions = [node.keyspace.partition_of(b"key")];
                let mut tx = Tx::begin(&node.keyspace, &node.journal, &partitions, begin, &mut spare);
                tx.put_string(b"key", &[b'v'; 1000], None);
                tx.commit(&mut Vec::new());
                node.journal.write_through(node.journal.tail()).unwrap();
            }
            housekeeper.turn(node);
        }
    }

    #[test]
    fn one_cycle_follows_a_long_replay_even_under_load() {
        for (replayed_bytes, expected_count) in [(LONG_REPLAY_BYTES / 4, 0), (LONG_REPLAY_BYTES * 5 / 4, 1)] {
            let disk = SimDisk::new();
            let crashed = open(&disk);
            write_under_load(&crashed, replayed_bytes);
            let node = open(&SimDisk::holding(disk.content()));
            assert!(replayed_bytes <= node.recovered.bytes);
            write_under_load(&node, 2 * LONG_REPLAY_BYTES);
            assert_eq!(node.counters.checkpoints.load(Ordering::Relaxed), expected_count);
        }
    }

    #[test]
    fn the_checkpoints_of_an_idle_node_rewrite_at_most_a_quarter_of_what_clients_wrote() {
        for bytes in [0, 1 << 20, 30 << 20, 1 << 30] {
            for written in [
                Written { root_bytes: bytes, ..Written::default() },
                Written { journaled_bytes: bytes, ..Written::default() },
            ] {
                assert!(4 * bytes <= written.tail_bytes_due_quiet() - written.journaled_bytes, "{bytes}");
            }
        }
    }

    #[test]
    fn a_cycle_that_was_under_way_is_not_the_one_that_was_asked_for() {
        let mut cycles = Cycles::default();
        cycles.begin();
        let awaited = cycles.schedule();
        cycles.end(&Ok(()));
        assert!(cycles.ended < awaited && cycles.wanted);
        cycles.begin();
        assert!(cycles.is_running() && !cycles.wanted);
        cycles.end(&Ok(()));
        assert!(awaited <= cycles.succeeded);
        assert_eq!(cycles.schedule(), awaited + 1);
    }

    #[test]
    fn failures_before_and_after_the_cycle_asked_for_are_not_its_own() {
        let mut cycles = Cycles::default();
        cycles.begin();
        cycles.end(&FAILURE);
        assert!(cycles.failed());
        let awaited = cycles.schedule();
        cycles.begin();
        cycles.end(&Ok(()));
        assert!(!cycles.failed());
        cycles.begin();
        cycles.end(&FAILURE);
        assert!(cycles.failed() && awaited <= cycles.succeeded);
    }

    #[test]
    fn an_abandoned_cycle_is_neither_a_failure_nor_a_success() {
        let mut cycles = Cycles::default();
        cycles.begin();
        cycles.end(&Err(CheckpointError::Aborted));
        assert!(!cycles.failed() && cycles.succeeded == 0);
    }
}
