//! REPLICAOF.
//!
//! Deliberately not here: the replication link and its stored state (`ops::replicaof`).

use crate::server::cluster::for_leader;
use base::number::parse_u64;
use base::{DB_COUNT, DbId};
use engine::audit::Audit;
use engine::call::{Await, Call, Flow};
use engine::error::Error;
use engine::role::{Role, RoleChange};
use engine::route::Route;
use engine::spec::{Arity, Flags, ROW, Scope, Spec};
use engine::touches::Touches;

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
    route: Route::ANYWHERE,
    touches: Touches::audit(Audit::Args(2)),
    ..ROW
};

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
    if let Some(refusal) = call.host.site_role().refusal() {
        return Err(Error::text(refusal));
    }
    if call.host.has_catalog() {
        if let Some(flow) = call.host.cluster().and_then(|view| for_leader(call, &view)) {
            return Ok(flow);
        }
        let is_elsewhere = |db| !call.tx.keyspace().share().has_db(db) || call.host.leaves_main_shard(db);
        if call.may_wait && !changes_nothing && (0..DB_COUNT as u8).map(DbId).any(is_elsewhere) {
            return Ok(Flow::Await(match change {
                RoleChange::Follow { host, port, replaces } => {
                    Await::Role { primary: Some(Box::new((host.to_owned(), port))), is_forced: replaces }
                }
                RoleChange::Promote { is_forced } => Await::Role { primary: None, is_forced },
            }));
        }
        if call.tx.keyspace().ids().all(|id| call.tx.lock_partition_also(id)) {
            let status = call.host.change_role(&mut call.tx, change)?;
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
