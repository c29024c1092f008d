//! Delivers messages, keyspace events and invalidations to the nodes of their clients, once each, through failovers (ADR 0073).
//!
//! ```text
//! leader: commit ─► outbox ─► a stream for each node ─► packets ─► that node's inbox ─► its subscribers
//!            └─► a copy in the record ─► the next leader sends what a node has missed
//! ```
//!
//! | file | contents |
//! |---|---|
//! | `outbox.rs` | decides which nodes get what a replica commits |
//! | `stream.rs` | sends one node its share, in order, until it has arrived |
//! | `packet.rs` | the formats |
//! | `inbox.rs` | drops duplicates, and notices gaps |
//! | `journaled.rs` | finds the messages of an earlier leader in the log |
//! | `redirect.rs` | invalidations that a client redirects to one of another node |
//! | `sentinel.rs` | announces a new leader to Sentinel clients |
//!
//! This needs the feature `failover`. Without it, `events.rs` relays messages.
//!
//! Invariant: a subscriber gets every message of an acknowledged command, or its connection is closed.

pub(crate) mod inbox;
mod journaled;
pub(super) mod outbox;
pub(super) mod packet;
pub(crate) mod redirect;
pub(super) mod sentinel;
mod stream;
