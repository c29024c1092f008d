//! All partitions of a shard, each behind its own lock.
//!
//! | file | what the partitions share |
//! |---|---|
//! | `share` | the databases and slots that the shard serves |
//! | `locks`, `key_set` | the keys that transactions across shards hold |
//! | `events` | the listener for notifications |
//! | `tracer` | the reader of all committed records |
//! | `stats`, `usage` | counts of keys and bytes |
//! | `candidates` | the state between two searches for victims |
//! | `merges` | when key files are merged |
//!
//! Deliberately not here: changing a key (`tx`).

pub(crate) mod candidates;
pub mod events;
pub mod key_set;
pub mod locks;
mod merges;
pub mod share;
pub mod stats;
pub mod tracer;
pub mod usage;

use crate::index::entry::Stored;
use crate::index::size::Sizes;
use crate::key_file::KeyStore;
use crate::partition::Partition;
use crate::record::names::{BLOB_COPIES_KEY, BlobFileChanges};
use crate::shard::events::{Interests, Listener};
use crate::shard::locks::KeyLocks;
use crate::shard::share::ShareState;
use crate::shard::usage::Usage;
use base::slot::{SLOT_COUNT, slot_of};
use base::{DB_COUNT, DbId, PartitionId, Wait};
use candidates::Victims;
use journal::Position;
use journal::{LONG_WAIT_AFTER, LongWait};
use parking_lot::{Mutex, MutexGuard};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use values::databases::NAMES_DB;
use values::headroom::Headroom;
use values::stream::BlockLimits;
use values::table::BucketHints;

/// The reasons to keep expired keys.
const IMPORTS: u8 = 1;
const READ_ONLY: u8 = 2;

/// How long a command waits for a partition before it checks whether it must abort.
const BUSY_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Keeps the locks of two partitions on different cache lines.
#[repr(align(128))]
struct Padded(Mutex<Partition>);

/// The partitions, by number. A partition owns a contiguous range of slots.
pub struct Keyspace {
    partitions: Vec<Padded>,
    slot_shift: u32,
    pub(crate) share: ShareState,
    /// The keys that transactions over several shards have locked.
    pub key_locks: Arc<KeyLocks>,
    /// The bytes of the databases that have a quota.
    pub usage: Box<Usage>,
    /// The memory that values and pages may still take.
    pub headroom: Arc<Headroom>,
    /// See [`Keyspace::forbid_transfers`].
    transfer_bans: AtomicUsize,
    /// Why expired keys are kept: [`IMPORTS`] and [`READ_ONLY`].
    keeps_expired: AtomicU8,
    /// See [`Keyspace::set_standby`].
    is_standby: AtomicBool,
    /// See [`Keyspace::set_counts_uses`].
    pub(crate) counts_uses: AtomicBool,
    /// See [`Keyspace::set_rejects_when_busy`].
    rejects_when_busy: AtomicBool,
    long_wait: OnceLock<LongWait>,
    interests: AtomicU32,
    listener: OnceLock<Arc<dyn Listener>>,
    tracer: OnceLock<Arc<dyn tracer::Tracer>>,
    /// See [`Keyspace::set_stream_limits`]: entries and bytes.
    stream_limits: [AtomicU64; 2],
    arrivals: AtomicU64,
    /// See [`Keyspace::accounted`].
    used_bytes: AtomicUsize,
    data_bytes: AtomicUsize,
    summary_bytes: AtomicUsize,
    cold_count: AtomicUsize,
    cold_bytes: AtomicUsize,
    /// See [`Keyspace::has_cold_keys`]. Unlike the count, it is seldom written.
    has_cold_keys: AtomicBool,
    key_store: OnceLock<Arc<KeyStore>>,
    /// The partition from which keys are evicted next.
    pub(crate) eviction_hand: AtomicUsize,
    pub(crate) victims: Box<Victims>,
    /// See [`Keyspace::bucket_hints`].
    bucket_hints: [OnceLock<Box<[BucketHints]>>; DB_COUNT],
    /// See [`Keyspace::take_blob_file_changes`].
    blob_file_changes: Mutex<Vec<(Position, BlobFileChanges)>>,
}

