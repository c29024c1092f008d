//! Keeps a transaction that reads many values or pages from having them all in memory. No other thread can free them while it has
//! their locks.

use super::{Stop, Tx};
use crate::partition::PageCursor;
use budget::{UNMEASURED_BYTES_MAX, has_room};

/// Pages are evicted for this many batches beyond what the transaction has read, so that it need not evict after each step.
const SPARE_BATCHES: usize = 16;

/// The hand of the clock that evicts the pages of the locked partitions.
#[derive(Default)]
pub(super) struct Eviction {
    part: usize,
    cursor: PageCursor,
    /// The bytes of resident pages after the last eviction, or when the headroom was first found used up.
    page_bytes: Option<usize>,
}

impl Tx<'_> {
    /// Sets whether a read from disk fails with [`Stop::NoMemory`] if the process lacks the memory for it.
    #[inline]
    pub fn limit_reads(&mut self, limits_reads: bool) {
        self.limits_reads = limits_reads;
    }

    /// Checks a read from disk that takes `bytes` of memory, unless it follows a change that cannot be undone.
    pub(super) fn ensure_room_to_read(&mut self, bytes: usize) -> Result<(), Stop> {
        if !self.limits_reads {
            return Ok(());
        }
        let rare = self.rare();
        rare.unmeasured_bytes += bytes;
        if rare.unmeasured_bytes <= UNMEASURED_BYTES_MAX {
            return Ok(());
        }
        let has_changes = self.has_changes();
        if (has_changes && self.undo_memory.is_none()) || has_room(bytes.max(UNMEASURED_BYTES_MAX + 1)) {
            self.rare().unmeasured_bytes = 0;
            return Ok(());
        }
        // A handler that has begun to change its keys may ignore the error.
        self.rare().has_skipped_change |= has_changes;
        Err(Stop::NoMemory)
    }

    /// The memory that the commit takes beyond the changes, and the capacity that their buffers add if the changes grow by `bytes`.
    pub fn commit_memory(&self, bytes: usize) -> (usize, usize) {
        let buffers = || self.parts.changed().map(|part| &part.effects);
        let copied_bytes = if 1 < buffers().count() { self.changed_bytes() } else { 0 };
        let full = buffers().filter(|buffer| buffer.capacity() < buffer.len() + bytes);
        (copied_bytes, full.map(Vec::capacity).max().unwrap_or(0))
    }

    /// Whether the [headroom](values::headroom) is used up.
    #[inline]
    pub fn is_short_of_memory(&self) -> bool {
        self.keyspace.headroom.is_used_up()
    }

    /// If the headroom is used up, releases the keys and values that the transaction has read, and evicts pages. Every
    /// [`FoundKey`](super::FoundKey) becomes invalid.
    #[inline]
    pub fn make_room(&mut self) {
        if self.is_short_of_memory() {
            self.release_memory();
        }
        if self.has_unsettled_loads() {
            self.settle_loads();
        }
    }

    #[cold]
    fn release_memory(&mut self) {
        let batch_bytes = self.keyspace.headroom.batch_bytes();
        self.last = None;
        self.evict_loaded_keys();
        if batch_bytes <= self.read_bytes() {
            self.spill_read_values();
        }
        let bytes = self.page_bytes();
        let grown_bytes = bytes.saturating_sub(*self.rare().eviction.page_bytes.get_or_insert(bytes));
        if batch_bytes <= grown_bytes {
            self.evict_pages(grown_bytes + SPARE_BATCHES * batch_bytes);
            self.rare().eviction.page_bytes = Some(self.page_bytes());
        }
    }

    /// Evicts the pages of the locked partitions, and uses up the headroom, so that few pages stay in memory until the node renews it.
    #[cold]
    pub fn give_up_pages(&mut self) {
        self.last = None;
        self.evict_pages(self.page_bytes());
        self.keyspace.headroom.use_up();
    }

    /// Heap bytes of the resident pages of the locked partitions.
    pub fn page_bytes(&self) -> usize {
        self.parts.iter().map(|part| part.guard.page_bytes()).sum()
    }

    /// The size of the values that were read under the locks, and not spilled again.
    #[inline]
    pub fn read_bytes(&self) -> usize {
        self.rare.as_ref().map_or(0, |rare| rare.read_bytes)
    }

    /// Spills all of these values but the last one, which the next step probably uses. One that a rollback must change stays.
    pub(super) fn spill_read_values(&mut self) {
        self.last = None;
        let rare = self.rare();
        let last = rare.read.pop();
        rare.read_bytes = last.as_ref().map_or(0, |last| last.record_bytes);
        let mut values = std::mem::replace(&mut rare.read, last.into_iter().collect());
        values.sort_by_key(|read| read.partition);
        for values in values.chunk_by(|one, next| one.partition == next.partition) {
            let Ok(part) = self.position_of(values[0].partition) else { continue };
            let partition = &mut self.parts[part].guard;
            let is_needed = partition.needed_for_rollback();
            for read in values.iter().filter(|read| !is_needed(read.db, &read.key)) {
                partition.spill_now(read.db, &read.key);
            }
        }
    }

    fn evict_pages(&mut self, mut bytes: usize) {
        self.parts.all_mut().for_each(|part| part.guard.release_saved_pages());
        let Eviction { mut part, mut cursor, .. } = std::mem::take(&mut self.rare().eviction);
        // The first round of the clock only clears the marks of the used pages.
        let mut left_count = 2 * self.parts.len() + 1;
        while 0 < bytes && 0 < left_count {
            let step = self.parts[part].guard.evict_pages(cursor, self.now);
            bytes = bytes.saturating_sub(step.bytes);
            if step.next.is_none() {
                (part, left_count) = ((part + 1) % self.parts.len(), left_count - 1);
            }
            cursor = step.next.unwrap_or_default();
        }
        self.rare().eviction = Eviction { part, cursor, page_bytes: None };
    }
}
