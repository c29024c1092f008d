//! The parts of the management API that `/v1` offers for one database. Their routes are in `v1/broker.rs`.
//!
//! The leader of shard 0 receives each request, and passes one about a detached database to that shard (`shards.rs`).
//!
//! Invariant: listings show what the management API shows by the user's ACL rules, and nothing else.

use super::clients::connections;
use super::listing::parameter;
use super::write::Changed;
use super::{Answer, Context, answer_of, bindings, consumers, exchanges, messages, object, shards, text};
use crate::context::RequestContext;
use crate::problem::refuse;
use crate::request::Method;
use api_amqp::access::Access;
use api_amqp::refusal::{MethodError, Refusal};
use api_amqp::topology::{Name, Queue};
use base::{DbId, base64};
use serde_json::{Value as Json, json};
use service::executor::CallError;
use std::collections::HashMap;

/// The lists that describe a virtual host.
const LISTS: [&str; 4] = ["queues", "exchanges", "bindings", "consumers"];

/// Serves `GET /v1/topology` or `POST /v1/messages`.
///
/// # Errors
/// The connection must close.
pub async fn handle(http: &mut RequestContext<'_>) -> Result<(), CallError> {
    let (request, broker) = (http.request, http.broker);
    let (db, login) = (http.executor.session().db, text(http.executor.session().user.name()));
    let ctx =
        &mut Context { request, executor: &mut *http.executor, broker, body: http.arguments.body(), login: &login };
    let answer = match broker.server().broker_refusal(db) {
        Some(reason) if request.method == Method::Post => Answer::error(400, "bad_request", &reason),
        Some(_) => Answer::new(200, json!([])),
        None if !broker.load().await => Answer::unavailable("another node leads"),
        None if broker.databases() >> db.0 & 1 == 1 => answer_here(ctx).await?,
        None => shards::ask(ctx, db, http.arguments.body()).await,
    };
    if answer.status == 200 {
        let body = http.response.header("content-type", "application/json").body();
        body.extend_from_slice(answer.body.to_string().as_bytes());
    } else {
        refuse(http.response, answer.status, answer.body["reason"].as_str().unwrap_or_default());
    }
    Ok(())
}

/// Answers a request in the shard of its database.
pub(super) async fn answer_here(ctx: &mut Context<'_>) -> Result<Answer, CallError> {
    // The first shard has validated it.
    let db = parameter(ctx.request, "db").ok().flatten().and_then(|db| db.parse().ok());
    let db = DbId(db.unwrap_or(0));
    if ctx.broker.databases() >> db.0 & 1 == 0 {
        return Ok(Answer::unavailable("the database has just moved to another shard"));
    }
    let answered = match ctx.request.method {
        Method::Post => publish(ctx, db).await,
        _ => topology(ctx, db).map(Changed::Answered).map_err(MethodError::from),
    };
    answer_of(answered.map(Some))
}

async fn publish(ctx: &mut Context<'_>, db: DbId) -> Result<Changed, MethodError> {
    let name = parameter(ctx.request, "vhost")?.unwrap_or_else(|| db.0.to_string());
    let exchange = parameter(ctx.request, "exchange")?.unwrap_or_default();
    let vhost = ctx.broker.vhost(name.as_bytes()).filter(|vhost| vhost.db == db);
    // A user does not learn the names of other users' virtual hosts.
    let vhost = vhost.filter(|vhost| !vhost.is_named() || ctx.access(vhost).allows_vhost());
    let missing = |reason: &str| Changed::Responded(Answer::error(404, "not_found", reason));
    let Some(vhost) = vhost else { return Ok(missing("this database has no such virtual host")) };
    match messages::publish(ctx, &vhost, &exchange).await {
        Err(MethodError::Refused(Refusal { code: 404, text })) => Ok(missing(&text)),
        published => published.map(Changed::Answered),
    }
}

/// The virtual hosts of a database that the user may open, with the lists that the request wants.
fn topology(ctx: &mut Context<'_>, db: DbId) -> Result<Json, Refusal> {
    let wanted = parameter(ctx.request, "lists")?.unwrap_or_else(|| LISTS.join(","));
    let wanted: Vec<&str> = wanted.split(',').collect();
    if !wanted.iter().all(|name| LISTS.contains(name)) {
        return Err(Refusal::precondition_failed(format_args!("lists are any of {}", LISTS.join(","))));
    }
    let clients = if wanted.contains(&"consumers") { connections(ctx) } else { Vec::new() };
    let clients: HashMap<String, &Json> = clients.iter().map(|client| (client["pid"].to_string(), client)).collect();
    let vhosts = ctx.broker.vhosts();
    let accesses = vhosts.iter().filter(|vhost| vhost.db == db).map(|vhost| ctx.access(vhost));
    let describe = |access: Access| {
        let mut host = json!({"name": access.vhost().name, "prefix": text(&access.vhost().prefix)});
        for name in LISTS.into_iter().filter(|name| wanted.contains(name)) {
            host[name] = Json::Array(match name {
                "queues" => queues(&access),
                "exchanges" => exchanges(&access),
                // Every queue is bound to the default exchange.
                "bindings" => bindings(&access).into_iter().filter(|binding| binding["source"] != "").collect(),
                _ => consumers(&access).into_iter().map(|consumer| with_client(consumer, &clients)).collect(),
            });
        }
        host
    };
    Ok(accesses.filter(Access::allows_vhost).map(describe).collect())
}

/// The declared queues that the user may see. QSTAT of `key` counts their messages.
fn queues(access: &Access) -> Vec<Json> {
    let (vhost, topology) = (access.vhost(), access.vhost().topology.lock());
    let describe = |(name, queue): (&Name, &Queue)| {
        let key = vhost.key(name);
        access.allows_statistics(name).then(|| {
            json!({
                "name": text(name),
                "key": str::from_utf8(&key).map_or_else(|_| json!({"base64": base64::encode(&key)}), Json::from),
                "durable": queue.is_durable,
                "auto_delete": queue.is_auto_delete,
                "exclusive": queue.owner.is_some(),
                "arguments": object(&queue.arguments),
                "policy": topology.policies.of_queue(name, queue.policy.is_quorum).map(|(policy, _)| text(policy)),
                "consumers": queue.consumers.len(),
            })
        })
    };
    topology.queues.iter().filter_map(describe).collect()
}

/// Adds the address and the user of a consumer's connection, if that is among `clients`.
fn with_client(mut consumer: Json, clients: &HashMap<String, &Json>) -> Json {
    if let Some(client) = consumer["channel_details"]["connection_name"].as_str().and_then(|id| clients.get(id)) {
        consumer["client"] = json!({"address": client["name"], "user": client["user"]});
    }
    consumer
}
