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

use super::{ENDPOINTS, Endpoint, say, say_counts, time_limit};
use crate::apis::Visit;
use crate::client::Response;
use crate::compat::hustdb::ha::line::{Outgoing, Peer};
use crate::compat::hustdb::ha::pairing::Pairing;
use crate::compat::hustdb::parameters::Parameters;
use crate::compat::hustmq::NOT_FOUND;
use crate::request::Method;
use base::number::parse_u64;
use commands::hustdb::walk::bucket;
use serde_json::{Map, Value, json};
use service::executor::CallError;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Longest time for a server to answer at once.
const TIME_MAX: Duration = Duration::from_secs(3);
/// How long a server that did not answer is left alone while a client waits.
const PAUSE: Duration = Duration::from_secs(1);
/// Headers that a client gets from a server.
const HEADERS: [&str; 5] = ["Index", "Queue", "Location", "Ack-Token", "Content-Type"];

/// A request to any of the servers.
#[derive(Clone)]
struct Asked {
    name: &'static str,
    query: String,
    login: Option<Vec<u8>>,
    body: Arc<Vec<u8>>,
}

impl Asked {
    async fn ask(&self, peer: &Peer, time: Duration) -> Option<Response> {
        let target = format!("/hustdb/ha/mq/{}?{}", self.name, self.query);
        let outgoing =
            Outgoing { method: Method::Get, target: &target, login: self.login.as_deref(), body: &self.body };
        peer.ask(&outgoing, time).await.ok()
    }

    /// Adds a parameter, which counts instead of an earlier one.
    fn with(&self, name: &str, value: u64) -> Asked {
        Asked { query: format!("{}&{name}={value}", self.query), ..self.clone() }
    }

    fn to(&self, name: &'static str) -> Asked {
        Asked { name, ..self.clone() }
    }

    /// Asks all servers. The answers are in their order.
    async fn ask_all(&self, pairing: &Pairing) -> Vec<Option<Response>> {
        let mut answers = Vec::with_capacity(pairing.peers.len());
        for peer in &pairing.peers {
            answers.push(self.ask(peer, TIME_MAX).await);
        }
        answers
    }
}

fn is_good(answer: Option<&Response>) -> bool {
    answer.is_some_and(|answer| answer.status == 200)
}

/// Answers a request.
///
/// # Errors
/// The connection must end.
pub(super) async fn answer(
    pairing: &Arc<Pairing>,
    endpoint: &Endpoint,
    visit: &mut Visit<'_>,
) -> Result<(), CallError> {
    let query = visit.request.query;
    let asked = Asked {
        name: ENDPOINTS.iter().find(|other| other.name == endpoint.name).map_or("", |other| other.name),
        query: query.to_owned(),
        login: visit.request.header("authorization").map(<[u8]>::to_vec),
        body: Arc::new(visit.arguments.body().to_vec()),
    };
    let queue = Parameters(query).raw("queue").unwrap_or_default().to_vec();
    let count = pairing.peers.len();
    let order: Vec<usize> = (0..count).map(|index| (usize::from(bucket(&queue)) + index) % count).collect();
    match endpoint.name {
        "put" | "do_get" => {
            let time = if endpoint.may_wait { 2 * time_limit(visit) + TIME_MAX } else { TIME_MAX };
            for index in order {
                let answer = visit
                    .executor
                    .wait_for(visit.socket, time, asked.ask(&pairing.peers[index], time))
                    .await?
                    .flatten();
                if let Some(answer) = answer {
                    copy(&answer, visit);
                    return Ok(());
                }
            }
            refuse(visit);
        }
        "get" => get(pairing, &asked, &order, visit).await,
        "sub" => {
            for index in order {
                if let Some(answer) =
                    asked.ask(&pairing.peers[index], TIME_MAX).await.filter(|answer| answer.status == 200)
                {
                    copy(&answer, visit);
                    return Ok(());
                }
            }
            refuse(visit);
        }
        "ack" => {
            let peer = Parameters(query).raw("peer").and_then(parse_u64).and_then(|peer| usize::try_from(peer).ok());
            match peer.and_then(|peer| pairing.peers.get(peer)) {
                // To that server, it is the only one.
                Some(peer) => match asked.with("peer", 0).ask(peer, TIME_MAX).await {
                    Some(answer) => copy(&answer, visit),
                    None => refuse(visit),
                },
                None => refuse(visit),
            }
        }
        "autost" => {
            if !asked.ask_all(pairing).await.iter().all(|answer| is_good(answer.as_ref())) {
                refuse(visit);
            }
        }
        "timeout" | "lock" | "max" | "purge" => {
            if !asked.ask_all(pairing).await.iter().any(|answer| is_good(answer.as_ref())) {
                refuse(visit);
            }
        }
        "stat" | "stat_all" | "worker" => {
            let merged = merged(endpoint.name, &asked.ask_all(pairing).await);
            match merged {
                Some(merged) => say(visit, &merged.to_string()),
                None => refuse(visit),
            }
        }
        "pub" => publish(pairing, &asked, visit).await,
        "evget" | "evsub" => return wait(pairing, &asked, visit).await,
        "do_post" => return serve(pairing, &asked, visit).await,
        _ => {
            let answers = asked.ask_all(pairing).await;
            let mut sums: Vec<(String, usize)> = Vec::new();
            for (name, figure) in answers.iter().flatten().filter_map(|answer| object(&answer.body)).flatten() {
                let figure = figure.as_u64().unwrap_or(0) as usize;
                match sums.iter_mut().find(|(other, _)| *other == name) {
                    Some((_, sum)) => *sum += figure,
                    None => sums.push((name, figure)),
                }
            }
            let total = sums.pop_if(|(name, _)| name == "total").map_or(0, |(_, total)| total);
            say_counts(visit, &sums.iter().map(|(name, sum)| (&name[..], *sum)).collect::<Vec<_>>(), total);
        }
    }
    Ok(())
}

