//! RabbitMQ's management API, on `amqp-http-port`: what monitoring (Flower, KEDA) and tools for administration use.
//!
//! | GET under `/api/` | |
//! |---|---|
//! | `overview`, `whoami`, `cluster-name`, `feature-flags` | the server |
//! | `vhosts[/name]` | virtual hosts |
//! | `queues[/vhost[/name]]`, `exchanges[/vhost[/name]]`, `bindings[/vhost]` | the topology |
//! | `policies[/vhost[/name]]` | policies, which apply to queues and exchanges by name |
//! | `connections[/name]`, `channels[/name]`, `consumers[/vhost]` | clients (`clients.rs`) |
//! | `users[/name]`, `permissions[/vhost/user]` | users (`users.rs`) |
//! | `topic-permissions[/vhost/user]` | topic permissions (`topics.rs`) |
//! | `definitions[/vhost]` | an export (`definitions/`) |
//! | `nodes[/name]`, `health/checks/*`, `healthchecks/node[/name]`, `aliveness-test/vhost` | alarms and health checks (`health.rs`) |
//!
//! Listings and totals include only what the user may see (`api_amqp::access`, `tags.rs`). `listing.rs` filters and paginates them.
//! `shards.rs` asks the shards of detached databases. `native.rs` offers some of this in `/v1`. `startup.rs` imports
//! the file of `amqp-definitions`. `audit.rs` logs the authors of administrative requests.
//!
//! Deliberately not here: requests that make changes (`write.rs`, `messages.rs`, `vhosts.rs`), and `message_stats` (`rates.rs`).
//!
//! Source: RabbitMQ's description of its HTTP API, and the responses of 3.10.8.

mod audit;
mod clients;
mod definitions;
mod health;
mod limits;
mod listing;
mod messages;
pub mod native;
mod rates;
mod shards;
mod startup;
mod tags;
mod topics;
mod users;
mod vhosts;
mod write;

pub use self::health::is_health_check;
pub use self::messages::describe_envelope;
pub use self::shards::ShardManagement;
pub use self::startup::{StartupDefinitions, UnusableDefinitions};

use self::audit::Audit;
use self::clients::connections;
use self::health::own_node;
use self::write::Changed;
use crate::auth::{AuthResult, credentials};
use crate::context::{Admission, RequestContext};
use crate::problem::status_of;
use crate::request::{Method, Request};
use api_amqp::Broker;
use api_amqp::access::login::{authenticate, is_barred};
use api_amqp::access::{Access, Api, Permission, resource_of};
use api_amqp::broker::Vhost;
use api_amqp::refusal::{MethodError, Refusal};
use api_amqp::topology::{Binding, Consumer, Exchange, ExchangeKind, Name, Target};
use engine::acl::Tag;
use percent_encoding::{percent_decode_str, utf8_percent_encode};
use serde_json::{Map, Value as Json, json};
use service::executor::{BoxFuture, CallError, Executor, OrEnded, root};
use std::sync::Arc;
use wire::amqp::{FieldValue, Table};
use wire::http::ESCAPED;
use wire::reply::Protocol;
use wire::value::Value;

/// Largest body of a request.
const BODY_BYTES_MAX: usize = 1 << 20;
/// The resources of RabbitMQ that Larder does not have. Their listings are empty, and none can be created.
const ABSENT: [&str; 3] = ["global-parameters", "operator-policies", "parameters"];
/// The feature flags of RabbitMQ 3.10 that clients check, with what they stand for here.
const FEATURE_FLAGS: [(&str, &str); 5] = [
    ("implicit_default_bindings", "Every queue is bound to the default exchange"),
    ("quorum_queue", "Queues may have the type `quorum`"),
    // NServiceBus does not start without it, although it declares no stream.
    ("stream_queue", "Quorum queues have `at-least-once` dead-lettering. Streams are not supported"),
    ("user_limits", "Users may have a connection limit"),
    ("virtual_host_metadata", "Virtual hosts may have a description and tags"),
];

