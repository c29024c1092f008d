//! The management API's write requests: for queues, exchanges, bindings and policies.
//!
//! | request under `/api/` | |
//! |---|---|
//! | PUT, DELETE `queues/vhost/name`, `exchanges/vhost/name`, `policies/vhost/name` | declares or deletes |
//! | DELETE `queues/vhost/name/contents` | purges |
//! | POST `bindings/vhost/e/source/<q\|e>/target`, DELETE the same with `/properties_key` | binds, unbinds |
//! | DELETE `connections/name` | closes a connection |
//!
//! The same validation and permissions apply as for AMQP clients.

use super::listing::flag;
use super::{Answer, properties_key, tags, text};
use crate::rabbitmq::Context;
use crate::request::{Method, Request};
use api_amqp::access::{Access, Permission, Resource};
use api_amqp::broker::Vhost;
use api_amqp::changes::{self, Changes};
use api_amqp::pattern::MatchBudget;
use api_amqp::refusal::{MethodError, Refusal};
use api_amqp::topology::named_policies::{AppliesTo, NamedPolicy};
use api_amqp::topology::{Binding, ExchangeKind, Name, Queue, Target};
use api_amqp::validation::{
    Declaration, add_exchange, add_queue, check_declare, compare_exchange, compare_queue, refuse_reserved, set_policy,
    validate_binding,
};
use engine::acl::Tag;
use engine::host::Clients;
use engine::job_properties::table_field;
use serde_json::Value as Json;
use std::sync::Arc;
use wire::amqp::Table;

/// The result of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Changed {
    /// The resource was created.
    Created,
    /// The binding exists and has this properties key.
    Bound(String),
    /// The resource is in the requested state.
    Done,
    /// The request has this response.
    Answered(Json),
    /// The request has this response, with its own status.
    Responded(Answer),
    /// The resource does not exist.
    Missing,
}

/// Makes the change that a request asks for. `None` if there is no such request.
pub async fn change(
    ctx: &mut Context<'_>,
    vhost: &Arc<Vhost>,
    segments: &[&str],
) -> Result<Option<Changed>, MethodError> {
    match super::messages::handle(ctx, vhost, segments).await {
        Ok(None) => {}
        Err(MethodError::Refused(Refusal { code: 404, .. })) => return Ok(Some(Changed::Missing)),
        answered => return Ok(answered?.map(Changed::Answered)),
    }
    let method = ctx.request.method;
    let access = ctx.access(vhost);
    let body = Body::read(ctx.body)?;
    if let (Method::Delete, ["queues", _, name]) = (method, segments)
        && Conditions::read(ctx.request)?.if_unused
    {
        api_amqp::await_consumers(vhost, name.as_bytes()).await;
    }
    let mut changes = changes::begin(ctx.broker, vhost).await;
    let changed = match (method, segments) {
        (Method::Put, ["queues", _, name]) => put_queue(&access, &mut changes, &name_of(name), &body).await?,
        (Method::Delete, ["queues", _, name]) => {
            let conditions = Conditions::read(ctx.request)?;
            delete_queue(&access, &mut changes, &name_of(name), conditions).await?
        }
        (Method::Delete, ["queues", _, name, "contents"]) => {
            access.check(Permission::Purge, Resource::Queue, name.as_bytes())?;
            if consumer_count(vhost, name.as_bytes())?.is_none() {
                return Ok(Some(Changed::Missing));
            }
            changes.purge(name.as_bytes()).await?;
            Changed::Done
        }
        (Method::Put, ["exchanges", _, name]) => put_exchange(&access, &mut changes, name, &body).await?,
        (Method::Delete, ["exchanges", _, name]) => {
            refuse_reserved("exchange", name.as_bytes())?;
            access.check(Permission::Delete, Resource::Exchange, name.as_bytes())?;
            let conditions = Conditions::read(ctx.request)?;
            let is_used = match vhost.topology.lock().exchanges.get(name.as_bytes()) {
                Some(exchange) => !exchange.bindings.is_empty(),
                None => return Ok(Some(Changed::Missing)),
            };
            if is_used && conditions.if_unused {
                return Err(Refusal::precondition_failed(format_args!("exchange '{name}' in use")).into());
            }
            changes.delete_exchange(&name_of(name)).await?;
            Changed::Done
        }
        (Method::Post, ["bindings", _, "e", source, kind @ ("q" | "e"), target]) => {
            let target = target_of(kind, target);
            let key = body.text("routing_key")?.unwrap_or_default();
            let binding = Binding { key: key.as_bytes().into(), target, arguments: body.arguments.clone().into() };
            let binding = bind(&access, &mut changes, source, binding).await?;
            binding.map_or(Changed::Missing, |binding| Changed::Bound(properties_key(&binding)))
        }
        (Method::Delete, ["bindings", _, "e", source, kind @ ("q" | "e"), target, key]) => {
            let target = target_of(kind, target);
            let binding = {
                let topology = vhost.topology.lock();
                let bindings =
                    topology.exchanges.get(source.as_bytes()).into_iter().flat_map(|one| one.bindings.iter());
                bindings.into_iter().find(|one| one.target == target && properties_key(one) == *key).cloned()
            };
            let missing = Binding { key: name_of(key), target, arguments: [].into() };
            access.check_unbind(source.as_bytes(), binding.as_ref().unwrap_or(&missing))?;
            let Some(binding) = binding else { return Ok(Some(Changed::Missing)) };
            changes.unbind(&name_of(source), binding).await?;
            Changed::Done
        }
        (Method::Put, ["policies", _, name]) => {
            // First, so that only permitted users can make the server compile a pattern.
            access.check_policies()?;
            let budget = &mut MatchBudget::default();
            let was_there = set_policy(&access, &mut changes, &name_of(name), rule_of(&body)?, budget).await?;
            if was_there { Changed::Done } else { Changed::Created }
        }
        (Method::Delete, ["policies", _, name]) => {
            access.check_policies()?;
            if changes.set_policy(&name_of(name), None).await? { Changed::Done } else { Changed::Missing }
        }
        _ => return Ok(None),
    };
    ctx.executor.depend_on(changes.token());
    Ok(Some(changed))
}

