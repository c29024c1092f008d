//! Runs any command: as a JSON array such as `["SET", "k", "v"]`, several at once, several as one transaction, or one
//! whose arguments are in the path.
//!
//! Except for `/v1/batch`, responses have the format of hosted Redis services, so that their clients work: `{"result":
//! …}` or `{"error": …}`, with replies as in RESP2 (a hash is a flat list of fields and values). With
//! `Upstash-Encoding: base64`, strings are in base64. `/v1/batch` responds with replies as in RESP3, where a hash is an
//! object.

use super::body::{self, BadRequest, BatchMode};
use super::reply::{Bytes, put_json};
use super::routing::RouteMatch;
use crate::bulk_limit;
use crate::context::RequestContext;
use crate::problem::{refuse, status_of};
use base::json::put_string;
use engine::acl::may_run;
use engine::run;
use engine::session::Session;
use engine::table;
use service::executor::{CallError, ErrorReply, OrEnded};
use service::socket::End;
use std::ops::Range;
use wire::args::{Args, ArgsQueue};
use wire::http::query_decode;
use wire::reply::Protocol;
use wire::value::Value;

/// POST /v1/command
pub async fn one(ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    let Some(command) = parse_body(ctx, body::command) else { return Ok(()) };
    ctx.executor.session().protocol = Protocol::Resp2;
    let reply = ctx.executor.execute(command.args(0), ctx.socket).await.or_ended()?;
    respond(ctx, reply);
    Ok(())
}

/// Responds with the reply of a command.
fn respond(ctx: &mut RequestContext<'_>, reply: Result<Range<usize>, ErrorReply>) {
    let reply = match reply {
        Ok(reply) => reply,
        Err(error) => return respond_error_reply(ctx, &error),
    };
    let bytes = encoding(ctx);
    let value = Value::of_reply(&ctx.executor.replies()[reply]);
    put_result(ctx.response.header("content-type", "application/json").body(), &value, bytes);
}

/// GET, POST and PUT /v1/{words}: `/v1/set/greeting/hello?EX=60`. The body, if there is one, is the argument after
/// those in the path. Parameters are arguments, too.
pub async fn of_path(found: RouteMatch, ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    if let Err(message) = put_path_args(found, ctx) {
        respond_error(ctx, 400, &format!("ERR {message}"));
        return Ok(());
    }
    ctx.executor.session().protocol = Protocol::Resp2;
    let reply = ctx.execute().await.or_ended()?;
    respond(ctx, reply);
    Ok(())
}

fn put_path_args(found: RouteMatch, ctx: &mut RequestContext<'_>) -> Result<(), BadRequest> {
    const INVALID_ESCAPE: &str = "a word is not spelled right: two hexadecimal digits follow a %";
    let mut args = found.capture(ctx.request.path, 0).split(|byte| *byte == b'/');
    ctx.arguments.begin(args.next().unwrap_or_default());
    for arg in args {
        ctx.arguments.add_decoded(arg).ok_or(INVALID_ESCAPE)?;
    }
    if found.route().body.is_some() && !ctx.arguments.body().is_empty() {
        ctx.arguments.add_body();
    }
    for (name, value) in ctx.request.parameters().filter(|(name, _)| *name != b"db") {
        if name == b"_token" {
            return Err("_token is not taken, for what is in a path is logged: say Authorization: Bearer".to_owned());
        }
        for arg in [name, value].into_iter().filter(|arg| !arg.is_empty()) {
            let mut decoded = Vec::new();
            query_decode(arg, &mut decoded).ok_or(INVALID_ESCAPE)?;
            ctx.arguments.add(&decoded);
        }
    }
    Ok(())
}

/// POST /v1/pipeline
pub async fn pipeline(ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    let Some(commands) = parse_body(ctx, body::commands) else { return Ok(()) };
    ctx.executor.session().protocol = Protocol::Resp2;
    let replies = each(ctx, &commands).await?;
    let bytes = encoding(ctx);
    ctx.response.header("content-type", "application/json");
    put_all(ctx.response.body(), &replies, bytes);
    Ok(())
}