/// A request of a user that has logged in, in the shard that handles it.
pub(crate) struct Context<'v> {
    request: &'v Request<'v>,
    executor: &'v mut Executor,
    broker: &'v Arc<Broker>,
    body: &'v [u8],
    /// The name with which the user logged in.
    login: &'v str,
}

impl Context<'_> {
    fn api(&self) -> Api {
        if self.request.path.starts_with("/api/") { Api::Management } else { Api::Other }
    }

    /// The permissions of the request's user in a virtual host.
    fn access(&mut self, vhost: &Arc<Vhost>) -> Access {
        let (server, api) = (Arc::clone(self.executor.server()), self.api());
        Access::new(&server, self.executor.session(), vhost, api)
    }
}

/// A response. A body that is null is not sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    status: u16,
    location: Option<String>,
    body: Json,
}

impl Answer {
    fn new(status: u16, body: Json) -> Answer {
        Answer { status, location: None, body }
    }

    fn error(status: u16, error: &str, reason: &str) -> Answer {
        Answer::new(status, json!({"error": error, "reason": reason}))
    }

    fn missing() -> Answer {
        Answer::error(404, "Object Not Found", "Not Found")
    }

    fn unavailable(reason: &str) -> Answer {
        Answer::error(503, "unavailable", reason)
    }
}

/// Decides whether to accept a request.
///
/// # Errors
/// [`CallError::Ended`] if the connection must close.
pub async fn admit(ctx: &mut RequestContext<'_>) -> Result<Admission<()>, CallError> {
    let header = ctx.request.header("authorization");
    let mut is_known = ctx.login.check(ctx.executor, header).await? == AuthResult::Yes;
    // As over AMQP, `guest` may be the default user.
    if !is_known && let Some((name, password)) = header.and_then(credentials) {
        is_known = authenticate(ctx.executor, &name, &password).await?;
    }
    if !is_known || is_barred(ctx.executor) {
        respond(ctx, Answer::error(401, "not_authorized", "Login failed"));
        ctx.response.header("WWW-Authenticate", "Basic realm=\"RabbitMQ Management\"");
        return Ok(Admission::No);
    }
    ctx.executor.session().protocol = Protocol::Resp3;
    let is_import = ctx.request.path.starts_with("/api/definitions") && tags::is_administrator(ctx.executor);
    let body_bytes_max = if is_import { definitions::BODY_BYTES_MAX } else { BODY_BYTES_MAX };
    Ok(Admission::Yes { endpoint: (), body_bytes_max, may_wait: false })
}

fn respond(ctx: &mut RequestContext<'_>, Answer { status, location, body }: Answer) {
    ctx.response.status(status);
    if let Some(location) = location {
        ctx.response.header("Location", location);
    }
    if !body.is_null() {
        ctx.response.header("Content-Type", "application/json").body().extend_from_slice(body.to_string().as_bytes());
    }
}

/// The decoded segments of the path after `/api/`.
fn segments_of(request: &Request<'_>) -> Vec<String> {
    let path = request.path.strip_prefix("/api/").unwrap_or_default().trim_end_matches('/');
    path.split('/').map(|segment| percent_decode_str(segment).decode_utf8_lossy().into_owned()).collect()
}

fn only_reads(request: &Request<'_>) -> bool {
    matches!(request.method, Method::Get | Method::Head)
}

/// Handles a request.
///
/// # Errors
/// A command returned an error reply, or the connection must close.
pub async fn handle(http: &mut RequestContext<'_>) -> Result<(), CallError> {
    let segments = segments_of(http.request);
    let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
    let audit = Audit::begin(http, &segments);
    let answered = answer_request(http, &segments).await;
    if let Some(audit) = audit {
        audit.end(&answered);
    }
    respond(http, answered?);
    Ok(())
}

