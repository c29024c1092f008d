//! Commands about the server: checkpoints, durability, time, stopping, and what it says of itself.
//!
//! Redis's words mean here: a *save* or an *AOF rewrite* is a checkpoint of every partition; the *append-only file*
//! is the journal; *replicas* are the members of a cluster that do not lead it.

use crate::server::replicaof::REPLICAOF;
use base::number::parse_i64;
use engine::acl::Categories;
use engine::audit::Audit;
use engine::call::{Await, Call, Flow};
use engine::error::Error;
use engine::handlers::client::timeout_ms;
use engine::handlers::hello::VERSION;
use engine::route::{Data, Dispatch, Route, State};
use engine::spec::{ADMIN, Arity, Flags, ROW, Scope, Spec};
use engine::touches::Touches;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

const SAVING: Flags = Flags::ADMIN.and(Flags::NOSCRIPT).and(Flags::DANGEROUS);

/// Waits for the copies of the writes in each shard that has any.
const WAITING: Route = Route { dispatch: Dispatch::WrittenShards, ..Route::ANYWHERE };

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    engine::handlers::acl::ACL,
    Spec {
        name: "backup",
        arity: Arity::AtLeast(2),
        flags: SAVING.and(Flags::NO_MULTI).and(Flags::STALE),
        complexity: "O(N) where N is the number of bytes on disk",
        summary: "Writes a backup into a new folder of a directory on the server's machine, and waits until it is durable. With KEEP, `backup-keep` never removes it.",
        syntax: "directory [KEEP]",
        handler: backup,
        touches: Touches::audit(Audit::Args(1)),
        ..ROW
    },
    Spec {
        name: "bgrewriteaof",
        flags: SAVING,
        summary: "Starts a checkpoint of every partition; the journal before it can then be let go.",
        handler: bgrewriteaof,
        ..ROW
    },
    Spec {
        name: "bgsave",
        arity: Arity::AtLeast(1),
        flags: SAVING,
        summary: "Starts a checkpoint of every partition.",
        syntax: "[SCHEDULE | CANCEL]",
        handler: bgsave,
        ..ROW
    },
    crate::server::cluster::CLUSTER,
    crate::server::command::COMMAND,
    crate::server::command_log::COMMANDLOG,
    crate::server::maintenance::COMPACT,
    crate::server::config::CONFIG,
    crate::server::debug::DEBUG,
    crate::server::site::DEMOTE,
    crate::server::health::HEALTH,
    crate::server::hotkeys::HOTKEYS,
    Spec {
        name: "info",
        arity: Arity::AtLeast(1),
        scope: Scope::Each,
        flags: ROW.flags.and(Flags::DANGEROUS),
        summary: "Returns figures about the server.",
        syntax: "[section [section ...]]",
        handler: info,
        route: Route::NODE_REPORT,
        ..ROW
    },
    Spec {
        name: "lastsave",
        touches: Touches::BY_FLAGS.also_in(Categories::ADMIN),
        flags: ROW.flags.and(Flags::FAST),
        summary: "Returns when the last checkpoint of every partition was finished.",
        handler: lastsave,
        route: Route::NODE_REPORT,
        ..ROW
    },
    crate::server::latency::LATENCY,
    Spec {
        name: "lolwut",
        arity: Arity::AtLeast(1),
        flags: Flags::READONLY.and(Flags::FAST),
        since: "5.0.0",
        summary: "Says the server's name and version.",
        syntax: "[VERSION version]",
        handler: lolwut,
        route: Route::data(Data::Nothing),
        ..ROW
    },
    crate::server::memory::MEMORY,
    engine::scripts::eval::MODULE,
    Spec {
        name: "monitor",
        flags: ADMIN.and(Flags::OF_CONNECTION),
        summary: "Shows the commands of all connections from here on, until RESET or the end of the connection.",
        handler: monitor,
        route: Route::state(State::Monitor),
        ..ROW
    },
    crate::server::site::PROMOTE,
    REPLICAOF,
    Spec {
        name: "role",
        touches: Touches::BY_FLAGS.also_in(Categories::ADMIN),
        flags: ROW.flags.and(Flags::FAST).and(Flags::NOSCRIPT),
        since: "2.8.12",
        summary: "Returns the role of the server in replication.",
        handler: role,
        route: Route::NODE_REPORT,
        ..ROW
    },
    Spec {
        name: "save",
        flags: SAVING.and(Flags::NO_MULTI),
        complexity: "O(N) where N is the number of keys",
        summary: "Writes a checkpoint of every partition and waits until it is durable.",
        handler: save,
        ..ROW
    },
    crate::server::maintenance::SCRUB,
    crate::server::sentinel::SENTINEL,
    Spec {
        name: "shutdown",
        arity: Arity::AtLeast(1),
        flags: ADMIN.and(Flags::NO_MULTI).and(Flags::RUNS_WHEN_BUSY),
        complexity: "O(N) where N is the number of keys, for the checkpoint",
        summary: "Stops the server. With SAFE but not FORCE, refuses to stop the leader of a cluster.",
        syntax: "[NOSAVE | SAVE] [NOW] [FORCE] [SAFE] [ABORT]",
        handler: shutdown,
        ..ROW
    },
    Spec { name: "slaveof", since: "1.0.0", ..REPLICAOF },
    crate::server::command_log::SLOWLOG,
    Spec {
        name: "time",
        flags: ROW.flags.and(Flags::FAST),
        since: "2.6.0",
        summary: "Returns the server's time.",
        handler: time,
        route: Route::NODE_REPORT,
        ..ROW
    },
    Spec {
        name: "wait",
        touches: Touches::BY_FLAGS.also_in(Categories::CONNECTION),
        arity: Arity::Exactly(3),
        flags: Flags::BLOCKING,
        since: "3.0.0",
        summary: "Waits until replicas have what this connection wrote.",
        syntax: "numreplicas timeout",
        handler: wait,
        route: WAITING,
        ..ROW
    },
    Spec {
        name: "waitaof",
        touches: Touches::BY_FLAGS.also_in(Categories::CONNECTION),
        arity: Arity::Exactly(4),
        flags: Flags::BLOCKING,
        since: "7.2.0",
        summary: "Waits until what this connection wrote is durable.",
        syntax: "numlocal numreplicas timeout",
        handler: waitaof,
        route: WAITING,
        ..ROW
    },
];

