//! Aborts a transaction whose undo log or record would exhaust the memory of the process (ADR 0064).
//!
//! The log is checked before each write, and before each large change of a write. After the last one, a commit frees it as soon as an
//! abort would. `FLUSHDB` is checked outside a transaction, too, because it copies the queues that it keeps.
//!
//! Deliberately not here: how much memory is free ([`keyspace::UndoMemory`]).
//!
//! Invariant: `maxmemory` plays no part, and no key is evicted.

use crate::context::call::{Call, Flow};
use crate::types::error::{Error, Limit};

/// A smaller log is never refused.
const UNCHECKED_BYTES_MAX: usize = 8 << 20;
/// The log and the changes grow by this much between two checks, because each measures the memory of the process.
const STEP_BYTES: usize = 1 << 20;

const NO_MEMORY: Error = Error::at(
    Limit::Memory,
    "OOM the process has no memory left for the undo log of the transaction; use smaller transactions",
);

const NO_MEMORY_TO_FLUSH: Error = Error::at(
    Limit::Memory,
    "OOM the process has no memory left to keep the declared queues in a flush; drain them, or delete the keys with SCAN and UNLINK",
);

impl Call<'_> {
    /// Checks a flush that takes `bytes` of memory, before its first change.
    ///
    /// # Errors
    /// The process lacks them. A transaction aborts.
    pub fn ensure_flush_memory(&mut self, bytes: usize) -> Result<(), Error> {
        if bytes <= UNCHECKED_BYTES_MAX || !self.mode.checks().process || self.host.has_room_for_undo(bytes, 0) {
            return Ok(());
        }
        let Some(undo) = self.undo() else { return Err(NO_MEMORY_TO_FLUSH) };
        undo.cause = Some(NO_MEMORY);
        Err(NO_MEMORY)
    }

    /// Runs a command, and checks each of its large changes.
    ///
    /// # Errors
    /// Those of `run`, or the transaction aborts.
    #[inline]
    pub(crate) fn with_undo_limit(
        &mut self,
        run: impl FnOnce(&mut Self) -> Result<Flow, Error>,
    ) -> Result<Flow, Error> {
        if self.is_undoable() && self.mode.checks().process {
            self.tx.limit_undo(self.host);
        }
        let outcome = run(self);
        if !self.tx.end_undo_limit() {
            return outcome;
        }
        self.undo().expect("only then is the log limited").cause = Some(NO_MEMORY);
        Err(NO_MEMORY)
    }

    /// Checks a write that follows changes of `changed_bytes`.
    ///
    /// # Errors
    /// The transaction aborts.
    #[inline(never)]
    pub(crate) fn ensure_undo_fits(&mut self, changed_bytes: usize) -> Result<(), Error> {
        let (undo_bytes, host) = (self.tx.undo_bytes(), self.host);
        let bytes = undo_bytes + changed_bytes;
        if bytes <= budget::UNMEASURED_BYTES_MAX || !self.mode.checks().process {
            return Ok(());
        }
        let Some(undo) = self.undo().filter(|undo| STEP_BYTES <= undo.checked_bytes.abs_diff(bytes)) else {
            return Ok(());
        };
        undo.checked_bytes = bytes;
        // The buffer of the changes doubles when it is full. Those of the log grow in smaller steps.
        let fits_log = undo_bytes <= UNCHECKED_BYTES_MAX || host.has_room_for_undo(0, changed_bytes + undo_bytes / 4);
        // The commit frees the log before it copies the changes.
        let (copied_bytes, capacity_bytes) = self.tx.commit_memory(2 * STEP_BYTES);
        if fits_log && budget::has_room_to_grow(copied_bytes.saturating_sub(undo_bytes) + STEP_BYTES, capacity_bytes) {
            return Ok(());
        }
        // Otherwise a reply above `client-output-buffer-limit` would let the transaction go on without this write.
        self.undo().expect("it was found above").cause = Some(NO_MEMORY);
        Err(NO_MEMORY)
    }
}