async fn answer_request(http: &mut RequestContext<'_>, segments: &[&str]) -> Result<Answer, CallError> {
    let (request, broker) = (http.request, http.broker);
    let is_strict = tags::are_binding(http.executor);
    if is_strict
        && let Some(reason) = tags::refusal(
            &mut Context { request, executor: &mut *http.executor, broker, body: &[], login: "" },
            segments,
        )
    {
        return Ok(Answer::error(401, "not_authorised", reason));
    }
    if let ["health", "checks", check @ ..] = segments {
        return Ok(if only_reads(request) {
            health::check(http.executor.server(), check)
        } else {
            answer_of(Ok(None))?
        });
    }
    if !broker.load().await {
        return Ok(Answer::unavailable("another node leads"));
    }
    let login = match request.header("authorization").and_then(credentials) {
        Some((name, _)) => text(&name),
        None => text(http.executor.session().user.name()),
    };
    http.executor.pin_to_shard();
    let ctx =
        &mut Context { request, executor: &mut *http.executor, broker, body: http.arguments.body(), login: &login };
    let mut answer = answer(ctx, segments).await?;
    // Only this shard can change users. The virtual host may have been in another.
    if let (Method::Delete, ["vhosts", name], 204) = (request.method, segments, answer.status) {
        Box::pin(users::forget_vhost(ctx, name)).await?;
        // Only now, or the permissions for a new virtual host with this name could be removed, too.
        ctx.broker.await_closed_connections(name.as_bytes()).await;
    }
    if let (Method::Put, ["vhosts", name], 201) = (request.method, segments, answer.status) {
        Box::pin(users::grant_to_creator(ctx, name)).await?;
    }
    if let Some(items) = answer.body.as_array_mut().filter(|_| only_reads(request)) {
        answer = match listing::arrange(request, std::mem::take(items)) {
            Ok(listing) => Answer::new(200, listing),
            Err(refusal) => Answer::error(400, "bad_request", &refusal.text),
        };
    }
    if is_strict && answer.status == 403 {
        answer.status = 401;
    }
    Ok(answer)
}

/// Answers a request from the virtual hosts of all shards.
async fn answer(ctx: &mut Context<'_>, segments: &[&str]) -> Result<Answer, CallError> {
    if ctx.broker.databases() == u16::MAX {
        answer_here(ctx, segments).await
    } else {
        Box::pin(shards::answer(ctx, segments)).await
    }
}

/// Answers a request from the virtual hosts of one shard.
fn answer_here<'f>(ctx: &'f mut Context<'_>, segments: &'f [&str]) -> BoxFuture<'f, Result<Answer, CallError>> {
    Box::pin(async move {
        match segments {
            ["topic-permissions", ..] | ["users" | "vhosts", _, "topic-permissions", ..] => {
                answer_of(Box::pin(topics::handle(ctx, segments)).await)
            }
            ["users" | "permissions", ..] | ["vhosts", _, "permissions"] => {
                answer_of(Box::pin(users::handle(ctx, segments)).await)
            }
            ["user-limits" | "vhost-limits", ..] => answer_of(Box::pin(limits::handle(ctx, segments)).await),
            _ if only_reads(ctx.request) => read(ctx, segments).await,
            _ => change(ctx, segments).await,
        }
    })
}

