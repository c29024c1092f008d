//! The applier: applies committed entries to the live state.
//!
//! ```text
//! Load   partitions emptied ─► checkpoints ─► entries from where they begin
//! Apply  the entries that were committed since
//! ```
//! Invariant: the live state that a follower serves contains only committed writes.
//!
//! Deliberately not here: what follows if damage cannot be repaired at once (`stall.rs`).

use crate::directory::open::{self, OpenError, read_file};
use crate::maintenance::copies::Peers;
use crate::maintenance::copies::message::Moment;
use crate::memory::key_eviction::PRELOAD_KEPT_DIVISOR;
use crate::node::Node;
use crate::node::member::stored_sizes::DataSizes;
use crate::node::member::{Cluster, DAMAGED_PATH, Job};
use crate::pool::{Next, next_tick_ns};
use journal::{BoxError, Position, ReadMode, Record};
use keyspace::read_ahead::ReadAhead;
use keyspace::record::fetch;
use keyspace::replay::group::RecordGroup;
use keyspace::replay::preload::Preloader;
use keyspace::replay::{Order, ReplayError, finish_restart, replay_record};
use keyspace::{Garbage, Spilled};
use replication::{Entry, Event};
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use values::error::ReadError;

/// Under load, the applier runs this often. Waking it for each entry would cost more than applying a small one.
const PAUSE: Duration = Duration::from_millis(4);
/// The same in shards other than 0, each of which gets only a part of the writes.
const SHARD_PAUSE: Duration = Duration::from_millis(20);
/// Bytes of applied records after which memory is measured.
const MEASURE_EVERY_BYTES: usize = 1 << 20;
/// While there are pages, a record counts this many times, because each small effect can read a page.
const PAGED_FACTOR: usize = 16;

/// The applier's task: loads checkpoints and applies committed entries until the node stops.
pub(super) fn task(jobs: mpsc::Receiver<Job>) -> impl FnMut(&Arc<Node>) -> Next {
    let (mut start, mut is_fresh, mut unmeasured_bytes) = (Position::ZERO, true, 0);
    let mut stored_end = Position::ZERO;
    move |node| {
        let cluster = node.cluster.as_ref().expect("only members apply entries");
        let mut applier = Applier {
            node,
            cluster,
            start,
            stored_end,
            is_fresh,
            garbage: Vec::new(),
            unmeasured_bytes,
            damage: None,
            preloader: None,
            group: RecordGroup::default(),
        };
        let next = applier.turn(&jobs);
        (start, is_fresh, unmeasured_bytes) = (applier.start, applier.is_fresh, applier.unmeasured_bytes);
        stored_end = applier.stored_end;
        next
    }
}

struct Applier<'n> {
    node: &'n Arc<Node>,
    cluster: &'n Cluster,
    /// The start of the checkpoints that were loaded last. They contain all earlier records.
    start: Position,
    /// The end of the journal at the last load.
    stored_end: Position,
    /// Whether the live state is still as opening the directory left it, so that the checkpoints need no reload.
    is_fresh: bool,
    garbage: Vec<Garbage>,
    unmeasured_bytes: usize,
    /// The damaged value at which the job has failed.
    damage: Option<String>,
    /// Only during a load. At other times, the keys in memory are a cache that clients read, and few entries wait.
    preloader: Option<Preloader<'n>>,
    /// Empty between two entries.
    group: RecordGroup,
}

