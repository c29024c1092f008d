//! Parses the queue arguments that affect the server's behaviour.

use crate::names::Name;
use crate::refusal::Refusal;
use std::num::NonZeroU64;
use std::time::Duration;
use wire::amqp::{FieldValue, Table};

/// The limits, expiry and dead-letter settings of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// The message TTL.
    pub ttl_ms: Option<u64>,
    /// How long the queue may be unused.
    pub expires: Option<Duration>,
    /// The maximum number of ready messages.
    pub length_max: Option<u64>,
    /// The maximum total size of their bodies.
    pub length_bytes_max: Option<u64>,
    /// A full queue refuses messages instead of dropping the oldest.
    pub refuses: bool,
    /// Refused messages are dead-lettered.
    pub dead_letters_refused: bool,
    /// An overflow behaviour is set, even if it is the default one.
    pub has_overflow: bool,
    /// The dead-letter exchange.
    pub dead_letter_exchange: Option<Name>,
    /// The routing key for dead letters. By default they keep their own.
    pub dead_letter_key: Option<Name>,
    /// Whether the dead-letter strategy is `at-least-once`, if one is set.
    pub is_at_least_once: Option<bool>,
    /// Priorities above it count as this one.
    pub priority_max: u8,
    /// The declared delivery limit. See [`RabbitmqVersion::delivery_limit`](crate::topology::version::RabbitmqVersion::delivery_limit).
    pub delivery_limit: Option<u64>,
    /// A negative one was declared, which turns the default off.
    pub has_negative_delivery_limit: bool,
    /// A delivery that stays unacknowledged for this long closes its channel.
    pub consumer_timeout_ms: Option<NonZeroU64>,
    /// Only one consumer gets messages at a time.
    pub has_single_consumer: bool,
    /// It was declared as a quorum queue.
    pub is_quorum: bool,
}

/// The smaller of two limits, if there are any.
fn least<T: Ord>(one: Option<T>, other: Option<T>) -> Option<T> {
    one.into_iter().chain(other).min()
}

/// Whether a dead-letter strategy is `at-least-once`. Returns `None` if it is invalid.
pub fn is_at_least_once(strategy: &FieldValue<'_>) -> Option<bool> {
    match strategy.as_text()? {
        b"at-least-once" => Some(true),
        b"at-most-once" => Some(false),
        _ => None,
    }
}

/// Whether a delivery limit means that there is none. Releases without the feature `amqp-permissions` cannot read such a value.
pub fn is_unlimited(delivery_limit: &FieldValue<'_>) -> bool {
    delivery_limit.as_int().is_some_and(i64::is_negative)
}

impl Policy {
    /// Merges a queue's own arguments with a named policy. The smaller of two limits applies. For other settings, the
    /// queue's own arguments take precedence.
    #[must_use]
    pub fn with(self, named_policy: &Policy) -> Policy {
        let named_policy = named_policy.clone();
        let has_exchange = self.dead_letter_exchange.is_some();
        let overflow = if self.has_overflow { &self } else { &named_policy };
        let Policy { refuses, dead_letters_refused, has_overflow, .. } = *overflow;
        Policy {
            ttl_ms: least(self.ttl_ms, named_policy.ttl_ms),
            expires: least(self.expires, named_policy.expires),
            length_max: least(self.length_max, named_policy.length_max),
            length_bytes_max: least(self.length_bytes_max, named_policy.length_bytes_max),
            refuses,
            dead_letters_refused,
            has_overflow,
            dead_letter_exchange: self.dead_letter_exchange.or(named_policy.dead_letter_exchange),
            dead_letter_key: self.dead_letter_key.or(named_policy.dead_letter_key.filter(|_| !has_exchange)),
            is_at_least_once: self.is_at_least_once.or(named_policy.is_at_least_once),
            delivery_limit: least(self.delivery_limit, named_policy.delivery_limit),
            has_negative_delivery_limit: self.has_negative_delivery_limit || named_policy.has_negative_delivery_limit,
            consumer_timeout_ms: least(self.consumer_timeout_ms, named_policy.consumer_timeout_ms),
            priority_max: self.priority_max,
            has_single_consumer: self.has_single_consumer,
            is_quorum: self.is_quorum,
        }
    }

    /// Whether the queue drops its oldest messages when it has too many.
    pub fn drops(&self) -> bool {
        !self.refuses && (self.length_max.is_some() || self.length_bytes_max.is_some())
    }

