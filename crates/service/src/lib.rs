//! A running server: it accepts clients, and runs their commands in the replicas of this node.
//!
//! A layer imports only those below it, which `cargo xtask tidy` checks.
//!
//! | layer | what it does |
//! |---|---|
//! | [`live_settings`] | passes changed settings to the layers below |
//! | [`unix_socket`], [`listener`], `accepted` | accept connections, and give each to its protocol |
//! | `resp` | serves a RESP connection |
//! | [`forwarding`], [`proxied_session`] | let a leader serve a connection, or the session of an AMQP client |
//! | [`deleted_users`] | revokes the access keys of deleted users |
//! | [`executor`] | runs commands, on this node or in calls |
//! | [`audit`] | logs administrative changes with their author |
//! | [`host`] | what commands need from the server |
//! | [`alarms`], [`stats`] | INFO, and what blocks writes |
//! | [`catalog`], [`users`] | users and cluster settings |
//! | [`memory`] | the limits on memory outside `maxmemory` |
//! | [`blob_io`] | the bytes of blobs |
//! | [`server`] | what exists once ([`Process`]) and for each replica ([`Server`]); the traits [`protocol::Protocol`] and [`hooks`] |
//! | [`memory_limit`], [`allowance`] | the limit of keys and values, and the room above it after an upgrade |
//! | [`user_record`], [`role`], [`browser`], [`signals`], `error`, [`socket`] | parts that need no server |
//!
//! Deliberately not here: data (`keyspace`), what commands do (`commands`), the node's own threads (`node`), the list of
//! connections (`clients`), other nodes (`cluster`), and backups (`ops`).

mod accepted;
pub mod alarms;
pub mod allowance;
pub mod audit;
pub mod blob_io;
pub mod browser;
pub mod catalog;
pub mod deleted_users;
mod error;
pub mod executor;
pub mod forwarding;
pub mod host;
pub mod listener;
pub mod live_settings;
pub mod memory;
pub mod memory_limit;
pub mod proxied_session;
mod resp;
pub mod role;
pub mod server;
pub mod signals;
pub mod socket;
pub mod stats;
pub mod unix_socket;
pub mod user_record;
pub mod users;

pub use self::server::process::Process;
pub use self::server::{Server, hooks, protocol, readiness, shards};
pub use net::tasks;

#[cfg(test)]
commands::install_table_at_start!();
