//! Shows each record that a transaction commits to a *tracer*, together with the state after it (ADR 0089).
//!
//! The partitions are still locked, so the tracer gets the records of one key in their order. They may not be durable yet.
//!
//! Deliberately not here: records that are replayed. So a trace ends when its node stops leading.
//!
//! Invariant: a trace begins while all partitions are locked. So each record is wholly before it, or wholly in it.

use super::Keyspace;
use crate::index::entry::Stored;
use crate::partition::{Fact, Partition};
use crate::record::fetch::{self, Spilled};
use base::TimeMs;
use journal::{Journal, Position, ReadMode};
use std::sync::Arc;
use std::time::Duration;
use values::value::{Kind, Value};

const LOCK_WAIT_MAX: Duration = Duration::from_millis(100);

/// Receives committed records.
pub trait Tracer: Send + Sync {
    /// Must not block or lock a partition. Returns whether it wants further records.
    fn on_record(&self, record: &TracedRecord<'_>) -> bool;
}

/// The changes of one partition.
#[derive(Clone, Copy)]
pub struct TracedBatch<'t> {
    /// The state after them.
    pub partition: &'t Partition,
    /// The encoded effects.
    pub effects: &'t [u8],
}

/// A record that was just appended.
pub struct TracedRecord<'t> {
    /// At least one.
    pub batches: &'t [TracedBatch<'t>],
    /// Where it ends.
    pub end: Position,
    pub(crate) journal: &'t Journal,
}

/// The value of a key could not be read.
#[derive(Clone, Copy, Debug)]
pub struct Unreadable;

impl<'t> TracedBatch<'t> {
    /// What the effects do not say.
    pub fn facts(&self) -> &'t [Fact] {
        &self.partition.facts
    }

    /// The type and the expiry of a key that the batch has changed, unless it is gone.
    pub fn head_of(&self, db: u8, key: &[u8]) -> Option<(Kind, Option<TimeMs>)> {
        let entry = self.partition.index(db).entry(self.partition.find_resident(db, key)?);
        Some((entry.kind(), entry.expires()))
    }
}

impl TracedRecord<'_> {
    /// Calls `read` with the value of a key that has a [head](TracedBatch::head_of). A spilled one is read from the journal.
    pub fn with_value<R>(
        &self,
        TracedBatch { partition, .. }: TracedBatch<'_>,
        (db, key): (u8, &[u8]),
        read: impl FnOnce(Stored<'_>) -> R,
    ) -> Result<R, Unreadable> {
        let entry = partition.index(db).entry(partition.find_resident(db, key).ok_or(Unreadable)?);
        if !matches!(entry.stored(), Stored::Spilled) {
            return Ok(read(entry.stored()));
        }
        let image = fetch::read(self.journal, &Spilled::of(partition.id(), db, &entry), ReadMode::Wait);
        let image = image.ok().flatten().ok_or(Unreadable)?;
        Ok(match entry.kind() {
            Kind::String => read(Stored::Inline(&image)),
            kind => read(Stored::Boxed(&Value::decode_image(kind, &image).map_err(|_| Unreadable)?)),
        })
    }
}

impl Keyspace {
    /// Calls `work` while all partitions are locked. `tracer` gets all records after that. A keyspace keeps its first tracer.
    ///
    /// Returns `None` if a partition stays locked, because the others must not wait for a slow script.
    pub fn begin_trace<R>(&self, tracer: &Arc<dyn Tracer>, work: impl FnOnce() -> R) -> Option<R> {
        self.tracer.get_or_init(|| Arc::clone(tracer));
        let mut partitions: Vec<_> = self.ids().map(|id| self.lock_within(id, LOCK_WAIT_MAX)).collect::<Option<_>>()?;
        for partition in &mut partitions {
            (partition.is_traced, partition.facts) = (true, Vec::new());
        }
        Some(work())
    }

    pub(crate) fn tracer(&self) -> Option<&dyn Tracer> {
        self.tracer.get().map(|tracer| &**tracer)
    }
}
