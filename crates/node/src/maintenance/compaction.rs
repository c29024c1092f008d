//! Compaction jobs: free the disk space that merges under load leave behind, and remove damaged segments.
//!
//! ```text
//! seal the active segment, advance the log ─► checkpoint ─► choose segments ─► merge one per turn ─► checkpoint
//! ```
//! | a job begins | it merges |
//! |---|---|
//! | when the node is quiet and wastes [`WASTE_PERCENT_MAX`] | the emptiest segments, until half of that is left |
//! | with COMPACT | every segment of which an eighth is dead; then the key files of each database, and checkpoints again |
//! | when no value is left in the damaged records of a segment | that segment |
//!
//! The first checkpoint frees the dead segments and the tail, and shows which segments the cluster's log still needs.
//!
//! Deliberately not here: moving the values (`merge.rs`).

use crate::directory::open::checkpoint_path;
use crate::maintenance::merge::expanded_bytes;
use crate::node::Node;
use crate::state::compaction::Compaction;
use crate::state::repairs::PATIENCE;
use crate::state::rounds::Round;
use base::PartitionId;
use env::Clock;
use journal::{Position, SegmentId, SegmentInfo};
use keyspace::key_file::Waste;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// A quiet node compacts when its dead bytes exceed this part of the live ones. It stops at half of that, so each job frees
/// enough to pay for its checkpoints.
const WASTE_PERCENT_MAX: u64 = 30;
/// It tolerates this part of [`Node::merge_dead_bytes_min`] in any case: normally 4 MiB.
const DEAD_BYTES_DIVISOR: u64 = 128;
/// A segment is not merged unless this part of it is dead, because the live bytes are estimates.
const DEAD_DIVISOR_MAX: u64 = 8;
/// A node is quiet after it has appended at most this much per second for [`QUIET_TIME`].
const QUIET_BYTES_PER_SECOND_MAX: u64 = 128 << 10;
const QUIET_TIME: Duration = Duration::from_secs(3);
/// What a quiet node may append between two turns, however close they are.
const QUIET_BURST_BYTES: u64 = 32 << 10;
/// The pause before a job is repeated doubles while the jobs do not reach their goal, as while a member is down.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_mins(10);

/// What the housekeeper does after a turn of compaction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// No job is running.
    Idle,
    Continue,
    Checkpoint,
}

#[derive(Clone, Copy)]
enum Goal {
    Quiet,
    Requested(Round),
    Damage,
}

struct Job {
    goal: Goal,
    /// The segments that are left, the next one last. `None` until they are chosen.
    victims: Option<Vec<Usage>>,
    /// The databases whose key files are left. `None` until a checkpoint has followed the segments, because a moved value leaves a dead
    /// entry, too.
    dbs: Option<Vec<(PartitionId, u8)>>,
    /// The size of the segments and key files that were merged since the last checkpoint.
    emptied_bytes: u64,
    /// That of the journal.
    generation: u64,
}

/// The bytes that a segment takes on disk.
#[derive(Clone, Copy)]
struct Usage {
    segment: SegmentInfo,
    live_bytes: u64,
}

impl Usage {
    fn dead_bytes(&self) -> u64 {
        self.segment.bytes - self.live_bytes
    }

    fn is_worth_merging(&self) -> bool {
        self.segment.bytes <= self.dead_bytes() * DEAD_DIVISOR_MAX
    }
}

#[derive(Default)]
struct Backoff {
    until_ns: u64,
    pause: Duration,
}

impl Backoff {
    /// Doubles the pause, which begins now.
    fn extend(&mut self, now_ns: u64) {
        self.pause = (self.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);
        self.until_ns = now_ns + self.pause.as_nanos() as u64;
    }
}

/// The housekeeper's state of compaction.
#[derive(Default)]
pub(crate) struct Compactor {
    job: Option<Job>,
    /// The end of the journal after the last turn, the end of its effects, and the time.
    last: Option<(Position, Position, u64)>,
    quiet_since_ns: u64,
    quiet: Backoff,
    damage: Backoff,
    /// The damaged segments that wait for their removal, and since when.
    damaged: Vec<SegmentId>,
    damaged_since_ns: u64,
}