/// Handles a request that changes nothing. A listing is not filtered, sorted or paginated yet.
async fn read(ctx: &mut Context<'_>, segments: &[&str]) -> Result<Answer, CallError> {
    let vhosts = visible_vhosts(ctx, segments);
    let found = match *segments {
        ["overview"] => Some(overview(ctx, &vhosts).await?),
        ["whoami"] => {
            let session = ctx.executor.session();
            Some(json!({"name": text(session.user.name()), "tags": definitions::tags_of_user(session)}))
        }
        ["nodes"] => Some(Json::Array(health::nodes(ctx))),
        ["nodes", name] => health::nodes(ctx).into_iter().find(|one| one["name"] == name),
        ["cluster-name"] => Some(json!({"name": "larder"})),
        ["feature-flags"] => Some(FEATURE_FLAGS.iter().map(|(name, summary)| feature_flag(name, summary)).collect()),
        ["vhosts"] => Some(Json::Array(vhosts_with_counts(ctx, &vhosts).await?)),
        ["vhosts", _] => vhosts_with_counts(ctx, &vhosts).await?.pop(),
        ["vhosts", _, "connections" | "channels"] => vhosts.first().map(|access| {
            let all = if segments[2] == "channels" { clients::channels(ctx) } else { connections(ctx) };
            all.into_iter().filter(|one| one["vhost"] == access.vhost().name).collect()
        }),
        ["definitions"] | ["definitions", _] => {
            if let Err(refusal) = vhosts::check_administrator(ctx) {
                return Ok(Answer::error(403, "not_authorised", &refusal.text));
            }
            definitions::export(ctx, segments.get(1).copied())
        }
        ["aliveness-test", _] => {
            return Ok(vhosts.first().map_or_else(Answer::missing, |_| health::aliveness(ctx.executor.server())));
        }
        ["healthchecks", "node"] | ["healthchecks", "node", _] => {
            return Ok(health::check_node(ctx, segments.get(2).copied()));
        }
        ["connections" | "channels", ..] => clients::read(ctx, segments),
        [resource] | [resource, _] if ABSENT.contains(&resource) => Some(json!([])),
        ["queues" | "exchanges" | "bindings" | "consumers" | "policies", _, ..] if vhosts.is_empty() => None,
        ["queues"] | ["queues", _] => {
            let mut all = Vec::new();
            for access in &vhosts {
                all.extend(queues(ctx, access, None, Detail::Sizes).await?);
            }
            Some(Json::Array(all))
        }
        ["queues", _, name] => queues(ctx, &vhosts[0], Some(name), Detail::Sizes).await?.pop(),
        ["exchanges"] | ["exchanges", _] => {
            let mut all = Vec::new();
            for access in &vhosts {
                all.extend(exchanges_with_counts(ctx, access, None).await?);
            }
            Some(Json::Array(all))
        }
        ["exchanges", _, name] => exchanges_with_counts(ctx, &vhosts[0], Some(name)).await?.pop(),
        ["bindings"] | ["bindings", _] => Some(vhosts.iter().flat_map(bindings).collect()),
        ["queues", _, name, "bindings"] => {
            let is_its = |one: &Json| one["destination"] == *name && one["destination_type"] == "queue";
            Some(bindings(&vhosts[0]).into_iter().filter(is_its).collect())
        }
        ["exchanges", _, name, "bindings", "source" | "destination"] => {
            let end = segments[4];
            let name = if name == "amq.default" { "" } else { name };
            let is_its = |one: &Json| one[end] == *name && (end == "source" || one["destination_type"] == "exchange");
            Some(bindings(&vhosts[0]).into_iter().filter(is_its).collect())
        }
        ["bindings", _, "e", source, kind @ ("q" | "e"), target] => {
            let kind = if kind == "q" { "queue" } else { "exchange" };
            let is_it = |one: &Json| {
                one["source"] == *source && one["destination_type"] == kind && one["destination"] == *target
            };
            Some(bindings(&vhosts[0]).into_iter().filter(is_it).collect())
        }
        ["policies"] | ["policies", _] => Some(vhosts.iter().flat_map(policies).collect()),
        ["policies", _, name] => policies(&vhosts[0]).into_iter().find(|one| one["name"] == *name),
        ["consumers"] | ["consumers", _] => Some(vhosts.iter().flat_map(consumers).collect()),
        _ => None,
    };
    Ok(found.map_or_else(Answer::missing, |found| Answer::new(200, found)))
}

/// The user's permissions in each virtual host that a request is about and that the user may use.
fn visible_vhosts(ctx: &mut Context<'_>, segments: &[&str]) -> Vec<Access> {
    let vhosts: Vec<Arc<Vhost>> = match segments.get(1) {
        Some(name) => ctx.broker.vhost(name.as_bytes()).into_iter().collect(),
        None => ctx.broker.vhosts().into_iter().filter(|vhost| vhosts::is_listed(vhost)).collect(),
    };
    // As in RabbitMQ, `monitoring` shows the totals and the clients of every virtual host, but not its queues.
    let is_monitored = matches!(segments, ["overview" | "vhosts"] | ["consumers", ..]);
    if segments[0] != "aliveness-test"
        && tags::has(ctx, if is_monitored { Tag::Monitoring } else { Tag::Administrator })
    {
        return vhosts.iter().map(|vhost| definitions::access_of(ctx, root(), vhost)).collect();
    }
    vhosts.iter().map(|vhost| ctx.access(vhost)).filter(Access::allows_vhost).collect()
}

