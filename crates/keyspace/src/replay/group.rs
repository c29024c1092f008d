//! Holds back a few small records, so that the cache misses for their keys overlap before they are replayed (ADR 0008).
//!
//! Invariant: the records are replayed in the order in which they were added, and none after an error.

use crate::index::hashed::KeyHash;
use crate::prefetch::{Depth, LookAhead};
use crate::record::batch;
use crate::shard::Keyspace;
use base::{DB_COUNT, Reader};
use journal::{Position, Record};
use values::effect::Effect;
use values::hasher::hash_bytes;

/// A group is replayed when it has so many records.
const RECORDS_MAX: usize = 32;
/// A larger record is replayed at once, because copying it would cost more than its cache misses.
const BODY_BYTES_MAX: usize = 1 << 10;

/// Consecutive records that wait for their replay.
#[derive(Default)]
pub struct RecordGroup {
    /// Each record without its body, and the end of that body in `bodies`.
    records: Vec<(Position, Record<'static>, usize)>,
    bodies: Vec<u8>,
    look_ahead: LookAhead,
}

impl RecordGroup {
    /// Adds the record at `at`. It may pass this record and the earlier ones to `replay`.
    ///
    /// # Errors
    /// As [`RecordGroup::flush`].
    pub fn push<E>(
        &mut self,
        keyspace: &Keyspace,
        at: Position,
        record: &Record<'_>,
        replay: &mut impl FnMut(Position, &Record<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        if BODY_BYTES_MAX < record.body.len() {
            self.flush(keyspace, replay)?;
            return replay(at, record);
        }
        self.bodies.extend_from_slice(record.body);
        self.records.push((at, Record { body: &[], ..*record }, self.bodies.len()));
        if self.records.len() < RECORDS_MAX { Ok(()) } else { self.flush(keyspace, replay) }
    }

    /// Passes all waiting records to `replay`. The group is empty afterwards.
    ///
    /// # Errors
    /// The first error of `replay`. The records after it are discarded.
    pub fn flush<E>(
        &mut self,
        keyspace: &Keyspace,
        replay: &mut impl FnMut(Position, &Record<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        if 1 < self.records.len() {
            self.prefetch(keyspace);
        }
        let replayed = with_bodies(&self.records, &self.bodies).try_for_each(|(at, record)| replay(at, &record));
        self.records.clear();
        self.bodies.clear();
        replayed
    }

    /// Prefetches the first key of each batch, if it is in the same database as the first key of the group.
    fn prefetch(&mut self, keyspace: &Keyspace) {
        let mut first = None;
        for (_, record) in with_bodies(&self.records, &self.bodies) {
            for batch in batch::batches(&record.head, record.body).unwrap_or_default() {
                let Some((db, key)) = first_key(batch.effects) else { continue };
                let is_valid = usize::from(db) < DB_COUNT && batch.partition.0 < keyspace.partition_count();
                if is_valid && first.get_or_insert((batch.partition, db)).1 == db {
                    let hash = KeyHash { hash: hash_bytes(key), slot: keyspace.first_slot(batch.partition) };
                    self.look_ahead.note(keyspace, hash, Depth::Entry);
                }
            }
        }
        if let Some((id, db)) = first {
            let logical = keyspace.lock(id).logical(db);
            self.look_ahead.fetch(keyspace, logical);
        }
    }
}

/// The first key that `effects` change, with its database. Those of a forwarded write begin with a receipt.
fn first_key(effects: &[u8]) -> Option<(u8, &[u8])> {
    let mut reader = Reader::new(effects);
    std::iter::from_fn(|| Effect::decode(&mut reader).ok()).find_map(|(db, effect)| Some((db, effect.key()?)))
}

fn with_bodies<'g>(
    records: &'g [(Position, Record<'static>, usize)],
    bodies: &'g [u8],
) -> impl Iterator<Item = (Position, Record<'g>)> {
    let mut start = 0;
    records.iter().map(move |(at, record, end)| {
        let body = &bodies[std::mem::replace(&mut start, *end)..*end];
        (*at, Record { body, ..*record })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::{PartitionId, TimeMs, Version};
    use journal::{RecordHead, RecordKind, SegmentId};

    /// Records of all sizes. Some name a partition that does not exist, and some have no valid effect.
    fn records() -> Vec<(Position, RecordHead, Vec<u8>)> {
        let record = |number: u32| {
            let value_bytes = if number % 50 == 49 { 2 * BODY_BYTES_MAX } else { number as usize };
            let mut body = if number % 7 == 3 { vec![u8::MAX] } else { Vec::new() };
            let key = number.to_le_bytes();
            values::effect::put_string(&mut body, (number % 2) as u8, &key, None, &vec![b'v'; value_bytes]);
            let (partition, version) = (PartitionId((number % 3) as u16), Version(number.into()));
            let head = RecordHead { kind: RecordKind::Batch, partition, version, time: TimeMs(0), term: 1 };
            (Position { segment: SegmentId(1), offset: 8 * number }, head, body)
        };
        (0..120).map(record).collect()
    }

    #[test]
    fn the_key_after_a_receipt_is_prefetched() {
        let mut effects = Vec::new();
        values::effect::put_receipt(&mut effects, b"receipt");
        assert_eq!(first_key(&effects), None);
        values::effect::put_string(&mut effects, 3, b"key", None, b"value");
        assert_eq!(first_key(&effects), Some((3, &b"key"[..])));
    }

    #[test]
    fn records_are_replayed_unchanged_and_in_order_up_to_the_first_error() {
        let (keyspace, records) = (Keyspace::new(2), records());
        for accepted_count in 0..=records.len() {
            let (mut group, mut seen) = (RecordGroup::default(), Vec::new());
            let mut replay = |at, record: &Record<'_>| {
                seen.push((at, record.head, record.body.to_vec()));
                if seen.len() <= accepted_count { Ok(()) } else { Err(at) }
            };
            let pushed = records.iter().try_for_each(|(at, head, body)| {
                let record = Record { head: *head, frontier: Position::ZERO, body, stored_bytes: 0 };
                group.push(&keyspace, *at, &record, &mut replay)
            });
            let flushed = group.flush(&keyspace, &mut replay);
            assert_eq!(pushed.and(flushed).err(), records.get(accepted_count).map(|(at, ..)| *at));
            assert_eq!(seen, records[..records.len().min(accepted_count + 1)]);
        }
    }
}
