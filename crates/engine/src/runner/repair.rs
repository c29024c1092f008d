//! Runs a command again after the damaged value at which it has failed was repaired (ADR 0069).
//!
//! Deliberately not here: values that are read before the command runs. The node repairs those while it reads them.

use crate::context::call::Call;
use crate::types::error::{Error, Limit};
use crate::types::outcome::Retry;

impl Call<'_> {
    /// Records the error of the command, or of one of its steps.
    #[cold]
    pub(crate) fn track_damage(&mut self, error: &Error) {
        if error.limit() == Some(Limit::Damage) {
            self.state().has_met_damage = true;
        }
    }

    /// Whether the command has met damage, has changed nothing, and is to run again after a repair.
    pub(crate) fn awaits_repair(&mut self, is_repeatable: impl FnOnce() -> bool) -> bool {
        let Some(state) = &mut self.state else { return false };
        let is_repairable = std::mem::take(&mut state.has_met_damage) && !state.is_unrepairable;
        // No executor waits for the repair on behalf of a blocked client.
        let may_wait = is_repairable && !self.has_waited() && self.host.has_replicas();
        let awaits = may_wait && !self.tx.has_changes() && is_repeatable();
        if awaits {
            self.state().retry = Some(Retry::Repair);
        }
        awaits
    }
}