impl Applier<'_> {
    fn turn(&mut self, jobs: &mpsc::Receiver<Job>) -> Next {
        let (cluster, mut last) = (self.cluster, None);
        let pause = if self.node.is_main { PAUSE } else { SHARD_PAUSE };
        cluster.applier_paused_ns.store(next_tick_ns(pause), Ordering::Relaxed);
        for job in jobs.try_iter() {
            let begun = Instant::now();
            // Everything before the applied entries is committed, too. After a load, the whole live state is.
            let (done, entries, certain, result) = match &job {
                Job::Load { job, entries } => (*job, entries, Position::from_raw(u64::MAX), self.load(entries)),
                Job::Apply { .. } if cluster.is_stalled() => continue,
                Job::Apply { job, entries } => {
                    (*job, entries, entries.last().map_or(Position::ZERO, |entry| entry.end), self.apply(entries))
                }
                Job::Stop => return Next::Never,
            };
            cluster.uncommitted_tail.resolve(certain);
            if let Err(error) = result {
                let damage = self.damage.take().or_else(|| error.damaged_at().map(|_| error.to_string()));
                if let Some(damage) = damage.filter(|_| self.node.has_replicas()) {
                    cluster.stall(&damage, begun.elapsed());
                    cluster.loads_done.fetch_add(u64::from(matches!(job, Job::Load { .. })), Ordering::AcqRel);
                    continue;
                }
                // A member that skipped an entry would silently diverge from the others.
                self.node.journal.stop(error);
                return Next::Never;
            }
            if matches!(job, Job::Load { .. }) || entries.first().is_some_and(|entry| entry.end <= self.stored_end) {
                let sizes = DataSizes::of(&self.node.keyspace);
                *cluster.stored_sizes.lock() = Some(sizes);
            }
            cluster.applied_index.store(entries.last().map_or(0, |entry| entry.index), Ordering::Release);
            last = Some(done);
        }
        if let Some(job) = last {
            cluster.notify(Event::Applied { job });
        }
        cluster.retry_if_stalled()
    }

    fn load(&mut self, entries: &[Entry]) -> Result<(), journal::Error> {
        let (node, cluster) = (self.node, self.cluster);
        let maintenance = cluster.lock_state();
        node.blobs.forget_unsettled(&node.keyspace);
        let is_fresh = std::mem::replace(&mut self.is_fresh, false);
        if !is_fresh && !cluster.is_stalled() {
            tracing::info!("reloading the data: this node was the leader, and some of its writes were not committed");
        }
        if !is_fresh || node.keyspace.is_partial() {
            node.follow_pages_feature();
            retry_during_fault(node, journal::Error::is_temporary, || {
                open::reload_checkpoints(&node.disk, &node.keyspace, &node.memory_limit()).map_err(unloadable)
            })?;
        }
        if is_fresh {
            node.restore_access();
        }
        self.start = node.checkpoints_start();
        self.stored_end = node.journal.tail();
        cluster.applied_end.store(self.start.to_raw(), Ordering::Release);
        node.repair_recorded_page().map_err(|at| {
            self.damage = Some(format!("the page at {at} is damaged, and no other replica has sent a copy"));
            journal::Error::PositionUnknown { at }
        })?;
        self.preloader = Some(Preloader::new(&node.keyspace));
        let applied = self.apply(entries);
        self.preloader = None;
        applied?;
        finish_restart(&node.keyspace, cluster.applied_end(), false);
        // Normally there is no such file. If it stays, the next load finds nothing to repair.
        drop(node.disk.remove(DAMAGED_PATH));
        cluster.end_stall();
        cluster.loads_done.fetch_add(1, Ordering::AcqRel);
        drop(maintenance);
        Ok(())
    }

    fn apply(&mut self, entries: &[Entry]) -> Result<(), journal::Error> {
        for (index, entry) in entries.iter().enumerate() {
            self.preload_if_due(&entries[index..]);
            self.read_ahead(entry);
            self.apply_entry(entry)?;
            self.cluster.applied_end.fetch_max(entry.end.to_raw(), Ordering::AcqRel);
            self.spill_if_far_over();
        }
        Ok(())
    }

    /// Loads the cold keys of the first of the `coming` entries together, if many of the last ones had to be loaded.
    fn preload_if_due(&mut self, coming: &[Entry]) {
        let (node, start) = (self.node, self.start);
        let Some(preloader) = &mut self.preloader else { return };
        if !preloader.is_due(coming[0].start) {
            return;
        }
        let spill_bytes = Some(node.memory_limit().spill_bytes()).filter(|bytes| *bytes != 0);
        let limit = spill_bytes.unwrap_or(u64::MAX).min(node.spill_target());
        if preloader.needs_room() && 0 < node.evictable_bytes(limit) {
            node.evict_keys(node.measure_memory().saturating_sub(limit / PRELOAD_KEPT_DIVISOR), limit);
        }
        node.measure_memory();
        preloader.preload(limit / 8 * 7, |visit| {
            // Only an error ends a scan early. If it is a real one, applying the entry meets it again.
            let mut each = |at, record: &Record<'_>| {
                visit(at, record).continue_value().ok_or_else(|| "the window is complete".into())
            };
            _ = coming.iter().try_for_each(|entry| entry.each_record(&node.journal, start, &mut each));
        });
        node.measure_memory();
    }

    /// The leader has read the pages for many clients at once. A follower that read them one by one would fall behind.
    fn read_ahead(&self, entry: &Entry) {
        if self.node.has_resident_pages() || self.node.keyspace.has_cold_keys() {
            let mut reads = ReadAhead::new(&self.node.keyspace);
            // Applying the entry meets the same error.
            let _ = entry.each_record(&self.node.journal, self.start, &mut |_, record| {
                reads.add_record(record);
                Ok(())
            });
            reads.start(&self.node.journal);
        }
    }

    fn apply_entry(&mut self, entry: &Entry) -> Result<(), journal::Error> {
        let node = self.node;
        let mut applied = None;
        let mut restored = None;
        loop {
            let result =
                retry_during_fault(node, journal::Error::is_temporary, || self.apply_records(entry, &mut applied));
            let damaged = result.as_ref().err().and_then(journal::Error::damaged_at);
            match damaged.filter(|_| restored < damaged) {
                Some(at) if Peers::new(node, Moment::Past).restore_batch(at).is_ok() => restored = damaged,
                _ => return result,
            }
        }
    }

    /// Applies the records of `entry` after the one at `applied`, and advances that position.
    fn apply_records(&mut self, entry: &Entry, applied: &mut Option<Position>) -> Result<(), journal::Error> {
        let (node, start, skipped) = (self.node, self.start, *applied);
        let mut group = std::mem::take(&mut self.group);
        let mut begun = entry.start;
        let mut apply = |at, record: &Record<'_>| {
            begun = at;
            self.apply_record(at, record).inspect(|()| *applied = Some(at))
        };
        let scanned = entry.each_record(&node.journal, start, &mut |at, record| {
            if skipped < Some(at) { group.push(&node.keyspace, at, record, &mut apply) } else { Ok(()) }
        });
        // This includes the records before one that cannot be read.
        let flushed = group.flush(&node.keyspace, &mut apply);
        self.group = group;
        match (flushed, scanned) {
            (Err(source), _) | (_, Err(journal::Error::Visitor { source, .. })) => {
                Err(journal::Error::Visitor { at: begun, source })
            }
            (Ok(()), scanned) => scanned,
        }
    }

    fn apply_record(&mut self, at: Position, record: &Record<'_>) -> Result<(), BoxError> {
        let (node, cluster, damage) = (self.node, self.cluster, &mut self.damage);
        let mut fetch = |wanted: &Spilled| {
            read_or_copy(node, wanted).inspect_err(|error| {
                if matches!(error, ReadError::Journal(error) if error.damaged_at().is_some()) {
                    // The record is half applied, and its partitions are still locked.
                    cluster.invalidate_state();
                    *damage = Some(error.to_string());
                }
            })
        };
        // The keys are read before anything changes.
        let is_temporary = |error: &ReplayError| matches!(error, ReplayError::Keys(error) if error.is_temporary());
        let replayed = retry_during_fault(node, is_temporary, || {
            replay_record(&node.keyspace, at, record, Order::Replicated, &mut fetch, &mut self.garbage)
        });
        if let Err(ReplayError::Keys(error)) = &replayed {
            cluster.invalidate_state();
            self.damage = Some(error.to_string());
        }
        replayed?;
        // If this node becomes the leader, its time must not be behind the journal's.
        node.clock.raise(record.head.time);
        if !self.garbage.is_empty() {
            node.discard(std::mem::take(&mut self.garbage));
        }
        self.limit_memory(record);
        Ok(())
    }

    /// A follower has no client to throttle, so it frees the memory itself.
    fn spill_if_far_over(&self) {
        if self.node.throttles_writes() {
            self.node.spill_excess();
        }
    }

    /// Measures memory now and then, because a member that catches up can outrun the periodic check.
    fn limit_memory(&mut self, record: &Record<'_>) {
        let factor = if self.node.has_resident_pages() { PAGED_FACTOR } else { 1 };
        self.unmeasured_bytes += record.body.len() * factor;
        if MEASURE_EVERY_BYTES <= self.unmeasured_bytes {
            self.unmeasured_bytes = 0;
            self.node.measure_memory();
            self.spill_if_far_over();
        }
    }
}

