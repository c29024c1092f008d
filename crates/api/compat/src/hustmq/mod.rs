//! hustmq's HTTP API, `/hustmq/*`: converts parameters to HUSTMQ commands, and replies to statuses and headers.
//!
//! Checks run in hustdb's order: address, password, method, missing parameters (404), invalid parameters (400).
//!
//! Deliberately not here: what queues do (`commands::queues::hustmq`). Which workers have asked is only in memory
//! ([`workers`]). [`ha`] is the API of hustmq's HA module, on a port of its own.
//!
//! Source: hustmq's published API.

pub mod ha;
pub mod tasks;
pub mod waiters;
pub mod workers;

use super::endpoints::{self, GET, GET_POST};
use super::hustdb::parameters::Parameters;
use super::hustdb::{BAD_REQUEST, BODY_BYTES_MAX, NOT_FOUND, ensure_address, is_logged_in};
use crate::hust_context::HustContext;
use api_http::context::Admission;
use api_http::problem::unless_down;
use api_http::request::Method;
use base::DbId;
use base::json::put_string;
use config::Port;
use service::executor::{CallError, may};
use std::io::Write;
use std::time::Duration;
use wire::reply::Protocol;
use wire::value::Value;

/// How long a message of a stream lives, in seconds, unless it says so; and the longest that it may.
const TTL_SECONDS: i64 = 900;
const TTL_SECONDS_MAX: i64 = 7200;
/// Keys among which queues are looked for at a time.
const PAGE_KEYS: &[u8] = b"10000";
/// Longest wait until the leader has noted a worker.
const NOTE_TIME_MAX: Duration = Duration::from_millis(200);
const WORKER_BYTES: std::ops::RangeInclusive<usize> = 5..=32;

/// What a path means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Endpoint {
    name: &'static str,
    methods: &'static [Method],
}

impl endpoints::Endpoint for Endpoint {
    fn name(&self) -> &'static str {
        self.name
    }

    fn methods(&self) -> &'static [Method] {
        self.methods
    }
}

const fn endpoint(name: &'static str, methods: &'static [Method]) -> Endpoint {
    Endpoint { name, methods }
}

static ENDPOINTS: &[Endpoint] = &[
    endpoint("ack", GET),
    endpoint("get", GET),
    endpoint("lock", GET),
    endpoint("max", GET),
    endpoint("pub", GET_POST),
    endpoint("purge", GET),
    endpoint("put", GET_POST),
    endpoint("stat", GET),
    endpoint("stat_all", GET),
    endpoint("sub", GET_POST),
    endpoint("timeout", GET),
    endpoint("worker", GET),
];

/// Decides whether to accept a request.
///
/// # Errors
/// [`CallError::Ended`] if the connection must close.
pub async fn admit(name: &str, ctx: &mut HustContext<'_>) -> Result<Admission<Endpoint>, CallError> {
    ensure_address(ctx).await?;
    if !is_logged_in(ctx).await? {
        return Ok(Admission::No);
    }
    let endpoint = match endpoints::find(ENDPOINTS, name, ctx.request.method) {
        Ok(endpoint) => *endpoint,
        Err(status) => {
            ctx.response.status(status);
            return Ok(Admission::No);
        }
    };
    let session = ctx.executor.session();
    (session.protocol, session.db) = (Protocol::Resp3, DbId(0));
    Ok(Admission::Yes { endpoint, body_bytes_max: BODY_BYTES_MAX, may_wait: false })
}

/// Handles a request.
///
/// # Errors
/// A command returned an error reply, or the connection must close.
pub async fn handle(endpoint: Endpoint, ctx: &mut HustContext<'_>) -> Result<(), CallError> {
    match endpoint.name {
        "stat_all" => return all_statistics(ctx, &ORDER).await,
        "stat" => {
            let Some(queue) = queue(ctx) else { return Ok(()) };
            return statistics(ctx, &queue, &ORDER).await;
        }
        "worker" => return list_workers(ctx).await,
        _ => {}
    }
    if let Err(status) = put_args(endpoint.name, ctx) {
        ctx.response.status(status);
        return Ok(());
    }
    let Some(HustmqReply { status, body, header }) = run(ctx).await? else { return Ok(()) };
    ctx.response.status(status);
    match endpoint.name {
        "get" if !Parameters(ctx.request.query).flag("ack", true) => _ = ctx.response.header("Ack-Token", header),
        "sub" if !header.is_empty() => _ = ctx.response.header("Index", header),
        _ => {}
    }
    if let Some(body) = body {
        *ctx.response.header("Content-Type", "text/plain").body() = body;
    }
    Ok(())
}

/// What HUSTMQ has replied.
struct HustmqReply {
    status: u16,
    body: Option<Vec<u8>>,
    /// The text of a header, or nothing.
    header: Vec<u8>,
}

