//! The undo log of a partition: what a transaction has changed in memory, so that it can abort (ADR 0064).
//!
//! | change | saved |
//! |---|---|
//! | put, delete | the former entry, or its absence; a large value that has a location needs only that |
//! | a large value that has a location | that location |
//! | a small or a paged value, a run | a copy; that of a paged one shares its pages |
//! | a large collection or document, a stream, a queue, a patched string | the metadata, and the elements that change (`inverse.rs`) |
//! | the pages of a stream | a copy of the one map that changes (`values/src/stream/undo.rs`) |
//! | flush, swap | the database, the numbers |
//!
//! Once the whole entry of a key is saved, its later changes are not logged. After a savepoint, it is saved again, but only until
//! that savepoint is released.
//!
//! Deliberately not here: effects, events and wake-ups, which wait for the commit (`tx/abort.rs`).
//!
//! Invariants: a rollback reads nothing from disk. The log is empty while the partition is unlocked.

use super::inverse::{Inverse, detach_removed};
use super::job_bodies::BodyMark;
use super::release::SPILLED_BYTES_MIN;
use super::{Applied, Database, ExpiredCounts, Flushed, Garbage, Partition, Stamp, has_expired};
use crate::index::entry::{EntryRef, Meta, Payload, Stored};
use base::{DB_COUNT, TimeMs, Truncated, Version};
use std::ops::Range;
use values::effect::Effect;
use values::hasher::hash_bytes;
use values::location::Location;
use values::pages::PageMap;
use values::stream::{MapName, SavedMap};
use values::table::Place;
use values::value::{Kind, Value};

/// A larger value that has a location is not kept in memory for a rollback.
const KEPT_VALUE_BYTES_MAX: usize = 1 << 10;
/// The memory that a log keeps for the next transaction.
const SPARE_STEPS_MAX: usize = 64;
const SPARE_BYTES_MAX: usize = 4 << 10;
/// A larger buffer grows by an eighth instead of doubling, because `ulimit -d` counts unused capacity.
const DOUBLED_BYTES_MAX: usize = 4 << 20;
/// The memory for a step of this size is checked before it is saved. Smaller ones are checked together, between the commands.
const LARGE_STEP_BYTES_MIN: usize = 4 << 20;

/// The changes of one transaction in one partition, the oldest first.
#[derive(Default)]
pub(super) struct UndoLog {
    steps: Vec<Step>,
    /// The keys, strings and effects that the steps refer to.
    bytes: Vec<u8>,
    /// The bytes that were allocated for single steps.
    heap_bytes: usize,
    /// The steps that have saved a whole entry or a whole map, by [`UndoLog::id_of`].
    whole: foldhash::HashMap<u64, usize>,
    /// The number of steps before the latest savepoint. These do not restore what a rollback to it needs.
    floor: usize,
    start: UndoMark,
}

/// The state of a partition at a savepoint.
#[derive(Clone, Copy, Default)]
pub(crate) struct UndoMark {
    step_count: usize,
    byte_count: usize,
    heap_bytes: usize,
    /// The floor before the savepoint.
    floor: usize,
    expired: ExpiredCounts,
    job_bodies: BodyMark,
    kept_file_count: usize,
    dropped_file_count: usize,
    fact_count: usize,
}

struct Step {
    db: u8,
    key: Range<usize>,
    saved: Saved,
}

enum Saved {
    Absent,
    Whole(Meta, Former),
    /// With the length of the value's image.
    Changed(Meta, u32, Inverse),
    StreamMap(SavedMap),
    /// The value was being converted into pages. Removing it ends that.
    Converting,
    Flushed(Box<Database>),
    Swapped([u8; DB_COUNT]),
}

/// The value of a saved entry. The numbers are the length of its image.
enum Former {
    Inline(Range<usize>),
    Int(i64),
    /// With the deadline of its fields.
    Spilled(Kind, u32, Option<TimeMs>),
    /// `None` until it has left the index.
    Moved(Option<Box<Value>>, u32),
    Copied(Box<Value>, u32),
}