impl Keyspace {
    /// `partition_count` empty partitions.
    ///
    /// # Panics
    /// When the count is not a power of two of at most `PARTITION_COUNT_MAX`; configuration refuses it earlier.
    pub fn new(partition_count: u16) -> Self {
        assert!(partition_count.is_power_of_two(), "partitions must divide the slots evenly");
        assert!(partition_count <= base::ids::PARTITION_COUNT_MAX, "too many partitions");
        let standard = BlockLimits::STANDARD;
        let headroom = Arc::<Headroom>::default();
        let empty = |id| {
            let partition = Partition::new(PartitionId(id));
            partition.pager.set_headroom(&headroom);
            Padded(Mutex::new(partition))
        };
        Keyspace {
            partitions: (0..partition_count).map(empty).collect(),
            headroom,
            transfer_bans: AtomicUsize::new(0),
            slot_shift: (SLOT_COUNT / partition_count).trailing_zeros(),
            share: ShareState::default(),
            key_locks: Arc::default(),
            usage: Box::default(),
            keeps_expired: AtomicU8::new(0),
            is_standby: AtomicBool::new(false),
            counts_uses: AtomicBool::new(false),
            rejects_when_busy: AtomicBool::new(false),
            long_wait: OnceLock::new(),
            interests: AtomicU32::new(Interests::NONE.bits()),
            listener: OnceLock::new(),
            tracer: OnceLock::new(),
            stream_limits: [standard.entry_count_max, standard.bytes_max].map(AtomicU64::new),
            arrivals: AtomicU64::new(1),
            used_bytes: AtomicUsize::new(0),
            data_bytes: AtomicUsize::new(0),
            summary_bytes: AtomicUsize::new(0),
            cold_count: AtomicUsize::new(0),
            cold_bytes: AtomicUsize::new(0),
            has_cold_keys: AtomicBool::new(false),
            key_store: OnceLock::new(),
            eviction_hand: AtomicUsize::new(0),
            victims: Box::default(),
            bucket_hints: Default::default(),
            blob_file_changes: Mutex::default(),
        }
    }

    /// Replaces all keys with those of `source`, which has as many partitions. Closed partitions are not read until
    /// [`finish_restart`](crate::replay::finish_restart).
    pub fn take_partitions_of(&self, source: &Keyspace) {
        for id in self.ids() {
            let loaded = source.lock(id).replace(Partition::new(id));
            loaded.pager.set_headroom(&self.headroom);
            let mut partition = self.lock(id);
            let former = partition.replace(loaded);
            _ = self.account_memory(&mut partition);
            // The keys are freed without the lock.
            drop((partition, former));
        }
    }

    /// Whether any partition [is partial](Partition::is_partial).
    pub fn is_partial(&self) -> bool {
        self.ids().any(|id| self.lock(id).is_partial)
    }

    /// Keeps transactions from making transfers, until as many calls with `false` follow. A split needs that, because the new shard
    /// gets only some of the keys.
    pub fn forbid_transfers(&self, forbids: bool) {
        self.transfer_bans.fetch_add(if forbids { 1 } else { usize::MAX }, Ordering::SeqCst);
    }

    pub(crate) fn allows_transfers(&self) -> bool {
        self.headroom.formats().has_large_values && self.transfer_bans.load(Ordering::SeqCst) == 0
    }

    /// Records the blob file changes of the batch that ends at `end`. The batch's partition must still be locked.
    #[inline]
    pub(crate) fn note_blob_file_changes(&self, end: Position, blob_file_changes: Option<BlobFileChanges>) {
        if let Some(blob_file_changes) = blob_file_changes {
            self.blob_file_changes.lock().push((end, blob_file_changes));
        }
    }

    /// Takes the blob file changes since the last call, each with the end position of its batch. The changes of one
    /// partition are in batch order. Different partitions never change the same file.
    pub fn take_blob_file_changes(&self) -> Vec<(Position, BlobFileChanges)> {
        std::mem::take(&mut self.blob_file_changes.lock())
    }

