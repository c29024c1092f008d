//! Searches one key file. Its index and the summaries of its groups are read when they are first needed.
//!
//! ```text
//! hash ─► index: the group ─► its summary: the filter, then the block ─► one read
//! ```
//! Deliberately not here: which file decides (`database/cold.rs`).

use super::blocks::{BLOCK_HEAD_BYTES, BUFFER_BYTES, body_of, read_exactly};
use super::entry::{FiledEntry, key_of};
use super::error::{Cause, FileError, damaged};
use super::filter::Filter;
use super::salvage::intact;
use super::{HeldFile, NEVER, rank_of};
use base::{Reader, TimeMs, Truncated, Wait};
use env::{File, ReadMode};
use parking_lot::Mutex;
use std::ops::{ControlFlow, Range, RangeInclusive};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use values::effect::read_expires;
use values::hasher::hash_bytes;

/// A search for many keys reads over a gap of up to this size between two blocks, which costs less than another read from the disk.
const GAP_BYTES_MAX: u64 = 16 << 10;
/// If it needs a summary for so many keys, that read is cheap for each of them, and the summary does not stay in memory.
const SUMMARY_SHARED_COUNT: usize = 16;

/// How many key files the process keeps open, and how many it may. Any other is opened for each read.
static OPEN_COUNT: AtomicUsize = AtomicUsize::new(0);
static OPEN_COUNT_MAX: AtomicUsize = AtomicUsize::new(128);

/// Sets how many key files the process may keep open.
pub fn set_open_count_max(count: usize) {
    OPEN_COUNT_MAX.store(count, Relaxed);
}

/// The files of one database, oldest first.
pub(crate) type Files = Arc<[Arc<KeyFile>]>;

/// One key file of a database.
pub struct KeyFile {
    /// Its name.
    pub held: Arc<HeldFile>,
    file: Mutex<Option<Arc<dyn File>>>,
    groups: OnceLock<Box<[Group]>>,
    /// The memory of the summaries.
    summary_bytes: AtomicUsize,
    /// The earliest deadline that [`KeyFile::take_due`] has not passed.
    due_ms: AtomicI64,
    pub(crate) is_merging: AtomicBool,
}

struct Group {
    rank: u64,
    start: u64,
    summary: Range<u64>,
    due_ms: AtomicI64,
    cached: Mutex<Option<Summary>>,
    /// The deadline of each block, once one has been due.
    dues: Mutex<Option<Box<[TimeMs]>>>,
}

struct Summary {
    /// The first rank and the end of each block.
    blocks: Box<[(u64, u64)]>,
    filter: Filter,
}

impl Summary {
    fn read(body: &[u8], start: u64, mut each_due: impl FnMut(TimeMs)) -> Result<Summary, Truncated> {
        let (mut reader, mut end) = (Reader::new(body), start);
        let count = reader.varint()?;
        let mut row = || {
            let rank = reader.u64()?;
            end = end.checked_add(reader.varint()?).ok_or(Truncated)?;
            each_due(read_expires(&mut reader)?.unwrap_or(NEVER));
            Ok((rank, end))
        };
        let blocks = (0..count.max(1)).map(|_| row()).collect::<Result<_, Truncated>>()?;
        Ok(Summary { blocks, filter: Filter::read(reader.rest())? })
    }

    fn bytes(&self) -> usize {
        size_of_val(&*self.blocks) + self.filter.bytes()
    }

    /// The index of the block that would have this rank.
    fn index_of(&self, rank: u64) -> usize {
        self.blocks.partition_point(|(first, _)| *first <= rank).saturating_sub(1)
    }

    fn block(&self, group: &Group, index: usize) -> Range<u64> {
        index.checked_sub(1).map_or(group.start, |before| self.blocks[before].1)..self.blocks[index].1
    }

    fn block_with(&self, group: &Group, hash: u64) -> Option<Range<u64>> {
        self.filter.may_have(hash).then(|| self.block(group, self.index_of(rank_of(hash))))
    }
}

