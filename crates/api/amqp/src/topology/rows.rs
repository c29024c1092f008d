//! The stored format of exchanges, queues and bindings: fields of a hidden hash in the database of their virtual host.
//! Without the feature `amqp-storage`, it is the ordinary key `amqp:topology`.
//!
//! ```text
//! field                                                         value
//! exchange:NAME                                                 1 kind:u8 flags:u8 arguments
//! queue:NAME                                                    1 flags:u8 [owner:u64] arguments
//! binding: source:bytes key:bytes kind:u8 target:bytes arguments    1
//! rule:NAME                                                     1 applies_to:u8 priority:signed pattern:bytes definition
//! vhost                                                         1 name:bytes description:bytes tag:bytes…
//! quorum-by-default                                             1
//! ```
//!
//! With the feature `amqp-vhosts`, the hash also has the rows of the named virtual hosts in that database. Their fields begin
//! with the host's key prefix, `amq.vhost:HOST:`. Only they have the row `vhost`. The row `quorum-by-default`
//! needs that feature, too.
//!
//! With the feature `failover`, a queue can have the flags `OWNED`, which announces the owner, and `CONSUMED`.
//!
//! With the feature `amqp-permissions`, a delivery limit can be negative, and a policy can have `consumer-timeout`.
//!
//! Arguments are an AMQP field table. A value with another first byte was written by a later release.
//!
//! Deliberately not here: the predeclared exchanges, and consumers.

use crate::names::Name;
use crate::topology::named_policies::{AppliesTo, NamedPolicy};
use crate::topology::{Binding, Exchange, ExchangeKind, Target};
use base::Reader;
use base::codec::{put_bytes, put_varint_signed};
use wire::amqp::Table;

/// The hash.
pub const KEY: &[u8] = engine::acl::TOPOLOGY_KEY;

/// The field of a named virtual host.
pub const VHOST_FIELD: &[u8] = b"vhost";

/// The field that exists if the default queue type of a virtual host is `quorum`.
const QUORUM_FIELD: &[u8] = b"quorum-by-default";

const VERSION: u8 = 1;
const DURABLE: u8 = 1;
const AUTO_DELETE: u8 = 1 << 1;
const INTERNAL: u8 = 1 << 2;
const EXCLUSIVE: u8 = 1 << 3;
const OWNED: u8 = 1 << 4;
const CONSUMED: u8 = 1 << 5;

/// A field and its value.
pub type Row = (Vec<u8>, Vec<u8>);

/// A decoded row.
#[derive(Debug)]
pub enum DecodedRow {
    /// An exchange, without its bindings.
    Exchange(Name, Exchange),
    /// A queue.
    Queue(Name, StoredQueue),
    /// A binding of this exchange.
    Binding(Name, Binding),
    /// A policy of the management API.
    NamedPolicy(Name, NamedPolicy),
    /// A named virtual host.
    Vhost(String, Metadata),
    /// The default queue type is `quorum`.
    QuorumByDefault,
}

/// What an operator has written about a named virtual host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// Free text.
    pub description: String,
    /// Labels without any effect.
    pub tags: Vec<String>,
}

/// The stored attributes of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredQueue {
    /// It survives a restart.
    pub is_durable: bool,
    /// It is deleted with its last consumer.
    pub is_auto_delete: bool,
    /// It belongs to one connection.
    pub is_exclusive: bool,
    /// The id of that connection, if it can survive a failover.
    pub owner: Option<u64>,
    /// It is an auto-delete queue that has had a consumer.
    pub was_consumed: bool,
    /// Its arguments, as an encoded field table.
    pub arguments: Box<[u8]>,
}

/// The field of an exchange.
pub fn exchange_field(name: &[u8]) -> Vec<u8> {
    [b"exchange:", name].concat()
}

/// The row of an exchange.
pub fn of_exchange(name: &[u8], exchange: &Exchange) -> Row {
    let flags =
        [(DURABLE, exchange.is_durable), (AUTO_DELETE, exchange.is_auto_delete), (INTERNAL, exchange.is_internal)];
    let head = [VERSION, exchange.kind as u8, sum(&flags)];
    (exchange_field(name), [&head[..], &exchange.arguments].concat())
}

