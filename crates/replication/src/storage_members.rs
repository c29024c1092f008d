//! Storage members: members that have no log, and therefore no keys (ADR 0037).
//!
//! ```text
//! leader ── term, applied entry, features, the member list unless confirmed ─► storage member
//!        ◄─ the index of its member list ──────────────────────────────────────
//!
//! storage ─► learner: it keeps answering as above, so it is offered a snapshot
//! voter ─► learner ─► storage: the next member list makes it delete its log
//! ```
//! A member keeps its ID and its `VOTE` through these changes, although it deletes its log. The invariants make that
//! safe.
//!
//! # Invariants
//! - A voter becomes a learner before it becomes a storage member. The second change is stored with the commit index of
//!   the first. So once the second is committed, a majority knows durably that it does not need this member's vote.
//! - A member deletes its log only if a leader lists it as a storage member, and has applied at least as much as that
//!   log contains.
//! - It becomes a learner again only after it has reported that it has no log, and a voter only after it has stored that change.
//! - Without a log, a member neither votes nor acknowledges entries. Its own `MEMBERS` lists it as a storage member.
//! - It accepts a snapshot only if the snapshot's member list has it as a learner, and is not older than its own list.
//!   The snapshot then contains every committed entry that the member has ever acknowledged.

use crate::action::Action;
use crate::driver::{Driver, HEARTBEAT_TICKS};
use crate::entries::LogEnd;
use crate::event::Refused;
use crate::frame::{FrameError, MEMBER_LIST, MEMBER_LIST_RESPONSE};
use crate::log_fault::LogFault;
use crate::members::{MemberId, Members, Role};
use raft::prelude::{Message, MessageType};
use std::collections::BTreeMap;

/// Election timeouts of silence after which a storage member forgets its leader, as a voter does at the latest.
const LEADER_TIMEOUTS: u64 = 2;

/// What a leader knows about the members without a log.
#[derive(Debug, Default)]
pub(crate) struct MemberLists {
    /// When their next heartbeat is due.
    pub(crate) due_ns: u64,
    /// The index of the list that each has reported.
    confirmed: BTreeMap<u64, u64>,
}

impl Driver {
    /// Whether this member has a copy of the log. That does not change until the directory is opened again.
    pub fn has_log(&self) -> bool {
        self.has_log
    }

    /// Sets the features that the cluster has enabled so far. A leader passes them on to the storage members.
    pub fn set_features(&mut self, features: u64) {
        self.features = features;
    }

    /// Whether this node is the leader, and has applied every configuration change that earlier leaders have committed.
    fn knows_members(&self) -> bool {
        self.leads() && self.entries().term(self.applied) == Some(self.raw.raft.term)
    }

    /// Sends the storage members their heartbeat, if it is due.
    pub(crate) fn send_member_lists(&mut self) {
        if self.now_ns < self.lists.due_ns || !self.knows_members() {
            return;
        }
        self.lists.due_ns = self.now_ns + HEARTBEAT_TICKS as u64 * self.tick_ns();
        let receivers = self.members.ids(Role::Storage);
        self.lists.confirmed.retain(|id, _| receivers.contains(id));
        for to in receivers {
            self.send_member_list(to);
        }
    }

    /// Whether a member has reported that it has no log, and has the current member list.
    pub(crate) fn has_confirmed_list(&self, member: u64) -> bool {
        self.lists.confirmed.get(&member) == Some(&self.members.index)
    }

    /// Whether a learner has acknowledged the last configuration change. Earlier acknowledgements may refer to a log
    /// that it has deleted.
    pub(crate) fn has_stored_list(&self, member: u64) -> bool {
        self.raw.raft.prs().get(member).is_some_and(|progress| self.members.index <= progress.matched)
    }

    fn send_member_list(&mut self, to: u64) {
        let mut message = self.message(MEMBER_LIST, to);
        (message.commit, message.reject_hint) = (self.applied, u64::from(crate::pack_features(self.features)));
        if !self.has_confirmed_list(to) {
            message.context = self.members.encode().into();
        }
        self.send(message);
    }

