//! The jobs of one priority, in the order of their numbers, packed into blocks.
//!
//! ```text
//! Lane    blocks, the oldest first
//! Block   slots   number and time of each job, as differences to the first; where its bytes end
//!         bytes   marks:u8 options? body, job after job
//! ```
//!
//! A waiting job takes 13 bytes in addition to its body and its options, and two more if it expires. A finished job is only marked as gone. Its bytes are freed
//! with its block, or when most of the block's jobs are finished.
//!
//! The bodies of a block can move to a separate string (`bodies.rs`), so that they can be spilled. The rest of the
//! block stays here. So neither finding the next job nor changing a job's state needs that string.
//!
//! Deliberately not here: the delivery state of a job (`Record`), and the order between priorities.
//!
//! Invariants: numbers ascend. `front` is the first block with an *untouched* job, one that has no `Record`, and
//! `Block::next` is the first such job in it. `spillable` holds the blocks whose bodies are inline and large enough to
//! be worth moving. Blocks whose bodies are in the same string are adjacent. `expiries` has the earliest expiry of each block
//! with jobs that expire.

use super::options::JobOptions;
use super::{Body, JobNumber, NewJob};
use base::{Reader, TimeMs};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Bound, Range};

/// A full block has this many bytes; a larger job has a block of its own. Tests use short blocks, so that every case
/// happens often.
const BLOCK_BYTES: usize = if cfg!(test) { 48 } else { 16 << 10 };
/// A block is repacked when at most `1 / SPARSE_DIVISOR` of its jobs are left.
const SPARSE_DIVISOR: usize = 8;
/// The bodies of a smaller block stay inline, because a separate string costs a few hundred bytes.
const SPILLABLE_BYTES_MIN: usize = if cfg!(test) { 24 } else { 2 << 10 };

const _: () = assert!(BLOCK_BYTES < u16::MAX as usize, "each job takes a byte, and its index has 16 bits");

/// The job is done or deleted.
const GONE: u8 = 1;
/// The queue has a `Record` with the job's delivery state.
const TOUCHED: u8 = 1 << 1;
/// The job's options precede its body.
const HAS_OPTIONS: u8 = 1 << 2;

#[derive(Clone, Copy, Debug)]
struct Slot {
    /// Difference to the block's base.
    number: u32,
    /// Milliseconds since the block's first job was added.
    added: u32,
    end: u32,
}

/// The memory overhead of a waiting job.
#[cfg(test)]
pub(super) const JOB_BYTES: usize = size_of::<Slot>() + 1;

#[derive(Clone, Debug)]
struct Block {
    /// Numbers in slots count from here.
    base: JobNumber,
    added_at: TimeMs,
    slots: Vec<Slot>,
    bytes: Vec<u8>,
    live: usize,
    /// The first untouched job; the number of slots if there is none.
    next: usize,
    /// The string with the bodies of its jobs, if they are not in `bytes`. Such a block takes no more jobs.
    string: Option<JobNumber>,
    /// The indexes of the jobs that expire, the earliest first. That one is not gone.
    expiring: VecDeque<u16>,
    /// When it expires.
    next_expiry: Option<TimeMs>,
}

/// A job as it is stored in a block.
#[derive(Clone, Copy, Debug)]
pub(super) struct Packed<'a> {
    pub number: JobNumber,
    pub added_at: TimeMs,
    pub is_touched: bool,
    pub options: JobOptions<'a>,
    pub body: Body<'a>,
}

impl Block {
    fn new(base: JobNumber, added_at: TimeMs, string: Option<JobNumber>) -> Block {
        let (slots, bytes, expiring) = Default::default();
        Block { base, added_at, slots, bytes, live: 0, next: 0, string, expiring, next_expiry: None }
    }

    /// The slot of a job, if the block has room for it.
    fn slot_for(&self, job: &NewJob<'_>) -> Option<Slot> {
        let is_full = !self.bytes.is_empty() && BLOCK_BYTES < self.bytes.len() + job.body.len();
        if is_full || self.string.is_some() {
            return None;
        }
        let number = u32::try_from(job.number.0 - self.base.0).ok()?;
        // If the clock went back, the job gets the block's timestamp.
        let added = u32::try_from((job.added_at.0 - self.added_at.0).max(0)).ok()?;
        Some(Slot { number, added, end: 0 })
    }

