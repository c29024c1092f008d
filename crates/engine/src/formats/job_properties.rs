//! The properties of an AMQP message in JSON, as RabbitMQ's management API writes them. That API and ADDJOB read them here.
//!
//! ```text
//! {"content_type": "application/json", "delivery_mode": 2, "headers": {"task": "shop.ship", "retries": 0}}
//! ```
//!
//! ADDJOB stores them as AMQP PUBLISH stores those of a message that the default exchange has routed (`amqp.rs`).

use crate::formats::vhosts::split_vhost;
use crate::types::error::{Error, refuse};
use base::codec::{put_bytes, put_varint};
use serde_json::Value as Json;
use std::fmt;
use wire::amqp::fields::put_short_text;
use wire::amqp::{FieldValue, Properties, Table};

/// Longest routing key, header name or text property: the protocol has one byte for its length.
const TEXT_BYTES_MAX: usize = 255;
/// Properties must fit into one frame of the size that RabbitMQ's clients use.
const PROPERTIES_BYTES_MAX: usize = (128 << 10) - 20;
/// Longest JSON text that ADDJOB parses, which it does under its locks.
const JSON_BYTES_MAX: usize = 128 << 10;

/// The properties that a job may have.
const JOB_PROPERTIES: [&str; 13] = [
    "app_id",
    "cluster_id",
    "content_encoding",
    "content_type",
    "correlation_id",
    "delivery_mode",
    "headers",
    "message_id",
    "priority",
    "reply_to",
    "timestamp",
    "type",
    "user_id",
];

/// Why some JSON has no form in AMQP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvalidField<'n> {
    /// The field with this name is not what the second text describes.
    WrongType(&'n str, &'static str),
    /// Objects and arrays are nested too deeply.
    TooDeep,
}

impl fmt::Display for InvalidField<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            InvalidField::WrongType(name, expected) => write!(f, "{name} must be {expected}"),
            InvalidField::TooDeep => f.write_str("the arguments are nested too deeply"),
        }
    }
}

impl From<InvalidField<'_>> for Error {
    fn from(invalid: InvalidField<'_>) -> Error {
        refuse!("ERR {invalid}")
    }
}

/// A field that is a non-negative integer. `rabbitmqadmin` sends it as a string.
pub fn number<'n, T: TryFrom<u64>>(json: &Json, name: &'n str) -> Result<Option<T>, InvalidField<'n>> {
    let number = match &json[name] {
        Json::Null => return Ok(None),
        Json::String(digits) => digits.parse().ok(),
        value => value.as_u64(),
    };
    let number = number.and_then(|number| T::try_from(number).ok());
    number.map(Some).ok_or(InvalidField::WrongType(name, "a non-negative integer in its range"))
}

/// A field that is a short text of the protocol.
pub fn short_text<'j, 'n>(json: &'j Json, name: &'n str) -> Result<Option<&'j [u8]>, InvalidField<'n>> {
    match &json[name] {
        Json::Null => Ok(None),
        Json::String(text) if text.len() <= TEXT_BYTES_MAX => Ok(Some(text.as_bytes())),
        _ => Err(InvalidField::WrongType(name, "a string of at most 255 bytes")),
    }
}

/// A field as a table of the protocol. If it is missing, the table is empty.
pub fn table_field<'n>(json: &Json, name: &'n str) -> Result<Vec<u8>, InvalidField<'n>> {
    match &json[name] {
        // PHP encodes an empty map as an array.
        Json::Array(values) if values.is_empty() => Ok(Vec::new()),
        value @ (Json::Null | Json::Object(_)) => table_of(value).ok_or(InvalidField::TooDeep),
        _ => Err(InvalidField::WrongType(name, "an object")),
    }
}

/// An object as a table of the protocol. `None` if it is nested too deeply.
fn table_of(json: &Json) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    for (name, value) in json.as_object().into_iter().flatten() {
        put_short_text(&mut bytes, name.as_bytes());
        put_value(&mut bytes, value)?;
    }
    Table::of(&bytes).is_ok().then_some(bytes)
}

