//! Merging (compaction): moves live values out of segments that are mostly dead, so that these can be removed.
//!
//! The segment with the fewest live bytes is read sequentially. Each value that still belongs to a key is appended
//! again, and the key then points to the new record. The segment is removed after the next checkpoint. A moved value
//! keeps its key's version.
//!
//! Under load, merges copy as little as possible, and so tolerate much dead space. Damaged records are skipped.
//!
//! Deliberately not here: when a segment may be removed (`checkpointer.rs`), and freeing the rest (`compaction.rs`).

use crate::node::Node;
use crate::node::member::Cluster;
use base::Reader;
use env::Clock;
use journal::{Position, Record, RecordKind, SegmentId, SegmentInfo};
use keyspace::partition::PageCursor;
use keyspace::record::batch::{self, Batch, Image};
use keyspace::replay::is_page;
use keyspace::{Kind, Location};
use parking_lot::MutexGuard;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;
use values::effect::Effect;

/// A segment is merged when less than this part of it is live, in percent.
///
/// When keys are overwritten at random, the live part of a segment shrinks exponentially. A lower limit copies less and
/// uses more disk space. At 25 %, merges copy one byte for every three bytes written, and the journal is about twice
/// the size of the live data.
const LIVE_PERCENT_MAX: u64 = 25;
/// The limit if the dead bytes exceed the live ones although no segment is that empty, as after keys were deleted evenly. A
/// merge then still frees at least as much as it copies.
const EVEN_LIVE_PERCENT_MAX: u64 = 50;
/// Merges begin only when the dead bytes exceed the live bytes by this much. A merge looks up every key of a segment,
/// and a segment that is not merged may become empty by itself.
pub(crate) const DEAD_BYTES_MIN: u64 = 512 << 20;
/// Bytes copied between two pauses, and the length of a pause. This limits merges to about 100 MB/s, and leaves the
/// disk idle in between.
const BUDGET_BYTES: u64 = 256 << 10;
const BUDGET_PAUSE: Duration = Duration::from_millis(2);

/// The last value that a record puts for each key of each database.
type LastPuts<'r> = BTreeMap<(u8, &'r [u8]), (Kind, &'r [u8])>;

fn last_puts(effects: &[u8]) -> LastPuts<'_> {
    let mut reader = Reader::new(effects);
    let mut last = LastPuts::new();
    while let Ok((db, effect)) = Effect::decode(&mut reader) {
        match effect {
            Effect::PutString { key, value, .. } => last.insert((db, key), (Kind::String, value)),
            Effect::PutImage { key, kind, image, .. } => last.insert((db, key), (kind, image)),
            _ => None,
        };
    }
    last
}

/// The size of a segment without compression, as its live bytes are counted.
pub(crate) fn expanded_bytes(segment: &SegmentInfo) -> u64 {
    segment.bytes + segment.saved_bytes
}

struct Pace {
    copied_bytes: u64,
    since_pause_bytes: u64,
    /// Whether the merge was aborted, because the node is stopping or the journal is full. The rest can be copied
    /// later.
    is_aborted: bool,
}

impl Pace {
    /// Counts copied bytes, and pauses if it is time.
    fn add(&mut self, bytes: u64) {
        self.copied_bytes += bytes;
        self.since_pause_bytes += bytes;
        if BUDGET_BYTES <= self.since_pause_bytes {
            self.since_pause_bytes = 0;
            std::thread::sleep(BUDGET_PAUSE);
        }
    }
}

impl Node {
    /// Live bytes of every segment that has any.
    pub fn live_bytes(&self) -> BTreeMap<u32, u64> {
        let mut live = BTreeMap::new();
        for id in self.keyspace.ids() {
            self.keyspace.lock(id).each_live(|segment, bytes| *live.entry(segment).or_insert(0) += bytes);
        }
        live
    }

    /// Merges the segment with the fewest live bytes, if it is mostly dead. Returns whether an early checkpoint would
    /// free enough space to justify its cost: it writes every entry, and the next regular checkpoint would free the
    /// space as well. While there are no writes (`is_quiet`), no regular checkpoint comes, so one empty segment is
    /// enough.
    pub fn merge_turn(&self, is_quiet: bool) -> bool {
        // Most turns end here, and so wait for no lock.
        let bytes: u64 = self.journal.segments().iter().map(expanded_bytes).sum();
        if !self.is_loaded() || bytes < self.merge_dead_bytes_min.load(Ordering::Relaxed) {
            return false;
        }
        let _state = self.cluster.as_ref().map(Cluster::lock_state);
        let (live, first_tail) = (self.live_bytes(), self.first_tail_segment());
        let segments = self.journal.segments();
        let total_bytes: u64 = segments.iter().map(expanded_bytes).sum();
        let live_total: u64 = live.values().sum();
        if total_bytes < 2 * live_total + self.merge_dead_bytes_min.load(Ordering::Relaxed) {
            return false;
        }
        let live_of = |id: SegmentId| live.get(&id.0).copied().unwrap_or(0);
        let before_tail = segments.iter().filter(|segment| segment.sealed && segment.id < first_tail);
        let (empty, others): (Vec<&SegmentInfo>, Vec<&SegmentInfo>) =
            before_tail.partition(|segment| live_of(segment.id) == 0);
        if self.checkpoint_tail_bytes() <= empty.iter().map(|segment| segment.bytes).sum::<u64>() {
            return true;
        }
        let old_bytes: u64 = others.iter().map(|segment| expanded_bytes(segment)).sum();
        let old_live_bytes: u64 = others.iter().map(|segment| live_of(segment.id)).sum();
        let is_even = 2 * old_live_bytes + self.merge_dead_bytes_min.load(Ordering::Relaxed) <= old_bytes;
        let percent_max = if is_even { EVEN_LIVE_PERCENT_MAX } else { LIVE_PERCENT_MAX };
        let worth = |segment: &&SegmentInfo| {
            live_of(segment.id) * 100 < expanded_bytes(segment) * percent_max && self.may_merge(segment.id)
        };
        let Some(segment) = others.into_iter().filter(worth).min_by_key(|segment| live_of(segment.id)) else {
            return is_quiet && !empty.is_empty();
        };
        self.merge_or_report(segment.id);
        false
    }

