//! Subscriptions as server-sent events: messages of channels, and changes of keys.
//!
//! Deliberately not here: the stream itself (`events.rs`); changes of keys without `notify-keyspace-events`,
//! because without it the server creates no events.

use super::body::BadRequest;
use super::routing::RouteMatch;
use super::run::{parameter, pattern_of};
use crate::context::RequestContext;
use crate::event_stream::Events;
use crate::problem::{refuse, refuse_error};
use crate::request::Method;
use config::SettingId;
use keyspace::shard::events::Interests;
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
pub async fn messages(found: RouteMatch, ctx: &mut RequestContext<'_>, events: Events) -> Result<(), CallError> {
    match names(found, ctx) {
        Ok(names) => open(ctx, &names, events).await,
        Err(message) => {
            refuse(ctx.response, 400, &message);
            Ok(())
        }
    }
}

fn names(found: RouteMatch, ctx: &RequestContext<'_>) -> Result<Names, BadRequest> {
    let mut names = Names::default();
    let path = found.route().path;
    if path.contains('{') {
        let into = if path.ends_with("{pattern}") { &mut names.patterns } else { &mut names.channels };
        for name in found.capture(ctx.request.path, 0).split(|byte| *byte == b',') {
            let mut decoded = Vec::new();
            percent_decode(name, &mut decoded).ok_or("the channel is not spelled right: two digits follow a %")?;
            into.push(decoded);
        }
    }
    for (name, value) in ctx.request.parameters() {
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
pub async fn changes(ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    let prefix = match parameter(ctx, "prefix") {
        Ok(prefix) => prefix.unwrap_or_default(),
        Err(message) => {
            refuse(ctx.response, 400, &message);
            return Ok(());
        }
    };
    let letters = ctx.executor.server().settings.text(const { SettingId::of("notify-keyspace-events") });
    let interests = Interests::of_letters(&letters);
    if !interests.by_key() || !interests.wants_events() {
        refuse(ctx.response, 409, NO_CHANGES);
        return Ok(());
    }
    let db = ctx.executor.session().db.0;
    let pattern = [format!("__keyspace@{db}__:").as_bytes(), &pattern_of(&prefix)].concat();
    let names = Names { patterns: vec![pattern], ..Names::default() };
    open(ctx, &names, Events::Changes).await
}

/// Subscribes and turns the response into a stream. HEAD only checks the permissions, and subscribes to nothing.
async fn open(ctx: &mut RequestContext<'_>, names: &Names, events: Events) -> Result<(), CallError> {
    let commands: [(&[u8], &[Vec<u8>]); 2] = [(b"SUBSCRIBE", &names.channels), (b"PSUBSCRIBE", &names.patterns)];
    for (command, names) in commands {
        let args: Vec<&[u8]> = std::iter::once(command).chain(names.iter().map(Vec::as_slice)).collect();
        // For HEAD, the command runs only to be refused.
        if names.is_empty() || (ctx.request.method == Method::Head && may(ctx.executor.session(), &args)) {
            continue;
        }
        if let Err(error) = ctx.executor.execute_own(&args, ctx.socket).await.or_ended()? {
            // The first of two commands may have succeeded. Closing the connection ends its subscriptions.
            refuse_error(ctx.response, &error).close();
            return Ok(());
        }
    }
    ctx.response.header("content-type", "text/event-stream").header("cache-control", "no-store").stream(events);
    Ok(())
}
