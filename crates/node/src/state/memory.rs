//! The memory limit in force, the last measurement, and whether writes are refused or throttled.

use crate::memory::limit::{MemoryLimit, MemoryPolicy};
use crate::state::sweep::Sweep;
use keyspace::Share;
use keyspace::index::access::Frequency;
use parking_lot::{Mutex, RwLock};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};

pub(crate) struct Memory {
    pub(crate) limit: RwLock<MemoryLimit>,
    /// Whether the policy is an LFU one. The next two fields are its parameters.
    is_frequency: AtomicBool,
    log_factor: AtomicU32,
    decay_minutes: AtomicU32,
    policy: AtomicU8,
    pub(crate) used_bytes: AtomicU64,
    pub(crate) peak_bytes: AtomicU64,
    /// The part of `used_bytes` that pages take, at the last measurement.
    pub(crate) page_bytes: AtomicU64,
    /// The bytes of transfers, at the last measurement.
    pub(crate) transfer_bytes: AtomicU64,
    /// The bits of [`Node::measured_share`](crate::node::Node::measured_share).
    pub(crate) share_bits: AtomicU64,
    /// When that last changed, by `env::monotonic_ns`.
    pub(crate) share_changed_ns: AtomicU64,
    /// See [`Memory::pages_small_collections`].
    pub(crate) has_few_paged: AtomicBool,
    /// What cannot be spilled: the lowest usage since the sweep last completed a round.
    pub(crate) unspillable_bytes: AtomicU64,
    /// See [`Node::set_spill_target`](crate::node::Node::set_spill_target); `u64::MAX` if there is none.
    pub(crate) target_bytes: AtomicU64,
    /// Whether the last check found too few keys to evict.
    pub(crate) lacks_victims: AtomicBool,
    weighs: AtomicBool,
    pub(crate) refusing: AtomicBool,
    /// Whether the last check found the process nearly out of memory, and the data above its limit.
    pub(crate) is_exhausted: AtomicBool,
    pub(crate) throttling: AtomicBool,
    pub(crate) sweep: Mutex<Sweep>,
    /// Keeps two threads from evicting for the same excess. It is taken after the partition's lock.
    pub(crate) eviction: Mutex<()>,
}

impl Memory {
    pub(crate) fn new(limit: MemoryLimit) -> Self {
        let memory = Memory {
            limit: RwLock::new(limit),
            is_frequency: AtomicBool::new(false),
            log_factor: AtomicU32::new(0),
            decay_minutes: AtomicU32::new(0),
            policy: AtomicU8::new(limit.policy as u8),
            used_bytes: AtomicU64::new(0),
            peak_bytes: AtomicU64::new(0),
            page_bytes: AtomicU64::new(0),
            transfer_bytes: AtomicU64::new(0),
            share_bits: AtomicU64::new(Share::NONE.bits()),
            share_changed_ns: AtomicU64::new(0),
            has_few_paged: AtomicBool::new(true),
            unspillable_bytes: AtomicU64::new(0),
            target_bytes: AtomicU64::new(u64::MAX),
            lacks_victims: AtomicBool::new(false),
            weighs: AtomicBool::new(false),
            refusing: AtomicBool::new(false),
            is_exhausted: AtomicBool::new(false),
            throttling: AtomicBool::new(false),
            sweep: Mutex::default(),
            eviction: Mutex::default(),
        };
        memory.set(limit);
        memory
    }

    pub(crate) fn set(&self, limit: MemoryLimit) {
        self.log_factor.store(limit.lfu_log_factor, Ordering::Relaxed);
        self.decay_minutes.store(limit.lfu_decay_minutes, Ordering::Relaxed);
        self.is_frequency.store(limit.frequency().is_some(), Ordering::Relaxed);
        self.policy.store(limit.policy as u8, Ordering::Relaxed);
        let is_mapped_limited = env::cgroup::mapped_bytes_max().is_some();
        self.weighs.store(0 < limit.data_bytes_max() || is_mapped_limited, Ordering::Relaxed);
        *self.limit.write() = limit;
    }

    #[inline]
    pub(crate) fn frequency(&self) -> Option<Frequency> {
        self.is_frequency.load(Ordering::Relaxed).then(|| Frequency {
            log_factor: self.log_factor.load(Ordering::Relaxed),
            decay_minutes: self.decay_minutes.load(Ordering::Relaxed),
        })
    }

    /// Whether commands report their change in memory usage, as they do under policies that evict or refuse. They also do under
    /// `ulimit -d`, which leaves too little room for the writes between two periodic checks.
    #[inline]
    pub(crate) fn weighs(&self) -> bool {
        self.weighs.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn is_refusing(&self) -> bool {
        self.refusing.load(Ordering::Relaxed)
    }

    /// Whether there is memory for the directories of further small collections.
    pub(crate) fn pages_small_collections(&self) -> bool {
        self.has_few_paged.load(Ordering::Relaxed)
    }

    /// The bytes of the transfers that the next checkpoint drops.
    pub(crate) fn transfer_bytes(&self) -> u64 {
        self.transfer_bytes.load(Ordering::Relaxed)
    }

    /// The limit, with a lower threshold for refusals while the process is nearly out of memory. The data can take much more memory than it
    /// counts, above all under `ulimit -d`.
    pub(crate) fn limit_in_force(&self) -> MemoryLimit {
        let mut limit = *self.limit.read();
        if self.is_exhausted.load(Ordering::Relaxed) {
            limit.refusal_bytes = limit.refusal_bytes.min(limit.spill_bytes() + limit.slack_bytes());
        }
        limit
    }

    /// Why writes are refused, if they are.
    #[cold]
    pub(crate) fn refusal(&self) -> keyspace::Shortage {
        let limit = self.limit_in_force();
        if limit.policy == MemoryPolicy::Spill || limit.is_beyond_refusal(self.used_bytes.load(Ordering::Relaxed)) {
            keyspace::Shortage::KeyMemory
        } else {
            keyspace::Shortage::MaxMemory
        }
    }
}
