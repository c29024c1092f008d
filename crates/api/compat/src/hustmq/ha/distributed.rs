//! The API of hustmq's HA module over the servers of hustdb's table (`hustdb-ha-table`).
//!
//! | endpoint | which servers |
//! |---|---|
//! | `put` | the one that the queue's name chooses, or else the next that answers |
//! | `get` | the same, and then each other one, until one has a message; `Ack-Peer` names it |
//! | `timeout` `lock` `max` `purge` | all |
//! | `stat` `stat_all` `worker` | all, merged |
//! | `pub` | all, one after the other; `Count` tells how many have it if some are missing |
//! | `sub` | each in turn, until one has the message |
//! | `evget` `evsub` `do_post` | a client waits at all of them |
//! | `do_get` | as `put` |
//!
//! So a message is on one server, and is away as long as that server is. A stream is on all.
//!
//! Deliberately not here: what one server does (`ha.rs`). It is asked over HTTP, this one, too.

use super::{ENDPOINTS, Endpoint, TASK_COUNTS, WORKER_COUNTS, respond, respond_counts, time_limit};
use crate::client::ClientResponse;
use crate::hust_context::HustContext;
use crate::hustdb::ha::pairing::Pairing;
use crate::hustdb::ha::peer_client::{Outgoing, Peer};
use crate::hustdb::parameters::Parameters;
use crate::hustmq::NOT_FOUND;
use api_http::request::Method;
use base::number::parse_u64;
use commands::hustdb::walk::bucket;
use serde_json::{Map, Value, json};
use service::executor::CallError;
use service::socket::End;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Longest time for a server to respond at once.
const TIME_MAX: Duration = Duration::from_secs(3);
/// How long a server that did not respond is left alone while a client waits.
const PAUSE: Duration = Duration::from_secs(1);
/// Headers that a client gets from a server.
const HEADERS: [&str; 5] = ["Index", "Queue", "Location", "Ack-Token", "Content-Type"];

/// A request to any of the servers.
#[derive(Clone)]
struct PeerRequest {
    name: &'static str,
    query: String,
    login: Option<Vec<u8>>,
    body: Arc<Vec<u8>>,
}

impl PeerRequest {
    async fn send(&self, peer: &Peer, time: Duration) -> Option<ClientResponse> {
        let target = format!("/hustdb/ha/mq/{}?{}", self.name, self.query);
        let outgoing =
            Outgoing { method: Method::Get, target: &target, login: self.login.as_deref(), body: &self.body };
        peer.send(&outgoing, time).await.ok()
    }

    /// Adds a parameter, which counts instead of an earlier one.
    fn with(&self, name: &str, value: u64) -> PeerRequest {
        PeerRequest { query: format!("{}&{name}={value}", self.query), ..self.clone() }
    }

    fn to(&self, name: &'static str) -> PeerRequest {
        PeerRequest { name, ..self.clone() }
    }

    /// Asks all servers. The responses are in their order.
    async fn send_to_all(&self, pairing: &Pairing) -> Vec<Option<ClientResponse>> {
        let mut responses = Vec::with_capacity(pairing.peers.len());
        for peer in &pairing.peers {
            responses.push(self.send(peer, TIME_MAX).await);
        }
        responses
    }
}

fn is_ok(response: Option<&ClientResponse>) -> bool {
    response.is_some_and(|response| response.status == 200)
}

