//! Copies the definitions of the primary's search indexes.
//!
//! The stream's commands are repeated. After a full sync, a second connection asks for the definitions with FT._LIST, FT.INFO and
//! FT.ALIASLIST. Those may be newer than the snapshot, so a name in the stream may mean something else here than it did on the primary.
//! Three rules make both sides agree once the stream has caught up:
//!
//! - A new index replaces whatever has its name. Its further fields and its aliases follow in the stream.
//! - Any other change is repeated only if it names an index, and not an alias. Otherwise the definitions are copied again.
//! - If the primary has indexes in several databases, each database of a SWAPDB first gets those that the other one has there.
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
use search::Description;
use search::recorded::{Change, Module};
use std::collections::BTreeSet;
use wire::args::Args;
use wire::value::Value;

/// The names of the indexes in a database.
type Names = BTreeSet<Vec<u8>>;

/// Logs why something is not copied. Returns false, for "not complete".
fn skip(why: &str) -> bool {
    tracing::warn!("skipped a search definition of the primary: {}", UserData(why));
    false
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

/// The names in a reply to FT._LIST.
fn names_in(list: &Value) -> Names {
    list.elements().iter().filter_map(Value::as_bytes).map(<[u8]>::to_vec).collect()
}

/// Repeats a command of the stream. Returns false if it was skipped, or may have had another result than on the primary.
pub(super) fn repeat(link: &PrimaryConnection<'_>, db: DbId, change: Change, args: &Args<'_>) -> Result<bool, Stop> {
    let Some(command) = change.command(args) else {
        return Ok(skip(&format!("Larder does not repeat {}", printable(args.at(0)))));
    };
    let own = match link.query(db, &[b"FT._LIST"])? {
        Ok(list) => names_in(&list),
        Err(why) => return Ok(skip(&why)),
    };
    let (name, target) = (args.nth(1).unwrap_or_default(), args.nth(2).unwrap_or_default());
    let is_index = own.contains(name);
    let copy_again = || match copy_with(link, |source| source.copy_again(db, db))? {
        Ok(is_complete) => Ok(is_complete),
        // Without the primary's answer, the names most likely mean the same here.
        Err(why) => run(link, db, &command).map(|_| skip(&why)),
    };
    match change {
        Change::Create if is_index => _ = run(link, db, &[b"FT.DROPINDEX", name])?,
        Change::Create => _ = run(link, db, &[b"FT.ALIASDEL", name])?,
        Change::Alter | Change::Drop if !is_index => return copy_again(),
        Change::SetAlias if is_index || !own.contains(target) => {
            // The alias must not stay with its earlier index.
            _ = run(link, db, &[b"FT.ALIASDEL", name])?;
            return copy_again();
        }
        Change::Alter | Change::Drop | Change::SetAlias | Change::DropAlias | Change::Other => {}
    }
    match (run(link, db, &command)?, change) {
        // What is absent need not be removed.
        (Ok(()), _) | (Err(_), Change::DropAlias) => Ok(true),
        // Some of its fields may have been copied already.
        (Err(_), Change::Alter) => copy_again(),
        (Err(why), _) => Ok(skip(&why)),
    }
}

/// Must precede a SWAPDB of two databases. An earlier copy may have seen its result already, and the indexes would then move twice.
/// Returns false if an index was skipped.
pub(super) fn prepare_swap(link: &PrimaryConnection<'_>, one: DbId, other: DbId) -> Result<bool, Stop> {
    // The swap fails then, and must leave the indexes as they are.
    let is_refused = [one, other].into_iter().any(|db| link.server.database_kinds().is_detached(db));
    if one == other || is_refused {
        return Ok(true);
    }
    let copied = copy_with(link, |source| source.copy_again(one, other).and_then(|()| source.copy_again(other, one)))?;
    Ok(copied.unwrap_or_else(|why| skip(&why)))
}

/// Creates the indexes that the primary has now, after a full sync. `stream` is kept alive meanwhile.
pub(super) fn copy_all(link: &PrimaryConnection<'_>, module: Module, stream: &mut Connection<'_>) -> Result<(), Stop> {
    let db_count = if module == Module::Valkey { DB_COUNT } else { 1 };
    let copied = copy_with(link, |source| {
        for db in (0..db_count as u8).map(DbId) {
            if !source.select(db)? {
                break;
            }
            for name in source.list()? {
                stream.keep_alive();
                source.copy_index(db, &name)?;
            }
        }
        Ok(())
    })?;
    let is_complete = copied.unwrap_or_else(|why| skip(&why));
    if is_complete { Ok(()) } else { run_own(link, &[], |upstream| upstream.has_skipped_index = true) }
}

/// Connects to the primary, and runs `copy`. Returns false if it has skipped an index. The inner error says why it has ended early.
fn copy_with(
    link: &PrimaryConnection<'_>,
    copy: impl FnOnce(&mut Source<'_>) -> Result<(), Stop>,
) -> Result<Result<bool, String>, Stop> {
    let upstream = link.upstream()?;
    let why = match Connection::open_plain(link, &upstream.host, upstream.port) {
        Ok(connection) => {
            let mut source = Source { link, connection, selected: DbId(0), is_complete: true };
            match copy(&mut source) {
                Err(Stop::Failed(why)) => why,
                copied => return copied.map(|()| Ok(source.is_complete)),
            }
        }
        Err(Stop::Broken(why) | Stop::Failed(why)) => why,
        Err(Stop::Canceled) => return Err(Stop::Canceled),
    };
    link.ensure_current().map(|()| Err(why))
}

/// The connection on which the primary's present definitions are read.
struct Source<'s> {
    link: &'s PrimaryConnection<'s>,
    connection: Connection<'s>,
    selected: DbId,
    /// False once an index has been skipped.
    is_complete: bool,
}

impl Source<'_> {
    /// A failure of this connection ends only the copy. So it is no [`Stop::Broken`], which would interrupt the link.
    fn ask(&mut self, command: &[&[u8]]) -> Result<Value, Stop> {
        self.connection.query(command).map_err(|error| Stop::Failed(error.to_string()))
    }

    /// Returns false if the primary has fewer databases.
    fn select(&mut self, db: DbId) -> Result<bool, Stop> {
        if db == self.selected {
            return Ok(true);
        }
        match self.ask(&[b"SELECT", db.0.to_string().as_bytes()])? {
            Value::Error(error) if error.starts_with(b"ERR ") => Ok(false),
            reply @ Value::Error(_) => Err(Stop::Failed(unexpected("SELECT", &reply))),
            _ => {
                self.selected = db;
                Ok(true)
            }
        }
    }

    fn list(&mut self) -> Result<Names, Stop> {
        match self.ask(&[b"FT._LIST"])? {
            list @ Value::Array(_) => Ok(names_in(&list)),
            reply => Err(Stop::Failed(unexpected("FT._LIST", &reply))),
        }
    }

    /// Gives `db` the indexes of the primary's database `source`.
    fn copy_again(&mut self, source: DbId, db: DbId) -> Result<(), Stop> {
        if !self.select(source)? {
            return Err(Stop::Failed(format!("the primary refused to select database {}", source.0)));
        }
        let (listed, own) = (self.list()?, names_in(&self.link.query(db, &[b"FT._LIST"])?.map_err(Stop::Failed)?));
        for name in own.difference(&listed) {
            run(self.link, db, &[b"FT.DROPINDEX", name])?.map_err(Stop::Failed)?;
        }
        listed.iter().try_for_each(|name| self.copy_index(db, name))
    }

    /// Copies an index of the selected database to `db`, with its aliases.
    fn copy_index(&mut self, db: DbId, name: &[u8]) -> Result<(), Stop> {
        let info = self.ask(&[b"FT.INFO", name])?;
        let aliases = self.ask(&[b"FT.ALIASLIST", name])?;
        let mut copied = match Description::of(&info).filter(|wanted| wanted.name() == name) {
            Some(wanted) if self.selected == db => define(self.link, db, &wanted)?,
            Some(wanted) => replace(self.link, db, &wanted, matches!(aliases, Value::Array(_)))?,
            None => Err(unexpected(&format!("FT.INFO {}", printable(name)), &info)),
        };
        if copied.is_ok() {
            copied = add_aliases(self.link, db, name, &aliases)?;
        }
        // The primary may just have dropped the index.
        if let Err(why) = copied
            && self.list()?.contains(name)
        {
            self.is_complete = skip(&why);
        }
        Ok(())
    }
}

