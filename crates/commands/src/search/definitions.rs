//! Creates, changes, lists and drops indexes and their aliases.

use super::access::{Deadline, STEP_WORK, arguments_from, catch_up, ensure_permitted, find, may_use, not_found};
use engine::touches::KeyUse;
use engine::{Call, Error, Flow, Limit, refuse};
use keyspace::Event;
use keyspace::partition::IndexRow;
use keyspace::tx::reserve::Claim;
use search::Definition;
use std::sync::Arc;

/// The most indexes of a database, and the most aliases. Every write compares its key with the prefixes of all indexes.
const INDEXES_MAX: usize = 1024;
/// The longest name of an index or an alias.
const NAME_BYTES_MAX: usize = 1024;
/// Upper bound for the bytes of a deletion in a record, without the key.
const DELETION_BYTES: usize = 8;

/// The exact texts that clients compare.
const EXISTS: Error = Error::text("Index already exists");
const UNKNOWN: Error = Error::text("Unknown index name");

fn done(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.reply.ok();
    Ok(Flow::Done)
}

/// Checks a new row.
fn ensure_addable(call: &Call<'_>, row: IndexRow, name: &[u8]) -> Result<(), Error> {
    if !call.host.has_search() {
        return Err(Error::at(Limit::Feature, "ERR search indexes are available after `larder cluster upgrade`"));
    }
    if name.starts_with(b"\0") || NAME_BYTES_MAX < name.len() {
        return Err(refuse!("ERR a name has at most {NAME_BYTES_MAX} bytes, and does not begin with a zero byte"));
    }
    if INDEXES_MAX <= call.tx.index_names(row).len() {
        return Err(refuse!("ERR a database has at most {INDEXES_MAX} indexes, and as many aliases"));
    }
    Ok(())
}

/// Stores a definition. A small index is built at once, unless an abort could undo the definition.
fn store(call: &mut Call<'_>, definition: &Definition) -> Result<Flow, Error> {
    ensure_permitted(call, definition, KeyUse::RO_ACCESS)?;
    call.ensure_below_quota()?;
    call.tx.set_index_row(IndexRow::Definition, definition.name(), Some(definition.stored()));
    // The next search reports whatever fails here.
    if !call.is_undoable()
        && let Ok(Some(definition)) = call.tx.definition(definition.name())
    {
        _ = call.tx.index_parts(&definition).catch_up(4 * STEP_WORK);
    }
    done(call)
}

pub(super) fn create(call: &mut Call<'_>) -> Result<Flow, Error> {
    let name = call.arg(1);
    if call.tx.index_row(IndexRow::Definition, name)?.is_some() || call.tx.index_row(IndexRow::Alias, name)?.is_some() {
        return Err(EXISTS);
    }
    let definition = Definition::parse(&arguments_from(call, 1))?;
    ensure_addable(call, IndexRow::Definition, name)?;
    store(call, &definition)
}

pub(super) fn alter(call: &mut Call<'_>) -> Result<Flow, Error> {
    let definition = find(call, call.arg(1))?.ok_or(UNKNOWN)?;
    // Clients send this option only to save time, because Redis indexes a document's new fields at its next write anyway.
    let schema = 2 + usize::from(call.is_word(2, "SKIPINITIALSCAN"));
    if !call.is_word(schema, "SCHEMA") || !call.is_word(schema + 1, "ADD") {
        return Err(Error::text("ERR FT.ALTER must be followed by the index and SCHEMA ADD"));
    }
    store(call, &definition.with_fields(&arguments_from(call, schema + 2))?)
}

pub(super) fn drop_index(call: &mut Call<'_>) -> Result<Flow, Error> {
    let has_option = has_option(call, "DD")?;
    remove(call, has_option)
}

pub(super) fn drop_with_documents(call: &mut Call<'_>) -> Result<Flow, Error> {
    let has_option = has_option(call, "KEEPDOCS")?;
    remove(call, !has_option)
}

/// Some clients send an empty argument instead of none.
fn has_option(call: &Call<'_>, option: &str) -> Result<bool, Error> {
    match call.args.nth(2) {
        None | Some([]) => Ok(false),
        Some(_) if call.is_word(2, option) => Ok(true),
        Some(_) => Err(Error::Syntax),
    }
}

/// An index whose documents will be deleted, once it is current.
struct Dropping(Arc<Definition>, Deadline);