    fn push(&mut self, slot: Slot, marks: u8, rest: impl FnOnce(&mut Vec<u8>)) {
        self.bytes.push(marks);
        rest(&mut self.bytes);
        // A body is shorter than 512 MiB.
        let end = u32::try_from(self.bytes.len()).expect("a block of several jobs is short");
        self.slots.push(Slot { end, ..slot });
        self.live += 1;
        self.add_expiry(self.slots.len() - 1);
    }

    fn expiry_of(&self, index: u16) -> Option<TimeMs> {
        self.get(usize::from(index)).options.expires
    }

    /// Adds a new job to `expiring`, if it expires.
    fn add_expiry(&mut self, index: usize) {
        let has_options = self.marks(index) & HAS_OPTIONS != 0;
        let Some(expires) = has_options.then(|| self.get(index).options.expires).flatten() else { return };
        let is_earlier = |other: &u16| self.expiry_of(*other) <= Some(expires);
        let is_last = self.expiring.back().is_none_or(is_earlier);
        let place = if is_last { self.expiring.len() } else { self.expiring.partition_point(is_earlier) };
        self.expiring.insert(place, index as u16);
        if place == 0 {
            self.next_expiry = Some(expires);
        }
    }

    /// Advances `expiring` to its first job that is not gone.
    fn find_next_expiry(&mut self) {
        while self.expiring.front().is_some_and(|index| self.marks(usize::from(*index)) & GONE != 0) {
            self.expiring.pop_front();
        }
        self.next_expiry = self.expiring.front().and_then(|index| self.expiry_of(*index));
    }

    fn shrink_to_fit(&mut self) {
        self.slots.shrink_to_fit();
        self.bytes.shrink_to_fit();
        self.expiring.shrink_to_fit();
    }

    fn start(&self, index: usize) -> usize {
        index.checked_sub(1).map_or(0, |before| self.slots[before].end as usize)
    }

    fn marks(&self, index: usize) -> u8 {
        self.bytes[self.start(index)]
    }

    fn mark(&mut self, index: usize, mark: u8) {
        let start = self.start(index);
        self.bytes[start] |= mark;
        self.find_next();
    }

    /// Advances `next` to the first untouched job.
    fn find_next(&mut self) {
        while self.next < self.slots.len() && self.marks(self.next) & (GONE | TOUCHED) != 0 {
            self.next += 1;
        }
    }

    fn has_next(&self) -> bool {
        self.next < self.slots.len()
    }

    fn number(&self, index: usize) -> JobNumber {
        JobNumber(self.base.0 + u64::from(self.slots[index].number))
    }

    fn find(&self, number: JobNumber) -> Option<usize> {
        let wanted = u32::try_from(number.0.checked_sub(self.base.0)?).ok()?;
        let index = self.slots.binary_search_by_key(&wanted, |slot| slot.number).ok()?;
        (self.marks(index) & GONE == 0).then_some(index)
    }

