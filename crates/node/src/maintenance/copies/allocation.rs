//! Has a majority allocate journal space for records that no leader may discard: those of a decided transaction (ADR 0075).
//!
//! Invariant: it fails only if some member lacks the space. A member of an earlier release counts as having it.

use super::message::Request;
use super::poll;
use crate::node::Node;
use crate::node::member::Cluster;
use crate::state::repairs::NoCopy;
use replication::Role;
use std::cmp::Reverse;

/// A follower that is not full has a spare segment. So it is asked only for more than this many reserves, which is half of that.
const UNASKED_RESERVES_MAX: u32 = 8;

impl Node {
    /// Whether later records of `bytes` need [`Node::allocate_on_majority`].
    pub fn may_lack_space(&self, bytes: u32) -> bool {
        let journal = &self.journal;
        journal.is_full() || journal.needs_full_follower() || journal.reserve_bytes() < bytes / UNASKED_RESERVES_MAX
    }

    /// Allocates the space for later records of `bytes`, on this leader and a majority. Returns false if they lack it. Blocks.
    pub fn allocate_on_majority(&self, bytes: u32) -> bool {
        self.journal.allocate_ahead(bytes)
            && self.cluster.as_ref().is_none_or(|cluster| cluster.allocate_on_followers(bytes))
    }

    /// Answers that request. The leader's entries up to `index` take their space first.
    pub(super) fn allocate_after(&self, cluster: &Cluster, index: u64, bytes: u32) -> bool {
        poll(|| self.journal.is_exhausted() || cluster.view().is_none_or(|view| index <= view.last.index));
        self.journal.allocate_ahead(bytes)
    }
}

impl Cluster {
    fn allocate_on_followers(&self, bytes: u32) -> bool {
        let Some(view) = self.view() else { return true };
        let mut voters: Vec<_> = view.members.iter().filter(|status| status.member.role == Role::Voter).collect();
        let (mut needed_count, mut is_lacking) = (voters.len() / 2, false);
        let is_recent = |silent_ns: u64| u128::from(silent_ns) < self.election_timeout().as_nanos();
        voters.retain(|status| status.member.id != self.me && status.silent_ns.is_some_and(is_recent));
        // A member that has just failed would keep the request waiting.
        voters.sort_by_key(|status| (Reverse(status.stored), status.silent_ns));
        for status in voters {
            match self.ask(status.member.id, &Request::Allocate { index: view.last.index, bytes }) {
                Ok(_) => is_lacking = true,
                Err(NoCopy::Unreachable) => {}
                Err(_) if needed_count <= 1 => return true,
                Err(_) => needed_count -= 1,
            }
        }
        !is_lacking
    }
}
