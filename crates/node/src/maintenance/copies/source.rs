//! Answers another replica that needs a good copy.
//!
//! Invariant: an answer states the version of what it copies, and the other replica decides whether to use it. So nothing here
//! depends on this node's role, or on what is committed.

use super::message::{BatchId, Copied, Moment, Part, Request, encode_answer};
use super::poll;
use crate::directory::open::load_checkpoint_into;
use crate::maintenance::recent_segments::LOG_KEEP_BYTES;
use crate::node::Node;
use crate::node::member::Cluster;
use crate::state::repairs::NoCopy;
use base::{PartitionId, Version};
use env::Clock;
use journal::{Position, ReadMode, RecordHead, RecordKind, Reserve};
use keyspace::index::entry::Stored;
use keyspace::partition::PagingStep;
use keyspace::record::fetch;
use keyspace::tx::reserve::Claim;
use keyspace::{PHYSICAL_DB_COUNT, Partition, Spilled};
use parking_lot::{Mutex, MutexGuard};
use std::time::Duration;
use values::error::ReadError;
use values::pages::PageRange;

/// Longest wait for a partition.
const LOCK_TIME_MAX: Duration = Duration::from_millis(500);
/// How often a collection is converted for one request. It may be spilled meanwhile.
const CONVERSIONS_MAX: usize = 3;

/// Locks the partition from which a copy is made.
type Lock<'l, 'p> = &'l dyn Fn() -> MutexGuard<'p, Partition>;

impl Node {
    /// Answers a request that another replica has passed to [`crate::node::member::ClusterHooks::ask`]. Blocks.
    pub fn answer_replica(&self, request: &[u8]) -> Vec<u8> {
        let generation = self.journal.generation();
        let answer = match (&self.cluster, Request::decode(request)) {
            (None, _) | (_, Err(_)) => Err(NoCopy::Unable),
            _ if !self.has_keys() => Err(NoCopy::Changed),
            (_, Ok(Request::Batch(id))) => self.copy_batch(id),
            (Some(cluster), Ok(Request::Part(part))) => self.copy_part(cluster, &part),
            (Some(cluster), Ok(Request::IsStalled)) => {
                cluster.lasting_stall().map(|_| Copied::default()).ok_or(NoCopy::Changed)
            }
            (Some(cluster), Ok(Request::HasApplied)) => {
                let end = self.journal.effects_end();
                let has_applied = poll(|| cluster.serves() || (cluster.is_loaded() && end <= cluster.applied_end()));
                has_applied.then(Copied::default).ok_or(NoCopy::Changed)
            }
            (Some(cluster), Ok(Request::Allocate { index, bytes })) => {
                (!self.allocate_after(cluster, index, bytes)).then(Copied::default).ok_or(NoCopy::Changed)
            }
            (Some(cluster), Ok(Request::AdvanceLog)) => {
                self.append_empty_entries(cluster).then(Copied::default).ok_or(NoCopy::Changed)
            }
        };
        encode_answer(if self.journal.generation() == generation { answer } else { Err(NoCopy::Changed) })
    }

    /// Searches the newest segments for a batch.
    fn copy_batch(&self, id: BatchId) -> Result<Copied, NoCopy> {
        _ = self.journal.write_through(self.journal.tail()); // Otherwise only the newest batches are missed.
        let mut left_bytes = 2 * LOG_KEEP_BYTES + self.tail_bytes();
        for segment in self.journal.segments().into_iter().rev() {
            let (mut found, mut has_older) = (None, false);
            let start = Position { segment: segment.id, offset: 0 };
            let scanned = self.journal.scan_around_damage(start, u64::MAX, &mut |_, record| {
                let own = BatchId::of(&record.head);
                has_older |= own.kind.has_effects() && own.partition == id.partition && own.version < id.version;
                if own == id {
                    found = Some(Copied { version: id.version, body: record.body.to_vec() });
                }
                Ok(())
            });
            scanned
                .iter()
                .flat_map(|scanned| &scanned.damaged)
                .for_each(|range| self.journal.add_suspect(range.start()));
            left_bytes = left_bytes.saturating_sub(segment.bytes);
            if found.is_some() || has_older || left_bytes == 0 {
                return found.ok_or(NoCopy::Changed);
            }
        }
        Err(NoCopy::Changed)
    }

    fn copy_part(&self, cluster: &Cluster, part: &Part) -> Result<Copied, NoCopy> {
        if self.keyspace.partition_count() <= part.partition.0 || PHYSICAL_DB_COUNT <= part.db {
            return Err(NoCopy::Unable);
        }
        // A transfer has positions in this node's journal.
        if part.db == values::databases::TRANSFERS_DB {
            return Err(NoCopy::Damaged);
        }
        let live = self.copy_live(cluster, part);
        let is_exact = live.as_ref().is_ok_and(|copied| copied.version == part.version);
        if is_exact || (part.moment == Moment::Present && cluster.is_loaded()) {
            return live;
        }
        let mut partition = Partition::new(part.partition);
        partition.loaded_dbs = 1 << part.db;
        if !matches!(load_checkpoint_into(&self.disk, &mut partition), Ok(Some(_))) {
            return live;
        }
        partition.attach_journal(&self.journal);
        let partition = Mutex::new(partition);
        self.copy_from(&|| partition.lock(), part, &|| true).or(live)
    }

