//! The HUSTDB command: the operations of hustdb's clients, on pairs and elements with versions that only increase.
//!
//! ```text
//! HTTP  /hustdb/hset?tb=t&key=f&val=v&ver=3  ─►  HUSTDB HSET t f v 0 3  ─►  [status, version, conflict, body]
//! ```
//!
//! Pairs are strings, and tables are hashes, sets and sorted sets. They are in database 0, where every other command
//! finds them. In hustdb a pair and a table can have the same name. The second one is then stored in database 1
//! (`place`), or refused if that database is in another shard.
//!
//! The version of a pair is its key's revision. The versions of elements are stored beside their table
//! (`keyspace::record::annotations`). Until a hustdb client writes an element, its version stays 1.
//!
//! `ver` 0 accepts any version, any other number only exactly this one. `DUP` means that another server has made the
//! write already, and `ver` is the version there (`WantedVersion`). `EXACT` stores that version whatever there is. Times to live are in seconds; one that is out of
//! range means none. Reads return when the value expires.
//!
//! Deliberately not here: listing tables (`walk.rs`); names, bodies and headers, which belong to the HTTP API.
//!
//! Invariant: every reply except errors begins with the status that hustdb would have sent. RESYNC is no operation of hustdb.
//!
//! Source: hustdb's published API; `docs/adr/0017-versions-of-elements.md`.

mod cursor;
pub mod logged;
pub mod walk;

use crate::hashes::fields::live_field;
use base::number::{format_i64, parse_f64, parse_i64};
use base::{DbId, TimeMs};
use engine::call::{Call, Flow};
use engine::elements::Elements;
use engine::error::Error;
use engine::help::{HELP, help};
use engine::route::{Data, Route};
use engine::spec::{Arity, Flags, Group, Keys, Scope, Spec};
use engine::touches::{Dbs, KeyUse, Touches};
use keyspace::database::has_expired;
use keyspace::record::annotations::{ELEMENT_VERSION_MAX, Element, version_after};
use keyspace::{Event, Kind, Tx};
use std::borrow::Cow;

/// Longest name of a pair or an element.
const NAME_BYTES_MAX: usize = 16_777_215;
/// Versions of two servers count as close together if they differ by at most this, also across the overflow from the
/// highest version to the first.
const WRAP_WINDOW: u32 = 100_000;
/// Longest time to live. A longer one means none.
pub const TTL_SECONDS_MAX: i64 = 2_592_000;
/// The databases of pairs and tables, in the order in which they are searched.
pub(crate) const DBS: [DbId; 2] = [DbId(0), DbId(1)];

/// Success.
pub(crate) const DONE: i64 = 200;
/// An argument is invalid.
pub(crate) const REFUSED: i64 = 400;
/// The version is a different one.
const CONFLICT: i64 = 401;
/// The value is not an integer.
const NOT_INTEGER: i64 = 403;
/// The pair or element does not exist.
const ABSENT: i64 = 404;
/// The table does not exist, or the key has another type.
pub(crate) const NO_TABLE: i64 = 412;

pub(crate) const READ: Spec = Spec {
    name: "",
    arity: Arity::Exactly(4),
    flags: Flags::READONLY,
    keys: Keys::Range { first: 2, last: 2, step: 1 },
    scope: Scope::Keys,
    group: Group::Generic,
    since: "larder 0.1",
    complexity: "O(1)",
    summary: "",
    syntax: "table-key element",
    handler: help,
    subcommands: &[],
    touches: Touches::keys(&[KeyUse::RO_ACCESS]).reaching(Dbs::All),
    route: Route::data(Data::InDatabase { db: DBS[0], also: None }),
    elements: Elements::Unknown,
};

const WRITE: Spec = Spec {
    flags: Flags::WRITE.and(Flags::DENYOOM),
    touches: Touches::keys(&[KeyUse::RW_ACCESS_UPDATE]).reaching(Dbs::All),
    ..READ
};

const REMOVE: Spec =
    Spec { arity: Arity::AtLeast(5), flags: Flags::WRITE, syntax: "table-key element ver [DUP]", ..WRITE };

