//! Large collections under the memory limit: when they are converted into pages, and which pages leave memory (ADR 0054).
//!
//! A collection is converted when it would otherwise be spilled. A small one is converted at once. A larger one takes steps
//! between the checks of the limit, and only one is converted at a time.
//!
//! One clock passes over the pages of all partitions. Pages leave memory under every policy, because that loses nothing.
//!
//! Deliberately not here: the pages themselves ([`values::pages`]), and the choice of a victim (`memory.rs`).

use crate::node::Node;
use crate::state::paging::Running;
use env::Clock;
use keyspace::database::bytes_to_page;
use keyspace::index::entry::Entry;
use keyspace::{Kind, Partition};
use values::pages::PageWriter;
use values::table::Place;

/// A collection of up to this many full pages is converted under one lock.
const PROMPT_PAGES_MAX: usize = 40;
/// The steps of a conversion between two checks of the limit.
const STEPS_PER_TURN: usize = 8;

impl Node {
    pub(crate) fn page_writer(&self) -> PageWriter<'_> {
        let page_bytes_max = self.configured_memory_limit().page_bytes_max;
        PageWriter { journal: &self.journal, now: self.clock.wall_ms(), page_bytes_max }
    }

    /// If this entry is a collection that is paged instead of being spilled, returns its size.
    pub(crate) fn bytes_to_page(&self, db: u8, entry: &Entry) -> Option<usize> {
        bytes_to_page(db, entry, self.keyspace.headroom.formats(), self.memory.pages_small_collections())
    }

    /// Pages a victim. Returns the bytes that this frees, now or when its conversion ends. Returns `None` if it is to be spilled
    /// whole instead.
    pub(crate) fn page_victim(&self, partition: &mut Partition, db: u8, key: &[u8], place: Place) -> Option<u64> {
        let (writer, entry) = (self.page_writer(), partition.index(db).entry(place));
        let bytes = self.bytes_to_page(db, &entry).filter(|_| self.journal.refusal().is_none())?;
        let (heap_bytes, has_location) = (entry.heap_bytes() as u64, entry.location().is_known());
        if bytes <= PROMPT_PAGES_MAX * writer.page_bytes_max as usize || entry.kind() == Kind::String {
            let before = partition.used_bytes();
            if partition.begin_paging(db, place, &writer) {
                while partition.continue_paging(db, &writer) {}
                partition.evict_pages_of(db, key, writer.now);
                return Some(before.saturating_sub(partition.used_bytes()) as u64);
            }
        } else {
            let mut running = self.paging.running.lock();
            if running.is_none() && partition.begin_paging(db, place, &writer) {
                *running = Some(Running { partition: partition.id(), db, bytes: heap_bytes });
                return Some(heap_bytes);
            }
        }
        // Reads can bring in collections faster than they are converted.
        (partition.db(db).is_paging(key) || !has_location || !self.throttles_writes()).then_some(0)
    }

    /// The memory that the running conversion will free. `None` if none is running.
    pub(crate) fn converting_bytes(&self) -> Option<u64> {
        self.paging.running.lock().map(|running| running.bytes)
    }

    /// Does some steps of the running conversion. Returns whether more follow.
    pub(crate) fn continue_paging(&self) -> bool {
        for _ in 0..STEPS_PER_TURN {
            let Some(Running { partition: id, db, .. }) = *self.paging.running.lock() else { return false };
            let writer = self.page_writer();
            let mut partition = self.keyspace.lock(id);
            if !partition.continue_paging(db, &writer) {
                // Another thread may have ended it, and begun the next.
                self.paging.running.lock().take_if(|running| (running.partition, running.db) == (id, db));
                let garbage = partition.take_garbage();
                drop(partition);
                self.discard(garbage);
                // The sweep has skipped the collections that had to wait.
                self.restart_spill_sweep();
                return false;
            }
            parking_lot::MutexGuard::unlock_fair(partition);
        }
        true
    }

    /// Evicts about `bytes` of pages. Returns the bytes freed.
    pub(crate) fn evict_pages(&self, bytes: u64) -> u64 {
        self.paging.hand.lock().evict(&self.keyspace, bytes, self.clock.wall_ms())
    }
}