    fn copy_live(&self, cluster: &Cluster, part: &Part) -> Result<Copied, NoCopy> {
        // This node's applier may hold the lock while it waits for a copy from the node that asks.
        let version = || self.keyspace.lock_within(part.partition, LOCK_TIME_MAX).map(|locked| locked.version());
        if cluster.is_stalled() || version().is_none() {
            return Err(NoCopy::Changed);
        }
        if cluster.is_loaded() {
            poll(|| version().is_none_or(|version| part.version <= version));
        }
        self.copy_from(&|| self.keyspace.lock(part.partition), part, &|| !cluster.is_stalled())
    }

    /// `is_valid` is called under the lock, and says whether the partition's keys agree with their versions.
    fn copy_from(&self, lock: Lock<'_, '_>, part: &Part, is_valid: &dyn Fn() -> bool) -> Result<Copied, NoCopy> {
        let mut partition = if part.page.is_some() { self.page_fully(lock, part)? } else { lock() };
        partition.load(part.db, &part.key, ReadMode::Wait).map_err(|_| NoCopy::Damaged)?;
        if !is_valid() {
            return Err(NoCopy::Changed);
        }
        let version = partition.exact_version(part.db, &part.key).unwrap_or_default();
        let body = match &part.page {
            Some(range) => copy_page(&partition, part, range, version)?,
            None if version != part.version => return Err(NoCopy::Changed),
            None => match spilled(&partition, part) {
                Some(wanted) => {
                    drop(partition);
                    self.read_copy(&wanted)?.to_vec()
                }
                None => partition.copy_image(part.db, &part.key).ok().flatten().ok_or(NoCopy::Damaged)?,
            },
        };
        Ok(Copied { version, body })
    }

    fn read_copy(&self, wanted: &Spilled) -> Result<base::SharedBytes, NoCopy> {
        match fetch::read(&self.journal, wanted, ReadMode::Wait) {
            Ok(Some(image)) => Ok(image),
            Err(ReadError::Journal(error)) if error.damaged_at().is_some() => Err(NoCopy::Damaged),
            // Compaction has moved it.
            _ => Err(NoCopy::Changed),
        }
    }

    /// Moves the whole collection into pages, because only these have the order of the other replica's. Returns with the lock.
    fn page_fully<'p>(&self, lock: Lock<'_, 'p>, part: &Part) -> Result<MutexGuard<'p, Partition>, NoCopy> {
        if self.keyspace.headroom.formats().page_bytes_max.is_none() {
            return Err(NoCopy::Unable);
        }
        let (mut partition, mut conversion_count) = (lock(), 0);
        loop {
            // A conversion that has begun is always finished, because it keeps others from beginning.
            let is_over = CONVERSIONS_MAX <= conversion_count && !partition.db(part.db).is_paging(&part.key);
            if is_over || self.is_stopping() {
                return Err(NoCopy::Changed);
            }
            partition.load(part.db, &part.key, ReadMode::Wait).map_err(|_| NoCopy::Damaged)?;
            if let Some(wanted) = spilled(&partition, part) {
                partition.make_resident(&wanted, self.read_copy(&wanted)?).map_err(|_| NoCopy::Damaged)?;
            }
            let step = partition.page_fully(part.db, &part.key, &self.page_writer());
            self.discard(partition.take_garbage());
            match step {
                PagingStep::Done => return Ok(partition),
                PagingStep::Impossible => return Err(NoCopy::Changed),
                PagingStep::Begun => conversion_count += 1,
                PagingStep::More => MutexGuard::bump(&mut partition),
            }
        }
    }

    /// Commits two entries that change no key. The second one begins in the active segment. Returns whether it did.
    pub(super) fn append_empty_entries(&self, cluster: &Cluster) -> bool {
        (0..2).all(|_| {
            let Some(end) = (!cluster.has_unsendable_entry()).then(|| self.append_empty_batch()).flatten() else {
                return false;
            };
            cluster.propose();
            poll(|| end <= cluster.gate.committed() || !cluster.serves())
        })
    }

    fn append_empty_batch(&self) -> Option<Position> {
        let mut partition = self.keyspace.lock(PartitionId(0));
        // The versions of a shard that is being filled must follow the parent's.
        if partition.is_closed || self.is_being_filled() {
            return None;
        }
        if Claim::Batch.refusal(&self.journal, 0).is_some() {
            return None;
        }
        let (version, time, term) = (partition.version().next(), self.clock.wall_ms(), self.journal.term());
        let head = RecordHead { kind: RecordKind::Batch, partition: partition.id(), version, time, term };
        let end = self.journal.append(&head, &[], Reserve::Keep).ok()?.end;
        partition.set_version(version);
        partition.revealed = end;
        Some(end)
    }
}

/// The record of the key's value, if that is spilled.
fn spilled(partition: &Partition, part: &Part) -> Option<Spilled> {
    let entry = partition.index(part.db).entry(partition.find(part.db, &part.key)?);
    matches!(entry.stored(), Stored::Spilled).then(|| partition.wanted(part.db, &entry))
}

fn copy_page(partition: &Partition, part: &Part, range: &PageRange, version: Version) -> Result<Vec<u8>, NoCopy> {
    let body = partition.copy_page(part.db, &part.key, range).map_err(|_| NoCopy::Damaged)?;
    body.ok_or(if version == part.version { NoCopy::Unable } else { NoCopy::Changed })
}
