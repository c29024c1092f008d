//! The program `larder` as a library.
//!
//! | to understand | start at |
//! |---|---|
//! | how the process starts and stops | `main.rs`, [`cli`], [`serve`]; [`exit`] has the exit statuses |
//! | a connection of the Redis protocol | [`listener`], `resp`; [`clients`] lists all of them |
//! | HTTP | [`http`] |
//! | gearman's protocol | [`gearman`] |
//! | AMQP | [`amqp`] |
//! | settings | [`config`] |
//! | what a package installs beside the program; systemd | [`installed`], [`supervisor`] |
//! | users and TLS | [`users`], [`deleted_users`], [`tls`] |
//! | the port between nodes, and clients of followers | [`cluster`] |
//! | `larder import`, `check` and `repair` | [`import`], [`inspect`] |
//! | `larder backup`, `restore` and `export` | [`backup`], [`export`] |
//! | what operators see | [`info`], [`metrics`], [`admin`], [`statistics`], [`slow_log`], [`monitor`], [`logging`] |
//! | what commands need from the server | [`host`] |
//!
//! Deliberately not here: data (`keyspace`), commands (`commands`), running a node (`node`).

pub mod access_keys;
pub mod admin;
pub mod allocator;
pub mod amqp;
pub mod backup;
pub mod blob_io;
pub mod browser;
pub mod cli;
pub mod clients;
pub mod cluster;
pub mod config;
pub mod copy;
pub mod data_dir;
pub mod deleted_users;
pub mod descriptors;
pub mod distribution;
pub mod executor;
pub mod protocol;
pub mod redis_files;
mod resp;
pub mod socket;

pub mod exit;
pub mod export;
pub mod feed;
pub mod gearman;
pub mod history;
pub mod host;
pub mod http;
pub mod idle_uploads;
pub mod import;
pub mod info;
pub mod inspect;
pub mod installed;
pub mod latency_monitor;
pub mod listener;
pub mod logging;
pub mod metrics;
pub mod monitor;
pub mod node_metrics;
pub mod one_line;
pub mod pause;
pub mod pem_file;
pub mod process;
pub mod remote;
pub mod s3;
pub mod serve;
pub mod signals;
pub mod size;
pub mod slow_log;
pub mod statistics;
pub mod supervisor;
pub mod text_file;
pub mod tls;
pub mod users;
