//! The memory limit: measuring memory, and spilling, evicting or refusing when it is exceeded.
//!
//! There are two limits. Under every policy, values leave memory above [`MemoryLimit::spill_bytes`], and if there are many keys, these do, too (`cold_keys.rs`). Nothing
//! is lost, and reading a cold key costs a `pread`. The policies with Redis's names also evict keys or refuse writes above
//! [`MemoryLimit::bytes_max`], towards which spilled values count. Victims are sampled
//! across all partitions ([`keyspace::eviction`]). When sampling finds nothing more to
//! spill, a sweep scans the tables for the remaining values, a bounded part in each turn. After a round that freed
//! nothing, it sleeps until memory has grown (`sweep.rs`).
//!
//! A large collection is paged instead of being spilled (`paging.rs`).
//!
//! A queue stays in memory, except for the bodies of its jobs. They are moved into strings, the oldest first, and these
//! strings are spilled. The jobs at the head of the queue stay.
//!
//! A thread checks the limit every few milliseconds, so most commands pay nothing for it. Between two checks, memory
//! may exceed the limit by what is written meanwhile. Under policies that evict or refuse, each command reports its
//! change in memory usage (`note_growth`). So freed memory counts before the next command is refused, and a command
//! that allocates much triggers eviction at once. Writers are throttled when memory exceeds a limit by a tenth, but
//! only while spilling or eviction can catch up.

use crate::memory::limit::{MemoryLimit, MemoryPolicy};
use crate::node::Node;
use crate::state::sweep::Sweep;
use base::{DbId, PartitionId, TimeMs};
use env::Clock;
use keyspace::eviction::{Order, Rule, Scope, Search, SearchEnd, Victim};
use keyspace::index::entry::{EntryRef, Stored};
use keyspace::partition::PageCursor;
use keyspace::{Begin, CATALOG_PARTITION, Kind, Needs, Partition, Share, Tx, Value};
use parking_lot::MutexGuard;
use smallvec::SmallVec;
use std::cell::Cell;
use std::sync::atomic::Ordering;
use std::time::Duration;
use values::headroom::Formats;

/// By how much `bytes` exceed a limit of which 0 is none.
pub(crate) fn excess_over(bytes_max: u64, bytes: u64) -> u64 {
    if bytes_max == 0 { 0 } else { bytes.saturating_sub(bytes_max) }
}

/// Whether `bytes` exceed a limit by more than a tenth.
pub(crate) fn is_far_over(bytes_max: u64, bytes: u64) -> bool {
    bytes_max / 10 < excess_over(bytes_max, bytes)
}

/// How often memory is checked near the limit, and far from it.
pub(crate) const INTERVAL_MIN: Duration = Duration::from_millis(5);
const INTERVAL_MAX: Duration = Duration::from_millis(100);
/// Memory grows by less than this in a millisecond.
const GROWTH_BYTES_PER_MS_MAX: u64 = 2 << 20;
/// Small collections are paged only while there are this many bytes of the limit for each paged one. Their directories then take
/// less than half of it.
const BYTES_PER_PAGED_MIN: u64 = 2 << 10;
/// No further victim is spilled under one lock after this many bytes.
const FREED_BYTES_PER_LOCK: u64 = 256 << 10;
/// While much is freed at once, memory is measured after this many bytes, so that writers are throttled meanwhile.
const MEASURE_EVERY_BYTES: u64 = 1 << 20;
/// Most strings of job bodies that are spilled under one lock.
const BODIES_PER_LOCK: usize = 16;
/// The most time that one call of [`Node::evict_for_quota`] takes.
const QUOTA_TURN_NS: u64 = 250_000_000;
/// An attempt that frees less than this has found only what was just written.
const FRUITFUL_BYTES_MIN: u64 = 16 << 10;
/// While what cannot spill exceeds the limit, writers are throttled only if at least this much may wait to be spilled.
const BACKLOG_BYTES_MIN: u64 = 1 << 20;
/// Most bytes that are evicted at once for one command. The rest is left to the next check.
const ROOM_BYTES_MAX: u64 = 1 << 20;
/// If one command allocates more than this, keys are evicted at once.
const GROWTH_BYTES_MIN: isize = 64 << 10;
/// Slabs that are emptied under one lock.
const COMPACTED_SLABS_PER_LOCK: usize = 4;
/// Chains of a table that a sweep visits under one lock, and in one turn.
const SWEEP_CHAINS_PER_LOCK: usize = 64;
const SWEEP_CHAINS_PER_TURN: usize = 4096;