/// Handles a request.
///
/// # Errors
/// A command returned an error reply, or the connection must close.
pub(super) async fn handle(
    pairing: &Arc<Pairing>,
    endpoint: &Endpoint,
    ctx: &mut HustContext<'_>,
) -> Result<(), CallError> {
    let query = ctx.request.query;
    let request = PeerRequest {
        name: ENDPOINTS.iter().find(|other| other.name == endpoint.name).map_or("", |other| other.name),
        query: query.to_owned(),
        login: ctx.request.header("authorization").map(<[u8]>::to_vec),
        body: Arc::new(ctx.arguments.body().to_vec()),
    };
    let queue = Parameters(query).raw("queue").unwrap_or_default().to_vec();
    let count = pairing.peers.len();
    let order: Vec<usize> = (0..count).map(|index| (usize::from(bucket(&queue)) + index) % count).collect();
    match endpoint.name {
        "put" | "do_get" => {
            let time = if endpoint.may_wait { 2 * time_limit(ctx) + TIME_MAX } else { TIME_MAX };
            for index in order {
                let sent = request.send(&pairing.peers[index], time);
                let response = if endpoint.may_wait {
                    ctx.executor.wait_for(ctx.socket, time, sent).await?.flatten()
                } else {
                    // A stopping node must not end this wait, because the peer may have stored the message.
                    ctx.executor
                        .client()
                        .unless_aborted(tokio::time::timeout(time, sent))
                        .await
                        .ok_or(End::Killed)?
                        .ok()
                        .flatten()
                };
                if let Some(response) = response {
                    copy(&response, ctx);
                    return Ok(());
                }
            }
            refuse(ctx);
        }
        "get" => get(pairing, &request, &order, ctx).await,
        "sub" => {
            for index in order {
                if let Some(response) =
                    request.send(&pairing.peers[index], TIME_MAX).await.filter(|response| response.status == 200)
                {
                    copy(&response, ctx);
                    return Ok(());
                }
            }
            refuse(ctx);
        }
        "ack" => {
            let peer = Parameters(query).raw("peer").and_then(parse_u64).and_then(|peer| usize::try_from(peer).ok());
            match peer.and_then(|peer| pairing.peers.get(peer)) {
                // To that server, it is the only one.
                Some(peer) => match request.with("peer", 0).send(peer, TIME_MAX).await {
                    Some(response) => copy(&response, ctx),
                    None => refuse(ctx),
                },
                None => refuse(ctx),
            }
        }
        "autost" => {
            if !request.send_to_all(pairing).await.iter().all(|response| is_ok(response.as_ref())) {
                refuse(ctx);
            }
        }
        "timeout" | "lock" | "max" | "purge" => {
            if !request.send_to_all(pairing).await.iter().any(|response| is_ok(response.as_ref())) {
                refuse(ctx);
            }
        }
        "stat" | "stat_all" | "worker" => {
            let merged = merged(endpoint.name, &request.send_to_all(pairing).await);
            match merged {
                Some(merged) => respond(ctx, &merged.to_string()),
                None => refuse(ctx),
            }
        }
        "pub" => publish(pairing, &request, ctx).await,
        "evget" | "evsub" => return wait(pairing, &request, ctx).await,
        "do_post" => return serve(pairing, &request, ctx).await,
        _ => {
            let responses = request.send_to_all(pairing).await;
            let replies: Vec<_> = responses.iter().flatten().filter_map(|response| object(&response.body)).collect();
            let sum = |name: &str| replies.iter().filter_map(|reply| reply.get(name)?.as_u64()).sum::<u64>() as usize;
            let names = if endpoint.name == "do_get_status" { &TASK_COUNTS[..] } else { &WORKER_COUNTS[..] };
            respond_counts(ctx, names, names.iter().map(|name| sum(name)), sum("total"));
        }
    }
    Ok(())
}

fn refuse(ctx: &mut HustContext<'_>) {
    ctx.response.status(NOT_FOUND);
}

fn copy(response: &ClientResponse, ctx: &mut HustContext<'_>) {
    ctx.response.status(response.status);
    for name in HEADERS {
        if let Some(value) = response.header(&name.to_ascii_lowercase()) {
            ctx.response.header(name, value);
        }
    }
    ctx.response.body().extend_from_slice(&response.body);
}

async fn get(pairing: &Pairing, request: &PeerRequest, order: &[usize], ctx: &mut HustContext<'_>) {
    for index in order {
        let response = request.to("get").send(&pairing.peers[*index], TIME_MAX).await;
        if let Some(response) = response.filter(|response| response.status == 200) {
            copy(&response, ctx);
            if response.header("ack-token").is_some() {
                ctx.response.header("Ack-Peer", index.to_string());
            }
            return;
        }
    }
    refuse(ctx);
}

/// Publishes to all servers. If their streams have different lengths, the message has the next index of the longest.
async fn publish(pairing: &Pairing, request: &PeerRequest, ctx: &mut HustContext<'_>) {
    let _turn = pairing.publishing.lock().await;
    let ends = request.to("stat").send_to_all(pairing).await;
    let ends = ends.iter().map(|response| object(&response.as_ref()?.body)?.get("ci")?.as_u64());
    let ends: Vec<Option<u64>> = ends.collect();
    let longest = ends.iter().flatten().max().copied();
    let is_even = ends.iter().all(|end| *end == longest);
    let request = match longest {
        Some(longest) if !is_even && Parameters(&request.query).raw("idx").is_none() => request.with("idx", longest),
        _ => request.clone(),
    };
    let count = request.send_to_all(pairing).await.iter().filter(|response| is_ok(response.as_ref())).count();
    if count == 0 {
        refuse(ctx);
    } else if count < pairing.peers.len() {
        ctx.response.header("Count", count.to_string());
    }
}

/// Asks all servers at the same time, again and again, until one gives a response that is `wanted`. Returns its number, too.
async fn first_response(
    pairing: &Arc<Pairing>,
    request: &PeerRequest,
    limit: Duration,
    wanted: fn(&ClientResponse) -> bool,
) -> Option<(usize, ClientResponse)> {
    let (ends, mut waiting) = (Instant::now() + limit, JoinSet::new());
    for (index, peer) in pairing.peers.iter().enumerate() {
        let (peer, request) = (Arc::clone(peer), request.clone());
        waiting.spawn(async move {
            while Instant::now() < ends {
                let left = ends - Instant::now();
                match request.send(&peer, left + TIME_MAX).await {
                    Some(response) if wanted(&response) => return Some((index, response)),
                    _ => tokio::time::sleep(PAUSE.min(left)).await,
                }
            }
            None
        });
    }
    // The others stop waiting when the set is dropped.
    while let Some(response) = waiting.join_next().await {
        if let Ok(Some(response)) = response {
            return Some(response);
        }
    }
    None
}

