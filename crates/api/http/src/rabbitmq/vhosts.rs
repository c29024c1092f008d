//! The management API's requests that need an administrator: PUT and DELETE `/api/vhosts/name`, and POST
//! `/api/definitions[/vhost]`.

use super::definitions::{self, file::tags_of};
use super::tags;
use super::write::{Body, Changed, wrong_type};
use crate::rabbitmq::Context;
use crate::request::Method;
use api_amqp::broker::{Metadata, Vhost};
use api_amqp::changes;
use api_amqp::refusal::{MethodError, Refusal};
use base::{DB_COUNT, DbId};
use engine::job_properties::number;
use serde_json::{Value as Json, json};

/// Largest description with its tags.
const METADATA_BYTES_MAX: usize = 4096;

/// Creates, changes or deletes a virtual host, or imports definitions. `None` if it is another request.
pub async fn change(ctx: &mut Context<'_>, segments: &[&str]) -> Result<Option<Changed>, MethodError> {
    match (ctx.request.method, segments) {
        (Method::Put, ["vhosts", name]) => {
            check_administrator(ctx)?;
            let body = Body::read(ctx.body)?;
            validate_options(&body)?;
            let put = ctx.broker.put_vhost(name, database_of(&body.json)?, metadata_of(&body.json)?).await?;
            ctx.executor.depend_on(put.token);
            set_default_queue_type(ctx, &put.vhost, &body.json).await?;
            Ok(Some(if put.is_new { Changed::Created } else { Changed::Done }))
        }
        (Method::Delete, ["vhosts", name]) => {
            check_administrator(ctx)?;
            let Some(vhost) = ctx.broker.vhost(name.as_bytes()) else { return Ok(Some(Changed::Missing)) };
            let token = ctx.broker.delete_vhost(&vhost).await?;
            ctx.executor.depend_on(token);
            Ok(Some(Changed::Done))
        }
        (Method::Post, ["definitions"] | ["definitions", _]) => {
            check_administrator(ctx)?;
            definitions::import(ctx, segments.get(1).copied()).await.map(Some)
        }
        _ => Ok(None),
    }
}

/// Applies the field `default_queue_type`, if it is `classic` or `quorum`.
pub async fn set_default_queue_type(ctx: &mut Context<'_>, vhost: &Vhost, json: &Json) -> Result<(), MethodError> {
    let mut given = [json, &json["metadata"]].into_iter().filter_map(|fields| fields["default_queue_type"].as_str());
    let Some(kind) = given.find(|kind| matches!(*kind, "classic" | "quorum")) else { return Ok(()) };
    let mut changes = changes::begin(ctx.broker, vhost).await;
    if kind == "quorum" {
        changes.require_vhosts("default_queue_type")?;
    }
    changes.set_quorum_by_default(kind == "quorum").await?;
    ctx.executor.depend_on(changes.token());
    Ok(())
}

/// Refuses a user that is not an administrator.
pub fn check_administrator(ctx: &mut Context<'_>) -> Result<(), Refusal> {
    if tags::is_administrator(ctx.executor) {
        return Ok(());
    }
    Err(Refusal::access_refused("Not administrator user"))
}

/// Whether listings have a virtual host. The numbered ones exist without being used.
pub fn is_listed(vhost: &Vhost) -> bool {
    vhost.is_named() || vhost.db.0 == 0 || vhost.topology.lock().is_used()
}

/// A virtual host as listings show it.
pub fn describe(vhost: &Vhost) -> Json {
    let Metadata { description, tags } = vhost.metadata.lock().clone();
    let mut described = json!({
        "name": vhost.name,
        "description": description,
        "tags": tags,
        "metadata": {"description": description, "tags": tags},
        "tracing": false,
        "database": vhost.db.0,
    });
    if vhost.topology.lock().is_quorum_by_default {
        described["default_queue_type"] = "quorum".into();
        described["metadata"]["default_queue_type"] = "quorum".into();
    }
    described
}

/// Refuses the options of a virtual host that Larder does not have.
pub fn validate_options(body: &Body) -> Result<(), Refusal> {
    if body.flag("tracing", false)? {
        return Err(Refusal::precondition_failed("tracing is not supported"));
    }
    for fields in [&body.json, &body.json["metadata"]] {
        if !matches!(fields["default_queue_type"].as_str(), None | Some("classic" | "quorum" | "undefined")) {
            return Err(Refusal::precondition_failed("default_queue_type must be classic or quorum"));
        }
        if fields["protected_from_deletion"] == true {
            return Err(Refusal::precondition_failed("protected_from_deletion is not supported"));
        }
    }
    Ok(())
}

/// The field `database`, which RabbitMQ does not have.
pub fn database_of(json: &Json) -> Result<Option<DbId>, Refusal> {
    match number::<u8>(json, "database") {
        Ok(db) if db.is_none_or(|db| usize::from(db) < DB_COUNT) => Ok(db.map(DbId)),
        _ => Err(wrong_type("database", "a number from 0 to 15")),
    }
}

/// The description and the tags, if either is given. Exported definitions have them in the field `metadata`.
pub fn metadata_of(json: &Json) -> Result<Option<Metadata>, Refusal> {
    let field = |name: &str| if json[name].is_null() { &json["metadata"][name] } else { &json[name] };
    let description = match field("description") {
        Json::Null if field("tags").is_null() => return Ok(None),
        Json::Null => String::new(),
        Json::String(text) => text.clone(),
        _ => return Err(wrong_type("description", "a string")),
    };
    let tags = tags_of(field("tags")).ok_or_else(|| wrong_type("tags", "a list of strings"))?;
    if METADATA_BYTES_MAX < description.len() + tags.iter().map(|tag| tag.len() + 1).sum::<usize>() {
        return Err(wrong_type("the description with the tags", "at most 4 KiB"));
    }
    Ok(Some(Metadata { description, tags }))
}
