//! Remembers where the buckets of a table were last seen, so that a prefetch can compute their addresses without the table's lock.
//!
//! A hint can be stale: the table may have grown, or been flushed, swapped or replaced. That wastes one prefetch, whose next
//! step corrects it under the lock. So no change of a table has to update its hints.
//!
//! Invariant: an address from a hint is only prefetched, never dereferenced.

use super::{Bucket, CHUNK_BITS, CHUNK_BUCKETS, Table, address_in, mask_of};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The smallest directory has `1 << FIRST_BITS` chunks, and each further one four times as many.
const FIRST_BITS: usize = 4;
/// Enough for the 31 bits of a bucket's number.
const DIRECTORY_COUNT: usize = (31 - CHUNK_BITS - FIRST_BITS).div_ceil(2) + 1;

/// The hints for one table.
///
/// # Cost
/// At most 43 bytes for each chunk of 8 KiB that the table has ever had at once.
#[derive(Default)]
pub struct BucketHints {
    main_count: AtomicUsize,
    /// The addresses of the chunks, in the smallest directory that has room for all. Outgrown ones stay, because other threads may
    /// be reading them.
    directories: [OnceLock<Box<[AtomicUsize]>>; DIRECTORY_COUNT],
}

/// The index of the directory for a table of this size.
#[inline(always)]
fn directory_of(main_count: usize) -> usize {
    const BITS_MIN: usize = CHUNK_BITS + FIRST_BITS - 1;
    ((main_count | 1 << BITS_MIN).ilog2() as usize - BITS_MIN).div_ceil(2)
}

impl BucketHints {
    /// The probable address of the first bucket for `hash`; `None` if the table was not seen yet.
    #[inline]
    pub fn guess(&self, hash: u64) -> Option<usize> {
        let main_count = self.main_count.load(Ordering::Relaxed);
        let index = address_in(hash, mask_of(main_count | 1), main_count);
        let chunk = self.directories.get(directory_of(main_count))?.get()?.get(index >> CHUNK_BITS)?;
        Some(chunk.load(Ordering::Relaxed).wrapping_add(index % CHUNK_BUCKETS * size_of::<Bucket>()))
    }

    /// Corrects the guess for `hash`, and for all other hashes in its chunk. The table must not be empty.
    #[cold]
    pub fn learn(&self, table: &Table, hash: u64) {
        let (number, chunk) = (directory_of(table.main_count), table.address(hash) >> CHUNK_BITS);
        let empty = || (0..1 << (FIRST_BITS + 2 * number)).map(|_| AtomicUsize::new(0)).collect();
        self.directories[number].get_or_init(empty)[chunk]
            .store(table.main.0[chunk].as_ptr().addr(), Ordering::Relaxed);
        self.main_count.store(table.main_count, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::{ChainLevel, mixed};

    #[test]
    fn a_guess_is_right_once_its_chunk_was_seen_at_the_present_size() {
        let (mut table, hints) = (Table::new(), BucketHints::default());
        assert_eq!(hints.guess(1), None);
        for count in [1, 50, 1_000, 14_000, 15_000, 70_000] {
            for slot in table.len() as u64..count {
                table.insert(mixed(slot), slot, mixed);
            }
            let mut wrong_count = 0;
            for hash in (0..count).map(mixed) {
                let line = table.line_of(hash, ChainLevel::First).map(<*const u8>::addr);
                if hints.guess(hash) != line {
                    hints.learn(&table, hash);
                    wrong_count += 1;
                }
                assert_eq!(hints.guess(hash), line);
            }
            assert!(wrong_count <= table.main.0.len() + 1, "{wrong_count} guesses among {count}");
        }
    }

    #[test]
    fn the_largest_table_has_a_directory() {
        assert_eq!(directory_of((1 << 31) - 1), DIRECTORY_COUNT - 1);
    }
}