fn read_groups(body: &[u8], index_offset: u64) -> Result<Box<[Group]>, Truncated> {
    let (mut reader, mut groups) = (Reader::new(body), Vec::<Group>::new());
    while !reader.is_empty() {
        let (rank, start, offset) = (reader.u64()?, reader.varint()?, reader.varint()?);
        let due_ms = AtomicI64::new(read_expires(&mut reader)?.unwrap_or(NEVER).0);
        if let Some(before) = groups.last_mut() {
            before.summary.end = start;
        }
        let (cached, dues) = Default::default();
        groups.push(Group { rank, start, summary: offset..index_offset, due_ms, cached, dues });
    }
    if groups.is_empty() { Err(Truncated) } else { Ok(groups.into()) }
}

fn group_index(groups: &[Group], rank: u64) -> usize {
    groups.partition_point(|group| group.rank <= rank).saturating_sub(1)
}

/// A hash that has passed a filter, and the block that would have its key.
struct Candidate {
    hash: u64,
    block: Range<u64>,
}

/// How many of the first candidates one read serves. Their blocks ascend.
fn first_run_count(candidates: &[Candidate]) -> usize {
    let Some(first) = candidates.first() else { return 0 };
    let continues = |pair: &&[Candidate]| {
        let (last, next) = (&pair[0].block, &pair[1].block);
        let is_near = next.start.checked_sub(last.end).is_some_and(|gap_bytes| gap_bytes <= GAP_BYTES_MAX);
        last == next || (is_near && next.end - first.block.start <= BUFFER_BYTES as u64)
    };
    1 + candidates.windows(2).take_while(continues).count()
}

/// Calls `each` for the entries and markers of a block that have the hash of a candidate.
fn search_block(
    body: &[u8],
    mut candidates: &[Candidate],
    each: &mut impl FnMut(u64, &[u8]) -> Result<(), Truncated>,
) -> Result<(), Truncated> {
    let mut reader = Reader::new(body);
    while !reader.is_empty() && !candidates.is_empty() {
        let entry = reader.bytes()?;
        let hash = hash_bytes(key_of(entry)?);
        let passed_count = candidates.iter().take_while(|candidate| rank_of(candidate.hash) < rank_of(hash)).count();
        candidates = &candidates[passed_count..];
        if candidates.first().is_some_and(|candidate| candidate.hash == hash) {
            each(hash, entry)?;
        }
    }
    Ok(())
}

impl KeyFile {
    pub(super) fn new(held: Arc<HeldFile>) -> Arc<KeyFile> {
        Arc::new(KeyFile {
            due_ms: AtomicI64::new(held.listed.due.0),
            held,
            file: Mutex::default(),
            groups: OnceLock::new(),
            summary_bytes: AtomicUsize::new(0),
            is_merging: AtomicBool::new(false),
        })
    }

    pub(crate) fn counters(&self) -> &super::Counters {
        &self.held.name.store.counters
    }

    fn open(&self) -> std::io::Result<Arc<dyn File>> {
        let mut kept = self.file.lock();
        if let Some(file) = &*kept {
            return Ok(Arc::clone(file));
        }
        let file = self.held.open()?;
        if OPEN_COUNT.load(Relaxed) < OPEN_COUNT_MAX.load(Relaxed) {
            OPEN_COUNT.fetch_add(1, Relaxed);
            *kept = Some(Arc::clone(&file));
        }
        Ok(file)
    }

    /// The error for a block whose checksum holds, but whose body does not parse.
    pub(crate) fn malformed(&self, offset: u64) -> FileError {
        self.held.failed(damaged(offset, "a block holds something else than it should"))
    }

    /// Some bytes of the file. A waiting read outwaits a short lack of descriptors.
    pub(super) fn read(&self, range: &Range<u64>, mode: ReadMode) -> Result<Vec<u8>, FileError> {
        if range.is_empty() || self.held.listed.bytes < range.end {
            return Err(self.malformed(range.start));
        }
        let read = || {
            let file = self.open().map_err(Cause::Io);
            let bytes =
                file.and_then(|file| read_exactly(&*file, range.start, (range.end - range.start) as usize, mode));
            bytes.map_err(|cause| self.held.failed(cause))
        };
        if mode == ReadMode::NoWait {
            return read();
        }
        env::waiting(Wait::Disk, || {
            env::await_descriptor(read, |read| read.as_ref().is_err_and(FileError::is_temporary))
        })
    }

