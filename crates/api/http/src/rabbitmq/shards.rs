//! The management API in a cluster with several shards. The leader of shard 0 receives each request. It passes one about a
//! virtual host to the leader of that host's shard, and merges the answers of all shards for one about the whole server.
//!
//! ```text
//! question   user:bytes login:bytes head:bytes body
//! answer     [status, location, body] as JSON
//! ```
//!
//! Invariant: a listing is complete. If a shard that is not spread does not answer, the request fails and names it.

use super::write::Body;
use super::{Answer, Context, answer_here, native, rates, segments_of, vhosts};
use crate::problem::status_of;
use crate::request::{Method, Request};
use api_amqp::Broker;
use base::codec::put_bytes;
use base::{DbId, Reader};
use config::Port;
use serde_json::Value as Json;
use service::executor::{BoxFuture, CallError, Executor};
use service::protocol::{Accepted, Protocol};
use service::shards::databases::{Topic, databases_in};
use std::sync::Arc;
use wire::http::HeadReader;

/// The resources whose second segment is a virtual host.
const OF_VHOST: [&str; 8] =
    ["aliveness-test", "bindings", "consumers", "definitions", "exchanges", "policies", "queues", "vhosts"];
/// The sections of exported definitions that each shard adds to.
const SECTIONS: [&str; 6] = ["bindings", "exchanges", "permissions", "policies", "queues", "vhosts"];

/// Answers the requests for the virtual hosts of a shard other than 0.
pub struct ShardManagement(pub Arc<Broker>);

impl Protocol for ShardManagement {
    fn serves(&self, port: Port) -> bool {
        port == Port::AmqpHttp
    }

    /// Closes the connection: those of this API stay in shard 0.
    fn serve(self: Arc<Self>, accepted: Accepted) -> BoxFuture<'static, ()> {
        Box::pin(accepted.socket.close())
    }

    fn answer(self: Arc<Self>, question: Vec<u8>) -> BoxFuture<'static, Option<Vec<u8>>> {
        Box::pin(async move {
            let Answer { status, location, body } = answer_question(&self.0, &question).await?;
            Some(Json::Array(vec![status.into(), location.into(), body]).to_string().into_bytes())
        })
    }
}

async fn answer_question(broker: &Arc<Broker>, question: &[u8]) -> Option<Answer> {
    let (mut reader, mut heads) = (Reader::new(question), HeadReader::default());
    let (user, login) = (reader.bytes().ok()?, str::from_utf8(reader.bytes().ok()?).ok()?);
    let (head, headers) = heads.read(reader.bytes().ok()?).ok()??;
    let (request, server) = (Request::new(&head, headers), broker.server());
    // Shard 0 has checked the password.
    let Some(account) = server.host().users().find(user).filter(|account| account.user().is_enabled()) else {
        return Some(Answer::error(401, "not_authorized", "Login failed"));
    };
    let mut executor = Executor::privileged(server, DbId(0)).pinned();
    executor.session().user = account;
    if !broker.load().await {
        return Some(Answer::unavailable("another node leads"));
    }
    let segments = segments_of(&request);
    let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
    let ctx = &mut Context { request: &request, executor: &mut executor, broker, body: reader.rest(), login };
    let is_native = request.path.starts_with("/v1/");
    let answered = if is_native { native::answer_here(ctx).await } else { answer_here(ctx, &segments).await };
    let answer = match answered {
        Ok(answer) => answer,
        Err(CallError::Reply(error)) => Answer::error(status_of(&error), "failed", &error.to_string()),
        Err(CallError::Ended(_)) => return None,
    };
    executor.wait_committed().await.ok().map(|()| answer)
}

/// Has the leader of a detached database answer the request, with this body.
pub async fn ask(ctx: &mut Context<'_>, db: DbId, body: &[u8]) -> Answer {
    let Request { method, path, query, .. } = ctx.request;
    let mut question = Vec::new();
    put_bytes(&mut question, ctx.executor.session().user.name());
    put_bytes(&mut question, ctx.login.as_bytes());
    put_bytes(&mut question, format!("{} {path}?{query} HTTP/1.1\r\nHost: shard\r\n\r\n", method.name()).as_bytes());
    question.extend_from_slice(body);
    let answered =
        ctx.broker.server().ask_leader(db, Topic::Management, &question).await.map_err(|error| error.to_string());
    match answered.and_then(|bytes| serde_json::from_slice(&bytes).map_err(|error| error.to_string())) {
        Ok((status, location, body)) => Answer { status, location, body },
        Err(reason) => Answer::unavailable(&reason),
    }
}