/// Reads a value that an effect changes in place. If its record is damaged, the other replicas are asked.
fn read_or_copy(node: &Node, wanted: &Spilled) -> Result<base::SharedBytes, ReadError> {
    let read = || {
        let read =
            retry_during_fault(node, ReadError::is_temporary, || fetch::read(&node.journal, wanted, ReadMode::Wait));
        read.map(|image| image.expect("a read that waits does not give up"))
    };
    read().or_else(|error| {
        let mut peers = Peers::new(node, Moment::Past);
        let Ok(image) = peers.copy_value(wanted) else {
            return peers.restore_batch(wanted.position).map_err(|_| error).and_then(|()| read());
        };
        tracing::warn!(key = %wanted.key.escape_ascii(), db = wanted.db, "repaired a damaged value");
        node.count_repair();
        Ok(image.into())
    })
}

/// Retries `work` while files cannot be opened, as without file descriptors. If members stopped for that, the cluster
/// could lose its majority.
pub(super) fn retry_during_fault<T, E>(
    node: &Node,
    is_temporary: impl Fn(&E) -> bool,
    mut work: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    loop {
        match work() {
            Err(error) if is_temporary(&error) && !node.is_stopping() => {
                std::thread::sleep(Duration::from_millis(journal::RETRY_MS));
            }
            done => return done,
        }
    }
}

/// Converts an error from reloading the checkpoints into a journal error.
pub(super) fn unloadable(error: OpenError) -> journal::Error {
    match error {
        OpenError::Journal(error) => error,
        OpenError::Io { op, file, source } => journal::Error::Io { op, file, source },
        other => journal::Error::Visitor { at: Position::ZERO, source: other.into() },
    }
}

impl Node {
    /// Repairs the records that [`DAMAGED_PATH`] names. The live state must be that of the checkpoints.
    ///
    /// # Errors
    /// The position of a page at which applying the log would stop the process again.
    pub(super) fn repair_recorded_page(&self) -> Result<(), Position> {
        let Ok(Some(text)) = read_file(&*self.disk, DAMAGED_PATH) else { return Ok(()) };
        let text = String::from_utf8_lossy(&text);
        let recorded: Vec<Position> =
            text.lines().filter_map(|line| line.parse().ok()).map(Position::from_raw).collect();
        for at in &recorded {
            self.journal.add_suspect(*at);
        }
        self.repair_round(Moment::Past);
        recorded.into_iter().find(|at| self.lacks_page(*at)).map_or(Ok(()), Err)
    }
}
