//! The node: its state, and what every command asks of it.
//!
//! | file | what it does |
//! |---|---|
//! | `gate.rs` | holds replies until the writes that they reveal are safe |
//! | `features.rs` | records and enables features |
//! | `unclean_stop.rs` | raises the versions of a single node after a crash |
//! | `member/` | the node as a member of a cluster |
//!
//! Deliberately not here: building it and running its tasks (`lifecycle`), and their work (`maintenance`).

pub mod features;
pub mod gate;
pub(crate) mod member;
pub mod unclean_stop;

use crate::clock::ServerClock;
use crate::directory::manifest::Features;
use crate::memory::limit::{MemoryLimit, MemoryPolicy};
use crate::node::member::Cluster;
use crate::pool::{Next, Pools, Task};
use crate::state::blobs::Blobs;
use crate::state::checkpoints::{Checkpoints, Cycles};
use crate::state::cold_keys::ColdKeys;
use crate::state::compaction::Compaction;
use crate::state::disk_reserve::DiskReserve;
use crate::state::features::EnabledFeatures;
use crate::state::memory::Memory;
use crate::state::paging::Paging;
use crate::state::recent_segments::RecentSegments;
use crate::state::repairs::Repairs;
use crate::state::scrub::JournalScrub;
use base::TimeMs;
use env::{DirLock, Disk};
use journal::{Compression, Journal, SegmentId};
use keyspace::key_file::KeyStore;
use keyspace::partition::waiting::Ready;
use keyspace::tx::moment::{Moment, Shortage};
use keyspace::{AccessClock, Garbage, Keyspace, Share};
use parking_lot::{Condvar, Mutex};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, mpsc};

/// While at most this many transactions' garbage is queued, the reaper pauses regularly so that other threads run.
const PAUSING_BACKLOG_MAX: usize = 8;
/// The reaper takes no further garbage while it has this part of the memory for values, and at least this much.
const GARBAGE_DIVISOR: u64 = 8;
const GARBAGE_BYTES_MIN: u64 = 4 << 20;

/// The values of one [`Node::discard`], and their size.
type Discarded = (Vec<Garbage>, usize);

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
    pub manifest: crate::directory::manifest::Manifest,
    /// What the manifest names since it was last written, if it was since the start.
    pub(crate) recorded_features: Mutex<Features>,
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
    pub(crate) random_state: AtomicU64,
    pub(crate) reaper: Mutex<mpsc::Sender<Discarded>>,
    pub(crate) garbage_queue: Mutex<Option<mpsc::Receiver<Discarded>>>,
    /// The number of [`Node::discard`] calls whose values are queued or being freed.
    pub(crate) pending_garbage_count: AtomicUsize,
    pub(crate) pending_garbage_bytes: AtomicUsize,
    pub(crate) serve: OnceLock<Serve>,
    pub(crate) pause_check: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    pub(crate) lock: Mutex<Option<DirLock>>,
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
    pub(crate) flusher: Task,
    pub(crate) housekeeper: Task,
    pub(crate) timer: Task,
    pub(crate) reaper: Task,
    pub(crate) disk_watch: Task,
}

impl Node {
    /// The free bytes that this process may use on the data directory's file system; `None` if that is unknown.
    pub fn disk_free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes().ok()
    }

    /// Lets the directory be opened again while this value still exists. Call it after [`Running::stop`](crate::lifecycle::running::Running::stop).
    pub fn unlock_directory(&self) {
        drop(self.lock.lock().take());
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
        if self.pending_garbage_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_err() {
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
    pub(crate) fn reaper_turn(self: &Arc<Self>, garbage_queue: &mpsc::Receiver<Discarded>) -> Next {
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

    /// Limits the space that the disk reserve holds back. Call it before [`Node::start`].
    pub fn limit_disk_reserve(&self, bytes_max: u64) {
        self.disk_reserve.bytes.fetch_min(bytes_max, Ordering::Relaxed);
    }

    /// The memory limit in force. During an import nothing is evicted, because the source decides what to delete.
    pub fn memory_limit(&self) -> MemoryLimit {
        let limit = self.memory.limit_in_force();
        let may_go = limit.policy == MemoryPolicy::Spill || !self.keyspace.keeps_expired();
        // The limit throttles writers, so it stays above the target, which large requests lower abruptly.
        let resident_bytes_max =
            limit.resident_bytes_max.min(self.spill_target().saturating_add(limit.resident_bytes_max / 4));
        MemoryLimit {
            policy: if may_go { limit.policy } else { MemoryPolicy::NoEviction },
            resident_bytes_max,
            ..limit
        }
    }

    /// The memory limit as it was set.
    pub fn configured_memory_limit(&self) -> MemoryLimit {
        *self.memory.limit.read()
    }

    /// Where its key files are kept.
    pub fn key_store(&self) -> &Arc<KeyStore> {
        self.keyspace.key_store().expect("opening a directory sets it")
    }

    /// Whether this is a child that is not activated yet.
    pub fn is_being_filled(&self) -> bool {
        self.keyspace.share() == Share::NONE
    }

    pub(crate) fn spill_target(&self) -> u64 {
        self.memory.target_bytes.load(Ordering::Relaxed)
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