    /// Whether a merge can empty the segment.
    pub(crate) fn may_merge(&self, id: SegmentId) -> bool {
        !self.unmergeable.lock().contains(&id) && !self.has_lost_values(id)
    }

    /// Merges one sealed segment, unless a snapshot has replaced that `generation` of the journal.
    pub(crate) fn merge_alone(&self, id: SegmentId, generation: u64) {
        let _state = self.cluster.as_ref().map(Cluster::lock_state);
        if self.is_loaded() && self.journal.generation() == generation && self.live_bytes().contains_key(&id.0) {
            self.merge_or_report(id);
        }
    }

    fn merge_or_report(&self, id: SegmentId) {
        // The next round of repairs deals with damage.
        if let Err(error) = self.merge_segment(id)
            && !error.is_temporary()
            && error.damaged_at().is_none()
        {
            tracing::warn!(%error, segment = id.0, "compaction failed; the segment is skipped until the next restart");
            self.unmergeable.lock().insert(id);
        }
    }

    /// Copies the live values of `id`.
    fn merge_segment(&self, id: SegmentId) -> Result<(), journal::Error> {
        let mut pace = Pace { copied_bytes: 0, since_pause_bytes: 0, is_aborted: false };
        let start = Position { segment: id, offset: 0 };
        let scanned = self.journal.scan_around_damage(start, u64::MAX, &mut |at, record| {
            if self.is_stopping() {
                pace.is_aborted = true;
                return Err("the node is stopping".into());
            }
            self.merge_record(at, record, &mut pace)
        });
        let scanned = scanned.and_then(|scanned| {
            scanned.damaged.iter().for_each(|range| self.journal.add_suspect(range.start()));
            self.merge_pages(id, &mut pace)
        });
        self.counters.merged_bytes.fetch_add(pace.copied_bytes, Ordering::Relaxed);
        match scanned {
            Err(journal::Error::Visitor { .. }) if pace.is_aborted => Ok(()),
            other => other,
        }
    }

    /// Copies the live pages of a segment. A page's record does not name its key, so this walks the directories instead.
    fn merge_pages(&self, segment: SegmentId, pace: &mut Pace) -> Result<(), journal::Error> {
        for id in self.keyspace.ids() {
            let mut next = Some(PageCursor::default());
            while let Some(cursor) = next.filter(|_| !self.is_stopping()) {
                let mut partition = self.keyspace.lock(id);
                let step = partition.move_pages(cursor, segment.0, self.clock.wall_ms())?;
                MutexGuard::unlock_fair(partition);
                pace.add(step.bytes as u64);
                next = step.next;
            }
        }
        Ok(())
    }

    fn merge_record(&self, at: Position, record: &Record<'_>, pace: &mut Pace) -> Result<(), journal::BoxError> {
        if is_page(record) {
            return Ok(());
        }
        let location = Location(at.pack());
        if record.head.kind == RecordKind::Image {
            let mut reader = Reader::new(record.body);
            while let Ok(image) = Image::decode(&mut reader) {
                self.merge_value(record.head.partition, &image, location, pace)?;
            }
            return Ok(());
        }
        let batches = batch::batches(&record.head, record.body);
        for Batch { partition, version, effects } in batches.map_err(|_| "a record's body does not match its kind")? {
            for ((db, key), (kind, image)) in last_puts(effects) {
                self.merge_value(partition, &Image { db, key, version, kind, image }, location, pace)?;
            }
        }
        Ok(())
    }

    fn merge_value(
        &self,
        id: base::PartitionId,
        image: &Image<'_>,
        location: Location,
        pace: &mut Pace,
    ) -> Result<(), journal::BoxError> {
        let mut partition = self.keyspace.lock(id);
        partition.load_if_at(image.db, image.key, location)?;
        let moved = partition.move_location(image, location, &self.journal, self.clock.wall_ms());
        drop(partition);
        let Some(bytes) = moved else {
            pace.is_aborted = true;
            return Err("no disk space for the journal".into());
        };
        pace.add(bytes);
        Ok(())
    }
}
