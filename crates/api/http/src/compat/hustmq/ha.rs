//! The API of hustmq's HA module, on `hustmq-ha-port`. It had several hustmq servers behind it; here, the cluster is one, so
//! the number of a message's server (`peer`) is always 0.
//!
//! | endpoint | what it does |
//! |---|---|
//! | `put` `get` `ack` `timeout` `lock` `max` `purge` `worker` `pub` `sub` | as in hustmq's own API; all errors are 404 |
//! | `stat` `stat_all` `autost` | figures, which are always up to date |
//! | `evget` `evsub` | wait for a message, then redirect to `get` or `sub` |
//! | `do_get` `do_post` | one client has another one do something ([`tasks`]) |
//!
//! Different on purpose: `evsub` waits for the message after the last one. The original answers 403, whereupon a client that
//! has read everything begins anew.
//!
//! If hustdb's HA module has a table of servers, messages are spread over them (`spread`).
//!
//! Source: the module's published API and source.
//!
//! [`tasks`]: super::tasks

mod spread;

use super::line::Lines;
use super::tasks::{CONTENT_BYTES_MAX, Counts, SLOTS};
use super::{
    NOT_FOUND, Parameters, Said, all_statistics, ensure_address, is_logged_in, line, put_args, queue, run, statistics,
    tell_workers,
};
use crate::apis::{Admitted, Api, Visit};
use crate::compat::endpoints::{self, GET, GET_POST, GET_PUT_POST, POST};
use crate::request::Method;
use base::DbId;
use base::number::parse_u64;
use config::SettingId;
use service::executor::{CallError, OrEnded, may};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use wire::reply::Protocol;
use wire::value::Value;

/// Largest body, as the module's default has it.
const BODY_BYTES_MAX: usize = 64 << 20;
/// The order of fields in the answers to `stat` and `stat_all`.
const ORDER: [&str; 9] = ["type", "ready", "max", "lock", "si", "ci", "tm", "unacked", "timeout"];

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
/// The connection must end.
pub async fn admit(name: &str, visit: &mut Visit<'_>) -> Result<Admitted, CallError> {
    ensure_address(visit)?;
    if !is_logged_in(visit).await? {
        return Ok(Admitted::No);
    }
    let endpoint = match endpoints::find(ENDPOINTS, name, visit.request.method) {
        Ok(endpoint) => endpoint,
        Err(status) => {
            visit.answer.status(status);
            return Ok(Admitted::No);
        }
    };
    let session = visit.executor.session();
    (session.protocol, session.db) = (Protocol::Resp3, DbId(0));
    Ok(Admitted::Yes { api: Api::HustmqHa(endpoint), body_bytes_max: BODY_BYTES_MAX, may_wait: endpoint.may_wait })
}

/// Answers a request.
///
/// # Errors
/// The connection must end.
pub async fn answer(endpoint: &Endpoint, visit: &mut Visit<'_>) -> Result<(), CallError> {
    match visit.compat.pairing.get() {
        Some(pairing) if endpoint.name != "version" => Box::pin(spread::answer(&pairing, endpoint, visit)).await,
        _ => answer_here(endpoint, visit).await,
    }
}

/// The endpoint with this name.
pub fn find(name: &str) -> Option<&'static Endpoint> {
    ENDPOINTS.iter().find(|endpoint| endpoint.name == name)
}

/// Answers a request from this server's queues.
///
/// # Errors
/// The connection must end.
pub async fn answer_here(endpoint: &Endpoint, visit: &mut Visit<'_>) -> Result<(), CallError> {
    match endpoint.name {
        "version" => say(visit, "hustmqha 1.7\n"),
        "autost" => {}
        "stat_all" => return all_statistics(visit, &ORDER).await,
        "stat" | "worker" => {
            let Some(queue) = queue(visit) else {
                refuse(visit);
                return Ok(());
            };
            match endpoint.name {
                "stat" => statistics(visit, &queue, &ORDER).await?,
                _ => tell_workers(visit).await?,
            }
            only_found(visit);
        }
        "evget" => return wait_for_message(visit).await,
        "evsub" => return wait_for_index(visit).await,
        "do_get" => return call(visit).await,
        "do_post" => return serve(visit).await,
        "do_get_status" => {
            let Counts { unclaimed, claimed, .. } = visit.compat.tasks.counts();
            let free = SLOTS - unclaimed - claimed;
            let figures = [("unassigned_tasks", unclaimed), ("assigned_tasks", claimed), ("free_tasks", free)];
            say_counts(visit, &figures, SLOTS);
        }
        "do_post_status" => {
            let Counts { workers, .. } = visit.compat.tasks.counts();
            say_counts(visit, &[("cache_workers", workers), ("free_workers", SLOTS - workers)], SLOTS);
        }
        name => _ = pass_on(name, visit).await?,
    }
    Ok(())
}

