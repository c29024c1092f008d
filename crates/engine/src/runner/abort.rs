//! When a transaction or a script aborts, and what that undoes besides keys (ADR 0064).
//!
//! | error of a step | aborts |
//! |---|---|
//! | [`Error::Limit`], [`Error::Unreadable`] | any transaction or script that may write, unless a script catches it (`catching.rs`) |
//! | any other | a transaction with ATOMIC, and a script with the flag `atomic` that does not catch it |
//!
//! Deliberately not here: restoring keys ([`keyspace::Savepoint`]).
//!
//! Invariant: whatever a handler does outside the keyspace for a change waits for the commit ([`Call::at_end`]), or the command is
//! not [reversible](is_reversible).

use crate::context::call::Call;
use crate::context::footprint::{keys_of, quoted};
use crate::context::host::JobEvent;
use crate::context::observer::Origin;
use crate::context::table::Resolved;
use crate::context::undo::{Point, Undo};
use crate::runner::reserve::{LARGE_BYTES, claim_of};
use crate::types::attributes::{Flags, Group, Scope};
use crate::types::error::{EXHAUSTED, Error, Limit, refuse};
use keyspace::tx::reserve::{Claim, RECORD_FRAME_BYTES};

pub use crate::context::undo::Ending;

/// The commands about the server or the connection that change nothing but data.
const REVERSIBLE: &[&str] = &[
    "atomic", "command", "echo", "flushall", "flushdb", "info", "lastsave", "ping", "publish", "pubsub", "select",
    "spublish", "swapdb", "time", "unwatch",
];

/// Whether an abort undoes all that a command does.
pub fn is_reversible(Resolved { row, spec }: Resolved) -> bool {
    let is_about_data = !matches!(
        spec.group,
        Group::Server | Group::Connection | Group::Scripting | Group::Transactions | Group::Pubsub
    );
    is_about_data
        || spec.scope == Scope::Script
        || spec.flags.has(Flags::READONLY)
        || REVERSIBLE.contains(&row.spec.name)
}

/// The error for a command that is not reversible, where every error must abort.
pub(crate) fn irreversible(resolved: Resolved) -> Error {
    refuse!("ERR '{}' cannot be undone, so it cannot be part of an atomic transaction or script", resolved.full_name())
}

