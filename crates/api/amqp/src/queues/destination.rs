//! A queue that receives a message, and the options of AMQP PUBLISH that its policy asks for.

use crate::broker::{Broker, Vhost};
use crate::names::Name;
use crate::queues::dead_letters::{self, DeadLetterRouter};
use crate::topology::Routed;
use crate::topology::policy::Policy;
use crate::topology::version::RabbitmqVersion;
use service::executor::{CallError, ErrorCode, Executor};
use std::sync::Arc;
use std::time::{Duration, Instant};
use wire::amqp::Properties;

/// A message with a shorter TTL could expire before an available consumer has taken it, so the queue's own timer must not
/// remove it.
const SHORT_TTL_MS: u64 = 100;
/// The `delivery_mode` of a persistent message.
const PERSISTENT: u8 = 2;

/// A queue that receives a message, with the options for storing it there.
pub struct Destination {
    routed: Routed,
    terms: String,
    /// The time after which the queue needs maintenance: the message expires, or its delay ends.
    ttl: Option<Duration>,
    is_persistent: bool,
}

/// Computes the options with which a message is added to a queue.
pub fn address(
    broker: &Broker,
    routed: &Routed,
    properties: &Properties<'_>,
    expiration_ms: Option<u64>,
) -> Destination {
    // A quorum queue treats every message as persistent.
    let is_persistent = routed.is_durable && (properties.delivery_mode == Some(PERSISTENT) || routed.policy.is_quorum);
    if let Some(delay_ms) = routed.delay_ms {
        // Its TTL begins after the delay.
        let (terms, ttl) = (format!("0 - - 0 - {delay_ms}"), Some(Duration::from_millis(delay_ms)));
        return Destination { routed: routed.clone(), terms, ttl, is_persistent };
    }
    let policy = &routed.policy;
    let version = RabbitmqVersion::of(&broker.server);
    let priority = version.priority(policy, properties.priority);
    let ttl_ms = policy.ttl_ms.into_iter().chain(expiration_ms).min();
    // What removes the expired message, in the notation of AMQP PUBLISH.
    let expiry = match ttl_ms {
        Some(_) if policy.dead_letter_exchange.is_some() => 1,
        Some(..SHORT_TTL_MS) => 2,
        _ => 0,
    };
    let ttl = ttl_ms.map_or_else(|| "-".to_owned(), |ms| ms.to_string());
    // With a TTL of 0 no message waits, so those that are about to expire must not fill the queue.
    let stays_empty = policy.ttl_ms == Some(0) && !policy.holds_dead_letters();
    let length = policy.length_max.filter(|limit| policy.refuses && (*limit == 0 || !stays_empty));
    let length = length.map_or_else(|| "-".to_owned(), |limit| limit.to_string());
    let mut terms = format!("{priority} {ttl} {length} {expiry}");
    if let Some(bytes_max) = policy.length_bytes_max {
        // The queue counts bytes even if it drops messages instead of refusing them.
        terms = if policy.refuses { format!("{terms} {bytes_max} - 1") } else { terms + " 0" };
    } else if version.records_sizes() {
        terms += " 0";
    }
    let ttl = ttl_ms.filter(|_| expiry != 0).map(Duration::from_millis);
    Destination { routed: routed.clone(), terms, ttl, is_persistent }
}

impl Destination {
    /// The queue.
    pub fn queue(&self) -> &Name {
        &self.routed.queue
    }

    /// Whether the queue has not been deleted since the message was routed.
    pub fn exists(&self, vhost: &Vhost) -> bool {
        vhost.topology.lock().has(&self.routed)
    }

    /// The key of the queue.
    pub fn key(&self) -> &[u8] {
        &self.routed.key
    }

    /// The effective settings of the queue.
    pub fn policy(&self) -> &Policy {
        &self.routed.policy
    }

    /// Whether RabbitMQ would have the message on disk before it confirms it.
    pub fn is_persistent(&self) -> bool {
        self.is_persistent
    }

    /// The options, in the format of AMQP PUBLISH.
    pub fn terms(&self) -> &str {
        &self.terms
    }

    /// Adds the arguments of AMQP PUBLISH for this queue. With `is_optional`, the command skips it if it is full.
    pub fn add_args<'a>(&'a self, args: &mut Vec<&'a [u8]>, is_optional: bool) {
        args.extend([self.key(), if is_optional { b"TRY" } else { b"ADD" }, self.terms.as_bytes()]);
    }

    /// Whether the queue has `reject-publish` or `reject-publish-dlx`, and no room for this body.
    pub async fn is_full(&self, executor: &mut Executor, body: &[u8]) -> bool {
        let args = [&b"AMQP"[..], b"PUBLISH", b"", body, self.key(), b"CHECK", self.terms.as_bytes()];
        self.routed.policy.refuses
            && matches!(executor.call(&args).await, Err(CallError::Reply(error)) if error.code() == ErrorCode::MaxLen)
    }

    /// A router for the dead letters of the queue.
    pub fn router<'u>(&'u self, broker: &'u Arc<Broker>, vhost: &'u Vhost) -> DeadLetterRouter<'u> {
        DeadLetterRouter::new(broker, vhost, &self.routed.queue, &self.routed.policy)
    }

    /// Schedules expiry and enforces the queue's length limit.
    pub async fn after_publish(&self, broker: &Arc<Broker>, vhost: &Vhost, is_dead_letter: bool) {
        let Routed { queue, policy, .. } = &self.routed;
        if let Some(ttl) = self.ttl.filter(|ttl| !ttl.is_zero()) {
            broker.schedule(vhost, queue, Instant::now() + ttl);
        }
        if policy.drops() || self.ttl == Some(Duration::ZERO) {
            if is_dead_letter {
                // Deferred, because one full queue may dead-letter into another.
                broker.schedule(vhost, queue, Instant::now());
            } else {
                Box::pin(dead_letters::cut_after_adding(broker, vhost, queue, policy)).await;
            }
        }
    }

    /// Whether [`Destination::after_publish`] has anything to do.
    pub fn needs_after_publish(&self) -> bool {
        self.ttl.is_some() || self.routed.policy.drops()
    }
}
