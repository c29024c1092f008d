//! The exchange type `x-delayed-message`: a message with the header `x-delay` is routed that many milliseconds later.
//!
//! ```text
//! publish ─► exchange ─► delayed job in amqp:delayed:EXCHANGE ─► timer ─► the exchange's bindings at that time
//! ```
//!
//! As with RabbitMQ's plugin, the header is negated then, so a message is delayed only once.
//!
//! Invariant: a message leaves the exchange's queue in the journal record that adds it to its targets.

use crate::broker::{Broker, Vhost};
use crate::dead_letters::{self, BATCH_MESSAGES, MoveResult, RETRY, move_message};
use crate::message::{Envelope, MessageReader, QueuedMessage};
use crate::publish::{Destination, address, routing_keys};
use crate::refusal::logged;
use crate::topology::Name;
use base::number::{parse_i64, parse_u64};
use service::executor::{CallError, Executor};
use std::sync::Arc;
use std::time::{Duration, Instant};
use wire::amqp::fields::put_entry;
use wire::amqp::{FieldValue, Properties, Table};

const QUEUE_PREFIX: &[u8] = b"amqp:delayed:";
const HEADER: &[u8] = b"x-delay";

/// The queue in which an exchange keeps its messages.
pub fn queue_of(exchange: &[u8]) -> Name {
    [QUEUE_PREFIX, exchange].concat().into()
}

/// The inverse of [`queue_of`].
pub fn exchange_of(queue: &[u8]) -> Option<&[u8]> {
    queue.strip_prefix(QUEUE_PREFIX)
}

/// The delay that a message asks for. As in RabbitMQ, a value that is not between 1 and 2^32 - 1 means none.
pub fn delay_ms(properties: &Properties<'_>) -> Option<u64> {
    let ms = match properties.headers?.find(HEADER)? {
        FieldValue::Int(_, ms) => ms,
        FieldValue::Float(ms) => ms as i64,
        FieldValue::Double(ms) => ms as i64,
        FieldValue::Text(digits) => parse_i64(digits)?,
        _ => return None,
    };
    u32::try_from(ms).ok().filter(|ms| *ms != 0).map(u64::from)
}

/// The properties of a message whose delay has passed. `buffer` receives its headers.
pub fn after_delay<'p>(properties: &Properties<'p>, buffer: &'p mut Vec<u8>) -> Properties<'p> {
    let Some(ms) = delay_ms(properties) else { return *properties };
    // The plugin writes 32 bits, which Java clients read as an `Integer`.
    let negated = FieldValue::Int(if i32::try_from(ms).is_ok() { b'I' } else { b'l' }, -ms.cast_signed());
    for (name, value) in properties.headers.unwrap_or_default().iter() {
        put_entry(buffer, name, if name == HEADER { &negated } else { &value });
    }
    Properties { headers: Some(Table::of(buffer).expect("it was written here")), ..*properties }
}

/// Routes a batch of the messages that are due in an exchange's queue, and schedules the next call.
pub async fn release(broker: &Arc<Broker>, vhost: &Vhost, queue: &Name) {
    let mut executor = dead_letters::executor(broker, vhost);
    let reply = match executor.call(&[b"AMQP", b"CUT", &vhost.key(queue), b"0", BATCH_MESSAGES]).await {
        Ok(reply) => reply.to_vec(),
        Err(CallError::Reply(error)) if error.is_out_of_space() => {
            return broker.schedule(vhost, queue, Instant::now() + RETRY);
        }
        // The key is no longer a queue, or another node leads.
        Err(_) => return,
    };
    let Some(messages) = MessageReader::read(&reply) else { return };
    if messages.first != 0 {
        let left_ms = (messages.first - broker.server.now().0).max(0).unsigned_abs();
        broker.schedule(vhost, queue, Instant::now() + Duration::from_millis(left_ms));
    }
    let mut failed: Vec<&[u8]> = vec![b"NACK"];
    for message in messages {
        let is_gone = match route(broker, vhost, &mut executor, queue, &message).await {
            MoveResult::Moved => true,
            MoveResult::Unroutable => executor.call(&[b"DELJOB", message.id]).await.is_ok(),
            MoveResult::RetryLater => false,
        };
        if !is_gone {
            failed.push(message.id);
        }
    }
    if 1 < failed.len() {
        // They are delayed again, so that they do not block the messages for other queues.
        let seconds = RETRY.as_secs().to_string();
        failed.extend([b"DELAY", seconds.as_bytes()]);
        _ = logged(executor.call(&failed).await, "postpone delayed messages");
        broker.schedule(vhost, queue, Instant::now() + RETRY);
    }
}

async fn route(
    broker: &Arc<Broker>,
    vhost: &Vhost,
    executor: &mut Executor,
    queue: &Name,
    message: &QueuedMessage<'_>,
) -> MoveResult {
    let (mut headers, mut bytes) = (Vec::new(), Vec::new());
    let properties = after_delay(&Properties::decode(message.envelope.properties).unwrap_or_default(), &mut headers);
    let (exchange, keys) = (exchange_of(queue).unwrap_or(queue), routing_keys(message.envelope.key, &properties));
    let kept = vhost.keep_queues().await;
    let route = vhost.topology.lock().route_all(exchange, &keys, &properties).unwrap_or_default();
    let expiration_ms = properties.expiration.and_then(parse_u64);
    let targets: Vec<Destination> = route.iter().map(|one| address(broker, one, &properties, expiration_ms)).collect();
    properties.encode(&mut bytes);
    let moved = QueuedMessage { envelope: Envelope { properties: &bytes, ..message.envelope }, ..*message };
    let result = move_message(executor, &vhost.key(queue), &moved, &targets, true, None).await;
    drop(kept);
    if matches!(result, MoveResult::Moved) {
        dead_letters::after_move(broker, vhost, &targets).await;
    }
    result
}
