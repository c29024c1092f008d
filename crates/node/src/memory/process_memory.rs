//! Measures how far the process is from the limit at which it ends: that of its control group, of `ulimit -d`, or of the machine.
//!
//! Deliberately not here: the limits of the data (`limit.rs`), which rely on counted sizes.

/// This much of the limit stays free, and a part of the rest. That is for the allocations that are too small to be measured, for
/// stacks, and for the kernel's tables.
const MARGIN_BYTES_MIN: u64 = 16 << 20;
const MARGIN_DIVISOR: u64 = 64;

fn less_margin(limit_bytes: u64) -> u64 {
    limit_bytes - (MARGIN_BYTES_MIN + limit_bytes / MARGIN_DIVISOR).min(limit_bytes / 8)
}

/// The memory that must be freed before the process can use `bytes` more.
pub fn missing_bytes(bytes: u64) -> u64 {
    let limit_bytes @ 1.. = env::cgroup::memory_bytes_max() else { return 0 };
    env::process::anonymous_bytes().saturating_add(bytes).saturating_sub(less_margin(limit_bytes))
}

/// Whether `ulimit -d` lets the process reserve `bytes` more. Spilling does not help with that.
pub fn can_map(bytes: u64) -> bool {
    let fits = |limit_bytes| env::process::mapped_bytes().saturating_add(bytes) <= less_margin(limit_bytes);
    env::cgroup::mapped_bytes_max().is_none_or(fits)
}

/// The memory that the process can still use, without its margin. `None` if it has no known limit.
pub fn free_bytes() -> Option<u64> {
    let limit_bytes @ 1.. = env::cgroup::memory_bytes_max() else { return None };
    let unused_bytes = less_margin(limit_bytes).saturating_sub(env::process::anonymous_bytes());
    let unmapped = |limit_bytes| less_margin(limit_bytes).saturating_sub(env::process::mapped_bytes());
    Some(unused_bytes.min(env::cgroup::mapped_bytes_max().map_or(u64::MAX, unmapped)))
}

/// Whether only the margin is left. Under `ulimit -d`, where a failed allocation ends the process at once, the writes until the next
/// check and a checkpoint need room beside it.
pub(crate) fn is_exhausted() -> bool {
    0 < missing_bytes(0) || !can_map(MARGIN_BYTES_MIN)
}