/// The rows of this folder.
pub(crate) static ROWS: &[&[Spec]] = &[COMMANDS];

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[Spec {
    name: "hustdb",
    arity: Arity::AtLeast(2),
    flags: Flags::NONE,
    keys: Keys::None,
    scope: Scope::Nothing,
    summary: "Runs the operations of hustdb's HTTP API.",
    syntax: "",
    handler: help,
    touches: Touches::BY_FLAGS,
    subcommands: &[
        Spec {
            name: "del",
            arity: Arity::AtLeast(4),
            summary: "Deletes a key-value pair.",
            syntax: "key ver [DUP]",
            handler: delete,
            ..REMOVE
        },
        walk::ELEMENTS,
        Spec {
            name: "get",
            arity: Arity::Exactly(3),
            summary: "Returns the value, the version and the expiry time of a pair.",
            syntax: "key",
            handler: get,
            ..READ
        },
        Spec {
            name: "hdel",
            elements: Elements::Name(3),
            summary: "Removes an element of a hash.",
            handler: |call| remove(call, Kind::Hash),
            ..REMOVE
        },
        HELP,
        Spec {
            name: "hget",
            elements: Elements::Name(3),
            summary: "Returns the value, the version and the expiry time of an element of a hash.",
            handler: |call| look(call, Kind::Hash),
            ..READ
        },
        Spec {
            name: "hincrby",
            elements: Elements::Name(3),
            arity: Arity::AtLeast(7),
            summary: "Adds an integer to an element of a hash.",
            syntax: "table-key element increment ttl ver [DUP]",
            handler: increment,
            ..WRITE
        },
        Spec {
            name: "hset",
            elements: Elements::Name(3),
            arity: Arity::AtLeast(7),
            summary: "Sets an element of a hash.",
            syntax: "table-key element value ttl ver [DUP | EXACT]",
            handler: set_field,
            ..WRITE
        },
        walk::ITEMS,
        logged::LOGGED,
        Spec {
            name: "put",
            arity: Arity::AtLeast(6),
            summary: "Sets a key-value pair.",
            syntax: "key value ttl ver [DUP | EXACT]",
            handler: put,
            ..WRITE
        },
        logged::RESYNC,
        Spec {
            name: "sadd",
            elements: Elements::Name(3),
            arity: Arity::AtLeast(6),
            summary: "Adds an element to a set, or writes it again.",
            syntax: "table-key element ttl ver [DUP | EXACT]",
            handler: add_member,
            ..WRITE
        },
        logged::SENT,
        Spec {
            name: "sget",
            elements: Elements::Name(3),
            summary: "Returns the version and the expiry time of an element of a set.",
            handler: |call| look(call, Kind::Set),
            ..READ
        },
        Spec {
            name: "srem",
            elements: Elements::Name(3),
            summary: "Removes an element of a set.",
            handler: |call| remove(call, Kind::Set),
            ..REMOVE
        },
        walk::STAT,
        walk::TABLES,
        Spec {
            name: "zadd",
            elements: Elements::Rank(4),
            arity: Arity::AtLeast(8),
            summary: "Sets the score of an element of a sorted set (opt 0), or adds to it (1) or subtracts from it (-1).",
            syntax: "table-key score element opt ttl ver [DUP | EXACT]",
            complexity: "O(log N) for N elements",
            handler: set_score,
            ..WRITE
        },
        Spec {
            name: "zget",
            elements: Elements::Name(3),
            summary: "Returns the score, the version and the expiry time of an element of a sorted set.",
            handler: |call| look(call, Kind::SortedSet),
            ..READ
        },
        Spec {
            name: "zrem",
            elements: Elements::Rank(3),
            summary: "Removes an element of a sorted set.",
            complexity: "O(log N) for N elements",
            handler: |call| remove(call, Kind::SortedSet),
            ..REMOVE
        },
    ],
    ..READ
}];

/// Where something with a name is, or could be created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// It exists in this database.
    Here(DbId),
    /// It does not exist. This database has room for it.
    Free(DbId),
    /// Both databases have something else with this name.
    Taken,
}

/// Finds the value with this name that has one of these types.
pub(crate) fn place(tx: &mut Tx<'_>, name: &[u8], is_it: impl Fn(Kind) -> bool) -> Place {
    let mut free = Place::Taken;
    let share = tx.keyspace().share();
    for db in DBS.into_iter().filter(|db| share.has_db(*db)) {
        tx.set_db(db);
        match tx.peek(name).map(|found| tx.entry(found).kind()) {
            Some(kind) if is_it(kind) => return Place::Here(db),
            None if free == Place::Taken && !tx.belongs_to_amqp(name) => free = Place::Free(db),
            _ => {}
        }
    }
    free
}

