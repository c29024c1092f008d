//! Repairs damaged journal records while the node serves (ADR 0069).
//!
//! ```text
//! a read fails a checksum ─► the segment is scanned ─► each value and page in its damaged records is written anew:
//!                                                      from memory, or from another replica at the same version
//!                         ─► a batch of the log is restored in place ─► compaction removes a segment that is still damaged
//! ```
//! A record that the disk cannot read counts as damaged, too. A value that has no good copy is *lost*: its commands fail, and its segment stays until the key is deleted or overwritten.
//! Every round tries it again.
//!
//! Invariant: a repair journals no effect. So it changes no version, and no client or other replica can see it.
//!
//! Deliberately not here: asking other replicas (`cluster/copies`), and the entries that a follower cannot apply
//! (`node/member/stall.rs`).

use crate::maintenance::copies::Peers;
use crate::maintenance::copies::message::Moment;
use crate::node::Node;
use crate::state::repairs::{DamagedSegment, LostValue, NoCopy, PATIENCE};
use base::PartitionId;
use env::Clock;
use journal::{Damage, DamagedRange, Position, ReadMode, RecordKind, SegmentId};
use keyspace::index::entry::{EntryRef, Stored};
use keyspace::record::fetch;
use keyspace::{PHYSICAL_DB_COUNT, Partition, Spilled};
use parking_lot::MutexGuard;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// A damaged segment is examined again after this many times the duration of its last round, within these bounds.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The lower bound while another replica may have a good copy soon, and how long a command waits for that.
const PENDING_PAUSE_MIN: Duration = Duration::from_millis(200);
const PENDING_WAIT_MAX: Duration = Duration::from_secs(5);
/// Longest wait of a command for a repair, and how often it checks.
const WAIT_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Buckets that are searched under one lock.
const BUCKETS_PER_LOCK: usize = 256;
/// The most removed segments that are remembered for the snapshots that are being sent.
const REMOVED_MAX: usize = 1024;
/// The most lost values of one segment whose keys are logged.
const LOGGED_KEYS_MAX: usize = 20;

/// The damage of one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DamageReport {
    /// Segments with damaged records, and damaged key files with cold keys.
    pub segment_count: usize,
    /// Values and pages in these that could not be repaired. A key file counts as one.
    pub lost_count: usize,
    /// The first damage that is not repaired.
    pub error: Option<String>,
    /// Whether this member cannot apply its log.
    pub is_stalled: bool,
}

impl Node {
    /// The damage that this replica has now.
    pub fn damage(&self) -> DamageReport {
        let stall = self.cluster.as_ref().and_then(crate::node::member::Cluster::lasting_stall);
        let mut report = DamageReport { is_stalled: stall.is_some(), error: stall, ..DamageReport::default() };
        for segment in self.repairs.segments.lock().values() {
            report.segment_count += 1;
            report.lost_count += segment.lost.as_ref().map_or(0, Vec::len);
            report.error = report.error.or_else(|| segment.first_error());
        }
        for damage in self.key_store().lost() {
            (report.segment_count, report.lost_count) = (report.segment_count + 1, report.lost_count + 1);
            report.error.get_or_insert(damage);
        }
        report
    }

    /// Describes damage that only the replacement of this member can repair.
    pub fn unrepairable_damage(&self) -> Option<String> {
        let is_refused = |segment: &&DamagedSegment| segment.refused_since.is_some_and(|at| PATIENCE <= at.elapsed());
        let refused = self.repairs.segments.lock().values().find(is_refused).and_then(DamagedSegment::first_error);
        refused.or_else(|| self.key_store().lost().pop()).or_else(|| self.cluster.as_ref()?.hopeless_stall())
    }

    pub(crate) fn count_repair(&self) {
        self.counters.repaired.fetch_add(1, Ordering::Relaxed);
        self.repairs.count.fetch_add(1, Ordering::AcqRel);
    }

    /// The damaged segments that no value needs for its damaged records, ascending.
    pub(crate) fn abandoned_segments(&self) -> Vec<SegmentId> {
        let segments = self.repairs.segments.lock();
        segments.iter().filter(|(_, segment)| segment.is_abandoned()).map(|(id, _)| *id).collect()
    }