impl Compactor {
    /// Takes the next step of a job, or begins one that is due.
    pub(crate) fn turn(&mut self, node: &Node) -> Step {
        let is_quiet = self.is_quiet(node);
        let step = if !node.has_keys() {
            self.job = None;
            node.compaction.rounds.next().inspect(|round| node.compaction.rounds.end(*round));
            Step::Idle
        } else if !node.is_loaded() {
            Step::Idle
        } else if let Some(job) = self.job.take() {
            self.continue_job(node, job, is_quiet)
        } else {
            self.due_goal(node, is_quiet).map_or(Step::Idle, |goal| self.begin_job(node, goal))
        };
        self.last = Some((node.journal.tail(), node.journal.effects_end(), node.clock.monotonic_ns()));
        step
    }

    fn is_quiet(&mut self, node: &Node) -> bool {
        let (tail, now_ns) = (node.journal.tail(), node.clock.monotonic_ns());
        let Some((last_tail, last_effects_end, last_ns)) = self.last else {
            let file_bytes = |id| node.disk.open(&checkpoint_path(id)).and_then(|file| file.size_bytes()).unwrap_or(0);
            let bytes = node
                .keyspace
                .ids()
                .map(|id| file_bytes(id) + node.key_files_of(id).iter().map(|file| file.listed.bytes).sum::<u64>())
                .sum();
            node.compaction.set_checkpoint_size(bytes, node.index_bytes());
            self.quiet_since_ns = now_ns;
            return false;
        };
        let bytes = tail.offset.saturating_sub(if tail.segment == last_tail.segment { last_tail.offset } else { 0 });
        let elapsed_ms = now_ns.saturating_sub(last_ns) / 1_000_000;
        let bytes_max = QUIET_BURST_BYTES + QUIET_BYTES_PER_SECOND_MAX * elapsed_ms / 1000;
        if node.journal.effects_end() != last_effects_end && bytes_max < u64::from(bytes) {
            self.quiet_since_ns = now_ns;
        }
        self.quiet_since_ns + QUIET_TIME.as_nanos() as u64 <= now_ns
    }

    fn due_goal(&mut self, node: &Node, is_quiet: bool) -> Option<Goal> {
        if let Some(round) = node.compaction.rounds.next() {
            return Some(Goal::Requested(round));
        }
        let now_ns = node.clock.monotonic_ns();
        let damaged = node.abandoned_segments();
        if damaged != self.damaged {
            (self.damaged, self.damaged_since_ns, self.damage) = (damaged, now_ns, Backoff::default());
        }
        if node.journal.refusal().is_some() {
            return None;
        }
        if !self.damaged.is_empty() && self.damage.until_ns <= now_ns {
            return Some(Goal::Damage);
        }
        if !is_quiet || now_ns < self.quiet.until_ns {
            return None;
        }
        if node.is_wasteful() {
            return Some(Goal::Quiet);
        }
        self.quiet = Backoff::default();
        self.quiet.extend(now_ns);
        None
    }

    fn begin_job(&mut self, node: &Node, goal: Goal) -> Step {
        // The size of the active segment leaves out its buffered records. If these cannot be written, it is not sealed.
        _ = node.journal.write_through(node.journal.tail());
        let active = node.segment_usage().pop().expect("a journal has a segment");
        let seals = match goal {
            Goal::Quiet => false,
            Goal::Requested(_) => active.is_worth_merging() && node.journal.refusal().is_none(),
            Goal::Damage => self.damaged.contains(&active.segment.id),
        };
        if seals && let Err(error) = node.journal.begin_segment() {
            tracing::warn!(%error, "cannot begin a new journal segment for compaction");
        }
        node.advance_log();
        // Another member may be repairing its own damage, from the checkpoint that this job would replace.
        let is_recent = node.clock.monotonic_ns() < self.damaged_since_ns + PATIENCE.as_nanos() as u64;
        let may_be_needed = || node.cluster.as_ref().is_some_and(|cluster| !cluster.have_others_applied());
        if matches!(goal, Goal::Damage) && is_recent && may_be_needed() {
            self.damage.extend(node.clock.monotonic_ns());
            return Step::Idle;
        }
        self.job =
            Some(Job { goal, victims: None, dbs: None, emptied_bytes: 0, generation: node.journal.generation() });
        Step::Checkpoint
    }

