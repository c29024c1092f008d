//! Spreads the leaders of the groups evenly over the nodes. A leader does more work than a follower.

use super::{Action, Decision, Group, Reason};
use crate::layout::Layout;
use crate::ring::NodeId;
use std::collections::{BTreeMap, VecDeque};

/// The next transfer of leadership, if some node leads at least two groups more than another.
///
/// The two nodes may have no group in common. Then the transfer is the last of a chain between them, and further calls
/// return the others.
pub fn plan_leaders(layout: &Layout, groups: &[Group]) -> Option<Decision> {
    let mut counts: BTreeMap<NodeId, usize> =
        layout.states.keys().filter(|node| layout.is_up(**node)).map(|node| (*node, 0)).collect();
    for leader in groups.iter().filter(|group| !group.is_pinned).filter_map(|group| group.leader) {
        counts.entry(leader).and_modify(|count| *count += 1);
    }
    let mut sources: Vec<(NodeId, usize)> = counts.iter().map(|(node, count)| (*node, *count)).collect();
    sources.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    let is_movable = |group: &&Group| !group.is_pinned && group.learners.is_empty();
    sources.into_iter().find_map(|(source, most)| {
        let (mut seen, mut queue) = (vec![source], VecDeque::from([source]));
        while let Some(from) = queue.pop_front() {
            let led = groups.iter().filter(is_movable).filter(|group| group.leader == Some(from));
            let steps = led.flat_map(|group| group.voters.iter().map(|to| (group.id, *to)));
            let mut steps: Vec<_> = steps.filter_map(|(group, to)| Some((*counts.get(&to)?, group, to))).collect();
            steps.sort_unstable();
            for (count, group, to) in steps {
                if count + 2 <= most {
                    let action = Action::TransferLeadership(to);
                    return Some(Decision { group, action, reason: Reason::TooManyLeaders(source) });
                }
                if !seen.contains(&to) {
                    seen.push(to);
                    queue.push_back(to);
                }
            }
        }
        None
    })
}