fn name_of(db: u8, key: &[u8]) -> u64 {
    hash_bytes(key) ^ u64::from(db)
}

/// The stamp of changes that a rollback makes. Nothing has expired for them.
fn stamp_of(version: Version) -> Stamp {
    Stamp { version, time: TimeMs(i64::MIN), location: Location::NONE, access: 0 }
}

/// Keeps a large buffer from doubling.
#[inline]
fn reserve_gradually<T>(buffer: &mut Vec<T>) {
    if DOUBLED_BYTES_MAX <= size_of_val(&buffer[..]) && buffer.capacity() - buffer.len() < buffer.len() / 32 {
        buffer.reserve_exact(buffer.len() / 8);
    }
}

impl Saved {
    /// Whether it restores a whole entry or a whole map, whatever changes follow.
    fn is_whole(&self) -> bool {
        matches!(self, Saved::Absent | Saved::Whole(..) | Saved::StreamMap(_))
    }

    fn map(&self) -> Option<MapName<'_>> {
        if let Saved::StreamMap(map) = self { Some(map.name()) } else { None }
    }

    /// The bytes that were allocated for it. A value that was only moved here takes no more than before, and the pager counts the
    /// pages that a copy keeps.
    fn heap_bytes(&self) -> usize {
        match self {
            Saved::Whole(_, Former::Copied(value, _)) if !value.is_paged() => value.bytes(),
            Saved::Changed(.., inverse) => inverse.heap_bytes(),
            Saved::Flushed(_) => size_of::<Database>(),
            _ => 0,
        }
    }
}

impl UndoLog {
    fn store(&mut self, bytes: &[u8]) -> Range<usize> {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        start..self.bytes.len()
    }

    fn push(&mut self, db: u8, key: &[u8], saved: Saved) {
        let awaits_value = |step: &Step| matches!(step.saved, Saved::Whole(_, Former::Moved(None, _)));
        assert!(!self.steps.last().is_some_and(awaits_value), "a removed value is kept before the next change");
        let key = self.store(key);
        self.steps.push(Step { db, key, saved });
        self.count_step(self.steps.len() - 1);
        reserve_gradually(&mut self.bytes);
        reserve_gradually(&mut self.steps);
    }

    /// Adds a step to `whole` and `heap_bytes`.
    #[inline]
    fn count_step(&mut self, index: usize) {
        let Step { db, key, saved } = &self.steps[index];
        if saved.is_whole() {
            self.whole.insert(self.id_of(*db, &self.bytes[key.clone()], saved.map()), index);
        }
        self.heap_bytes += saved.heap_bytes();
    }

    /// Removes the last step, if there are more than `count`.
    #[inline]
    fn pop_above(&mut self, count: usize) -> Option<Step> {
        if count < self.steps.len() { self.steps.pop() } else { None }
    }

    /// A hash of an entry or of one of its maps, which differs for each savepoint.
    #[inline]
    fn id_of(&self, db: u8, key: &[u8], map: Option<MapName<'_>>) -> u64 {
        let map_hash = match map {
            None => 0,
            Some(MapName::Entries) => u64::MAX,
            Some(MapName::Pending(group)) => hash_bytes(group).rotate_left(1),
        };
        name_of(db, key) ^ map_hash ^ ((self.floor as u64) << u8::BITS)
    }

    /// Whether the whole entry of a key was saved since the latest savepoint.
    fn covers(&self, db: u8, key: &[u8]) -> bool {
        self.find_whole(db, key, None).is_some()
    }

    /// The step since the latest savepoint that has saved this `map` of a key; without a `map`, its whole entry.
    #[inline]
    fn find_whole(&self, db: u8, key: &[u8], map: Option<MapName<'_>>) -> Option<usize> {
        let index = *self.whole.get(&self.id_of(db, key, map))?;
        let step = self.steps.get(index).filter(|step| self.floor <= index && step.saved.is_whole())?;
        (step.saved.map() == map && step.db == db && self.bytes[step.key.clone()] == *key).then_some(index)
    }

