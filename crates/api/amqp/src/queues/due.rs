//! Routes the messages of a delayed-message exchange when they are due.
//!
//! Invariant: a message leaves the exchange's queue in the journal record that adds it to its targets.

use crate::broker::{Broker, RETRY, Vhost};
use crate::message::{Envelope, MessageReader, QueuedMessage};
use crate::names::Name;
use crate::queues::dead_letters::{self, BATCH_MESSAGES, MoveResult, move_message};
use crate::queues::destination::{Destination, address};
use crate::queues::route::routing_keys;
use crate::refusal::logged;
use crate::topology::delayed::{after_delay, exchange_of};
use base::number::parse_u64;
use service::executor::{CallError, Executor};
use std::sync::Arc;
use std::time::{Duration, Instant};
use wire::amqp::Properties;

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
