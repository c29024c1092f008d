//! What a transaction or a script keeps so that it can abort (ADR 0064).
//!
//! Deliberately not here: when it aborts (`abort.rs`), and which limits a script may catch (`catching.rs`).

use crate::context::host::Host;
use crate::context::observer::Observer;
use crate::context::users::Rules;
use crate::types::error::Error;
use base::DbId;
use keyspace::Savepoint;
use keyspace::tx::reserve::Claim;

/// How a transaction has ended.
#[derive(Clone, Copy)]
pub enum Ending<'e> {
    /// It commits.
    Commit(&'e dyn Host, &'e dyn Observer),
    /// The changes were undone.
    Abort(&'e dyn Host),
}

type Action = Box<dyn FnOnce(Ending<'_>) + Send>;

/// A call whose changes can be undone.
#[derive(Default)]
pub(crate) struct Undo {
    pub(crate) start: Point,
    /// The rules of its user at its start. Otherwise another client's change could refuse its later steps, and leave it half applied.
    /// `None` after a step that may itself have changed the user.
    pub(crate) rules: Option<Rules>,
    /// Why it aborts, once a step has failed.
    pub(crate) cause: Option<Error>,
    /// The size of the undo log and the changes when the process last had memory for them.
    pub(crate) checked_bytes: usize,
    /// Every error of a queued command aborts it.
    pub(crate) is_atomic: bool,
    /// Whether a script is running, and has the flag `atomic`.
    pub(crate) is_script_atomic: Option<bool>,
    /// It will be undone in any case.
    pub(crate) is_trial: bool,
    /// The weakest right to the reserve of a full disk among its writes, as far as it matters.
    pub(crate) claim: Option<Claim>,
    pub(crate) writes: Writes,
    pub(crate) catching: Catching,
    pub(crate) actions: Vec<Action>,
}

/// A state to which a call can return.
#[derive(Default)]
pub struct Point {
    pub(crate) keys: Savepoint,
    pub(crate) db: DbId,
    pub(crate) action_count: usize,
}

/// Whether a first write that a script makes fits the quota of its database.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Excess {
    /// It does, or nothing can catch its refusal.
    #[default]
    None,
    /// It does not, and its script is still running.
    Found,
    /// It does not, and its script could have caught a refusal.
    Catchable,
    /// This is the second attempt, which refuses it.
    Refused,
    /// The same, and it also refuses each later write that does not fit.
    AllRefused,
}

/// What a transaction or a script has done, as far as catching a limit depends on it.
#[derive(Default)]
pub(crate) struct Catching {
    pub(crate) has_written: bool,
    pub(crate) excess: Excess,
}

/// What commands have done, as far as a quota cares.
#[derive(Clone, Copy, Default)]
pub struct Writes {
    pub(crate) adds: bool,
    pub(crate) pushes: bool,
    pub(crate) takes: bool,
    /// They are steps of a transaction or a script.
    pub(crate) are_steps: bool,
    /// The overdraft with what their elements will add to it.
    pub(crate) overdraft_bytes: u64,
}
