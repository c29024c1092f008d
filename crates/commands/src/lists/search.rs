//! Lists: finds and removes elements by value.
//!
//! Elements are equal if they have the same bytes. A search starts at either end and stops as soon as possible.
//!
//! Source: behaviour of Valkey 9.1 `t_list.c`.

use crate::lists::push_pop::ROW;
use base::number::parse_i64;
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::refuse;
use engine::spec::{Arity, Flags, Spec};
use engine::touches::{KeyUse, Touches};
use keyspace::{Event, Str};
use std::ops::ControlFlow;
use values::list::{End, List};

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "lpos",
        arity: Arity::AtLeast(3),
        since: "6.0.6",
        complexity: "O(N) for N elements compared",
        summary: "Returns the position of an element, or of all equal ones.",
        syntax: "key element [RANK rank] [COUNT num-matches] [MAXLEN len]",
        handler: positions,
        ..ROW
    },
    Spec {
        name: "lrem",
        touches: Touches::keys(&[KeyUse::RW_DELETE]),
        arity: Arity::Exactly(4),
        flags: Flags::WRITE,
        complexity: "O(N+M) for N elements compared and M removed",
        summary: "Removes elements that equal a value, and returns how many there were.",
        syntax: "key count element",
        handler: remove,
        ..ROW
    },
];

/// How to search for an element.
pub(crate) struct Search {
    /// The end at which to begin.
    pub end: End,
    /// Most elements to compare.
    pub compared_max: usize,
    /// How many matches to skip.
    pub skipped: usize,
    /// How many matches to return, at least 1.
    pub count_max: usize,
}

/// The positions of elements equal to `wanted`, in the order in which they are found.
pub(crate) fn matches(list: &List, wanted: Str<'_>, search: &Search) -> Vec<usize> {
    let count = list.len();
    let compared = search.compared_max.min(count);
    let range = if search.end == End::Front { 0..compared } else { count - compared..count };
    let (mut found, mut place, mut skipped) = (Vec::new(), 0, 0);
    let compare = |element: Str<'_>| {
        let index = if search.end == End::Front { place } else { count - 1 - place };
        place += 1;
        if element == wanted && skipped < search.skipped {
            skipped += 1;
        } else if element == wanted {
            found.push(index);
        }
        if found.len() < search.count_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    list.walk(search.end, range, compare);
    found
}

/// An integer that can be negated, which excludes the lowest one.
fn integer_with_opposite(text: &[u8]) -> Result<i64, Error> {
    let number = parse_i64(text).ok_or(Error::NotInteger)?;
    if number == i64::MIN {
        return Err(refuse!("ERR value is out of range, value must between {} and {}", -i64::MAX, i64::MAX));
    }
    Ok(number)
}

struct LposOptions {
    rank: i64,
    count: Option<usize>,
    /// Most elements to compare.
    compared_max: usize,
}

impl LposOptions {
    fn parse(call: &Call<'_>) -> Result<LposOptions, Error> {
        let mut options = LposOptions { rank: 1, count: None, compared_max: usize::MAX };
        let natural = |index: usize, refusal: &'static str| {
            parse_i64(call.arg(index)).and_then(|number| usize::try_from(number).ok()).ok_or(Error::text(refusal))
        };
        for index in (3..call.arg_count()).step_by(2) {
            if index + 1 == call.arg_count() {
                return Err(Error::Syntax);
            }
            if call.is_word(index, "RANK") {
                options.rank = integer_with_opposite(call.arg(index + 1))?;
                if options.rank == 0 {
                    return Err(Error::text(
                        "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use \
                         negative to start from the end of the list",
                    ));
                }
            } else if call.is_word(index, "COUNT") {
                options.count = Some(natural(index + 1, "ERR COUNT can't be negative")?);
            } else if call.is_word(index, "MAXLEN") {
                options.compared_max = match natural(index + 1, "ERR MAXLEN can't be negative")? {
                    0 => usize::MAX,
                    some => some,
                };
            } else {
                return Err(Error::Syntax);
            }
        }
        Ok(options)
    }
}

fn all_if_0(count: usize) -> usize {
    if count == 0 { usize::MAX } else { count }
}

fn positions(call: &mut Call<'_>) -> Result<Flow, Error> {
    let LposOptions { rank, count, compared_max } = LposOptions::parse(call)?;
    let wanted = Str::of(call.arg(2));
    let search = Search {
        end: if rank < 0 { End::Back } else { End::Front },
        compared_max,
        skipped: rank.unsigned_abs() as usize - 1,
        count_max: all_if_0(count.unwrap_or(1)),
    };
    let found = call.tx.list(call.args.at(1))?.map_or_else(Vec::new, |list| matches(list, wanted, &search));
    match (count, found.first()) {
        (None, None) => call.reply.null(),
        (None, Some(first)) => call.reply.count(*first),
        (Some(_), _) => {
            call.reply.array(found.len());
            for index in found {
                call.reply.count(index);
            }
        }
    }
    Ok(Flow::Done)
}

fn remove(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (key, wanted) = (call.arg(1), Str::of(call.arg(3)));
    let count = integer_with_opposite(call.arg(2))?;
    let search = Search {
        end: if count < 0 { End::Back } else { End::Front },
        compared_max: usize::MAX,
        skipped: 0,
        count_max: all_if_0(count.unsigned_abs() as usize),
    };
    let mut indexes = call.tx.list(key)?.map_or_else(Vec::new, |list| matches(list, wanted, &search));
    indexes.sort_unstable();
    if !indexes.is_empty() {
        call.tx.list_remove(key, &indexes)?;
        call.notify(Event::List, "lrem", key);
        call.notify_if_gone(key);
    }
    call.reply.count(indexes.len());
    Ok(Flow::Done)
}
