//! The stream data type: a log of entries and the consumer groups that read it. An entry has an ascending id and
//! field-value pairs.
//!
//! Entries are packed in blocks (`log`); groups are stored separately (`group`). A stream reads no clock and does not
//! decide where a block ends: the effect supplies both. A stream may exist without entries.
//!
//! Invariants: no entry has an id above `last_id`; `bytes` counts the bytes allocated, with an estimate for nodes of
//! trees; two streams with the same content are equal, wherever their blocks end.
//!
//! Source: the behaviour of Redis 7.2 and Valkey 9.1, "lag" and "entries-read" included.

mod block;
mod group;
mod id;
mod image;
mod log;
mod paged;
mod paged_pending;
mod producers;
#[cfg(test)]
mod tests;
mod undo;
mod visit;

pub use block::{Fields, StreamEntry};
pub use group::{Consumer, Group, Pending, Progress};
pub use id::{IdText, StreamId};
pub(crate) use id::{put_id, put_id_after, read_id, read_id_after};
pub(crate) use image::{put_count_known, put_time_known, read_count_known, read_time_known};
pub use log::Trim;
pub use paged::{Paged, entry_of};
pub use producers::{MessageName, ProducerState, Producers, Window};
pub use undo::{MapName, SavedMap, SavedStream};

use crate::pages::{Load, Lost, PageMap, Reach};
use base::TimeMs;
use log::Log;
use std::collections::BTreeMap;
use std::fmt;

/// Largest entry: bytes of its names and values.
pub const ENTRY_BYTES_MAX: usize = 1 << 30;
/// Largest block of several entries, whatever the settings say.
pub const BLOCK_BYTES_MAX: usize = 1 << 20;

/// The limits at which a block is full. 0 means no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockLimits {
    /// Entries of a block.
    pub entry_count_max: u64,
    /// Bytes of a block.
    pub bytes_max: u64,
}

impl BlockLimits {
    /// Redis's defaults.
    pub const STANDARD: BlockLimits = BlockLimits { entry_count_max: 100, bytes_max: 4096 };
}

/// The counters of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// The highest id that an entry ever had. New entries get a higher one.
    pub last_id: StreamId,
    /// The highest id that was deleted by its id, not by a trim; 0-0 if there was none.
    pub max_deleted_id: StreamId,
    /// Number of entries ever added.
    pub entries_added: u64,
}

/// A stream: a log of entries, with its counters and its consumer groups.
#[derive(Default)]
pub struct Stream {
    log: Log,
    counters: Counters,
    groups: BTreeMap<Box<[u8]>, Group>,
    group_bytes: usize,
    producers: Option<Box<Producers>>,
}

impl Stream {
    /// An empty stream; allocates nothing.
    pub fn new() -> Self {
        Stream::default()
    }

    /// Gives an unpaged stream its older entries in pages.
    pub fn set_pages(&mut self, paged: Paged) {
        self.log.paged = Some(Box::new(paged));
    }

    /// The pages of its entries, if it has any.
    pub fn paged(&self) -> Option<&Paged> {
        self.log.paged.as_deref()
    }

    /// The map of its entries, and those of its groups. There are none unless it is paged.
    pub(crate) fn maps(&self) -> impl Iterator<Item = &PageMap> {
        let pending = || self.groups.values().filter_map(|group| Some(&group.paged.as_ref()?.pages));
        self.paged().into_iter().flat_map(move |entries| std::iter::once(&entries.pages).chain(pending()))
    }

    /// The groups that have a map: the name, the map, and its highest ID as the keys end with it.
    pub(crate) fn paged_groups(&self) -> impl Iterator<Item = (&[u8], &PageMap, [u8; 16])> {
        self.groups.iter().filter_map(|(name, group)| {
            let paged = group.paged.as_ref()?;
            let through = u128::from(paged.through.ms) << 64 | u128::from(paged.through.seq);
            Some((&**name, &paged.pages, through.to_be_bytes()))
        })
    }

    /// The map with this index in [`Stream::maps`].
    pub(crate) fn map_mut(&mut self, index: usize) -> Option<&mut PageMap> {
        let pending = self.groups.values_mut().filter_map(|group| Some(&mut group.paged.as_mut()?.pages));
        std::iter::once(&mut self.log.paged.as_mut()?.pages).chain(pending).nth(index)
    }

    /// Restores the invariants after its maps have lost pages.
    pub(crate) fn salvage(&mut self, lost: &[Lost]) {
        self.log.paged.iter_mut().for_each(|entries| entries.salvage());
        let groups = self.groups.values_mut().filter(|group| group.paged.is_some()).zip(&lost[1..]);
        groups.filter(|(_, lost)| 0 < lost.page_count()).for_each(|(group, _)| group.salvage());
        self.count_group_bytes();
    }

