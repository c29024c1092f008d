//! Hashes: lists all fields, scans them, and returns random ones.
//!
//! Deliberately not here: fields by name (`fields.rs`).
//!
//! Source: behaviour of Valkey 9.1 `t_hash.c`.

use crate::drawing::different_ranks;
use crate::hashes::fields::live_count;
use crate::keys::scan::{ScanOptions, Walked, cursor, reply_scanned};
use crate::repetition::ensure_fits;
use base::TimeMs;
use engine::call::{Call, Flow};
use engine::elements::Elements;
use engine::error::Error;
use engine::random::{LISTED_RATIO_MAX, Random, shuffle_first};
use engine::refuse;
use engine::room::ensure_elements_fit;
use engine::route::Route;
use engine::slices::{self, PutField, SliceCursor};
use engine::spec::{Arity, Flags, Group, Keys, Scope, Spec};
use engine::touches::Touches;
use keyspace::database::has_expired;
use std::collections::HashSet;
use values::hash::{Field, Hash};
use wire::reply::{Protocol, Reply};

/// Most fields of one HRANDFIELD with repetition. Without this limit, a small command could produce a huge reply.
const REPEATED_COUNT_MAX: usize = 16 << 20;

const ROW: Spec = Spec {
    name: "",
    arity: Arity::Exactly(2),
    flags: Flags::READONLY,
    keys: Keys::ONE,
    scope: Scope::Keys,
    group: Group::Hash,
    since: "2.0.0",
    complexity: "O(N) for N fields in the hash",
    summary: "",
    syntax: "key",
    handler: |call| list(call, put_map, put_pair),
    subcommands: &[],
    touches: Touches::BY_FLAGS,
    route: Route::DEFAULT,
    elements: Elements::Unknown,
};

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "hgetall",
        elements: Elements::All,
        summary: "Returns all fields of a hash with their values.",
        ..ROW
    },
    Spec {
        name: "hkeys",
        elements: Elements::All,
        summary: "Returns the names of all fields of a hash.",
        handler: |call| list(call, put_array, |reply, field| reply.bulk(field.name)),
        ..ROW
    },
    Spec {
        name: "hrandfield",
        arity: Arity::AtLeast(2),
        since: "6.2.0",
        complexity: "O(N) for N fields returned",
        summary: "Returns random fields of a hash: different ones, or with repetition for a negative count.",
        syntax: "key [count [WITHVALUES]]",
        handler: random,
        ..ROW
    },
    Spec {
        name: "hscan",
        elements: Elements::Cursor,
        arity: Arity::AtLeast(3),
        since: "2.8.0",
        complexity: "O(COUNT) for each call, O(N) for a walk over N fields",
        summary: "Iterates over the fields of a hash. Each call returns some of them.",
        syntax: "key cursor [MATCH pattern] [COUNT count] [NOVALUES]",
        handler: scan,
        ..ROW
    },
    Spec {
        name: "hvals",
        elements: Elements::All,
        summary: "Returns the values of all fields of a hash.",
        handler: |call| list(call, put_array, |reply, field| reply.bulk(field.value)),
        ..ROW
    },
];

/// The fields that have not expired.
fn live_fields(hash: Option<&Hash>, now: TimeMs) -> impl Iterator<Item = Field<'_>> {
    hash.into_iter().flat_map(Hash::iter).filter(move |field| !has_expired(field.expires, now))
}

fn put_array(reply: &mut Reply<'_>, count: usize) {
    reply.array(count);
}

fn put_map(reply: &mut Reply<'_>, count: usize) {
    reply.map(count);
}

fn put_pair(reply: &mut Reply<'_>, field: &Field<'_>) {
    reply.bulk(field.name);
    reply.bulk(field.value);
}

