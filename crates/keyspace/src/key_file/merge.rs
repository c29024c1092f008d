//! Reads several key files as one: each key once, as the newest file has it. A *merge* writes that as a new file.
//!
//! A merge that includes the oldest file drops the markers (tombstones). `shard/merges.rs` decides when files are merged.
//!
//! Invariant: after an error, no further entry is returned. It could be one that the damaged file has replaced or deleted.

use super::blocks::{BUFFER_BYTES, body_of};
use super::entry::{FiledEntry, key_of};
use super::error::{FileError, damaged};
use super::{KeyFile, NEVER, Writer, rank_of};
use base::Reader;
use env::ReadMode;
use std::ops::{ControlFlow, Range, RangeInclusive};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use values::hasher::{Keyed, keyed};

/// So many files of one tier are merged.
const MERGED_COUNT_MIN: usize = 4;
/// The files of the lowest tier are smaller than this. The limit of each further tier is four times as high.
const TIER_BYTES_MIN: u64 = 16 << 10;
/// A merge asks after so many entries whether it should stop.
const STOP_CHECK_COUNT: u64 = 1 << 14;

/// The next entry of one file.
struct Cursor {
    file: Arc<KeyFile>,
    /// The groups that are left, and the blocks that are left of the current one, the next one last.
    groups: Range<usize>,
    blocks: Vec<Range<u64>>,
    /// The bytes from `buffer_offset` on that were read ahead.
    buffer: Vec<u8>,
    buffer_offset: u64,
    /// The current block.
    offset: u64,
    body: Vec<u8>,
    /// The entry and its key, in `body`.
    entry: Range<usize>,
    key: Range<usize>,
    rank: u64,
    /// Whether the key of the entry was returned.
    is_spent: bool,
}

impl Cursor {
    fn sort_key(&self) -> (u64, &[u8]) {
        (self.rank, &self.body[self.key.clone()])
    }

    /// Returns whether there is another block.
    fn next_block(&mut self, ranks: &RangeInclusive<u64>, keeps: bool) -> Result<bool, FileError> {
        if self.blocks.is_empty() {
            let Some(group) = self.groups.next() else { return Ok(false) };
            self.blocks = self.file.blocks_of(group, ranks, keeps)?;
        }
        let last_end = self.blocks[0].end;
        let block = self.blocks.pop().expect("a group has a block");
        if self.buffer_offset + (self.buffer.len() as u64) < block.end {
            let end = last_end.min(block.start + BUFFER_BYTES as u64).max(block.end);
            (self.buffer, self.buffer_offset) = (self.file.read(&(block.start..end), ReadMode::Wait)?, block.start);
        }
        let within = block.start.wrapping_sub(self.buffer_offset) as usize..(block.end - self.buffer_offset) as usize;
        let body = body_of(self.file.held.listed.id, block.start, self.buffer.get(within).unwrap_or_default());
        self.body.clear();
        self.body.extend_from_slice(&body.map_err(|cause| self.file.held.failed(cause))?);
        (self.offset, self.entry) = (block.start, 0..0);
        Ok(true)
    }

    /// Moves to the next entry in `ranks`. Returns whether there is one.
    fn advance(&mut self, order: &Keyed, ranks: &RangeInclusive<u64>, keeps: bool) -> Result<bool, FileError> {
        loop {
            if self.entry.end == self.body.len() && !self.next_block(ranks, keeps)? {
                return Ok(false);
            }
            let mut reader = Reader::new(&self.body[self.entry.end..]);
            let Ok((entry, key)) = reader.bytes().and_then(|entry| Ok((entry, key_of(entry)?))) else {
                return Err(self.file.malformed(self.offset));
            };
            let range_of = |part: &[u8]| {
                let start = part.as_ptr().addr() - self.body.as_ptr().addr();
                start..start + part.len()
            };
            let rank = rank_of(order.hash(key));
            if rank < self.rank {
                return Err(self.file.held.failed(damaged(self.offset, "its keys are not in order")));
            }
            (self.entry, self.key, self.rank, self.is_spent) = (range_of(entry), range_of(key), rank, false);
            if *ranks.start() <= rank {
                return Ok(rank <= *ranks.end());
            }
        }
    }
}

/// The newest state of one key.
pub(crate) struct Merged<'m> {
    pub hash: u64,
    /// The entry or the marker.
    pub bytes: &'m [u8],
    cursor: &'m Cursor,
}

impl<'m> Merged<'m> {
    /// `None` if the key was deleted.
    pub fn entry(&self) -> Result<Option<FiledEntry<'m>>, FileError> {
        FiledEntry::read(self.bytes).map_err(|_| self.malformed())
    }

    pub fn malformed(&self) -> FileError {
        self.cursor.file.malformed(self.cursor.offset)
    }
}

/// The entries of several key files, in their order.
pub(crate) struct Merge<'o> {
    order: &'o Keyed,
    ranks: RangeInclusive<u64>,
    /// Whether the summaries that it reads stay in memory.
    keeps: bool,
    /// Those of the files that have entries left, newest first.
    cursors: Vec<Cursor>,
}

impl<'o> Merge<'o> {
    /// All entries of `files`, of which the oldest is first.
    pub fn of_all(order: &'o Keyed, files: &[Arc<KeyFile>]) -> Result<Merge<'o>, FileError> {
        Merge::new(order, files, 0..=u64::MAX, false)
    }

    /// Those with these ranks. The first reads of all files overlap.
    pub fn of_ranks(files: &[Arc<KeyFile>], ranks: RangeInclusive<u64>) -> Result<Merge<'static>, FileError> {
        let mut merge = Merge::new(keyed(), files, ranks, true)?;
        for cursor in merge.cursors.iter_mut().skip(1) {
            let group = cursor.groups.next().expect("a file has a group");
            cursor.blocks = cursor.file.blocks_of(group, &merge.ranks, true)?;
            cursor.file.hint(&(cursor.blocks[cursor.blocks.len() - 1].start..cursor.blocks[0].end));
        }
        Ok(merge)
    }

