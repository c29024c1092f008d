//! Routes that run one command: builds its arguments from the route's row, and converts its reply. Also has the routes
//! for lists and keys, whose arguments depend on parameters.

use super::body::{self, BadRequest, milliseconds};
use super::reply::{Bytes, bulk_of, put_json, put_reply_json};
use super::routes::{ArgSource, ReplyFormat};
use super::routing::RouteMatch;
use crate::context::RequestContext;
use crate::media_type;
use crate::problem::refuse;
use base::number::{parse_i64, parse_u64};
use service::executor::{CallError, readable_keys};
use std::ops::Range;
use wire::args::ArgsQueue;
use wire::value::Value;

/// How many keys a request examines by default.
const KEYS_COUNT: &str = "100";
pub const INVALID_ESCAPE: &str = "is not spelled right: two hexadecimal digits follow a %";

/// Runs the command with these arguments.
pub async fn run(
    found: RouteMatch,
    ctx: &mut RequestContext<'_>,
    args: &[ArgSource],
    format: ReplyFormat,
) -> Result<(), CallError> {
    if let Err(message) = put_args(found, ctx, args) {
        refuse(ctx.response, 400, &message);
        return Ok(());
    }
    let reply = ctx.execute().await?;
    respond(found, ctx, reply, format).await;
    Ok(())
}

fn put_args(found: RouteMatch, ctx: &mut RequestContext<'_>, args: &[ArgSource]) -> Result<(), BadRequest> {
    for (index, arg) in args.iter().enumerate() {
        match arg {
            ArgSource::Is(text) if index == 0 => _ = ctx.arguments.begin(text.as_bytes()),
            ArgSource::Is(text) => _ = ctx.arguments.add(text.as_bytes()),
            ArgSource::Path(index) => put_path(found, ctx, *index)?,
            ArgSource::Query(name, default) => {
                let number = integer(ctx, name)?;
                ctx.arguments.add(number.as_deref().unwrap_or(default.as_bytes()));
            }
            ArgSource::Body => _ = ctx.arguments.add_body(),
            ArgSource::Elements => put_all(ctx, &body::elements(ctx.arguments.body())?),
            ArgSource::Pairs => put_all(ctx, &body::pairs(ctx.arguments.body(), false)?),
            ArgSource::PairsReversed => put_all(ctx, &body::pairs(ctx.arguments.body(), true)?),
        }
    }
    Ok(())
}

fn put_all(ctx: &mut RequestContext<'_>, args: &ArgsQueue) {
    args.args(0).iter().for_each(|arg| _ = ctx.arguments.add(arg));
}

/// Adds a captured part of the path, decoded.
pub fn put_path(found: RouteMatch, ctx: &mut RequestContext<'_>, index: usize) -> Result<(), BadRequest> {
    let text = found.capture(ctx.request.path, index);
    let added = ctx.arguments.add_decoded(text).is_some();
    if added { Ok(()) } else { Err(format!("{} {INVALID_ESCAPE}", String::from_utf8_lossy(text))) }
}

/// A decoded parameter.
pub fn parameter(ctx: &RequestContext<'_>, name: &str) -> Result<Option<Vec<u8>>, BadRequest> {
    match ctx.request.parameter(name) {
        None => Ok(None),
        Some(Ok(text)) => Ok(Some(text)),
        Some(Err(_)) => Err(format!("{name} {INVALID_ESCAPE}")),
    }
}

/// An integer parameter, as it was sent.
pub fn integer(ctx: &RequestContext<'_>, name: &str) -> Result<Option<Vec<u8>>, BadRequest> {
    let value = parameter(ctx, name)?;
    match value.as_deref().map(parse_i64) {
        Some(None) => Err(format!("{name} is an integer")),
        _ => Ok(value),
    }
}

/// A time parameter, in milliseconds.
pub fn time(ctx: &RequestContext<'_>, name: &str) -> Result<Option<u64>, BadRequest> {
    let Some(text) = parameter(ctx, name)? else { return Ok(None) };
    match milliseconds(&text) {
        Some(ms) => Ok(Some(ms)),
        None => Err(format!("{name} is a time: 30s, 500ms, 5m, 1h, 1d, or seconds")),
    }
}

/// Whether the client prefers JSON to raw bytes.
pub fn wants_json(ctx: &RequestContext<'_>) -> bool {
    ctx.request.header("accept").is_some_and(|accept| accept.starts_with(b"application/json"))
}

/// What is missing when the route's command finds nothing: what the last variable part of its path names.
fn not_found_message(found: RouteMatch) -> String {
    let name = found.route().path.rsplit('{').next().and_then(|rest| rest.split('}').next());
    let thing = match name.unwrap_or_default() {
        "id" => "job",
        "index" => "element",
        name => name,
    };
    format!("there is no such {thing}")
}

async fn respond(found: RouteMatch, ctx: &mut RequestContext<'_>, reply: Range<usize>, format: ReplyFormat) {
    let replies = ctx.executor.replies();
    let bytes = if format == ReplyFormat::Bytes { bulk_of(replies, reply.clone()) } else { None };
    match (format, bytes) {
        (ReplyFormat::Bytes, Some(part)) if !wants_json(ctx) => {
            media_type::put(ctx.response, None);
            ctx.response.body_is_reply(part);
        }

        (ReplyFormat::Done, _) => _ = ctx.response.status(204),
        (ReplyFormat::Found, _) if ctx.executor.replies()[reply.clone()] == *b":1\r\n" => _ = ctx.response.status(204),
        (ReplyFormat::Found, _) => _ = refuse(ctx.response, 404, &not_found_message(found)),
        (ReplyFormat::Bytes | ReplyFormat::Json, _) => match &ctx.executor.replies()[reply] {
            b"_\r\n" => _ = refuse(ctx.response, 404, &not_found_message(found)),
            reply => {
                if format == ReplyFormat::Bytes {
                    ctx.response.lines(media_type::VARY);
                }
                let body = ctx.response.header("content-type", "application/json").body();
                put_reply_json(body, reply, Bytes::Marked).await;
            }
        },
    }
}

