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
use crate::frame::Notes;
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
    pub(crate) full_others: BTreeSet<u64>,
    /// Files of blobs are still to be fetched.
    pub(crate) lacks_blob_files: bool,
    /// Members that lack files of blobs, as they said last.
    pub(crate) lacking_others: BTreeSet<u64>,
    /// When something was last synced or committed, or began to wait for it.
    moved_ns: u64,
    committed: u64,
}

impl Device {
    /// Another member says how its device is.
    pub(crate) fn hear(&mut self, from: u64, notes: Notes) {
        for (is_so, others) in [(notes.is_full, &mut self.full_others), (notes.lacks_blob_files, &mut self.lacking_others)]
        {
            if is_so {
                others.insert(from)
            } else {
                others.remove(&from)
            };
        }
    }
}

impl Driver {
    /// Something was synced, or nothing was to be synced until now.
    pub(crate) fn device_moved(&mut self) {
        self.device.moved_ns = self.now_ns;
    }

    /// Whether a sync has been waited for in vain.
    pub(crate) fn is_stalled(&self) -> bool {
        self.durable < self.sync_asked && self.device.moved_ns + STALL_TIMEOUTS * self.election_ns <= self.now_ns
    }

    /// Resigns if this node's device hangs and the others do not need it to go on.
    pub(crate) fn mind_device(&mut self) {
        let committed = self.raw.raft.raft_log.committed;
        if self.device.committed != committed {
            self.device.committed = committed;
            self.device_moved();
        }
        if self.leads() && self.is_stalled() {
            let voters = self.members.ids(Role::Voter);
            let others = voters.iter().filter(|voter| **voter != self.me.0 && self.is_heard(**voter));
            if voters.len() / 2 < others.count() {
                self.resign();
            }
        }
    }

    fn is_heard(&self, member: u64) -> bool {
        self.heard.get(&member).is_some_and(|heard_ns| self.now_ns < heard_ns + self.election_ns)
    }
}
