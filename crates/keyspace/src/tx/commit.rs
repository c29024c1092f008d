//! The end of a transaction: its changes become one record of the journal, then its partitions are unlocked.
//!
//! Invariant: a batch is appended while its partitions are locked, so the journal has the batches of a partition in the
//! order of their versions.

use super::parts::{Part, Parts};
use super::{Committed, Tx};
use crate::partition::Garbage;
use crate::record::batch::{self, Batch};
use crate::shard::tracer::{TracedBatch, TracedRecord};
use base::Version;
use journal::{Appended, Journal, RecordHead, RecordKind, Reserve};
use smallvec::SmallVec;
use values::effect::read_receipts;

impl Tx<'_> {
    /// Journals the changes as one record and unlocks. Values that were removed go to `garbage`.
    ///
    /// # Durability
    /// None yet: the record is in the journal's buffer, in the order of versions. A reply waits at the gate for
    /// `revealed`.
    ///
    /// # Cost
    /// One append; no syscall.
    #[inline]
    pub fn commit(mut self, garbage: &mut Vec<Garbage>) -> Committed {
        self.commit_in_place(garbage)
    }

    /// As [`Tx::commit`], but the locks are held until the transaction is dropped, which the caller should do next.
    /// This avoids moving the whole transaction. A second commit journals nothing.
    #[inline]
    pub fn commit_in_place(&mut self, garbage: &mut Vec<Garbage>) -> Committed {
        match &self.parts {
            Parts::One(part) if part.effect_count == 0 && self.is_plain_read(part) => {
                let revealed = self.seen.max(part.guard.revealed);
                let version = part.guard.version();
                Committed { revealed, wrote: false, version, lookups: self.lookups, ready: Vec::new() }
            }
            _ => self.commit_and_notify(garbage),
        }
    }

    /// Whether the journal takes only what its reserve is for.
    pub fn is_disk_full(&self) -> bool {
        self.journal.is_short_of_room()
    }

    /// Puts a receipt at the beginning of the record. Call it after the last change. If there is none, the record has only the
    /// receipt, unless no partition is locked.
    #[cold]
    pub fn add_receipt(&mut self, receipt: &[u8]) {
        let first = self.parts.iter().position(|part| part.effect_count > 0).unwrap_or(0);
        if self.parts.is_empty() || self.keyspace.is_standby() {
            return;
        }
        let part = &mut self.parts[first];
        if part.effect_count == 0 {
            part.begin_effect(self.spare);
        }
        let end = part.effects.len();
        values::effect::put_receipt(&mut part.effects, receipt);
        let added_bytes = part.effects.len() - end;
        part.effects.rotate_right(added_bytes);
        debug_assert_eq!(read_receipts(&part.effects).next(), Some(receipt), "readers look only at the front");
    }

    /// Ends without journaling anything, for a temporary keyspace whose changes are discarded. Removed values go to
    /// `garbage`.
    pub fn forget(&mut self, garbage: &mut Vec<Garbage>) {
        self.release_savepoints();
        for part in self.parts.used_mut().filter(|part| part.guard.has_garbage()) {
            garbage.append(&mut part.guard.take_garbage());
        }
        self.recycle_buffer();
    }

    /// Bytes that the keys, values and tables of the locked partitions take.
    #[cold]
    pub fn used_bytes(&self) -> usize {
        self.parts.iter().map(|part| part.guard.used_bytes()).sum()
    }

    /// Updates the memory accounting of the partitions that it has used; see
    /// [`Keyspace::account_memory`](crate::Keyspace::account_memory).
    #[cold]
    pub fn account_memory(&mut self) -> isize {
        let keyspace = self.keyspace;
        self.parts.used_mut().map(|part| keyspace.account_memory(&mut part.guard)).sum()
    }

    /// Whether a read of this one partition has left no notification to send and no garbage to free.
    #[inline]
    fn is_plain_read(&self, part: &Part<'_>) -> bool {
        self.rare.is_none() && !self.flushes && !part.guard.has_garbage()
    }

    fn commit_and_notify(&mut self, garbage: &mut Vec<Garbage>) -> Committed {
        if self.is_undoable {
            self.release_savepoints();
        }
        if self.rare.as_ref().is_some_and(|rare| rare.has_failed_lookup) && self.has_changes() {
            self.stop_for_damage();
        }
        assert!(!(self.keyspace.is_standby() && self.has_changes()), "a standby changes nothing by itself");
        let record = if self.rare.is_some() { self.journal_notices() } else { None };
        // The commit may lock one more partition, for reference counts. Do not report that partition's version.
        let locked_count = self.parts.len();
        let wrote = self.commit_changes();
        let version = self.parts.iter().take(locked_count).next_back().map_or(Version(0), |part| part.guard.version());
        let revealed = self.parts.iter().fold(self.seen, |revealed, part| revealed.max(part.guard.revealed));
        let mut is_traced = false;
        for part in self.parts.used_mut() {
            is_traced |= part.guard.is_traced;
            if self.job_count != 0 {
                part.guard.note_jobs();
            }
            if part.guard.blobs.has_file_changes() {
                self.keyspace.note_blob_file_changes(part.guard.revealed, part.guard.blobs.take_file_changes());
            }
            if part.guard.has_garbage() {
                garbage.append(&mut part.guard.take_garbage());
            }
        }
        if is_traced && wrote {
            self.call_tracer();
        }
        if self.rare.is_some() || ((wrote || self.flushes) && self.interests.wants_changes()) {
            self.call_listener(revealed, record);
        }
        let ready = self.rare.take().map_or_default(|rare| rare.ready);
        self.recycle_buffer();
        Committed { revealed, wrote, version, lookups: self.lookups, ready }
    }

    /// Shows the record to the tracer. If that wants no more, the partitions of this record are no longer traced.
    #[inline(never)]
    fn call_tracer(&mut self) {
        self.parts.changed_mut().for_each(Part::attach_value);
        let batches: SmallVec<TracedBatch<'_>, 4> =
            self.parts.changed().map(|part| TracedBatch { partition: &part.guard, effects: &part.effects }).collect();
        let record = TracedRecord { batches: &batches, end: batches[0].partition.revealed, journal: self.journal };
        // A trace begins in all partitions at once, so one that is not traced means that it has ended.
        let is_whole = batches.iter().all(|batch| batch.partition.is_traced);
        let wants_more = is_whole && self.keyspace.tracer().is_some_and(|tracer| tracer.on_record(&record));
        drop(batches);
        for part in self.parts.changed_mut() {
            part.guard.is_traced = wants_more;
            part.guard.facts = Vec::new();
        }
    }

    /// Journals the changes. Returns whether there were any.
    #[inline(always)]
    pub(super) fn commit_changes(&mut self) -> bool {
        if self.parts.used_mut().any(|part| part.guard.job_bodies.has_references()) {
            self.update_reference_counts();
        }
        let (journal, time) = (self.journal, self.expiry_cutoff);
        match &mut self.parts {
            Parts::One(part) => {
                if part.guard.job_bodies.has_unneeded() {
                    part.delete_unneeded(time);
                }
                let wrote = part.effect_count > 0;
                if wrote {
                    part.commit(journal, time);
                }
                wrote
            }
            Parts::Several(_) => {
                let mut changed_count = 0;
                for part in self.parts.used_mut() {
                    if part.guard.job_bodies.has_unneeded() {
                        part.delete_unneeded(time);
                    }
                    changed_count += usize::from(part.effect_count > 0);
                }
                match changed_count {
                    0 => {}
                    1 => self.parts.changed_mut().for_each(|part| part.commit(journal, time)),
                    _ => self.commit_many(),
                }
                changed_count > 0
            }
        }
    }

    fn commit_many(&mut self) {
        self.parts.changed_mut().for_each(Part::attach_value);
        let changed = || self.parts.changed();
        let first = changed().next().expect("several were counted");
        let head = first.head(RecordKind::MultiBatch, self.expiry_cutoff, self.journal.term());
        let body = batch::encode_several(changed().map(|part| Batch {
            partition: part.guard.id(),
            version: part.guard.version().next(),
            effects: &part.effects,
        }));
        let appended = append_or_stop(self.journal, &head, &body);
        for part in self.parts.changed_mut() {
            part.finish(appended, body.len(), self.expiry_cutoff);
        }
    }

    /// Keeps the buffer for the next transaction, unless a large batch made it too large.
    #[inline]
    fn recycle_buffer(&mut self) {
        const SPARE_BYTES_MAX: usize = 1 << 20;
        for part in self.parts.changed_mut() {
            let mut effects = part.take_changes();
            if effects.capacity() <= SPARE_BYTES_MAX {
                effects.clear();
                *self.spare = effects;
            }
        }
    }
}

/// Appends a record whose effects are already applied.
///
/// # Panics
/// If the journal rejects the record. It never does so for lack of space ([`Reserve::Applied`]). After a rejection the
/// live state is ahead of the journal, so the process must stop and recover from the journal.
#[inline]
pub(super) fn append_or_stop(journal: &Journal, head: &RecordHead, body: &[u8]) -> Appended {
    appended_or_stop(journal.append(head, body, Reserve::Applied))
}

/// As [`append_or_stop`], for a single put of a large string whose value is in a separate buffer.
///
/// # Panics
/// As [`append_or_stop`].
#[cold]
pub(super) fn append_detached_or_stop(journal: &Journal, head: &RecordHead, effect: &[u8], value: &[u8]) -> Appended {
    appended_or_stop(journal.append_parts(head, [effect, value], Reserve::Applied))
}

#[inline]
fn appended_or_stop(appended: Result<Appended, journal::Error>) -> Appended {
    match appended {
        Ok(appended) => appended,
        Err(error) => panic!("an applied batch cannot be journaled: {error}"),
    }
}