/// The field of a queue.
pub fn queue_field(name: &[u8]) -> Vec<u8> {
    [b"queue:", name].concat()
}

/// The row of a queue.
pub fn of_queue(name: &[u8], queue: &StoredQueue) -> Row {
    let flags = [
        (DURABLE, queue.is_durable),
        (AUTO_DELETE, queue.is_auto_delete),
        (EXCLUSIVE, queue.is_exclusive),
        (OWNED, queue.owner.is_some()),
        (CONSUMED, queue.was_consumed),
    ];
    let mut value = vec![VERSION, sum(&flags)];
    value.extend(queue.owner.into_iter().flat_map(u64::to_le_bytes));
    value.extend_from_slice(&queue.arguments);
    (queue_field(name), value)
}

/// The row of a binding.
pub fn of_binding(source: &[u8], binding: &Binding) -> Row {
    let mut field = b"binding:".to_vec();
    put_bytes(&mut field, source);
    put_bytes(&mut field, &binding.key);
    let (kind, target) = match &binding.target {
        Target::Queue(name) => (0, name),
        Target::Exchange(name) => (1, name),
    };
    field.push(kind);
    put_bytes(&mut field, target);
    field.extend_from_slice(&binding.arguments);
    (field, vec![VERSION])
}

/// The field of a named policy.
pub fn policy_field(name: &[u8]) -> Vec<u8> {
    [b"rule:", name].concat()
}

/// The row of a named policy.
pub fn of_policy(name: &[u8], named_policy: &NamedPolicy) -> Row {
    let mut value = vec![VERSION, named_policy.applies_to as u8];
    put_varint_signed(&mut value, named_policy.priority);
    put_bytes(&mut value, named_policy.pattern.as_bytes());
    value.extend_from_slice(&named_policy.definition);
    (policy_field(name), value)
}

fn decode_policy(value: &[u8]) -> Option<NamedPolicy> {
    let mut reader = Reader::new(value);
    let (applies_to, priority) = (reader.u8().ok()?, reader.varint_signed().ok()?);
    let applies_to = AppliesTo::ALL.into_iter().find(|one| *one as u8 == applies_to)?;
    let pattern = str::from_utf8(reader.bytes().ok()?).ok()?;
    NamedPolicy::new(pattern, applies_to, priority, &Table::of(reader.rest()).ok()?).ok()
}

/// The row of a named virtual host.
pub fn of_vhost(name: &str, metadata: &Metadata) -> Row {
    let mut value = vec![VERSION];
    for text in [name, &metadata.description].into_iter().chain(metadata.tags.iter().map(String::as_str)) {
        put_bytes(&mut value, text.as_bytes());
    }
    (VHOST_FIELD.to_vec(), value)
}

/// The row that makes `quorum` the default queue type.
pub fn of_quorum_by_default() -> Row {
    (QUORUM_FIELD.to_vec(), vec![VERSION])
}

fn decode_vhost(mut value: &[u8]) -> Option<DecodedRow> {
    let mut texts = Vec::new();
    while !value.is_empty() {
        let mut reader = Reader::new(value);
        texts.push(str::from_utf8(reader.bytes().ok()?).ok()?.to_owned());
        value = reader.rest();
    }
    let mut texts = texts.into_iter();
    Some(DecodedRow::Vhost(texts.next()?, Metadata { description: texts.next()?, tags: texts.collect() }))
}

fn sum(flags: &[(u8, bool)]) -> u8 {
    flags.iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag).sum()
}

