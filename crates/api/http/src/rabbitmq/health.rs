//! The management API's alarms and health checks. A check responds with 200, or with 503 and the reason.
//!
//! | under `/api/health/checks/` | fails if |
//! |---|---|
//! | `alarms`, `local-alarms` | the memory or the disk of any node, or of this one, is full; there is no quorum |
//! | `virtual-hosts`, `quorum-queues-without-elected-leaders/…` | a shard with virtual hosts has no leader |
//! | `node-is-quorum-critical`, `node-is-mirror-sync-critical` | a shard would lose its quorum without this node |
//! | `port-listener/port`, `protocol-listener/name` | this node has no such listener |
//! | `certificate-expiration/count/unit` | a certificate expires within that time |
//! | `is-in-service`, `metadata-store/initialized[/with-data]` | there is no quorum |
//! | `below-node-connection-limit` | `maxclients` is reached |
//! | `ready-to-serve-clients` | one of the last two fails, or there is no AMQP listener |
//!
//! Invariant: the node that a client connects to answers these checks itself, also without a leader.

use super::{Answer, Context, tags};
use config::{Port, SettingId};
use engine::acl::Tag;
use engine::cluster::{ClusterView, MemberState, MemberView};
use engine::shards::ShardView;
use env::process;
use serde_json::{Value as Json, json};
use service::Server;
use service::alarms::{self, Resource};
use service::executor::may;
use service::shards::databases::databases_in;
use std::collections::BTreeSet;

const NO_QUORUM: &str = "this node is not in contact with a leader";
const SECONDS_PER_DAY: i64 = 86_400;

/// Whether a request is for a health check.
#[inline]
pub fn is_health_check(port: Port, path: &str) -> bool {
    port == Port::AmqpHttp && path.starts_with("/api/health/checks/")
}

/// The name of a member of a cluster, or of a single node.
fn node_name(member: Option<u64>) -> String {
    member.map_or_else(|| "rabbit@larder".to_owned(), |member| format!("rabbit@larder-{member}"))
}

/// The name of this node.
pub fn own_node(server: &Server) -> String {
    node_name(server.member())
}

fn is_down(member: &MemberView) -> bool {
    matches!(member.state, MemberState::Suspect | MemberState::Dead)
}

/// All nodes with their alarms. A user that may run INFO, or has the tag `monitoring`, also gets the figures of the node that answers.
pub fn nodes(ctx: &mut Context<'_>) -> Vec<Json> {
    let has_figures = may_see_figures(ctx);
    let server = ctx.executor.server();
    let members: Vec<(Option<u64>, bool)> = match server.host().cluster() {
        Some(view) => view.members.iter().map(|member| (Some(member.id), !is_down(member))).collect(),
        None => vec![(None, true)],
    };
    let alarms = alarms::alarms(server);
    let row = |(member, is_running): (Option<u64>, bool)| {
        let mut node = json!({
            "name": node_name(member),
            "type": "disc",
            "running": is_running,
            "mem_alarm": alarms.contains(&(member, Resource::Memory)),
            "disk_free_alarm": alarms.contains(&(member, Resource::Disk)),
        });
        if has_figures && member == server.member() {
            node["mem_used"] = process::resident_bytes().into();
            node["mem_limit"] = env::cgroup::memory_bytes_max().into();
            node["disk_free"] = server.disk_free_bytes().into();
            node["sockets_used"] = server.clients.count().into();
            node["sockets_total"] = server.settings.number(const { SettingId::of("maxclients") }).into();
            node["os_pid"] = std::process::id().to_string().into();
            node["uptime"] = ((server.statistics.uptime_seconds() * 1000.0) as u64).into();
        }
        node
    };
    members.into_iter().map(row).collect()
}

/// A check that has passed. `fields` are added to the response.
fn passed(mut fields: Json) -> Answer {
    fields["status"] = "ok".into();
    Answer::new(200, fields)
}

/// A check that has failed. `fields` are added to the response.
fn failed(reason: &str, mut fields: Json) -> Answer {
    (fields["status"], fields["reason"]) = ("failed".into(), reason.into());
    Answer::new(503, fields)
}

/// A check that fails if there is a reason.
fn failed_if(reason: Option<&str>) -> Answer {
    reason.map_or_else(|| passed(Json::Null), |reason| failed(reason, Json::Null))
}

/// A check that fails if it has found something, which the field `name` lists.
fn failed_unless_empty(found: Vec<Json>, name: &str, reason: &str) -> Answer {
    if found.is_empty() { passed(Json::Null) } else { failed(reason, json!({name: found})) }
}

