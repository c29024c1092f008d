//! Reads and writes the pages of one partition, and counts their memory and their space in the journal.
//!
//! Every map of the partition shares it. So a map can read a page through a shared reference, and a collection that another
//! thread frees subtracts its own pages.
//!
//! Invariant: `live` counts a page's record exactly while a directory points to it.

use super::directory::Slot;
use super::page::is_page_record;
use crate::fetch::ReadError;
use crate::live::LiveBytes;
use base::{PartitionId, SharedBytes, TimeMs, Version};
use journal::{Appended, Journal, Position, ReadMode, ReadNow, RecordHead, RecordKind, Reserve};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};

/// What is needed to create and write pages.
#[derive(Clone, Copy)]
pub struct PageWriter<'j> {
    /// The node's journal.
    pub journal: &'j Arc<Journal>,
    /// The time for the records.
    pub now: TimeMs,
    /// The size at which the pages of a newly paged collection are split; normally [`super::PAGE_BYTES_MAX`].
    pub page_bytes_max: u32,
}

/// The pages of one partition.
pub(crate) struct Pager {
    partition: PartitionId,
    journal: OnceLock<Arc<Journal>>,
    /// With the pages and branches that only a snapshot still has.
    pub resident_bytes: Arc<AtomicUsize>,
    pub live: Mutex<LiveBytes>,
    pub read_count: AtomicU64,
    pub evicted_count: AtomicU64,
}

/// Reads the body of a page's record. `Ok(None)` only with `ReadMode::NoWait`, when it is not in the page cache.
///
/// # Errors
/// The record is damaged, or holds no page.
pub(super) fn read_record(journal: &Journal, slot: &Slot, mode: ReadMode) -> Result<Option<SharedBytes>, ReadError> {
    let (position, mut buffer) = (Position::unpack(slot.home.0), Vec::new());
    match journal.read_expecting(position, slot.record_bytes as usize, mode, &mut buffer).map_err(ReadError::Journal)? {
        ReadNow::WouldBlock => Ok(None),
        ReadNow::Record(head, body) if head.kind == RecordKind::Image && is_page_record(&buffer[body.clone()]) => {
            Ok(Some(SharedBytes::part_of(buffer, body)))
        }
        ReadNow::Record(..) => Err(ReadError::NotThere { position }),
    }
}

impl Pager {
    pub fn new(partition: PartitionId) -> Arc<Pager> {
        Arc::new(Pager {
            partition,
            journal: OnceLock::new(),
            resident_bytes: Arc::default(),
            live: Mutex::default(),
            read_count: AtomicU64::new(0),
            evicted_count: AtomicU64::new(0),
        })
    }

    /// Sets the journal that has the pages, unless it is set.
    pub fn attach(&self, journal: &Arc<Journal>) {
        self.journal.get_or_init(|| Arc::clone(journal));
    }

    pub fn journal(&self) -> &Journal {
        self.journal.get().expect("the journal is open before a page is read")
    }

    /// Appends the record of a page. Returns `None` if the journal has no room.
    pub fn write(&self, body: &[u8], time: TimeMs) -> Option<Appended> {
        let head =
            RecordHead { kind: RecordKind::Image, partition: self.partition, version: Version(0), time, term: 0 };
        self.journal().append(&head, body, Reserve::Keep).ok()
    }
}
