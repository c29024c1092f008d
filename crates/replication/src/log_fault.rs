//! Detects from a leader's messages that this member's log has been rolled back, or has diverged.
//!
//! Raft assumes that a member never forgets an entry or a vote. A directory that was restored from an older copy breaks
//! this: its vote can elect a leader that lacks committed entries. So a member that detects a rollback stops taking
//! part.
//!
//! Not detected: a rollback that no leader has witnessed. A new leader does not know what a member has acknowledged before.

use crate::driver::Driver;
use raft::prelude::{Message, MessageType};
use std::fmt;

/// Why a member's log cannot be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFault {
    /// The log lacks entries that this member has acknowledged.
    RolledBack {
        /// This member has acknowledged at least this entry.
        acknowledged: u64,
        /// Its log ends here.
        last: u64,
    },
    /// The leader has another entry in place of one that is committed here. This follows an undetected rollback elsewhere.
    Diverged {
        /// The entry.
        index: u64,
    },
    /// The member is a voter, but its directory dates from when it was a storage member.
    Missing,
}

impl fmt::Display for LogFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LogFault::RolledBack { acknowledged, last } => write!(
                f,
                "this node acknowledged entry {acknowledged}, but its log ends at {last}: entries are lost, because the data \
                 directory was rolled back"
            ),
            LogFault::Diverged { index } => write!(
                f,
                "the leader's log differs from this node's at committed entry {index}: the cluster has lost acknowledged \
                 writes, probably because another member's data directory was rolled back"
            ),
            LogFault::Missing => {
                f.write_str("this node is a voter, but has no log: the data directory was rolled back")
            }
        }
    }
}

impl Driver {
    /// What `message` proves about this member's log, if anything.
    pub(crate) fn log_fault(&self, message: &Message) -> Option<LogFault> {
        let log = &self.raw.raft.raft_log;
        if message.term < self.raw.raft.term {
            return None;
        }
        match message.get_msg_type() {
            MessageType::MsgHeartbeat if log.last_index() < message.commit => {
                Some(LogFault::RolledBack { acknowledged: message.commit, last: log.last_index() })
            }
            MessageType::MsgAppend => {
                let committed_term = self.entries().term(log.committed)?;
                // Terms ascend, so this also covers entries that were compacted away.
                let differs = |index, term| self.entries().term(index).map_or(committed_term < term, |own| own != term);
                let previous = (message.log_term != 0).then_some((message.index, message.log_term));
                let mut named =
                    previous.into_iter().chain(message.entries.iter().map(|entry| (entry.index, entry.term)));
                let (index, _) = named.find(|(index, term)| *index <= log.committed && differs(*index, *term))?;
                Some(LogFault::Diverged { index })
            }
            _ => None,
        }
    }
}
