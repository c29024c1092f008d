//! The work of a member of a cluster that loads, copies or replaces its data.
//!
//! | file | what it does |
//! |---|---|
//! | `start.rs` | starts the tasks of a member |
//! | `applier.rs` | loads the live state, and applies committed entries |
//! | `files.rs` | forms a cluster, and lists the files of a snapshot |
//! | `damage.rs` | verifies the files of a snapshot |
//! | `reopen.rs` | installs a snapshot in a running member |
//! | `checksums.rs` | computes the checksums by which replicas are compared |
//! | `split.rs` | splits a new shard off this one |
//! | `standby.rs` | applies the records of another site, also on a single node |
//!
//! Deliberately not here: the [`Cluster`] itself, its driver and its gate (`node/member`).

mod applier;
pub mod checksums;
mod damage;
pub mod files;
mod reopen;
pub mod split;
pub mod standby;
mod start;
#[cfg(test)]
mod tests;

pub use crate::node::member::{
    Cluster, ClusterHooks, DAMAGED_PATH, ELECTION, LeaderEpoch, LeadershipLost, Turns, View, stored_sizes,
};