    /// Whether the first `count` steps restore all that `step` does.
    fn supersedes(&self, step: &Step, count: usize) -> bool {
        let has = |map| self.find_whole(step.db, &self.bytes[step.key.clone()], map).is_some_and(|index| index < count);
        !matches!(step.saved, Saved::Flushed(_) | Saved::Swapped(_)) && (has(None) || has(step.saved.map()))
    }

    /// Takes a value that has just left the index, if the last step waits for it. Otherwise returns it.
    pub(super) fn keep(&mut self, value: Option<Box<Value>>) -> Option<Box<Value>> {
        match self.steps.last_mut() {
            Some(Step { saved: Saved::Whole(_, Former::Moved(kept @ None, _)), .. }) => std::mem::replace(kept, value),
            _ => value,
        }
    }

    pub(super) fn keep_flushed(&mut self, db: u8, flushed: Database) {
        self.push(db, &[], Saved::Flushed(Box::new(flushed)));
    }
}

impl Partition {
    /// Whether changes are being logged.
    #[inline]
    pub(crate) fn is_undoable(&self) -> bool {
        self.is_undoable
    }

    /// Logs all changes from now on, until [`Partition::end_undo`].
    pub(crate) fn begin_undo(&mut self) {
        assert!(self.undo.steps.is_empty(), "the last transaction has ended its log");
        self.is_undoable = true;
        self.undo.start = self.undo_mark();
    }

    /// The present state, for [`Partition::roll_back`].
    pub(crate) fn undo_mark(&mut self) -> UndoMark {
        assert!(self.is_undoable, "only a log has marks");
        UndoMark {
            floor: std::mem::replace(&mut self.undo.floor, self.undo.steps.len()),
            heap_bytes: self.undo.heap_bytes,
            step_count: self.undo.steps.len(),
            byte_count: self.undo.bytes.len(),
            expired: self.expired,
            job_bodies: self.job_bodies.mark(),
            kept_file_count: self.blobs.file_changes.kept.len(),
            dropped_file_count: self.blobs.file_changes.dropped.len(),
            fact_count: self.facts.len(),
        }
    }

    fn assert_valid(&self, mark: &UndoMark) {
        assert!(self.is_undoable, "a mark ends with its log");
        assert!(mark.step_count <= self.undo.steps.len(), "a rollback ends all later marks");
        assert!(mark.byte_count <= self.undo.bytes.len(), "the bytes of a step stay as long as the step");
    }

    /// About the memory that the log adds to that of the keys.
    #[inline]
    pub(crate) fn undo_bytes(&self) -> usize {
        let UndoLog { steps, bytes, heap_bytes, whole, .. } = &self.undo;
        size_of_val(&steps[..]) + bytes.len() + heap_bytes + 2 * whole.len() * size_of::<(u64, usize)>()
    }

    /// Gives up the latest mark, and drops what only a rollback to it needs.
    pub(crate) fn release_mark(&mut self, mark: &UndoMark) {
        self.assert_valid(mark);
        let log = &mut self.undo;
        (log.floor, log.heap_bytes) = (mark.step_count, mark.heap_bytes);
        for step in &log.steps[mark.step_count..] {
            log.whole.remove(&log.id_of(step.db, &log.bytes[step.key.clone()], step.saved.map()));
        }
        log.floor = mark.floor;
        // In place, because a second buffer might not fit.
        let mut kept_count = mark.step_count;
        for index in mark.step_count..log.steps.len() {
            if !log.supersedes(&log.steps[index], kept_count) {
                log.steps.swap(kept_count, index);
                log.count_step(kept_count);
                kept_count += 1;
            }
        }
        self.is_undoable = false;
        self.discard_steps(kept_count);
        self.is_undoable = true;
    }

    /// Drops all steps but the first `kept_count`.
    #[inline]
    fn discard_steps(&mut self, kept_count: usize) {
        while let Some(step) = self.undo.pop_above(kept_count) {
            match step.saved {
                Saved::Whole(_, Former::Moved(value, _)) => self.discard(value),
                Saved::Flushed(db) => self.discard_db(*db),
                _ => {}
            }
        }
    }