/// Where the requests for a virtual host are answered.
pub enum Place {
    Here,
    /// At the leader of this detached database.
    Detached(DbId),
    /// Nowhere, for this reason.
    Spread(String),
}

/// Finds a virtual host. One that does not exist belongs to `new_in`, or else here.
pub async fn place_of(broker: &Broker, name: &str, new_in: Option<DbId>) -> Result<Place, Answer> {
    if broker.vhost(name.as_bytes()).is_some() {
        return Ok(Place::Here);
    }
    let db = broker.locate(name.as_bytes()).await.map_err(|reason| Answer::unavailable(&reason))?.or(new_in);
    let Some(db) = db.filter(|db| broker.databases() >> db.0 & 1 == 0) else { return Ok(Place::Here) };
    Ok(broker.server().broker_refusal(db).map_or(Place::Detached(db), Place::Spread))
}

/// Answers a request at the leader of shard 0.
pub async fn answer(ctx: &mut Context<'_>, segments: &[&str]) -> Result<Answer, CallError> {
    let (broker, method, body) = (ctx.broker, ctx.request.method, ctx.body);
    let creates = matches!((method, segments), (Method::Put, ["vhosts", _]) | (Method::Post, ["definitions"]));
    let _one_at_a_time = if creates { Some(broker.creation_lock.lock().await) } else { None };
    match (method, segments) {
        (Method::Other, _) => {}
        (_, [resource, name, ..]) if OF_VHOST.contains(resource) => {
            let requested = || vhosts::database_of(&Body::read(body).ok()?.json).ok()?;
            match place_of(broker, name, creates.then(|| requested().unwrap_or(DbId(0)))).await {
                Ok(Place::Here) => {}
                Ok(Place::Detached(db)) => return Ok(ask(ctx, db, body).await),
                Ok(Place::Spread(reason)) => return Ok(Answer::error(400, "bad_request", &reason)),
                Err(answer) => return Ok(answer),
            }
        }
        (Method::Delete, ["connections", _])
        | (Method::Get | Method::Head, ["connections" | "channels", _, ..] | ["users", _, "permissions"]) => {
            return answer_everywhere(ctx, segments).await;
        }
        (Method::Get | Method::Head, [resource])
            if OF_VHOST.contains(resource)
                || ["channels", "connections", "overview", "permissions"].contains(resource) =>
        {
            return answer_everywhere(ctx, segments).await;
        }
        _ => {}
    }
    answer_here(ctx, segments).await
}

/// Merges the answers of all shards.
async fn answer_everywhere(ctx: &mut Context<'_>, segments: &[&str]) -> Result<Answer, CallError> {
    let (server, own) = (ctx.broker.server(), ctx.broker.databases());
    let mut merged = answer_here(ctx, segments).await?;
    if ctx.broker.databases() != own {
        return Ok(Answer::unavailable("a database has just moved to another shard"));
    }
    for db in databases_in(!own & !server.database_kinds().spread) {
        if !matches!(merged.status, 200 | 404) {
            break;
        }
        let part = ask(ctx, db, b"").await;
        match (merged.status, part.status) {
            (_, 404) => {}
            (_, 503) if server.database_kinds().is_spread(db) => {}
            (200, 200) => merge(&mut merged.body, part.body),
            _ => merged = part,
        }
    }
    Ok(merged)
}

/// Adds a shard's listing, overview or definitions to those of the others.
fn merge(all: &mut Json, part: Json) {
    match (all, part) {
        (Json::Array(all), Json::Array(part)) => all.extend(part),
        (Json::Object(all), Json::Object(part)) => {
            for (name, value) in part {
                match all.get_mut(&name) {
                    Some(known) if name.ends_with("_totals") || name == "message_stats" => rates::add(known, &value),
                    Some(known) if SECTIONS.contains(&name.as_str()) => merge(known, value),
                    _ => {}
                }
            }
        }
        _ => {}
    }
}
