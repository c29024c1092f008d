//! Key files: the immutable parts of a partition's checkpoint, so that a checkpoint writes only what has changed (ADR 0070).
//!
//! ```text
//! root (checkpoint.rs)   small databases, queues, large collections, and the list of key files
//!   ├─ key file 1        oldest     a  b  c  d
//!   ├─ key file 2                      b' ×c       × is a deletion marker
//!   └─ key file 3        newest     a'          e
//! ```
//! The newest file that has a key decides. Together with the root, that gives the fuzzy checkpoint that one file would be.
//!
//! | file | what it does |
//! |---|---|
//! | `blocks` | the format |
//! | `filing` | finds the entries of a database that a checkpoint must write |
//! | `pending` | sorts them |
//! | `merge` | reads several files as one |
//!
//! Invariants: a file is sorted by database, then by a keyed hash of its keys. A key of the root has no entry in the files, or a
//! marker as its newest one.
//!
//! Deliberately not here: the names of the files, and their durability.

mod blocks;
mod filing;
mod merge;
mod pending;
#[cfg(test)]
mod tests;

pub use blocks::{Cause, FileError, Writer, verify};
pub use filing::{DB_BYTES_MIN, Filing};
pub use merge::{Merge, Open};
pub use pending::Pending;

use crate::checkpoint::{self, Loaded};
use crate::databases::PHYSICAL_DB_COUNT;
use crate::partition::{Mark, Partition};
use base::codec::put_varint;
use base::{Reader, Truncated};
use rapidhash::v3::{RapidSecrets, rapidhash_v3_seeded};

/// So many files of one tier are merged.
const MERGED_COUNT_MIN: usize = 4;
/// The files of the lowest tier are smaller than this. The limit of each further tier is four times as high.
const TIER_BYTES_MIN: u64 = 16 << 10;

/// The order of the keys in a file: that of a hash that every release computes alike.
struct Order(RapidSecrets);

impl Order {
    fn new(seed: u64) -> Order {
        Order(RapidSecrets::seed(seed))
    }

    /// Keys with the same rank are sorted by their bytes. The bits are reversed, as in a scan of a table.
    fn rank(&self, key: &[u8]) -> u64 {
        rapidhash_v3_seeded(key, &self.0).reverse_bits()
    }
}

/// What a root knows about one key file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyFile {
    /// A random number, which is also in its name and its checksums.
    pub id: u64,
    /// One bit for each physical database whose entries in this file count.
    pub dbs: u64,
    /// Its size.
    pub bytes: u64,
    /// Its entries and markers, of all databases.
    pub entry_count: u64,
}

impl KeyFile {
    fn tier(&self) -> u32 {
        (self.bytes / TIER_BYTES_MIN).checked_ilog(4).map_or(0, |tier| tier + 1)
    }
}

/// The key files of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyFiles {
    /// The secret of their order.
    pub seed: u64,
    /// The files, oldest first.
    pub files: Vec<KeyFile>,
}

impl KeyFiles {
    /// Appends `seed:u64 count:varint (id:u64 dbs:u64 bytes:varint entry_count:varint)*`.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.seed.to_le_bytes());
        put_varint(out, self.files.len() as u64);
        for file in &self.files {
            out.extend_from_slice(&file.id.to_le_bytes());
            out.extend_from_slice(&file.dbs.to_le_bytes());
            put_varint(out, file.bytes);
            put_varint(out, file.entry_count);
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<KeyFiles, Truncated> {
        let (seed, count) = (reader.u64()?, reader.varint()?);
        let read_file = |_| {
            let (id, dbs) = (reader.u64()?, reader.u64()?);
            let file = KeyFile { id, dbs, bytes: reader.varint()?, entry_count: reader.varint()? };
            if dbs >> PHYSICAL_DB_COUNT == 0 { Ok(file) } else { Err(Truncated) }
        };
        Ok(KeyFiles { seed, files: (0..count).map(read_file).collect::<Result<_, _>>()? })
    }

    /// The size of all files.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    /// Gives up the entries of all databases but `dbs`, and the files that have no others.
    pub fn retain_dbs(&mut self, dbs: u64) {
        self.files.retain_mut(|file| {
            file.dbs &= dbs;
            file.dbs != 0
        });
    }

    /// Whether a third of the entries would be dead after the next checkpoint of `partition` has added its changes.
    ///
    /// # Cost
    /// Reads a few hundred entries of each database.
    pub fn would_be_wasteful(&self, partition: &Partition) -> bool {
        let (key_count, change_count) = partition.estimate_changes();
        let entry_count = self.files.iter().map(|file| file.entry_count).fold(change_count, u64::saturating_add);
        key_count + key_count / 2 < entry_count
    }

    /// The index from which the files should be merged into one. Merging whenever this says so leaves at most three files for
    /// each tier.
    pub fn due_merge(&self) -> Option<usize> {
        let tier = self.files.last()?.tier();
        let count = self.files.iter().rev().take_while(|file| file.tier() <= tier).count();
        (MERGED_COUNT_MIN <= count).then(|| self.files.len() - count)
    }
}

/// Adds the entries of the key files to `partition`, which has just been loaded from `root`. It then notes its changes.
///
/// # Errors
/// A file is missing, damaged or of a later release. Discard `partition` then.
pub fn load(root: &mut Loaded, open: &Open<'_>, partition: &mut Partition) -> Result<(), FileError> {
    let mut selected = root.key_files.clone();
    selected.retain_dbs(partition.loaded_dbs);
    let dbs = selected.files.iter().fold(0, |dbs, file| dbs | file.dbs);
    for db in (0..PHYSICAL_DB_COUNT).filter(|db| dbs >> db & 1 == 1) {
        partition.note_root_loaded(db, Mark::of(&root.header));
    }
    let mut merge = Merge::new(selected.seed, &selected.files, open)?;
    while let Some(entry) = merge.next_entry()? {
        if !entry.is_marker {
            root.entry_count += 1;
            if checkpoint::load_entry(entry.bytes, partition).is_err() {
                return Err(merge.damaged("a block holds something else than entries"));
            }
        }
    }
    Ok(())
}