    /// The size of keys, values and tables, as of each partition's last [`Keyspace::account_memory`].
    pub fn accounted(&self) -> Sizes {
        Sizes {
            used_bytes: self.used_bytes.load(Ordering::Relaxed),
            data_bytes: self.data_bytes.load(Ordering::Relaxed),
            summary_bytes: self.summary_bytes.load(Ordering::Relaxed),
            cold_count: self.cold_count.load(Ordering::Relaxed),
            cold_bytes: self.cold_bytes.load(Ordering::Relaxed),
        }
    }

    /// Whether any key was cold when its partition was last accounted.
    #[inline]
    pub fn has_cold_keys(&self) -> bool {
        self.has_cold_keys.load(Ordering::Relaxed)
    }

    /// Sets where key files are kept. Without a store, all keys stay in memory. Only the first call has an effect.
    pub fn set_key_store(&self, store: Arc<KeyStore>) {
        self.key_store.get_or_init(|| store);
    }

    /// Where key files are kept.
    pub fn key_store(&self) -> Option<&Arc<KeyStore>> {
        self.key_store.get()
    }

    /// Updates [`Keyspace::accounted`] for one partition. Returns by how much its [`Sizes::data_bytes`] have grown.
    pub fn account_memory(&self, partition: &mut Partition) -> isize {
        let sizes = partition.sizes();
        let before = std::mem::replace(&mut partition.accounted, sizes);
        let grown_bytes = sizes.data_bytes.wrapping_sub(before.data_bytes);
        self.used_bytes.fetch_add(sizes.used_bytes.wrapping_sub(before.used_bytes), Ordering::Relaxed);
        self.data_bytes.fetch_add(grown_bytes, Ordering::Relaxed);
        if sizes.summary_bytes | sizes.cold_count | before.summary_bytes | before.cold_count != 0 {
            self.cold_bytes.fetch_add(sizes.cold_bytes.wrapping_sub(before.cold_bytes), Ordering::Relaxed);
            self.summary_bytes.fetch_add(sizes.summary_bytes.wrapping_sub(before.summary_bytes), Ordering::Relaxed);
            self.cold_count.fetch_add(sizes.cold_count.wrapping_sub(before.cold_count), Ordering::Relaxed);
        }
        // If two threads race here, the next measurement corrects it.
        if self.has_cold_keys() != (0 < self.cold_count.load(Ordering::Relaxed)) {
            self.has_cold_keys.store(0 < self.cold_count.load(Ordering::Relaxed), Ordering::Relaxed);
        }
        grown_bytes as isize
    }

    /// Whether expired keys are kept (`import-mode`). Readers see them as absent; an import sees them.
    #[inline]
    pub fn keeps_expired(&self) -> bool {
        self.keeps_expired.load(Ordering::Relaxed) != 0
    }

    /// Sets whether expired keys are kept.
    pub fn set_keeps_expired(&self, keeps: bool) {
        self.set_reason_to_keep(IMPORTS, keeps);
    }

    /// Sets whether the whole site refuses writes. Expired keys are kept meanwhile, whatever else is set.
    pub fn set_read_only(&self, is_read_only: bool) {
        self.set_reason_to_keep(READ_ONLY, is_read_only);
    }

    fn set_reason_to_keep(&self, reason: u8, applies: bool) {
        if applies {
            self.keeps_expired.fetch_or(reason, Ordering::SeqCst);
        } else {
            self.keeps_expired.fetch_and(!reason, Ordering::SeqCst);
        }
    }

    /// Whether only the records of a primary change the keys.
    #[inline]
    pub fn is_standby(&self) -> bool {
        self.is_standby.load(Ordering::Acquire)
    }

    /// Sets that. A transaction of a standby must change nothing, because it would take the version of the primary's next batch.
    pub fn set_standby(&self, is_standby: bool) {
        self.is_standby.store(is_standby, Ordering::Release);
    }

    /// Sets whether the policy is an LFU one, so that a replay gives keys a frequency instead of a time.
    pub fn set_counts_uses(&self, counts: bool) {
        self.counts_uses.store(counts, Ordering::Relaxed);
    }

    /// The next sequence number for a command that blocks. It orders blocked commands by arrival.
    pub(crate) fn next_arrival(&self) -> u64 {
        self.arrivals.fetch_add(1, Ordering::Relaxed)
    }

    /// The notifications that the listener has subscribed to. One relaxed load.
    #[inline]
    pub fn interests(&self) -> Interests {
        Interests::from_bits(self.interests.load(Ordering::Relaxed))
    }

