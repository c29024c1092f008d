//! Why the catalog was not read or changed.

use crate::error::NO_LEADER;
use engine::run::Shortage;
use node::gate::GateError;
use std::fmt;
use std::io;
use values::error::ReadError;

/// Why the catalog was not read or changed, or why the outcome of a change is unknown. `Display` is the error reply.
#[derive(Debug)]
pub enum CatalogError {
    /// This node does not lead. Nothing was changed.
    NotLeader,
    /// No leader was reached in time. Nothing was changed.
    NoLeader,
    /// The site has this role, in which clients change nothing.
    NotPrimary(engine::role::SiteRole),
    /// A script has locked the partition of the catalog.
    Busy,
    /// The stored rows cannot be read.
    Unreadable(ReadError),
    /// The journal has no room for the change.
    NoRoom(Shortage),
    /// The user of the client has lost the permission for the edit.
    CallerRevoked,
    /// The edit is invalid. The reply is that of [`Edit::changes`](engine::acl::catalog::Edit::changes).
    Invalid(String),
    /// A member with an earlier release could not read a rule. The reply is that of `NewRule::refusal`.
    LocksOut(String),
    /// The leader has sent this reply.
    RefusedByLeader(String),
    /// The change is in the journal, but may not be committed.
    Uncommitted(GateError),
    /// The change is in a single node's journal, but may not be durable.
    Unsynced(journal::Error),
    /// The change was sent to the leader, which may have stored it.
    Unanswered(io::Error),
    /// The change is committed, but the ALIVE member with this number may not enforce it yet.
    Unconfirmed(u64),
}

impl fmt::Display for CatalogError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNKNOWN: &str = "ERR the change may or may not be stored";
        match self {
            CatalogError::NotLeader => f.write_str("TRYAGAIN the leader is changing"),
            CatalogError::NoLeader => f.write_str(NO_LEADER),
            CatalogError::NotPrimary(role) => f.write_str(role.refusal().unwrap_or_default()),
            CatalogError::Busy => f.write_str("BUSY A script is running. Try again."),
            CatalogError::Unreadable(source) => write!(f, "ERR the users cannot be read from the journal: {source}"),
            CatalogError::NoRoom(shortage) => f.write_str(shortage.reply()),
            CatalogError::CallerRevoked => {
                f.write_str("NOPERM the user of this connection was changed or deleted before the command could run")
            }
            CatalogError::Invalid(reply) => f.write_str(reply),
            CatalogError::LocksOut(reply) => f.write_str(reply),
            CatalogError::RefusedByLeader(reply) => f.write_str(reply),
            CatalogError::Uncommitted(source) => write!(f, "{UNKNOWN}: {source}"),
            CatalogError::Unsynced(source) => write!(f, "{UNKNOWN}: {source}"),
            CatalogError::Unanswered(source) => write!(f, "{UNKNOWN}: the leader did not answer: {source}"),
            CatalogError::Unconfirmed(member) => {
                write!(f, "ERR the change is stored, but member {member} has not confirmed it yet")
            }
        }
    }
}

impl std::error::Error for CatalogError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            CatalogError::Unreadable(source) => Some(source),
            CatalogError::Uncommitted(source) => Some(source),
            CatalogError::Unsynced(source) => Some(source),
            CatalogError::Unanswered(source) => Some(source),
            _ => None,
        }
    }
}
