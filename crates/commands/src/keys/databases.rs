//! Whole databases: counts their keys, empties and swaps them.
//!
//! Emptying detaches a database's tables and lets another thread free them. SYNC and ASYNC make no difference; they are
//! accepted because clients send them.
//!
//! The AMQP topology and declared queues stay. FLUSHALL removes their messages.
//!
//! Source: behaviour of Valkey 9.1 `db.c`.

use crate::queues::topology;
use base::number::parse_i64;
use base::{DB_COUNT, DbId, PartitionId};
use engine::acl::Categories;
use engine::audit::Audit;
use engine::call::{Call, Flow};
use engine::elements::Elements;
use engine::error::Error;
use engine::nested::Deleted;
use engine::refuse;
use engine::route::{Data, Dispatch, Merge, Route};
use engine::spec::{Arity, Flags, Group, Keys, Scope, Spec};
use engine::touches::{Dbs, Touches};
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use values::databases::TOPOLOGY_KEY;

/// From this size of the deletions of a flush on, space in the journal is checked first.
const LARGE_FLUSH_BYTES: usize = 16 << 10;

const ROW: Spec = Spec {
    name: "",
    arity: Arity::AtLeast(1),
    flags: Flags::WRITE.and(Flags::DANGEROUS),
    keys: Keys::None,
    scope: Scope::Whole,
    group: Group::Server,
    since: "",
    complexity: "O(1) for the caller; freeing is left to another thread",
    summary: "",
    syntax: "[ASYNC | SYNC]",
    handler: flush_db,
    subcommands: &[],
    touches: Touches::BY_FLAGS.also_in(Categories::KEYSPACE),
    route: Route::DEFAULT,
    elements: Elements::Unknown,
};

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "dbsize",
        arity: Arity::Exactly(1),
        flags: Flags::READONLY.and(Flags::FAST),
        scope: Scope::Each,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Returns the number of keys in the selected database.",
        syntax: "",
        handler: db_size,
        route: Route::dispatch(Dispatch::WholeDatabase(Merge::Sum)),
        ..ROW
    },
    Spec {
        name: "flushall",
        touches: ROW.touches.reaching(Dbs::All).audited(Audit::Args(0)),
        since: "1.0.0",
        summary: "Removes all keys from all databases.",
        handler: flush_all,
        route: Route::data(Data::Everywhere),
        ..ROW
    },
    Spec {
        name: "flushdb",
        since: "1.0.0",
        summary: "Removes all keys from the selected database.",
        handler: flush_db,
        route: Route::dispatch(Dispatch::WholeDatabase(Merge::Same)),
        touches: ROW.touches.audited(Audit::Args(0)),
        ..ROW
    },
    Spec {
        name: "swapdb",
        touches: ROW.touches.reaching(Dbs::At(&[1, 2])).audited(Audit::AllArgs),
        arity: Arity::Exactly(3),
        flags: Flags::WRITE.and(Flags::FAST).and(Flags::DANGEROUS),
        since: "4.0.0",
        complexity: "O(1)",
        summary: "Exchanges two databases.",
        syntax: "index1 index2",
        handler: swap,
        ..ROW
    },
];

/// Parses argument `index` as the number of a database.
pub(crate) fn db_index(call: &Call<'_>, index: usize) -> Result<DbId, Error> {
    let number = i32::try_from(call.integer(index)?)
        .map_err(|_| refuse!("ERR value is out of range, value must between {} and {}", i32::MIN, i32::MAX))?;
    db_numbered(number)
}

fn db_numbered(number: i32) -> Result<DbId, Error> {
    let db = u8::try_from(number).ok().filter(|db| usize::from(*db) < DB_COUNT);
    db.map(DbId).ok_or(Error::text("ERR DB index is out of range"))
}

fn db_size(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.tx.load_all_due();
    let (now, mut count) = (call.horizon_of_counts(), 0);
    let _ = call.tx.each_partition(PartitionId(0), |partition, db| {
        count += partition.db(db).key_count(now);
        ControlFlow::<()>::Continue(())
    });
    call.reply.count(count);
    Ok(Flow::Done)
}

