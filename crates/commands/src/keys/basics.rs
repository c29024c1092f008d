//! Keys of any type: deletes, finds, renames and copies them.
//!
//! A renamed or copied value is written completely under its new name. Each effect concerns one key, so that another
//! node never needs the old one. Deliberately not here: listing keys (`scan.rs`), expiry times (`expire.rs`), payloads
//! (`dump.rs`), whole databases (`databases.rs`).
//!
//! Not done, and why: RENAME in O(1). Its cost depends on the size of the value, because source and target may be in
//! different partitions, and on different nodes.
//!
//! Source: behaviour of Valkey 9.1 `db.c`.

use crate::keys::databases::db_index;
use base::DbId;
use engine::call::{Call, Flow};
use engine::elements::Elements;
use engine::error::Error;
use engine::loadable::KEPT_KEYS_MAX;
use engine::route::Route;
use engine::spec::{Arity, Flags, Group, Keys, Scope, Spec};
use engine::touches::{Dbs, KeyUse, Touches};
use keyspace::{Event, Kind, SeparateBodies};

const ROW: Spec = Spec {
    name: "",
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE,
    keys: Keys::ALL,
    scope: Scope::Keys,
    group: Group::Generic,
    since: "",
    complexity: "O(N) for N keys",
    summary: "",
    syntax: "key [key ...]",
    handler: delete,
    subcommands: &[],
    touches: Touches::BY_FLAGS,
    route: Route::DEFAULT,
    elements: Elements::Unknown,
};

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "copy",
        touches: Touches::keys(&[KeyUse::RO_ACCESS, KeyUse::OW_UPDATE]).reaching(Dbs::Behind { word: "DB", from: 3 }),
        arity: Arity::AtLeast(3),
        flags: Flags::WRITE.and(Flags::DENYOOM),
        keys: Keys::TWO,
        since: "6.2.0",
        complexity: "O(N) for N bytes of value, or for N pages if it is paged",
        summary: "Copies the value of a key to another key.",
        syntax: "source destination [DB destination-db] [REPLACE]",
        handler: copy,
        ..ROW
    },
    Spec {
        name: "del",
        touches: Touches::keys(&[KeyUse::RM_DELETE]),
        flags: ROW.flags.and(Flags::BLIND),
        since: "1.0.0",
        summary: "Removes keys and returns how many there were; large values are freed in the background.",
        handler: delete,
        route: Route::DIVIDED,
        ..ROW
    },
    Spec {
        name: "exists",
        touches: Touches::keys(&[KeyUse::RO]),
        flags: Flags::READONLY.and(Flags::FAST).and(Flags::BLIND),
        since: "1.0.0",
        summary: "Returns how many of the keys exist. A key that is named twice counts twice.",
        handler: exists,
        route: Route::DIVIDED,
        ..ROW
    },
    Spec {
        name: "move",
        touches: Touches::BY_FLAGS.reaching(Dbs::At(&[2])),
        arity: Arity::Exactly(3),
        flags: Flags::WRITE.and(Flags::FAST),
        keys: Keys::ONE,
        since: "1.0.0",
        complexity: "O(N) for N bytes of value, or for N pages if it is paged",
        summary: "Moves a key to another database, if it does not exist there.",
        syntax: "key db",
        handler: move_to,
        ..ROW
    },
    Spec {
        name: "rename",
        touches: Touches::keys(&[KeyUse::RW_ACCESS_DELETE, KeyUse::OW_UPDATE]),
        arity: Arity::Exactly(3),
        keys: Keys::TWO,
        since: "1.0.0",
        complexity: "O(N) for N bytes of value, or for N pages if it is paged",
        summary: "Renames a key. If the new name exists, its value is replaced.",
        syntax: "key newkey",
        handler: rename,
        ..ROW
    },
    Spec {
        name: "renamenx",
        touches: Touches::keys(&[KeyUse::RW_ACCESS_DELETE, KeyUse::OW_INSERT]),
        arity: Arity::Exactly(3),
        flags: Flags::WRITE.and(Flags::FAST),
        keys: Keys::TWO,
        since: "1.0.0",
        complexity: "O(N) for N bytes of value, or for N pages if it is paged",
        summary: "Renames a key, if the new name does not exist.",
        syntax: "key newkey",
        handler: rename_if_free,
        ..ROW
    },
    Spec {
        name: "touch",
        touches: Touches::keys(&[KeyUse::RO]),
        flags: Flags::READONLY.and(Flags::FAST).and(Flags::BLIND),
        since: "3.2.1",
        summary: "Updates the time of the last use of keys, and returns how many exist.",
        handler: touch,
        route: Route::DIVIDED,
        ..ROW
    },
    Spec {
        name: "type",
        touches: Touches::keys(&[KeyUse::RO]),
        arity: Arity::Exactly(2),
        flags: Flags::READONLY.and(Flags::FAST).and(Flags::BLIND),
        keys: Keys::ONE,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Returns the type of a key's value.",
        syntax: "key",
        handler: kind,
        ..ROW
    },
    Spec {
        name: "unlink",
        touches: Touches::keys(&[KeyUse::RM_DELETE]),
        flags: Flags::WRITE.and(Flags::FAST).and(Flags::BLIND),
        since: "4.0.0",
        summary: "Removes keys, exactly as DEL does.",
        handler: delete,
        route: Route::DIVIDED,
        ..ROW
    },
];

