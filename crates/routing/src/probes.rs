//! Rewrites pops, moves and reads of streams over several slots as commands with one key each.
//!
//! A *probe* is the command itself with one key, and takes nothing ([`Session::probes`](engine::Session::probes)). So the
//! command's own handler checks its arguments.

use crate::stream_limits::{Portion, portions_of};
use engine::Keys;
use engine::route::Dispatch;
use engine::run::Resolved;
use wire::args::Args;
use wire::value::Value;

/// The length of the header of an array or a map with one element.
pub(crate) const HEAD_BYTES: usize = "*1\r\n".len();

/// A command with one key.
#[derive(Clone)]
pub struct Single<'s> {
    /// The name of the command.
    pub name: &'static str,
    /// Its key.
    pub key: &'s [u8],
    /// The arguments after the name.
    pub args: Vec<&'s [u8]>,
}

fn single<'s>(name: &'static str, args: &[&'s [u8]]) -> Single<'s> {
    Single { name, key: args[0], args: args.to_vec() }
}

/// The probes of a command. A move has one that can block, which is the first.
pub fn probes_of<'s>(resolved: &Resolved, args: &Args<'s>) -> Vec<Single<'s>> {
    let (spec, words, mut positions) = (resolved.spec, args.iter().collect::<Vec<_>>(), Vec::new());
    let id_count = match spec.route.dispatch {
        Dispatch::ListMove => {
            return vec![
                single(spec.name, &[&[words[1], words[1]], &words[3..]].concat()),
                single("llen", &words[2..3]),
            ];
        }
        Dispatch::SetMove => {
            return vec![
                single("scard", &words[1..2]),
                single("scard", &words[2..3]),
                single("sismember", &[words[1], words[3]]),
            ];
        }
        dispatch => usize::from(dispatch != Dispatch::FirstReady),
    };
    spec.keys.each(args, |position| positions.push(position));
    let (mut head, tail) = (words[1..positions[0]].to_vec(), &words[positions[0] + (1 + id_count) * positions.len()..]);
    if let Keys::Counted { count_at, .. } = spec.keys {
        head[usize::from(count_at) - 1] = b"1";
    }
    let probe = |at: &usize| {
        let id = if id_count == 1 { &words[at + positions.len()..][..1] } else { &[] };
        Single { name: spec.name, key: words[*at], args: [&head[..], &[words[*at]], id, tail].concat() }
    };
    positions.iter().map(probe).collect()
}

/// Whether a reply is an error.
pub fn is_error(reply: &[u8]) -> bool {
    reply.starts_with(b"-")
}

/// Whether the reply to a probe is a null or a timeout.
pub(crate) fn is_nothing(reply: &[u8]) -> bool {
    matches!(reply, [b':' | b'_', ..] | [b'*' | b'$', b'-', ..])
}

/// Joins the replies for single streams, each an array or a map with one element. Other commands have one reply.
pub fn join(mut replies: Vec<Vec<u8>>) -> Vec<u8> {
    let found: Vec<usize> = (0..replies.len()).filter(|index| !is_nothing(&replies[*index])).collect();
    match (replies.iter().position(|reply| is_error(reply)), &found[..]) {
        (Some(index), _) | (None, &[index]) => replies.swap_remove(index),
        (None, []) => replies.swap_remove(0),
        (None, [first, ..]) => {
            let head = format!("{}{}\r\n", char::from(replies[*first][0]), found.len());
            head.bytes()
                .chain(found.iter().flat_map(|index| replies[*index].iter().copied().skip(HEAD_BYTES)))
                .collect()
        }
    }
}

