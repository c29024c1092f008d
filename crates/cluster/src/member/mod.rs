//! What every other part of the cluster needs of this member.
//!
//! | file | contents |
//! |---|---|
//! | `coordinator` | the state that all tasks share, and requests to other nodes |
//! | `copy` | sends and receives a snapshot; changes the members |
//! | `copies` | the progress of the snapshots that are being sent |
//! | `repair` | carries requests for good copies of damaged data |
//! | `turn` | when a damaged member may be replaced |
//! | `catalog` | sends changes of users to the leader, and from there to all members |
//! | `features` | asks the other members which features they support |
//! | `view` | the members as this node itself hears from them |
//! | `gossip` | which members are alive, as all of them report it |
//! | `links` | finds broken links to other members, and routes around them |
//! | `forwarded` | serves a client that another node has forwarded |
//! | `shared_connection` | a connection with a channel for each client or replica |

pub(crate) mod catalog;
pub(crate) mod coordinator;
pub(crate) mod copies;
pub(crate) mod copy;
pub(crate) mod features;
pub(crate) mod forwarded;
pub mod gossip;
pub mod links;
pub(crate) mod repair;
pub(crate) mod shared_connection;
pub(crate) mod turn;
pub mod view;
