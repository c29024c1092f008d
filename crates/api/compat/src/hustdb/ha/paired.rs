//! hustdb's HA API over pairs of servers, as the table has them.
//!
//! A request for an item is answered by the master that leads. If that is another server, the request is forwarded to it. A master
//! that cannot reach the other one takes over.
//!
//! ```text
//! client ─► any server ─► first master ─► second master      at most two hops; the last server answers or refuses
//! ```
//!
//! Deliberately not here: how writes reach the other master (`leader.rs`).

use super::super::listing::Listing;
use super::super::parameters::Parameters;
use super::super::{Outcome, find_item, has_all, put_args};
use super::leader::{self, Subject, WriteOutcome, ensure_waiting, time_for};
use super::pairing::{Pair, Pairing};
use super::peer_client::{Outgoing, Peer, RequestError};
use super::{Endpoint, NOT_FOUND, ResponseKind, refuse, standalone};
use crate::client::ClientResponse;
use crate::hust_context::HustContext;
use api_http::request::Method;
use service::executor::{CallError, OrEnded};
use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Longest time for a master to respond. Each hop leaves the next one less.
const TIME_MAX: [Duration; 2] = [Duration::from_millis(3500), Duration::from_millis(2500)];
/// Longest search for a master that leads, and the pause between two attempts.
const SEARCH_MAX: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(10);
/// The request has not run: no master leads at this moment, or its turn came too late.
const NO_LEADER: u16 = 421;
/// Headers that a client gets from another server.
const HEADERS: [&str; 9] =
    ["Version", "Version1", "Version2", "Val-Offset", "Sync", "Fail", "Keys", "Content-Type", "Ack-Token"];
/// The read endpoints of hustcache. All other requests go to both servers.
const CACHE_READS: [&str; 5] = ["exist", "get", "hexist", "hget", "ttl"];

/// How a request got here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hops {
    /// From a client.
    None,
    /// From a server that is no master of the item. It can be forwarded once more.
    One,
    /// From the other master. It cannot be forwarded.
    Two,
    /// From the other master, which leads but has no space.
    StandIn,
}

impl Hops {
    /// Reads the part of a path in front of the endpoint's name: `1/get`.
    pub(super) fn read(path: &str) -> Option<(Hops, &str)> {
        let (hops, name) = path.split_once('/')?;
        let hops = match hops {
            "1" => Hops::One,
            "2" => Hops::Two,
            "3" => Hops::StandIn,
            _ => return None,
        };
        Some((hops, name))
    }
}

/// Handles a request for one item.
///
/// # Errors
/// A command returned an error reply, or the connection must close.
pub(super) async fn item(
    pairing: &Pairing,
    endpoint: &Endpoint,
    (name, kind, is_both): (&str, ResponseKind, bool),
    hops: Hops,
    ctx: &mut HustContext<'_>,
) -> Result<(), CallError> {
    let item = find_item(name).expect("the table names endpoints of hustdb");
    let begun = Instant::now();
    loop {
        ctx.arguments.begin(b"HUSTDB");
        if !has_all(item, ctx) || put_args(item, ctx, false).is_err() {
            refuse(ctx);
            return Ok(());
        }
        let subject = Subject::of(&ctx.arguments.args());
        let pair = &pairing.pairs[pairing.placement.place(&subject.route)];
        // The sender has another table, in which this server is one of the masters.
        if hops == Hops::StandIn && pair.place.is_none() {
            ctx.response.status(NO_LEADER);
            return Ok(());
        }
        if pair.leads() || hops == Hops::StandIn {
            if is_both {
                return both(pair, name, kind, ctx).await;
            }
            if !matches!(kind, ResponseKind::Written | ResponseKind::Sum) {
                return standalone::item(name, kind, ctx).await;
            }
            match leader::write(pair, item, &subject, kind, (hops, begun), ctx).await? {
                WriteOutcome::Responded => return Ok(()),
                WriteOutcome::NoSpace => {
                    let response = forward(pair.other(), endpoint, "3", TIME_MAX[1], ctx).await;
                    if let Some(response) = response.ok().filter(|response| response.status != NO_LEADER) {
                        copy(&response, ctx);
                    }
                    return Ok(());
                }
                WriteOutcome::NotYet => {
                    ctx.response.status(NO_LEADER);
                    return Ok(());
                }
                WriteOutcome::Elsewhere => {}
            }
        }
        if hops == Hops::Two {
            ctx.response.status(NO_LEADER);
            pair.check_now.notify_one();
            return Ok(());
        }
        ensure_waiting(ctx).await?;
        let result = if pair.place.is_some() {
            forward_to_other(pair, endpoint, ctx).await
        } else {
            forward_to_either(pair, endpoint, ctx).await
        };
        match result {
            ForwardResult::Responded => return Ok(()),
            ForwardResult::NotYet if begun.elapsed() < SEARCH_MAX => tokio::time::sleep(PAUSE).await,
            ForwardResult::NotYet | ForwardResult::Unknown => {
                refuse(ctx);
                return Ok(());
            }
        }
    }
}

