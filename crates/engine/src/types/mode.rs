//! Why commands run, and which checks apply in each case (ADR 0064).
//!
//! Invariant: only [`Mode::checks`] exempts a command from a check.

/// For whom commands run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// For a client.
    Client,
    /// For a transaction over several shards that is decided. Its trial has passed all checks.
    Prepared,
    /// For the Redis primary that this server follows. The link waits for room before each batch.
    Replicated,
    /// In a keyspace with copies of some keys, which has no record in the journal.
    OnCopies,
}

/// The checks that a mode applies.
#[derive(Clone, Copy)]
pub struct Checks {
    /// It is refused if it would wait for a slow script, or if this node does not lead.
    pub(crate) is_turned_away: bool,
    /// The memory for replies and pages.
    pub memory: bool,
    /// The room in the journal.
    pub disk: bool,
    /// The quotas of databases.
    pub quota: bool,
    /// The memory of the process: for the undo log, the record, the reply to a write, and copies of values.
    pub process: bool,
}

impl Mode {
    #[inline(always)]
    pub(crate) fn checks(self) -> Checks {
        match self {
            Mode::Client => Checks { is_turned_away: true, memory: true, disk: true, quota: true, process: true },
            Mode::Prepared => Checks { is_turned_away: true, memory: false, disk: false, quota: false, process: false },
            Mode::Replicated => {
                Checks { is_turned_away: false, memory: true, disk: false, quota: false, process: false }
            }
            Mode::OnCopies => Checks { is_turned_away: false, memory: true, disk: false, quota: true, process: true },
        }
    }
}
