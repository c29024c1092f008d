//! The API of the JSON store, a raft and bitcask store, on a port of its own (`json-port`): a path is a key, and its
//! value is a JSON string.
//!
//! ```text
//! POST /key {"value":"…"} ─► {"success":true}     GET /key ─► {"value":"…"}     DELETE /key ─► {"success":true}
//! ```
//!
//! Keys are strings in database 0, so every other API sees them. Deliberately not here: values that are not text. Use
//! the native API for them.

use api_http::auth::AuthResult;
use api_http::bulk_limit;
use api_http::context::{Admission, RequestContext};
use api_http::problem::status_of;
use api_http::request::Method;
use base::DbId;
use base::json::put_string;
use serde_json::value::RawValue;
use service::executor::{CallError, ErrorReply};
use std::collections::BTreeMap;
use wire::reply::Protocol;
use wire::value::Value;

/// What a request does with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyAction {
    /// GET.
    Get,
    /// POST.
    Set,
    /// DELETE.
    Delete,
}

fn refuse(ctx: &mut RequestContext<'_>, status: u16, why: &str) {
    ctx.response.status(status).header("Content-Type", "application/json");
    let body = ctx.response.body();
    body.extend_from_slice(b"{\"error\":");
    put_string(body, why);
    body.push(b'}');
}

fn respond_json(ctx: &mut RequestContext<'_>, json: &[u8]) {
    ctx.response.header("Content-Type", "application/json").body().extend_from_slice(json);
}

/// Decides whether to accept a request.
///
/// # Errors
/// [`CallError::Ended`] if the connection must close.
pub async fn admit(ctx: &mut RequestContext<'_>) -> Result<Admission<KeyAction>, CallError> {
    if ctx.login.check(ctx.executor, ctx.request.header("authorization")).await? != AuthResult::Yes {
        refuse(ctx, 401, "a user and a password are needed");
        ctx.response.header("WWW-Authenticate", "Basic realm=\"larder\"");
        return Ok(Admission::No);
    }
    let action = match ctx.request.method {
        Method::Get => KeyAction::Get,
        Method::Post => KeyAction::Set,
        Method::Delete => KeyAction::Delete,
        _ => {
            refuse(ctx, 405, "a key takes GET, POST and DELETE");
            return Ok(Admission::No);
        }
    };
    let session = ctx.executor.session();
    (session.protocol, session.db) = (Protocol::Resp3, DbId(0));
    let body_bytes_max = bulk_limit::of_body(ctx).await;
    Ok(Admission::Yes { endpoint: action, body_bytes_max, may_wait: false })
}

/// Handles a request.
///
/// # Errors
/// A command returned an error reply, or the connection must close.
pub async fn handle(action: KeyAction, ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    let key = ctx.request.path.strip_prefix('/').unwrap_or_default();
    if key.is_empty() {
        refuse(ctx, 404, "key not found");
        return Ok(());
    }
    let name: &[u8] = match action {
        KeyAction::Get => b"GET",
        KeyAction::Set => b"SET",
        KeyAction::Delete => b"DEL",
    };
    let value = if action == KeyAction::Set { value_of(ctx.arguments.body()) } else { Ok(String::new()) };
    let value = match value {
        Ok(value) => value,
        Err(why) => {
            refuse(ctx, 400, why);
            return Ok(());
        }
    };
    if ctx.arguments.begin(name).add_decoded(key.as_bytes()).is_none() {
        refuse(ctx, 400, "two hexadecimal digits follow a % in a key");
        return Ok(());
    }
    if action == KeyAction::Set {
        ctx.arguments.add(value.as_bytes());
    }
    let reply = ctx.execute().await?;
    match Value::of_reply(&ctx.executor.replies()[reply]) {
        Value::Null => refuse(ctx, 404, "key not found"),
        Value::Bulk(bytes) if action == KeyAction::Get => put_value(ctx, bytes),
        _ => respond_json(ctx, b"{\"success\":true}"),
    }
    Ok(())
}

/// Responds with the error of a command.
pub fn refuse_error(ctx: &mut RequestContext<'_>, error: &ErrorReply) {
    refuse(ctx, status_of(error), &String::from_utf8_lossy(error.detail()));
}

fn put_value(ctx: &mut RequestContext<'_>, bytes: Vec<u8>) {
    let Ok(text) = String::from_utf8(bytes) else {
        refuse(ctx, 406, "the value is no text; GET /v1/kv/{key} on the HTTP port has its bytes");
        return;
    };
    let mut json = b"{\"value\":".to_vec();
    put_string(&mut json, &text);
    json.push(b'}');
    respond_json(ctx, &json);
}

/// Reads the value in a body.
///
/// # Errors
/// What is wrong with it.
fn value_of(body: &[u8]) -> Result<String, &'static str> {
    let Ok(fields) = serde_json::from_slice::<BTreeMap<String, &RawValue>>(body) else {
        let is_json = serde_json::from_slice::<&RawValue>(body).is_ok();
        return Err(if is_json { "the body is not a JSON object" } else { "the body is not JSON" });
    };
    let value = fields.get("value").ok_or("\"value\" is missing")?;
    serde_json::from_str(value.get()).map_err(|_| "\"value\" is not a string")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_has_a_value_that_is_a_string() {
        assert_eq!(value_of(b"{\"value\":\"a\\u00fc\",\"more\":1}"), Ok("aü".to_owned()));
        for body in ["", "{", "[]", "{}", "{\"value\":1}", "{\"value\":null}", "\"value\""] {
            assert!(value_of(body.as_bytes()).is_err(), "{body}");
        }
    }
}
