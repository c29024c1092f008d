//! Unions, intersections and differences of sorted sets.
//!
//! The result is computed in memory and sorted, then returned or stored as a whole. An intersection iterates over the
//! smallest set. Plain sets may take part: each of their members has the score 1.
//!
//! Source: behaviour of Valkey 9.1 `t_zset.c`.

use crate::sorted_sets::gathered::Gathered;
use crate::sorted_sets::range::{reply_members, store};
use crate::sorted_sets::scores::READ;
use base::number::{parse_f64, parse_i64};
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::loadable::{ResultLimit, SetOperation};
use engine::refuse;
use engine::spec::{Arity, Flags, Keys, Spec};
use engine::touches::{KeyUse, Touches};
use foldhash::fast::RandomState;
use hashbrown::hash_table::{Entry, HashTable};
use keyspace::index::entry::Stored;
use keyspace::{Stop, Value};
use std::hash::BuildHasher;
use std::ops::ControlFlow;
use values::set::Set;
use values::sorted_set::{Scored, SortedSet, encode_image};

const COMBINE: Spec = Spec {
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY.and(Flags::MOVABLEKEYS),
    keys: Keys::Counted { count_at: 1, also: 0, step: 1 },
    since: "6.2.0",
    ..READ
};
const STORE: Spec = Spec {
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::MOVABLEKEYS),
    keys: Keys::Counted { count_at: 2, also: 1, step: 1 },
    since: "2.0.0",
    ..COMBINE
};

const UNION_COST: &str = "O(N + M log M) for N members in all sets and M in the result";
const INTER_COST: &str = "O(N K + M log M) for N members in the smallest of K sets and M in the result";
const DIFF_COST: &str = "O(N K + M log M) for N members in the first of K sets and M in the result";

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "zdiff",
        complexity: DIFF_COST,
        summary: "Returns the members of the first sorted set that are in none of the others.",
        syntax: "numkeys key [key ...] [WITHSCORES]",
        handler: |call| reply_with(call, SetOperation::Diff),
        ..COMBINE
    },
    Spec {
        name: "zdiffstore",
        touches: Touches::keys(&[KeyUse::OW_UPDATE, KeyUse::RO_ACCESS]),
        since: "6.2.0",
        complexity: DIFF_COST,
        summary: "Stores the members of the first sorted set that are in none of the others; returns how many.",
        syntax: "destination numkeys key [key ...]",
        handler: |call| store_result(call, SetOperation::Diff, "zdiffstore"),
        ..STORE
    },
    Spec {
        name: "zinter",
        complexity: INTER_COST,
        summary: "Returns the members that are in all of several sorted sets, with scores from all.",
        syntax: "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX | COUNT>] [WITHSCORES]",
        handler: |call| reply_with(call, SetOperation::Inter),
        ..COMBINE
    },
    Spec {
        name: "zintercard",
        since: "7.0.0",
        complexity: "O(N K) for N members in the smallest of K sets",
        summary: "Returns how many members are in all of several sorted sets, up to a limit.",
        syntax: "numkeys key [key ...] [LIMIT limit]",
        handler: count_inter,
        ..COMBINE
    },
    Spec {
        name: "zinterstore",
        touches: Touches::keys(&[KeyUse::OW_UPDATE, KeyUse::RO_ACCESS]),
        complexity: INTER_COST,
        summary: "Stores the members that are in all of several sorted sets, with scores from all; returns how many.",
        syntax: "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX | COUNT>]",
        handler: |call| store_result(call, SetOperation::Inter, "zinterstore"),
        ..STORE
    },
    Spec {
        name: "zunion",
        complexity: UNION_COST,
        summary: "Returns the members that are in any of several sorted sets, with scores from all.",
        syntax: "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX | COUNT>] [WITHSCORES]",
        handler: |call| reply_with(call, SetOperation::Union),
        ..COMBINE
    },
    Spec {
        name: "zunionstore",
        touches: Touches::keys(&[KeyUse::OW_UPDATE, KeyUse::RO_ACCESS]),
        complexity: UNION_COST,
        summary: "Stores the members that are in any of several sorted sets, with scores from all; returns how many.",
        syntax: "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX | COUNT>]",
        handler: |call| store_result(call, SetOperation::Union, "zunionstore"),
        ..STORE
    },
];

/// How the scores of a member in several sets are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// The sum of the weights of the sets that have the member (Redis 8.8).
    Count,
}

