//! Runs any command: as a JSON array such as `["SET", "k", "v"]`, several at once, several as one transaction, or one
//! whose arguments are in the path.
//!
//! Except for `/v1/batch`, answers have the format of hosted Redis services, so that their clients work: `{"result":
//! …}` or `{"error": …}`, with replies as in RESP2 (a hash is a flat list of fields and values). With
//! `Upstash-Encoding: base64`, strings are in base64. `/v1/batch` answers with replies as in RESP3, where a hash is an
//! object.

use super::body::{self, Wrong};
use super::reply::{Bytes, put_json};
use super::routing::RouteMatch;
use crate::apis::Visit;
use crate::problem::{refuse, status_of};
use base::json::put_string;
use commands::acl::may_run;
use commands::engine::run;
use commands::engine::session::Session;
use commands::groups::table;
use service::executor::{CallError, ErrorReply, OrEnded};
use std::ops::Range;
use wire::args::{Args, ArgsQueue};
use wire::http::query_decode;
use wire::reply::Protocol;
use wire::value::Value;

/// POST /v1/command
pub async fn one(visit: &mut Visit<'_>) -> Result<(), CallError> {
    let Some(command) = said(visit, body::command) else { return Ok(()) };
    visit.executor.session().protocol = Protocol::Resp2;
    let reply = visit.executor.execute(command.args(0), visit.socket).await.or_ended()?;
    answer(visit, reply);
    Ok(())
}

/// Answers with the reply of a command.
fn answer(visit: &mut Visit<'_>, reply: Result<Range<usize>, ErrorReply>) {
    let reply = match reply {
        Ok(reply) => reply,
        Err(error) => return answer_error_reply(visit, &error),
    };
    let bytes = encoding(visit);
    let value = Value::of_reply(&visit.executor.replies()[reply]);
    put_result(visit.answer.header("content-type", "application/json").body(), &value, bytes);
}

/// GET, POST and PUT /v1/{words}: `/v1/set/greeting/hello?EX=60`. The body, if there is one, is the argument after
/// those in the path. Parameters are arguments, too.
pub async fn of_path(found: RouteMatch, visit: &mut Visit<'_>) -> Result<(), CallError> {
    if let Err(wrong) = put_path_words(found, visit) {
        answer_error(visit, 400, &format!("ERR {wrong}"));
        return Ok(());
    }
    visit.executor.session().protocol = Protocol::Resp2;
    let reply = visit.execute().await.or_ended()?;
    answer(visit, reply);
    Ok(())
}

fn put_path_words(found: RouteMatch, visit: &mut Visit<'_>) -> Result<(), Wrong> {
    const NO_ESCAPE: &str = "a word is not spelled right: two hexadecimal digits follow a %";
    let mut words = found.capture(visit.request.path, 0).split(|byte| *byte == b'/');
    visit.arguments.begin(words.next().unwrap_or_default());
    for word in words {
        visit.arguments.add_decoded(word).ok_or(NO_ESCAPE)?;
    }
    if found.route().body.is_some() && !visit.arguments.body().is_empty() {
        visit.arguments.add_body();
    }
    for (name, value) in visit.request.parameters().filter(|(name, _)| *name != b"db") {
        if name == b"_token" {
            return Err("_token is not taken, for what is in a path is logged: say Authorization: Bearer".to_owned());
        }
        for word in [name, value].into_iter().filter(|word| !word.is_empty()) {
            let mut decoded = Vec::new();
            query_decode(word, &mut decoded).ok_or(NO_ESCAPE)?;
            visit.arguments.add(&decoded);
        }
    }
    Ok(())
}

/// POST /v1/pipeline
pub async fn pipeline(visit: &mut Visit<'_>) -> Result<(), CallError> {
    let Some(commands) = said(visit, body::commands) else { return Ok(()) };
    visit.executor.session().protocol = Protocol::Resp2;
    let replies = each(visit, &commands).await?;
    let bytes = encoding(visit);
    visit.answer.header("content-type", "application/json");
    put_all(visit.answer.body(), &replies, bytes);
    Ok(())
}

