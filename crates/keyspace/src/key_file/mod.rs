//! Key files: the immutable, searchable parts of a checkpoint. The index is a cache of them (ADR 0070).
//!
//! ```text
//! index            a''      d      dirty  ×b      what is in memory decides
//! key file 3       a'          e                  then the newest file that has the key
//! key file 2          b' ×c                       × is a marker: deleted, or in the root
//! key file 1       a  b  c  d
//! ```
//! Each database of a partition has its own files. A key that only the files have is *cold*. A file is written to free memory, or
//! for a checkpoint. It becomes durable when a root lists it (`checkpoint.rs`).
//!
//! | file | what it does |
//! |---|---|
//! | `blocks`, `entry`, `filter` | the format |
//! | `writer`, `file` | write and search one file |
//! | `merge` | reads several files as one, and replaces them by one |
//! | `waste` | estimates what a merge would free |
//! | `store` | names the files, and knows which ones are needed |
//! | `list` | what a root says about the files of a database |
//! | `salvage` | keeps what damage has left |
//! | `error` | why a file cannot be read |
//!
//! Deliberately not here: what the files lack, and which keys are cold (`database`).
//!
//! Invariant: a file is sorted in the order in which a table is scanned.

mod blocks;
pub(crate) mod entry;
mod error;
mod file;
mod filter;
mod list;
mod merge;
mod salvage;
mod store;
#[cfg(test)]
mod tests;
mod waste;
mod writer;

pub use blocks::{seed_of, verify};
pub use error::{Cause, Damage, FileError, Refusal};
pub(crate) use file::Files;
pub use file::{KeyFile, set_open_count_max};
pub(crate) use list::{Checked, ENTRY_BYTES_TYPICAL};
pub use list::{FileList, Totals};
pub use merge::MergeError;
pub(crate) use merge::{Merge, due_merge, is_unfit, write_merged};
pub use salvage::OnDamage;
pub use store::{Counters, DIR, HeldFile, KeyStore, Listed, partition_of, path};
pub use waste::Waste;
pub(crate) use writer::Writer;

use base::{DB_COUNT, TimeMs};
use values::databases::annotated_db;

/// Later than every deadline.
pub(crate) const NEVER: TimeMs = TimeMs(i64::MAX);

/// Values up to this size are copied from memory into the checkpoint. Larger ones get a location in the journal first,
/// unless they are written in pieces.
pub const INLINE_BYTES_MAX: usize = 4 << 10;

/// The position of a key with this hash in a file. Keys with the same rank are sorted by their bytes.
#[inline]
pub(crate) fn rank_of(hash: u64) -> u64 {
    hash.reverse_bits()
}

/// Whether the keys of this physical database can leave memory.
pub fn can_be_cold(db: u8) -> bool {
    usize::from(db) < DB_COUNT || annotated_db(db).is_some()
}
