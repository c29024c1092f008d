//! SCAN, KEYS and RANDOMKEY, and the options that SCAN shares with HSCAN, SSCAN and ZSCAN.
//!
//! ```text
//! cursor   partition:16 | the table's own cursor:40        0 at the start and at the end
//! ```
//!
//! The table's cursor stays valid while the table grows and shrinks, and partitions are scanned in order. So a key that
//! exists from the first call to the last is always returned. A call continues from partition to partition until it has
//! seen COUNT keys, so a small database is returned at once.
//!
//! Deliberately no lock across partitions. SCAN and KEYS may show two partitions at two different moments, as two calls
//! of SCAN would.
//!
//! Source: behaviour of Valkey 9.1 `db.c`. The cursor was invented by P. Noordhuis for Redis's `dict.c`.

use base::glob::{Case, glob_matches};
use base::number::parse_u64;
use base::{PartitionId, TimeMs};
use engine::call::{Call, Flow};
use engine::elements::Elements;
use engine::error::Error;
use engine::random::Random;
use engine::route::{Cursor, Dispatch, Merge, Route};
use engine::spec::{Arity, Flags, Group, Keys, Scope, Spec};
use engine::touches::Touches;
use keyspace::database::has_expired;
use keyspace::index::entry::EntryRef;
use keyspace::{Partition, Tx};
use std::ops::ControlFlow;
use values::table::CURSOR_BITS;
use wire::args::Args;
use wire::reply::{Mark, Reply};

/// Default of COUNT.
const COUNT_DEFAULT: usize = 10;
/// Most buckets that are read for each requested element. Otherwise a table with many empty buckets would block its
/// partition.
const STEPS_PER_ELEMENT_MAX: usize = 10;
/// After this many draws, RANDOMKEY returns the first key that has not expired.
const DRAWS_MAX: usize = 100;
/// It searches so many keys at a time, because each step reads every key file.
const SEARCHED_COUNT: usize = 1024;
/// The types that clients can select.
const TYPES: [&str; 9] = ["string", "list", "set", "zset", "hash", "stream", "queue", "ReJSON-RL", "MBbloom--"];

const _: () = assert!(CURSOR_BITS + u16::BITS < u64::BITS, "a cursor must be a positive number to every client");

const ROW: Spec = Spec {
    name: "",
    arity: Arity::Exactly(1),
    flags: Flags::READONLY,
    keys: Keys::None,
    scope: Scope::Each,
    group: Group::Generic,
    since: "",
    complexity: "",
    summary: "",
    syntax: "",
    handler: scan,
    subcommands: &[],
    touches: Touches::BY_FLAGS,
    route: Route::DEFAULT,
    elements: Elements::Unknown,
};

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "keys",
        arity: Arity::Exactly(2),
        flags: Flags::READONLY.and(Flags::DANGEROUS),
        since: "1.0.0",
        complexity: "O(N) for N keys in the database, one partition at a time",
        summary: "Returns the names of all keys that match a pattern.",
        syntax: "pattern",
        handler: keys,
        route: Route::dispatch(Dispatch::WholeDatabase(Merge::Joined)),
        ..ROW
    },
    Spec {
        name: "randomkey",
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Returns the name of a random key.",
        handler: random_key,
        route: Route::dispatch(Dispatch::WholeDatabase(Merge::Random)),
        ..ROW
    },
    Spec {
        name: "scan",
        arity: Arity::AtLeast(2),
        since: "2.8.0",
        complexity: "O(COUNT) for each call, O(N) for a walk over N keys",
        summary: "Iterates over the keys of the database. Each call returns some of them.",
        syntax: "cursor [MATCH pattern] [COUNT count] [TYPE type]",
        handler: scan,
        route: Route::dispatch(Dispatch::Cursor(Cursor { is_per_master: true, ..Cursor::at(1) })),
        ..ROW
    },
];

/// What is scanned. The options depend on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Walked {
    /// Keys of a database.
    Keys,
    /// Fields of a hash.
    Hash,
    /// Members of a set.
    Set,
    /// Members of a sorted set.
    SortedSet,
}

/// The options of SCAN and its variants.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScanOptions<'a> {
    pattern: Option<&'a [u8]>,
    /// Number of elements to examine.
    pub(crate) count: usize,
    kind: Option<&'static str>,
    /// Whether values are returned, too.
    pub(crate) values: bool,
}