/// Closes a connection. Returns false if it is not there.
pub fn close_connection(ctx: &mut Context<'_>, name: &str) -> Result<bool, Refusal> {
    let closes_all = tags::has(ctx, Tag::Administrator)
        || service::executor::may(ctx.executor.session(), &[b"CLIENT", b"KILL", b"ID", b"0"]);
    let found = {
        let connections = ctx.broker.connections.lock();
        connections.iter().find(|(_, shown)| shown.address == name).map(|(id, shown)| (*id, Arc::clone(&shown.account)))
    };
    // Without this connection, another shard may have it.
    let is_own = found.as_ref().is_none_or(|(_, account)| Arc::ptr_eq(account, &ctx.executor.session().user));
    if !(closes_all || (is_own && tags::has(ctx, Tag::Management))) {
        return Err(Refusal::access_refused("the user may not close connections"));
    }
    Ok(found.is_some_and(|(id, _)| ctx.executor.server().clients.kill(id)))
}

/// A name from a path or a body.
pub fn name_of(segment: &str) -> Name {
    segment.as_bytes().into()
}

/// The destination of a binding: a queue if `kind` is `q`, and otherwise an exchange.
pub fn target_of(kind: &str, name: &str) -> Target {
    if kind == "q" { Target::Queue(name_of(name)) } else { Target::Exchange(name_of(name)) }
}

/// The query parameters that make a deletion conditional.
#[derive(Clone, Copy)]
struct Conditions {
    if_unused: bool,
    if_empty: bool,
}

impl Conditions {
    fn read(request: &Request<'_>) -> Result<Conditions, Refusal> {
        Ok(Conditions { if_unused: flag(request, "if-unused")?, if_empty: flag(request, "if-empty")? })
    }
}

