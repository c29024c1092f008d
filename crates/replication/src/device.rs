//! What a member does when a disk is full or hangs.
//!
//! | disk | detected by | the leader |
//! |---|---|---|
//! | full | [`crate::Event::DiskSpace`] | learns it from every member's frames; if its own disk is full, the node transfers leadership to a voter with free space |
//! | full, on a follower that commits need | [`Driver::set_room`] | learns the room from every response, and the node admits only what fits ([`Driver::follower_room`]) |
//! | too full for the next entry, on a majority | [`Room::has_declined`] | steps down. That majority elects a member without the entry, which discards it |
//! | hangs | nothing is synced and nothing committed for [`STALL_TIMEOUTS`] | steps down, if the others can elect another leader |
//!
//! Heartbeats need no disk. So without this check, a leader whose disk hangs would remain the leader, and no write
//! could succeed.
//!
//! # Invariants
//! - A leader whose disk is merely slow does not step down: the other members store the entries, so they are committed.
//! - A member whose disk hangs does not start an election, because it could not store its own vote.

use crate::append::ENTRY_BODY_BYTES;
use crate::driver::Driver;
use crate::frame::{self, Metadata, reports_room};
use crate::leading::WriteState;
use crate::members::Role;
use crate::payload;
use crate::storage::Content;
use base::Reader;
use bytes::Bytes;
use journal::{Journal, Position, Room, record_bytes};
use raft::prelude::MessageType;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Election timeouts without progress after which a disk counts as hanging. The largest values take several seconds to
/// write on a slow disk, and a shorter limit would make the leader step down for each of them.
const STALL_TIMEOUTS: u64 = 10;
/// The same for a disk that is known to refuse writes. A leader cannot send the entries that it could not write, so it
/// cannot complete a transfer.
const FULL_STALL_TIMEOUTS: u64 = 3;
/// The room of a full member of an earlier release, which reports none. Every delete fits.
const UNKNOWN_ROOM: Room = Room { free_bytes: u32::MAX, reserve_bytes: 0, is_refusing: false, has_declined: false };

/// The state of this member's disk, and what the other members report about theirs.
#[derive(Debug, Default)]
pub(crate) struct Device {
    pub(crate) is_full: bool,
    /// The members whose last frame reported a full disk.
    pub(crate) full_peers: BTreeSet<u64>,
    /// See [`Driver::set_room`].
    pub(crate) room: Option<Room>,
    /// The members whose last response reported their room, each with the last entry that it had then.
    peer_rooms: BTreeMap<u64, (Room, u64)>,
    /// If this member leads, the time of its election.
    pub(crate) elected_ns: u64,
    /// Since when a majority has declined this leader's entries.
    declined_ns: Option<u64>,
    /// A leader that has stepped down for that starts no election before this time. With the longest log, it would win.
    pub(crate) no_campaign_before_ns: u64,
    /// Whether this member still has blob files to fetch.
    pub(crate) lacks_blob_files: bool,
    /// The members whose last frame reported missing blob files.
    pub(crate) lacking_peers: BTreeSet<u64>,
    /// The time of the last sync or commit, or when the wait for a sync began.
    progress_ns: u64,
    committed: u64,
}

impl Device {
    /// Records what a frame reports about its sender's disk.
    pub(crate) fn update_peer(&mut self, from: u64, kind: MessageType, metadata: Metadata) {
        if let Some(room) = metadata.room {
            self.peer_rooms.insert(from, (room, metadata.last));
        } else if reports_room(kind) {
            self.peer_rooms.remove(&from);
        }
        for (is_set, peers) in
            [(metadata.is_full, &mut self.full_peers), (metadata.lacks_blob_files, &mut self.lacking_peers)]
        {
            if is_set {
                peers.insert(from)
            } else {
                peers.remove(&from)
            };
        }
    }
}

impl Driver {
    /// Sets the room that the journal has left now ([`journal::Journal::room`]). Call it before each event. Responses report it to
    /// the leader.
    pub fn set_room(&mut self, room: Option<Room>) {
        self.device.room = room;
    }

    /// If this node leads, and the voters with free space are no majority, returns the room that a majority has left after all
    /// batches in the journal. `bytes_after` returns an upper bound for what was journaled after a position.
    pub fn follower_room(&self, bytes_after: impl Fn(Position) -> u64) -> Option<Room> {
        let Device { full_peers, peer_rooms, .. } = &self.device;
        if !self.leads() || (full_peers.is_empty() && peer_rooms.is_empty()) {
            return None;
        }
        let voters = self.members.ids(Role::Voter);
        let (mut needed_count, mut rooms) = (voters.len() / 2, Vec::new());
        // Followers do not hear from each other, so a new leader may not have heard from a healthy voter yet.
        let is_new = self.now_ns < self.device.elected_ns + self.timeout.base_ns;
        for voter in voters.iter().filter(|voter| **voter != self.me.0) {
            if !self.is_reachable(*voter) {
                needed_count = needed_count.saturating_sub(is_new.into());
            } else if let Some((room, last)) = peer_rooms.get(voter) {
                rooms.push(Some(room.after(self.start_after(*last).map_or(u64::MAX, &bytes_after))));
            } else if full_peers.contains(voter) {
                rooms.push(None);
            } else if is_new || self.is_heard_within(*voter, self.timeout.base_ns) {
                needed_count = needed_count.saturating_sub(1);
            }
        }
        // An unknown room comes last, so that it counts only if the known ones are no majority.
        rooms.sort_by_key(|room| Reverse(room.map(|room| room.free_bytes)));
        rooms.truncate(needed_count);
        let known = rooms.iter().flatten().next_back().copied();
        known.or((!rooms.is_empty()).then_some(UNKNOWN_ROOM))
    }

