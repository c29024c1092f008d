//! Keeps the hash and the slot of the keys in a pipeline, so that the prefetch, the locks and the lookups compute them only once.
//!
//! A key is recognized by the address and the length of its bytes. So handlers pass plain slices, and any other slice, such as a
//! name that a script has built, is simply hashed again.
//!
//! Invariant: the bytes of a key do not change while it is in [`HashedKeys`], because [`KeyHasher::add`] borrows them.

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

/// The memory for the hashes of one batch of commands after another.
#[derive(Default)]
pub struct HashBuffer(Vec<HashedKey>);

impl HashBuffer {
    /// Forgets the previous batch, and begins the next one.
    #[inline]
    pub fn begin(&mut self) -> KeyHasher<'_> {
        self.0.clear();
        KeyHasher(&mut self.0)
    }
}

/// Hashes the keys of a batch in their order. It borrows each key for as long as its hash can be used.
///
/// ```
/// let (mut buffer, mut input) = (keyspace::index::hashed::HashBuffer::default(), *b"one");
/// let mut hasher = buffer.begin();
/// hasher.add(&input);
/// let hashed = hasher.finish();
/// assert_eq!(hashed.cursor().slot_of(&input), base::slot::slot_of(b"one"));
/// input.copy_from_slice(b"two");
/// ```
///
/// So another key cannot take its address:
///
/// ```compile_fail,E0502
/// let (mut buffer, mut input) = (keyspace::index::hashed::HashBuffer::default(), *b"one");
/// let mut hasher = buffer.begin();
/// hasher.add(&input);
/// let hashed = hasher.finish();
/// input.copy_from_slice(b"two");
/// hashed.cursor().slot_of(&input);
/// ```
pub struct KeyHasher<'k>(&'k mut Vec<HashedKey>);

impl<'k> KeyHasher<'k> {
    /// Hashes the next key, and keeps the result. Returns `None` if there are too many.
    #[inline]
    pub fn add(&mut self, key: &'k [u8]) -> Option<KeyHash> {
        (self.0.len() < KEYS_MAX).then(|| {
            let hash = KeyHash::of(key);
            self.0.push(HashedKey { address: key.as_ptr().addr(), bytes: key.len(), hash });
            hash
        })
    }

    /// The number of keys, which is the index of the next one.
    #[inline]
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// The keys that were added.
    #[inline]
    pub fn finish(self) -> HashedKeys<'k> {
        HashedKeys(self.0)
    }
}

/// Keys that are hashed already, and whose bytes stay borrowed for `'k`. The default has none.
#[derive(Clone, Copy, Default)]
pub struct HashedKeys<'k>(&'k [HashedKey]);

impl<'k> HashedKeys<'k> {
    /// The keys from `index` on; none if there are fewer.
    #[inline]
    #[must_use]
    pub fn skip(self, index: usize) -> HashedKeys<'k> {
        HashedKeys(self.0.get(index..).unwrap_or_default())
    }

    /// A cursor at the first key.
    #[inline]
    pub fn cursor(self) -> KeyCursor<'k> {
        KeyCursor { keys: self.0, index: Cell::new(0) }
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
        let (input, mut buffer) = (b"one two three".to_vec(), HashBuffer::default());
        let keys = [&input[..3], &input[4..7], &input[8..]];
        let mut hasher = buffer.begin();
        assert!(keys.iter().all(|key| hasher.add(key).is_some()));
        let cursor = hasher.finish().skip(1).cursor();
        let asked = [keys[0], keys[1], &input[4..6], keys[1], b"two", keys[2], keys[1]];
        assert_eq!(asked.map(|key| cursor.find(key).is_some()), [false, true, false, true, false, true, false]);
        for key in asked {
            assert_eq!((cursor.hash_of(key), cursor.slot_of(key)), (hash_bytes(key), slot_of(key)));
        }
        assert!(buffer.begin().finish().cursor().find(keys[0]).is_none());
    }
}
