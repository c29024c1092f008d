//! HUSTDB LOGGED, SENT and RESYNC: what a second server must get, too.
//!
//! ```text
//! HUSTDB LOGGED log record stamp PUT key …   the write and its record in the log are one batch: both survive a crash, or neither
//! HUSTDB SENT log record stamp …             the other server has it: the record goes, unless it was left anew meanwhile
//! HUSTDB RESYNC address                  the other server lacks everything, for example because its disk was replaced
//! ```
//!
//! A log is a hash in database 2. The server's HTTP API gives records their meaning, and does what RESYNC asks for.

use super::{COMMANDS, DBS, DONE, WRITE};
use base::DbId;
use engine::acl;
use engine::audit::Audit;
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::route::{Data, Route};
use engine::spec::{ADMIN, Arity, Flags, Group, Keys, Scope, Spec};
use wire::args::Ranges;

/// The database of the logs. hustdb's listings do not include it.
pub const LOG_DB: DbId = DbId(2);
/// Facts about the servers with which this one keeps items in pairs.
pub const PAIR_KEY: &[u8] = b"hustdb:pair";
/// Arguments in front of the subcommand that LOGGED runs, without the command's name.
const OWN_ARGS: usize = 4;

const WITH_LOG: Route = Route::data(Data::InDatabase { db: DBS[0], also: Some(LOG_DB) });

pub(crate) const LOGGED: Spec = Spec {
    name: "logged",
    arity: Arity::AtLeast(8),
    // Whether memory is short concerns only what it runs.
    flags: Flags::WRITE,
    keys: Keys::Range { first: 2, last: 6, step: 4 },
    summary: "Runs a write subcommand and records it in a log.",
    syntax: "log-key record stamp subcommand key [argument [argument ...]]",
    handler: logged,
    route: WITH_LOG,
    ..WRITE
};

pub(crate) const SENT: Spec = Spec {
    name: "sent",
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE,
    complexity: "O(N) for N records",
    summary: "Removes delivered records from a log, unless they have changed since.",
    syntax: "log-key record stamp [record stamp ...]",
    handler: sent,
    route: WITH_LOG,
    ..WRITE
};

pub(crate) const RESYNC: Spec = Spec {
    name: "resync",
    arity: Arity::Exactly(3),
    flags: Flags::WRITE.and(ADMIN).without(Flags::LOADING).without(Flags::STALE),
    keys: Keys::None,
    group: Group::Server,
    // The key of these facts is no argument.
    scope: Scope::Whole,
    complexity: "O(N) for N items, in the background",
    summary: "Resends all items to the other server of an HA pair.",
    syntax: "address",
    handler: resync,
    route: WITH_LOG,
    touches: WRITE.touches.audited(Audit::Never),
    ..WRITE
};

fn logged(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (log, record, stamp) = (call.arg(2), call.arg(3), call.arg(4));
    let writes = |spec: &&Spec| spec.flags.has(Flags::WRITE) && !matches!(spec.name, "logged" | "sent");
    let args = call.args.skip(OWN_ARGS);
    let spec = COMMANDS[0].subcommand(args.at(1)).filter(writes).ok_or(Error::Syntax)?;
    if !spec.arity.allows(args.count()) {
        return Err(Error::Syntax);
    }
    if call.session.user.is_limited() {
        // The first of these arguments is the stamp, where the check expects the name of the command.
        let mut ranges = Ranges::new();
        ranges.begin_own();
        ranges.add(call.arg(0));
        args.iter().skip(1).for_each(|arg| ranges.add(arg));
        acl::permit_inner(call, &ranges.args(&[]))?;
    }
    if spec.flags.has(Flags::DENYOOM)
        && let Some(shortage) = call.refuse_growth
    {
        return Err(shortage.into());
    }
    // The log is read first, because nothing may fail once something has changed.
    in_log(call, |call| call.tx.hash(log).map(drop))?;
    let own_args = std::mem::replace(&mut call.args, args);
    let ran = (spec.handler)(call);
    call.args = own_args;
    let flow = ran?;
    if call.tx.has_changes() {
        in_log(call, |call| call.tx.hash_set(log, [(record, stamp, None)].into_iter()))?;
    }
    Ok(flow)
}

fn sent(call: &mut Call<'_>) -> Result<Flow, Error> {
    let log = call.arg(2);
    if call.arg_count().is_multiple_of(2) {
        return Err(Error::Syntax);
    }
    let removed = in_log(call, |call| {
        let (args, mut same) = (call.args, Vec::new());
        if let Some(hash) = call.tx.hash(log)? {
            let pairs = (3..args.count()).step_by(2).map(|index| (args.at(index), args.at(index + 1)));
            same.extend(pairs.filter(|(record, stamp)| hash.get(record).is_some_and(|field| field.value == *stamp)));
        }
        // A record may be named twice.
        same.sort_unstable();
        same.dedup();
        call.tx.hash_delete(log, same.iter().map(|(record, _)| *record))
    })?;
    call.reply.array(2);
    call.reply.integer(DONE);
    call.reply.integer(removed as i64);
    Ok(Flow::Done)
}

fn resync(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (field, stamp) = ([b"resync ", call.arg(2)].concat(), call.now().0.to_string());
    in_log(call, |call| call.tx.hash_set(PAIR_KEY, [(&field[..], stamp.as_bytes(), None)].into_iter()))?;
    call.reply.ok();
    Ok(Flow::Done)
}

/// Works in the logs' database.
fn in_log<T, E: Into<Error>>(
    call: &mut Call<'_>,
    work: impl FnOnce(&mut Call<'_>) -> Result<T, E>,
) -> Result<T, Error> {
    let db = call.tx.db();
    call.tx.set_db(LOG_DB);
    let done = work(call);
    call.tx.set_db(db);
    done.map_err(Into::into)
}