/// Whether a value of this type is a table.
pub(crate) fn is_table(kind: Kind) -> bool {
    matches!(kind, Kind::Hash | Kind::Set | Kind::SortedSet)
}

/// Selects the database that has a table of this type. If there is none, selects the database in which it could be
/// created and returns false.
///
/// # Errors
/// [`NO_TABLE`]: a table of another type has the name, or both databases are taken.
fn select_table(call: &mut Call<'_>, name: &[u8], kind: Kind) -> Result<bool, i64> {
    match place(&mut call.tx, name, is_table) {
        Place::Here(db) => {
            call.tx.set_db(db);
            let found = call.tx.peek(name).expect("it was just found");
            if call.tx.entry(found).kind() == kind { Ok(true) } else { Err(NO_TABLE) }
        }
        Place::Free(db) => {
            call.tx.set_db(db);
            Ok(false)
        }
        Place::Taken => Err(NO_TABLE),
    }
}

/// The version that a write requires.
#[derive(Clone, Copy)]
struct WantedVersion {
    /// 0 accepts any.
    version: u32,
    /// Another server has made the write already, and `version` is the version there. The write is applied only if it
    /// is newer, and keeps its version.
    is_duplicate: bool,
    /// As `is_duplicate`, but any present version gives way.
    is_exact: bool,
}

impl WantedVersion {
    /// The error if the present version `current` does not allow the write. For removals, version 0 is accepted for
    /// duplicates, too.
    fn refusal(self, current: u32, removes: bool) -> Option<Answer> {
        let WantedVersion { version, is_duplicate, is_exact } = self;
        if !is_duplicate {
            let is_refused = version != 0 && version != current;
            return is_refused.then_some(Answer { status: CONFLICT, version: current, is_conflict: current != 0 });
        }
        if version == 0 {
            return (!removes).then_some(Answer::failed(CONFLICT));
        }
        if ELEMENT_VERSION_MAX < version {
            return Some(Answer::failed(REFUSED));
        }
        if is_exact {
            return None;
        }
        let is_wrapped = ELEMENT_VERSION_MAX - current <= WRAP_WINDOW && version <= WRAP_WINDOW;
        let is_newer = current <= version || is_wrapped;
        (!is_newer).then_some(Answer { status: DONE, version: current, is_conflict: true })
    }

    /// The version of the written value, if the present version is `current`.
    fn written(self, current: u32) -> u32 {
        if self.is_duplicate { self.version } else { version_after(current) }
    }
}

/// The reply to a command of this family.
struct Answer {
    status: i64,
    version: u32,
    is_conflict: bool,
}

impl Answer {
    fn done(version: u32) -> Answer {
        Answer { status: DONE, version, is_conflict: false }
    }

    fn failed(status: i64) -> Answer {
        Answer { status, version: 0, is_conflict: false }
    }
}

