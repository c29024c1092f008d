//! An ordered set of small items, for the deadlines of keys: a B-tree of sorted arrays.
//!
//! Refreshing a TTL removes a random deadline and appends a new one. In a `BTreeSet`, whose nodes hold 11 items, the removal
//! misses the cache on several levels in a row. Here the tree is small enough to stay in the cache, and the lines of one run
//! are fetched together.
//!
//! Invariants:
//! - Each run's items are at least its bound, and less than the next run's bound.
//! - A run has 1 to `RUN_ITEMS_MAX` items. All but the first and the last have at least `RUN_ITEMS_MIN`.

use base::prefetch::prefetch;
use std::collections::BTreeMap;

const RUN_ITEMS_MAX: usize = 64;
const RUN_ITEMS_MIN: usize = 24;
const CACHE_LINE_BYTES: usize = 64;

const _: () = assert!(2 * RUN_ITEMS_MIN <= RUN_ITEMS_MAX, "both parts of a split run must be long enough");

/// An ordered set.
pub struct SortedRuns<T> {
    /// The runs by their lower bounds.
    runs: BTreeMap<T, Vec<T>>,
    count: usize,
}

impl<T> Default for SortedRuns<T> {
    fn default() -> Self {
        SortedRuns { runs: BTreeMap::new(), count: 0 }
    }
}

impl<T: Copy + Ord> SortedRuns<T> {
    /// The number of items.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether it has no items.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The items, ascending.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.runs.values().flatten()
    }

    /// Returns whether the item is new.
    pub fn insert(&mut self, item: T) -> bool {
        let last = self.runs.last_entry().filter(|last| *last.key() <= item);
        let is_last = last.is_some();
        let run = if let Some(last) = last {
            last.into_mut()
        } else if let Some((_, run)) = self.runs.range_mut(..=item).next_back() {
            prefetch_run(run);
            run
        } else {
            let first = self.runs.pop_first().map(|(_, run)| run);
            self.runs.entry(item).or_insert(first.unwrap_or_default())
        };
        let index = run.iter().rposition(|other| *other < item).map_or(0, |before| before + 1);
        if run.get(index) == Some(&item) {
            return false;
        }
        if run.len() == RUN_ITEMS_MAX {
            // Ascending items leave nearly full runs behind.
            let half = RUN_ITEMS_MAX / 2;
            let upper = split_run(run, if is_last { index.clamp(half, RUN_ITEMS_MAX - 1) } else { half });
            self.runs.insert(upper[0], upper);
            return self.insert(item);
        }
        run.insert(index, item);
        self.count += 1;
        true
    }

    /// Returns whether the item was there.
    pub fn remove(&mut self, item: &T) -> bool {
        let mut runs = self.runs.range_mut(..=item);
        let Some((&bound, run)) = runs.next_back() else { return false };
        prefetch_run(run);
        let Ok(index) = run.binary_search(item) else { return false };
        run.remove(index);
        self.count -= 1;
        if run.len() < RUN_ITEMS_MIN
            && let Some((_, previous)) = runs.next_back()
        {
            let total = previous.len() + run.len();
            if total <= RUN_ITEMS_MAX {
                previous.append(run);
            } else {
                let mut upper = split_run(previous, total / 2);
                upper.append(run);
                self.runs.insert(upper[0], upper);
            }
            self.runs.remove(&bound);
        } else if run.is_empty() {
            self.runs.remove(&bound);
        }
        true
    }
}

/// As `Vec::split_off`, but the new run never has to grow.
fn split_run<T>(run: &mut Vec<T>, index: usize) -> Vec<T> {
    let mut upper = Vec::with_capacity(RUN_ITEMS_MAX);
    upper.extend(run.drain(index..));
    upper
}

fn prefetch_run<T>(run: &[T]) {
    for offset in (0..size_of_val(run)).step_by(CACHE_LINE_BYTES) {
        prefetch(run.as_ptr().cast::<u8>().wrapping_add(offset));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sim::Random;
    use std::collections::BTreeSet;

    fn check(set: &SortedRuns<u64>, model: &BTreeSet<u64>) {
        assert!(set.iter().eq(model));
        assert_eq!(set.len(), model.len());
        assert!(set.runs.iter().all(|(bound, run)| *bound <= run[0] && run.capacity() <= RUN_ITEMS_MAX));
        assert!(set.runs.values().skip(1).rev().skip(1).all(|run| RUN_ITEMS_MIN <= run.len()));
    }

    #[test]
    fn it_equals_a_btree_set_and_keeps_its_runs_filled() {
        const COUNT: u64 = 1000;
        for seed in 0..12 {
            let (mut set, mut model, mut random) = (SortedRuns::default(), BTreeSet::new(), Random(seed));
            for step in 0..COUNT {
                let item = [step, COUNT - 1 - step, random.below(COUNT)][seed as usize % 3];
                assert_eq!(set.insert(item), model.insert(item), "seed {seed}");
                let item = random.below(2 * COUNT);
                assert_eq!(set.remove(&item), model.remove(&item), "seed {seed}");
                check(&set, &model);
            }
            let stride = [1, COUNT - 1, 7, 331][seed as usize % 4];
            for item in (0..COUNT).map(|step| step * stride % COUNT) {
                assert_eq!(set.remove(&item), model.remove(&item), "seed {seed}");
                check(&set, &model);
            }
            assert!(set.runs.is_empty());
        }
    }
}
