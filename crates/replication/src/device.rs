//! What a member does when its own disk is full or hangs.
//!
//! | disk | detected by | the leader |
//! |---|---|---|
//! | full | [`crate::Event::DiskSpace`] | learns it from every member's frames; if its own disk is full, the node transfers leadership to a voter with free space |
//! | hangs | nothing is synced and nothing committed for [`STALL_TIMEOUTS`] | steps down, if the others can elect another leader |
//!
//! Heartbeats need no disk. So without this check, a leader whose disk hangs would remain the leader, and no write
//! could succeed.
//!
//! # Invariants
//! - A leader whose disk is merely slow does not step down: the other members store the entries, so they are committed.
//! - A member whose disk hangs does not start an election, because it could not store its own vote.

use crate::driver::Driver;
use crate::frame::Metadata;
use crate::members::Role;
use std::collections::BTreeSet;

/// Election timeouts without progress after which a disk counts as hanging. The largest values take several seconds to
/// write on a slow disk, and a shorter limit would make the leader step down for each of them.
const STALL_TIMEOUTS: u64 = 10;
/// The same for a disk that is known to refuse writes. A leader cannot send the entries that it could not write, so it
/// cannot complete a transfer.
const FULL_STALL_TIMEOUTS: u64 = 3;

/// The state of this member's disk, and what the other members report about theirs.
#[derive(Debug, Default)]
pub(crate) struct Device {
    pub(crate) is_full: bool,
    /// The members whose last frame reported a full disk.
    pub(crate) full_peers: BTreeSet<u64>,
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
    pub(crate) fn update_peer(&mut self, from: u64, metadata: Metadata) {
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
        self.last_heard_ns.get(&member).is_some_and(|heard_ns| self.now_ns < heard_ns + self.timeout.longer_ns())
    }
}
