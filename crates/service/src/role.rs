//! Whether the data follows a Redis primary. `ops::replicaof` decides that, and every write command asks for it.

use engine::role::Role;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Why a backup or a snapshot is refused in the role [`Role::Loading`].
pub const NOT_LOADED: &str = "this replica has not loaded all keys of its primary yet; see INFO REPLICATION";

/// The row of the catalog with the role, in a cluster with several shards. Members without a replica of shard 0 know no other.
pub const ROLE_ROW: &[u8] = b"role";
/// Each role with its value in that row.
const ROLES: [(Role, &[u8]); 3] =
    [(Role::Primary, b"primary"), (Role::Replica, b"replica"), (Role::Loading, b"loading")];

fn index_of(role: Role) -> usize {
    ROLES.iter().position(|(other, _)| *other == role).expect("all roles are listed")
}

/// The value of [`ROLE_ROW`] for a role.
pub fn row_value(role: Role) -> &'static [u8] {
    ROLES[index_of(role)].1
}

/// A [`Role`] that can be read without a lock. It is [`Role::Primary`] by default.
#[derive(Default)]
pub struct SharedRole {
    /// The index of the role in this node's replica of shard 0.
    stored: AtomicUsize,
    /// One more than the index of the role in the catalog, or 0 if that has none.
    listed: AtomicUsize,
}

impl SharedRole {
    /// The present role.
    #[inline]
    pub fn get(&self) -> Role {
        self.listed().unwrap_or_else(|| ROLES[self.stored.load(Ordering::Acquire)].0)
    }

    /// The role in the catalog.
    #[inline]
    pub fn listed(&self) -> Option<Role> {
        self.listed.load(Ordering::Acquire).checked_sub(1).map(|index| ROLES[index].0)
    }

    /// Whether the data lacks a part of its primary's snapshot.
    pub fn is_loading(&self) -> bool {
        self.get() == Role::Loading
    }

    /// Changes the role that applies unless the catalog has one.
    pub fn set(&self, role: Role) {
        self.stored.store(index_of(role), Ordering::Release);
    }

    /// Takes the value of [`ROLE_ROW`].
    pub(crate) fn follow_row(&self, value: Option<&[u8]>) {
        let index = ROLES.iter().position(|(_, known)| Some(*known) == value);
        self.listed.store(index.map_or(0, |index| index + 1), Ordering::Release);
    }
}
