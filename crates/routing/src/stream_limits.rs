//! Divides MAXCOUNT and MAXSIZE among the streams of a read over several slots.
//!
//! Each [probe](crate::probes) has the whole limits, so its reply begins with the entries that one server would return.

use crate::probes::{HEAD_BYTES, Single, is_error, is_nothing};
use base::number::parse_u64;
use engine::reply_budget::ReplyBudget;
use std::ops::Range;
use wire::value::Value;

/// The part of the reply to a probe that is within the limits.
pub(crate) struct Portion {
    /// The position at which the array of entries begins.
    key_end: usize,
    /// The positions of the entries.
    entries: Range<usize>,
    count: usize,
    /// The COUNT that reads these entries.
    count_text: String,
}

impl Portion {
    /// Takes entries from a reply with one stream, until the budget is spent.
    fn take(reply: &[u8], budget: &mut ReplyBudget) -> Portion {
        let after_line = |bytes: &[u8]| memchr::memchr(b'\n', bytes).map_or(bytes.len(), |at| at + 1);
        let mut rest = &reply[HEAD_BYTES..];
        // RESP2 has a pair of the key and its entries.
        if rest.starts_with(b"*") {
            rest = &rest[after_line(rest)..];
        }
        Value::take_from_reply(&mut rest);
        let key_end = reply.len() - rest.len();
        budget.add_key(key_end - HEAD_BYTES);
        rest = &rest[after_line(rest)..];
        let (start, mut count, mut has_room) = (reply.len() - rest.len(), 0, true);
        while has_room && !rest.is_empty() {
            let bytes_before = rest.len();
            Value::take_from_reply(&mut rest);
            has_room = budget.add_entry(bytes_before - rest.len());
            count += 1;
        }
        // COUNT 0 would mean no limit.
        Portion { key_end, entries: start..reply.len() - rest.len(), count, count_text: count.max(1).to_string() }
    }

    /// The reply without the other entries.
    pub(crate) fn cut(&self, reply: &[u8]) -> Vec<u8> {
        [&reply[..self.key_end], format!("*{}\r\n", self.count).as_bytes(), &reply[self.entries.clone()]].concat()
    }

    /// The command that delivers these entries. Of repeated options, the last one counts.
    pub(crate) fn read<'s>(&'s self, mut probe: Single<'s>) -> Single<'s> {
        let end = options_of(&probe).len();
        probe.args.splice(end..end, [b"COUNT", self.count_text.as_bytes()]);
        probe
    }
}

/// The arguments before `STREAMS key id`.
fn options_of<'p, 's>(probe: &'p Single<'s>) -> &'p [&'s [u8]] {
    &probe.args[..probe.args.len().saturating_sub(3)]
}

/// The limits among the options, which the handler has accepted.
fn budget_of(probe: &Single<'_>) -> ReplyBudget {
    let (mut budget, mut options) = (ReplyBudget::default(), options_of(probe));
    while let [name, value, ..] = options {
        let is = |word: &str| name.eq_ignore_ascii_case(word.as_bytes());
        let number = || parse_u64(value).and_then(|number| usize::try_from(number).ok()).unwrap_or(usize::MAX);
        if is("MAXCOUNT") {
            budget.count = number();
        } else if is("MAXSIZE") {
            budget.bytes = number();
        }
        let arg_count = match () {
            () if is("NOACK") => 1,
            () if is("GROUP") => 3,
            () => 2,
        };
        options = options.get(arg_count..).unwrap_or_default();
    }
    budget
}

/// The portion of each stream that is part of the result. Returns `None` if the read has no limits, no result, or an error.
pub(crate) fn portions_of(probes: &[Single<'_>], replies: &[Vec<u8>]) -> Option<Vec<Option<Portion>>> {
    let mut budget = budget_of(probes.first()?);
    if !budget.is_limited()
        || replies.iter().any(|reply| is_error(reply))
        || replies.iter().all(|reply| is_nothing(reply))
    {
        return None;
    }
    let portion =
        |reply: &Vec<u8>| (!is_nothing(reply) && !budget.is_spent()).then(|| Portion::take(reply, &mut budget));
    Some(replies.iter().map(portion).collect())
}
