//! Finds out which members of a cluster are alive, by the SWIM protocol (Das, Gupta and Motivala, DSN 2002).
//!
//! [`Gossip`] takes packets and ticks, and returns packets. The server and the simulation both drive it.
//!
//! | file | contents |
//! |---|---|
//! | `detector.rs` | the state of each member; drives the crate `foca`, which probes members and spreads changes |
//! | `packet.rs` | the format of packets |
//!
//! Deliberately not here: sockets and clocks (`cluster::member::gossip`), and any decision. The list of members is an
//! input, and Raft changes it.

mod detector;
mod packet;

pub use detector::{DEAD_AFTER, Gossip, Liveness, MemberId, TICK};
pub use packet::Malformed;