impl<'a> ScanOptions<'a> {
    /// Parses all of `words`.
    pub(crate) fn parse(words: Args<'a>, walked: Walked) -> Result<ScanOptions<'a>, Error> {
        let mut options = ScanOptions { pattern: None, count: COUNT_DEFAULT, kind: None, values: true };
        let mut words = words.iter();
        while let Some(word) = words.next() {
            match &word.to_ascii_uppercase()[..] {
                b"COUNT" => options.count = count(words.next().ok_or(Error::Syntax)?)?,
                b"MATCH" => options.pattern = pattern(words.next().ok_or(Error::Syntax)?),
                b"TYPE" if walked == Walked::Keys => options.kind = Some(kind(words.next().ok_or(Error::Syntax)?)),
                b"NOVALUES" if walked == Walked::Hash => options.values = false,
                b"NOVALUES" => return Err(Error::text("ERR NOVALUES option can only be used in HSCAN")),
                b"NOSCORES" if walked == Walked::SortedSet => options.values = false,
                b"NOSCORES" => return Err(Error::text("ERR NOSCORES option can only be used in ZSCAN")),
                _ => return Err(Error::Syntax),
            }
        }
        Ok(options)
    }

    /// Whether this key is selected.
    pub(crate) fn selects(&self, entry: &EntryRef<'_>) -> bool {
        self.kind.is_none_or(|kind| entry.kind().name() == kind) && self.matches(entry.key())
    }

    /// Whether an element with this name is selected.
    pub(crate) fn matches(&self, name: &[u8]) -> bool {
        fits(self.pattern, name)
    }
}

/// The pattern, unless it selects everything: only `*` also matches the empty name.
fn pattern(word: &[u8]) -> Option<&[u8]> {
    (word != b"*").then_some(word)
}

fn fits(pattern: Option<&[u8]>, name: &[u8]) -> bool {
    pattern.is_none_or(|pattern| {
        budget::expect_work(name.len(), pattern.len());
        glob_matches(pattern, name, Case::Sensitive)
    })
}

fn count(word: &[u8]) -> Result<usize, Error> {
    let count = base::number::parse_i64(word).ok_or(Error::NotInteger)?;
    usize::try_from(count).ok().filter(|count| 0 < *count).ok_or(Error::Syntax)
}

/// The name of a type. Unknown types, such as those of other modules, select no key.
fn kind(word: &[u8]) -> &'static str {
    TYPES.into_iter().find(|name| word.eq_ignore_ascii_case(name.as_bytes())).unwrap_or_default()
}

/// Which part of the keys a cursor of SCAN is in. While the keys of one part are scanned, a name can be returned twice; later, it
/// cannot.
pub fn part_of(cursor: u64) -> u64 {
    cursor >> CURSOR_BITS
}

/// Parses argument `index` as a cursor.
pub(crate) fn cursor(call: &Call<'_>, index: usize) -> Result<u64, Error> {
    parse_u64(call.arg(index)).ok_or(Error::text("ERR invalid cursor"))
}

/// Turns the `count` elements since `start` into the reply of SCAN and its variants, which begins with the next cursor.
pub(crate) fn reply_scanned(reply: &mut Reply<'_>, start: Mark, cursor: u64, count: usize) {
    reply.header_since(start, |reply| {
        reply.array(2);
        reply.bulk(cursor.to_string().as_bytes());
        reply.array(count);
    });
}

/// Which keys a scan examines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Among {
    /// All.
    Keys,
    /// Queues, which it finds without a look at other keys.
    Queues,
}

/// A walk over some keys: one call of SCAN.
pub(crate) struct KeyScan<F> {
    among: Among,
    /// Number of keys to examine.
    count: usize,
    /// Called for each that has not expired.
    each: F,
    now: TimeMs,
    /// The cursor inside the current partition.
    point: u64,
    /// How many were examined.
    pub(crate) seen_count: usize,
    step_count: usize,
}

impl<F: FnMut(&EntryRef<'_>)> KeyScan<F> {
    /// Starts at `cursor`, inside the partition that it names.
    pub(crate) fn new(cursor: u64, among: Among, count: usize, now: TimeMs, each: F) -> Self {
        let point = cursor & ((1 << CURSOR_BITS) - 1);
        KeyScan { among, count, each, now, point, seen_count: 0, step_count: 0 }
    }

    fn is_long_enough(&self) -> bool {
        let steps_max = self.count.saturating_mul(STEPS_PER_ELEMENT_MAX);
        self.count <= self.seen_count || steps_max <= self.step_count
    }

    /// Scans `partition`. Returns `Break` with the cursor for the next call if this one has seen enough.
    pub(crate) fn step_through(&mut self, partition: &Partition, db: u8) -> ControlFlow<Result<u64, Error>> {
        let base = u64::from(partition.id().0) << CURSOR_BITS;
        if partition.db(db).entry_count() == 0 {
            self.point = 0;
            return ControlFlow::Continue(());
        }
        loop {
            if self.is_long_enough() {
                return ControlFlow::Break(Ok(base | self.point));
            }
            let left_count = self.count - self.seen_count;
            let examine = |entry: EntryRef<'_>| {
                self.seen_count += 1;
                if !has_expired(entry.expires(), self.now) {
                    (self.each)(&entry);
                }
            };
            self.point = match self.among {
                Among::Keys => match partition.db(db).scan(self.point, left_count, examine) {
                    Ok(next) => next,
                    Err(error) => return ControlFlow::Break(Err(error.into())),
                },
                Among::Queues => partition.index(db).scan_queues(self.point, examine),
            };
            self.step_count += 1;
            if self.point == 0 {
                return ControlFlow::Continue(());
            }
        }
    }
}

