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
//! | `lines`     | a thread of its own for frames, so that heartbeats never wait for clients |
//! | `peers`     | sends frames to the other members                                        |
//! | `pieces`    | files of blobs                                                           |
//! | `comparison` | finds out which of them a member lacks                                  |
//! | `port`      | accepts connections of other nodes                                       |
//! | `copy`      | sends a copy of a directory, and installs it at the next start           |
//! | `joining`   | takes in a new member                                                    |
//! | `opening`   | forms a cluster, joins one, or opens a member's directory                |
//! | `handed`    | passes clients to the leader                                             |
//! | `removal`   | finds out who has heard of a removal                                     |
//! | `steward`   | provides what the node needs from the server; makes learners voters      |
//! | `view`      | shows the members; removes one, or has another one lead                  |
//!
//! Deliberately not here: elections and commits (`replication`, `node::cluster`).

pub mod address;
mod comparison;
mod copy;
mod handed;
mod handshake;
mod joining;
mod lines;
mod opening;
mod peers;
mod pieces;
mod port;
pub mod removal;
mod steward;
mod view;

pub(crate) use handed::{ClientProtocol, serve_elsewhere};
pub use handed::{HandOver, Handed, forward};
pub use handshake::Credentials;
pub use lines::Lines;
pub use opening::{Membership, Opened, open};
pub use port::STRANGERS_MAX;
pub use steward::begin;
pub use view::{Changed, change, has_cluster_mode, invitation, view};
