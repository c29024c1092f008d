//! Derives the memory limit of keys and values from the settings and from the limits of the process.
//!
//! Deliberately not here: memory outside `maxmemory` (`memory.rs`).

use crate::allowance::Allowances;
use config::{MaxmemoryPolicy, SettingId, Settings};
use env::cgroup;
use node::{MemoryLimit, MemoryPolicy, Node};
use parking_lot::Mutex;

pub(crate) const PAGE_BYTES: SettingId = SettingId::of("collection-page-bytes");

/// What the process needs apart from its keys and values.
const OVERHEAD_BYTES: u64 = 64 << 20;
/// The same under `ulimit -d`, which also counts unused stacks and the allocator's free memory.
const MAPPED_OVERHEAD_BYTES: u64 = 160 << 20;
/// Of the rest, keys and values take this part by default. The remainder is for fragmentation, buffers and the page cache.
const DERIVED_PERCENT: u64 = 65;
/// They take at most this part, whatever `maxmemory` is.
const RESIDENT_PERCENT_MAX: u64 = 75;
/// Writes are refused if this part cannot be spilled.
const REFUSAL_PERCENT: u64 = 85;

/// The memory that the process has for keys, values and commands; 0 if that is unknown.
pub(crate) fn usable_bytes() -> u64 {
    static BYTES: std::sync::LazyLock<u64> = std::sync::LazyLock::new(|| {
        let less = |bytes: u64, overhead_bytes: u64| bytes - overhead_bytes.min(bytes / 2);
        let mapped_bytes = cgroup::mapped_bytes_max().map_or(u64::MAX, |bytes| less(bytes, MAPPED_OVERHEAD_BYTES));
        less(cgroup::memory_bytes_max(), OVERHEAD_BYTES).min(mapped_bytes)
    });
    *BYTES
}

/// The memory of keys and values that is safe under `ulimit -d`. Small, medium and large values have different pools of memory, and
/// that limit counts the peak of each, even after its values have spilled. So each gets a quarter.
fn mappable_bytes() -> u64 {
    let quarter = |bytes: u64| (bytes.saturating_sub(MAPPED_OVERHEAD_BYTES) / 4).max(bytes / 16);
    cgroup::mapped_bytes_max().map_or(u64::MAX, quarter)
}

/// The memory that one command may take beyond the limit.
pub(crate) fn spare_bytes(settings: &Settings) -> u64 {
    match usable_bytes() {
        0 => u64::MAX,
        usable => usable.saturating_sub(memory_limit(settings).bytes_max).max(usable / 4),
    }
}

/// Gives `node` the memory limit of the settings, with its allowance.
pub fn set_memory_limit(node: &Node, settings: &Settings, allowances: &Mutex<Allowances>) {
    // The lock keeps an older limit from replacing a newer one.
    let allowances = allowances.lock();
    node.set_memory_limit(allowances.raise(memory_limit(settings)));
}

/// The memory limit in `settings`. Whatever they say, values spill before the process runs out of memory.
pub fn memory_limit(settings: &Settings) -> MemoryLimit {
    static MAPPABLE_BYTES: std::sync::LazyLock<u64> = std::sync::LazyLock::new(mappable_bytes);
    let policy = match settings.maxmemory_policy() {
        MaxmemoryPolicy::Spill => MemoryPolicy::Spill,
        MaxmemoryPolicy::NoEviction => MemoryPolicy::NoEviction,
        MaxmemoryPolicy::AllkeysLru => MemoryPolicy::AllKeysLru,
        MaxmemoryPolicy::VolatileLru => MemoryPolicy::VolatileLru,
        MaxmemoryPolicy::AllkeysLfu => MemoryPolicy::AllKeysLfu,
        MaxmemoryPolicy::VolatileLfu => MemoryPolicy::VolatileLfu,
        MaxmemoryPolicy::AllkeysRandom => MemoryPolicy::AllKeysRandom,
        MaxmemoryPolicy::VolatileRandom => MemoryPolicy::VolatileRandom,
        MaxmemoryPolicy::VolatileTtl => MemoryPolicy::VolatileTtl,
    };
    let part = |percent| usable_bytes() / 100 * percent;
    let bytes_max = match settings.memory_bytes_max() {
        0 if policy == MemoryPolicy::Spill => part(DERIVED_PERCENT),
        configured => configured,
    };
    // If the process has memory for `maxmemory`, Redis's policies act first.
    let acts_first = policy != MemoryPolicy::Spill && bytes_max <= usable_bytes();
    MemoryLimit {
        bytes_max,
        resident_bytes_max: bytes_max.clamp(part(DERIVED_PERCENT), part(RESIDENT_PERCENT_MAX)).min(*MAPPABLE_BYTES),
        refusal_bytes: part(REFUSAL_PERCENT).max(if acts_first { bytes_max } else { 0 }),
        page_bytes_max: settings.number(PAGE_BYTES) as u32,
        policy,
        samples: settings.eviction_samples() as u32,
        lfu_log_factor: settings.lfu_log_factor(),
        lfu_decay_minutes: settings.lfu_decay_minutes(),
    }
}
