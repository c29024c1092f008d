//! Replays the journal when a directory is opened, within the memory limit.
//!
//! ```text
//! while the journal is opened   records are replayed as long as that is sure to fit
//! afterwards                    the deferred records are replayed, and keys and values leave memory
//! ```
//! Values and pages can be written only to an open journal, and pages can be read only from one.
//!
//! If many records change cold keys, these are [preloaded](keyspace::replay::preload), for as many records as fit in memory.

use crate::memory::key_eviction::{KEY_COUNT_MIN, PRELOAD_KEPT_DIVISOR, evict, evictable_bytes};
use crate::memory::limit::MemoryLimit;
use base::{PartitionId, Reader, TimeMs, Version};
use journal::{BoxError, Journal, Offline, Position, ReadMode, Record, Replay};
use keyspace::database::PieceLimits;
use keyspace::eviction::Eviction;
use keyspace::record::batch;
use keyspace::record::fetch::{self, Fetch};
use keyspace::replay::preload::Preloader;
use keyspace::replay::{Order, replay_record};
use keyspace::{AccessClock, Keyspace, Partition, Spilled};
use replication::Entries;
use values::effect::Effect;

/// Bytes of replayed records after which memory usage is measured again.
const WEIGH_EVERY_BYTES: usize = 256 << 10;
/// A record that is replayed before the journal is open has at most this many bytes, and changes at most this many values in place.
const EARLY_RECORD_BYTES_MAX: usize = 1 << 20;
const EARLY_CHANGE_COUNT_MAX: usize = 64;

/// Receives the records while the journal is opened.
pub(crate) struct Replayer<'r> {
    /// The log's index, on a member. Its records are only indexed here; committed entries are applied later.
    pub(crate) entries: Option<&'r mut Entries>,
    pub(crate) state: LiveState<'r>,
    pub(crate) offline: Offline,
    /// The checkpoints contain batches up to this position, so the journal must reach it.
    pub(crate) durable_known: Position,
    /// The first record that is not replayed yet.
    pub(crate) deferred: Option<Position>,
    /// The damaged records that were skipped. `None` unless other replicas can repair them.
    pub(crate) skipped: Option<Vec<Position>>,
    pub(crate) progress: &'r dyn Progress,
}

/// The live state under replay.
pub(crate) struct LiveState<'r> {
    keyspace: &'r Keyspace,
    order: Order<'r>,
    limit: MemoryLimit,
    pieces: PieceLimits,
    /// Whether the checkpoints have pages, also in a transfer, or were loaded only in part.
    needs_journal: bool,
    /// Bytes replayed since memory usage was measured, and that usage.
    unweighed_bytes: usize,
    used_bytes: u64,
    /// The usage above which values are released. It exceeds the limit if what cannot leave memory does.
    used_bytes_max: u64,
    /// The partition whose values are released next.
    hand: u16,
    now: TimeMs,
    preloader: Preloader<'r>,
}

impl<'r> LiveState<'r> {
    /// `checkpointed` has the version of each partition's checkpoint. If a repair has discarded records (`is_salvaged`),
    /// versions may have gaps.
    pub(crate) fn new(
        keyspace: &'r Keyspace,
        checkpointed: &'r [Version],
        is_salvaged: bool,
        limit: MemoryLimit,
        pieces: PieceLimits,
    ) -> LiveState<'r> {
        let order = if is_salvaged { Order::Salvaged { checkpointed } } else { Order::Complete { checkpointed } };
        let has_pages = |partition: &Partition| partition.has_pages() || 0 < partition.transfer_bytes();
        let needs_journal = keyspace.is_partial() || keyspace.ids().any(|id| has_pages(&keyspace.lock(id)));
        let used_bytes_max = Some(limit.used_bytes_max()).filter(|bytes| *bytes != 0).unwrap_or(u64::MAX);
        let mut state = LiveState {
            keyspace,
            order,
            limit,
            pieces,
            needs_journal,
            unweighed_bytes: 0,
            used_bytes: 0,
            used_bytes_max,
            hand: 0,
            now: TimeMs(0),
            preloader: Preloader::new(keyspace),
        };
        state.weigh();
        state
    }

    fn is_over(&self) -> bool {
        self.used_bytes_max < self.used_bytes
    }

    fn replay(&mut self, at: Position, record: &Record<'_>, fetch: &mut Fetch<'_>) -> Result<(), BoxError> {
        self.preloader.prefetch(at);
        replay_record(self.keyspace, at, record, self.order, fetch, &mut Vec::new())?;
        (self.unweighed_bytes, self.now) = (self.unweighed_bytes + record.body.len(), record.head.time);
        if WEIGH_EVERY_BYTES <= self.unweighed_bytes
            || (self.keyspace.headroom.bytes() as u64) < self.limit.slack_bytes() / 2
        {
            self.weigh();
        }
        Ok(())
    }

    fn weigh(&mut self) {
        self.keyspace.ids().for_each(|id| _ = self.keyspace.account_memory(&mut self.keyspace.lock(id)));
        self.used_bytes = self.keyspace.accounted().used_bytes as u64;
        self.unweighed_bytes = 0;
        let room_bytes = self.used_bytes_max.saturating_sub(self.used_bytes);
        self.keyspace.headroom.renew(room_bytes.saturating_add(self.limit.slack_bytes()), self.now);
    }

    /// The usage up to which a preload fills the memory, and down to which a release frees it.
    fn wanted_bytes(&self) -> u64 {
        self.used_bytes_max / 8 * 7
    }

    /// Loads the cold keys of the records from `at` on. The files of the journal have all of these records, also once it is open.
    fn preload(&mut self, at: Position, offline: &Offline) {
        self.weigh();
        // The replay reports a record that cannot be read.
        self.preloader.preload(self.wanted_bytes(), |visit| _ = offline.scan(at, visit));
        self.weigh();
    }

    /// Evicts most keys, so that the next preload has many keys for each block.
    fn make_room_for_preload(&mut self) {
        self.weigh();
        self.evict_down_to(self.used_bytes_max / PRELOAD_KEPT_DIVISOR);
        for id in self.keyspace.ids() {
            let mut partition = self.keyspace.lock(id);
            while partition.compact() {}
        }
    }

    /// Evicts keys until `used_bytes` are in use, as far as keys may leave memory.
    fn evict_down_to(&self, used_bytes: u64) {
        if evictable_bytes(self.keyspace, KEY_COUNT_MIN, self.wanted_bytes(), 0) == 0 {
            return;
        }
        let excess = (self.keyspace.accounted().used_bytes as u64).saturating_sub(used_bytes);
        let clock =
            AccessClock { seconds: self.now.0 as u64 / 1000, frequency: self.limit.frequency(), random: excess };
        let eviction = Eviction {
            key_count_min: KEY_COUNT_MIN,
            pieces: self.pieces,
            clock,
            now: self.now,
            must_stop: &|| false,
            between_steps: &|| (),
        };
        // If no file can be written, the keys stay. The running node reports why.
        _ = evict(self.keyspace, excess, self.wanted_bytes(), &eviction);
    }

    /// If memory is over the limit, evicts keys, and releases the values of one partition after the other, until an eighth of it is free.
    fn release(&mut self) {
        if !self.is_over() {
            return;
        }
        let (keyspace, wanted_bytes) = (self.keyspace, self.wanted_bytes());
        let excess = || (keyspace.accounted().used_bytes as u64).saturating_sub(wanted_bytes);
        self.evict_down_to(wanted_bytes);
        for _ in keyspace.ids().take_while(|_| 0 < excess()) {
            let mut partition = keyspace.lock(PartitionId(self.hand));
            self.hand = (self.hand + 1) % keyspace.partition_count();
            partition.release_all();
            keyspace.account_memory(&mut partition);
        }
        let kept_bytes = keyspace.accounted().used_bytes as u64;
        if wanted_bytes < kept_bytes {
            self.used_bytes_max = self.used_bytes_max.max(kept_bytes + kept_bytes / 8 + self.limit.slack_bytes() / 2);
        }
        self.weigh();
    }
}

