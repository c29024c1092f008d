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

use super::Tx;
use super::amqp::is_amqp_entry;
use super::shared_bodies::is_shared_entry;
use crate::databases::bodies_db;
use crate::effect;
use crate::entry::Stored;
use crate::moment::Shortage;
use crate::reserve::Claim;
use crate::value::Kind;
use std::collections::{BTreeMap, BTreeSet};

/// Upper bound for the bytes of a deletion in a record, without the key.
const DELETION_BYTES: usize = 8;
/// The same for the effects that copy a key and put it back, which name it three times.
const COPY_BYTES: usize = 64;
/// About the memory that the deletion of a key takes until the commit, apart from loading it.
const DELETION_MEMORY_BYTES: usize = 128;
/// A copy takes about this many times the memory of its value: for the image, and for the new value.
const COPY_MEMORY_FACTOR: usize = 3;
/// A partition deletes so many keys one by one in any case. Its kept keys then keep their versions.
const FEW_KEYS_MAX: usize = 128;

/// The value of a kept key while its table is flushed.
enum KeptValue {
    /// The name of a transfer.
    Transfer(Vec<u8>),
    Image(Kind, Vec<u8>),
}

/// Whether an entry in a database of job bodies survives a flush. The commit deletes shared bodies that no job needs.
fn outlives_flush(name: &[u8]) -> bool {
    is_amqp_entry(name) || is_shared_entry(name)
}

impl Tx<'_> {
    /// Empties the selected database. Every partition must be locked.
    pub fn flush_db(&mut self) {
        self.flush_db_except(&BTreeSet::new());
    }

    /// As [`Tx::flush_db`], but leaves the keys in `kept`, which must exist. They may get a new version.
    ///
    /// # Cost
    /// At most proportional to the memory of the kept keys, and to the number of queues and of strings of job bodies.
    pub fn flush_db_except(&mut self, kept: &BTreeSet<Vec<u8>>) {
        self.ensure_all();
        self.flushes = true;
        let keeping = self.parts_of(kept);
        for part in 0..self.parts.len() {
            let db = self.parts[part].guard.physical(self.db);
            if self.parts[part].guard.entry_count(db) == 0 {
                continue;
            }
            let bodies = bodies_db(db);
            if let Some(keys) = keeping.get(&part) {
                // Either way, the commit deletes the job bodies of deleted queues.
                if self.bytes_to_copy(part, db, keys).is_some() {
                    if self.is_undoable {
                        // An abort keeps the notes from before the undo log.
                        self.begin_undo(part);
                    }
                    self.parts[part].guard.note_flush_except(db, |key| kept.contains(key));
                    self.flush_and_put_back(part, db, keys);
                } else {
                    self.delete_all_except(part, db, |key| kept.contains(key));
                }
            } else {
                self.change_in(part, effect::put_flush);
                if self.has_outliving_entries(part, bodies) {
                    self.delete_all_except(part, bodies, outlives_flush);
                } else if !self.parts[part].guard.index(bodies).is_empty() {
                    self.change_unannotated(part, |out| effect::put_flush(out, bodies));
                }
            }
            self.signal_all(part, self.db);
        }
    }

    /// Estimates the record bytes of the deletions and copies that [`Tx::flush_db_except`] would write.
    pub fn flush_bytes(&self, kept: &BTreeSet<Vec<u8>>) -> usize {
        let (keeping, mut bytes) = (self.parts_of(kept), 0);
        for part in 0..self.parts.len() {
            let partition = &self.parts[part].guard;
            let db = partition.physical(self.db);
            if let Some(keys) = keeping.get(&part)
                && let Some(value_bytes) = self.bytes_to_copy(part, db, keys)
            {
                bytes += keys.iter().map(|key| 3 * key.len() + COPY_BYTES).sum::<usize>();
                bytes += if self.keyspace.allows_transfers() { 0 } else { COPY_MEMORY_FACTOR * value_bytes };
            } else if keeping.contains_key(&part) {
                // The flush itself fails at a key file that cannot be read.
                _ = partition.each_entry(db, |entry| bytes += entry.key().len() + DELETION_BYTES);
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

    /// The memory of the `kept` values, if they are wholly in memory, and copying them costs less than deleting the other keys.
    fn bytes_to_copy(&self, part: usize, db: u8, kept: &[&[u8]]) -> Option<usize> {
        let partition = &self.parts[part].guard;
        let bytes_of = |key: &&[u8]| match self.resident_at(part, db, key)?.1.stored() {
            Stored::Boxed(value) if !value.is_paged() => Some(value.bytes()),
            _ => None,
        };
        let value_bytes = kept.iter().map(bytes_of).sum::<Option<usize>>()?;
        let dropped_count = partition.entry_count(db) - kept.len();
        let cold_bytes = partition.cold(db).map_or(0, |cold| cold.loaded_bytes() as usize);
        let deletion_bytes = dropped_count * DELETION_MEMORY_BYTES + cold_bytes;
        // An image is also copied into the record, and from there into the journal's buffer.
        let factor = COPY_MEMORY_FACTOR * if self.keyspace.allows_transfers() { 1 } else { 3 };
        (FEW_KEYS_MAX < dropped_count && factor * value_bytes < deletion_bytes).then_some(value_bytes)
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
        let listed = self.parts[part].guard.each_entry(db, |entry| {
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
