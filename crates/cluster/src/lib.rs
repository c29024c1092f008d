//! A node's part in a cluster: everything that it sends to other nodes, and does for them.
//!
//! ```text
//! driver ─► Peers ─► frames; urgent ones have their own connection ─► port of another node ─► its driver
//! client of a follower ─► its connection, forwarded ─► port of the leader ─► served there like any other
//! new or lagging member ◄─ snapshot: a copy of the data directory ◄─ leader
//! ```
//!
//! Each module imports only those below it. `cargo xtask tidy` checks that.
//!
//! | module | contents |
//! |---|---|
//! | `start` | starts the tasks of a member |
//! | `dispatch`, `node_hooks` | serve the connections and requests of other nodes; what the Raft driver asks for |
//! | `admin` | the commands that change the cluster or report on it |
//! | [`verify`] | compares the data of the members |
//! | `membership` | forms a cluster, joins one, and replaces members; compares their clocks |
//! | [`shards`] | further Raft groups, for databases that are detached or spread |
//! | `replicas` | keeps the keys of shard 0 on `shard-copies` voters |
//! | [`mod@blobs`] | replicates and places blob files |
//! | `forwarding` | forwards clients to the leader, and their commands about a node back |
//! | `compat` | what only clusters use that are not upgraded |
//! | [`member`] | the state that all tasks share; snapshots; the catalog; which members are alive |
//!
//! Deliberately not here: elections and commits (`replication`, `node::cluster`), and the transport (`net`).

mod admin;
pub mod blobs;
mod compat;
mod dispatch;
mod forwarding;
pub mod member;
mod membership;
mod node_hooks;
mod replicas;
pub mod shards;
mod start;
pub mod verify;

pub use self::membership::split_brain::{Counterpart, SplitBrainWatch};
pub use self::membership::startup::{Membership, OpenedNode, open};
pub use self::start::{set_hooks, start};