/// Whether the entry is a queue with job bodies that can be spilled.
fn has_heavy_jobs(entry: &EntryRef<'_>) -> bool {
    matches!(entry.stored(), Stored::Boxed(Value::Queue(queue)) if queue.spillable().is_some())
}

/// The victims of a policy, if it has any.
fn rule_of(policy: MemoryPolicy) -> Option<Rule> {
    let (scope, order) = match policy {
        MemoryPolicy::NoEviction => return None,
        MemoryPolicy::Spill => (Scope::Values, Order::LeastUsed),
        MemoryPolicy::AllKeysLru | MemoryPolicy::AllKeysLfu => (Scope::Keys, Order::LeastUsed),
        MemoryPolicy::AllKeysRandom => (Scope::Keys, Order::Random),
        MemoryPolicy::VolatileLru | MemoryPolicy::VolatileLfu => (Scope::ExpiringKeys, Order::LeastUsed),
        MemoryPolicy::VolatileRandom => (Scope::ExpiringKeys, Order::Random),
        MemoryPolicy::VolatileTtl => (Scope::ExpiringKeys, Order::Expiry),
    };
    Some(Rule { scope, order })
}

impl Node {
    /// Changes the memory limit, and measures memory to see whether it is exceeded. For a partition that is locked,
    /// even by the caller (CONFIG SET in a MULTI), the last measurement is used.
    pub fn set_memory_limit(&self, limit: MemoryLimit) {
        self.memory.set(limit);
        self.keyspace.set_counts_uses(limit.frequency().is_some());
        let formats = self.keyspace.headroom.formats();
        let page_bytes_max = formats.page_bytes_max.and(Some(limit.page_bytes_max));
        self.keyspace.headroom.set_formats(Formats { page_bytes_max, ..formats });
        for id in self.keyspace.held_ids() {
            if let Some(mut partition) = self.keyspace.try_lock(id) {
                self.keyspace.account_memory(&mut partition);
            }
        }
        self.note_used_bytes(self.keyspace.accounted().used_bytes as u64);
    }

    /// Sets a size below the limit to which values spill while requests have the rest of the memory.
    pub fn set_spill_target(&self, bytes: Option<u64>) {
        self.memory.target_bytes.store(bytes.map_or(u64::MAX, |bytes| bytes.max(1)), Ordering::Relaxed);
    }

    /// Bytes of keys, values and tables at the last measurement, and their peak.
    pub fn memory_used_bytes(&self) -> (u64, u64) {
        (self.memory.used_bytes.load(Ordering::Relaxed), self.memory.peak_bytes.load(Ordering::Relaxed))
    }

    /// Bytes of keys, values and tables with those that are spilled or paged, at the last measurement.
    pub fn data_bytes(&self) -> u64 {
        self.keyspace.accounted().data_bytes as u64
    }

    /// The memory that the last complete search for values could not spill.
    pub fn unspillable_bytes(&self) -> u64 {
        self.memory.unspillable_bytes.load(Ordering::Relaxed)
    }

    /// The size of the data if the last check found too few keys to evict, and otherwise 0. Only a serving leader searches.
    pub fn unevictable_bytes(&self) -> u64 {
        let searches = !self.must_forward() && !self.is_being_filled();
        if searches && self.memory.lacks_victims.load(Ordering::Relaxed) { self.data_bytes() } else { 0 }
    }

    /// Whether a bulk load should wait. Unlike a client, it also waits while what cannot spill exceeds the limit of `Spill`.
    pub fn throttles_loads(&self) -> bool {
        self.throttles_writes() || self.is_far_over_spill_policy()
    }

    fn is_far_over_spill_policy(&self) -> bool {
        let limit = self.memory_limit();
        limit.policy == MemoryPolicy::Spill && is_far_over(limit.bytes_max, self.memory_used_bytes().0)
    }

    /// Whether writers should wait a little until memory is freed.
    #[inline]
    pub fn throttles_writes(&self) -> bool {
        self.memory.throttling.load(Ordering::Relaxed)
    }

    /// Whether the process is nearly out of memory, and spilling may still free some. Writers should wait for that.
    pub fn is_memory_critical(&self) -> bool {
        let (limit, (used, _)) = (self.memory_limit(), self.memory_used_bytes());
        let is_near_end = limit.resident_bytes_max / 5 < excess_over(limit.resident_bytes_max, used);
        self.throttles_writes() && !self.memory.is_refusing() && (is_near_end || limit.is_beyond_refusal(used))
    }