    /// Makes all logged changes final.
    pub(crate) fn end_undo(&mut self) {
        self.is_undoable = false;
        self.discard_steps(0);
        let UndoLog { steps, bytes, heap_bytes, whole, .. } = &mut self.undo;
        *heap_bytes = 0;
        bytes.clear();
        whole.clear();
        if SPARE_STEPS_MAX < steps.capacity() || SPARE_BYTES_MAX < bytes.capacity() {
            self.undo = UndoLog::default();
        }
    }

    pub(super) fn discard_db(&mut self, mut db: Database) {
        db.release_key_files();
        if !db.index().is_empty() || db.key_files().is_some() {
            self.garbage.push(Garbage::Flushed(Box::new(Flushed(db))));
        }
    }

    /// Whether the log is long and memory is short, so that it should keep as few values in memory as it can.
    fn is_log_pressed(&self) -> bool {
        SPARE_STEPS_MAX < self.undo.steps.len() && self.pager.headroom().is_used_up()
    }

    /// The value of an entry by its location, if it is spilled or that is worth it.
    fn by_location(&self, db: u8, entry: &EntryRef<'_>) -> Option<Former> {
        let is_large = || {
            KEPT_VALUE_BYTES_MAX < entry.value_bytes()
                || (self.is_log_pressed() && SPILLED_BYTES_MIN <= entry.value_bytes())
        };
        let is_worth = || is_large() && self.is_spillable(entry);
        (entry.location().is_known() && (matches!(entry.stored(), Stored::Spilled) || is_worth()))
            .then(|| Former::Spilled(entry.kind(), entry.value_bytes() as u32, self.db(db).fields_deadline(entry)))
    }

    /// Returns a function that tells whether a rollback would change the value of a key in place, or leave it without a location.
    /// Such a value must stay in memory.
    pub(crate) fn needed_for_rollback(&self) -> impl Fn(u8, &[u8]) -> bool + use<> {
        let is_in_place = |step: &&Step| match &step.saved {
            Saved::Changed(meta, _, inverse) => !matches!(inverse, Inverse::Nothing) || !meta.location.is_known(),
            _ => false,
        };
        let steps = self.undo.steps.iter().filter(is_in_place);
        let names: foldhash::HashSet<u64> =
            steps.map(|step| name_of(step.db, &self.undo.bytes[step.key.clone()])).collect();
        move |db, key| names.contains(&name_of(db, key))
    }

    /// Saves an entry that is about to be replaced or removed. Its boxed value must then go to [`UndoLog::keep`].
    #[inline(never)]
    pub(super) fn save_entry(&mut self, db: u8, key: &[u8]) {
        if self.undo.covers(db, key) {
            return;
        }
        let Some((_, entry)) = self.dbs[usize::from(db)].index().find_entry(hash_bytes(key), key) else {
            return self.undo.push(db, key, Saved::Absent);
        };
        let former = self.by_location(db, &entry).unwrap_or_else(|| match entry.stored() {
            Stored::Inline(bytes) => Former::Inline(self.undo.store(bytes)),
            Stored::Int(number) => Former::Int(number),
            Stored::Spilled => unreachable!("a spilled value has a location"),
            Stored::Boxed(_) => Former::Moved(None, entry.value_bytes() as u32),
        });
        if self.db(db).is_moving_to_pages() && self.db(db).is_paging(key) {
            self.undo.push(db, key, Saved::Converting);
        }
        self.undo.push(db, key, Saved::Whole(entry.meta_to_keep(), former));
    }

    /// About the memory that the log takes for an effect, if that is much.
    pub(crate) fn large_undo_bytes(&self, db: u8, effect: &Effect<'_>) -> Option<usize> {
        let key = effect.key().filter(|_| !effect.is_blind())?;
        let entry = self.index(db).entry(self.find(db, key)?);
        let Stored::Boxed(value) = entry.stored() else { return None };
        let value_bytes = if let Value::List(list) = value { list.expanded_bytes() } else { value.bytes() };
        let has_inverse = || !value.is_paged() && !self.undo.covers(db, key) && self.by_location(db, &entry).is_none();
        let bytes =
            if LARGE_STEP_BYTES_MIN <= value_bytes && has_inverse() { Inverse::estimate(value, effect) } else { 0 };
        (LARGE_STEP_BYTES_MIN <= bytes).then_some(bytes)
    }