fn remove(call: &mut Call<'_>, deletes_documents: bool) -> Result<Flow, Error> {
    let earlier = call.state().take_kept::<Dropping>();
    if let Some(dropping) = earlier.as_ref().filter(|_| !call.tx.has_locked_all()) {
        catch_up(call, &dropping.0, dropping.1)?;
        call.state().keep(Dropping(Arc::clone(&dropping.0), dropping.1));
        return Err(call.retry_with_all_locks());
    }
    let definition = find(call, call.arg(1))?.ok_or(UNKNOWN)?;
    let mut aliases = Vec::new();
    for alias in call.tx.index_names(IndexRow::Alias) {
        aliases.extend(
            (call.tx.index_row(IndexRow::Alias, &alias)?.as_deref() == Some(definition.name())).then_some(alias),
        );
    }
    if deletes_documents {
        ensure_permitted(call, &definition, KeyUse::RM_DELETE)?;
        let deadline = Deadline { started_us: call.host.wall_us(), timeout_ms: call.host.search_defaults().timeout_ms };
        let deadline = earlier.map_or(deadline, |dropping| dropping.1);
        if !catch_up(call, &definition, deadline)? {
            call.state().keep(Dropping(definition, deadline));
            return Err(call.retry_without_locks());
        }
        delete_documents(call, &definition)?;
    }
    for alias in &aliases {
        call.tx.set_index_row(IndexRow::Alias, alias, None);
    }
    call.tx.set_index_row(IndexRow::Definition, definition.name(), None);
    // After an abort, the index would have to be built again. The timer frees it in any case.
    if !call.is_undoable() {
        _ = call.tx.follow_definitions();
    }
    done(call)
}

fn delete_documents(call: &mut Call<'_>, definition: &Arc<Definition>) -> Result<(), Error> {
    let mut bytes = 0;
    call.tx
        .index_parts(definition)
        .each(&mut |index, _| bytes += index.keys().map(|key| key.len() + DELETION_BYTES).sum::<usize>());
    call.ensure_room_for(Claim::Deletion, bytes)?;
    // The keys are copied, written to the record, and noted for the indexes.
    call.ensure_memory(6 * bytes)?;
    budget::expect_work(bytes, 20);
    let mut keys = Vec::new();
    call.tx.index_parts(definition).each(&mut |index, _| keys.extend(index.keys().map(Box::<[u8]>::from)));
    for key in keys {
        call.tx.make_room();
        if call.tx.delete(&key) {
            call.notify(Event::Generic, "del", &key);
        }
    }
    Ok(())
}

pub(super) fn list(call: &mut Call<'_>) -> Result<Flow, Error> {
    let definitions = call.tx.follow_definitions()?;
    let readable: Vec<_> =
        definitions.iter().filter(|definition| may_use(call, definition, KeyUse::RO_ACCESS)).collect();
    call.reply.array(readable.len());
    for definition in readable {
        call.reply.bulk(definition.name());
    }
    Ok(Flow::Done)
}

/// Whether an alias exists. Changing it needs the permission for its index.
fn has_alias(call: &mut Call<'_>) -> Result<bool, Error> {
    let exists = call.tx.index_row(IndexRow::Alias, call.arg(1))?.is_some();
    if exists {
        find(call, call.arg(1))?;
    }
    Ok(exists)
}

pub(super) fn add_alias(call: &mut Call<'_>) -> Result<Flow, Error> {
    if has_alias(call)? { Err(Error::text("ERR Alias already exists")) } else { update_alias(call) }
}

pub(super) fn update_alias(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (alias, name) = (call.arg(1), call.arg(2));
    let definition = find(call, name)?.filter(|definition| definition.name() == name).ok_or_else(|| not_found(name))?;
    if call.tx.index_row(IndexRow::Definition, alias)?.is_some() {
        return Err(Error::text("ERR Alias conflicts with an existing index name"));
    }
    if !has_alias(call)? {
        ensure_addable(call, IndexRow::Alias, alias)?;
    }
    call.tx.set_index_row(IndexRow::Alias, alias, Some(definition.name()));
    done(call)
}

pub(super) fn delete_alias(call: &mut Call<'_>) -> Result<Flow, Error> {
    if !has_alias(call)? {
        return Err(Error::text("ERR Alias does not exist"));
    }
    call.tx.set_index_row(IndexRow::Alias, call.arg(1), None);
    done(call)
}
