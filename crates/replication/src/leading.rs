//! What only a leader does: it serves, proposes what was journaled, transfers leadership, and steps down.
//!
//! The states of [`WriteState`], and the actions that announce them:
//!
//! ```text
//! Closed ──StartServing──► Open ──PauseWrites──► Paused     a leadership transfer begins
//!                          Open ◄─StartServing── Paused     the transfer was aborted
//! Closed ◄──StopServing─── Open or Paused                   this node is no longer the leader
//! ```
//!
//! # Invariants
//! - Commands write only in the state `Open`.
//! - [`Action::Committed`] is issued only while this node is the leader.
//! - A leader does not serve until its whole log is committed and applied.

use crate::action::Action;
use crate::driver::{Awaited, Driver};
use crate::event::Refused;
use crate::members::{MemberId, Role};
use crate::storage::Content;
use journal::Position;

/// Election timeouts after which an unfinished leadership transfer is aborted.
const TRANSFER_TIMEOUTS: u64 = 3;
/// The number of versions reserved for each term. It exceeds the number of uncommitted batches that a leader can write
/// to one partition, so a version never identifies two different contents. A new leader skips one gap for each term
/// since the last entry with batches. A single gap would not do: if two leaders in a row lose their batches, the second
/// does not know which versions the first one used.
pub const VERSION_GAP: u64 = 1 << 24;

/// Whether commands may write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteState {
    /// This node is not the leader, or has not committed and applied its whole log yet.
    Closed,
    /// This node is the leader and serves.
    Open,
    /// A leadership transfer is in progress: new writes wait, and earlier ones are still being committed.
    Paused,
}

/// A leadership transfer in progress.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transfer {
    to: u64,
    until_ns: u64,
    /// Whether the `raft` crate was asked to transfer, so that it may have sent `TimeoutNow`.
    is_started: bool,
}

impl Driver {
    pub(crate) fn journaled(&mut self, end: Position) {
        if self.write_state == WriteState::Open {
            self.effects_end = self.effects_end.max(end);
        }
    }

    /// If this node is not the leader, revokes the lease, forgets any transfer, and stops commands from using the live
    /// state.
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

    /// Replies to [`Action::StopServing`] and [`Action::PauseWrites`]: no command writes any more, and the journal has
    /// effects up to `effects_end`.
    ///
    /// # Panics
    /// If the driver does not expect this reply.
    pub fn stopped(&mut self, effects_end: Position) {
        assert!(matches!(self.awaited, Awaited::Stopped), "a node stops when it is asked to");
        self.awaited = Awaited::Nothing;
        self.effects_end = self.effects_end.max(effects_end);
        if !self.leads() && self.proposed < self.effects_end {
            // The live state contains batches that were never proposed.
            self.must_load = true;
        }
    }

    /// Replies to [`Action::PauseWrites`] if a command does not finish soon. Aborts the transfer, and writes continue.
    ///
    /// # Panics
    /// If the driver does not expect this reply.
    pub fn pause_failed(&mut self) {
        let is_asked = matches!(self.awaited, Awaited::Stopped) && self.write_state == WriteState::Paused;
        assert!(is_asked, "only a transfer can be given up for a command");
        self.awaited = Awaited::Nothing;
        (self.write_state, self.transfer) = (WriteState::Open, None);
        self.lease.abort_transfer(None, self.now_ns);
        self.renew_lease();
    }

    /// Does one step of a leader's work. Returns whether there was any.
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

    /// Proposes the newly journaled batches as one entry. An entry covers at most one segment, so that it always fits
    /// into a frame.
    fn propose(&mut self) {
        let next_segment = Position { segment: self.proposed.segment.next(), offset: journal::HEADER_BYTES };
        let end = self.effects_end.min(next_segment);
        let entry = Content::here(self.proposed, end);
        if self.raw.propose(Vec::new(), entry).is_ok() {
            self.proposed = end;
        } else {
            // This leader has been removed from the configuration.
            self.step_down();
        }
    }

    /// Broadcasts the commit index in a heartbeat, at the first tick after the whole log is committed. Normally
    /// followers learn it from the next entry. A separate message for each commit would cost a third of the CPU time of
    /// a single client's write.
    pub(crate) fn broadcast_commit(&mut self) {
        let log = &self.raw.raft.raft_log;
        let committed = log.committed;
        if self.leads() && committed == log.last_index() && self.commit_broadcast < committed {
            self.commit_broadcast = committed;
            self.raw.ping();
        }
    }

    /// Becomes a follower in the current term.
    pub(crate) fn step_down(&mut self) {
        let term = self.raw.raft.term;
        self.raw.raft.become_follower(term, 0);
        self.fence();
    }

    /// Whether the whole log is committed, and the node has reported it as applied.
    fn is_caught_up(&self) -> bool {
        let last = self.raw.raft.raft_log.last_index();
        self.applied == last && self.visible == last && !self.must_load && self.job_done == self.job
    }

    /// Starts serving once this leader has committed an entry of its own term and is caught up. Returns whether it
    /// started.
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

    /// Begins a leadership transfer: revokes the lease, and pauses writes.
    pub(crate) fn begin_transfer(&mut self, to: MemberId) -> Result<(), Refused> {
        self.leads_or_refuse()?;
        match self.members.get(to) {
            None => return Err(Refused::NotMember(to)),
            Some(member) if member.role != Role::Voter => return Err(Refused::NotVoter(to)),
            Some(_) if to == self.me || self.transfer.is_some() => return Ok(()),
            Some(_) => {}
        }
        let until_ns = self.now_ns + TRANSFER_TIMEOUTS * self.timeout.longer_ns();
        self.transfer = Some(Transfer { to: to.0, until_ns, is_started: false });
        self.lease.begin_transfer();
        if self.write_state == WriteState::Open {
            self.write_state = WriteState::Paused;
            self.queue.push_back(Action::PauseWrites);
        }
        Ok(())
    }

    /// Lets the `raft` crate transfer leadership once the whole log is committed, or aborts a transfer that has timed
    /// out. Returns whether it did either.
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

    /// Reports the journal position of the commit index to the gate, if it has advanced.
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