/// Calls `decide` and replies with its result, and with a body if it wrote one. Restores the selected database.
fn answer(
    call: &mut Call<'_>,
    decide: impl FnOnce(&mut Call<'_>, &mut Option<Vec<u8>>) -> Result<Answer, Error>,
) -> Result<Flow, Error> {
    let (db, mut body) = (call.tx.db(), None);
    let decided = decide(call, &mut body);
    call.tx.set_db(db);
    put_answer(call, 4, &decided?, body.as_deref());
    Ok(Flow::Done)
}

/// The result of a read.
struct ReadItem {
    version: u32,
    body: Option<Vec<u8>>,
    ends: Option<TimeMs>,
}

/// As [`answer`], for a read. Also returns when the value expires, in Unix seconds; 0 for never. `Err` is a status.
fn answer_read(
    call: &mut Call<'_>,
    look: impl FnOnce(&mut Call<'_>) -> Result<Result<ReadItem, i64>, Error>,
) -> Result<Flow, Error> {
    let db = call.tx.db();
    let found = look(call);
    call.tx.set_db(db);
    let ends = match found? {
        Ok(ReadItem { version, body, ends }) => {
            put_answer(call, 5, &Answer::done(version), body.as_deref());
            ends
        }
        Err(status) => {
            put_answer(call, 5, &Answer::failed(status), None);
            None
        }
    };
    // Rounded up: what expires within this second has not expired yet.
    call.reply.integer(ends.map_or(0, |at| at.0.div_euclid(1000) + i64::from(at.0.rem_euclid(1000) != 0)));
    Ok(Flow::Done)
}

/// Writes the first four of `count` elements of the reply.
fn put_answer(call: &mut Call<'_>, count: usize, answer: &Answer, body: Option<&[u8]>) {
    call.reply.array(count);
    call.reply.integer(answer.status);
    call.reply.integer(i64::from(answer.version));
    call.reply.integer(i64::from(answer.is_conflict));
    match body {
        Some(body) => call.reply.bulk(body),
        None => call.reply.null(),
    }
}

/// Parses `ver [DUP]`, the last arguments.
fn wanted_args(call: &Call<'_>, index: usize) -> Result<WantedVersion, Error> {
    let version = u32::try_from(call.integer(index)?).map_err(|_| Error::NotInteger)?;
    let (is_duplicate, is_exact) = match call.arg_count() - index {
        1 => (false, false),
        2 if call.is_word(index + 1, "DUP") => (true, false),
        2 if call.is_word(index + 1, "EXACT") => (true, true),
        _ => return Err(Error::Syntax),
    };
    Ok(WantedVersion { version, is_duplicate, is_exact })
}

/// The expiry time for a time to live in seconds.
fn expires_arg(call: &Call<'_>, index: usize) -> Result<Option<TimeMs>, Error> {
    let seconds = call.integer(index)?;
    Ok((1..=TTL_SECONDS_MAX).contains(&seconds).then(|| TimeMs(call.now().0 + seconds * 1_000)))
}

fn is_name(name: &[u8]) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
}

/// The version of a pair with this revision; 0 if there is none. Revisions can be larger than versions.
pub(crate) fn version_of_revision(revision: u32) -> u32 {
    (revision.max(1) - 1) % ELEMENT_VERSION_MAX + 1
}

fn pair_version(call: &mut Call<'_>, key: &[u8]) -> u32 {
    call.tx.peek(key).map_or(0, |found| version_of_revision(call.tx.entry(found).revision()))
}

/// When the key expires, if it does.
fn key_end(call: &mut Call<'_>, key: &[u8]) -> Option<TimeMs> {
    call.tx.peek(key).and_then(|found| call.tx.entry(found).expires())
}

fn is_string(kind: Kind) -> bool {
    kind == Kind::String
}

fn get(call: &mut Call<'_>) -> Result<Flow, Error> {
    let key = call.arg(2);
    answer_read(call, |call| {
        let Place::Here(db) = place(&mut call.tx, key, is_string) else { return Ok(Err(ABSENT)) };
        call.tx.set_db(db);
        let (version, ends) = (pair_version(call, key), key_end(call, key));
        let limit = call.result_limit();
        let body = call.tx.string(key)?.map(|value| {
            let bytes = value.bytes();
            limit.ensure_memory(bytes.len()).map(|()| bytes.to_vec())
        });
        Ok(Ok(ReadItem { version, body: body.transpose()?, ends }))
    })
}

fn put(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, value, expires, wanted) = (call.arg(2), call.arg(3), expires_arg(call, 4)?, wanted_args(call, 5)?);
    answer(call, |call, _| {
        if !is_name(key) {
            return Ok(Answer::failed(REFUSED));
        }
        let (Place::Here(db) | Place::Free(db)) = place(&mut call.tx, key, is_string) else {
            return Ok(Answer::failed(NO_TABLE));
        };
        call.tx.set_db(db);
        if let Some(refusal) = wanted.refusal(pair_version(call, key), false) {
            return Ok(refusal);
        }
        call.tx.put_string(key, value, expires);
        if wanted.is_duplicate && pair_version(call, key) != wanted.version {
            call.tx.revise(key, wanted.version);
        }
        call.notify(Event::String, "set", key);
        Ok(Answer::done(pair_version(call, key)))
    })
}

fn delete(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, wanted) = (call.arg(2), wanted_args(call, 3)?);
    answer(call, |call, _| {
        let Place::Here(db) = place(&mut call.tx, key, is_string) else { return Ok(Answer::failed(ABSENT)) };
        call.tx.set_db(db);
        let current = pair_version(call, key);
        if let Some(refusal) = wanted.refusal(current, true) {
            return Ok(refusal);
        }
        call.tx.delete(key);
        call.notify(Event::Generic, "del", key);
        Ok(Answer::done(current))
    })
}

