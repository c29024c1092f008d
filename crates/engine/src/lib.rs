//! The machinery that every command runs on: rows, how a row is found, and how its handler is called.
//!
//! A layer imports only those below it, which `cargo xtask tidy` checks (ADR 0086). Other crates import most modules
//! without the name of their layer, as `engine::spec`.
//!
//! | layer | what it does |
//! |---|---|
//! | `handlers` | the commands about connections, users, messages and quotas |
//! | `run` | runs a client's command or its EXEC, and serves blocked commands |
//! | `scripts` | runs scripts and functions, and has their commands |
//! | `runner` | locks, checks, commits and aborts, however commands run |
//! | `acl` | checks permissions, and applies edits of the catalog |
//! | `context` | what a handler receives: the [`Call`], its [`Session`], the [`Host`] and the command table |
//! | `script_cache` | the scripts and functions that the node knows |
//! | `messages` | subscriptions, client-side caching, and the listeners of buckets |
//! | `catalog` | quotas, policies and the other contents of the catalog |
//! | `formats` | the records of blobs, the properties of jobs, the keys of virtual hosts |
//! | `views` | the cluster, its shards and the server's health, as commands see them |
//! | `types` | errors, the attributes of commands, and other plain values |
//!
//! Deliberately not here: the commands on data (`commands`), sockets, disks and other nodes.

#![expect(clippy::unnecessary_wraps, reason = "handlers have one signature, whether or not they can refuse")]

pub mod acl;
mod catalog;
mod context;
#[cfg(test)]
mod few_rows;
mod formats;
pub mod handlers;
pub mod messages;
pub mod run;
pub mod runner;
mod script_cache;
pub mod scripts;
mod types;
mod views;

pub use context::call::{Await, Call, Flow};
pub use context::host::Host;
pub use context::session::Session;
pub use context::spec::Spec;
pub use context::table::table;
pub use context::{
    audit, call, credit, elements, footprint, help, host, hot_keys, modules, placement, receipts, redact, session,
    slices, spec, state, table, touches, transaction,
};
pub use formats::{blob_record, blob_version, job_properties};
pub use run::{exec, waiting};
pub use runner::{abort, across, bucket_events, further_keys, loadable, nested, quotas, record_size, room, staging};
pub use script::THREAD_STACK_BYTES;
pub use script_cache::debugging::{DebugMode, Debugging};
pub use script_cache::{ScriptStats, Scripts, Surroundings};
pub use scripts::debug::{DebugLine, Debugged};
pub use scripts::run::{flags_of, may_use_undeclared_keys};
pub use types::attributes::{Arity, Flags, Group, Keys, Scope};
pub use types::error::{Error, Limit};
pub use types::{bounds, error, level, random, reply_budget, route};
pub use views::{cluster, health, migration, role, shards};
