//! When this node's own device is full or hangs: what a leader does about it.
//!
//! | device | noticed by | a leader |
//! |---|---|---|
//! | full | [`crate::Event::DiskSpace`] | sends this to the other members and learns it from them; a full leader hands over to a voter that has room |
//! | hangs | nothing is synced and nothing committed for [`STALL_TIMEOUTS`] | resigns, if the others can elect another leader |
//!
//! Heartbeats need no device. So without this, a leader whose device hangs would lead on, and nothing could be written.
//!
//! # Invariants
//! - A device that is only slow to sync changes nothing: the others store the entries, and these are committed.
//! - While its device hangs, a member does not try to lead: it could not store its own vote.

use crate::driver::Driver;
use crate::frame::Metadata;
use crate::members::Role;
use std::collections::BTreeSet;

/// Election timeouts without progress after which a device counts as hanging. The largest values take some seconds on slow
/// disks, and a leader that resigned for one of them would do so again and again.
const STALL_TIMEOUTS: u64 = 10;

/// See the module's text.
#[derive(Debug, Default)]
pub(crate) struct Device {
    pub(crate) is_full: bool,
    /// Members that have no room, as they said last.
    pub(crate) full_peers: BTreeSet<u64>,
    /// Files of blobs are still to be fetched.
    pub(crate) lacks_blob_files: bool,
    /// Members that lack files of blobs, as they said last.
    pub(crate) lacking_peers: BTreeSet<u64>,
    /// When something was last synced or committed, or began to wait for it.
    progress_ns: u64,
    committed: u64,
}

impl Device {
    /// Another member says how its device is.
    pub(crate) fn update_peer(&mut self, from: u64, metadata: Metadata) {
        for (is_set, peers) in [(metadata.is_full, &mut self.full_peers), (metadata.lacks_blob_files, &mut self.lacking_peers)]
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
    /// Something was synced, or nothing was to be synced until now.
    pub(crate) fn record_progress(&mut self) {
        self.device.progress_ns = self.now_ns;
    }

    /// Whether a sync has been waited for in vain.
    pub(crate) fn is_stalled(&self) -> bool {
        self.durable < self.sync_requested && self.device.progress_ns + STALL_TIMEOUTS * self.election_ns <= self.now_ns
    }

    /// Resigns if this node's device hangs and the others do not need it to go on.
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
        self.last_heard_ns.get(&member).is_some_and(|heard_ns| self.now_ns < heard_ns + self.election_ns)
    }
}
