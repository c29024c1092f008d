//! Replays the journal when a directory is opened, within the memory limit.
//!
//! ```text
//! while the journal is opened   records are replayed, and values that are in the journal whole are spilled
//! afterwards                    the deferred records are replayed, collections are paged, and changed pages are written
//! ```
//! Pages can be read and written only in an open journal. So all records are deferred if a checkpoint has pages, and otherwise
//! those after the memory limit was first exceeded.

use crate::memory::{MemoryLimit, excess_over};
use crate::open::Progress;
use crate::paging::PageClock;
use base::{Reader, TimeMs, Version};
use journal::{BoxError, Journal, Offline, Position, ReadMode, Record, Replay};
use keyspace::effect::Effect;
use keyspace::fetch::{self, Fetch};
use keyspace::pages::PageWriter;
use keyspace::partition::bytes_to_page;
use keyspace::replay::{Order, replay_record, spill_record};
use keyspace::{Keyspace, Partition, Spilled, batch};
use replication::Entries;
use std::sync::Arc;

/// Bytes of replayed records after which memory usage is measured again.
const WEIGH_EVERY_BYTES: usize = 1 << 20;
/// The same while there are pages, because a small record can read one.
const WEIGH_PAGES_EVERY_BYTES: usize = 16 << 10;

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
    /// The page size, if the directory may get pages.
    page_bytes_max: Option<u32>,
    has_pages: bool,
    /// Bytes replayed since memory usage was measured, and that usage.
    unweighed_bytes: usize,
    used_bytes: u64,
}

impl<'r> LiveState<'r> {
    /// `checkpointed` has the version of each partition's checkpoint. If a repair has discarded records (`is_salvaged`),
    /// versions may have gaps.
    pub(crate) fn new(
        keyspace: &'r Keyspace,
        checkpointed: &'r [Version],
        is_salvaged: bool,
        limit: MemoryLimit,
        may_page: bool,
    ) -> LiveState<'r> {
        let order = if is_salvaged { Order::Salvaged { checkpointed } } else { Order::Complete { checkpointed } };
        let has_pages = keyspace.ids().any(|id| keyspace.lock(id).has_pages());
        let page_bytes_max = may_page.then_some(limit.page_bytes_max);
        LiveState { keyspace, order, limit, page_bytes_max, has_pages, unweighed_bytes: 0, used_bytes: 0 }
    }

    /// The bytes that should spill.
    fn excess_bytes(&self) -> u64 {
        excess_over(self.limit.spill_bytes(), self.used_bytes)
    }

    fn evict_pages(&self, clock: &mut PageClock, now: TimeMs) {
        clock.evict(self.keyspace, excess_over(self.limit.used_bytes_max(), self.used_bytes), now);
    }

    fn replay(&mut self, at: Position, record: &Record<'_>, fetch: &mut Fetch<'_>) -> Result<(), BoxError> {
        replay_record(self.keyspace, at, record, self.order, fetch, &mut Vec::new())?;
        self.unweighed_bytes += record.body.len();
        if self.unweighed_bytes >= if self.has_pages { WEIGH_PAGES_EVERY_BYTES } else { WEIGH_EVERY_BYTES } {
            self.weigh();
        }
        if 0 < self.excess_bytes() {
            spill_record(self.keyspace, record)?;
        }
        Ok(())
    }

    fn weigh(&mut self) {
        self.keyspace.ids().for_each(|id| _ = self.keyspace.account_memory(&mut self.keyspace.lock(id)));
        self.used_bytes = self.keyspace.accounted().used_bytes as u64;
        self.unweighed_bytes = 0;
    }

    /// Pages the large collections that a record has changed. Returns whether there were any.
    fn page_changed(&self, record: &Record<'_>, writer: &PageWriter<'_>) -> bool {
        let mut has_paged = false;
        for batch in batch::batches(&record.head, record.body).unwrap_or_default() {
            let (mut partition, mut reader) = (self.keyspace.lock(batch.partition), Reader::new(batch.effects));
            while let Ok((db, effect)) = Effect::decode(&mut reader) {
                has_paged |= effect.key().is_some_and(|key| page_if_large(&mut partition, db, key, writer));
            }
        }
        has_paged
    }

    /// Pages all large collections. Returns whether there were any.
    fn page_all(&self, writer: &PageWriter<'_>) -> bool {
        let mut has_paged = false;
        for (id, db) in self.keyspace.ids().flat_map(|id| (0..keyspace::PHYSICAL_DB_COUNT).map(move |db| (id, db))) {
            let (mut partition, mut keys) = (self.keyspace.lock(id), Vec::new());
            partition.index(db).each(|entry| {
                keys.extend(bytes_to_page(db, &entry, writer.page_bytes_max).map(|_| entry.key().to_vec()));
            });
            for key in keys {
                has_paged |= page_if_large(&mut partition, db, &key, writer);
            }
        }
        has_paged
    }
}

/// Returns whether it has paged the collection at `key`.
fn page_if_large(partition: &mut Partition, db: u8, key: &[u8], writer: &PageWriter<'_>) -> bool {
    let is_large = |place: &_| bytes_to_page(db, &partition.index(db).entry(*place), writer.page_bytes_max).is_some();
    let has_begun =
        partition.find(db, key).filter(is_large).is_some_and(|place| partition.begin_paging(db, place, writer));
    while partition.continue_paging(db, writer) {}
    drop(partition.take_garbage());
    has_begun
}

impl Replayer<'_> {
    /// Replays the deferred records, which end at `end`. It may append pages after them.
    pub(crate) fn finish(self, journal: &Arc<Journal>, end: Position) -> Result<(), journal::Error> {
        let Replayer { mut state, deferred: Some(start), .. } = self else { return Ok(()) };
        let (mut clock, mut has_paged_all, mut now) = (PageClock::default(), false, TimeMs(0));
        let mut fetch = |wanted: &Spilled| {
            Ok(fetch::read(journal, wanted, ReadMode::Wait)?.expect("a waiting read does not give up"))
        };
        journal.scan_range(start..end, &mut |at, record| {
            state.replay(at, record, &mut fetch)?;
            now = record.head.time;
            if let Some(page_bytes_max) = state.page_bytes_max.filter(|_| 0 < state.excess_bytes()) {
                let writer = PageWriter { journal, now, page_bytes_max };
                // Before the restart, collections that no record changes may have made room.
                let is_far_over = state.limit.spill_bytes() / 10 < state.excess_bytes();
                let pages_all = is_far_over && !std::mem::replace(&mut has_paged_all, true);
                if (pages_all && state.page_all(&writer)) || state.page_changed(record, &writer) {
                    state.has_pages = true;
                    state.weigh();
                }
            }
            if state.unweighed_bytes == 0 && state.has_pages {
                state.evict_pages(&mut clock, now);
            }
            Ok(())
        })?;
        state.weigh();
        state.evict_pages(&mut clock, now);
        Ok(())
    }
}

impl Replay for Replayer<'_> {
    fn record(&mut self, at: Position, record: &Record<'_>) -> Result<(), BoxError> {
        if let Some(entries) = &mut self.entries {
            return Ok(entries.add_record(record)?);
        }
        let state = &mut self.state;
        if state.has_pages || (0 < state.excess_bytes() && state.page_bytes_max.is_some()) {
            self.deferred.get_or_insert(at);
            return Ok(());
        }
        state.replay(at, record, &mut |wanted: &Spilled| fetch::read_offline(&self.offline, wanted))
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
