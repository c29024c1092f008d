//! The partitions that a transaction has locked. Nearly always there is only one, which needs no allocation.
//!
//! Deliberately not here: which partitions to lock.
//!
//! Invariant: they are in ascending order, each once.

use super::commit::{append_detached_or_stop, append_or_stop};
use super::{BeginError, Needs};
use crate::database::Stamp;
use crate::partition::Partition;
use crate::record::batch;
use crate::shard::Keyspace;
use base::{PartitionId, SharedBytes, TimeMs};
use journal::{Appended, Journal, RecordHead, RecordKind};
use parking_lot::MutexGuard;
use std::ops::{Deref, DerefMut};
use values::effect::{self, Effect};
use values::location::Location;
use values::table::Place;

/// The capacity of a new effect buffer. It holds a typical put without growing.
const EFFECTS_BYTES_MIN: usize = 256;

/// One locked partition and its changes.
pub(super) struct Part<'a> {
    pub(super) guard: MutexGuard<'a, Partition>,
    /// The partition's number, so that a search does not read the partitions.
    pub(super) id: PartitionId,
    pub(super) effects: Vec<u8>,
    pub(super) effect_count: u32,
    /// Set while the only effect is a put: its location can be set without finding the key again.
    pub(super) single_put: Option<(u8, Place)>,
    /// Whether an effect puts a whole value, so that the record is its location.
    pub(super) has_puts: bool,
    /// The value of a large string, if its put is the only effect. These bytes belong at the end of `effects`, but are
    /// not copied there.
    pub(super) detached: Option<SharedBytes>,
}

impl<'a> Part<'a> {
    /// A partition that was just locked.
    #[inline]
    pub(super) fn new(guard: MutexGuard<'a, Partition>) -> Self {
        let id = guard.id();
        Part { guard, id, effects: Vec::new(), effect_count: 0, single_put: None, has_puts: false, detached: None }
    }

    /// Counts an effect that is about to be added. The first one of a transaction uses the memory in `spare`.
    #[inline]
    pub(super) fn begin_effect(&mut self, spare: &mut Vec<u8>) {
        if self.effect_count == 0 {
            self.effects = std::mem::take(spare);
            self.effects.reserve(EFFECTS_BYTES_MIN);
        } else {
            self.attach_value();
        }
        self.effect_count += 1;
    }

    /// Clears the changes, after they were journaled or discarded. Returns their buffer.
    #[inline]
    pub(super) fn take_changes(&mut self) -> Vec<u8> {
        (self.effect_count, self.single_put, self.has_puts, self.detached) = (0, None, false, None);
        std::mem::take(&mut self.effects)
    }

    /// Deletes the body strings that no job refers to after these changes.
    #[cold]
    pub(super) fn delete_unneeded(&mut self, time: TimeMs) {
        self.attach_value();
        self.single_put = None;
        let stamp = Stamp { version: self.guard.version().next(), time, location: Location::PENDING, access: 0 };
        for (db, string) in self.guard.job_bodies.take_unneeded() {
            let name = string.string_name();
            if self.guard.find(db, &name).is_some() {
                effect::put_delete(&mut self.effects, db, &name);
                self.guard.apply(db, &Effect::Delete { key: &name }, &stamp).expect("a deletion has no image");
                self.effect_count += 1;
            }
        }
    }

    /// The head of the record for these changes.
    #[inline]
    pub(super) fn head(&self, kind: RecordKind, time: TimeMs, term: u64) -> RecordHead {
        let (partition, version) = (self.guard.id(), self.guard.version().next());
        RecordHead { kind, partition, version, time, term }
    }

    /// Journals the changes as a record of their own. There must be some.
    #[inline]
    pub(super) fn commit(&mut self, journal: &Journal, time: TimeMs) {
        let head = self.head(RecordKind::Batch, time, journal.term());
        let appended = match &self.detached {
            None => append_or_stop(journal, &head, &self.effects),
            Some(value) => append_detached_or_stop(journal, &head, &self.effects, value),
        };
        self.finish(appended, self.effects.len());
    }

