//! Copies the definitions of the primary's search indexes.
//!
//! The stream's commands are repeated. After a full sync, a second connection asks for the definitions with FT._LIST, FT.INFO and
//! FT.ALIASLIST. Those may be newer than the snapshot, so the stream can create an index or a field that exists already.
//!
//! Invariants:
//! - A definition never stops the link. If it cannot be copied, it is skipped, and the finding `search-index-skipped` says so.
//! - A change is made before the offset after it is stored. So it may be repeated after a crash, which does no harm.
//!
//! Not done: the synonyms that exist at a full sync, and the aliases on a primary without FT.ALIASLIST. Nothing else shows those.

use super::batch::{Batch, printable, refused, run_own};
use super::connection::Connection;
use super::link::{PrimaryConnection, Stop};
use base::{DB_COUNT, DbId};
use config::redact::{UserData, without_arguments};
use engine::run::Scratch;
use search::recorded::{Change, Module};
use wire::args::Args;
use wire::value::Value;

/// The errors which say that a change has been made already.
const REPEATED: [&str; 2] = ["Index already exists", "Duplicate field in schema"];

/// Logs why something is not copied.
fn log_skipped(why: &str) {
    tracing::warn!("skipped a search definition of the primary: {}", UserData(why));
}

/// Runs a command that changes definitions. The inner error says why it was refused.
fn run(link: &PrimaryConnection<'_>, db: DbId, command: &[&[u8]]) -> Result<Result<(), String>, Stop> {
    let refusal = match Batch::of(db, std::iter::once(command.iter().copied())) {
        Err(stop) => Some(stop),
        Ok(batch) if link.server.database_kinds().is_detached(db) => {
            let written = link.write_to_shards(db, (&batch.commands(0..1), &[]), None, false)?;
            written.err().map(|error| refused(&batch.args.args(0), db, &error))
        }
        Ok(batch) => {
            link.wait_for_capacity(batch.args.bytes())?;
            let (_, refusal) = batch.run(link, (0..1, false), &mut Scratch::default(), |_, _| {})?;
            refusal.map(|refusal| refusal.stop)
        }
    };
    match refusal {
        None => Ok(Ok(())),
        Some(Stop::Failed(why)) => Ok(Err(why)),
        Some(stop) => Err(stop),
    }
}

/// Repeats a command of the stream. Returns false if it was skipped.
pub(super) fn repeat(link: &PrimaryConnection<'_>, db: DbId, change: Change, args: &Args<'_>) -> Result<bool, Stop> {
    let Some(command) = change.command(args) else {
        log_skipped(&format!("Larder does not repeat {}", printable(args.at(0))));
        return Ok(false);
    };
    let Err(why) = run(link, db, &command)? else { return Ok(true) };
    match change {
        // What is absent need not be removed.
        Change::Drop | Change::DropAlias => return Ok(true),
        Change::Create | Change::Alter if REPEATED.iter().any(|text| why.contains(text)) => return Ok(true),
        // The alias must not stay with its earlier index.
        Change::SetAlias => _ = run(link, db, &[b"FT.ALIASDEL", args.nth(1).unwrap_or_default()])?,
        Change::Create | Change::Alter | Change::Other => {}
    }
    log_skipped(&why);
    Ok(false)
}

/// Creates the indexes that the primary has now. `stream` is kept alive meanwhile.
pub(super) fn copy_all(link: &PrimaryConnection<'_>, module: Module, stream: &mut Connection<'_>) -> Result<(), Stop> {
    let is_complete = match copy_databases(link, module, stream) {
        Ok(is_complete) => is_complete,
        Err(Stop::Broken(why) | Stop::Failed(why)) => {
            link.ensure_current()?;
            log_skipped(&why);
            false
        }
        Err(Stop::Canceled) => return Err(Stop::Canceled),
    };
    if is_complete { Ok(()) } else { run_own(link, &[], |upstream| upstream.has_skipped_index = true) }
}

/// Returns false if an index was skipped.
fn copy_databases(link: &PrimaryConnection<'_>, module: Module, stream: &mut Connection<'_>) -> Result<bool, Stop> {
    let upstream = link.upstream()?;
    let mut source = Connection::open_plain(link, &upstream.host, upstream.port)?;
    let db_count = if module == Module::Valkey { DB_COUNT } else { 1 };
    let mut is_complete = true;
    for db in (0..db_count as u8).map(DbId) {
        if db != DbId(0) {
            match source.query(&[b"SELECT", db.0.to_string().as_bytes()])? {
                // The primary has fewer databases.
                Value::Error(error) if error.starts_with(b"ERR ") => break,
                reply @ Value::Error(_) => return Err(Stop::Failed(unexpected("SELECT", &reply))),
                _ => {}
            }
        }
        let names = match source.query(&[b"FT._LIST"])? {
            Value::Array(names) => names,
            reply => return Err(Stop::Failed(unexpected("FT._LIST", &reply))),
        };
        for name in names.iter().filter_map(Value::as_bytes) {
            stream.keep_alive();
            let mut copied = create(link, db, name, &source.query(&[b"FT.INFO", name])?)?;
            if copied.is_ok() {
                copied = add_aliases(link, db, name, &source.query(&[b"FT.ALIASLIST", name])?)?;
            }
            if let Err(why) = copied {
                log_skipped(&why);
                is_complete = false;
            }
        }
    }
    Ok(is_complete)
}

/// Creates an index from the primary's reply to FT.INFO.
fn create(link: &PrimaryConnection<'_>, db: DbId, name: &[u8], info: &Value) -> Result<Result<(), String>, Stop> {
    let Some(arguments) = search::arguments_from_info(info) else {
        return Ok(Err(unexpected(&format!("FT.INFO {}", printable(name)), info)));
    };
    let command: Vec<&[u8]> = std::iter::once(&b"FT.CREATE"[..]).chain(arguments.iter().map(Vec::as_slice)).collect();
    run(link, db, &command)
}

/// Adds the aliases of an index from the primary's reply to FT.ALIASLIST.
fn add_aliases(link: &PrimaryConnection<'_>, db: DbId, name: &[u8], list: &Value) -> Result<Result<(), String>, Stop> {
    let aliases = match list {
        Value::Array(aliases) => aliases,
        // Most indexes have no alias, so a finding would usually be false.
        Value::Error(error) if error.starts_with(b"ERR unknown command") => {
            let index = UserData(printable(name));
            tracing::warn!("the primary cannot list the aliases of {index}; to copy one, run FT.ALIASUPDATE there");
            return Ok(Ok(()));
        }
        _ => return Ok(Err(unexpected(&format!("FT.ALIASLIST {}", printable(name)), list))),
    };
    let mut added = Ok(());
    for alias in aliases.iter().filter_map(Value::as_bytes) {
        added = added.and(run(link, db, &[b"FT.ALIASUPDATE", alias, name])?);
    }
    Ok(added)
}

fn unexpected(command: &str, reply: &Value) -> String {
    match reply {
        Value::Error(error) => {
            format!("the primary refused {command}: {}", without_arguments(&String::from_utf8_lossy(error)))
        }
        _ => format!("the primary's reply to {command} has an unknown format"),
    }
}
