//! Consumer groups: how far a group has read, its consumers, and entries that were delivered but not acknowledged
//! (pending).
//!
//! In a paged stream, only the newest pending entries are in the trees, and the others in pages (`paged_pending.rs`).
//!
//! Deliberately not here: entries. An entry may be deleted while its id is pending.
//!
//! Invariants: an id is pending with one consumer at most; each consumer's ids are among the group's; `bytes` counts
//! names, consumers and pending ids, estimated for each node of a tree.

use super::id::{StreamId, put_id, read_id};
use super::paged_pending::PagedPending;
use crate::pages::PageMap;
use base::codec::put_varint;
use base::{Reader, TimeMs, Truncated};
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// Heap bytes of a group without consumers.
const GROUP_BYTES: usize = size_of::<Group>() + 2 * size_of::<Box<[u8]>>();
/// Heap bytes of a consumer, besides twice its name.
const CONSUMER_BYTES: usize = size_of::<Option<Consumer>>() + 2 * (size_of::<Box<[u8]>>() + size_of::<u32>());
/// Heap bytes of a pending entry: in the group's tree and in its consumer's, whose nodes are two thirds full.
const PENDING_BYTES: usize = (2 * size_of::<StreamId>() + size_of::<PendingWith>()) * 3 / 2;

/// A consumer group: its progress, its consumers and its pending entries.
#[derive(Default)]
pub struct Group {
    last_id: StreamId,
    entries_read: Option<u64>,
    pending: BTreeMap<StreamId, PendingWith>,
    pub(super) paged: Option<Box<PagedPending>>,
    by_name: BTreeMap<Box<[u8]>, u32>,
    /// Consumers by number. Free numbers are used again.
    consumers: Vec<Option<Consumer>>,
    name_bytes: usize,
}

#[derive(Clone)]
struct PendingWith {
    consumer: u32,
    delivered_at: TimeMs,
    delivery_count: u64,
}

/// A consumer of a group.
pub struct Consumer {
    name: Box<[u8]>,
    seen_at: TimeMs,
    active_at: Option<TimeMs>,
    pending: BTreeSet<StreamId>,
    /// Its pending entries that are in pages.
    paged_count: usize,
}

impl Consumer {
    /// Its name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// When it last asked for entries.
    pub fn seen_at(&self) -> TimeMs {
        self.seen_at
    }

    /// When it last received entries, if it ever did.
    pub fn active_at(&self) -> Option<TimeMs> {
        self.active_at
    }

    /// Number of its pending entries.
    pub fn pending_count(&self) -> usize {
        self.pending.len() + self.paged_count
    }

    /// Its pending entries that are not in pages.
    pub(super) fn unpaged_ids(&self) -> impl ExactSizeIterator<Item = StreamId> {
        self.pending.iter().copied()
    }
}

/// A pending entry: delivered and not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending<'a> {
    /// Its id.
    pub id: StreamId,
    /// Name of its consumer.
    pub consumer: &'a [u8],
    /// When it was last delivered.
    pub delivered_at: TimeMs,
    /// How often it was delivered.
    pub delivery_count: u64,
}

/// What a group had in memory before an effect.
pub(super) struct SavedReading {
    progress: Progress,
    /// The name of a consumer, and its state if it existed.
    consumer: Option<(Box<[u8]>, Option<SavedConsumer>)>,
    pending: SmallVec<(StreamId, Option<PendingWith>), 1>,
    /// The numbers of consumers, each with its `paged_count`.
    paged_counts: SmallVec<(u32, usize), 1>,
}

struct SavedConsumer {
    number: u32,
    seen_at: TimeMs,
    active_at: Option<TimeMs>,
}

impl SavedReading {
    /// About the bytes that were allocated for it.
    pub fn bytes(&self) -> usize {
        let name_bytes = self.consumer.as_ref().map_or(0, |(name, _)| name.len());
        size_of::<Self>() + name_bytes + size_of_val(&*self.pending) + size_of_val(&*self.paged_counts)
    }
}

/// How far a group has read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The last entry delivered.
    pub last_id: StreamId,
    /// How many of all entries ever added the group has read, if that is known.
    pub entries_read: Option<u64>,
}

impl Group {
    /// The group's progress.
    pub fn progress(&self) -> Progress {
        Progress { last_id: self.last_id, entries_read: self.entries_read }
    }

    pub(crate) fn set_progress(&mut self, progress: Progress) {
        (self.last_id, self.entries_read) = (progress.last_id, progress.entries_read);
    }

    /// Its consumers in the order of their names.
    pub fn consumers(&self) -> impl ExactSizeIterator<Item = &Consumer> {
        self.by_name.values().map(|number| self.at(*number))
    }

