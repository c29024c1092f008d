//! MEMORY: where memory goes.
//!
//! Figures are of keys, values and their tables, as the engine counts them exactly; the rest of the process is seen
//! only in its resident size.

use crate::keys::scan::{Among, KeyScan, ScanOptions, Walked, cursor, key_counts, walk_keys};
use base::PartitionId;
use base::number::parse_i64;
use engine::acl::ReadableKeys;
use engine::bounds::PREFIXES_SHOWN;
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::help::{HELP, help};
use engine::host::Memory;
use engine::route::{Cursor, Dispatch, Merge, Route};
use engine::spec::{Arity, Flags, Keys, ROW, Scope, Spec};
use engine::touches::{KeyUse, Touches};
use keyspace::index::entry::EntryRef;
use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, HashMap};
use std::ops::ControlFlow;

/// Bytes of a key's place in the table of its partition.
const SLOT_BYTES: usize = 8;
/// Prefixes that it tells apart. Keys with further ones are counted with those that have none.
const PREFIXES_MAX: usize = 10_000;
/// The largest keys of a sample are too rare to stand for others. An estimate multiplies only the size of the smallest of
/// this many, and counts the excess once. Otherwise one large key could make it many times the memory in use.
const OUTLIERS_COUNT: usize = 10;
/// Keys that one call of MEMORY LARGEST returns.
const LARGEST_SHOWN: usize = 20;
/// Below this, figures are too small to tell anything.
const DIAGNOSED_BYTES_MIN: u64 = 5 << 20;

/// The row of MEMORY.
pub const MEMORY: Spec = Spec {
    name: "memory",
    arity: Arity::AtLeast(2),
    since: "4.0.0",
    complexity: "Depends on subcommand.",
    summary: "A container for commands about memory.",
    syntax: "subcommand [arg [arg ...]]",
    handler: help,
    subcommands: &[
        Spec {
            name: "doctor",
            arity: Arity::Exactly(2),
            scope: Scope::Each,
            since: "4.0.0",
            summary: "Says what is remarkable about memory.",
            handler: doctor,
            route: Route::NODE_REPORT,
            ..ROW
        },
        Spec { route: Route::NODE_REPORT, ..HELP },
        Spec {
            name: "largest",
            arity: Arity::AtLeast(3),
            flags: Flags::READONLY,
            scope: Scope::Each,
            since: "larder 0.1",
            complexity: "O(COUNT) for each call, O(N) for a walk over N keys",
            summary: "Iterates over the keys as SCAN does. Each call returns the largest keys it examined, with their memory usage in bytes.",
            syntax: "cursor [MATCH pattern] [COUNT count] [TYPE type]",
            handler: largest,
            route: Route::dispatch(Dispatch::Cursor(Cursor::at(2))),
            ..ROW
        },
        Spec {
            name: "malloc-stats",
            arity: Arity::Exactly(2),
            since: "4.0.0",
            summary: "Returns the allocator's own figures, where it has any.",
            handler: malloc_stats,
            route: Route::NODE_REPORT,
            ..ROW
        },
        Spec {
            name: "prefixes",
            arity: Arity::AtLeast(2),
            flags: Flags::READONLY.and(Flags::DANGEROUS),
            scope: Scope::Each,
            since: "larder 0.1",
            complexity: "O(N) for N keys in the database, one partition at a time, or O(SAMPLES)",
            summary: "Returns the key count and memory usage of each prefix, largest first. With SAMPLES, estimates them from about that many keys.",
            syntax: "[SEPARATOR separator] [DEPTH parts] [COUNT count] [SAMPLES count]",
            handler: prefixes,
            route: Route::dispatch(Dispatch::WholeDatabase(Merge::Prefixes)),
            ..ROW
        },
        Spec {
            name: "purge",
            arity: Arity::Exactly(2),
            since: "4.0.0",
            summary: "Does nothing: the allocator gives memory back by itself.",
            handler: purge,
            route: Route::NODE_REPORT,
            ..ROW
        },
        Spec {
            name: "stats",
            arity: Arity::Exactly(2),
            scope: Scope::Each,
            since: "4.0.0",
            complexity: "O(N) where N is the number of partitions",
            summary: "Returns what takes memory.",
            handler: stats,
            route: Route::NODE_REPORT,
            ..ROW
        },
        Spec {
            name: "usage",
            touches: Touches::keys(&[KeyUse::RO]),
            arity: Arity::AtLeast(3),
            flags: Flags::READONLY,
            keys: Keys::Range { first: 2, last: 2, step: 1 },
            scope: Scope::Keys,
            since: "4.0.0",
            summary: "Returns the memory that a key and its value take.",
            syntax: "key [SAMPLES count]",
            handler: usage,
            ..ROW
        },
    ],
    route: Route::NODE_REPORT,
    ..ROW
};