    /// `known`, plus annotation tracking if that has been enabled meanwhile.
    pub(crate) fn refresh_interests(&self, known: Interests) -> Interests {
        if self.interests().follows_annotations() { known.with_annotations() } else { known }
    }

    /// Sets which events the listener wants, for transactions that begin later.
    pub fn set_interests(&self, interests: Interests) {
        let keep = |now: u32| {
            let now = Interests::from_bits(now);
            let interests = interests.with_changes(now.wants_changes());
            Some(if now.follows_annotations() { interests.with_annotations() } else { interests }.bits())
        };
        // This cannot fail: the closure always returns `Some`.
        let _ = self.interests.try_update(Ordering::Relaxed, Ordering::Relaxed, keep);
    }

    /// Sets whether the listener wants the names of all changed keys.
    pub fn report_changes(&self, reports: bool) {
        let switch = |now: u32| Some(Interests::from_bits(now).with_changes(reports).bits());
        // This cannot fail: the closure always returns `Some`.
        let _ = self.interests.try_update(Ordering::Relaxed, Ordering::Relaxed, switch);
    }

    /// Makes transactions update the annotations of the keys that they change. Call it while the partition with the
    /// first annotation is locked, so that the next transaction in that partition sees the flag.
    pub fn follow_annotations(&self) {
        self.interests.fetch_or(Interests::NONE.with_annotations().bits(), Ordering::Relaxed);
    }

    /// Sets the listener for events, messages and changes.
    ///
    /// # Panics
    /// When there is one already.
    pub fn set_listener(&self, listener: Arc<dyn Listener>) {
        assert!(self.listener.set(listener).is_ok(), "a keyspace has one listener");
    }

    pub(crate) fn listener(&self) -> Option<&dyn Listener> {
        self.listener.get().map(|listener| &**listener)
    }

    /// The limits at which a stream block is full.
    #[inline]
    pub fn stream_limits(&self) -> BlockLimits {
        let [entry_count_max, bytes_max] = [0, 1].map(|index: usize| self.stream_limits[index].load(Ordering::Relaxed));
        BlockLimits { entry_count_max, bytes_max }
    }

    /// Sets the limits at which a stream block is full, for entries added later.
    pub fn set_stream_limits(&self, limits: BlockLimits) {
        self.stream_limits[0].store(limits.entry_count_max, Ordering::Relaxed);
        self.stream_limits[1].store(limits.bytes_max, Ordering::Relaxed);
    }

    /// Number of partitions.
    pub fn partition_count(&self) -> u16 {
        self.partitions.len() as u16
    }

    /// All partition numbers, ascending.
    pub fn ids(&self) -> impl DoubleEndedIterator<Item = PartitionId> + Clone + use<> {
        (0..self.partition_count()).map(PartitionId)
    }

    /// The partition that owns `key`.
    #[inline]
    pub fn partition_of(&self, key: &[u8]) -> PartitionId {
        self.partition_of_slot(slot_of(key))
    }

    /// The partition that owns a slot.
    #[inline]
    pub fn partition_of_slot(&self, slot: u16) -> PartitionId {
        PartitionId(slot >> self.slot_shift)
    }

