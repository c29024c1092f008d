//! Which elements of a collection a command uses, so that their pages are read before it runs.
//!
//! Invariant: a wrong or missing hint changes no reply, unless `are_all_named` accepts it. Arguments that do not parse are ignored.

use crate::context::spec::Spec;
use crate::types::attributes::{Flags, Group, Keys, Scope};
use base::DbId;
use base::number::{parse_f64, parse_i64, parse_u64};
use keyspace::Tx;
use keyspace::read_ahead::ReadAhead;
use values::pages::Reach;
use values::stream::StreamId;
use wire::args::Args;

/// This many pages are read ahead even when memory is short.
const FEW_COUNT_MAX: usize = 32;

/// The elements that a command uses in the collections at its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Elements {
    /// None, or the row does not say.
    Unknown,
    /// Every argument after the key is a field or a member.
    Names,
    /// Every other argument after the key is a field.
    Pairs,
    /// The arguments after `FIELDS count` are fields.
    Fields,
    /// Every other argument after `FIELDS count` is a field.
    FieldPairs,
    /// The argument at this position is a field or a member.
    Name(u8),
    /// The argument at this position is a member whose rank is needed.
    Rank(u8),
    /// Every argument after the key is a member that leaves its rank, or an item that is added to a Bloom filter.
    Ranks,
    /// The arguments end with pairs of a score and a member.
    Scored,
    /// The two arguments after the key are scores.
    Scores,
    /// The argument after the key is an index.
    Index,
    /// The two arguments after the key are indexes.
    Range,
    /// The same, counted from the other end.
    ReverseRange,
    /// The first element.
    First,
    /// The last element.
    Last,
    /// The argument after the key is a cursor.
    Cursor,
    /// The argument after the key is the ID of an entry.
    Id,
    /// The arguments end with an ID for each key, as in XREAD.
    Streams,
    /// The argument after the key is a consumer group, and IDs of its pending entries follow.
    Pending,
    /// All elements.
    All,
}

impl Elements {
    /// `last_id` is the key's ID for [`Elements::Streams`].
    fn each<'a>(self, args: &Args<'a>, last_id: &[u8], mut each: impl FnMut(Reach<'a>)) {
        let rest = || args.iter().skip(2);
        let fields = || rest().skip_while(|arg| !arg.eq_ignore_ascii_case(b"fields")).skip(2);
        let index = |at| rest().nth(at).and_then(parse_i64);
        let range = || index(0).zip(index(1));
        match self {
            Elements::Unknown => {}
            Elements::Names => rest().map(Reach::Name).for_each(each),
            Elements::Pairs => rest().step_by(2).map(Reach::Name).for_each(each),
            Elements::Fields => fields().map(Reach::Name).for_each(each),
            Elements::FieldPairs => fields().step_by(2).map(Reach::Name).for_each(each),
            Elements::Name(at) => args.nth(at.into()).into_iter().map(Reach::Name).for_each(each),
            Elements::Rank(at) => args.nth(at.into()).into_iter().map(Reach::Ranked).for_each(each),
            Elements::Ranks => rest().map(Reach::Ranked).for_each(each),
            Elements::Scored => {
                for at in (3..args.count()).rev().step_by(2) {
                    let Some(score) = parse_f64(args.at(at - 1)).filter(|score| !score.is_nan()) else { break };
                    each(Reach::Ranked(args.at(at)));
                    each(Reach::Scored(score, args.at(at)));
                }
            }
            Elements::Scores => {
                let scores = rest().take(2).filter_map(|arg| parse_f64(arg.strip_prefix(b"(").unwrap_or(arg)));
                scores.map(|score| Reach::Scored(score, b"")).for_each(each);
            }
            Elements::Index => index(0).into_iter().for_each(|index| each(Reach::Indexes(index, index))),
            Elements::Range if rest().skip(2).any(|arg| !arg.eq_ignore_ascii_case(b"withscores")) => {}
            Elements::Range => range().into_iter().for_each(|(first, last)| each(Reach::Indexes(first, last))),
            Elements::ReverseRange => range().into_iter().for_each(|(first, last)| each(Reach::Indexes(!last, !first))),
            Elements::First => each(Reach::Indexes(0, 0)),
            Elements::Last => each(Reach::Indexes(-1, -1)),
            Elements::Cursor => rest().take(1).filter_map(parse_u64).map(Reach::Cursor).for_each(each),
            Elements::Id => rest().take(1).filter_map(id_of).map(Reach::Id).for_each(each),
            Elements::Streams if last_id == b">" => each(Reach::Undelivered(args.at(2))),
            Elements::Streams => id_of(last_id).and_then(StreamId::next).into_iter().map(Reach::Id).for_each(each),
            Elements::Pending => {
                rest().skip(1).filter_map(id_of).map(|id| Reach::Pending(args.at(2), id)).for_each(each);
            }
            Elements::All => each(Reach::Indexes(0, -1)),
        }
    }
}

