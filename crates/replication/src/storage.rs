//! The log's index as the `raft` crate's `Storage`.
//!
//! That crate does not hold an entry's batches, only their range in the journal: [`Content`], 16 bytes. Snapshots are
//! directories and are sent outside of Raft. When the crate asks for one, the storage only records which member needs
//! it.

use crate::entries::Entries;
use bytes::Bytes;
use journal::Position;
use raft::prelude::{ConfState, Entry as RaftEntry, EntryType, HardState, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, StorageError};
use std::cell::RefCell;
use std::collections::BTreeSet;

/// Most entries and bytes of batches in one message. A single entry may exceed the byte limit.
const MESSAGE_COUNT_MAX: usize = 1024;
const MESSAGE_BYTES_MAX: u64 = 1 << 20;

/// Marks an entry whose data are batches that were received in a frame.
const RECEIVED: &[u8] = b"received";

/// The content of an entry of the `raft` crate. A configuration change is in the entry's `context` instead, because the
/// crate writes its own `data` for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// The no-op entry with which a leader begins its term.
    Nothing,
    /// Batches in this node's journal.
    Here { start: Position, end: Position },
    /// Batches that came in a frame and are not in the journal yet.
    Received(Bytes),
}

impl Content {
    /// The data of an entry with batches in this node's journal.
    pub(crate) fn here(start: Position, end: Position) -> Vec<u8> {
        [start.to_raw().to_le_bytes(), end.to_raw().to_le_bytes()].concat()
    }

    /// Makes `entry` carry batches that came in a frame.
    pub(crate) fn receive(entry: &mut RaftEntry, batches: Bytes) {
        entry.context = Bytes::from_static(RECEIVED);
        entry.data = batches;
    }

    pub(crate) fn of(entry: &RaftEntry) -> Content {
        if entry.context == RECEIVED {
            return Content::Received(entry.data.clone());
        }
        let mut reader = base::Reader::new(&entry.data);
        match (reader.u64(), reader.u64()) {
            (Ok(start), Ok(end)) => Content::Here { start: Position::from_raw(start), end: Position::from_raw(end) },
            _ => Content::Nothing,
        }
    }
}

pub(crate) struct Store {
    pub(crate) entries: Entries,
    state: RaftState,
    /// Members that need entries which were compacted away.
    behind: RefCell<BTreeSet<u64>>,
}

impl Store {
    pub(crate) fn new(entries: Entries, hard_state: HardState, voters: Vec<u64>, learners: Vec<u64>) -> Store {
        let conf_state = ConfState { voters, learners, ..ConfState::default() };
        Store { entries, state: RaftState { hard_state, conf_state }, behind: RefCell::default() }
    }

    pub(crate) fn take_behind(&mut self) -> BTreeSet<u64> {
        self.behind.take()
    }

    fn entry(&self, index: u64) -> RaftEntry {
        let location = self.entries.get(index).expect("raft asks for what is there");
        let mut entry = RaftEntry { index, term: location.term, ..RaftEntry::default() };
        if let Some(change) = self.entries.change(index) {
            entry.context = change.clone();
            entry.set_entry_type(EntryType::EntryConfChange);
        } else if location.start < location.end {
            entry.data = Content::here(location.start, location.end).into();
        }
        entry
    }
}

/// Estimates the bytes between two positions. A range that crosses a segment boundary counts as a full message.
fn bytes_between(start: Position, end: Position) -> u64 {
    if start.segment == end.segment { u64::from(end.offset - start.offset) } else { MESSAGE_BYTES_MAX }
}

impl raft::Storage for Store {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(self.state.clone())
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        _max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<RaftEntry>> {
        if low < self.entries.first_sendable() {
            return Err(Error::Store(StorageError::Compacted));
        }
        // Only messages are limited. The search for unapplied configuration changes needs every entry.
        let is_message = context.can_async();
        let (mut found, mut bytes) = (Vec::new(), 0);
        for index in low..high {
            let location = self.entries.get(index).ok_or(Error::Store(StorageError::Unavailable))?;
            bytes += bytes_between(location.start, location.end);
            let is_full = MESSAGE_BYTES_MAX < bytes || MESSAGE_COUNT_MAX <= found.len();
            if is_message && is_full && !found.is_empty() {
                break;
            }
            found.push(self.entry(index));
        }
        Ok(found)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index + 1 < self.entries.first_sendable() {
            return Err(Error::Store(StorageError::Compacted));
        }
        self.entries.term(index).ok_or(Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.entries.first_sendable())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.entries.last())
    }

    fn snapshot(&self, _index: u64, to: u64) -> raft::Result<Snapshot> {
        self.behind.borrow_mut().insert(to);
        Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable))
    }
}
