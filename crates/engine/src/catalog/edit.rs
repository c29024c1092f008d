//! The rows of the catalog, and the edits that commands request. `acl/catalog.rs` lists the rows, and computes what an edit changes.

use std::collections::{BTreeMap, BTreeSet};

/// The catalog, or a part of it: values by name.
pub type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// New values of rows. `None` removes a row.
pub type Changes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// The prefix of the rows of users.
pub const USER: &[u8] = b"user/";

/// A change that a command or the start of a node asks for.
#[derive(Clone, Debug, PartialEq)]
pub enum Edit {
    /// ACL SETUSER.
    SetUser {
        /// The user.
        name: Vec<u8>,
        /// The rules, which may contain passwords.
        rules: Vec<Vec<u8>>,
        /// New selectors allow every channel.
        all_channels: bool,
        /// Repeating the last change does nothing, so that a client can send it to every node of a cluster.
        ignores_repeat: bool,
    },
    /// ACL DELUSER.
    DeleteUsers(BTreeSet<Vec<u8>>),
    /// ACL LOAD of a file with these users.
    Load(Rows),
    /// CONFIG SET with cluster settings.
    Settings {
        /// The new value of `requirepass`.
        password: Option<Vec<u8>>,
        /// The rows of the other cluster settings.
        rows: Rows,
        /// The previous values of the settings that this node has already changed. They are restored if the edit fails.
        previous: Vec<(String, String)>,
    },
    /// QUOTA SET or QUOTA DEL.
    Quota {
        /// The name of its row.
        row: Vec<u8>,
        /// The limit, and whether it has the option EVICT; `None` removes the quota.
        limit: Option<(u64, bool)>,
    },
    /// USERPOLICY SET or USERPOLICY DEL.
    Policy {
        /// The name of the policy.
        name: Vec<u8>,
        /// A valid document; `None` removes the policy.
        text: Option<Vec<u8>>,
    },
    /// ACL SAVE or CONFIG REWRITE has written these rows to a member's configuration.
    Saved(Changes),
    /// The start of a node.
    Configure {
        /// What its configuration defined before, or `None` if that is unknown.
        before: Option<Rows>,
        /// What it defines now.
        now: Rows,
    },
}

/// The result of an edit that has been stored.
#[derive(Clone, Copy, Debug, Default)]
pub struct Edited {
    /// How many users it removed.
    pub removed_count: usize,
    /// The connection that asked for it must close after the reply.
    pub closes: bool,
}

impl Edited {
    /// The result of these changes.
    pub fn of(changes: &Changes, closes: bool) -> Edited {
        let removed = changes.iter().filter(|(row, value)| row.starts_with(USER) && value.is_none());
        Edited { removed_count: removed.count(), closes }
    }

    /// Writes the reply to the command that made `edit`.
    pub fn write(self, edit: &Edit, reply: &mut wire::reply::Reply<'_>) {
        if matches!(edit, Edit::DeleteUsers(_)) { reply.count(self.removed_count) } else { reply.ok() }
    }
}
