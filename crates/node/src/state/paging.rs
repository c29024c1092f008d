//! The conversion into pages that is running, and the clock that chooses pages to evict.

use base::{PartitionId, TimeMs};
use keyspace::Keyspace;
use keyspace::partition::PageCursor;
use parking_lot::Mutex;

/// The state of a node's paging.
#[derive(Default)]
pub(crate) struct Paging {
    /// The conversion that takes steps.
    pub(crate) running: Mutex<Option<Running>>,
    pub(crate) hand: Mutex<PageClock>,
}

#[derive(Clone, Copy)]
pub(crate) struct Running {
    pub(crate) partition: PartitionId,
    pub(crate) db: u8,
    /// The memory that it will free.
    pub(crate) bytes: u64,
}

/// The hand of the clock that evicts pages.
#[derive(Default)]
pub(crate) struct PageClock {
    partition: u16,
    cursor: PageCursor,
}

impl PageClock {
    /// Evicts pages until `bytes` are freed, or every page has had its second chance. Returns the bytes freed.
    pub(crate) fn evict(&mut self, keyspace: &Keyspace, bytes: u64, now: TimeMs) -> u64 {
        let (mut freed, mut passed_count) = (0, 0);
        while freed < bytes && passed_count <= 2 * keyspace.partition_count() {
            let mut partition = keyspace.lock(PartitionId(self.partition));
            let step =
                (0 < partition.page_bytes()).then(|| partition.evict_pages(std::mem::take(&mut self.cursor), now));
            freed += step.as_ref().map_or(0, |step| step.bytes as u64);
            let next = step.and_then(|step| step.next);
            if next.is_none() {
                self.partition = (self.partition + 1) % keyspace.partition_count();
                passed_count += 1;
            }
            self.cursor = next.unwrap_or_default();
        }
        freed
    }
}