impl Call<'_> {
    #[inline]
    pub(crate) fn undo(&mut self) -> Option<&mut Undo> {
        self.state.as_mut()?.undo.as_mut()
    }

    /// Makes all later changes undoable, unless they are. With `is_atomic`, every error of a queued command aborts.
    pub fn begin_undo(&mut self, is_atomic: bool) {
        if self.undo().is_none() {
            self.measure_growth();
            let (start, rules) = (self.savepoint(), Some(self.session.user.rules()));
            self.state().undo = Some(Undo { start, rules, is_atomic, ..Undo::default() });
        }
    }

    pub(super) fn begin_trial(&mut self, is_atomic: bool) {
        self.begin_undo(is_atomic);
        self.undo().expect("it has just begun").is_trial = true;
    }

    /// The present state, for [`Call::roll_back`].
    pub(crate) fn savepoint(&mut self) -> Point {
        let action_count = self.undo().map_or(0, |undo| undo.actions.len());
        Point { keys: self.tx.savepoint(), db: self.session.db, action_count }
    }

    /// Gives up the latest savepoint, and frees its copies.
    pub(crate) fn release_savepoint(&mut self, point: Point) {
        self.tx.release_savepoint(point.keys);
    }

    /// Undoes all since `point`.
    #[cold]
    pub(crate) fn roll_back(&mut self, point: &Point) {
        self.tx.roll_back(&point.keys);
        self.tx.set_db(point.db);
        if std::mem::replace(&mut self.session.db, point.db) != point.db {
            self.host.clients().update(self.session);
        }
        let actions = self.undo().map(|undo| undo.actions.split_off(point.action_count));
        actions.into_iter().flatten().rev().for_each(|action| action(Ending::Abort(self.host)));
    }

    /// Undoes all since [`Call::begin_undo`]. Later changes are final.
    #[cold]
    pub fn abort(&mut self) {
        if let Some(start) = self.undo().map(|undo| std::mem::take(&mut undo.start)) {
            self.roll_back(&start);
            self.end_undo();
        }
    }

    /// Makes all changes final.
    pub fn end_undo(&mut self) {
        if let Some(undo) = self.state.as_mut().and_then(|state| state.undo.take()) {
            self.tx.release_savepoints();
            undo.actions.into_iter().for_each(|action| action(Ending::Commit(self.host, self.observer)));
        }
    }

    /// Calls `action` once it is known whether the present step is undone, still under the locks.
    #[inline]
    pub fn at_end(&mut self, action: impl FnOnce(Ending<'_>) + Send + 'static) {
        match self.undo() {
            Some(undo) => undo.actions.push(Box::new(action)),
            None => action(Ending::Commit(self.host, self.observer)),
        }
    }

    /// Tells metrics what happened to jobs.
    pub fn count_jobs(&mut self, queue: &[u8], event: JobEvent, count: usize) {
        let (db, count) = (self.tx.db(), count as u64);
        if count != 0 && self.is_undoable() {
            let queue = queue.to_vec();
            self.at_end(move |ending| {
                if let Ending::Commit(host, _) = ending {
                    host.count_jobs(db, &queue, event, count);
                }
            });
        } else if count != 0 {
            self.host.count_jobs(db, queue, event, count);
        }
    }

    /// Whether the present step may still be undone.
    #[inline]
    pub fn is_undoable(&self) -> bool {
        self.state.as_ref().is_some_and(|state| state.undo.is_some())
    }

    /// Whether a step has failed so that no further one may run.
    #[inline]
    pub fn is_aborting(&mut self) -> bool {
        self.undo().is_some_and(|undo| undo.cause.is_some())
    }

    /// Why it aborts, if it does.
    pub(crate) fn abort_cause(&mut self) -> Option<Error> {
        self.undo()?.cause.clone()
    }

    /// Calls off the abort if the running script may catch its cause, and returns that.
    #[cold]
    pub(crate) fn take_catchable_cause(&mut self) -> Option<Error> {
        let cause = self.abort_cause()?;
        if self.may_catch(&cause) { self.undo()?.cause.take() } else { None }
    }

    /// Whether a script is running, and neither it nor its transaction is atomic.
    pub(crate) fn is_in_plain_script(&mut self) -> bool {
        self.undo().is_some_and(|undo| !undo.is_atomic && undo.is_script_atomic == Some(false))
    }

    /// Whether a version condition is met. That is a choice, because a write has another version in a trial than in the real attempt.
    ///
    /// # Errors
    /// It is not, and the innermost transaction or script is atomic.
    pub fn meets_version(&mut self, is_equal: bool) -> Result<bool, Error> {
        let error = Error::text("PRECONDITION the key does not have this version");
        let is_met = self.choose(is_equal);
        if !is_met && self.aborts_at(&error) { Err(error) } else { Ok(is_met) }
    }

    /// Whether this error must fail the present step, although its command would report it in an ordinary reply.
    pub fn aborts_at(&mut self, error: &Error) -> bool {
        // After the first write, nothing undoes a step whose error is caught. So its reply must show how far it has come.
        let is_limit = error.limit().is_some() && (self.is_before_first_write() || !self.may_catch(error));
        (is_limit && self.is_undoable()) || self.is_atomic()
    }

    /// Whether the innermost transaction or script is atomic.
    pub(crate) fn is_atomic(&mut self) -> bool {
        self.undo().is_some_and(|undo| undo.is_script_atomic.unwrap_or(undo.is_atomic))
    }

    /// Records that a script begins, with or without the flag `atomic`, or that it has ended.
    pub(crate) fn set_script(&mut self, is_atomic: Option<bool>) {
        if let Some(undo) = self.undo() {
            undo.is_script_atomic = is_atomic;
        }
    }

    /// Records a step that is about to run.
    ///
    /// # Errors
    /// It would have to be undone, and cannot be.
    #[inline]
    pub(super) fn prepare_undo(&mut self, resolved: Resolved) -> Result<(), Error> {
        let is_short = self.refuse_growth.is_some();
        let is_reversible = is_reversible(resolved);
        if !is_reversible {
            self.state().is_unrepeatable = true;
        }
        let Some(undo) = self.undo() else { return Ok(()) };
        if resolved.spec.flags.has(Flags::DENYOOM) {
            undo.claim = Some(Claim::Growth);
        } else if is_short && resolved.spec.flags.has(Flags::WRITE) {
            undo.claim = undo.claim.max(Some(claim_of(resolved.spec).max(Claim::Deletion)));
        }
        if is_reversible {
            return Ok(());
        }
        undo.rules = None;
        // A trial ignores this error, unless it is atomic.
        let must_undo = undo.is_atomic || undo.is_trial || undo.is_script_atomic == Some(true);
        if must_undo { Err(irreversible(resolved)) } else { Ok(()) }
    }

    /// Records the error of a step, which may abort the call. `args` must be those of that step.
    #[cold]
    pub(crate) fn track_failure(&mut self, resolved: Option<Resolved>, error: &Error, origin: Origin) {
        self.track_damage(error);
        // At `client-output-buffer-limit`, Redis runs the whole transaction and then closes the connection.
        let goes_on = self.reply.is_over_output_limit() && error.reply() != EXHAUSTED.reply();
        let is_limit = error.limit().is_some_and(|limit| limit != Limit::Memory || !goes_on);
        let args = self.args;
        let Some(undo) = self.undo().filter(|undo| undo.cause.is_none()) else { return };
        if let Some(resolved) = resolved.filter(|_| undo.is_atomic && origin == Origin::Queue) {
            let key = keys_of(&resolved, &args).first().map_or_else(String::new, |key| format!(" on {}", quoted(key)));
            undo.cause = Some(refuse!("{} (in '{}'{key})", error.reply(), resolved.full_name()));
        } else if is_limit {
            undo.cause = Some(error.clone());
        }
    }

    /// Checks what only the whole changes show, and aborts if that or a step has failed.
    ///
    /// # Errors
    /// It has aborted.
    pub fn check_or_abort(&mut self) -> Result<(), Error> {
        let Some(undo) = self.undo() else { return Ok(()) };
        let (claim, writes) = (undo.claim.unwrap_or(Claim::Batch), undo.writes);
        let checked = match undo.cause.take() {
            Some(cause) => Err(cause),
            None => self.check_disk(claim).and_then(|()| self.check_growth(writes)),
        };
        checked.inspect_err(|_| self.abort())
    }

    fn check_disk(&self, claim: Claim) -> Result<(), Error> {
        let bytes = self.tx.changed_bytes();
        // Messages alone get a record, too, if the session wants a receipt.
        let has_record = bytes != 0 || (self.session.receipts.is_some() && self.tx.has_messages());
        if !has_record || !self.mode.checks().disk || (bytes <= LARGE_BYTES && self.refuse_growth.is_none()) {
            return Ok(());
        }
        self.tx.refuse_changes(claim, bytes + RECORD_FRAME_BYTES).map_or(Ok(()), |shortage| Err(shortage.into()))
    }
}
