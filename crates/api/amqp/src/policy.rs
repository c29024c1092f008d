//! The arguments with which a queue was declared, as far as they change what the server does.

use crate::refusal::Refusal;
use crate::topology::Name;
use std::time::Duration;
use wire::amqp::{FieldValue, Table};

/// See the module's text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// How long a message may wait.
    pub ttl_ms: Option<u64>,
    /// How long the queue may be unused.
    pub expires: Option<Duration>,
    /// How many messages may wait.
    pub length_max: Option<u64>,
    /// How many bytes their bodies may have together.
    pub length_bytes_max: Option<u64>,
    /// A full queue refuses messages instead of dropping the oldest.
    pub refuses: bool,
    /// Refused messages are dead letters.
    pub buries_refused: bool,
    /// The exchange for dead letters.
    pub dead_letters_to: Option<Name>,
    /// The routing key that they get; their own if there is none.
    pub dead_letter_key: Option<Name>,
    /// Priorities above it count as this one.
    pub priority_max: u8,
    /// A message that comes back more often is dead.
    pub returns_max: Option<u64>,
    /// Only one consumer gets messages at a time.
    pub has_single_consumer: bool,
    /// It was declared as a quorum queue.
    pub is_quorum: bool,
}

/// The smaller of two limits, if there are any.
fn least<T: Ord>(one: Option<T>, other: Option<T>) -> Option<T> {
    one.into_iter().chain(other).min()
}

impl Policy {
    /// What holds for a queue with these arguments if `rule` holds for it, too: the smaller limits, and from the rule what
    /// the queue does not say itself.
    #[must_use]
    pub fn with(self, rule: &Policy) -> Policy {
        let rule = rule.clone();
        let has_exchange = self.dead_letters_to.is_some();
        Policy {
            ttl_ms: least(self.ttl_ms, rule.ttl_ms),
            expires: least(self.expires, rule.expires),
            length_max: least(self.length_max, rule.length_max),
            length_bytes_max: least(self.length_bytes_max, rule.length_bytes_max),
            refuses: self.refuses || rule.refuses,
            buries_refused: self.buries_refused || rule.buries_refused,
            dead_letters_to: self.dead_letters_to.or(rule.dead_letters_to),
            dead_letter_key: self.dead_letter_key.or(rule.dead_letter_key.filter(|_| !has_exchange)),
            returns_max: least(self.returns_max, rule.returns_max),
            priority_max: self.priority_max,
            has_single_consumer: self.has_single_consumer,
            is_quorum: self.is_quorum,
        }
    }

    /// Whether the queue drops its oldest messages when it has too many.
    pub fn drops(&self) -> bool {
        !self.refuses && (self.length_max.is_some() || self.length_bytes_max.is_some())
    }

    /// Reads the arguments of the queue `queue` in `vhost`.
    ///
    /// # Errors
    /// RabbitMQ would not accept them, or a kind of queue is asked for that does not exist here.
    pub fn read(arguments: &Table<'_>, queue: &str, vhost: &str) -> Result<Policy, Refusal> {
        let mut policy = Policy::default();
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
                "x-delivery-limit" => policy.returns_max = Some(number()?),
                "x-max-priority" => policy.priority_max = number()?.min(255) as u8,
                "x-dead-letter-exchange" => policy.dead_letters_to = Some(text()?.into()),
                "x-dead-letter-routing-key" => policy.dead_letter_key = Some(text()?.into()),
                "x-single-active-consumer" => policy.has_single_consumer = value == FieldValue::Bool(true),
                "x-max-length-bytes" => policy.length_bytes_max = Some(number()?),
                "x-overflow" => match text()? {
                    b"drop-head" => {}
                    b"reject-publish" => policy.refuses = true,
                    b"reject-publish-dlx" => (policy.refuses, policy.buries_refused) = (true, true),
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
        if policy.dead_letter_key.is_some() && policy.dead_letters_to.is_none() {
            return Err(Refusal::precondition_failed(format_args!(
                "invalid arg 'x-dead-letter-routing-key' for queue '{queue}' in vhost '{vhost}': routing_key_but_no_dlx_defined"
            )));
        }
        Ok(policy)
    }
}
