//! Chooses what leaves memory, among all partitions.
//!
//! | file | what it does |
//! |---|---|
//! | `search` | chooses the *victims*: the keys that a cache deletes, and the values that spill |
//! | `rule` | which keys are candidates, how they rank, and how a table is sampled |
//! | `quota` | deletes victims for the quota of a database |
//! | `keys` | chooses the database whose idle keys become cold, and loads them when there is room |
//!
//! Deliberately not here: how much must leave, and the sweep for values that samples miss (`node::memory`); which idle keys become
//! cold (`database/cold.rs`); pages (`partition/resident_pages.rs`); what a command frees under its locks (`partition/release.rs`).

mod keys;
mod quota;
mod rule;
mod search;

pub use crate::shard::candidates::{Order, Rule, Scope, ShardBytes, Victim};
pub use keys::Eviction;
pub use quota::QuotaEviction;
pub use search::{Search, SearchEnd};
