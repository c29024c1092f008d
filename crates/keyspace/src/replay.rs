//! Replays journal records. This is the only path from a record to live state, both in recovery and on a follower.
//!
//! ```text
//! journal ► replay_record ► batch.rs: its batches ► replay/effects.rs ► Partition::apply
//! ```
//!
//! Every effect goes through `Partition::apply`, as it did when its command ran. This module decides which batches and
//! effects to skip: a checkpoint is written while commands run, so it may already include some of them.
//!
//! # What [`replay_record`] guarantees
//! - *Atomicity.* Readers see all of a record or none of it: all its partitions are locked before the first one
//!   changes.
//! - *Validation first.* A body that does not parse, an unknown partition or a version that [`Order`] rules out is an
//!   error that leaves the state unchanged.
//! - *Idempotence*, with [`Order::Replicated`]: a partition ignores batches up to its own version. So recovery may
//!   start at any record before the end of the checkpoints, and a follower may receive a record twice.
//! - *Versions may skip ahead*, with [`Order::Replicated`]. A batch without effects only raises the version: a new
//!   leader raises all partitions by replaying one `MultiBatch` of such batches ([`crate::record::batch::encode_several`]).
//!   With [`Order::Complete`], such a batch may skip ahead only as a restart does.
//! - *Replies wait for the journal.* The record's end becomes `Partition::revealed`, so the reply to a later read waits
//!   at the gate for this record.
//! - *Determinism.* The same records in the same order give the same state on every node: nothing here reads a clock,
//!   draws a random number or removes a key because it has expired since.
//!
//! # Deliberately not here
//! - Notifying subscribers, blocked commands or watching clients. When a node begins to lead, all absent keys that
//!   its clients watch count as changed.
//! - Loading the cold keys of many records together ([`preload`]).
//! - Deciding whether a record is committed and may be replayed. The caller does that.
//! - Before a follower becomes leader and runs commands, it calls [`Keyspace::follow_annotations`] if one of its
//!   partitions [has annotations](Partition::has_annotations), as [`finish_restart`] does.

mod effects;
pub mod group;
pub mod preload;
mod upcoming;

use self::effects::BatchReplay;
use crate::database::Stamp;
use crate::index::access::{AccessClock, FREQUENCY_INITIAL};
use crate::partition::{Garbage, Partition};
use crate::record::batch::{self, Batch, Image};
use crate::record::fetch::Fetch;
use crate::record::names::BlobFileChanges;
use crate::shard::Keyspace;
use base::{PartitionId, Reader, Truncated, Version};
use journal::{Journal, Position, ReadMode, Record, RecordHead, RecordKind, Reserve};
use parking_lot::MutexGuard;
use smallvec::SmallVec;
use std::sync::atomic::Ordering::Relaxed;
use values::databases::{CATALOG_PARTITION, PHYSICAL_DB_COUNT, TRANSFERS_DB};
use values::effect::{Effect, TransferId};
use values::error::ReadError;
use values::location::Location;
use values::pages::is_page_record;

/// The versions that a single node skips after an unclean stop. It exceeds the number of batches that one partition can lose:
/// the journal syncs after each segment, and three segments of the largest size have fewer records.
pub const RESTART_GAP: u64 = 1 << 24;

/// Soon after a restore, a node skips fewer versions, but a multiple of this number.
pub const RESTART_GAP_STEP: u64 = 1 << 8;

const _: () = assert!(3 * (journal::SEGMENT_BYTES_MAX / journal::HEAD_BYTES) as u64 <= RESTART_GAP);

/// Which versions the batches of replayed records may have.
#[derive(Clone, Copy, Debug)]
pub enum Order<'v> {
    /// The journal of a standalone node. Batches up to the version in `checkpointed` are skipped. After that, versions
    /// must be consecutive, except that a batch without effects may add a multiple of [`RESTART_GAP_STEP`], as after
    /// a crash or a promotion. Anything else is an error, so a missing batch is noticed before such a gap, too.
    Complete {
        /// For each partition, its version at the start of its checkpoint.
        checkpointed: &'v [Version],
    },
    /// As `Complete`, after a repair discarded records: versions may skip ahead.
    Salvaged {
        /// For each partition, its version at the start of its checkpoint.
        checkpointed: &'v [Version],
    },
    /// The journal of a cluster member: versions may skip ahead, and batches may repeat.
    Replicated,
}