    /// Reads the block in `range`, and returns what `parse` makes of its body.
    fn parse<T>(
        &self,
        range: &Range<u64>,
        mode: ReadMode,
        parse: impl FnOnce(&[u8]) -> Result<T, Truncated>,
    ) -> Result<T, FileError> {
        let block = self.read(range, mode)?;
        let body = body_of(self.held.listed.id, range.start, &block).map_err(|cause| self.held.failed(cause))?;
        parse(&body).map_err(|_| self.malformed(range.start))
    }

    fn index_range(&self) -> Range<u64> {
        self.held.listed.index_offset..self.held.listed.bytes.saturating_sub(BLOCK_HEAD_BYTES as u64)
    }

    fn groups(&self, mode: ReadMode) -> Result<&[Group], FileError> {
        if let Some(groups) = self.groups.get() {
            return Ok(groups);
        }
        let range = self.index_range();
        let groups = self.parse(&range, mode, |body| read_groups(body, range.start))?;
        Ok(self.groups.get_or_init(|| groups))
    }

    /// Calls `look` with the summary of a group. If that must be read, it stays in memory if `keeps`.
    fn with_summary<T>(
        &self,
        group: &Group,
        (mode, keeps): (ReadMode, bool),
        look: impl FnOnce(&Summary) -> T,
    ) -> Result<T, FileError> {
        if let Some(summary) = &*group.cached.lock() {
            return Ok(look(summary));
        }
        let summary = self.parse(&group.summary, mode, |body| Summary::read(body, group.start, |_| {}))?;
        let result = look(&summary);
        if keeps && let cached @ None = &mut *group.cached.lock() {
            self.summary_bytes.fetch_add(cached.insert(summary).bytes(), Relaxed);
        }
        Ok(result)
    }

    /// Calls `each` for the entries and markers of the block that may have a key with this hash, until it breaks.
    pub(crate) fn search<T>(
        &self,
        hash: u64,
        mode: ReadMode,
        mut each: impl FnMut(&[u8], &[u8]) -> Result<ControlFlow<T>, Truncated>,
    ) -> Result<Option<T>, FileError> {
        let groups = self.groups(mode)?;
        let group = &groups[group_index(groups, rank_of(hash))];
        let Some(block) = self.with_summary(group, (mode, true), |summary| summary.block_with(group, hash))? else {
            return Ok(None);
        };
        self.parse(&block, mode, |body| {
            self.counters().block_reads.fetch_add(1, Relaxed);
            let mut reader = Reader::new(body);
            while !reader.is_empty() {
                let entry = reader.bytes()?;
                if let ControlFlow::Break(found) = each(key_of(entry)?, entry)? {
                    return Ok(Some(found));
                }
            }
            Ok(None)
        })
    }

    /// Calls `each` for the entries and markers with these hashes, which are distinct and in the order of the file. Returns the hashes
    /// that it has found, in the same order.
    ///
    /// # Cost
    /// Reads each block at most once, and neighboring blocks together.
    pub(crate) fn search_sorted(
        &self,
        hashes: &[u64],
        mut each: impl FnMut(u64, &[u8]) -> Result<(), Truncated>,
    ) -> Result<Vec<u64>, FileError> {
        let (candidates, mut found) = (self.candidates(hashes)?, Vec::new());
        let mut each = |hash, entry: &[u8]| {
            found.push(hash);
            each(hash, entry)
        };
        let mut rest = &candidates[..];
        while let Some(run) = rest.split_off(..first_run_count(rest)).filter(|run| !run.is_empty()) {
            let start = run[0].block.start;
            let bytes = self.read(&(start..run[run.len() - 1].block.end), ReadMode::Wait)?;
            for sharing in run.chunk_by(|one, next| one.block == next.block) {
                let block = &sharing[0].block;
                let within = (block.start - start) as usize..(block.end - start) as usize;
                let body = body_of(self.held.listed.id, block.start, &bytes[within]);
                let body = body.map_err(|cause| self.held.failed(cause))?;
                self.counters().block_reads.fetch_add(1, Relaxed);
                search_block(&body, sharing, &mut each).map_err(|_| self.malformed(block.start))?;
            }
        }
        found.dedup();
        Ok(found)
    }

