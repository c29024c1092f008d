//! The settings of the memory limit, and the thresholds that follow from them.
//!
//! Deliberately not here: measuring memory and enforcing the limit (`memory.rs`).

/// The least slack, in full pages: 8 MiB. Cold reads bring in about that much between two checks.
const SLACK_PAGES_MIN: u64 = 1365;

/// What happens when memory reaches its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum MemoryPolicy {
    /// Values and keys leave memory and stay on disk, the least recently used first.
    Spill,
    /// Commands that need memory are refused.
    NoEviction,
    /// Keys are evicted, the least recently used first.
    AllKeysLru,
    /// Keys that expire are evicted, the least recently used first.
    VolatileLru,
    /// Keys are evicted, the least frequently used first.
    AllKeysLfu,
    /// Keys that expire are evicted, the least frequently used first.
    VolatileLfu,
    /// Random keys are evicted.
    AllKeysRandom,
    /// Random keys that expire are evicted.
    VolatileRandom,
    /// Keys that expire are evicted, the earliest expiry first.
    VolatileTtl,
}

/// The limit and its parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimit {
    /// Bytes; 0 is no limit. Under `Spill` it limits what is in memory. Under the other policies, spilled values count, too.
    pub bytes_max: u64,
    /// What happens when it is reached.
    pub policy: MemoryPolicy,
    /// Under every policy, values spill above this many bytes, so that the process keeps within its memory; 0 is no limit.
    pub resident_bytes_max: u64,
    /// How many keys are sampled for one victim.
    pub samples: u32,
    /// `lfu-log-factor`.
    pub lfu_log_factor: u32,
    /// `lfu-decay-time`, minutes.
    pub lfu_decay_minutes: u32,
    /// Under every policy, writes are refused while more than this, and than [`MemoryLimit::spill_bytes`], cannot be spilled; 0 if they
    /// never are.
    pub refusal_bytes: u64,
    /// The size at which the pages of a collection are split.
    pub page_bytes_max: u32,
}

impl MemoryLimit {
    /// No limit, with the default parameters.
    pub const NONE: MemoryLimit = MemoryLimit {
        bytes_max: 0,
        policy: MemoryPolicy::Spill,
        resident_bytes_max: 0,
        samples: 5,
        lfu_log_factor: 10,
        lfu_decay_minutes: 1,
        refusal_bytes: 0,
        page_bytes_max: values::pages::PAGE_BYTES_MAX,
    };

    /// The memory usage above which values spill; 0 if they never do.
    pub fn spill_bytes(&self) -> u64 {
        if self.policy == MemoryPolicy::Spill { self.used_bytes_max() } else { self.resident_bytes_max }
    }

    /// The lower of the two limits; 0 if there is none. Pages leave memory above it.
    pub fn used_bytes_max(&self) -> u64 {
        [self.bytes_max, self.resident_bytes_max].into_iter().filter(|bytes| *bytes != 0).min().unwrap_or(0)
    }

    /// The size of the data above which keys are evicted or writes refused; 0 if there is none.
    pub fn data_bytes_max(&self) -> u64 {
        if self.policy == MemoryPolicy::Spill { 0 } else { self.bytes_max }
    }

    /// By how much memory may exceed the limit until it is measured again; see [`values::headroom`].
    pub(crate) fn slack_bytes(&self) -> u64 {
        (self.used_bytes_max() / 8).max(self.slack_bytes_min())
    }

    fn slack_bytes_min(&self) -> u64 {
        SLACK_PAGES_MIN * u64::from(self.page_bytes_max)
    }

    /// The headroom while `used` bytes are in use. An excess reduces the slack. Otherwise readers that are faster than the eviction would
    /// get it anew with every measurement.
    pub(crate) fn headroom_bytes(&self, used: u64) -> u64 {
        match self.used_bytes_max() {
            0 => u64::MAX,
            bytes_max => bytes_max.saturating_add(self.slack_bytes()).saturating_sub(used).max(self.slack_bytes_min()),
        }
    }

    /// The limit by which values are spilled.
    pub(crate) fn spilling(&self) -> MemoryLimit {
        MemoryLimit { bytes_max: self.spill_bytes(), policy: MemoryPolicy::Spill, ..*self }
    }

    pub(crate) fn is_beyond_refusal(&self, used: u64) -> bool {
        0 < self.refusal_bytes && self.refusal_bytes.max(self.spill_bytes()) < used
    }

    /// The parameters of the use counter, under an LFU policy.
    pub(crate) fn frequency(&self) -> Option<keyspace::index::access::Frequency> {
        matches!(self.policy, MemoryPolicy::AllKeysLfu | MemoryPolicy::VolatileLfu).then_some(
            keyspace::index::access::Frequency {
                log_factor: self.lfu_log_factor,
                decay_minutes: self.lfu_decay_minutes,
            },
        )
    }
}