/// Writes every field that has not expired with `put`, after a `header` with their number.
fn list(call: &mut Call<'_>, header: fn(&mut Reply<'_>, usize), put: PutField) -> Result<Flow, Error> {
    let (key, start, may_slice, now) = (call.args.at(1), call.reply.mark(), call.may_slice(), call.expiry_cutoff());
    let Some(hash) = call.tx.hash(key)? else {
        header(&mut call.reply, 0);
        return Ok(Flow::Done);
    };
    let count = live_count(Some(hash), now);
    header(&mut call.reply, count);
    if may_slice && slices::is_large(hash.expanded_bytes()) {
        return Ok(call.begin_slices(key, start, count, SliceCursor::Hash { cursor: 0, put }));
    }
    hash.scan_all(|field| {
        if !has_expired(field.expires, now) {
            put(&mut call.reply, &field);
        }
    });
    Ok(Flow::Done)
}

fn scan(call: &mut Call<'_>) -> Result<Flow, Error> {
    let start = call.reply.mark();
    let (cursor, now) = (cursor(call, 2)?, call.expiry_cutoff());
    let Some(hash) = call.tx.hash(call.args.at(1))? else {
        reply_scanned(&mut call.reply, start, 0, 0);
        return Ok(Flow::Done);
    };
    let options = ScanOptions::parse(call.args.skip(3), Walked::Hash)?;
    let mut count = 0;
    let next = hash.scan(cursor, options.count, |field| {
        if has_expired(field.expires, now) || !options.matches(field.name) {
            return;
        }
        call.reply.bulk(field.name);
        count += 1;
        if options.values {
            call.reply.bulk(field.value);
            count += 1;
        }
    });
    reply_scanned(&mut call.reply, start, next, count);
    Ok(Flow::Done)
}

/// What HRANDFIELD returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RandomRequest {
    /// One name.
    One,
    /// This many different fields, or all.
    Different(usize),
    /// This many fields, possibly with duplicates.
    Repeated(usize),
}

/// Parses `[count [WITHVALUES]]` from argument 2 on. `with` is the last word.
pub(crate) fn wanted(call: &Call<'_>, with: &str) -> Result<RandomRequest, Error> {
    if call.arg_count() == 2 {
        return Ok(RandomRequest::One);
    }
    let number = call.integer(2)?;
    if number == i64::MIN {
        return Err(refuse!("ERR value is out of range, value must between {} and {}", -i64::MAX, i64::MAX));
    }
    let has_values = call.arg_count() == 4 && call.is_word(3, with);
    if call.arg_count() > 3 && !has_values {
        return Err(Error::Syntax);
    }
    let count = number.unsigned_abs() as usize;
    let is_too_many = has_values && i64::MAX as usize / 2 < count;
    call.ensure_loadable(call.args.at(1), count)?;
    call.ensure_drawable(call.args.at(1), count)?;
    match number {
        _ if is_too_many => Err(Error::OutOfRange),
        0.. => Ok(RandomRequest::Different(count)),
        _ if count <= REPEATED_COUNT_MAX => Ok(RandomRequest::Repeated(count)),
        _ => Err(Error::OutOfRange),
    }
}

fn random(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (wanted, now) = (wanted(call, "WITHVALUES")?, call.expiry_cutoff());
    let with_values = call.arg_count() == 4;
    let mut random = Random::new(call.random());
    let hash = call.tx.hash(call.args.at(1))?;
    let live_count = live_count(hash, now);
    let (Some(hash), 1..) = (hash, live_count) else {
        reply_no_field(&mut call.reply, wanted);
        return Ok(Flow::Done);
    };
    let fields = match wanted {
        RandomRequest::One => {
            for field in repeated(hash, live_count, 1, now, &mut random) {
                call.reply.bulk(field.name);
            }
            return Ok(Flow::Done);
        }
        RandomRequest::Repeated(count) => {
            ensure_elements_fit(&call.reply, count, size_of::<Field<'_>>())?;
            let fields = repeated(hash, live_count, count, now, &mut random);
            let bytes = |field: &Field<'_>| field.name.len() + if with_values { field.value.len() } else { 0 };
            ensure_fits(fields.iter().map(bytes).sum())?;
            fields
        }
        RandomRequest::Different(count) => different(hash, live_count, count, now, &mut random),
    };
    reply_fields(&mut call.reply, &fields, with_values);
    Ok(Flow::Done)
}

fn reply_no_field(reply: &mut Reply<'_>, wanted: RandomRequest) {
    match wanted {
        RandomRequest::One => reply.null(),
        RandomRequest::Different(_) | RandomRequest::Repeated(_) => reply.array(0),
    }
}

/// Writes names, or names and values: as a flat list in RESP2, in pairs in RESP3.
fn reply_fields(reply: &mut Reply<'_>, fields: &[Field<'_>], with_values: bool) {
    let in_pairs = with_values && reply.protocol() == Protocol::Resp3;
    let is_flat_pair = with_values && !in_pairs;
    reply.array(fields.len() * if is_flat_pair { 2 } else { 1 });
    for field in fields {
        if in_pairs {
            reply.array(2);
        }
        reply.bulk(field.name);
        if with_values {
            reply.bulk(field.value);
        }
    }
}

