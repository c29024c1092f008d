//! The state of a channel.
//!
//! Invariant: each delivered message that is not settled is in `unacked`, and its job is leased.

use crate::access::Resource;
use crate::publish::Destination;
use crate::topology::Name;
use service::executor::Pending;
use std::collections::{BTreeMap, BTreeSet};

/// Batch size for a consumer without a prefetch limit.
const BATCH_MESSAGES_MAX: u32 = 1000;

/// A message whose frames are arriving.
#[derive(Clone, Debug, Default)]
pub struct Incoming {
    /// The exchange that it is published to.
    pub exchange: Vec<u8>,
    /// Its routing key.
    pub key: Vec<u8>,
    /// Whether it is returned to the publisher if it is unroutable.
    pub is_mandatory: bool,
    /// Its properties, once the content header has arrived.
    pub properties: Vec<u8>,
    /// The size of its body; `None` until the content header has arrived.
    pub body_bytes: Option<usize>,
    /// The part of the body that has arrived.
    pub body: Vec<u8>,
}

/// A consumer, as its channel tracks it.
pub struct ChannelConsumer {
    /// Distinguishes it from an earlier consumer with the same tag, which may still have unacknowledged messages.
    pub number: u64,
    /// The consumer tag.
    pub tag: Name,
    /// Its queue.
    pub queue: Name,
    /// Its messages need no acknowledgement.
    pub no_ack: bool,
    /// Its prefetch limit; 0 is unlimited.
    pub prefetch: u32,
    /// The number of its unacknowledged messages.
    pub unacked: u32,
    /// Its maximum batch size, which depends on the other consumers of its queue.
    pub batch_max: u32,
}

impl ChannelConsumer {
    /// How many more messages it may receive now.
    pub fn credit(&self) -> u32 {
        match self.prefetch {
            _ if self.no_ack => BATCH_MESSAGES_MAX,
            0 => BATCH_MESSAGES_MAX,
            limit => limit.saturating_sub(self.unacked),
        }
    }
}

/// A message that was delivered and is not acknowledged yet.
pub struct Delivery {
    /// The id of its job.
    pub id: Vec<u8>,
    /// The number of the consumer that got it; `None` for basic.get.
    pub consumer: Option<u64>,
    /// The number of earlier deliveries.
    pub attempts: u64,
}

/// The state of publisher confirms.
#[derive(Debug, Default)]
pub struct Confirms {
    /// The sequence number of the last published message.
    pub last: u64,
    /// Messages up to this sequence number are stored.
    pub done: u64,
    /// Messages up to this sequence number are confirmed to the client.
    pub confirmed: u64,
}

/// How a client settles a delivered message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settlement {
    /// Acknowledged.
    Ack,
    /// Rejected with `requeue`.
    Requeue,
    /// Rejected without `requeue`.
    Reject,
}

/// The work that is buffered until tx.commit.
#[derive(Default)]
pub struct Transaction {
    /// The messages, as AMQP COMMIT reads them.
    pub messages: Vec<u8>,
    /// The number of messages.
    pub message_count: usize,
    /// Their queues, each with the index of the message.
    pub targets: Vec<(usize, Destination)>,
    /// The exchanges and queues to which the user must still be allowed to write when it commits.
    pub destinations: BTreeSet<(Resource, Name)>,
    /// Replies over direct reply-to.
    pub replies: Vec<Incoming>,
    /// The memory that these replies take.
    pub reply_bytes: usize,
    /// The number of queue deletions when the first message was routed.
    pub deletions: u64,
    /// The buffered acknowledgements and rejections, with their delivery tags.
    pub settled: Vec<(u64, Delivery, Settlement)>,
}

/// The consumers, unacknowledged messages and publishing mode of one channel.
#[derive(Default)]
pub struct Channel {
    /// The server has closed it, and the client has not answered yet.
    pub is_closing: bool,
    /// The client has stopped deliveries with channel.flow.
    pub is_stopped: bool,
    /// The message that is arriving.
    pub incoming: Option<Incoming>,
    /// Set by confirm.select.
    pub confirms: Option<Confirms>,
    /// Set by tx.select.
    pub transaction: Option<Transaction>,
    /// Its consumers.
    pub consumers: Vec<ChannelConsumer>,
    /// The number of the newest consumer.
    pub consumer_last: u64,
    /// The tag of the direct reply-to consumer.
    pub reply_consumer: Option<Name>,
    /// The prefetch limit for new consumers.
    pub prefetch: u32,
    /// The prefetch limit that all consumers share.
    pub prefetch_all: u32,
    /// The unacknowledged messages, by delivery tag.
    pub unacked: BTreeMap<u64, Delivery>,
    /// The last delivery tag.
    pub tag_last: u64,
    /// How many messages in `unacked` went to consumers, and not to basic.get.
    pub unacked_by_consumers: u32,
    /// The blocked AMQP TAKE, if the consumers wait for messages.
    pub waits: Option<Pending>,
    /// The consumers' credit has changed since the blocked AMQP TAKE began.
    pub is_stale: bool,
    /// The round-robin counter for queues and consumers.
    pub turn: usize,
    /// The queue that was declared last.
    pub queue_last: Option<Name>,
}

