//! Which elements of a collection a command uses, so that their pages are read before it runs.
//!
//! Invariant: this is only a hint. A wrong or missing one changes no reply, and arguments that do not parse are ignored.

use crate::engine::spec::Spec;
use base::number::{parse_f64, parse_i64, parse_u64};
use keyspace::Tx;
use keyspace::pages::Reach;
use keyspace::stream::StreamId;
use wire::args::Args;

/// The elements that a command uses in the collection at its first key.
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
    /// The argument after the key is a member whose rank is needed.
    Rank,
    /// Every argument after the key is a member that leaves its rank.
    Ranks,
    /// The arguments end with pairs of a score and a member.
    Scored,
    /// The argument after the key is an increment, and the next a member.
    Increment,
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
    /// All elements.
    All,
}

impl Elements {
    fn each<'a>(self, args: &Args<'a>, mut each: impl FnMut(Reach<'a>)) {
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
            Elements::Rank => rest().take(1).map(Reach::Ranked).for_each(each),
            Elements::Ranks => rest().map(Reach::Ranked).for_each(each),
            Elements::Increment => rest().skip(1).map(Reach::Ranked).for_each(each),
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
            Elements::Range => range().into_iter().for_each(|(first, last)| each(Reach::Indexes(first, last))),
            Elements::ReverseRange => range().into_iter().for_each(|(first, last)| each(Reach::Indexes(!last, !first))),
            Elements::First => each(Reach::Indexes(0, 0)),
            Elements::Last => each(Reach::Indexes(-1, -1)),
            Elements::Cursor => rest().take(1).filter_map(parse_u64).map(Reach::Cursor).for_each(each),
            Elements::Id => rest().take(1).filter_map(id_of).map(Reach::Id).for_each(each),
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
pub(crate) fn read_ahead(tx: &mut Tx<'_>, spec: &Spec, args: &Args<'_>) {
    let key = args.at(1);
    if tx.is_paged(key) {
        let is_by_rank = || args.iter().skip(4).all(|arg| arg.eq_ignore_ascii_case(b"withscores"));
        if spec.elements != Elements::Range || is_by_rank() {
            spec.elements.each(args, |reach| tx.read_ahead(key, reach));
        }
    }
}
