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
mod blob_check;
pub(crate) mod catalog;
mod clock;
mod coordinator;
mod copy;
mod discovery;
mod enrollment;
mod fencing;
mod formation;
mod forwarding;
pub(crate) mod gossip;
mod handshake;
mod identity;
mod isolation;
mod join;
mod own_address;
mod peers;
mod pieces;
pub(crate) mod placed;
mod port;
mod promotion;
mod removal;
mod repeats;
mod replacement;
mod replicas;
mod retirement;
mod runtime;
pub mod shards;
mod startup;
mod tasks;
pub(crate) mod upgrade;
pub(crate) mod verify;
mod view;

pub use coordinator::start;
pub use copy::settle_incoming;
pub use forwarding::to_shard::forward_to_shard;
pub(crate) use forwarding::{Answer, Call, SharedConnection};
pub use forwarding::{ForwardResult, ForwardedClient, ForwardedStream, forward};
pub use handshake::Credentials;
pub use placed::direct::{DirectReads, MemberVolume, VolumeApi};
pub use port::PENDING_HANDSHAKES_MAX;
pub(crate) use promotion::promote;
pub(crate) use replacement::restart_if_replaceable;
pub use retirement::Retirement;
pub use runtime::PeerRuntime;
pub use startup::{Membership, OpenedNode, cluster_id, exclusion, open};
pub use view::{Changed, change, has_cluster_mode, has_quorum, invitation, is_joining, view};
