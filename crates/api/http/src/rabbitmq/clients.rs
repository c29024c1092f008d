//! The management API's listings of connections and channels.
//!
//! Invariant: a user sees only its own connections, unless it may run CLIENT LIST or has the tag `monitoring`.

use super::health::own_node;
use super::{Context, object, tags};
use api_amqp::broker::{ChannelInfo, ConnectionInfo};
use engine::acl::Tag;
use serde_json::{Value as Json, json};
use service::executor::may;
use std::sync::Arc;

/// Answers GET `connections[/name[/channels]]` and `channels[/name]`.
pub fn read(ctx: &mut Context<'_>, segments: &[&str]) -> Option<Json> {
    let named = |all: Vec<Json>, name: &str| all.into_iter().find(|one| one["name"] == name);
    match *segments {
        ["connections"] => Some(Json::Array(connections(ctx))),
        ["connections", name] => named(connections(ctx), name),
        ["connections", name, "channels"] => named(connections(ctx), name)
            .map(|_| channels(ctx).into_iter().filter(|one| one["connection_details"]["name"] == name).collect()),
        ["channels"] => Some(Json::Array(channels(ctx))),
        ["channels", name] => named(channels(ctx), name),
        _ => None,
    }
}

/// The connections that the user may see, each with its client ID.
fn visible(ctx: &mut Context<'_>) -> Vec<(u64, ConnectionInfo)> {
    let sees_all = tags::has(ctx, Tag::Monitoring) || may(ctx.executor.session(), &[b"CLIENT", b"LIST"]);
    let session = ctx.executor.session();
    let all = ctx.broker.connections.lock();
    let visible = all.iter().filter(|(_, info)| sees_all || Arc::ptr_eq(&info.account, &session.user));
    visible.map(|(id, info)| (*id, info.clone())).collect()
}

/// The host and the port of a client's address.
fn peer_of(info: &ConnectionInfo) -> (&str, Option<u16>) {
    let (host, port) = info.address.rsplit_once(':').unwrap_or((&info.address, ""));
    (host.trim_matches(['[', ']']), port.parse().ok())
}

/// The connections that the user may see.
pub fn connections(ctx: &mut Context<'_>) -> Vec<Json> {
    let server = ctx.executor.server();
    let (node, has_alarm) = (own_node(server), server.growth_refusal().is_some());
    let row = |(id, info): (u64, ConnectionInfo)| {
        let (activity, (host, port)) = (info.activity.lock().clone(), peer_of(&info));
        let state = match (activity.is_blocked, has_alarm) {
            (true, _) => "blocked",
            // It is blocked as soon as it publishes.
            (false, true) => "blocking",
            (false, false) => "running",
        };
        json!({
            "name": info.address,
            "pid": id,
            "node": node,
            "user": info.user,
            "vhost": info.vhost,
            "protocol": "AMQP 0-9-1",
            "state": state,
            "channels": activity.channels.len(),
            "peer_host": host,
            "peer_port": port,
            "client_properties": object(&info.properties),
        })
    };
    visible(ctx).into_iter().map(row).collect()
}

/// The channels of the connections that the user may see.
pub fn channels(ctx: &mut Context<'_>) -> Vec<Json> {
    let (node, mut all) = (own_node(ctx.executor.server()), Vec::new());
    for (_, info) in visible(ctx) {
        let (activity, (host, port)) = (info.activity.lock().clone(), peer_of(&info));
        let row = |channel: &ChannelInfo| {
            json!({
                "name": format!("{} ({})", info.address, channel.number),
                "number": channel.number,
                "node": node,
                "user": info.user,
                "vhost": info.vhost,
                "state": if activity.is_blocked { "flow" } else { "running" },
                "connection_details": {"name": info.address, "peer_host": host, "peer_port": port},
                "confirm": channel.has_confirms,
                "transactional": channel.is_transactional,
                "consumer_count": channel.consumer_count,
                "prefetch_count": channel.prefetch,
                "global_prefetch_count": channel.shared_prefetch,
                "messages_unacknowledged": channel.unacked_count,
                "messages_uncommitted": channel.uncommitted_message_count,
                "acks_uncommitted": channel.uncommitted_ack_count,
            })
        };
        all.extend(activity.channels.iter().map(row));
    }
    all
}
