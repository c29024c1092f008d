//! The node: its state, its background tasks, and its shutdown.
//!
//! ```text
//! flusher      the journal's group commit
//! housekeeper  checkpoints, merges, the scrub and repairs
//! timer        expiry, the memory limit, and steps of the system clock
//! reaper       frees large values
//! disk-watch   finds out whether the data directory can be written
//! ```
//!
//! The tasks run in the pools of the process (`pool.rs`), except for the flusher of shard 0, which times a group commit.
//!
//! Invariants: at most one checkpoint or merge runs at a time; after `stop` nothing is appended.

use crate::blobs::Blobs;
use crate::checkpointer::{Checkpoints, Cycles, Housekeeper};
use crate::clock::ServerClock;
use crate::cluster::{self, Cluster};
use crate::cold_keys::ColdKeys;
use crate::compaction::Compaction;
use crate::disk_reserve::DiskReserve;
use crate::disk_watch::DiskWatch;
use crate::features::EnabledFeatures;
use crate::journal_scrub::JournalScrub;
use crate::manifest::Features;
use crate::memory::Memory;
use crate::memory_limit::MemoryLimit;
use crate::open::{self, Loading, OpenError, Opened, Progress};
use crate::paging::Paging;
use crate::pool::{Duty, Next, Pools, Task};
use crate::recent_segments::RecentSegments;
use crate::repair::Repairs;
use crate::timer::Timer;
use base::{Reader, TimeMs};
use env::{Clock, DirLock, Disk, Entropy};
use journal::{Codec, Compression, Journal, SegmentId, SyncMode};
use keyspace::database::PieceLimits;
use keyspace::partition::waiting::Ready;
use keyspace::tx::moment::{Moment, Shortage};
use keyspace::{AccessClock, Garbage, Keyspace};
use parking_lot::{Condvar, Mutex};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc;
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

/// While at most this many transactions' garbage is queued, the reaper pauses regularly so that other threads run.
const PAUSING_BACKLOG_MAX: usize = 8;
/// The reaper takes no further garbage while it has this part of the memory for values, and at least this much.
const GARBAGE_DIVISOR: u64 = 8;
const GARBAGE_BYTES_MIN: u64 = 4 << 20;

/// The values of one [`Node::discard`], and their size.
type Discarded = (Vec<Garbage>, usize);

/// Options of a node.
pub struct Options {
    /// Partitions of a new data directory: a power of two of at most `PARTITION_COUNT_MAX`.
    pub partition_count: u16,
    /// The size to which the journal's segments grow.
    pub segment_bytes: u32,
    /// When the journal syncs.
    pub sync: SyncMode,
    /// The memory limit and the policy at it.
    pub memory: MemoryLimit,
    /// Journal bytes after which a checkpoint is written. If the last checkpoint was larger, its size is used instead.
    pub checkpoint_bytes: u64,
    /// Which large values a checkpoint writes in pieces.
    pub pieces: PieceLimits,
    /// Called once when the journal's device fails; must not return.
    pub fatal: Box<dyn Fn(&journal::Error) + Send + Sync>,
}

/// Further options for a replica of a shard other than 0.
#[derive(Clone, Copy)]
pub struct ShardOptions<'n> {
    /// The node of shard 0 in this process. The replica shares its clock, its features, its threads and its disk reserve.
    pub main: &'n Node,
    /// If the directory is a copy of the parent shard's, the part of it to load.
    pub selection: Option<&'n keyspace::shard::share::Selection>,
}

/// Counters of a node.
#[derive(Debug, Default)]
pub struct Counters {
    /// Keys that expired, and hashes from which expired fields were removed.
    pub expired: AtomicU64,
    /// Keys evicted.
    pub evicted: AtomicU64,
    /// Values spilled.
    pub spilled: AtomicU64,
    /// Spilled values read back.
    pub fetched: AtomicU64,
    /// Checkpoints of all partitions written.
    pub checkpoints: AtomicU64,
    /// Segments removed.
    pub segments_removed: AtomicU64,
    /// Bytes that merge copied.
    pub merged_bytes: AtomicU64,
    /// Bytes of segments and checkpoints that the scrub has read.
    pub scrubbed_bytes: AtomicU64,
    /// Damaged ranges of segments, and damaged checkpoints.
    pub damaged: AtomicU64,
    /// Values, pages and batches that were repaired.
    pub repaired: AtomicU64,
}