/// Runs the command that was built. `None` if it could not run; the error response is set.
async fn run(ctx: &mut HustContext<'_>) -> Result<Option<HustmqReply>, CallError> {
    if ctx.arguments.args().at(1) == b"GET" {
        note_worker(ctx).await;
    }
    let reply = ctx.execute().await?;
    let reply = &ctx.executor.replies()[reply];

    // No array: nothing came in time.
    let Value::Array(mut parts) = Value::of_reply(reply) else {
        return Ok(Some(HustmqReply { status: NOT_FOUND, body: None, header: Vec::new() }));
    };
    let mut text = || match parts.pop() {
        Some(Value::Bulk(text)) => Some(text),
        _ => None,
    };
    let (header, body) = (text().unwrap_or_default(), text());
    let status = parts.pop().as_ref().map_or(500, Value::integer) as u16;
    Ok(Some(HustmqReply { status, body, header }))
}

/// Notes the worker of the HUSTMQ GET that was built. The leader of shard 0 has the list of all workers.
async fn note_worker(ctx: &mut HustContext<'_>) {
    let (queue, worker) = (ctx.arguments.args().at(2), ctx.arguments.args().at(3));
    if !may(ctx.executor.session(), &[b"HUSTMQ", b"GET", queue, worker, b"1"]) {
        return;
    }
    let server = ctx.executor.server();
    if ctx.shared.workers.note(queue, worker, server.now().0 / 1_000) && server.must_forward() && server.has_calls() {
        server.tell_leader(Port::Http, &workers::message(queue, worker), NOTE_TIME_MAX).await;
    }
}

/// The name of the queue. If it is missing or no name, responds.
fn queue(ctx: &mut HustContext<'_>) -> Option<Vec<u8>> {
    let found = match Parameters(ctx.request.query).name("queue") {
        Ok(Some(queue)) => Ok(queue.to_vec()),
        Ok(None) => Err(NOT_FOUND),
        Err(status) => Err(status),
    };
    found.map_err(|status| _ = ctx.response.status(status)).ok()
}

/// Builds the command.
///
/// # Errors
/// The status: a parameter is missing or invalid.
fn put_args(name: &str, ctx: &mut HustContext<'_>) -> Result<(), u16> {
    let parameters = Parameters(ctx.request.query);
    let has_body = !ctx.arguments.body().is_empty();
    let needs_item = matches!(name, "put" | "pub");
    if ctx.request.method == Method::Post && needs_item && !has_body {
        return Err(NOT_FOUND);
    }
    let required = |name: &str| parameters.raw(name).ok_or(NOT_FOUND);
    required("queue")?;
    let item = if needs_item && !has_body { required("item")? } else { b"" };
    let queue = parameters.name("queue")?.ok_or(NOT_FOUND)?;
    let number = |name: &str| required(name).map(|_| parameters.number(name, 0));
    let arguments = ctx.arguments.begin(b"HUSTMQ");
    match name {
        "put" => _ = arguments.add(b"PUT").add(queue).add_number(parameters.bounded("priori", 0, 2)?),
        "pub" => {
            let ttl = parameters.bounded("ttl", TTL_SECONDS, TTL_SECONDS_MAX)?.max(1);
            arguments.add(b"PUB").add(queue).add_number(parameters.number("idx", -1)).add_number(ttl);
        }
        "get" => {
            let worker = required("worker")?;
            if !WORKER_BYTES.contains(&worker.len()) {
                return Err(BAD_REQUEST);
            }
            let needs_no_ack = parameters.flag("ack", true);
            arguments.add(b"GET").add(queue).add(worker).add(if needs_no_ack { b"1" } else { b"0" });
        }
        "ack" => _ = arguments.add(b"ACK").add(queue).add(required("token")?),
        "timeout" => {
            // The original keeps one byte of it.
            let minutes = number("minute")? & 0xff;
            arguments.add(b"SET").add(queue).add(b"TIMEOUT").add_number(minutes);
        }
        "max" => _ = arguments.add(b"SET").add(queue).add(b"MAX").add_number(number("num")?),
        "lock" => {
            required("on")?;
            let is_on = parameters.flag("on", false);
            arguments.add(b"SET").add(queue).add(b"LOCK").add_number(u8::from(is_on));
        }
        "purge" => _ = arguments.add(b"PURGE").add(queue).add_number(number("priori")?),
        "sub" => _ = arguments.add(b"SUB").add(queue).add_number(number("idx")?),
        name => unreachable!("{name} is answered before"),
    }
    match (needs_item, has_body) {
        (true, true) => _ = ctx.arguments.add_body(),
        (true, false) => _ = ctx.arguments.add(item),
        (false, _) => {}
    }
    Ok(())
}

/// Names of the statistics that HUSTMQ STAT returns after the numbers of ready messages.
const STATISTICS: [&str; 8] = ["unacked", "max", "lock", "type", "timeout", "si", "ci", "tm"];
/// The order of fields in the responses to `stat` and `stat_all`.
const ORDER: [&str; 9] = ["ready", "unacked", "max", "lock", "type", "timeout", "si", "ci", "tm"];

