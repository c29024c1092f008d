//! Finds out how much memory the eviction of keys would free, and evicts them (ADR 0070).
//!
//! Deliberately not here: when that happens. A running node decides it in `cold_keys.rs`, and the replay in `replayer.rs`.

use keyspace::eviction::Eviction;

/// About the memory of a short key whose value is spilled.
pub(crate) const KEY_BYTES_TYPICAL: u64 = 64;

/// A database of a partition with fewer keys keeps them in memory.
pub(crate) const KEY_COUNT_MIN: usize = 256;

/// Between two [preloads](keyspace::replay::preload), a replay evicts keys until only this part of the limit is in use.
pub(crate) const PRELOAD_KEPT_DIVISOR: u64 = 8;

/// The memory of the keys that may leave it under a limit, if they should. `unspillable_bytes` is what spilling cannot free.
pub(crate) fn evictable_bytes(
    keyspace: &keyspace::Keyspace,
    key_count_min: usize,
    limit: u64,
    unspillable_bytes: u64,
) -> u64 {
    if !keyspace.key_store().is_some_and(|store| store.is_enabled()) {
        return 0;
    }
    let parts = keyspace.held_ids().map(|id| keyspace.lock(id).evictable(key_count_min));
    let (count, bytes) = parts.fold((0, 0), |sum, part| (sum.0 + part.0, sum.1 + part.1));
    let are_many = limit / 2 < count * KEY_BYTES_TYPICAL || limit < unspillable_bytes;
    if are_many || keyspace.has_cold_keys() { bytes } else { 0 }
}

/// Frees about `bytes` in keys, and in the filters that exceed their part of `limit`. Returns the bytes freed, and what has kept it from
/// writing a file.
pub(crate) fn evict(
    keyspace: &keyspace::Keyspace,
    bytes: u64,
    limit: u64,
    eviction: &Eviction<'_>,
) -> (u64, Option<std::io::Error>) {
    let excess = (keyspace.accounted().summary_bytes as u64).saturating_sub(limit / 4 * 3).min(bytes);
    let dropped = if excess == 0 { 0 } else { keyspace.drop_summaries(excess, eviction.clock.random) };
    let (freed, failure) = keyspace.evict_keys(bytes.saturating_sub(dropped), eviction);
    (dropped + freed, failure)
}