    fn continue_job(&mut self, node: &Node, mut job: Job, is_quiet: bool) -> Step {
        if job.dbs.is_some() {
            return self.continue_with_key_files(node, job);
        }
        let progress = &node.compaction;
        let victims = job.victims.get_or_insert_with(|| {
            let victims = node.victims(job.goal);
            progress.segment_count.store(victims.len() as u64, Ordering::Relaxed);
            victims
        });
        let is_disturbed = matches!(job.goal, Goal::Quiet) && !is_quiet;
        if is_disturbed || node.journal.refusal().is_some() || node.journal.generation() != job.generation {
            victims.clear();
        }
        let is_due = victims.last().is_none_or(|next| node.needs_checkpoint(job.emptied_bytes, next));
        let step = if 0 < job.emptied_bytes && is_due {
            job.emptied_bytes = 0;
            Step::Checkpoint
        } else if let Some(victim) = victims.pop() {
            node.merge_alone(victim.segment.id, job.generation);
            job.emptied_bytes += victim.segment.bytes;
            progress.merged_count.fetch_add(1, Ordering::Relaxed);
            Step::Continue
        } else if matches!(job.goal, Goal::Requested(_)) {
            return self.continue_with_key_files(node, job);
        } else {
            self.end_job(node, job.goal);
            return Step::Idle;
        };
        self.job = Some(job);
        step
    }

    /// Merges the key files of the next database. The housekeeper adds checkpoints when the replaced files become many.
    fn continue_with_key_files(&mut self, node: &Node, mut job: Job) -> Step {
        let step = if let Some((id, db)) = job.dbs.get_or_insert_with(|| node.dbs_with_several_files()).pop() {
            job.emptied_bytes += node.compact_key_files(id, db).unwrap_or(0);
            let is_short = node.disk_free_bytes().is_some_and(|free_bytes| free_bytes < 2 * job.emptied_bytes);
            if is_short { Step::Checkpoint } else { Step::Continue }
        } else if 0 < job.emptied_bytes {
            Step::Checkpoint
        } else {
            self.end_job(node, job.goal);
            return Step::Idle;
        };
        if step == Step::Checkpoint {
            job.emptied_bytes = 0;
        }
        self.job = Some(job);
        step
    }

    fn end_job(&mut self, node: &Node, goal: Goal) {
        let progress = &node.compaction;
        progress.segment_count.store(0, Ordering::Relaxed);
        progress.merged_count.store(0, Ordering::Relaxed);
        match goal {
            Goal::Quiet => self.quiet.extend(node.clock.monotonic_ns()),
            Goal::Damage => self.damage.extend(node.clock.monotonic_ns()),
            Goal::Requested(round) => progress.rounds.end(round),
        }
    }
}

impl Node {
    /// Requests a compaction of the whole journal and of the key files that starts after this call.
    pub fn request_compaction(&self) {
        self.compaction.rounds.request();
        self.tasks.housekeeper.wake();
    }

    /// Whether a requested compaction has not ended yet.
    pub(crate) fn is_compaction_requested(&self) -> bool {
        self.compaction.rounds.is_pending()
    }

    /// Whether a requested compaction has not ended yet, or another one is merging segments.
    pub fn is_compacting(&self) -> bool {
        self.is_compaction_requested() || 0 < self.compaction_progress().1
    }

    /// How many segments the running compaction has merged, and how many it has chosen.
    pub fn compaction_progress(&self) -> (u64, u64) {
        let Compaction { merged_count, segment_count, .. } = &self.compaction;
        (merged_count.load(Ordering::Relaxed), segment_count.load(Ordering::Relaxed))
    }

    /// The memory without the pages, and with the cold keys. The size of a checkpoint follows it.
    pub(crate) fn index_bytes(&self) -> u64 {
        let bytes = |id| {
            let partition = self.keyspace.lock(id);
            partition.used_bytes().saturating_sub(partition.page_bytes()) as u64
        };
        self.keyspace.ids().map(bytes).sum::<u64>() + self.keyspace.accounted().cold_bytes as u64
    }

    /// All segments, ascending. Live bytes are counted without compression, so they are scaled down like their segment.
    fn segment_usage(&self) -> Vec<Usage> {
        let live = self.live_bytes();
        let usage = |segment: SegmentInfo| {
            let expanded = u128::from(expanded_bytes(&segment).max(1));
            let live = u128::from(live.get(&segment.id.0).copied().unwrap_or(0)).min(expanded);
            Usage { segment, live_bytes: (live * u128::from(segment.bytes)).div_ceil(expanded) as u64 }
        };
        self.journal.segments().into_iter().map(usage).collect()
    }