    /// The consumer with this name.
    pub fn consumer(&self, name: &[u8]) -> Option<&Consumer> {
        self.by_name.get(name).map(|number| self.at(*number))
    }

    /// The number of the consumer with this name.
    pub(crate) fn number_of(&self, name: &[u8]) -> Option<u32> {
        self.by_name.get(name).copied()
    }

    fn at(&self, number: u32) -> &Consumer {
        self.consumers[number as usize].as_ref().expect("a number in use is of a consumer")
    }

    fn at_mut(&mut self, number: u32) -> &mut Consumer {
        self.consumers[number as usize].as_mut().expect("a number in use is of a consumer")
    }

    /// Number of pending entries.
    pub fn pending_count(&self) -> usize {
        self.pending.len() + self.paged.as_ref().map_or(0, |paged| paged.len())
    }

    /// About the bytes that `count` consecutive pending entries take in pages.
    pub fn paged_bytes(&self, count: usize) -> usize {
        self.paged.as_ref().map_or(0, |paged| paged.pages.bytes_of(count.min(paged.len())))
    }

    /// The paged entries, if `id` belongs among them.
    pub(super) fn paged_at(&self, id: StreamId) -> Option<&PagedPending> {
        self.paged.as_deref().filter(|paged| id <= paged.through)
    }

