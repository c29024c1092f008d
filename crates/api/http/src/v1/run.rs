//! Routes that run one command: builds its arguments from the route's row, and converts its reply. Also has the routes
//! for lists and keys, whose arguments depend on parameters.

use super::body::{self, Wrong, milliseconds};
use super::reply::{Bytes, bulk_of, put_json, put_reply_json};
use super::routes::{Shape, Word};
use super::routing::RouteMatch;
use crate::apis::Visit;
use crate::media_type;
use crate::problem::refuse;
use base::number::{parse_i64, parse_u64};
use service::executor::{CallError, readable_keys};
use std::ops::Range;
use wire::args::ArgsQueue;
use wire::value::Value;

/// How many keys a request examines by default.
const KEYS_COUNT: &str = "100";
pub const NO_ESCAPE: &str = "is not spelled right: two hexadecimal digits follow a %";

/// Runs the command with these arguments.
pub async fn run(found: RouteMatch, visit: &mut Visit<'_>, words: &[Word], shape: Shape) -> Result<(), CallError> {
    if let Err(wrong) = put_words(found, visit, words) {
        refuse(visit.answer, 400, &wrong);
        return Ok(());
    }
    let reply = visit.execute().await?;
    answer(found, visit, reply, shape).await;
    Ok(())
}

fn put_words(found: RouteMatch, visit: &mut Visit<'_>, words: &[Word]) -> Result<(), Wrong> {
    for (index, word) in words.iter().enumerate() {
        match word {
            Word::Is(text) if index == 0 => _ = visit.arguments.begin(text.as_bytes()),
            Word::Is(text) => _ = visit.arguments.add(text.as_bytes()),
            Word::Path(index) => put_path(found, visit, *index)?,
            Word::Query(name, default) => {
                let number = integer(visit, name)?;
                visit.arguments.add(number.as_deref().unwrap_or(default.as_bytes()));
            }
            Word::Body => _ = visit.arguments.add_body(),
            Word::Elements => put_all(visit, &body::elements(visit.arguments.body())?),
            Word::Pairs => put_all(visit, &body::pairs(visit.arguments.body(), false)?),
            Word::PairsReversed => put_all(visit, &body::pairs(visit.arguments.body(), true)?),
        }
    }
    Ok(())
}

fn put_all(visit: &mut Visit<'_>, words: &ArgsQueue) {
    words.args(0).iter().for_each(|word| _ = visit.arguments.add(word));
}

/// Adds a captured part of the path, decoded.
pub fn put_path(found: RouteMatch, visit: &mut Visit<'_>, index: usize) -> Result<(), Wrong> {
    let text = found.capture(visit.request.path, index);
    let added = visit.arguments.add_decoded(text).is_some();
    if added { Ok(()) } else { Err(format!("{} {NO_ESCAPE}", String::from_utf8_lossy(text))) }
}

/// A decoded parameter.
pub fn parameter(visit: &Visit<'_>, name: &str) -> Result<Option<Vec<u8>>, Wrong> {
    match visit.request.parameter(name) {
        None => Ok(None),
        Some(Ok(text)) => Ok(Some(text)),
        Some(Err(_)) => Err(format!("{name} {NO_ESCAPE}")),
    }
}

/// An integer parameter, as it was sent.
pub fn integer(visit: &Visit<'_>, name: &str) -> Result<Option<Vec<u8>>, Wrong> {
    let said = parameter(visit, name)?;
    match said.as_deref().map(parse_i64) {
        Some(None) => Err(format!("{name} is an integer")),
        _ => Ok(said),
    }
}

/// A time parameter, in milliseconds.
pub fn time(visit: &Visit<'_>, name: &str) -> Result<Option<u64>, Wrong> {
    let Some(text) = parameter(visit, name)? else { return Ok(None) };
    match milliseconds(&text) {
        Some(ms) => Ok(Some(ms)),
        None => Err(format!("{name} is a time: 30s, 500ms, 5m, 1h, 1d, or seconds")),
    }
}

