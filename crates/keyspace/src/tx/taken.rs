//! Counts the elements that a transaction *takes*: removes from a collection, leases, delivers or acknowledges.
//!
//! The mutators of lists, sets, sorted sets, streams and queues count for themselves. Those of hashes and documents leave it to the
//! handler, because the server keeps its own records in hashes, and a splice does not show what it removes.
//!
//! Deliberately not here: the room that taken elements lend to a full database (`engine::quotas`).

use super::Tx;

impl Tx<'_> {
    /// How many elements it has taken, including those that a rollback has restored. Expiry and [`Tx::delete`] take none.
    pub fn taken_count(&self) -> u64 {
        self.taken_count
    }

    /// Counts taken elements. Returns `count`.
    #[inline]
    pub fn count_taken(&mut self, count: u64) -> u64 {
        self.taken_count += count;
        count
    }

    /// Takes all `count` elements of the collection at `key`, and so deletes it.
    pub fn take_all(&mut self, key: &[u8], count: usize) {
        self.count_taken(count as u64);
        self.delete(key);
    }
}
