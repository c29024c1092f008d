//! The machinery that every command runs on: rows, how a row is found, and how its handler is called.
//!
//! | file             | what it does                                            |
//! |------------------|---------------------------------------------------------|
//! | `spec.rs`        | what a row of the command table says                    |
//! | `touches.rs`     | what a row says about keys, channels and databases      |
//! | `route.rs`       | what a row says about routing in a cluster              |
//! | `elements.rs`    | what a row says about the elements of a collection      |
//! | `further_keys.rs` | keys that are known only under the locks               |
//! | `table.rs`       | from a command's name to its row                        |
//! | `runner.rs`      | locks, checks and commits, however commands run         |
//! | `abort.rs`       | undoes a transaction or a script                        |
//! | `catching.rs`    | which limits a script may catch                         |
//! | `choices.rs`     | lets a run repeat what its trial has chosen             |
//! | `run.rs`         | runs one command of a client                            |
//! | `state.rs`       | what is kept during one command                         |
//! | `call.rs`        | what a handler receives and returns                     |
//! | `error.rs`       | why a command was refused                               |
//! | `session.rs`     | the state of one connection                             |
//! | `host.rs`        | the server as commands see it                           |
//! | `cluster.rs`     | the cluster as commands see it                          |
//! | `health.rs`      | the findings of the health checks                       |
//! | `role.rs`        | what a replica of Redis refuses                         |
//! | `migration.rs`   | what MIGRATE asks the server to do                      |
//! | `modules.rs`     | the Redis modules whose types are built in              |
//! | `level.rs`       | what a reply promises in a cluster                      |
//! | `placement.rs`   | which node of a cluster runs a command                  |
//! | `footprint.rs`   | which shard can run a command                           |
//! | `admission.rs`   | whether this shard may run a command now                |
//! | `script_slots.rs` | which keys a script may use in a shard                 |
//! | `shards.rs`      | the shards, as commands see them                        |
//! | `transaction.rs` | what MULTI and WATCH collected                          |
//! | `exec.rs`        | runs what MULTI collected                               |
//! | `nested.rs`      | runs one command inside another one's transaction       |
//! | `receipts.rs`    | journals the replies of a call with its writes          |
//! | `record_size.rs` | refuses changes that do not fit a record of the journal |
//! | `reserve.rs`     | which writes a full disk still takes                    |
//! | `waiting.rs`     | commands that wait for keys                             |
//! | `credit.rs`      | flow control for AMQP consumers                         |
//! | `staging.rs`     | the large bodies of BLOB PUT, which need files          |
//! | `slices.rs`      | long replies, written slice by slice                    |
//! | `hot_keys.rs`    | which keys are used most                                |
//! | `redact.rs`      | hides secrets from logs                                 |
//! | `help.rs`        | HELP of commands with subcommands                       |
//! | `random.rs`      | random numbers for one command                          |
//! | `durations.rs`   | arguments that are durations or counts                  |
//! | `declared.rs`    | protects the queues that AMQP has declared              |
//! | `bounds.rs`      | limits that routing and the protocols need, too         |
//! | `blob_record.rs` | the stored record of a blob                             |
//! | `blob_version.rs` | the version and the lock in that record                |
//! | `job_properties.rs` | the AMQP properties of a job, as JSON                |
//!
//! The folders have what every command needs, with their own commands: users, connections, messages, quotas and scripts.
//!
//! Deliberately not here: the commands on data (`commands`), sockets, disks and other nodes.

#![expect(clippy::unnecessary_wraps, reason = "handlers have one signature, whether or not they can refuse")]

pub mod abort;
pub mod acl;
pub mod across;
mod admission;
mod attributes;
pub mod blob_record;
pub mod blob_version;
pub mod bounds;
pub mod bucket_events;
pub mod call;
mod catching;
mod choices;
mod client_line;
pub mod cluster;
pub mod connection;
pub mod credit;
mod declared;
mod durations;
pub mod elements;
mod engine;
pub mod error;
pub mod exec;
#[cfg(test)]
mod few_rows;
pub mod footprint;
pub mod further_keys;
pub mod health;
pub mod help;
pub mod host;
pub mod hot_keys;
pub mod job_properties;
pub mod level;
pub mod loadable;
mod locking;
pub mod messages;
pub mod migration;
mod mode;
pub mod modules;
pub mod nested;
mod observer;
mod outcome;
pub mod placement;
pub mod quotas;
pub mod random;
pub mod receipts;
pub mod record_size;
pub mod redact;
pub(crate) mod repair;
pub mod reply_budget;
mod reserve;
mod resolve;
pub mod role;
mod role_check;
pub mod room;
pub mod route;
pub mod run;
pub mod runner;
mod script_slots;
pub mod scripts;
pub mod session;
pub mod shards;
pub mod slices;
pub mod spec;
pub mod staging;
pub mod state;
pub mod table;
pub mod touches;
pub mod transaction;
mod undo;
mod undo_memory;
mod version;
mod waiter;
pub mod waiting;

pub use attributes::{Arity, Flags, Group, Keys, Scope};
pub use call::{Await, Call, Flow};
pub use error::{Error, Limit};
pub use host::Host;
pub use script::THREAD_STACK_BYTES;
pub use scripts::cache::{ScriptStats, Scripts, Surroundings};
pub use scripts::debug::{DebugLine, Debugged};
pub use scripts::debugging::{DebugMode, Debugging};
pub use scripts::run::{flags_of, may_use_undeclared_keys};
pub use session::Session;
pub use spec::Spec;
pub use table::table;