/// SAMPLES is checked and otherwise of no use: every collection knows its size.
fn usage(call: &mut Call<'_>) -> Result<Flow, Error> {
    let mut at = 3;
    while at < call.arg_count() {
        if !call.is_word(at, "SAMPLES") || at + 1 == call.arg_count() {
            return Err(Error::Syntax);
        }
        if parse_i64(call.arg(at + 1)).ok_or(Error::NotInteger)? < 0 {
            return Err(Error::Syntax);
        }
        at += 2;
    }
    match call.tx.peek(call.arg(2)) {
        None => call.reply.null(),
        Some(found) => call.reply.count(bytes_of(&call.tx.entry(found))),
    }
    Ok(Flow::Done)
}

/// Bytes that a key and its value take in memory.
fn bytes_of(entry: &EntryRef<'_>) -> usize {
    let page_bytes =
        if let keyspace::index::entry::Stored::Boxed(value) = entry.stored() { value.page_bytes() } else { 0 };
    entry.heap_bytes() + page_bytes + SLOT_BYTES
}

fn largest(call: &mut Call<'_>) -> Result<Flow, Error> {
    let cursor = cursor(call, 2)?;
    let options = ScanOptions::parse(call.args.skip(3), Walked::Keys)?;
    let mut largest: BTreeSet<(Reverse<usize>, Vec<u8>)> = BTreeSet::new();
    let readable = ReadableKeys::of_call(call);
    let next = walk_keys(&mut call.tx, cursor, Among::Keys, options.count, |entry| {
        let bytes = Reverse(bytes_of(entry));
        let is_full = LARGEST_SHOWN <= largest.len();
        let is_too_small = is_full && largest.last().is_some_and(|(least, _)| *least <= bytes);
        if is_too_small || !options.selects(entry) || !readable.contains(entry.key()) {
            return;
        }
        largest.insert((bytes, entry.key().to_vec()));
        if is_full {
            largest.pop_last();
        }
    })?;
    call.reply.array(2);
    call.reply.bulk(next.to_string().as_bytes());
    call.reply.array(largest.len());
    for (Reverse(bytes), key) in largest {
        call.reply.array(2);
        call.reply.bulk(&key);
        call.reply.count(bytes);
    }
    Ok(Flow::Done)
}

/// What the keys with one prefix take.
#[derive(Clone, Copy, Default)]
struct Sum {
    key_count: usize,
    bytes: usize,
    /// Further bytes, which an estimate does not multiply.
    excess_bytes: usize,
}

/// The start of a name up to its `depth`th separator, or the last one before; empty if there is none.
fn prefix_of<'k>(key: &'k [u8], separator: &[u8], depth: usize) -> &'k [u8] {
    let ends = (0..key.len()).filter(|at| key[*at..].starts_with(separator)).map(|at| at + separator.len());
    &key[..ends.take(depth).last().unwrap_or(0)]
}