    fn count_group_bytes(&mut self) {
        self.group_bytes = self.groups().map(|(name, group)| name.len() + group.bytes()).sum();
    }

    /// Requests the pages that `reach` needs.
    pub(crate) fn load(&self, reach: Reach<'_>, load: &mut Load<'_>) {
        let Some(entries) = self.paged() else { return };
        match reach {
            Reach::Id(id) => entries.load(id, load),
            Reach::FromId(id) => entries.load_from(id, load),
            Reach::Undelivered(group) => {
                if let Some(id) = self.group(group).and_then(|group| group.progress().last_id.next()) {
                    entries.load(id, load);
                }
            }
            Reach::Pending(group, id) => {
                self.group(group).and_then(|group| group.paged_at(id)).iter().for_each(|paged| paged.load(id, load));
            }
            _ => {}
        }
    }

    /// Moves about `bytes_max` of the entries or the pending entries into pages, if the stream is paged. Returns whether more is
    /// left.
    pub(crate) fn move_to_pages(&mut self, bytes_max: usize) -> bool {
        if self.log.move_to_pages(bytes_max) {
            return true;
        }
        let (Some(entries), mut left_bytes) = (&self.log.paged, bytes_max) else { return false };
        self.groups.values_mut().any(|group| {
            let (before, unpaged_bytes) = (group.bytes(), group.unpaged_bytes());
            let is_left = group.move_to_pages(&entries.pages, left_bytes);
            left_bytes = left_bytes.saturating_sub(unpaged_bytes - group.unpaged_bytes());
            self.group_bytes = self.group_bytes + group.bytes() - before;
            is_left
        })
    }

    /// Heap bytes of the entries and the pending entries.
    pub fn entry_bytes(&self) -> usize {
        self.log.bytes() + self.groups.values().map(Group::unpaged_bytes).sum::<usize>()
    }

    /// Number of entries.
    #[inline]
    pub fn len(&self) -> u64 {
        self.log.len()
    }

    /// Whether there are no entries.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Heap bytes, without the allocator's own overhead.
    ///
    /// # Cost
    /// Constant: each change updates the number.
    #[inline]
    pub fn bytes(&self) -> usize {
        size_of::<Stream>() + self.log.bytes() + self.group_bytes + self.producers().map_or(0, Producers::bytes)
    }

    /// Number of blocks and pending entries, which are freed one by one.
    pub fn part_count(&self) -> usize {
        self.log.block_count() + self.groups.values().map(Group::pending_count).sum::<usize>()
    }

    /// Number of blocks.
    pub fn block_count(&self) -> usize {
        self.log.block_count()
    }

    /// The counters.
    #[inline]
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// Id of the first entry.
    pub fn first_id(&self) -> Option<StreamId> {
        self.log.first()
    }

    /// Id of the last existing entry.
    pub fn top_id(&self) -> Option<StreamId> {
        self.log.last()
    }

    /// Entries from `start` to `end`, both included.
    ///
    /// # Cost
    /// Logarithmic for the first block, then a walk.
    pub fn range(&self, start: StreamId, end: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        self.log.range(start, end)
    }

    /// As [`Stream::range`], and whether each entry is the first of its block.
    pub fn range_opening(&self, start: StreamId, end: StreamId) -> impl Iterator<Item = (bool, StreamEntry<'_>)> {
        self.log.range_opening(start, end)
    }

    /// As [`Stream::range`], in reverse order.
    ///
    /// # Cost
    /// As [`Stream::range`], but walks a whole block before it returns the block's last entry.
    pub fn range_back(&self, start: StreamId, end: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        self.log.range_back(start, end)
    }

