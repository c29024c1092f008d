//! Lets a script lock further partitions while it runs, so that the other partitions stay free (ADR 0012).
//!
//! ```text
//! lock the declared keys ─► a command needs another partition ─► it is free: lock it, and continue
//!                                                             └► it is not: undo, and run again with all partitions
//! ```
//! Deliberately not here: scripts that can only use their declared keys (`scripts/declared_keys.rs`), and those in EXEC.
//!
//! # Invariants
//! - Once a script has begun, it waits only for the last partition, so there is no deadlock. It releases no lock before its commit.
//! - Whatever a command checks once under its locks is checked again after each further lock. So no client can tell that the script
//!   has begun before it had that lock.
//! - A script has all locks before it does what an abort would not undo, and before it has run for long. So only a short and
//!   reversible attempt is ever repeated.

use crate::catalog::quotas::has_database_quotas;
use crate::context::call::Call;
use crate::context::state::Locking;
use crate::context::table::Resolved;
use crate::runner::abort::is_reversible;
use crate::types::attributes::Scope;
use crate::types::error::{Error, Limit};
use crate::types::outcome::Retry;
use base::PartitionId;
use keyspace::Keyspace;
use wire::args::Args;

/// An older script takes no further lock, because it would see keys that have long expired for other clients. A command that has waited
/// so long for a lock gets a new time, too.
const AGE_MS_MAX: i64 = 50;

/// No client sees it.
const CONFLICT: Error = Error::at(Limit::Stopped, "ERR the script runs again with all partitions");

/// Whether a script may begin without all of its locks. Shards and quotas examine its partitions before it begins.
pub(crate) fn allows_late_locks(keyspace: &Keyspace) -> bool {
    !keyspace.checks_share() && !has_database_quotas()
}

impl Call<'_> {
    /// Whether the running script locks partitions as it needs them.
    #[inline]
    pub(crate) fn locks_late(&self) -> bool {
        self.state.as_ref().is_some_and(|state| state.locking == Locking::Late)
    }

    /// Locks what a command of such a script needs.
    ///
    /// # Errors
    /// The script must stop, and runs again.
    pub(crate) fn lock_late(&mut self, resolved: Resolved, args: &Args<'_>) -> Result<(), Error> {
        self.ensure_no_conflict()?;
        let Resolved { row, spec } = resolved;
        match spec.scope {
            Scope::Nothing if is_reversible(resolved) => Ok(()),
            Scope::Keys if is_reversible(resolved) && row.spec.touches.further_keys.is_none() => {
                let mut locked = Ok(());
                spec.keys.each_name(args, |key| {
                    let id = self.tx.keyspace().partition_of(key);
                    if locked.is_ok() && !self.tx.has_partition(id) {
                        locked = self.lock_free([id]);
                    }
                });
                locked
            }
            _ => self.lock_remaining(),
        }
    }

    /// Locks all partitions, if the script locks late. It never runs again afterwards.
    ///
    /// # Errors
    /// The script must stop, and runs again.
    #[cold]
    pub(crate) fn lock_remaining(&mut self) -> Result<(), Error> {
        if self.locks_late() {
            self.ensure_no_conflict()?;
            self.lock_free(self.tx.keyspace().ids())?;
            self.state().locking = Locking::All;
        }
        Ok(())
    }

    /// Fails if the script has not got a lock.
    #[inline]
    pub(crate) fn ensure_no_conflict(&self) -> Result<(), Error> {
        let has_conflict = self.state.as_ref().is_some_and(|state| matches!(state.retry, Some(Retry::LockAll)));
        if has_conflict { Err(CONFLICT) } else { Ok(()) }
    }

    fn lock_free(&mut self, ids: impl IntoIterator<Item = PartitionId>) -> Result<(), Error> {
        let is_locked = ids.into_iter().all(|id| self.tx.lock_partition_if_free(id));
        let is_still_admitted = allows_late_locks(self.tx.keyspace())
            && self.host.wall_us() / 1_000 - self.now().0 <= AGE_MS_MAX
            && self.tx.has_current_interests()
            && self.observer.allows_second_attempt()
            && !self.observer.holds_back();
        if !is_locked || !is_still_admitted {
            self.state().retry = Some(Retry::LockAll);
        }
        self.ensure_no_conflict()
    }
}