    /// Whether the segment is damaged, and may have lost values.
    pub(crate) fn has_lost_values(&self, id: SegmentId) -> bool {
        self.repairs.segments.lock().get(&id).is_some_and(|segment| !segment.is_abandoned())
    }

    /// Whether the page at `at` is lost, although another replica may have it.
    pub(crate) fn lacks_page(&self, at: Position) -> bool {
        let is_it = |lost: &LostValue| lost.position == at && lost.is_page && lost.reason != NoCopy::Damaged;
        self.repairs.segments.lock().get(&at.segment).is_some_and(|segment| segment.lost.iter().flatten().any(is_it))
    }

    /// The repairs so far, for [`Node::await_repair`]. If it is taken after a failed read, it may include that read's repair.
    pub fn repaired_count(&self) -> u64 {
        self.repairs.count()
    }

    /// Waits until the node has repaired more than `repaired_count` values, or has tried all that it can. Returns whether a
    /// command that met damage should run again.
    pub async fn await_repair(self: &Arc<Self>, repaired_count: u64) -> bool {
        let (begun, mut own_round) = (Instant::now(), None::<JoinHandle<()>>);
        while self.has_replicas() && self.repairs.count() == repaired_count && begun.elapsed() < WAIT_MAX {
            match &own_round {
                Some(round) if round.is_finished() => {
                    let is_pending = self.repairs.segments.lock().values().any(DamagedSegment::is_pending);
                    if !is_pending || PENDING_WAIT_MAX <= begun.elapsed() {
                        break;
                    }
                    own_round = None;
                    tokio::time::sleep(PENDING_PAUSE_MIN / 4).await;
                }
                // The housekeeper may be writing a checkpoint. A round that is running may have begun before the read failed.
                None if !self.repairs.round.is_locked() => {
                    let node = Arc::clone(self);
                    own_round = Some(tokio::task::spawn_blocking(move || node.repair_turn()));
                }
                _ => {}
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        repaired_count < self.repairs.count()
    }

    /// Examines new damage, and repairs what is due. Blocks, also until a round of another thread has ended.
    pub fn repair_turn(&self) {
        // In this order. A round takes the suspects first, and lists their segments only after it has scanned them.
        if self.journal.has_suspects() || self.repairs.round.is_locked() || !self.repairs.segments.lock().is_empty() {
            self.repair_round(Moment::Present);
        }
    }

    /// Examines new damage, and repairs what is due. For the past, which only the applier may name, everything is due.
    pub(crate) fn repair_round(&self, moment: Moment) {
        let _round = self.repairs.round.lock();
        let generation = self.journal.generation();
        self.confirm_suspects(generation);
        let now_ns = self.clock.monotonic_ns();
        let mut due = self.repairs.segments.lock().clone();
        due.retain(|_, segment| segment.due_ns <= now_ns || moment == Moment::Past);
        let mut peers = Peers::new(self, moment);
        for (id, mut segment) in due {
            let begun = Instant::now();
            if self.is_loaded() || moment == Moment::Past {
                self.repair_values(id, &mut segment, &mut peers);
            }
            self.restore_batches(&mut segment, &mut peers);
            let pause_min = if segment.is_pending() { PENDING_PAUSE_MIN } else { PAUSE_MIN };
            let pause = (begun.elapsed() * PAUSE_FACTOR).clamp(pause_min, PAUSE_MAX);
            segment.due_ns = self.clock.monotonic_ns() + pause.as_nanos() as u64;
            if segment.ranges.is_empty() {
                self.repairs.segments.lock().remove(&id);
            } else {
                self.repairs.segments.lock().insert(id, segment);
            }
        }
        if let Some(cluster) = &self.cluster {
            cluster.set_unsendable(self.unreadable_end());
        }
    }

    /// The end of the last damage at which reading an entry fails. That skips only images with an intact head.
    fn unreadable_end(&self) -> Option<Position> {
        let segments = self.repairs.segments.lock();
        let ranges: Vec<DamagedRange> = segments.values().flat_map(|segment| segment.ranges.clone()).collect();
        drop(segments);
        let is_image = |at| self.journal.head_at(at).is_some_and(|head| head.kind == RecordKind::Image);
        // The file of a segment that is being written stays open, so its header is not read again.
        let last = ranges.iter().rfind(|range| range.damage != Damage::Header && !is_image(range.start()))?;
        Some(Position { segment: last.segment, offset: last.offsets.end })
    }

    /// Forgets the segments that are gone, and scans those in which a read has failed at a new position.
    fn confirm_suspects(&self, generation: u64) {
        let listed: BTreeSet<SegmentId> = self.journal.segments().iter().map(|segment| segment.id).collect();
        let suspected: BTreeSet<SegmentId> = {
            let mut known = self.repairs.segments.lock();
            known.retain(|_, segment| segment.generation == generation);
            let mut removed = self.repairs.removed.lock();
            removed.extend(known.keys().filter(|id| !listed.contains(id)));
            let excess_count = removed.len().saturating_sub(REMOVED_MAX);
            removed.drain(..excess_count);
            known.retain(|id, _| listed.contains(id));
            let is_new = |at: &Position| {
                let Some(segment) = known.get_mut(&at.segment).filter(|segment| segment.has(*at)) else { return true };
                // A load of the live state can bring back a value that was repaired.
                if !segment.lost.iter().flatten().any(|lost| lost.position == *at) {
                    segment.due_ns = 0;
                }
                false
            };
            self.journal.take_suspects().into_iter().filter(is_new).map(|at| at.segment).collect()
        };
        for id in suspected {
            let start = Position { segment: id, offset: 0 };
            let ranges = match self.journal.scan_around_damage(start, u64::MAX, &mut |_, _| Ok(())) {
                Ok(scanned) if self.journal.generation() == generation && !scanned.damaged.is_empty() => {
                    scanned.damaged
                }
                // The next read reports it again.
                _ => continue,
            };
            let mut known = self.repairs.segments.lock();
            let segment = known.entry(id).or_default();
            for range in ranges.iter().filter(|range| !segment.has(range.start())) {
                tracing::error!("{}", range.error());
                self.counters.damaged.fetch_add(1, Ordering::Relaxed);
            }
            (segment.generation, segment.ranges, segment.due_ns) = (generation, ranges, 0);
            segment.lost.take_if(|lost| lost.is_empty());
        }
    }

    fn repair_values(&self, id: SegmentId, segment: &mut DamagedSegment, peers: &mut Peers<'_>) {
        let mut lost = Vec::new();
        let known: BTreeSet<Position> = segment.lost.iter().flatten().map(|lost| lost.position).collect();
        for partition in self.keyspace.ids().filter(|_| !self.is_stopping()) {
            for (wanted, position) in self.values_at(partition, id, &|at| segment.has(at)) {
                let (key, db) = (wanted.key.escape_ascii(), wanted.db);
                let what = if wanted.page.is_some() { "page" } else { "value" };
                match self.repair_value(&wanted, peers) {
                    Ok(()) => {
                        tracing::warn!(%key, db, "repaired a damaged {what}");
                        self.count_repair();
                    }
                    Err(reason) => {
                        if lost.len() < LOGGED_KEYS_MAX && !known.contains(&position) {
                            tracing::error!(%key, db, "cannot repair a damaged {what}: {reason}");
                        }
                        lost.push(LostValue { position, is_page: wanted.page.is_some(), reason });
                    }
                }
            }
        }
        let is_refused = lost.iter().any(|lost| lost.reason == NoCopy::Unable);
        segment.refused_since = is_refused.then(|| segment.refused_since.unwrap_or_else(Instant::now));
        segment.lost = Some(lost);
    }

    /// The values and pages of a partition whose records are damaged, each with the position of that record.
    fn values_at(
        &self,
        id: PartitionId,
        segment: SegmentId,
        is_damaged: &dyn Fn(Position) -> bool,
    ) -> Vec<(Spilled, Position)> {
        let (mut partition, mut is_used) = (self.keyspace.lock(id), false);
        partition.each_live(|live, _| is_used |= live == segment.0);
        if !is_used {
            return Vec::new();
        }
        partition.forget_bases(is_damaged);
        let mut found = partition.pages_at(is_damaged);
        for db in 0..PHYSICAL_DB_COUNT {
            let mut cursor = 0;
            for bucket_count in 1.. {
                let mut examine = |entry: EntryRef<'_>| {
                    if entry.location().is_known() && is_damaged(Position::unpack(entry.location().0)) {
                        found.push((partition.wanted(db, &entry), Position::unpack(entry.location().0)));
                    }
                };
                // A key file that cannot be read is reported by itself, and its keys keep their segments.
                let with_cold = partition
                    .db(db)
                    .has_cold_values_in(segment.0)
                    .then(|| partition.db(db).scan(cursor, 0, &mut examine));
                cursor = with_cold.and_then(Result::ok).unwrap_or_else(|| partition.index(db).scan(cursor, examine));
                if cursor == 0 {
                    break;
                }
                if bucket_count % BUCKETS_PER_LOCK == 0 {
                    MutexGuard::bump(&mut partition);
                }
            }
        }
        found
    }

    /// Locks the partition of a value, and loads its key.
    pub(crate) fn lock_with_key(&self, wanted: &Spilled) -> Result<MutexGuard<'_, Partition>, NoCopy> {
        let mut partition = self.keyspace.lock(wanted.partition);
        partition.load(wanted.db, &wanted.key, ReadMode::Wait).map_err(|_| NoCopy::Damaged)?;
        Ok(partition)
    }