    /// Whether the length limits allow `count` ready messages with `bytes` in all.
    pub fn has_room_for(&self, count: usize, bytes: usize) -> bool {
        self.length_max.is_none_or(|limit| count as u64 <= limit)
            && self.length_bytes_max.is_none_or(|limit| bytes as u64 <= limit)
    }

    /// Whether the queue keeps a dead message until all of its targets accept it. As in RabbitMQ, this needs
    /// `reject-publish`, because nothing else would limit the number of such messages.
    pub fn holds_dead_letters(&self) -> bool {
        self.is_at_least_once == Some(true) && self.refuses && self.dead_letter_exchange.is_some()
    }

    /// Whether deliveries have the header `x-delivery-count`.
    pub fn counts_deliveries(&self) -> bool {
        self.is_quorum || self.delivery_limit.is_some()
    }

    /// Reads the arguments of the queue `queue` in `vhost`.
    ///
    /// # Errors
    /// The arguments are invalid, or ask for an unsupported queue type.
    pub fn read(arguments: &Table<'_>, queue: &str, vhost: &str) -> Result<Policy, Refusal> {
        let mut policy = Policy { has_overflow: arguments.find(b"x-overflow").is_some(), ..Policy::default() };
        for (name, value) in arguments.iter() {
            let name = String::from_utf8_lossy(name);
            let invalid = |what: &str| {
                Refusal::precondition_failed(format_args!(
                    "invalid arg '{name}' for queue '{queue}' in vhost '{vhost}': {what}"
                ))
            };
            let number = || match value.as_int() {
                Some(number) => u64::try_from(number).map_err(|_| invalid(&format!("{{value_negative,{number}}}"))),
                None => Err(invalid("{unacceptable_type,a number is needed}")),
            };
            let text = || value.as_text().ok_or_else(|| invalid("{unacceptable_type,a text is needed}"));
            match &*name {
                "x-message-ttl" => policy.ttl_ms = Some(number()?),
                "x-expires" => match number()? {
                    0 => return Err(invalid("{value_zero,0}")),
                    ms => policy.expires = Some(Duration::from_millis(ms)),
                },
                "x-max-length" => policy.length_max = Some(number()?),
                "x-delivery-limit" if is_unlimited(&value) => policy.has_negative_delivery_limit = true,
                // Earlier releases accepted any value, so an invalid one has no effect.
                "x-consumer-timeout" => policy.consumer_timeout_ms = number().ok().and_then(NonZeroU64::new),
                "x-delivery-limit" => policy.delivery_limit = Some(number()?),
                "x-max-priority" => policy.priority_max = number()?.min(255) as u8,
                "x-dead-letter-exchange" => policy.dead_letter_exchange = Some(text()?.into()),
                "x-dead-letter-routing-key" => policy.dead_letter_key = Some(text()?.into()),
                // A stored queue may have an invalid value, so it is refused elsewhere.
                "x-dead-letter-strategy" => policy.is_at_least_once = is_at_least_once(&value),
                "x-single-active-consumer" => policy.has_single_consumer = value == FieldValue::Bool(true),
                "x-max-length-bytes" => policy.length_bytes_max = Some(number()?),
                "x-overflow" => match text()? {
                    b"drop-head" => {}
                    b"reject-publish" => policy.refuses = true,
                    b"reject-publish-dlx" => (policy.refuses, policy.dead_letters_refused) = (true, true),
                    other => {
                        let other = String::from_utf8_lossy(other);
                        return Err(invalid(&format!("{{unknown_overflow_type,<<\"{other}\">>}}")));
                    }
                },
                "x-queue-type" => match text()? {
                    b"classic" => {}
                    b"quorum" => policy.is_quorum = true,
                    b"stream" => return Err(Refusal::not_implemented("queues of the type 'stream'")),
                    _ => return Err(invalid("{unsupported_queue_type}")),
                },
                _ => {}
            }
        }
        if policy.dead_letter_key.is_some() && policy.dead_letter_exchange.is_none() {
            return Err(Refusal::precondition_failed(format_args!(
                "invalid arg 'x-dead-letter-routing-key' for queue '{queue}' in vhost '{vhost}': routing_key_but_no_dlx_defined"
            )));
        }
        Ok(policy)
    }
}
