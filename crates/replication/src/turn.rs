//! Turns the output of the `raft` crate, a `Ready`, into actions, one at a time.
//!
//! ```text
//! ready ─► SaveVote ─► a leader's messages ─► Append, entry by entry ─► Sync ─► Apply what is committed
//!                                                                        └─► acknowledgements, once synced
//! ```
//!
//! # Invariants
//! - A follower acknowledges an entry only when it is durable, whatever the node's sync mode. If a member forgot an
//!   acknowledged entry, a power failure of that one machine could undo committed writes.
//! - Heartbeat responses and vote responses depend only on `VOTE`, so they do not wait for a sync of the journal.
//! - A configuration change is saved in `MEMBERS` before its entry can be compacted away.

use crate::action::Action;
use crate::append::{Append, AppendKind, Appended, Batches, NewEntry};
use crate::device::Device;
use crate::driver::{Awaited, Driver, conf_change};
use crate::entries::Entry;
use crate::frame::{Frame, Metadata};
use crate::members::{Change, Role};
use crate::storage::Content;
use bytes::Bytes;
use journal::Position;
use raft::Ready;
use raft::prelude::{Entry as RaftEntry, EntryType, Message, MessageType};
use std::collections::VecDeque;

/// A `Ready` whose entries are being appended.
pub(crate) struct PendingReady {
    ready: Ready,
    entries: VecDeque<RaftEntry>,
}

/// The messages of one `Ready`, which must not be sent until the journal is durable up to `end`.
pub(crate) struct Unsynced {
    number: u64,
    end: Position,
    messages: Vec<Message>,
}

impl Driver {
    /// Returns the next action, which must be finished before the next call. `None` means that the driver waits for an
    /// event.
    ///
    /// # Panics
    /// If the previous action has not received its reply: see [`Action::Append`], [`Action::PauseWrites`] and
    /// [`Action::StopServing`].
    pub fn next_action(&mut self) -> Option<Action> {
        assert!(matches!(self.awaited, Awaited::Nothing), "the last action was not answered");
        while self.queue.is_empty() {
            if !self.advance() {
                return None;
            }
        }
        let action = self.queue.pop_front();
        self.awaited = match &action {
            Some(Action::Append(Append(AppendKind::Entry(entry)))) => Awaited::Entry(entry.clone()),
            Some(Action::Append(Append(AppendKind::Settled { .. }))) => Awaited::Settled,
            Some(Action::StopServing | Action::PauseWrites) => Awaited::Stopped,
            _ => Awaited::Nothing,
        };
        action
    }

    /// Does one step of work. Returns whether there was any.
    fn advance(&mut self) -> bool {
        if let Some(pending_ready) = &mut self.pending_ready {
            match pending_ready.entries.pop_front() {
                Some(entry) => self.append(&entry),
                None => self.finish_ready(),
            }
            return true;
        }
        if self.must_load {
            self.load();
            return true;
        }
        if self.lead() {
            return true;
        }
        if self.raw.has_ready() {
            self.begin_ready();
            return true;
        }
        self.announce();
        self.report_leader();
        self.offer_snapshot();
        self.send_member_lists();
        self.check_draft();
        !self.queue.is_empty()
    }

    fn begin_ready(&mut self) {
        let mut ready = self.raw.ready();
        if let Some(state) = ready.hs()
            && (state.term, state.vote) != (self.vote.term, self.vote.voted_for)
        {
            (self.vote.term, self.vote.voted_for) = (state.term, state.vote);
            self.queue.push_back(Action::SaveVote(self.vote));
        }
        for mut message in ready.take_messages() {
            self.strip_probe(&mut message);
            self.send(message);
        }
        for state in ready.take_read_states() {
            let read = state.request_ctx.first_chunk().expect("reads are named by eight bytes");
            self.queue.push_back(Action::ReadConfirmed { read: u64::from_le_bytes(*read) });
        }
        let entries = ready.take_entries().into();
        self.pending_ready = Some(PendingReady { ready, entries });
    }

    /// Issues the action that appends one entry.
    fn append(&mut self, entry: &RaftEntry) {
        let (index, term) = (entry.index, entry.term);
        let previous = self.entries().get(index - 1);
        let previous_term = self.entries().term(index - 1).expect("the entry before is known");
        // Positions must ascend with indexes, so an entry without batches is located at the end of the previous entry.
        let at = previous.map_or(self.appended_end, |previous| previous.end);
        let is_change = entry.get_entry_type() == EntryType::EntryConfChange;
        let batches = match Content::of(entry) {
            _ if is_change => Batches::Here { start: at, end: at },
            Content::Nothing => Batches::Here { start: at, end: at },
            Content::Here { start, end } => Batches::Here { start, end },
            Content::Received(bytes) => Batches::Received { bytes, at },
        };
        let commit = self.raw.raft.raft_log.committed.min(index - 1);
        let change = is_change.then(|| entry.context.clone());
        let entry = NewEntry { index, term, previous_term, commit, batches, change };
        self.queue.push_back(Action::Append(Append(AppendKind::Entry(entry))));
    }

    /// Replies to [`Action::Append`].
    ///
    /// # Panics
    /// If the previous action was not [`Action::Append`].
    pub fn appended(&mut self, appended: Appended) {
        self.appended_end = self.appended_end.max(appended.end);
        match std::mem::replace(&mut self.awaited, Awaited::Nothing) {
            Awaited::Entry(entry) => self.entry_appended(&entry, &appended),
            Awaited::Settled => self.draft_settled(appended.end),
            Awaited::Stopped | Awaited::Nothing => panic!("only what was asked for is appended"),
        }
    }

