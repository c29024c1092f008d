//! Removing keys and fields that have expired, and counting them.

use super::Tx;
use super::parts::Part;
use crate::database::{Expiring, has_expired};
use crate::index::entry::Stored;
use crate::partition::ExpiredCounts;
use crate::record::fetch::{self, Spilled};
use journal::ReadMode;
use std::ops::ControlFlow;
use values::effect;
use values::queue::JobNumber;
use values::value::Value;

/// The paged hashes of one batch. Each of their fields may need a page.
const PAGED_COUNT_MAX: usize = 4;
/// The spilled hashes that are read for one batch.
const SPILLED_COUNT_MAX: usize = 32;

impl Tx<'_> {
    /// Removes up to `limit` expired keys and hash fields from the one locked partition, and applies the queue changes
    /// that are due. Stops when the effects reach `bytes_max`, because they must fit in one record. Returns the number
    /// of keys and hashes affected. Also removes deadlines whose entry no longer exists.
    pub fn remove_expired(&mut self, limit: usize, bytes_max: usize) -> u64 {
        self.read_expiring_hashes(limit);
        let (now, locks) = (self.now, &self.keyspace.key_locks);
        let unreadable = self.load_annotations_due(limit);
        let reports = self.interests.wants_events();
        self.parts[0].attach_value();
        let Part { guard, effects, .. } = &mut self.parts[0];
        let (start, unserved) = (effects.len(), self.keyspace.unserved(guard));
        // Check this first: the last annotation may be removed below.
        let had_annotations = guard.has_annotations();
        let mut body = Vec::new();
        let (mut count, mut paged_count) = (0, 0);
        let (version, job_count) = (guard.version().next(), &mut self.job_count);
        let mut next_number = || JobNumber::next_of(version, job_count);
        guard.each_expired(now, limit, |db, entry, expiring| {
            if unserved >> db & 1 == 1 {
                return ControlFlow::Continue(());
            }
            // The transaction that has locked it runs at an earlier time.
            if locks.has_key(entry.key()) || unreadable.iter().any(|(of, key)| *of == db && key == entry.key()) {
                return ControlFlow::Continue(());
            }
            if let (Expiring::Fields, Stored::Boxed(Value::Queue(queue))) = (expiring, entry.stored())
                && !has_expired(entry.expires(), now)
            {
                queue.put_overdue(now, limit, &mut next_number, db, entry.key(), &mut body);
                return if body.len() < bytes_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) };
            }
            if expiring == Expiring::Fields
                && matches!(entry.stored(), Stored::Spilled)
                && !has_expired(entry.expires(), now)
            {
                return ControlFlow::Continue(());
            }
            // Its expired fields stay hidden, and the key can still be deleted.
            let paged = if let Stored::Boxed(Value::Hash(hash)) = entry.stored() { hash.paged() } else { None };
            if paged.is_some_and(|paged| !has_expired(entry.expires(), now) && !paged.load_expired(now, limit)) {
                return ControlFlow::Continue(());
            }
            count += 1;
            // If the key itself has also expired, delete it explicitly. Removing its fields would delete it only if all
            // its fields are known, and a replay over a later checkpoint may know only some.
            match (expiring, entry.stored()) {
                (Expiring::Fields, Stored::Boxed(Value::Hash(hash))) if !has_expired(entry.expires(), now) => {
                    let mut names: Vec<Vec<u8>> = Vec::new();
                    let mut names_bytes = 0;
                    hash.expired(now, limit, |name| {
                        if names_bytes < bytes_max {
                            names_bytes += name.len();
                            names.push(name.to_vec());
                        }
                    });
                    effect::put_hash_delete(&mut body, db, entry.key(), names.iter().map(Vec::as_slice));
                }
                _ => effect::put_delete(&mut body, db, entry.key()),
            }
            paged_count += usize::from(paged.is_some());
            if body.len() < bytes_max && paged_count < PAGED_COUNT_MAX {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });
        self.change_encoded(0, &body);
        if had_annotations {
            self.follow_from(0, start);
        }
        if reports {
            self.report_expired(&body);
        }
        self.signal_expired(&body);
        count
    }

    /// Reads some of the spilled hashes with expired fields, among the first `limit` deadlines.
    fn read_expiring_hashes(&mut self, limit: usize) {
        let (partition, mut due) = (&mut *self.parts[0].guard, Vec::new());
        if !partition.has_spilled_deadlines() {
            return;
        }
        let id = partition.id();
        partition.each_expired(self.now, limit, |db, entry, expiring| {
            if expiring == Expiring::Fields && matches!(entry.stored(), Stored::Spilled) {
                due.push(Spilled::of(id, db, entry));
            }
            if due.len() < SPILLED_COUNT_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        for wanted in &due {
            self.journal.read_ahead(wanted.position, wanted.record_bytes);
        }
        for wanted in due {
            let read = fetch::read(self.journal, &wanted, ReadMode::Wait);
            let read = read
                .and_then(|image| partition.make_resident(&wanted, image.expect("a waiting read does not give up")));
            if read.is_err_and(|error| !error.is_temporary()) {
                // Otherwise damaged hashes would keep all later ones waiting.
                partition.db_mut(wanted.db).set_spilled_deadline(&wanted.key, None);
            }
        }
    }

    /// Counts what a command removed in `key`'s partition by setting an expiry in the past. The statistics count these
    /// like removals by the expiry timer.
    pub fn count_expired(&mut self, key: &[u8], expired: ExpiredCounts) {
        let part = self.part_of(key);
        self.parts[part].guard.count_expired(expired);
    }
}