fn put_value(out: &mut Vec<u8>, json: &Json) -> Option<()> {
    match json {
        Json::Null => FieldValue::Void.encode(out),
        Json::Bool(value) => FieldValue::Bool(*value).encode(out),
        Json::Number(number) => match number.as_i64() {
            Some(number) => FieldValue::Int(b'l', number).encode(out),
            None => FieldValue::Double(number.as_f64().unwrap_or(0.0)).encode(out),
        },
        Json::String(value) => FieldValue::Text(value.as_bytes()).encode(out),
        Json::Array(values) => {
            let mut inside = Vec::new();
            values.iter().try_for_each(|value| put_value(&mut inside, value))?;
            FieldValue::Array(&inside).encode(out);
        }
        Json::Object(_) => FieldValue::Table(Table::of(&table_of(json)?).ok()?).encode(out),
    }
    Some(())
}

/// Reads the properties in an object, and ignores its other fields. `headers` is its [`table_field`] of that name.
pub fn read_properties<'p>(json: &'p Json, headers: &'p [u8]) -> Result<Properties<'p>, InvalidField<'static>> {
    let properties = Properties {
        content_type: short_text(json, "content_type")?,
        content_encoding: short_text(json, "content_encoding")?,
        headers: Table::of(headers).ok().filter(|_| !json["headers"].is_null()),
        delivery_mode: number(json, "delivery_mode")?,
        priority: number(json, "priority")?,
        correlation_id: short_text(json, "correlation_id")?,
        reply_to: short_text(json, "reply_to")?,
        expiration: short_text(json, "expiration")?,
        message_id: short_text(json, "message_id")?,
        timestamp: number(json, "timestamp")?,
        kind: short_text(json, "type")?,
        user_id: short_text(json, "user_id")?,
        app_id: short_text(json, "app_id")?,
        cluster_id: short_text(json, "cluster_id")?,
    };
    let mut encoded = Vec::new();
    properties.encode(&mut encoded);
    if PROPERTIES_BYTES_MAX < encoded.len() {
        return Err(TOO_LARGE);
    }
    Ok(properties)
}

const TOO_LARGE: InvalidField<'static> = InvalidField::WrongType("properties", "smaller than 128 KiB");

/// What is stored with a job of `queue` for the properties in `text`, which `user` has given.
pub fn job_headers(text: &[u8], queue: &[u8], user: &[u8]) -> Result<Vec<u8>, Error> {
    if JSON_BYTES_MAX < text.len() {
        return Err(TOO_LARGE.into());
    }
    let Ok(json @ Json::Object(_)) = serde_json::from_slice(text) else {
        return Err(InvalidField::WrongType("properties", "a JSON object").into());
    };
    ensure_known_names(&json)?;
    let headers = table_field(&json, "headers")?;
    let properties = read_properties(&json, &headers)?;
    // Consumers rely on this property, because the AMQP listener verifies it.
    if properties.user_id.is_some_and(|claimed| claimed != user) {
        return Err(Error::text("NOPERM the property user_id must be the name of the connection's user"));
    }
    let mut stored = Vec::new();
    // The queue's own timer expires the job.
    put_varint(&mut stored, 0);
    put_bytes(&mut stored, b"");
    put_bytes(&mut stored, split_vhost(queue).1);
    properties.encode(&mut stored);
    Ok(stored)
}

/// Refuses the properties and headers that would not do what they say.
fn ensure_known_names(json: &Json) -> Result<(), Error> {
    for name in json.as_object().into_iter().flat_map(serde_json::Map::keys) {
        if name == "expiration" {
            return Err(Error::text("ERR a job has no property expiration; use the option TTL"));
        }
        if !JOB_PROPERTIES.contains(&name.as_str()) {
            return Err(refuse!("ERR unknown property '{name:.64}'; a job can have {}", JOB_PROPERTIES.join(", ")));
        }
    }
    for name in json["headers"].as_object().into_iter().flat_map(serde_json::Map::keys) {
        // A dead letter is routed by these, also to queues for which the user has no permission.
        if name == "CC" || name == "BCC" {
            return Err(refuse!("ERR a job has no header {name}, because it is added to one queue"));
        }
        if TEXT_BYTES_MAX < name.len() {
            return Err(InvalidField::WrongType("the name of a header", "at most 255 bytes long").into());
        }
    }
    Ok(())
}
