//! Computes the checksums of a range of keys while commands run, for the comparison of replicas.
//!
//! Invariants: a partition is locked only for a bounded amount of work, and not while a value is read. A spilled
//! value stays spilled, and no key's access clock moves. Pages are read ahead of each step, and evicted as usual.

use crate::node::Node;
use crate::node::member::Cluster;
use base::{PartitionId, Version};
use journal::{Position, ReadMode};
use keyspace::checksums::{KeyChecksum, KeyId, Listed, ValueChecksum};
use keyspace::index::entry::Stored;
use keyspace::record::fetch::{self, load_pages_now};
use keyspace::{Spilled, Value};
use parking_lot::MutexGuard;
use std::ops::Range;
use std::sync::atomic::Ordering;
use values::error::ReadError;

/// The checksums of a range of keys in one partition.
#[derive(Debug)]
pub struct RangeChecksums {
    /// The keys that existed at `listed_at`, ordered by ID. The checksum of a key that has changed since is meaningless.
    pub keys: Vec<KeyChecksum>,
    /// The end of the range.
    pub end: u64,
    /// The partition's version when the keys were listed.
    pub listed_at: Version,
    /// The partition's version after the last value was read.
    pub finished_at: Version,
    /// The checksums reflect only committed writes once the journal is committed up to this position.
    pub revealed: Position,
}

impl Node {
    /// Computes the checksums of the keys from the start of `range`, for about `count_max` keys or `bytes_max` bytes. Blocks.
    ///
    /// # Errors
    /// A spilled value cannot be read.
    pub fn range_checksums(
        &self,
        id: PartitionId,
        range: Range<u64>,
        count_max: usize,
        bytes_max: usize,
    ) -> Result<RangeChecksums, ReadError> {
        let partition = self.keyspace.lock(id);
        let ((listed, end), listed_at) = (partition.list_checksums(range, count_max, bytes_max)?, partition.version());
        MutexGuard::unlock_fair(partition);
        let mut keys = Vec::with_capacity(listed.len());
        for listed in listed {
            keys.push(self.with_value(id, listed)?.unwrap_or(listed.key));
        }
        keys.sort_unstable();
        let partition = self.keyspace.lock(id);
        Ok(RangeChecksums { keys, end, listed_at, finished_at: partition.version(), revealed: partition.revealed })
    }

    /// Whether a key still has this version and checksum. Blocks.
    ///
    /// The version alone is not enough: a queue keeps its version when the bodies of its jobs move.
    ///
    /// # Errors
    /// A spilled value cannot be read.
    pub fn is_unchanged(&self, id: PartitionId, key: KeyChecksum) -> Result<bool, ReadError> {
        let listed = self.lock_with_id(id, key.id)?.find_checksum(key.id);
        match listed {
            Some(listed) if listed.key.version == key.version => Ok(self.with_value(id, listed)? == Some(key)),
            _ => Ok(false),
        }
    }

    /// Locks a partition, and loads a key if it is cold.
    fn lock_with_id(&self, id: PartitionId, key: KeyId) -> Result<MutexGuard<'_, keyspace::Partition>, ReadError> {
        let mut partition = self.keyspace.lock(id);
        partition.load_by_hash(key.db, key.hash).map(|()| partition)
    }

    /// Completes the checksum of a listed key. Returns `None` if the key has changed.
    fn with_value(&self, id: PartitionId, listed: Listed) -> Result<Option<KeyChecksum>, ReadError> {
        let key = listed.key;
        let value = if listed.has_value { Some(0) } else { self.value_checksum(id, key.id, key.version)? };
        Ok(value.map(|value| KeyChecksum { checksum: key.checksum.wrapping_add(value), ..key }))
    }

    fn value_checksum(&self, id: PartitionId, key: KeyId, version: Version) -> Result<Option<u64>, ReadError> {
        let (mut checksum, mut has_fetched) = (ValueChecksum::default(), false);
        loop {
            let partition = self.lock_with_id(id, key)?;
            let Some(entry) = partition.find_by_id(key).filter(|entry| entry.version() == version) else {
                return Ok(None);
            };
            if let Stored::Boxed(value) = entry.stored()
                && !std::mem::take(&mut has_fetched)
            {
                let missing =
                    load_pages_now(value, checksum.reach(value), &self.journal, || partition.wanted(key.db, &entry));
                if !missing.is_empty() {
                    MutexGuard::unlock_fair(partition);
                    missing.iter().try_for_each(|page| self.fetch_blocking(page))?;
                    has_fetched = true;
                    continue;
                }
            }
            let sum = if matches!(entry.stored(), Stored::Spilled) {
                let (wanted, kind) = (partition.wanted(key.db, &entry), entry.kind());
                MutexGuard::unlock_fair(partition);
                self.read_spilled(&wanted, kind)?.as_ref().map(ValueChecksum::of)
            } else {
                let sum = checksum.advance(entry.stored());
                // Otherwise this loop would take the lock again before a waiting command wakes up.
                MutexGuard::unlock_fair(partition);
                sum
            };
            if sum.is_some() {
                return Ok(sum);
            }
        }
    }

    /// Returns `None` if compaction has moved the value meanwhile.
    fn read_spilled(&self, wanted: &Spilled, kind: keyspace::Kind) -> Result<Option<Value>, ReadError> {
        let not_there = || ReadError::NotThere { position: wanted.position };
        match fetch::read(&self.journal, wanted, ReadMode::Wait).and_then(|image| image.ok_or_else(not_there)) {
            Ok(image) if kind == keyspace::Kind::String => Ok(Some(Value::Bytes(image))),
            Ok(image) => Value::decode_image(kind, &image).map(Some).map_err(|_| not_there()),
            Err(_) if !self.is_still_at(wanted) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

impl Cluster {
    /// Returns `Some` while this node is a follower whose live state is loaded and committed. If two calls return the
    /// same number, the state was not reloaded in between.
    pub fn follower_generation(&self) -> Option<u64> {
        let loads = self.loads_wanted.load(Ordering::Acquire);
        // In this order: the uncommitted tail is recorded before the epoch ends.
        (!self.gate.leader_epoch().leads() && self.is_readable()).then_some(loads)
    }
}