/// A callback that runs the commands blocked on keys that the node itself changed.
type Serve = Box<dyn Fn(Vec<Ready>) + Send + Sync>;

/// An open data directory: its journal, keyspace and blob files, and the state of their maintenance.
pub struct Node {
    /// The keys.
    pub keyspace: Keyspace,
    /// The journal.
    pub journal: Arc<Journal>,
    /// Counters since the start.
    pub counters: Counters,
    /// Tests can switch expiry off (DEBUG SET-ACTIVE-EXPIRE 0).
    pub expiry_enabled: AtomicBool,
    /// Dead journal bytes that are tolerated before merges begin.
    pub merge_dead_bytes_min: AtomicU64,
    /// The result of the journal's recovery, for INFO.
    pub recovered: journal::Recovered,
    /// The directory's manifest.
    pub manifest: crate::manifest::Manifest,
    /// What the manifest names since it was last written, if it was since the start.
    pub(crate) noted_features: Mutex<Features>,
    /// The negotiated features that this node may use.
    pub features: EnabledFeatures,
    /// The blob files.
    pub blobs: Blobs,
    /// The node's membership in a cluster; `None` for a single node.
    pub cluster: Option<Cluster>,
    /// The first segment that must stay, even if no checkpoint needs it; see [`Node::keep_segments_from`].
    pub(crate) kept_from: AtomicU32,
    /// As `kept_from`, for a split that has yet to read these segments.
    pub(crate) split_from: AtomicU32,
    pub(crate) recent_segments: Mutex<RecentSegments>,
    /// False for a replica of a shard other than 0. Only shard 0 sets the clock, and has blobs.
    pub(crate) is_main: bool,
    /// Held while checkpoints are installed or segments are removed, and while the files of a snapshot are listed.
    pub(crate) files_lock: Mutex<()>,
    /// The seed of the hash function for keys.
    pub(crate) hash_seed: u64,
    /// The server time.
    pub clock: Arc<ServerClock>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) disk_reserve: Arc<DiskReserve>,
    pub(crate) memory: Memory,
    pub(crate) paging: Paging,
    pub(crate) cold_keys: ColdKeys,
    /// As it was set. It takes effect with the feature `pages`.
    pub(crate) compression: Mutex<Compression>,
    pub(crate) checkpoints: Checkpoints,
    pub(crate) compaction: Compaction,
    pub(crate) journal_scrub: JournalScrub,
    pub(crate) repairs: Repairs,
    pub(crate) is_salvaged: AtomicBool,
    pub(crate) housekeeping: Housekeeping,
    /// The pools of the shards other than 0.
    pub(crate) shared_pools: Arc<Pools>,
    pub(crate) tasks: Tasks,
    /// Segments that could not be merged, because the disk has returned an error.
    pub(crate) unmergeable: Mutex<BTreeSet<SegmentId>>,
    random_state: AtomicU64,
    reaper: Mutex<mpsc::Sender<Discarded>>,
    garbage_queue: Mutex<Option<mpsc::Receiver<Discarded>>>,
    /// The number of [`Node::discard`] calls whose values are queued or being freed.
    pending_garbage_count: AtomicUsize,
    pending_garbage_bytes: AtomicUsize,
    serve: OnceLock<Serve>,
    pause_check: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    lock: Mutex<Option<DirLock>>,
}

/// Requests to the housekeeper, and what it has done.
#[derive(Default)]
pub(crate) struct Housekeeping {
    pub(crate) state: Mutex<HousekeepingState>,
    pub(crate) changed: Condvar,
}