    fn get(&self, index: usize) -> Packed<'_> {
        let slot = self.slots[index];
        let (marks, rest) =
            self.bytes[self.start(index)..slot.end as usize].split_first().expect("a job begins with its marks");
        let mut reader = Reader::new(rest);
        let options =
            if marks & HAS_OPTIONS == 0 { Ok(JobOptions::default()) } else { JobOptions::decode(&mut reader) };
        Packed {
            number: self.number(index),
            added_at: TimeMs(self.added_at.0 + i64::from(slot.added)),
            is_touched: marks & TOUCHED != 0,
            options: options.expect("terms are encoded here"),
            body: self.string.map_or(Body::Here(reader.rest()), Body::In),
        }
    }

    /// Copies the live jobs in this index range into a new block; `None` if there are none. If `string` is given, their
    /// bodies are left out, because that string holds them.
    fn part(&self, jobs: Range<usize>, string: Option<JobNumber>) -> Option<Block> {
        let slots = Vec::with_capacity(jobs.len().min(self.live));
        let mut part = Block { slots, ..Block::new(self.base, self.added_at, string) };
        for index in jobs {
            let job = &self.bytes[self.start(index)..self.slots[index].end as usize];
            if job[0] & GONE == 0 {
                let body_bytes = match self.get(index).body {
                    Body::Here(body) if string.is_some() => body.len(),
                    _ => 0,
                };
                let rest = &job[1..job.len() - body_bytes];
                part.push(self.slots[index], job[0], |out| out.extend_from_slice(rest));
            }
        }
        part.shrink_to_fit();
        part.find_next();
        (part.live != 0).then_some(part)
    }

    /// Replaces the slots with these indexes, and their bytes.
    fn splice(&mut self, indexes: Range<usize>, job: Option<(Slot, &[u8])>) {
        let (old, bytes) = (self.start(indexes.start)..self.start(indexes.end), job.map_or(&[][..], |job| job.1));
        for slot in &mut self.slots[indexes.end..] {
            slot.end = slot.end - old.len() as u32 + bytes.len() as u32;
        }
        self.next = self.next.min(indexes.start);
        self.expiring.retain(|index| !indexes.contains(&usize::from(*index)));
        for index in self.expiring.iter_mut().filter(|index| indexes.end <= usize::from(**index)) {
            *index = *index - indexes.len() as u16 + u16::from(job.is_some());
        }
        self.slots.splice(indexes.clone(), job.map(|(slot, _)| Slot { end: (old.start + bytes.len()) as u32, ..slot }));
        self.bytes.splice(old, bytes.iter().copied());
        if job.is_some() {
            self.add_expiry(indexes.start);
        }
        self.find_next_expiry();
        self.find_next();
    }

    fn moved_count(&self) -> usize {
        if self.string.is_some() { self.slots.len() } else { 0 }
    }

    fn is_spillable(&self) -> bool {
        self.string.is_none() && SPILLABLE_BYTES_MIN <= self.bytes.len()
    }

    fn heap_bytes(&self) -> usize {
        let indexes_bytes = self.slots.capacity() * size_of::<Slot>() + self.expiring.capacity() * size_of::<u16>();
        size_of::<(JobNumber, Block)>() + indexes_bytes + self.bytes.capacity()
    }
}

/// Jobs whose bodies could move into a string.
#[derive(Clone, Copy, Debug)]
pub(super) struct SpillableJobs {
    pub first: JobNumber,
    pub last: JobNumber,
}

/// One job as it was stored, for a rollback.
pub(super) struct SavedSlot {
    /// The key of its block, and what is needed to create that again.
    first: JobNumber,
    base: JobNumber,
    added_at: TimeMs,
    string: Option<JobNumber>,
    slot: Slot,
    bytes: Box<[u8]>,
}

impl SavedSlot {
    pub fn heap_bytes(&self) -> usize {
        self.bytes.len()
    }
}

/// The blocks that had the keys in a range, for a rollback.
pub(super) struct SavedBlocks {
    keys: Range<JobNumber>,
    blocks: Vec<(JobNumber, Block)>,
}

impl SavedBlocks {
    pub fn heap_bytes(&self) -> usize {
        self.blocks.iter().map(|(_, block)| block.heap_bytes()).sum()
    }
}

/// The jobs of one priority, in ascending order of their numbers.
#[derive(Debug)]
pub(super) struct Lane {
    /// Keyed by the number of each block's first job at the time the block was created.
    blocks: BTreeMap<JobNumber, Block>,
    front: JobNumber,
    spillable: BTreeSet<JobNumber>,
    expiries: BTreeSet<(TimeMs, JobNumber)>,
    live: usize,
    untouched: usize,
    heap_bytes: usize,
    moved_count: usize,
}

/// The front of a lane in which every job was touched.
const NO_FRONT: JobNumber = JobNumber(u64::MAX);

impl Default for Lane {
    fn default() -> Lane {
        let (blocks, spillable, expiries) = Default::default();
        Lane { blocks, front: NO_FRONT, spillable, expiries, live: 0, untouched: 0, heap_bytes: 0, moved_count: 0 }
    }
}

impl Lane {
    pub fn is_empty(&self) -> bool {
        self.live == 0
    }

    /// Number of untouched jobs. All of them are waiting.
    pub fn untouched_count(&self) -> usize {
        self.untouched
    }

    pub fn block_count(&self) -> usize {
        self.blocks.len()
    }