    /// Whether memory is far above the limit of `Spill` while the spill sweep sleeps. It sleeps through a small growth, whose values
    /// [`Node::restart_spill_sweep`] finds.
    pub fn has_stopped_spilling(&self) -> bool {
        let (used, _) = self.memory_used_bytes();
        let rests = || self.memory.sweep.try_lock().is_some_and(|mut sweep| !sweep.is_awake(used));
        let is_paging = || self.has_resident_pages() || self.converting_bytes().is_some();
        self.is_far_over_spill_policy() && !is_paging() && !self.cold_keys.is_evicting() && rests()
    }

    /// Whether any page was in memory at the last measurement.
    pub(crate) fn has_resident_pages(&self) -> bool {
        0 < self.memory.page_bytes.load(Ordering::Relaxed)
    }

    /// Restarts the spill sweep, although memory has not grown.
    pub fn restart_spill_sweep(&self) {
        *self.memory.sweep.lock() = Sweep::default();
    }

    /// The stored share at the last measurement. Keys that a split has moved out of it are no longer counted.
    pub fn measured_share(&self) -> Share {
        Share::from_bits(self.memory.share_bits.load(Ordering::Acquire))
    }

    /// How long [`Node::measured_share`] has been the same.
    pub fn share_age(&self) -> Duration {
        Duration::from_nanos(env::monotonic_ns().saturating_sub(self.memory.share_changed_ns.load(Ordering::Relaxed)))
    }

    /// Measures all partitions if a split has changed the share.
    fn follow_share(&self) {
        let keyspace = &self.keyspace;
        let share =
            if keyspace.checks_share() { keyspace.lock(CATALOG_PARTITION).stored_share() } else { Share::WHOLE };
        if share != self.measured_share() {
            keyspace.ids().for_each(|id| _ = keyspace.account_memory(&mut keyspace.lock(id)));
            self.memory.share_changed_ns.store(env::monotonic_ns(), Ordering::Relaxed);
            self.memory.share_bits.store(share.bits(), Ordering::Release);
        }
    }

    /// Measures the memory of keys, values and tables. Cost: locks each partition.
    pub fn measure_memory(&self) -> u64 {
        let (mut page_bytes, mut read_count, mut evicted_count) = (0, 0, 0);
        let (mut transfer_bytes, mut paged_count) = (0, 0);
        for id in self.keyspace.held_ids() {
            let mut partition = self.keyspace.lock(id);
            self.keyspace.account_memory(&mut partition);
            page_bytes += partition.page_bytes() as u64;
            transfer_bytes += partition.transfer_bytes() as u64;
            paged_count += partition.paged_count() as u64;
            let (read, evicted) = partition.take_page_counts();
            (read_count, evicted_count) = (read_count + read, evicted_count + evicted);
        }
        self.memory.page_bytes.store(page_bytes, Ordering::Relaxed);
        self.counters.fetched.fetch_add(read_count, Ordering::Relaxed);
        self.counters.spilled.fetch_add(evicted_count, Ordering::Relaxed);
        let (used, limit) = (self.keyspace.accounted().used_bytes as u64, self.memory_limit());
        self.memory.transfer_bytes.store(transfer_bytes, Ordering::Relaxed);
        self.memory.has_few_paged.store(paged_count * BYTES_PER_PAGED_MIN < limit.used_bytes_max(), Ordering::Relaxed);
        self.keyspace.headroom.renew(limit.headroom_bytes(used), self.clock.wall_ms());
        self.note_used_bytes(used);
        used
    }

    /// Reconsiders whether writes are refused, after a command has changed memory usage by `grown_bytes`. The keyspace
    /// has already counted them. After a large growth, keys are evicted before the next command runs.
    pub fn note_growth(&self, grown_bytes: isize) {
        if GROWTH_BYTES_MIN < grown_bytes {
            // A few such commands can use up the margin before the next periodic check.
            self.measure_process(self.keyspace.accounted().used_bytes as u64);
            self.make_room();
        } else {
            self.note_used_bytes(self.keyspace.accounted().used_bytes as u64);
        }
    }

    /// Records whether the process is nearly out of memory. It is measured only while the data, of `used` bytes, exceeds its limit.
    fn measure_process(&self, used: u64) {
        let is_over = 0 < excess_over(self.memory_limit().spill_bytes(), used);
        self.memory.is_exhausted.store(is_over && crate::memory::process_memory::is_exhausted(), Ordering::Relaxed);
    }

