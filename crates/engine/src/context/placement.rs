//! Which node of a cluster runs a command: the leader, or the *first node*, to which the client connected.
//!
//! Deliberately not here: reads that any member may serve ([`Session::needs`](crate::Session::needs)), and how a command
//! reaches its node (the crate `cluster`).
//!
//! Invariant: a new server command that uses no data is a [`Placement::NodeChange`] unless its row has another
//! [`Route`](crate::types::route::Route). So it never acts on a node that the client did not choose.

use crate::context::table::{Resolved, Table};
use crate::types::attributes::{Flags, Group};

pub use crate::types::route::Placement;

impl Placement {
    /// The placement of a command.
    #[inline]
    pub fn of(resolved: &Resolved) -> Placement {
        let spec = resolved.spec;
        let uses_data = spec.flags.has(Flags::WRITE) || spec.flags.has(Flags::READONLY);
        if uses_data || !matches!(spec.group, Group::Connection | Group::Server) {
            return Placement::Leader;
        }
        spec.route.node
    }

    /// The placement of the command that begins with these arguments. Returns `None` if there is no such command.
    pub fn of_names(table: &'static Table, name: &[u8], second: Option<&[u8]>) -> Option<Placement> {
        let row = table.find_for_client(name)?;
        let spec = match second {
            Some(second) if !row.spec.subcommands.is_empty() => row.spec.subcommand(second)?,
            _ => row.spec,
        };
        Some(Placement::of(&Resolved { row, spec }))
    }
}
