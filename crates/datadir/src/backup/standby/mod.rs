//! The files of a standby, and how an empty server gets its data (ADR 0088).
//!
//! ```text
//! DATA/STANDBY                          the history that it follows, and its place in the archive of each shard
//! DATA/standby/NNNN/START.log           the chunks that it has fetched, but not yet applied
//! DATA/standby/NNNN/START/ID            their blob files
//! DATA/loading/                         a backup that is being loaded
//! ```
//!
//! | file | what it does |
//! |---|---|
//! | `state.rs` | the file `STANDBY` |
//! | `load.rs` | loads a backup for `standby-of` or `restore-from` |
//! | `feed.rs` | fetches the chunks of one shard |
//! | `cut.rs` | the time up to which all shards can be applied |
//! | `split.rs` | repeats a split |
//!
//! Deliberately not here: applying the chunks, and the promotion (`ops::standby`).
//!
//! Invariant: all that a cut needs is on this disk before any of it is applied. So a standby can always complete it.

pub mod cut;
pub mod feed;
pub mod load;
pub mod split;
pub mod state;

/// The directory with the fetched chunks.
pub const SPOOL_DIR: &str = "standby";