/// Joins the replies to the probes of XREAD, within its limits.
pub fn join_reads(probes: &[Single<'_>], replies: Vec<Vec<u8>>) -> Vec<u8> {
    let Some(portions) = portions_of(probes, &replies) else { return join(replies) };
    join(replies.into_iter().zip(portions).filter_map(|(reply, portion)| Some(portion?.cut(&reply))).collect())
}

/// The arguments that the chosen commands take from the replies to the probes.
#[derive(Default)]
pub struct Findings {
    /// The elements that a move takes, in the order that they will have in its target.
    moved: Vec<Value>,
    /// What XREADGROUP with limits takes from each stream.
    portions: Option<Vec<Option<Portion>>>,
}

impl Findings {
    /// Decodes them.
    pub fn of(dispatch: Dispatch, probes: &[Single<'_>], replies: &[Vec<u8>]) -> Findings {
        match dispatch {
            Dispatch::ListMove if !is_nothing(&replies[0]) && !is_error(&replies[0]) => {
                match Value::of_reply(&replies[0]) {
                    Value::Array(moved) => Findings { moved, portions: None },
                    element => Findings { moved: vec![element], portions: None },
                }
            }
            Dispatch::GroupRead => Findings { moved: Vec::new(), portions: portions_of(probes, replies) },
            _ => Findings::default(),
        }
    }
}

/// The push and the pop that replace a move between two lists.
fn list_move<'s>(args: &Args<'s>, moved: &'s [Value]) -> Vec<Single<'s>> {
    let is_left = |at: usize| if args.count() < 5 { at == 4 } else { args.at(at).eq_ignore_ascii_case(b"LEFT") };
    let (mut pushed, mut popped) = (vec![args.at(2)], vec![args.at(1)]);
    pushed.extend(moved.iter().filter_map(Value::as_bytes));
    if is_left(4) {
        pushed[1..].reverse();
    }
    if 1 < moved.len() {
        // The arguments of LMOVEM end with the count and the order.
        popped.push(args.at(args.count() - 2));
    }
    vec![
        single(if is_left(4) { "lpush" } else { "rpush" }, &pushed),
        single(if is_left(3) { "lpop" } else { "rpop" }, &popped),
    ]
}

/// Decides by the replies to the probes which commands run. Also returns the reply, unless it is theirs.
pub fn choose<'s>(
    dispatch: Dispatch,
    args: &Args<'s>,
    probes: Vec<Single<'s>>,
    mut replies: Vec<Vec<u8>>,
    findings: &'s Findings,
) -> (Vec<Single<'s>>, Option<Vec<u8>>) {
    if let Some(portions) = &findings.portions {
        let reads = probes.into_iter().zip(portions).filter_map(|(probe, portion)| Some(portion.as_ref()?.read(probe)));
        return (reads.collect(), None);
    }
    let error = replies.iter().position(|reply| is_error(reply));
    let (writes, index) = match (dispatch, error, &findings.moved[..]) {
        (Dispatch::ListMove, _, []) => (Vec::new(), 0),
        (Dispatch::ListMove, None, moved) => (list_move(args, moved), 0),
        (Dispatch::SetMove, ..) if replies[0] == b":0\r\n" => (Vec::new(), 0),
        (Dispatch::SetMove, None, _) if replies[2] == b":0\r\n" => (Vec::new(), 2),
        (Dispatch::SetMove, None, _) => {
            (vec![single("srem", &[args.at(1), args.at(3)]), single("sadd", &[args.at(2), args.at(3)])], 2)
        }
        (Dispatch::FirstReady, ..) => match replies.iter().position(|reply| !is_nothing(reply)) {
            Some(index) if Some(index) != error => return (vec![probes[index].clone()], None),
            index => (Vec::new(), index.unwrap_or(0)),
        },
        (_, Some(index), _) => (Vec::new(), index),
        (Dispatch::GroupRead, ..) if !replies.iter().all(|reply| is_nothing(reply)) => {
            return (
                probes
                    .into_iter()
                    .zip(replies)
                    .filter(|(_, reply)| !is_nothing(reply))
                    .map(|(probe, _)| probe)
                    .collect(),
                None,
            );
        }
        _ => return (Vec::new(), Some(join_reads(&probes, replies))),
    };
    (writes, Some(replies.swap_remove(index)))
}