/// Whether the client prefers JSON to raw bytes.
pub fn wants_json(visit: &Visit<'_>) -> bool {
    visit.request.header("accept").is_some_and(|accept| accept.starts_with(b"application/json"))
}

/// What is missing when the route's command finds nothing: what the last variable part of its path names.
fn nothing(found: RouteMatch) -> String {
    let name = found.route().path.rsplit('{').next().and_then(|rest| rest.split('}').next());
    let thing = match name.unwrap_or_default() {
        "id" => "job",
        "index" => "element",
        name => name,
    };
    format!("there is no such {thing}")
}

async fn answer(found: RouteMatch, visit: &mut Visit<'_>, reply: Range<usize>, shape: Shape) {
    let replies = visit.executor.replies();
    let bytes = if shape == Shape::Bytes { bulk_of(replies, reply.clone()) } else { None };
    match (shape, bytes) {
        (Shape::Bytes, Some(part)) if !wants_json(visit) => {
            media_type::put(visit.answer, None);
            visit.answer.body_is_reply(part);
        }

        (Shape::Done, _) => _ = visit.answer.status(204),
        (Shape::Found, _) if visit.executor.replies()[reply.clone()] == *b":1\r\n" => _ = visit.answer.status(204),
        (Shape::Found, _) => _ = refuse(visit.answer, 404, &nothing(found)),
        (Shape::Bytes | Shape::Json, _) => match &visit.executor.replies()[reply] {
            b"_\r\n" => _ = refuse(visit.answer, 404, &nothing(found)),
            reply => {
                if shape == Shape::Bytes {
                    visit.answer.lines(media_type::VARY);
                }
                let body = visit.answer.header("content-type", "application/json").body();
                put_reply_json(body, reply, Bytes::Marked).await;
            }
        },
    }
}

fn answer_json(found: RouteMatch, visit: &mut Visit<'_>, value: &Value) {
    if matches!(value, Value::Null | Value::NullArray) {
        refuse(visit.answer, 404, &nothing(found));
        return;
    }
    put_json(visit.answer.header("content-type", "application/json").body(), value, Bytes::Marked);
}

/// Which end of a list `side` means; `default` if it is missing.
fn is_left(visit: &Visit<'_>, default: &str) -> Result<bool, Wrong> {
    let side = parameter(visit, "side")?;
    match side.as_deref().unwrap_or(default.as_bytes()) {
        b"left" => Ok(true),
        b"right" => Ok(false),
        _ => Err("side is left or right".to_owned()),
    }
}

/// POST /v1/lists/{key}
pub async fn list_push(found: RouteMatch, visit: &mut Visit<'_>) -> Result<(), CallError> {
    let words: &[Word] = match is_left(visit, "right") {
        Ok(true) => &[Word::Is("LPUSH"), Word::Path(0), Word::Elements],
        Ok(false) => &[Word::Is("RPUSH"), Word::Path(0), Word::Elements],
        Err(wrong) => {
            refuse(visit.answer, 400, &wrong);
            return Ok(());
        }
    };
    run(found, visit, words, Shape::Json).await
}

/// POST /v1/lists/{key}/pop
pub async fn list_pop(found: RouteMatch, visit: &mut Visit<'_>) -> Result<(), CallError> {
    let waits = match put_pop(found, visit) {
        Ok(waits) => waits,
        Err(wrong) => {
            refuse(visit.answer, 400, &wrong);
            return Ok(());
        }
    };
    let reply = visit.execute().await?;
    if !waits {
        answer(found, visit, reply, Shape::Bytes).await;
        return Ok(());
    }
    // A blocking pop replies with the key and the element.
    match Value::of_reply(&visit.executor.replies()[reply]) {
        Value::Array(mut pair) => match pair.pop() {
            Some(Value::Bulk(element)) if !wants_json(visit) => {
                media_type::put(visit.answer, None);
                *visit.answer.body() = element;
            }
            element => answer_json(found, visit, &element.unwrap_or(Value::Null)),
        },
        _ => _ = refuse(visit.answer, 404, "nothing came in time"),
    }
    Ok(())
}

