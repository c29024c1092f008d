//! Pages: the form of a collection that is larger than memory (ADR 0054).
//!
//! ```text
//! hash, set, sorted set, list, stream ─► maps ─► a directory in memory ─► pages, in memory or in the journal
//! ```
//! Paging is local to a node, as spilling is. Effects, replication and archives do not know of it, and the members of a cluster
//! may keep one collection in different forms.
//!
//! | file | contents |
//! |---|---|
//! | `page` | some kilobytes of elements |
//! | `record` | a page in the journal: whole, or as a delta |
//! | `pager` | reads and writes the pages of a partition, and counts them |
//! | `directory` | what stays in memory of each page |
//! | `footprint` | the memory that pages and directories take |
//! | `map` | a sequence of elements in pages: search, ranks, changes |
//! | `residence` | loads, evicts and moves the pages of a map |
//! | `borrow` | reads pages without keeping them |
//! | `excerpt` | a range of pages that is read without a lock |
//! | `names` | a map in the order of a stored hash, for hashes, sets and sorted sets |
//! | `snapshot` | the directory in a checkpoint |
//! | `copy` | copies a damaged page from another replica |
//! | `salvage` | removes the pages that a repair has discarded |
//! | `reach` | the pages that a command will probably need |
//! | `unreadable` | fails a command at a damaged page |
//!
//! Most types have a file `paged.rs`. A set uses `names` directly, and a Bloom filter has its pages in `bloom_filter.rs`.
//! `keyspace/src/database/conversion.rs` converts collections.
//!
//! A page is read when it is first used, under the partition's lock. So no handler depends on the form. The common commands
//! read ahead without the lock. Commands run inside [`catch_unreadable`], and so fail at a damaged page; a replay stops the process.

mod borrow;
mod copy;
mod directory;
mod excerpt;
mod footprint;
mod map;
mod names;
mod page;
mod pager;
mod reach;
mod record;
mod residence;
mod salvage;
mod snapshot;
#[cfg(test)]
mod tests;
mod unreadable;

pub use copy::PageRange;
pub use directory::At;
pub use directory::PageId;
pub use excerpt::MapExcerpt;
pub use map::{PageMap, are_in_use};
pub use names::{NameMap, NameOrder, is_paged_cursor, named};
pub use pager::PageWriter;
pub use pager::{Pager, SegmentPin};
pub use reach::Reach;
pub(crate) use reach::{Load, ranks_between};
pub use record::is_page_record;
pub use record::read_page;
pub use residence::Hand;
pub(crate) use salvage::Lost;
pub use snapshot::{Rebuild, Snapshot};
pub use unreadable::{catch_unreadable, has_met_unreadable};

/// A page is split when its elements take more than this. Pages then average 4 KiB.
pub const PAGE_BYTES_MAX: u32 = 6 << 10;
/// A collection that takes as much memory as this many full pages is paged instead of being spilled whole.
pub const PAGE_COUNT_MIN: usize = 10;
/// The same for one that would have to be written, while the directories take little memory.
pub const CHANGED_PAGE_COUNT_MIN: usize = 2;
