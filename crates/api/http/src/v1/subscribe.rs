//! Subscriptions as server-sent events: messages of channels, and changes of keys.
//!
//! Deliberately not here: the stream itself (`http/events.rs`); changes of keys without `notify-keyspace-events`,
//! because without it the server creates no events.

use super::body::Wrong;
use super::routing::RouteMatch;
use super::run::{parameter, pattern_of};
use crate::apis::Visit;
use crate::events::Events;
use crate::problem::{refuse, refuse_error};
use crate::request::Method;
use config::SettingId;
use keyspace::events::Interests;
use service::executor::{CallError, OrEnded, may};
use wire::http::{percent_decode, query_decode};

const NO_CHANGES: &str = "nothing is told of keys while notify-keyspace-events does not have K and the classes of events \
    that are wanted: CONFIG SET notify-keyspace-events KA has all of them";

/// Channels and patterns to subscribe to.
#[derive(Default)]
struct Names {
    channels: Vec<Vec<u8>>,
    patterns: Vec<Vec<u8>>,
}

/// GET /v1/subscribe, GET and POST /v1/subscribe/{channel}, POST /v1/psubscribe/{pattern}
pub async fn messages(found: RouteMatch, visit: &mut Visit<'_>, events: Events) -> Result<(), CallError> {
    match names(found, visit) {
        Ok(names) => open(visit, &names, events).await,
        Err(wrong) => {
            refuse(visit.answer, 400, &wrong);
            Ok(())
        }
    }
}

fn names(found: RouteMatch, visit: &Visit<'_>) -> Result<Names, Wrong> {
    let mut names = Names::default();
    let path = found.route().path;
    if path.contains('{') {
        let into = if path.ends_with("{pattern}") { &mut names.patterns } else { &mut names.channels };
        for name in found.capture(visit.request.path, 0).split(|byte| *byte == b',') {
            let mut decoded = Vec::new();
            percent_decode(name, &mut decoded).ok_or("the channel is not spelled right: two digits follow a %")?;
            into.push(decoded);
        }
    }
    for (name, value) in visit.request.parameters() {
        let into = match name {
            b"channel" => &mut names.channels,
            b"pattern" => &mut names.patterns,
            _ => continue,
        };
        let mut decoded = Vec::new();
        query_decode(value, &mut decoded).ok_or("a parameter is not spelled right: two digits follow a %")?;
        into.push(decoded);
    }
    // Without any name, subscribe to everything.
    if names.channels.is_empty() && names.patterns.is_empty() {
        names.patterns.push(b"*".to_vec());
    }
    Ok(names)
}

/// GET /v1/changes
pub async fn changes(visit: &mut Visit<'_>) -> Result<(), CallError> {
    let prefix = match parameter(visit, "prefix") {
        Ok(prefix) => prefix.unwrap_or_default(),
        Err(wrong) => {
            refuse(visit.answer, 400, &wrong);
            return Ok(());
        }
    };
    let letters = visit.executor.server().settings.text(const { SettingId::of("notify-keyspace-events") });
    let interests = Interests::of_letters(&letters);
    if !interests.by_key() || !interests.wants_events() {
        refuse(visit.answer, 409, NO_CHANGES);
        return Ok(());
    }
    let db = visit.executor.session().db.0;
    let pattern = [format!("__keyspace@{db}__:").as_bytes(), &pattern_of(&prefix)].concat();
    let names = Names { patterns: vec![pattern], ..Names::default() };
    open(visit, &names, Events::Changes).await
}

/// Subscribes and turns the answer into a stream. HEAD only checks the permissions, and subscribes to nothing.
async fn open(visit: &mut Visit<'_>, names: &Names, events: Events) -> Result<(), CallError> {
    let commands: [(&[u8], &[Vec<u8>]); 2] = [(b"SUBSCRIBE", &names.channels), (b"PSUBSCRIBE", &names.patterns)];
    for (command, names) in commands {
        let words: Vec<&[u8]> = std::iter::once(command).chain(names.iter().map(Vec::as_slice)).collect();
        // For HEAD, the command runs only to be refused.
        if names.is_empty() || (visit.request.method == Method::Head && may(visit.executor.session(), &words)) {
            continue;
        }
        if let Err(error) = visit.executor.execute_own(&words, visit.socket).await.or_ended()? {
            // The first of two commands may have succeeded. Closing the connection ends its subscriptions.
            refuse_error(visit.answer, &error).close();
            return Ok(());
        }
    }
    visit.answer.header("content-type", "text/event-stream").header("cache-control", "no-store").stream(events);
    Ok(())
}