/// Replaces NaN by 0. NaN comes from infinity times 0, and from infinity minus infinity.
fn number(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

impl Aggregate {
    fn parse(word: &[u8]) -> Option<Aggregate> {
        match &word.to_ascii_uppercase()[..] {
            b"SUM" => Some(Aggregate::Sum),
            b"MIN" => Some(Aggregate::Min),
            b"MAX" => Some(Aggregate::Max),
            b"COUNT" => Some(Aggregate::Count),
            _ => None,
        }
    }

    /// What a member with this score contributes from a set with this weight.
    fn weighted(self, score: f64, weight: f64) -> f64 {
        if self == Aggregate::Count { weight } else { score * weight }
    }

    /// Adds `score` to the result so far. The sum may be NaN, which becomes 0.
    fn of(self, so_far: f64, score: f64) -> f64 {
        match self {
            Aggregate::Sum | Aggregate::Count => number(so_far + score),
            Aggregate::Min if score < so_far => score,
            Aggregate::Max if so_far < score => score,
            Aggregate::Min | Aggregate::Max => so_far,
        }
    }
}

/// The value of a key.
enum Input<'s> {
    Absent,
    Sorted(&'s SortedSet),
    /// A plain set, whose members have the score 1.
    Plain(&'s Set),
}

struct Source<'s> {
    input: Input<'s>,
    weight: f64,
}

impl Source<'_> {
    fn len(&self) -> usize {
        match &self.input {
            Input::Absent => 0,
            Input::Sorted(set) => set.len(),
            Input::Plain(set) => set.len(),
        }
    }

    fn score(&self, member: &[u8]) -> Option<f64> {
        match &self.input {
            Input::Absent => None,
            Input::Sorted(set) => set.score(member),
            Input::Plain(set) => set.contains(member).then_some(1.0),
        }
    }

    /// Calls `visit` with the members, until it breaks.
    fn visit<B>(&self, mut visit: impl FnMut(Scored<'_>) -> ControlFlow<B>) -> ControlFlow<B> {
        match self.input {
            Input::Absent => ControlFlow::Continue(()),
            Input::Sorted(set) => set.visit(0..set.len(), visit),
            Input::Plain(set) => set.visit(0, |member| visit(Scored { member, score: 1.0 })),
        }
    }
}

/// The options of a command that combines sets.
struct CombineRequest {
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
    /// Most members to count; 0 means no limit.
    limit: usize,
}

/// What happens to the result. This decides which options a command has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Reply,
    Store,
    Count,
}

/// The positions of the keys. Their number is argument `count_at`, and they follow it.
fn keys(call: &Call<'_>, count_at: usize) -> Result<std::ops::Range<usize>, Error> {
    let count = call.integer(count_at)?;
    if count < 1 {
        let command = String::from_utf8_lossy(call.arg(0)).to_ascii_lowercase();
        return Err(refuse!("ERR at least 1 input key is needed for '{command}' command"));
    }
    let start = count_at + 1;
    let count = usize::try_from(count).ok().filter(|count| *count <= call.arg_count() - start);
    Ok(start..start + count.ok_or(Error::Syntax)?)
}

/// Loads all sets into memory, and refuses keys of other types.
fn ensure_sources(call: &mut Call<'_>, keys: std::ops::Range<usize>, operation: SetOperation) -> Result<(), Error> {
    for index in keys.clone() {
        match call.tx.sorted_set(call.args.at(index)) {
            Err(Stop::WrongType) => _ = call.tx.set(call.args.at(index))?,
            other => _ = other?,
        }
    }
    call.expect_combination(keys.map(|index| call.arg(index)), operation);
    Ok(())
}

impl CombineRequest {
    /// Parses the options from argument `start` on.
    fn parse(
        call: &Call<'_>,
        start: usize,
        key_count: usize,
        operation: SetOperation,
        purpose: Purpose,
    ) -> Result<CombineRequest, Error> {
        let (mut aggregate, mut with_scores, mut limit) = (Aggregate::Sum, false, 0);
        let mut weights = vec![1.0; key_count];
        let has_scores = operation != SetOperation::Diff && purpose != Purpose::Count;
        let mut index = start;
        while index < call.arg_count() {
            let left = call.arg_count() - index;
            if has_scores && key_count < left && call.is_word(index, "WEIGHTS") {
                for (weight, word) in weights.iter_mut().zip(call.args.skip(index + 1).iter()) {
                    *weight = parse_f64(word).ok_or(Error::text("ERR weight value is not a float"))?;
                }
                index += 1 + key_count;
            } else if has_scores && 2 <= left && call.is_word(index, "AGGREGATE") {
                aggregate = Aggregate::parse(call.arg(index + 1)).ok_or(Error::Syntax)?;
                index += 2;
            } else if purpose == Purpose::Reply && call.is_word(index, "WITHSCORES") {
                with_scores = true;
                index += 1;
            } else if purpose == Purpose::Count && 2 <= left && call.is_word(index, "LIMIT") {
                let number = parse_i64(call.arg(index + 1)).and_then(|limit| usize::try_from(limit).ok());
                limit = number.ok_or(Error::text("ERR LIMIT can't be negative"))?;
                index += 2;
            } else {
                return Err(Error::Syntax);
            }
        }
        Ok(CombineRequest { weights, aggregate, with_scores, limit })
    }