/// The result of forwarding a request.
enum ForwardResult {
    Responded,
    /// It has not run. It may run with the next attempt.
    NotYet,
    /// It may have run, and must not run twice.
    Unknown,
}

/// For a request of which it is not known whether it has run, or whether that counts.
fn unknown_outcome(endpoint: &Endpoint, ctx: &HustContext<'_>) -> ForwardResult {
    let parameters = Parameters(ctx.request.query);
    let is_sum = endpoint.name == "hincrby" || parameters.number("opt", 0) != 0;
    let may_run_twice = !is_sum && parameters.number("ver", 0) == 0;
    if may_run_twice { ForwardResult::NotYet } else { ForwardResult::Unknown }
}

/// For a master that does not lead.
async fn forward_to_other(pair: &Pair, endpoint: &Endpoint, ctx: &mut HustContext<'_>) -> ForwardResult {
    let mut is_silent = pair.is_silent.subscribe();
    if *is_silent.borrow() && super::resync::exchange_status(pair).await.is_none() {
        pair.take_over().await;
        return ForwardResult::NotYet;
    }
    let result = tokio::select! {
        biased;
        result = forward(pair.other(), endpoint, "2", TIME_MAX[1], ctx) => result,
        // It may hang.
        _ = is_silent.wait_for(|is_silent| *is_silent) => Err(RequestError::Unknown),
    };
    match result {
        Ok(response) if response.status == NO_LEADER => {
            pair.check_now.notify_one();
            ForwardResult::NotYet
        }
        // This server took over meanwhile, without that write. What it writes into the item now replaces it.
        Ok(response) if pair.leads() && response.header("sync").is_some() => unknown_outcome(endpoint, ctx),
        Ok(response) => {
            copy(&response, ctx);
            ForwardResult::Responded
        }
        Err(RequestError::Unreachable) => {
            pair.take_over().await;
            ForwardResult::NotYet
        }
        Err(RequestError::Unknown) => {
            if super::resync::exchange_status(pair).await.is_none() {
                pair.take_over().await;
            }
            unknown_outcome(endpoint, ctx)
        }
    }
}

/// For a server that is neither of the two masters.
async fn forward_to_either(pair: &Pair, endpoint: &Endpoint, ctx: &mut HustContext<'_>) -> ForwardResult {
    let hint = pair.hint.load(Ordering::Relaxed);
    match forward(&pair.masters[hint], endpoint, "1", TIME_MAX[0], ctx).await {
        Ok(response) if response.status == NO_LEADER => ForwardResult::NotYet,
        Ok(response) => {
            copy(&response, ctx);
            ForwardResult::Responded
        }
        Err(error) => {
            pair.hint.store(1 - hint, Ordering::Relaxed);
            if error == RequestError::Unreachable { ForwardResult::NotYet } else { unknown_outcome(endpoint, ctx) }
        }
    }
}