fn respond_json(found: RouteMatch, ctx: &mut RequestContext<'_>, value: &Value) {
    if matches!(value, Value::Null | Value::NullArray) {
        refuse(ctx.response, 404, &not_found_message(found));
        return;
    }
    put_json(ctx.response.header("content-type", "application/json").body(), value, Bytes::Marked);
}

/// Which end of a list `side` means; `default` if it is missing.
fn is_left(ctx: &RequestContext<'_>, default: &str) -> Result<bool, BadRequest> {
    let side = parameter(ctx, "side")?;
    match side.as_deref().unwrap_or(default.as_bytes()) {
        b"left" => Ok(true),
        b"right" => Ok(false),
        _ => Err("side is left or right".to_owned()),
    }
}

/// POST /v1/lists/{key}
pub async fn list_push(found: RouteMatch, ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    let args: &[ArgSource] = match is_left(ctx, "right") {
        Ok(true) => &[ArgSource::Is("LPUSH"), ArgSource::Path(0), ArgSource::Elements],
        Ok(false) => &[ArgSource::Is("RPUSH"), ArgSource::Path(0), ArgSource::Elements],
        Err(message) => {
            refuse(ctx.response, 400, &message);
            return Ok(());
        }
    };
    run(found, ctx, args, ReplyFormat::Json).await
}

/// POST /v1/lists/{key}/pop
pub async fn list_pop(found: RouteMatch, ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    let waits = match put_pop(found, ctx) {
        Ok(waits) => waits,
        Err(message) => {
            refuse(ctx.response, 400, &message);
            return Ok(());
        }
    };
    let reply = ctx.execute().await?;
    if !waits {
        respond(found, ctx, reply, ReplyFormat::Bytes).await;
        return Ok(());
    }
    // A blocking pop replies with the key and the element.
    match Value::of_reply(&ctx.executor.replies()[reply]) {
        Value::Array(mut pair) => match pair.pop() {
            Some(Value::Bulk(element)) if !wants_json(ctx) => {
                media_type::put(ctx.response, None);
                *ctx.response.body() = element;
            }
            element => respond_json(found, ctx, &element.unwrap_or(Value::Null)),
        },
        _ => _ = refuse(ctx.response, 404, "nothing came in time"),
    }
    Ok(())
}

/// Builds the command of a pop. Returns whether it blocks.
fn put_pop(found: RouteMatch, ctx: &mut RequestContext<'_>) -> Result<bool, BadRequest> {
    let is_left = is_left(ctx, "left")?;
    // For the command, a time of 0 would mean "forever".
    let wait_ms = time(ctx, "wait")?.filter(|ms| *ms != 0);
    ctx.arguments.begin(match (wait_ms.is_some(), is_left) {
        (false, true) => b"LPOP",
        (false, false) => b"RPOP",
        (true, true) => b"BLPOP",
        (true, false) => b"BRPOP",
    });
    put_path(found, ctx, 0)?;
    if let Some(ms) = wait_ms {
        ctx.arguments.add(format!("{}.{:03}", ms / 1_000, ms % 1_000).as_bytes());
    }
    Ok(wait_ms.is_some())
}

/// GET /v1/keys
pub async fn keys(ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    if let Err(message) = put_scan(ctx) {
        refuse(ctx.response, 400, &message);
        return Ok(());
    }
    let reply = ctx.execute().await?;
    let Value::Array(mut found) = Value::of_reply(&ctx.executor.replies()[reply]) else { return Ok(()) };
    if let Some(Value::Array(keys)) = found.get_mut(1) {
        let readable = readable_keys(ctx.executor.session(), &[b"SCAN", b"0"]);
        keys.retain(|key| key.as_bytes().is_some_and(|key| readable.contains(key)));
    }
    let body = ctx.response.header("content-type", "application/json").body();
    for (name, value) in ["{\"cursor\":", ",\"keys\":"].iter().zip(&found) {
        body.extend_from_slice(name.as_bytes());
        put_json(body, value, Bytes::Marked);
    }
    body.push(b'}');
    Ok(())
}

fn put_scan(ctx: &mut RequestContext<'_>) -> Result<(), BadRequest> {
    let (prefix, cursor, count) = (parameter(ctx, "prefix")?, parameter(ctx, "cursor")?, integer(ctx, "count")?);
    if cursor.as_deref().is_some_and(|cursor| parse_u64(cursor).is_none()) {
        return Err("cursor is a number, as this path answers it".to_owned());
    }
    if count.as_deref().and_then(parse_i64).is_some_and(|count| count < 1) {
        return Err("count is an integer from 1 on".to_owned());
    }
    ctx.arguments.begin(b"SCAN").add(cursor.as_deref().unwrap_or(b"0"));
    ctx.arguments.add(b"COUNT").add(count.as_deref().unwrap_or(KEYS_COUNT.as_bytes()));
    if let Some(prefix) = prefix.filter(|prefix| !prefix.is_empty()) {
        ctx.arguments.add(b"MATCH").add(&pattern_of(&prefix));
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
