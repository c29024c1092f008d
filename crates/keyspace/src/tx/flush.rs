//! Empties a database, except for some keys and what AMQP stores (`amqp.rs`).
//!
//! If a table keeps no entry, one effect flushes it. A partition that keeps keys takes the cheaper of two ways:
//!
//! ```text
//! few other keys    delete each of them
//! many other keys   copy the kept keys ─► flush the table ─► put them back
//! ```
//! So a replay does not need to know why a key was kept. The copies are transfers (`partition/transfer.rs`), so the record has only
//! their names. While the keyspace allows no transfers, it has their images.
//!
//! Deletions take their memory until the commit. A transfer can spill once its partition is done, and the queue itself moves into the new
//! table, unless an undo log needs it.

use super::Tx;
use super::amqp::is_amqp_entry;
use super::shared_bodies::is_shared_entry;
use crate::index::entry::Stored;
use crate::tx::moment::Shortage;
use crate::tx::reserve::Claim;
use std::collections::{BTreeMap, BTreeSet};
use values::databases::bodies_db;
use values::effect;
use values::value::Kind;

/// Upper bound for the bytes of a deletion in a record, without the key.
const DELETION_BYTES: usize = 8;
/// The same for the effects that copy a key and put it back, which name it three times.
const COPY_BYTES: usize = 64;
/// About the memory that the deletion of a key takes until the commit, apart from loading it.
const DELETION_MEMORY_BYTES: usize = 128;
/// A copy takes about this many times the memory of its value: for the image, and for the new value.
const COPY_MEMORY_FACTOR: usize = 3;
/// Without transfers, it takes this many times as much. The image is also copied into the record, and into the journal's buffer.
const IMAGE_MEMORY_FACTOR: usize = 3;
/// A partition deletes so many keys one by one in any case. Its kept keys then keep their versions.
const FEW_KEYS_MAX: usize = 128;

/// The value of a kept key while its table is flushed.
enum KeptValue {
    /// The name of a transfer.
    Transfer(Vec<u8>),
    Image(Kind, Vec<u8>),
}

/// What it costs a partition to keep keys.
struct Cost {
    /// The memory that copies take, for which the values must be wholly in memory. If `None`, the other keys are deleted.
    copy_bytes: Option<usize>,
    /// The memory that deleting the other keys takes.
    deletion_bytes: usize,
}

/// The largest copy to make if all copies use the same memory in turn, so that it and the remaining deletions take the least.
fn best_copy_bytes_max<'c>(costs: impl Iterator<Item = &'c Cost>) -> usize {
    let mut choices: Vec<_> = costs.filter_map(|cost| Some((cost.copy_bytes?, cost.deletion_bytes))).collect();
    choices.sort_unstable();
    let mut left_bytes: usize = choices.iter().map(|(_, deletion_bytes)| deletion_bytes).sum();
    let mut best = (left_bytes, 0);
    for (copy_bytes, deletion_bytes) in choices {
        left_bytes -= deletion_bytes;
        best = best.min((copy_bytes + left_bytes, copy_bytes));
    }
    best.1
}

/// Whether an entry in a database of job bodies survives a flush. The commit deletes shared bodies that no job needs.
fn outlives_flush(name: &[u8]) -> bool {
    is_amqp_entry(name) || is_shared_entry(name)
}