    /// Where the batches after the entry `index` begin. `None` if the next entry was compacted away.
    fn start_after(&self, index: u64) -> Option<Position> {
        if index < self.entries().last() {
            return self.entries().get(index + 1).map(|entry| entry.start);
        }
        Some(if self.write_state == WriteState::Closed { self.appended_end } else { self.proposed })
    }

    /// The sizes of the records that a frame would add to `journal`, for [`Journal::admit`]. A stale or invalid frame adds none.
    pub fn record_sizes(&self, frame: &Bytes, journal: &Journal) -> Vec<u64> {
        let mut sizes = Vec::new();
        let log = &self.raw.raft.raft_log;
        let Ok((message, _)) = frame::decode(frame, self.members.cluster, self.me) else { return sizes };
        if message.term < self.raw.raft.term || !log.match_term(message.index, message.log_term) {
            return sizes;
        }
        for entry in message.entries.iter().skip_while(|entry| log.match_term(entry.index, entry.term)) {
            let mut change_bytes = 0;
            if let Content::Received(batches) = Content::of(entry) {
                let mut reader = Reader::new(&batches);
                while let Ok((head, body)) = payload::next(&mut reader, entry.term) {
                    sizes.push(journal.stored_bytes(head.kind, body));
                }
            } else {
                change_bytes = entry.context.len();
            }
            sizes.push(record_bytes((ENTRY_BODY_BYTES + change_bytes) as u32).into());
        }
        sizes
    }

    /// Steps down if a majority has declined this leader's entries for [`FULL_STALL_TIMEOUTS`]. They cannot commit, and reads wait
    /// for them. The next leader may discard them, as after a crash of this one.
    pub(crate) fn step_down_if_declined(&mut self) {
        let is_declined = self.leads() && !self.device.peer_rooms.is_empty() && self.has_majority_declined();
        self.device.declined_ns = is_declined.then_some(self.device.declined_ns.unwrap_or(self.now_ns));
        let timeout_ns = self.timeout.longer_ns();
        if self.device.declined_ns.is_some_and(|since_ns| since_ns + FULL_STALL_TIMEOUTS * timeout_ns <= self.now_ns) {
            self.device.no_campaign_before_ns = self.now_ns + STALL_TIMEOUTS * timeout_ns;
            self.step_down();
        }
    }

    fn has_majority_declined(&self) -> bool {
        let voters = self.members.ids(Role::Voter);
        let has_declined = |voter: &&u64| {
            self.is_reachable(**voter) && self.device.peer_rooms.get(voter).is_some_and(|(room, _)| room.has_declined)
        };
        voters.len() / 2 < voters.iter().filter(has_declined).count()
    }

    /// Restarts the stall timer: something was synced or committed, or no sync was pending until now.
    pub(crate) fn record_progress(&mut self) {
        self.device.progress_ns = self.now_ns;
    }

    /// Whether a sync is pending, and nothing has progressed for [`STALL_TIMEOUTS`].
    pub(crate) fn is_stalled(&self) -> bool {
        let timeouts = if self.device.is_full { FULL_STALL_TIMEOUTS } else { STALL_TIMEOUTS };
        self.durable < self.sync_requested
            && self.device.progress_ns + timeouts * self.timeout.longer_ns() <= self.now_ns
    }

    /// Steps down if this leader's disk hangs and the other reachable voters form a majority.
    pub(crate) fn step_down_if_stalled(&mut self) {
        let committed = self.raw.raft.raft_log.committed;
        if self.device.committed != committed {
            self.device.committed = committed;
            self.record_progress();
        }
        if self.leads() && self.is_stalled() {
            let voters = self.members.ids(Role::Voter);
            let others = voters.iter().filter(|voter| **voter != self.me.0 && self.is_reachable(**voter));
            if voters.len() / 2 < others.count() {
                self.step_down();
            }
        }
    }

    fn is_reachable(&self, member: u64) -> bool {
        self.is_heard_within(member, self.timeout.longer_ns())
    }

    fn is_heard_within(&self, member: u64, period_ns: u64) -> bool {
        self.last_heard_ns.get(&member).is_some_and(|heard_ns| self.now_ns < heard_ns + period_ns)
    }
}