fn check_flush_words(call: &Call<'_>) -> Result<(), Error> {
    match call.arg_count() {
        1 => Ok(()),
        2 if call.is_word(1, "SYNC") || call.is_word(1, "ASYNC") => Ok(()),
        _ => Err(Error::Syntax),
    }
}

/// The keys that stay even in FLUSHALL: the topology of the selected database, if it has not been migrated.
fn legacy_topology(call: &mut Call<'_>) -> BTreeSet<Vec<u8>> {
    call.tx.has_legacy_topology().then(|| TOPOLOGY_KEY.to_vec()).into_iter().collect()
}

/// Reads the spilled hashes that may be a topology that has not been migrated.
fn load_legacy_topologies(call: &mut Call<'_>) -> Result<(), Error> {
    let selected = call.tx.db();
    let loaded = (0..DB_COUNT as u8).try_for_each(|db| {
        call.tx.set_db(DbId(db));
        if call.tx.has_legacy_topology() { call.tx.topology().map(drop) } else { Ok(()) }
    });
    call.tx.set_db(selected);
    Ok(loaded?)
}

/// Checks that deletions of so many bytes can be journaled.
fn ensure_flush_fits(call: &Call<'_>, bytes: usize) -> Result<(), Error> {
    if bytes < LARGE_FLUSH_BYTES { Ok(()) } else { call.ensure_room_for(keyspace::tx::reserve::Claim::Flush, bytes) }
}

fn flush_db(call: &mut Call<'_>) -> Result<Flow, Error> {
    check_flush_words(call)?;
    let mut kept = BTreeSet::from_iter(topology::named_queues(call)?);
    kept.extend(legacy_topology(call));
    let is_final = !call.is_undoable();
    call.ensure_flush_memory(call.tx.flush_memory_bytes(&kept, is_final))?;
    ensure_flush_fits(call, call.tx.flush_bytes(&kept, is_final))?;
    call.tx.flush_db_except(&kept, is_final);
    call.report_deleted(Deleted::Database(call.tx.db()));
    call.reply.ok();
    Ok(Flow::Done)
}

fn flush_all(call: &mut Call<'_>) -> Result<Flow, Error> {
    check_flush_words(call)?;
    load_legacy_topologies(call)?;
    let selected = call.tx.db();
    let (mut bytes, mut memory_bytes) = (0, 0);
    for db in 0..DB_COUNT as u8 {
        call.tx.set_db(DbId(db));
        let kept = legacy_topology(call);
        bytes += call.tx.flush_bytes(&kept, false);
        memory_bytes += call.tx.flush_memory_bytes(&kept, false);
    }
    call.tx.set_db(selected);
    call.ensure_flush_memory(memory_bytes)?;
    ensure_flush_fits(call, bytes)?;
    for db in 0..DB_COUNT as u8 {
        call.tx.set_db(DbId(db));
        let kept = legacy_topology(call);
        call.tx.flush_db_except(&kept, false);
    }
    call.tx.set_db(selected);
    call.report_deleted(Deleted::All);
    call.reply.ok();
    Ok(Flow::Done)
}

fn has_topology(call: &mut Call<'_>, db: DbId) -> bool {
    let selected = call.tx.db();
    call.tx.set_db(db);
    let has_topology = call.tx.has_hidden_topology() || call.tx.has_legacy_topology();
    call.tx.set_db(selected);
    has_topology
}

fn swap(call: &mut Call<'_>) -> Result<Flow, Error> {
    let number = |index: usize| parse_i64(call.arg(index)).and_then(|number| i32::try_from(number).ok());
    let one = number(1).ok_or(Error::text("ERR invalid first DB index"))?;
    let other = number(2).ok_or(Error::text("ERR invalid second DB index"))?;
    let (one, other) = (db_numbered(one)?, db_numbered(other)?);
    if one != other {
        load_legacy_topologies(call)?;
        if has_topology(call, one) || has_topology(call, other) {
            return Err(Error::text("ERR a database with AMQP declarations cannot be swapped"));
        }
        call.tx.swap_dbs(one, other);
    }
    call.reply.ok();
    Ok(Flow::Done)
}