/// Sends a client's request to another server.
async fn forward(
    peer: &Peer,
    endpoint: &Endpoint,
    hops: &str,
    time: Duration,
    ctx: &mut HustContext<'_>,
) -> Result<ClientResponse, RequestError> {
    let target = format!("/hustdb/ha/pass/{hops}/{}?{}", endpoint.name, ctx.request.query);
    send(peer, &target, ctx.request.method, time, ctx).await
}

async fn send(
    peer: &Peer,
    target: &str,
    method: Method,
    time: Duration,
    ctx: &mut HustContext<'_>,
) -> Result<ClientResponse, RequestError> {
    let login = ctx.request.header("authorization");
    let body = ctx.arguments.body();
    peer.send(&Outgoing { method, target, login, body }, time + time_for(body)).await
}

/// Responds as another server has.
fn copy(response: &ClientResponse, ctx: &mut HustContext<'_>) {
    ctx.response.status(response.status);
    for name in HEADERS {
        if let Some(value) = response.header(&name.to_ascii_lowercase()) {
            ctx.response.header(name, value);
        }
    }
    ctx.response.body().extend_from_slice(&response.body);
}

/// Reads an item from both masters, and compares.
async fn both(pair: &Pair, name: &str, kind: ResponseKind, ctx: &mut HustContext<'_>) -> Result<(), CallError> {
    let reply = ctx.execute().await.or_ended()?;
    let here = reply
        .ok()
        .and_then(|reply| Outcome::read(ctx.executor.replies(), reply))
        .filter(|outcome| outcome.status == 200);
    let target = format!("/hustdb/{name}?{}", ctx.request.query);
    let there = send(pair.other(), &target, Method::Get, TIME_MAX[1], ctx).await;
    let (Some(here), Ok(there)) = (here, there) else {
        refuse(ctx);
        return Ok(());
    };
    if there.status != 200 {
        refuse(ctx);
        return Ok(());
    }
    let version = here.version.to_string();
    let mut sides = [
        (version.as_bytes(), here.body.map_or(&b""[..], |body| &ctx.executor.replies()[body])),
        (there.header("version").unwrap_or(b"0"), &there.body[..]),
    ];
    if pair.place == Some(1) {
        sides.swap(0, 1);
    }
    let [(first_version, first), (second_version, second)] = sides;
    let (is_same_version, has_value) = (first_version == second_version, kind == ResponseKind::Value);
    let is_same = if has_value { first == second } else { is_same_version };
    ctx.response.status(if is_same { 200 } else { 409 });
    if is_same_version {
        ctx.response.header("Version", first_version);
    } else {
        ctx.response.header("Version1", first_version).header("Version2", second_version);
    }
    if has_value {
        ctx.response.header("Content-Type", "text/plain");
        if !is_same {
            ctx.response.header("Val-Offset", first.len().to_string());
        }
        let body = ctx.response.body();
        body.extend_from_slice(first);
        if !is_same {
            body.extend_from_slice(second);
        }
    }
    Ok(())
}

/// Lists what the server that `peer` names has.
///
/// # Errors
/// A command returned an error reply, or the connection must close.
pub(super) async fn list(
    pairing: &Pairing,
    endpoint: &Endpoint,
    listing: Listing,
    ctx: &mut HustContext<'_>,
) -> Result<(), CallError> {
    let number = Parameters(ctx.request.query).raw("peer").and_then(base::number::parse_u64);
    let Some(peer) = number.and_then(|number| pairing.peers.get(usize::try_from(number).ok()?)) else {
        ctx.response.status(NOT_FOUND);
        return Ok(());
    };
    list_at(pairing, peer, endpoint, listing, ctx).await
}

