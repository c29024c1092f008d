//! Refuses the commands that clients may not run while the server follows a Redis primary, or its site is not the primary.
//!
//! Invariant: the role changes only while all partitions are locked, and a command checks it under its own locks. So no
//! write of a client comes between writes of the primary. The role of the site changes at any time, so its refusal aborts a transaction.

use crate::context::call::Call;
use crate::context::host::Host;
use crate::context::session::Session;
use crate::context::spec::Spec;
use crate::types::attributes::{Flags, Group};
use crate::types::error::{Error, Limit};
use crate::types::mode::Mode;
use crate::views::role::Role;

const READ_ONLY: Error = Error::text("READONLY You can't write against a read only replica.");

const LOADING: Error = Error::text("LOADING Larder has not loaded all keys of its primary yet; see INFO REPLICATION");

/// Refuses a client's command that the server's role does not allow.
#[cold]
pub(crate) fn ensure_role_allows(host: &dyn Host, session: &Session, spec: &Spec) -> Result<(), Error> {
    if let Some(refusal) = host.site_role().refusal().filter(|_| spec.flags.has(Flags::WRITE)) {
        return Err(Error::at(Limit::Site, refusal));
    }
    let reads_keys = || spec.flags.has(Flags::READONLY) && !matches!(spec.group, Group::Queue | Group::Blob);
    match host.role() {
        _ if session.is_primary => Ok(()),
        Role::Replica | Role::Loading if spec.flags.has(Flags::WRITE) => Err(READ_ONLY),
        Role::Loading if reads_keys() => Err(LOADING),
        Role::Primary | Role::Replica | Role::Loading => Ok(()),
    }
}

impl Call<'_> {
    /// Refuses a command that the server's role does not allow. A replica keeps expired keys, which is faster to check.
    #[inline]
    pub(crate) fn check_role(&self, spec: &Spec) -> Result<(), Error> {
        // A transaction that is decided must be applied in all its shards.
        if self.tx.keeps_expired() && self.mode != Mode::Prepared {
            ensure_role_allows(self.host, self.session, spec)
        } else {
            Ok(())
        }
    }
}