/// Handles a request that changes something.
async fn change(ctx: &mut Context<'_>, segments: &[&str]) -> Result<Answer, CallError> {
    let changed = if let (Method::Delete, ["connections", name]) = (ctx.request.method, segments) {
        let closed = write::close_connection(ctx, name);
        closed
            .map(|is_closed| Some(if is_closed { Changed::Done } else { Changed::Missing }))
            .map_err(MethodError::from)
    } else if let (Method::Put, [resource, ..]) = (ctx.request.method, segments)
        && ABSENT.contains(resource)
    {
        Err(Refusal::precondition_failed(format_args!("Larder has no {resource}")).into())
    } else if let Some(changed) = Box::pin(vhosts::change(ctx, segments)).await.transpose() {
        changed.map(Some)
    } else {
        match segments.get(1).and_then(|name| ctx.broker.vhost(name.as_bytes())) {
            Some(vhost) => Box::pin(write::change(ctx, &vhost, segments)).await,
            None => Ok(Some(Changed::Missing)),
        }
    };
    answer_of(changed)
}

/// The response to a change. `None` means that there is no such request.
fn answer_of(changed: Result<Option<Changed>, MethodError>) -> Result<Answer, CallError> {
    Ok(match changed {
        Ok(Some(Changed::Created)) => Answer::new(201, Json::Null),
        Ok(Some(Changed::Bound(key))) => {
            Answer { status: 201, location: Some(utf8_percent_encode(&key, ESCAPED).to_string()), body: Json::Null }
        }
        Ok(Some(Changed::Answered(json))) => Answer::new(200, json),
        Ok(Some(Changed::Responded(answer))) => answer,
        Ok(Some(Changed::Done)) => Answer::new(204, Json::Null),
        Ok(Some(Changed::Missing)) => Answer::missing(),
        Ok(None) => Answer::error(405, "method_not_allowed", "nothing here does this"),
        Err(MethodError::Refused(Refusal { code: 403, text })) => Answer::error(403, "not_authorised", &text),
        Err(MethodError::Refused(Refusal { text, .. })) => Answer::error(400, "bad_request", &text),
        Err(MethodError::Failed(error)) => Answer::error(status_of(&error), "failed", &error.to_string()),
        Err(MethodError::Ended(end)) => return Err(end.into()),
    })
}

