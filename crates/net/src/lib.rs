//! Connections: TLS, the streams that protocols read and write, and the transport between the nodes of a cluster.
//!
//! | module | contents |
//! |---|---|
//! | [`stream`] | a plain, TLS, Unix or forwarded connection |
//! | [`freeze`] | notices that this process was frozen, and which clients have left meanwhile |
//! | [`tls`], [`pem_file`], [`certificate`] | certificates and keys |
//! | [`address`], [`address_book`] | the address of a member; those that this node has learned |
//! | [`port`] | accepts connections from other nodes |
//! | [`handshake`], [`identity`] | admits only nodes that know the cluster's secret; what members say about themselves |
//! | [`peers`], [`runtime`] | sends Raft frames, on a thread that never waits for clients |
//! | [`routes`], [`relay`] | reaches a member through a third one while the direct link is broken |
//! | [`rpc`] | requests between two nodes, many at once on one connection |
//! | [`link`], [`forwarded`], [`multiplex`] | the frames of a forwarded client; the leader's end; many links on one connection |
//! | `faults` | where tests interfere with a cluster; not in a release |
//! | [`future`], [`tasks`], [`repeats`], `tags` | helpers for tasks, log messages and message numbers |
//!
//! Deliberately not here: what a connection or a request is for. `cluster::dispatch` decides that.

pub mod address;
pub mod address_book;
pub mod certificate;
#[cfg(debug_assertions)]
pub mod faults;
pub mod forwarded;
pub mod freeze;
pub mod future;
pub mod handshake;
pub mod identity;
pub mod link;
pub mod multiplex;
pub mod peers;
pub mod pem_file;
pub mod port;
pub mod relay;
pub mod repeats;
pub mod routes;
pub mod rpc;
pub mod runtime;
pub mod stream;
mod tags;
pub mod tasks;
pub mod tls;

#[cfg(test)]
commands::install_table_at_start!();