impl Tx<'_> {
    /// Empties the selected database. Every partition must be locked.
    pub fn flush_db(&mut self) {
        self.flush_db_except(&BTreeSet::new(), false);
    }

    /// As [`Tx::flush_db`], but leaves the keys in `kept`, which must exist. They may get a new version.
    ///
    /// `is_final` says that only damage met so far, or in this flush, can cause a rollback. Without any, it releases the savepoints.
    ///
    /// # Cost
    /// At most proportional to the memory of the kept keys, and to the number of queues and of strings of job bodies.
    pub fn flush_db_except(&mut self, kept: &BTreeSet<Vec<u8>>, is_final: bool) {
        self.ensure_all();
        self.flushes = true;
        self.delete_index_rows();
        let keeping = self.parts_of(kept);
        let mut costs = self.costs_of_keeping(&keeping, is_final);
        costs.retain(|_, cost| cost.copy_bytes.is_some());
        for part in (0..self.parts.len()).filter(|part| !costs.contains_key(part)) {
            let db = self.parts[part].guard.physical(self.db);
            if self.parts[part].guard.db(db).entry_count() == 0 {
                continue;
            }
            if keeping.contains_key(&part) {
                // Here and below, the commit deletes the job bodies of deleted queues.
                self.delete_all_except(part, db, |key| kept.contains(key));
            } else {
                self.flush_with_bodies(part, bodies_db(db));
            }
            self.signal_all(part, self.db);
        }
        if self.rare.as_ref().is_some_and(|rare| rare.has_met_damage || rare.has_failed_lookup) {
            return;
        }
        // The rest reads nothing from disk, and so cannot fail.
        if is_final {
            self.release_savepoints();
        }
        for part in costs.into_keys() {
            let db = self.parts[part].guard.physical(self.db);
            if self.is_undoable {
                // An abort keeps the facts from before the undo log.
                self.begin_undo(part);
            }
            self.parts[part].guard.note_flush_except(db, |key| kept.contains(key));
            self.flush_and_put_back(part, db, &keeping[&part]);
            self.signal_all(part, self.db);
        }
    }

    fn flush_with_bodies(&mut self, part: usize, bodies: u8) {
        self.change_in(part, effect::put_flush);
        if self.has_outliving_entries(part, bodies) {
            self.delete_all_except(part, bodies, outlives_flush);
        } else if !self.parts[part].guard.index(bodies).is_empty() {
            self.change_unannotated(part, |out| effect::put_flush(out, bodies));
        }
    }

    /// Estimates the record bytes of the deletions and copies that [`Tx::flush_db_except`] would write.
    pub fn flush_bytes(&self, kept: &BTreeSet<Vec<u8>>, is_final: bool) -> usize {
        let (keeping, mut bytes) = (self.parts_of(kept), 0);
        let costs = self.costs_of_keeping(&keeping, is_final);
        for part in 0..self.parts.len() {
            let partition = &self.parts[part].guard;
            let db = partition.physical(self.db);
            if let Some(keys) = keeping.get(&part)
                && let Some(copy_bytes) = costs[&part].copy_bytes
            {
                bytes += keys.iter().map(|key| 3 * key.len() + COPY_BYTES).sum::<usize>();
                bytes += if self.keyspace.allows_transfers() { 0 } else { copy_bytes / IMAGE_MEMORY_FACTOR };
            } else if keeping.contains_key(&part) {
                // The flush itself fails at a key file that cannot be read.
                _ = partition.db(db).each_entry(|entry| bytes += entry.key().len() + DELETION_BYTES);
            } else if self.has_outliving_entries(part, bodies_db(db)) {
                partition.index(bodies_db(db)).each(|entry| {
                    if !is_amqp_entry(entry.key()) {
                        bytes += entry.key().len() + DELETION_BYTES;
                    }
                });
            }
        }
        bytes
    }

    /// Estimates the most memory that [`Tx::flush_db_except`] would take at once.
    pub fn flush_memory_bytes(&self, kept: &BTreeSet<Vec<u8>>, is_final: bool) -> usize {
        let (mut lasting_bytes, mut turn_bytes) = (0, 0);
        for cost in self.costs_of_keeping(&self.parts_of(kept), is_final).into_values() {
            match cost.copy_bytes {
                Some(bytes) if self.copies_in_turn(is_final) => turn_bytes = turn_bytes.max(bytes),
                bytes => lasting_bytes += bytes.unwrap_or(cost.deletion_bytes),
            }
        }
        lasting_bytes + turn_bytes
    }

    /// Whether the copies of one partition can leave memory before those of the next one are made.
    fn copies_in_turn(&self, is_final: bool) -> bool {
        self.keyspace.allows_transfers() && is_final
    }

    /// `Some` if the journal has no room for `bytes` of changes with this claim to its reserve.
    pub fn refuse_changes(&self, claim: Claim, bytes: usize) -> Option<Shortage> {
        match u32::try_from(bytes).map(|bytes| self.journal.ensure_room(bytes)) {
            Ok(Ok(()) | Err(journal::Error::Full(_))) if self.journal.refusal().is_some() => {
                claim.refusal(self.journal, bytes)
            }
            Ok(Ok(())) => claim.refusal(self.journal, bytes),
            _ => Some(Shortage::of_journal(self.journal)),
        }
    }

    fn has_outliving_entries(&self, part: usize, bodies: u8) -> bool {
        let mut has_entries = false;
        self.parts[part].guard.index(bodies).each(|entry| has_entries |= outlives_flush(entry.key()));
        has_entries
    }

    /// The keys by their locked partition.
    fn parts_of<'k>(&self, keys: &'k BTreeSet<Vec<u8>>) -> BTreeMap<usize, Vec<&'k [u8]>> {
        let mut parts = BTreeMap::<usize, Vec<&[u8]>>::new();
        for key in keys {
            parts.entry(self.part_of(key)).or_default().push(key);
        }
        parts
    }

    /// Chooses the way of each partition, so that the flush takes the least memory.
    fn costs_of_keeping(&self, keeping: &BTreeMap<usize, Vec<&[u8]>>, is_final: bool) -> BTreeMap<usize, Cost> {
        let mut costs: BTreeMap<_, _> =
            keeping.iter().map(|(part, kept)| (*part, self.cost_of_keeping(*part, kept))).collect();
        let bytes_max = self.copies_in_turn(is_final).then(|| best_copy_bytes_max(costs.values()));
        for cost in costs.values_mut() {
            cost.copy_bytes = cost.copy_bytes.filter(|bytes| *bytes <= bytes_max.unwrap_or(cost.deletion_bytes));
        }
        costs
    }

    fn cost_of_keeping(&self, part: usize, kept: &[&[u8]]) -> Cost {
        let partition = &self.parts[part].guard;
        let db = partition.physical(self.db);
        let bytes_of = |key: &&[u8]| match self.resident_at(part, db, key)?.1.stored() {
            Stored::Boxed(value) if !value.is_paged() => Some(value.bytes()),
            _ => None,
        };
        let value_bytes = kept.iter().map(bytes_of).sum::<Option<usize>>();
        let dropped_count = partition.db(db).entry_count() - kept.len();
        let cold_bytes = partition.db(db).cold().map_or(0, |cold| cold.loaded_bytes() as usize);
        let deletion_bytes = dropped_count * DELETION_MEMORY_BYTES + cold_bytes;
        let factor = COPY_MEMORY_FACTOR * if self.keyspace.allows_transfers() { 1 } else { IMAGE_MEMORY_FACTOR };
        Cost {
            copy_bytes: value_bytes.filter(|_| FEW_KEYS_MAX < dropped_count).map(|bytes| factor * bytes),
            deletion_bytes,
        }
    }

    /// Flushes a table, and gives the `kept` keys their values, expiries and revisions again.
    fn flush_and_put_back(&mut self, part: usize, db: u8, kept: &[&[u8]]) {
        let transfers = self.keyspace.allows_transfers();
        let mut copies = Vec::with_capacity(kept.len());
        for key in kept {
            let (_, entry) = self.resident_at(part, db, key).expect("its size was just read");
            let kind = entry.kind();
            let meta = entry.meta();
            let copy = if transfers {
                KeptValue::Transfer(self.transfer_out(part, db, key))
            } else {
                let mut image = Vec::new();
                entry.stored().encode_image(&mut image);
                KeptValue::Image(kind, image)
            };
            copies.push((key, meta, copy));
        }
        self.change_in(part, effect::put_flush);
        self.last = None;
        for (key, meta, copy) in copies {
            match copy {
                KeptValue::Transfer(name) => {
                    let id = self.prepare_transfer_in(part, part, &name);
                    self.change_unannotated(part, |out| effect::put_transfer_in(out, db, key, meta.expires, id));
                }
                KeptValue::Image(kind, image) => {
                    self.change_unannotated(part, |out| effect::put_image(out, db, key, kind, meta.expires, &image));
                }
            }
            self.change_unannotated(part, |out| effect::put_revise(out, db, key, meta.revision));
        }
    }

    fn delete_all_except(&mut self, part: usize, db: u8, stays: impl Fn(&[u8]) -> bool) {
        let mut keys = Vec::new();
        let listed = self.parts[part].guard.db(db).each_entry(|entry| {
            if !stays(entry.key()) {
                keys.push(entry.key().to_vec());
            }
        });
        if listed.is_err() {
            self.rare().has_failed_lookup = true;
        }
        for key in keys {
            self.change_physical(part, db, |out, db| effect::put_delete(out, db, &key));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_deep_queue_is_not_copied_because_many_short_ones_are() {
        let best = |copies: [usize; 4]| {
            best_copy_bytes_max(copies.map(|bytes| Cost { copy_bytes: Some(bytes), deletion_bytes: 10 }).iter())
        };
        assert_eq!(best([1, 30, 2, 1]), 2);
        assert_eq!(best([30, 31, 29, 30]), 31);
        assert_eq!(best([50, 50, 50, 50]), 0);
    }
}
