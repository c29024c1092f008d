//! One database in one partition: the owner of where each of its keys is, and of what it weighs.
//!
//! ```text
//! in memory ── spill ──► spilled ── evict ──► cold
//!     ▲     ◄─ promote ─         ◄── load ───  ▲
//!     └─── a small value moves with its key ───┘
//! ```
//! A key that is not cold is *resident*. Queues and paged values are never cold.
//!
//! The fields of [`Database`] are private, so the index, the deadlines, the live bytes and the key files change only together.
//!
//! | file | what it holds |
//! |---|---|
//! | `writes` | puts, changes and deletes an entry |
//! | `deadlines` | when keys and fields expire |
//! | `locations` | where the journal holds the values; spills and promotes them |
//! | `cold`, `window` | keys that are only in the key files: evicts, loads and scans them |
//! | `changes`, `writeback` | what the key files lack, and how that is written |
//! | `indexes` | its parts of the search indexes |
//! | `saved_access` | the access clocks that a clean restart keeps |
//! | `pieces`, `conversion` | work on one large value in steps: writing it to a checkpoint, and giving it pages |
//!
//! Deliberately not here: victims, and which database gives up keys (`eviction`), effects and undo (`partition`), and locks.
//!
//! Invariants:
//! - A cold key is loaded before [`Database::find`] or a write names it. They assert that in every build. If the load fails, its
//!   caller must fail.
//! - There is one deadline for each key in memory that expires, and one for each such hash with fields that expire.

mod changes;
mod cold;
mod conversion;
mod deadlines;
mod indexes;
mod locations;
mod pieces;
mod saved_access;
#[cfg(test)]
mod tests;
mod window;
mod writeback;
mod writes;

pub(crate) use changes::Mark;
pub use cold::Lookup;
pub use conversion::bytes_to_page;
pub(crate) use conversion::{ConversionStep, STEP_PAGES, evict_all};
pub use deadlines::{Expiring, has_expired};
pub use indexes::{Definitions, IndexState, Storage};
pub(crate) use locations::ImageWriter;
pub use pieces::PieceLimits;
pub(crate) use pieces::{Piece, stays_resident};
pub use saved_access::SavedAccess;
pub use window::Window;
pub(crate) use writeback::WritebackHost;
pub use writeback::{Root, Writeback};
pub(crate) use writes::Put;
pub use writes::Stamp;

use crate::index::entry::EntryRef;
use crate::index::size::{self, DEADLINE_BYTES, Sizes};
use crate::index::{Index, Purpose};
use crate::key_file::Totals;
use base::{DB_COUNT, TimeMs};
use changes::Filed;
use conversion::Conversion;
use deadlines::Deadline;
use pieces::InPieces;
use values::databases::{BODIES_DB, TRANSFERS_DB, bodies_db};
use values::hasher::hash_bytes;
use values::live::LiveBytes;
use values::sorted_runs::SortedRuns;
use values::table::Place;
use values::value::Value;

/// Slabs are compacted when more than `1 / IDLE_DIVISOR` of their space is unused.
const IDLE_DIVISOR: usize = 8;

/// One database in one partition.
#[derive(Default)]
pub struct Database {
    index: Index,
    deadlines: SortedRuns<Deadline>,
    /// How many of the deadlines belong to hash fields or queues, not to keys.
    field_deadline_count: usize,
    /// The deadlines of the fields of spilled hashes, by the hash of their keys.
    spilled_deadlines: Option<Box<foldhash::HashMap<u64, TimeMs>>>,
    /// The sum of all key deadlines, in milliseconds.
    key_deadlines_ms: i128,
    live: LiveBytes,
    /// The value that a checkpoint is writing in pieces, if there is one.
    in_pieces: Option<Box<InPieces>>,
    /// The collection that is being converted into pages, if there is one.
    conversion: Option<Box<Conversion>>,
    /// Its key files, if it has any.
    filed: Option<Box<Filed>>,
    /// Its parts of the search indexes, if it has any.
    indexes: Option<Box<indexes::Indexes>>,
}

/// What has left memory in a spill or an eviction.
pub(crate) struct Removed {
    /// The value, if it was boxed. The caller frees it.
    pub value: Option<Box<Value>>,
    /// The memory that is free afterwards.
    pub bytes: usize,
}

