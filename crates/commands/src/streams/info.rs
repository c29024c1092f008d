//! XINFO: describes streams, their groups and their consumers.
//!
//! Source: behaviour of Valkey 9.1 `t_stream.c`.

use crate::streams::entries::READ;
use crate::streams::groups::{bad_subcommand, no_group_of};
use crate::streams::ids::{write_entries, write_entry, write_id};
use base::TimeMs;
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::help::{HELP, help};
use engine::spec::{Arity, Flags, Keys, Scope, Spec};
use keyspace::stream::{Consumer, Group, Pending, Stream, StreamId};
use std::ops::ControlFlow;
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
    call.reply.array(group.consumers().len());
    for consumer in group.consumers() {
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
        named(reply, "consumers").count(group.consumers().len());
        named(reply, "pending").count(group.pending_count());
        write_progress(reply, stream, group);
    }
    Ok(Flow::Done)
}

/// Writes three pairs: the last delivered id, the number of entries read, and the number that remain.
fn write_progress(reply: &mut Reply<'_>, stream: &Stream, group: &Group) {
    let progress = group.progress();
    write_id(named(reply, "last-delivered-id"), progress.last_id);
    // XSETID and ENTRIESREAD can leave a group with more entries read than were added.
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
    let full_count = full_count(call)?;
    let stream = call.tx.stream(call.args.at(2))?.ok_or(Error::NoSuchKey)?;
    let reply = &mut call.reply;
    reply.map(if full_count.is_some() { 9 } else { 10 });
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
    match full_count {
        Some(count) => write_full(reply, stream, count),
        None => write_brief(reply, stream),
    }
    Ok(Flow::Done)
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
        reply.map(7);
        named(reply, "name").bulk(name);
        write_progress(reply, stream, group);
        named(reply, "pel-count").count(group.pending_count());
        named(reply, "pending").array(group.pending_count().min(count));
        each_pending(group, None, count, |pending| {
            reply.array(4);
            write_id(reply, pending.id);
            reply.bulk(pending.consumer);
            reply.integer(pending.delivered_at.0);
            reply.integer(pending.delivery_count as i64);
        });
        named(reply, "consumers").array(group.consumers().len());
        for consumer in group.consumers() {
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