    pub fn heap_bytes(&self) -> usize {
        self.heap_bytes + (self.spillable.len() + 2 * self.expiries.len()) * 2 * size_of::<JobNumber>()
    }

    /// The slots of jobs whose bodies are in strings.
    pub fn moved_count(&self) -> usize {
        self.moved_count
    }

    /// When its next job expires.
    pub fn next_expiry(&self) -> Option<TimeMs> {
        self.expiries.first().map(|(expires, _)| *expires)
    }

    /// The jobs that have expired at `now`.
    pub fn expired(&self, now: TimeMs) -> impl Iterator<Item = JobNumber> {
        self.expiries.iter().take_while(move |(expires, _)| *expires <= now).flat_map(move |(_, first)| {
            let block = &self.blocks[first];
            let expired = block.expiring.iter().take_while(move |index| block.expiry_of(**index) <= Some(now));
            let indexes = expired.map(|index| usize::from(*index));
            indexes.filter(|index| block.marks(*index) & GONE == 0).map(|index| block.number(index))
        })
    }

    /// The strings with bodies of its jobs.
    pub fn strings(&self) -> impl Iterator<Item = JobNumber> {
        let mut last = None;
        let strings = self.blocks.values().filter_map(|block| block.string);
        strings.filter(move |string| last.replace(*string) != Some(*string))
    }

    /// Adds a job at the end. Returns false if its number is not above all others.
    pub fn push(&mut self, job: &NewJob<'_>, is_touched: bool) -> bool {
        let last = self.blocks.last_key_value();
        if last.is_some_and(|(_, block)| job.number <= block.number(block.slots.len() - 1)) {
            return false;
        }
        let marks = if is_touched { TOUCHED } else { 0 } | if job.options.is_empty() { 0 } else { HAS_OPTIONS };
        let put = |out: &mut Vec<u8>| {
            if !job.options.is_empty() {
                job.options.encode(out);
            }
            out.extend_from_slice(job.body);
        };
        let room = last.and_then(|(first, block)| Some((*first, block.slot_for(job)?)));
        let first = if let Some((first, slot)) = room {
            self.change(first, |block| {
                block.push(slot, marks, put);
                block.find_next();
            });
            first
        } else {
            if let Some(full) = last.map(|(first, _)| *first) {
                self.change(full, Block::shrink_to_fit);
            }
            let mut block = Block::new(job.number, job.added_at, None);
            let slot = block.slot_for(job).expect("an empty block has room");
            block.push(slot, marks, put);
            block.find_next();
            self.insert(block)
        };
        self.live += 1;
        if !is_touched {
            self.untouched += 1;
            self.front = self.front.min(first);
        }
        true
    }

    /// Changes a block, which must be there.
    fn change(&mut self, first: JobNumber, change: impl FnOnce(&mut Block)) {
        let block = self.blocks.get_mut(&first).expect("it was found here");
        let (was_spillable, former_expiry) = (block.is_spillable(), block.next_expiry);
        self.heap_bytes -= block.heap_bytes();
        self.moved_count -= block.moved_count();
        change(block);
        self.moved_count += block.moved_count();
        self.heap_bytes += block.heap_bytes();
        if former_expiry != block.next_expiry {
            if let Some(expires) = former_expiry {
                self.expiries.remove(&(expires, first));
            }
            self.expiries.extend(block.next_expiry.map(|expires| (expires, first)));
        }
        if was_spillable != block.is_spillable() {
            if was_spillable {
                self.spillable.remove(&first)
            } else {
                self.spillable.insert(first)
            };
        }
    }

    fn insert(&mut self, block: Block) -> JobNumber {
        self.insert_at(block.number(0), block)
    }

    fn insert_at(&mut self, first: JobNumber, block: Block) -> JobNumber {
        self.heap_bytes += block.heap_bytes();
        self.moved_count += block.moved_count();
        if block.is_spillable() {
            self.spillable.insert(first);
        }
        self.expiries.extend(block.next_expiry.map(|expires| (expires, first)));
        self.blocks.insert(first, block);
        first
    }

    fn take(&mut self, first: JobNumber) -> Option<Block> {
        let block = self.blocks.remove(&first)?;
        self.heap_bytes -= block.heap_bytes();
        self.moved_count -= block.moved_count();
        self.spillable.remove(&first);
        if let Some(expires) = block.next_expiry {
            self.expiries.remove(&(expires, first));
        }
        Some(block)
    }