    /// Makes a value or a page independent of its record.
    fn repair_value(&self, wanted: &Spilled, peers: &mut Peers<'_>) -> Result<(), NoCopy> {
        // An open file is still readable after its header was damaged, and a record may have been restored meanwhile.
        let image = fetch::read(&self.journal, wanted, ReadMode::Wait).ok().flatten();
        let mut partition = self.lock_with_key(wanted)?;
        if let Some(image) = image.filter(|_| partition.is_still_at(wanted)) {
            // If it fails, the value is copied.
            _ = partition.make_resident(wanted, image);
        }
        if self.rewrite_from_memory(&mut partition, wanted)? {
            return Ok(());
        }
        drop(partition);
        if wanted.page.is_some() { peers.repair_page(wanted) } else { peers.repair_value(wanted) }
    }

    /// Returns false if the value or the page is not in memory.
    fn rewrite_from_memory(&self, partition: &mut Partition, wanted: &Spilled) -> Result<bool, NoCopy> {
        if wanted.page.is_some() {
            return Ok(partition.replace_page(wanted, None));
        }
        let Some(place) = partition.find(wanted.db, &wanted.key) else { return Ok(true) };
        let entry = partition.index(wanted.db).entry(place);
        if entry.location().0 != wanted.position.pack() {
            return Ok(true);
        }
        if matches!(entry.stored(), Stored::Spilled) {
            return Ok(false);
        }
        let written = partition.write_location(wanted.db, place, &self.journal, self.clock.wall_ms());
        written.map(|_| true).ok_or(NoCopy::DiskFull)
    }

    /// Restores the batches that the log or a restart may need.
    fn restore_batches(&self, segment: &mut DamagedSegment, peers: &mut Peers<'_>) {
        let needed = self.recent_start().min(self.checkpoints_start());
        for at in segment.ranges.iter().map(DamagedRange::start).filter(|at| needed <= *at).collect::<Vec<_>>() {
            if segment.unrestorable.contains(&at) {
                continue;
            }
            match peers.restore_batch(at) {
                Ok(()) => {
                    segment.ranges.retain(|range| range.start() != at);
                    segment.lost.iter_mut().for_each(|lost| lost.retain(|lost| lost.position != at));
                }
                Err(NoCopy::Unreachable | NoCopy::DiskFull) => {}
                Err(_) => _ = segment.unrestorable.insert(at),
            }
        }
    }
}