fn scan(call: &mut Call<'_>) -> Result<Flow, Error> {
    let cursor = cursor(call, 1)?;
    let options = ScanOptions::parse(call.args.skip(2), Walked::Keys)?;
    let among = if options.kind == Some("queue") { Among::Queues } else { Among::Keys };
    scan_keys(call, cursor, among, options.count, |entry| options.selects(entry))?;
    Ok(Flow::Done)
}

/// Calls `each` for about `count` keys from `cursor` on. Returns the next cursor.
pub(crate) fn walk_keys(
    tx: &mut Tx<'_>,
    cursor: u64,
    among: Among,
    count: usize,
    each: impl FnMut(&EntryRef<'_>),
) -> Result<u64, Error> {
    let mut walk = KeyScan::new(cursor, among, count, tx.expiry_cutoff(), each);
    let next = match u16::try_from(cursor >> CURSOR_BITS) {
        Ok(start) => tx.each_partition(PartitionId(start), |partition, db| walk.step_through(partition, db)),
        Err(_) => ControlFlow::Continue(()), // An invalid cursor ends the scan.
    };
    next.break_value().unwrap_or(Ok(0))
}

/// As [`walk_keys`], and replies with the next cursor and the names of the keys that are wanted.
pub(crate) fn scan_keys(
    call: &mut Call<'_>,
    cursor: u64,
    among: Among,
    count: usize,
    is_wanted: impl Fn(&EntryRef<'_>) -> bool,
) -> Result<(), Error> {
    let (start, mut found_count) = (call.reply.mark(), 0);
    let next = walk_keys(&mut call.tx, cursor, among, count, |entry| {
        if is_wanted(entry) {
            call.reply.bulk(entry.key());
            found_count += 1;
        }
    })?;
    reply_scanned(&mut call.reply, start, next, found_count);
    Ok(())
}

fn keys(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (pattern, now) = (pattern(call.arg(1)), call.expiry_cutoff());
    budget::expect_work(key_counts(call).iter().sum(), 100 + call.arg(1).len().pow(2));
    let Call { tx, reply, .. } = call;
    let (mark, mut count) = (reply.mark(), 0);
    let walked = tx.each_partition(PartitionId(0), |partition, db| {
        let listed = partition.db(db).each_entry(|entry| {
            if !has_expired(entry.expires(), now) && fits(pattern, entry.key()) {
                reply.bulk(entry.key());
                count += 1;
            }
        });
        listed.map_or_else(ControlFlow::Break, ControlFlow::Continue)
    });
    walked.break_value().map_or(Ok(()), Err)?;
    reply.array_since(mark, count);
    Ok(Flow::Done)
}

/// Number of keys in each partition.
pub(crate) fn key_counts(call: &mut Call<'_>) -> Vec<usize> {
    let mut counts = Vec::new();
    let _ = call.tx.each_partition(PartitionId(0), |partition, db| {
        counts.push(partition.db(db).entry_count());
        ControlFlow::<()>::Continue(())
    });
    counts
}

/// The partition that has the `rank`th key, given the number of keys in each.
fn partition_at(counts: &[usize], rank: usize) -> Option<PartitionId> {
    let mut rank = rank;
    let index = counts.iter().position(|count| {
        let is_here = rank < *count;
        rank = rank.saturating_sub(*count);
        is_here
    })?;
    Some(PartitionId(index as u16))
}

fn random_key(call: &mut Call<'_>) -> Result<Flow, Error> {
    let counts = key_counts(call);
    let total: usize = counts.iter().sum();
    let mut random = Random::new(call.host.random());
    let draws = if total == 0 { 0 } else { DRAWS_MAX };
    let drawn = (0..draws).find_map(|_| draw(call, &counts, total, &mut random));
    match drawn.or_else(|| if total == 0 { None } else { first_key(call) }).transpose()? {
        Some(key) => call.reply.bulk(&key),
        None => call.reply.null(),
    }
    Ok(Flow::Done)
}

/// A random key; `None` if it has expired or its partition was emptied in between.
fn draw(call: &mut Call<'_>, counts: &[usize], total: usize, random: &mut Random) -> Option<Result<Vec<u8>, Error>> {
    let (now, id) = (call.expiry_cutoff(), partition_at(counts, random.below(total))?);
    let drawn = call.tx.each_partition(id, |partition, db| {
        let mut keys = Vec::new();
        let sampled = partition.db(db).each_sample(
            1,
            || random.draw(),
            |entry| {
                keys.push((!has_expired(entry.expires(), now)).then(|| entry.key().to_vec()));
            },
        );
        let key = (!keys.is_empty()).then(|| keys.swap_remove(random.below(keys.len()))).flatten();
        ControlFlow::Break(sampled.map(|()| key).map_err(Error::from).transpose())
    });
    drawn.break_value().flatten()
}

/// Any key that has not expired, for databases where nearly all have.
fn first_key(call: &mut Call<'_>) -> Option<Result<Vec<u8>, Error>> {
    let (mut cursor, mut first) = (0, None);
    loop {
        let walked = walk_keys(&mut call.tx, cursor, Among::Keys, SEARCHED_COUNT, |entry| {
            first.get_or_insert_with(|| entry.key().to_vec());
        });
        match walked {
            Ok(next @ 1..) if first.is_none() => cursor = next,
            walked => return walked.map(|_| first).transpose(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rank_falls_into_the_partition_that_holds_it() {
        let counts = [2, 0, 3];
        let found: Vec<_> = (0..6).map(|rank| partition_at(&counts, rank).map(|id| id.0)).collect();
        assert_eq!(found, [Some(0), Some(0), Some(2), Some(2), Some(2), None]);
        assert_eq!(partition_at(&[], 0), None);
    }

    use keyspace::database::Stamp;
    use keyspace::{Keyspace, Location};
    use std::collections::BTreeSet;

    fn put(keyspace: &Keyspace, number: u32) {
        let key = number.to_string();
        let id = keyspace.partition_of(key.as_bytes());
        let stamp = Stamp { version: base::Version(1), time: TimeMs(0), location: Location::NONE, access: 0 };
        keyspace.lock(id).put_string(0, key.as_bytes(), None, b"value", &stamp);
    }

    /// One call of SCAN: returns the next cursor and the names it found.
    fn step(keyspace: &Keyspace, cursor: u64, count: usize) -> (u64, Vec<u32>) {
        let mut names = Vec::new();
        let note = |entry: &EntryRef<'_>| names.push(std::str::from_utf8(entry.key()).unwrap().parse().unwrap());
        let mut walk = KeyScan::new(cursor, Among::Keys, count, TimeMs(0), note);
        let start = (cursor >> CURSOR_BITS) as usize;
        let next = keyspace.ids().skip(start).try_for_each(|id| walk.step_through(&keyspace.lock(id), 0));
        (next.break_value().map_or(0, Result::unwrap), names)
    }

    #[test]
    fn keys_present_throughout_are_seen_while_others_come_and_the_tables_grow() {
        let keyspace = Keyspace::new(4);
        (0..1000).for_each(|number| put(&keyspace, number));
        let (mut cursor, mut seen, mut calls) = (0, BTreeSet::new(), 0);
        loop {
            let (next, names) = step(&keyspace, cursor, 10);
            assert!(names.len() < 10 + 40, "a call goes at most one bucket past its count: {}", names.len());
            seen.extend(names);
            (cursor, calls) = (next, calls + 1);
            (0..50).for_each(|number| put(&keyspace, 1000 + calls * 50 + number));
            if cursor == 0 {
                break;
            }
        }
        assert!((0..1000).all(|number| seen.contains(&number)));
        assert!((20..1000).contains(&calls), "{calls}");
    }

    #[test]
    fn a_small_database_comes_back_whole_however_many_partitions_there_are() {
        let keyspace = Keyspace::new(1024);
        (0..9).for_each(|number| put(&keyspace, number));
        let (next, mut names) = step(&keyspace, 0, 10);
        names.sort_unstable();
        assert_eq!((next, names), (0, (0..9).collect()));
    }

    #[test]
    fn a_walk_ends_whatever_the_cursor() {
        let keyspace = Keyspace::new(2);
        (0..100).for_each(|number| put(&keyspace, number));
        for start in [1, 12345, (1 << CURSOR_BITS) - 1, 1 << CURSOR_BITS, 3 << CURSOR_BITS | 0x4d] {
            let mut cursor = start;
            let calls = (0..1000)
                .take_while(|_| {
                    cursor = step(&keyspace, cursor, 1).0;
                    cursor != 0
                })
                .count();
            assert!(calls < 1000, "from {start}");
        }
    }
}