fn refuse(visit: &mut Visit<'_>) {
    visit.answer.status(NOT_FOUND);
}

fn copy(answer: &Response, visit: &mut Visit<'_>) {
    visit.answer.status(answer.status);
    for name in HEADERS {
        if let Some(value) = answer.header(&name.to_ascii_lowercase()) {
            visit.answer.header(name, value);
        }
    }
    visit.answer.body().extend_from_slice(&answer.body);
}

async fn get(pairing: &Pairing, asked: &Asked, order: &[usize], visit: &mut Visit<'_>) {
    for index in order {
        let answer = asked.to("get").ask(&pairing.peers[*index], TIME_MAX).await;
        if let Some(answer) = answer.filter(|answer| answer.status == 200) {
            copy(&answer, visit);
            if answer.header("ack-token").is_some() {
                visit.answer.header("Ack-Peer", index.to_string());
            }
            return;
        }
    }
    refuse(visit);
}

/// Publishes to all servers. If their streams have different lengths, the message has the next index of the longest.
async fn publish(pairing: &Pairing, asked: &Asked, visit: &mut Visit<'_>) {
    let _turn = pairing.publishing.lock().await;
    let ends = asked.to("stat").ask_all(pairing).await;
    let ends = ends.iter().map(|answer| object(&answer.as_ref()?.body)?.get("ci")?.as_u64());
    let ends: Vec<Option<u64>> = ends.collect();
    let longest = ends.iter().flatten().max().copied();
    let is_even = ends.iter().all(|end| *end == longest);
    let asked = match longest {
        Some(longest) if !is_even && Parameters(&asked.query).raw("idx").is_none() => asked.with("idx", longest),
        _ => asked.clone(),
    };
    let count = asked.ask_all(pairing).await.iter().filter(|answer| is_good(answer.as_ref())).count();
    if count == 0 {
        refuse(visit);
    } else if count < pairing.peers.len() {
        visit.answer.header("Count", count.to_string());
    }
}

