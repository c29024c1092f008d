//! Whether the server follows a Redis primary, and the role of its site.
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

/// The role of a server or a cluster among the sites that share an archive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SiteRole {
    /// Clients may write.
    #[default]
    Primary,
    /// It applies the archive of a primary.
    Standby,
    /// A primary that refuses writes for a planned switch.
    Demoted,
    /// A former primary that has found the fence of a standby.
    Fenced,
}

impl SiteRole {
    /// Its name in INFO.
    pub fn name(self) -> &'static str {
        match self {
            SiteRole::Primary => "primary",
            SiteRole::Standby => "standby",
            SiteRole::Demoted => "demoted",
            SiteRole::Fenced => "fenced",
        }
    }

    /// The error reply to a write.
    pub const fn refusal(self) -> Option<&'static str> {
        match self {
            SiteRole::Primary => None,
            SiteRole::Standby => Some("READONLY You can't write against a read only replica. This server is a standby"),
            SiteRole::Demoted => Some("READONLY You can't write against a read only replica. This server was demoted"),
            SiteRole::Fenced => Some("READONLY You can't write against a read only replica. A standby was promoted"),
        }
    }
}

/// What a Redis replica has said about itself with REPLCONF.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaProfile {
    /// The port on which it serves, or 0.
    pub port: u16,
    /// The newest one that its release reads.
    pub rdb_version: Option<u16>,
    /// It has a capability that Redis 8.0 has introduced.
    pub is_redis_8: bool,
}

/// What PSYNC asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaRequest {
    /// The stream that the replica has followed.
    pub id: Vec<u8>,
    /// The bytes of it that the replica has.
    pub offset: Option<u64>,
    /// What it has said before.
    pub profile: ReplicaProfile,
}

/// What PROMOTE and DEMOTE ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SiteChange {
    /// A standby becomes the primary.
    Promote {
        /// Even if the former primary cannot be fenced, or its archive cannot be applied to the end.
        is_forced: bool,
    },
    /// The primary refuses writes, and archives all earlier ones.
    Demote,
    /// It accepts writes again.
    UndoDemotion,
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
