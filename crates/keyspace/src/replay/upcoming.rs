//! Prefetches the index entries of the records that a replay reaches next, so that their cache misses overlap (ADR 0008).
//!
//! Invariant: this is only a hint to the processor. No state depends on it.

use crate::index::hashed::KeyHash;
use crate::prefetch::{Depth, LookAhead};
use crate::shard::Keyspace;
use base::DbId;
use journal::Position;
use std::collections::VecDeque;

/// So many keys are prefetched together.
const GROUP_KEYS: usize = 32;

/// Keys in the order of their records.
#[derive(Default)]
pub(super) struct UpcomingKeys {
    keys: VecDeque<KeyHash>,
    /// The record and the database of the first key of each group. A key of another database only wastes its prefetch.
    groups: VecDeque<(Position, DbId)>,
    look_ahead: LookAhead,
}

impl UpcomingKeys {
    /// The memory of one key.
    pub const KEY_BYTES: u64 = size_of::<KeyHash>() as u64;

    /// Adds a key of the record at `at`.
    pub fn push(&mut self, at: Position, db: DbId, key: KeyHash) {
        if self.keys.len().is_multiple_of(GROUP_KEYS) {
            self.groups.push_back((at, db));
        }
        self.keys.push_back(key);
    }

    /// Prefetches and removes the groups that begin at or before the record at `at`.
    #[inline]
    pub fn prefetch(&mut self, keyspace: &Keyspace, at: Position) {
        while let Some((_, db)) = self.groups.pop_front_if(|(start, _)| *start <= at) {
            for key in self.keys.drain(..self.keys.len().min(GROUP_KEYS)) {
                self.look_ahead.note(keyspace, key, Depth::Entry);
            }
            self.look_ahead.fetch(keyspace, db);
        }
    }
}
