//! Builds a [`Node`] from its options and its opened data directory.
//!
//! Deliberately not here: reading the directory (`open.rs`), and starting the tasks (`running.rs`).

use crate::clock::ServerClock;
use crate::directory::manifest::Features;
use crate::directory::open::{self, Loading, OpenError, Opened};
use crate::directory::replayer::Progress;
use crate::memory::limit::MemoryLimit;
use crate::node::{Counters, Housekeeping, Node, Tasks, member};
use crate::pool::{Duty, Pools};
use crate::state::blobs::Blobs;
use crate::state::checkpoints::Checkpoints;
use crate::state::cold_keys::ColdKeys;
use crate::state::compaction::Compaction;
use crate::state::disk_reserve::DiskReserve;
use crate::state::features::EnabledFeatures;
use crate::state::memory::Memory;
use crate::state::paging::Paging;
use crate::state::repairs::Repairs;
use crate::state::scrub::JournalScrub;
use base::Reader;
use env::{Clock, Disk, Entropy};
use journal::{Codec, Compression, SyncMode};
use keyspace::database::PieceLimits;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock, mpsc};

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

impl Node {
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
        let stored_seed = || crate::directory::open::stored_hash_seed(&*disk);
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
            member.map(|member| member::open(member, word(), recovered.tail, &keyspace, &pools)).transpose()?;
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
                crate::maintenance::merge::DEAD_BYTES_MIN.min(8 * u64::from(options.segment_bytes)),
            ),
            recovered,
            manifest,
            recorded_features: Mutex::new(Features::NONE),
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
        if shard.is_some_and(|shard| shard.main.keyspace.is_standby()) {
            node.begin_standby();
        }
        // A node that is about to form a cluster must not journal its own time yet, because a majority may disagree
        // with it.
        if node.cluster.is_some() || shared_seed.is_none() {
            node.clock_turn();
        }
        Ok(node)
    }
}
