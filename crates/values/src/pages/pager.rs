//! Reads and writes the pages of one partition, and counts their memory and their space in the journal.
//!
//! Every map of the partition shares it. So a map can read a page through a shared reference, and a collection that another
//! thread frees subtracts its own pages.
//!
//! Invariant: `live` counts a page's record exactly while a directory points to it.

use super::directory::Slot;
use super::page::Page;
use super::record::{read_page, whole_record_bytes};
use crate::error::ReadError;
use crate::headroom::Headroom;
use crate::live::LiveBytes;
use crate::location::segment_of;
use base::{PartitionId, TimeMs, Version};
use journal::{Appended, Journal, Position, ReadMode, RecordHead, RecordKind, Reserve};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);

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

/// Keeps some segments from being removed until it is dropped.
pub type SegmentPin = Arc<BTreeSet<u32>>;

/// The pages of one partition.
pub struct Pager {
    partition: PartitionId,
    /// Unique in the process.
    pub number: u64,
    journal: OnceLock<Arc<Journal>>,
    /// That of its keyspace, which changes when a snapshot is installed.
    headroom: RwLock<Arc<Headroom>>,
    pins: Mutex<Vec<Weak<BTreeSet<u32>>>>,
    /// With the pages and branches that only a snapshot still has.
    pub resident_bytes: Arc<AtomicUsize>,
    /// The bytes that pages take in each segment.
    pub live: Mutex<LiveBytes>,
    /// The pages that were read from the journal.
    pub read_count: AtomicU64,
    /// The pages that have left memory.
    pub evicted_count: AtomicU64,
}

impl Pager {
    /// A pager that has no journal yet.
    pub fn new(partition: PartitionId) -> Arc<Pager> {
        Arc::new(Pager {
            partition,
            number: NEXT_NUMBER.fetch_add(1, Ordering::Relaxed),
            journal: OnceLock::new(),
            headroom: RwLock::default(),
            pins: Mutex::default(),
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

    /// The journal, which must be attached.
    pub fn journal(&self) -> &Journal {
        self.journal.get().expect("the journal is open before a page is read")
    }

    /// Whether it has a journal.
    pub fn is_attached(&self) -> bool {
        self.journal.get().is_some()
    }

    /// The journal, if it is open and has room.
    pub fn writable_journal(&self) -> Option<&Arc<Journal>> {
        self.journal.get().filter(|journal| journal.refusal().is_none())
    }

    /// The headroom against which its pages count.
    pub fn headroom(&self) -> RwLockReadGuard<'_, Arc<Headroom>> {
        self.headroom.read()
    }

    /// Replaces that headroom.
    pub fn set_headroom(&self, headroom: &Arc<Headroom>) {
        *self.headroom.write() = Arc::clone(headroom);
    }

    pub(super) fn add_resident(&self, bytes: usize) {
        self.resident_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.headroom().take(bytes);
    }

    pub(super) fn remove_resident(&self, bytes: usize) {
        self.resident_bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.headroom().give(bytes);
    }

    /// Reads a page from its location. `Ok(None)` only with `ReadMode::NoWait`, when it is not in the page cache.
    ///
    /// # Errors
    /// A record is damaged, or holds another page.
    pub(super) fn read(&self, slot: &Slot, mode: ReadMode) -> Result<Option<Page>, ReadError> {
        let mut read =
            |position, bytes, buffer: &mut Vec<u8>| self.journal().read_expecting(position, bytes, mode, buffer);
        let body = read_page(Position::unpack(slot.location.0), slot.record_bytes as usize, &mut read)?;
        body.map(|body| slot.decode(&body)).transpose()
    }

    /// Starts to read the records of a page into the page cache.
    pub(super) fn read_ahead(&self, slot: &Slot) {
        if slot.location.is_known() {
            self.journal().read_ahead(Position::unpack(slot.location.0), slot.record_bytes as usize);
            self.read_base_ahead(slot);
        }
    }

    pub(super) fn read_base_ahead(&self, slot: &Slot) {
        if slot.base.is_known() {
            self.journal().read_ahead(Position::unpack(slot.base.0), whole_record_bytes(slot.base_bytes));
        }
    }

    /// Appends the record of a page. Returns `None` if the journal has no room.
    pub(crate) fn write(&self, body: &[u8], time: TimeMs) -> Option<Appended> {
        let head =
            RecordHead { kind: RecordKind::Image, partition: self.partition, version: Version(0), time, term: 0 };
        self.journal().append(&head, body, Reserve::Keep).ok()
    }

    /// Pins the segments with the records of these pages.
    pub(super) fn pin<'s>(&self, slots: impl Iterator<Item = &'s Slot>) -> SegmentPin {
        let mut segments = BTreeSet::new();
        segments.extend(slots.flat_map(Slot::records).map(|(location, _)| segment_of(location)));
        let (pin, mut pins) = (Arc::new(segments), self.pins.lock());
        pins.retain(|pin| 0 < pin.strong_count());
        pins.push(Arc::downgrade(&pin));
        pin
    }

    /// Calls `each` for the segments that a pin keeps. One may come twice.
    pub fn each_pinned(&self, each: impl FnMut(u32)) {
        let pins: Vec<SegmentPin> = self.pins.lock().iter().filter_map(Weak::upgrade).collect();
        pins.iter().flat_map(|pin| pin.iter().copied()).for_each(each);
    }
}