impl Database {
    /// The keys that are in memory. [`Database::scan`] also sees the cold ones.
    #[inline]
    pub fn index(&self) -> &Index {
        &self.index
    }

    /// The place of `key`, if it exists. It may have expired.
    ///
    /// # Panics
    /// If the key is cold. [Load](crate::Partition::load) it first, under the same lock.
    #[inline]
    pub fn find(&self, key: &[u8]) -> Option<Place> {
        self.find_entry(hash_bytes(key), key).map(|(place, _)| place)
    }

    /// As [`Database::find`], with the entry.
    #[inline]
    pub(crate) fn find_entry(&self, hash: u64, key: &[u8]) -> Option<(Place, EntryRef<'_>)> {
        let found = self.index.find_entry(hash, key);
        if found.is_none() {
            self.assert_absent(key);
        }
        found
    }

    /// The place of `key`, if it is in memory. `None` does not show that it is absent.
    #[inline]
    pub fn find_resident(&self, key: &[u8]) -> Option<Place> {
        self.index.find(hash_bytes(key), key)
    }

    /// As [`Database::find_resident`], and sets the access clock; see [`Index::find_and_touch`].
    #[inline(always)]
    pub(crate) fn touch_resident(
        &mut self,
        hash: u64,
        key: &[u8],
        purpose: Purpose,
        touched: impl FnOnce(&EntryRef<'_>) -> Option<u32>,
    ) -> Option<(Place, EntryRef<'_>)> {
        self.index.find_and_touch(hash, key, purpose, touched)
    }

    /// Sets the access clock of an entry.
    #[inline]
    pub fn touch(&mut self, place: Place, access: u32) {
        self.index.touch(place, access);
    }

    /// Whether it has neither a table nor key files.
    pub(crate) fn is_unused(&self) -> bool {
        self.index.is_unused() && self.filed.is_none()
    }

    /// The [sizes](crate::index::size) of its keys, in memory or not. `db` is its number.
    pub(crate) fn counted_bytes(&self, db: u8) -> u64 {
        if (bodies_db(0)..=bodies_db(DB_COUNT as u8 - 1)).contains(&db) {
            // The bodies of jobs become strings in order to spill. The allocator would round those up, which their queue did not.
            return self.index.unrounded_bytes() as u64;
        }
        (self.index.counted_bytes() + self.indexes_bytes()) as u64 + self.cold().map_or(0, Totals::counted_bytes)
    }

    /// What its keys take in their present form, in memory or on disk.
    pub(crate) fn stored_bytes(&self) -> u64 {
        (self.index.value_bytes() + self.index.spilled_bytes()) as u64 + self.cold().map_or(0, |cold| cold.bytes)
    }

    /// Adds its size to `sizes`, without its resident pages. `db` is its number.
    pub(crate) fn add_sizes(&self, db: u8, sizes: &mut Sizes) {
        sizes.used_bytes += self.index.value_bytes() + self.index.table_bytes() + self.deadlines.len() * DEADLINE_BYTES;
        sizes.used_bytes += self.indexes_bytes();
        sizes.used_bytes += self.spilled_deadlines.as_ref().map_or(0, |deadlines| deadlines.capacity() * 20);
        let deadline_count = self.deadlines.len() + self.cold().map_or(0, Totals::deadline_count);
        sizes.data_bytes += size::table_bytes(self.entry_count(), deadline_count);
        sizes.data_bytes += match db {
            BODIES_DB => self.index.value_bytes(),
            TRANSFERS_DB => 0,
            _ => self.counted_bytes(db) as usize,
        };
        if let Some(filed) = &self.filed {
            sizes.used_bytes += filed.bytes();
            sizes.summary_bytes += filed.files.iter().map(|file| file.summary_bytes()).sum::<usize>();
            sizes.cold_bytes += filed.cold.loaded_bytes() as usize;
            sizes.cold_count += filed.cold.key_count as usize;
        }
    }

    /// Does one step of [`Index::compact`], if the slabs are sparse. Returns whether it did.
    pub(crate) fn compact(&mut self) -> bool {
        self.index.slab_bytes() < IDLE_DIVISOR * self.index.idle_bytes() && self.index.compact()
    }
}