    /// As [`Partition::apply`], after it has saved what the effect changes in place.
    #[inline(never)]
    pub(super) fn apply_undoably(&mut self, db: u8, effect: &Effect<'_>, stamp: &Stamp) -> Result<Applied, Truncated> {
        if let Effect::SwapDbs { .. } = effect {
            self.undo.push(db, &[], Saved::Swapped(self.db_map));
        }
        let Some(key) = effect.key().filter(|key| !effect.is_blind() && !self.undo.covers(db, key)) else {
            return self.apply_final(db, effect, stamp);
        };
        let is_current = |place: &Place| !has_expired(self.index(db).entry(*place).expires(), stamp.time);
        let Some(place) = self.find(db, key).filter(is_current) else { return self.apply_final(db, effect, stamp) };
        let changes_value = !matches!(effect, Effect::Expire { .. } | Effect::Revise { .. });
        if changes_value && self.save_copy(db, key, place, stamp.time) {
            return self.apply_final(db, effect, stamp);
        }
        let entry = self.index(db).entry(place);
        let (meta, image_bytes) = (entry.meta(), entry.value_bytes() as u32);
        let Some((inverse, removed, rest)) = detach_removed(self.db_mut(db), place, effect) else {
            let inverse = self.invert(db, key, place, effect, stamp.time);
            self.undo.push(db, key, Saved::Changed(meta, image_bytes, inverse));
            return self.apply_final(db, effect, stamp);
        };
        self.undo.push(db, key, Saved::Changed(meta, image_bytes, inverse));
        let (meta, inverse) = (self.index(db).entry(place).meta(), self.invert(db, key, place, &rest, stamp.time));
        self.undo.push(db, key, Saved::Changed(meta, image_bytes, inverse));
        let applied = self.apply_final(db, &rest, stamp)?;
        Ok(Applied { removed: applied.removed + removed, ..applied })
    }

    /// The inverse of an effect on the value at `place`. Saves the map that it changes in a stream, unless the log has that.
    fn invert(&mut self, db: u8, key: &[u8], place: Place, effect: &Effect<'_>, now: TimeMs) -> Inverse {
        let value = self.dbs[usize::from(db)].index().entry(place).stored();
        let inverse = Inverse::of(value, db, effect, now, &mut self.undo.bytes);
        if let (Inverse::Stream(saved), Stored::Boxed(Value::Stream(stream))) = (&inverse, value)
            && let Some(map) = saved.changed_map()
            && self.undo.find_whole(db, key, Some(map)).is_none()
        {
            self.undo.push(db, key, Saved::StreamMap(stream.save_map(map)));
        }
        inverse
    }

    /// Saves a copy of a value that is about to change, unless an inverse is cheaper. Returns whether it did.
    fn save_copy(&mut self, db: u8, key: &[u8], place: Place, now: TimeMs) -> bool {
        self.finish_paging_of(db, key, now);
        let entry = self.dbs[usize::from(db)].index().entry(place);
        let former = match entry.stored() {
            Stored::Boxed(value) => self
                .by_location(db, &entry)
                .or_else(|| Some(Former::Copied(Box::new(value.cheap_copy()?), entry.value_bytes() as u32))),
            // An inverse would keep the changed string from spilling.
            _ if self.is_log_pressed() => self.by_location(db, &entry),
            _ => None,
        };
        let Some(former) = former else { return false };
        self.undo.push(db, key, Saved::Whole(entry.meta_to_keep(), former));
        true
    }

    /// Lets the pages that saved copies share leave memory, if the journal has them.
    pub(crate) fn release_saved_pages(&mut self) {
        for step in &mut self.undo.steps {
            match &mut step.saved {
                Saved::Whole(_, Former::Copied(value, _)) => value.each_map(PageMap::release_written_pages),
                Saved::StreamMap(map) => map.pages_mut().into_iter().for_each(PageMap::release_written_pages),
                _ => {}
            }
        }
    }