    /// The sets at these keys, which [`ensure_sources`] has loaded, ready for the operation. If their order does not
    /// matter, the smallest is first.
    fn sources<'s>(
        &self,
        call: &'s Call<'_>,
        keys: std::ops::Range<usize>,
        operation: SetOperation,
    ) -> Vec<Source<'s>> {
        let source = |(index, weight): (usize, &f64)| {
            let found = call.tx.peek_resident(call.arg(index)).map(|found| call.tx.entry(found).stored());
            let input = match found {
                Some(Stored::Boxed(Value::SortedSet(set))) => Input::Sorted(set),
                Some(Stored::Boxed(Value::Set(set))) => Input::Plain(set),
                _ => Input::Absent,
            };
            Source { input, weight: *weight }
        };
        let mut sources: Vec<Source<'s>> = keys.zip(&self.weights).map(source).collect();
        if operation != SetOperation::Diff {
            sources.sort_by_key(Source::len);
        }
        sources
    }
}

/// The members of the result, sorted.
fn combined(
    sources: &[Source<'_>],
    operation: SetOperation,
    aggregate: Aggregate,
    mut limit: ResultLimit<'_>,
) -> Result<Gathered, Error> {
    let mut result = Gathered::default();
    let mut check =
        |result: &Gathered| limit.ensure(result.effect_bytes()).map_or_else(ControlFlow::Break, ControlFlow::Continue);
    let flow = if operation == SetOperation::Union {
        let (mut indexes, hasher) = (HashTable::<usize>::new(), RandomState::default());
        sources.iter().try_for_each(|source| {
            source.visit(|Scored { member, score }| {
                let score = number(aggregate.weighted(score, source.weight));
                let is_same = |index: &usize| result.name(*index) == member;
                match indexes.entry(hasher.hash_one(member), is_same, |index| hasher.hash_one(result.name(*index))) {
                    Entry::Occupied(index) => {
                        let so_far = result.score_mut(*index.get());
                        *so_far = aggregate.of(*so_far, score);
                    }
                    Entry::Vacant(place) => _ = place.insert(result.push(Scored { member, score })),
                }
                check(&result)
            })
        })
    } else {
        visit_filtered(sources, operation, aggregate, |scored| {
            result.push(scored);
            check(&result)
        })
    };
    if let ControlFlow::Break(error) = flow {
        return Err(error);
    }
    result.sort();
    Ok(result)
}

/// Visits the intersection or the difference, which are parts of the first source.
fn visit_filtered<B>(
    sources: &[Source<'_>],
    operation: SetOperation,
    aggregate: Aggregate,
    mut visit: impl FnMut(Scored<'_>) -> ControlFlow<B>,
) -> ControlFlow<B> {
    let (first, others) = sources.split_first().expect("there is at least one key");
    first.visit(|Scored { member, score }| {
        let score = if operation == SetOperation::Diff {
            others.iter().all(|other| other.score(member).is_none()).then_some(score)
        } else {
            others.iter().try_fold(number(aggregate.weighted(score, first.weight)), |so_far, other| {
                Some(aggregate.of(so_far, aggregate.weighted(other.score(member)?, other.weight)))
            })
        };
        score.map_or(ControlFlow::Continue(()), |score| visit(Scored { member, score }))
    })
}

fn reply_with(call: &mut Call<'_>, operation: SetOperation) -> Result<Flow, Error> {
    let keys = keys(call, 1)?;
    ensure_sources(call, keys.clone(), operation)?;
    let wanted = CombineRequest::parse(call, keys.end, keys.len(), operation, Purpose::Reply)?;
    let result = combined(&wanted.sources(call, keys, operation), operation, wanted.aggregate, call.result_limit())?;
    reply_members(&mut call.reply, result.iter().len(), result.iter(), wanted.with_scores);
    Ok(Flow::Done)
}

fn store_result(call: &mut Call<'_>, operation: SetOperation, event: &'static str) -> Result<Flow, Error> {
    let keys = keys(call, 2)?;
    ensure_sources(call, keys.clone(), operation)?;
    let wanted = CombineRequest::parse(call, keys.end, keys.len(), operation, Purpose::Store)?;
    let result = combined(&wanted.sources(call, keys, operation), operation, wanted.aggregate, call.result_limit())?;
    call.ensure_memory(result.effect_bytes())?;
    let (mut image, count) = (Vec::with_capacity(result.effect_bytes()), result.iter().len());
    encode_image(&mut image, count, result.iter());
    drop(result);
    store(call, call.arg(1), count, &image, event)
}

fn count_inter(call: &mut Call<'_>) -> Result<Flow, Error> {
    let keys = keys(call, 1)?;
    ensure_sources(call, keys.clone(), SetOperation::Inter)?;
    let wanted = CombineRequest::parse(call, keys.end, keys.len(), SetOperation::Inter, Purpose::Count)?;
    let (sources, mut count) = (wanted.sources(call, keys, SetOperation::Inter), 0);
    let _ = visit_filtered(&sources, SetOperation::Inter, wanted.aggregate, |_| {
        count += 1;
        if count == wanted.limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    call.reply.count(count);
    Ok(Flow::Done)
}