    /// The entry with this id.
    pub fn entry(&self, id: StreamId) -> Option<StreamEntry<'_>> {
        match self.log.older().filter(|paged| id <= paged.last) {
            Some(paged) => paged.find(id),
            None => self.log.unpaged(id, id).next().map(|(_, entry)| entry),
        }
    }

    /// Whether it has an entry with this id. Unlike [`Stream::entry`], this keeps nothing in memory.
    pub fn contains(&self, id: StreamId) -> bool {
        self.log
            .older()
            .filter(|paged| id <= paged.last)
            .map_or_else(|| self.entry(id).is_some(), |paged| paged.contains(id))
    }

    /// Whether an entry of this many bytes should open a new block.
    #[inline]
    pub fn is_block_full(&self, entry_bytes: usize, limits: BlockLimits) -> bool {
        let (bytes, count) = self.log.tail_fill();
        let sum = bytes.saturating_add(entry_bytes);
        let by_bytes = limits.bytes_max != 0 && limits.bytes_max <= sum as u64;
        let by_count = limits.entry_count_max != 0 && limits.entry_count_max <= u64::from(count);
        by_bytes || by_count || BLOCK_BYTES_MAX < sum || self.log.is_tail_closed()
    }

    /// The last id that a trim removes; `None` if it removes nothing. An `approximate` trim removes whole blocks only,
    /// and at most `limit` entries in all, unless `limit` is 0.
    ///
    /// # Cost
    /// A step for each block removed, and a walk within the last.
    pub fn trim_end(&self, trim: Trim, approximate: bool, limit: u64) -> Option<StreamId> {
        self.log.trim_end(trim, approximate, limit)
    }

    /// The groups in the order of their names.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = (&[u8], &Group)> {
        self.groups.iter().map(|(name, group)| (&**name, group))
    }

    /// The group with this name.
    pub fn group(&self, name: &[u8]) -> Option<&Group> {
        self.groups.get(name)
    }

    /// Its idempotent producers, if it has ever had one or was configured for them.
    #[inline]
    pub fn producers(&self) -> Option<&Producers> {
        self.producers.as_deref()
    }

    /// Sets the state of the producers. If that changes their window, their messages are forgotten.
    pub fn set_producers(&mut self, state: ProducerState) {
        match &mut self.producers {
            Some(producers) if producers.state.window == state.window => producers.state = state,
            other => *other = Some(Box::new(Producers::new(state))),
        }
    }

    /// Remembers the entry of a message, or forgets the message. Does nothing before [`Stream::set_producers`].
    pub fn set_message(&mut self, name: MessageName<'_>, entry: Option<StreamId>) {
        self.producers.iter_mut().for_each(|producers| producers.set(name, entry));
    }

    /// Whether an entry after `id` may have been deleted by its id.
    fn has_gap_after(&self, id: StreamId) -> bool {
        let deleted = self.counters.max_deleted_id;
        !self.is_empty() && deleted != StreamId::MIN && id <= deleted
    }

    /// The number of entries ever added, up to and including this id, if that is known.
    pub fn entries_until(&self, id: StreamId) -> Option<u64> {
        let Counters { last_id, max_deleted_id, entries_added } = self.counters;
        let Some(first) = self.first_id().filter(|_| 0 < entries_added) else {
            return (entries_added == 0 || id <= last_id).then_some(entries_added);
        };
        if id != StreamId::MIN && id < max_deleted_id {
            return None;
        }
        if last_id <= id {
            return (id == last_id).then_some(entries_added);
        }
        let is_whole = max_deleted_id == StreamId::MIN || max_deleted_id < first;
        let before_count = entries_added.saturating_sub(self.len());
        match id.cmp(&first) {
            std::cmp::Ordering::Less if is_whole => Some(before_count),
            std::cmp::Ordering::Equal if is_whole => Some(before_count.saturating_add(1)),
            _ => None,
        }
    }

    /// The progress of a group after it is given the entry `id`, starting from `progress`.
    pub fn progress_to(&self, progress: Progress, id: StreamId) -> Progress {
        let Progress { last_id, entries_read } = progress;
        if id <= last_id {
            return progress;
        }
        let is_counted = self.first_id().is_some_and(|first| first <= last_id) && !self.has_gap_after(last_id);
        let entries_read = match entries_read {
            Some(count) if is_counted => Some(count.saturating_add(1)),
            _ if 0 < self.counters.entries_added => self.entries_until(id),
            unknown => unknown,
        };
        Progress { last_id: id, entries_read }
    }

    /// How many entries a group has not read yet, if that is known.
    pub fn lag(&self, group: &Group) -> Option<i64> {
        let Progress { last_id, entries_read } = group.progress();
        let Counters { max_deleted_id, entries_added: added, .. } = self.counters;
        let Some(first) = self.first_id().filter(|_| 0 < added) else { return Some(0) };
        if last_id < first && max_deleted_id < first {
            return Some(self.len() as i64);
        }
        let read = match entries_read {
            Some(count) if !self.has_gap_after(last_id) => Some(count),
            _ => self.entries_until(last_id),
        };
        read.map(|read| (added as i64).wrapping_sub(read as i64))
    }

    /// Adds an entry, in a new block if it `opens` one. Returns false, and adds nothing, if its id is not above all
    /// others.
    pub fn add<'f>(
        &mut self,
        id: StreamId,
        opens: bool,
        fields: impl ExactSizeIterator<Item = (&'f [u8], &'f [u8])> + Clone,
    ) -> bool {
        if id <= self.counters.last_id {
            return false;
        }
        self.log.push(id, opens, fields);
        self.counters.last_id = id;
        self.counters.entries_added = self.counters.entries_added.wrapping_add(1);
        true
    }

    /// Removes all entries up to `through`. Returns how many.
    pub(crate) fn trim(&mut self, through: StreamId) -> u64 {
        self.log.trim(through)
    }

    /// Deletes an entry and updates `max_deleted_id`, even if the entry does not exist: a replay may start from a
    /// checkpoint where it is gone already. Returns whether it existed.
    pub(crate) fn delete(&mut self, id: StreamId) -> bool {
        self.counters.max_deleted_id = self.counters.max_deleted_id.max(id);
        self.log.remove(id)
    }

    /// Sets the counters. The last id stays at least that of the last entry.
    pub fn set_counters(&mut self, counters: Counters) {
        self.counters = counters;
        self.counters.last_id = counters.last_id.max(self.top_id().unwrap_or_default());
    }

    /// Sets a group's progress, and creates the group if absent. Returns whether it is new.
    pub fn put_group(&mut self, name: &[u8], progress: Progress) -> bool {
        let is_new = !self.groups.contains_key(name);
        if is_new {
            let group = Group::default();
            self.group_bytes += group.bytes() + name.len();
            self.groups.insert(name.into(), group);
        }
        self.with_group(name, |group| group.set_progress(progress));
        is_new
    }

    /// Adds a consumer with its pending entries to an existing group, unless the group has one with this name.
    pub fn put_consumer(
        &mut self,
        group: &[u8],
        name: &[u8],
        seen_at: TimeMs,
        active_at: Option<TimeMs>,
        held: impl Iterator<Item = (StreamId, TimeMs, u64)>,
    ) {
        self.with_group(group, |group| {
            let (number, _) = group.see(name, seen_at, active_at);
            held.for_each(|(id, delivered_at, delivery_count)| group.hold(id, number, delivered_at, delivery_count));
        });
    }

    /// Removes a group. Returns whether it existed.
    pub(crate) fn remove_group(&mut self, name: &[u8]) -> bool {
        self.take_group(name).is_some()
    }

    fn take_group(&mut self, name: &[u8]) -> Option<Group> {
        self.groups.remove(name).inspect(|group| self.group_bytes -= group.bytes() + name.len())
    }

    /// Calls `change` with a group. Does nothing if there is no such group.
    pub(crate) fn with_group<R: Default>(&mut self, name: &[u8], change: impl FnOnce(&mut Group) -> R) -> R {
        let Some(group) = self.groups.get_mut(name) else { return R::default() };
        let before = group.bytes();
        let result = change(group);
        if let Some(entries) = &self.log.paged {
            group.move_to_pages(&entries.pages, group.bytes().saturating_sub(before));
        }
        self.group_bytes = self.group_bytes + group.bytes() - before;
        result
    }
}

