//! REPLICAOF, and the commands that clients may not run while the server follows a Redis primary.
//!
//! Deliberately not here: the replication link and its stored state (`service::replica`).
//!
//! Invariant: the role changes only while all partitions are locked, and a command checks it under its own locks. So no
//! write of a client comes between writes of the primary.

use crate::engine::call::{Call, Flow};
use crate::engine::error::Error;
use crate::engine::host::Host;
use crate::engine::session::Session;
use crate::engine::spec::{Arity, Flags, Group, ROW, Scope, Spec};
use crate::server::cluster::for_leader;
use base::number::parse_u64;

const READ_ONLY: Error = Error::text("READONLY You can't write against a read only replica.");
const LOADING: Error = Error::text("LOADING Larder has not loaded all keys of its primary yet; see INFO REPLICATION");
/// Longest name in the DNS.
const HOST_BYTES_MAX: usize = 255;

pub(super) const REPLICAOF: Spec = Spec {
    name: "replicaof",
    arity: Arity::AtLeast(3),
    flags: Flags::ADMIN.and(Flags::NOSCRIPT).and(Flags::DANGEROUS).and(Flags::STALE),
    scope: Scope::Each,
    since: "5.0.0",
    summary: "Makes the server a read-only replica of a Redis or Valkey server, or promotes it.",
    syntax: "<host port [REPLACE] | NO ONE [FORCE]>",
    handler: replicaof,
    ..ROW
};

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
        if self.tx.keeps_expired() { ensure_role_allows(self.host, self.session, spec) } else { Ok(()) }
    }
}

fn parse<'c>(call: &Call<'c>) -> Result<RoleChange<'c>, Error> {
    let has_option = |word| match call.arg_count() {
        3 => Ok(false),
        4 if call.is_word(3, word) => Ok(true),
        _ => Err(Error::Syntax),
    };
    if call.is_word(1, "NO") && call.is_word(2, "ONE") {
        return Ok(RoleChange::Promote { is_forced: has_option("FORCE")? });
    }
    let port = parse_u64(call.arg(2)).and_then(|port| u16::try_from(port).ok()).filter(|port| *port != 0);
    let is_host =
        |host: &&str| (1..=HOST_BYTES_MAX).contains(&host.len()) && host.bytes().all(|byte| byte.is_ascii_graphic());
    Ok(RoleChange::Follow {
        host: std::str::from_utf8(call.arg(1)).ok().filter(is_host).ok_or(Error::text("ERR Invalid master host"))?,
        port: port.ok_or(Error::text("ERR Invalid master port"))?,
        replaces: has_option("REPLACE")?,
    })
}

fn replicaof(call: &mut Call<'_>) -> Result<Flow, Error> {
    let change = parse(call)?;
    // Programs that set up a server send NO ONE to any node, even while there is no leader.
    let changes_nothing = matches!(change, RoleChange::Promote { .. }) && call.host.role() == Role::Primary;
    if call.host.has_catalog() {
        if let Some(flow) = call.host.cluster().and_then(|view| for_leader(call, &view)) {
            return Ok(flow);
        }
        if call.tx.keyspace().ids().all(|id| call.tx.lock_partition_also(id)) {
            let status = call.host.change_role(&mut call.tx, change).map_err(|error| Error::Reply(error.into()))?;
            call.reply.simple(status);
            return Ok(Flow::Done);
        }
        if !changes_nothing {
            return Err(Error::text("TRYAGAIN REPLICAOF runs on the leader, and there is none at the moment"));
        }
    } else if !changes_nothing {
        return Err(Error::text("ERR REPLICAOF needs the feature `catalog`; run `larder cluster upgrade` first"));
    }
    call.reply.ok();
    Ok(Flow::Done)
}
