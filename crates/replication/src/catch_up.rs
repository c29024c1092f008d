//! Tells whether a member that has just started has the log that was committed while it was down.
//!
//! Until it has, it cannot acknowledge new entries, so a rolling restart must not stop the next member.
//!
//! Raft limits the commit index in a heartbeat to what the receiver has. So the leader sends its own in the field `reject_hint`,
//! which Raft uses only in a rejection. In other responses, that field is 1 while the sender's node is catching up. Earlier releases
//! send zero, and ignore it.
//!
//! Invariant: the target is the first commit index that this driver sees. It does not move, so a member reaches it under any load.

use crate::driver::Driver;
use crate::frame::MEMBER_LIST_RESPONSE;
use raft::prelude::{Message, MessageType};
use std::collections::BTreeSet;

/// The progress of this member, and what the others report about theirs.
#[derive(Debug, Default)]
pub(crate) struct CatchUp {
    /// The first commit index that a leader has sent.
    target: Option<u64>,
    /// When the first heartbeat of an earlier release arrived.
    first_heartbeat_ns: Option<u64>,
    /// See [`Driver::set_catching_up`].
    is_reported: bool,
    /// The members whose last response said that they are catching up.
    peers: BTreeSet<u64>,
}

fn is_response(kind: MessageType) -> bool {
    matches!(kind, MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse | MEMBER_LIST_RESPONSE)
}

impl Driver {
    /// Whether this member has the first commit index that it has seen, on disk. A leader has, and a storage member needs none.
    pub fn has_caught_up(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        let has_target = self.catch_up.target.is_some_and(|target| target <= log.committed.min(log.persisted));
        has_target || self.leads() || !self.has_log
    }

    /// Sets whether responses tell the leader that this node is catching up. A node can have the replicas of several shards.
    pub fn set_catching_up(&mut self, is_catching_up: bool) {
        self.catch_up.is_reported = is_catching_up;
    }

    /// Whether a member has last reported that it is catching up.
    pub(crate) fn is_catching_up(&self, member: u64) -> bool {
        if member == self.me.0 { self.catch_up.is_reported } else { self.catch_up.peers.contains(&member) }
    }

    /// Adds this member's progress to a message that it is about to send.
    pub(crate) fn put_progress(&self, message: &mut Message) {
        match message.get_msg_type() {
            MessageType::MsgHeartbeat => message.reject_hint = self.commit_index(),
            kind if is_response(kind) && !message.reject => message.reject_hint = self.catch_up.is_reported.into(),
            _ => {}
        }
    }

    /// Notes the progress of the sender of a message.
    pub(crate) fn note_progress(&mut self, message: &Message) {
        let (catch_up, kind) = (&mut self.catch_up, message.get_msg_type());
        if is_response(kind) {
            // A member that rejects entries lacks earlier ones.
            if message.reject || message.reject_hint != 0 {
                catch_up.peers.insert(message.from);
            } else {
                catch_up.peers.remove(&message.from);
            }
        } else if catch_up.target.is_none() && self.raw.raft.term <= message.term {
            catch_up.target = match kind {
                MessageType::MsgAppend => Some(message.commit),
                MessageType::MsgHeartbeat if message.reject_hint != 0 => Some(message.reject_hint),
                // If the leader of an earlier release sends no entries for a while, this member lacks none.
                MessageType::MsgHeartbeat => {
                    let first_ns = *catch_up.first_heartbeat_ns.get_or_insert(self.now_ns);
                    (first_ns + self.timeout.base_ns <= self.now_ns).then_some(message.commit)
                }
                _ => None,
            };
        }
    }
}