fn prefixes(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (mut separator, mut depth, mut shown_count, mut samples) = (&b":"[..], 1, PREFIXES_SHOWN, usize::MAX);
    for at in (2..call.arg_count()).step_by(2) {
        let value = if at + 1 < call.arg_count() { call.arg(at + 1) } else { return Err(Error::Syntax) };
        let count = || parse_i64(value).filter(|count| 0 < *count).ok_or(Error::NotInteger);
        if call.is_word(at, "SEPARATOR") && !value.is_empty() {
            separator = value;
        } else if call.is_word(at, "DEPTH") {
            depth = count()? as usize;
        } else if call.is_word(at, "COUNT") {
            shown_count = count()? as usize;
        } else if call.is_word(at, "SAMPLES") {
            samples = count()? as usize;
        } else {
            return Err(Error::Syntax);
        }
    }
    let (now, key_count) = (call.expiry_cutoff(), key_counts(call).iter().sum::<usize>());
    let (is_sample, readable) = (samples < key_count, ReadableKeys::of_call(call));
    let (mut sums, mut seen_count): (HashMap<Vec<u8>, Sum>, usize) = Default::default();
    let mut outliers = BinaryHeap::<Reverse<(usize, Vec<u8>)>>::new();
    let walked = call.tx.each_partition(PartitionId(0), |partition, db| {
        // The same share of each partition: keys with a hash tag in common are in one.
        let count = if is_sample { (partition.db(db).entry_count() * samples).div_ceil(key_count) } else { usize::MAX };
        let mut walk = KeyScan::new(0, Among::Keys, count, now, |entry| {
            if !readable.contains(entry.key()) {
                return;
            }
            let mut prefix = prefix_of(entry.key(), separator, depth);
            if PREFIXES_MAX <= sums.len() && !sums.contains_key(prefix) {
                prefix = b"";
            }
            let bytes = bytes_of(entry);
            match sums.get_mut(prefix) {
                Some(sum) => *sum = Sum { key_count: sum.key_count + 1, bytes: sum.bytes + bytes, ..*sum },
                None => drop(sums.insert(prefix.to_vec(), Sum { key_count: 1, bytes, excess_bytes: 0 })),
            }
            if outliers.len() == OUTLIERS_COUNT && outliers.peek().is_some_and(|Reverse((least, _))| *least < bytes) {
                outliers.pop();
            }
            if outliers.len() < OUTLIERS_COUNT {
                outliers.push(Reverse((bytes, prefix.to_vec())));
            }
        });
        let stepped = walk.step_through(partition, db).break_value();
        seen_count += walk.seen_count;
        stepped.and_then(Result::err).map_or(ControlFlow::Continue(()), ControlFlow::Break)
    });
    walked.break_value().map_or(Ok(()), Err)?;
    let estimated = |figure: usize| {
        if is_sample { (figure as u128 * key_count as u128 / seen_count.max(1) as u128) as usize } else { figure }
    };
    let usual_bytes_max = outliers.peek().map_or(0, |Reverse((bytes, _))| *bytes);
    for Reverse((bytes, prefix)) in outliers {
        let sum = sums.get_mut(&prefix).expect("every counted key has a sum");
        sum.bytes -= bytes - usual_bytes_max;
        sum.excess_bytes += bytes - usual_bytes_max;
    }
    let row = |(prefix, sum): (Vec<u8>, Sum)| (Reverse(estimated(sum.bytes) + sum.excess_bytes), prefix, sum.key_count);
    let mut list: Vec<_> = sums.into_iter().map(row).collect();
    list.sort();
    list.truncate(shown_count);
    call.reply.array(list.len());
    for (Reverse(bytes), prefix, key_count) in list {
        call.reply.array(3);
        call.reply.bulk(&prefix);
        call.reply.count(estimated(key_count));
        call.reply.count(bytes);
    }
    Ok(Flow::Done)
}

fn purge(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.reply.ok();
    Ok(Flow::Done)
}

fn malloc_stats(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.reply.bulk(b"Stats not supported for the current allocator");
    Ok(Flow::Done)
}