    /// Stores a measurement, and decides from it whether writes are refused or throttled.
    pub fn note_used_bytes(&self, used: u64) {
        self.memory.used_bytes.store(used, Ordering::Relaxed);
        self.memory.peak_bytes.fetch_max(used, Ordering::Relaxed);
        let (memory, limit, data_bytes) = (&self.memory, self.memory_limit(), self.data_bytes());
        let is_full = limit.policy == MemoryPolicy::NoEviction && 0 < excess_over(limit.bytes_max, data_bytes);
        let is_refusing = is_full || memory.is_refusing() && limit.is_beyond_refusal(used);
        memory.refusing.store(is_refusing, Ordering::Relaxed);
        // Commands get here, too, so the common case writes no further shared cache line.
        if used < self.unspillable_bytes() {
            memory.unspillable_bytes.fetch_min(used, Ordering::Relaxed);
        }
        let unspillable = self.unspillable_bytes().min(used);
        let has_backlog = self.cold_keys.is_evicting()
            || unspillable <= limit.spill_bytes()
            || (unspillable / 10).max(BACKLOG_BYTES_MIN) < used - unspillable;
        let awaits_spilling = has_backlog && is_far_over(limit.spill_bytes(), used);
        let awaits_eviction = limit.policy != MemoryPolicy::NoEviction
            && is_far_over(limit.data_bytes_max(), data_bytes)
            && !memory.lacks_victims.load(Ordering::Relaxed);
        let awaits_refusal = !is_refusing && limit.is_beyond_refusal(used);
        memory.throttling.store(awaits_spilling || awaits_eviction || awaits_refusal, Ordering::Relaxed);
    }

    /// Checks the limit once. Returns the time until the next check.
    pub fn memory_turn(&self) -> Duration {
        self.spill_blobs();
        self.continue_paging();
        self.follow_share();
        self.measure_process(self.memory_used_bytes().0);
        let limit = self.memory_limit();
        let mut used = self.measure_memory();
        let excess = excess_over(limit.data_bytes_max(), self.data_bytes());
        self.memory.lacks_victims.store(self.evict(&limit, excess) < excess, Ordering::Relaxed);
        if 0 < excess || 0 < excess_over(limit.data_bytes_max(), used) {
            self.evict_pages_beyond(limit.data_bytes_max());
            used = self.measure_memory();
        }
        let spilling = MemoryLimit { bytes_max: limit.spill_bytes().min(self.spill_target()), ..limit.spilling() };
        let mut kept = used;
        if 0 < excess_over(spilling.bytes_max, used) {
            // Among many keys, one attempt finds only some of the values. Writes are refused only after a fruitless one.
            loop {
                let before = kept;
                kept = spilling.bytes_max + self.spill(&spilling, before);
                if !limit.is_beyond_refusal(kept) || before - kept < FRUITFUL_BYTES_MIN {
                    break;
                }
            }
            used = self.measure_memory();
        }
        if let Some(mut sweep) = self.memory.sweep.try_lock() {
            sweep.track_usage(used);
        }
        self.compact_some();
        if self.converting_bytes().is_none() {
            // Only what this turn could not free counts. A burst can write as much again meanwhile.
            self.memory.refusing.fetch_or(limit.is_beyond_refusal(kept.min(used)), Ordering::Relaxed);
        }
        self.memory_pause()
    }

    /// Whether the last measurement exceeds the limit, or a collection is being converted.
    pub(crate) fn has_excess(&self) -> bool {
        let limit = self.memory_limit();
        0 < excess_over(limit.used_bytes_max().min(self.spill_target()), self.memory_used_bytes().0)
            || 0 < excess_over(limit.data_bytes_max(), self.data_bytes())
            || self.converting_bytes().is_some()
    }

    /// The time until the next check of the limit.
    pub(crate) fn memory_pause(&self) -> Duration {
        if self.converting_bytes().is_some() {
            return Duration::ZERO;
        }
        let (limit, (used, _)) = (self.memory_limit(), self.memory_used_bytes());
        let room_in = |bytes_max: u64, bytes| if bytes_max == 0 { u64::MAX } else { bytes_max.saturating_sub(bytes) };
        let room = room_in(limit.used_bytes_max().min(self.spill_target()), used)
            .min(room_in(limit.data_bytes_max(), self.data_bytes()));
        Duration::from_millis(room / GROWTH_BYTES_PER_MS_MAX).clamp(INTERVAL_MIN, INTERVAL_MAX)
    }

    /// Spills what exceeds the limit, on the caller's thread. A bulk load calls this, because it can outrun the periodic check.
    pub fn spill_excess(&self) {
        let limit = self.memory_limit().spilling();
        if limit.bytes_max == 0 {
            return;
        }
        let used = self.measure_memory();
        if limit.bytes_max < used {
            self.spill(&limit, used);
            while self.continue_paging() && !self.is_stopping() {}
            self.compact_some();
            self.measure_memory();
        }
    }