/// Whether replaying this one record may take much memory.
fn is_heavy(record: &Record<'_>) -> bool {
    // A shorter record has only a few changes or transfers.
    if record.body.len() <= 8 * EARLY_CHANGE_COUNT_MAX {
        return false;
    }
    let mut change_count = 0;
    for batch in batch::batches(&record.head, record.body).unwrap_or_default() {
        let mut reader = Reader::new(batch.effects);
        while let Ok((_, effect)) = Effect::decode(&mut reader) {
            if matches!(effect, Effect::TransferOut { .. }) {
                return true;
            }
            change_count += usize::from(!effect.is_blind());
        }
    }
    EARLY_RECORD_BYTES_MAX < record.body.len() || EARLY_CHANGE_COUNT_MAX < change_count
}

impl Replayer<'_> {
    /// Replays the deferred records, which end at `end`. It may append values and pages after them.
    pub(crate) fn finish(self, journal: &Journal, end: Position) -> Result<(), journal::Error> {
        let Replayer { mut state, offline, deferred, entries: None, .. } = self else { return Ok(()) };
        let mut fetch = |wanted: &Spilled| {
            Ok(fetch::read(journal, wanted, ReadMode::Wait)?.expect("a waiting read does not give up"))
        };
        state.weigh();
        if let Some(start) = deferred {
            journal.scan_range(start..end, &mut |at, record| {
                if state.preloader.is_due(at) {
                    if state.preloader.needs_room() {
                        state.make_room_for_preload();
                    }
                    state.preload(at, &offline);
                }
                state.release();
                state.replay(at, record, &mut fetch)
            })?;
        }
        state.weigh();
        state.release();
        Ok(())
    }
}

impl Replay for Replayer<'_> {
    fn record(&mut self, at: Position, record: &Record<'_>) -> Result<(), BoxError> {
        if let Some(entries) = &mut self.entries {
            return Ok(entries.add_record(record)?);
        }
        if self.deferred.is_some() || self.state.needs_journal || self.state.is_over() || is_heavy(record) {
            self.deferred.get_or_insert(at);
            return Ok(());
        }
        if self.state.preloader.is_due(at) {
            // Making room writes key files, and the directory must not change before the whole journal is checked.
            if self.state.preloader.needs_room() {
                self.deferred = Some(at);
                return Ok(());
            }
            self.state.preload(at, &self.offline);
        }
        self.state.replay(at, record, &mut |wanted: &Spilled| fetch::read_offline(&self.offline, wanted))
    }

    fn durable_known(&self) -> Position {
        self.durable_known
    }

    fn skips_damaged(&mut self, at: Position) -> bool {
        self.skipped.as_mut().map(|skipped| skipped.push(at)).is_some()
    }

    fn progress(&mut self, done_bytes: u64, total_bytes: u64) {
        self.progress.journal(done_bytes, total_bytes);
    }
}

/// Receives progress reports while a directory is opened, which takes a while for a large one.
pub trait Progress: Sync {
    /// `done` of `total` checkpoints are loaded.
    fn checkpoints(&self, _done: u64, _total: u64) {}
    /// `done` of `total` bytes of the journal are replayed.
    fn journal(&self, _done_bytes: u64, _total_bytes: u64) {}
}

/// Ignores the progress.
impl Progress for () {}
