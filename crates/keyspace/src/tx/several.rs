//! Support for transactions of several commands (MULTI, scripts): comparing watched keys, fetching spilled values in
//! advance, and locking more partitions later.
//!
//! Deliberately not here: the commands.
//!
//! Invariant: a transaction waits for partition locks only in ascending order. It takes any other lock only if that
//! lock is free.

use super::parts::Part;
use super::{FoundKey, Lookups, Tx};
use crate::partition::Partition;
use crate::record::fetch::Spilled;
use crate::shard::Keyspace;
use base::{PartitionId, Version};
use journal::Position;
use parking_lot::MutexGuard;

/// The state of a key: absent, or its physical database and the version that last changed it.
///
/// Equal states mean equal content, with one exception: a key that was absent both times may have existed in between. A
/// [`crate::partition::watching::Witness`] detects that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyState(Option<(u8, Version)>);

impl KeyState {
    /// Whether the key was absent.
    pub fn is_absent(self) -> bool {
        self.0.is_none()
    }
}

impl<'a> Tx<'a> {
    /// The state of `key` in the selected database (WATCH). An expired key is absent.
    ///
    /// # Cost
    /// One look-up; no value is needed.
    pub fn key_state(&mut self, key: &[u8]) -> KeyState {
        KeyState(self.peek(key).map(|found| (found.db, self.entry(found).version())))
    }

    /// Requests a fetch of `key` if it is cold, or of its value if that is spilled; see [`Tx::take_spilled`].
    pub fn fetch_ahead(&mut self, key: &[u8]) {
        self.load_ahead(key);
        if let Some(found @ FoundKey { is_spilled: true, .. }) =
            self.peek_resident(key).filter(|_| !self.reads_in_place)
        {
            let wanted = self.spilled_at(found);
            self.rare().missing.push(wanted);
        }
    }

    /// Requests a fetch of spilled values whose partitions are no longer locked; see [`Tx::take_spilled`].
    pub fn want(&mut self, values: impl IntoIterator<Item = Spilled>) {
        self.rare().missing.extend(values);
    }

    /// Number of requested fetches.
    pub fn missing_count(&self) -> usize {
        self.rare.as_ref().map_or(0, |rare| rare.missing.len())
    }

    /// From now on, spilled values are read under the locks instead of stopping with `Spilled`. Use this once a command
    /// has run that must not run twice.
    pub fn read_in_place(&mut self) {
        self.reads_in_place = true;
    }

    /// Sets whether reads leave the access clock alone from now on.
    pub fn set_no_touch(&mut self, no_touch: bool) {
        self.no_touch = no_touch;
        self.last = None;
    }

    /// The hits and misses of key lookups so far.
    pub fn lookups(&self) -> Lookups {
        self.lookups
    }

    /// Restores an earlier count. Lookups of commands that may write are not counted.
    pub fn set_lookups(&mut self, lookups: Lookups) {
        self.lookups = lookups;
    }

    /// Bytes of all changes so far, as the record will hold them.
    #[inline]
    pub fn changed_bytes(&self) -> usize {
        self.parts.totals().changed_bytes
    }

    /// The journal's durable frontier.
    pub fn durable(&self) -> Position {
        self.journal.acknowledged()
    }

    /// Whether the partition of `key` is locked.
    pub fn has_locked(&self, key: &[u8]) -> bool {
        self.has_partition(self.keyspace.partition_of(key))
    }

    /// Whether a partition is locked.
    pub fn has_partition(&self, id: PartitionId) -> bool {
        self.position_of(id).is_ok()
    }

    /// Whether the listener wants the same events as when the transaction began.
    pub fn has_current_interests(&self) -> bool {
        self.interests == self.keyspace.interests()
    }

    /// Locks one more partition. Returns false if waiting could deadlock, or if the partition is closed. The command
    /// must then restart, and learns of a closed partition when it begins again.
    pub fn lock_partition_also(&mut self, id: PartitionId) -> bool {
        let Err(index) = self.position_of(id) else { return true };
        let guard = if index == self.parts.len() { Some(self.keyspace.lock(id)) } else { self.keyspace.try_lock(id) };
        self.add_part(index, guard)
    }

    /// As [`Tx::lock_partition_also`], but never waits.
    pub fn lock_partition_if_free(&mut self, id: PartitionId) -> bool {
        let Err(index) = self.position_of(id) else { return true };
        self.add_part(index, self.keyspace.try_lock(id))
    }

    fn add_part(&mut self, index: usize, guard: Option<MutexGuard<'a, Partition>>) -> bool {
        let Some(guard) = guard.filter(|guard| !guard.is_closed) else { return false };
        self.interests = self.keyspace.refresh_interests(self.interests);
        self.parts.insert(index, Part::new(guard));
        self.last = None;
        true
    }

    /// Whether every partition is locked.
    pub fn has_locked_all(&self) -> bool {
        self.parts.len() == usize::from(self.keyspace.partition_count())
    }

    /// The keyspace.
    pub fn keyspace(&self) -> &'a Keyspace {
        self.keyspace
    }

    pub(super) fn position_of(&self, id: PartitionId) -> Result<usize, usize> {
        if self.has_locked_all() {
            return Ok(id.index());
        }
        self.parts.binary_search_by_key(&id, |part| part.id)
    }
}
