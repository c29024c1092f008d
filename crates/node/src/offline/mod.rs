//! Reads and repairs a data directory that no server uses.
//!
//! | file | what it does |
//! |---|---|
//! | `inspect.rs` | `larder check` and `larder repair` |
//! | `blob_files.rs` | the part of `larder check` that verifies the blob files |
//! | `stored_keys.rs` | tells whether the directory has any data |
//! | `stored_share.rs` | reads the share of its shard |

pub mod blob_files;
pub mod inspect;
pub mod stored_keys;
pub mod stored_share;
