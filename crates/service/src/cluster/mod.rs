//! The server's part of a cluster: the cluster port, and everything that is sent over it.
//!
//! ```text
//! driver ─► Peers ─► frames; urgent ones have their own connection ─► port of another node ─► its driver
//! client of a follower ─► its connection, forwarded ─► port of the leader ─► served there like any other
//! new or lagging member ◄─ snapshot: a copy of the data directory ◄─ leader
//! ```
//!
//! | file | contents |
//! |---|---|
//! | `address` | the address of a member, for nodes and for clients |
//! | `handshake` | admits only nodes that know the cluster's secret |
//! | `identity` | what members say about themselves in the handshake |
//! | `address_book` | learned addresses; which process is connected as each member |
//! | `own_address` | finds this member's address, and has it recorded |
//! | `runtime` | a dedicated thread for frames, so that heartbeats never wait for clients |
//! | `peers` | sends frames to the other members |
//! | `gossip` | finds out which members are alive |
//! | `pieces` | replicates blob files |
//! | `blob_check` | finds the blob files that a member lacks |
//! | `port` | accepts connections from other nodes |
//! | `copy` | sends a snapshot, and installs it at the next start |
//! | `join` | adds a new member |
//! | `startup` | forms a cluster, joins one, or opens a member's directory |
//! | `discovery` | asks any node what it is |
//! | `enrollment` | a node that is not a member looks for its cluster |
//! | `formation` | the nodes in `cluster-peers` agree on a new cluster |
//! | `isolation` | a member without a leader looks for the others |
//! | `replacement` | a rolled-back or damaged member has itself removed |
//! | `retirement` | the data directory of such a member |
//! | `fencing` | stops a clone, or an accidental second cluster |
//! | `repeats` | limits repeated log messages |
//! | `forwarding` | forwards clients to the leader, and their commands about a node back |
//! | `placed` | stores each blob file on some of the members, and rebalances |
//! | `promotion` | asks the leader to transfer leadership to this follower |
//! | `catalog` | sends changes of users to the leader, and from there to all members |
//! | `clock` | compares the clocks of the members |
//! | `removal` | checks which members know of a removal |
//! | `coordinator` | implements the node's hooks, and starts the other tasks |
//! | `replicas` | keeps the keys on `shard-copies` voters |
//! | `shards` | further Raft groups, for databases that are detached or spread |
//! | `tasks` | waits for a set of tasks |
//! | `upgrade` | enables the features of a new release once all members have them |
//! | `verify` | compares the data of the members |
//! | `view` | lists the members; removes one, or transfers leadership |
//!
//! Deliberately not here: elections and commits (`replication`, `node::cluster`).

pub mod address;
mod address_book;
mod admin;
mod blob_check;
mod blob_report;
pub(crate) mod catalog;
pub(crate) mod changes;
mod clock;
mod coordinator;
mod copy;
mod discovery;
mod dispatch;
mod drain;
mod enrollment;
pub(crate) mod fencing;
mod formation;
pub(crate) mod forwarding;
pub(crate) mod gossip;
pub(crate) mod handshake;
mod identity;
mod isolation;
mod join;
mod node_hooks;
mod own_address;
mod peers;
mod pieces;
pub(crate) mod placed;
pub mod port;
pub(crate) mod promotion;
pub(crate) mod removal;
mod repeats;
mod replacement;
mod replicas;
pub mod retirement;
mod rpc;
mod runtime;
pub mod shards;
pub mod start;
pub mod startup;
mod tasks;
pub(crate) mod upgrade;
pub(crate) mod verify;
pub(crate) mod view;
