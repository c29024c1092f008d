//! Which limits a script may catch with `pcall`, instead of aborting (ADR 0064).
//!
//! A script that has written nothing cannot be applied in part, so it may react to a full queue, a size, a quota or a key of
//! another shard. `lua-catch-limits` moves that border. A limit that the script leaves uncaught aborts as any other.
//!
//! The quota of a database judges all changes together, because a later command may free what the first one has added. So the first
//! write is refused only in a second attempt:
//!
//! ```text
//! the first write does not fit ─► the rest runs ─► all of it fits: commit
//!                                              └─► it does not: undo, run again, and refuse that write
//! ```
//! With `always`, that attempt judges each write as it comes.
//!
//! Deliberately not here: the abort itself (`abort.rs`).
//!
//! Invariant: a command whose limit is caught before the first write has changed nothing.

use crate::catalog::quotas::has_database_quotas;
use crate::context::call::{Call, Flow};
use crate::context::observer::Origin;
use crate::context::table::Resolved;
use crate::context::undo::{Catching, Excess, Undo};
use crate::types::error::{Error, Limit};

/// The values of `lua-catch-limits`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CatchLimits {
    BeforeWrite,
    Always,
    Never,
}

impl Call<'_> {
    fn catching(&mut self) -> Option<&mut Catching> {
        self.undo().map(|undo| &mut undo.catching)
    }

    fn catch_limits(&self) -> CatchLimits {
        match self.host.setting("lua-catch-limits").as_deref() {
            Some("always") => CatchLimits::Always,
            Some("never") => CatchLimits::Never,
            _ => CatchLimits::BeforeWrite,
        }
    }

    /// Whether the call can be undone, and no command that writes has changed anything yet.
    #[inline]
    pub(crate) fn is_before_first_write(&mut self) -> bool {
        self.catching().is_some_and(|catching| !catching.has_written)
    }

    /// Records that the transaction has written.
    pub(crate) fn mark_written(&mut self) {
        if let Some(catching) = self.catching() {
            catching.has_written = true;
        }
    }

    /// Whether this error of a step is a limit that the running script may catch.
    #[cold]
    pub(crate) fn may_catch(&mut self, error: &Error) -> bool {
        let is_catchable = match error.limit() {
            Some(Limit::Quota | Limit::Size | Limit::Queue | Limit::Slot | Limit::Feature) => true,
            Some(Limit::Memory | Limit::Disk | Limit::Damage | Limit::Stopped | Limit::Site) | None => false,
        };
        if !is_catchable || !self.is_in_plain_script() {
            return false;
        }
        match self.catch_limits() {
            CatchLimits::BeforeWrite => self.is_before_first_write(),
            CatchLimits::Always => true,
            CatchLimits::Never => false,
        }
    }

    /// Whether a limit may refuse the next write, and undo only that.
    #[inline]
    pub(crate) fn judges_write_alone(&mut self) -> bool {
        self.catching().is_some_and(|catching| !catching.has_written || catching.excess == Excess::AllRefused)
    }

    /// As [`Call::check_and_handle`], for such a write.
    #[inline(never)]
    pub(crate) fn handle_write_alone(&mut self, resolved: Resolved, origin: Origin) -> Result<Flow, Error> {
        let changed_bytes = self.tx.changed_bytes();
        let start = self.is_in_plain_script().then(|| self.savepoint());
        let writes = self.undo().map_or_default(|undo| undo.writes);
        let mut outcome = self.check_and_handle(resolved, origin);
        if self.tx.changed_bytes() != changed_bytes {
            if start.is_some() && has_database_quotas() {
                outcome = outcome.and_then(|flow| self.check_write().map(|()| flow));
            }
            match (&outcome, &start) {
                (Ok(_), _) => self.mark_written(),
                (Err(error), Some(start)) if error.limit().is_some() => {
                    self.roll_back(start);
                    self.undo().expect("it has a savepoint").writes = writes;
                }
                (Err(_), _) => {}
            }
        }
        if let Some(start) = start {
            self.release_savepoint(start);
        }
        outcome
    }

    fn check_write(&mut self) -> Result<(), Error> {
        let Some(undo) = self.undo() else { return Ok(()) };
        let writes = undo.writes;
        if matches!(undo.catching.excess, Excess::Refused | Excess::AllRefused) {
            return self.check_growth(writes);
        }
        if self.is_overgrown(writes)
            && let Some(catching) = self.catching()
        {
            catching.excess = Excess::Found;
        }
        Ok(())
    }

    /// Records the end of a script with this code. Without `pcall`, a second attempt would only end with the same error.
    #[inline]
    pub(crate) fn track_script_end(&mut self, code: &[u8]) {
        const PCALL: &[u8] = b"pcall";
        if has_database_quotas() {
            self.find_later_excess();
        }
        if let Some(catching) = self.catching().filter(|catching| catching.excess == Excess::Found) {
            let catches = code.windows(PCALL.len()).any(|word| word == PCALL);
            catching.excess = if catches { Excess::Catchable } else { Excess::None };
        }
    }

    /// With `always`, a script can also catch the refusal of a later write.
    fn find_later_excess(&mut self) {
        let is_open = |undo: &&mut Undo| !undo.is_atomic && !undo.is_trial && undo.catching.excess == Excess::None;
        let writes = self.undo().filter(is_open).map(|undo| undo.writes);
        if writes.is_some_and(|writes| self.is_overgrown(writes)) && self.catch_limits() == CatchLimits::Always {
            self.catching().expect("it has writes").excess = Excess::Found;
        }
    }

    /// Call it after the last step. Returns true, at most once, if it has undone all steps and they must run again.
    #[inline]
    pub(crate) fn restarts_for_quota(&mut self) -> bool {
        let Some(undo) = self.undo() else { return false };
        let writes = undo.writes;
        let restarts = undo.catching.excess == Excess::Catchable
            && !self.state().is_unrepeatable
            && !self.is_aborting()
            && self.is_overgrown(writes)
            && self.catch_limits() != CatchLimits::Never;
        if restarts {
            self.abort();
            self.begin_undo(false);
            let excess = if self.catch_limits() == CatchLimits::Always { Excess::AllRefused } else { Excess::Refused };
            self.catching().expect("it has just begun").excess = excess;
        }
        restarts
    }
}