fn say(visit: &mut Visit<'_>, text: &str) {
    visit.answer.header("Content-Type", "text/plain").body().extend_from_slice(text.as_bytes());
}

fn say_counts(visit: &mut Visit<'_>, counts: &[(&str, usize)], total: usize) {
    let figures: Vec<String> = counts.iter().map(|(name, count)| format!("\"{name}\":{count}")).collect();
    say(visit, &format!("{{{},\"total\":{total}}}", figures.join(",")));
}

/// Turns any error into 404.
fn only_found(visit: &mut Visit<'_>) {
    if !visit.answer.has_status(200) {
        visit.answer.status(NOT_FOUND);
    }
}

/// Answers with 404.
fn refuse(visit: &mut Visit<'_>) {
    visit.answer.status(NOT_FOUND);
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

/// Answers as hustmq would, with 404 for every error. Returns whether nothing was wrong but that there was no message.
async fn pass_on(name: &str, visit: &mut Visit<'_>) -> Result<bool, CallError> {
    if !accepts(name, Parameters(visit.request.query)) || (name == "max" && is_locked(visit).await?) {
        visit.answer.status(NOT_FOUND);
        return Ok(false);
    }
    // A body may also come by PUT.
    if put_args(name, visit).is_err() {
        visit.answer.status(NOT_FOUND);
        return Ok(false);
    }
    let Some(Said { status, body, header }) = run(visit).await? else { return Ok(false) };
    if status != 200 {
        visit.answer.status(if name == "ack" { status } else { NOT_FOUND });
        return Ok(name == "get");
    }
    if name == "get" && !Parameters(visit.request.query).flag("ack", true) {
        visit.answer.header("Ack-Token", header).header("Ack-Peer", "0");
    }
    if let Some(body) = body {
        *visit.answer.header("Content-Type", "text/plain").body() = body;
    }
    Ok(false)
}

async fn is_locked(visit: &mut Visit<'_>) -> Result<bool, CallError> {
    let Ok(Some(queue)) = Parameters(visit.request.query).name("queue") else { return Ok(false) };
    visit.arguments.begin(b"HUSTMQ").add(b"STAT").add(queue);
    let Ok(reply) = visit.execute().await.or_ended()? else { return Ok(false) };
    let Value::Array(parts) = Value::of_reply(&visit.executor.replies()[reply]) else {
        return Ok(false);
    };
    // Behind three numbers of ready messages: unacked, max, lock.
    let Some(Value::Array(figures)) = parts.get(1) else { return Ok(false) };
    Ok(figures.get(5).map(Value::integer) == Some(1))
}

fn time_limit(visit: &Visit<'_>) -> Duration {
    let seconds = visit.executor.server().settings.number(const { SettingId::of("hustmq-ha-timeout") });
    Duration::from_secs(seconds.unsigned_abs())
}

/// 307 to the endpoint that gives the message, with the same query.
fn redirect(visit: &mut Visit<'_>, name: &str) {
    let place = format!("/{name}?{}", visit.request.query);
    visit.answer.status(307).header("Location", place);
}

/// evget. With `direct=true`, it answers with the message instead of a redirection.
async fn wait_for_message(visit: &mut Visit<'_>) -> Result<(), CallError> {
    let Some(queue) = queue(visit) else {
        refuse(visit);
        return Ok(());
    };
    let (server, ends) = (Arc::clone(visit.executor.server()), Instant::now() + time_limit(visit));
    loop {
        let Some(turn) = Lines::join(visit.compat, &server, visit.executor.session(), &queue) else {
            refuse(visit);
            return Ok(());
        };
        let left = ends.saturating_duration_since(Instant::now());
        if visit.executor.wait_for(visit.socket, left, turn).await?.is_none_or(|turn| turn.is_err()) {
            refuse(visit);
            return Ok(());
        }
        if !Parameters(visit.request.query).flag("direct", false) {
            redirect(visit, "get");
            return Ok(());
        }
        // The last round has answered with 404.
        visit.answer.status(200);
        if !pass_on("get", visit).await? {
            return Ok(());
        }
        // Another client was faster.
        visit.executor.wait_for(visit.socket, line::PAUSE.min(left), pending::<()>()).await?;
    }
}

/// evsub.
async fn wait_for_index(visit: &mut Visit<'_>) -> Result<(), CallError> {
    let index = Parameters(visit.request.query).raw("idx").and_then(parse_u64);
    let (Some(queue), Some(index)) = (queue(visit), index) else {
        refuse(visit);
        return Ok(());
    };
    let limit_ms = time_limit(visit).as_millis();
    visit.arguments.begin(b"HUSTMQ").add(b"WAIT").add(&queue).add_number(index).add_number(limit_ms);
    let Some(Said { status, header, .. }) = run(visit).await? else { return Ok(()) };
    match status {
        200 => redirect(visit, "sub"),
        401 => _ = visit.answer.status(403).header("Index", [b" ", &header[..]].concat()),
        _ => _ = visit.answer.status(NOT_FOUND),
    }
    Ok(())
}

/// do_get: has a worker do something, and answers with the result.
async fn call(visit: &mut Visit<'_>) -> Result<(), CallError> {
    let Some(queue) = queue(visit) else {
        refuse(visit);
        return Ok(());
    };
    let limit = time_limit(visit);
    let may_add = may(visit.executor.session(), &[b"HUSTMQ", b"PUT", &queue, b"0", b"task"]);
    if !may_add || !(1..=CONTENT_BYTES_MAX).contains(&visit.arguments.body().len()) {
        refuse(visit);
        return Ok(());
    }
    let Some(mut called) = visit.compat.tasks.call(&queue, visit.arguments.body()) else {
        refuse(visit);
        return Ok(());
    };
    // The time begins anew when a worker takes the task.
    let (answer, claimed) = (&mut called.answer, &mut called.claimed);
    let answered = async {
        let waits = tokio::time::timeout(limit, async {
            tokio::select! {
                biased;
                result = &mut *answer => Some(result),
                _ = claimed.wait_for(|is_claimed| *is_claimed) => None,
            }
        });
        match waits.await {
            Ok(Some(result)) => result.ok(),
            Ok(None) => tokio::time::timeout(limit, answer).await.ok()?.ok(),
            Err(_) => None,
        }
    };
    match visit.executor.wait_for(visit.socket, 2 * limit, answered).await?.flatten() {
        Some(result) => *visit.answer.header("Content-Type", "text/plain").body() = result,
        None => _ = visit.answer.status(408),
    }
    Ok(())
}

/// do_post: claims a task or, with a token, answers one. A task is like a message in the queue of its name: a user who may
/// not take that may not do this.
async fn serve(visit: &mut Visit<'_>) -> Result<(), CallError> {
    let limit = time_limit(visit);
    let (parameters, tasks) = (Parameters(visit.request.query), &visit.compat.tasks);
    let session = visit.executor.session().clone();
    let may_take = move |queue: &[u8]| may(&session, &[b"HUSTMQ", b"GET", queue, b"worker", b"1"]);
    if let Some(token) = parameters.raw("token") {
        let result = visit.arguments.body();
        let is_allowed = (1..=CONTENT_BYTES_MAX).contains(&result.len());
        let is_told = is_allowed && parse_u64(token).is_some_and(|token| tasks.answer(token, result, may_take));
        visit.answer.status(if is_told { 200 } else { NOT_FOUND });
        return Ok(());
    }
    let name = parameters.raw("queue").map(<[u8]>::to_vec);
    if name.as_deref().is_some_and(|name| !may_take(name)) {
        refuse(visit);
        return Ok(());
    }
    let wants = move |queue: &[u8]| name.as_ref().is_none_or(|name| name == queue) && may_take(queue);
    let Some(claim) = tasks.claim(wants) else {
        refuse(visit);
        return Ok(());
    };
    match visit.executor.wait_for(visit.socket, limit, claim).await? {
        Some(Ok(task)) => {
            let answer = visit.answer.header("Queue", task.queue).header("Token", task.token.to_string());
            *answer.header("Content-Type", "text/plain").body() = task.arguments;
        }
        _ => _ = visit.answer.status(408),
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