/// Asks all servers at the same time, again and again, until one gives an answer that is `wanted`. Returns its number, too.
async fn first(
    pairing: &Arc<Pairing>,
    asked: &Asked,
    limit: Duration,
    wanted: fn(&Response) -> bool,
) -> Option<(usize, Response)> {
    let (ends, mut waiting) = (Instant::now() + limit, JoinSet::new());
    for index in 0..pairing.peers.len() {
        let (peer, asked) = (Arc::clone(&pairing.peers[index]), asked.clone());
        waiting.spawn(async move {
            while Instant::now() < ends {
                let left = ends - Instant::now();
                match asked.ask(&peer, left + TIME_MAX).await {
                    Some(answer) if wanted(&answer) => return Some((index, answer)),
                    _ => tokio::time::sleep(PAUSE.min(left)).await,
                }
            }
            None
        });
    }
    // The others stop waiting when the set is dropped.
    while let Some(answer) = waiting.join_next().await {
        if let Ok(Some(answer)) = answer {
            return Some(answer);
        }
    }
    None
}

/// evget and evsub.
async fn wait(pairing: &Arc<Pairing>, asked: &Asked, visit: &mut Visit<'_>) -> Result<(), CallError> {
    let (limit, is_direct) = (time_limit(visit), Parameters(&asked.query).flag("direct", false));
    let ends = Instant::now() + limit;
    loop {
        let left = ends.saturating_duration_since(Instant::now());
        let waiting = Asked { query: format!("{}&direct=false", asked.query), ..asked.clone() };
        let found = visit.executor.wait_for(
            visit.socket,
            left,
            first(pairing, &waiting, left, |answer| matches!(answer.status, 307 | 403)),
        );
        let Some(Some((_, answer))) = found.await? else {
            refuse(visit);
            return Ok(());
        };
        if !is_direct || asked.name != "evget" {
            copy(&answer, visit);
            if answer.status == 307 {
                let name = if asked.name == "evget" { "get" } else { "sub" };
                visit.answer.status(307).header("Location", format!("/{name}?{}", asked.query));
            }
            return Ok(());
        }
        get(pairing, asked, &(0..pairing.peers.len()).collect::<Vec<_>>(), visit).await;
        if visit.answer.has_status(200) {
            return Ok(());
        }
        // Another client was faster.
        visit.answer.status(200);
    }
}

/// do_post: a claim waits at all servers. The token names the server that has the task.
async fn serve(pairing: &Arc<Pairing>, asked: &Asked, visit: &mut Visit<'_>) -> Result<(), CallError> {
    let count = pairing.peers.len() as u64;
    if let Some(token) = Parameters(&asked.query).raw("token") {
        let token = parse_u64(token).unwrap_or(0);
        match asked.with("token", token / count).ask(&pairing.peers[(token % count) as usize], TIME_MAX).await {
            Some(answer) => copy(&answer, visit),
            None => refuse(visit),
        }
        return Ok(());
    }
    let limit = time_limit(visit);
    let claimed = first(pairing, asked, limit, |answer| answer.status == 200);
    match visit.executor.wait_for(visit.socket, limit, claimed).await?.flatten() {
        Some((index, answer)) => {
            copy(&answer, visit);
            let token = answer.header("token").and_then(parse_u64).unwrap_or(0);
            visit.answer.header("Token", (token * count + index as u64).to_string());
        }
        None => _ = visit.answer.status(408),
    }
    Ok(())
}

fn object(body: &[u8]) -> Option<Map<String, Value>> {
    serde_json::from_slice(body).ok()
}

/// What all servers say together; `None` if none does.
fn merged(name: &str, answers: &[Option<Response>]) -> Option<Value> {
    let told: Vec<Value> = answers
        .iter()
        .flatten()
        .filter(|answer| answer.status == 200)
        .filter_map(|answer| serde_json::from_slice(&answer.body).ok())
        .collect();
    if name == "stat" {
        return told.into_iter().reduce(merge_queue);
    }
    let key = if name == "worker" { "w" } else { "queue" };
    let mut all: Vec<Value> = Vec::new();
    let is_empty = told.is_empty();
    for one in
        told.into_iter().filter_map(|list| if let Value::Array(list) = list { Some(list) } else { None }).flatten()
    {
        match all.iter_mut().find(|other| other[key] == one[key]) {
            Some(other) if name == "worker" => other["t"] = json!(other["t"].as_u64().max(one["t"].as_u64())),
            Some(other) => *other = merge_queue(other.take(), one),
            None => all.push(one),
        }
    }
    (!is_empty).then_some(Value::Array(all))
}

/// Merges the figures of a queue on two servers.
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