/// Appends what is known of a queue. Returns the status.
async fn put_statistics(ctx: &mut HustContext<'_>, queue: &[u8], order: &[&str]) -> Result<u16, CallError> {
    ctx.arguments.begin(b"HUSTMQ").add(b"STAT").add(queue);
    let Ok(reply) = unless_down(ctx.execute().await)? else { return Ok(401) };
    let figures: Vec<i64> = match Value::of_reply(&ctx.executor.replies()[reply]) {
        Value::Array(parts) => match &parts[..] {
            [Value::Integer(200), Value::Array(figures)] => figures.iter().map(Value::integer).collect(),
            [Value::Integer(status), _] => return Ok(*status as u16),
            _ => return Ok(500),
        },
        _ => return Ok(401),
    };
    let out = ctx.response.body();
    out.extend_from_slice(b"{\"queue\":");
    put_string(out, &String::from_utf8_lossy(queue));
    let (ready, figures) = figures.split_at(figures.len() - STATISTICS.len());
    let ready: Vec<String> = ready.iter().map(i64::to_string).collect();
    for name in order {
        let figure = STATISTICS.iter().position(|figure| figure == name).map(|index| figures[index]);
        // Writing to memory cannot fail.
        let _ = match figure {
            Some(figure) => write!(out, ",\"{name}\":{figure}"),
            None => write!(out, ",\"{name}\":[{}]", ready.join(",")),
        };
    }
    out.push(b'}');
    Ok(200)
}

async fn statistics(ctx: &mut HustContext<'_>, queue: &[u8], order: &[&str]) -> Result<(), CallError> {
    ctx.response.header("Content-Type", "text/plain");
    let status = put_statistics(ctx, queue, order).await?;
    if status != 200 {
        ctx.response.status(status);
    }
    Ok(())
}

/// The names of all queues and streams. `None` if they cannot be read; the error response is set.
async fn names(ctx: &mut HustContext<'_>) -> Result<Option<Vec<Vec<u8>>>, CallError> {
    let (mut names, mut cursor) = (Vec::new(), b"0".to_vec());
    for kind in [&b"queue"[..], b"stream"] {
        loop {
            ctx.arguments.begin(b"SCAN").add(&cursor).add(b"COUNT").add(PAGE_KEYS).add(b"TYPE").add(kind);
            let reply = ctx.execute().await?;
            let reply = &ctx.executor.replies()[reply];

            let Value::Array(parts) = Value::of_reply(reply) else { return Ok(None) };
            let [Value::Bulk(next), Value::Array(found)] = &parts[..] else { return Ok(None) };
            names.extend(found.iter().filter_map(Value::as_bytes).map(<[u8]>::to_vec));
            cursor.clone_from(next);
            if cursor == b"0" {
                break;
            }
        }
    }
    // A walk may show a key twice.
    names.sort();
    names.dedup();
    Ok(Some(names))
}

async fn all_statistics(ctx: &mut HustContext<'_>, order: &[&str]) -> Result<(), CallError> {
    let Some(names) = names(ctx).await? else { return Ok(()) };
    ctx.response.header("Content-Type", "text/plain").body().push(b'[');
    let mut is_first = true;
    for name in &names {
        let start = ctx.response.body().len();
        if !is_first {
            ctx.response.body().push(b',');
        }
        // It may have gone since, or it is a stream that other clients have made.
        if put_statistics(ctx, name, order).await? == 200 {
            is_first = false;
        } else {
            ctx.response.body().truncate(start);
        }
    }
    ctx.response.body().push(b']');
    Ok(())
}

async fn list_workers(ctx: &mut HustContext<'_>) -> Result<(), CallError> {
    let Some(queue) = queue(ctx) else { return Ok(()) };
    ctx.arguments.begin(b"HUSTMQ").add(b"STAT").add(&queue);
    let reply = ctx.execute().await?;
    if !ctx.executor.replies()[reply].starts_with(b"*2\r\n:200\r\n") {
        ctx.response.status(412);
        return Ok(());
    }
    let seen = ctx.shared.workers.seen(&queue, ctx.executor.server().now().0 / 1_000);
    let out = ctx.response.header("Content-Type", "text/plain").body();
    out.push(b'[');
    for (index, (worker, at)) in seen.iter().enumerate() {
        out.extend_from_slice(if index == 0 { b"{\"w\":" } else { b",{\"w\":" });
        put_string(out, &String::from_utf8_lossy(worker));
        // Writing to memory cannot fail.
        let _ = write!(out, ",\"t\":{at}}}");
    }
    out.push(b']');
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_sorted() {
        assert!(ENDPOINTS.is_sorted_by(|one, other| one.name < other.name));
    }
}
