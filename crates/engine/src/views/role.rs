//! Whether the server follows a Redis primary.
//!
//! Deliberately not here: the commands that clients may not run then (`role_check.rs`).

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