/// POST /v1/allowed
pub fn allowed(ctx: &mut RequestContext<'_>) {
    let Some(commands) = parse_body(ctx, body::commands) else { return };
    let may = |args: &Args<'_>, session: &Session| {
        run::resolve(table(), args).is_ok_and(|resolved| may_run(session, resolved, args))
    };
    let session = ctx.executor.session();
    let permitted: Vec<Value> =
        (0..commands.count()).map(|index| Value::Boolean(may(&commands.args(index), session))).collect();
    put_json(ctx.response.header("content-type", "application/json").body(), &Value::Array(permitted), Bytes::Marked);
}

/// POST /v1/multi-exec
pub async fn multi_exec(ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    let Some(mut commands) = parse_body(ctx, body::commands) else { return Ok(()) };
    let count = commands.count();
    match ctx.request.parameter("atomic").map(Result::unwrap_or_default).as_deref() {
        None | Some(b"false") => {}
        Some(b"" | b"true") => commands.push([&b"ATOMIC"[..]]),
        Some(_) => {
            respond_error(ctx, 400, "ERR atomic must be true or false");
            return Ok(());
        }
    }
    ctx.executor.session().protocol = Protocol::Resp2;
    let reply = match ctx.executor.execute_atomic(&commands, ctx.socket).await.or_ended()? {
        Ok(reply) => reply,
        Err(error) => {
            respond_error_reply(ctx, &error);
            return Ok(());
        }
    };
    let bytes = encoding(ctx);
    let value = first_replies(&ctx.executor.replies()[reply], count);
    put_all(ctx.response.header("content-type", "application/json").body(), &value, bytes);
    Ok(())
}

/// POST /v1/batch
pub async fn batch(ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    let (mut commands, mode) = match body::batch(ctx.arguments.body()) {
        Ok(batch) => batch,
        Err(message) => {
            refuse(ctx.response, 400, &message);
            return Ok(());
        }
    };
    let replies = if mode == BatchMode::Pipeline {
        each(ctx, &commands).await?
    } else {
        let count = commands.count();
        if mode == BatchMode::Rollback {
            commands.push([&b"ATOMIC"[..]]);
        }
        let reply = ctx.executor.execute_atomic(&commands, ctx.socket).await?;
        first_replies(&ctx.executor.replies()[reply], count)
    };
    ctx.response.header("content-type", "application/json").body().extend_from_slice(b"{\"results\":");
    put_all(ctx.response.body(), &replies, Bytes::Marked);
    ctx.response.body().push(b'}');
    Ok(())
}

/// The replies of a transaction's first `count` commands. This leaves out the reply of an ATOMIC that the server added.
fn first_replies(reply: &[u8], count: usize) -> Value {
    let mut value = Value::of_reply(reply);
    if let Value::Array(replies) = &mut value {
        replies.truncate(count);
    }
    value
}

/// Runs commands one after the other. Returns their replies, errors included. All replies are kept until the end: once they
/// exceed the largest size of an argument, no further command runs.
async fn each(ctx: &mut RequestContext<'_>, commands: &ArgsQueue) -> Result<Value, CallError> {
    ctx.executor.await_turns(commands, ctx.socket).await?;
    let mut bytes_max = ctx.executor.server().settings.bulk_bytes_max();
    let mut may_ask_leader = true;
    let (mut replies, earlier_write) = (Vec::with_capacity(commands.count()), ctx.executor.last_write());
    let mut timeslice = clients::Timeslice::default();
    while replies.len() < commands.count() {
        timeslice.yield_if_over().await;
        let index = replies.len();
        replies.extend(Box::pin(ctx.executor.execute_together(commands, index, bytes_max, ctx.socket)).await?);
        if index < replies.len() {
            continue;
        }
        if bytes_max < ctx.executor.replies().len() && std::mem::take(&mut may_ask_leader) {
            bytes_max = bulk_limit::of_replies(ctx).await;
            continue;
        }
        let reply = if ctx.executor.replies().len() <= bytes_max {
            let (follows_write, executed) = (
                ctx.executor.last_write() != earlier_write,
                ctx.executor.execute(commands.args(index), ctx.socket).await,
            );
            match (executed.or_ended(), ctx.executor.uncertain_reply()) {
                // The client would repeat the earlier writes, too.
                (Err(_), Some(error)) if follows_write => Err(ErrorReply::new(error.reply())),
                (Err(End::Killed), _) if follows_write && ctx.executor.client().is_stopping() => {
                    Err(ErrorReply::new("TRYAGAIN the node is stopping, and the command has not completed"))
                }
                (executed, _) => executed?,
            }
        } else {
            Err(ErrorReply::new(format!("ERR not run: the replies before have more than {bytes_max} bytes")))
        };
        replies.push(match reply {
            Ok(reply) => Value::of_reply(&ctx.executor.replies()[reply]),
            Err(error) => Value::Error(error.message().to_vec()),
        });
    }
    Ok(Value::Array(replies))
}

