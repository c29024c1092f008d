//! The memory that values and pages may still take before the node measures its usage again (ADR 0066).
//!
//! The node frees memory between commands, and cannot do so in a partition that stays locked. So everything that brings values or
//! pages into memory subtracts from one counter. Once that is used up, the holder of a lock frees memory itself:
//!
//! | who | does what |
//! |---|---|
//! | a read | does not keep its page (`pages/borrow.rs`) or its cold key (`keyspace/src/tx/cold.rs`) |
//! | a change | evicts the pages of its map (`pages/residence.rs`) |
//! | a transaction, a replay | evicts pages, and spills the values that it has read (`keyspace/src/partition/release.rs`) |
//! | a checkpoint that is loaded | spills or pages each value |
//!
//! Deliberately not here: the limit. Without a node, the headroom is unlimited.

use crate::pages::PAGE_BYTES_MAX;
use base::TimeMs;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicIsize, AtomicU32, Ordering::Relaxed};

const UNLIMITED_BYTES: isize = isize::MAX / 2;
/// The holder of a lock frees memory in batches of at least this many full pages.
const BATCH_PAGES: usize = 32;

/// The formats in which values may leave memory. The default is that of the first release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Formats {
    /// The size at which new pages are split, if the feature `pages` is enabled.
    pub page_bytes_max: Option<u32>,
    /// Whether the feature `large-values` is enabled.
    pub has_large_values: bool,
}

/// The headroom of one keyspace.
#[derive(Debug)]
pub struct Headroom {
    bytes: AtomicIsize,
    /// The time for the records that are written to free memory.
    now_ms: AtomicI64,
    page_bytes_max: AtomicU32,
    has_large_values: AtomicBool,
}

impl Default for Headroom {
    fn default() -> Headroom {
        Headroom {
            bytes: AtomicIsize::new(UNLIMITED_BYTES),
            now_ms: AtomicI64::new(0),
            page_bytes_max: AtomicU32::new(0),
            has_large_values: AtomicBool::new(false),
        }
    }
}

impl Headroom {
    /// Allows `bytes` from now on, whatever was left.
    pub fn renew(&self, bytes: u64, now: TimeMs) {
        self.bytes.store(bytes.min(UNLIMITED_BYTES as u64) as isize, Relaxed);
        self.now_ms.store(now.0, Relaxed);
    }

    /// Sets the formats.
    pub fn set_formats(&self, formats: Formats) {
        self.page_bytes_max.store(formats.page_bytes_max.unwrap_or(0), Relaxed);
        self.has_large_values.store(formats.has_large_values, Relaxed);
    }

    /// The formats.
    pub fn formats(&self) -> Formats {
        let page_bytes_max = Some(self.page_bytes_max.load(Relaxed)).filter(|bytes| *bytes != 0);
        Formats { page_bytes_max, has_large_values: self.has_large_values.load(Relaxed) }
    }

    /// What is left.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed).max(0) as usize
    }

    /// Whether nothing is left.
    #[inline]
    pub fn is_used_up(&self) -> bool {
        self.bytes() == 0
    }

    /// The least that is worth freeing. Without this, a lock holder would evict its one page again and again while others use the
    /// headroom.
    pub fn batch_bytes(&self) -> usize {
        BATCH_PAGES * self.formats().page_bytes_max.unwrap_or(PAGE_BYTES_MAX) as usize
    }

    /// Counts memory that was allocated.
    pub fn take(&self, bytes: usize) {
        self.bytes.fetch_sub(bytes as isize, Relaxed);
    }

    /// Leaves nothing until the next renewal.
    pub fn use_up(&self) {
        self.bytes.fetch_min(0, Relaxed);
    }

    /// Counts memory that was freed.
    pub fn give(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as isize, Relaxed);
    }

    /// The time of the last measurement.
    pub fn now(&self) -> TimeMs {
        TimeMs(self.now_ms.load(Relaxed))
    }
}
