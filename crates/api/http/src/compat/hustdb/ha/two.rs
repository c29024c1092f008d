//! hustdb's HA API over pairs of servers, as the table has them.
//!
//! A request for an item is answered by the master that leads. If that is another server, the request is passed on to it. A master
//! that cannot reach the other one takes over.
//!
//! ```text
//! client ─► any server ─► first master ─► second master      at most two hops; the last server answers or refuses
//! ```
//!
//! Deliberately not here: how writes reach the other master (`lead.rs`).

use super::super::listing::Listing;
use super::super::parameters::Parameters;
use super::super::{Outcome, find_item, has_all, put_args};
use super::lead::{self, Led, Subject, ensure_waiting, time_for};
use super::line::{NoAnswer, Outgoing, Peer};
use super::pairing::{Pair, Pairing};
use super::{Endpoint, NOT_FOUND, Shows, one, refuse};
use crate::apis::Visit;
use crate::client::Response;
use crate::request::Method;
use service::executor::{CallError, OrEnded};
use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Longest time for a master to answer. Each hop leaves the next one less.
const TIME_MAX: [Duration; 2] = [Duration::from_millis(3500), Duration::from_millis(2500)];
/// Longest search for a master that leads, and the pause between two attempts.
const SEARCH_MAX: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(10);
/// The request has not run: no master leads at this moment, or its turn came too late.
const NOBODY: u16 = 421;
/// Headers that a client gets from another server.
const HEADERS: [&str; 9] =
    ["Version", "Version1", "Version2", "Val-Offset", "Sync", "Fail", "Keys", "Content-Type", "Ack-Token"];
/// The writes of hustcache. Their servers both get them.
const CACHE_READS: [&str; 5] = ["exist", "get", "hexist", "hget", "ttl"];

/// How a request got here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hops {
    /// From a client.
    None,
    /// From a server that is no master of the item. It can be passed on once more.
    One,
    /// From the other master. It cannot be passed on.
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

/// Answers a request for one item.
///
/// # Errors
/// The connection must end.
pub(super) async fn item(
    pairing: &Pairing,
    endpoint: &Endpoint,
    (name, shows, is_both): (&str, Shows, bool),
    hops: Hops,
    visit: &mut Visit<'_>,
) -> Result<(), CallError> {
    let item = find_item(name).expect("the table names endpoints of hustdb");
    let begun = Instant::now();
    loop {
        visit.arguments.begin(b"HUSTDB");
        if !has_all(item, visit) || put_args(item, visit, false).is_err() {
            refuse(visit);
            return Ok(());
        }
        let subject = Subject::of(&visit.arguments.args());
        let pair = &pairing.pairs[pairing.placement.place(&subject.route)];
        if pair.leads() || hops == Hops::StandIn {
            if is_both {
                return both(pair, name, shows, visit).await;
            }
            if !matches!(shows, Shows::Written | Shows::Sum) {
                return one::item(name, shows, visit).await;
            }
            match lead::write(pair, item, &subject, shows, (hops, begun), visit).await? {
                Led::Answered => return Ok(()),
                Led::NoSpace => {
                    let answer = pass(pair.other(), endpoint, "3", TIME_MAX[1], visit).await;
                    if let Some(answer) = answer.ok().filter(|answer| answer.status != NOBODY) {
                        copy(&answer, visit);
                    }
                    return Ok(());
                }
                Led::NotYet => {
                    visit.answer.status(NOBODY);
                    return Ok(());
                }
                Led::Elsewhere => {}
            }
        }
        if hops == Hops::Two {
            visit.answer.status(NOBODY);
            pair.look.notify_one();
            return Ok(());
        }
        ensure_waiting(visit).await?;
        let answered = if pair.place.is_some() {
            pass_to_other(pair, endpoint, visit).await
        } else {
            pass_to_either(pair, endpoint, visit).await
        };
        match answered {
            Passed::Answered => return Ok(()),
            Passed::NotYet if begun.elapsed() < SEARCH_MAX => tokio::time::sleep(PAUSE).await,
            Passed::NotYet | Passed::Unknown => {
                refuse(visit);
                return Ok(());
            }
        }
    }
}

/// What became of a request that was passed on.
enum Passed {
    Answered,
    /// It has not run. It may run with the next attempt.
    NotYet,
    /// It may have run, and must not run twice.
    Unknown,
}