    /// Locks one partition. To hold several, lock them in ascending order.
    #[inline]
    pub fn lock(&self, id: PartitionId) -> MutexGuard<'_, Partition> {
        let partition = &self.partitions[id.index()].0;
        partition.try_lock().unwrap_or_else(|| env::waiting(Wait::Lock, || self.wait_for(id)))
    }

    #[cold]
    fn wait_for(&self, id: PartitionId) -> MutexGuard<'_, Partition> {
        let partition = &self.partitions[id.index()].0;
        let mut guard = partition.try_lock_for(LONG_WAIT_AFTER);
        if guard.is_none()
            && let Some(long_wait) = self.long_wait.get()
        {
            long_wait(&mut || guard = Some(partition.lock()));
        }
        guard.unwrap_or_else(|| partition.lock())
    }

    /// Sets how [`Keyspace::lock`] waits for a partition that stays locked. A script can hold a lock until it is
    /// killed, so the waiting thread must not keep the kill command from running. Only the first call has an effect.
    pub fn set_long_wait(&self, long_wait: LongWait) {
        self.long_wait.get_or_init(|| long_wait);
    }

    /// As [`Keyspace::lock`], but returns `None` after `timeout`.
    pub fn lock_within(&self, id: PartitionId, timeout: Duration) -> Option<MutexGuard<'_, Partition>> {
        self.partitions[id.index()].0.try_lock_for(timeout)
    }

    /// As [`Keyspace::lock`], but returns `None` if it has to wait while [`Keyspace::set_rejects_when_busy`] is on, or if
    /// `yields` returns true. That is called when a wait exceeds [`LONG_WAIT_AFTER`], and again at its end, under the lock.
    #[inline]
    pub(crate) fn lock_unless_busy(
        &self,
        id: PartitionId,
        yields: impl Fn() -> bool + Copy,
    ) -> Option<MutexGuard<'_, Partition>> {
        match self.try_lock(id) {
            Some(guard) => Some(guard),
            None => self.wait_unless_busy(id, &yields),
        }
    }

    #[cold]
    fn wait_unless_busy(&self, id: PartitionId, yields: &dyn Fn() -> bool) -> Option<MutexGuard<'_, Partition>> {
        let is_busy = || self.rejects_when_busy.load(Ordering::Relaxed);
        let wait = |time_max: Duration| {
            let mut waited = Duration::ZERO;
            loop {
                let guard = self.lock_within(id, BUSY_CHECK_INTERVAL);
                waited += BUSY_CHECK_INTERVAL;
                if guard.is_some() || is_busy() || time_max <= waited {
                    return guard;
                }
            }
        };
        env::waiting(Wait::Lock, || {
            let Some(long_wait) = self.long_wait.get() else { return wait(Duration::MAX) };
            let mut guard = wait(LONG_WAIT_AFTER);
            // The holder may be stuck in a write to the disk.
            if guard.is_none() && !is_busy() && !yields() {
                long_wait(&mut || guard = wait(Duration::MAX));
                guard = guard.filter(|_| !yields());
            }
            guard
        })
    }

    /// Sets whether commands fail instead of waiting for a locked partition. This is on while a slow script runs.
    pub fn set_rejects_when_busy(&self, rejects_when_busy: bool) {
        self.rejects_when_busy.store(rejects_when_busy, Ordering::Relaxed);
    }

    /// Where the lock of a partition is, for prefetching.
    #[inline]
    pub(crate) fn lock_address(&self, id: PartitionId) -> *const u8 {
        std::ptr::from_ref(&self.partitions[id.index()]).cast()
    }

    /// The hints for the tables of a database, by partition.
    #[inline]
    pub(crate) fn bucket_hints(&self, db: DbId) -> &[BucketHints] {
        self.bucket_hints[usize::from(db.0)].get_or_init(|| self.ids().map(|_| BucketHints::default()).collect())
    }

    /// Locks one partition if it is free.
    #[inline]
    pub fn try_lock(&self, id: PartitionId) -> Option<MutexGuard<'_, Partition>> {
        self.partitions[id.index()].0.try_lock()
    }

    /// The number of copies of a blob file, if it has been set. 0 means one on every member. Locks a partition.
    pub fn blob_copies(&self) -> Option<u64> {
        let partition = self.lock(self.partition_of(BLOB_COPIES_KEY));
        match partition.index(NAMES_DB).entry(partition.find(NAMES_DB, BLOB_COPIES_KEY)?).stored() {
            Stored::Int(count) => u64::try_from(count).ok(),
            Stored::Inline(text) => base::number::parse_i64(text).and_then(|count| u64::try_from(count).ok()),
            // An integer is never spilled. If it were, 0 would be the safe answer, because it removes no copy.
            _ => Some(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_split_the_slots_evenly() {
        for count in [1u16, 2, 64, 1024] {
            let keyspace = Keyspace::new(count);
            let mut seen = vec![0u32; usize::from(count)];
            for number in 0..20_000u32 {
                seen[keyspace.partition_of(&number.to_le_bytes()).index()] += 1;
            }
            assert!(seen.iter().all(|seen| *seen > 0));
        }
    }
}
