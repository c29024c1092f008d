//! What the server reports to commands, and what they ask it to do.
//!
//! | file | what it has |
//! |---|---|
//! | `cluster.rs` | the members of the cluster |
//! | `shards.rs` | the shards, and the changes that operators ask for |
//! | `health.rs` | the findings of the health checks |
//! | `role.rs` | whether the server follows a Redis primary |
//! | `migration.rs` | the request of MIGRATE |

pub mod cluster;
pub mod health;
pub mod migration;
pub mod role;
pub mod shards;
