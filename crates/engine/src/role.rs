//! Whether the server follows a Redis primary, and the commands that clients may not run then.
//!
//! Invariant: the role changes only while all partitions are locked, and a command checks it under its own locks. So no
//! write of a client comes between writes of the primary.

use crate::call::Call;
use crate::error::Error;
use crate::host::Host;
use crate::runner::Mode;
use crate::session::Session;
use crate::spec::{Flags, Group, Spec};

const READ_ONLY: Error = Error::text("READONLY You can't write against a read only replica.");
const LOADING: Error = Error::text("LOADING Larder has not loaded all keys of its primary yet; see INFO REPLICATION");

/// Whether the data follows a primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It does not: clients may write.
    Primary,
    /// Clients may only read.
    Replica,
    /// A replica with only a part of its primary's snapshot. Clients may not read keys.
    Loading,
}

/// What REPLICAOF asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleChange<'a> {
    /// Follow this primary.
    Follow {
        /// Its name or IP address.
        host: &'a str,
        /// Its port.
        port: u16,
        /// Existing keys may be discarded.
        replaces: bool,
    },
    /// Stop following.
    Promote {
        /// Even with only a part of the primary's snapshot.
        is_forced: bool,
    },
}

/// The replication link, as ROLE shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkView {
    /// The primary's host.
    pub host: String,
    /// The primary's port.
    pub port: u16,
    /// The state, in Redis's words.
    pub state: &'static str,
    /// The replication offset that has been applied; -1 before the first sync is complete.
    pub offset: i64,
}

/// Refuses a client's command that the server's role does not allow.
#[cold]
pub(crate) fn ensure_role_allows(host: &dyn Host, session: &Session, spec: &Spec) -> Result<(), Error> {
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