/// evget and evsub.
async fn wait(pairing: &Arc<Pairing>, request: &PeerRequest, ctx: &mut HustContext<'_>) -> Result<(), CallError> {
    let (limit, is_direct) = (time_limit(ctx), Parameters(&request.query).flag("direct", false));
    let ends = Instant::now() + limit;
    loop {
        let left = ends.saturating_duration_since(Instant::now());
        let waiting = PeerRequest { query: format!("{}&direct=false", request.query), ..request.clone() };
        let found = ctx.executor.wait_for(
            ctx.socket,
            left,
            first_response(pairing, &waiting, left, |response| matches!(response.status, 307 | 403)),
        );
        let Some(Some((_, response))) = found.await? else {
            refuse(ctx);
            return Ok(());
        };
        if !is_direct || request.name != "evget" {
            copy(&response, ctx);
            if response.status == 307 {
                let name = if request.name == "evget" { "get" } else { "sub" };
                ctx.response.status(307).header("Location", format!("/{name}?{}", request.query));
            }
            return Ok(());
        }
        get(pairing, request, &(0..pairing.peers.len()).collect::<Vec<_>>(), ctx).await;
        if ctx.response.has_status(200) {
            return Ok(());
        }
        // Another client was faster.
        ctx.response.status(200);
    }
}

/// do_post: a claim waits at all servers. The token names the server that has the task.
async fn serve(pairing: &Arc<Pairing>, request: &PeerRequest, ctx: &mut HustContext<'_>) -> Result<(), CallError> {
    let count = pairing.peers.len() as u64;
    if let Some(token) = Parameters(&request.query).raw("token") {
        let token = parse_u64(token).unwrap_or(0);
        match request.with("token", token / count).send(&pairing.peers[(token % count) as usize], TIME_MAX).await {
            Some(response) => copy(&response, ctx),
            None => refuse(ctx),
        }
        return Ok(());
    }
    let limit = time_limit(ctx);
    let claimed = first_response(pairing, request, limit, |response| response.status == 200);
    match ctx.executor.wait_for(ctx.socket, limit, claimed).await?.flatten() {
        Some((index, response)) => {
            copy(&response, ctx);
            let token = response.header("token").and_then(parse_u64).unwrap_or(0);
            ctx.response.header("Token", (token * count + index as u64).to_string());
        }
        None => _ = ctx.response.status(408),
    }
    Ok(())
}

fn object(body: &[u8]) -> Option<Map<String, Value>> {
    serde_json::from_slice(body).ok()
}

/// Merges the replies of all servers; `None` if none replied.
fn merged(name: &str, responses: &[Option<ClientResponse>]) -> Option<Value> {
    let replies: Vec<Value> = responses
        .iter()
        .flatten()
        .filter(|response| response.status == 200)
        .filter_map(|response| serde_json::from_slice(&response.body).ok())
        .collect();
    if name == "stat" {
        return replies.into_iter().reduce(merge_queue);
    }
    let key = if name == "worker" { "w" } else { "queue" };
    let mut all: Vec<Value> = Vec::new();
    let is_empty = replies.is_empty();
    for one in
        replies.into_iter().filter_map(|list| if let Value::Array(list) = list { Some(list) } else { None }).flatten()
    {
        match all.iter_mut().find(|other| other[key] == one[key]) {
            Some(other) if name == "worker" => other["t"] = json!(other["t"].as_u64().max(one["t"].as_u64())),
            Some(other) => *other = merge_queue(other.take(), one),
            None => all.push(one),
        }
    }
    (!is_empty).then_some(Value::Array(all))
}

/// Merges the statistics of a queue on two servers.
fn merge_queue(mut one: Value, other: Value) -> Value {
    let figure = |value: &Value, name: &str| value[name].as_u64().unwrap_or(0);
    for index in 0..3 {
        one["ready"][index] =
            json!(one["ready"][index].as_u64().unwrap_or(0) + other["ready"][index].as_u64().unwrap_or(0));
    }
    one["unacked"] = json!(figure(&one, "unacked") + figure(&other, "unacked"));
    for name in ["lock", "timeout", "type"] {
        one[name] = json!(figure(&one, name).max(figure(&other, name)));
    }
    let limits = [figure(&one, "max"), figure(&other, "max")];
    one["max"] = json!(limits.into_iter().filter(|limit| *limit != 0).min().unwrap_or(0));
    if figure(&one, "ci") < figure(&other, "ci") {
        for name in ["si", "ci", "tm"] {
            one[name] = other[name].clone();
        }
    }
    one
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_of_a_queue_are_merged() {
        let queue = |ready: u64, max: u64, ci: u64| {
            json!({"queue": "q", "type": 0, "ready": [ready, 0, 1], "max": max, "lock": 0, "si": 0, "ci": ci, "tm": ci,
                   "unacked": 2, "timeout": 5})
        };
        let merged = merge_queue(queue(1, 0, 7), queue(2, 9, 8));
        assert_eq!((&merged["ready"], &merged["unacked"], &merged["max"]), (&json!([3, 0, 2]), &json!(4), &json!(9)));
        assert_eq!((&merged["ci"], &merged["tm"]), (&json!(8), &json!(8)));
    }
}