fn time(call: &mut Call<'_>) -> Result<Flow, Error> {
    let now_us = call.wall_us();
    call.reply.array(2);
    call.reply.bulk_integer(now_us.div_euclid(1_000_000));
    call.reply.bulk_integer(now_us.rem_euclid(1_000_000));
    Ok(Flow::Done)
}

fn info(call: &mut Call<'_>) -> Result<Flow, Error> {
    let sections: Vec<&[u8]> = call.args.skip(1).iter().collect();
    let mut text = Vec::new();
    call.host.info(&sections, &call.tx.stats(), call.session.is_secure, &mut text);
    call.reply.verbatim(*b"txt", &text);
    Ok(Flow::Done)
}

fn lolwut(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.reply.verbatim(*b"txt", format!("Larder ver. {VERSION}\n").as_bytes());
    Ok(Flow::Done)
}

fn monitor(call: &mut Call<'_>) -> Result<Flow, Error> {
    if !call.may_wait {
        return Err(Error::text("ERR MONITOR isn't allowed for DENY BLOCKING client"));
    }
    call.session.monitors = true;
    call.host.clients().update(call.session);
    call.reply.ok();
    Ok(Flow::Done)
}

/// Offsets are entries of the cluster's log, except on a node that has a link to a Redis primary.
fn role(call: &mut Call<'_>) -> Result<Flow, Error> {
    if let Some(link) = call.host.replication_link() {
        call.reply.array(5);
        call.reply.bulk(b"slave");
        call.reply.bulk(link.host.as_bytes());
        call.reply.integer(i64::from(link.port));
        call.reply.bulk(link.state.as_bytes());
        call.reply.integer(link.offset);
        return Ok(Flow::Done);
    }
    // Sentinel clients check this before they write.
    if call.host.site_role().refusal().is_some() {
        call.reply.array(5);
        call.reply.bulk(b"slave");
        call.reply.bulk(b"");
        call.reply.integer(0);
        call.reply.bulk(b"none");
        call.reply.integer(0);
        return Ok(Flow::Done);
    }
    let Some(view) = crate::server::cluster::known(call) else {
        call.reply.array(3);
        call.reply.bulk(b"master");
        call.reply.integer(0);
        call.reply.array(0);
        return Ok(Flow::Done);
    };
    let reply = &mut call.reply;
    if view.leads() {
        reply.array(3);
        reply.bulk(b"master");
        reply.integer(view.last as i64);
        reply.array(view.replicas().count());
        for member in view.replicas() {
            reply.array(3);
            reply.bulk(member.host.as_bytes());
            reply.bulk(member.port.to_string().as_bytes());
            reply.bulk(member.stored.to_string().as_bytes());
        }
        return Ok(Flow::Done);
    }
    let leading = view.leading();
    reply.array(5);
    reply.bulk(b"slave");
    reply.bulk(leading.map_or(b"", |leader| leader.host.as_bytes()));
    reply.integer(leading.map_or(0, |leader| i64::from(leader.port)));
    reply.bulk(if leading.is_some() { b"connected" } else { b"connect" });
    reply.integer(view.last as i64);
    Ok(Flow::Done)
}