    fn entry_appended(&mut self, entry: &NewEntry, appended: &Appended) {
        if entry.index <= self.entries().last() {
            self.raw.raft.mut_store().entries.truncate(entry.index);
            // If the live state contains a truncated entry, it must be reloaded.
            self.must_load |= entry.index <= self.visible;
        }
        self.raw.raft.mut_store().entries.push(entry.located(appended), entry.change.clone());
        if matches!(entry.batches, Batches::Here { start, end } if start < end) {
            self.visible = entry.index;
        }
    }

    /// Completes a `Ready` whose entries are all appended: sends or holds its messages, requests a sync, and applies
    /// its committed entries.
    fn finish_ready(&mut self) {
        let PendingReady { mut ready, .. } = self.pending_ready.take().expect("there is one to finish");
        let needs_no_sync = |message: &Message| {
            matches!(
                message.get_msg_type(),
                MessageType::MsgHeartbeatResponse
                    | MessageType::MsgRequestVoteResponse
                    | MessageType::MsgRequestPreVoteResponse
            )
        };
        let (immediate, messages) = ready.take_persisted_messages().into_iter().partition(needs_no_sync);
        let immediate: Vec<Message> = immediate;
        for message in immediate {
            self.send(message);
        }
        self.unsynced.push_back(Unsynced { number: ready.number(), end: self.appended_end, messages });
        let committed = ready.take_committed_entries();
        self.raw.advance_append_async(ready);
        self.release();
        if self.sync_requested < self.appended_end {
            if self.sync_requested <= self.durable {
                self.record_progress();
            }
            self.sync_requested = self.appended_end;
            self.queue.push_back(Action::Sync { end: self.appended_end });
        }
        self.apply(&committed);
    }

    pub(crate) fn synced(&mut self, end: Position) {
        if self.durable < end {
            self.durable = end;
            self.record_progress();
        }
        self.release();
    }

    /// Sends the held messages whose entries are durable now.
    fn release(&mut self) {
        while self.unsynced.front().is_some_and(|front| front.end <= self.durable) {
            let Some(Unsynced { number, messages, .. }) = self.unsynced.pop_front() else { return };
            self.raw.on_persist_ready(number);
            for message in messages {
                self.send(message);
            }
        }
    }

    pub(crate) fn send(&mut self, mut message: Message) {
        self.put_progress(&mut message);
        let last = if self.leads() { self.matched_min() } else { self.entries().last() };
        let sent_ns = match message.get_msg_type() {
            MessageType::MsgHeartbeat | MessageType::MsgTimeoutNow => self.now_ns,
            MessageType::MsgHeartbeatResponse => self.timeout.backdate(self.heartbeat.sent_ns_of(message.to)),
            _ => 0,
        };
        let Device { is_full, lacks_blob_files, room, .. } = self.device;
        let metadata = Metadata { last, sent_ns, is_full, lacks_blob_files, room };
        let frame = Frame::new(self.members.cluster, &message, metadata);
        self.queue.push_back(Action::Send(frame));
    }

    fn apply(&mut self, committed: &[RaftEntry]) {
        if self.must_load {
            self.load();
        }
        let mut entries = Vec::new();
        for entry in committed {
            if entry.get_entry_type() == EntryType::EntryConfChange && self.members.index < entry.index {
                self.change_members(entry.index, &entry.context);
            }
            if entry.index <= self.applied {
                continue;
            }
            self.applied = entry.index;
            if self.visible < entry.index {
                self.visible = entry.index;
                entries.extend(self.entries().get(entry.index));
            }
        }
        if let Some(last) = committed.last() {
            self.raw.advance_apply_to(last.index);
        }
        if !entries.is_empty() {
            self.job += 1;
            self.queue.push_back(Action::Apply { job: self.job, entries });
        }
    }

    /// Issues the action that rebuilds the live state from the checkpoints and the committed entries after them.
    fn load(&mut self) {
        let entries: Vec<Entry> =
            (self.entries().first()..=self.applied).filter_map(|index| self.entries().get(index)).collect();
        (self.must_load, self.visible, self.draft) = (false, self.applied, None);
        self.job += 1;
        self.queue.push_back(Action::Load { job: self.job, entries });
    }

    fn change_members(&mut self, index: u64, bytes: &Bytes) {
        let change = Change::decode(bytes).expect("changes are checked when they come");
        if let Change::Enable { features, .. } = change {
            // First, because the entry is not applied again once `MEMBERS` has its index.
            self.queue.push_back(Action::EnableFeatures(features));
            self.features |= features;
        } else {
            self.raw.apply_conf_change(&conf_change(&change)).expect("one change at a time");
        }
        let was_member = self.members.get(self.me).is_some();
        self.members.apply(&change, index);
        self.lists.due_ns = 0;
        self.queue.push_back(Action::SaveMembers(self.members.clone()));
        if was_member && self.members.get(self.me).is_none() {
            // The `raft` crate would let a removed leader continue.
            self.step_down();
            self.queue.push_back(Action::Removed);
        } else if self.leads() && self.members.role(self.me) != Some(Role::Voter) {
            self.step_down();
        }
    }

    fn report_leader(&mut self) {
        if self.leader != self.raw.raft.leader_id {
            self.leader = self.raw.raft.leader_id;
            self.queue.push_back(Action::LeaderChanged { leader: self.leader() });
        }
    }
}
