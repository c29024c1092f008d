//! XINFO: describes streams, their groups and their consumers.
//!
//! Source: behaviour of Valkey 9.1 `t_stream.c`.

use crate::streams::entries::READ;
use crate::streams::groups::{bad_subcommand, no_group_of};
use crate::streams::ids::{write_entries, write_entry, write_id};
use crate::streams::producers::is_outside;
use crate::streams::release::{consumer_count, consumers_of, owner_of};
use base::TimeMs;
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::help::{HELP, help};
use engine::spec::{Arity, Flags, Keys, Scope, Spec};
use std::ops::ControlFlow;
use values::stream::{Consumer, Group, Pending, Producers, Stream, StreamId};
use wire::reply::Reply;

/// Entries of each list that FULL shows without COUNT.
const COUNT_DEFAULT: usize = 10;

const SUBCOMMAND: Spec = Spec {
    arity: Arity::Exactly(3),
    flags: Flags::READONLY,
    keys: Keys::Range { first: 2, last: 2, step: 1 },
    complexity: "O(1)",
    syntax: "key",
    ..READ
};

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[Spec {
    name: "xinfo",
    arity: Arity::AtLeast(2),
    flags: Flags::NONE,
    keys: Keys::None,
    scope: Scope::Nothing,
    complexity: "Depends on subcommand.",
    summary: "A container for commands that look into streams.",
    syntax: "subcommand [arg [arg ...]]",
    handler: help,
    subcommands: &[
        Spec {
            name: "consumers",
            arity: Arity::Exactly(4),
            complexity: "O(N) for N consumers",
            summary: "Returns the consumers of a group.",
            syntax: "key group",
            handler: consumers,
            ..SUBCOMMAND
        },
        Spec {
            name: "groups",
            complexity: "O(N) for N groups",
            summary: "Returns the consumer groups of a stream.",
            handler: groups,
            ..SUBCOMMAND
        },
        HELP,
        Spec {
            name: "stream",
            arity: Arity::AtLeast(3),
            complexity: "O(1); with FULL O(N) for N entries and pending entries shown",
            summary: "Returns facts about a stream.",
            syntax: "key [FULL [COUNT count]]",
            handler: stream,
            ..SUBCOMMAND
        },
    ],
    ..READ
}];

/// Writes a name. Its value must follow.
fn named<'r, 'o>(reply: &'r mut Reply<'o>, name: &str) -> &'r mut Reply<'o> {
    reply.bulk(name.as_bytes());
    reply
}

fn write_known(reply: &mut Reply<'_>, number: Option<i64>) {
    match number {
        Some(number) => reply.integer(number),
        None => reply.null(),
    }
}

/// A time, or -1 for none.
fn time_or_never(time: Option<TimeMs>) -> i64 {
    time.map_or(-1, |at| at.0)
}

fn consumers(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, name, now) = (call.arg(2), call.arg(3), call.now());
    let stream = call.tx.stream(key)?.ok_or(Error::NoSuchKey)?;
    let group = stream.group(name).ok_or_else(|| no_group_of(key, name))?;
    call.reply.array(consumer_count(group));
    for consumer in consumers_of(group) {
        let reply = &mut call.reply;
        reply.map(4);
        named(reply, "name").bulk(consumer.name());
        named(reply, "pending").count(consumer.pending_count());
        named(reply, "idle").integer(now.0.saturating_sub(consumer.seen_at().0).max(0));
        let inactive = consumer.active_at().map_or(-1, |at| now.0.saturating_sub(at.0));
        named(reply, "inactive").integer(inactive);
    }
    Ok(Flow::Done)
}

fn groups(call: &mut Call<'_>) -> Result<Flow, Error> {
    let stream = call.tx.stream(call.args.at(2))?.ok_or(Error::NoSuchKey)?;
    call.reply.array(stream.groups().len());
    for (name, group) in stream.groups() {
        let reply = &mut call.reply;
        reply.map(6);
        named(reply, "name").bulk(name);
        named(reply, "consumers").count(consumer_count(group));
        named(reply, "pending").count(group.pending_count());
        write_progress(reply, stream, group);
    }
    Ok(Flow::Done)
}

/// Writes three pairs: the last delivered id, the number of entries read, and the number that remain.
fn write_progress(reply: &mut Reply<'_>, stream: &Stream, group: &Group) {
    let progress = group.progress();
    write_id(named(reply, "last-delivered-id"), progress.last_id);
    // XSETID can leave a group with more entries read than were added.
    let entries_read = progress.entries_read.map(|count| count.min(stream.counters().entries_added));
    write_known(named(reply, "entries-read"), entries_read.map(|count| count as i64));
    write_known(named(reply, "lag"), stream.lag(group).map(|lag| lag.max(0)));
}

/// How many elements of each list FULL shows; `None` without FULL.
fn full_count(call: &Call<'_>) -> Result<Option<usize>, Error> {
    let fits = match call.arg_count() {
        3 => return Ok(None),
        4 => call.is_word(3, "FULL"),
        6 => call.is_word(3, "FULL") && call.is_word(4, "COUNT"),
        _ => false,
    };
    if !fits {
        return Err(bad_subcommand(call));
    }
    if call.arg_count() == 4 {
        return Ok(Some(COUNT_DEFAULT));
    }
    Ok(Some(match usize::try_from(call.integer(5)?) {
        Ok(0) => usize::MAX,
        Ok(count) => count,
        Err(_) => COUNT_DEFAULT,
    }))
}

