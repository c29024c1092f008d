//! Chooses what leaves memory, among all partitions.
//!
//! | file | what it does |
//! |---|---|
//! | `search` | chooses the *victims*: the keys that a cache deletes, and the values that spill |
//! | `rule` | which keys are candidates, how they rank, and how a table is sampled |
//! | `quota` | deletes victims for the quota of a database |
//! | `keys` | makes keys cold, and loads them again when there is room |
//!
//! Deliberately not here: how much must leave (`node::memory`), and how a key leaves (`database`).

mod keys;
mod quota;
mod rule;
mod search;

pub use crate::shard::candidates::{Order, Rule, Scope, ShardBytes, Victim};
pub use keys::Eviction;
pub use quota::QuotaEviction;
pub use search::{Search, SearchEnd};