/// POST /v1/allowed
pub fn allowed(visit: &mut Visit<'_>) {
    let Some(commands) = said(visit, body::commands) else { return };
    let may = |args: &Args<'_>, session: &Session| {
        run::resolve(table(), args).is_ok_and(|resolved| may_run(session, resolved, args))
    };
    let session = visit.executor.session();
    let answers: Vec<Value> =
        (0..commands.count()).map(|index| Value::Boolean(may(&commands.args(index), session))).collect();
    put_json(visit.answer.header("content-type", "application/json").body(), &Value::Array(answers), Bytes::Marked);
}

/// POST /v1/multi-exec
pub async fn multi_exec(visit: &mut Visit<'_>) -> Result<(), CallError> {
    let Some(commands) = said(visit, body::commands) else { return Ok(()) };
    visit.executor.session().protocol = Protocol::Resp2;
    let reply = match visit.executor.execute_atomic(&commands, visit.socket).await.or_ended()? {
        Ok(reply) => reply,
        Err(error) => {
            answer_error_reply(visit, &error);
            return Ok(());
        }
    };
    let bytes = encoding(visit);
    let value = Value::of_reply(&visit.executor.replies()[reply]);
    put_all(visit.answer.header("content-type", "application/json").body(), &value, bytes);
    Ok(())
}

/// POST /v1/batch
pub async fn batch(visit: &mut Visit<'_>) -> Result<(), CallError> {
    let (commands, is_atomic) = match body::batch(visit.arguments.body()) {
        Ok(batch) => batch,
        Err(wrong) => {
            refuse(visit.answer, 400, &wrong);
            return Ok(());
        }
    };
    if is_atomic {
        let reply = visit.executor.execute_atomic(&commands, visit.socket).await?;
        let value = Value::of_reply(&visit.executor.replies()[reply]);
        let body = visit.answer.header("content-type", "application/json").body();
        body.extend_from_slice(b"{\"results\":");
        put_all(body, &value, Bytes::Marked);
    } else {
        let replies = each(visit, &commands).await?;
        visit.answer.header("content-type", "application/json").body().extend_from_slice(b"{\"results\":");
        put_all(visit.answer.body(), &replies, Bytes::Marked);
    }
    visit.answer.body().push(b'}');
    Ok(())
}

/// Runs commands one after the other. Returns their replies, errors included. All replies are kept until the end: once they
/// exceed the largest size of an argument, no further command runs.
async fn each(visit: &mut Visit<'_>, commands: &ArgsQueue) -> Result<Value, CallError> {
    let bytes_max = visit.executor.server().settings.bulk_bytes_max();
    let mut replies = Vec::with_capacity(commands.count());
    for index in 0..commands.count() {
        let reply = if visit.executor.replies().len() <= bytes_max {
            visit.executor.execute(commands.args(index), visit.socket).await.or_ended()?
        } else {
            Err(ErrorReply::new(format!("ERR not run: the replies before have more than {bytes_max} bytes")))
        };
        replies.push(match reply {
            Ok(reply) => Value::of_reply(&visit.executor.replies()[reply]),
            Err(error) => Value::Error(error.message().to_vec()),
        });
    }
    Ok(Value::Array(replies))
}

fn encoding(visit: &Visit<'_>) -> Bytes {
    let wanted = visit.request.header("upstash-encoding");
    if wanted.is_some_and(|encoding| encoding.eq_ignore_ascii_case(b"base64")) { Bytes::Base64 } else { Bytes::Marked }
}

/// The commands that `read` finds in the body. If it finds none, the answer says why.
fn said(visit: &mut Visit<'_>, read: fn(&[u8]) -> Result<ArgsQueue, Wrong>) -> Option<ArgsQueue> {
    let said = read(visit.arguments.body());
    said.map_err(|wrong| answer_error(visit, 400, &format!("ERR {wrong}"))).ok()
}

fn answer_error_reply(visit: &mut Visit<'_>, error: &ErrorReply) {
    answer_error(visit, status_of(error), &error.to_string());
}

fn answer_error(visit: &mut Visit<'_>, status: u16, error: &str) {
    let body = visit.answer.status(status).header("content-type", "application/json").body();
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
