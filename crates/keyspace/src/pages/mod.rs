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
//! | `page` | some kilobytes of elements, and their record in the journal |
//! | `pager` | reads and writes the pages of a partition, and counts them |
//! | `directory` | what stays in memory of each page |
//! | `footprint` | the memory that pages and directories take |
//! | `map` | a sequence of elements in pages: search, ranks, changes |
//! | `residence` | loads, evicts and moves the pages of a map |
//! | `names` | a map in the order of a stored hash, for hashes, sets and sorted sets |
//! | `snapshot` | the directory in a checkpoint |
//! | `copy` | copies a damaged page from another replica |
//! | `salvage` | removes the pages that a repair has discarded |
//! | `reach` | the pages that a command will probably need |
//! | `unreadable` | fails a command at a damaged page |
//!
//! Each type has a file `paged.rs`, and `partition/paging.rs` converts collections.
//!
//! A page is read when it is first used, under the partition's lock. So no handler depends on the form. The common commands
//! read ahead without the lock, and reply with an error if a page is damaged. Elsewhere, a damaged page stops the process
//! unless it is read inside [`catch_unreadable`].

mod copy;
mod directory;
mod footprint;
mod map;
mod names;
mod page;
mod pager;
mod reach;
mod residence;
mod salvage;
mod snapshot;
#[cfg(test)]
mod tests;
mod unreadable;

pub use copy::PageRange;
pub(crate) use directory::At;
pub use directory::PageId;
pub(crate) use map::{PageMap, are_in_use};
pub(crate) use names::{NameMap, is_paged_cursor};
pub use page::is_page_record;
pub use pager::PageWriter;
pub(crate) use pager::Pager;
pub use reach::Reach;
pub(crate) use reach::{Load, ranks_between};
pub(crate) use residence::Hand;
pub(crate) use salvage::Lost;
pub(crate) use snapshot::{Rebuild, Snapshot};
pub use unreadable::catch_unreadable;

/// A page is split when its elements take more than this. Pages then average 4 KiB.
pub const PAGE_BYTES_MAX: u32 = 6 << 10;
/// A collection that takes as much memory as this many full pages is paged instead of being spilled whole.
pub(crate) const PAGE_COUNT_MIN: usize = 10;
