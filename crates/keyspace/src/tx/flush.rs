//! Empties a database, except for some keys and what AMQP stores (`amqp.rs`).
//!
//! If a table keeps no entry, one effect flushes it. Otherwise its entries are deleted one by one. So a replay does not
//! need to know why a key was kept.

use super::Tx;
use super::amqp::is_amqp_entry;
use super::shared_bodies::is_shared_entry;
use crate::databases::bodies_db;
use crate::effect;
use crate::moment::Shortage;
use crate::reserve::Claim;
use std::collections::BTreeSet;

/// Upper bound for the bytes of a deletion in a record, without the key.
const DELETION_BYTES: usize = 8;

/// Whether an entry in a database of job bodies survives a flush. The commit deletes shared bodies that no job needs.
fn outlives_flush(name: &[u8]) -> bool {
    is_amqp_entry(name) || is_shared_entry(name)
}

impl Tx<'_> {
    /// Empties the selected database. Every partition must be locked.
    pub fn flush_db(&mut self) {
        self.flush_db_except(&BTreeSet::new());
    }

    /// As [`Tx::flush_db`], but leaves the keys in `kept` as they are.
    ///
    /// # Cost
    /// O(N) for N keys in the partitions of the kept keys, and for N strings of job bodies.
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
            if keeping.contains(&part) {
                // The commit deletes the job bodies of deleted queues.
                self.delete_all_except(part, db, |key| kept.contains(key));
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

    /// Estimates the record bytes of the individual deletions that [`Tx::flush_db_except`] would write.
    pub fn flush_bytes(&self, kept: &BTreeSet<Vec<u8>>) -> usize {
        let (keeping, mut bytes) = (self.parts_of(kept), 0);
        for part in 0..self.parts.len() {
            let partition = &self.parts[part].guard;
            let (db, keeps) = (partition.physical(self.db), keeping.contains(&part));
            if keeps {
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

    fn parts_of(&self, keys: &BTreeSet<Vec<u8>>) -> BTreeSet<usize> {
        keys.iter().map(|key| self.part_of(key)).collect()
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
