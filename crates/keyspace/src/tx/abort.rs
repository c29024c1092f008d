//! Savepoints and rollback (ADR 0064).
//!
//! ```text
//! savepoint ─► changes, each saved by its partition first ─► roll_back, or commit
//! ```
//! The record, the events and the wake-ups of a transaction wait for its commit, so a rollback only truncates them.
//!
//! Deliberately not here: restoring keys (`partition/undo.rs`), and when a transaction aborts (`Runner`).
//!
//! Invariant: libraries and catalog rows are not rolled back, because the server acts on them before the commit.

use super::Tx;
use crate::partition::{UndoMark, is_index_row};
use base::{PartitionId, Reader};
use values::databases::{CATALOG_DB, LIBRARY_DB, LIBRARY_PARTITION};
use values::effect::Effect;

/// Knows how much memory the process has left.
pub trait UndoMemory: Sync {
    /// Whether a large undo log can grow by `bytes`, if need be after spilling values. The buffers of the transaction may also reserve
    /// `capacity_bytes` without using them.
    fn has_room_for_undo(&self, bytes: usize, capacity_bytes: usize) -> bool;
}

/// A state of a transaction to which it can return.
#[derive(Default)]
pub struct Savepoint {
    /// The partitions that had changes.
    parts: Vec<PartMark>,
    /// The lengths of the lists of notices, ready keys and created keys.
    list_lengths: [usize; 3],
    /// The jobs, bodies of blobs and shared bodies so far.
    counts: [u64; 3],
    remote_grown_bytes: i64,
    flushes: bool,
}

struct PartMark {
    id: PartitionId,
    effect_bytes: usize,
    effect_count: u32,
    undo: UndoMark,
}

/// The effects on libraries and the catalog.
fn lasting_effects(effects: &[u8]) -> Vec<u8> {
    let (mut reader, mut lasting) = (Reader::new(effects), Vec::new());
    while !reader.is_empty() {
        let rest = reader.rest();
        let (db, effect) = Effect::decode(&mut reader).expect("an effect made here decodes");
        if db == CATALOG_DB || (db == LIBRARY_DB && !effect.key().is_some_and(is_index_row)) {
            lasting.extend_from_slice(&rest[..rest.len() - reader.rest().len()]);
        }
    }
    lasting
}

impl<'a> Tx<'a> {
    /// From now on, a change is skipped if `memory` has no room for its undo. There must be a savepoint.
    #[inline]
    pub fn limit_undo(&mut self, memory: &'a dyn UndoMemory) {
        self.undo_memory = Some(memory);
    }

    /// Ends that. Returns whether a change was skipped, in which case the transaction must be rolled back.
    #[inline]
    pub fn end_undo_limit(&mut self) -> bool {
        self.undo_memory = None;
        self.rare.as_mut().is_some_and(|rare| std::mem::take(&mut rare.has_skipped_change))
    }

    /// Makes all later changes undoable. From now on, a value that cannot be read is an error even after a change.
    ///
    /// # Cost
    /// No allocation before the first change.
    pub fn savepoint(&mut self) -> Savepoint {
        self.is_undoable = true;
        let mut parts = Vec::new();
        for index in self.parts.used_indexes() {
            if self.parts[index].effect_count != 0 {
                self.begin_undo(index);
                let part = &mut self.parts[index];
                part.attach_value();
                let (effect_bytes, effect_count) = (part.effects.len(), part.effect_count);
                parts.push(PartMark { id: part.id, effect_bytes, effect_count, undo: part.guard.undo_mark() });
            }
        }
        let rare = self.rare.as_ref();
        Savepoint {
            parts,
            list_lengths: rare.map_or([0; 3], |rare| [rare.notices.len(), rare.ready.len(), rare.created.len()]),
            counts: [
                self.job_count,
                rare.map_or(0, |rare| rare.body_count),
                rare.map_or(0, |rare| rare.shared_body_count),
            ],
            remote_grown_bytes: self.remote_grown_bytes(),
            flushes: self.flushes,
        }
    }

    /// Starts the undo log of a partition, unless it has one.
    #[inline(never)]
    pub(super) fn begin_undo(&mut self, part: usize) {
        let partition = &mut self.parts[part].guard;
        if !partition.is_undoable() {
            partition.begin_undo();
            if self.counted_dbs != 0 {
                self.keyspace.count_partition(partition, self.counted_dbs);
            }
        }
    }

    /// Undoes all changes since `savepoint`, and drops their events and messages. Later savepoints become invalid, and so does
    /// every [`FoundKey`](super::FoundKey).
    #[cold]
    pub fn roll_back(&mut self, savepoint: &Savepoint) {
        let mut lasting = Vec::new();
        for part in self.parts.used_mut().filter(|part| part.guard.is_undoable()) {
            let mark = savepoint.parts.iter().find(|mark| mark.id == part.id);
            let (effect_bytes, effect_count) = mark.map_or((0, 0), |mark| (mark.effect_bytes, mark.effect_count));
            // Only the first effect can be detached, and it is never one on a library.
            if part.detached.take().is_none() && part.id == LIBRARY_PARTITION {
                lasting = lasting_effects(&part.effects[effect_bytes..]);
            }
            part.guard.roll_back(mark.map(|mark| mark.undo), self.now);
            part.effects.truncate(effect_bytes);
            (part.effect_count, part.single_put) = (effect_count, None);
        }
        self.job_count = savepoint.counts[0];
        (self.flushes, self.last) = (savepoint.flushes, None);
        if let Some(rare) = &mut self.rare {
            let [notice_count, ready_count, created_count] = savepoint.list_lengths;
            rare.notices.truncate(notice_count);
            rare.ready.truncate(ready_count);
            rare.created.truncate(created_count);
            [_, rare.body_count, rare.shared_body_count] = savepoint.counts;
            rare.remote_grown_bytes = savepoint.remote_grown_bytes;
        }
        if let Ok(part) = self.position_of(LIBRARY_PARTITION) {
            self.change_encoded(part, &lasting);
        }
    }

    /// Gives up the latest savepoint. A rollback to an earlier one still undoes the changes since then.
    pub fn release_savepoint(&mut self, savepoint: Savepoint) {
        for mark in savepoint.parts {
            let part = self.position_of(mark.id).expect("a partition with changes stays locked");
            self.parts[part].guard.release_mark(&mark.undo);
        }
    }

    /// About the memory that the undo logs add to that of the keys.
    #[inline]
    pub fn undo_bytes(&self) -> usize {
        self.parts.totals().undo_bytes
    }

    /// Makes all changes final. Every savepoint becomes invalid.
    #[inline(never)]
    pub fn release_savepoints(&mut self) {
        self.is_undoable = false;
        for part in self.parts.changed_mut().filter(|part| part.guard.is_undoable()) {
            part.guard.end_undo();
        }
        for (db, key) in self.rare.as_mut().map_or_default(|rare| std::mem::take(&mut rare.created)) {
            let part = self.part_of(&key);
            self.parts[part].guard.waiting.watching.see(db, &key);
        }
    }

    /// Whether a key or a value could not be read since the last call. Its command may have stopped halfway, and must be undone.
    #[inline]
    pub fn take_damage(&mut self) -> bool {
        self.rare
            .as_mut()
            .is_some_and(|rare| std::mem::take(&mut rare.has_met_damage) | std::mem::take(&mut rare.has_failed_lookup))
    }
}