/// What the value itself says about an existing element. The version is 0 if the element has expired.
fn known_of(call: &mut Call<'_>, tb: &[u8], key: &[u8]) -> Result<Element, Error> {
    let expiry_cutoff = call.expiry_cutoff();
    Ok(match call.tx.element(tb, key)? {
        None => Element { version: 1, expires: None },
        Some(element) if has_expired(element.expires, expiry_cutoff) => Element { version: 0, ..element },
        Some(element) => element,
    })
}

/// The present state of an element.
struct Current {
    /// 0 if it does not exist.
    version: u32,
    /// Its value, or its score as text.
    body: Option<Vec<u8>>,
    /// When it expires, if it does.
    ends: Option<TimeMs>,
}

/// Looks up an element in a table of this type in the selected database, which may not have the table yet.
fn current(call: &mut Call<'_>, tb: &[u8], key: &[u8], kind: Kind) -> Result<Current, Error> {
    let expiry_cutoff = call.expiry_cutoff();
    let found = match kind {
        Kind::Hash => {
            live_field(call.tx.hash(tb)?, key, expiry_cutoff).map(|field| (field.value.to_vec(), field.expires))
        }
        Kind::Set => call.tx.set(tb)?.filter(|set| set.contains(key)).map(|_| (Vec::new(), None)),
        _ => call.tx.sorted_set(tb)?.and_then(|set| set.score(key)).map(|score| (score_text(score), None)),
    };
    let Some((value, field_ends)) = found else { return Ok(Current { version: 0, body: None, ends: None }) };
    let known = known_of(call, tb, key)?;
    let ends = [field_ends, known.expires, key_end(call, tb)].into_iter().flatten().min();
    let body = (known.version != 0 && kind != Kind::Set).then_some(value);
    Ok(Current { version: known.version, body, ends })
}

/// A score in hustdb's form: an integer, unless another command has set a score that is not one.
pub(crate) fn score_text(score: f64) -> Vec<u8> {
    base::number::format_f64(score).as_bytes().to_vec()
}

fn look(call: &mut Call<'_>, kind: Kind) -> Result<Flow, Error> {
    let (tb, key) = (call.arg(2), call.arg(3));
    answer_read(call, |call| {
        if select_table(call, tb, kind) != Ok(true) {
            return Ok(Err(NO_TABLE));
        }
        let Current { version, body, ends } = current(call, tb, key, kind)?;
        Ok(if version == 0 { Err(ABSENT) } else { Ok(ReadItem { version, body, ends }) })
    })
}

fn remove(call: &mut Call<'_>, kind: Kind) -> Result<Flow, Error> {
    let (tb, key, wanted) = (call.arg(2), call.arg(3), wanted_args(call, 4)?);
    answer(call, |call, _| {
        if select_table(call, tb, kind) != Ok(true) {
            return Ok(Answer::failed(NO_TABLE));
        }
        let version = current(call, tb, key, kind)?.version;
        if version == 0 {
            return Ok(Answer::failed(ABSENT));
        }
        if let Some(refusal) = wanted.refusal(version, true) {
            return Ok(refusal);
        }
        let (event, name) = match kind {
            Kind::Hash => (Event::Hash, "hdel"),
            Kind::Set => (Event::Set, "srem"),
            _ => (Event::SortedSet, "zrem"),
        };
        let names = [key].into_iter();
        match kind {
            Kind::Hash => call.tx.hash_delete(tb, names)?,
            Kind::Set => call.tx.set_remove(tb, names)?,
            _ => call.tx.sorted_set_remove(tb, names)?,
        };
        call.notify(event, name, tb);
        call.notify_if_gone(tb);
        Ok(Answer::done(version))
    })
}

/// A write of an element: its target and conditions.
#[derive(Clone, Copy)]
struct Write<'c> {
    tb: &'c [u8],
    key: &'c [u8],
    kind: Kind,
    expires: Option<TimeMs>,
    wanted: WantedVersion,
}

/// What to write.
enum Decided<'v> {
    /// The value of a field. A computed value is also returned to the client.
    Value(Cow<'v, [u8]>),
    /// A member of a set.
    Member,
    /// This score, which is also returned to the client.
    Score(f64),
}

