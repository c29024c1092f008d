//! What only a leader does: serve, propose what was journaled, hand over, and stop.
//!
//! ```text
//! Closed ──Serve──► Open ──transfer: Hold──► Held ──► another one leads: Closed
//!    ▲                │                       └─────► the transfer failed: Serve
//!    └──────Stop──────┘ leadership was lost
//! ```
//!
//! Invariants: commands write only while the doors are open. The gate's frontier moves only while this node leads. It does
//! not serve before everything in its log is committed and applied.

use crate::action::Action;
use crate::driver::{Awaited, Driver};
use crate::event::Refused;
use crate::members::{MemberId, Role};
use crate::storage::Content;
use journal::Position;

/// Election timeouts after which a transfer that nobody took up is given up.
const TRANSFER_TIMEOUTS: u64 = 3;
/// Versions that each term has for itself: more than a leader may give to batches of one partition that are then lost. So no
/// version ever names two contents. By the number of terms that passed, not by one gap: of two leaders whose batches
/// are lost, the second does not know how far the first one went.
pub const VERSION_GAP: u64 = 1 << 24;

/// Whether commands may write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteState {
    /// This node does not lead, or not yet with a state that it may show.
    Closed,
    Open,
    /// It leads and is handing over: nothing new is written, and what was is being committed.
    Paused,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Transfer {
    to: u64,
    until_ns: u64,
    is_started: bool,
}

impl Driver {
    pub(crate) fn journaled(&mut self, end: Position) {
        if self.write_state == WriteState::Open {
            self.effects_end = self.effects_end.max(end);
        }
    }

    /// Nothing runs on live state from the moment on at which this node does not lead.
    pub(crate) fn fence(&mut self) {
        if self.leads() {
            return;
        }
        self.lease.end();
        self.transfer = None;
        if self.write_state != WriteState::Closed {
            self.write_state = WriteState::Closed;
            self.queue.push_back(Action::StopServing);
        }
    }

    /// Answers [`Action::StopServing`] and [`Action::PauseWrites`]: no command writes any more, and the journal has effects up to `effects_end`.
    ///
    /// # Panics
    /// When nobody asked.
    pub fn stopped(&mut self, effects_end: Position) {
        assert!(matches!(self.awaited, Awaited::Stopped), "a node stops when it is asked to");
        self.awaited = Awaited::Nothing;
        self.effects_end = self.effects_end.max(effects_end);
        if !self.leads() && self.proposed < self.effects_end {
            // These batches are in no entry, and the live state shows them.
            self.must_load = true;
        }
    }

    /// Answers [`Action::PauseWrites`] if a command does not end soon: commands write on, and leadership stays here.
    ///
    /// # Panics
    /// When nobody asked.
    pub fn pause_failed(&mut self) {
        let is_asked = matches!(self.awaited, Awaited::Stopped) && self.write_state == WriteState::Paused;
        assert!(is_asked, "only a transfer can be given up for a command");
        self.awaited = Awaited::Nothing;
        (self.write_state, self.transfer) = (WriteState::Open, None);
        self.lease.abort_transfer(None, self.now_ns);
        self.renew_lease();
    }

    /// One step of a leader's work. Returns whether there was any.
    pub(crate) fn lead(&mut self) -> bool {
        if !self.leads() {
            return false;
        }
        if self.write_state != WriteState::Closed && self.proposed < self.effects_end {
            self.propose();
            return true;
        }
        self.advance_transfer() || self.serve()
    }

    /// Makes an entry of what was journaled, of one segment at most: then it fits into a frame, however much that was.
    fn propose(&mut self) {
        let next_segment = Position { segment: self.proposed.segment.next(), offset: journal::HEADER_BYTES };
        let end = self.effects_end.min(next_segment);
        let entry = Content::here(self.proposed, end);
        if self.raw.propose(Vec::new(), entry).is_ok() {
            self.proposed = end;
        } else {
            // It leads a group that it does not belong to any more.
            self.step_down();
        }
    }

    /// Followers learn of a commit with the next entry. A message of its own for each commit would cost a third of a single
    /// client's CPU per write. If no entry follows, a heartbeat tells them at the next tick.
    pub(crate) fn broadcast_commit(&mut self) {
        let log = &self.raw.raft.raft_log;
        let committed = log.committed;
        if self.leads() && committed == log.last_index() && self.commit_broadcast < committed {
            self.commit_broadcast = committed;
            self.raw.ping();
        }
    }

    pub(crate) fn step_down(&mut self) {
        let term = self.raw.raft.term;
        self.raw.raft.become_follower(term, 0);
        self.fence();
    }

    /// Whether everything in the log is committed and, as soon as the node reports it, applied.
    fn is_caught_up(&self) -> bool {
        let last = self.raw.raft.raft_log.last_index();
        self.applied == last && self.visible == last && !self.must_load && self.job_done == self.job
    }

    fn serve(&mut self) -> bool {
        let is_ready = self.write_state != WriteState::Open
            && self.transfer.is_none()
            && self.raw.raft.commit_to_current_term()
            && self.is_caught_up();
        if is_ready {
            self.write_state = WriteState::Open;
            (self.proposed, self.effects_end) = (self.appended_end, self.appended_end);
            let (term, last) = (self.raw.raft.term, self.entries().last());
            let raise = (term - self.entries().batches_term(last)) * VERSION_GAP;
            self.queue.push_back(Action::StartServing { term, raise });
            self.renew_lease();
        }
        is_ready
    }

    pub(crate) fn begin_transfer(&mut self, to: MemberId) -> Result<(), Refused> {
        self.leads_or_refuse()?;
        match self.members.get(to) {
            None => return Err(Refused::NotMember(to)),
            Some(member) if member.role != Role::Voter => return Err(Refused::NotVoter(to)),
            Some(_) if to == self.me || self.transfer.is_some() => return Ok(()),
            Some(_) => {}
        }
        let until_ns = self.now_ns + TRANSFER_TIMEOUTS * self.election_ns;
        self.transfer = Some(Transfer { to: to.0, until_ns, is_started: false });
        self.lease.begin_transfer();
        if self.write_state == WriteState::Open {
            self.write_state = WriteState::Paused;
            self.queue.push_back(Action::PauseWrites);
        }
        Ok(())
    }

    fn advance_transfer(&mut self) -> bool {
        let Some(transfer) = &mut self.transfer else { return false };
        let is_aborted = transfer.is_started && self.raw.raft.lead_transferee.is_none();
        if is_aborted || transfer.until_ns <= self.now_ns {
            let sent_to = transfer.is_started.then_some(transfer.to);
            self.raw.raft.abort_leader_transfer();
            self.transfer = None;
            self.lease.abort_transfer(sent_to, self.now_ns);
            return true;
        }
        let log = &self.raw.raft.raft_log;
        if transfer.is_started || log.committed < log.last_index() {
            return false;
        }
        transfer.is_started = true;
        self.raw.transfer_leader(transfer.to);
        true
    }

    /// Tells the gate how far replies may go.
    pub(crate) fn announce(&mut self) {
        if self.write_state == WriteState::Closed {
            return;
        }
        let committed = self.raw.raft.raft_log.committed;
        let end = self.entries().get(committed).map_or(Position::ZERO, |entry| entry.end);
        if self.announced < end {
            self.announced = end;
            self.queue.push_back(Action::Committed { end });
        }
    }
}
