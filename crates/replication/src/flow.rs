//! Flow control: a leader sends each entry to each member once, however slow the link is.
//!
//! The `raft` crate assumes that messages are small. Whenever a member answers a heartbeat, it repeats its probe, or sends one
//! more message beyond a full window. Heartbeats overtake entries, so on a slow link both pile up. In both cases this node
//! sends a `MsgAppend` without entries instead. It follows the entries on their connection, so its answer shows whether they
//! have arrived.
//!
//! Deliberately not here: the size of a message (`storage`), and which frames may overtake others (`frame`).
//!
//! Invariant: batches are sent only after the member has confirmed where its log matches the leader's.
//!
//! Source: etcd's Raft library, which also sends empty messages to a member whose window is full.

use crate::driver::Driver;
use crate::storage::Content;
use raft::ProgressState;
use raft::prelude::{Entry, EntryType, Message, MessageType};

impl Driver {
    /// Passes a message from another member to Raft.
    pub(crate) fn step_raft(&mut self, message: Message) {
        let (from, index) = (message.from, message.index);
        let is_for_leader = self.leads() && message.term == self.raw.raft.term;
        let kind = message.get_msg_type();
        let is_accepted = is_for_leader && kind == MessageType::MsgAppendResponse && !message.reject;
        let is_heartbeat_answer = is_for_leader && kind == MessageType::MsgHeartbeatResponse;
        let check = if is_heartbeat_answer { self.full_window_check(from) } else { None };
        if check.is_some() {
            // In this state, Raft neither widens the window nor sends entries.
            self.set_progress_state(from, ProgressState::Snapshot);
        }
        // Raft refuses only stale messages.
        let _ = self.raw.step(message);
        if let Some(check) = check {
            self.set_progress_state(from, ProgressState::Replicate);
            self.raw.raft.msgs.push(check);
        }
        if is_accepted {
            self.end_probing(from, index);
        }
    }

    /// Truncates a probe before its first entry with batches. A new leader's first entry has none, so an election takes
    /// no additional round trip, and a member whose log has diverged sees the conflict.
    pub(crate) fn strip_probe(&self, message: &mut Message) {
        let Some(progress) = self.raw.raft.prs().get(message.to) else { return };
        // The answer to an empty probe before `matched` would not advance the member's progress.
        let is_probe = progress.state == ProgressState::Probe && progress.matched <= message.index;
        let has_batches =
            |entry: &Entry| entry.get_entry_type() == EntryType::EntryNormal && Content::of(entry) != Content::Nothing;
        if is_probe && let Some(first) = message.entries.iter().position(has_batches) {
            message.entries.truncate(first);
        }
    }

    /// Resumes replication if a member has accepted an empty probe. Raft does so only if the answer acknowledges new entries.
    fn end_probing(&mut self, member: u64, index: u64) {
        if let Some(progress) = self.raw.raft.mut_prs().get_mut(member)
            && progress.state == ProgressState::Probe
            && (progress.matched, progress.next_idx) == (index, index + 1)
        {
            progress.become_replicate();
            self.raw.raft.send_append(member);
        }
    }

    /// If a member's window is full, returns a message that asks whether it has all entries sent so far.
    fn full_window_check(&self, to: u64) -> Option<Message> {
        let raft = &self.raw.raft;
        let progress = raft.prs().get(to)?;
        if progress.state != ProgressState::Replicate || !progress.ins.full() {
            return None;
        }
        let index = progress.next_idx - 1;
        let (log_term, commit) = (raft.raft_log.term(index).ok().filter(|term| *term != 0)?, raft.raft_log.committed);
        let mut check = Message { from: raft.id, to, term: raft.term, log_term, index, commit, ..Message::default() };
        check.set_msg_type(MessageType::MsgAppend);
        Some(check)
    }

    fn set_progress_state(&mut self, member: u64, state: ProgressState) {
        if let Some(progress) = self.raw.raft.mut_prs().get_mut(member) {
            progress.state = state;
        }
    }
}
