//! When keys and fields of a database expire.
//!
//! Deliberately not here: removing what has expired. That is an ordinary batch (`Tx::remove_expired`).

use super::Database;
use crate::index::entry::{EntryRef, Stored};
use base::TimeMs;
use std::ops::ControlFlow;
use values::hasher::hash_bytes;
use values::value::Value;

/// What expires at a deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Expiring {
    /// The key.
    Key,
    /// Fields of a hash expire, or a timed change of a queue is due.
    Fields,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C, packed)] // Padding would add 7 bytes to 17.
pub(super) struct Deadline {
    at: TimeMs,
    /// Hash of the key.
    hash: u64,
    expiring: Expiring,
}

impl Deadline {
    fn has_passed(self, now: TimeMs) -> bool {
        has_expired(Some(self.at), now)
    }
}

/// Whether something with this expiry has expired at `now`.
#[inline]
pub fn has_expired(expires: Option<TimeMs>, now: TimeMs) -> bool {
    expires.is_some_and(|at| at <= now)
}

/// When the next field of a hash expires, or the next timed change of a queue is due.
#[inline]
pub(super) fn next_field_expiry(value: &Value) -> Option<TimeMs> {
    match value {
        Value::Hash(hash) => hash.next_expiry(),
        Value::Queue(queue) => queue.next_time(),
        _ => None,
    }
}

pub(super) fn fields_deadline(stored: Stored<'_>) -> Option<TimeMs> {
    match stored {
        Stored::Boxed(value) => next_field_expiry(value),
        _ => None,
    }
}

impl Database {
    pub(super) fn set_deadline(&mut self, hash: u64, expiring: Expiring, old: Option<TimeMs>, new: Option<TimeMs>) {
        if old == new {
            return;
        }
        if let Some(at) = old {
            self.remove_deadline(&Deadline { at, hash, expiring });
        }
        if let Some(at) = new {
            let is_new = self.deadlines.insert(Deadline { at, hash, expiring });
            match expiring {
                Expiring::Fields => self.field_deadline_count += usize::from(is_new),
                Expiring::Key if is_new => self.key_deadlines_ms += i128::from(at.0),
                Expiring::Key => {}
            }
        }
    }

    /// The deadline of the fields of the spilled hash whose key has this hash.
    pub(super) fn spilled_deadline(&self, hash: u64) -> Option<TimeMs> {
        self.spilled_deadlines.as_ref()?.get(&hash).copied()
    }

    #[inline]
    pub(super) fn take_spilled_deadline(&mut self, hash: u64) -> Option<TimeMs> {
        let at = self.spilled_deadlines.as_mut()?.remove(&hash);
        self.spilled_deadlines.take_if(|deadlines| deadlines.is_empty());
        at
    }

    pub(super) fn keep_spilled_deadline(&mut self, hash: u64, at: Option<TimeMs>) {
        if let Some(at) = at {
            self.spilled_deadlines.get_or_insert_default().insert(hash, at);
        }
    }

    /// Whether at least `count` deadlines have passed.
    pub(super) fn has_passed(&self, count: usize, now: TimeMs) -> bool {
        self.deadlines.iter().nth(count - 1).is_some_and(|deadline| deadline.has_passed(now))
    }

    fn remove_deadline(&mut self, deadline: &Deadline) {
        let was_there = self.deadlines.remove(deadline);
        match deadline.expiring {
            Expiring::Fields => self.field_deadline_count -= usize::from(was_there),
            Expiring::Key if was_there => self.key_deadlines_ms -= i128::from(deadline.at.0),
            Expiring::Key => {}
        }
    }

    /// Number of keys that have not expired at `now`. A cold key counts until the timer has loaded it.
    ///
    /// # Cost
    /// Proportional to the expired keys that are not removed yet.
    pub fn key_count(&self, now: TimeMs) -> usize {
        let deadlines = &self.deadlines;
        let expired = deadlines.iter().take_while(|deadline| deadline.has_passed(now));
        self.entry_count() - expired.filter(|deadline| deadline.expiring == Expiring::Key).count()
    }