    fn message(&self, kind: MessageType, to: u64) -> Message {
        let (from, term, index) = (self.me.0, self.raw.raft.term, self.members.index);
        let mut message = Message { from, to, term, index, ..Message::default() };
        message.set_msg_type(kind);
        message
    }

    /// Handles the answer of a member that has no log, or that has a later term.
    pub(crate) fn receive_list_response(&mut self, message: &Message) {
        if self.raw.raft.term < message.term {
            self.raw.raft.become_follower(message.term, 0);
        }
        if message.reject {
            return;
        }
        let Some(role) = self.members.role(MemberId(message.from)).filter(|_| self.knows_members()) else { return };
        self.lists.confirmed.insert(message.from, message.index);
        if role != Role::Storage && message.index < self.members.index {
            self.send_member_list(message.from);
        }
        if role == Role::Learner {
            self.offer_snapshot_to(message.from);
        }
    }

    /// Handles a member list at a member that has a log.
    pub(crate) fn receive_list(&mut self, message: &Message) -> Result<(), Refused> {
        if message.term < self.raw.raft.term {
            self.report_term(message.from);
            return Ok(());
        }
        let is_applied = self.last() <= LogEnd { term: message.term, index: message.commit };
        if let Some(members) = self.newer_list(message)?
            && is_applied
            && members.role(self.me) == Some(Role::Storage)
        {
            self.withdraw(Action::DeleteLog(members));
        }
        Ok(())
    }

    /// Handles any message at a member that has no log.
    pub(crate) fn receive_without_log(&mut self, message: &Message) -> Result<(), Refused> {
        let (kind, raft) = (message.get_msg_type(), &mut self.raw.raft);
        if kind != MEMBER_LIST && kind != MessageType::MsgHeartbeat {
            return Ok(());
        }
        if message.term < raft.term {
            self.report_term(message.from);
            return Ok(());
        }
        if (raft.term, raft.leader_id) != (message.term, message.from) {
            raft.become_follower(message.term, message.from);
        }
        if kind == MEMBER_LIST {
            let features = crate::unpack_features(message.reject_hint as u16);
            if features & !self.features != 0 {
                self.features |= features;
                self.queue.push_back(Action::EnableFeatures(features));
            }
            match self.newer_list(message)?.filter(|members| self.members.index < members.index) {
                Some(members) if members.role(self.me) == Some(Role::Voter) => {
                    self.withdraw(Action::Retire(LogFault::Missing));
                    return Ok(());
                }
                Some(members) => {
                    self.members = members.with_role(self.me, Role::Storage);
                    self.queue.push_back(Action::SaveMembers(self.members.clone()));
                }
                None => {}
            }
        }
        self.send(self.message(MEMBER_LIST_RESPONSE, message.from));
        Ok(())
    }

    /// Makes the leader of an earlier term step down, as Raft does. Otherwise this member would ignore it forever.
    fn report_term(&mut self, leader: u64) {
        self.send(Message { reject: true, ..self.message(MEMBER_LIST_RESPONSE, leader) });
    }

    /// The list in a message, unless it has none or this member knows a later one.
    fn newer_list(&self, message: &Message) -> Result<Option<Members>, Refused> {
        if message.context.is_empty() || message.index < self.members.index {
            return Ok(None);
        }
        let is_ours = |members: &Members| members.cluster == self.members.cluster && members.get(self.me).is_some();
        Ok(Some(Members::decode(&message.context).ok().filter(is_ours).ok_or(FrameError::Damaged)?))
    }

    /// Forgets a leader that has been silent for too long. Voters do so by starting an election, which a member without
    /// a log never does.
    pub(crate) fn forget_silent_leader(&mut self) {
        let (term, leader) = (self.raw.raft.term, self.raw.raft.leader_id);
        if self
            .last_heard_ns
            .get(&leader)
            .is_some_and(|heard_ns| heard_ns + LEADER_TIMEOUTS * self.timeout.longer_ns() <= self.now_ns)
        {
            self.raw.raft.become_follower(term, 0);
        }
    }
}