/// Describes the index with this name here, unless the name is free or an alias.
fn describe_own(link: &PrimaryConnection<'_>, db: DbId, name: &[u8]) -> Result<Option<Description>, Stop> {
    Ok(link.query(db, &[b"FT.INFO", name])?.ok().as_ref().and_then(Description::of).filter(|own| own.name() == name))
}

/// Creates the index `wanted`, or adds the fields that the one here lacks.
fn define(link: &PrimaryConnection<'_>, db: DbId, wanted: &Description) -> Result<Result<(), String>, Stop> {
    match describe_own(link, db, wanted.name())?.map(|own| wanted.alter_command(&own)) {
        None => {
            _ = run(link, db, &[b"FT.ALIASDEL", wanted.name()])?;
            run(link, db, &wanted.create_command())
        }
        Some(Some(command)) => run(link, db, &command),
        Some(None) => Ok(Ok(())),
    }
}

/// As [`define`], where the index here may be another one with the same name. It may also have other aliases, so it is kept only
/// if the primary cannot list the right ones.
fn replace(
    link: &PrimaryConnection<'_>,
    db: DbId,
    wanted: &Description,
    knows_aliases: bool,
) -> Result<Result<(), String>, Stop> {
    let Some(definition) = wanted.definition() else {
        // The index from the stream is better than none.
        return Ok(Err(format!("Larder does not support the definition of {}", printable(wanted.name()))));
    };
    let own = describe_own(link, db, wanted.name())?.as_ref().and_then(Description::definition);
    if own.is_some_and(|own| knows_aliases || !own.is_part_of(&definition)) {
        _ = run(link, db, &[b"FT.DROPINDEX", wanted.name()])?;
    }
    define(link, db, wanted)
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