#[derive(Default)]
pub(crate) struct HousekeepingState {
    pub(crate) stopping: bool,
    pub(crate) cycles: Cycles,
}

pub(crate) struct Tasks {
    flusher: Task,
    pub(crate) housekeeper: Task,
    timer: Task,
    reaper: Task,
    disk_watch: Task,
}

/// A node whose tasks run.
pub struct Running {
    /// The node.
    pub node: Arc<Node>,
    flusher: Option<JoinHandle<()>>,
}

impl Node {
    /// The free bytes that this process may use on the data directory's file system; `None` if that is unknown.
    pub fn disk_free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes().ok()
    }

    /// Opens a data directory. [`Node::start`] starts the threads.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open(
        disk: Arc<dyn Disk>,
        system_clock: Arc<dyn Clock>,
        entropy: &dyn Entropy,
        options: Options,
        progress: &dyn Progress,
    ) -> Result<Node, OpenError> {
        Node::open_as(disk, system_clock, entropy, options, progress, None)
    }

    /// As [`Node::open`], also for a replica of a shard other than 0.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open_as(
        disk: Arc<dyn Disk>,
        system_clock: Arc<dyn Clock>,
        entropy: &dyn Entropy,
        options: Options,
        progress: &dyn Progress,
        shard: Option<ShardOptions<'_>>,
    ) -> Result<Node, OpenError> {
        let mut seed = [0; 24];
        entropy.fill(&mut seed).map_err(|source| OpenError::Io { op: "seed", file: String::new(), source })?;
        let mut words = Reader::new(&seed);
        let mut word = || words.u64().unwrap_or(1);
        // All members use one hash seed, so that a SCAN cursor stays valid after a failover.
        let shared_seed = open::shared_hash_seed(&*disk);
        let stored_seed = || crate::key_files::stored_hash_seed(&*disk);
        let hash_seed = values::hasher::seed_once(shared_seed.or_else(stored_seed).unwrap_or_else(&mut word));
        let own_clock = || Arc::new(ServerClock::new(Arc::clone(&system_clock)));
        let clock = shard.map_or_else(own_clock, |shard| Arc::clone(&shard.main.clock));
        let journal_options = journal::Options {
            segment_bytes: options.segment_bytes,
            sync: options.sync,
            salt: word(),
            clock: Arc::clone(&clock) as Arc<dyn Clock>,
            fatal: options.fatal,
        };
        let selection = shard.and_then(|shard| shard.selection);
        let loading = Loading { memory: options.memory, pieces: options.pieces, selection };
        let count = options.partition_count;
        let opened = open::open(&disk, &*system_clock, entropy, count, journal_options, loading, progress)?;
        let Opened { lock, manifest, blobs, data } = opened;
        let open::Data { is_salvaged, keyspace, journal, recovered, installed, member } = data;
        let features = member.as_ref().map_or(Features::NONE, |member| member.features);
        let pools = shard.map_or_else(Pools::new, |shard| Arc::clone(&shard.main.shared_pools));
        let cluster =
            member.map(|member| cluster::open(member, word(), recovered.tail, &keyspace, &pools)).transpose()?;
        if shard.is_some() {
            pools.start_monitor();
            journal.restart_growth();
        }
        clock.raise(open::time_floor(&recovered));
        let (sender, receiver) = mpsc::channel();
        let tail = journal.tail();
        let own_reserve = || Arc::new(DiskReserve::new(Arc::clone(&disk), manifest.partition_count));
        let node = Node {
            disk_reserve: shard.map_or_else(own_reserve, |shard| Arc::clone(&shard.main.disk_reserve)),
            keyspace,
            journal,
            counters: Counters::default(),
            expiry_enabled: AtomicBool::new(true),
            merge_dead_bytes_min: AtomicU64::new(
                crate::merge::DEAD_BYTES_MIN.min(8 * u64::from(options.segment_bytes)),
            ),
            recovered,
            manifest,
            noted_features: Mutex::new(Features::NONE),
            features: shard.map_or_else(|| EnabledFeatures::new(features), |shard| shard.main.features.clone()),
            is_main: shard.is_none(),
            split_from: AtomicU32::new(u32::MAX),
            blobs: Blobs::new(blobs),
            memory: Memory::new(options.memory),
            paging: Paging::default(),
            cold_keys: ColdKeys::default(),
            compression: Mutex::new(Compression { codec: Codec::Lz4, batch_bytes_min: 0 }),
            checkpoints: Checkpoints::new(
                installed,
                options.checkpoint_bytes,
                options.pieces,
                tail,
                system_clock.wall_ms(),
            ),
            compaction: Compaction::default(),
            journal_scrub: shard.map_or_else(JournalScrub::default, |shard| shard.main.journal_scrub.sibling()),
            repairs: Repairs::default(),
            is_salvaged: AtomicBool::new(is_salvaged),
            housekeeping: Housekeeping::default(),
            tasks: Tasks {
                flusher: pools.task(Duty::Flusher),
                housekeeper: pools.task(Duty::Housekeeper),
                timer: pools.task(Duty::Timer),
                reaper: pools.task(Duty::Reaper),
                disk_watch: pools.task(Duty::DiskWatch),
            },
            shared_pools: if shard.is_some() { pools } else { Pools::new() },
            unmergeable: Mutex::default(),
            random_state: AtomicU64::new(word() | 1),
            reaper: Mutex::new(sender),
            garbage_queue: Mutex::new(Some(receiver)),
            pending_garbage_count: AtomicUsize::new(0),
            pending_garbage_bytes: AtomicUsize::new(0),
            serve: OnceLock::new(),
            pause_check: OnceLock::new(),
            cluster,
            kept_from: AtomicU32::new(u32::MAX),
            recent_segments: Mutex::default(),
            files_lock: Mutex::default(),
            hash_seed,
            clock,
            disk,
            lock: Mutex::new(Some(lock)),
        };
        // A node that is about to form a cluster must not journal its own time yet, because a majority may disagree
        // with it.
        if node.cluster.is_some() || shared_seed.is_none() {
            node.clock_turn();
        }
        Ok(node)
    }

    /// Lets the directory be opened again while this value still exists. Call it after [`Running::stop`].
    pub fn unlock_directory(&self) {
        drop(self.lock.lock().take());
    }

    /// Starts the node's threads.
    ///
    /// # Panics
    /// When called twice, or when the system cannot start a thread.
    pub fn start(self: Arc<Self>) -> Running {
        let garbage_queue = self.garbage_queue.lock().take().expect("a node is started once");
        // A member may load its checkpoints again, so its applier does this.
        if self.cluster.is_none() {
            self.restore_access();
        }
        // The disk watch reports a failure, and tries again.
        drop(self.disk_reserve.fill());
        let flusher = self.start_flusher();
        let (mut housekeeper, mut timer, mut watch) = (Housekeeper::default(), Timer::default(), DiskWatch::default());
        self.start_until_stop(&self.tasks.housekeeper, move |node| housekeeper.turn(node));
        self.start_until_stop(&self.tasks.timer, move |node| timer.turn(node));
        self.start_until_stop(&self.tasks.disk_watch, move |node| watch.turn(node));
        self.start_until_stop(&self.tasks.reaper, move |node| node.reaper_turn(&garbage_queue));
        Running { node: self, flusher }
    }

    /// The flusher ends when the journal is closed or has stopped.
    fn start_flusher(self: &Arc<Self>) -> Option<JoinHandle<()>> {
        let (journal, task) = (Arc::clone(&self.journal), self.tasks.flusher.clone());
        if self.is_main {
            let thread = std::thread::Builder::new().name(task.name().to_owned());
            return Some(thread.spawn(move || journal.run_flusher()).expect("a thread for each duty"));
        }
        journal.set_flusher(move || task.wake());
        self.tasks.flusher.start(move || match journal.flusher_turn() {
            Ok(pause) => Next::tick(pause.min(Duration::from_millis(journal::RETRY_MS))),
            Err(journal::Error::Stopped) => Next::Never,
            Err(_) => Next::after(Duration::from_millis(journal::RETRY_MS)),
        });
        None
    }

    fn start_until_stop(self: &Arc<Self>, task: &Task, mut turn: impl FnMut(&Arc<Node>) -> Next + Send + 'static) {
        let turn = move |node: &Arc<Node>| if node.is_stopping() { Next::Never } else { turn(node) };
        task.start(needed(self, task.name(), Node::is_stopping, turn));
    }

    /// The time and the limits with which a command runs. The time never decreases, and is never before the latest time
    /// in the journal.
    #[inline]
    pub fn moment(&self) -> Moment {
        let now = self.clock.command_time().0;
        let clock =
            AccessClock { seconds: (now / 1000) as u64, frequency: self.memory.frequency(), random: self.random() };
        Moment { now: TimeMs(now), clock, refuse_growth: self.refuse_growth(), accounts_memory: self.memory.weighs() }
    }

    /// Why commands that add data are refused, if the memory or the disk is full.
    #[inline]
    pub fn refuse_growth(&self) -> Option<Shortage> {
        if self.memory.is_refusing() {
            return Some(self.memory.refusal());
        }
        let lacks_disk = self.journal.refusal().is_some() || self.cold_keys.lacks_disk.load(Ordering::Relaxed);
        let is_full = lacks_disk && !self.may_grow_until_transfer();
        (is_full || self.journal.needs_full_follower()).then(|| Shortage::of_journal(&self.journal))
    }

    /// A random number. Fast, but predictable: not for secrets.
    #[inline]
    pub fn random(&self) -> u64 {
        let mut x = self.random_state.load(Ordering::Relaxed);
        x ^= x << 13;
        x ^= x >> 7;
        x ^= x << 17;
        self.random_state.store(x, Ordering::Relaxed);
        x.wrapping_mul(0x2545_F491_4F6C_DD1D)
    }

    /// Frees values on the reaper thread, so that no client waits for it. If the reaper is far behind, the caller frees them.
    pub fn discard(&self, garbage: Vec<Garbage>) {
        if garbage.is_empty() {
            return;
        }
        let bytes: usize = garbage.iter().map(Garbage::bytes).sum();
        let bytes_max = (self.memory_limit().resident_bytes_max / GARBAGE_DIVISOR).max(GARBAGE_BYTES_MIN);
        // The new values do not count, so that even the largest one is freed in the background.
        let add = |pending: usize| ((pending as u64) < bytes_max).then_some(pending + bytes);
        if self.pending_garbage_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_err() {
            budget::expect_work(bytes, 1);
            return drop(garbage);
        }
        self.pending_garbage_count.fetch_add(1, Ordering::Relaxed);
        // Once the reaper has ended, this frees the values.
        drop(self.reaper.lock().send((garbage, bytes)));
        self.tasks.reaper.wake();
    }

    /// The number of [`Node::discard`] calls whose values are not freed yet.
    pub fn pending_discard_count(&self) -> usize {
        self.pending_garbage_count.load(Ordering::Relaxed)
    }

    /// Frees the next values. It pauses regularly, unless it falls behind or the node is stopping.
    fn reaper_turn(self: &Arc<Self>, garbage_queue: &mpsc::Receiver<Discarded>) -> Next {
        let node = Arc::downgrade(self);
        values::yielding::yield_while_freeing(move || {
            if node
                .upgrade()
                .is_some_and(|node| node.pending_discard_count() <= PAUSING_BACKLOG_MAX && !node.is_stopping())
            {
                std::thread::yield_now();
            }
        });
        for (garbage, bytes) in garbage_queue.try_iter() {
            drop(garbage);
            self.pending_garbage_bytes.fetch_sub(bytes, Ordering::Relaxed);
            self.pending_garbage_count.fetch_sub(1, Ordering::Relaxed);
        }
        Next::WhenWoken
    }

    /// Sets the callback that runs blocked commands. It receives the keys that the node itself changed (expiry,
    /// eviction). It is called on the node's threads, and must not block.
    ///
    /// # Panics
    /// When called twice.
    pub fn set_serve_blocked(&self, serve: impl Fn(Vec<Ready>) + Send + Sync + 'static) {
        assert!(self.serve.set(Box::new(serve)).is_ok(), "one server serves a node");
    }

    /// Sets the callback that reports whether expiry and eviction are paused (CLIENT PAUSE). It must be fast.
    ///
    /// # Panics
    /// When called twice.
    pub fn set_pause_check(&self, pause_check: impl Fn() -> bool + Send + Sync + 'static) {
        assert!(self.pause_check.set(Box::new(pause_check)).is_ok(), "one server serves a node");
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.pause_check.get().is_some_and(|pause_check| pause_check())
    }

    /// Wakes the timer thread, which removes expired keys.
    pub fn wake(&self) {
        self.tasks.timer.wake();
    }

    /// Runs the commands that are blocked on these keys.
    pub fn serve_blocked(&self, ready: Vec<Ready>) {
        if let Some(serve) = self.serve.get().filter(|_| !ready.is_empty()) {
            serve(ready);
        }
    }

    /// Whether the live state is complete. A member loads it after its start, and again after some changes of leadership.
    pub(crate) fn is_loaded(&self) -> bool {
        self.cluster.as_ref().is_none_or(Cluster::is_loaded)
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.housekeeping.state.lock().stopping
    }
}

