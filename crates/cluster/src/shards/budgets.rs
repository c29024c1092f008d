//! Divides the memory limits of a node among its replicas.
//!
//! During a split, the parent and the child both have the moving keys. The copies take memory, so they can make values spill. But they
//! are not more data, so no key is evicted and no write is refused for them.

use keyspace::Share;
use node::{MemoryLimit, MemoryPolicy, Node};
use std::time::Duration;

/// A parent's replica has this long to delete the keys of an activated child. After a rescue, two shares can overlap for good.
const OVERLAP_TIME_MAX: Duration = Duration::from_mins(1);

/// The part of `limit` for each of these replicas.
pub(super) fn divide(limit: MemoryLimit, replicas: &[&Node]) -> Vec<MemoryLimit> {
    let measure = |figure: fn(&Node) -> u64| replicas.iter().map(|node| figure(node)).collect::<Vec<_>>();
    // This comes first, so that no size is older than its share.
    let has_copies =
        find_copies(&replicas.iter().map(|node| (node.measured_share(), node.share_age())).collect::<Vec<_>>());
    let used = measure(|node| node.memory_used_bytes().0);
    let unspillable = measure(Node::unspillable_bytes);
    let shares = match limit.policy {
        MemoryPolicy::Spill => budgets_above(limit.bytes_max, &used, &unspillable),
        _ => data_budgets(limit, replicas, &has_copies),
    };
    let resident = budgets_above(limit.resident_bytes_max, &used, &unspillable);
    let refusal = fixed_budgets(limit.refusal_bytes, &used);
    let part = |index: usize| MemoryLimit {
        bytes_max: shares[index],
        resident_bytes_max: resident[index],
        refusal_bytes: refusal[index],
        ..limit
    };
    (0..replicas.len()).map(part).collect()
}

/// For each share and its age, whether its keys may be copies of another one's.
fn find_copies(shares: &[(Share, Duration)]) -> Vec<bool> {
    let has_copies = |(index, &(share, age)): (usize, &(Share, Duration))| {
        let mut others = shares[..index].iter().chain(&shares[index + 1..]);
        (share == Share::NONE || age < OVERLAP_TIME_MAX) && others.any(|(other, _)| share.may_be_copied_from(*other))
    };
    shares.iter().enumerate().map(has_copies).collect()
}

/// Divides the limit of a policy that evicts or refuses. A replica with copies gets none.
fn data_budgets(limit: MemoryLimit, replicas: &[&Node], has_copies: &[bool]) -> Vec<u64> {
    let counted = || replicas.iter().zip(has_copies).filter(|(_, has_copies)| !**has_copies);
    let measure = |figure: fn(&Node) -> u64| counted().map(|(node, _)| figure(node)).collect::<Vec<_>>();
    let mut shares = match limit.policy {
        MemoryPolicy::NoEviction => fixed_budgets(limit.bytes_max, &measure(Node::data_bytes)),
        _ => budgets_above(limit.bytes_max, &measure(Node::data_bytes), &measure(Node::unevictable_bytes)),
    }
    .into_iter();
    has_copies.iter().map(|has_copies| if *has_copies { 0 } else { shares.next().unwrap_or(0) }).collect()
}

/// Divides `limit` among replicas that use `used` bytes. Each may use what the others leave, and an equal part in any case. If
/// they use too much, the largest ones shrink.
fn budgets(limit: u64, used: &[u64]) -> Vec<u64> {
    let mut ascending = used.to_vec();
    ascending.sort_unstable();
    let (mut left, mut count) = (limit, used.len() as u64);
    for bytes in ascending {
        if left / count < bytes {
            break;
        }
        (left, count) = (left - bytes, count - 1);
    }
    let budget = |bytes: &u64| left.checked_div(count).unwrap_or_else(|| (bytes + left).max(limit / used.len() as u64));
    used.iter().map(|bytes| if limit == 0 { 0 } else { budget(bytes).max(1) }).collect()
}

/// As [`budgets`], for replicas that cannot shrink below their `floors`. The others make room for that excess. A replica that is
/// stuck keeps its budget, so that it goes on trying.
fn budgets_above(limit: u64, used: &[u64], floors: &[u64]) -> Vec<u64> {
    let mut shares = budgets(limit, used);
    let (stuck, others): (Vec<usize>, Vec<usize>) = (0..used.len()).partition(|index| shares[*index] < floors[*index]);
    if limit != 0 && !stuck.is_empty() {
        let left = limit.saturating_sub(stuck.iter().map(|index| floors[*index]).sum()).max(1);
        let used_by_others: Vec<u64> = others.iter().map(|index| used[*index]).collect();
        for (index, share) in others.into_iter().zip(budgets(left, &used_by_others)) {
            shares[index] = share;
        }
    }
    shares
}

/// As [`budgets`], for replicas that cannot shrink. Each may use only what the others leave.
fn fixed_budgets(limit: u64, used: &[u64]) -> Vec<u64> {
    let total: u64 = used.iter().sum();
    used.iter().map(|bytes| if limit == 0 { 0 } else { limit.saturating_sub(total - bytes).max(1) }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_share_the_free_memory_and_the_largest_ones_give_way() {
        assert_eq!(budgets(0, &[5, 7]), [0, 0]);
        assert_eq!(budgets(90, &[0, 10, 60]), [30, 30, 80]);
        assert_eq!(budgets(90, &[10, 50, 70]), [40, 40, 40]);
        assert_eq!(budgets(90, &[200]), [90]);
        assert!(budgets(90, &[]).is_empty());
    }

    #[test]
    fn a_child_has_copies_until_its_parent_has_given_up_the_keys() {
        let parent = Share::of_database(base::DbId(1), true);
        let (main, child) = (Share::WHOLE.without(parent), parent.upper_half());
        let found = |shares: &[Share], age| find_copies(&shares.iter().map(|share| (*share, age)).collect::<Vec<_>>());
        assert_eq!(found(&[Share::WHOLE, parent], Duration::ZERO), [false, true]);
        assert_eq!(found(&[main, parent, Share::NONE], OVERLAP_TIME_MAX), [false, false, true]);
        assert_eq!(found(&[main, parent, child], Duration::ZERO), [false, false, true]);
        assert_eq!(found(&[main, parent.without(child), child], Duration::ZERO), [false; 3]);
        assert_eq!(found(&[main, parent, parent], OVERLAP_TIME_MAX), [false; 3], "after a rescue");
    }

    #[test]
    fn the_others_make_room_for_a_replica_that_cannot_shrink() {
        assert_eq!(budgets_above(90, &[50, 50, 50], &[0, 30, 0]), [30, 30, 30]);
        assert_eq!(budgets_above(90, &[50, 50, 50], &[0, 50, 0]), [20, 30, 20]);
        assert_eq!(budgets_above(90, &[50, 100], &[0, 100]), [1, 45]);
        assert_eq!(budgets_above(90, &[100], &[100]), [90]);
        assert_eq!(budgets_above(0, &[50, 100], &[0, 100]), [0, 0]);
    }
}