/// Reads the present state, decides, writes the value, and then the facts about the element. If `decide` refuses, the
/// reply has the present value.
fn write<'v>(
    call: &mut Call<'_>,
    write: Write<'_>,
    decide: impl FnOnce(&Current) -> Result<Decided<'v>, Answer>,
) -> Result<Flow, Error> {
    let Write { tb, key, kind, expires, wanted } = write;
    answer(call, |call, body| {
        if !is_name(key) || !is_name(tb) {
            return Ok(Answer::failed(REFUSED));
        }
        if let Err(status) = select_table(call, tb, kind) {
            return Ok(Answer::failed(status));
        }
        let current = current(call, tb, key, kind)?;
        let decided = match decide(&current) {
            Ok(decided) => decided,
            Err(answer) => {
                *body = current.body;
                return Ok(answer);
            }
        };
        if let Some(refusal) = wanted.refusal(current.version, false) {
            return Ok(refusal);
        }
        put_decided(call, tb, key, &decided, expires)?;
        let element = Element { version: wanted.written(current.version), expires };
        // If the version changed together with the value, it is correct already.
        if call.tx.element(tb, key)? != Some(element) {
            call.tx.put_element(tb, key, element)?;
        }
        *body = match decided {
            Decided::Score(score) => Some(score_text(score)),
            Decided::Value(Cow::Owned(value)) => Some(value),
            Decided::Value(Cow::Borrowed(_)) | Decided::Member => None,
        };
        Ok(Answer::done(element.version))
    })
}

fn put_decided(
    call: &mut Call<'_>,
    tb: &[u8],
    key: &[u8],
    decided: &Decided<'_>,
    expires: Option<TimeMs>,
) -> Result<(), Error> {
    let (event, name) = match decided {
        Decided::Value(value) => {
            call.tx.hash_set(tb, [(key, &value[..], expires)].into_iter())?;
            (Event::Hash, "hset")
        }
        Decided::Member => {
            call.tx.set_add(tb, [key].into_iter())?;
            (Event::Set, "sadd")
        }
        Decided::Score(score) => {
            call.tx.sorted_set_put(tb, [(key, *score)].into_iter())?;
            (Event::SortedSet, "zadd")
        }
    };
    call.notify(event, name, tb);
    Ok(())
}

fn set_field(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (tb, key, value) = (call.arg(2), call.arg(3), call.arg(4));
    let (expires, wanted) = (expires_arg(call, 5)?, wanted_args(call, 6)?);
    let field = Write { tb, key, kind: Kind::Hash, expires, wanted };
    write(call, field, |_| Ok(Decided::Value(Cow::Borrowed(value))))
}

fn increment(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (tb, key, increment) = (call.arg(2), call.arg(3), call.integer(4)?);
    let (expires, wanted) = (expires_arg(call, 5)?, wanted_args(call, 6)?);
    let field = Write { tb, key, kind: Kind::Hash, expires, wanted };
    write(call, field, |current| {
        let value = current.body.as_deref().map_or(Some(0), parse_i64);
        let sum = value.and_then(|value| value.checked_add(increment)).ok_or(Answer::failed(NOT_INTEGER))?;
        Ok(Decided::Value(Cow::Owned(format_i64(sum).as_bytes().to_vec())))
    })
}

fn add_member(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (tb, key, expires, wanted) = (call.arg(2), call.arg(3), expires_arg(call, 4)?, wanted_args(call, 5)?);
    write(call, Write { tb, key, kind: Kind::Set, expires, wanted }, |_| Ok(Decided::Member))
}

fn set_score(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (tb, score, key, sign) = (call.arg(2), call.integer(3)?, call.arg(4), call.integer(5)?.signum());
    let (expires, wanted) = (expires_arg(call, 6)?, wanted_args(call, 7)?);
    let member = Write { tb, key, kind: Kind::SortedSet, expires, wanted };
    write(call, member, |current| {
        let text = current.body.as_deref();
        if sign == 0 {
            let is_same = text.is_some_and(|text| parse_f64(text) == Some(score as f64));
            let stays =
                is_same && wanted.version <= current.version && !(wanted.is_exact && wanted.version != current.version);
            return if stays { Err(Answer::done(current.version)) } else { Ok(Decided::Score(score as f64)) };
        }
        let sum = text.map_or(Some(0), parse_i64).and_then(|value| value.checked_add(score.checked_mul(sign)?));
        sum.map(|sum| Decided::Score(sum as f64)).ok_or(Answer::failed(NOT_INTEGER))
    })
}