fn stream(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (full_count, now) = (full_count(call)?, call.now());
    let stream = call.tx.stream(call.args.at(2))?.ok_or(Error::NoSuchKey)?;
    let reply = &mut call.reply;
    // Clients that predate the fields of producers may count the fields.
    reply.map(if full_count.is_some() { 9 } else { 10 } + stream.producers().map_or(0, |_| 6));
    named(reply, "length").integer(stream.len() as i64);
    // Here the index of the blocks is no radix tree. These fields still grow with the stream, which is what tools for
    // Redis look at.
    named(reply, "radix-tree-keys").count(stream.block_count());
    named(reply, "radix-tree-nodes").count(stream.block_count() + 1);
    let counters = stream.counters();
    write_id(named(reply, "last-generated-id"), counters.last_id);
    write_id(named(reply, "max-deleted-entry-id"), counters.max_deleted_id);
    named(reply, "entries-added").integer(counters.entries_added as i64);
    write_id(named(reply, "recorded-first-entry-id"), stream.first_id().unwrap_or_default());
    stream.producers().into_iter().for_each(|producers| write_producers(reply, producers, now));
    match full_count {
        Some(count) => write_full(reply, stream, count),
        None => write_brief(reply, stream),
    }
    Ok(Flow::Done)
}

fn write_producers(reply: &mut Reply<'_>, producers: &Producers, now: TimeMs) {
    let state = producers.state();
    let count_of = |(producer, _)| {
        let old = producers.messages_of(producer).take_while(|(_, entry)| is_outside(state.window, *entry, now));
        producers.count_of(producer) - old.count()
    };
    let counts = || producers.oldest().map(count_of).filter(|count| 0 < *count);
    named(reply, "idmp-duration").integer(state.window.seconds as i64);
    named(reply, "idmp-maxsize").integer(state.window.count_max as i64);
    named(reply, "pids-tracked").count(counts().count());
    named(reply, "iids-tracked").count(counts().sum());
    named(reply, "iids-added").integer(state.added_count as i64);
    named(reply, "iids-duplicates").integer(state.duplicate_count as i64);
}

fn write_brief(reply: &mut Reply<'_>, stream: &Stream) {
    named(reply, "groups").count(stream.groups().len());
    let first = stream.range(StreamId::MIN, StreamId::MAX).next();
    let last = stream.range_back(StreamId::MIN, StreamId::MAX).next();
    for (name, entry) in [("first-entry", first), ("last-entry", last)] {
        match entry {
            Some(entry) => write_entry(named(reply, name), &entry),
            None => named(reply, name).null(),
        }
    }
}

fn write_full(reply: &mut Reply<'_>, stream: &Stream, count: usize) {
    write_entries(named(reply, "entries"), stream, (StreamId::MIN, StreamId::MAX), false, count);
    named(reply, "groups").array(stream.groups().len());
    for (name, group) in stream.groups() {
        let released = group.consumer(rdb::NO_CONSUMER);
        reply.map(7 + usize::from(released.is_some()));
        named(reply, "name").bulk(name);
        write_progress(reply, stream, group);
        named(reply, "pel-count").count(group.pending_count());
        if let Some(released) = released {
            named(reply, "nacked-count").count(released.pending_count());
        }
        named(reply, "pending").array(group.pending_count().min(count));
        each_pending(group, None, count, |pending| {
            reply.array(4);
            write_id(reply, pending.id);
            reply.bulk(owner_of(&pending).unwrap_or_default());
            reply.integer(pending.delivered_at.0);
            reply.integer(pending.delivery_count as i64);
        });
        named(reply, "consumers").array(consumer_count(group));
        for consumer in consumers_of(group) {
            write_full_consumer(reply, group, consumer, count);
        }
    }
}

fn write_full_consumer(reply: &mut Reply<'_>, group: &Group, consumer: &Consumer, count: usize) {
    reply.map(5);
    named(reply, "name").bulk(consumer.name());
    named(reply, "seen-time").integer(consumer.seen_at().0);
    named(reply, "active-time").integer(time_or_never(consumer.active_at()));
    named(reply, "pel-count").count(consumer.pending_count());
    named(reply, "pending").array(consumer.pending_count().min(count));
    each_pending(group, Some(consumer), count, |pending| {
        reply.array(3);
        write_id(reply, pending.id);
        reply.integer(pending.delivered_at.0);
        reply.integer(pending.delivery_count as i64);
    });
}

/// Calls `each` with the first `count` pending entries of a group, or of one consumer. `count` must not be 0.
fn each_pending(group: &Group, consumer: Option<&Consumer>, mut count: usize, mut each: impl FnMut(Pending<'_>)) {
    let _ = group.visit_pending(consumer, (StreamId::MIN, StreamId::MAX), |pending| {
        each(pending);
        count -= 1;
        if 0 < count { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
}
