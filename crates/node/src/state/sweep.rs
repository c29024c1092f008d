//! The cursor of the scan that finds values to spill when random sampling finds none.
//!
//! Deliberately not here: locks, tables, spilling; see `memory.rs`.
//!
//! A round visits every database of keys, of job bodies and of annotations, in every partition. If a round freed nothing, only newer
//! values can be spilled. So the sweep sleeps until memory has grown, and costs nothing while what cannot spill exceeds the
//! limit. Growth counts from what the round saw in each partition, because a value may have come in behind its cursor.

use base::DB_COUNT;
use values::databases::{annotations_db, bodies_db};

/// How much memory must grow before a sweep that freed nothing starts again.
const GROWTH_BYTES: u64 = 256 << 10;

/// The number of databases that a round visits in each partition.
const STEP_COUNT: u8 = 3 * DB_COUNT as u8;

/// The cursor of the scan for values to spill.
#[derive(Default)]
pub(crate) struct Sweep {
    partition: u16,
    /// Databases of keys come first, then those of bodies and of annotations.
    step: u8,
    cursor: u64,
    round_bytes: u64,
    /// The sum of the lowest memory usage of each partition that this round has visited.
    seen_bytes: u64,
    /// The lowest memory usage of the current partition during its visit.
    partition_bytes: Option<u64>,
    /// The lowest memory usage since a whole round freed nothing. `None` while the sweep is active.
    rested_bytes: Option<u64>,
}

impl Sweep {
    /// The partition to visit.
    pub fn partition(&self) -> u16 {
        self.partition
    }

    /// The database to visit in that partition.
    pub fn db(&self) -> u8 {
        let db = self.step % DB_COUNT as u8;
        [db, bodies_db(db), annotations_db(db)][usize::from(self.step) / DB_COUNT]
    }

    /// The table's cursor.
    pub fn cursor(&self) -> u64 {
        self.cursor
    }

    /// Records the memory usage, also below the limit. After deletions, new values can come in without exceeding the old threshold.
    pub fn track_usage(&mut self, used: u64) {
        self.rested_bytes = self.rested_bytes.map(|rested| rested.min(used));
    }

    /// Records the memory usage of the partition that is being visited.
    pub fn track_partition(&mut self, used: u64) {
        self.partition_bytes = Some(self.partition_bytes.map_or(used, |lowest| lowest.min(used)));
    }

    /// Whether a sweep may find something while `used` bytes are in use.
    pub fn is_awake(&mut self, used: u64) -> bool {
        self.track_usage(used);
        self.rested_bytes.is_none_or(|rested| rested + GROWTH_BYTES <= used)
    }

    /// Continues after a step that freed `freed` bytes and ended at `cursor`; 0 is the end of the table. Returns
    /// whether that has completed a round.
    pub fn advance(&mut self, cursor: u64, freed: u64, partition_count: u16, used: u64) -> bool {
        assert!(self.partition < partition_count, "the number of partitions is fixed");
        self.cursor = cursor;
        self.round_bytes += freed;
        if cursor != 0 {
            return false;
        }
        self.step = (self.step + 1) % STEP_COUNT;
        if self.step == 0 {
            self.partition = (self.partition + 1) % partition_count;
            self.seen_bytes += self.partition_bytes.take().unwrap_or(0);
        }
        let is_complete = (self.partition, self.step) == (0, 0);
        if is_complete {
            self.rested_bytes = (self.round_bytes == 0).then_some(used.min(self.seen_bytes));
            (self.round_bytes, self.seen_bytes) = (0, 0);
        }
        is_complete
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Does one round over two partitions of `seen` bytes together, which frees `freed` bytes on the way.
    fn round(sweep: &mut Sweep, freed: u64, seen: u64, used: u64) {
        sweep.advance(77, freed, 2, used);
        assert_eq!((sweep.partition(), sweep.db(), sweep.cursor()), (0, 0, 77));
        for step in 1..=2 * usize::from(STEP_COUNT) {
            sweep.track_partition(seen / 2);
            sweep.advance(0, 0, 2, used);
            let (partition, step) = (step / usize::from(STEP_COUNT) % 2, (step % usize::from(STEP_COUNT)) as u8);
            let db = match step / DB_COUNT as u8 {
                0 => step,
                1 => bodies_db(step - DB_COUNT as u8),
                _ => annotations_db(step - 2 * DB_COUNT as u8),
            };
            assert_eq!((usize::from(sweep.partition()), sweep.db()), (partition, db));
        }
    }

    #[test]
    fn it_rests_after_a_round_that_won_nothing_until_memory_grows() {
        let mut sweep = Sweep::default();
        round(&mut sweep, 1, 5 << 20, 5 << 20);
        assert!(sweep.is_awake(5 << 20));
        round(&mut sweep, 0, 5 << 20, 5 << 20);
        assert!(!sweep.is_awake(5 << 20));
        assert!(sweep.is_awake((5 << 20) + GROWTH_BYTES));
        assert!(!sweep.is_awake(4 << 20), "what was deleted moves the mark down");
        assert!(sweep.is_awake((4 << 20) + GROWTH_BYTES));
    }

    #[test]
    fn it_stays_awake_for_a_value_that_it_has_not_seen() {
        let mut sweep = Sweep::default();
        round(&mut sweep, 0, 1 << 20, 60 << 20);
        assert!(sweep.is_awake(60 << 20));
    }
}