/// The number of a queue's consumers; `None` if it does not exist. Refuses an exclusive queue.
fn consumer_count(vhost: &Vhost, name: &[u8]) -> Result<Option<usize>, Refusal> {
    match vhost.topology.lock().queues.get(name) {
        Some(Queue { owner: Some(_), .. }) => {
            Err(Refusal::resource_locked(format_args!("queue '{}' belongs to a connection", text(name))))
        }
        queue => Ok(queue.map(|queue| queue.consumers.len())),
    }
}

/// Declares a queue.
pub async fn put_queue(
    access: &Access,
    changes: &mut Changes<'_>,
    name: &Name,
    body: &Body,
) -> Result<Changed, MethodError> {
    check_declare(access, Resource::Queue, name, false)?;
    let (vhost, declared) = (access.vhost(), body.declared()?);
    if body.flag("exclusive", false)? {
        return Err(Refusal::precondition_failed("only an AMQP connection can declare an exclusive queue").into());
    }
    {
        let topology = vhost.topology.lock();
        if topology.queues.contains_key(name) {
            compare_queue(vhost, &topology, name, &declared)?;
            return Ok(Changed::Done);
        }
    }
    refuse_reserved("queue", name)?;
    add_queue(access, changes, name, &declared, None).await?;
    Ok(Changed::Created)
}

async fn delete_queue(
    access: &Access,
    changes: &mut Changes<'_>,
    name: &Name,
    conditions: Conditions,
) -> Result<Changed, MethodError> {
    access.check(Permission::Delete, Resource::Queue, name)?;
    let Some(consumers) = consumer_count(access.vhost(), name)? else { return Ok(Changed::Missing) };
    if consumers != 0 && conditions.if_unused {
        return Err(Refusal::precondition_failed(format_args!("queue '{}' in use", text(name))).into());
    }
    if conditions.if_empty && changes.length(name).await?.is_some_and(|length| length != 0) {
        return Err(Refusal::precondition_failed(format_args!("queue '{}' not empty", text(name))).into());
    }
    changes.delete_queue(name).await?;
    Ok(Changed::Done)
}

/// Declares an exchange.
pub async fn put_exchange(
    access: &Access,
    changes: &mut Changes<'_>,
    name: &str,
    body: &Body,
) -> Result<Changed, MethodError> {
    check_declare(access, Resource::Exchange, name.as_bytes(), false)?;
    let (vhost, kind) = (access.vhost(), body.text("type")?.unwrap_or("direct"));
    let (declared, is_internal) = (body.declared()?, body.flag("internal", false)?);
    {
        let topology = vhost.topology.lock();
        if let Some(exchange) = topology.exchanges.get(name.as_bytes()) {
            compare_exchange(vhost, name.as_bytes(), (kind.as_bytes(), is_internal), &declared, exchange)?;
            return Ok(Changed::Done);
        }
    }
    let unknown = || Refusal::precondition_failed(format_args!("unknown exchange type '{kind}'"));
    let kind = ExchangeKind::of(kind.as_bytes()).ok_or_else(unknown)?;
    add_exchange(access, changes, &name_of(name), (kind, is_internal), &declared).await?;
    Ok(Changed::Created)
}

/// Adds a binding. Returns `None` if its source or its destination does not exist.
pub async fn bind(
    access: &Access,
    changes: &mut Changes<'_>,
    source: &str,
    binding: Binding,
) -> Result<Option<Binding>, MethodError> {
    access.check_bind(source.as_bytes(), &binding)?;
    {
        let topology = access.vhost().topology.lock();
        let has_target = match &binding.target {
            Target::Queue(name) => topology.queues.contains_key(name),
            Target::Exchange(name) => topology.exchanges.contains_key(name),
        };
        let Some(exchange) = topology.exchanges.get(source.as_bytes()).filter(|_| has_target) else { return Ok(None) };
        validate_binding(exchange, &binding)?;
    }
    Ok(Some(changes.bind(&name_of(source), binding).await?))
}

