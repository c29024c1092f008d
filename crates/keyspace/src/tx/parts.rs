//! The partitions that a transaction has locked. Nearly always there is only one, which needs no allocation.
//!
//! A script may lock all partitions, and use few. So [`Parts`] records which ones were borrowed mutably, and keeps running totals
//! of their changes. The cost of a command in a script then does not depend on the number of locks.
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
use std::ops::{Deref, Index, IndexMut};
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

    #[inline(always)]
    fn totals(&self) -> Totals {
        if self.effect_count == 0 {
            return Totals::default();
        }
        let changed_bytes = self.effects.len() + self.detached.as_ref().map_or(0, |value| value.len());
        Totals { changed_bytes, undo_bytes: self.guard.undo_bytes() }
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
        self.finish(appended, self.effects.len(), time);
    }

    /// Advances the version and sets the locations, after the changes were appended in a record of this size.
    #[inline]
    pub(super) fn finish(&mut self, appended: Appended, body_bytes: usize, time: TimeMs) {
        self.guard.index_batch(time);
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
        Ok(LockedPartitions(Parts::Several(Several::new(parts, Used::NONE))))
    }
}

/// The size of changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    /// As the record will hold them.
    pub(super) changed_bytes: usize,
    /// About the memory that their undo logs add to that of the keys.
    pub(super) undo_bytes: usize,
}

impl Totals {
    fn of<'p>(parts: impl Iterator<Item = &'p Part<'p>>) -> Totals {
        parts.map(Part::totals).fold(Totals::default(), Totals::plus)
    }

    #[inline]
    fn plus(self, other: Totals) -> Totals {
        Totals {
            changed_bytes: self.changed_bytes + other.changed_bytes,
            undo_bytes: self.undo_bytes + other.undo_bytes,
        }
    }

    #[inline]
    fn minus(self, other: Totals) -> Totals {
        Totals {
            changed_bytes: self.changed_bytes - other.changed_bytes,
            undo_bytes: self.undo_bytes - other.undo_bytes,
        }
    }
}

/// A bit for the index of each part that was ever borrowed mutably. The highest bit stands for all further indexes.
#[derive(Clone, Copy, Default)]
struct Used(i64);

impl Used {
    const NONE: Used = Used(0);
    const FIRST: Used = Used(1);
    const ALL: Used = Used(-1);

    #[inline(always)]
    fn add(&mut self, index: usize) {
        self.0 |= 1 << index.min(63);
    }

    /// The items at these indexes.
    #[inline(always)]
    fn of<I: Iterator>(self, items: I) -> UsedItems<I> {
        UsedItems { bits: self.0, items }
    }
}

#[derive(Clone)]
struct UsedItems<I> {
    bits: i64,
    items: I,
}

impl<I: Iterator> Iterator for UsedItems<I> {
    type Item = I::Item;

    #[inline(always)]
    fn next(&mut self) -> Option<I::Item> {
        let skipped = (self.bits != 0).then(|| self.bits.trailing_zeros())?;
        // An arithmetic shift keeps the highest bit.
        self.bits = self.bits >> skipped >> 1;
        self.items.nth(skipped as usize)
    }
}

/// The locked partitions of a transaction, in ascending order. A single one is stored inline.
pub(super) enum Parts<'a> {
    One(Part<'a>),
    Several(Several<'a>),
}

/// Any number of locked partitions but one.
#[derive(Default)]
pub(super) struct Several<'a> {
    parts: Vec<Part<'a>>,
    used: Used,
    /// The index of the part that was last borrowed mutably, and the totals of the others, which cannot have changed since.
    /// `None` if any used part may have changed.
    current: Option<(usize, Totals)>,
}

impl<'a> Several<'a> {
    fn new(parts: Vec<Part<'a>>, used: Used) -> Self {
        Several { parts, used, current: None }
    }

    #[inline(always)]
    fn totals(&self) -> Totals {
        let totals = match self.current {
            Some((index, others)) => others.plus(self.parts[index].totals()),
            None => Totals::of(self.used.of(self.parts.iter())),
        };
        debug_assert_eq!(totals, Totals::of(self.parts.iter()), "a part changes only while it is borrowed");
        totals
    }

