//! The API of hustmq's HA module, on `hustmq-ha-port`. The original is a proxy for several hustmq servers. A Larder cluster counts as one server, so
//! the number of a message's server (`peer`) is always 0.
//!
//! | endpoint | what it does |
//! |---|---|
//! | `put` `get` `ack` `timeout` `lock` `max` `purge` `worker` `pub` `sub` | as in hustmq's own API; all errors are 404 |
//! | `stat` `stat_all` `autost` | statistics, which are always up to date |
//! | `evget` `evsub` | wait for a message, then redirect to `get` or `sub` |
//! | `do_get` `do_post` | remote procedure calls between clients ([`tasks`]) |
//!
//! Different on purpose: `evsub` waits for the message after the last one. The original answers 403, whereupon a client that
//! has read everything restarts.
//!
//! If hustdb's HA module has a table of servers, messages are spread over them (`distributed`).
//!
//! Source: the module's published API and source.
//!
//! [`tasks`]: super::tasks

mod distributed;

use super::tasks::{CONTENT_BYTES_MAX, Counts, SLOTS};
use super::waiters::WaitQueues;
use super::{
    HustmqReply, NOT_FOUND, Parameters, all_statistics, ensure_address, is_logged_in, list_workers, put_args, queue,
    run, statistics, waiters,
};
use crate::endpoints::{self, GET, GET_POST, GET_PUT_POST, POST};
use crate::hust_context::HustContext;
use api_http::context::Admission;
use api_http::problem::unless_down;
use api_http::request::Method;
use base::DbId;
use base::number::parse_u64;
use config::SettingId;
use service::executor::{CallError, may};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use wire::reply::Protocol;
use wire::value::Value;

/// Largest body, as the module's default has it.
const BODY_BYTES_MAX: usize = 64 << 20;
/// The order of fields in the responses to `stat` and `stat_all`.
const ORDER: [&str; 9] = ["type", "ready", "max", "lock", "si", "ci", "tm", "unacked", "timeout"];
/// The fields of `do_get_status` and of `do_post_status` that precede `total`.
const TASK_COUNTS: [&str; 3] = ["unassigned_tasks", "assigned_tasks", "free_tasks"];
const WORKER_COUNTS: [&str; 2] = ["cache_workers", "free_workers"];

/// What a path means.
#[derive(Debug)]
pub struct Endpoint {
    name: &'static str,
    methods: &'static [Method],
    may_wait: bool,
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
    Endpoint { name, methods, may_wait: false }
}

const fn waiting(name: &'static str, methods: &'static [Method]) -> Endpoint {
    Endpoint { may_wait: true, ..endpoint(name, methods) }
}

static ENDPOINTS: &[Endpoint] = &[
    endpoint("ack", GET),
    endpoint("autost", GET),
    waiting("do_get", POST),
    endpoint("do_get_status", GET),
    waiting("do_post", POST),
    endpoint("do_post_status", GET),
    waiting("evget", GET),
    waiting("evsub", GET),
    endpoint("get", GET),
    endpoint("lock", GET),
    endpoint("max", GET),
    endpoint("pub", GET_POST),
    endpoint("purge", GET),
    endpoint("put", GET_PUT_POST),
    endpoint("stat", GET),
    endpoint("stat_all", GET),
    endpoint("sub", GET),
    endpoint("timeout", GET),
    endpoint("version", GET),
    endpoint("worker", GET),
];