/// Draws `count` fields. Each draw can return any field.
fn repeated<'h>(hash: &'h Hash, live_count: usize, count: usize, now: TimeMs, random: &mut Random) -> Vec<Field<'h>> {
    if !is_worth_drawing(hash, live_count, count) {
        let live = different(hash, live_count, live_count, now, random);
        return (0..count).map_while(|_| live.get(random.below(live_count)).copied()).collect();
    }
    drawn(hash, now, random).take(count).collect()
}

/// Whether drawing `count` fields visits fewer than listing all, although a draw may find one that has expired.
fn is_worth_drawing(hash: &Hash, live_count: usize, count: usize) -> bool {
    live_count == hash.len() || count.saturating_mul(LISTED_RATIO_MAX) < live_count
}

/// Random fields without end. At least one must be live.
fn drawn<'h>(hash: &'h Hash, now: TimeMs, random: &mut Random) -> impl Iterator<Item = Field<'h>> {
    std::iter::from_fn(|| hash.sample(random.draw())).filter(move |field| !has_expired(field.expires, now))
}

/// `count` different fields, or all if there are no more.
fn different<'h>(hash: &'h Hash, live_count: usize, count: usize, now: TimeMs, random: &mut Random) -> Vec<Field<'h>> {
    if hash.is_paged() {
        let ranks = different_ranks(hash.len(), count.saturating_add(hash.len() - live_count), random);
        let drawn = ranks.into_iter().map_while(|rank| hash.nth(rank));
        let mut fields: Vec<_> = drawn.filter(|field| !has_expired(field.expires, now)).collect();
        shuffle_first(&mut fields, count, random);
        fields.truncate(count);
        return fields;
    }
    if live_count <= count.saturating_mul(LISTED_RATIO_MAX) || hash.is_compact() {
        let mut fields: Vec<_> = live_fields(Some(hash), now).collect();
        shuffle_first(&mut fields, count, random);
        fields.truncate(count);
        return fields;
    }
    let mut names = HashSet::<&[u8], foldhash::fast::RandomState>::default();
    // At most a third of the live fields are drawn, so that three draws find two new ones on average.
    drawn(hash, now, random).filter(|field| names.insert(field.name)).take(count).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash_of(count: usize) -> Hash {
        let mut hash = Hash::new();
        for number in 0..count {
            hash.set(format!("field:{number}").as_bytes(), b"v", None);
        }
        hash
    }

    #[test]
    fn different_fields_are_different_at_every_count_and_size() {
        let mut random = Random::new(7);
        for size in [1, 5, 128, 1000] {
            let hash = hash_of(size);
            for count in [0, 1, 2, size / 4, size / 3, size, size * 2] {
                let fields = different(&hash, size, count, TimeMs(0), &mut random);
                let names: HashSet<&[u8]> = fields.iter().map(|field| field.name).collect();
                assert_eq!((fields.len(), names.len()), (count.min(size), count.min(size)), "{count} of {size}");
            }
        }
    }

    #[test]
    fn ended_fields_are_never_drawn() {
        let mut hash = hash_of(10);
        hash.set_expiry(b"field:3", Some(TimeMs(5)));
        let mut random = Random::new(7);
        let drawn = repeated(&hash, 9, 1000, TimeMs(5), &mut random);
        assert_eq!(drawn.len(), 1000);
        assert!(drawn.iter().all(|field| field.name != b"field:3"));
        assert_eq!(different(&hash, 9, 100, TimeMs(5), &mut random).len(), 9);
    }
}