impl Channel {
    /// How many more unacknowledged messages the shared prefetch limit allows.
    pub fn credit(&self) -> u32 {
        match self.prefetch_all {
            0 => BATCH_MESSAGES_MAX,
            limit => limit.saturating_sub(self.unacked_by_consumers),
        }
    }

    /// How many messages to take from each queue. A count is negative if the messages need no acknowledgement.
    /// `unacked_max` is the connection's remaining allowance of unacknowledged messages.
    pub fn wanted(&self, unacked_max: u32) -> Vec<(Name, i64)> {
        let left = self.credit().min(unacked_max);
        let mut wanted: Vec<(Name, i64)> = Vec::new();
        let start = self.turn % self.consumers.len().max(1);
        for consumer in self.consumers[start..].iter().chain(&self.consumers[..start]) {
            let credit = if consumer.no_ack { consumer.credit() } else { consumer.credit().min(left) };
            let credit = i64::from(credit.min(consumer.batch_max));
            match wanted.iter_mut().find(|(queue, _)| *queue == consumer.queue) {
                Some((_, count)) => *count += credit,
                None => wanted.push((consumer.queue.clone(), credit)),
            }
        }
        for (queue, count) in &mut wanted {
            *count = if self.needs_no_ack(queue) { -*count } else { (*count).min(i64::from(left)) };
        }
        wanted.retain(|(_, count)| *count != 0);
        wanted
    }

    /// Whether all of this channel's consumers of a queue use automatic acknowledgement.
    pub fn needs_no_ack(&self, queue: &[u8]) -> bool {
        self.consumers.iter().filter(|consumer| *consumer.queue == *queue).all(|consumer| consumer.no_ack)
    }

    /// The consumer that gets the next message of a queue.
    pub fn next_consumer(&mut self, queue: &[u8]) -> Option<&mut ChannelConsumer> {
        self.turn += 1;
        let count = self.consumers.len();
        let order = (0..count).map(|step| (self.turn + step) % count);
        let may = |index: &usize| {
            let consumer = &self.consumers[*index];
            *consumer.queue == *queue && consumer.batch_max != 0 && consumer.credit() != 0
        };
        let index = order.into_iter().find(may)?;
        self.consumers.get_mut(index)
    }

    /// Returns the credit of a settled message.
    pub fn release(&mut self, delivery: &Delivery) {
        let Some(number) = delivery.consumer else { return };
        self.unacked_by_consumers -= 1;
        let was_full = self.prefetch_all != 0 && self.unacked_by_consumers + 1 == self.prefetch_all;
        if let Some(consumer) = self.consumers.iter_mut().find(|consumer| consumer.number == number) {
            self.is_stale |= was_full || (consumer.prefetch != 0 && consumer.unacked == consumer.prefetch);
            consumer.unacked -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn consumer(number: u64, queue: &[u8], no_ack: bool, prefetch: u32, unacked: u32) -> ChannelConsumer {
        ChannelConsumer {
            number,
            tag: b"c"[..].into(),
            queue: queue.into(),
            no_ack,
            prefetch,
            unacked,
            batch_max: u32::MAX,
        }
    }

    #[test]
    fn a_reused_tag_does_not_inherit_deliveries() {
        let mut channel = Channel { unacked_by_consumers: 1, ..Channel::default() };
        channel.consumers.push(consumer(2, b"q", false, 5, 0));
        channel.release(&Delivery { id: Vec::new(), consumer: Some(1), attempts: 0 });
        assert_eq!((channel.unacked_by_consumers, channel.consumers[0].unacked), (0, 0));
    }

    #[test]
    fn a_consumer_without_a_share_is_passed_over() {
        let mut channel = Channel::default();
        channel.consumers.extend([consumer(1, b"q", false, 0, 0), consumer(2, b"q", false, 0, 0)]);
        channel.consumers[0].batch_max = 0;
        let next = |channel: &mut Channel| channel.next_consumer(b"q").map(|consumer| consumer.number);
        assert_eq!([next(&mut channel), next(&mut channel), next(&mut channel)], [Some(2); 3]);
        channel.consumers[1].batch_max = 0;
        assert!(next(&mut channel).is_none() && channel.wanted(9).is_empty());
    }

    #[test]
    fn only_messages_that_need_an_acknowledgement_count_towards_limits() {
        let mut channel = Channel { prefetch_all: 3, unacked_by_consumers: 3, ..Channel::default() };
        channel.consumers.push(consumer(1, b"with", false, 0, 3));
        channel.consumers.push(consumer(2, b"without", true, 0, 0));
        let wanted = |channel: &Channel, unacked_max| -> Vec<(Vec<u8>, i64)> {
            channel.wanted(unacked_max).iter().map(|(name, count)| (name.to_vec(), *count)).collect()
        };
        assert_eq!(wanted(&channel, u32::MAX), [(b"without".to_vec(), -1000)]);
        channel.unacked_by_consumers = 1;
        assert_eq!(wanted(&channel, u32::MAX), [(b"with".to_vec(), 2), (b"without".to_vec(), -1000)]);
        assert_eq!(wanted(&channel, 1), [(b"with".to_vec(), 1), (b"without".to_vec(), -1000)]);
    }
}