    /// Undoes all changes since `mark`. Without one, undoes all logged changes, and ends the log.
    ///
    /// # Cost
    /// About that of the changes. A paged collection takes time in proportion to its directory.
    pub(crate) fn roll_back(&mut self, mark: Option<UndoMark>, now: TimeMs) {
        let target = mark.unwrap_or(self.undo.start);
        self.assert_valid(&target);
        let mut bytes = std::mem::take(&mut self.undo.bytes);
        self.is_undoable = false;
        while let Some(Step { db, key, saved }) = self.undo.pop_above(target.step_count) {
            self.undo_step(db, &bytes[key], saved, &bytes, now);
        }
        bytes.truncate(target.byte_count);
        self.undo.heap_bytes = target.heap_bytes;
        (self.undo.bytes, self.undo.floor, self.expired) = (bytes, target.step_count, target.expired);
        self.job_bodies.roll_back(target.job_bodies);
        self.blobs.file_changes.kept.truncate(target.kept_file_count);
        self.blobs.file_changes.dropped.truncate(target.dropped_file_count);
        self.facts.truncate(target.fact_count);
        if mark.is_some() { self.is_undoable = true } else { self.end_undo() }
    }

    fn undo_step(&mut self, db: u8, key: &[u8], saved: Saved, bytes: &[u8], now: TimeMs) {
        match saved {
            Saved::Absent => _ = self.delete(db, key, &stamp_of(self.version)),
            Saved::Whole(meta, former) => {
                self.delete(db, key, &stamp_of(meta.version));
                let deadline = if let Former::Spilled(.., deadline) = former { deadline } else { None };
                self.insert_entry(db, key, former.into_payload(bytes), &meta);
                if deadline.is_some() {
                    self.db_mut(db).set_spilled_deadline(key, deadline);
                }
            }
            Saved::Converting => self.finish_paging(db, key, now),
            Saved::StreamMap(map) => {
                let restored = self.change_paged(db, key, |value| match value {
                    Value::Stream(stream) => stream.restore_map(map),
                    _ => unreachable!("the later steps were undone"),
                });
                assert!(restored.is_some(), "a paged stream stays in the index");
            }
            Saved::Changed(meta, image_bytes, inverse) => {
                self.apply_inverse(db, key, inverse, bytes, &stamp_of(meta.version));
                self.db_mut(db).restore_meta(key, &meta, image_bytes);
            }
            Saved::Flushed(flushed) => {
                let later = std::mem::replace(&mut self.dbs[usize::from(db)], *flushed);
                self.discard_db(later);
                self.dbs[usize::from(db)].index().each(|entry| {
                    if matches!(entry.stored(), Stored::Boxed(value) if value.is_paged()) {
                        self.paged_keys.insert((db, entry.key().into()));
                    }
                });
            }
            Saved::Swapped(db_map) => self.db_map = db_map,
        }
    }
}

impl Former {
    fn into_payload(self, bytes: &[u8]) -> Payload<'_> {
        match self {
            Former::Inline(range) => Payload::Inline(&bytes[range]),
            Former::Int(number) => Payload::Int(number),
            Former::Spilled(kind, value_bytes, _) => Payload::Spilled { kind, value_bytes },
            Former::Moved(value, image_bytes) => {
                Payload::Boxed { value: value.expect("a removed value is kept"), image_bytes }
            }
            Former::Copied(mut value, image_bytes) => {
                value.each_map(PageMap::replace_original);
                Payload::Boxed { value, image_bytes }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic = "a rollback ends all later marks"]
    fn a_mark_cannot_be_used_after_a_rollback_to_an_earlier_one() {
        let mut partition = Partition::new(base::PartitionId(0));
        partition.begin_undo();
        let earlier = partition.undo_mark();
        partition.put_string(0, b"key", None, b"value", &stamp_of(Version(1)));
        let later = partition.undo_mark();
        partition.roll_back(Some(earlier), TimeMs(0));
        partition.roll_back(Some(later), TimeMs(0));
    }
}