fn encoding(ctx: &RequestContext<'_>) -> Bytes {
    let wanted = ctx.request.header("upstash-encoding");
    if wanted.is_some_and(|encoding| encoding.eq_ignore_ascii_case(b"base64")) { Bytes::Base64 } else { Bytes::Marked }
}

/// The commands that `read` finds in the body. If it finds none, the error response is set.
fn parse_body(ctx: &mut RequestContext<'_>, read: fn(&[u8]) -> Result<ArgsQueue, BadRequest>) -> Option<ArgsQueue> {
    let parsed = read(ctx.arguments.body());
    parsed.map_err(|message| respond_error(ctx, 400, &format!("ERR {message}"))).ok()
}

fn respond_error_reply(ctx: &mut RequestContext<'_>, error: &ErrorReply) {
    respond_error(ctx, status_of(error), &error.to_string());
}

fn respond_error(ctx: &mut RequestContext<'_>, status: u16, error: &str) {
    let body = ctx.response.status(status).header("content-type", "application/json").body();
    body.extend_from_slice(b"{\"error\":");
    put_string(body, error);
    body.push(b'}');
}

/// `{"result": …}`, or `{"error": …}` for an error. The status OK is never in base64, because the clients expect it as
/// text. Inside a list it is in base64, as they expect there.
fn put_result(out: &mut Vec<u8>, value: &Value, bytes: Bytes) {
    let bytes = if matches!(value, Value::Simple(status) if status == b"OK") { Bytes::Marked } else { bytes };
    if matches!(value, Value::Error(_) | Value::BulkError(_)) {
        put_json(out, value, bytes);
        return;
    }
    out.extend_from_slice(b"{\"result\":");
    put_json(out, value, bytes);
    out.push(b'}');
}

/// Writes a result for each element of an array of replies.
fn put_all(out: &mut Vec<u8>, value: &Value, bytes: Bytes) {
    let values = if let Value::Array(values) = value { &values[..] } else { &[] };
    out.push(b'[');
    for (index, value) in values.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        put_result(out, value, bytes);
    }
    out.push(b']');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_and_errors_are_told_apart() {
        let mut out = Vec::new();
        let value = Value::Array(vec![Value::Integer(1), Value::Error(b"ERR x".to_vec()), Value::Null]);
        put_all(&mut out, &value, Bytes::Base64);
        assert_eq!(out, br#"[{"result":1},{"error":"ERR x"},{"result":null}]"#);
    }

    #[test]
    fn all_statuses_but_ok_are_in_base64_too() {
        let [ok, other] = [b"OK", b"no"].map(|status| Value::Simple(status.to_vec()));
        let mut out = Vec::new();
        put_all(&mut out, &Value::Array(vec![ok.clone(), other, Value::Array(vec![ok])]), Bytes::Base64);
        assert_eq!(out, br#"[{"result":"OK"},{"result":"bm8="},{"result":["T0s="]}]"#);
    }
}
