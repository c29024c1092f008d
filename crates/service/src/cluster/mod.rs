//! The server's part of a cluster: the port between nodes, and everything that is sent over it.
//!
//! ```text
//! driver ─► Peers ─► frames; urgent ones have their own connection ─► port of another node ─► its driver
//! client of a follower ─► its connection, forwarded ─► port of the leader ─► served there like any other
//! new or lagging member ◄─ copy of the directory ◄─ leader
//! ```
//!
//! | file        | what it does                                                             |
//! |-------------|--------------------------------------------------------------------------|
//! | `address`   | the address of a member, for nodes and for clients                       |
//! | `handshake` | admits only nodes that know the cluster's secret                         |
//! | `runtime`     | a thread of its own for frames, so that heartbeats never wait for clients |
//! | `peers`     | sends frames to the other members                                        |
//! | `pieces`    | files of blobs                                                           |
//! | `blob_check` | finds out which of them a member lacks                                  |
//! | `port`      | accepts connections of other nodes                                       |
//! | `copy`      | sends a copy of a directory, and installs it at the next start           |
//! | `join`   | takes in a new member                                                    |
//! | `startup`   | forms a cluster, joins one, or opens a member's directory                |
//! | `forwarding`    | passes clients to the leader                                             |
//! | `removal`   | finds out who has heard of a removal                                     |
//! | `coordinator`   | provides what the node needs from the server; makes learners voters      |
//! | `view`      | shows the members; removes one, or has another one lead                  |
//!
//! Deliberately not here: elections and commits (`replication`, `node::cluster`).

pub mod address;
mod blob_check;
mod coordinator;
mod copy;
mod forwarding;
mod handshake;
mod join;
mod peers;
mod pieces;
mod port;
pub mod removal;
mod runtime;
mod startup;
mod view;

pub use coordinator::start;
pub(crate) use forwarding::{ClientProtocol, forward_to_leader};
pub use forwarding::{ForwardResult, ForwardedClient, forward};
pub use handshake::Credentials;
pub use port::PENDING_HANDSHAKES_MAX;
pub use runtime::PeerRuntime;
pub use startup::{Membership, OpenedNode, open};
pub use view::{Changed, change, has_cluster_mode, invitation, view};
