//! The journal positions of recently added jobs.
//!
//! A job may be delivered as soon as the record that added it is durable. So a partition remembers the end positions of
//! its last batches with jobs. An older job gets the oldest remembered position, which is later than necessary but
//! nearly always durable too.
//!
//! Invariant: for each `(version, position)` in `ends`, every batch up to that version ends at or before that position.

use super::JobNumber;
use base::Version;
use journal::Position;
use std::collections::VecDeque;

/// Batches remembered: more than usually wait for one sync.
const BATCHES_MAX: usize = 256;

/// The versions and end positions of a partition's last batches with jobs.
#[derive(Debug, Default)]
pub struct Added {
    /// Ascending in both version and position.
    ends: VecDeque<(Version, Position)>,
}

impl Added {
    /// Notes that the batch with this version ends here.
    pub fn note(&mut self, version: Version, end: Position) {
        if self.ends.len() == BATCHES_MAX {
            self.ends.pop_front();
        }
        self.ends.push_back((version, end));
    }

    /// A position at or after the end of the record that added `job`. `None` if the job is newer than the last noted
    /// batch.
    pub fn end_of(&self, job: JobNumber) -> Option<Position> {
        let at = self.ends.partition_point(|(version, _)| *version < job.version());
        self.ends.get(at).map(|(_, end)| *end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use journal::SegmentId;

    #[test]
    fn a_job_is_in_the_journal_where_its_batch_ends_or_later() {
        let at = |offset| Position { segment: SegmentId(1), offset };
        let job = |version: u64| JobNumber(version << 16 | 7);
        let mut added = Added::default();
        assert_eq!(added.end_of(job(1)), None);
        let last = 2 * BATCHES_MAX as u64;
        (1..=last).for_each(|number| added.note(Version(2 * number), at(number as u32)));
        assert_eq!(added.end_of(job(2 * last)), Some(at(last as u32)));
        assert_eq!(added.end_of(job(2 * last - 1)), Some(at(last as u32)));
        assert_eq!(added.end_of(job(2 * last - 2)), Some(at(last as u32 - 1)));
        assert_eq!(added.end_of(job(2 * last + 1)), None);
        assert_eq!(added.end_of(job(1)), Some(at(BATCHES_MAX as u32 + 1)), "the oldest that is known");
    }
}