/// Decodes a row. Returns `None` if it is malformed.
pub fn decode(field: &[u8], value: &[u8]) -> Option<DecodedRow> {
    let value = value.strip_prefix(&[VERSION])?;
    if let Some(name) = field.strip_prefix(b"exchange:") {
        let ([kind, flags], arguments) = value.split_first_chunk()?;
        let kind = ExchangeKind::ALL.into_iter().find(|one| *one as u8 == *kind)?;
        let exchange = Exchange {
            is_durable: flags & DURABLE != 0,
            is_auto_delete: flags & AUTO_DELETE != 0,
            is_internal: flags & INTERNAL != 0,
            ..Exchange::new(kind, table(arguments)?)
        };
        return Some(DecodedRow::Exchange(name.into(), exchange));
    }
    if let Some(name) = field.strip_prefix(b"queue:") {
        let mut reader = Reader::new(value);
        let flags = reader.u8().ok()?;
        let queue = StoredQueue {
            is_durable: flags & DURABLE != 0,
            is_auto_delete: flags & AUTO_DELETE != 0,
            is_exclusive: flags & EXCLUSIVE != 0,
            owner: if flags & OWNED == 0 { None } else { Some(reader.u64().ok()?) },
            was_consumed: flags & CONSUMED != 0,
            arguments: table(reader.rest())?.into(),
        };
        return Some(DecodedRow::Queue(name.into(), queue));
    }
    if field == QUORUM_FIELD {
        return Some(DecodedRow::QuorumByDefault);
    }
    if field == VHOST_FIELD {
        return decode_vhost(value);
    }
    if let Some(name) = field.strip_prefix(b"rule:") {
        return Some(DecodedRow::NamedPolicy(name.into(), decode_policy(value)?));
    }
    let mut reader = Reader::new(field.strip_prefix(b"binding:")?);
    let (source, key) = (reader.bytes().ok()?, reader.bytes().ok()?);
    let (kind, target) = (reader.u8().ok()?, reader.bytes().ok()?.into());
    let target = match kind {
        0 => Target::Queue(target),
        1 => Target::Exchange(target),
        _ => return None,
    };
    let binding = Binding { key: key.into(), target, arguments: table(reader.rest())?.into() };
    Some(DecodedRow::Binding(source.into(), binding))
}

fn table(bytes: &[u8]) -> Option<&[u8]> {
    Table::of(bytes).ok().map(|table| table.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::amqp::FieldValue;
    use wire::amqp::fields::put_entry;

    #[test]
    fn rows_read_back() {
        let mut arguments = Vec::new();
        put_entry(&mut arguments, b"x-expires", &FieldValue::Int(b'I', 5));
        let exchange = Exchange { is_internal: true, ..Exchange::new(ExchangeKind::Topic, &arguments) };
        let (field, value) = of_exchange(b"e:1", &exchange);
        assert_eq!((&field[..], &value[..3]), (&b"exchange:e:1"[..], &[1, 2, 5][..]));
        let Some(DecodedRow::Exchange(name, read_back)) = decode(&field, &value) else { panic!("an exchange") };
        assert_eq!((&name[..], of_exchange(&name, &read_back)), (&b"e:1"[..], (field.clone(), value.clone())));
        let queue = StoredQueue {
            is_durable: false,
            is_auto_delete: true,
            is_exclusive: true,
            owner: Some(1 << 63 | 7),
            was_consumed: true,
            arguments: arguments.clone().into(),
        };
        let (queue_field, queue_value) = of_queue(b"q", &queue);
        let Some(DecodedRow::Queue(name, read_back)) = decode(&queue_field, &queue_value) else { panic!("a queue") };
        assert_eq!((&name[..], read_back), (&b"q"[..], queue));
        for target in [Target::Queue(b"q"[..].into()), Target::Exchange(b"e"[..].into())] {
            let binding = Binding { key: b"a.b"[..].into(), target, arguments: [].into() };
            let (field, value) = of_binding(b"from", &binding);
            let Some(DecodedRow::Binding(source, read_back)) = decode(&field, &value) else { panic!("a binding") };
            assert_eq!((&source[..], read_back), (&b"from"[..], binding));
        }
        let mut definition = Vec::new();
        put_entry(&mut definition, b"expires", &FieldValue::Int(b'I', 5));
        let definition = Table::of(&definition).expect("a table");
        let named_policy = NamedPolicy::new("^a", AppliesTo::Queues, -7, &definition).expect("a rule");
        let (policy_field, policy_value) = of_policy(b"r", &named_policy);
        let Some(DecodedRow::NamedPolicy(name, read_back)) = decode(&policy_field, &policy_value) else {
            panic!("a rule")
        };
        assert_eq!((&name[..], of_policy(&name, &read_back)), (&b"r"[..], (policy_field, policy_value)));
        assert!(decode(&field, &[2, 0, 0]).is_none(), "a later release's");
        assert!(decode(b"other", &value).is_none());
    }
}
