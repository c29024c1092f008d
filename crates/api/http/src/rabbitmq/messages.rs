//! The management API's requests for messages.
//!
//! | POST under `/api/` | |
//! |---|---|
//! | `exchanges/vhost/name/publish` | publishes one message |
//! | `queues/vhost/name/get` | returns messages, and removes or requeues them |
//!
//! Deliberately not here: routing and permissions (`api_amqp::management`).

use super::write::{Body, wrong_type};
use super::{object, text};
use crate::rabbitmq::Context;
use crate::request::Method;
use api_amqp::broker::Vhost;
use api_amqp::management::{self, Outgoing, Received, Settlement};
use api_amqp::refusal::{MethodError, Refusal};
use base::base64;
use engine::job_properties::{number, read_properties, short_text, table_field};
use serde_json::{Map, Value as Json, json};
use std::sync::Arc;
use wire::amqp::Properties;

/// Handles a request for messages, and returns the response. `None` if it is another request.
pub async fn handle(ctx: &mut Context<'_>, vhost: &Arc<Vhost>, segments: &[&str]) -> Result<Option<Json>, MethodError> {
    match (ctx.request.method, segments) {
        (Method::Post, ["exchanges", _, name, "publish"]) => publish(ctx, vhost, name).await.map(Some),
        (Method::Post, ["queues", _, name, "get"]) => get(ctx, vhost, name).await.map(Some),
        _ => Ok(None),
    }
}

/// Publishes the message that the request's body describes.
pub async fn publish(ctx: &mut Context<'_>, vhost: &Arc<Vhost>, exchange: &str) -> Result<Json, MethodError> {
    let body = Body::read(ctx.body)?;
    let payload = required(body.text("payload")?, "payload")?.as_bytes();
    let payload = match required(body.text("payload_encoding")?, "payload_encoding")? {
        "string" => payload.to_vec(),
        "base64" => base64::decode(payload).ok_or_else(|| wrong_type("payload", "in base64"))?,
        _ => return Err(wrong_type("payload_encoding", "string or base64").into()),
    };
    // This also checks that the properties are an object.
    table_field(&body.json, "properties")?;
    let headers = table_field(&body.json["properties"], "headers")?;
    let message = Outgoing {
        exchange: if exchange == "amq.default" { b"" } else { exchange.as_bytes() },
        key: required(short_text(&body.json, "routing_key")?, "routing_key")?,
        properties: read_properties(&body.json["properties"], &headers)?,
        body: &payload,
    };
    let access = ctx.access(vhost);
    Ok(json!({"routed": management::publish(ctx.broker, &access, ctx.executor, ctx.login, &message).await?}))
}

async fn get(ctx: &mut Context<'_>, vhost: &Arc<Vhost>, queue: &str) -> Result<Json, MethodError> {
    let body = Body::read(ctx.body)?;
    let count = required(number(&body.json, "count")?, "count")?;
    let how = match required(body.text("ackmode")?, "ackmode")? {
        "ack_requeue_true" | "reject_requeue_true" => Settlement::Requeue,
        "ack_requeue_false" => Settlement::Ack,
        "reject_requeue_false" => Settlement::Reject,
        other => return Err(Refusal::precondition_failed(format_args!("ackmode: '{other}' is unknown")).into()),
    };
    let prefers_text = match required(body.text("encoding")?, "encoding")? {
        "auto" => true,
        "base64" => false,
        _ => return Err(wrong_type("encoding", "auto or base64").into()),
    };
    let payload_bytes_max = number(&body.json, "truncate")?.unwrap_or(usize::MAX);
    let access = ctx.access(vhost);
    let messages = management::get(ctx.broker, &access, ctx.executor, &queue.as_bytes().into(), (count, how)).await?;
    Ok(messages.iter().map(|message| describe(message, prefers_text, payload_bytes_max)).collect())
}

fn required<T>(value: Option<T>, name: &str) -> Result<T, Refusal> {
    value.ok_or_else(|| Refusal::precondition_failed(format_args!("{name} is missing")))
}

fn describe_properties(properties: &Properties<'_>) -> Map<String, Json> {
    let string = |value: Option<&[u8]>| value.map(|value| Json::from(text(value)));
    let all = [
        ("content_type", string(properties.content_type)),
        ("content_encoding", string(properties.content_encoding)),
        ("headers", properties.headers.map(|headers| object(headers.as_bytes()))),
        ("delivery_mode", properties.delivery_mode.map(Json::from)),
        ("priority", properties.priority.map(Json::from)),
        ("correlation_id", string(properties.correlation_id)),
        ("reply_to", string(properties.reply_to)),
        ("expiration", string(properties.expiration)),
        ("message_id", string(properties.message_id)),
        ("timestamp", properties.timestamp.map(Json::from)),
        ("type", string(properties.kind)),
        ("user_id", string(properties.user_id)),
        ("app_id", string(properties.app_id)),
        ("cluster_id", string(properties.cluster_id)),
    ];
    all.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

/// The exchange, routing key and properties of a message.
pub fn describe_envelope(message: &Received) -> Json {
    json!({
        "exchange": text(&message.exchange),
        "routing_key": text(&message.key),
        "properties": describe_properties(&Properties::decode(&message.properties).unwrap_or_default()),
    })
}

fn describe(message: &Received, prefers_text: bool, payload_bytes_max: usize) -> Json {
    let payload = &message.body[..message.body.len().min(payload_bytes_max)];
    let (payload, encoding) = match str::from_utf8(payload) {
        Ok(text) if prefers_text => (text.to_owned(), "string"),
        _ => (base64::encode(payload), "base64"),
    };
    json!({
        "exchange": text(&message.exchange),
        "routing_key": text(&message.key),
        "redelivered": message.is_redelivered,
        "message_count": message.message_count,
        "properties": describe_properties(&Properties::decode(&message.properties).unwrap_or_default()),
        "payload_bytes": message.body.len(),
        "payload": payload,
        "payload_encoding": encoding,
    })
}
