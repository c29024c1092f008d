//! QUOTA: sets, removes and lists quotas.

use crate::acl::submit;
use crate::catalog::edit::Edit;
use crate::catalog::quotas::{QuotaKind, database_named};
use crate::context::audit::Audit;
use crate::context::call::{Call, Flow};
use crate::context::help::{HELP, help};
use crate::context::spec::{ADMIN, ROW, Spec};
use crate::context::touches::Touches;
use crate::context::users::quotas::is_administrator;
use crate::types::attributes::{Arity, Scope};
use crate::types::error::{Error, refuse};
use crate::types::route::Route;
use base::DB_COUNT;
use base::number::parse_u64;
use base::size::parse_bytes;
use keyspace::record::names::is_bucket_name;

/// The highest number of quotas. Each is measured several times a second, and has three metrics.
const QUOTAS_MAX: usize = 10_000;
/// `connection.open` has one byte for the length of the name.
const VHOST_NAME_BYTES_MAX: usize = 255;

const SUBCOMMAND: Spec =
    Spec { flags: ADMIN, since: "larder 0.2", complexity: "O(N) for N users and quotas", scope: Scope::Each, ..ROW };

pub(super) static COMMANDS: &[Spec] = &[Spec {
    name: "quota",
    arity: Arity::AtLeast(2),
    since: "larder 0.2",
    complexity: "Depends on subcommand.",
    summary: "Limits what a database, bucket, user or virtual host may use.",
    syntax: "subcommand [arg [arg ...]]",
    handler: help,
    subcommands: &[
        Spec {
            name: "del",
            arity: Arity::Exactly(4),
            summary: "Removes a quota, if it exists.",
            syntax: "<DATABASE-BYTES | BUCKET-BYTES | USER-CONNECTIONS | USER-REQUESTS | VHOST-QUEUES> name",
            handler: delete,
            touches: Touches::audit(Audit::AllArgs),
            ..SUBCOMMAND
        },
        Spec { route: Route::NODE_REPORT, ..HELP },
        Spec {
            name: "list",
            arity: Arity::Exactly(2),
            scope: Scope::Nothing,
            complexity: "O(N) for N quotas",
            summary: "Returns each quota with its limit, its usage and the number of refusals.",
            handler: list,
            route: Route::NODE_REPORT,
            ..SUBCOMMAND
        },
        Spec {
            name: "set",
            arity: Arity::AtLeast(5),
            summary: "Sets a quota on all nodes.",
            syntax: "<DATABASE-BYTES | BUCKET-BYTES | USER-CONNECTIONS | USER-REQUESTS | VHOST-QUEUES> name limit [EVICT]",
            handler: set,
            touches: Touches::audit(Audit::AllArgs),
            ..SUBCOMMAND
        },
    ],
    ..ROW
}];

/// The kind and the canonical name in the arguments.
fn subject(call: &Call<'_>) -> Result<(QuotaKind, Vec<u8>), Error> {
    let Some(kind) = QuotaKind::ALL.into_iter().find(|kind| call.is_word(2, kind.name())) else {
        return Err(refuse!("ERR the kind of a quota is one of {}", QuotaKind::ALL.map(QuotaKind::name).join(", ")));
    };
    let name = call.arg(3);
    let name = match kind {
        QuotaKind::DatabaseBytes => {
            let db = database_named(name).ok_or_else(|| refuse!("ERR a database is a number below {DB_COUNT}"))?;
            db.0.to_string().into_bytes()
        }
        QuotaKind::BucketBytes if !is_bucket_name(name) => return Err(Error::text("ERR invalid bucket name")),
        QuotaKind::VhostQueues if name.is_empty() || VHOST_NAME_BYTES_MAX < name.len() => {
            return Err(refuse!("ERR the name of a virtual host has 1 to {VHOST_NAME_BYTES_MAX} bytes"));
        }
        // A numbered virtual host has several spellings.
        QuotaKind::VhostQueues if let Some(db) = database_named(name.strip_prefix(b"/").unwrap_or(name)) => {
            if db.0 == 0 { b"/".to_vec() } else { db.0.to_string().into_bytes() }
        }
        _ => name.to_vec(),
    };
    Ok((kind, name))
}

fn parse_limit(kind: QuotaKind, text: &[u8]) -> Result<u64, Error> {
    let (limit, expected) = match kind {
        QuotaKind::DatabaseBytes | QuotaKind::BucketBytes => {
            (str::from_utf8(text).ok().and_then(parse_bytes), "a number of bytes, such as 1048576 or 64mb")
        }
        QuotaKind::UserRequests => (parse_u64(text).filter(|limit| *limit != 0), "a positive integer"),
        QuotaKind::UserConnections | QuotaKind::VhostQueues => (parse_u64(text), "a non-negative integer"),
    };
    limit.filter(|limit| i64::try_from(*limit).is_ok()).ok_or_else(|| refuse!("ERR the limit must be {expected}"))
}

fn set(call: &mut Call<'_>) -> Result<Flow, Error> {
    let ((kind, name), users) = (subject(call)?, call.host.users());
    let limit = parse_limit(kind, call.arg(4))?;
    let evicts = match call.arg_count() {
        5 => false,
        6 if call.is_word(5, "EVICT") && kind == QuotaKind::DatabaseBytes => true,
        6 if call.is_word(5, "EVICT") => return Err(Error::text("ERR only a database-bytes quota can evict")),
        _ => return Err(Error::Syntax),
    };
    if QuotaKind::OF_USER.contains(&kind) {
        let account = users.find(&name).ok_or(Error::text("ERR no such user"))?;
        if is_administrator(call.table, &account.user()) {
            return Err(Error::text("ERR quotas do not apply to an administrator; add -@admin to the user's rules"));
        }
    }
    if QUOTAS_MAX <= users.quotas().count() && users.quotas().find(kind, &name).is_none() {
        return Err(refuse!("ERR there can be at most {QUOTAS_MAX} quotas"));
    }
    store(call, kind.row(&name), Some((limit, evicts)))
}

fn delete(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (kind, name) = subject(call)?;
    store(call, kind.row(&name), None)
}

fn store(call: &mut Call<'_>, row: Vec<u8>, limit: Option<(u64, bool)>) -> Result<Flow, Error> {
    if !call.host.has_catalog() {
        return Err(Error::text("ERR quotas are available after `larder cluster upgrade`"));
    }
    submit(call, Edit::Quota { row, limit })
}

fn list(call: &mut Call<'_>) -> Result<Flow, Error> {
    let quotas = call.host.users().quotas().all();
    call.reply.array(quotas.len());
    for quota in quotas {
        let evicts = quota.database().is_some_and(|db| call.host.users().quotas().evicting_bits() >> db.0 & 1 == 1);
        call.reply.map(5 + usize::from(evicts));
        for text in [b"kind", quota.kind.name().as_bytes(), b"name", &quota.name] {
            call.reply.bulk(text);
        }
        for (field, number) in [("limit", quota.limit()), ("used", quota.used()), ("refused", quota.refused_count())] {
            call.reply.bulk(field.as_bytes());
            call.reply.integer(i64::try_from(number).unwrap_or(i64::MAX));
        }
        if evicts {
            call.reply.bulk(b"evict");
            call.reply.integer(1);
        }
    }
    Ok(Flow::Done)
}