/// The field `contexts` of the overview: the port of this API, for a user that may see the figures of the node.
pub fn contexts(ctx: &mut Context<'_>) -> Vec<Json> {
    let is_visible = may_see_figures(ctx);
    let server = ctx.executor.server();
    let ports = server.process.ports().into_iter().filter(|(port, _)| is_visible && *port == Port::AmqpHttp);
    let row = |(_, number): (Port, u16)| json!({"node": own_node(server), "description": "RabbitMQ Management", "path": "/", "port": number.to_string()});
    ports.map(row).collect()
}

fn may_see_figures(ctx: &mut Context<'_>) -> bool {
    may(ctx.executor.session(), &[b"INFO"]) || tags::has(ctx, Tag::Monitoring)
}

/// Answers the deprecated `healthchecks/node`: whether there is a quorum, and whether the named node runs.
pub fn check_node(ctx: &mut Context<'_>, name: Option<&str>) -> Answer {
    if let Some(name) = name {
        let Some(node) = nodes(ctx).into_iter().find(|one| one["name"] == name) else { return Answer::missing() };
        if node["running"] == false {
            return failed_if(Some("the node is not running"));
        }
    }
    check(ctx.executor.server(), &["is-in-service"])
}

/// Answers `aliveness-test` at the leader of a virtual host's shard: whether a message could be published now.
pub fn aliveness(server: &Server) -> Answer {
    failed_if(alarms::write_refusal(server))
}

/// Runs the check that these segments of the path name.
pub fn check(server: &Server, segments: &[&str]) -> Answer {
    let no_quorum = (!server.has_quorum()).then_some(NO_QUORUM);
    // The connection that asks is counted, too.
    let no_room = (server.clients.count_max(server.settings.clients_max()) <= server.clients.count())
        .then_some("maxclients is reached");
    match *segments {
        ["alarms"] => alarms(server, false),
        ["local-alarms"] => alarms(server, true),
        ["virtual-hosts"] | ["quorum-queues-without-elected-leaders", _, ..] => virtual_hosts(server),
        ["node-is-quorum-critical" | "node-is-mirror-sync-critical"] => quorum_critical(server),
        ["port-listener", port] => port_listener(server, port),
        ["protocol-listener", protocol] => protocol_listener(server, protocol),
        ["certificate-expiration", count, unit] => certificate_expiration(server, count, unit),
        ["is-in-service"] | ["metadata-store", "initialized"] | ["metadata-store", "initialized", "with-data"] => {
            failed_if(no_quorum)
        }
        ["below-node-connection-limit"] => failed_if(no_room),
        ["ready-to-serve-clients"] => {
            let has_listener =
                server.process.ports().iter().any(|(port, _)| matches!(port, Port::Amqp | Port::AmqpTls));
            failed_if(no_quorum.or(no_room).or((!has_listener).then_some("No active listener")))
        }
        _ => Answer::missing(),
    }
}

fn alarms(server: &Server, is_local: bool) -> Answer {
    let wanted = alarms::alarms(server).into_iter().filter(|(member, _)| !is_local || *member == server.member());
    let found: Vec<Json> =
        wanted.map(|(member, resource)| json!({"node": node_name(member), "resource": resource.name()})).collect();
    if found.is_empty() && !server.has_quorum() {
        return failed(NO_QUORUM, json!({"alarms": []}));
    }
    let place = if is_local { "on the node" } else { "in the cluster" };
    failed_unless_empty(found, "alarms", &format!("There are alarms in effect {place}"))
}

/// The active shards other than shard 0.
fn other_shards(server: &Server) -> Vec<ShardView> {
    let shards = server.host().shards().into_iter().flat_map(|view| view.shards);
    shards.filter(|shard| shard.number != 0 && shard.parent.is_none()).collect()
}

/// Only their leader knows the named virtual hosts of a shard, so the response has the numbered ones.
fn virtual_hosts(server: &Server) -> Answer {
    if !server.has_quorum() {
        return failed(NO_QUORUM, json!({"virtual-hosts": ["/"]}));
    }
    let down = other_shards(server).into_iter().filter(|shard| shard.leader.is_none() && !shard.share.is_spread);
    let names = down.flat_map(|shard| databases_in(shard.share.dbs));
    let names = names.map(|db| if db.0 == 0 { "/".into() } else { db.0.to_string().into() });
    failed_unless_empty(names.collect(), "virtual-hosts", "Some virtual hosts are down")
}