/// Compares the content, wherever the blocks end.
impl PartialEq for Stream {
    fn eq(&self, other: &Stream) -> bool {
        let all = |stream: &Stream| stream.len();
        self.counters == other.counters
            && all(self) == all(other)
            && self.range(StreamId::MIN, StreamId::MAX).eq(other.range(StreamId::MIN, StreamId::MAX))
            && self.groups == other.groups
            && self.producers == other.producers
    }
}

/// Prints everything in one form, so that equal streams print alike.
impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Counters { last_id, max_deleted_id, entries_added } = self.counters;
        write!(f, "last {last_id:?} deleted {max_deleted_id:?} added {entries_added}")?;
        for entry in self.range(StreamId::MIN, StreamId::MAX) {
            write!(f, ", {:?}", entry.id)?;
            for (name, value) in entry.fields() {
                write!(f, " \"{}\"=\"{}\"", name.escape_ascii(), value.escape_ascii())?;
            }
        }
        for (name, group) in self.groups() {
            write!(f, ", group \"{}\" {group:?}", name.escape_ascii())?;
        }
        self.producers().map_or(Ok(()), |producers| write!(f, ", {producers:?}"))
    }
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Progress { last_id, entries_read } = self.progress();
        write!(f, "last {last_id:?} read {entries_read:?}")?;
        for consumer in self.consumers() {
            let (name, seen, active) = (consumer.name().escape_ascii(), consumer.seen_at().0, consumer.active_at());
            write!(f, " consumer \"{name}\" seen {seen} active {:?}", active.map(|at| at.0))?;
        }
        for Pending { id, consumer, delivered_at, delivery_count } in self.pending(StreamId::MIN, StreamId::MAX) {
            let (consumer, at) = (consumer.escape_ascii(), delivered_at.0);
            write!(f, " pending {id:?} \"{consumer}\" at {at} times {delivery_count}")?;
        }
        Ok(())
    }
}