/// Decides whether to accept a request.
///
/// # Errors
/// [`CallError::Ended`] if the connection must close.
pub async fn admit(name: &str, ctx: &mut HustContext<'_>) -> Result<Admission<&'static Endpoint>, CallError> {
    ensure_address(ctx).await?;
    if !is_logged_in(ctx).await? {
        return Ok(Admission::No);
    }
    let endpoint = match endpoints::find(ENDPOINTS, name, ctx.request.method) {
        Ok(endpoint) => endpoint,
        Err(status) => {
            ctx.response.status(status);
            return Ok(Admission::No);
        }
    };
    let session = ctx.executor.session();
    (session.protocol, session.db) = (Protocol::Resp3, DbId(0));
    Ok(Admission::Yes { endpoint, body_bytes_max: BODY_BYTES_MAX, may_wait: endpoint.may_wait })
}

/// Handles a request.
///
/// # Errors
/// A command returned an error reply, or the connection must close.
pub async fn handle(endpoint: &Endpoint, ctx: &mut HustContext<'_>) -> Result<(), CallError> {
    match ctx.shared.pairing.get() {
        Some(pairing) if endpoint.name != "version" => Box::pin(distributed::handle(&pairing, endpoint, ctx)).await,
        _ => handle_locally(endpoint, ctx).await,
    }
}

/// The endpoint with this name.
pub fn find(name: &str) -> Option<&'static Endpoint> {
    ENDPOINTS.iter().find(|endpoint| endpoint.name == name)
}

/// Handles a request from this server's queues.
///
/// # Errors
/// A command returned an error reply, or the connection must close.
pub async fn handle_locally(endpoint: &Endpoint, ctx: &mut HustContext<'_>) -> Result<(), CallError> {
    match endpoint.name {
        "version" => respond(ctx, "hustmqha 1.7\n"),
        "autost" => {}
        "stat_all" => return all_statistics(ctx, &ORDER).await,
        "stat" | "worker" => {
            let Some(queue) = queue(ctx) else {
                refuse(ctx);
                return Ok(());
            };
            match endpoint.name {
                "stat" => statistics(ctx, &queue, &ORDER).await?,
                _ => list_workers(ctx).await?,
            }
            map_errors_to_404(ctx);
        }
        "evget" => return wait_for_message(ctx).await,
        "evsub" => return wait_for_index(ctx).await,
        "do_get" => return call(ctx).await,
        "do_post" => return serve(ctx).await,
        "do_get_status" => {
            let Counts { unclaimed, claimed, .. } = ctx.shared.tasks.counts();
            respond_counts(ctx, &TASK_COUNTS, [unclaimed, claimed, SLOTS - unclaimed - claimed], SLOTS);
        }
        "do_post_status" => {
            let Counts { workers, .. } = ctx.shared.tasks.counts();
            respond_counts(ctx, &WORKER_COUNTS, [workers, SLOTS - workers], SLOTS);
        }
        name => _ = handle_as_hustmq(name, ctx).await?,
    }
    Ok(())
}

fn respond(ctx: &mut HustContext<'_>, text: &str) {
    ctx.response.header("Content-Type", "text/plain").body().extend_from_slice(text.as_bytes());
}

fn respond_counts(ctx: &mut HustContext<'_>, names: &[&str], counts: impl IntoIterator<Item = usize>, total: usize) {
    let figures: Vec<String> = names.iter().zip(counts).map(|(name, count)| format!("\"{name}\":{count}")).collect();
    respond(ctx, &format!("{{{},\"total\":{total}}}", figures.join(",")));
}

/// Turns any error into 404.
fn map_errors_to_404(ctx: &mut HustContext<'_>) {
    if !ctx.response.has_status(200) {
        ctx.response.status(NOT_FOUND);
    }
}

/// Responds with 404.
fn refuse(ctx: &mut HustContext<'_>) {
    ctx.response.status(NOT_FOUND);
}

/// Whether the parameters are what the module accepts. It is stricter than hustmq.
fn accepts(name: &str, parameters: Parameters<'_>) -> bool {
    let number = |name: &str| parameters.raw(name).and_then(parse_u64);
    match name {
        "ack" => number("peer") == Some(0),
        "timeout" => number("minute").is_some_and(|minute| (1..=255).contains(&minute)),
        "lock" => number("on").is_some_and(|on| on <= 1),
        "purge" => number("priori").is_some_and(|priority| priority <= 2),
        "max" => number("num").is_some(),
        _ => true,
    }
}