fn backup(call: &mut Call<'_>) -> Result<Flow, Error> {
    let is_kept = match call.arg_count() {
        2 => false,
        3 if call.is_word(2, "KEEP") => true,
        _ => return Err(Error::Syntax),
    };
    Ok(Flow::Await(Await::Backup { target: OsStr::from_bytes(call.arg(1)).into(), is_kept }))
}

fn save(_call: &mut Call<'_>) -> Result<Flow, Error> {
    Ok(Flow::Await(Await::Checkpoint))
}

fn bgsave(call: &mut Call<'_>) -> Result<Flow, Error> {
    let is_scheduled = match call.arg_count() {
        1 => false,
        2 if call.is_word(1, "SCHEDULE") => true,
        2 if call.is_word(1, "CANCEL") => {
            return Err(Error::text("ERR Background saving is currently not in progress or scheduled"));
        }
        _ => return Err(Error::Syntax),
    };
    if call.host.request_checkpoint() {
        call.reply.simple("Background saving started");
    } else if is_scheduled {
        call.host.schedule_checkpoint();
        call.reply.simple("Background saving scheduled");
    } else {
        return Err(Error::text("ERR Background save already in progress"));
    }
    Ok(Flow::Done)
}

fn bgrewriteaof(call: &mut Call<'_>) -> Result<Flow, Error> {
    if !call.host.request_checkpoint() {
        return Err(Error::text("ERR Background append only file rewriting already in progress"));
    }
    call.reply.simple("Background append only file rewriting started");
    Ok(Flow::Done)
}

fn lastsave(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.reply.integer(call.host.last_checkpoint().0 / 1000);
    Ok(Flow::Done)
}

fn wait(call: &mut Call<'_>) -> Result<Flow, Error> {
    let replica_count = call.integer(1)?;
    let timeout_ms = timeout_ms(call, 2)? as u64;
    if !call.may_wait {
        call.reply.integer(0);
        return Ok(Flow::Done);
    }
    Ok(Flow::Await(Await::Replicas { replica_count, timeout_ms }))
}

fn waitaof(call: &mut Call<'_>) -> Result<Flow, Error> {
    let local_count = call.integer(1)?;
    if !(0..=1).contains(&local_count) {
        return Err(Error::text("ERR value is out of range, value must between 0 and 1"));
    }
    let replica_count = parse_i64(call.arg(2))
        .filter(|count| 0 <= *count)
        .ok_or(Error::text("ERR value is out of range, must be positive"))?;
    let timeout_ms = timeout_ms(call, 3)? as u64;
    if !call.may_wait {
        call.reply.array(2);
        call.reply.integer(i64::from(call.session.written <= call.tx.durable()));
        call.reply.integer(0);
        return Ok(Flow::Done);
    }
    Ok(Flow::Await(Await::Durable { local_count, replica_count, timeout_ms }))
}

/// As in Valkey, SAFE refuses to stop the leader of a cluster, unless FORCE is given. NOW is about replicas that lag, for which
/// stopping never waits.
fn shutdown(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (mut save, mut nosave, mut abort, mut others) = (false, false, false, false);
    let has = |option| (1..call.arg_count()).any(|index| call.is_word(index, option));
    for index in 1..call.arg_count() {
        match call.arg(index).to_ascii_lowercase().as_slice() {
            b"save" => save = true,
            b"nosave" => nosave = true,
            b"abort" => abort = true,
            b"now" | b"force" | b"safe" => others = true,
            b"failover" => return Err(Error::text("ERR SHUTDOWN FAILOVER is only supported in cluster mode.")),
            _ => return Err(Error::Syntax),
        }
    }
    if (save && nosave) || (abort && (save || nosave || others)) {
        return Err(Error::Syntax);
    }
    if abort {
        return Err(Error::text("ERR No shutdown in progress."));
    }
    if has("SAFE") && !has("FORCE") && call.host.cluster().is_some_and(|view| view.leads()) {
        return Err(Error::text(
            "ERR this node is the leader, so SHUTDOWN SAFE does not stop it. Run CLUSTER FAILOVER first",
        ));
    }
    Ok(Flow::Await(Await::Shutdown { checkpoint: !nosave }))
}
