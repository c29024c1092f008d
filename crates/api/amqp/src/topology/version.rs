//! What depends on `amqp-rabbitmq-version`: the delivery limit, the requeueing and the priorities of quorum queues,
//! which messages have a recorded size, and the headers of dead letters.
//!
//! The setting can change at any time, so a [`Policy`] has only what was declared, and each use asks here.
//!
//! Source: the quorum queues of RabbitMQ 4.2.

use crate::topology::policy::Policy;
use config::SettingId;
use service::Server;

/// The delivery limit of a quorum queue that has none of its own.
const DEFAULT_DELIVERY_LIMIT: u64 = 20;
/// A quorum queue has two priorities. This is the greatest value that counts as the normal one.
const NORMAL_PRIORITY_MAX: u8 = 4;

/// The major version of RabbitMQ whose quorum queues are imitated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RabbitmqVersion {
    /// A quorum queue behaves as a classic one.
    Three,
    /// A quorum queue has a delivery limit and two priorities.
    Four,
}

impl RabbitmqVersion {
    /// The present setting.
    pub fn of(server: &Server) -> RabbitmqVersion {
        match server.settings.number(const { SettingId::of("amqp-rabbitmq-version") }) {
            4 => RabbitmqVersion::Four,
            _ => RabbitmqVersion::Three,
        }
    }

    fn affects(self, policy: &Policy) -> bool {
        self == RabbitmqVersion::Four && policy.is_quorum
    }

    /// A message that is requeued more often is dead-lettered.
    pub fn delivery_limit(self, policy: &Policy) -> Option<u64> {
        let has_default = self.affects(policy) && !policy.has_negative_delivery_limit;
        policy.delivery_limit.or(has_default.then_some(DEFAULT_DELIVERY_LIMIT))
    }

    /// Whether a message that its consumer requeues goes to the back. Without a limit, it would otherwise block the queue for good.
    pub fn requeues_at_back(self, policy: &Policy) -> bool {
        self.affects(policy) && self.delivery_limit(policy).is_none()
    }

    /// Whether every queue records the sizes of its messages. Then a `max-length-bytes` that is set later counts them, too.
    pub fn records_sizes(self) -> bool {
        self == RabbitmqVersion::Four
    }

    /// Whether a dead letter has the headers `x-last-death-*`.
    pub fn names_last_death(self) -> bool {
        self == RabbitmqVersion::Four
    }

    /// Whether the queue has a high and a normal priority, which take turns.
    pub fn has_two_priorities(self, policy: &Policy) -> bool {
        self.affects(policy) && policy.priority_max == 0
    }

    /// The priority with which the queue stores a message that has this property.
    pub fn priority(self, policy: &Policy, property: Option<u8>) -> u8 {
        let priority = property.unwrap_or(0);
        if self.has_two_priorities(policy) {
            u8::from(NORMAL_PRIORITY_MAX < priority)
        } else {
            priority.min(policy.priority_max)
        }
    }
}