/// The name of a binding in paths. Several bindings between the same two have different ones.
fn properties_key(binding: &Binding) -> String {
    let key = text(&binding.key);
    match (key.is_empty(), binding.arguments.is_empty()) {
        (true, true) => "~".to_owned(),
        (false, true) => key,
        (_, false) => format!("{key}~{:08x}", base::checksum::crc32c(&binding.arguments)),
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// A table of the protocol as JSON.
fn object(table: &[u8]) -> Json {
    let table = Table::of(table).unwrap_or_default();
    Json::Object(table.iter().map(|(name, value)| (text(name), json_of(&value))).collect::<Map<_, _>>())
}

fn json_of(value: &FieldValue<'_>) -> Json {
    match value {
        FieldValue::Bool(value) => json!(value),
        FieldValue::Int(_, value) => json!(value),
        FieldValue::Float(value) => json!(value),
        FieldValue::Double(value) => json!(value),
        FieldValue::Decimal(_, value) => json!(value),
        FieldValue::Time(value) => json!(value),
        FieldValue::Text(value) | FieldValue::Bytes(value) => json!(text(value)),
        FieldValue::Array(_) => value.elements().map(|one| json_of(&one)).collect(),
        FieldValue::Table(table) => object(table.as_bytes()),
        FieldValue::Void => Json::Null,
    }
}

fn feature_flag(name: &str, summary: &str) -> Json {
    json!({"name": name, "desc": summary, "doc_url": "", "state": "enabled", "stability": "stable", "provided_by": "rabbit"})
}

async fn overview(ctx: &mut Context<'_>, vhosts: &[Access]) -> Result<Json, CallError> {
    let mut all = Vec::new();
    for access in vhosts {
        all.extend(queues(ctx, access, None, Detail::Counts).await?);
    }
    let sum = |field: &str| all.iter().filter_map(|queue| queue[field].as_i64()).sum::<i64>();
    let (ready, unacknowledged) = (sum("messages_ready"), sum("messages_unacknowledged"));
    // The default exchange is not counted.
    let exchange_count: usize = vhosts.iter().map(|access| exchanges(access).len() - 1).sum();
    let connections = connections(ctx);
    let channel_count: u64 = connections.iter().filter_map(|connection| connection["channels"].as_u64()).sum();
    Ok(json!({
        "management_version": "3.10.8",
        "rabbitmq_version": "3.10.8",
        "product_name": "Larder",
        "product_version": env!("CARGO_PKG_VERSION"),
        "cluster_name": "larder",
        "node": own_node(ctx.executor.server()),
        "contexts": health::contexts(ctx),
        "disable_stats": false,
        "rates_mode": "basic",
        "message_stats": rates::sum_of(&all),
        "queue_totals": {
            "messages": ready + unacknowledged,
            "messages_ready": ready,
            "messages_unacknowledged": unacknowledged,
        },
        "object_totals": {
            "connections": connections.len(),
            "channels": channel_count,
            "exchanges": exchange_count,
            "queues": all.len(),
            "consumers": sum("consumers"),
        },
    }))
}

/// Virtual hosts, with the numbers of messages in the queues that the user may see.
async fn vhosts_with_counts(ctx: &mut Context<'_>, vhosts: &[Access]) -> Result<Vec<Json>, CallError> {
    let mut all = Vec::with_capacity(vhosts.len());
    for access in vhosts {
        let (mut described, queues) =
            (vhosts::describe(access.vhost()), queues(ctx, access, None, Detail::Counts).await?);
        for field in ["messages", "messages_ready", "messages_unacknowledged"] {
            described[field] = queues.iter().filter_map(|queue| queue[field].as_i64()).sum::<i64>().into();
        }
        described["message_stats"] = rates::sum_of(&queues);
        all.push(described);
    }
    Ok(all)
}

/// How much a description of a queue contains.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Detail {
    Counts,
    /// Also the fields that need AMQP STAT.
    Sizes,
}

/// Adds the fields that come from a reply of AMQP STAT. Sizes that are unknown stay absent.
fn add_sizes(described: &mut Json, sizes: &Value, is_durable: bool) {
    let number = |name: &str| sizes.field(name).filter(|value| matches!(value, Value::Integer(_))).map(Value::integer);
    described["memory"] = number("memory").into();
    described["head_message_timestamp"] = api_amqp::management::head_timestamp(sizes).into();
    if let (Some(ready), Some(leased)) = (number("bytes"), number("leased-bytes")) {
        described["message_bytes"] = (ready + leased).into();
        described["message_bytes_ready"] = ready.into();
        described["message_bytes_unacknowledged"] = leased.into();
        described["message_bytes_persistent"] = (if is_durable { ready + leased } else { 0 }).into();
    }
}

/// The queues of a virtual host, or one of them, that the user may see.
async fn queues(
    ctx: &mut Context<'_>,
    access: &Access,
    only: Option<&str>,
    detail: Detail,
) -> Result<Vec<Json>, CallError> {
    let vhost = access.vhost();
    let mut declared: Vec<_> = {
        let topology = vhost.topology.lock();
        let wanted = topology.queues.iter().filter(|(name, _)| only.is_none_or(|only| only.as_bytes() == &name[..]));
        let wanted = wanted.filter(|(name, _)| access.allows_statistics(name));
        let rule = |queue: &Name, is_quorum| {
            topology.policies.of_queue(queue, is_quorum).map(|(name, rule)| (text(name), object(&rule.definition)))
        };
        wanted.map(|(name, queue)| (Arc::clone(name), queue.clone(), rule(name, queue.policy.is_quorum))).collect()
    };
    declared.sort_by(|(one, ..), (other, ..)| one.cmp(other));
    let mut executor = ctx.broker.executor(vhost);
    let (mut all, node) = (Vec::with_capacity(declared.len()), own_node(ctx.executor.server()));
    for (name, queue, rule) in declared {
        // The key is no longer a queue.
        let Ok(statistics) = executor.query(&[b"QSTAT", &vhost.key(&name)]).await.or_ended()? else { continue };
        let number = |name: &str| statistics.field(name).map_or(0, Value::integer);
        let (ready, leased) = (number("len"), number("leased"));
        let is_paused = statistics.field("pause").and_then(Value::as_bytes).is_some_and(|pause| pause != b"none");
        let (rule, definition) = rule.unzip();
        let mut described = json!({
            "name": text(&name),
            "vhost": vhost.name,
            "durable": queue.is_durable,
            "auto_delete": queue.is_auto_delete,
            "exclusive": queue.owner.is_some(),
            "arguments": object(&queue.arguments),
            "policy": rule,
            "effective_policy_definition": definition.unwrap_or_else(|| json!({})),
            "type": if queue.policy.is_quorum { "quorum" } else { "classic" },
            "state": if is_paused { "stopped" } else { "running" },
            "node": node,
            "consumers": queue.consumers.len(),
            "messages": ready + leased,
            "messages_ready": ready,
            "messages_unacknowledged": leased,
            // Every message of a durable queue survives a restart, whatever its delivery mode.
            "messages_persistent": if queue.is_durable { ready + leased } else { 0 },
            "message_stats": rates::message_stats(Some(&queue)),
        });
        if detail == Detail::Sizes
            && let Ok(sizes) = executor.query(&[b"AMQP", b"STAT", &vhost.key(&name)]).await.or_ended()?
        {
            add_sizes(&mut described, &sizes, queue.is_durable);
        }
        if queue.policy.counts_deliveries() {
            let limit =
                api_amqp::topology::version::RabbitmqVersion::of(ctx.executor.server()).delivery_limit(&queue.policy);
            described["delivery_limit"] = limit.map_or_else(|| "unlimited".into(), Json::from);
        }
        all.push(described);
    }
    ctx.executor.depend_on(executor.commit_token());
    Ok(all)
}

/// The visible exchanges, or `only` that one, with their statistics.
async fn exchanges_with_counts(
    ctx: &mut Context<'_>,
    access: &Access,
    only: Option<&str>,
) -> Result<Vec<Json>, CallError> {
    let mut all = exchanges(access);
    let only = only.map(|name| if name == "amq.default" { "" } else { name });
    all.retain(|one| only.is_none_or(|name| one["name"] == name));
    // The default exchange also counts the messages to queues that the user may not see.
    let sees_default = access.allows_listing_all();
    for one in &mut all {
        let topology = access.vhost().topology.lock();
        let flow = match one["name"].as_str().unwrap_or_default() {
            "" => sees_default.then_some(topology.default_flow),
            name => topology.exchanges.get(name.as_bytes()).map(|exchange| exchange.flow),
        };
        drop(topology);
        if let Some(flow) = flow {
            one["message_stats"] = rates::of_exchange(&flow);
        }
    }
    for one in all.iter_mut().filter(|one| one["type"] == ExchangeKind::Delayed.name()) {
        let name = one["name"].as_str().unwrap_or_default().as_bytes();
        let count = api_amqp::management::delayed_count(ctx.broker, access, ctx.executor, name).await?;
        one["messages_delayed"] = count.into();
    }
    Ok(all)
}

fn exchanges(access: &Access) -> Vec<Json> {
    let (vhost, topology) = (access.vhost(), access.vhost().topology.lock());
    let row = |name: &[u8], exchange: &Exchange| {
        json!({
            "name": text(name),
            "vhost": vhost.name,
            "type": exchange.kind.name(),
            "durable": exchange.is_durable,
            "auto_delete": exchange.is_auto_delete,
            "internal": exchange.is_internal,
            "arguments": object(&exchange.arguments),
            "policy": topology.policies.of_exchange(name).map(|(policy, _)| text(policy)),
        })
    };
    let default = row(b"", &Exchange::new(ExchangeKind::Direct, b""));
    let visible = topology.exchanges.iter().filter(|(name, _)| access.allows(Permission::List, name));
    std::iter::once(default).chain(visible.map(|(name, exchange)| row(name, exchange))).collect()
}

fn bindings(access: &Access) -> Vec<Json> {
    let (vhost, topology) = (access.vhost(), access.vhost().topology.lock());
    let mut all = Vec::new();
    for queue in topology.queues.keys().filter(|name| access.allows(Permission::List, name)) {
        let queue = text(queue);
        all.push(json!({
            "source": "", "vhost": vhost.name, "destination": queue, "destination_type": "queue",
            "routing_key": queue, "arguments": {}, "properties_key": queue,
        }));
    }
    for (source, binding) in
        topology.exchanges.iter().flat_map(|(name, exchange)| exchange.bindings.iter().map(move |one| (name, one)))
    {
        if !access.allows(Permission::List, source) || !access.allows(Permission::List, resource_of(&binding.target).1)
        {
            continue;
        }
        let (kind, target) = match &binding.target {
            Target::Queue(name) => ("queue", name),
            Target::Exchange(name) => ("exchange", name),
        };
        let key = text(&binding.key);
        all.push(json!({
            "source": text(source), "vhost": vhost.name, "destination": text(target), "destination_type": kind,
            "routing_key": key, "arguments": object(&binding.arguments),
            "properties_key": properties_key(binding),
        }));
    }
    all
}

fn policies(access: &Access) -> Vec<Json> {
    let (vhost, topology) = (access.vhost(), access.vhost().topology.lock());
    let is_visible = |name: &&Name| access.allows(Permission::List, name);
    let governs_visible = |rule: &Name| {
        let of_queues = topology.queues.iter().filter(|(name, _)| is_visible(name));
        let of_queues = of_queues.map(|(name, queue)| topology.policies.of_queue(name, queue.policy.is_quorum));
        let of_exchanges = topology.exchanges.keys().filter(is_visible).map(|name| topology.policies.of_exchange(name));
        of_queues.chain(of_exchanges).flatten().any(|(name, _)| name == rule)
    };
    let rules = topology.policies.0.iter().filter(|(name, _)| access.allows_listing_all() || governs_visible(name));
    let rules = rules.map(|(name, rule)| {
        json!({
            "name": text(name),
            "vhost": vhost.name,
            "pattern": rule.pattern,
            "apply-to": rule.applies_to.name(),
            "definition": object(&rule.definition),
            "priority": rule.priority,
        })
    });
    rules.collect()
}

fn consumers(access: &Access) -> Vec<Json> {
    let (vhost, topology) = (access.vhost(), access.vhost().topology.lock());
    let visible = topology.queues.iter().filter(|(name, _)| access.allows(Permission::List, name));
    let rows = visible.flat_map(|(name, queue)| {
        let is_active = |index| index == 0 || !queue.policy.has_single_consumer;
        queue.consumers.iter().enumerate().map(move |(index, one)| (name, one, is_active(index)))
    });
    let row = |(queue, consumer, is_active): (&Name, &Consumer, bool)| {
        json!({
            "queue": {"name": text(queue), "vhost": vhost.name},
            "consumer_tag": text(&consumer.tag),
            "ack_required": !consumer.no_ack,
            "exclusive": consumer.is_exclusive,
            "prefetch_count": consumer.prefetch,
            "arguments": {"x-priority": consumer.priority},
            "active": is_active,
            "channel_details": {"number": consumer.id.channel, "connection_name": consumer.id.client.to_string()},
        })
    };
    rows.map(row).collect()
}
