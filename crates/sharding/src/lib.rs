//! Decides how the keys are divided into shards, and where the replicas of each shard are (ADR 0041).
//!
//! ```text
//! map, reports ─► controller ─► steps for the leaders of shards ─► new reports
//!                            ─► edits of the map
//! ```
//!
//! | file | contents |
//! |---|---|
//! | `map.rs` | which shard has which keys, as rows of the catalog |
//! | `member.rs` | the member numbers of replicas |
//! | `reports.rs` | what each node tells the others about its replicas |
//! | `controller.rs` | decides on splits and moves |
//! | `load.rs` | whether a shard is too large or too busy |
//! | `steps.rs` | what the controller asks the leader of a shard to do |
//! | `transactions/` | two-phase commit between the shards of a spread database |
//!
//! Deliberately not here: sockets, files, threads and clocks. An argument `now` is the time since any fixed moment. So the
//! server and the simulation in `node/tests/node/splits` run the same code.

pub mod controller;
pub mod load;
mod map;
mod member;
pub mod reports;
pub mod steps;
pub mod transactions;

pub use map::{PendingShard, ShardMap, is_own_row, shard_in_row};
pub use member::{ERA_SHIFT, NODE_BITS, era_of, member_on, node_of};
