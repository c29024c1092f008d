//! The work of a leader that belongs to no connection.
//!
//! | file | what it does |
//! |---|---|
//! | `load.rs` | loads the topology in each leader epoch |
//! | `migration.rs` | migrates what earlier releases have stored |
//! | `timers.rs` | maintains the queues |
//! | `grace.rs` | keeps the messages and queues of a connection that has no session |
//! | `leases.rs` | finds and requeues the leases of such a connection |
//! | `shards.rs` | finds the shard of a virtual host |

pub(crate) mod grace;
pub(crate) mod leases;
mod load;
mod migration;
mod shards;
mod timers;