    fn find_front(&mut self) {
        let mut behind = self.blocks.range(self.front..);
        self.front = behind.find(|(_, block)| block.has_next()).map_or(NO_FRONT, |(first, _)| *first);
    }

    /// The block that has a job, if it is there, and the job's index.
    fn place(&self, number: JobNumber) -> Option<(JobNumber, usize)> {
        let (first, block) = self.blocks.range(..=number).next_back()?;
        Some((*first, block.find(number)?))
    }

    pub fn get(&self, number: JobNumber) -> Option<Packed<'_>> {
        let (_, block) = self.blocks.range(..=number).next_back()?;
        Some(block.get(block.find(number)?))
    }

    /// Notes that the queue has a record of the job from now on.
    pub fn touch(&mut self, number: JobNumber) {
        let Some((first, index)) = self.place(number) else { return };
        let block = self.blocks.get_mut(&first).expect("it was just found");
        if block.marks(index) & TOUCHED == 0 {
            block.mark(index, TOUCHED);
            self.untouched -= 1;
            self.find_front();
        }
    }

    /// Undoes [`Lane::touch`].
    pub fn untouch(&mut self, number: JobNumber) {
        let Some((first, index)) = self.place(number) else { return };
        let block = self.blocks.get_mut(&first).expect("it was just found");
        let start = block.start(index);
        block.bytes[start] &= !TOUCHED;
        block.next = block.next.min(index);
        self.untouched += 1;
        self.front = self.front.min(first);
    }

    /// Removes a job, which must exist. If it was the last job that needed a body string, returns that string.
    pub fn remove(&mut self, number: JobNumber) -> Option<JobNumber> {
        let (first, index) = self.place(number)?;
        let block = self.blocks.get_mut(&first).expect("it was just found");
        self.untouched -= usize::from(block.marks(index) & TOUCHED == 0);
        self.live -= 1;
        block.live -= 1;
        block.mark(index, GONE);
        let mut unneeded = None;
        if block.live == 0 {
            let string = self.take(first).and_then(|block| block.string);
            unneeded = string.filter(|string| !self.has_string(*string, first));
        } else if block.live * SPARSE_DIVISOR <= block.slots.len() {
            self.change(first, |block| {
                *block = block.part(0..block.slots.len(), block.string).expect("some jobs are left");
            });
        } else if block.expiring.front() == Some(&(index as u16)) {
            self.change(first, Block::find_next_expiry);
        }
        self.find_front();
        unneeded
    }

    /// Whether a neighbour of the removed block at `was_at` has its bodies in this string.
    fn has_string(&self, string: JobNumber, was_at: JobNumber) -> bool {
        let before = self.blocks.range(..was_at).next_back();
        let behind = self.blocks.range(was_at..).next();
        before.into_iter().chain(behind).any(|(_, block)| block.string == Some(string))
    }

    /// The oldest jobs whose bodies are worth moving into a string. They fill one block, which is never the block with
    /// the next job.
    pub fn spillable(&self) -> Option<SpillableJobs> {
        let block = &self.blocks[self.spillable.iter().find(|first| **first != self.front)?];
        let mut jobs = (0..block.slots.len()).filter(|index| block.marks(*index) & GONE == 0);
        let first = block.number(jobs.next()?);
        Some(SpillableJobs { first, last: jobs.next_back().map_or(first, |index| block.number(index)) })
    }

    /// Records that the bodies of the jobs from `first` to `last` are now in `string`. Usually these are the jobs of
    /// one block, but after a replay the block boundaries may differ.
    pub fn move_bodies(&mut self, string: JobNumber, first: JobNumber, last: JobNumber) {
        let before = self.blocks.range(..first).next_back().map(|(first, _)| *first);
        let behind = self.blocks.range((Bound::Included(first), Bound::Included(last.max(first))));
        let touched: Vec<JobNumber> = before.into_iter().chain(behind.map(|(first, _)| *first)).collect();
        for at in touched {
            let block = &self.blocks[&at];
            let index = |number: JobNumber, is_behind: bool| {
                block.slots.partition_point(|slot| {
                    let other = block.base.0 + u64::from(slot.number);
                    other < number.0 || (is_behind && other == number.0)
                })
            };
            let (from, to) = (index(first, false), index(last, true));
            if to <= from || block.string == Some(string) {
                continue;
            }
            let Some(block) = self.take(at) else { continue };
            let parts = [
                block.part(0..from, block.string),
                block.part(from..to, Some(string)),
                block.part(to..block.slots.len(), block.string),
            ];
            for part in parts.into_iter().flatten() {
                let has_next = part.has_next();
                let first = self.insert(part);
                if has_next {
                    self.front = self.front.min(first);
                }
            }
        }
        self.find_front();
    }

    /// Saves a job, if it is there.
    pub fn save_slot(&self, number: JobNumber) -> Option<SavedSlot> {
        let (first, index) = self.place(number)?;
        let block @ &Block { base, added_at, string, .. } = &self.blocks[&first];
        let bytes = block.bytes[block.start(index)..block.start(index + 1)].into();
        Some(SavedSlot { first, base, added_at, string, slot: block.slots[index], bytes })
    }

    /// Removes a job without a trace, so that its number can be used again.
    pub fn erase(&mut self, number: JobNumber) {
        let Some((first, index)) = self.place(number) else { return };
        let mut block = self.take(first).expect("it was just found");
        self.untouched -= usize::from(block.marks(index) & TOUCHED == 0);
        (self.live, block.live) = (self.live - 1, block.live - 1);
        block.splice(index..index + 1, None);
        if block.live != 0 {
            self.insert_at(first, block);
        }
        self.find_front();
    }

    /// Puts a saved job, which is not there, back into its block.
    pub fn restore_slot(&mut self, SavedSlot { first, base, added_at, string, slot, bytes }: SavedSlot) {
        let mut block = self.take(first).unwrap_or_else(|| Block::new(base, added_at, string));
        // Its slot may still be there, marked as gone.
        let found = block.slots.binary_search_by_key(&slot.number, |other| other.number);
        block.splice(found.map_or_else(|index| index..index, |index| index..index + 1), Some((slot, &bytes)));
        (self.live, block.live) = (self.live + 1, block.live + 1);
        self.insert_at(first, block);
        if bytes[0] & TOUCHED == 0 {
            self.untouched += 1;
            self.front = self.front.min(first);
        }
    }

    /// Saves the blocks that [`Lane::move_bodies`] may change.
    pub fn save_blocks(&self, first: JobNumber, last: JobNumber) -> SavedBlocks {
        let start = self.blocks.range(..=first).next_back().map_or(first, |(key, _)| *key);
        let end = self.blocks.range(JobNumber(last.max(first).0 + 1)..).next().map_or(NO_FRONT, |(key, _)| *key);
        let blocks = self.blocks.range(start..end).map(|(key, block)| (*key, block.clone())).collect();
        SavedBlocks { keys: start..end, blocks }
    }

    /// Undoes [`Lane::move_bodies`].
    pub fn restore_blocks(&mut self, SavedBlocks { keys, blocks }: SavedBlocks) {
        self.front = self.front.min(keys.start);
        for first in self.blocks.range(keys).map(|(first, _)| *first).collect::<Vec<_>>() {
            self.take(first);
        }
        for (first, block) in blocks {
            self.insert_at(first, block);
        }
        self.find_front();
    }

    /// The untouched jobs, in order.
    pub fn untouched(&self) -> impl Iterator<Item = JobNumber> {
        self.blocks.range(self.front..).flat_map(|(_, block)| {
            let is_untouched = |index: &usize| block.marks(*index) & (GONE | TOUCHED) == 0;
            (block.next..block.slots.len()).filter(is_untouched).map(|index| block.number(index))
        })
    }

    /// All jobs from `start` on, in order.
    pub fn jobs(&self, start: JobNumber) -> impl DoubleEndedIterator<Item = Packed<'_>> {
        let first = self.blocks.range(..=start).next_back().map_or(start, |(first, _)| *first);
        self.blocks.range(first..).flat_map(move |(_, block)| {
            let is_wanted = move |index: &usize| block.marks(*index) & GONE == 0 && start <= block.number(*index);
            (0..block.slots.len()).filter(is_wanted).map(|index| block.get(index))
        })
    }
}