    /// The sum of the remaining TTLs, in milliseconds.
    pub fn time_left_ms(&self, now: TimeMs) -> i128 {
        let cold_ms =
            self.cold().map_or(0, |cold| cold.deadlines_ms - i128::from(cold.expiring_count) * i128::from(now.0));
        let left_ms = |at: TimeMs| i128::from(at.0) - i128::from(now.0);
        let expired = self.deadlines.iter().take_while(|deadline| deadline.has_passed(now));
        let expired_ms: i128 = expired.filter(|one| one.expiring == Expiring::Key).map(|one| left_ms(one.at)).sum();
        let key_count = (self.deadlines.len() - self.field_deadline_count) as i128;
        self.key_deadlines_ms - key_count * i128::from(now.0) - expired_ms + cold_ms.max(0)
    }

    /// Number of hashes with fields that expire.
    pub fn expiring_fields_count(&self) -> usize {
        self.field_deadline_count + self.cold().map_or(0, |cold| cold.fields_count as usize)
    }

    /// When the next field of a hash expires, whether the hash is in memory or not.
    pub(crate) fn fields_deadline(&self, entry: &EntryRef<'_>) -> Option<TimeMs> {
        let spilled = || self.spilled_deadlines.as_ref()?.get(&hash_bytes(entry.key())).copied();
        fields_deadline(entry.stored()).or_else(spilled)
    }

    /// Sets that deadline for a spilled hash that was just inserted. With `None`, the timer leaves the hash alone until it is read.
    pub(crate) fn set_spilled_deadline(&mut self, key: &[u8], at: Option<TimeMs>) {
        let hash = hash_bytes(key);
        let old = self.take_spilled_deadline(hash);
        self.set_deadline(hash, Expiring::Fields, old, at);
        self.keep_spilled_deadline(hash, at);
        if at.is_none() {
            self.note_stale(hash, key);
        }
    }

    /// Whether a spilled hash has fields that expire.
    pub(crate) fn has_spilled_deadlines(&self) -> bool {
        self.spilled_deadlines.is_some()
    }

    /// Calls `each` for about `count` random keys that are in memory and expire. They are evenly spaced in the order of their
    /// deadlines, because neighbours tend to have the same age.
    pub(crate) fn sample_expiring(&self, count: usize, random: u64, mut each: impl FnMut(EntryRef<'_>)) {
        let Database { index, deadlines, .. } = self;
        let step = (index.expiring_count() / count).max(1);
        let sampled = deadlines.iter().skip(random as usize % step).step_by(step);
        for deadline in sampled.filter(|deadline| deadline.expiring == Expiring::Key) {
            if let Some(place) = index.find_where(deadline.hash, |_| true) {
                each(index.entry(place));
            }
        }
    }

    /// The earliest deadline.
    pub(crate) fn next_deadline(&self) -> Option<TimeMs> {
        self.deadlines.iter().next().map(|deadline| deadline.at).into_iter().chain(self.cold_deadline()).min()
    }

    /// Calls `each` for the deadlines that have passed at `now`, the earliest first, until `left_count` is used up. Removes deadlines
    /// whose entry does not exist any more.
    pub(crate) fn each_expired(
        &mut self,
        now: TimeMs,
        left_count: &mut usize,
        mut each: impl FnMut(&EntryRef<'_>, Expiring) -> ControlFlow<()>,
    ) {
        let mut stale: Vec<Deadline> = Vec::new();
        for deadline in self.deadlines.iter().take_while(|deadline| deadline.has_passed(now)) {
            if *left_count == 0 {
                break;
            }
            *left_count -= 1;
            let place = self.index.find_where(deadline.hash, |entry| match deadline.expiring {
                Expiring::Key => entry.expires() == Some(deadline.at),
                Expiring::Fields => {
                    fields_deadline(entry.stored()).or_else(|| self.spilled_deadline(deadline.hash))
                        == Some(deadline.at)
                }
            });
            match place {
                Some(place) => {
                    if each(&self.index.entry(place), deadline.expiring).is_break() {
                        *left_count = 0;
                    }
                }
                None => stale.push(*deadline),
            }
        }
        for deadline in stale {
            self.remove_deadline(&deadline);
        }
    }
}