fn count_keys(call: &mut Call<'_>, mut counts: impl FnMut(&mut Call<'_>, &[u8]) -> bool) -> Result<Flow, Error> {
    let mut count = 0;
    for key in call.args.skip(1).iter() {
        if KEPT_KEYS_MAX < call.arg_count() {
            call.tx.make_room();
        }
        count += usize::from(counts(call, key));
    }
    call.reply.count(count);
    Ok(Flow::Done)
}

pub(crate) fn delete(call: &mut Call<'_>) -> Result<Flow, Error> {
    count_keys(call, |call, key| {
        // Not an error, because clients clear a cache by deleting every key that SCAN returns.
        let is_removed = !call.tx.belongs_to_amqp(key) && call.tx.delete(key);
        if is_removed {
            call.notify(Event::Generic, "del", key);
        }
        is_removed
    })
}

fn exists(call: &mut Call<'_>) -> Result<Flow, Error> {
    count_keys(call, |call, key| call.tx.look_for(key).is_some())
}

/// Records the use of keys even for a client in no-touch mode, because this command has no other purpose.
fn touch(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.tx.set_no_touch(false);
    count_keys(call, |call, key| call.tx.find(key).map(|found| call.tx.keep_access(found, key)).is_some())
}

fn kind(call: &mut Call<'_>) -> Result<Flow, Error> {
    let found = call.tx.look_for(call.arg(1));
    let name = found.map_or("none", |found| call.tx.entry(found).kind().name());
    call.reply.simple(name);
    Ok(Flow::Done)
}

/// Copies the value at `source` in this database to `target` in database `db`, with its expiry time. Returns whether
/// there was a value.
fn copy_value(call: &mut Call<'_>, source: &[u8], target: &[u8], db: DbId) -> Result<bool, Error> {
    let Some(found) = call.tx.find(source) else { return Ok(false) };
    let expires = call.tx.entry(found).expires();
    let media_type = call.tx.media_type(source)?.map(<[u8]>::to_vec);
    let is_queue = call.tx.entry(found).kind() == Kind::Queue;
    if is_queue && source != target {
        return Err(Error::text("ERR a queue keeps its name, because the ids of its jobs have it"));
    }
    let source_db = call.tx.db();
    call.tx.set_db(db);
    let is_usable = call.tx.load_key(target).map_err(Error::from).and_then(|()| call.ensure_undeclared(target));
    call.tx.set_db(source_db);
    is_usable?;
    let is_transferred = call.tx.transfer(source, target, db);
    let bodies = if is_queue { bodies_of(call, source)? } else { SeparateBodies::default() };
    let image = if is_transferred { None } else { image_of(call, source, target, bodies.record_bytes())? };
    call.tx.set_db(db);
    if let Some((kind, image)) = image {
        call.tx.put_image(target, kind, &image, expires);
        call.tx.put_separate_bodies(target, db, bodies);
    }
    if let Some(media_type) = media_type {
        call.tx.put_media_type(target, &media_type);
    }
    call.tx.set_db(source_db);
    Ok(true)
}

