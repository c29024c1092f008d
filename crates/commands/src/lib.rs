//! The command table and its handlers, one folder per data type.
//!
//! Deliberately not here: sockets, disks, other nodes. A handler receives its arguments, a transaction over its keys, a
//! buffer for the reply, the connection's session, and the node through the [`engine::Host`] trait.

#![expect(clippy::unnecessary_wraps, reason = "handlers have one signature, whether or not they can refuse")]

pub mod blobs;
pub mod documents;
mod drawing;
pub mod filters;
pub mod groups;
pub mod hashes;
mod hll;
pub mod hustdb;
pub mod keys;
pub mod lists;
pub mod queues;
mod repetition;
pub mod search;
pub mod server;
pub mod sets;
pub mod sorted_sets;
pub mod streams;
pub mod strings;
