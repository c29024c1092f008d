//! When keys leave memory (ADR 0070).
//!
//! While the keys take less than half of the limit, only values leave. Beyond that, a key leaves together with its value, and small
//! values are no longer spilled. The filters of the key files may take three quarters of the limit.
//!
//! Deliberately not here: which keys leave ([`keyspace::eviction`]), and the merges of the files (`key_files.rs`).

use crate::maintenance::memory::INTERVAL_MIN;
use crate::memory::key_eviction::{KEY_BYTES_TYPICAL, evict, evictable_bytes};
use crate::node::Node;
use env::Clock;
use keyspace::eviction::Eviction;
use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;

pub use crate::state::cold_keys::are_forced;

impl Node {
    /// Sets how many keys a database of a partition must have before they leave memory.
    pub fn set_cold_key_count_min(&self, count: usize) {
        self.cold_keys.key_count_min.store(count, Relaxed);
    }

    /// The memory of the keys that should leave it under `limit`.
    pub(crate) fn evictable_bytes(&self, limit: u64) -> u64 {
        let (count_min, unspillable_bytes) = (self.cold_keys.key_count_min.load(Relaxed), self.unspillable_bytes());
        let is_loading = self.has_room_for_cold_keys();
        let bytes = if is_loading { 0 } else { evictable_bytes(&self.keyspace, count_min, limit, unspillable_bytes) };
        self.cold_keys.is_evicting.fetch_and(0 < bytes, Relaxed);
        bytes
    }

    fn with_eviction<T>(&self, between_steps: &dyn Fn(), work: impl FnOnce(&Eviction<'_>) -> T) -> T {
        work(&Eviction {
            key_count_min: self.cold_keys.key_count_min.load(Relaxed),
            pieces: self.checkpoints.pieces,
            clock: self.moment().clock,
            now: self.clock.wall_ms(),
            must_stop: &|| self.is_stopping(),
            between_steps,
        })
    }

    /// Moves every key out of memory that can leave it.
    ///
    /// # Errors
    /// A key file cannot be written.
    pub fn evict_all_keys(&self) -> std::io::Result<()> {
        self.with_eviction(&|| (), |eviction| self.keyspace.evict_all_keys(eviction))
    }

    /// Moves keys of about `bytes` out of memory. Returns the bytes freed.
    pub(crate) fn evict_keys(&self, bytes: u64, limit: u64) -> u64 {
        // This is the thread that measures memory. Without a measurement, writers would not be throttled until it returns.
        let measured_ns = Cell::new(env::monotonic_ns());
        let measure_if_due = || {
            if measured_ns.get() + INTERVAL_MIN.as_nanos() as u64 <= env::monotonic_ns() {
                self.measure_memory();
                measured_ns.set(env::monotonic_ns());
            }
        };
        let (freed, failure) =
            self.with_eviction(&measure_if_due, |eviction| evict(&self.keyspace, bytes, limit, eviction));
        // A checkpoint keeps the keys of one database in memory for a moment.
        self.cold_keys.is_evicting.store(0 < freed || self.is_checkpointing(), Relaxed);
        if let Some(error) = failure.filter(|_| !self.cold_keys.has_logged_failure.swap(true, Relaxed)) {
            tracing::warn!(%error, "cannot write a key file; changed keys stay in memory until that succeeds");
        }
        freed
    }

    /// Whether the cold keys should be loaded: all data would fit in four fifths of the limit, or the keys are few, and values can make
    /// room for them.
    pub(crate) fn has_room_for_cold_keys(&self) -> bool {
        let (limit, sizes) = (self.memory_limit().spill_bytes().min(self.spill_target()), self.keyspace.accounted());
        let limit = if limit == 0 { self.spill_target() } else { limit };
        let fits = |bytes: u64, fifths: u64| bytes + sizes.cold_bytes as u64 <= limit / 5 * fifths;
        let are_few = || {
            let count: u64 = self.keyspace.held_ids().map(|id| self.keyspace.lock(id).evictable(0).0).sum();
            fits(count * KEY_BYTES_TYPICAL, 2)
        };
        let has_room =
            || fits(sizes.used_bytes as u64, 4) || fits(0, 2) && fits(self.unspillable_bytes(), 4) && are_few();
        0 < sizes.cold_count && has_room() && !self.is_stopping() && !are_forced()
    }
}
