//! The rules about memory that both the replay and a running node follow.
//!
//! | file | what it does |
//! |---|---|
//! | `limit.rs` | the settings of the memory limit, and their thresholds |
//! | `process_memory.rs` | measures how far the process is from the limit at which it ends |
//! | `key_eviction.rs` | evicts keys from memory |
//!
//! Deliberately not here: enforcing the limit (`maintenance/memory.rs`).

pub(crate) mod key_eviction;
pub(crate) mod limit;
pub mod process_memory;