    /// Those of the sorted `hashes` that pass the filters.
    fn candidates(&self, hashes: &[u64]) -> Result<Vec<Candidate>, FileError> {
        let (groups, mut candidates) = (self.groups(ReadMode::Wait)?, Vec::new());
        let mut rest = hashes;
        while let Some(first) = rest.first() {
            let index = group_index(groups, rank_of(*first));
            let is_within = |hash: &u64| groups.get(index + 1).is_none_or(|next| rank_of(*hash) < next.rank);
            let (within, after) = rest.split_at(1 + rest[1..].partition_point(is_within));
            let group = &groups[index];
            self.with_summary(group, (ReadMode::Wait, within.len() < SUMMARY_SHARED_COUNT), |summary| {
                let candidate = |hash: &u64| Some(Candidate { hash: *hash, block: summary.block_with(group, *hash)? });
                candidates.extend(within.iter().filter_map(candidate));
            })?;
            rest = after;
        }
        Ok(candidates)
    }

    /// The next read of a search for this hash. `None` if the file is known not to have the key.
    fn next_read(&self, hash: u64) -> Option<Range<u64>> {
        let Some(groups) = self.groups.get() else { return Some(self.index_range()) };
        let group = &groups[group_index(groups, rank_of(hash))];
        group.cached.lock().as_ref().map_or(Some(group.summary.clone()), |summary| summary.block_with(group, hash))
    }

    /// Prefetches the part of its filter for this hash. The cache misses of several files then overlap.
    pub(crate) fn prefetch(&self, hash: u64) {
        let Some(groups) = self.groups.get() else { return };
        if let Some(summary) = &*groups[group_index(groups, rank_of(hash))].cached.lock() {
            summary.filter.prefetch(hash);
        }
    }

    /// Whether it may have a key with this hash. Reads nothing.
    pub(crate) fn may_have(&self, hash: u64) -> bool {
        self.next_read(hash).is_some()
    }

    /// Starts the next read of a search for this hash. Returns whether there is one.
    pub(crate) fn read_ahead(&self, hash: u64) -> bool {
        self.next_read(hash).inspect(|range| self.hint(range)).is_some()
    }

    pub(super) fn hint(&self, range: &Range<u64>) {
        if let Ok(file) = self.open() {
            file.read_ahead(range.start, range.end.saturating_sub(range.start));
        }
    }

    /// The indexes of the groups that may have these ranks.
    pub(super) fn groups_of(&self, ranks: &RangeInclusive<u64>) -> Result<Range<usize>, FileError> {
        let groups = self.groups(ReadMode::Wait)?;
        Ok(group_index(groups, *ranks.start())..group_index(groups, *ranks.end()) + 1)
    }

    /// The blocks of a group that may have these ranks, the first one last.
    pub(super) fn blocks_of(
        &self,
        group: usize,
        ranks: &RangeInclusive<u64>,
        keeps: bool,
    ) -> Result<Vec<Range<u64>>, FileError> {
        let group = &self.groups(ReadMode::Wait)?[group];
        self.with_summary(group, (ReadMode::Wait, keeps), |summary| {
            let indexes = summary.index_of(*ranks.start())..=summary.index_of(*ranks.end());
            indexes.rev().map(|index| summary.block(group, index)).collect()
        })
    }

    /// Reads the whole file. Returns the ranks that its damaged parts may have had.
    pub(super) fn damaged_ranks(&self) -> Result<Vec<RangeInclusive<u64>>, FileError> {
        let Some(groups) = intact(self.groups(ReadMode::Wait))? else {
            return Ok(vec![RangeInclusive::new(0, u64::MAX)]);
        };
        let mut damaged = Vec::new();
        for (index, group) in groups.iter().enumerate() {
            let first = if index == 0 { 0 } else { group.rank };
            let last = groups.get(index + 1).map_or(u64::MAX, |next| next.rank - 1);
            let summary = self.parse(&group.summary, ReadMode::Wait, |body| Summary::read(body, group.start, |_| {}));
            let Some(summary) = intact(summary)? else {
                damaged.push(first..=last);
                continue;
            };
            for (index, (rank, _)) in summary.blocks.iter().enumerate() {
                if intact(self.parse(&summary.block(group, index), ReadMode::Wait, |_| Ok(())))?.is_none() {
                    let end = summary.blocks.get(index + 1).map_or(last, |(next, _)| next - 1);
                    damaged.push(if index == 0 { first } else { *rank }..=end);
                }
            }
        }
        Ok(damaged)
    }

