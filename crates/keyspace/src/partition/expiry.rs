//! The deadlines of all databases of a partition, and the count of what has expired.
//!
//! Deliberately not here: removing what has expired. That is an ordinary batch (`Tx::remove_expired`).

use super::Partition;
use crate::database::{Database, Expiring};
use crate::index::entry::EntryRef;
use base::TimeMs;
use std::ops::ControlFlow;

/// How many keys and fields expired and were removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpiredCounts {
    /// Keys.
    pub key_count: u64,
    /// Fields of hashes.
    pub field_count: u64,
}

impl Partition {
    /// How many keys and fields expired and were removed here since the partition was opened.
    pub fn expired_counts(&self) -> ExpiredCounts {
        self.expired
    }

    /// As [`Partition::expired_counts`], and counts from 0 again.
    pub fn take_expired_counts(&mut self) -> ExpiredCounts {
        std::mem::take(&mut self.expired)
    }

    /// Counts what a command removed because it set an expiry in the past.
    pub(crate) fn count_expired(&mut self, more: ExpiredCounts) {
        self.expired.key_count += more.key_count;
        self.expired.field_count += more.field_count;
    }

    /// Whether a spilled hash has fields that expire.
    pub(crate) fn has_spilled_deadlines(&self) -> bool {
        self.dbs.iter().any(Database::has_spilled_deadlines)
    }

    /// The earliest deadline.
    pub fn next_deadline(&self) -> Option<TimeMs> {
        self.used_dbs().filter_map(|db| self.db(db).next_deadline()).min()
    }

    /// Calls `each(db, entry, expiring)` for up to `limit` deadlines that have passed at `now`, the earliest of each
    /// database first. Removes deadlines whose entry does not exist any more.
    pub fn each_expired(
        &mut self,
        now: TimeMs,
        limit: usize,
        mut each: impl FnMut(u8, &EntryRef<'_>, Expiring) -> ControlFlow<()>,
    ) {
        let mut left_count = limit;
        for db in self.used_dbs() {
            self.db_mut(db).each_expired(now, &mut left_count, |entry, expiring| each(db, entry, expiring));
        }
    }
}