fn stats(call: &mut Call<'_>) -> Result<Flow, Error> {
    let memory = call.host.memory(&call.tx.stats());
    let reply = &mut call.reply;
    let percent = |part: u64, whole: u64| 100.0 * part as f64 / whole.max(1) as f64;
    let integers = [
        ("peak.allocated", memory.peak_bytes as i64),
        ("total.allocated", memory.used_bytes as i64),
        ("startup.allocated", 0),
        ("replication.backlog", 0),
        ("clients.slaves", 0),
        ("clients.normal", memory.clients_bytes as i64),
        ("cluster.links", 0),
        ("aof.buffer", 0),
        ("lua.caches", 0),
        ("functions.caches", 0),
        ("overhead.db.hashtable.lut", memory.table_bytes() as i64),
        ("overhead.db.hashtable.rehashing", 0),
        ("overhead.total", memory.overhead_bytes() as i64),
        ("db.dict.rehashing.count", 0),
        ("keys.count", memory.key_count as i64),
        ("keys.bytes-per-key", (memory.used_bytes / memory.key_count.max(1)) as i64),
        ("dataset.bytes", memory.dataset_bytes() as i64),
        ("fragmentation.bytes", memory.process_bytes as i64 - memory.used_bytes as i64),
    ];
    let doubles = [
        ("dataset.percentage", percent(memory.dataset_bytes(), memory.used_bytes)),
        ("peak.percentage", percent(memory.used_bytes, memory.peak_bytes)),
        ("fragmentation", memory.process_ratio()),
    ];
    reply.map(integers.len() + doubles.len() + memory.tables.len());
    for (name, value) in integers {
        reply.bulk(name.as_bytes());
        reply.integer(value);
    }
    for (name, value) in doubles {
        reply.bulk(name.as_bytes());
        reply.double(value);
    }
    for (db, bytes) in memory.tables {
        reply.bulk(format!("db.{}", db.0).as_bytes());
        reply.map(1);
        reply.bulk(b"overhead.hashtable.main");
        reply.integer(bytes as i64);
    }
    Ok(Flow::Done)
}

fn doctor(call: &mut Call<'_>) -> Result<Flow, Error> {
    call.reply.verbatim(*b"txt", diagnosis(&call.host.memory(&call.tx.stats())).as_bytes());
    Ok(Flow::Done)
}

fn diagnosis(memory: &Memory) -> String {
    if memory.used_bytes < DIAGNOSED_BYTES_MIN {
        return "This server holds too little data for its memory to tell anything.\n".to_owned();
    }
    let mut found = Vec::new();
    if memory.used_bytes * 3 / 2 < memory.peak_bytes {
        found.push("The peak was far higher than what is used now: memory may be held for it in vain.");
    }
    if 1.4 < memory.process_ratio() {
        found.push("The process takes far more memory than keys and values do: buffers or fragmentation.");
    }
    if memory.effective_limit_bytes != 0 && memory.effective_limit_bytes < memory.used_bytes + memory.used_bytes / 10 {
        found.push("The memory limit is all but reached: values are spilled, evicted or refused.");
    }
    if found.is_empty() {
        return "Nothing is remarkable about memory.\n".to_owned();
    }
    format!("* {}\n", found.join("\n* "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn memory(used_bytes: u64, peak_bytes: u64, process_bytes: u64, limit_bytes: u64) -> Memory {
        let tables = Vec::new();
        Memory {
            used_bytes,
            peak_bytes,
            process_bytes,
            limit_bytes,
            effective_limit_bytes: limit_bytes,
            clients_bytes: 0,
            tables,
            key_count: 1,
        }
    }

    #[test]
    fn a_prefix_ends_behind_a_separator() {
        for (key, depth, expected) in [
            ("user:1:name", 1, "user:"),
            ("user:1:name", 2, "user:1:"),
            ("user:1:name", 9, "user:1:"),
            ("plain", 1, ""),
            (":", 1, ":"),
        ] {
            assert_eq!(prefix_of(key.as_bytes(), b":", depth), expected.as_bytes(), "{key} {depth}");
        }
        assert_eq!(prefix_of(b"a::b", b"::", 1), b"a::");
    }

    #[test]
    fn a_diagnosis_names_what_is_wrong_and_nothing_else() {
        let mib = 1 << 20;
        assert!(diagnosis(&memory(1, 100, 100, 0)).contains("too little"));
        assert!(diagnosis(&memory(100 * mib, 100 * mib, 120 * mib, 0)).contains("Nothing"));
        let all = diagnosis(&memory(100 * mib, 200 * mib, 200 * mib, 105 * mib));
        assert_eq!(all.lines().count(), 3);
    }
}