fn id_of(text: &[u8]) -> Option<StreamId> {
    let mut halves = text.strip_prefix(b"(").unwrap_or(text).splitn(2, |byte| *byte == b'-').map(parse_u64);
    if text == b"-" {
        Some(StreamId::MIN)
    } else {
        Some(StreamId { ms: halves.next()??, seq: halves.next().flatten().unwrap_or(0) })
    }
}

/// Reads the pages that a command will need if they are in the page cache, and requests a fetch of the others.
#[cold]
pub fn read_ahead(tx: &mut Tx<'_>, spec: &Spec, args: &Args<'_>) {
    let mut count = 0;
    each_reach(spec, args, |key, reach| {
        count += 1;
        if count <= FEW_COUNT_MAX || !tx.is_short_of_memory() {
            tx.read_ahead(key, reach);
        }
    });
}

/// Whether a write needs only a few pages, which are all those that its row names. The deadlines of fields are not considered.
pub(crate) fn are_all_named(spec: &Spec, args: &Args<'_>) -> bool {
    let has_one_key = matches!(spec.keys, Keys::Range { first: 1, last: 1, .. });
    args.count() <= FEW_COUNT_MAX
        && match (spec.group, spec.elements) {
            (Group::Hash | Group::Set, Elements::Names | Elements::Pairs | Elements::Name(_))
            | (Group::SortedSet, Elements::Ranks) => true,
            // The option INCR changes the meaning of the scores.
            (Group::SortedSet, Elements::Scored) => parse_f64(args.at(2)).is_some(),
            (Group::List, Elements::First | Elements::Last | Elements::Index) => {
                has_one_key && (spec.flags.has(Flags::DENYOOM) || args.count() == 2)
            }
            _ => false,
        }
}

/// Adds the cold keys, the spilled values and the pages that a later command of a pipeline will probably need.
pub fn add_reads(reads: &mut ReadAhead<'_>, db: DbId, spec: &Spec, args: &Args<'_>) {
    if spec.elements != Elements::Unknown {
        each_reach(spec, args, |key, reach| reads.add_key(db, key, Some(reach)));
    } else if spec.scope == Scope::Keys && spec.flags.has(Flags::BLIND) {
        spec.keys.each_name(args, |key| reads.add_name(db, key));
    } else if spec.scope == Scope::Keys {
        spec.keys.each_name(args, |key| reads.add_key(db, key, None));
    }
}

/// Calls `each` with the keys of a command, and what it needs of them.
pub(crate) fn each_reach<'a>(spec: &Spec, args: &Args<'a>, mut each: impl FnMut(&'a [u8], Reach<'a>)) {
    let mut keys = smallvec::SmallVec::<&[u8], 2>::new();
    spec.keys.each_name(args, |key| keys.push(key));
    for (key, at) in keys.iter().zip(args.count() - keys.len()..) {
        spec.elements.each(args, args.at(at), |reach| each(key, reach));
    }
}
