//! The open connections of a process, and what is counted and logged about their commands.
//!
//! | module | contents |
//! |---|---|
//! | `client` | one connection as all others see it |
//! | `client/registry` | lists every open connection |
//! | [`feed`], `client/pushes` | the messages and invalidations that wait for a connection |
//! | `client/slots` | `maxclients` |
//! | `client/stop` | a connection while its node stops |
//! | [`fair_slots`], [`throttle`], [`workers`], `pacing` | share uploads, threads and memory between connections |
//! | [`pause`] | CLIENT PAUSE |
//! | [`sent_writes`] | the writes on their way to a shard, for which CLIENT PAUSE and CLIENT KILL wait |
//! | [`statistics`], [`distribution`], [`rates`] | counts and times commands |
//! | [`failures`] | recent failures of requests, for the health checks |
//! | [`slow_log`], [`latency_monitor`], [`monitor`] | SLOWLOG, LATENCY and MONITOR |
//!
//! Deliberately not here: sockets, buffers, and running commands (`service`).

mod client;
pub mod distribution;
pub mod failures;
pub mod fair_slots;
pub mod feed;
pub mod latency_monitor;
pub mod monitor;
mod pacing;
pub mod pause;
pub mod rates;
pub mod sent_writes;
pub mod slow_log;
pub mod statistics;
pub mod throttle;
pub mod workers;

pub use self::client::registry::{ClientRegistry, ClientTotals};
pub use self::client::slots::Claim;
pub use self::client::stop::{QUIET_TIME, StopOrder};
pub use self::client::{Client, FeedLimits, wall_us};
pub use self::pacing::{Timeslice, reserve};

#[cfg(test)]
commands::install_table_at_start!();
