//! The member numbers of replicas.
//!
//! ```text
//! era:20 count:24 node:20      bits, the highest first
//! ```

use placement::NodeId;
use replication::MemberId;

/// The low bits of a replica's member number are the number of its node. The others grow with each new replica of the group,
/// so a node that gets a replica again is a new member.
pub const NODE_BITS: u32 = 20;
/// The bits of a member number above these count the rescues of its group.
pub const ERA_SHIFT: u32 = 44;

/// How often the group was rescued or restored before it gave out this member number.
pub fn era_of(member: u64) -> u64 {
    member >> ERA_SHIFT
}

/// The node of a replica.
pub fn node_of(member: MemberId) -> NodeId {
    member.0 & ((1 << NODE_BITS) - 1)
}

/// A member number for a new replica on `node`, which is at least `next`.
pub fn member_on(node: NodeId, next: MemberId) -> MemberId {
    MemberId(((next.0 >> NODE_BITS) + 1) << NODE_BITS | node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_replica_has_a_higher_number_in_the_same_era() {
        let first = member_on(9, MemberId(2 << ERA_SHIFT));
        let second = member_on(4, MemberId(first.0 + 1));
        assert!(first < second);
        assert_eq!([first, second].map(|member| (node_of(member), era_of(member.0))), [(9, 2), (4, 2)]);
    }
}