/// For a request of which it is not known whether it has run, or whether that counts.
fn not_seen(endpoint: &Endpoint, visit: &Visit<'_>) -> Passed {
    let parameters = Parameters(visit.request.query);
    let is_sum = endpoint.name == "hincrby" || parameters.number("opt", 0) != 0;
    let may_run_twice = !is_sum && parameters.number("ver", 0) == 0;
    if may_run_twice { Passed::NotYet } else { Passed::Unknown }
}

/// For a master that does not lead.
async fn pass_to_other(pair: &Pair, endpoint: &Endpoint, visit: &mut Visit<'_>) -> Passed {
    let mut is_silent = pair.is_silent.subscribe();
    if *is_silent.borrow() && super::join::greet(pair).await.is_none() {
        pair.take_over().await;
        return Passed::NotYet;
    }
    let answered = tokio::select! {
        biased;
        answered = pass(pair.other(), endpoint, "2", TIME_MAX[1], visit) => answered,
        // It may hang.
        _ = is_silent.wait_for(|is_silent| *is_silent) => Err(NoAnswer::Unknown),
    };
    match answered {
        Ok(answer) if answer.status == NOBODY => {
            pair.look.notify_one();
            Passed::NotYet
        }
        // This server took over meanwhile, without that write. What it writes into the item now replaces it.
        Ok(answer) if pair.leads() && answer.header("sync").is_some() => not_seen(endpoint, visit),
        Ok(answer) => {
            copy(&answer, visit);
            Passed::Answered
        }
        Err(NoAnswer::Unreachable) => {
            pair.take_over().await;
            Passed::NotYet
        }
        Err(NoAnswer::Unknown) => {
            if super::join::greet(pair).await.is_none() {
                pair.take_over().await;
            }
            not_seen(endpoint, visit)
        }
    }
}

/// For a server that is neither of the two masters.
async fn pass_to_either(pair: &Pair, endpoint: &Endpoint, visit: &mut Visit<'_>) -> Passed {
    let hint = pair.hint.load(Ordering::Relaxed);
    match pass(&pair.masters[hint], endpoint, "1", TIME_MAX[0], visit).await {
        Ok(answer) if answer.status == NOBODY => Passed::NotYet,
        Ok(answer) => {
            copy(&answer, visit);
            Passed::Answered
        }
        Err(error) => {
            pair.hint.store(1 - hint, Ordering::Relaxed);
            if error == NoAnswer::Unreachable { Passed::NotYet } else { not_seen(endpoint, visit) }
        }
    }
}

/// Sends a client's request to another server.
async fn pass(
    peer: &Peer,
    endpoint: &Endpoint,
    hops: &str,
    time: Duration,
    visit: &mut Visit<'_>,
) -> Result<Response, NoAnswer> {
    let target = format!("/hustdb/ha/pass/{hops}/{}?{}", endpoint.name, visit.request.query);
    send(peer, &target, visit.request.method, time, visit).await
}

async fn send(
    peer: &Peer,
    target: &str,
    method: Method,
    time: Duration,
    visit: &mut Visit<'_>,
) -> Result<Response, NoAnswer> {
    let login = visit.request.header("authorization");
    let body = visit.arguments.body();
    peer.ask(&Outgoing { method, target, login, body }, time + time_for(body)).await
}

/// Answers as another server has.
fn copy(answer: &Response, visit: &mut Visit<'_>) {
    visit.answer.status(answer.status);
    for name in HEADERS {
        if let Some(value) = answer.header(&name.to_ascii_lowercase()) {
            visit.answer.header(name, value);
        }
    }
    visit.answer.body().extend_from_slice(&answer.body);
}

