//! REPLCONF, PSYNC and SYNC. PSYNC sends a snapshot and all later changes, and SYNC only a snapshot, as for `redis-cli --rdb`.
//!
//! Deliberately not here: what is sent (`ops::snapshot`, `ops::psync`).

use base::number::parse_u64;
use engine::acl::may_read_any_key;
use engine::call::{Await, Call, Flow};
use engine::error::Error;
use engine::refuse;
use engine::role::ReplicaRequest;
use engine::route::Route;
use engine::spec::{ADMIN, Arity, Flags, ROW, Spec};
use engine::touches::{Dbs, Touches};

const NO_STREAM: Error =
    Error::text("ERR SYNC is not supported for replicas, because it sends only a snapshot; use PSYNC");

const SYNC: Spec = Spec {
    name: "sync",
    touches: Touches::BY_FLAGS.reaching(Dbs::All),
    flags: ADMIN.without(ROW.flags).and(Flags::NO_MULTI).and(Flags::OF_CONNECTION),
    complexity: "O(N) where N is the size of all keys",
    summary: "Sends a consistent snapshot of all keys as an RDB file, and closes the connection.",
    handler: sync,
    route: Route::LEADER,
    ..ROW
};

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "psync",
        arity: Arity::AtLeast(3),
        since: "2.8.0",
        summary: "Sends a snapshot of all keys, and then every committed change, to a Redis replica.",
        syntax: "replicationid offset",
        handler: psync,
        ..SYNC
    },
    Spec {
        name: "replconf",
        arity: Arity::AtLeast(1),
        flags: ADMIN.and(Flags::OF_CONNECTION),
        since: "3.0.0",
        summary: "Accepts the options that a replica sends before PSYNC, and `redis-cli --rdb` before SYNC.",
        syntax: "[option value [option value ...]]",
        handler: replconf,
        route: Route::LEADER,
        ..ROW
    },
    SYNC,
];

/// The newest RDB version of a Valkey with this release. Redis announces none.
fn rdb_version_of(release: &[u8]) -> Option<u16> {
    let major = parse_u64(release.split(|byte| *byte == b'.').next()?)?;
    Some(if major < 9 { 11 } else { 80 })
}

fn replconf(call: &mut Call<'_>) -> Result<Flow, Error> {
    if call.arg_count().is_multiple_of(2) {
        return Err(Error::Syntax);
    }
    let mut replica = call.session.replica;
    for index in (1..call.arg_count()).step_by(2) {
        if call.is_word(index, "LISTENING-PORT") {
            replica.get_or_insert_default().port = u16::try_from(call.integer(index + 1)?).unwrap_or(0);
        } else if call.is_word(index, "VERSION") {
            replica.get_or_insert_default().rdb_version = rdb_version_of(call.arg(index + 1));
        } else if call.is_word(index, "CAPA") && call.is_word(index + 1, "RDB-CHANNEL-REPL") {
            replica.get_or_insert_default().is_redis_8 = true;
        } else if !["CAPA", "IP-ADDRESS", "RDB-ONLY"].iter().any(|option| call.is_word(index, option)) {
            return Err(refuse!("ERR Unrecognized REPLCONF option: {}", String::from_utf8_lossy(call.arg(index))));
        }
    }
    call.session.replica = replica;
    if replica.is_some() && call.may_wait {
        return Ok(Flow::Await(Await::OnLeader));
    }
    call.reply.ok();
    Ok(Flow::Done)
}

fn psync(call: &mut Call<'_>) -> Result<Flow, Error> {
    // It names the first byte that it lacks.
    let offset = u64::try_from(call.integer(2)?).ok().and_then(|next| next.checked_sub(1));
    if 3 < call.arg_count() {
        return Err(Error::text("ERR PSYNC FAILOVER is not supported"));
    }
    if !may_read_any_key(call) {
        return Err(Error::text("NOPERM PSYNC needs permission to read all keys"));
    }
    let profile = call.session.replica.unwrap_or_default();
    Ok(Flow::Await(Await::Replica(Box::new(ReplicaRequest { id: call.arg(1).to_vec(), offset, profile }))))
}

fn sync(call: &mut Call<'_>) -> Result<Flow, Error> {
    // A replica would load a snapshot again and again.
    if call.session.replica.is_some_and(|replica| replica.port != 0) {
        return Err(NO_STREAM);
    }
    if !may_read_any_key(call) {
        return Err(Error::text("NOPERM SYNC needs permission to read all keys"));
    }
    Ok(Flow::Await(Await::Snapshot))
}