    /// The pending entries that are not in pages.
    pub(super) fn unpaged(&self) -> impl ExactSizeIterator<Item = Pending<'_>> {
        self.pending.iter().map(|(id, with)| self.shown(*id, with))
    }

    /// Heap bytes of [`Group::unpaged`].
    pub(super) fn unpaged_bytes(&self) -> usize {
        self.pending.len() * PENDING_BYTES
    }

    /// How many pending entries should move into pages, once it has `added_count` more.
    pub(super) fn excess_count(&self, entries: &PageMap, added_count: usize) -> usize {
        (self.pending.len() + added_count).saturating_sub(entries.page_bytes_max() as usize / PENDING_BYTES)
    }

    /// Moves about `bytes_max` of the oldest pending entries into pages like those of `entries`. The newest ones stay, because
    /// most are acknowledged soon. Returns whether more is left.
    #[cold]
    pub(super) fn move_to_pages(&mut self, entries: &PageMap, bytes_max: usize) -> bool {
        let excess_count = self.excess_count(entries, 0);
        let count = excess_count.min(bytes_max.div_ceil(PENDING_BYTES));
        let empty = || Box::new(PagedPending { pages: entries.empty_like(), through: StreamId::MIN });
        for (id, with) in std::iter::from_fn(|| self.pending.pop_first()).take(count) {
            let PendingWith { consumer, delivered_at, delivery_count } = with;
            let consumer = self.consumers[consumer as usize].as_mut().expect("a number in use is of a consumer");
            consumer.pending.remove(&id);
            consumer.paged_count += 1;
            self.paged.get_or_insert_with(empty).insert(Pending {
                id,
                consumer: &consumer.name,
                delivered_at,
                delivery_count,
            });
        }
        count < excess_count
    }

    /// Rebuilds its paged entries from those that are left, after pages were lost.
    pub(super) fn salvage(&mut self) {
        let Some(paged) = &mut self.paged else { return };
        let left = paged.copies(|one| (one.id, self.by_name[one.consumer], one.delivered_at, one.delivery_count));
        paged.pages = paged.pages.empty_like();
        self.consumers.iter_mut().flatten().for_each(|consumer| consumer.paged_count = 0);
        for (id, consumer, delivered_at, delivery_count) in left {
            self.hold(id, consumer, delivered_at, delivery_count);
        }
    }

    /// Appends its part of a paged stream's head: `0:u8`, or `1:u8 through:id` and each consumer's `paged_count:varint`.
    pub(super) fn put_head(&self, out: &mut Vec<u8>) {
        out.push(u8::from(self.paged.is_some()));
        if let Some(paged) = &self.paged {
            put_id(out, paged.through);
            self.consumers().for_each(|consumer| put_varint(out, consumer.paged_count as u64));
        }
    }

    /// Reads what [`Group::put_head`] wrote.
    pub(super) fn read_head(
        &mut self,
        head: &mut Reader<'_>,
        pages: impl FnOnce() -> PageMap,
    ) -> Result<(), Truncated> {
        if head.u8()? != 0 {
            self.paged = Some(Box::new(PagedPending { pages: pages(), through: read_id(head)? }));
            for number in self.by_name.values() {
                self.consumers[*number as usize].as_mut().ok_or(Truncated)?.paged_count = head.varint()? as usize;
            }
        }
        Ok(())
    }

    fn shown(&self, id: StreamId, with: &PendingWith) -> Pending<'_> {
        let PendingWith { consumer, delivered_at, delivery_count } = *with;
        Pending { id, consumer: &self.at(consumer).name, delivered_at, delivery_count }
    }

    /// Pending entries from `start` to `end`, both included.
    pub fn pending(&self, start: StreamId, end: StreamId) -> impl Iterator<Item = Pending<'_>> {
        let found = (start <= end).then(|| self.pending.range(start..=end));
        let older = self.paged_at(start).map(|paged| paged.range(None, start, end));
        older.into_iter().flatten().chain(found.into_iter().flatten().map(|(id, with)| self.shown(*id, with)))
    }

    /// Pending entries of one consumer from `start` to `end`, both included.
    pub fn pending_with<'g>(
        &'g self,
        consumer: &'g Consumer,
        start: StreamId,
        end: StreamId,
    ) -> impl Iterator<Item = Pending<'g>> {
        let found = (start <= end).then(|| consumer.pending.range(start..=end));
        let older = self.paged_at(start).map(|paged| paged.range(Some(&consumer.name), start, end));
        older.into_iter().flatten().chain(found.into_iter().flatten().map(|id| self.shown(*id, &self.pending[id])))
    }

    /// As [`Group::pending`], or [`Group::pending_with`] if there is a `consumer`, until `visit` breaks. It keeps only a few pages.
    pub fn visit_pending<B>(
        &self,
        consumer: Option<&Consumer>,
        (start, end): (StreamId, StreamId),
        mut visit: impl FnMut(Pending<'_>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        if let Some(paged) = self.paged_at(start) {
            paged.visit(consumer.map(Consumer::name), (start, end), &mut visit)?;
        }
        match consumer {
            _ if end < start => ControlFlow::Continue(()),
            Some(one) => one.pending.range(start..=end).try_for_each(|id| visit(self.shown(*id, &self.pending[id]))),
            None => self.pending.range(start..=end).try_for_each(|(id, with)| visit(self.shown(*id, with))),
        }
    }

    /// Whether the entry with this id is pending. Unlike [`Group::pending_at`], this keeps nothing in memory.
    pub fn is_pending(&self, id: StreamId) -> bool {
        self.pending.contains_key(&id) || self.paged_at(id).is_some_and(|paged| paged.contains(id))
    }

    /// Id of the last pending entry.
    pub fn last_pending(&self) -> Option<StreamId> {
        self.pending.last_key_value().map(|(id, _)| *id).or_else(|| self.paged.as_ref()?.last())
    }

    /// The pending entry with this id.
    pub fn pending_at(&self, id: StreamId) -> Option<Pending<'_>> {
        self.pending.get(&id).map(|with| self.shown(id, with)).or_else(|| self.paged_at(id)?.get(id))
    }

    /// Heap bytes, without the group's name.
    pub(crate) fn bytes(&self) -> usize {
        let paged_bytes = self.paged.as_ref().map_or(0, |paged| size_of::<PagedPending>() + paged.pages.bytes());
        GROUP_BYTES + 2 * self.name_bytes + self.consumers.len() * CONSUMER_BYTES + self.unpaged_bytes() + paged_bytes
    }

    /// Notes that a consumer asked for entries and whether it received some. Creates it if absent. Returns its number,
    /// and whether it is new.
    pub(crate) fn see(&mut self, name: &[u8], seen_at: TimeMs, active_at: Option<TimeMs>) -> (u32, bool) {
        if let Some(number) = self.by_name.get(name).copied() {
            let consumer = self.at_mut(number);
            (consumer.seen_at, consumer.active_at) = (seen_at, active_at.or(consumer.active_at));
            return (number, false);
        }
        let count = self.consumers.len();
        let free = if self.by_name.len() < count { self.consumers.iter().position(Option::is_none) } else { None };
        let number = free.unwrap_or(count) as u32;
        self.insert_consumer(number, name, seen_at, active_at);
        (number, true)
    }

    fn insert_consumer(&mut self, number: u32, name: &[u8], seen_at: TimeMs, active_at: Option<TimeMs>) {
        let consumer = Consumer { name: name.into(), seen_at, active_at, pending: BTreeSet::new(), paged_count: 0 };
        self.consumers.resize_with(self.consumers.len().max(number as usize + 1), || None);
        self.consumers[number as usize] = Some(consumer);
        self.by_name.insert(name.into(), number);
        self.name_bytes += name.len();
    }

    /// Removes a consumer with its pending entries. Returns how many these were; `None` if there is no such consumer.
    pub(crate) fn remove_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let number = self.by_name.remove(name)?;
        self.name_bytes -= name.len();
        let consumer = self.consumers[number as usize].take().expect("a number in use is of a consumer");
        while matches!(self.consumers.last(), Some(None)) {
            self.consumers.pop();
        }
        for id in &consumer.pending {
            self.pending.remove(id);
        }
        if let Some(paged) = &mut self.paged {
            paged.remove_all(name);
        }
        Some(consumer.pending_count())
    }

    /// Makes an entry pending with a consumer, whichever consumer had it before.
    pub(crate) fn hold(&mut self, id: StreamId, consumer: u32, delivered_at: TimeMs, delivery_count: u64) {
        if self.paged_at(id).is_some() {
            self.release_paged(id);
            self.at_mut(consumer).paged_count += 1;
            let pending = Pending { id, consumer: &self.at(consumer).name.clone(), delivered_at, delivery_count };
            return self.paged.iter_mut().for_each(|paged| paged.insert(pending));
        }
        let before = self.pending.insert(id, PendingWith { consumer, delivered_at, delivery_count });
        let moves = before.as_ref().is_none_or(|before| before.consumer != consumer);
        if let Some(before) = before.filter(|_| moves) {
            self.at_mut(before.consumer).pending.remove(&id);
        }
        if moves {
            self.at_mut(consumer).pending.insert(id);
        }
    }

    /// Acknowledges an entry. Returns whether it was pending.
    pub(crate) fn release(&mut self, id: StreamId) -> bool {
        let Some(with) = self.pending.remove(&id) else { return self.release_paged(id) };
        self.at_mut(with.consumer).pending.remove(&id)
    }

    /// Saves the progress, a consumer, the pending entries `ids`, and the `moved_count` oldest ones, which may move into pages. Also
    /// returns whether changing these entries may change pages.
    pub(super) fn save(
        &self,
        consumer: Option<&[u8]>,
        ids: impl Iterator<Item = StreamId>,
        moved_count: usize,
    ) -> (SavedReading, bool) {
        let (mut pending, mut paged_counts, mut changes_pages) = (SmallVec::new(), SmallVec::new(), 0 < moved_count);
        let mut save_count = |number: u32| {
            let count = (number, self.at(number).paged_count);
            if paged_counts.last() != Some(&count) {
                paged_counts.push(count);
            }
        };
        for id in ids {
            if let Some(paged) = self.paged_at(id) {
                paged.with_consumer(id, |name| self.number_of(name).map(&mut save_count));
                changes_pages = true;
            } else {
                pending.push((id, self.pending.get(&id).cloned()));
            }
        }
        for (id, with) in self.pending.iter().take(moved_count) {
            save_count(with.consumer);
            pending.push((*id, Some(with.clone())));
        }
        let state = |number| {
            save_count(number);
            SavedConsumer { number, seen_at: self.at(number).seen_at, active_at: self.at(number).active_at }
        };
        let consumer = consumer.map(|name| (name.into(), self.number_of(name).map(state)));
        (SavedReading { progress: self.progress(), consumer, pending, paged_counts }, changes_pages)
    }

    /// Undoes the effect for which `saved` was made, except in pages.
    pub(super) fn restore(&mut self, saved: SavedReading) {
        let paged = self.paged.take();
        self.set_progress(saved.progress);
        match saved.consumer {
            Some((name, Some(SavedConsumer { number, seen_at, active_at }))) => {
                if let Some(Some(consumer)) = self.consumers.get_mut(number as usize) {
                    (consumer.seen_at, consumer.active_at) = (seen_at, active_at);
                } else {
                    self.insert_consumer(number, &name, seen_at, active_at);
                }
            }
            Some((name, None)) => _ = self.remove_consumer(&name),
            None => {}
        }
        for (id, held) in saved.pending {
            match held {
                Some(with) => self.hold(id, with.consumer, with.delivered_at, with.delivery_count),
                None => _ = self.release(id),
            }
        }
        for (number, count) in saved.paged_counts {
            self.at_mut(number).paged_count = count;
        }
        self.paged = paged;
    }

    #[cold]
    fn release_paged(&mut self, id: StreamId) -> bool {
        let name = self.paged.as_mut().filter(|paged| id <= paged.through).and_then(|paged| paged.remove(id));
        name.map(|name| self.at_mut(self.by_name[&name[..]]).paged_count -= 1).is_some()
    }
}

/// Compares the content, whatever numbers the consumers have.
impl PartialEq for Group {
    fn eq(&self, other: &Self) -> bool {
        let seen = |consumer: &Consumer| (consumer.seen_at, consumer.active_at);
        let all = Group::pending_count;
        self.progress() == other.progress()
            && all(self) == all(other)
            && self
                .consumers()
                .map(|one| (one.name(), seen(one)))
                .eq(other.consumers().map(|one| (one.name(), seen(one))))
            && self.pending(StreamId::MIN, StreamId::MAX).eq(other.pending(StreamId::MIN, StreamId::MAX))
    }
}