/// Whether `voters` include this node, and the others that are up are no majority.
fn depends_on_me(view: &ClusterView, voters: &[(u64, bool)]) -> bool {
    let is_up = |id: u64| view.member(id).is_some_and(|member| member.state == MemberState::Alive || member.is_heard());
    let others = voters.iter().filter(|(id, is_running)| *id != view.me && *is_running && is_up(*id));
    voters.iter().any(|(id, _)| *id == view.me) && others.count() <= voters.len() / 2
}

/// Every queue is replicated with its shard, whatever its type, so the response names shards.
fn quorum_critical(server: &Server) -> Answer {
    let Some(view) = server.host().cluster().filter(|view| 1 < view.members.len()) else {
        return passed(json!({"reason": "single node cluster"}));
    };
    let main = view.members.iter().filter(|member| member.votes).map(|member| (member.id, true));
    let mut shards: Vec<(u32, Vec<(u64, bool)>)> = vec![(0, main.collect())];
    for shard in other_shards(server) {
        let voters = shard.replicas.iter().filter(|replica| replica.votes);
        shards.push((shard.number, voters.map(|replica| (replica.node, replica.is_running)).collect()));
    }
    let critical = shards.iter().filter(|(_, voters)| depends_on_me(&view, voters)).map(|(number, _)| json!(number));
    let reason = "There are shards that would lose their quorum if the target node is shut down";
    failed_unless_empty(critical.collect(), "shards", reason)
}

/// The ports of this node, with RabbitMQ's names of their protocols where it has one.
fn listeners(server: &Server) -> Vec<(Option<&'static str>, i64)> {
    let name = |port| match port {
        Port::Amqp => Some("amqp"),
        Port::AmqpTls => Some("amqp/ssl"),
        Port::AmqpHttp => Some("http"),
        _ => None,
    };
    let mut all: Vec<_> =
        server.process.ports().into_iter().map(|(port, number)| (name(port), i64::from(number))).collect();
    let cluster_port = server.host().cluster().and_then(|view| Some(view.member(view.me)?.cluster_port));
    all.push((Some("clustering"), cluster_port.map_or(0, i64::from)));
    all.push((Some("http/prometheus"), server.settings.number(const { SettingId::of("admin-port") })));
    all.retain(|(_, number)| *number != 0);
    all
}

fn port_listener(server: &Server, port: &str) -> Answer {
    let Ok(port) = port.parse::<i64>() else { return Answer::error(400, "bad_request", "Invalid port") };
    let ports: BTreeSet<i64> = listeners(server).into_iter().map(|(_, number)| number).collect();
    if ports.contains(&port) {
        return passed(json!({"port": port}));
    }
    failed("No active listener", json!({"missing": port, "ports": ports}))
}

fn protocol_listener(server: &Server, protocol: &str) -> Answer {
    let protocol = protocol.to_ascii_lowercase();
    let protocol = match &protocol[..] {
        "amqp091" | "amqp0.9.1" | "amqp0-9-1" | "amqp0_9_1" => "amqp",
        "amqps" | "amqp/tls" => "amqp/ssl",
        "http_api" | "management" | "management_ui" | "ui" => "http",
        "cli" | "distribution" => "clustering",
        "prometheus" => "http/prometheus",
        other => other,
    };
    let protocols: BTreeSet<&str> = listeners(server).into_iter().filter_map(|(name, _)| name).collect();
    if protocols.contains(protocol) {
        return passed(json!({"protocol": protocol}));
    }
    failed("No active listener", json!({"missing": protocol, "protocols": protocols}))
}

fn certificate_expiration(server: &Server, count: &str, unit: &str) -> Answer {
    let Ok(count) = count.parse::<i64>() else { return Answer::error(400, "bad_request", "Invalid expiration value.") };
    let days = match &unit.to_ascii_lowercase()[..] {
        "days" => 1,
        "weeks" => 7,
        "months" => 30,
        "years" => 365,
        _ => {
            let reason = "Time unit not recognised. Supported units: days, weeks, months, years.";
            return Answer::error(400, "bad_request", reason);
        }
    };
    // TLS uses the system clock, not the server time.
    let now = server.host().wall_us() / 1_000_000;
    let until = now.saturating_add(count.max(0).saturating_mul(days * SECONDS_PER_DAY));
    let expiring = server.process.tls.expiries().into_iter().filter(|(_, expiry)| *expiry <= until);
    let row = |(setting, expiry): (&str, i64)| {
        let time = jiff::Timestamp::from_second(expiry).unwrap_or(jiff::Timestamp::MAX).to_string();
        json!({"node": own_node(server), "setting": setting, "certfile_expires_on": [time]})
    };
    failed_unless_empty(expiring.map(row).collect(), "expired", "Certificates expiring")
}
