//! When a checkpoint takes effect, which entries may leave the log, and who needs files for want of them.
//!
//! ```text
//! Drafted ─► all it shows is committed ─► a record `Settled` says so ─► synced ─► TakeCheckpoint
//! CheckpointTaken ─► entries that neither this node nor another one needs are forgotten ─► ForgetBefore
//! ```
//!
//! # Invariants
//! - A checkpoint shows nothing that can be superseded.
//! - It waits for entries without records, too: else a start behind them would forget what this node acknowledged.
//! - `Settled` is on the device before the checkpoint takes effect: it may begin behind the last record of kind `Entry`.

use crate::action::Action;
use crate::append::{Append, AppendKind};
use crate::driver::Driver;
use journal::Position;

/// Files that a checkpoint consists of are written, and wait.
pub(crate) struct Draft {
    shown: Position,
    /// The end of the log when they were complete.
    index: u64,
    state: State,
}

#[derive(PartialEq)]
enum State {
    Written,
    Appending,
    /// The record `Settled` ends here.
    Appended(Position),
}

impl Driver {
    pub(crate) fn checkpoint_written(&mut self, shown: Position) {
        // An interrupted one is void: what was loaded anew may lack what it shows.
        if !self.must_load {
            self.draft = Some(Draft { shown, index: self.entries().last(), state: State::Written });
        }
    }

    /// Moves a draft on.
    pub(crate) fn check_draft(&mut self) {
        let committed = self.raw.raft.raft_log.committed;
        let log_end = self.entries().last();
        let settled = self.entries().get(committed).map(|entry| entry.end);
        let term = self.entries().term(committed);
        let (batches_term, durable) = (self.entries().batches_term(committed), self.durable);
        let Some(draft) = &mut self.draft else { return };
        match draft.state {
            State::Written => {
                let is_committed = draft.index.min(log_end) <= committed;
                let is_shown_committed = settled.is_none_or(|settled| draft.shown <= settled);
                if let Some(term) = term.filter(|_| is_committed && is_shown_committed) {
                    draft.state = State::Appending;
                    let settled = AppendKind::Settled { index: committed, term, batches_term };
                    self.queue.push_back(Action::Append(Append(settled)));
                }
            }
            State::Appending => {}
            State::Appended(end) if end <= durable => {
                self.draft = None;
                self.queue.push_back(Action::InstallCheckpoint);
            }
            State::Appended(_) => {}
        }
    }

    pub(crate) fn draft_settled(&mut self, end: Position) {
        if let Some(draft) = &mut self.draft {
            draft.state = State::Appended(end);
        }
        self.sync_requested = self.sync_requested.max(end);
        self.queue.push_back(Action::Sync { end });
    }

    /// The last entry that every member has.
    pub(crate) fn matched_min(&self) -> u64 {
        self.raw.raft.prs().iter().map(|(_, progress)| progress.matched).min().unwrap_or(0)
    }

    pub(crate) fn checkpoint_installed(&mut self, start: Position, keep: Position) {
        let matched_min = if self.leads() { self.matched_min() } else { self.matched_min };
        let entries = self.entries();
        // The checkpoints may begin in the middle of an entry: the rest of it is needed here, and of no use to others.
        let needed = entries.first_where(|entry| start < entry.end);
        let whole = entries.first_where(|entry| start <= entry.start);
        let kept = entries.first_where(|entry| keep <= entry.start).max(matched_min + 1).min(self.applied);
        let (needed, whole) = (needed.min(kept), whole.min(kept));
        // Of the log, its last entry stays: it tells the term.
        let last = entries.last();
        self.raw.raft.mut_store().entries.compact(needed.min(last), whole.min(last));
        let entries = self.entries();
        let first = entries.get(entries.first()).map_or(start, |entry| entry.start);
        self.queue.push_back(Action::LogCompacted { start: first.min(start) });
    }

    /// Offers files to members that lack what is no longer here, once in an election timeout.
    pub(crate) fn offer_snapshot(&mut self) {
        for to in self.raw.raft.mut_store().take_behind() {
            // Raft marks a member that has just got files, too: it does not know yet where they end.
            let first_sendable = self.entries().first_sendable();
            if self.raw.raft.prs().get(to).is_none_or(|progress| first_sendable <= progress.next_idx) {
                continue;
            }
            self.offer_snapshot_to(to);
        }
    }

    pub(crate) fn offer_snapshot_to(&mut self, to: u64) {
        let offered = self.snapshot_offered_ns.get(&to).copied();
        if offered.is_none_or(|offered_ns| offered_ns + self.election_ns <= self.now_ns) {
            self.snapshot_offered_ns.insert(to, self.now_ns);
            self.queue.push_back(Action::OfferSnapshot { to: crate::MemberId(to) });
        }
    }
}