/// Makes `turn` a task that the node needs. If it ends while `may_end` is false, the node calls its fatal hook. The task
/// logs in the caller's span, which names the shard.
pub(crate) fn needed<T: FnMut(&Arc<Node>) -> Next + Send + 'static>(
    node: &Arc<Node>,
    name: &'static str,
    may_end: fn(&Node) -> bool,
    mut turn: T,
) -> impl FnMut() -> Next + Send + use<T> {
    let (node, span) = (Arc::clone(node), tracing::Span::current());
    move || {
        let next = span.in_scope(|| turn(&node));
        if next == Next::Never && !may_end(&node) {
            node.journal.stop(journal::Error::ThreadEnded { name });
        }
        next
    }
}

impl Running {
    fn end_tasks(&mut self) {
        let node = &self.node;
        node.housekeeping.state.lock().stopping = true;
        node.housekeeping.changed.notify_all();
        let Tasks { housekeeper, timer, reaper, disk_watch, .. } = &node.tasks;
        Task::join_all(&[housekeeper, timer, reaper, disk_watch]);
    }

    /// Ends the background work and writes a checkpoint. A member keeps taking part in its cluster until [`Running::stop`].
    ///
    /// # Errors
    /// As [`Node::checkpoint_all`].
    pub fn final_checkpoint(&mut self) -> Result<(), crate::checkpointer::CheckpointError> {
        self.end_tasks();
        self.node.checkpoint_all(true)?;
        self.node.save_access();
        Ok(())
    }

    /// Stops the threads and closes the journal, after a final checkpoint if `checkpoint` is set. No command may run
    /// any more.
    ///
    /// # Durability
    /// Everything written is durable on return.
    ///
    /// # Errors
    /// The last checkpoint could not be written (nothing is lost, but the next start takes longer), or the journal
    /// could not be closed.
    pub fn stop(mut self, checkpoint: bool) -> Result<(), crate::checkpointer::CheckpointError> {
        self.end_tasks();
        let written = if checkpoint { self.final_checkpoint() } else { Ok(()) };
        let node = &self.node;
        if let Some(cluster) = &node.cluster {
            cluster.stop();
        }
        let closed = node.journal.close();
        node.leave_shared_log();
        match self.flusher {
            Some(thread) => thread.join().expect("the flusher does not panic"),
            None => Task::join_all(&[&node.tasks.flusher]),
        }
        written.and(closed.map_err(Into::into))
    }
}