    /// Advances the version and sets the locations, after the changes were appended in a record of this size.
    #[inline]
    pub(super) fn finish(&mut self, appended: Appended, body_bytes: usize) {
        let version = self.guard.version().next();
        self.guard.set_version(version);
        self.guard.revealed = appended.end;
        let location = Location(appended.start.pack());
        match self.single_put {
            Some((db, place)) => {
                let value_bytes = self.detached.as_ref().map_or(self.effects.len(), |_| body_bytes);
                self.guard.db_mut(db).set_location(place, batch::location_in(location, body_bytes, value_bytes));
            }
            None if self.has_puts => self.guard.set_locations(&self.effects, location, body_bytes),
            None => {}
        }
    }
}

/// Partitions that are locked for a transaction that has not begun yet; see [`Tx::over`](super::Tx::over).
pub struct LockedPartitions<'a>(pub(super) Parts<'a>);

impl<'a> LockedPartitions<'a> {
    /// Locks the partitions `ids`, which must be strictly ascending.
    #[inline]
    pub fn take(keyspace: &'a Keyspace, ids: &[PartitionId]) -> LockedPartitions<'a> {
        Self::take_with(ids, |id| Ok(keyspace.lock(id))).expect("a lock is taken sooner or later")
    }

    /// As [`LockedPartitions::take`], for client commands. Fails if it would have to wait for a slow script, if the command needs the leader
    /// and this node is not the leader, or if `yields` returns true. That is called before and after each long wait.
    #[inline(always)]
    pub fn take_or_yield(
        keyspace: &'a Keyspace,
        ids: &[PartitionId],
        needs: impl Fn() -> Needs,
        yields: impl Fn() -> bool + Copy,
    ) -> Result<LockedPartitions<'a>, BeginError> {
        Self::take_with(ids, |id| {
            let guard = keyspace.lock_unless_busy(id, yields).ok_or(BeginError::Busy)?;
            if guard.is_closed && (guard.is_reloading || needs() == Needs::Leader) {
                Err(BeginError::NotLeader)
            } else {
                Ok(guard)
            }
        })
    }

    #[inline(always)]
    fn take_with(
        ids: &[PartitionId],
        lock: impl Fn(PartitionId) -> Result<MutexGuard<'a, Partition>, BeginError>,
    ) -> Result<LockedPartitions<'a>, BeginError> {
        debug_assert!(ids.is_sorted_by(|a, b| a < b), "partitions are locked in ascending order");
        if let [id] = ids {
            return Ok(LockedPartitions(Parts::One(Part::new(lock(*id)?))));
        }
        let mut parts = Vec::with_capacity(ids.len());
        for id in ids {
            parts.push(Part::new(lock(*id)?));
        }
        Ok(LockedPartitions(Parts::Several(parts)))
    }
}

/// The locked partitions of a transaction, in ascending order. A single one is stored inline.
pub(super) enum Parts<'a> {
    One(Part<'a>),
    Several(Vec<Part<'a>>),
}

impl<'a> Parts<'a> {
    /// Inserts one at `index`.
    #[cold]
    pub(super) fn insert(&mut self, index: usize, part: Part<'a>) {
        let mut parts = match std::mem::replace(self, Parts::Several(Vec::new())) {
            Parts::One(one) => vec![one],
            Parts::Several(parts) => parts,
        };
        parts.insert(index, part);
        *self = Parts::Several(parts);
    }
}

impl<'a> Deref for Parts<'a> {
    type Target = [Part<'a>];

    #[inline(always)]
    fn deref(&self) -> &[Part<'a>] {
        match self {
            Parts::One(part) => std::slice::from_ref(part),
            Parts::Several(parts) => parts,
        }
    }
}

impl DerefMut for Parts<'_> {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut Self::Target {
        match self {
            Parts::One(part) => std::slice::from_mut(part),
            Parts::Several(parts) => parts,
        }
    }
}
