//! When a checkpoint may be installed, which entries log compaction removes, and which members then need a snapshot.
//!
//! ```text
//! CheckpointWritten ─► its contents are committed ─► a `Settled` record is appended ─► synced ─► InstallCheckpoint
//! CheckpointInstalled ─► entries that no member needs are forgotten ─► LogCompacted
//! ```
//!
//! # Invariants
//! - An installed checkpoint contains only committed writes.
//! - It also waits until the entries without batches are committed. Otherwise a restart, which reads the journal from
//!   the start of the checkpoint, would forget entries that this node has acknowledged.
//! - The `Settled` record is durable before the checkpoint is installed, because the checkpoint may begin after the
//!   last `Entry` record.

use crate::action::Action;
use crate::append::{Append, AppendKind};
use crate::driver::Driver;
use journal::Position;

/// A checkpoint whose temporary files are written, but not installed yet.
pub(crate) struct Draft {
    /// The checkpoint contains no write after this position.
    shown: Position,
    /// The last log index when the files were complete.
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
        // A reload aborts the checkpoint, which may contain writes that the reloaded state lacks.
        if !self.must_load {
            self.draft = Some(Draft { shown, index: self.entries().last(), state: State::Written });
        }
    }

    /// Advances the pending checkpoint to its next state, if it can.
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

    /// The lowest match index: the last entry that every member has.
    pub(crate) fn matched_min(&self) -> u64 {
        self.raw.raft.prs().iter().map(|(_, progress)| progress.matched).min().unwrap_or(0)
    }

    pub(crate) fn checkpoint_installed(&mut self, start: Position, keep: Position) {
        let matched_min = if self.leads() { self.matched_min() } else { self.matched_min };
        let entries = self.entries();
        // The checkpoints may begin in the middle of an entry. This node needs the rest of that entry, but cannot send
        // it to others.
        let needed = entries.first_where(|entry| start < entry.end);
        let whole = entries.first_where(|entry| start <= entry.start);
        let kept = entries.first_where(|entry| keep <= entry.start).max(matched_min + 1).min(self.applied);
        let (needed, whole) = (needed.min(kept), whole.min(kept));
        // The last entry is always kept, because it gives the log's last term.
        let last = entries.last();
        self.remember(entries.first_sendable()..whole.max(needed).min(last));
        self.raw.raft.mut_store().entries.compact(needed.min(last), whole.min(last));
        let entries = self.entries();
        let first = entries.get(entries.first()).map_or(start, |entry| entry.start);
        self.queue.push_back(Action::LogCompacted { start: first.min(start) });
    }

    /// Offers a snapshot to members that need entries which were compacted away, at most once per election timeout.
    pub(crate) fn offer_snapshot(&mut self) {
        for to in self.raw.raft.mut_store().take_behind() {
            // Raft also asks for a snapshot for a member that has just installed one, before it knows where that
            // member's log ends.
            let first_sendable = self.entries().first_sendable();
            if self.raw.raft.prs().get(to).is_none_or(|progress| first_sendable <= progress.next_idx) {
                continue;
            }
            self.offer_snapshot_to(to);
        }
    }

    pub(crate) fn offer_snapshot_to(&mut self, to: u64) {
        let offered = self.snapshot_offered_ns.get(&to).copied();
        if offered.is_none_or(|offered_ns| offered_ns + self.timeout.longer_ns() <= self.now_ns) {
            self.snapshot_offered_ns.insert(to, self.now_ns);
            self.queue.push_back(Action::OfferSnapshot { to: crate::MemberId(to) });
        }
    }
}
