//! What the client's node and the shards of a spread database exchange.
//!
//! ```text
//! request   the command, with MARKER and the statistics before its arguments      the first time, the statistics are empty
//! reply     definition:bytes | 0 statistics                                       if scores need those of all shards
//!           definition:bytes | 1 answer
//! ```
//! The node adds the statistics and asks again, or merges the answers. Each answer is of one moment in its shard.

use crate::aggregate::Row;
use crate::definition::Definition;
use crate::error::{Error, invalid, shown};
use crate::guard::Guard;
use crate::index::Summary;
use crate::reply::Answer;
use crate::request::{Command, Defaults, Request, Verb};
use crate::run::{Found, Statistics};
use crate::value::Value;
use base::codec::{put_bytes, put_varint};
use base::{Reader, Truncated};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Takes the place of the index's name. No index has a name that begins like it.
pub const MARKER: &[u8] = b"\0shard";

/// Takes the place of the statistics in a transaction, which asks only once. The shard scores with its own. This is no valid encoding.
pub const OWN_STATISTICS: &[u8] = &[0xff];

const STATISTICS: u8 = 0;
const ANSWER: u8 = 1;

fn unreadable(_: Truncated) -> Error {
    invalid!("The nodes do not understand each other's search results")
}

fn begin(definition: &Definition, kind: u8) -> Vec<u8> {
    let mut out = Vec::new();
    put_bytes(&mut out, definition.stored());
    out.push(kind);
    out
}

/// Reads the statistics in a request. The first request has none.
pub fn decode_statistics(request: &Request, encoded: &[u8]) -> Result<Option<Statistics>, Error> {
    if encoded.is_empty() || encoded == OWN_STATISTICS {
        return Ok(None);
    }
    let mut statistics = Statistics::sum_of(&[encoded], request.query.words.len()).map_err(unreadable)?;
    statistics.complete(request.scorer);
    Ok(Some(statistics))
}

/// A shard's reply with its statistics.
pub fn encode_statistics(definition: &Definition, statistics: &Statistics) -> Vec<u8> {
    let mut out = begin(definition, STATISTICS);
    statistics.encode(&mut out);
    out
}

/// A shard's reply with its answer.
pub fn encode_answer(definition: &Definition, answer: Answer) -> Vec<u8> {
    let mut out = begin(definition, ANSWER);
    match answer {
        Answer::Summary(summary) => summary.encode(&mut out),
        Answer::Tags(tags) => tags.iter().for_each(|tag| put_bytes(&mut out, tag)),
        Answer::Found(_, found) => {
            put_varint(&mut out, found.total_count);
            found.rows.into_iter().for_each(|row| encode_row(&row, &mut out));
        }
    }
    out
}

fn encode_row(row: &Row, out: &mut Vec<u8>) {
    put_bytes(out, &row.key);
    out.extend([row.distance, row.score].into_iter().flat_map(f64::to_le_bytes));
    row.values.iter().chain([&row.rank]).for_each(|value| value.encode(out));
    put_varint(out, row.fields.len() as u64);
    for (name, value) in &row.fields {
        put_bytes(out, name);
        put_bytes(out, value);
    }
}

fn decode_row(reader: &mut Reader<'_>, slot_count: usize) -> Result<Row, Truncated> {
    Ok(Row {
        key: reader.bytes()?.into(),
        distance: f64::from_bits(reader.u64()?),
        score: f64::from_bits(reader.u64()?),
        values: (0..slot_count).map(|_| Value::decode(reader)).collect::<Result<_, _>>()?,
        rank: Value::decode(reader)?,
        fields: (0..reader.varint()?)
            .map(|_| Ok((reader.bytes()?.into(), reader.bytes()?.into())))
            .collect::<Result<_, _>>()?,
    })
}

/// What the replies of all shards amount to.
pub enum Merged {
    /// The shards must be asked again with these statistics.
    Statistics(Vec<u8>),
    /// The answer of the whole database.
    Answer(Arc<Definition>, Answer),
}

/// Merges the replies to a command with these arguments after the name of the index.
pub fn merge(
    verb: Verb,
    arguments: &[&[u8]],
    defaults: Defaults,
    replies: &[&[u8]],
    guard: &Guard<'_>,
) -> Result<Merged, Error> {
    let split = |reply| {
        let mut reader = Reader::new(reply);
        Ok(((reader.bytes()?, reader.u8()?), reader.rest()))
    };
    let (heads, bodies): (Vec<_>, Vec<_>) =
        replies.iter().copied().map(split).collect::<Result<_, _>>().map_err(unreadable)?;
    let (stored, kind) = *heads.first().ok_or_else(|| unreadable(Truncated))?;
    let definition = Arc::new(Definition::load(stored)?);
    if heads.iter().any(|head| *head != (stored, kind)) {
        let name = shown(definition.name());
        return Err(invalid!(
            "The shards have different definitions of the index `{name}`; unless it is being changed, create it again"
        ));
    }
    let readers = bodies.iter().map(|body| Reader::new(body));
    let answer = match Command::parse(verb, &definition, arguments, defaults)? {
        Command::Query(request) if kind == STATISTICS => {
            let mut sum = Vec::new();
            Statistics::sum_of(&bodies, request.query.words.len()).map_err(unreadable)?.encode(&mut sum);
            return Ok(Merged::Statistics(sum));
        }
        Command::Query(request) => {
            let mut found = Found::default();
            for mut reader in readers {
                found.total_count = found.total_count.saturating_add(reader.varint().map_err(unreadable)?);
                while !reader.is_empty() {
                    let row = decode_row(&mut reader, request.sources.len()).map_err(unreadable)?;
                    guard.hold(found.rows.push_mut(row).bytes())?;
                }
            }
            Answer::Found(request, found)
        }
        Command::Info => {
            let mut summary = Summary::default();
            { readers }.try_for_each(|mut reader| summary.add_encoded(&mut reader)).map_err(unreadable)?;
            Answer::Summary(summary)
        }
        Command::TagValues(_) => {
            let mut tags = BTreeSet::new();
            for mut reader in readers {
                while !reader.is_empty() {
                    tags.insert(reader.bytes().map_err(unreadable)?.into());
                }
            }
            Answer::Tags(tags)
        }
    };
    Ok(Merged::Answer(definition, answer))
}