    pub(super) fn new(
        order: &'o Keyed,
        files: &[Arc<KeyFile>],
        ranks: RangeInclusive<u64>,
        keeps: bool,
    ) -> Result<Merge<'o>, FileError> {
        let cursor = |file: &Arc<KeyFile>| {
            Ok(Cursor {
                file: Arc::clone(file),
                groups: file.groups_of(&ranks)?,
                blocks: Vec::new(),
                buffer: Vec::new(),
                buffer_offset: 0,
                offset: 0,
                body: Vec::new(),
                entry: 0..0,
                key: 0..0,
                rank: 0,
                is_spent: true,
            })
        };
        let cursors = files.iter().rev().map(cursor).collect::<Result<_, FileError>>()?;
        Ok(Merge { order, ranks, keeps, cursors })
    }

    /// The entry or the marker of the next key.
    pub fn next_entry(&mut self) -> Result<Option<Merged<'_>>, FileError> {
        let mut index = 0;
        while let Some(cursor) = self.cursors.get_mut(index) {
            match if cursor.is_spent { cursor.advance(self.order, &self.ranks, self.keeps) } else { Ok(true) } {
                Ok(true) => index += 1,
                Ok(false) => drop(self.cursors.remove(index)),
                Err(error) => {
                    self.cursors.clear();
                    return Err(error);
                }
            }
        }
        // Of several equal ones, this is the first.
        let least = (0..self.cursors.len()).min_by_key(|index| self.cursors[*index].sort_key());
        let Some((newest, older)) = least.and_then(|index| self.cursors[index..].split_first_mut()) else {
            return Ok(None);
        };
        assert!(self.ranks.contains(&newest.rank), "a cursor stops only inside the range");
        newest.is_spent = true;
        for cursor in older {
            cursor.is_spent = cursor.sort_key() == newest.sort_key();
        }
        Ok(Some(Merged { hash: newest.rank.reverse_bits(), bytes: &newest.body[newest.entry.clone()], cursor: newest }))
    }
}

/// Why a merge has failed. The files stay as they are.
#[derive(Debug)]
pub enum MergeError {
    /// A file cannot be read.
    Read(FileError),
    /// The new file cannot be written.
    Write(std::io::Error),
}

pub(super) fn tier_of(bytes: u64) -> u32 {
    (bytes / TIER_BYTES_MIN).checked_ilog(4).map_or(0, |tier| tier + 1)
}

/// The indexes of the files that should be merged next, by their sizes. Merging whenever this says so leaves at most three files for
/// each tier.
pub(super) fn due_tier(sizes: &[u64]) -> Option<Range<usize>> {
    (1..=sizes.len()).rev().find_map(|end| {
        let count = sizes[..end].iter().rev().take_while(|bytes| tier_of(**bytes) <= tier_of(sizes[end - 1])).count();
        (MERGED_COUNT_MIN <= count).then(|| end - count..end)
    })
}

pub(crate) fn is_unfit(file: &Arc<KeyFile>) -> bool {
    file.is_merging.load(Relaxed) || file.held.is_suspect()
}

/// The files of a database that should be merged next: all, if they have more than `entry_count_max` entries. It leaves out those that
/// are being merged or are damaged, and all before them.
pub(crate) fn due_merge(files: &[Arc<KeyFile>], entry_count_max: u64) -> Option<Range<usize>> {
    let first = files.iter().rposition(is_unfit).map_or(0, |index| index + 1);
    let entry_count: u64 = files.iter().map(|file| file.held.listed.entry_count).sum();
    if first == 0 && 1 < files.len() && entry_count_max < entry_count {
        return Some(0..files.len());
    }
    let sizes: Vec<u64> = files[first..].iter().map(|file| file.held.listed.bytes).collect();
    due_tier(&sizes).map(|range| first + range.start..first + range.end)
}

/// Writes `files` as one. Returns the file, unless it would be empty. Breaks if `must_stop` says so.
pub(crate) fn write_merged(
    files: &[Arc<KeyFile>],
    has_oldest: bool,
    must_stop: &dyn Fn() -> bool,
) -> Result<ControlFlow<(), Option<Arc<KeyFile>>>, MergeError> {
    let (name, mut writer, mut count) = (&files[0].held.name, None, 0u64);
    let mut merge = Merge::of_all(keyed(), files).map_err(MergeError::Read)?;
    while let Some(merged) = merge.next_entry().map_err(MergeError::Read)? {
        count += 1;
        if count.is_multiple_of(STOP_CHECK_COUNT) && must_stop() {
            return Ok(ControlFlow::Break(()));
        }
        let entry = merged.entry().map_err(MergeError::Read)?;
        // A marker is needed only while an older file may have its key.
        if entry.is_some() || !has_oldest {
            let writer = match &mut writer {
                Some(writer) => writer,
                none => none.insert(Writer::create(&name.store, name.partition).map_err(MergeError::Write)?),
            };
            writer
                .add(merged.hash, merged.bytes, entry.map_or(NEVER, |entry| entry.due()))
                .map_err(MergeError::Write)?;
        }
    }
    writer.map(Writer::finish).transpose().map(ControlFlow::Continue).map_err(MergeError::Write)
}
