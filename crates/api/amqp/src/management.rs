//! Publishes and gets messages without a channel, for the management API. The same routing, limits and permissions apply
//! as over AMQP.
//!
//! Invariant: no message is still leased when a function returns, unless a command has failed.

use crate::access::{Access, Permission, Resource};
use crate::broker::Broker;
use crate::broker::direct_reply::REPLY_TO;
use crate::message::{Envelope, MessageReader, QueuedMessage, visible_properties};
use crate::names::{Name, text};
use crate::queues::dead_letters::{self, Reason};
use crate::queues::destination::{Destination, address};
use crate::queues::route::{route, validate_properties};
use crate::queues::store::{Publication, needs_sync};
use crate::refusal::{MethodError, Refusal};
use crate::topology::delayed;
use crate::topology::version::RabbitmqVersion;
use crate::validation::no_queue;
use service::executor::{CallError, Executor};
use service::socket::End;
use std::sync::Arc;
use std::time::Instant;
use wire::amqp::Properties;
use wire::value::Value;

pub use crate::message::Settlement;

/// One call of [`get`] returns at most this many messages, and stops after this many bytes.
const MESSAGES_MAX: u64 = 1000;
const BYTES_MAX: &[u8] = b"16777216";

/// A message to publish.
pub struct Outgoing<'o> {
    /// The exchange.
    pub exchange: &'o [u8],
    /// The routing key.
    pub key: &'o [u8],
    /// Its properties.
    pub properties: Properties<'o>,
    /// Its body.
    pub body: &'o [u8],
}

/// A message that [`get`] has returned.
pub struct Received {
    /// The exchange that it was published to.
    pub exchange: Vec<u8>,
    /// Its routing key.
    pub key: Vec<u8>,
    /// Its properties, encoded.
    pub properties: Vec<u8>,
    /// Its body.
    pub body: Vec<u8>,
    /// It was delivered before.
    pub is_redelivered: bool,
    /// How many messages were ready behind it.
    pub message_count: u64,
}

/// Publishes a message for the user that logged in as `login`. Returns whether it was routed. `client` is the executor
/// whose response must wait for the commit.
pub async fn publish(
    broker: &Arc<Broker>,
    access: &Access,
    client: &mut Executor,
    login: &str,
    message: &Outgoing<'_>,
) -> Result<bool, MethodError> {
    let Outgoing { exchange, key, properties, body } = message;
    let expiration_ms = validate_properties(access, login, properties)?;
    if properties.reply_to == Some(REPLY_TO) {
        return Err(Refusal::precondition_failed("fast reply consumer does not exist").into());
    }
    let (mut bytes, mut encoded) = (Vec::new(), Vec::new());
    properties.encode(&mut bytes);
    if exchange.is_empty() && key.starts_with(REPLY_TO) {
        access.check_direct_reply()?;
        return Ok(broker.deliver_direct_reply(access.vhost(), key, &bytes, body, None));
    }
    let kept = access.vhost().keep_queues().await;
    let route = route(access, exchange, key, properties, false)?;
    if route.is_empty() {
        return Ok(false);
    }
    let targets: Vec<Destination> = route.iter().map(|one| address(broker, one, properties, expiration_ms)).collect();
    let envelope = Envelope { exchange, key, properties: &bytes };
    envelope.encode(&mut encoded);
    let publication = Publication { envelope, headers: &encoded, body, targets: &targets, receipt: None };
    // The user needs no permission for the queues that are bound to the exchange.
    let mut executor = broker.executor(access.vhost());
    let is_complete = publication.store(broker, access.vhost(), kept, &mut executor).await?;
    client.depend_on(executor.commit_token());
    if !is_complete {
        return Err(Refusal::precondition_failed("Unable to publish message. Check queue limits.").into());
    }
    if needs_sync(broker, targets.iter()) {
        executor.wait_synced().await.map_err(|_| End::Io)?;
    }
    Ok(true)
}

/// The first message in a reply of AMQP READ, without its body.
pub fn first_of_reply(reply: &[u8]) -> Option<Received> {
    let message = MessageReader::read(reply)?.next()?;
    Some(Received {
        exchange: message.envelope.exchange.to_vec(),
        key: message.envelope.key.to_vec(),
        properties: visible_properties(message.envelope.properties, None).into_owned(),
        body: Vec::new(),
        is_redelivered: message.attempts != 0,
        message_count: 0,
    })
}

