//! A running server, apart from its protocols other than RESP.
//!
//! | to understand | start at |
//! |---|---|
//! | the state that all connections share | [`Server`]; [`open`] and [`live_settings`] set it up |
//! | how a command runs | [`executor`]; [`host`] has what commands need from the server |
//! | a connection | [`listener`], [`socket`], [`protocol`], `resp`; [`clients`] lists all of them |
//! | the bytes of blobs | [`blob_io`] |
//! | users and TLS | [`users`], [`tls`], [`browser`] |
//! | the port between nodes, and forwarding to the leader | [`cluster`] |
//! | backups and point-in-time recovery | [`backup`] |
//! | following a Redis primary (REPLICAOF) | [`replica`] |
//! | INFO, metrics, the slow log | [`stats`] |
//! | the health checks | [`health`] |
//!
//! Deliberately not here: data (`keyspace`), what commands do (`commands`), the node's own threads (`node`).

pub mod alarms;
pub mod backup;
pub mod blob_io;
pub mod browser;
pub mod catalog;
mod certificate;
pub mod clients;
pub mod cluster;
pub mod data_dir;
pub mod deleted_users;
pub mod exclusion;
pub mod executor;
pub mod feed;
mod files;
pub mod forwarding;
pub mod future;
pub mod health;
pub mod hooks;
pub mod host;
pub mod idle_uploads;
pub mod incoming;
pub mod layout;
pub mod lifecycle;
pub mod listener;
pub mod live_settings;
pub mod migrate;
pub mod open;
pub mod operations;
pub mod pause;
pub mod pem_file;
mod process;
pub mod program;
pub mod protocol;
pub mod readiness;
pub mod redis_files;
pub mod replica;
mod resp;
pub mod role;
mod scripts;
mod server;
pub mod shards;
pub mod signals;
pub mod snapshot;
pub mod socket;
pub mod stats;
pub mod tls;
pub mod unix_socket;
pub mod users;

pub use self::process::Process;
pub use self::server::Server;
