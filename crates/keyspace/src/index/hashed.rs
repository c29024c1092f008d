//! Keeps the hash and the slot of the keys in a pipeline, so that the prefetch, the locks and the lookups compute them only once.
//!
//! A key is recognized by the address and the length of its bytes. So handlers pass plain slices, and any other slice, such as a
//! name that a script has built, is simply hashed again.
//!
//! Invariant: the bytes of a key do not change while it is in [`HashedKeys`]. A development build checks that at each use.

use base::slot::slot_of;
use std::cell::Cell;
use values::hasher::hash_bytes;

/// Further keys of a batch are not kept.
pub(crate) const KEYS_MAX: usize = 256;

/// Where a key belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyHash {
    /// Its hash in tables.
    pub(crate) hash: u64,
    /// Its hash slot, which selects the partition.
    pub(crate) slot: u16,
}

impl KeyHash {
    /// Hashes a key.
    #[inline]
    pub fn of(key: &[u8]) -> KeyHash {
        KeyHash { hash: hash_bytes(key), slot: slot_of(key) }
    }
}

struct HashedKey {
    address: usize,
    bytes: usize,
    hash: KeyHash,
}

impl HashedKey {
    #[inline(always)]
    fn is(&self, key: &[u8]) -> bool {
        self.address == key.as_ptr().addr() && self.bytes == key.len()
    }
}

/// The keys of the commands that a connection has parsed, in their order. Clear it before their buffer changes.
#[derive(Default)]
pub struct HashedKeys {
    keys: Vec<HashedKey>,
    /// The index of the first key of the command that runs.
    start: usize,
}

impl HashedKeys {
    /// Hashes the next key, and keeps the result. Returns `None` if there are too many.
    #[inline]
    pub fn add(&mut self, key: &[u8]) -> Option<KeyHash> {
        (self.keys.len() < KEYS_MAX).then(|| {
            let hash = KeyHash::of(key);
            self.keys.push(HashedKey { address: key.as_ptr().addr(), bytes: key.len(), hash });
            hash
        })
    }

    /// The number of keys, which is the index of the next one.
    #[inline]
    pub fn count(&self) -> usize {
        self.keys.len()
    }

    /// Sets the index of the first key of the command that runs next.
    #[inline]
    pub fn seek(&mut self, index: usize) {
        self.start = index;
    }

    /// Forgets all keys.
    #[inline]
    pub fn clear(&mut self) {
        self.keys.clear();
    }

    /// A cursor at the first key of the command that runs.
    #[inline]
    pub fn cursor(&self) -> KeyCursor<'_> {
        KeyCursor { keys: &self.keys, index: Cell::new(self.start) }
    }
}

/// Finds the hashes of keys that are asked for in their order, each any number of times. It hashes other keys again.
#[derive(Default)]
pub struct KeyCursor<'k> {
    keys: &'k [HashedKey],
    index: Cell<usize>,
}

impl KeyCursor<'_> {
    #[inline(always)]
    fn find(&self, key: &[u8]) -> Option<KeyHash> {
        let index = self.index.get();
        let mut found = self.keys.get(index)?;
        if !found.is(key) {
            found = self.keys.get(index + 1).filter(|next| next.is(key))?;
            self.index.set(index + 1);
        }
        debug_assert_eq!(found.hash, KeyHash::of(key), "a hashed key does not change");
        Some(found.hash)
    }

    /// The hash of a key in tables.
    #[inline(always)]
    pub(crate) fn hash_of(&self, key: &[u8]) -> u64 {
        self.find(key).map_or_else(|| hash_bytes(key), |found| found.hash)
    }

    /// The hash slot of a key.
    #[inline(always)]
    pub fn slot_of(&self, key: &[u8]) -> u16 {
        #[inline(never)]
        fn computed(key: &[u8]) -> u16 {
            slot_of(key)
        }
        self.find(key).map_or_else(|| computed(key), |found| found.slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_follows_the_order_of_the_keys_and_hashes_other_slices_again() {
        let (input, mut hashed) = (b"one two three".to_vec(), HashedKeys::default());
        let keys = [&input[..3], &input[4..7], &input[8..]];
        assert!(keys.iter().all(|key| hashed.add(key).is_some()));
        hashed.seek(1);
        let cursor = hashed.cursor();
        let asked = [keys[0], keys[1], &input[4..6], keys[1], b"two", keys[2], keys[1]];
        assert_eq!(asked.map(|key| cursor.find(key).is_some()), [false, true, false, true, false, true, false]);
        for key in asked {
            assert_eq!((cursor.hash_of(key), cursor.slot_of(key)), (hash_bytes(key), slot_of(key)));
        }
        hashed.clear();
        assert!(hashed.cursor().find(keys[1]).is_none());
    }
}