/// Lists a table on the master that leads, or on the other one.
///
/// # Errors
/// A command returned an error reply, or the connection must close.
pub(super) async fn list_table(
    pairing: &Pairing,
    endpoint: &Endpoint,
    listing: Listing,
    ctx: &mut HustContext<'_>,
) -> Result<(), CallError> {
    let table = Parameters(ctx.request.query).raw("tb").unwrap_or_default();
    let pair = &pairing.pairs[pairing.placement.place(table)];
    let first = match pair.place {
        Some(place) if pair.leads() => place,
        Some(place) => 1 - place,
        None => pair.hint.load(Ordering::Relaxed),
    };
    for peer in [&pair.masters[first], &pair.masters[1 - first]] {
        list_at(pairing, peer, endpoint, listing, ctx).await?;
        if ctx.response.has_status(200) {
            break;
        }
    }
    Ok(())
}

async fn list_at(
    pairing: &Pairing,
    peer: &Arc<Peer>,
    endpoint: &Endpoint,
    listing: Listing,
    ctx: &mut HustContext<'_>,
) -> Result<(), CallError> {
    ctx.response.status(200);
    if pairing.me == Some(peer.address) {
        return standalone::list_table(listing, ctx).await;
    }
    let target = format!("/hustdb/{}?{}", endpoint.name, ctx.request.query);
    match send(peer, &target, Method::Get, TIME_MAX[0], ctx).await {
        Ok(response) if response.status == 200 => copy(&response, ctx),
        _ => _ = ctx.response.status(NOT_FOUND),
    }
    Ok(())
}

/// Reads from hustcache on one of two servers, or writes to both.
///
/// # Errors
/// A command returned an error reply, or the connection must close.
pub(super) async fn cache(pairing: &Pairing, name: &str, ctx: &mut HustContext<'_>) -> Result<(), CallError> {
    let key = Parameters(ctx.request.query).decoded("key").ok().flatten().unwrap_or_default();
    let pair = &pairing.pairs[pairing.placement.place(&key)];
    let (is_read, mut failed, mut found) = (CACHE_READS.contains(&name), Vec::new(), None);
    for peer in &pair.masters {
        if pairing.me == Some(peer.address) {
            ctx.response.status(200);
            standalone::cache(name, ctx);
            if ctx.response.has_status(200) {
                found = Some(std::mem::take(ctx.response.body()));
            } else {
                failed.push(peer.address);
            }
        } else {
            let target = format!("/hustcache/{name}?{}", ctx.request.query);
            match send(peer, &target, Method::Get, TIME_MAX[1], ctx).await {
                Ok(response) if response.status == 200 => found = Some(response.body),
                _ => failed.push(peer.address),
            }
        }
        if is_read && found.is_some() {
            break;
        }
    }
    let Some(body) = found else {
        ctx.response.status(NOT_FOUND);
        return Ok(());
    };
    ctx.response.status(200);
    if !body.is_empty() {
        ctx.response.header("Content-Type", "text/plain");
    }
    if let (false, Some(host)) = (is_read, failed.first()) {
        ctx.response.header("Fail", host.to_string());
    }
    *ctx.response.body() = body;
    Ok(())
}

/// For each server, how many records for it were looked at, and how many items it got by them.
pub(super) fn sync_status(pairing: &Pairing) -> String {
    let (mut hosts, mut processed, mut synced) = (String::new(), 0, 0);
    for peer in &pairing.peers {
        let comma = if hosts.is_empty() { "" } else { "," };
        let (looked_at, sent) = (peer.processed.load(Ordering::Relaxed), peer.synced.load(Ordering::Relaxed));
        // Writing to memory cannot fail.
        let _ =
            write!(hosts, "{comma}\"{}\":{{\"processed_items\":{looked_at},\"synced_items\":{sent}}}", peer.address);
        (processed, synced) = (processed + looked_at, synced + sent);
    }
    format!("{{\"status\":{{{hosts}}},\"total_status\":{{\"processed_items\":{processed},\"synced_items\":{synced}}}}}")
}