    /// Frees about `bytes` on the caller's thread, for a request that needs the memory. Returns the bytes freed.
    ///
    /// It skips the partitions that are locked, so the caller may hold some. It leaves the bodies of jobs, and the conversion of large
    /// collections, to the periodic check.
    pub fn spill_unlocked(&self, bytes: u64) -> u64 {
        let limit = self.memory_limit().spilling();
        let mut hands: Vec<_> = self.keyspace.held_ids().map(|id| (id, PageCursor::default())).collect();
        let count = hands.len() as u64;
        let (mut index, mut freed, mut fruitless) = (self.random(), 0, 0);
        let mut has_values = true;
        // The first round over the pages may only clear the marks of the used ones.
        while freed < bytes && fruitless < 3 * count {
            let value_bytes = if has_values { self.spill_unlocked_values(&limit) } else { 0 };
            has_values = 0 < value_bytes;
            index = index % count + 1;
            let (id, cursor) = &mut hands[index as usize - 1];
            let step = value_bytes + self.keyspace.try_lock(*id).map_or(0, |partition| self.shrink(partition, cursor));
            fruitless = if step == 0 { fruitless + 1 } else { 0 };
            freed += step;
        }
        self.note_used_bytes(self.keyspace.accounted().used_bytes as u64);
        freed
    }

    /// Spills some values of the partitions that are not locked, and frees their memory at once. Returns the bytes freed.
    fn spill_unlocked_values(&self, limit: &MemoryLimit) -> u64 {
        let can_spill = |partition: &Partition, db, entry: &EntryRef<'_>| self.can_spill(partition, db, entry);
        let Some(search) = self.search(limit, &can_spill) else { return 0 };
        let search = Search { skips_locked: true, ..search };
        let freed = Cell::new(0);
        let wanted_bytes = || FREED_BYTES_PER_LOCK.saturating_sub(freed.get());
        search.run(wanted_bytes, |id, victims| {
            let Some(mut partition) = self.keyspace.try_lock(id) else { return false };
            let before = partition.used_bytes();
            for victim in victims {
                if let Some(key) = search.confirm(&partition, victim) {
                    self.spill_one(&mut partition, victim.db, &key, self.moment().now);
                }
            }
            let step = self.release(partition, before);
            freed.set(freed.get() + step);
            0 < step
        });
        freed.get()
    }

    /// Evicts some pages of a partition, and frees their memory at once. Returns the bytes freed.
    fn shrink(&self, mut partition: MutexGuard<'_, Partition>, cursor: &mut PageCursor) -> u64 {
        let before = partition.used_bytes();
        let mut evicted_bytes = 0;
        while evicted_bytes < FREED_BYTES_PER_LOCK && 0 < partition.page_bytes() {
            let step = partition.evict_pages(std::mem::take(cursor), self.moment().now);
            evicted_bytes += step.bytes as u64;
            let Some(next) = step.next else { break };
            *cursor = next;
        }
        self.release(partition, before)
    }

    /// Unlocks a partition, and frees what has left it. Returns by how much it is below `before` bytes.
    fn release(&self, mut partition: MutexGuard<'_, Partition>, before: usize) -> u64 {
        (0..COMPACTED_SLABS_PER_LOCK).all(|_| partition.compact());
        self.keyspace.account_memory(&mut partition);
        let freed = before.saturating_sub(partition.used_bytes());
        let garbage = partition.take_garbage();
        drop(partition);
        drop(garbage);
        freed as u64
    }

    /// Checks the limit after a command that allocated much. Evicts the excess, up to a bound, before the next command
    /// runs. The notifications of evicted keys then precede later replies, as in Redis.
    fn make_room(&self) {
        let limit = self.memory_limit();
        self.measure_memory();
        if 0 < self.evict(&limit, excess_over(limit.data_bytes_max(), self.data_bytes()).min(ROOM_BYTES_MAX)) {
            self.measure_memory();
        }
    }

    /// Compacts slabs whose entries were mostly removed, a bounded number in each turn.
    fn compact_some(&self) {
        for id in self.keyspace.held_ids() {
            let mut partition = self.keyspace.lock(id);
            partition.settle_loads();
            (0..COMPACTED_SLABS_PER_LOCK).all(|_| partition.compact());
        }
    }

    /// Whether keys may be evicted now. Not while the journal is full, because its reserve is for clients' deletes.
    pub fn may_evict(&self) -> bool {
        !(self.journal.is_short_of_room() || self.is_paused() || self.is_being_filled() || self.is_stopping())
    }

