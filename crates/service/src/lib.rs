//! A running server: it accepts clients, and runs their commands in the replicas of this node.
//!
//! | to understand | start at |
//! |---|---|
//! | what exists once, and what each replica has | [`Process`], [`Server`]; [`live_settings`] configures both |
//! | how a command runs | [`executor`]; [`host`] has what commands need from the server |
//! | which shard has a key | [`shards`] |
//! | what this crate asks of `cluster` and `ops` | [`hooks`], [`forwarding`] |
//! | a connection | [`listener`], [`socket`], [`protocol`], `resp` |
//! | the bytes of blobs | [`blob_io`] |
//! | users and cluster settings | [`users`], [`catalog`], [`browser`] |
//! | the limits on memory outside `maxmemory` | [`memory`] |
//! | the room above the limits after an upgrade | [`allowance`] |
//! | INFO and readiness | [`stats`], [`readiness`], [`alarms`] |
//!
//! Deliberately not here: data (`keyspace`), what commands do (`commands`), the node's own threads (`node`), the list of
//! connections (`clients`), other nodes (`cluster`), and backups (`ops`).

pub mod alarms;
pub mod allowance;
pub mod blob_io;
pub mod browser;
pub mod catalog;
pub mod deleted_users;
pub mod executor;
pub mod forwarding;
pub mod host;
pub mod listener;
pub mod live_settings;
pub mod memory;
pub mod proxied_session;
mod resp;
pub mod role;
pub mod server;
pub mod signals;
pub mod socket;
pub mod stats;
pub mod unix_socket;
pub mod users;

pub use self::server::process::Process;
pub use self::server::{Server, hooks, protocol, readiness, shards};

#[cfg(test)]
commands::install_table_at_start!();