/// The bodies that the image of a queue lacks, if they fit in memory.
fn bodies_of(call: &mut Call<'_>, queue: &[u8]) -> Result<SeparateBodies, Error> {
    let bytes = call.tx.separate_body_bytes(queue)?;
    call.ensure_holdable(bytes)?;
    Ok(call.tx.separate_bodies(queue)?)
}

/// The image of the value at `source`, if it fits the record together with `other_bytes`.
fn image_of(
    call: &mut Call<'_>,
    source: &[u8],
    target: &[u8],
    other_bytes: usize,
) -> Result<Option<(Kind, Vec<u8>)>, Error> {
    call.ensure_loadable(source, usize::MAX)?;
    // A spilled value has no size yet.
    call.tx.peek_value(source)?;
    call.ensure_copyable(source, usize::MAX, 1)?;
    let image = call.tx.image(source)?;
    let bytes = other_bytes + image.as_ref().map_or(0, |(_, image)| image.len());
    call.ensure_room(source.len() + target.len() + bytes)?;
    // The image is copied into the record, and into the new value.
    call.ensure_memory(
        bytes + call.tx.resident_size(source).map_or(bytes, |(_, value_bytes)| other_bytes + value_bytes),
    )?;
    Ok(image)
}

/// Publishes an event about `key` in database `db`.
fn notify_in(call: &mut Call<'_>, db: DbId, name: &'static str, key: &[u8]) {
    let source_db = call.tx.db();
    call.tx.set_db(db);
    call.notify(Event::Generic, name, key);
    call.tx.set_db(source_db);
}

fn is_taken(call: &mut Call<'_>, key: &[u8], db: DbId) -> bool {
    let source_db = call.tx.db();
    call.tx.set_db(db);
    let taken = call.tx.peek(key).is_some();
    call.tx.set_db(source_db);
    taken
}

fn rename(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (source, target) = (call.arg(1), call.arg(2));
    if call.tx.peek(source).is_none() {
        return Err(Error::NoSuchKey);
    }
    if source != target {
        rename_value(call, source, target)?;
    }
    call.reply.ok();
    Ok(Flow::Done)
}

fn rename_value(call: &mut Call<'_>, source: &[u8], target: &[u8]) -> Result<(), Error> {
    copy_value(call, source, target, call.tx.db())?;
    call.tx.delete(source);
    call.notify(Event::Generic, "rename_from", source);
    call.notify(Event::Generic, "rename_to", target);
    Ok(())
}

fn rename_if_free(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (source, target) = (call.arg(1), call.arg(2));
    if call.tx.peek(source).is_none() {
        return Err(Error::NoSuchKey);
    }
    // If both names are the same, the target exists.
    let is_free = call.tx.peek(target).is_none();
    if is_free {
        rename_value(call, source, target)?;
    }
    call.reply.integer(i64::from(is_free));
    Ok(Flow::Done)
}

fn move_to(call: &mut Call<'_>) -> Result<Flow, Error> {
    let key = call.arg(1);
    let db = db_index(call, 2)?;
    if db == call.tx.db() {
        return Err(SAME);
    }
    let moves = !is_taken(call, key, db) && copy_value(call, key, key, db)?;
    if moves {
        call.tx.delete(key);
        call.notify(Event::Generic, "move_from", key);
        notify_in(call, db, "move_to", key);
    }
    call.reply.integer(i64::from(moves));
    Ok(Flow::Done)
}

const SAME: Error = Error::text("ERR source and destination objects are the same");

fn copy(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (mut db, mut replace) = (call.tx.db(), false);
    let mut index = 3;
    while index < call.arg_count() {
        if call.is_word(index, "REPLACE") {
            replace = true;
        } else if call.is_word(index, "DB") && index + 1 < call.arg_count() {
            index += 1;
            db = db_index(call, index)?;
        } else {
            return Err(Error::Syntax);
        }
        index += 1;
    }
    let (source, target) = (call.arg(1), call.arg(2));
    if source == target && db == call.tx.db() {
        return Err(SAME);
    }
    let copied = (replace || !is_taken(call, target, db)) && copy_value(call, source, target, db)?;
    if copied {
        notify_in(call, db, "copy_to", target);
    }
    call.reply.integer(i64::from(copied));
    Ok(Flow::Done)
}
