//! Closes a channel that leaves a delivery unacknowledged for too long: RabbitMQ's `consumer-timeout`.
//!
//! A delivery gets its deadline when it is sent, and again after a failover. Without a timeout, nothing here reads a clock.
//!
//! Invariant: a connection checks no later than [`CHECK_INTERVAL`] after the earliest deadline of its deliveries.

use crate::broker::vhost::queue_of_id;
use crate::connection::AmqpConnection;
use crate::connection::channel::AckDeadline;
use crate::refusal::Refusal;
use config::SettingId;
use service::socket::End;
use std::num::NonZeroU64;
use std::time::Duration;
use tokio::time::Instant;

/// The shortest time between two checks, each of which reads all unacknowledged deliveries.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

impl AmqpConnection {
    /// The deadline for the messages of a queue that are delivered now. The connection will check it.
    pub(super) fn ack_deadline(&mut self, queue: &[u8]) -> Option<AckDeadline> {
        let of_queue = self.vhost.as_ref()?.topology.lock().queues.get(queue)?.policy.consumer_timeout_ms;
        let setting = self.broker.server.settings.number(const { SettingId::of("amqp-consumer-timeout") });
        let timeout_ms = of_queue.or(NonZeroU64::new(setting.unsigned_abs()))?;
        // The timer cannot represent every number, and this one is 49 days.
        let at = Instant::now() + Duration::from_millis(u32::try_from(timeout_ms.get()).ok()?.into());
        self.ack_check_at = Some(self.ack_check_at.map_or(at, |earlier| earlier.min(at)));
        Some(AckDeadline { at, timeout_ms })
    }

    /// Gives the deliveries that a session has restored their deadlines.
    pub(super) fn restart_ack_deadlines(&mut self) {
        let mut channels = std::mem::take(&mut self.channels);
        for delivery in channels.values_mut().flat_map(|channel| channel.unacked.values_mut()) {
            delivery.deadline = queue_of_id(&delivery.id).and_then(|queue| self.ack_deadline(queue));
        }
        self.channels = channels;
    }

    /// Closes the channels that have missed a deadline, which requeues their messages.
    pub(super) async fn enforce_ack_deadlines(&mut self) -> Result<(), End> {
        let now = Instant::now();
        let (mut late, mut next) = (Vec::new(), None::<Instant>);
        for (number, channel) in &self.channels {
            let unacked = channel.unacked.values().filter_map(|delivery| delivery.deadline);
            let first = unacked.min_by_key(|deadline| deadline.at);
            // Requeueing would wait for the end of a pause, and heartbeats with it.
            late.extend(
                first.filter(|first| first.at <= now && !self.writes_wait()).map(|first| (*number, first.timeout_ms)),
            );
            // After tx.rollback, these are unacknowledged again.
            let settled =
                channel.transaction.iter().flat_map(|open| &open.settled).filter_map(|(_, one, _)| one.deadline);
            next = settled.chain(first).map(|deadline| deadline.at).chain(next).min();
        }
        self.ack_check_at = next.map(|at| at.max(now + CHECK_INTERVAL));
        for (number, timeout_ms) in late {
            let client = self.executor.client().address();
            tracing::warn!(
                client,
                channel = number,
                timeout_ms,
                "an AMQP consumer has not acknowledged a message in time"
            );
            let refusal = Refusal::precondition_failed(format_args!(
                "delivery acknowledgement on channel {number} timed out. Timeout value used: {timeout_ms} ms. \
                 This timeout value can be configured, see consumers doc guide to learn more"
            ));
            self.refuse(number, &refusal, (0, 0)).await?;
        }
        Ok(())
    }
}
