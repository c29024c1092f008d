//! Saves the part of a stream that one effect changes, and restores it when the transaction aborts.
//!
//! | part | saved | how often |
//! |---|---|---|
//! | in memory: blocks, groups, consumers | the entries and the fields that change | for each effect |
//! | in pages: older entries, or those pending in one group | a copy of that map, which shares its pages | once for each savepoint |
//!
//! Invariants:
//! - The blocks end where they did, because `XTRIM ~` must remove the same entries after a replay.
//! - The two parts are restored independently. Restoring the first neither reads nor changes a page.

use super::block::Block;
use super::group::SavedReading;
use super::log::SavedEntries;
use super::paged_pending::PagedPending;
use super::{Counters, Group, MessageName, Paged, ProducerState, Producers, Stream, StreamId};
use crate::effect::stream::StreamChange;
use crate::pages::PageMap;

/// About the memory of a saved pending entry.
const SAVED_PENDING_BYTES: usize = 48;

/// What a stream had in memory before an effect.
pub struct SavedStream {
    counters: Counters,
    part: Part,
    changes_pages: bool,
}

enum Part {
    Nothing,
    /// The new entry, and whether it has sealed a block.
    Added(StreamId, bool),
    /// The last block, before it has moved into pages.
    Tail(Box<Block>),
    Removed(SavedEntries),
    /// Whole blocks, which were not copied.
    Detached(SavedEntries),
    Group(Box<[u8]>, Option<Box<Group>>),
    Reading(Box<[u8]>, Box<SavedReading>),
    Producers(Option<Box<Producers>>),
    ProducerState(ProducerState),
    /// The producer, the message, and its entry.
    Message(Box<[u8]>, Box<[u8]>, Option<StreamId>),
}

/// One of the maps of a paged stream.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum MapName<'n> {
    /// The entries of the stream.
    Entries,
    /// The pending entries of a group.
    Pending(&'n [u8]),
}

/// A copy of one map.
pub struct SavedMap(Map);

enum Map {
    Entries(Option<Box<Paged>>),
    Pending(Box<[u8]>, Option<Box<PagedPending>>),
}

impl SavedStream {
    /// The map that the effect may change, too.
    pub fn changed_map(&self) -> Option<MapName<'_>> {
        let name = if let Part::Reading(group, _) = &self.part { MapName::Pending(group) } else { MapName::Entries };
        self.changes_pages.then_some(name)
    }

    /// The bytes that were allocated for it.
    pub fn bytes(&self) -> usize {
        size_of::<Self>()
            + match &self.part {
                Part::Nothing | Part::Added(..) | Part::Detached(_) | Part::ProducerState(_) => 0,
                Part::Producers(producers) => producers.as_deref().map_or(0, Producers::bytes),
                Part::Message(producer, message, _) => producer.len() + message.len(),
                Part::Tail(block) => size_of::<Block>() + block.heap_bytes(),
                Part::Removed(entries) => entries.heap_bytes(),
                Part::Group(name, _) => name.len(),
                Part::Reading(name, reading) => name.len() + reading.bytes(),
            }
    }
}

impl SavedMap {
    /// Which map it is.
    pub fn name(&self) -> MapName<'_> {
        if let Map::Pending(group, _) = &self.0 { MapName::Pending(group) } else { MapName::Entries }
    }

    /// `None` if the map did not exist yet.
    pub fn pages_mut(&mut self) -> Option<&mut PageMap> {
        match &mut self.0 {
            Map::Entries(paged) => Some(&mut paged.as_mut()?.pages),
            Map::Pending(_, paged) => Some(&mut paged.as_mut()?.pages),
        }
    }
}

impl Stream {
    /// About the memory that [`Stream::save`] takes for the entries that `change` removes.
    pub fn bytes_to_save(&self, change: &StreamChange<'_>) -> usize {
        match change {
            StreamChange::Delete { ids } => ids.count() as usize * (self.bytes() / self.len().max(1) as usize),
            StreamChange::RemoveConsumer { who } => {
                let consumer = self.group(who.group).and_then(|group| group.consumer(who.consumer));
                consumer.map_or(0, |consumer| consumer.unpaged_ids().len() * SAVED_PENDING_BYTES)
            }
            StreamChange::SetProducers(state) => {
                self.producers().filter(|old| old.state.window != state.window).map_or(0, Producers::bytes)
            }
            _ => 0,
        }
    }

