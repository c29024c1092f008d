//! Decides which nodes store a blob file, and which have a replica of the keys. All functions are pure.
//!
//! | file | contents |
//! |---|---|
//! | `ring.rs` | a weighted consistent-hash ring with virtual nodes and zones |
//! | `layout.rs` | the ring with the state of each node: where an upload goes, and which copies to add or remove |
//! | `planner.rs` | the next change to the members of each Raft group |
//!
//! Deliberately not here: finding out where files are, and moving them (the crate `cluster`).

mod layout;
mod planner;
mod ring;

pub use layout::{Layout, NodeState, Plan, ROOM_BYTES_MIN};
pub use planner::{Action, Cells, Decision, Group, Obstacle, Policy, Reason, plan_cells, plan_leaders, plan_replicas};
pub use ring::{NodeId, Ring, RingNode, WEIGHT_MAX};
