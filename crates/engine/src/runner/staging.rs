//! The large bodies of BLOB PUT, which the executor writes to files before the command can name them.
//!
//! ```text
//! BLOB PUT or EXEC finds a body without a file ─► unlocks, and stops ─► the executor stages the files ─► it runs again
//! ```
//!
//! A script cannot stop and run again, and a synced file would take too long under its locks. So it stores only small bodies.
//!
//! Deliberately not here: the files, and their removal (`service::executor::staging`).

use crate::context::call::Call;
use crate::context::host::Upload;
use crate::context::spec::Spec;
use crate::context::transaction::Transaction;
use crate::types::attributes::Group;
use crate::types::error::Error;
use crate::types::outcome::Retry;
use wire::args::Args;

pub use crate::context::host::StagedBodies;

/// Largest body that is kept in the journal. With its name it fits a record that is read back as one.
pub const INLINE_BYTES_MAX: usize = 48 << 10;

impl Call<'_> {
    /// See [`StagedBodies::find`].
    pub fn find_staged(&self, body: &[u8]) -> Option<Upload> {
        self.state.as_ref()?.staged.as_ref()?.find(body)
    }

    /// Whether a queued body has no file yet.
    pub fn lacks_staged(&self, transaction: &Transaction) -> bool {
        INLINE_BYTES_MAX < transaction.queued_bytes()
            && large_bodies(transaction).any(|body| self.find_staged(body).is_none())
    }

    /// Stops a command that has changed nothing. It runs again when its bodies have files.
    pub fn retry_when_staged(&mut self) -> Error {
        self.state().retry = Some(Retry::Stage);
        Error::Spilled
    }
}

/// The body of a BLOB PUT, if it is too large for the journal.
pub fn large_body<'a>(spec: &Spec, args: &Args<'a>) -> Option<&'a [u8]> {
    let is_put = spec.group == Group::Blob && spec.name == "put";
    is_put.then(|| args.at(4)).filter(|body| INLINE_BYTES_MAX < body.len())
}

/// The large bodies of the queued commands.
pub fn large_bodies(transaction: &Transaction) -> impl Iterator<Item = &[u8]> {
    transaction.commands().filter_map(|(resolved, args)| large_body(resolved.spec, &args))
}