    /// The earliest deadline that [`KeyFile::take_due`] has not passed.
    pub(crate) fn due(&self) -> TimeMs {
        TimeMs(self.due_ms.load(Relaxed))
    }

    /// The keys of one block that have a deadline at or before `now`. Later calls omit them. A block that is damaged is skipped from
    /// now on.
    pub(crate) fn take_due(&self, now: TimeMs) -> Result<Vec<Box<[u8]>>, FileError> {
        let skip = |due_ms: &AtomicI64, error: &FileError| {
            if !error.is_temporary() {
                due_ms.store(NEVER.0, Relaxed);
            }
        };
        let groups = self.groups(ReadMode::Wait).inspect_err(|error| skip(&self.due_ms, error))?;
        let earliest = || groups.iter().min_by_key(|group| group.due_ms.load(Relaxed)).expect("a file has a group");
        let group = earliest();
        let keys = self.take_due_of(group, now).inspect_err(|error| skip(&group.due_ms, error));
        self.due_ms.store(earliest().due_ms.load(Relaxed), Relaxed);
        keys
    }

    fn take_due_of(&self, group: &Group, now: TimeMs) -> Result<Vec<Box<[u8]>>, FileError> {
        let mut dues = group.dues.lock();
        if dues.is_none() {
            let mut all = Vec::new();
            self.parse(&group.summary, ReadMode::Wait, |body| Summary::read(body, group.start, |due| all.push(due)))?;
            *dues = Some(all.into());
        }
        let dues = dues.as_mut().expect("they were just read");
        let index = (0..dues.len()).min_by_key(|index| dues[*index]).expect("a group has a block");
        let block = self.with_summary(group, (ReadMode::Wait, true), |summary| summary.block(group, index))?;
        let (mut keys, mut next) = (Vec::new(), NEVER);
        let read = self.parse(&block, ReadMode::Wait, |body| {
            let mut reader = Reader::new(body);
            while !reader.is_empty() {
                match FiledEntry::read(reader.bytes()?)? {
                    Some(entry) if entry.due() <= now => keys.push(entry.key.into()),
                    Some(entry) => next = next.min(entry.due()),
                    None => {}
                }
            }
            Ok(())
        });
        if let Some(error) = read.err().filter(FileError::is_temporary) {
            return Err(error);
        }
        dues[index] = next;
        group.due_ms.store(dues.iter().min().map_or(NEVER.0, |due| due.0), Relaxed);
        Ok(keys)
    }

    /// The memory that it takes.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<KeyFile>() + self.groups.get().map_or(0, |groups| size_of_val(&**groups)) + self.summary_bytes()
    }

    /// The part of it that [`KeyFile::drop_summaries`] can free.
    pub(crate) fn summary_bytes(&self) -> usize {
        self.summary_bytes.load(Relaxed)
    }

    /// Drops summaries of about `bytes`, from a `random` group on. Returns the bytes freed.
    pub(crate) fn drop_summaries(&self, bytes: usize, random: u64) -> usize {
        let (groups, mut freed) = (self.groups.get().map_or(&[][..], |groups| groups), 0);
        let (before, after) = groups.split_at(random as usize % groups.len().max(1));
        for group in after.iter().chain(before) {
            if bytes <= freed {
                break;
            }
            freed += group.cached.lock().take().map_or(0, |summary| summary.bytes());
        }
        self.summary_bytes.fetch_sub(freed, Relaxed);
        freed
    }

    /// Closes the file, and drops all summaries.
    pub(crate) fn release(&self) {
        self.drop_summaries(usize::MAX, 0);
        if self.file.lock().take().is_some() {
            OPEN_COUNT.fetch_sub(1, Relaxed);
        }
    }
}

impl Drop for KeyFile {
    fn drop(&mut self) {
        self.release();
    }
}