impl Order<'_> {
    /// Whether to apply the batch. Returns `false` if `partition` already includes it.
    fn admits(self, partition: &Partition, batch: &Batch<'_>) -> Result<bool, ReplayError> {
        let (checkpointed, may_skip) = match self {
            Order::Complete { checkpointed } => (checkpointed[batch.partition.index()], false),
            Order::Salvaged { checkpointed } => (checkpointed[batch.partition.index()], true),
            Order::Replicated => (partition.version(), true),
        };
        if batch.version <= checkpointed {
            return Ok(false);
        }
        let expected = partition.version().next();
        let gap = batch.version.0.saturating_sub(partition.version().0);
        let is_raise = batch.effects.is_empty() && gap.is_multiple_of(RESTART_GAP_STEP);
        if batch.version < expected || (expected < batch.version && !may_skip && !is_raise) {
            return Err(ReplayError::OutOfOrder { partition: batch.partition, version: batch.version, expected });
        }
        Ok(true)
    }
}

/// Why a record could not be replayed.
#[derive(Debug)]
pub enum ReplayError {
    /// The body does not match the record's kind, or names a partition that does not exist. Nothing was changed.
    Record,
    /// The version of a batch does not follow the partition's. Nothing was changed.
    OutOfOrder {
        /// The partition.
        partition: PartitionId,
        /// The batch's version.
        version: Version,
        /// The version that should come next.
        expected: Version,
    },
    /// The bytes are not effects.
    Effects,
    /// A value that the batch changes in place could not be read.
    Fetch(ReadError),
    /// A key file could not be read. Nothing was changed.
    Keys(ReadError),
}

impl From<Truncated> for ReplayError {
    fn from(_: Truncated) -> Self {
        ReplayError::Effects
    }
}