    #[inline(never)]
    fn make_current(&mut self, index: usize) {
        self.current = Some((index, self.totals().minus(self.parts[index].totals())));
        self.used.add(index);
    }
}

impl<'a> Parts<'a> {
    /// Inserts one at `index`.
    #[cold]
    pub(super) fn insert(&mut self, index: usize, part: Part<'a>) {
        let mut parts = match std::mem::replace(self, Parts::Several(Several::default())) {
            Parts::One(one) => vec![one],
            Parts::Several(several) => several.parts,
        };
        parts.insert(index, part);
        *self = Parts::Several(Several::new(parts, Used::ALL));
    }

    /// The size of all changes.
    #[inline]
    pub(super) fn totals(&self) -> Totals {
        match self {
            Parts::One(part) => part.totals(),
            Parts::Several(several) => several.totals(),
        }
    }

    #[inline(always)]
    fn used(&self) -> Used {
        match self {
            Parts::One(_) => Used::FIRST,
            Parts::Several(several) => several.used,
        }
    }

    /// The indexes of the parts that may have changes.
    #[inline]
    pub(super) fn used_indexes(&self) -> impl Iterator<Item = usize> + use<> {
        self.used().of(0..self.len())
    }

    /// The parts that have changes.
    #[inline(always)]
    pub(super) fn changed(&self) -> impl Iterator<Item = &Part<'a>> + Clone {
        self.used().of(self.iter()).filter(|part| part.effect_count != 0)
    }

    /// The parts that have changes.
    #[inline(always)]
    pub(super) fn changed_mut(&mut self) -> impl Iterator<Item = &mut Part<'a>> {
        self.used_mut().filter(|part| part.effect_count != 0)
    }

    /// The parts that were ever borrowed mutably. The others have no changes, no garbage and no new size.
    #[inline(always)]
    pub(super) fn used_mut(&mut self) -> impl Iterator<Item = &mut Part<'a>> {
        let (used, parts) = match self {
            Parts::One(part) => (Used::FIRST, std::slice::from_mut(part)),
            Parts::Several(several) => {
                several.current = None;
                (several.used, &mut several.parts[..])
            }
        };
        used.of(parts.iter_mut())
    }

    /// All parts, which count as used from now on.
    pub(super) fn all_mut(&mut self) -> impl Iterator<Item = &mut Part<'a>> {
        if let Parts::Several(several) = self {
            several.used = Used::ALL;
        }
        self.used_mut()
    }
}

impl<'a> Deref for Parts<'a> {
    type Target = [Part<'a>];

    #[inline(always)]
    fn deref(&self) -> &[Part<'a>] {
        match self {
            Parts::One(part) => std::slice::from_ref(part),
            Parts::Several(several) => &several.parts,
        }
    }
}

impl<'a> Index<usize> for Parts<'a> {
    type Output = Part<'a>;

    #[inline(always)]
    fn index(&self, index: usize) -> &Part<'a> {
        &(**self)[index]
    }
}

impl IndexMut<usize> for Parts<'_> {
    #[inline(always)]
    fn index_mut(&mut self, index: usize) -> &mut Self::Output {
        match self {
            Parts::One(part) => &mut std::slice::from_mut(part)[index],
            Parts::Several(several) => {
                if several.current.is_none_or(|(current, _)| current != index) {
                    several.make_current(index);
                }
                &mut several.parts[index]
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_used_index_is_left_out_whatever_the_number_of_parts() {
        let listed = |indexes: &[usize], count| {
            let mut used = Used::NONE;
            for index in indexes {
                used.add(*index);
            }
            used.of(0..count).collect::<Vec<_>>()
        };
        assert_eq!(listed(&[], 64), [0; 0]);
        assert_eq!(listed(&[62, 0, 5, 5], 1024), [0, 5, 62]);
        assert_eq!(listed(&[63], 64), [63]);
        assert_eq!(listed(&[1, 65], 67), [1, 63, 64, 65, 66]);
        assert_eq!(Used::ALL.of(0..128).count(), 128);
    }
}