/// The earlier `timestamp` property of the first ready and the first unacknowledged message, in a reply of AMQP STAT.
pub fn head_timestamp(reply: &Value) -> Option<u64> {
    let timestamp = |name: &str| {
        let envelope = Envelope::decode(reply.field(name)?.as_bytes()?, b"");
        Properties::decode(envelope.properties).ok()?.timestamp
    };
    ["headers", "leased-headers"].into_iter().filter_map(timestamp).min()
}

/// The number of messages that wait in a delayed-message exchange. `client` is as for [`publish`].
pub async fn delayed_count(
    broker: &Broker,
    access: &Access,
    client: &mut Executor,
    exchange: &[u8],
) -> Result<i64, CallError> {
    let (key, mut executor) =
        (access.vhost().key(&delayed::queue_of(exchange)).to_vec(), broker.executor(access.vhost()));
    let statistics = executor.query(&[b"QSTAT", &key]).await?;
    client.depend_on(executor.commit_token());
    Ok(["delayed", "len", "leased"].into_iter().filter_map(|name| statistics.field(name)).map(Value::integer).sum())
}

/// Takes up to `count` messages from a queue, and settles them at once. `client` is as for [`publish`].
pub async fn get(
    broker: &Arc<Broker>,
    access: &Access,
    client: &mut Executor,
    queue: &Name,
    (count, how): (u64, Settlement),
) -> Result<Vec<Received>, MethodError> {
    access.check(Permission::Consume, Resource::Queue, queue)?;
    let vhost = access.vhost();
    let policy = {
        let mut topology = vhost.topology.lock();
        let declared = topology.queues.get_mut(queue).ok_or_else(|| no_queue(queue, vhost))?;
        if declared.owner.is_some() {
            return Err(
                Refusal::resource_locked(format_args!("queue '{}' belongs to a connection", text(queue))).into()
            );
        }
        declared.used_at = Instant::now();
        Arc::clone(&declared.policy)
    };
    let (mut executor, count) = (broker.executor(vhost), count.min(MESSAGES_MAX).to_string());
    let version = RabbitmqVersion::of(&broker.server);
    let reply = executor
        .call(&[b"AMQP", b"TAKE", b"management", b"0", BYTES_MAX, &vhost.key(queue), count.as_bytes()])
        .await?
        .to_vec();
    let Some(messages) = MessageReader::read(&reply) else { return Ok(Vec::new()) };
    let left = messages.first.unsigned_abs();
    let messages: Vec<QueuedMessage<'_>> = messages.collect();
    let redelivered_count = messages.iter().filter(|message| message.attempts != 0).count();
    vhost.count_gets(queue, how == Settlement::Ack, messages.len() as u64, redelivered_count as u64);
    let (mut settled, mut dead) = (Vec::new(), Vec::new());
    for message in &messages {
        let is_dead = match how {
            Settlement::Ack => false,
            Settlement::Requeue => version.delivery_limit(&policy).is_some_and(|limit| limit <= message.attempts),
            Settlement::Reject => true,
        };
        if is_dead { dead.push(message.id.to_vec()) } else { settled.push(message.id) }
    }
    let reason = if how == Settlement::Reject { Reason::Rejected } else { Reason::DeliveryLimit };
    let unread = dead_letters::discard(broker, vhost, queue, &policy, &dead, reason).await?;
    settled.extend(unread.iter().map(Vec::as_slice));
    if !settled.is_empty() {
        settled.insert(0, if how == Settlement::Ack { b"FASTACK" } else { b"ENQUEUE" });
        executor.call(&settled).await?;
        // A requeued message may have expired, or may exceed the length limit.
        broker.schedule(vhost, queue, Instant::now());
    }
    client.depend_on(executor.commit_token());
    let received = messages.iter().enumerate().map(|(index, message)| {
        let delivery_count = policy.counts_deliveries().then_some(message.attempts);
        Received {
            exchange: message.envelope.exchange.to_vec(),
            key: message.envelope.key.to_vec(),
            properties: visible_properties(message.envelope.properties, delivery_count).into_owned(),
            body: message.body.to_vec(),
            is_redelivered: message.attempts != 0,
            message_count: left + (messages.len() - index - 1) as u64,
        }
    });
    Ok(received.collect())
}