impl std::fmt::Display for ReplayError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ReplayError::Record => f.write_str("a record's checksums hold, but its body is not what its kind says"),
            ReplayError::OutOfOrder { partition, version, expected } => write!(
                f,
                "partition {} has a batch of version {} where {} should follow",
                partition.0, version.0, expected.0
            ),
            ReplayError::Effects => f.write_str("a record's checksums hold, but its body is not made of effects"),
            ReplayError::Fetch(error) | ReplayError::Keys(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for ReplayError {}

/// Replays one record, which starts at `at` in this node's journal. Readers see all its changes or none.
///
/// `fetch` reads a value that is only in the journal and that an effect changes in place. Values that are no longer
/// needed go to `garbage`: freeing a large one takes time, so do it after the call, when nothing is locked.
///
/// # Cost
/// The record's partitions stay locked while its effects are applied, including one `pread` for each fetched value.
/// Flushing a database reads the version of each of its keys.
///
/// # Errors
/// See [`ReplayError`]. After `Effects` and `Fetch` the record is partly applied: stop serving this state.
pub fn replay_record(
    keyspace: &Keyspace,
    at: Position,
    record: &Record<'_>,
    order: Order<'_>,
    fetch: &mut Fetch<'_>,
    garbage: &mut Vec<Garbage>,
) -> Result<(), ReplayError> {
    if is_page(record) {
        // The effects before it have made the same changes in memory.
        return Ok(());
    }
    if record.head.kind == RecordKind::Image {
        return replay_images(keyspace, at, record);
    }
    let batches = batch::batches(&record.head, record.body).map_err(|_| ReplayError::Record)?;
    let mut locked = lock_all(keyspace, &batches)?;
    replay_locked(keyspace, &mut locked, &batches, (at, record), order, fetch, garbage)
}

/// Journals and replays a `MultiBatch` from another shard, keeping its versions. Returns false, and changes nothing, if
/// a partition is closed or has already reached the version of its batch.
///
/// # Errors
/// As [`replay_record`].
///
/// # Panics
/// If the journal has stopped.
pub fn import_batches(
    keyspace: &Keyspace,
    journal: &Journal,
    (time, body): (base::TimeMs, &[u8]),
    fetch: &mut Fetch<'_>,
    garbage: &mut Vec<Garbage>,
) -> Result<bool, ReplayError> {
    let (kind, term) = (RecordKind::MultiBatch, journal.term());
    let head = RecordHead { kind, partition: PartitionId(0), version: Version(0), time, term };
    let batches = batch::batches(&head, body).map_err(|_| ReplayError::Record)?;
    let first = batches.first().ok_or(ReplayError::Record)?;
    let mut locked = lock_all(keyspace, &batches)?;
    let is_refused = |(partition, batch): (&MutexGuard<'_, Partition>, &Batch<'_>)| {
        partition.is_closed || batch.version <= partition.version()
    };
    if locked.iter().zip(&batches).any(is_refused) || journal.term() != term {
        return Ok(false);
    }
    let (kind, body) = if batches.len() == 1 { (RecordKind::Batch, first.effects) } else { (kind, body) };
    let head = RecordHead { kind, partition: first.partition, version: first.version, ..head };
    let appended = journal.append(&head, body, Reserve::Applied).expect("the journal of an open partition runs");
    let (at, record) = (appended.start, appended.record(head, body));
    replay_locked(keyspace, &mut locked, &batches, (at, &record), Order::Replicated, fetch, garbage).map(|()| true)
}

/// Why [`import_record`] has not applied a record.
#[derive(Debug)]
pub enum ImportError {
    /// A partition has reached the version of its batch. Nothing was changed.
    Known,
    /// The journal has no room, or has stopped. Nothing was changed.
    Journal(journal::Error),
    /// The record is invalid, or its keys cannot be read. Nothing was changed.
    Refused(ReplayError),
    /// The record is in the journal, but only partly applied: stop serving this state.
    Torn(Position, ReplayError),
}

/// Journals and replays a record of a standby's primary, keeping its versions and its time. Returns where it ends.
///
/// # Errors
/// See [`ImportError`].
pub fn import_record(
    keyspace: &Keyspace,
    journal: &Journal,
    (head, body): (RecordHead, &[u8]),
    fetch: &mut Fetch<'_>,
    garbage: &mut Vec<Garbage>,
) -> Result<Position, ImportError> {
    let head = RecordHead { term: journal.term(), ..head };
    let batches = batch::batches(&head, body).map_err(|_| ImportError::Refused(ReplayError::Record))?;
    let mut locked = lock_all(keyspace, &batches).map_err(ImportError::Refused)?;
    let mut kept_bytes = 0;
    for (partition, batch) in locked.iter_mut().zip(&batches) {
        if batch.version <= partition.version() {
            return Err(ImportError::Known);
        }
        load_keys(partition, batch, &mut kept_bytes).map_err(ImportError::Refused)?;
    }
    let appended = journal.append(&head, body, Reserve::Use).map_err(ImportError::Journal)?;
    let (at, end, record) = (appended.start, appended.end, appended.record(head, body));
    let replayed = replay_locked(keyspace, &mut locked, &batches, (at, &record), Order::Replicated, fetch, garbage);
    replayed.map(|()| end).map_err(|error| ImportError::Torn(at, error))
}

fn replay_locked(
    keyspace: &Keyspace,
    locked: &mut [MutexGuard<'_, Partition>],
    batches: &[Batch<'_>],
    (at, record): (Position, &Record<'_>),
    order: Order<'_>,
    fetch: &mut Fetch<'_>,
    garbage: &mut Vec<Garbage>,
) -> Result<(), ReplayError> {
    let mut admitted: SmallVec<bool, 1> = SmallVec::new();
    for (partition, batch) in locked.iter().zip(batches) {
        admitted.push(order.admits(partition, batch)?);
    }
    if 1 < batches.len() {
        locked.iter().zip(batches).for_each(|(partition, batch)| prefetch_keys(partition, batch));
    }
    let mut kept_bytes = 0;
    for ((partition, batch), _) in locked.iter_mut().zip(batches).zip(&admitted).filter(|(_, admitted)| **admitted) {
        load_keys(partition, batch, &mut kept_bytes)?;
    }
    let clock = AccessClock { seconds: (record.head.time.0 / 1000) as u64, frequency: None, random: 0 };
    let access =
        if keyspace.counts_uses.load(Relaxed) { clock.with_frequency(FREQUENCY_INITIAL) } else { clock.fresh() };
    let end = Position { offset: at.offset + record.stored_bytes, ..at };
    let mut waiting = Vec::new();
    for (index, (partition, batch)) in locked.iter_mut().zip(batches).enumerate().filter(|(index, _)| admitted[*index])
    {
        let stamp = Stamp { version: batch.version, time: record.head.time, location: Location(at.pack()), access };
        let mut replay = BatchReplay::new(batch.effects, stamp, record.body.len());
        if let Some(id) = replay.run(partition, fetch)? {
            waiting.push((index, replay, id));
        }
    }
    // A batch that needs a transfer continues once another batch has stored it.
    while !waiting.is_empty() {
        let source_of = |id: TransferId<'_>| {
            locked
                .iter()
                .position(|partition| partition.id() == id.partition && partition.find(TRANSFERS_DB, id.name).is_some())
        };
        let ready = waiting.iter().enumerate().find_map(|(turn, (.., id))| Some((turn, source_of(*id)?)));
        let (index, mut replay, id) = waiting.remove(ready.map_or(0, |(turn, _)| turn));
        if let Some((_, source)) = ready {
            locked[source].fetch_spilled(TRANSFERS_DB, id.name, fetch)?;
            locked[index].incoming = locked[source].transfer_content(id.name);
            locked[source].release_transfer(id.name);
        } else if !matches!(order, Order::Salvaged { .. }) {
            return Err(ReplayError::Effects);
        }
        if let Some(id) = replay.run(&mut locked[index], fetch)? {
            waiting.push((index, replay, id));
        }
    }
    for ((partition, batch), is_admitted) in locked.iter_mut().zip(batches).zip(admitted) {
        if !is_admitted {
            // A checkpoint includes this batch's changes to keys, but not its changes to blob files.
            keyspace.note_blob_file_changes(end, blob_file_changes_of(batch.effects)?);
            continue;
        }
        if batch.partition == CATALOG_PARTITION {
            keyspace.restore_share(partition);
        }
        partition.revealed = partition.revealed.max(end);
        partition.index_batch(record.head.time);
        partition.note_jobs();
        keyspace.note_blob_file_changes(end, partition.blobs.take_file_changes());
        if partition.has_garbage() {
            garbage.append(&mut partition.take_garbage());
        }
    }
    Ok(())
}

/// Lets the cache misses for the first keys of several batches overlap.
fn prefetch_keys(partition: &Partition, batch: &Batch<'_>) {
    const KEYS_MAX: usize = 4;
    let mut reader = Reader::new(batch.effects);
    let effects = std::iter::from_fn(|| Effect::decode(&mut reader).ok()).take(KEYS_MAX);
    effects.for_each(|(db, effect)| effect.key().into_iter().for_each(|key| partition.prefetch_bucket(db, key)));
}

/// Loads the cold keys that a batch needs. If that fails, nothing has changed yet.
fn load_keys(partition: &mut Partition, batch: &Batch<'_>, kept_bytes: &mut usize) -> Result<(), ReplayError> {
    if !partition.may_have_cold_keys {
        return Ok(());
    }
    let mut reader = Reader::new(batch.effects);
    while !reader.is_empty() {
        let loaded = match Effect::decode(&mut reader)? {
            (db, Effect::FlushDb) => partition.load_flushed(db, batch.version),
            (_, Effect::TransferOut { source_db, source, .. }) => {
                partition.load(source_db, source, ReadMode::Wait).map(drop).map_err(Into::into)
            }
            (db, effect) => effect.key().map_or(Ok(()), |key| {
                if partition.load(db, key, ReadMode::Wait)? {
                    partition.spill_loaded(db, key, kept_bytes);
                }
                Ok(())
            }),
        };
        loaded.map_err(ReplayError::Keys)?;
        partition.settle_loads();
    }
    Ok(())
}

/// Whether a record holds a page of a collection.
pub fn is_page(record: &Record<'_>) -> bool {
    record.head.kind == RecordKind::Image && is_page_record(record.body)
}

/// The blob file changes in a batch, if there are any.
fn blob_file_changes_of(effects: &[u8]) -> Result<Option<BlobFileChanges>, Truncated> {
    let (mut reader, mut blob_file_changes) = (Reader::new(effects), BlobFileChanges::default());
    while !reader.is_empty() {
        if let (_, Effect::BlobFiles { kept, dropped }) = Effect::decode(&mut reader)? {
            blob_file_changes.kept.extend(kept.file_ids());
            blob_file_changes.dropped.extend(dropped.file_ids());
        }
    }
    Ok((blob_file_changes != BlobFileChanges::default()).then_some(blob_file_changes))
}

/// Completes recovery, after the last record and before the first command. Values that a checkpoint held only in part
/// are complete by now. Replies to later reads wait for `tail`, the end of the journal.
///
/// After a repair (`is_salvaged`), a checkpoint may contain versions of discarded batches. Later batches must not reuse
/// them, so each partition's version is raised to the highest one found.
pub fn finish_restart(keyspace: &Keyspace, tail: Position, is_salvaged: bool) {
    for id in keyspace.ids() {
        let mut partition = keyspace.lock(id);
        if partition.has_annotations() {
            keyspace.follow_annotations();
        }
        if id == CATALOG_PARTITION {
            keyspace.restore_share(&partition);
        }
        (partition.revealed, partition.is_reloading) = (tail, false);
        partition.note_jobs();
        let settled_at = partition.settle();
        if is_salvaged {
            let newest = newest_version(&partition).max(settled_at);
            partition.set_version(newest);
        }
    }
}

/// The highest version that a partition or one of its keys has.
fn newest_version(partition: &Partition) -> Version {
    let mut newest = partition.version();
    for db in 0..PHYSICAL_DB_COUNT {
        partition.index(db).each(|entry| newest = newest.max(entry.version()));
        newest = newest.max(partition.db(db).newest_filed());
    }
    newest
}

/// Locks the partitions of `batches`. They must be in ascending order, which is the lock order of all transactions.
fn lock_all<'k>(
    keyspace: &'k Keyspace,
    batches: &[Batch<'_>],
) -> Result<SmallVec<MutexGuard<'k, Partition>, 1>, ReplayError> {
    let ascend = batches.is_sorted_by(|one, next| one.partition < next.partition);
    if !ascend || batches.last().is_some_and(|last| keyspace.partition_count() <= last.partition.0) {
        return Err(ReplayError::Record);
    }
    Ok(batches.iter().map(|batch| keyspace.lock(batch.partition)).collect())
}

/// Replays a record of images. It changes no value, but becomes the location of each key that has not changed since.
fn replay_images(keyspace: &Keyspace, at: Position, record: &Record<'_>) -> Result<(), ReplayError> {
    if keyspace.partition_count() <= record.head.partition.0 {
        return Err(ReplayError::Record);
    }
    let mut partition = keyspace.lock(record.head.partition);
    let mut reader = Reader::new(record.body);
    while !reader.is_empty() {
        let image = Image::decode(&mut reader).map_err(|_| ReplayError::Record)?;
        partition.db_mut(image.db).relocate(&image, Location(at.pack()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::batch::encode_several;
    use crate::record::fetch::Spilled;
    use base::{SharedBytes, TimeMs};
    use journal::{RecordHead, SegmentId};
    use values::effect::{put_patch, put_set_add, put_string};

    const ONE: PartitionId = PartitionId(0);
    const OTHER: PartitionId = PartitionId(1);
    const AT: Position = Position { segment: SegmentId(1), offset: 64 };

    fn effects(write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
        let mut effects = Vec::new();
        write(&mut effects);
        effects
    }

    fn batch(partition: PartitionId, version: u64, effects: &[u8]) -> Batch<'_> {
        Batch { partition, version: Version(version), effects }
    }

    fn unfetched(_: &Spilled) -> Result<SharedBytes, ReadError> {
        panic!("every value is in memory")
    }

    /// Replays `batches` as one record.
    fn replay(keyspace: &Keyspace, order: Order<'_>, batches: &[Batch<'_>]) -> Result<(), ReplayError> {
        replay_with(keyspace, order, batches, &mut unfetched)
    }

    fn replay_with(
        keyspace: &Keyspace,
        order: Order<'_>,
        batches: &[Batch<'_>],
        fetch: &mut Fetch<'_>,
    ) -> Result<(), ReplayError> {
        let (kind, body) = match batches {
            [batch] => (RecordKind::Batch, batch.effects.to_vec()),
            several => (RecordKind::MultiBatch, encode_several(several.iter().copied())),
        };
        let Batch { partition, version, .. } = batches[0];
        let head = RecordHead { kind, partition, version, time: TimeMs(0), term: 0 };
        let record = Record {
            head,
            frontier: Position::ZERO,
            body: &body,
            stored_bytes: journal::record_bytes(body.len() as u32),
        };
        replay_record(keyspace, AT, &record, order, fetch, &mut Vec::new())
    }

    fn dump(keyspace: &Keyspace) -> String {
        keyspace.ids().map(|id| keyspace.lock(id).dump(&mut unfetched).unwrap()).collect()
    }

    #[test]
    fn a_record_that_comes_again_in_a_cluster_changes_nothing() {
        let keyspace = Keyspace::new(2);
        let (first, second) =
            (effects(|out| put_patch(out, 0, b"a", 0, b"11")), effects(|out| put_patch(out, 0, b"a", 1, b"2")));
        let record = [batch(ONE, 1, &first), batch(OTHER, 1, &second)];
        replay(&keyspace, Order::Replicated, &record).unwrap();
        replay(&keyspace, Order::Replicated, &[batch(ONE, 2, &second)]).unwrap();
        let before = dump(&keyspace);
        replay(&keyspace, Order::Replicated, &record).unwrap();
        assert_eq!(dump(&keyspace), before);
        assert!(before.contains("\"12\""));
    }

    #[test]
    fn batches_without_effects_raise_versions_and_later_batches_go_on_from_there() {
        let keyspace = Keyspace::new(2);
        let raised = 1 << 24;
        replay(&keyspace, Order::Replicated, &[batch(ONE, raised, b""), batch(OTHER, raised + 7, b"")]).unwrap();
        let put = effects(|out| put_string(out, 0, b"a", None, b"v"));
        replay(&keyspace, Order::Replicated, &[batch(OTHER, raised + 8, &put)]).unwrap();
        assert_eq!(keyspace.lock(ONE).version(), Version(raised));
        assert_eq!(keyspace.lock(OTHER).version(), Version(raised + 8));
    }

    #[test]
    fn a_node_alone_refuses_gaps_and_repetitions_and_changes_nothing() {
        let put = effects(|out| put_string(out, 0, b"a", None, b"v"));
        let checkpointed = [Version(0), Version(0)];
        let keyspace = Keyspace::new(2);
        replay(&keyspace, Order::Complete { checkpointed: &checkpointed }, &[batch(ONE, 1, &put)]).unwrap();
        let before = dump(&keyspace);
        let refusal = |order, version| {
            let refused = replay(&keyspace, order, &[batch(ONE, 2, &put), batch(OTHER, version, &put)]);
            refused.err().map(|error| error.to_string())
        };
        let gap = refusal(Order::Complete { checkpointed: &checkpointed }, 3);
        assert_eq!(gap.as_deref(), Some("partition 1 has a batch of version 3 where 1 should follow"));
        assert_eq!(dump(&keyspace), before, "the partition in order was not changed either");
        assert_eq!(refusal(Order::Salvaged { checkpointed: &checkpointed }, 3), None, "a repair left gaps");
        let repeated = replay(&keyspace, Order::Salvaged { checkpointed: &checkpointed }, &[batch(ONE, 1, &put)]);
        assert!(matches!(repeated, Err(ReplayError::OutOfOrder { .. })));
    }

    #[test]
    fn a_node_alone_accepts_only_the_gap_of_a_restart() {
        let put = effects(|out| put_string(out, 0, b"a", None, b"v"));
        let (keyspace, order) = (Keyspace::new(1), Order::Complete { checkpointed: &[Version(0)] });
        replay(&keyspace, order, &[batch(ONE, 1, &put)]).unwrap();
        for wrong in [batch(ONE, 2 + RESTART_GAP, b""), batch(ONE, RESTART_GAP, b""), batch(ONE, 1 + RESTART_GAP, &put)]
        {
            assert!(matches!(replay(&keyspace, order, &[wrong]), Err(ReplayError::OutOfOrder { .. })));
        }
        replay(&keyspace, order, &[batch(ONE, 1 + RESTART_GAP, b"")]).unwrap();
        replay(&keyspace, order, &[batch(ONE, 2 + RESTART_GAP, &put)]).unwrap();
        let raise = |gap| replay(&keyspace, order, &[batch(ONE, 2 + RESTART_GAP + gap, b"")]);
        assert!(raise(RESTART_GAP_STEP + 1).is_err());
        raise(3 * RESTART_GAP_STEP).unwrap();
        raise(1 << 40).unwrap();
    }

    #[test]
    fn what_a_checkpoint_shows_is_ignored() {
        let keyspace = Keyspace::new(2);
        let put = effects(|out| put_string(out, 0, b"a", None, b"v"));
        keyspace.lock(ONE).set_version(Version(5));
        let order = Order::Complete { checkpointed: &[Version(5), Version(0)] };
        replay(&keyspace, order, &[batch(ONE, 5, &put), batch(OTHER, 1, &put)]).unwrap();
        assert!(keyspace.lock(ONE).find(0, b"a").is_none());
        assert!(keyspace.lock(OTHER).find(0, b"a").is_some());
    }

    #[test]
    fn readers_see_no_partition_of_a_record_before_all_have_changed() {
        let keyspace = Keyspace::new(2);
        let put = effects(|out| put_string(out, 0, b"a", None, b"a value to spill"));
        replay(&keyspace, Order::Replicated, &[batch(ONE, 1, &put), batch(OTHER, 1, &put)]).unwrap();
        for id in keyspace.ids() {
            let mut partition = keyspace.lock(id);
            let place = partition.find(0, b"a").unwrap();
            partition.spill(0, place);
            assert_eq!(partition.spilled_count(), 1);
        }
        let patch = effects(|out| put_patch(out, 0, b"a", 0, b"A"));
        let mut fetched = Vec::new();
        let mut fetch = |wanted: &Spilled| {
            assert!(keyspace.ids().all(|id| keyspace.try_lock(id).is_none()), "all are locked while one changes");
            fetched.push(wanted.partition);
            Ok(SharedBytes::from(b"a value to spill".to_vec()))
        };
        replay_with(&keyspace, Order::Replicated, &[batch(ONE, 2, &patch), batch(OTHER, 2, &patch)], &mut fetch)
            .unwrap();
        assert_eq!(fetched, [ONE, OTHER]);
    }

    #[test]
    fn what_was_replayed_is_revealed_by_the_end_of_its_record() {
        let keyspace = Keyspace::new(2);
        let put = effects(|out| put_string(out, 0, b"a", None, b"v"));
        replay(&keyspace, Order::Replicated, &[batch(ONE, 1, &put)]).unwrap();
        let end = Position { offset: AT.offset + journal::record_bytes(put.len() as u32), ..AT };
        assert_eq!((keyspace.lock(ONE).revealed, keyspace.lock(OTHER).revealed), (end, Position::ZERO));
    }

    #[test]
    fn a_body_that_is_not_what_its_kind_says_is_refused() {
        let keyspace = Keyspace::new(2);
        let add = effects(|out| put_set_add(out, 0, b"s", [&b"m"[..]].into_iter()));
        let unknown = [batch(ONE, 1, &add), batch(PartitionId(2), 1, &add)];
        let descending = [batch(OTHER, 1, &add), batch(ONE, 1, &add)];
        let twice = [batch(ONE, 1, &add), batch(ONE, 2, &add)];
        for batches in [&unknown[..], &unknown[1..], &descending, &twice] {
            assert!(matches!(replay(&keyspace, Order::Replicated, batches), Err(ReplayError::Record)));
        }
        assert_eq!(dump(&keyspace), dump(&Keyspace::new(2)));
    }
}