/// Responds as hustmq would, with 404 for every error. Returns whether nothing was wrong but that there was no message.
async fn handle_as_hustmq(name: &str, ctx: &mut HustContext<'_>) -> Result<bool, CallError> {
    if !accepts(name, Parameters(ctx.request.query)) || (name == "max" && is_locked(ctx).await?) {
        ctx.response.status(NOT_FOUND);
        return Ok(false);
    }
    // A body may also come by PUT.
    if put_args(name, ctx).is_err() {
        ctx.response.status(NOT_FOUND);
        return Ok(false);
    }
    let Some(HustmqReply { status, body, header }) = run(ctx).await? else { return Ok(false) };
    if status != 200 {
        ctx.response.status(if name == "ack" { status } else { NOT_FOUND });
        return Ok(name == "get");
    }
    if name == "get" && !Parameters(ctx.request.query).flag("ack", true) {
        ctx.response.header("Ack-Token", header).header("Ack-Peer", "0");
    }
    if let Some(body) = body {
        *ctx.response.header("Content-Type", "text/plain").body() = body;
    }
    Ok(false)
}

async fn is_locked(ctx: &mut HustContext<'_>) -> Result<bool, CallError> {
    let Ok(Some(queue)) = Parameters(ctx.request.query).name("queue") else { return Ok(false) };
    ctx.arguments.begin(b"HUSTMQ").add(b"STAT").add(queue);
    let Ok(reply) = unless_down(ctx.execute().await)? else { return Ok(false) };
    let Value::Array(parts) = Value::of_reply(&ctx.executor.replies()[reply]) else {
        return Ok(false);
    };
    // Behind three numbers of ready messages: unacked, max, lock.
    let Some(Value::Array(figures)) = parts.get(1) else { return Ok(false) };
    Ok(figures.get(5).map(Value::integer) == Some(1))
}

fn time_limit(ctx: &HustContext<'_>) -> Duration {
    let seconds = ctx.executor.server().settings.number(const { SettingId::of("hustmq-ha-timeout") });
    Duration::from_secs(seconds.unsigned_abs())
}

/// 307 to the endpoint that gives the message, with the same query.
fn redirect(ctx: &mut HustContext<'_>, name: &str) {
    let place = format!("/{name}?{}", ctx.request.query);
    ctx.response.status(307).header("Location", place);
}

/// evget. With `direct=true`, it responds with the message instead of a redirection.
async fn wait_for_message(ctx: &mut HustContext<'_>) -> Result<(), CallError> {
    let Some(queue) = queue(ctx) else {
        refuse(ctx);
        return Ok(());
    };
    let (server, ends) = (Arc::clone(ctx.executor.server()), Instant::now() + time_limit(ctx));
    loop {
        let Some(turn) = WaitQueues::join(ctx.shared, &server, ctx.executor.session(), &queue) else {
            refuse(ctx);
            return Ok(());
        };
        let left = ends.saturating_duration_since(Instant::now());
        let node = ctx.executor.session().client_node.clone();
        let turn = async {
            let turn = turn.await;
            server.shards().await_silent(node.as_deref(), false).await;
            turn
        };
        if ctx.executor.wait_for(ctx.socket, left, turn).await?.is_none_or(|turn| turn.is_err()) {
            refuse(ctx);
            return Ok(());
        }
        if !Parameters(ctx.request.query).flag("direct", false) {
            redirect(ctx, "get");
            return Ok(());
        }
        // The last round has responded with 404.
        ctx.response.status(200);
        if !handle_as_hustmq("get", ctx).await? {
            return Ok(());
        }
        // Another client was faster.
        ctx.executor.wait_for(ctx.socket, waiters::PAUSE.min(left), pending::<()>()).await?;
    }
}

/// evsub.
async fn wait_for_index(ctx: &mut HustContext<'_>) -> Result<(), CallError> {
    let index = Parameters(ctx.request.query).raw("idx").and_then(parse_u64);
    let (Some(queue), Some(index)) = (queue(ctx), index) else {
        refuse(ctx);
        return Ok(());
    };
    let limit_ms = time_limit(ctx).as_millis();
    ctx.arguments.begin(b"HUSTMQ").add(b"WAIT").add(&queue).add_number(index).add_number(limit_ms);
    let Some(HustmqReply { status, header, .. }) = run(ctx).await? else { return Ok(()) };
    match status {
        200 => redirect(ctx, "sub"),
        401 => _ = ctx.response.status(403).header("Index", [b" ", &header[..]].concat()),
        _ => _ = ctx.response.status(NOT_FOUND),
    }
    Ok(())
}