/// Reads an item from both masters, and compares.
async fn both(pair: &Pair, name: &str, shows: Shows, visit: &mut Visit<'_>) -> Result<(), CallError> {
    let reply = visit.execute().await.or_ended()?;
    let here = reply
        .ok()
        .and_then(|reply| Outcome::read(visit.executor.replies(), reply))
        .filter(|outcome| outcome.status == 200);
    let target = format!("/hustdb/{name}?{}", visit.request.query);
    let there = send(pair.other(), &target, Method::Get, TIME_MAX[1], visit).await;
    let (Some(here), Ok(there)) = (here, there) else {
        refuse(visit);
        return Ok(());
    };
    if there.status != 200 {
        refuse(visit);
        return Ok(());
    }
    let version = here.version.to_string();
    let mut sides = [
        (version.as_bytes(), here.body.map_or(&b""[..], |body| &visit.executor.replies()[body])),
        (there.header("version").unwrap_or(b"0"), &there.body[..]),
    ];
    if pair.place == Some(1) {
        sides.swap(0, 1);
    }
    let [(first_version, first), (second_version, second)] = sides;
    let (is_same_version, has_value) = (first_version == second_version, shows == Shows::Value);
    let is_same = if has_value { first == second } else { is_same_version };
    visit.answer.status(if is_same { 200 } else { 409 });
    if is_same_version {
        visit.answer.header("Version", first_version);
    } else {
        visit.answer.header("Version1", first_version).header("Version2", second_version);
    }
    if has_value {
        visit.answer.header("Content-Type", "text/plain");
        if !is_same {
            visit.answer.header("Val-Offset", first.len().to_string());
        }
        let body = visit.answer.body();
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
/// The connection must end.
pub(super) async fn list(
    pairing: &Pairing,
    endpoint: &Endpoint,
    listing: Listing,
    visit: &mut Visit<'_>,
) -> Result<(), CallError> {
    let number = Parameters(visit.request.query).raw("peer").and_then(base::number::parse_u64);
    let Some(peer) = number.and_then(|number| pairing.peers.get(usize::try_from(number).ok()?)) else {
        visit.answer.status(NOT_FOUND);
        return Ok(());
    };
    list_at(pairing, peer, endpoint, listing, visit).await
}

/// Lists a table on the master that leads, or on the other one.
///
/// # Errors
/// The connection must end.
pub(super) async fn list_table(
    pairing: &Pairing,
    endpoint: &Endpoint,
    listing: Listing,
    visit: &mut Visit<'_>,
) -> Result<(), CallError> {
    let table = Parameters(visit.request.query).raw("tb").unwrap_or_default();
    let pair = &pairing.pairs[pairing.placement.place(table)];
    let first = match pair.place {
        Some(place) if pair.leads() => place,
        Some(place) => 1 - place,
        None => pair.hint.load(Ordering::Relaxed),
    };
    for peer in [&pair.masters[first], &pair.masters[1 - first]] {
        list_at(pairing, peer, endpoint, listing, visit).await?;
        if visit.answer.has_status(200) {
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
    visit: &mut Visit<'_>,
) -> Result<(), CallError> {
    visit.answer.status(200);
    if pairing.me == Some(peer.address) {
        return one::list_table(listing, visit).await;
    }
    let target = format!("/hustdb/{}?{}", endpoint.name, visit.request.query);
    match send(peer, &target, Method::Get, TIME_MAX[0], visit).await {
        Ok(answer) if answer.status == 200 => copy(&answer, visit),
        _ => _ = visit.answer.status(NOT_FOUND),
    }
    Ok(())
}

/// Reads from hustcache on one of two servers, or writes to both.
///
/// # Errors
/// The connection must end.
pub(super) async fn cache(pairing: &Pairing, name: &str, visit: &mut Visit<'_>) -> Result<(), CallError> {
    let key = Parameters(visit.request.query).decoded("key").ok().flatten().unwrap_or_default();
    let pair = &pairing.pairs[pairing.placement.place(&key)];
    let (is_read, mut failed, mut found) = (CACHE_READS.contains(&name), Vec::new(), None);
    for peer in &pair.masters {
        if pairing.me == Some(peer.address) {
            visit.answer.status(200);
            one::cache(name, visit);
            if visit.answer.has_status(200) {
                found = Some(std::mem::take(visit.answer.body()));
            } else {
                failed.push(peer.address);
            }
        } else {
            let target = format!("/hustcache/{name}?{}", visit.request.query);
            match send(peer, &target, Method::Get, TIME_MAX[1], visit).await {
                Ok(answer) if answer.status == 200 => found = Some(answer.body),
                _ => failed.push(peer.address),
            }
        }
        if is_read && found.is_some() {
            break;
        }
    }
    let Some(body) = found else {
        visit.answer.status(NOT_FOUND);
        return Ok(());
    };
    visit.answer.status(200);
    if !body.is_empty() {
        visit.answer.header("Content-Type", "text/plain");
    }
    if let (false, Some(host)) = (is_read, failed.first()) {
        visit.answer.header("Fail", host.to_string());
    }
    *visit.answer.body() = body;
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