/// The policy that a body describes.
pub fn rule_of(body: &Body) -> Result<NamedPolicy, Refusal> {
    let applies_to = match body.text("apply-to")? {
        None => AppliesTo::All,
        Some(name) => AppliesTo::ALL
            .into_iter()
            .find(|one| one.name() == name)
            .ok_or_else(|| Refusal::precondition_failed(format_args!("apply-to: '{name}' is unknown")))?,
    };
    let pattern = body.text("pattern")?.ok_or_else(|| Refusal::precondition_failed("a pattern is needed"))?;
    let priority = priority_of(&body.json).ok_or_else(|| wrong_type("priority", "an integer"))?;
    let definition = table_field(&body.json, "definition")?;
    NamedPolicy::new(pattern, applies_to, priority, &Table::of(&definition).unwrap_or_default())
}

/// The priority of a policy, unless it is invalid.
pub fn priority_of(policy: &Json) -> Option<i64> {
    match &policy["priority"] {
        Json::Null => Some(0),
        Json::String(digits) => digits.parse().ok(),
        number => number.as_i64(),
    }
}

/// The body of a request.
pub struct Body {
    /// The parsed body.
    pub json: Json,
    /// `arguments`, as the bytes of a table.
    pub arguments: Vec<u8>,
}

impl Body {
    /// Parses a body. An empty one counts as an empty object.
    pub fn read(bytes: &[u8]) -> Result<Body, Refusal> {
        let bytes = config::text_file::without_mark(bytes);
        let bytes = if bytes.is_empty() { b"{}" } else { bytes };
        let malformed = |error| Refusal::precondition_failed(format_args!("the body is not JSON: {error}"));
        Body::of(serde_json::from_slice(bytes).map_err(malformed)?)
    }

    /// A body that is already parsed.
    pub fn of(json: Json) -> Result<Body, Refusal> {
        if !json.is_object() && !json.is_null() {
            return Err(wrong_type("the body", "an object"));
        }
        let arguments = table_field(&json, "arguments")?;
        Ok(Body { json, arguments })
    }

    /// A field that is a string.
    pub fn text(&self, name: &str) -> Result<Option<&str>, Refusal> {
        match &self.json[name] {
            Json::Null => Ok(None),
            Json::String(text) => Ok(Some(text)),
            _ => Err(wrong_type(name, "a string")),
        }
    }

    /// A field that is a Boolean.
    pub fn flag(&self, name: &str, default: bool) -> Result<bool, Refusal> {
        let value = match &self.json[name] {
            Json::Null => Some(default),
            // rabbitmqadmin sends strings.
            Json::String(text) => text.parse().ok(),
            value => value.as_bool(),
        };
        value.ok_or_else(|| wrong_type(name, "true or false"))
    }

    fn declared(&self) -> Result<Declaration<'_>, Refusal> {
        Ok(Declaration {
            is_durable: self.flag("durable", true)?,
            is_exclusive: false,
            is_auto_delete: self.flag("auto_delete", false)?,
            arguments: Table::of(&self.arguments).unwrap_or_default(),
        })
    }
}

/// The error for an invalid field.
pub fn wrong_type(name: &str, expected: &str) -> Refusal {
    Refusal::precondition_failed(format_args!("{name} must be {expected}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use wire::amqp::FieldValue;

    #[test]
    fn arguments_become_a_table_unless_they_are_too_deep() {
        let body = json!({"arguments": {"x-max-length": 5, "a": [true, null, "x", 1.5, {"b": 1}]}}).to_string();
        let body = Body::read(body.as_bytes()).expect("a body");
        let table = Table::of(&body.arguments).expect("a table");
        assert_eq!(table.find(b"x-max-length"), Some(FieldValue::Int(b'l', 5)));
        let elements: Vec<FieldValue<'_>> = table.find(b"a").expect("it is there").elements().collect();
        assert_eq!(elements.len(), 5);
        assert_eq!(elements[2..4], [FieldValue::Text(b"x"), FieldValue::Double(1.5)]);
        let deep = (0..60).fold(json!({}), |inside, _| json!({"a": inside}));
        assert!(Body::read(json!({"arguments": deep}).to_string().as_bytes()).is_err());
        assert!(Body::read(b"{").is_err() && Body::read(b"").is_ok());
    }
}