    /// Whether the sealed segments and the checkpoints have too many dead bytes.
    fn is_wasteful(&self) -> bool {
        let dead_bytes_min = self.merge_dead_bytes_min.load(Ordering::Relaxed) / DEAD_BYTES_DIVISOR;
        let checkpoint_bytes = self.compaction.checkpoint_bytes.load(Ordering::Relaxed);
        let sealed = self.journal.segments().into_iter().filter(|segment| segment.sealed);
        // Small nodes end here, and so wait for no lock.
        if sealed.map(|segment| segment.bytes).sum::<u64>() + checkpoint_bytes <= dead_bytes_min {
            return false;
        }
        let index_bytes = self.compaction.checkpoint_index_bytes.load(Ordering::Relaxed).max(1);
        let left = u128::from(self.index_bytes().min(index_bytes));
        let needed_bytes = (u128::from(checkpoint_bytes) * left / u128::from(index_bytes)) as u64;
        let mut usage = self.segment_usage();
        let live_bytes = needed_bytes + usage.iter().map(|one| one.live_bytes).sum::<u64>();
        let first_recent = self.first_recent_segment();
        usage.retain(|one| one.segment.id < first_recent);
        let dead_bytes = checkpoint_bytes - needed_bytes + mergeable_bytes(&usage);
        dead_bytes_min < dead_bytes && live_bytes * WASTE_PERCENT_MAX < dead_bytes * 100
    }

    /// The segments that a job merges, the first one last.
    fn victims(&self, goal: Goal) -> Vec<Usage> {
        let mut usage = self.segment_usage();
        if matches!(goal, Goal::Damage) {
            let abandoned = self.abandoned_segments();
            usage.retain(|one| one.segment.sealed && abandoned.contains(&one.segment.id));
            return usage;
        }
        let live_bytes = self.compaction.checkpoint_bytes.load(Ordering::Relaxed)
            + usage.iter().map(|one| one.live_bytes).sum::<u64>();
        let tolerated_bytes = if matches!(goal, Goal::Quiet) { live_bytes * WASTE_PERCENT_MAX / 200 } else { 0 };
        // Merging a segment that a restart or another member needs would only take more space.
        let start = self.checkpoints_start();
        let needed = self.cluster.as_ref().map_or(start, |cluster| cluster.log_start().min(start)).segment;
        let needed = needed.min(self.first_recent_segment());
        usage.retain(|one| one.segment.id < needed && one.is_worth_merging() && self.may_merge(one.segment.id));
        usage.sort_by_key(|one| one.live_bytes * 1000 / one.segment.bytes.max(1));
        let mut dead_bytes = mergeable_bytes(&usage);
        let is_needed = |one: &Usage| {
            let is_needed = tolerated_bytes < dead_bytes;
            dead_bytes = dead_bytes.saturating_sub(one.dead_bytes());
            is_needed
        };
        let mut victims: Vec<Usage> = usage.into_iter().take_while(is_needed).collect();
        victims.reverse();
        victims
    }

    /// Merges all key files of a database, however few of their bytes are dead. Returns their size if it did.
    fn compact_key_files(&self, id: PartitionId, db: u8) -> Option<u64> {
        let files = self.keyspace.lock(id).mergeable_files(db).cloned()?;
        // After an error, the file is a suspect.
        let merged = self.merge_all_key_files(id, db, Waste::of(&files).ok()?);
        let is_merged =
            merged.inspect_err(|error| tracing::warn!(%error, "cannot merge key files for compaction")).ok()?;
        is_merged.then(|| files.iter().map(|file| file.held.listed.bytes).sum())
    }

    /// Whether to free the merged segments before the next one is merged: they justify a checkpoint, or space is short.
    fn needs_checkpoint(&self, emptied_bytes: u64, next: &Usage) -> bool {
        let needed_bytes = 3 * next.segment.bytes + self.compaction.checkpoint_bytes.load(Ordering::Relaxed);
        self.checkpoint_tail_bytes() <= emptied_bytes || self.disk_free_bytes().is_some_and(|free| free < needed_bytes)
    }
}

/// The dead bytes that merges can free.
fn mergeable_bytes(usage: &[Usage]) -> u64 {
    usage.iter().filter(|one| one.segment.sealed && one.is_worth_merging()).map(Usage::dead_bytes).sum()
}
