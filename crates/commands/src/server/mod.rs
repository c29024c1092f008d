//! Commands on the server.
//!
//! | file              | what it does                                                            |
//! |-------------------|-------------------------------------------------------------------------|
//! | `basics.rs`       | INFO, SAVE, WAIT, SHUTDOWN, TIME, MONITOR; the rows of the whole folder |
//! | `command.rs`      | COMMAND                                                                 |
//! | `command_docs.rs` | COMMAND DOCS                                                            |
//! | `syntax.rs`       | from the syntax in a row to its arguments                               |
//! | `config.rs`       | CONFIG                                                                  |
//! | `maintenance.rs`  | COMPACT, SCRUB                                                          |
//! | `memory.rs`       | MEMORY                                                                  |
//! | `health.rs`       | HEALTH                                                                  |
//! | `hotkeys.rs`      | HOTKEYS                                                                 |
//! | `latency.rs`      | LATENCY                                                                 |
//! | `command_log.rs`  | SLOWLOG, COMMANDLOG                                                     |
//! | `debug.rs`        | DEBUG                                                                   |
//! | `sync.rs`         | PSYNC, SYNC, REPLCONF                                                   |
//! | `cluster.rs`      | CLUSTER                                                                 |
//! | `topology.rs`     | CLUSTER SLOTS, SHARDS, NODES and INFO                                   |
//! | `shards.rs`       | CLUSTER DETACH, SPREAD and GROUPS                                       |
//! | `replicaof.rs`    | REPLICAOF                                                               |
//! | `site.rs`         | PROMOTE, DEMOTE                                                         |
//! | `sentinel.rs`     | SENTINEL                                                                |

pub mod basics;
pub(crate) mod cluster;
pub mod command;
mod command_docs;
pub mod command_log;
pub mod config;
pub mod debug;
mod health;
mod hotkeys;
pub mod latency;
mod maintenance;
pub mod memory;
mod replicaof;
mod sentinel;
mod shards;
mod site;
mod sync;
mod syntax;
mod topology;

use engine::spec::Spec;

/// The rows of this folder, file by file.
pub(crate) static ROWS: &[&[Spec]] = &[basics::COMMANDS, sync::COMMANDS];
