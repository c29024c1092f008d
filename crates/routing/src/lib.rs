//! Decides which shards run a command, and puts their replies together (ADR 0042).
//!
//! | file | contents |
//! |---|---|
//! | `site.rs` | whether the client's node or a leader runs a command |
//! | `plan.rs` | which shards run a command |
//! | `division.rs` | divides the keys of a command among shards |
//! | `cursor.rs` | follows a cursor through the shards |
//! | `merge.rs` | merges the replies of several shards |
//! | `probes.rs` | rewrites pops, moves and reads of streams as commands with one key |
//! | `stream_limits.rs` | divides MAXCOUNT and MAXSIZE among the streams of a read |
//! | `remote/` | lets work on copies use large keys without copying them |
//! | `written.rs` | the shards that WAIT covers |
//! | `call.rs` | the commands that one node has another run, and their answer |
//! | `large.rs` | a large command in a call, which is not copied |
//! | `remote_client.rs` | what the leader lists about a client of another node |
//! | `step.rs` | what a call carries for a transaction over several shards |
//! | `ticket.rs` | what a call carries so that a lost answer can be recovered |
//! | `fixtures.rs` | a map and commands for tests |
//!
//! Deliberately not here: leaders, sockets and waiting (`service::executor::route`).

pub mod call;
pub mod cursor;
pub mod division;
#[doc(hidden)]
pub mod fixtures;
pub mod large;
pub mod merge;
pub mod plan;
pub mod probes;
pub mod remote;
pub mod remote_client;
pub mod site;
pub mod step;
mod stream_limits;
pub mod ticket;
pub mod written;

#[cfg(test)]
commands::install_table_at_start!();
