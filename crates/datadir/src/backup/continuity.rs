//! Keeps the backups of a volume snapshot out of a recovery from the segments of its original. Both have the same node ID, and
//! segments with the same numbers. `log/lineage.rs` does the same for log archives.
//!
//! Invariant: only intact files prove a difference. The restore itself reports the damage that matters to it.

use super::checksum::Extent;
use super::error::Error;
use super::inventory::{Plan, Source};
use env::RealDisk;
use journal::{HEADER_BYTES, Offline, Position, SegmentId};
use std::sync::Arc;

/// Whether the journals of two sources differ in the last segment that has records in both.
fn differ(one: &Source, other: &Source) -> bool {
    let common = one.segments.iter().rev().find_map(|(number, segment)| {
        let mut copies = [(one, segment.checksum?), (other, other.segments.get(number)?.checksum?)];
        copies.sort_by_key(|(_, checksum)| checksum.bytes);
        (u64::from(HEADER_BYTES) < copies[0].1.bytes).then_some((*number, copies))
    });
    let Some((number, [(_, short), (source, long)])) = common else { return false };
    if short.bytes == long.bytes {
        return short != long;
    }
    let path = source.segment_path(number);
    matches!(short.verify(&path, Extent::Prefix, None), Err(Error::Damaged(_)))
        && long.verify(&path, Extent::Prefix, None).is_ok()
}

/// Whether `archive` was still written when `backup` was taken, but with other writes.
pub(super) fn is_foreign(backup: &Source, archive: &Source) -> bool {
    backup.taken <= archive.until && (differ(backup, archive) || has_unarchived_write(backup, archive))
}

/// Whether `archive` has gone on for a while without a write that `backup` has.
fn has_unarchived_write(backup: &Source, archive: &Source) -> bool {
    let Some(((number, bytes), until)) = archive.end().zip(archive.until) else { return false };
    if archive.until <= backup.taken || backup.end() <= archive.end() {
        return false;
    }
    let Ok(disk) = RealDisk::open(&backup.dir) else { return false };
    let start = Position { segment: SegmentId(number), offset: bytes as u32 };
    let mut is_found = false;
    let read = Offline::new(Arc::new(disk)).records(Some(start), |record| {
        is_found |= record.head.kind.has_effects() && record.head.time.0.div_euclid(1000) <= until;
    });
    read.is_ok() && is_found
}

impl<'c> Plan<'c> {
    /// Leaves out later sources until those that a recovery of `second` reads have one history.
    pub(super) fn of_one_history(mut self, second: i64) -> Option<Plan<'c>> {
        while let Some(stranger) = self.stranger(second) {
            self.later.retain(|source| source.dir != stranger.dir);
            self = Plan::new(self.base, self.later)?;
        }
        Some(self)
    }

    /// A source that differs from the base or from a better source. The best one has `second`, and is the archive or else the
    /// oldest backup.
    fn stranger(&self, second: i64) -> Option<&'c Source> {
        let rank = |source: &&Source| (source.until < Some(second), source.taken);
        let (first, _) = self.base.end()?;
        let copied = (first..=self.last_segment).filter_map(|number| Some(self.source_of(number)?.0));
        let mut used: Vec<&'c Source> = copied.chain(self.later.iter().copied().min_by_key(rank)).collect();
        used.sort_by_key(rank);
        used.dedup_by_key(|source| source.taken);
        let is_stranger = |(index, source): &(usize, &Source)| {
            let conflicts = |better: &&Source| match better.taken {
                Some(_) => differ(source, better),
                None => differ(source, better) || has_unarchived_write(source, better),
            };
            differ(self.base, source) || used[..*index].iter().any(conflicts)
        };
        used.iter().copied().enumerate().find(is_stranger).map(|(_, source)| source)
    }
}
