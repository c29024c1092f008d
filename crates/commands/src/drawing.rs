//! Draws different elements of a paged collection by their ranks, so that each page is read at most once.

use engine::random::{LISTED_RATIO_MAX, Random};
use std::collections::BTreeSet;

/// `count` different numbers below `total`, or all of them, in ascending order. Each choice is equally likely.
pub(crate) fn different_ranks(total: usize, count: usize, random: &mut Random) -> Vec<usize> {
    if total <= count.saturating_mul(LISTED_RATIO_MAX) {
        // Knuth's algorithm S.
        let mut left_count = count.min(total);
        let is_drawn = |rank: &usize| {
            let is_drawn = random.below(total - rank) < left_count;
            left_count -= usize::from(is_drawn);
            is_drawn
        };
        return (0..total).filter(is_drawn).collect();
    }
    let mut ranks = BTreeSet::new();
    while ranks.len() < count {
        ranks.insert(random.below(total));
    }
    ranks.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranks_ascend_and_each_is_drawn_about_equally_often() {
        let mut random = Random::new(7);
        for count in [0, 2, 6, 10, 11] {
            let mut seen = [0_usize; 10];
            for _ in 0..5_000 {
                let ranks = different_ranks(10, count, &mut random);
                assert!(ranks.len() == count.min(10) && ranks.is_sorted_by(|one, next| one < next), "{ranks:?}");
                for rank in ranks {
                    seen[rank] += 1;
                }
            }
            assert!(seen.iter().all(|seen| seen.abs_diff(500 * count.min(10)) < 150), "{count}: {seen:?}");
        }
    }
}