/// do_get: has a worker do something, and responds with the result.
async fn call(ctx: &mut HustContext<'_>) -> Result<(), CallError> {
    let Some(queue) = queue(ctx) else {
        refuse(ctx);
        return Ok(());
    };
    let limit = time_limit(ctx);
    let may_add = may(ctx.executor.session(), &[b"HUSTMQ", b"PUT", &queue, b"0", b"task"]);
    if !may_add || !(1..=CONTENT_BYTES_MAX).contains(&ctx.arguments.body().len()) {
        refuse(ctx);
        return Ok(());
    }
    service::socket::await_recovery().await;
    let Some(mut called) = ctx.shared.tasks.call(&queue, ctx.arguments.body()) else {
        refuse(ctx);
        return Ok(());
    };
    // The time restarts when a worker takes the task.
    let (receiver, claimed) = (&mut called.result, &mut called.claimed);
    let handled = async {
        let waits = tokio::time::timeout(limit, async {
            tokio::select! {
                biased;
                result = &mut *receiver => Some(result),
                _ = claimed.wait_for(|is_claimed| *is_claimed) => None,
            }
        });
        match waits.await {
            Ok(Some(result)) => result.ok(),
            Ok(None) => tokio::time::timeout(limit, receiver).await.ok()?.ok(),
            Err(_) => None,
        }
    };
    match ctx.executor.wait_for(ctx.socket, 2 * limit, handled).await?.flatten() {
        Some(result) => *ctx.response.header("Content-Type", "text/plain").body() = result,
        None => _ = ctx.response.status(408),
    }
    Ok(())
}

/// do_post: claims a task or, with a token, answers one. A task is like a message in the queue of its name: a user who may
/// not take that may not do this.
async fn serve(ctx: &mut HustContext<'_>) -> Result<(), CallError> {
    let limit = time_limit(ctx);
    let (parameters, tasks) = (Parameters(ctx.request.query), &ctx.shared.tasks);
    let session = ctx.executor.session().clone();
    let may_take = move |queue: &[u8]| may(&session, &[b"HUSTMQ", b"GET", queue, b"worker", b"1"]);
    if let Some(token) = parameters.raw("token") {
        let result = ctx.arguments.body();
        let is_allowed = (1..=CONTENT_BYTES_MAX).contains(&result.len());
        let is_delivered = is_allowed && parse_u64(token).is_some_and(|token| tasks.complete(token, result, may_take));
        ctx.response.status(if is_delivered { 200 } else { NOT_FOUND });
        return Ok(());
    }
    let name = parameters.raw("queue").map(<[u8]>::to_vec);
    if name.as_deref().is_some_and(|name| !may_take(name)) {
        refuse(ctx);
        return Ok(());
    }
    let wants = move |queue: &[u8]| name.as_ref().is_none_or(|name| name == queue) && may_take(queue);
    let Some(mut claim) = tasks.claim(wants.clone()) else {
        refuse(ctx);
        return Ok(());
    };
    let server = Arc::clone(ctx.executor.server());
    let node = ctx.executor.session().client_node.clone();
    let claimed = async {
        loop {
            tokio::select! {
                biased;
                task = &mut claim => return task.ok(),
                () = server.shards().await_silent(node.as_deref(), true) => claim.close(),
            }
            if let Ok(task) = claim.try_recv() {
                return Some(task);
            }
            server.shards().await_silent(node.as_deref(), false).await;
            claim = tasks.claim(wants.clone())?;
        }
    };
    match ctx.executor.wait_for(ctx.socket, limit, claimed).await? {
        Some(Some(task)) => {
            let response = ctx.response.header("Queue", task.queue).header("Token", task.token.to_string());
            *response.header("Content-Type", "text/plain").body() = task.arguments;
        }
        _ => _ = ctx.response.status(408),
    }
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