/// Builds the command of a pop. Returns whether it blocks.
fn put_pop(found: RouteMatch, visit: &mut Visit<'_>) -> Result<bool, Wrong> {
    let is_left = is_left(visit, "left")?;
    // For the command, a time of 0 would mean "for ever".
    let wait_ms = time(visit, "wait")?.filter(|ms| *ms != 0);
    visit.arguments.begin(match (wait_ms.is_some(), is_left) {
        (false, true) => b"LPOP",
        (false, false) => b"RPOP",
        (true, true) => b"BLPOP",
        (true, false) => b"BRPOP",
    });
    put_path(found, visit, 0)?;
    if let Some(ms) = wait_ms {
        visit.arguments.add(format!("{}.{:03}", ms / 1_000, ms % 1_000).as_bytes());
    }
    Ok(wait_ms.is_some())
}

/// GET /v1/keys
pub async fn keys(visit: &mut Visit<'_>) -> Result<(), CallError> {
    if let Err(wrong) = put_scan(visit) {
        refuse(visit.answer, 400, &wrong);
        return Ok(());
    }
    let reply = visit.execute().await?;
    let Value::Array(mut found) = Value::of_reply(&visit.executor.replies()[reply]) else { return Ok(()) };
    if let Some(Value::Array(keys)) = found.get_mut(1) {
        let readable = readable_keys(visit.executor.session(), &[b"SCAN", b"0"]);
        keys.retain(|key| key.as_bytes().is_some_and(|key| readable.contains(key)));
    }
    let body = visit.answer.header("content-type", "application/json").body();
    for (name, value) in ["{\"cursor\":", ",\"keys\":"].iter().zip(&found) {
        body.extend_from_slice(name.as_bytes());
        put_json(body, value, Bytes::Marked);
    }
    body.push(b'}');
    Ok(())
}

fn put_scan(visit: &mut Visit<'_>) -> Result<(), Wrong> {
    let (prefix, cursor, count) = (parameter(visit, "prefix")?, parameter(visit, "cursor")?, integer(visit, "count")?);
    if cursor.as_deref().is_some_and(|cursor| parse_u64(cursor).is_none()) {
        return Err("cursor is a number, as this path answers it".to_owned());
    }
    if count.as_deref().and_then(parse_i64).is_some_and(|count| count < 1) {
        return Err("count is an integer from 1 on".to_owned());
    }
    visit.arguments.begin(b"SCAN").add(cursor.as_deref().unwrap_or(b"0"));
    visit.arguments.add(b"COUNT").add(count.as_deref().unwrap_or(KEYS_COUNT.as_bytes()));
    if let Some(prefix) = prefix.filter(|prefix| !prefix.is_empty()) {
        visit.arguments.add(b"MATCH").add(&pattern_of(&prefix));
    }
    Ok(())
}

/// A glob pattern for everything that begins with `prefix`.
pub fn pattern_of(prefix: &[u8]) -> Vec<u8> {
    let mut pattern = Vec::with_capacity(prefix.len() + 1);
    for byte in prefix {
        if b"*?[]\\^-".contains(byte) {
            pattern.push(b'\\');
        }
        pattern.push(*byte);
    }
    pattern.push(b'*');
    pattern
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_matches_itself_and_nothing_else() {
        for prefix in ["a", "*", "a?[b]\\^-c"] {
            let pattern = pattern_of(prefix.as_bytes());
            let matches =
                |text: String| base::glob::glob_matches(&pattern, text.as_bytes(), base::glob::Case::Sensitive);
            assert!(matches(prefix.to_owned()) && matches(format!("{prefix}x")), "{prefix}");
            assert!(!matches(format!("x{prefix}")), "{prefix}");
        }
    }
}