    /// Saves what `change` is about to change in memory. Call [`Stream::detach`] first. A conversion into pages must be finished.
    pub fn save(&self, change: &StreamChange<'_>) -> SavedStream {
        let reading = |name: &[u8], consumer, ids: &mut dyn Iterator<Item = StreamId>, added_count| {
            let Some(group) = self.group(name) else { return (Part::Group(name.into(), None), false) };
            let moved_count =
                self.paged().map_or(0, |entries| group.excess_count(&entries.pages, added_count as usize));
            let (saved, changes_pages) = group.save(consumer, ids, moved_count);
            (Part::Reading(name.into(), Box::new(saved)), changes_pages)
        };
        let (older, none) = (self.log.older(), &mut std::iter::empty());
        let (part, changes_pages) = match change {
            StreamChange::Add { id, opens, .. } if self.counters.last_id < *id => {
                let has_tail = self.log.tail_fill().1 != 0;
                if self.log.is_all_paged() && (*opens || !has_tail) {
                    (Part::Tail(Box::new(self.log.save_tail())), true)
                } else {
                    (Part::Added(*id, *opens && has_tail), false)
                }
            }
            StreamChange::Add { .. } | StreamChange::SetCounters(_) | StreamChange::RemoveGroup { .. } => {
                (Part::Nothing, false)
            }
            StreamChange::Trim { through } => {
                (Part::Removed(self.log.save_entries(std::iter::once((StreamId::MIN, *through)))), older.is_some())
            }
            StreamChange::Delete { ids } => (
                Part::Removed(self.log.save_entries(ids.ids().map(|id| (id, id)))),
                older.is_some_and(|paged| ids.ids().any(|id| id <= paged.last)),
            ),
            StreamChange::PutGroup { group, .. } => reading(group, None, none, 0_u64),
            StreamChange::RemoveConsumer { who } => {
                let consumer = self.group(who.group).and_then(|group| group.consumer(who.consumer));
                let mut ids = consumer.into_iter().flat_map(super::Consumer::unpaged_ids);
                let (part, changes_pages) = reading(who.group, Some(who.consumer), &mut ids, 0);
                (part, changes_pages || consumer.is_some_and(|one| one.unpaged_ids().len() < one.pending_count()))
            }
            StreamChange::See { who, .. } => reading(who.group, Some(who.consumer), none, 0),
            StreamChange::Deliver { who, ids, .. } => {
                reading(who.group, Some(who.consumer), &mut ids.ids(), ids.count())
            }
            StreamChange::Claim { who, pending } => {
                reading(who.group, Some(who.consumer), &mut pending.held().map(|held| held.0), pending.count())
            }
            StreamChange::Release { group, ids } => reading(group, None, &mut ids.ids(), 0),
            StreamChange::SetProducers(state) => match self.producers() {
                Some(old) if old.state.window == state.window => (Part::ProducerState(old.state), false),
                _ => (Part::Producers(self.producers.clone()), false),
            },
            StreamChange::SetMessage { name, .. } => {
                let entry = self.producers().and_then(|producers| producers.entry_of(*name));
                (Part::Message(name.producer.into(), name.message.into(), entry), false)
            }
        };
        SavedStream { counters: self.counters, part, changes_pages }
    }

    /// Begins `change` by moving out the sealed blocks or the group that it removes, if there are any. Returns them, and the number
    /// of entries or groups.
    pub fn detach(&mut self, change: &StreamChange<'_>) -> Option<(SavedStream, u64)> {
        let length = self.len();
        let (part, count) = match *change {
            StreamChange::Trim { through } => (Part::Detached(self.log.detach(through)?), length - self.len()),
            StreamChange::RemoveGroup { group } => (Part::Group(group.into(), Some(self.take_group(group)?.into())), 1),
            _ => return None,
        };
        Some((SavedStream { counters: self.counters, part, changes_pages: false }, count))
    }

    /// Undoes the effect for which `saved` was made, except in pages. All later ones must be undone.
    pub fn restore(&mut self, saved: SavedStream) {
        self.counters = saved.counters;
        let paged = self.log.paged.take();
        match saved.part {
            Part::Nothing => {}
            Part::Added(id, has_sealed) => self.log.pop(id, has_sealed),
            Part::Tail(block) => self.log.restore_tail(*block),
            Part::Removed(entries) | Part::Detached(entries) => self.log.restore_entries(entries),
            Part::Group(name, None) => _ = self.remove_group(&name),
            Part::Group(name, Some(group)) => {
                self.group_bytes += name.len() + group.bytes();
                self.groups.insert(name, *group);
            }
            Part::Reading(name, reading) => self.with_group(&name, |group| group.restore(*reading)),
            Part::Producers(producers) => self.producers = producers,
            Part::ProducerState(state) => self.set_producers(state),
            Part::Message(producer, message, entry) => {
                self.set_message(MessageName { producer: &producer, message: &message }, entry);
            }
        }
        self.log.paged = paged;
    }

    /// Copies a map; see `PageMap::clone`.
    pub fn save_map(&self, name: MapName<'_>) -> SavedMap {
        SavedMap(match name {
            MapName::Entries => Map::Entries(self.log.paged.clone()),
            MapName::Pending(group) => Map::Pending(group.into(), self.groups[group].paged.clone()),
        })
    }

    /// Replaces a map with its copy.
    pub fn restore_map(&mut self, mut saved: SavedMap) {
        if let Some(pages) = saved.pages_mut() {
            pages.replace_original();
        }
        match saved.0 {
            Map::Entries(paged) => self.log.paged = paged,
            Map::Pending(name, paged) => {
                let group = self.groups.get_mut(&name).expect("the later effects were undone");
                self.group_bytes -= group.bytes();
                group.paged = paged;
                self.group_bytes += group.bytes();
            }
        }
    }
}