    /// Evicts keys with `excess` bytes of data, if the policy does that. Returns the bytes evicted, or `excess` if the data has come
    /// to fit otherwise.
    fn evict(&self, limit: &MemoryLimit, excess: u64) -> u64 {
        if excess == 0 || limit.policy == MemoryPolicy::Spill || !self.may_evict() {
            return 0;
        }
        let Some(search) = self.search(limit, &|_, _, _| true) else { return 0 };
        let left_bytes = || self.bytes_to_evict(search.rule);
        self.reclaim(&search, excess, left_bytes, |id, victims| self.evict_some(&search, id, victims))
    }

    /// The bytes that `rule` must evict now. An eviction can take seconds, during which the limit or the policy may change.
    fn bytes_to_evict(&self, rule: Rule) -> u64 {
        let limit = self.memory_limit();
        let applies = rule_of(limit.policy) == Some(rule) && self.may_evict();
        if applies { excess_over(limit.data_bytes_max(), self.data_bytes()) } else { 0 }
    }

    /// Evicts keys of a database for a while, if this shard has more than its part of the present quota, which `limit` returns.
    pub fn evict_for_quota(&self, db: DbId, limit: impl Fn() -> Option<u64>) {
        if !self.may_evict() || self.keyspace.keeps_expired() {
            return;
        }
        let end_ns = env::monotonic_ns() + QUOTA_TURN_NS;
        let is_overdue = Cell::new(false);
        let limit = || limit().filter(|_| !is_overdue.get() && self.may_evict());
        let commit = |tx: Tx<'_>, _| {
            self.commit_eviction(tx);
            is_overdue.set(end_ns <= env::monotonic_ns());
        };
        let evicted = self.keyspace.evict_for_quota(&self.journal, db, limit, &self.moment(), &mut Vec::new(), commit);
        self.counters.evicted.fetch_add(evicted.key_count, Ordering::Relaxed);
    }

    /// Evicts the pages by which memory exceeds `bytes_max`.
    fn evict_pages_beyond(&self, bytes_max: u64) {
        if self.has_resident_pages() {
            self.evict_pages(excess_over(bytes_max, self.measure_memory()));
        }
    }

    /// Reduces memory usage from `used` bytes to a limit of `Spill`, if possible. Pages, keys and other values give up memory
    /// in proportion to what they take. Returns the excess that remains.
    fn spill(&self, limit: &MemoryLimit, used: u64) -> u64 {
        let mut excess = (used - limit.bytes_max).saturating_sub(self.converting_bytes().unwrap_or(0));
        let page_bytes = self.memory.page_bytes.load(Ordering::Relaxed).min(used);
        let evict_pages = |bytes: u64| if page_bytes == 0 { 0 } else { self.evict_pages(bytes) };
        let share = (u128::from(excess) * u128::from(page_bytes)).div_ceil(u128::from(used)) as u64;
        excess = excess.saturating_sub(evict_pages(share));
        let key_bytes = if excess == 0 { 0 } else { self.evictable_bytes(limit.bytes_max) };
        let evict_keys =
            |bytes: u64| if key_bytes == 0 || bytes == 0 { 0 } else { self.evict_keys(bytes, limit.bytes_max) };
        let other_bytes = (used - page_bytes).saturating_sub(self.keyspace.accounted().summary_bytes as u64);
        // If nearly all memory is theirs, a search for other values is not worth its time.
        let whole_bytes = (other_bytes - other_bytes / 4).max(key_bytes).max(1);
        let share = (u128::from(excess) * u128::from(key_bytes)).div_ceil(u128::from(whole_bytes)) as u64;
        excess = excess.saturating_sub(evict_keys(share));
        if 0 < excess {
            excess = excess.saturating_sub(self.spill_values(limit, excess, used - page_bytes));
            excess = excess.saturating_sub(evict_pages(excess));
            excess = excess.saturating_sub(evict_keys(excess));
        }
        excess
    }

    /// Spills `excess` of the `used` bytes outside pages, if possible. Returns the bytes freed.
    fn spill_values(&self, limit: &MemoryLimit, excess: u64, used: u64) -> u64 {
        let mut sweep = self.memory.sweep.lock();
        if !sweep.is_awake(used) {
            return 0;
        }
        // Queues that cannot spill now would fill the pool.
        let may_write = !(self.must_forward() || self.keyspace.is_standby() || self.is_being_filled());
        let spills_jobs = may_write && !self.journal.is_short_of_room();
        let can_shrink = |partition: &Partition, db, entry: &EntryRef<'_>| {
            self.can_spill(partition, db, entry) || (spills_jobs && has_heavy_jobs(entry))
        };
        let Some(search) = self.search(limit, &can_shrink) else { return 0 };
        let freed = self.reclaim(&search, excess, || excess, |id, victims| self.spill_some(&search, id, victims));
        freed + self.reclaim_by_sweep(&mut sweep, excess.saturating_sub(freed), used.saturating_sub(freed))
    }

    /// Whether a value of `db` can leave memory, whole or in pages.
    fn can_spill(&self, partition: &Partition, db: u8, entry: &EntryRef<'_>) -> bool {
        (partition.is_spillable(entry) || self.bytes_to_page(db, entry).is_some())
            && !partition.db(db).leaves_with_key(entry)
    }

    /// A search for the victims of a limit, if its policy has any.
    fn search<'s>(
        &'s self,
        limit: &MemoryLimit,
        accepts: &'s dyn Fn(&Partition, u8, &EntryRef<'_>) -> bool,
    ) -> Option<Search<'s>> {
        Some(Search {
            keyspace: &self.keyspace,
            rule: rule_of(limit.policy)?,
            sample_count: limit.samples.max(1) as usize,
            clock: self.moment().clock,
            skips_locked: false,
            accepts,
        })
    }

    /// Passes victims to `remove` until it has freed `excess` bytes, or no victim is found. Returns the bytes freed, or `excess` if
    /// `left_bytes` has fallen to 0 before.
    fn reclaim(
        &self,
        search: &Search<'_>,
        excess: u64,
        left_bytes: impl Fn() -> u64,
        remove: impl Fn(PartitionId, &[Victim]) -> u64,
    ) -> u64 {
        let freed = Cell::new(0);
        let wanted_bytes = || if self.is_stopping() { 0 } else { excess.saturating_sub(freed.get()).min(left_bytes()) };
        let end = search.run(wanted_bytes, |id, victims| {
            let mut total = freed.get();
            self.add_freed(&mut total, remove(id, victims));
            freed.replace(total) < total
        });
        if end == SearchEnd::Done { freed.get().max(excess) } else { freed.get() }
    }

    /// Adds `step` to `freed`, and measures memory now and then. No partition may be locked.
    fn add_freed(&self, freed: &mut u64, step: u64) {
        if MEASURE_EVERY_BYTES <= *freed % MEASURE_EVERY_BYTES + step {
            self.measure_memory();
        }
        *freed += step;
    }

    /// Spills the values that the sweep finds, for one turn at most. Without writes, `used` only shrinks. Returns the
    /// bytes freed.
    fn reclaim_by_sweep(&self, sweep: &mut Sweep, excess: u64, used: u64) -> u64 {
        let (mut freed, mut chains) = (0, 0);
        while freed < excess && chains < SWEEP_CHAINS_PER_TURN && sweep.is_awake(used) && !self.is_stopping() {
            let (cursor, walked, step) = self.sweep_some(sweep, excess - freed);
            chains += walked;
            freed += step;
            // A round skips the collections that wait for a conversion.
            if sweep.advance(cursor, step, self.keyspace.partition_count(), used) && self.converting_bytes().is_none() {
                self.memory.unspillable_bytes.store(used.saturating_sub(freed), Ordering::Relaxed);
            }
        }
        freed
    }

    /// Spills the values of some chains at the sweep's cursor, and the jobs of their queues until `excess` bytes are freed.
    /// Returns the next cursor, the number of chains visited, at least one, and the bytes freed.
    fn sweep_some(&self, sweep: &mut Sweep, excess: u64) -> (u64, usize, u64) {
        let moment = self.moment();
        let mut partition = self.keyspace.lock(PartitionId(sweep.partition()));
        let (mut cursor, mut walked, mut keys, mut queues) = (sweep.cursor(), 0, Vec::new(), Vec::new());
        let mut found_bytes = 0;
        while walked < SWEEP_CHAINS_PER_LOCK && found_bytes < FREED_BYTES_PER_LOCK && (walked == 0 || cursor != 0) {
            cursor = partition.index(sweep.db()).scan(cursor, |entry| {
                if self.can_spill(&partition, sweep.db(), &entry) {
                    found_bytes += entry.heap_bytes() as u64;
                    keys.push(entry.key().to_vec());
                } else if has_heavy_jobs(&entry) {
                    queues.push(entry.key().to_vec());
                }
            });
            walked += 1;
        }
        let mut freed: u64 = keys.iter().map(|key| self.spill_one(&mut partition, sweep.db(), key, moment.now)).sum();
        sweep.track_partition(partition.used_bytes().saturating_sub(partition.page_bytes()) as u64);
        let (id, garbage) = (partition.id(), partition.take_garbage());
        drop(partition);
        self.discard(garbage);
        for key in queues {
            while freed < excess
                && let step @ 1.. = self.spill_bodies(id, sweep.db(), &key)
            {
                self.add_freed(&mut freed, step);
            }
        }
        (cursor, walked, freed)
    }

    /// Spills victims of one partition. Returns the bytes freed.
    fn spill_some(&self, search: &Search<'_>, id: PartitionId, victims: &[Victim]) -> u64 {
        let now = self.moment().now;
        let mut partition = self.keyspace.lock(id);
        let mut queues = SmallVec::<_, 1>::new();
        let mut freed = 0;
        for victim @ &Victim { db, .. } in victims {
            if FREED_BYTES_PER_LOCK <= freed {
                MutexGuard::bump(&mut partition);
            }
            let Some(key) = search.confirm(&partition, victim) else { continue };
            if partition
                .find_resident(db, &key)
                .is_some_and(|place| partition.index(db).entry(place).kind() == Kind::Queue)
            {
                queues.push((db, key));
            } else {
                freed += self.spill_one(&mut partition, db, &key, now);
            }
        }
        let garbage = partition.take_garbage();
        drop(partition);
        self.discard(garbage);
        freed + queues.iter().map(|(db, key)| self.spill_bodies(id, *db, key)).sum::<u64>()
    }

    /// Spills the bodies of some jobs of a queue. Returns the bytes freed.
    fn spill_bodies(&self, id: PartitionId, db: u8, key: &[u8]) -> u64 {
        if self.is_being_filled() {
            return 0;
        }
        if self.journal.is_short_of_room() {
            return 0;
        }
        let (moment, mut spare) = (self.moment(), Vec::new());
        let begin = Begin { db: DbId(0), now: moment.now, clock: moment.clock, no_touch: true };
        let tx = Tx::begin_command(&self.keyspace, &self.journal, &[id], || Needs::Leader, begin, &mut spare);
        // Only the leader moves bodies into strings. Followers replicate that.
        let Ok(mut tx) = tx else { return 0 };
        if tx.partitions().any(|partition| self.keyspace.unserved(partition) >> db & 1 == 1) {
            return 0;
        }
        let (count, freed) = tx.queue_spill_bodies(db, key, BODIES_PER_LOCK);
        let mut garbage = Vec::new();
        tx.commit(&mut garbage);
        self.discard(garbage);
        self.counters.spilled.fetch_add(count as u64, Ordering::Relaxed);
        freed as u64
    }

    /// Spills or pages one value. If the journal lacks it, it is appended first. Returns the bytes freed, 0 if the
    /// journal is full.
    pub(crate) fn spill_one(&self, partition: &mut Partition, db: u8, key: &[u8], now: TimeMs) -> u64 {
        let Some(place) = partition.find_resident(db, key) else { return 0 };
        if let Some(bytes) = self.page_victim(partition, db, key, place) {
            return bytes;
        }
        let entry = partition.index(db).entry(place);
        if !partition.is_spillable(&entry) {
            return 0;
        }
        if !entry.location().is_known() && partition.write_location(db, place, &self.journal, now).is_none() {
            return 0;
        }
        let bytes = partition.spill(db, place) as u64;
        self.counters.spilled.fetch_add(u64::from(bytes > 0), Ordering::Relaxed);
        bytes
    }

    /// Evicts victims of one partition, but only while the data exceeds the limit. Returns the bytes evicted.
    fn evict_some(&self, search: &Search<'_>, id: PartitionId, victims: &[Victim]) -> u64 {
        let moment = self.moment();
        let mut spare = Vec::new();
        let begin = Begin { db: DbId(0), now: moment.now, clock: moment.clock, no_touch: true };
        let tx = Tx::begin_command(&self.keyspace, &self.journal, &[id], || Needs::Leader, begin, &mut spare);
        // Only the leader evicts.
        let Ok(mut tx) = tx else { return 0 };
        let turn = self.memory.eviction.lock();
        tx.account_memory();
        let mut freed = 0;
        let mut count = 0;
        for victim in victims.iter().take_while(|_| 0 < self.bytes_to_evict(search.rule)) {
            count += u64::from(search.evict(&mut tx, victim));
            freed -= tx.account_memory();
        }
        drop(turn);
        self.commit_eviction(tx);
        self.counters.evicted.fetch_add(count, Ordering::Relaxed);
        freed.max(0) as u64
    }

    fn commit_eviction(&self, tx: Tx<'_>) {
        let mut garbage = Vec::new();
        self.serve_blocked(tx.commit(&mut garbage).ready);
        self.discard(garbage);
    }
}
